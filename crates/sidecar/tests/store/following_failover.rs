//! The mode `follow`: a server or a node that still replies, but is no longer the right one.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering::SeqCst};

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::network::Network;
use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{Process, require, wait_for};

use crate::followed::{Followed, ITEMS, PATIENT, failover_url, item, sections, switch_over};
use crate::setup::{File, redis, wait_for_rows};

#[test]
fn a_silent_host_is_passed_over_and_a_former_primary_is_left() {
    let primary = require!(Postgresql::start_logical(), "PostgreSQL");
    primary.query(ITEMS);
    let standby = primary.start_standby();
    // The kernel accepts its connections.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let silent = listener.local_addr().unwrap();
    let ports = [silent.port().to_string(), primary.query("SHOW port"), standby.query("SHOW port")];
    let url = failover_url(&ports) + "&connect_timeout=1";
    let mut setup = Followed::on(primary, &url, "switch-over", PATIENT, &["items"]);
    setup.sidecar.wait_for_log(&format!("{silent} has not replied within 1s"));
    setup.wait_for_value("items:1", &item(1, 0));

    // The next load finds an idle connection to the former primary.
    setup.sidecar.signal("STOP");
    switch_over(&setup, &standby);
    standby.query("UPDATE items SET n = 1");
    setup.sidecar.signal("CONT");
    assert_ne!(setup.get("items:2"), item(2, 0));
    setup.wait_for_value("items:1", &item(1, 1));
    let _former = std::mem::replace(&mut setup.database, standby);
    setup.wait_for_invalidation("items", 1);
}

/// With this, only the choice of the server can end a stale row.
const UNAUDITED: &str = "max-lag = '1h'\naudit-rows = 0\n";
/// With this, a stream that has stopped soon shows in the metrics.
const HASTY: &str = "max-lag = '1s'\naudit-rows = 0\n";

/// Follows [`ITEMS`] through a URL with a primary and its standby, which it returns too.
fn start_pair(
    name: &str,
    primary: Postgresql,
    parameters: &str,
    settings: &str,
) -> (Followed, Postgresql) {
    primary.query(ITEMS);
    primary.query("CREATE PUBLICATION ringlane FOR TABLE items");
    let standby = primary.start_standby();
    let url = failover_url(&[primary.query("SHOW port"), standby.query("SHOW port")]);
    let url = url.replace("target_session_attrs=read-write", parameters);
    let setup = Followed::on(primary, &url, name, settings, &["items"]);
    setup.wait_for_value("items:1", &item(1, 0));
    (setup, standby)
}

#[test]
fn a_read_only_former_primary_is_left_whatever_the_url_allows() {
    let read_only = "options=-c%20default_transaction_read_only%3Don";
    for parameters in ["target_session_attrs=primary", "target_session_attrs=any", "", read_only] {
        let primary = require!(Postgresql::start_logical(), "PostgreSQL");
        let (mut setup, standby) = start_pair("any-role", primary, parameters, UNAUDITED);
        switch_over(&setup, &standby);
        standby.query("UPDATE items SET n = 1");
        setup.wait_for_value("items:1", &item(1, 1));

        // A new sidecar has never seen the former primary accept writes.
        setup.sidecar.signal("TERM");
        setup.sidecar.wait();
        setup.sidecar = setup.file.serve(&[]);
        setup.wait_for_value("items:2", &item(2, 1));
        let _former = std::mem::replace(&mut setup.database, standby);
        setup.wait_for_invalidation("items", 1);

        // The former primary is no substitute for the new one.
        setup.database.kill();
        setup.sidecar.wait_for_log("taken for a former primary");
        assert!(setup.get("items:3").starts_with('-'), "{parameters}");
    }
}

