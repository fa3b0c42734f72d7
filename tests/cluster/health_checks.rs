//! Tests each setting of the health checks and circuit breakers, with a paused node that gossip
//! does not declare dead.

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::{Client, wait_for};

use crate::THREE_COPIES;
use crate::admin::shown;
use crate::routers::router_of;
use crate::transactions::say;

const PATIENT_GOSSIP: &str = "--probe-period 250ms --dead-after 300s";

/// One node, and a router for each line of flags.
fn start<const N: usize>(shared: &str, lines: [&str; N]) -> (Cluster, [Node; N]) {
    let cluster = Cluster::form(1, &Vec::from_iter(PATIENT_GOSSIP.split(' ')));
    let routers = std::array::from_fn(|at| {
        let flags = format!("{PATIENT_GOSSIP} {shared} {}", lines[at]);
        router_of(&cluster, &format!("r{at}"), &Vec::from_iter(flags.split(' ')))
    });
    (cluster, routers)
}

fn is_served(router: &Node) -> bool {
    say(&mut router.client(), &["EXISTS key"]) == [":0"]
}

#[test]
fn failed_health_checks_exclude_a_node_until_it_replies() {
    let (mut cluster, routers) = start(
        "--operation-timeout 60s",
        [
            "--health-interval 200ms --health-timeout 500ms --health-failures 3",
            "--health-interval 30m --health-timeout 100ms --health-failures 1",
            "--health-interval 100ms --health-timeout 30m --health-failures 1",
            "--health-interval 100ms --health-timeout 100ms --health-failures 10000",
        ],
    );
    let is_excluded = |router: &Node| router.view().contains_key("member:n0:excluded");
    cluster.nodes[0].freeze();
    wait_for("the exclusion", || is_excluded(&routers[0]));
    assert!(say(&mut routers[0].client(), &["GET key"])[0].starts_with("-NOREPLICAS"));
    assert_eq!(routers[0].stat("forwarded"), 0, "the request was not sent");
    assert!(shown(&routers[0], &["status"]).contains("excluded"));
    assert!(!routers[1..].iter().any(is_excluded));
    cluster.nodes[0].resume();
    wait_for("the return", || is_served(&routers[0]) && !is_excluded(&routers[0]));
}

#[test]
fn a_breaker_follows_its_settings() {
    let (mut cluster, routers) = start(
        "--operation-timeout 1500ms --health-interval 30m",
        [
            "--breaker-window 30m --breaker-threshold 10 --breaker-pause 30m",
            "--breaker-window 30m --breaker-threshold 10 --breaker-pause 100ms",
            "--breaker-window 30m --breaker-threshold 100",
            "--breaker-window 200ms --breaker-threshold 10",
        ],
    );
    routers.iter().for_each(|router| wait_for("a reply", || is_served(router)));
    cluster.nodes[0].freeze();
    // A timeout lies between the two batches of failures, so that no short window has ten of them.
    for _ in 0..2 {
        let senders = routers.iter().flat_map(|router| std::iter::repeat_n(router, 7));
        let mut clients = Vec::from_iter(senders.map(Node::client));
        clients.iter_mut().for_each(|client| client.send(b"EXISTS key\r\n"));
        clients.iter_mut().for_each(|client| assert!(client.line().starts_with('-')));
    }
    let state = |at: usize| routers[at].view()["member:n0:breaker"].clone();
    wait_for("the end of the pause", || state(1) == "half-open");
    assert_eq!([0, 2, 3].map(state), ["open", "closed", "closed"]);
    cluster.nodes[0].resume();
    wait_for("a late reply to close the breaker", || is_served(&routers[0]));
}

#[test]
fn strict_health_fails_while_a_member_is_dead() {
    let mut nodes = vec![Node::new("a", None, &[&THREE_COPIES[..], &["--strict-health"]].concat())];
    for id in ["b", "c"] {
        nodes.push(Node::new(id, nodes.first(), &THREE_COPIES));
    }
    let mut cluster = Cluster::of(nodes);
    let status = |node: &Node| {
        let mut client = Client::new(std::net::TcpStream::connect(node.admin_address()).unwrap());
        ringlane_harness::http::ask(&mut client, "GET /health", "", b"").status
    };
    wait_for("both checks to pass", || cluster.nodes.iter().all(|node| status(node) == 200));
    cluster.nodes[2].kill();
    wait_for("one check to fail", || [0, 1].map(|node| status(&cluster.nodes[node])) == [503, 200]);
}
