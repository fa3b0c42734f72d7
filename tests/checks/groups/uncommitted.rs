//! What clients see of the writes that a leader has not committed.

use ringlane_protocol::resp::RedisReply::Number;
use ringlane_simulation::{Fault, Shape};

use super::cluster::{Cluster, SECOND};
use crate::commands::error_of;

fn form() -> Cluster {
    let mut shape = Shape { routers: 1, ..Cluster::shape(3, 2) };
    shape.config.notifications.keyspace_events = "EA".parse().unwrap();
    let mut cluster = Cluster::led_by_first(shape);
    assert_eq!(cluster.call(0, "INCR key"), Number(1));
    cluster
}

#[test]
fn a_listing_waits_for_the_commit() {
    for pause in [SECOND / 4, SECOND * 3 / 4] {
        let mut cluster = form();
        (1..3).for_each(|node| assert!(cluster.simulation.inject(Fault::Pause, node, pause)));
        let _writer = cluster.send(0, &["DEL key"]);
        cluster.simulation.pass(SECOND / 50);
        let mut listers = [0, 3].map(|node| cluster.send(node, &["DBSIZE"]));
        cluster.simulation.pass(pause - SECOND / 10);
        assert!(listers.iter_mut().all(|it| it.receive(&cluster.simulation).unwrap().is_empty()));
        cluster.simulation.pass(SECOND / 2);
        for mut lister in listers {
            assert_eq!(lister.receive(&cluster.simulation).unwrap(), [Number(0)]);
        }
    }
}

#[test]
fn no_listing_shows_a_deletion_that_a_failover_takes_back() {
    let mut cluster = form();
    assert!(cluster.simulation.inject(Fault::Partition, 0, 15 * SECOND));
    let _writer = cluster.send(0, &["DEL key"]);
    cluster.simulation.pass(SECOND / 50);
    let mut lister = cluster.send(0, &["KEYS *"]);
    cluster.simulation.pass(12 * SECOND);
    let replies = lister.receive(&cluster.simulation).unwrap();
    assert!(replies.first().and_then(error_of).is_some(), "{replies:?}");
    cluster.settle();
    assert_eq!(cluster.call(0, "DBSIZE"), Number(1));
}

#[test]
fn a_leader_that_was_replaced_during_a_pause_lists_no_old_keys() {
    let mut cluster = form();
    let mut lister = cluster.send(0, &[]);
    cluster.simulation.pass(SECOND / 10);
    assert!(cluster.simulation.inject(Fault::Pause, 0, 4 * SECOND));
    assert!(cluster.simulation.inject(Fault::Partition, 0, 5 * SECOND));
    cluster.simulation.pass(3 * SECOND);
    assert_eq!(cluster.call(1, "INCR other"), Number(1));
    let reply = lister.call(&mut cluster.simulation, &[vec!["DBSIZE"]]).unwrap().remove(0);
    assert!(reply == Number(2) || error_of(&reply).is_some(), "{reply:?}");
}

#[test]
fn subscribers_are_disconnected_if_an_announced_write_may_be_taken_back() {
    let mut cluster = form();
    let mut subscribers = [0, 1].map(|node| cluster.send(node, &["SUBSCRIBE __keyevent@0__:del"]));
    cluster.simulation.pass(SECOND / 10);
    assert!(cluster.simulation.inject(Fault::Partition, 0, 8 * SECOND));
    let _writer = cluster.send(0, &["DEL key"]);
    cluster.simulation.pass(SECOND / 10);
    let mut counts = |cluster: &Cluster| {
        subscribers.each_mut().map(|it| Some(it.receive(&cluster.simulation)?.len()))
    };
    assert_eq!(counts(&cluster), [Some(2), Some(1)]);
    cluster.settle();
    assert_eq!(cluster.call(0, "EXISTS key"), Number(1));
    assert_eq!(counts(&cluster), [None, None]);
}

#[test]
fn the_subscribers_of_a_node_that_copies_its_keys_miss_no_event() {
    let mut shape = Cluster::shape(3, 1);
    shape.config.notifications.keyspace_events = "EA".parse().unwrap();
    shape.config.cluster.as_mut().unwrap().rebalance_bytes_per_second = 1 << 20;
    let mut cluster = super::cases::form(shape);
    cluster.call_all(0, (0..300).map(|key| format!("SETRANGE {key} 25000 x")));
    cluster.crash_and_start(2);
    cluster.simulation.pass(2 * SECOND);
    let mut subscribers = [0, 2].map(|node| cluster.send(node, &["SUBSCRIBE __keyevent@0__:del"]));
    cluster.simulation.pass(SECOND / 100);
    cluster.expect_all(0, "DEL #", 1);
    cluster.settle();
    let mut count = |at: usize| subscribers[at].receive(&cluster.simulation).map(|it| it.len());
    assert_eq!([0, 1].map(&mut count), [Some(1 + super::cases::KEYS); 2]);
    assert_eq!([0, 1].map(count), [Some(0); 2]);
}