#[test]
fn two_servers_that_accept_writes_raise_the_alert_until_one_is_read_only() {
    let primary = require!(Postgresql::start_logical(), "PostgreSQL");
    let role = "target_session_attrs=read-write&load_balance_hosts=random";
    let (mut setup, standby) = start_pair("rival", primary, role, HASTY);
    assert_eq!(standby.query("SELECT pg_promote()"), "t");
    standby.query("UPDATE items SET n = 1");
    let complaint = format!("127.0.0.1:{} has been promoted", standby.query("SHOW port"));
    setup.sidecar.wait_for_log(&complaint);
    let lapses = setup.metric("lapses_total");
    setup.wait_for_metric("lapses_total", |it| it > lapses);
    assert!(setup.file.error(&["--check"]).contains(&complaint));

    setup.query("ALTER SYSTEM SET default_transaction_read_only = on");
    setup.query("SELECT pg_reload_conf()");
    setup.wait_for_value("items:1", &item(1, 1));
    wait_for_rows(&standby, "SELECT count(*) FROM pg_stat_replication", "1");
}

#[test]
fn the_checks_for_the_primary_leave_no_abandoned_sessions() {
    let database = require!(Postgresql::start_logical_18(), "PostgreSQL 18");
    database.query(ITEMS);
    let url = database.url();
    let setup = Followed::on(database, &url, "goodbye", HASTY, &["items"]);
    let count = |column: &str| -> u32 {
        setup.query(&format!("SELECT sum({column}) FROM pg_stat_database")).parse().unwrap()
    };
    let abandoned = count("sessions_abandoned");
    // The queries of this test are sessions too.
    let mut expected = count("sessions") + 3;
    wait_for("three checks", || {
        expected += 1;
        count("sessions") >= expected
    });
    assert_eq!(count("sessions_abandoned"), abandoned);
}

#[test]
fn a_single_host_that_turns_read_only_is_still_read_and_raises_the_alert() {
    let mut setup = require!(Followed::start("fenced", ITEMS, HASTY, &["items"]), "PostgreSQL");
    setup.wait_for_value("items:1", &item(1, 0));
    // Open connections do not see this setting.
    setup.query("ALTER DATABASE postgres SET default_transaction_read_only = on");
    setup.sidecar.wait_for_log("may be a former primary");
    let lapses = setup.metric("lapses_total");
    setup.wait_for_metric("lapses_total", |it| it > lapses);
    setup.query("BEGIN READ WRITE; UPDATE items SET n = 1; COMMIT");
    setup.wait_for_value("items:1", &item(1, 1));

    setup.query("BEGIN READ WRITE; ALTER DATABASE postgres RESET ALL; COMMIT");
    wait_for_rows(&setup, "SELECT count(*) FROM pg_stat_replication", "1");
}

#[test]
fn a_read_only_primary_serves_rows_until_its_standby_stops_replying() {
    let primary = require!(Postgresql::start_logical(), "PostgreSQL");
    let role = "target_session_attrs=primary";
    let (mut setup, mut standby) = start_pair("hidden", primary, role, HASTY);
    setup.query("ALTER DATABASE postgres SET default_transaction_read_only = on");
    setup.sidecar.wait_for_log("may be a former primary");
    setup.wait_for_value("items:2", &item(2, 0));
    // It could have been promoted, and other sidecars could be streaming from it.
    standby.kill();
    wait_for("a failed read", || setup.get("items:3").starts_with('-'));
}

#[test]
fn a_single_host_that_turns_read_only_no_longer_fits_read_write() {
    let database = require!(Postgresql::start_logical(), "PostgreSQL");
    database.query(ITEMS);
    let url = failover_url(&[database.query("SHOW port")]);
    let setup = Followed::on(database, &url, "unfit", HASTY, &["items"]);
    setup.wait_for_value("items:1", &item(1, 0));
    setup.query("ALTER DATABASE postgres SET default_transaction_read_only = on");
    wait_for("a failed read", || setup.get("items:1").starts_with('-'));
    setup.query("BEGIN READ WRITE; ALTER DATABASE postgres RESET ALL; COMMIT");
    setup.wait_for_value("items:1", &item(1, 0));
}

