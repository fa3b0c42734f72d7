//! Scripted cases of the replicated log on whole nodes: one for each limit, and for each way to fail.

use std::time::Duration;

use ringlane_protocol::resp::RedisReply::{self, Nothing, Number};
use ringlane_shard::Eviction;
use ringlane_simulation::{Connection, Fault, Shape, Simulation};
use ringlane_types::key::Key;
use ringlane_types::scan_cursor::KeyCursor;

use super::group::Group;
use crate::commands::{error_of, words};

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// A cluster that node 0 leads.
pub(super) fn form(shape: Shape) -> Group {
    let mut group = Group::form(1, shape);
    group.promote(0);
    group
}

fn three_nodes() -> Shape {
    Group::shape(3, 2)
}

/// Stores `count` values of 1,000 bytes.
fn fill(group: &mut Group, prefix: &str, count: usize) {
    let sets = Vec::from_iter((0..count).map(|it| words(&format!("SET {prefix}{it} {it:01000}"))));
    sets.chunks(500).for_each(|pipeline| _ = group.call_all(pipeline));
}

/// Sends a command on a new connection, and lets it execute.
fn begin(group: &mut Group, node: usize, command: &str) -> Connection {
    let connection = Connection::open(&mut group.simulation, node, 1).unwrap();
    connection.send(&group.simulation, &[words(command)]);
    group.simulation.pass(SECOND / 50);
    connection
}

fn set_memory(group: &mut Group, node: usize, bytes: usize) {
    let wanted = [("memory".into(), format!("{}KiB", bytes >> 10))];
    group.simulation.node(node).state.change_own_settings(&wanted, "a test").unwrap();
    group.call_at(node, &[words("PING")]).unwrap();
}

#[test]
fn a_leader_that_is_cut_off_reveals_nothing_and_takes_its_writes_back() {
    let mut group = form(three_nodes());
    group.call("RPUSH list a");
    let mut subscriber = begin(&mut group, 0, "SUBSCRIBE news");
    assert_eq!(subscriber.receive(&group.simulation).unwrap().len(), 1);
    let before = group.status(0);
    group.simulation.inject(Fault::Partition, 0, 5 * SECOND);
    let commands = ["SET other lost", "GET other", "RPUSH list lost", "PUBLISH news lost"];
    let clients = commands.map(|command| begin(&mut group, 0, command));
    group.simulation.pass(3 * SECOND);
    for mut client in clients.into_iter().chain([subscriber]) {
        assert_eq!(client.receive(&group.simulation), None, "closed without any reply");
    }
    group.call("RPUSH list b; RPUSH list c");
    group.promote(0);
    let list = group.call("LRANGE list 0 -1");
    assert_eq!(Vec::from_iter(list.list().iter().map(RedisReply::text)), ["a", "b", "c"]);
    assert_eq!(group.call("GET other"), Nothing);
    let after = group.status(0);
    assert_eq!((after.full_copies, after.partial_copies), (before.full_copies, 1));
}

#[test]
fn a_transaction_on_borrowed_cores_sends_no_message_and_is_hidden_until_its_commit() {
    let mut group = form(Shape { lending_chance: 1.0, ..Group::shape(3, 3) });
    let engine = group.simulation.node(0).core_mut(0).engine();
    let [one, other] = [0, 2].map(|core| {
        let mut keys = (0..).map(|number| format!("key{number}"));
        keys.find(|key| engine.core_of(Key::from(key.as_bytes())) == core).unwrap()
    });
    let script = "redis.call('incr',KEYS[1]);return(redis.call('incr',KEYS[2]))";
    let call = format!("EVAL {script} 2 {one} {other}");
    let batches = |group: &mut Group| group.simulation.node(0).core_mut(1).batches_sent();
    let mut clients = [1, 2].map(|core| Connection::open(&mut group.simulation, 0, core).unwrap());
    for count in 1..=20 {
        assert_eq!(
            clients[0].call(&mut group.simulation, &[words(&call)]).unwrap(),
            [Number(count)]
        );
    }
    // A heartbeat sends some too.
    assert!(batches(&mut group) < 5, "{} batches", batches(&mut group));

    // The lease still lasts when the owner of the key reads it.
    group.simulation.inject(Fault::Partition, 0, 5 * SECOND);
    for (client, command) in clients.iter().zip([call, format!("GET {other}")]) {
        client.send(&group.simulation, &[words(&command)]);
        group.simulation.pass(SECOND / 200);
    }
    group.simulation.pass(3 * SECOND);
    assert_eq!(clients.each_mut().map(|it| it.receive(&group.simulation)), [None, None]);
    assert_eq!(group.call(&format!("INCR {other}")), Number(21));
    group.compare_replicas().unwrap();
}

