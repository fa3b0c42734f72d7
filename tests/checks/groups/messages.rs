//! The messages of a hash tag have the order of its transactions.

use ringlane_protocol::resp::RedisReply::{List, Number};
use ringlane_simulation::{Connection, Fault, Shape, TICK};

use super::cluster::{Cluster, SECOND};
use crate::commands::error_of;

const SCRIPT: &str = "EVAL redis.call('publish','news',redis.call('incr',KEYS[1])) 1 counter";

fn form() -> Cluster {
    let mut shape = Shape { routers: 1, ..Cluster::shape(3, 2) };
    shape.config.cluster.as_mut().unwrap().operation_timeout = 5 * SECOND;
    Cluster::led_by_first(shape)
}

fn subscribe(cluster: &mut Cluster, node: usize) -> Connection {
    let mut subscriber = cluster.send(node, &["PSUBSCRIBE *news"]);
    cluster.simulation.pass(SECOND / 10);
    assert_eq!(subscriber.receive(&cluster.simulation).unwrap().len(), 1);
    subscriber
}

fn received(subscriber: &mut Connection, cluster: &Cluster) -> Vec<u32> {
    let messages = subscriber.receive(&cluster.simulation).unwrap();
    messages.iter().map(|it| it.list()[3].text().parse().unwrap()).collect()
}

#[test]
fn all_nodes_get_the_messages_of_scripts_in_the_order_of_their_writes() {
    let mut cluster = form();
    let subscribers = [0, 1, 3].map(|node| subscribe(&mut cluster, node));
    let _clients = [0, 1, 2, 3].map(|node| cluster.send(node, &[SCRIPT; 25]));
    cluster.simulation.pass(SECOND);
    for mut subscriber in subscribers {
        assert_eq!(received(&mut subscriber, &cluster), Vec::from_iter(1..=100));
    }
}

#[test]
fn a_connection_keeps_its_order_and_gets_its_counts_whoever_publishes() {
    let mut cluster = form();
    let subscribers = [0, 1, 3].map(|node| subscribe(&mut cluster, node));
    for node in [0, 1, 3] {
        let commands = [
            "SET counter 3",
            "PUBLISH news 1",
            "PUBLISH {a}news 2",
            "MULTI",
            "PUBLISH news 3",
            SCRIPT,
            "PUBLISH other 0",
            "PUBLISH {b}news 5",
            "EXEC",
            "MULTI",
            "PUBLISH news 6",
            "EXEC",
        ];
        let replies = cluster.call_all(node, commands.map(String::from));
        assert_eq!(replies[1..3], [Number(3), Number(3)]);
        assert_eq!(
            Vec::from_iter(replies[8].list().iter().map(|it| it.number())),
            [Some(3), None, Some(0), Some(3)]
        );
        assert_eq!(replies[11], List(vec![Number(3)]));
    }
    cluster.simulation.pass(SECOND / 10);
    for mut subscriber in subscribers {
        assert_eq!(received(&mut subscriber, &cluster), [1, 2, 3, 4, 5, 6].repeat(3));
    }
}

#[test]
fn more_messages_than_a_leader_takes_are_published_by_the_client_s_node() {
    let (mut cluster, count) = (form(), ringlane_types::transaction::STEPS_MAX);
    let commands = [
        vec!["MULTI", "INCR counter"],
        vec!["PUBLISH other 0"; count],
        vec!["PUBLISH news 1", "EXEC"],
    ];
    let mut subscriber = subscribe(&mut cluster, 2);
    let replies = cluster.call_all(1, commands.concat().into_iter().map(String::from));
    assert_eq!(replies.last().unwrap().list().last(), Some(&Number(1)));
    cluster.simulation.pass(SECOND / 10);
    assert_eq!(received(&mut subscriber, &cluster), [1]);
}

#[test]
fn a_former_leader_s_message_does_not_arrive_after_its_successor_s() {
    let mut cluster = form();
    let mut subscriber = subscribe(&mut cluster, 3);
    cluster.simulation.inject(Fault::Cut(0), 3, SECOND / 2);
    let _client = cluster.send(0, &[SCRIPT]);
    cluster.simulation.pass(SECOND / 50);
    cluster.simulation.promote(1);
    cluster.simulation.wait_for("the handover", |it| it.leaders() == [1]).unwrap();
    cluster.call(1, SCRIPT);
    assert!(cluster.simulation.has_faults(), "the first message is on its way");
    cluster.settle();
    assert_eq!(received(&mut subscriber, &cluster), [2]);
}

#[test]
fn a_message_is_published_at_most_once_whenever_its_leader_dies() {
    for ticks in (0..80).step_by(8) {
        let mut cluster = form();
        let mut subscriber = subscribe(&mut cluster, 2);
        let _client = cluster.send(1, &["PUBLISH {a}news 1"]);
        cluster.simulation.pass(ticks * TICK);
        cluster.simulation.inject(Fault::Crash, 0, 2 * SECOND);
        cluster.simulation.pass(SECOND);
        let count = received(&mut subscriber, &cluster).len();
        assert!(count == 1 || count == 0 && ticks > 0, "{count} messages after {ticks} ticks");
    }
}

#[test]
fn no_message_overtakes_a_long_one() {
    let mut cluster = form();
    let mut subscriber = subscribe(&mut cluster, 2);
    let long = SCRIPT.replace("'news',", "'news',string.rep('0',100000)..");
    let _clients =
        [0, 1, 3].map(|node| cluster.send(node, &["MULTI", &long, SCRIPT, &long, "EXEC", SCRIPT]));
    let mut numbers = Vec::new();
    for _ in 0..100 {
        cluster.simulation.pass(SECOND / 100);
        numbers.extend(received(&mut subscriber, &cluster));
    }
    assert_eq!(numbers, Vec::from_iter(1..=12));
}

#[test]
fn a_node_that_has_yet_to_join_holds_or_refuses_the_messages_that_a_leader_orders() {
    let mut cluster = form();
    let mut subscriber = subscribe(&mut cluster, 0);
    cluster.crash_and_start(1);
    assert!(cluster.simulation.inject(Fault::Partition, 1, SECOND));
    let mut publisher = cluster.send(1, &["PUBLISH {a}news 7"]);
    let replies =
        cluster.try_all(1, ["MULTI", "PUBLISH {a}news 1", "EXEC"].map(String::from)).unwrap();
    let error = replies.last().and_then(error_of);
    assert!(error.is_some_and(|it| it.contains("yet to join")), "{replies:?}");
    assert_eq!(cluster.call(1, "PUBLISH news 1"), Number(0));
    cluster.settle();
    assert_eq!(publisher.receive(&cluster.simulation).unwrap(), [Number(1)]);
    assert_eq!(received(&mut subscriber, &cluster), [7]);
}
