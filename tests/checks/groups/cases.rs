//! Scripted cases of a cluster with several groups.

use ringlane_config::ClusterConfig;
use ringlane_protocol::resp::RedisReply::{self, Number};
use ringlane_simulation::{Connection, Fault, Shape, Simulation, TICK};

use super::cluster::{Cluster, SECOND};
use crate::commands::{error_of, words};
use crate::replicas::group::Group;

pub(super) const KEYS: usize = 60;

pub(super) fn form(shape: Shape) -> Cluster {
    Cluster::form(ringlane_seeded::seed(), shape)
}

/// A command for each key, which takes the place of `#`.
pub(super) fn for_all(command: &str) -> impl Iterator<Item = String> {
    (0..KEYS).map(move |key| command.replace('#', &key.to_string()))
}

impl Cluster {
    /// A cluster in which node 0 leads every group that it has a part in.
    pub(super) fn led_by_first(shape: Shape) -> Self {
        let mut cluster = form(shape);
        cluster.simulation.promote(0);
        cluster.settle();
        cluster
    }

    /// Sends a pipeline on a new connection, without waiting for the replies.
    pub(super) fn send(&mut self, node: usize, commands: &[&str]) -> Connection {
        let client = Connection::open(&mut self.simulation, node, 0).unwrap();
        client.send(&self.simulation, &Vec::from_iter(commands.iter().map(|it| words(it))));
        client
    }

    #[track_caller]
    pub(super) fn expect_all(&mut self, node: usize, command: &str, number: i64) {
        assert_eq!(self.call_all(node, for_all(command)), [number; KEYS].map(Number), "{command}");
    }

    #[track_caller]
    pub(super) fn call(&mut self, node: usize, command: &str) -> RedisReply {
        self.call_all(node, [command.to_owned()]).remove(0)
    }

    /// Returns as soon as the next process of the node runs.
    pub(super) fn crash_and_start(&mut self, node: usize) {
        self.simulation.crash(node);
        self.simulation.pass(SECOND);
        self.simulation.start(node);
    }

    pub(super) fn cut_power(&mut self) {
        (0..self.simulation.nodes.len())
            .for_each(|node| _ = self.simulation.inject(Fault::Crash, node, SECOND));
        self.settle();
    }
}

#[test]
fn every_node_leads_a_part_and_stores_only_its_share() {
    let mut cluster = form(Shape { routers: 1, ..Cluster::shape(5, 2) });
    cluster.expect_all(5, "INCR #", 1);
    cluster.settle();
    assert_eq!(cluster.simulation.leaders(), [0, 1, 2, 3, 4]);
    assert_eq!(cluster.items().iter().sum::<u64>(), 3 * KEYS as u64);
    assert!(cluster.items().iter().all(|items| *items < KEYS as u64));
    for node in [0, 5] {
        assert_eq!(cluster.call(node, "DBSIZE"), Number(KEYS as i64));
        assert_eq!(cluster.call(node, "KEYS *").list().len(), KEYS);
    }
}

#[test]
fn planned_changes_fail_no_request_and_leave_no_surplus_group() {
    let (mut cluster, mut count) = (form(Cluster::shape(3, 2).with_disk()), 0);
    assert_eq!(cluster.each(|it| it.groups), [3; 3]);
    for change in 0..5 {
        match change {
            0 | 1 => _ = cluster.simulation.grow(),
            2 => assert!(cluster.simulation.inject(Fault::Restart, 1, SECOND)),
            _ => assert!(cluster.simulation.leave(change - 2)),
        }
        let until = cluster.simulation.net.now() + 2 * SECOND;
        while cluster.simulation.net.now() < until || cluster.simulation.has_faults() {
            count += 1;
            cluster.expect_all(0, "INCR #", count);
            cluster.simulation.pass(SECOND / 50);
        }
        cluster.settle();
    }
    assert_eq!(cluster.each(|it| it.groups), [3; 3]);
    assert_eq!(cluster.items(), [KEYS as u64; 3]);
}

#[test]
fn neither_a_merge_nor_a_restart_copies_keys() {
    let mut cluster = form(Cluster::shape(3, 1).with_disk());
    cluster.expect_all(0, "RPUSH # a", 1);
    cluster.simulation.inject(Fault::Restart, 1, 4 * SECOND);
    cluster.simulation.pass(3 * SECOND);
    cluster.expect_all(0, "RPUSH # b", 2);
    cluster.settle();
    let copies = cluster.each(|it| it.full_copies);
    assert_eq!(copies[1], 0);
    cluster.simulation.promote(1);
    cluster.settle();
    assert_eq!(
        (cluster.each(|it| it.groups), cluster.each(|it| it.full_copies)),
        (vec![1; 3], copies)
    );
    cluster.expect_all(0, "LLEN #", 2);
}

#[test]
fn keys_that_have_moved_away_do_not_return_from_the_disk() {
    let mut cluster = form(Cluster::shape(3, 2).with_disk());
    cluster.expect_all(0, "INCR #", 1);
    cluster.simulation.grow();
    cluster.settle();
    (0..4).for_each(|node| cluster.simulation.crash(node));
    (0..4).for_each(|node| cluster.simulation.start(node));
    assert_eq!(cluster.items().iter().sum::<u64>(), 3 * KEYS as u64);
    cluster.settle();
    cluster.expect_all(3, "INCR #", 2);
}