#[test]
fn a_restart_with_a_disk_fetches_only_what_was_missed() {
    let mut group = form(three_nodes().with_disk());
    fill(&mut group, "old", 4000);
    group.simulation.pass(SECOND);
    group.simulation.crash(1);
    fill(&mut group, "new", 200);
    let before = group.simulation.link_bytes();
    group.simulation.start(1);
    group.promote(1);
    let bytes = group.simulation.link_bytes() - before;
    assert!((200_000..220_000).contains(&bytes), "{bytes} bytes");
    assert_eq!(group.call("DBSIZE"), Number(4200));
}

#[test]
fn a_power_cut_of_all_nodes_keeps_keys_functions_and_swapped_databases() {
    let mut group = form(three_nodes().with_disk());
    group.call_all(&crate::commands::Vocabulary::definitions());
    for round in 1..=2 {
        group.call("INCR count; SWAPDB 0 1");
        (0..3).for_each(|node| group.simulation.crash(node));
        (0..3).for_each(|node| group.simulation.start(node));
        group.await_health();
        assert_eq!(group.call("SWAPDB 0 1; GET count").text(), round.to_string());
        assert_eq!(group.call("FCALL one 0"), Number(1));
    }
}

#[test]
fn a_follower_that_learns_late_of_persist_still_has_the_key() {
    for fault in [Fault::Pause, Fault::Crash] {
        let mut group = form(three_nodes().with_disk());
        group.call("RPUSH list a; PEXPIRE list 300; SETRANGE long 9999 x; PEXPIRE long 300");
        group.simulation.pass(SECOND / 10);
        group.simulation.inject(fault, 1, 2 * SECOND);
        assert_eq!(group.call("PERSIST list; PERSIST long"), Number(1));
        group.promote(1);
        assert_eq!(group.call("EXISTS list long"), Number(2));
        assert_eq!(group.status(1).store_failures, 0);
    }
}

#[test]
fn a_change_to_a_long_string_sends_only_that_change() {
    let mut group = form(three_nodes());
    group.call("SETRANGE bits 3000000 x");
    group.simulation.pass(SECOND);
    let before = group.simulation.link_bytes();
    group.call("SETBIT bits 7 1");
    assert!(group.simulation.link_bytes() - before < 1000);
    group.compare_replicas().unwrap();
}

#[test]
fn a_full_follower_counts_for_no_quorum_until_it_has_memory() {
    let mut group = form(three_nodes());
    set_memory(&mut group, 1, 4 << 20);
    fill(&mut group, "key", 8000);
    assert!(group.status(1).store_failures > 0);
    group.simulation.inject(Fault::Pause, 2, 2 * SECOND);
    assert!(group.call_at(0, &[words("SET key0 unconfirmed")]).is_err());
    set_memory(&mut group, 1, 32 << 20);
    group.promote(1);
    assert_eq!(group.call("DBSIZE"), Number(8000));
}

