//! Tests that a Pub/Sub message reaches the subscribers of all nodes, wherever it was published.

use std::time::{Duration, Instant};

use ringlane_harness::cluster::Cluster;
use ringlane_harness::resp::command;
use ringlane_harness::{Client, wait_for};

/// Subscribers of each node, more than it has cores.
const SUBSCRIBERS: usize = 4;
const MESSAGES: usize = 100;

fn send(client: &mut Client, words: &[&str]) {
    client.send(&command(words));
}

/// Checks that the next lines equal `lines`, skipping bulk-length lines.
fn expect(client: &mut Client, lines: &[&str]) {
    for line in lines {
        let mut heard = client.line();
        if heard.starts_with('$') {
            heard = client.line();
        }
        assert_eq!(heard, *line);
    }
}

#[test]
fn a_publisher_waits_for_a_full_link_and_each_message_crosses_it_once() {
    let flags = ["--cpus", "{cpu},{cpu}", "--link-queue", "1MiB", "--subscriber-queue", "32MiB"];
    let cluster = Cluster::form(2, &[&flags[..], &["--connection-memory", "1GiB"]].concat());
    let (mut publisher, mut subscriber) = (cluster.nodes[0].client(), cluster.nodes[1].client());
    send(&mut subscriber, &["SUBSCRIBE", "news"]);
    expect(&mut subscriber, &["*3", "subscribe", "news", ":1"]);
    let message = |number: usize| format!("{number:0>60000}").repeat(4);
    for number in 0..MESSAGES {
        send(&mut publisher, &["PUBLISH", "news", &message(number)]);
    }
    // A count that queues behind these long messages may be too late.
    (0..MESSAGES).for_each(|_| assert!([":0", ":1"].contains(&&*publisher.line())));
    for number in 0..MESSAGES {
        expect(&mut subscriber, &["*3", "message", "news", &message(number)]);
    }
    assert_eq!(cluster.nodes[0].stat("messages_published"), MESSAGES as u64);
}

#[test]
fn the_messages_of_a_client_keep_their_order_across_channels() {
    let cluster = Cluster::form(2, &["--cpus", "{cpu},{cpu}"]);
    let (mut publisher, mut subscriber) = (cluster.nodes[0].client(), cluster.nodes[1].client());
    send(&mut subscriber, &["PSUBSCRIBE", "*"]);
    expect(&mut subscriber, &["*3", "psubscribe", "*", ":1"]);
    let channels = Vec::from_iter((0..MESSAGES).map(|number| format!("room{number}")));
    publisher.send(&Vec::from_iter(channels.iter().flat_map(|it| command(&["PUBLISH", it, "m"]))));
    for channel in &channels {
        expect(&mut subscriber, &["*4", "pmessage", "*", channel, "m"]);
    }
}

#[test]
fn what_fits_the_query_buffer_crosses_a_link_with_a_shorter_queue() {
    let cluster = Cluster::form(2, &["--link-queue", "1MiB"]);
    let (mut publisher, mut subscriber) = (cluster.nodes[0].client(), cluster.nodes[1].client());
    send(&mut subscriber, &["SUBSCRIBE", "news"]);
    expect(&mut subscriber, &["*3", "subscribe", "news", ":1"]);
    let message = "x".repeat(3 << 20);
    send(&mut publisher, &["PUBLISH", "news", &message]);
    expect(&mut subscriber, &["*3", "message", "news", &message]);
}

#[test]
fn a_message_of_a_transaction_that_a_full_link_cannot_take_is_counted() {
    let flags = ["--link-queue", "1MiB", "--dead-after", "2m"];
    let mut cluster = Cluster::form(3, &flags);
    let (mut publisher, message) = (cluster.nodes[0].client(), "x".repeat(900_000));
    cluster.nodes[2].freeze();
    wait_for("one is dropped", || {
        for words in [&["MULTI"][..], &["PUBLISH", "news", &message], &["EXEC"]] {
            send(&mut publisher, words);
        }
        expect(&mut publisher, &["+OK", "+QUEUED", "*1", ":0"]);
        cluster.nodes[0].stat("messages_dropped") > 0
    });
    cluster.nodes[2].resume();
}

#[test]
fn a_publisher_goes_on_when_a_node_that_hangs_is_declared_dead() {
    // It is not idle meanwhile.
    let flags = ["--link-queue", "1MiB", "--idle-timeout", "3"];
    let mut cluster = Cluster::form(3, &flags);
    cluster.nodes[2].freeze();
    let (mut publisher, message) = (cluster.nodes[0].client(), "x".repeat(300_000));
    for _ in 0..MESSAGES {
        send(&mut publisher, &["PUBLISH", "news", &message]);
        assert_eq!(publisher.line(), ":0");
    }
    cluster.nodes[2].resume();
}

/// Publishes a message, and checks that the reply counts `all` subscribers. A node whose count takes
/// half a second is left out for the next two seconds, so a slow reply excuses those that follow.
fn publish(client: &mut Client, message: &str, all: usize, excused_until: &mut Instant) {
    let sent = Instant::now();
    send(client, &["PUBLISH", "news", message]);
    let reply = client.line();
    // The node reads its clock once in a turn, so both spans have a margin.
    if sent.elapsed() > Duration::from_millis(400) {
        *excused_until = Instant::now() + Duration::from_secs(3);
    }
    let least = if sent < *excused_until { SUBSCRIBERS } else { all };
    let count = reply.strip_prefix(':').and_then(|count| count.parse().ok());
    assert!(count.is_some_and(|count| (least..=all).contains(&count)), "{reply} of {all}");
}

#[test]
fn every_subscriber_of_every_node_gets_each_message_once_and_in_order() {
    let cluster = Cluster::form(3, &["--cpus", "{cpu},{cpu}"]);
    let nodes = || cluster.up().flat_map(|node| std::iter::repeat_n(node, SUBSCRIBERS));
    let mut subscribers: Vec<Client> = nodes().map(|node| node.client()).collect();
    for subscriber in &mut subscribers {
        send(subscriber, &["SUBSCRIBE", "news"]);
        expect(subscriber, &["*3", "subscribe", "news", ":1"]);
    }
    for (node, publisher) in cluster.up().enumerate() {
        let (mut client, mut excused_until) = (publisher.client(), Instant::now());
        for number in 0..MESSAGES {
            let message = format!("{node}:{number}");
            publish(&mut client, &message, subscribers.len(), &mut excused_until);
        }
        for subscriber in &mut subscribers {
            for number in 0..MESSAGES {
                expect(subscriber, &["*3", "message", "news", &format!("{node}:{number}")]);
            }
        }
        // Sent in pieces between nodes.
        let long = "x".repeat(300_000);
        publish(&mut client, &long, subscribers.len(), &mut excused_until);
        for subscriber in &mut subscribers {
            expect(subscriber, &["*3", "message", "news", &long]);
        }
    }
}