#[test]
fn a_flush_reaches_every_log_and_no_replica_loses_its_place() {
    let mut cluster = form(Cluster::shape(4, 2).with_disk());
    let writers = Vec::from_iter(
        (1..4).filter_map(|node| Connection::open(&mut cluster.simulation, node, 0)),
    );
    let pushes = Vec::from_iter((0..3).flat_map(|_| for_all("RPUSH # new")).map(|it| words(&it)));
    // With some seeds, a flush passes before or after all the writes.
    let lengths = (0..10).find_map(|_| {
        cluster.call_all(0, for_all("RPUSH # old"));
        writers.iter().for_each(|writer| writer.send(&cluster.simulation, &pushes));
        cluster.call(0, "FLUSHALL");
        cluster.settle();
        assert_eq!(cluster.each(|it| it.store_failures), [0; 4]);
        let lengths = cluster.call_all(0, for_all("LLEN #"));
        lengths.iter().any(|length| matches!(length, Number(1..9))).then_some(lengths)
    });
    let lengths = lengths.expect("no flush has met a write");
    writers.into_iter().for_each(|writer| writer.close(&cluster.simulation));
    cluster.cut_power();
    cluster.expect_all(0, "LREM # 0 old", 0);
    assert_eq!(cluster.call_all(0, for_all("LLEN #")), lengths);
}

#[test]
fn followers_expire_keys_by_the_time_of_their_logs() {
    let mut cluster = form(Cluster::shape(3, 1));
    cluster.expect_all(0, "RPUSH # a", 1);
    cluster.expect_all(0, "PEXPIRE # 5000", 1);
    cluster.simulation.inject(Fault::Partition, 2, 8 * SECOND);
    cluster.simulation.pass(3 * SECOND);
    cluster.expect_all(0, "PERSIST #", 1);
    cluster.settle();
    assert_eq!(
        (cluster.items(), cluster.each(|it| it.store_failures)),
        (vec![KEYS as u64; 3], vec![0; 3])
    );
    // No entry follows these, so only the leaders' reports advance the time.
    cluster.call_all(0, for_all("SET # a PX 100"));
    cluster.simulation.pass(3 * SECOND);
    assert_eq!(cluster.items(), [0; 3]);
}

#[test]
fn blocked_clients_and_subscribers_outlast_a_handover() {
    let mut cluster = form(Cluster::shape(3, 2));
    cluster.simulation.promote(0);
    cluster.settle();
    let clients = ["BLPOP queue 0", "SUBSCRIBE news"].map(|command| {
        let client = Connection::open(&mut cluster.simulation, 0, 1).unwrap();
        client.send(&cluster.simulation, &[words(command)]);
        client
    });
    cluster.simulation.promote(1);
    cluster.settle();
    assert_eq!(
        [cluster.call(2, "RPUSH queue job"), cluster.call(2, "PUBLISH news job")],
        [Number(1), Number(1)]
    );
    cluster.settle();
    for mut client in clients {
        let replies = client.receive(&cluster.simulation).unwrap();
        assert_eq!(replies.last().unwrap().list().last().unwrap().text(), "job");
        client.close(&cluster.simulation);
    }
}

#[test]
fn a_forwarded_write_has_no_reply_before_its_commit() {
    let mut cluster = form(Shape { routers: 1, ..Cluster::shape(3, 1) });
    cluster.simulation.promote(0);
    cluster.settle();
    [1, 2]
        .into_iter()
        .for_each(|node| _ = cluster.simulation.inject(Fault::Pause, node, SECOND / 5));
    let begun = cluster.simulation.net.now();
    assert_eq!(cluster.call(3, "INCR key"), Number(1));
    assert!(cluster.simulation.net.now() - begun >= SECOND / 5);
}

#[test]
fn a_group_without_its_write_quorum_refuses_only_writes() {
    let mut shape = Cluster::shape(3, 1);
    shape.config.cluster.as_mut().unwrap().replication =
        ClusterConfig::replication(3, 3, 1).unwrap();
    let mut cluster = form(shape);
    cluster.simulation.promote(0);
    cluster.settle();
    cluster.expect_all(1, "RPUSH # a", 1);
    cluster.simulation.crash(2);
    cluster.simulation.pass(SECOND);
    let refusals = cluster.try_all(1, for_all("RPUSH # b")).unwrap();
    assert!(refusals.iter().all(|it| error_of(it).is_some_and(|it| it.starts_with("NOREPLICAS"))));
    cluster.expect_all(1, "LLEN #", 1);
}

#[test]
fn wait_counts_the_followers_of_every_written_key() {
    let mut cluster = form(Cluster::shape(4, 2));
    let wait = |cluster: &mut Cluster| {
        cluster.call_all(0, for_all("INCR #").chain(["WAIT 2 300".into()])).pop()
    };
    assert_eq!(wait(&mut cluster), Some(Number(2)));
    cluster.simulation.crash(3);
    cluster.simulation.pass(2 * SECOND);
    assert_eq!(wait(&mut cluster), Some(Number(1)));
}

#[test]
fn every_node_reports_a_group_without_a_quorum() {
    let mut cluster = form(Cluster::shape(5, 1).with_disk());
    [3, 4]
        .into_iter()
        .for_each(|node| _ = cluster.simulation.inject(Fault::Crash, node, 6 * SECOND));
    cluster.simulation.pass(5 * SECOND);
    assert_eq!(cluster.each(|it| it.outage.is_some()), [true; 3]);
    assert!(!cluster.simulation.may_forget(0, 3, false));
    let replies = cluster.try_all(0, for_all("INCR #")).unwrap();
    assert!(replies.contains(&Number(1)) && replies.iter().any(|it| error_of(it).is_some()));
    cluster.settle();
    assert_eq!(cluster.each(|it| it.outage.is_some()), [false; 5]);
}

#[test]
fn the_consistency_all_waits_for_every_replica() {
    for node in [0, 1] {
        let mut group = Group { simulation: form(Cluster::shape(3, 2)).simulation };
        group.promote(0);
        group.simulation.pass(2 * SECOND);
        let socket = group.simulation.connect_client(node).unwrap();
        assert_eq!(group.text(&socket, "consistency all\r\n"), "OK\r\n");
        group.simulation.inject(Fault::Pause, 2, SECOND / 3);
        assert_eq!(group.text(&socket, "set k 0 0 1\r\nv\r\n"), "");
        assert_eq!(group.call("EXISTS k"), Number(1));
        group.simulation.pass(SECOND / 3);
        assert_eq!(group.text(&socket, ""), "STORED\r\n");
        group.simulation.crash(2);
        group.simulation.pass(SECOND / 20);
        assert!(group.text(&socket, "delete k\r\n").ends_with("needed 3, reached 2\r\n"));
        assert_eq!(group.call("EXISTS k"), Number(1));
    }
}

