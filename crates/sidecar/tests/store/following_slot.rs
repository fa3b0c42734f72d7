//! The mode `follow`: a slot that is being created goes with its sidecar.

use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{require, wait_for};

use crate::followed::{Followed, ITEMS, PATIENT, Program};
use crate::setup::wait_for_rows;

const SLOTS: &str = "SELECT count(*) FROM pg_replication_slots";

/// Returns a sidecar whose new slot waits for the transaction of the program.
fn start_creating(name: &str) -> Result<(Followed, Program), String> {
    start_creating_on(Postgresql::start_logical, name)
}

fn start_creating_on(
    start: fn() -> Result<Postgresql, String>,
    name: &str,
) -> Result<(Followed, Program), String> {
    let database = start()?;
    database.query(ITEMS);
    let url = database.url();
    let mut setup = Followed::on(database, &url, name, PATIENT, &["items"]);
    setup.sidecar.signal("TERM");
    setup.sidecar.wait();
    wait_for_rows(&setup, SLOTS, "0");
    let [older, newer] = [(); 2].map(|()| Program::connect(&setup.url()).unwrap());
    older.execute("BEGIN; UPDATE items SET n = 1 WHERE id = 1").unwrap();
    setup.sidecar = setup.file.serve(&[]);
    setup.sidecar.wait_for_log("waits until older transactions have ended");
    assert_eq!(setup.query(SLOTS), "0", "a transaction that is known needs no slot");
    setup.wait_for_metric("retained_wal_bytes", |bytes| bytes == 0.0);
    newer.execute("BEGIN; UPDATE items SET n = 1 WHERE id = 2").unwrap();
    older.execute("COMMIT").unwrap();
    let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'transactionid'";
    wait_for_rows(&setup, waiting, "1");
    Ok((setup, newer))
}

#[test]
fn a_stop_cancels_the_creation() {
    let (mut setup, _open) = require!(start_creating("slot-stop"), "PostgreSQL");
    setup.sidecar.signal("TERM");
    assert!(setup.sidecar.wait().success());
    wait_for_rows(&setup, SLOTS, "0");
    wait_for("the cancellation", || setup.database.log().contains("due to user request"));
}

#[test]
fn a_creation_that_the_sidecar_gives_up_is_cancelled() {
    let (setup, _open) = require!(start_creating("slot-given-up"), "PostgreSQL");
    setup.query(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity
         WHERE application_name = 'ringlane-store' AND backend_type = 'client backend'",
    );
    wait_for_rows(&setup, SLOTS, "0");
    assert!(!setup.database.log().contains("lock timeout"));
    wait_for("the cancellation", || setup.database.log().contains("due to user request"));
}

#[test]
fn the_server_notices_a_sidecar_that_is_killed_during_the_creation() {
    let started = start_creating_on(Postgresql::start_logical_18, "slot-noticed");
    let (setup, _open) = require!(started, "PostgreSQL 18");
    setup.sidecar.signal("KILL");
    wait_for_rows(&setup, SLOTS, "0");
    assert!(!setup.database.log().contains("lock timeout"));
}

#[test]
#[ignore = "takes long: .ci/run postgresql"]
fn the_retained_wal_shows_and_goes_with_a_killed_sidecar() {
    let (setup, _open) = require!(start_creating("slot-kill"), "PostgreSQL");
    setup.query("CREATE TABLE other AS SELECT generate_series(1, 50000)");
    setup.wait_for_metric("retained_wal_bytes", |bytes| bytes > 1e6);
    setup.sidecar.signal("KILL");
    wait_for_rows(&setup, SLOTS, "0");
}

#[test]
#[ignore = "takes long: .ci/run postgresql"]
fn a_frozen_sidecar_loses_the_slot_that_is_created_meanwhile() {
    let (setup, open) = require!(start_creating("slot-freeze"), "PostgreSQL");
    setup.sidecar.signal("STOP");
    open.execute("COMMIT").unwrap();
    setup.file.serve(&[]).wait_for_log("following");
}

#[test]
#[ignore = "takes long: .ci/run postgresql"]
fn a_sidecar_gives_up_a_slot_that_waits_and_gets_another_later() {
    let (mut setup, open) = require!(start_creating("slot-again"), "PostgreSQL");
    wait_for_rows(&setup, SLOTS, "0");
    open.execute("COMMIT").unwrap();
    setup.sidecar.wait_for_log("following");
    setup.wait_for_invalidation("items", 1);
}
