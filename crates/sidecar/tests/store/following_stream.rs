//! The mode `follow`: the slot, its loss, and what the stream needs from PostgreSQL.

use std::fs;

use ringlane_harness::authority::Authority;
use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{Server, require, signal};

use crate::connections::pgbouncer;
use crate::followed::{Followed, ITEMS, PATIENT, item, sections};
use crate::setup::{File, wait_for_rows};

const SLOTS: &str = "SELECT count(*) FROM pg_replication_slots";

/// Stops a process until it is dropped.
struct Frozen(u32);

impl Frozen {
    fn wal_sender(database: &Postgresql) -> Self {
        let pid = database.query("SELECT active_pid FROM pg_replication_slots").parse().unwrap();
        signal(pid, "STOP");
        Self(pid)
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        signal(self.0, "CONT");
    }
}

#[test]
fn a_stream_that_lags_lets_no_row_stay_and_shows_in_the_metrics() {
    let setup =
        require!(Followed::start("lag", ITEMS, "max-lag = '1s'\n", &["items"]), "PostgreSQL");
    let frozen = Frozen::wal_sender(&setup);
    setup.query("CREATE TABLE other AS SELECT generate_series(1, 50000)");
    for n in 1..3 {
        setup.change("items:1", &format!("UPDATE items SET n = {n}"), &item(1, n));
    }
    assert!(setup.metric("lapses_total") > 0.0 && setup.metric("invalidations_total") == 0.0);
    setup.wait_for_metric("lag_seconds", |lag| lag > 1.0);
    setup.wait_for_metric("retained_wal_bytes", |bytes| bytes > 1e6);
    drop(frozen);
    setup.wait_for_metric("lag_seconds", |lag| lag < 0.5);
    setup.wait_for_metric("retained_wal_bytes", |bytes| {
        setup.query("CHECKPOINT");
        bytes < 1e6
    });
}

#[test]
fn changes_without_a_slot_are_not_missed_and_no_slot_outlives_the_sidecars() {
    let mut setup = require!(Followed::start("slots", ITEMS, PATIENT, &["items"]), "PostgreSQL");
    assert_eq!(setup.get("items:1"), item(1, 0));
    setup.sidecar.signal("STOP");
    setup.query("SELECT pg_terminate_backend(active_pid) FROM pg_replication_slots");
    wait_for_rows(&setup, SLOTS, "0");
    setup.query("UPDATE items SET n = 1");
    assert_eq!(setup.get("items:1"), item(1, 0), "the row is cached");
    setup.sidecar.signal("CONT");
    setup.wait_for_value("items:1", &item(1, 1));

    let mut second = setup.file.serve(&[]);
    second.wait_for_log("standing by");
    setup.change("items:1", "UPDATE items SET n = 2", &item(1, 2));
    setup.sidecar.signal("KILL");
    setup.sidecar.wait();
    setup.query("UPDATE items SET n = 3");
    setup.wait_for_value("items:1", &item(1, 3));
    second.wait_for_log("following");
    setup.change("items:1", "UPDATE items SET n = 4", &item(1, 4));
    second.signal("TERM");
    assert!(second.wait().success());
    wait_for_rows(&setup, SLOTS, "0");
}

#[test]
fn rows_that_a_failover_has_lost_leave_the_cache() {
    let primary = require!(Postgresql::start_logical(), "PostgreSQL");
    primary.query(ITEMS);
    let standby = primary.start_standby();
    let ports = [&primary, &standby].map(|server| server.query("SHOW port")).join(",");
    let url = format!(
        "host=127.0.0.1,127.0.0.1 port={ports} user=postgres target_session_attrs=read-write"
    );
    let mut setup = Followed::on(primary, &url, "failover", PATIENT, &["items"]);
    let file = File::new("standby", setup.node.address(), &standby.url(), &sections(&["items"]));
    assert!(file.error(&["--check"]).contains("the server is a standby"));
    standby.query("SELECT pg_promote()");
    setup.change("items:1", "UPDATE items SET n = 1", &item(1, 1));
    setup.database.kill();
    setup.wait_for_value("items:1", &item(1, 0));
    standby.query("UPDATE items SET n = 2");
    setup.wait_for_value("items:1", &item(1, 2));
}