#[test]
fn a_flush_that_misses_a_leader_is_refused() {
    let mut cluster = form(Cluster::shape(3, 1));
    cluster.expect_all(0, "INCR #", 1);
    let mut group = Group { simulation: cluster.simulation };
    for (flush, error) in
        [("flush_all\r\n", "SERVER_ERROR quorum"), ("*1\r\n$8\r\nFLUSHALL\r\n", "-NOREPLICAS")]
    {
        let socket = group.simulation.connect_client(0).unwrap();
        // Without a majority, no other node takes their groups over.
        [1, 2]
            .into_iter()
            .for_each(|node| _ = group.simulation.inject(Fault::Pause, node, 3 * SECOND / 2));
        assert_eq!(group.text(&socket, flush), "");
        group.simulation.pass(4 * SECOND);
        assert!(group.text(&socket, "").starts_with(error));
    }
    Cluster { simulation: group.simulation }.expect_all(1, "INCR #", 2);
}

#[test]
fn a_node_that_leaves_stays_until_no_group_needs_it() {
    let mut shape = Cluster::shape(4, 1).with_memory(32 << 20);
    let settings = shape.config.cluster.as_mut().unwrap();
    (settings.rebalance_bytes_per_second, settings.leave_timeout) = (1 << 20, 60 * SECOND);
    let mut cluster = form(Shape { routers: 1, ..shape });
    cluster.expect_all(0, "SETRANGE # 199999 x", 200_000);
    assert!(cluster.simulation.leave(3));
    cluster.simulation.pass(SECOND);
    // The coordinators review their ranges whenever a node comes or goes.
    cluster.simulation.inject(Fault::Crash, 4, SECOND / 10);
    cluster.simulation.wait_for("it exits", |it| it.nodes[3].is_none()).unwrap();
    assert_eq!(cluster.items()[..3], [KEYS as u64; 3]);
}

#[test]
fn a_group_that_cannot_commit_delays_no_other_and_closes_no_connection() {
    let mut cluster = form(Cluster::shape(5, 1));
    cluster.simulation.promote(0);
    cluster.settle();
    let simulation = &mut cluster.simulation;
    let mut clients =
        Vec::from_iter((0..KEYS).map(|_| Connection::open(simulation, 0, 0).unwrap()));
    [3, 4].into_iter().for_each(|node| _ = simulation.inject(Fault::Pause, node, 3 * SECOND));
    clients
        .iter_mut()
        .zip(for_all("INCR #"))
        .for_each(|(client, it)| client.send(simulation, &[words(&it)]));
    simulation.pass(SECOND / 20);
    clients.retain_mut(|client| client.receive(simulation).unwrap() != [Number(1)]);
    assert!((1..KEYS * 2 / 3).contains(&clients.len()), "{} wait", clients.len());
    simulation.pass(2 * SECOND);
    for client in &mut clients {
        assert_eq!(client.receive(simulation).unwrap().len(), 1);
    }
}

#[test]
fn a_pipeline_for_one_tag_takes_no_round_trip_for_each_request() {
    let mut cluster = form(Shape { routers: 1, ..Cluster::shape(3, 1) });
    cluster.simulation.promote(0);
    cluster.settle();
    let mut client = Connection::open(&mut cluster.simulation, 3, 0).unwrap();
    [1, 2]
        .into_iter()
        .for_each(|node| _ = cluster.simulation.inject(Fault::Pause, node, SECOND / 4));
    client.send(&cluster.simulation, &Vec::from_iter(for_all("INCR {tag}#").map(|it| words(&it))));
    cluster.simulation.pass(SECOND / 5);
    assert_eq!(
        (cluster.items()[0], client.receive(&cluster.simulation).unwrap()),
        (KEYS as u64, vec![])
    );
    cluster.simulation.pass(SECOND / 5);
    assert_eq!(client.receive(&cluster.simulation).unwrap(), [1; KEYS].map(Number));
}

#[test]
fn a_pipeline_keeps_its_order_through_handovers() {
    let (mut cluster, mut length) = (form(Cluster::shape(3, 2)), 0);
    for round in 0..120 {
        if round % 20 == 0 {
            cluster.simulation.promote(round / 20 % 3);
        }
        let commands =
            (0..30).map(|at| if at % 10 == 9 { "LLEN list" } else { "RPUSH list x" }.to_owned());
        for (at, reply) in cluster.call_all(1, commands).into_iter().enumerate() {
            length += i64::from(at % 10 != 9);
            assert_eq!(reply, Number(length));
        }
    }
}

#[test]
fn a_long_script_delays_no_other_tag_and_reaches_the_followers_whole() {
    let mut cluster = form(Cluster::shape(3, 1));
    cluster.simulation.promote(0);
    cluster.settle();
    let script = "redis.call('set',KEYS[1],1) for i=1,30000 do redis.call('get',KEYS[1]) end return redis.call('incr',KEYS[2])";
    let mut client = Connection::open(&mut cluster.simulation, 0, 0).unwrap();
    client
        .send(&cluster.simulation, &[["EVAL", script, "2", "{s}a", "{s}b"].map(Vec::from).into()]);
    while cluster.items()[0] == 0 {
        cluster.simulation.pass(TICK);
    }
    assert_eq!(cluster.call(0, "INCR other"), Number(1));
    assert!(client.receive(&cluster.simulation).unwrap().is_empty());
    assert_eq!(cluster.items()[1..].iter().max(), Some(&1));
    cluster.simulation.pass(SECOND);
    assert_eq!(
        (client.receive(&cluster.simulation).unwrap(), cluster.items()),
        (vec![Number(1)], vec![3; 3])
    );
}

