//! Tests the compact protocol's optional features in clusters: leases, pushes, outcomes and host
//! names.

use ringlane_harness::cluster::{Cluster, Node};
use ringlane_harness::wait_for;
use ringlane_protocol::compact::client::Frame;
use ringlane_protocol::compact::{NodeState, Opcode, Status, Topology, features};
use ringlane_types::request::Consistency;

use super::wire::{self, Pushed, connect, on, set};

const THREE_COPIES: [&str; 6] = ["--replicas", "3", "--write-quorum", "2", "--read-quorum", "2"];

#[test]
fn one_client_of_all_nodes_wins_each_lease_and_the_others_miss_its_placeholder() {
    for flags in [&THREE_COPIES[..], &["--replicas", "1"]] {
        let cluster = Cluster::form(3, flags);
        let addresses = cluster.addresses();
        let mut clients: Vec<_> = addresses.repeat(3).into_iter().map(connect).collect();
        wire::check_one_winner(&mut clients);
        wire::check_placeholders_are_misses(addresses[0], addresses[1]);
    }
}

#[test]
fn a_hot_placeholder_is_a_miss() {
    let cluster = Cluster::form(3, &THREE_COPIES);
    let mut client = connect(cluster.nodes[0].address());
    client.win("hot");
    for _ in 0..30 {
        client.send(&[on(Opcode::Get, "hot"); 100]);
        assert!((0..100).all(|_| client.reply().status == Status::NotFound));
    }
}

#[test]
fn a_tracked_key_of_any_node_is_invalidated() {
    for flags in [&THREE_COPIES[..], &["--replicas", "1"]] {
        let cluster = Cluster::form(3, flags);
        let [mut reader, mut writer] = [0, 1].map(|node| connect(cluster.nodes[node].address()));
        let mut named = 0;
        for key in &(0..40).map(|number| format!("key:{number}")).collect::<Vec<_>>() {
            reader.demand(Status::NotFound, on(Opcode::TrackedGet, key));
            writer.demand(Status::Ok, set(key, "new"));
            // Nodes begin their reports with all keys.
            let own = Pushed::Key(key.clone().into());
            let push = std::iter::repeat_with(|| reader.push())
                .find(|it| [&own, &Pushed::AllKeys].contains(&it));
            named += usize::from(push == Some(own));
        }
        assert!(named >= 20, "{named}");
    }
}

#[test]
fn a_changed_topology_is_pushed_to_those_who_ask() {
    let mut cluster = Cluster::form(2, &[]);
    let [mut asking, mut other] = [(); 2].map(|()| connect(cluster.nodes[0].address()));
    let list = asking.hello(Some(features::TOPOLOGY_PUSH));
    let first = Topology::from_bytes(&list).expect("a list");
    other.hello(None);
    let target = ((first.core + 1) % first.core_count).to_le_bytes();
    asking.demand(Status::Ok, Frame { value: &target, ..Frame::new(Opcode::Core, 1) });
    cluster.grow();
    while !matches!(asking.push(), Pushed::Epoch(epoch) if epoch > first.epoch) {}
    cluster.wait_ready();
    cluster.nodes[2].kill();
    loop {
        assert!(matches!(asking.push(), Pushed::Epoch(_)));
        let list = asking.hello(None);
        let nodes = Topology::from_bytes(&list).expect("a list").nodes;
        if nodes.iter().any(|node| node.state == NodeState::Dead) {
            break;
        }
    }
    other.hello(None);
    assert!(other.pushes.is_empty());
}

#[test]
fn a_router_pushes_invalidations_and_topologies() {
    let mut cluster = Cluster::form(1, &[]);
    let start_router = |id, cluster: &Cluster| {
        let flags = ["--role", "router", "-m", "64", "-t", "1"];
        let mut router = Node::new(id, cluster.nodes.first(), &flags);
        router.start();
        wait_for("a write", || router.client().try_store("ready", b"") == "STORED");
        router
    };
    let router = start_router("r0", &cluster);
    let [mut reader, mut asking] = [(); 2].map(|()| connect(router.address()));
    let mut writer = connect(cluster.nodes[0].address());
    let mut is_named = |key: &str| {
        reader.demand(Status::NotFound, on(Opcode::TrackedGet, key));
        writer.demand(Status::Ok, set(key, "new"));
        let own = Pushed::Key(key.into());
        let mut pushes = std::iter::repeat_with(|| reader.push());
        pushes.find(|it| [&own, &Pushed::AllKeys].contains(&it)) == Some(own)
    };
    // The first pushes may name all keys.
    let mut keys = (0..).map(|number| format!("key:{number}"));
    wait_for("an invalidation", || is_named(&keys.next().expect("endless")));
    let mut other = start_router("r1", &cluster);
    wait_for("the other router", || router.view().contains_key("member:r1:role"));
    other.kill();
    assert!(is_named("last"), "another router's start and end invalidate nothing");

    asking.hello(Some(features::TOPOLOGY_PUSH));
    cluster.grow();
    while asking.push() != Pushed::Epoch(2) {}
}