#[test]
fn check_names_each_missing_setting_and_privilege() {
    let (mut database, node) =
        (require!(Postgresql::start(), "PostgreSQL"), Server::start(&["-m", "64"]));
    database.query(&format!(
        "{ITEMS} CREATE USER app; CREATE TABLE keyless (id int);
         CREATE TABLE nothing (id int PRIMARY KEY); ALTER TABLE nothing REPLICA IDENTITY NOTHING;
         CREATE UNLOGGED TABLE unlogged (id int PRIMARY KEY);
         CREATE TABLE secured (id int PRIMARY KEY); ALTER TABLE secured ENABLE ROW LEVEL SECURITY"
    ));
    let url = database.url().replace("postgres@", "app@");
    let file =
        |url: &str, tables: &[&str]| File::new("check", node.address(), url, &sections(tables));
    let fails = |url: &str, tables: &[&str], reasons: &[&str]| {
        let log = file(url, tables).error(&["--check"]);
        reasons.iter().for_each(|reason| assert!(log.contains(reason), "{reason}: {log}"));
    };
    fails(&url, &["absent"], &["\"absent\" does not exist"]);
    fails(&url, &["keyless"], &["has no primary key"]);
    fails(&url, &["items"], &["permission denied for table items"]);
    database.query("GRANT SELECT ON ALL TABLES IN SCHEMA public TO app");
    let publish = "CREATE PUBLICATION \"ringlane\" FOR TABLE ONLY public.items";
    let reasons = [
        "SET wal_level = logical",
        "ALTER ROLE app REPLICATION",
        "ALTER TABLE nothing REPLICA IDENTITY DEFAULT",
        "unlogged is not a table with a write-ahead log",
        "row-level security",
        "CREATE on the database postgres and ownership of public.items",
        publish,
    ];
    fails(&url, &["items", "nothing", "unlogged", "secured"], &reasons);
    // To publish this table would make its updates fail.
    file(&database.url(), &["nothing"]).create_tables();
    database.query(&format!("UPDATE nothing SET id = 1; ALTER ROLE app REPLICATION; {publish}"));
    let settings = "wal_level = logical\nmax_replication_slots = 0\nmax_wal_senders = 0";
    database.write_file("postgresql.auto.conf", settings);
    database.restart();
    fails(&url, &["items"], &["raise max_wal_senders", "raise max_replication_slots"]);
    database.write_file("postgresql.auto.conf", "wal_level = logical");
    database.restart();
    assert!(file(&url, &["items"]).spawn(&["--check"]).wait().success());
    let (_pooler, pooled) = require!(pgbouncer(&database, ""), "PgBouncer");
    fails(&pooled, &["items"], &["set replication-database"]);
    let other =
        database.url().replace("/postgres", "/template1").replace("/template1@", "/postgres@");
    let log = file(&url, &["items"]).error(&["--check", "--replication-database", &other]);
    assert!(log.contains("lead to different databases"), "{log}");
    database.query("ALTER PUBLICATION ringlane SET (publish = 'insert')");
    database.query("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (a, *)'");
    database.restart();
    fails(&url, &["items"], &["must publish insert, update", "synchronous_standby_names"]);
    database.query("SELECT pg_create_physical_replication_slot('ringlane')");
    fails(&url, &["items"], &["the slot ringlane has another use"]);
}

#[test]
fn the_replication_connection_has_the_tls_and_the_login_of_the_others() {
    let (mut database, authority) =
        (require!(Postgresql::start_logical(), "PostgreSQL"), Authority::new());
    database.query(&format!(
        "{ITEMS} SET password_encryption = 'scram-sha-256';
         CREATE USER app REPLICATION PASSWORD 'hunter2'; ALTER TABLE items OWNER TO app;
         GRANT CREATE ON DATABASE postgres TO app"
    ));
    database.write_file("server.pem", &fs::read_to_string(authority.issue("db")).unwrap());
    let tls = "ssl = on\nssl_cert_file = 'server.pem'\nssl_key_file = 'server.pem'\n";
    database.write_file("postgresql.auto.conf", tls);
    let rules = "host all postgres all trust\nhostssl all app all scram-sha-256\n";
    database.write_file("pg_hba.conf", rules);
    database.restart();
    let url = database.url().replace("postgres@", "app:hunter2@") + "?channel_binding=require";
    let settings = format!("{PATIENT}database-ca = '{}'\n", authority.file());
    let setup = Followed::on(database, &url, "follow-tls", &settings, &["items"]);
    setup.change("items:1", "UPDATE items SET n = 1", &item(1, 1));
    let encrypted = "SELECT usename, ssl FROM pg_stat_replication JOIN pg_stat_ssl USING (pid)";
    assert_eq!(setup.query(encrypted), "app|t");
    assert!(!setup.sidecar.log().contains("hunter"));
}