#[test]
fn the_last_replica_serves_only_the_reads_that_accept_that() {
    let mut cluster = form(Shape { routers: 1, ..Cluster::shape(3, 2) });
    cluster.expect_all(0, "RPUSH # a", 1);
    cluster.simulation.pass(SECOND / 10);
    [1, 2].into_iter().for_each(|node| cluster.simulation.crash(node));
    cluster.simulation.pass(SECOND);
    for node in [0, 3] {
        let replies =
            cluster.call_all(node, ["READONLY".into()].into_iter().chain(for_all("LLEN #")));
        assert_eq!(replies[1..], [1; KEYS].map(Number));
        let refusals = cluster.try_all(node, for_all("LLEN #")).unwrap();
        assert!(
            refusals.iter().all(|it| error_of(it).is_some_and(|it| it.starts_with("NOREPLICAS")))
        );
    }
}

#[test]
fn a_busy_hash_tag_gets_half_of_the_backlog() {
    let mut shape = Cluster::shape(5, 1);
    shape.replicated_log.as_mut().unwrap().replica.backlog_bytes_max = 100_000;
    let mut cluster = form(shape);
    let write = format!("SET key {}", "x".repeat(1000));
    (0..100).for_each(|_| _ = cluster.call(0, &write));
    cluster.simulation.pass(SECOND);
    let copied = |cluster: &Cluster| cluster.each(|it| it.copied_bytes).iter().sum::<u64>();
    let before = copied(&cluster);
    for absent in 1..5 {
        cluster.simulation.inject(Fault::Partition, absent, 6 * SECOND);
        cluster.simulation.pass(5 * SECOND);
        (0..40).for_each(|_| _ = cluster.call(0, &write));
        cluster.settle();
    }
    assert!(copied(&cluster) - before < 1000, "the key has been copied");
}

#[test]
fn a_write_logs_only_the_progress_of_its_own_group() {
    let mut shape = Cluster::shape(3, 1).with_disk();
    shape.config.cluster.as_mut().unwrap().points_per_weight = 150;
    let mut cluster = form(shape);
    let logged = |it: &mut Cluster| {
        it.simulation.node(0).state.journal.as_ref().unwrap().counted().written_bytes
    };
    let before = logged(&mut cluster);
    for_all("INCR #").for_each(|command| _ = cluster.call(0, &command));
    let bytes = (logged(&mut cluster) - before) / KEYS as u64;
    assert!(bytes < 400, "{bytes}");
    cluster.cut_power();
    cluster.expect_all(1, "INCR #", 2);
    assert_eq!(cluster.each(|it| it.full_copies), [0; 3]);
}

#[test]
fn a_write_that_a_hung_leader_has_missed_goes_to_the_next_one() {
    let mut shape = Cluster::shape(3, 2);
    shape.config.cluster.as_mut().unwrap().operation_timeout = 5 * SECOND;
    let mut cluster = form(Shape { routers: 1, ..shape });
    for (client, count) in [(0, 1), (3, 4)] {
        cluster.expect_all(client, "INCR #", count);
        cluster.simulation.pass(SECOND / 10);
        cluster.simulation.inject(Fault::Pause, 2, 3 * SECOND);
        let replies = cluster.call_all(client, for_all("INCR #").flat_map(|it| [it.clone(), it]));
        assert!(
            replies.chunks(2).all(|it| it == [Number(count + 1), Number(count + 2)]),
            "{replies:?}"
        );
        cluster.settle();
    }
    cluster.expect_all(2, "INCR #", 7);
}

#[test]
fn a_write_executes_at_most_once_whenever_its_leader_dies() {
    let mut cluster = form(Cluster::shape(3, 1).with_disk());
    let mut outcomes = std::collections::BTreeSet::new();
    for ticks in (0..30).step_by(3) {
        cluster.simulation.promote(2);
        cluster.settle();
        let (simulation, command) = (&mut cluster.simulation, format!("INCR {ticks}"));
        let mut client = Connection::open(simulation, 0, 0).unwrap();
        client.send(simulation, &[words(&command)]);
        simulation.pass(TICK * ticks);
        simulation.inject(Fault::Crash, 2, SECOND);
        cluster.settle();
        let reply = client.receive(&cluster.simulation).unwrap().remove(0);
        assert!(
            error_of(&reply).map_or(reply == Number(1), |it| it.contains("outcome unknown")),
            "{reply:?}"
        );
        assert_eq!(cluster.call(0, &command), Number(2), "after {ticks} ticks");
        outcomes.insert(error_of(&reply).is_some());
    }
    assert_eq!(outcomes.len(), 2);
}

#[test]
fn a_pipeline_keeps_its_order_on_a_node_that_has_yet_to_join() {
    let mut shape = Cluster::shape(3, 1);
    shape.config.cluster.as_mut().unwrap().operation_timeout = 5 * SECOND;
    let mut cluster = form(shape);
    let node = cluster.simulation.grow();
    let mut client = cluster.send(node, &["INCR {t}a", "INCR {t}a", "INCR {t}a", "INCR {t}b"]);
    let until = cluster.simulation.net.now() + 2 * SECOND;
    let mut readers = [0, 1, 2].map(|node| cluster.send(node, &[]));
    while cluster.simulation.net.now() < until {
        readers.iter().for_each(|it| it.send(&cluster.simulation, &[words("MGET {t}a {t}b")]));
        cluster.simulation.pass(10 * TICK);
        for reply in readers.iter_mut().flat_map(|it| it.receive(&cluster.simulation).unwrap()) {
            assert!(
                reply.list()[1] == RedisReply::Nothing || reply.list()[0].bytes() == b"3",
                "{reply:?}"
            );
        }
    }
    assert_eq!(client.receive(&cluster.simulation).unwrap(), [1, 2, 3, 1].map(Number));
}

#[test]
fn a_script_evicts_no_key_that_it_has_declared() {
    let mut shape = Cluster::shape(3, 1).with_memory(2 << 20);
    shape.config.eviction = ringlane_shard::Eviction::Fifo;
    let mut cluster = Cluster::led_by_first(shape);
    let script = "redis.call('setrange',KEYS[1],399999,'x');return(redis.call('exists',KEYS[2]))";
    cluster.call(0, "SETRANGE {t} 399999 x");
    for key in 0..8 {
        assert_eq!(cluster.call(0, &format!("EVAL {script} 2 {{t}}{key} {{t}}")), Number(1));
    }
    assert!(cluster.items()[0] < 9);
}

