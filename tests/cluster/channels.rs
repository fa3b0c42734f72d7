//! A message reaches the subscribers of all nodes, wherever it was published.

use crate::live::Client;
use crate::live::resp::command;
use crate::nodes::Cluster;

/// Subscribers of each node, more than it has cores.
const SUBSCRIBERS: usize = 4;
const MESSAGES: usize = 100;

fn send(client: &mut Client, words: &[&str]) {
    client.send(&command(words));
}

/// The next lines, which must be these but for lengths.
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
fn every_subscriber_of_every_node_gets_each_message_once_and_in_order() {
    let Some(cluster) = Cluster::form(3, &["--cpus", "0,0"]) else { return };
    let nodes = || cluster.up().flat_map(|node| std::iter::repeat_n(node, SUBSCRIBERS));
    let mut subscribers: Vec<Client> = nodes().map(|node| node.client()).collect();
    for subscriber in &mut subscribers {
        send(subscriber, &["SUBSCRIBE", "news"]);
        expect(subscriber, &["*3", "subscribe", "news", ":1"]);
    }
    for (node, publisher) in cluster.up().enumerate() {
        let mut client = publisher.client();
        for number in 0..MESSAGES {
            let message = format!("{node}:{number}");
            send(&mut client, &["PUBLISH", "news", &message]);
            // Those of this node, as in Redis.
            assert_eq!(client.line(), format!(":{SUBSCRIBERS}"));
        }
        for subscriber in &mut subscribers {
            for number in 0..MESSAGES {
                expect(subscriber, &["*3", "message", "news", &format!("{node}:{number}")]);
            }
        }
        // Sent in pieces between nodes.
        let long = "x".repeat(300_000);
        send(&mut client, &["PUBLISH", "news", &long]);
        assert_eq!(client.line(), format!(":{SUBSCRIBERS}"));
        for subscriber in &mut subscribers {
            expect(subscriber, &["*3", "message", "news", &long]);
        }
    }
}
