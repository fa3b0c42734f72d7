//! Tests the limits of Pub/Sub on a node with the default memory.

use ringlane_harness::{Client, Server, resp};

use crate::rollback::run;
use crate::scripting::{ask, reply};

/// Publishes messages of 10,000 bytes. Returns whether the last one has reached a subscriber.
fn burst(publisher: &mut Client, count: usize) -> bool {
    let message = "x".repeat(10_000);
    (0..count).fold(true, |_, _| ask(publisher, &["PUBLISH", "news", &message]) == ":1")
}

#[test]
fn a_subscriber_survives_a_burst_below_a_limit_that_can_be_lowered() {
    let server = Server::start(&["-m", "1024"]);
    let (subscriber, publisher) = (&mut server.connect(), &mut server.connect());
    run(subscriber, "SUBSCRIBE news");
    assert!(burst(publisher, 2500));
    assert!((0..2500).all(|_| reply(subscriber).len() > 10_000));
    let name = "client-output-buffer-limit";
    let limits = "normal 0 0 0 pubsub 1mb 256kb 60";
    assert_eq!(ask(publisher, &["CONFIG", "SET", name, limits]), "+OK");
    assert!(ask(publisher, &["CONFIG", "GET", name]).ends_with("pubsub 1048576 262144 60"));
    assert!(ask(publisher, &["CONFIG", "SET", name, "pubsub 1mb"]).starts_with("-ERR"));
    assert!(!burst(publisher, 2500));
}

#[test]
fn a_subscriber_that_stays_above_the_soft_limit_is_disconnected() {
    let server = Server::start(&["-m", "1024"]);
    let (subscriber, publisher) = (&mut server.connect(), &mut server.connect());
    run(subscriber, "SUBSCRIBE news");
    assert!(burst(publisher, 2500));
    let limits = ["CONFIG", "SET", "client-output-buffer-limit", "pubsub 0 1mb 1"];
    assert_eq!(ask(publisher, &limits), "+OK");
    server.wait_for("the subscriber to be disconnected", |server| {
        server.connect().info("stats").contains("client_output_buffer_limit_disconnections:1")
    });
    assert!(!burst(publisher, 1));
}

#[test]
fn several_subscribers_of_one_core_survive_their_own_bursts() {
    let server = Server::start(&["-m", "1024", "-t", "1"]);
    let mut subscribers = Vec::from_iter((0..4).map(|_| server.connect()));
    let (publisher, message) = (&mut server.connect(), "x".repeat(1 << 20));
    for (number, subscriber) in subscribers.iter_mut().enumerate() {
        run(subscriber, &format!("SUBSCRIBE {number}"));
        assert!(
            (0..25).all(|_| ask(publisher, &["PUBLISH", &number.to_string(), &message]) == ":1")
        );
    }
    subscribers.iter_mut().for_each(|it| assert!((0..25).all(|_| reply(it).ends_with(&message))));
}

#[test]
fn a_connection_gets_20000_patterns() {
    let server = Server::start(&["-m", "1024"]);
    let client = &mut server.connect();
    for first in (0..20_000).step_by(500) {
        let patterns = (first..first + 500).map(|number| format!("lobby{number}:*"));
        client.send(&resp::command(&Vec::from_iter(
            ["PSUBSCRIBE".into()].into_iter().chain(patterns),
        )));
        assert!((0..500).all(|_| reply(client).starts_with("psubscribe")), "{first}");
    }
}