#[test]
fn outcomes_say_whether_a_write_may_have_been_applied() {
    // The requests that must succeed have the same timeout.
    let timeouts = ["--operation-timeout", "2s", "--dead-after", "60s"];
    let mut cluster = Cluster::form(3, &[&THREE_COPIES[..], &timeouts].concat());
    let [mut client, mut old] = [(); 2].map(|()| connect(cluster.nodes[0].address()));
    client.hello(Some(features::OUTCOMES));
    let keys: Vec<String> = (0..12).map(|number| format!("key:{number}")).collect();
    let with_all = |frame| Frame { consistency: Consistency::All, ..frame };
    // Only the node that coordinates a write learns how many replicas have it.
    let mut coordinated_here = (0..).map(|number| format!("here:{number}")).filter(|key| {
        let before = cluster.nodes[0].stat("forwarded");
        client.demand(Status::Ok, set(key, "0"));
        cluster.nodes[0].stat("forwarded") == before
    });
    let [of_old, applied] = [(); 2].map(|()| coordinated_here.next().expect("it is endless"));

    cluster.nodes[2].freeze();
    old.send(&[with_all(set(&of_old, "1"))]);
    client.demand(Status::OutcomeUnknown, with_all(set(&applied, "1")));
    assert_eq!(old.reply().status, Status::QuorumNotReached);
    assert_eq!(client.demand(Status::Ok, on(Opcode::Get, &applied)).value, b"1");
    client.demand(Status::QuorumNotReached, with_all(on(Opcode::Get, &applied)));

    // The coordinator, this node or another, now knows beforehand that a replica is missing.
    cluster.nodes[2].kill();
    ringlane_harness::wait_for("a refusal", || {
        client.send(&[with_all(set("probe", "1"))]);
        client.reply().status == Status::QuorumNotReached
    });
    let mut refused = 0;
    for key in &keys {
        client.send(&[with_all(Frame { opcode: Opcode::Add, ..set(key, "1") })]);
        match client.reply().status {
            Status::QuorumNotReached => client.demand(Status::NotFound, on(Opcode::Get, key)),
            status => {
                assert_eq!(status, Status::OutcomeUnknown);
                continue;
            }
        };
        refused += 1;
    }
    assert!(refused >= 10, "{refused}");
}

#[test]
fn a_write_to_a_silent_owner_has_an_unknown_outcome() {
    let flags = ["--replicas", "1", "--operation-timeout", "500ms", "--dead-after", "60s"];
    let mut cluster = Cluster::form(2, &flags);
    let [mut client, mut old] = [(); 2].map(|()| connect(cluster.nodes[0].address()));
    client.hello(Some(features::OUTCOMES));
    let keys: Vec<String> = (0..30).map(|number| format!("key:{number}")).collect();
    let writes: Vec<_> = keys.iter().map(|key| on(Opcode::Incr, key)).collect();
    cluster.nodes[1].freeze();
    client.send(&writes);
    old.send(&writes);
    let [new, old] =
        [client, old].map(|mut it| Vec::from_iter(keys.iter().map(|_| it.reply().status)));
    assert!(
        new.contains(&Status::OutcomeUnknown) && !new.contains(&Status::Unavailable),
        "{new:?}"
    );
    assert!(
        old.contains(&Status::Unavailable) && !old.contains(&Status::OutcomeUnknown),
        "{old:?}"
    );
}

#[test]
fn hello_has_the_host_names_in_default_node_ids() {
    let first = Node::new("cache-0.example:7000", None, &[]);
    let second = Node::new("unnamed", Some(&first), &[]);
    let cluster = Cluster::of(vec![first, second]);
    ringlane_harness::wait_for("the name", || {
        let list = connect(cluster.nodes[1].address()).hello(None);
        let names = Topology::from_bytes(&list).expect("a list").host_names;
        names == [("cache-0.example:7000", "cache-0.example")]
    });
}
