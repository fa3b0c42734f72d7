//! Writes that wait for locks or for other rows.

use ringlane_harness::{require, resp, wait_for};

use crate::setup::{Setup, TABLES, set_all, wait_for_rows, while_locked};

#[test]
fn write_behind_stores_rows_that_need_other_writes_first() {
    let schema = "CREATE TABLE behind (key text PRIMARY KEY, value text UNIQUE, version bigint);
        CREATE TABLE orders (key text PRIMARY KEY, value text REFERENCES behind, version bigint);
        INSERT INTO behind VALUES ('b:z', 'taken')";
    let rest = format!("{TABLES}[prefixes.'b:order']\ntable = 'orders'");
    let mut setup = require!(Setup::start("references", schema, &rest, &[]), "PostgreSQL");
    setup.gather(|setup| {
        let set = |key: &str, value: &str| assert_eq!(setup.redis(&["SET", key, value]), "+OK");
        for number in 0..20 {
            set(&format!("b:user{number}"), &number.to_string());
            set(&format!("b:order{number}"), &format!("b:user{number}"));
        }
        set("b:z", "released");
        set("b:a", "taken");
        set("b:order", "b:late");
    });
    setup.sidecar.wait_for_log("waits for other rows");
    assert_eq!(setup.redis(&["SET", "b:late", "v"]), "+OK");
    setup.drain();
    assert_eq!(setup.query("SELECT count(*) FROM orders"), "21");
    assert_eq!(setup.query("SELECT key FROM behind WHERE value = 'taken'"), "b:a");
    assert_eq!(setup.query("SELECT count(*) FROM ringlane_rejects"), "0");
}

#[test]
fn a_child_whose_parent_never_arrives_is_rejected() {
    let rest = format!("constraint-wait = '1ms'\n{TABLES}");
    let mut setup = require!(Setup::start("orphans", "", &rest, &[]), "PostgreSQL");
    for table in ["through", "behind"] {
        setup.query(&format!("ALTER TABLE {table} ADD FOREIGN KEY (value) REFERENCES behind"));
    }
    assert!(setup.redis(&["SET", "t:1", "absent"]).contains("23503"));
    assert_eq!(setup.redis(&["SET", "b:1", "absent"]), "+OK");
    setup.sidecar.wait_for_log("waits for other rows");
    setup.drain();
    assert_eq!(setup.query("SELECT count(*) FROM ringlane_rejects WHERE error ~ '23503'"), "2");
}

#[test]
fn locked_rows_hold_up_no_others_and_are_stored_afterwards() {
    let rest = format!("connections = 1\ntimeout = '1h'\n{TABLES}");
    let setup = require!(Setup::start("locks", "", &rest, &[]), "PostgreSQL");
    setup.query(
        "INSERT INTO behind SELECT 'b:' || n, 'old' FROM generate_series(0, 99) AS n;
         INSERT INTO through VALUES ('t:locked', 'old'), ('t:cold', 'old')",
    );
    let keys = |numbers: std::ops::Range<u32>| numbers.map(|number| format!("b:{number}"));
    let stored = "SELECT count(*) FROM behind WHERE value = 'new'";
    let mut writer = setup.node.connect();
    while_locked(&setup, "SELECT FROM behind, through FOR UPDATE", || {
        writer.send(&resp::command(&["SET", "t:locked", "new"]));
        set_all(&setup.node, keys(99..120), "new");
        wait_for_rows(&setup, stored, "20");
        // More locked rows than one job isolates.
        set_all(&setup.node, keys(0..99), "new");
        assert_eq!(setup.redis(&["GET", "t:cold"]), "old");
        assert_eq!(setup.redis(&["SET", "t:free", "new"]), "+OK");
        set_all(&setup.node, keys(120..140), "new");
        wait_for_rows(&setup, stored, "40");
    });
    setup.drain();
    assert_eq!(setup.query(stored), "140");
    assert!(setup.sidecar.log().contains("waits for a lock"));

    let mut reader = setup.node.connect();
    while_locked(&setup, "LOCK through", || {
        reader.send(&resp::command(&["GET", "t:locked"]));
        let waiting = "SELECT count(*) > 0 FROM pg_stat_activity \
                       WHERE wait_event_type = 'Lock' AND now() - query_start > '50ms'";
        wait_for_rows(&setup, waiting, "t");
    });
    assert_eq!([reader.line(), reader.line()], ["$3", "new"]);
}

#[test]
fn a_deletion_does_not_overtake_a_write_that_has_met_a_lock() {
    let rest = format!(
        "{TABLES}[prefixes.'b:note']\nload = 'SELECT value FROM behind WHERE key = $1'
         store = 'INSERT INTO behind SELECT $1, $2 FROM pg_advisory_xact_lock(1)'
         delete = 'DELETE FROM behind WHERE key = $1'"
    );
    let mut setup = require!(Setup::start("overtaking", "", &rest, &[]), "PostgreSQL");
    setup.close_gate();
    while_locked(&setup, "SELECT pg_advisory_xact_lock(1)", || {
        assert_eq!(setup.redis(&["SET", "b:note", "v"]), "+OK");
        wait_for("the lock timeout", || setup.sidecar.log().contains("waits for a lock"));
    });
    setup.wait_at_gate();
    assert_eq!(setup.redis(&["DEL", "b:note"]), ":1");
    // The node hands the key out again after 2 s.
    let is_overdue = "SELECT count(*) > 0 FROM pg_stat_activity \
                      WHERE wait_event = 'PgSleep' AND now() - query_start > '3s'";
    wait_for_rows(&setup, is_overdue, "t");
    setup.open_gate();
    setup.drain();
    setup.sidecar.signal("TERM");
    setup.sidecar.wait();
    assert_eq!(setup.query("SELECT count(*) FROM behind"), "0");
}