/// Returns a port whose new connections lead to the port `target`, as those to a name that moves.
fn relay(target: Arc<AtomicU16>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let forward = |from: &TcpStream, to: &TcpStream| {
        let mut from = from.try_clone().unwrap();
        let mut to = to.try_clone().unwrap();
        to.set_nodelay(true).unwrap();
        std::thread::spawn(move || {
            _ = std::io::copy(&mut from, &mut to);
            _ = to.shutdown(Shutdown::Both);
        });
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(server) = TcpStream::connect(("127.0.0.1", target.load(SeqCst))) else { break };
            forward(&client, &server);
            forward(&server, &client);
        }
    });
    port
}

#[test]
fn all_sidecars_follow_an_address_that_moves_away_from_a_writable_server() {
    let primary = require!(Postgresql::start_logical(), "PostgreSQL");
    primary.query(ITEMS);
    let standby = primary.start_standby();
    let port_of = |server: &Postgresql| server.query("SHOW port").parse().unwrap();
    let target = Arc::new(AtomicU16::new(port_of(&primary)));
    let url = format!("postgresql://postgres@127.0.0.1:{}/postgres", relay(target.clone()));
    let mut setup = Followed::on(primary, &url, "moved", UNAUDITED, &["items"]);
    let mut second = setup.file.serve(&[]);
    second.wait_for_log("standing by");
    setup.wait_for_value("items:1", &item(1, 0));

    // The second sidecar can still load old rows after the first has moved on.
    second.signal("STOP");
    assert_eq!(standby.query("SELECT pg_promote()"), "t");
    standby.query("UPDATE items SET n = 1");
    target.store(port_of(&standby), SeqCst);
    wait_for_rows(&standby, "SELECT count(*) FROM pg_stat_replication", "1");
    second.signal("CONT");
    for id in 1..=9 {
        setup.get(&format!("items:{id}"));
    }
    second.wait_for_log("the primary has changed");
    for id in 1..=9 {
        setup.wait_for_value(&format!("items:{id}"), &item(id, 1));
    }
    wait_for_rows(&setup, "SELECT count(*) FROM pg_replication_slots", "0");
    let _former = std::mem::replace(&mut setup.database, standby);
    setup.wait_for_invalidation("items", 1);
}

/// Returns a sidecar whose URL has only the primary, and the standby.
fn start_beside_standby(name: &str, primary: Postgresql) -> (Followed, Postgresql) {
    primary.query(ITEMS);
    primary.query("CREATE PUBLICATION ringlane FOR TABLE items");
    let standby = primary.start_standby();
    let url = primary.url();
    (Followed::on(primary, &url, name, UNAUDITED, &["items"]), standby)
}

/// Starts a second sidecar on the promoted server. With both, no old row may stay.
fn start_on_successor(name: &str, setup: &mut Followed, promoted: &Postgresql) -> Process {
    promoted.query("UPDATE items SET n = 1");
    let rest = UNAUDITED.to_owned() + &sections(&["items"]);
    let mut second = File::new(name, setup.node.address(), &promoted.url(), &rest).serve(&[]);
    second.wait_for_log("following");
    wait_for("only current rows and errors", || {
        // Either sidecar may take a load.
        (0..5).all(|_| {
            (1..=9).all(|id| {
                let key = format!("items:{id}");
                setup.redis(&["DEL", &key]);
                setup.get(&key) != item(id, 0)
            })
        })
    });
    setup.sidecar.wait_for_log("the server is a former primary");
    wait_for_rows(setup, "SELECT count(*) FROM pg_replication_slots", "0");
    second
}

