//! Tests network partitions: total packet loss in one or both directions, and random packet loss.
//!
//! The nodes run in network namespaces that are joined by veth pairs and a bridge. This needs root,
//! `ip` and `nft`; if the host does not permit it, each test reports that and ends. The clients run
//! in the bridge's namespace and can always reach every node.

use std::time::{Duration, Instant};

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::network::Network;
use ringlane_harness::wait_for;

use crate::counters::Steps;
use crate::load::{Load, Plan};

const FLAGS: &str = "--replicas 3 --write-quorum 2 --read-quorum 2 --probe-period 300ms \
                     --dead-after 1s --operation-timeout 1s --cluster-insecure -m 64 -t 1";
const PLAN: Plan = Plan { clients: 3, keys: 40, may_miss: false };

/// Runs `test` with three nodes in a network of their own, if that can be had here.
fn with_three_nodes(test: impl FnOnce(&Network, &mut Cluster) + Send + 'static) {
    let Some(network) = Network::of(3) else { return };
    // The thread moves into the network, and all that it starts is born there.
    let thread = std::thread::spawn(move || {
        network.enter();
        let mut nodes: Vec<Node> = Vec::new();
        for host in 0..3 {
            let (prefix, id) = (network.inside(host), format!("n{host}"));
            let prefix: Vec<&str> = prefix.iter().map(String::as_str).collect();
            let address = Network::address(host);
            let flags: Vec<&str> = FLAGS.split_whitespace().collect();
            nodes.push(Node::new_at(address, &prefix, &id, nodes.first(), &flags));
        }
        let mut cluster = Cluster::of(nodes);
        test(&network, &mut cluster);
    });
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

/// Ends all packet loss, and waits until the nodes can send each other requests. Gossip reports a node
/// alive before the links to it have been dialled again.
fn heal(network: &Network, cluster: &Cluster) {
    network.heal();
    cluster.wait_ready();
    wait_for("each node to be linked with both others", || {
        cluster.nodes.iter().map(Node::view).all(|view| {
            let is_barred = |(name, value): (&String, &String)| {
                name.ends_with(":excluded") || name.ends_with(":breaker") && value == "open"
            };
            view["links"] == "2" && !view.iter().any(is_barred)
        })
    });
}

/// Cuts the third node off as `cut` does, with clients on both sides, and heals the network again.
fn the_majority_goes_on_and_the_minority_says_so(cut: fn(&Network)) {
    with_three_nodes(move |network, cluster| {
        let addresses = cluster.addresses();
        let mut reader = cluster.nodes[2].client();
        reader.store("witness", b"before");
        let major = Load::start("major", &addresses[..2], PLAN);
        let minor = Load::start("minor", &addresses[2..], Plan { clients: 1, ..PLAN });
        major.run_for_requests(500);
        cut(network);
        wait_for("the third to be dead to the others", || {
            cluster.nodes[..2].iter().all(|node| node.view()["member:n2:state"] == "dead")
        });
        cluster.nodes[0].client().store("witness", b"after");
        for _ in 0..3 {
            let reply = reader.ask("get witness");
            assert!(reply.starts_with("SERVER_ERROR"), "a node without a quorum says {reply:?}");
        }
        let reply = reader.try_store("witness", b"from the minority");
        assert!(reply.starts_with("SERVER_ERROR"), "a node without a quorum says {reply:?}");
        major.run_without_failure(2000);
        let healed = Instant::now();
        heal(network, cluster);
        println!("one cluster again {:?} after healing", healed.elapsed());
        for node in &cluster.nodes {
            let value = node.client().fetch("witness").expect("it was acknowledged");
            assert!(value == b"after" || value == b"from the minority", "{value:?}");
        }
        minor.run_without_failure(500);
        major.run_without_failure(500);
        let (major, minor) = (major.stop(), minor.stop());
        major.assert_truthful();
        minor.assert_truthful();
        assert!(!minor.errors.is_empty(), "the minority went on as if nothing were missing");
        for address in addresses {
            major.account(address, false);
            minor.account(address, false);
        }
    });
}

#[test]
fn a_partition_stops_the_minority_only_and_heals_by_itself() {
    the_majority_goes_on_and_the_minority_says_so(|network| {
        for other in 0..2 {
            network.drop_packets(2, other);
            network.drop_packets(other, 2);
        }
    });
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn a_node_that_is_not_heard_stops_alone_and_heals_by_itself() {
    the_majority_goes_on_and_the_minority_says_so(|network| {
        for other in 0..2 {
            network.drop_packets(2, other);
        }
    });
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn a_node_that_hears_nobody_stops_alone_and_heals_by_itself() {
    the_majority_goes_on_and_the_minority_says_so(|network| {
        for other in 0..2 {
            network.drop_packets(other, 2);
        }
    });
}

#[test]
fn two_nodes_that_do_not_hear_each_other_lose_nothing_and_go_on() {
    with_three_nodes(|network, cluster| {
        let addresses = cluster.addresses();
        let load = Load::start("apart", &addresses, PLAN);
        let steps = Steps::start("apart-count", &addresses, 3, 3);
        load.run_for_requests(500);
        network.drop_packets(0, 1);
        network.drop_packets(1, 0);
        let was_cut = Instant::now();
        load.run_for_requests(1000);
        steps.run_for_steps(200);
        std::thread::sleep(Duration::from_secs(3).saturating_sub(was_cut.elapsed()));
        println!("cut for {:?}", was_cut.elapsed());
        heal(network, cluster);
        load.run_without_failure(300);
        steps.run_without_failure(100);
        let (outcome, account) = (load.stop(), steps.stop());
        outcome.assert_truthful();
        for address in &addresses {
            outcome.account(*address, false);
        }
        account.settle(&addresses);
    });
}

#[test]
fn lost_packets_make_it_slower_and_lose_nothing() {
    with_three_nodes(|network, cluster| {
        let load = Load::start("loss", &cluster.addresses(), PLAN);
        load.run_for_requests(500);
        network.lose_percent(5);
        let lossy = Instant::now();
        load.run_for_requests(2000);
        println!("2000 requests with lost packets took {:?}", lossy.elapsed());
        heal(network, cluster);
        load.run_without_failure(1000);
        let outcome = load.stop();
        outcome.assert_truthful();
        for address in cluster.addresses() {
            outcome.account(address, false);
        }
    });
}