#[test]
fn writes_are_refused_and_reads_go_on_while_the_only_follower_is_full() {
    let mut group = form(three_nodes());
    set_memory(&mut group, 1, 4 << 20);
    fill(&mut group, "key", 8000);
    group.simulation.crash(2);
    group.simulation.pass(SECOND);
    let replies = group.call_at(0, &["DEL key0", "EXISTS key0"].map(words)).unwrap();
    assert!(
        error_of(&replies[0]).is_some_and(|it| it.contains("needed 2, reached 1")),
        "{replies:?}"
    );
    assert_eq!(replies[1], Number(1));
    set_memory(&mut group, 1, 32 << 20);
    group.simulation.pass(20 * SECOND);
    assert_eq!(group.call("DEL key0"), Number(1));
}

#[test]
fn full_followers_stop_the_writes_that_add_data_and_keep_their_keys() {
    for cores in [1, 2] {
        let mut group = form(Group::shape(3, cores));
        let before = [1, 2].map(|node| group.status(node).full_copies);
        [1, 2].into_iter().for_each(|node| set_memory(&mut group, node, 6 << 20));
        let push = words(&format!("RPUSH jobs {}", "x".repeat(1000)));
        let mut replies = Vec::new();
        (0..400).for_each(|_| replies.extend(group.call_at(0, &vec![push.clone(); 25]).unwrap()));
        assert!(replies.iter().filter_map(error_of).all(|it| it.starts_with("OOM")));
        let jobs = replies.iter().filter(|it| error_of(it).is_none()).count() as i64;
        assert!((5000..8000).contains(&jobs), "{jobs}");
        group.call("EVAL return(redis.call('RPUSH','taken',redis.call('LPOP','jobs'))) 0");
        assert_eq!(group.call("LLEN jobs"), Number(jobs - 1));

        group.call("LTRIM jobs 0 999");
        group.simulation.pass(2 * SECOND);
        assert_eq!(group.call("RPUSH jobs x"), Number(1001));
        assert_eq!([1, 2].map(|node| group.status(node).full_copies), before);
    }
}

#[test]
fn no_core_of_a_follower_runs_ahead_of_a_deletion_that_frees_its_memory() {
    let mut group = form(three_nodes().with_memory(4 << 20));
    let push = |list: usize| vec![words(&format!("RPUSH list{list} {}", "x".repeat(200))); 14_000];
    group.call_all(&push(0));
    // The lists and the stalled thread fall on either core.
    for list in 0..10 {
        group.simulation.inject(Fault::Pause, 2, SECOND / 4);
        group.simulation.inject(Fault::Stall, 2, SECOND / 2);
        group.call(&format!("DEL list{list}"));
        group.simulation.pass(SECOND / 50);
        group.call_all(&push(list + 1));
        group.simulation.pass(SECOND);
    }
    assert_eq!([1, 2].map(|node| group.status(node).store_failures), [0, 0]);
}

#[test]
fn the_refused_copy_of_a_sorted_set_does_not_reach_the_followers() {
    let mut group = form(three_nodes().with_memory(4 << 20));
    group.call_all(&Vec::from_iter((0..60).map(|it| words(&format!("ZADD set 1 {it:020000}")))));
    group.call("SET target old");
    group.simulation.pass(SECOND / 10);
    let before = group.simulation.link_bytes();
    for command in ["COPY set new", "RENAME set target"] {
        let replies = group.call_at(0, &[words(command)]).unwrap();
        assert!(error_of(&replies[0]).is_some_and(|it| it.starts_with("OOM")), "{replies:?}");
    }
    assert!(group.simulation.link_bytes() - before < 1 << 20);
    assert_eq!([1, 2].map(|node| group.status(node).store_failures), [0, 0]);
    group.compare_replicas().unwrap();
}

