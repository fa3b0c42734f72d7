//! Scripted cases of the migration from coordinators to several groups.

use ringlane_protocol::resp::RedisReply::Number;
use ringlane_shard::Eviction;
use ringlane_simulation::{Connection, Fault, Shape, SimNode, Simulation, TICK};

use super::cases::{KEYS, for_all};
use super::cluster::{Cluster, SECOND};
use crate::commands::words;

pub fn is_migrating(simulation: &Simulation) -> bool {
    let mut cores = simulation.nodes.iter().flatten().flat_map(SimNode::cores);
    cores.any(|core| core.engine().coordinator().is_some_and(|it| it.is_migrating()))
}

fn has_groups(simulation: &Simulation) -> bool {
    simulation.nodes.iter().flatten().any(|node| node.log_status().is_some())
}

impl Cluster {
    /// Forms a cluster of nodes that know only coordinators, and restarts all as `shape` has them. It keeps no hints.
    pub fn form_unfinalized(seed: u64, mut shape: Shape) -> Self {
        shape.config.cluster.as_mut().unwrap().hint_bytes_max = 0;
        let mut cluster =
            Self::form(seed, Shape { replicated_log: None, has_groups: false, ..shape.clone() });
        cluster.simulation.shape = shape;
        cluster.cut_power();
        assert!(!has_groups(&cluster.simulation));
        cluster
    }

    #[track_caller]
    pub fn finalize(&mut self) {
        let node = self.simulation.nodes.iter().position(Option::is_some).unwrap();
        self.simulation.finalize(node);
        self.simulation.wait_for("the cluster has groups", has_groups).unwrap();
        self.settle();
    }

    /// Waits until a migration has begun and has been cancelled.
    #[track_caller]
    fn await_cancellation(&mut self) {
        self.simulation.wait_for("it begins", is_migrating).unwrap();
        self.simulation.wait_for("it ends", |it| !is_migrating(it)).unwrap();
        assert!(!has_groups(&self.simulation));
    }
}

fn form(shape: Shape) -> Cluster {
    Cluster::form_unfinalized(ringlane_seeded::seed(), shape.with_disk())
}

#[test]
fn a_migration_fails_no_request_and_copies_no_group() {
    let (mut cluster, mut count) = (form(Shape { routers: 1, ..Cluster::shape(4, 2) }), 0);
    cluster.call_all(0, (0..3000).map(|key| format!("SET idle{key} value")));
    cluster.simulation.finalize(1);
    let until = cluster.simulation.net.now() + SECOND;
    while cluster.simulation.net.now() < until {
        count += 1;
        cluster.expect_all(count as usize, "RPUSH # x", count);
        cluster.call_all(count as usize, for_all("SET plain# value"));
    }
    assert_eq!(cluster.each(|it| it.full_copies + it.partial_copies), [0; 5]);
    cluster.cut_power();
    cluster.expect_all(0, "LLEN #", count);
    assert_eq!(cluster.items().iter().sum::<u64>(), 3 * (3000 + 2 * KEYS as u64));
}

/// Coordinators keep a write of several keys as an intent, which no group would ever decide.
#[test]
fn writes_of_several_keys_open_no_intent_after_it() {
    let script = "EVAL redis.call('incr',KEYS[1]);return(redis.call('incr',KEYS[2])) 2 {#}a {#}b";
    let mut cluster = form(Cluster::shape(3, 1));
    cluster.expect_all(0, script, 1);
    cluster.finalize();
    for node in 0..3 {
        cluster.call_all(node, for_all("MSET {#}a 5 {#}b 5"));
        cluster.expect_all(node, script, 6);
        cluster.expect_all(node, "INCR {#}a", 7);
    }
    cluster.settle();
    for core in cluster.simulation.nodes.iter().flatten().flat_map(SimNode::cores) {
        assert_eq!(core.engine().coordinator().unwrap().operation_bytes(), 0);
    }
}

#[test]
fn clients_that_have_blocked_before_it_are_served_after_it() {
    let mut cluster = form(Cluster::shape(4, 1));
    let block = |(at, pop): (usize, String)| cluster.send(at % 4, &[&pop]);
    let pops = for_all("BLMOVE {#}from {#}to LEFT LEFT 0");
    let _blocked = Vec::from_iter(pops.take(8).enumerate().map(block));
    cluster.simulation.pass(SECOND);
    cluster.finalize();
    cluster.call_all(0, for_all("RPUSH {#}from x").take(8));
    cluster.settle();
    assert_eq!(cluster.call_all(1, for_all("LLEN {#}to").take(8)), [1; 8].map(Number));
}

#[test]
fn a_replica_gets_the_writes_and_deletions_that_it_has_missed() {
    [Eviction::None, Eviction::default()].into_iter().for_each(repair_a_replica);
}

fn repair_a_replica(eviction: Eviction) {
    let mut shape = Cluster::shape(3, 2);
    shape.config.eviction = eviction;
    let mut cluster = form(shape);
    let push = format!("RPUSH large {}", ["element"; 2000].join(" "));
    cluster.call_all(0, for_all("INCR #").chain(for_all("INCR gone#")).chain([push.clone()]));
    cluster.simulation.inject(Fault::Partition, 2, 5 * SECOND);
    cluster.simulation.pass(4 * SECOND);
    cluster.call_all(
        0,
        for_all("INCR #").chain(for_all("DEL gone#")).chain(for_all("INCR new#")).chain([push]),
    );
    cluster.simulation.wait_for("the cluster is whole", Simulation::is_healthy).unwrap();
    assert!(cluster.has_different_replicas());
    cluster.finalize();
    assert!(!cluster.has_different_replicas());
    assert_eq!(
        (cluster.each(|it| it.full_copies), cluster.items()),
        (vec![0; 3], vec![2 * KEYS as u64 + 1; 3])
    );
    cluster.simulation.promote(2);
    cluster.settle();
    cluster.expect_all(2, "INCR #", 3);
    assert_eq!(cluster.call(2, "LLEN large"), Number(4000));
}

