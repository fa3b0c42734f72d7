//! The mode `follow`: the audit finds what the stream has not reported.

use ringlane_harness::{require, wait_for};

use crate::followed::{Followed, ITEMS, Program, STALE};

#[test]
fn a_change_that_the_stream_lacks_is_counted_and_replaces_the_stream() {
    // Such a row shows the name of another table, and so changes without a write.
    let schema = format!(
        "{ITEMS} CREATE TABLE name0 (); CREATE TABLE names (id int PRIMARY KEY, name regclass);
         INSERT INTO names VALUES (1, 'name0')"
    );
    let started = Followed::start("audit", &schema, "max-lag = '1s'\n", &["items", "names"]);
    let mut setup = require!(started, "PostgreSQL");
    wait_for("a row to be audited", || {
        setup.get("items:1");
        setup.metric("audits_total") > 0.0
    });
    let sender = "SELECT active_pid FROM pg_replication_slots";
    let first_sender = setup.query(sender);
    let name = |setup: &Followed| setup.redis(&["HGET", "names:1", "name"]);
    let mut number = 0;
    wait_for("the audit to find the row", || {
        // On a busy machine, a late confirmation can drop the row first.
        if name(&setup) == format!("name{number}") {
            setup.query(&format!("ALTER TABLE name{number} RENAME TO name{}", number + 1));
            number += 1;
        }
        setup.metric("stale_rows_total") > 0.0
    });
    setup.sidecar.wait_for_log(&format!("{STALE} as \"names:1\""));
    wait_for("the current row", || name(&setup) == format!("name{number}"));
    wait_for("a new stream", || !["", &first_sender].contains(&&setup.query(sender)[..]));
    setup.wait_for_invalidation("items", 1);
}

#[test]
#[ignore = "takes long: .ci/run postgresql"]
fn rows_that_keep_changing_back_and_forth_are_not_taken_for_stale() {
    let settings = "max-lag = '500ms'\naudit-rows = 1000\n";
    let setup = require!(Followed::start("audit-busy", ITEMS, settings, &["items"]), "PostgreSQL");
    let program = Program::connect(&setup.url()).unwrap();
    wait_for("many rows to be audited", || {
        for _ in 0..10 {
            (1..10).for_each(|id| _ = setup.get(&format!("items:{id}")));
            program.execute("UPDATE items SET n = 1 - n").unwrap();
        }
        setup.metric("audits_total") > 30.0
    });
    assert_eq!(setup.metric("stale_rows_total"), 0.0, "{}", setup.sidecar.log());
}
