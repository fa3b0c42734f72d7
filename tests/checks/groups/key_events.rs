//! On the plain port of any node, a subscriber hears each keyspace event of the cluster once, or is disconnected.

use ringlane_config::ClusterConfig;
use ringlane_protocol::resp::RedisReply;
use ringlane_simulation::{Connection, Fault, Shape};

use super::cluster::{Cluster, SECOND};
use crate::commands::words;

const KEYS: usize = 40;
const ROUTER: usize = 4;

/// A cache with one copy, one with two, and a sharded store. Each has four nodes and a router.
fn clusters() -> impl Iterator<Item = Cluster> {
    let cache = |copies| {
        let mut shape = Shape::new(4, 2);
        shape.config.cluster.as_mut().unwrap().replication =
            ClusterConfig::replication(copies, 1, 1).unwrap();
        shape
    };
    [cache(1), cache(2), Cluster::shape(4, 2)].into_iter().map(|shape| {
        let mut cluster = Cluster::form(1, Shape { routers: 1, ..shape });
        // The former owners of a range still get its writes for a while.
        cluster.simulation.pass(10 * SECOND);
        cluster
    })
}

/// Turns the events on at one node, and subscribes there.
fn subscribe(cluster: &mut Cluster, node: usize) -> Connection {
    let mut subscriber = Connection::open(&mut cluster.simulation, node, 1).unwrap();
    for command in ["CONFIG SET notify-keyspace-events KA", "PSUBSCRIBE __keyspace@0__:*"] {
        subscriber.call(&mut cluster.simulation, &[words(command)]).unwrap();
    }
    subscriber
}

/// The events of each key, in the order of their arrival; `None` if the subscriber has been disconnected.
fn heard(cluster: &mut Cluster, subscriber: &mut Connection) -> Option<Vec<String>> {
    cluster.simulation.pass(SECOND);
    let mut events = vec![String::new(); KEYS];
    for message in subscriber.receive(&cluster.simulation)? {
        let RedisReply::List(parts) = message else { panic!("{message:?}") };
        let [.., RedisReply::Bytes(channel), RedisReply::Bytes(event)] = &parts[..] else {
            panic!("{parts:?}")
        };
        let key: usize = str::from_utf8(&channel[15..]).unwrap().parse().unwrap();
        events[key] += &format!("{} ", event.escape_ascii());
    }
    subscriber.receive(&cluster.simulation).map(|_| events)
}

fn for_each_key(cluster: &mut Cluster, node: usize, command: &str) {
    cluster.call_all(node, (0..KEYS).map(|key| command.replace('#', &key.to_string())));
    cluster.simulation.pass(SECOND / 100);
}

#[test]
fn each_event_arrives_once_under_the_name_of_its_command() {
    for mut cluster in clusters() {
        let mut subscribers = [0, ROUTER].map(|node| subscribe(&mut cluster, node));
        let commands = ["HSET # field 1", "DEL #", "INCR #", "SET # x", "PEXPIRE # 100"];
        for (node, command) in commands.into_iter().enumerate() {
            for_each_key(&mut cluster, node, command);
        }
        cluster.simulation.pass(SECOND);
        let expected = vec!["hset del incrby set expire expired ".to_owned(); KEYS];
        for subscriber in &mut subscribers {
            assert_eq!(heard(&mut cluster, subscriber).as_ref(), Some(&expected));
        }
    }
}

#[test]
fn each_write_of_a_transaction_or_script_is_announced_once() {
    let script = "EVAL redis.call('incr',KEYS[1])redis.call('incr',KEYS[1])redis.call('del',KEYS[2]) 2 # {#}";
    for mut cluster in clusters() {
        let mut subscriber = subscribe(&mut cluster, 0);
        let mut client = Connection::open(&mut cluster.simulation, 1, 1).unwrap();
        for key in 0..KEYS {
            let lines =
                "MULTI; RPUSH # 1; RPUSH # 2; LPOP #; LREM # 0 7; DEL #; SET # 1; INCR #; EXEC";
            for line in lines.split("; ").chain([script]) {
                let command = words(&line.replace('#', &key.to_string()));
                client.call(&mut cluster.simulation, &[command]).unwrap();
            }
        }
        let expected = "rpush rpush lpop del set incrby incrby incrby ".to_owned();
        assert_eq!(heard(&mut cluster, &mut subscriber), Some(vec![expected; KEYS]));
    }
}

#[test]
fn a_long_script_that_starts_again_never_repeats_its_events_in_silence() {
    let script = "for i = 1, 3000 do redis.call('incr', KEYS[1]) end redis.call('del', '{0}')";
    for mut cluster in clusters() {
        let mut subscriber = subscribe(&mut cluster, 0);
        let mut client = Connection::open(&mut cluster.simulation, 1, 1).unwrap();
        client.call(&mut cluster.simulation, &[vec!["EVAL", script, "1", "0"]]).unwrap();
        assert_eq!(cluster.call(1, "INCRBY 0 0"), RedisReply::Number(3000));
        let events = heard(&mut cluster, &mut subscriber);
        let count = events.map(|events| events[0].matches("incrby").count());
        assert!(matches!(count, None | Some(3001)), "{count:?}");
    }
}

