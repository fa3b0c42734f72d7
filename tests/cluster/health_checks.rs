//! Tests each setting of the health checks and circuit breakers, with a paused node that gossip
//! does not declare dead.

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::{Client, http, strace, wait_for};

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

fn status_of(node: &Node, page: &str) -> u16 {
    let mut client = Client::new(std::net::TcpStream::connect(node.admin_address()).unwrap());
    http::ask(&mut client, &format!("GET {page}"), "", b"").status
}

/// Has some `threads` hang in these system `calls`, until the result is dropped.
fn hang(threads: &[u32], calls: &str) -> Option<ringlane_harness::Process> {
    let inject = format!("inject={calls}:delay_enter=60s");
    strace::attach(threads, &["-e", &format!("trace={calls}"), "-e", &inject])
}

#[test]
fn load_balancers_avoid_only_the_node_whose_core_is_stuck() {
    let cluster = Cluster::form_log(3, &["--cpus", "{cpu},{cpu}", "--consolidate", "off"]);
    let follower = &cluster.nodes[(cluster.leader() + 1) % 3];
    let statuses = |node: &Node| ["/ready", "/health"].map(|page| status_of(node, page));
    let are_all_ready = || cluster.nodes.iter().all(|node| statuses(node) == [200; 2]);
    wait_for("all nodes to be ready", are_all_ready);
    let threads = follower.process().threads("core-1");
    let Some(strace) = hang(&threads, "io_uring_enter,epoll_pwait") else { return };
    wait_for("the checks to fail", || statuses(follower) == [503; 2]);
    assert_eq!(statuses(&cluster.nodes[cluster.leader()]), [200; 2]);
    drop(strace);
    wait_for("all nodes to be ready again", are_all_ready);
}

#[test]
fn an_idle_node_that_never_syncs_notices_that_its_writes_hang() {
    let data = ringlane_harness::scratch_dir("idle-without-syncs").display().to_string();
    let mut cluster = Cluster::form_log(2, &[]);
    let flags = "-t 1 -m 64 --replicas 3 --write-quorum 2 --read-quorum 2 --pinned-databases all \
                 --fsync no --log-dir";
    let flags = Vec::from_iter(flags.split(' ').chain([&*data]));
    cluster.nodes.push(Node::new("n2", cluster.nodes.first(), &flags));
    cluster.nodes[2].start();
    wait_for("a safe stop", || status_of(&cluster.nodes[0], "/safe-to-stop") == 200);
    let written = || cluster.nodes[2].client().info("persistence");
    let size = || written().lines().find(|it| it.starts_with("aof_current_size")).map(String::from);
    wait_for("the log to be idle", || {
        let before = size();
        std::thread::sleep(std::time::Duration::from_secs(2));
        size() == before
    });
    let Some(_strace) = hang(&cluster.nodes[2].process().threads("journal"), "pwrite64") else {
        return;
    };
    wait_for("the hazard", || status_of(&cluster.nodes[0], "/safe-to-stop") == 503);
}