#[test]
fn a_copy_keeps_to_the_rebalancing_rate() {
    let mut shape = three_nodes();
    shape.config.cluster.as_mut().unwrap().rebalance_bytes_per_second = 1 << 20;
    let mut group = form(shape);
    fill(&mut group, "key", 5000);
    group.simulation.crash(1);
    group.simulation.start(1);
    let is_copying =
        |it: &Simulation| it.nodes[1].as_ref().unwrap().log_status().unwrap().is_copying;
    group.simulation.wait_for("the copy begins", is_copying).unwrap();
    let begun = group.simulation.net.now();
    group.simulation.wait_for("the copy ends", |it| !is_copying(it)).unwrap();
    let time = group.simulation.net.now() - begun;
    assert!((4 * SECOND..6 * SECOND).contains(&time), "{time:?}");
}

#[test]
fn a_key_that_the_leader_has_evicted_is_deleted_on_all_replicas() {
    let mut shape = three_nodes();
    shape.config.eviction = Eviction::Lru;
    let mut group = form(shape);
    set_memory(&mut group, 1, 4 << 20);
    fill(&mut group, "old", 2);
    group.simulation.pass(2 * SECOND);
    fill(&mut group, "key", 12_000);
    group.promote(1);
    assert_eq!(group.call("DEL old0"), Number(0), "only this node has evicted it");
    group.promote(2);
    assert_eq!([group.call("EXISTS old0"), group.call("EXISTS old1")], [Number(0), Number(1)]);
}

#[test]
fn clients_pause_while_too_much_is_uncommitted() {
    let mut group = form(three_nodes().with_small_log());
    (1..3).for_each(|node| _ = group.simulation.inject(Fault::Pause, node, SECOND / 10));
    let mut clients =
        [format!("SET a {:03000}", 0), "SET b 1".into()].map(|it| begin(&mut group, 0, &it));
    let cores = group.simulation.node(0).cores();
    assert_eq!(cores.map(|it| it.engine().shard().record_count()).sum::<u64>(), 1);
    group.simulation.pass(SECOND / 10);
    for client in &mut clients {
        assert_eq!(client.receive(&group.simulation).unwrap()[0].text(), "OK");
    }
}

#[test]
fn a_stopping_leader_hands_over_and_leaves_no_outcome_unknown() {
    let mut group = form(three_nodes());
    let (mut client, mut acknowledged) = (begin(&mut group, 0, "PING"), 0);
    // The client keeps reading: the simulation drops unread bytes when a node exits.
    for round in 0..11_000 {
        let Some(replies) = client.receive(&group.simulation) else { break };
        acknowledged += replies.iter().filter(|it| matches!(it, Number(_))).count();
        if round < 1000 {
            client.send(&group.simulation, &[words("INCR count")]);
        }
        assert!(round != 100 || group.simulation.leave(0));
        group.simulation.pass(ringlane_simulation::TICK);
    }
    assert!(acknowledged > 50 && group.leader() != 0);
    assert_eq!(group.call("GET count").text(), acknowledged.to_string());
    group.simulation.wait_for("the node stops", |it| it.nodes[0].is_none()).unwrap();
    assert_eq!(group.call("DEL count"), Number(1));
}

#[test]
fn all_members_are_replaced_one_after_another() {
    let mut group = form(three_nodes());
    fill(&mut group, "key", 1000);
    for node in 0..3 {
        group.simulation.grow();
        group.await_health();
        assert!(group.simulation.leave(node));
        group.await_health();
    }
    assert_eq!(group.call("DBSIZE"), Number(1000));
}

#[test]
fn a_node_that_has_stood_in_for_a_member_drops_its_keys() {
    let mut group = Group::form(1, Group::shape(4, 2));
    group.await_health();
    group.call("MSET a 1 b 2; WAIT 2 0");
    let holders = |it: &Simulation| {
        let has_keys = |node: &usize| {
            let mut cores = it.nodes[*node].iter().flat_map(|node| node.cores());
            cores.any(|core| core.engine().shard().gauges().items > 0)
        };
        Vec::from_iter((0..4).filter(has_keys))
    };
    let members = holders(&group.simulation);
    assert!(members.len() == 3 && group.simulation.leave(members[0]));
    group.simulation.wait_for("the node stops", |it| it.nodes[members[0]].is_none()).unwrap();
    assert_eq!(holders(&group.simulation).len(), 3);
    group.simulation.start(members[0]);
    group.simulation.wait_for("the keys move back", |it| holders(it) == members).unwrap();
    assert_eq!(group.call("DBSIZE"), Number(2));
}

