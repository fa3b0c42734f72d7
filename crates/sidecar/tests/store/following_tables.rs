//! The mode `follow`: tables whose parts come and go while the stream runs.

use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::require;

use crate::followed::{Followed, ITEMS, MISS, PATIENT, Program, item};
use crate::setup::wait_for_rows;

/// With a check of its own, a partition gets no constraint when it is detached.
const PARTED: &str = "
    CREATE TABLE parted (id int PRIMARY KEY, n int) PARTITION BY RANGE (id);
    CREATE TABLE low (LIKE parted INCLUDING ALL, CHECK (id >= 0 AND id < 10));
    ALTER TABLE parted ATTACH PARTITION low FOR VALUES FROM (0) TO (10);
    INSERT INTO parted VALUES (1, 0)";

#[test]
fn a_partition_that_is_filled_and_then_attached_is_followed() {
    let setup = require!(Followed::start("attach", PARTED, PATIENT, &["parted"]), "PostgreSQL");
    setup.query("CREATE TABLE high (LIKE parted INCLUDING ALL)");
    setup.query("INSERT INTO high VALUES (11, 0)");
    setup.query("ALTER TABLE parted ATTACH PARTITION high FOR VALUES FROM (10) TO (20)");
    setup.wait_for_invalidation("parted", 11);
}

#[test]
fn a_partition_that_is_half_detached_leaves_the_cache() {
    let database = require!(Postgresql::start_logical_18(), "PostgreSQL 18");
    database.query(PARTED);
    let url = database.url();
    let setup = Followed::on(database, &url, "detach", PATIENT, &["parted"]);
    assert_eq!(setup.get("parted:1"), item(1, 0));
    let report = Program::connect(&url).unwrap();
    report.execute("BEGIN; SELECT count(*) FROM parted").unwrap();
    std::thread::scope(|scope| {
        let detach = "ALTER TABLE parted DETACH PARTITION low CONCURRENTLY";
        scope.spawn(|| Program::connect(&url).unwrap().execute(detach).unwrap_err());
        wait_for_rows(&setup, "SELECT bool_or(inhdetachpending) FROM pg_inherits", "t");
        setup
            .query("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query ~ '^ALTER'");
    });
    setup.wait_for_value("parted:1", MISS);
}

/// Only the minor releases before May 2025 fail this without a new stream.
#[test]
#[ignore = "needs an old minor release: .ci/run postgresql"]
fn a_table_that_is_written_while_it_is_published_is_followed() {
    let database = require!(Postgresql::start_logical(), "PostgreSQL");
    database.query(&format!(
        "{ITEMS} CREATE TABLE later (LIKE items INCLUDING ALL); CREATE USER app REPLICATION;
         GRANT SELECT ON items, later TO app; CREATE PUBLICATION ringlane FOR TABLE items"
    ));
    let url = database.url().replace("postgres@", "app@");
    let settings = format!("{PATIENT}[prefixes.'later:']\nfollow = 'later'\n");
    let mut setup = Followed::on(database, &url, "later", &settings, &["items"]);
    let program = Program::connect(&setup.url()).unwrap();
    program.execute("BEGIN; INSERT INTO later VALUES (1, 0)").unwrap();
    setup.query("ALTER PUBLICATION ringlane ADD TABLE later");
    program.execute("INSERT INTO later VALUES (2, 0); COMMIT").unwrap();
    setup.sidecar.wait_for_log("following \"later\"");
    setup.wait_for_invalidation("later", 1);
}