#[test]
fn a_full_follower_stops_the_growth_of_its_own_groups_only() {
    let mut cluster = form(Cluster::shape(5, 1).with_memory(4 << 20));
    let store =
        |key| cluster.try_all(0, [format!("SETRANGE {key} 19999 x")]).unwrap() == [Number(20_000)];
    let outcomes = Vec::from_iter((0..500).map(store));
    assert!(outcomes.iter().skip_while(|is_stored| **is_stored).any(|is_stored| *is_stored));
    assert_eq!(cluster.each(|it| it.store_failures), [0; 5]);
}

/// Four nodes, of which only the first is not nearly full, and tags that this node holds.
fn form_uneven() -> (Cluster, Vec<i64>) {
    fill_unevenly(form(Cluster::shape(4, 1).with_memory(8 << 20)))
}

fn fill_unevenly(mut cluster: Cluster) -> (Cluster, Vec<i64>) {
    let is_on_first_node = |tag: &i64| {
        let before = cluster.items()[0];
        cluster.call(0, &format!("INCR {{{tag}}}probe"));
        cluster.simulation.pass(SECOND / 100);
        cluster.items()[0] > before
    };
    let (shared, others): (Vec<_>, Vec<_>) = (0..40).partition(is_on_first_node);
    for key in 0..330 {
        let reply = cluster.call(0, &format!("SETRANGE {{{}}}{key} 19999 x", others[0]));
        assert_eq!(reply, Number(20_000));
    }
    (cluster, shared)
}

#[test]
fn a_leader_hears_of_full_followers_before_a_series_of_writes_exceeds_their_overdraft() {
    let (mut cluster, shared) = form_uneven();
    for (tag, depth) in shared.into_iter().zip([1, 20].into_iter().cycle()).take(12) {
        let keys = Vec::from_iter((0..20).map(|key| format!("{{{tag}}}{key}")));
        for pipeline in keys.chunks(depth) {
            let commands = pipeline.iter().map(|key| format!("SETRANGE {key} 249999 x"));
            cluster.try_all(0, commands).unwrap();
        }
        assert_eq!(cluster.each(|it| it.store_failures), [0; 4]);
        let [Number(stored)] = cluster.call_all(0, [format!("DEL {}", keys.join(" "))])[..] else {
            panic!("DEL replies with a number");
        };
        assert!((1..20).contains(&stored), "{stored}");
        cluster.simulation.pass(SECOND / 2);
    }
}

#[test]
fn a_write_that_fits_its_leader_but_not_its_followers_is_refused() {
    let (mut cluster, shared) = form_uneven();
    for tag in shared.into_iter().take(12) {
        let one = vec![format!("SETRANGE {{{tag}}}large 3999999 x")];
        let parts = (0..40).map(|part| format!("SETRANGE {{{tag}}}{part} 99999 x"));
        let transaction =
            Vec::from_iter(["MULTI".into()].into_iter().chain(parts).chain(["EXEC".into()]));
        for commands in [one, transaction] {
            let replies = format!("{:?}", cluster.try_all(0, commands));
            assert!(replies.contains("OOM"), "{replies}");
            assert_eq!(cluster.each(|it| it.store_failures), [0; 4]);
        }
        // The followers have applied the transaction and its rollback, and were full in between.
        cluster.simulation.pass(SECOND / 2);
        let key = format!("{{{tag}}}medium");
        let replies =
            cluster.call_all(0, [format!("SETRANGE {key} 299999 x"), format!("DEL {key}")]);
        assert_eq!(replies, [Number(300_000), Number(1)]);
    }
}

#[test]
fn large_writes_at_several_leaders_at_once_are_stored_as_far_as_they_fit() {
    let script = "EVAL return(redis.call('setrange',KEYS[1],$,'x')) 1 {#}";
    for (cores, command) in [(1, "SETRANGE {#} $ x"), (2, "SETRANGE {#} $ x"), (2, script)] {
        let mut cluster = form(Cluster::shape(3, cores).with_memory(8 << 20));
        let bytes = 3_500_000 / cores;
        let command = command.replace('$', &(bytes - 1).to_string());
        let commands = Vec::from_iter(for_all(&command).take(9));
        let clients = commands.iter().enumerate().map(|(at, it)| cluster.send(at % 3, &[it]));
        let mut clients = Vec::from_iter(clients);
        cluster.simulation.pass(2 * SECOND);
        let replies = clients.iter_mut().flat_map(|it| it.receive(&cluster.simulation).unwrap());
        let (stored, refused): (Vec<_>, Vec<_>) =
            replies.partition(|it| *it == Number(bytes as i64));
        assert_eq!(cluster.each(|it| it.store_failures), [0; 3]);
        assert_eq!((stored.len(), refused.len()), (2 * cores, 9 - 2 * cores), "{refused:?}");
        assert!(refused.iter().all(|it| error_of(it).unwrap().contains("OOM")), "{refused:?}");
        assert_eq!(cluster.items(), [2 * cores as u64; 3]);
    }
}

#[test]
fn a_write_that_waits_for_memory_is_not_overtaken_by_its_pipeline() {
    let mut cluster = form(Cluster::shape(3, 2).with_memory(8 << 20));
    for (node, key) in (0..3).cycle().zip(for_all("{#}").take(9)) {
        let commands = ["APPEND # x", "SETRANGE # 1999999 x", "APPEND # x", "STRLEN #", "DEL #"];
        let replies = cluster.call_all(node, commands.map(|it| it.replace('#', &key)));
        assert_eq!(replies, [1, 2_000_000, 2_000_001, 2_000_001, 1].map(Number));
    }
}