#[test]
fn a_killed_leader_is_replaced_within_300_milliseconds() {
    let mut group = form(three_nodes());
    group.call("SET key value");
    let killed = group.simulation.net.now();
    group.simulation.crash(0);
    assert_eq!(group.call("GETDEL key").text(), "value");
    assert!(group.simulation.net.now() - killed < Duration::from_millis(300));
}

#[test]
fn a_hung_leader_is_replaced_within_two_seconds_and_an_idle_one_is_not() {
    for leader in 0..3 {
        let mut shape = three_nodes();
        let cluster = shape.config.cluster.as_mut().unwrap();
        let defaults = ringlane_config::ClusterConfig::new(([127, 0, 0, 1], 1).into());
        (cluster.probe_period, cluster.dead_after) = (defaults.probe_period, defaults.dead_after);
        cluster.operation_timeout = defaults.operation_timeout;
        let mut group = Group::form(1, shape);
        group.promote(leader);
        group.simulation.pass(SECOND);
        let (epoch, follower) = (group.simulation.epoch(), (leader + 1) % 3);
        group.simulation.inject(Fault::Pause, follower, 2 * SECOND);
        group.simulation.pass(10 * SECOND);
        assert_eq!(group.simulation.epoch(), epoch);

        let paused = group.simulation.net.now();
        group.simulation.inject(Fault::Pause, leader, 20 * SECOND);
        let mut writer = begin(&mut group, follower, "SET other 1");
        assert_eq!(group.call_at(follower, &[words("GET count")]).unwrap(), [Nothing]);
        assert_eq!(writer.receive(&group.simulation), None, "its connection closes");
        group.simulation.wait_for("another node leads", |it| it.leaders().len() == 2).unwrap();
        assert_eq!(group.call_at(follower, &[words("INCR count")]).unwrap(), [Number(1)]);
        let gap = group.simulation.net.now() - paused;
        assert!(gap < 2 * SECOND, "{gap:?}");
    }
}

#[test]
fn a_link_that_carries_nothing_causes_one_failover() {
    let mut group = form(three_nodes());
    let epoch = group.simulation.epoch();
    group.simulation.inject(Fault::Cut(1), 0, 60 * SECOND);
    group.simulation.pass(30 * SECOND);
    assert!(group.simulation.epoch() <= epoch + 2);
    assert_eq!(group.call("INCR count"), Number(1));
}

#[test]
fn two_nodes_without_a_link_do_not_keep_deposing_each_other() {
    let mut group = form(three_nodes());
    let epoch = group.simulation.epoch();
    group.simulation.inject(Fault::Cut(1), 0, 60 * SECOND);
    group.simulation.inject(Fault::Reset, 1, Duration::ZERO);
    group.simulation.pass(30 * SECOND);
    assert!(group.simulation.epoch() <= epoch + 2 && Simulation::has_faults(&group.simulation));
    assert_eq!(group.call("INCR count"), Number(1));
}

#[test]
fn no_node_takes_over_while_the_leader_may_read_under_its_lease() {
    let mut shape = three_nodes();
    shape.replicated_log.as_mut().unwrap().lease = 8 * SECOND;
    // The followers give up on the leader after half of this, long before it gives up on them.
    shape.config.cluster.as_mut().unwrap().dead_after = 12 * SECOND;
    let mut group = form(shape);
    group.call("SET key old");
    let epoch = group.simulation.epoch();
    group.simulation.inject(Fault::Partition, 0, 20 * SECOND);
    group.simulation.pass(7 * SECOND);
    assert!(group.simulation.epoch() > epoch && group.simulation.leaders() == [0]);
    assert_eq!(group.call("GET key").text(), "old");
    group.simulation.wait_for("another node leads", |it| it.leaders().len() == 2).unwrap();
    assert!(group.call_at(0, &[words("GET key")]).is_err());
}