#[test]
fn a_read_only_host_is_not_read_while_another_sidecar_follows_its_successor() {
    let primary = require!(Postgresql::start_logical(), "PostgreSQL");
    let (mut setup, standby) = start_beside_standby("left-behind", primary);
    switch_over(&setup, &standby);
    setup.sidecar.wait_for_log("the stream of changes has ended");
    setup.wait_for_value("items:1", &item(1, 0));
    let second = start_on_successor("ahead", &mut setup, &standby);
    drop(second);

    // A new sidecar has never seen the former primary accept writes.
    setup.sidecar.signal("TERM");
    setup.sidecar.wait();
    setup.sidecar = setup.file.serve(&[]);
    start_on_successor("ahead-again", &mut setup, &standby);
}

#[test]
fn a_writable_host_is_not_read_until_no_sidecar_follows_its_successor() {
    let primary = require!(Postgresql::start_logical(), "PostgreSQL");
    let (mut setup, standby) = start_beside_standby("split", primary);
    assert_eq!(standby.query("SELECT pg_promote()"), "t");
    let second = start_on_successor("split-off", &mut setup, &standby);
    drop(second);
    setup.wait_for_value("items:1", &item(1, 0));
    setup.wait_for_invalidation("items", 1);
}

#[test]
fn several_hosts_without_read_write_cause_a_warning() {
    let database = require!(Postgresql::start_logical(), "PostgreSQL");
    database.query(ITEMS);
    let port = database.query("SHOW port");
    let url = failover_url(&[port.clone(), port]);
    for role in ["any", "primary", "read-write"] {
        let url = url.replace("read-write", role);
        // Publishing needs no node.
        let file = File::new("roles", "127.0.0.1", &url, &sections(&["items"]));
        let mut sidecar = file.spawn(&["--create-tables"]);
        assert!(sidecar.wait().success());
        assert_eq!(sidecar.log().contains("former primary"), role != "read-write", "{role}");
    }
}

#[test]
#[ignore = "takes long: .ci/run postgresql"]
fn a_node_that_is_cut_off_cannot_confirm_for_the_others() {
    let Some(network) = Network::of(3) else { return };
    std::thread::scope(|scope| _ = scope.spawn(|| cut_off_the_first_node(&network)));
}

fn cut_off_the_first_node(network: &Network) {
    network.enter();
    let database = require!(Postgresql::start_logical(), "PostgreSQL");
    database.query(&ITEMS.replace("1, 9", "1, 30"));
    let mut nodes = Vec::new();
    for host in 0..3 {
        let inside = network.inside(host);
        let inside = Vec::from_iter(inside.iter().map(String::as_str));
        let flags = ["--follow", "items:", "--cluster-insecure", "-t", "1", "-m", "64"];
        let id = format!("n{host}");
        nodes.push(Node::new_at(Network::address(host), &inside, &id, nodes.first(), &flags));
    }
    let cluster = Cluster::of(nodes);
    let healthy = &cluster.nodes[1];
    let rest = PATIENT.to_owned() + &sections(&["items"]);
    let mut sidecar = File::new("cut-off", healthy.address(), &database.url(), &rest).serve(&[]);
    sidecar.wait_for_log("following");
    let wait_for_all = |n: u32| {
        let mut client = healthy.client();
        let mut get = |id| redis(&mut client, &[b"GET", format!("items:{id}").as_bytes()]);
        wait_for("current rows", || (1..=30).all(|id| get(id) == item(id, n).as_bytes()));
    };
    // The sidecar sends invalidations to the first node.
    wait_for_all(0);
    database.query("UPDATE items SET n = 1");
    wait_for_all(1);
    network.set_cuts(&[[0, 1], [0, 2]]);
    for (node, other) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
        let state = format!("member:n{other}:state");
        wait_for(&state, || cluster.nodes[node].view()[&state] == "dead");
    }
    for n in 2..4 {
        wait_for_all(n - 1);
        database.query(&format!("UPDATE items SET n = {n}"));
        wait_for_all(n);
    }
}