#[test]
fn a_write_that_waits_for_memory_finds_its_key_as_it_was() {
    let mut cluster = form(Cluster::shape(3, 1).with_memory(8 << 20));
    let long = "x".repeat(900_000);
    let replace = format!("set key 0 0 1|x|replace key 0 0 {}|{long}", long.len());
    assert_eq!(cluster.text(0, "quorum", &replace), "STORED|STORED");
    let element = "x".repeat(1000);
    for (count, length) in [(20, 20), (900, 920)] {
        let push = format!("RPUSH list {}", vec![&*element; count].join(" "));
        assert_eq!(cluster.call(0, &push), Number(length));
    }
}

#[test]
fn a_few_keys_that_may_be_evicted_do_not_make_space_for_a_large_write() {
    let mut shape = Cluster::shape(4, 1).with_memory(8 << 20);
    shape.config.eviction = ringlane_shard::Eviction::VolatileLru;
    let (mut cluster, shared) = fill_unevenly(form(shape));
    cluster.call_all(0, for_all("SET volatile# x EX 1000"));
    for tag in shared.into_iter().take(12) {
        let replies = cluster.try_all(0, [format!("SETRANGE {{{tag}}}large 3999999 x")]);
        assert!(format!("{replies:?}").contains("OOM"), "{replies:?}");
        assert_eq!(cluster.each(|it| it.store_failures), [0; 4]);
    }
}

fn form_volatile() -> (Cluster, [usize; 3]) {
    let mut shape = Cluster::shape(6, 1).with_memory(8 << 20);
    shape.config.eviction = ringlane_shard::Eviction::VolatileLru;
    form_overlapping(shape)
}

/// Also returns three tags: one without the first node, one that it leads on other nodes, and one that it leads on
/// some nodes of the first tag.
fn form_overlapping(shape: Shape) -> (Cluster, [usize; 3]) {
    let mut cluster = Cluster::led_by_first(shape);
    let holders = holders_of_tags(&mut cluster);
    let mut pairs = (0..60).flat_map(|far| (0..60).map(move |near| (far, near)));
    let (far, near) = pairs
        .find(|(far, near)| holders[*near][0] && are_apart(&holders[*far], &holders[*near]))
        .unwrap();
    let mixed = (0..60).find(|tag| holders[*tag][0] && !are_apart(&holders[*tag], &holders[far]));
    (cluster, [far, near, mixed.unwrap()])
}

/// Stores `count` values of 20 KB under a `tag`.
fn fill(cluster: &mut Cluster, tag: usize, count: usize, options: &str) {
    let value = "x".repeat(20_000);
    for key in 0..count {
        let reply = cluster.call(0, &format!("SET {{{tag}}}{key} {value} {options}"));
        assert!(error_of(&reply).is_none(), "{reply:?}");
    }
}

#[test]
fn keys_that_a_leader_evicts_do_not_pay_for_a_write_in_another_group() {
    let (mut cluster, [far, near, mixed]) = form_volatile();
    fill(&mut cluster, far, 330, "NX");
    fill(&mut cluster, near, 450, "EX 1000");
    let replies = cluster.try_all(0, [format!("SETRANGE {{{mixed}}} 3999999 x")]);
    assert!(format!("{replies:?}").contains("OOM"), "{replies:?}");
    assert_eq!(cluster.each(|it| it.store_failures), [0; 6]);
}

#[test]
fn holes_that_one_group_leaves_do_not_pay_for_a_write_in_another() {
    let (mut cluster, [far, near, mixed]) =
        form_overlapping(Cluster::shape(6, 1).with_memory(8 << 20));
    fill(&mut cluster, far, 330, "NX");
    fill(&mut cluster, near, 330, "NX");
    let holes = (0..330).filter(|key| key % 3 != 0).map(|key| format!(" {{{near}}}{key}"));
    let mut commands = vec![format!("DEL{}", String::from_iter(holes)), "MULTI".into()];
    commands.extend((0..200).map(|key| format!("SETRANGE {{{mixed}}}{key} 19999 x")));
    commands.push("EXEC".into());
    let replies = format!("{:?}", cluster.try_all(0, commands));
    assert!(replies.contains("OOM"), "{replies}");
    assert_eq!(cluster.each(|it| it.store_failures), [0; 6]);
}

#[test]
fn followers_that_can_evict_take_a_large_write() {
    let (mut cluster, [far, _, mixed]) = form_volatile();
    cluster.call_all(0, (0..500).map(|key| format!("SET {{{far}}}small{key} x")));
    fill(&mut cluster, far, 450, "EX 1000");
    assert_eq!(cluster.call(0, &format!("SETRANGE {{{mixed}}} 2499999 x")), Number(2_500_000));
    assert_eq!(cluster.each(|it| it.store_failures), [0; 6]);
}

#[test]
fn a_script_may_take_again_what_it_has_freed() {
    let mut cluster = form(Cluster::shape(3, 1).with_memory(8 << 20));
    let round = "redis.call('setrange',KEYS[1],249999,'x');redis.call('del',KEYS[1]);";
    assert_eq!(cluster.call(0, &format!("EVAL {}return(1) 1 key", round.repeat(40))), Number(1));
}

/// For each of 60 tags, which nodes hold it.
fn holders_of_tags(cluster: &mut Cluster) -> Vec<Vec<bool>> {
    Vec::from_iter((0..60).map(|tag| {
        let before = cluster.items();
        cluster.call(0, &format!("INCR {{{tag}}}probe"));
        cluster.simulation.pass(SECOND / 100);
        Vec::from_iter(cluster.items().into_iter().zip(before).map(|(now, before)| now > before))
    }))
}

fn are_apart(one: &[bool], other: &[bool]) -> bool {
    one.iter().zip(other).all(|(a, b)| !(*a && *b))
}