#[test]
fn a_deposed_leader_applies_entries_at_the_time_of_their_execution() {
    let mut group = form(three_nodes());
    group.call("SET other value EX 1000");
    group.simulation.inject(Fault::Pause, 0, 6 * SECOND);
    group.simulation.wait_for("another node leads", |it| it.leaders().len() == 2).unwrap();
    let successor = group.simulation.leaders()[1];
    let replies = group.call_at(successor, &["HSET h f v", "EXPIRE h 1", "PERSIST h"].map(words));
    assert_eq!(replies.unwrap(), [Number(1), Number(1), Number(1)]);
    group.promote(0);
    assert_eq!((group.call("EXISTS h other"), group.status(0).store_failures), (Number(2), 0));
}

#[test]
fn a_key_that_loses_its_ttl_reaches_a_follower_that_has_evicted_it() {
    let mut shape = three_nodes();
    shape.config.eviction = Eviction::Ttl;
    let mut group = form(shape);
    set_memory(&mut group, 1, 4 << 20);
    group.call(
        "HSET h f v; EXPIRE h 100; SETRANGE long 9999 x; EXPIRE long 100; SET witness v EX 200",
    );
    for first in (0..8000).step_by(100) {
        let set = |key| words(&format!("SET key{key} {key:01000} EX 100000"));
        group.call_all(&Vec::from_iter((first..first + 100).map(set)));
    }
    group.call("PERSIST h; PERSIST long");
    group.promote(1);
    assert_eq!(group.call("GET witness"), Nothing, "this node has evicted the earliest keys");
    assert_eq!((group.call("EXISTS h long"), group.status(1).store_failures), (Number(2), 0));
}

#[test]
fn followers_hold_all_keys_of_a_leader_at_its_item_limit() {
    let mut shape = three_nodes();
    shape.config.items_max = Some(1000);
    let mut group = form(shape);
    let sets = Vec::from_iter((0..1500).map(|key| words(&format!("SET key{key} value"))));
    assert_eq!(group.call_at(0, &sets).unwrap().iter().filter_map(error_of).count(), 500);
    for node in 1..3 {
        group.promote(node);
        assert_eq!((group.call("DBSIZE"), group.status(node).store_failures), (Number(1000), 0));
    }
}

#[test]
fn loaded_scripts_outlast_changes_of_the_leader_until_they_are_flushed() {
    let mut group = form(three_nodes());
    group.simulation.crash(2);
    let digest = group.call("SCRIPT LOAD return(7)").text();
    group.simulation.start(2);
    for node in [2, 1] {
        group.promote(node);
        assert_eq!(group.call(&format!("EVALSHA {digest} 0")), Number(7));
    }
    group.call("SCRIPT FLUSH");
    group.promote(0);
    assert_eq!(group.call(&format!("SCRIPT EXISTS {digest}")).list(), [Number(0)]);
}

#[test]
fn a_follower_that_hangs_under_load_delays_writes_by_milliseconds() {
    for hung in [1, 2] {
        let mut group = form(three_nodes());
        for count in 1..60 {
            if count == 30 {
                group.simulation.inject(Fault::Pause, hung, SECOND);
            }
            let sent = group.simulation.net.now();
            assert_eq!(group.call("INCR count"), Number(count));
            assert!(group.simulation.net.now() - sent < SECOND / 50, "write {count}");
        }
    }
}

