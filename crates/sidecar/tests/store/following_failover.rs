//! The mode `follow`: a server or a node that still replies, but is no longer the right one.

use std::net::TcpListener;

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::network::Network;
use ringlane_harness::postgresql::Postgresql;
use ringlane_harness::{require, wait_for};

use crate::followed::{Followed, ITEMS, PATIENT, failover_url, item, sections, switch_over};
use crate::setup::{File, redis};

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