#[test]
fn memory_that_one_group_frees_does_not_pay_for_a_write_in_another() {
    let (mut cluster, [full, freed, grown]) =
        form_overlapping(Cluster::shape(6, 1).with_memory(8 << 20));
    for key in 0..330 {
        assert_eq!(cluster.call(0, &format!("SETRANGE {{{full}}}{key} 19999 x")), Number(20_000));
    }
    assert_eq!(cluster.call(0, &format!("SETRANGE {{{freed}}} 3999999 x")), Number(4_000_000));
    let commands = [format!("DEL {{{freed}}}"), format!("SETRANGE {{{grown}}} 3999999 x")];
    let replies = format!("{:?}", cluster.try_all(0, commands));
    assert!(replies.contains("OOM"), "{replies}");
    assert_eq!(cluster.each(|it| it.store_failures), [0; 6]);
}

#[test]
fn small_writes_stay_within_the_memory_of_a_follower_that_stalls() {
    let mut cluster = Cluster::led_by_first(Cluster::shape(6, 1).with_memory(8 << 20));
    let holders = holders_of_tags(&mut cluster);
    let mut pairs = (0..60).flat_map(|full| (0..60).map(move |grown| (full, grown)));
    let (full, grown, stalled) = pairs
        .find_map(|(full, grown): (usize, usize)| {
            let common = (0..6).filter(|node| holders[full][*node] && holders[grown][*node]);
            let [node @ 1..6] = Vec::from_iter(common)[..] else { return None };
            holders[grown][0].then_some((full, grown, node))
        })
        .unwrap();
    fill(&mut cluster, full, 330, "NX");
    // From half of `dead_after` on, the node would count as failed.
    cluster.simulation.inject(Fault::Pause, stalled, SECOND / 5);
    let store = |key| cluster.try_all(0, [format!("SETRANGE {{{grown}}}{key} 49999 x")]).unwrap();
    let replies = Vec::from_iter((0..120).flat_map(store));
    cluster.simulation.pass(2 * SECOND);
    assert_eq!(cluster.each(|it| it.store_failures), [0; 6]);
    assert_eq!(replies[0], Number(50_000));
    assert!(error_of(&replies[119]).unwrap().contains("OOM"), "{replies:?}");
}

#[test]
fn a_full_node_does_not_limit_a_large_write_to_a_group_without_it() {
    let mut cluster = form(Cluster::shape(6, 1).with_memory(8 << 20));
    let holders = holders_of_tags(&mut cluster);
    let mut pairs = (0..60).flat_map(|full| (0..full).map(move |empty| (full, empty)));
    let (full, empty) =
        pairs.find(|(full, empty)| are_apart(&holders[*full], &holders[*empty])).unwrap();
    for key in 0..330 {
        assert_eq!(cluster.call(0, &format!("SETRANGE {{{full}}}{key} 19999 x")), Number(20_000));
    }
    assert_eq!(cluster.call(0, &format!("SETRANGE {{{empty}}}large 3999999 x")), Number(4_000_000));
}

#[test]
fn a_node_that_returns_to_more_keys_than_it_can_store_loses_none_and_catches_up_once_they_fit() {
    let mut cluster = form(Cluster::shape(6, 1).with_memory(4 << 20));
    let mut tags = Vec::from_iter(0..KEYS);
    tags.retain(|tag| {
        let before = cluster.items()[3];
        cluster.call(0, &format!("INCR {tag}"));
        cluster.simulation.pass(SECOND / 100);
        cluster.items()[3] > before
    });
    cluster.simulation.inject(Fault::Partition, 3, 7 * SECOND);
    cluster.simulation.pass(2 * SECOND);
    let mut keys =
        Vec::from_iter(tags.iter().cycle().zip(0..400).map(|(tag, key)| format!("{{{tag}}}{key}")));
    keys.retain(|key| {
        cluster.try_all(0, [format!("SETRANGE {key} 19999 x")]).unwrap() == [Number(20_000)]
    });
    cluster.simulation.pass(6 * SECOND);
    assert!(cluster.each(|it| it.store_failures)[3] > 0, "{:?}", cluster.items());
    assert!(!cluster.simulation.is_healthy());
    for key in keys {
        assert_eq!(
            cluster.call_all(3, [format!("STRLEN {key}"), format!("DEL {key}")]),
            [Number(20_000), Number(1)]
        );
    }
    cluster.settle();
    assert_eq!(cluster.items().iter().sum::<u64>(), 3 * KEYS as u64);
}

/// Four nodes that are full, and their keys.
fn form_full() -> (Cluster, Vec<u32>) {
    let mut shape = Cluster::shape(4, 1).with_memory(8 << 20);
    let settings = shape.config.cluster.as_mut().unwrap();
    (settings.leave_timeout, settings.points_per_weight) = (60 * SECOND, 64);
    let mut cluster = form(shape);
    let mut keys = Vec::from_iter(0..700);
    keys.retain(|key| {
        cluster.try_all(0, [format!("SETRANGE {key} 19999 x")]).unwrap() == [Number(20_000)]
    });
    (cluster, keys)
}

#[test]
fn a_full_cluster_renames_a_key() {
    let (mut cluster, keys) = form_full();
    assert!(keys.len() < 700, "the nodes are full");
    for key in &keys[..20] {
        assert_eq!(cluster.call(0, &format!("RENAMENX {key} {{{key}}}new")), Number(1));
    }
}

#[test]
fn nodes_that_leave_a_full_cluster_wait_and_serve_until_their_keys_fit() {
    for (fault, node, delay) in [
        (Fault::Pause, 1, SECOND / 50),
        (Fault::Partition, 2, SECOND / 5),
        (Fault::Cut(0), 2, SECOND),
    ] {
        let (mut cluster, keys) = form_full();
        assert!(cluster.simulation.leave(0) && cluster.simulation.leave(1));
        cluster.simulation.pass(delay);
        cluster.simulation.inject(fault, node, 2 * SECOND);
        cluster.simulation.pass(20 * SECOND);
        assert!(cluster.simulation.nodes[..2].iter().any(Option::is_some));
        let lengths = cluster.call_all(3, keys.iter().map(|key| format!("STRLEN {key}")));
        assert!(lengths.iter().all(|it| *it == Number(20_000)));
        cluster.call(3, "FLUSHALL");
        cluster
            .simulation
            .wait_for("both exit", |it| it.nodes[..2].iter().all(Option::is_none))
            .unwrap();
    }
}