#[test]
fn a_promoted_leader_that_stops_is_not_handed_the_lead_again() {
    let mut group = form(three_nodes());
    let epoch = group.simulation.epoch();
    assert!(group.simulation.leave(0));
    group.simulation.wait_for("the node stops", |it| it.nodes[0].is_none()).unwrap();
    assert!(group.simulation.epoch() <= epoch + 2, "one handover, and one change of the roster");
}

#[test]
#[ignore = "it simulates 100 nodes"]
fn a_hundred_nodes_serve_their_clients_before_and_after_a_failover() {
    let mut group = Group::form(1, Group::shape(100, 1));
    let leader = group.leader();
    let others = || (0..100).filter(|node| *node != leader);
    for (node, count) in others().chain(others()).zip(1..) {
        assert_eq!(group.call_at(node, &[words("INCR count")]).unwrap(), [Number(count)]);
        if count == 99 {
            let killed = group.simulation.net.now();
            group.simulation.crash(leader);
            group.leader();
            println!("the failover took {:?}", group.simulation.net.now() - killed);
        }
    }
}

#[test]
fn a_scan_misses_no_key_across_a_change_of_leader() {
    for scan in ["SCAN AT", "MULTI; SCAN AT; EXEC", "EVAL return(redis.call('SCAN','AT')) 0"] {
        let (mut group, mut cursor, mut keys) = (form(three_nodes()), "0".to_owned(), Vec::new());
        fill(&mut group, "key", 200);
        for call in 0..100 {
            let reply = group.call(&scan.replace("AT", &cursor));
            let page = if let [only] = reply.list() { only.list() } else { reply.list() };
            keys.extend(page[1].list().iter().map(RedisReply::text));
            cursor = page[0].text();
            if cursor == "0" {
                break;
            } else if call == 5 {
                group.promote(1);
            }
        }
        let distinct = std::collections::BTreeSet::from_iter(&keys).len();
        assert!(cursor == "0" && distinct == 200 && keys.len() > 200, "{scan}: {distinct}");
    }
}

#[test]
fn cursors_carry_the_term_so_that_no_two_leaders_draw_the_same_tag() {
    let mut group = form(three_nodes());
    fill(&mut group, "key", 200);
    group.call_all(&Vec::from_iter((0..600).map(|it| words(&format!("SADD set m{it:0100}")))));
    for leader in [1, 2, 0] {
        group.promote(leader);
        group.simulation.pass(SECOND);
        let tag = u64::from(KeyCursor::tag_of(group.status(leader).position.unwrap().term));
        let [keys, members] = ["SCAN 0", "SSCAN set 0"]
            .map(|it| group.call(it).list()[0].text().parse::<u64>().unwrap());
        assert_eq!([KeyCursor::of(keys).node.into(), members >> 32], [tag; 2]);
    }
}

#[test]
fn backed_keys_do_not_shorten_the_patience_with_a_leader() {
    let mut shape = three_nodes();
    shape.config.backed = vec!["b:=behind".parse().unwrap()];
    shape.config.cluster.as_mut().unwrap().dead_after = 3 * SECOND;
    let mut group = form(shape);
    group.simulation.pass(SECOND);
    let epoch = group.simulation.epoch();
    group.simulation.inject(Fault::Pause, 0, SECOND / 2);
    group.simulation.pass(2 * SECOND);
    assert_eq!(group.simulation.epoch(), epoch);
}

#[test]
fn a_node_that_starts_without_a_way_to_the_leader_causes_no_endless_failovers() {
    let mut group = form(three_nodes().with_disk());
    group.simulation.crash(1);
    group.simulation.inject(Fault::Cut(1), 0, 20 * SECOND);
    group.simulation.start(1);
    group.simulation.pass(3 * SECOND);
    let epoch = group.simulation.epoch();
    group.simulation.pass(5 * SECOND);
    assert_eq!(group.simulation.epoch(), epoch);
    let leader = group.leader();
    group.simulation.crash(leader);
    assert_eq!(group.call("INCR key"), Number(1));
}