#[test]
fn a_key_that_is_overwritten_just_after_its_deadline_has_expired() {
    for mut cluster in clusters() {
        let mut subscriber = subscribe(&mut cluster, 0);
        for key in 0..KEYS {
            cluster.call_all(1, [format!("SET {key} 1 PX 20")]);
            cluster.simulation.pass(SECOND / 40);
            cluster.call_all(1, [format!("INCR {key}")]);
        }
        for events in heard(&mut cluster, &mut subscriber).unwrap() {
            // The expiry and the write can have different sources.
            let either = ["set expire expired incrby ", "set expire incrby expired "];
            assert!(either.contains(&&*events), "{events}");
        }
    }
}

#[test]
fn a_subscriber_is_disconnected_if_keys_expire_while_they_change_hands() {
    for mut cluster in clusters().skip(1) {
        let mut subscriber = subscribe(&mut cluster, 0);
        cluster.call_all(0, (0..KEYS).map(|key| format!("SET {key} 1 PX {}", 100 + 100 * key)));
        cluster.simulation.grow();
        cluster.settle();
        cluster.simulation.pass(5 * SECOND);
        assert_eq!(heard(&mut cluster, &mut subscriber), None);
    }
}

#[test]
fn a_subscriber_hears_the_keys_of_a_node_that_joins_and_stays_when_one_leaves() {
    for mut cluster in clusters() {
        let mut subscriber = subscribe(&mut cluster, 0);
        let new = cluster.simulation.grow();
        cluster.settle();
        for_each_key(&mut cluster, new, "RPUSH # x");
        assert!(cluster.simulation.leave(1));
        cluster.settle();
        for_each_key(&mut cluster, new, "DEL #");
        assert_eq!(heard(&mut cluster, &mut subscriber), Some(vec!["rpush del ".to_owned(); KEYS]));
    }
}

#[test]
fn a_subscriber_that_may_have_missed_events_is_disconnected() {
    for fault in [Fault::Reset, Fault::Crash, Fault::Cut(0)] {
        for mut cluster in clusters().step_by(2) {
            let mut subscriber = subscribe(&mut cluster, 0);
            assert!(cluster.simulation.inject(fault, 1, 20 * SECOND));
            cluster.simulation.pass(15 * SECOND);
            assert_eq!(heard(&mut cluster, &mut subscriber), None, "{fault:?}");
        }
    }
}

#[test]
fn events_that_exceed_the_queue_of_a_link_disconnect_the_subscriber() {
    let mut cluster = clusters().next().unwrap();
    let mut subscriber = subscribe(&mut cluster, ROUTER);
    assert!(cluster.simulation.inject(Fault::Pause, ROUTER, SECOND / 2));
    let padding = "0".repeat(8_000);
    cluster.call_all(0, (0..6000).map(|_| format!("INCR {padding}")));
    cluster.simulation.pass(2 * SECOND);
    assert_eq!(heard(&mut cluster, &mut subscriber), None);
}

#[test]
fn events_that_are_turned_on_at_one_node_reach_the_subscribers_of_another() {
    let mut cluster = Cluster::form(1, Cluster::shape(3, 2));
    cluster.call(0, "CONFIG SET notify-keyspace-events KA");
    let mut subscriber = cluster.send(2, &["PSUBSCRIBE __keyspace@0__:*"]);
    cluster.simulation.pass(SECOND);
    subscriber.receive(&cluster.simulation).unwrap();
    cluster.call_all(1, (0..20).map(|key| format!("INCR {key}")));
    cluster.simulation.pass(SECOND);
    assert_eq!(subscriber.receive(&cluster.simulation).unwrap().len(), 20);
}

#[test]
fn a_key_that_any_replica_of_a_cache_evicts_is_announced() {
    let mut shape = Shape::new(3, 1).with_memory(4 << 20);
    shape.config.cluster.as_mut().unwrap().replication =
        ClusterConfig::replication(2, 1, 1).unwrap();
    let mut cluster = Cluster::form(1, shape);
    let mut subscriber = Connection::open(&mut cluster.simulation, 0, 0).unwrap();
    for command in ["CONFIG SET notify-keyspace-events Ee", "SUBSCRIBE __keyevent@0__:evicted"] {
        subscriber.call(&mut cluster.simulation, &[words(command)]).unwrap();
    }
    (0..1000).for_each(|key| _ = cluster.call_all(key % 3, [format!("SETRANGE {key} 9999 x")]));
    cluster.simulation.pass(SECOND / 10);
    let cores = cluster.simulation.nodes.iter().flatten().flat_map(|node| node.cores());
    let evictions: u64 = cores.map(|core| core.engine().shard().counters().evictions).sum();
    assert!(evictions > 100);
    assert_eq!(subscriber.receive(&cluster.simulation).unwrap().len() as u64, evictions);
}
