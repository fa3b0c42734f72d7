//! The election of the sidecar that drains a node.

use std::time::{Duration, Instant};

use ringlane_harness::authority::Authority;
use ringlane_harness::etcd::Etcd;
use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{Process, require, wait_for};

use crate::setup::{File, TABLES, drain, node, set_all};

#[test]
fn only_the_leader_drains_a_successor_follows_and_an_outage_of_etcd_stops_nothing() {
    let authority = Authority::new();
    let mut etcd = require!(Etcd::start_with_tls(&authority), "etcd");
    let (database, node) = (require!(Postgresql::start(), "PostgreSQL"), node(&[]));
    let file = File::new("election", node.address(), &database.url(), TABLES).create_tables();
    database
        .query("ALTER TABLE behind ADD writer text DEFAULT current_setting('application_name')");
    let (url, ca, cert) = (etcd.url().to_owned(), authority.file(), authority.issue("store"));
    let serve = |name: &str| {
        let named = format!("{}?application_name={name}", database.url());
        file.serve(&["--database", &named, "--etcd", &url, "--etcd-ca", &ca, "--etcd-cert", &cert])
    };
    // Several drains, so that each sidecar has its chances.
    let writers = |phase: &str| {
        for round in 0..5 {
            set_all(&node, (0..20).map(|number| format!("b:{phase}:{round}:{number}")), phase);
            drain(&node);
        }
        database.query(&format!(
            "SELECT writer, count(*) FROM behind WHERE value = '{phase}' GROUP BY 1"
        ))
    };
    let key = format!("/cache/leaders/{}", node.address());
    let leads = |sidecar: &Process| etcd.get(&key).ends_with(&format!(":{}", sidecar.pid()));

    let mut first = serve("first");
    first.wait_for_log("leading the partition");
    let second = serve("second");
    assert_eq!(writers("elected"), "first|100");
    assert!(leads(&first));

    // The lease bounds the time without a leader. A busy machine may add any delay to that.
    let entry = etcd.ctl(&["get", &key, "--write-out=fields"]);
    let lease = entry.lines().find_map(|line| line.strip_prefix("\"Lease\" : ")).expect("a lease");
    let lease = etcd.ctl(&["lease", "timetolive", &format!("{:x}", lease.parse::<i64>().unwrap())]);
    assert!(lease.contains("granted with TTL(10s)"), "{lease}");
    drop(first);
    node.connect().store("t:leaderless", b"v");
    wait_for("a successor", || leads(&second));
    assert_eq!(writers("succeeded"), "second|100");

    // A leader that stops gives up its key before it exits, unless that takes a second.
    let (mut second, third) = (second, serve("third"));
    let stopped = Instant::now();
    second.signal("TERM");
    assert!(second.wait().success());
    assert!(stopped.elapsed() >= Duration::from_secs(1) || !leads(&second));
    wait_for("a successor", || leads(&third));

    // The leader and etcd die together, so that the follower is never elected.
    let _fourth = serve("fourth");
    etcd.kill();
    drop(third);
    assert_eq!(writers("unreachable"), "fourth|100");
}

#[test]
fn a_sidecar_logs_in_to_etcd() {
    let (mut etcd, files) = (require!(Etcd::start(), "etcd"), Authority::new());
    etcd.require_login("store", "hunter2", "/cache/");
    let (database, node) = (require!(Postgresql::start(), "PostgreSQL"), node(&[]));
    let file = File::new("etcd-login", node.address(), &database.url(), TABLES).create_tables();
    for (password, expected) in [("hunter3", "without a leader"), ("hunter2", "leading the")] {
        let login = files.write("login", &format!("store:{password}\n"));
        let flags = ["--etcd", etcd.url(), "--etcd-login-file", &login, "--log", "trace"];
        let mut sidecar = file.serve(&flags);
        sidecar.wait_for_log(expected);
        assert!(!sidecar.log().contains("hunter"));
    }
}