#[test]
fn the_copies_for_a_stopping_node_leave_memory_for_a_member_that_restarts_empty() {
    for delay in [SECOND / 100, SECOND / 10, SECOND] {
        let (mut cluster, keys) = form_full();
        assert!(cluster.simulation.leave(3));
        cluster.simulation.pass(delay);
        cluster.simulation.inject(Fault::Crash, 1, SECOND / 10);
        cluster.simulation.pass(20 * SECOND);
        assert!(cluster.each(|it| it.store_failures).iter().any(|it| *it > 0));
        let are_whole = |it: &Simulation| {
            it.nodes.iter().flatten().all(|node| !node.log_status().unwrap().is_copying)
        };
        cluster.simulation.wait_for("all members have their keys", are_whole).unwrap();
        // Its groups then need the restarted node for their quorums.
        cluster.simulation.crash(3);
        cluster.simulation.pass(3 * SECOND);
        let deleted = cluster.call_all(0, keys.iter().map(|key| format!("DEL {key}")));
        assert!(deleted.iter().all(|it| *it == Number(1)));
    }
}

#[test]
fn changes_to_long_strings_outlast_their_first_ttl_and_their_leaders() {
    let mut cluster = Cluster::led_by_first(Cluster::shape(3, 2).with_disk());
    cluster.expect_all(0, "SETRANGE # 9999 x", 10_000);
    for (round, leader) in (1..).zip([1, 0, 2, 0]) {
        cluster.expect_all(0, "PEXPIRE # 4000", 1);
        let before = cluster.simulation.link_bytes();
        cluster.expect_all(0, "PEXPIRE # 4500", 1);
        cluster.expect_all(0, &format!("SETBIT # {round} 1"), 0);
        cluster.expect_all(0, "APPEND # x", 10_000 + round);
        assert!(cluster.simulation.link_bytes() - before < 3000 * KEYS as u64);
        cluster.simulation.promote(leader);
        cluster.simulation.pass(3 * SECOND);
    }
    cluster.expect_all(0, "PERSIST #", 1);
    assert_eq!(cluster.each(|it| it.store_failures), [0; 3]);
    cluster.cut_power();
    cluster.expect_all(1, "BITCOUNT #", 4 + 5 * i64::from(b'x'.count_ones()));
}

#[test]
fn a_later_step_of_a_transaction_removes_a_ttl_for_the_replay_too() {
    let mut cluster = form(Cluster::shape(3, 1).with_disk());
    let commands = [
        "SETRANGE a 9999 x",
        "EXPIRE a 2",
        "HSET b f v",
        "EXPIRE b 2",
        "MULTI",
        "APPEND a x",
        "PERSIST a",
        "EXEC",
        "MULTI",
        "HSET b f w",
        "SET b x",
        "EXEC",
    ];
    cluster.call_all(0, commands.map(String::from));
    cluster.cut_power();
    assert_eq!(["TTL a", "TTL b"].map(|it| cluster.call(0, it)), [-1, -1].map(Number));
}

#[test]
fn many_keys_are_counted_without_a_walk() {
    let mut cluster = form(Cluster::shape(3, 1));
    let pairs = String::from_iter((0..300).map(|key| format!(" {{#}}{key} x")));
    cluster.call_all(0, for_all(&format!("MSET{pairs}")));
    cluster.settle();
    let before = cluster.simulation.link_bytes();
    assert_eq!(cluster.call(1, "DBSIZE"), Number(300 * KEYS as i64));
    assert!(cluster.simulation.link_bytes() - before < 3000);
}

#[test]
fn a_restart_with_a_higher_write_quorum_waits_once_for_the_holders_of_the_former() {
    let set_quorums = |shape: &mut Shape, write, read| {
        shape.config.cluster.as_mut().unwrap().replication =
            ClusterConfig::replication(3, write, read).unwrap();
    };
    let mut shape = Cluster::shape(3, 1).with_disk();
    set_quorums(&mut shape, 1, 3);
    let mut cluster = Cluster::led_by_first(shape);
    assert!(cluster.simulation.inject(Fault::Partition, 0, SECOND));
    assert_eq!(cluster.call(0, "INCR count"), Number(1));
    set_quorums(&mut cluster.simulation.shape, 2, 2);
    for waits in [true, false] {
        (0..3).for_each(|node| cluster.simulation.crash(node));
        (1..3).for_each(|node| cluster.simulation.start(node));
        cluster.simulation.pass(30 * SECOND);
        let reply = cluster.try_all(1, ["EXISTS count".to_owned()]).unwrap().remove(0);
        assert!(if waits { error_of(&reply).is_some() } else { reply == Number(1) }, "{reply:?}");
        cluster.simulation.start(0);
        cluster.settle();
        assert_eq!(cluster.call(1, "EXISTS count"), Number(1));
    }
}

#[test]
fn nodes_that_join_during_each_other_s_copies_fail_no_request() {
    let mut shape = Cluster::shape(3, 1);
    shape.config.cluster.as_mut().unwrap().rebalance_bytes_per_second = 1 << 20;
    let (mut cluster, mut count) = (form(shape), 0);
    cluster.call_all(0, (0..1000).map(|key| format!("SETRANGE ballast:{key} 10000 x")));
    let start = cluster.simulation.net.now();
    while cluster.simulation.nodes.len() < 6 || !cluster.simulation.is_healthy() {
        let joined = cluster.simulation.nodes.len() as u32 - 3;
        let elapsed = cluster.simulation.net.now() - start;
        assert!(elapsed < 60 * SECOND, "the copies end");
        if joined < 3 && elapsed >= joined * SECOND / 2 {
            assert_eq!(cluster.simulation.is_healthy(), joined == 0, "the joins overlap");
            cluster.simulation.grow();
        }
        count += 1;
        cluster.expect_all(0, "INCR #", count);
        cluster.simulation.pass(SECOND / 10);
    }
}