#[test]
fn replicas_that_have_evicted_different_keys_migrate() {
    let mut shape = Cluster::shape(4, 1);
    (shape.config.eviction, shape.config.items_max) = (Eviction::default(), Some(100));
    let mut cluster = form(shape);
    cluster.call_all(0, (0..1000).map(|key| format!("SET old{key} value")));
    assert_eq!(cluster.items(), [100; 4]);
    cluster.finalize();
    cluster.expect_all(0, "INCR #", 1);
}

#[test]
fn the_coordinators_go_on_if_a_node_dies_meanwhile() {
    let mut cluster = form(Cluster::shape(3, 1));
    cluster.expect_all(0, "INCR #", 1);
    cluster.simulation.finalize(0);
    cluster.simulation.inject(Fault::Crash, 2, 5 * SECOND);
    cluster.await_cancellation();
    cluster.expect_all(0, "INCR #", 2);
    cluster.settle();
    cluster.finalize();
    cluster.expect_all(2, "INCR #", 3);
}

#[test]
fn more_changes_than_a_core_can_remember_cancel_it() {
    let mut shape = Cluster::shape(3, 1);
    shape.config.cluster.as_mut().unwrap().operation_bytes_max = 1 << 20;
    let mut cluster = form(shape);
    cluster.simulation.promote(0);
    cluster.settle();
    cluster.simulation.inject(Fault::Pause, 2, SECOND / 3);
    cluster.simulation.finalize(0);
    cluster.simulation.wait_for("it begins", is_migrating).unwrap();
    cluster.call_all(0, (0..4500).map(|key| format!("SET {key:0240} value")));
    cluster.settle();
    assert!(!is_migrating(&cluster.simulation) && !has_groups(&cluster.simulation));
}

#[test]
fn the_power_can_fail_while_only_one_node_has_a_checkpoint() {
    let mut cluster = form(Cluster::shape(5, 1));
    cluster.expect_all(0, "INCR #", 1);
    cluster.simulation.finalize(0);
    while !has_groups(&cluster.simulation) {
        cluster.simulation.pass(TICK);
    }
    let is_late =
        |node: &usize| cluster.simulation.nodes[*node].as_ref().unwrap().log_status().is_none();
    let late = Vec::from_iter((0..5).filter(is_late));
    assert!(late.len() >= 3, "{late:?}");
    late.into_iter().for_each(|node| _ = cluster.simulation.inject(Fault::Crash, node, SECOND));
    cluster.simulation.pass(SECOND / 10);
    cluster.cut_power();
    assert!(has_groups(&cluster.simulation));
    cluster.expect_all(0, "INCR #", 2);
}

#[test]
fn a_replica_that_cannot_store_the_keys_cancels_it() {
    let mut cluster = form(Cluster::shape(3, 1).with_memory(64 << 20));
    cluster.simulation.promote(0);
    cluster.settle();
    cluster.simulation.shape = cluster.simulation.shape.clone().with_memory(16 << 20);
    cluster.simulation.inject(Fault::Crash, 2, SECOND);
    cluster.settle();
    cluster.simulation.inject(Fault::Partition, 2, 8 * SECOND);
    cluster.simulation.pass(4 * SECOND);
    for batch in 0..60 {
        cluster.call_all(0, (0..100).map(|key| format!("SET {batch}:{key:0240} {key:04000}")));
    }
    cluster.settle();
    cluster.simulation.finalize(0);
    cluster.await_cancellation();
}

#[test]
fn a_pipeline_keeps_its_order_across_it() {
    let mut cluster = form(Cluster::shape(3, 1));
    let simulation = &mut cluster.simulation;
    let (mut client, mut replies) = (Connection::open(simulation, 0, 0).unwrap(), Vec::new());
    simulation.finalize(0);
    let (mut sent, mut sent_since) = (0, 0);
    while sent_since < 20 {
        client.send(simulation, &["GET {t}a", "INCR {t}a"].map(words));
        (sent, sent_since) = (sent + 1, sent_since + usize::from(has_groups(simulation)));
        simulation.pass(SECOND / 500);
        replies.extend(client.receive(simulation).unwrap());
    }
    simulation.pass(SECOND);
    replies.extend(client.receive(simulation).unwrap());
    assert_eq!(
        Vec::from_iter(replies.into_iter().skip(1).step_by(2)),
        Vec::from_iter((1..=sent).map(Number))
    );
}

#[test]
fn a_node_without_groups_founds_no_cluster_for_their_data() {
    let mut cluster = Cluster::form(ringlane_seeded::seed(), Cluster::shape(3, 1).with_disk());
    cluster.expect_all(0, "INCR #", 1);
    let (shape, simulation) = (cluster.simulation.shape.clone(), &mut cluster.simulation);
    (0..3).for_each(|node| simulation.crash(node));
    (1..3).for_each(|node| simulation.start(node));
    simulation.wipe(0);
    simulation.shape = Shape { replicated_log: None, has_groups: false, ..shape.clone() };
    simulation.start(0);
    simulation.pass(15 * SECOND);
    assert_eq!(simulation.leaders(), [0; 0]);
    simulation.shape = shape;
    cluster.cut_power();
    cluster.expect_all(0, "INCR #", 2);
}
