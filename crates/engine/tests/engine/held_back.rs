//! Tests that a command which has to wait, for earlier replies or for a slow client, behaves as if
//! it had executed at once.

use ringlane_engine::BoundedOutput;
use ringlane_testing::node::{HASH_SEED, NodeSettings, TestNode};
use ringlane_types::channel::ChannelKind;
use ringlane_types::hash::core_of;

fn node() -> TestNode {
    TestNode::new(NodeSettings { core_count: 2, ..NodeSettings::default() })
}

/// A key of the core that does not have the connection.
fn far_key() -> String {
    let keys = (0..).map(|number: u32| format!("key:{number}"));
    keys.into_iter().find(|key| core_of(key.as_bytes(), HASH_SEED, 2) == 1).expect("half of them")
}

fn command(words: &str) -> Vec<u8> {
    let words: Vec<&str> = words.split(' ').collect();
    let list: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    format!("*{}\r\n{list}", words.len()).into_bytes()
}

fn commands(lines: &[&str]) -> Vec<u8> {
    lines.iter().flat_map(|line| command(line)).collect()
}

/// What the client was sent, on a line.
fn reported(node: &mut TestNode) -> String {
    String::from_utf8_lossy(&std::mem::take(&mut node.out.bytes)).replace("\r\n", " ")
}

#[test]
fn a_command_without_an_answer_gets_none_if_it_has_to_wait() {
    let mut node = node();
    let get = format!("GET {}", far_key());
    node.talk(&commands(&[&get, "CLIENT REPLY SKIP", "WATCH a", "ECHO end"]), &[], &[1]);
    assert_eq!(reported(&mut node), "$-1 $3 end ");
}

#[test]
fn a_subscriber_goes_back_to_the_former_version_behind_unfinished_answers() {
    let mut node = node();
    let get = format!("GET {}", far_key());
    node.talk(&commands(&["HELLO 3", "SUBSCRIBE a"]), &[], &[1]);
    reported(&mut node);
    node.talk(&commands(&[&get, "HELLO 2", "PING end"]), &[], &[1]);
    assert_eq!(reported(&mut node), "_ +OK *2 $4 pong $3 end ");
}

#[test]
fn each_channel_is_subscribed_to_once_though_the_client_has_to_read_between() {
    let mut node = node();
    node.talk(&command("SUBSCRIBE a"), &[], &[1]);
    for _ in 0..20 {
        node.engines[0].pubsub_mut().publish(ChannelKind::Channel, b"a", &[b'm'; 100]);
    }
    reported(&mut node);
    node.talk(&commands(&["SUBSCRIBE b c d", "PING end"]), &[], &[1]);
    let reported = reported(&mut node);
    assert_eq!(reported.matches("mmm ").count(), 20, "{reported}");
    let confirmed = "*3 $9 subscribe $1 b :2 *3 $9 subscribe $1 c :3 *3 $9 subscribe $1 d :4 ";
    assert!(reported.ends_with(&format!("{confirmed}*2 $4 pong $3 end ")), "{reported}");
}

#[test]
fn nobody_hears_of_a_change_before_the_value_that_was_read_after_it() {
    let mut node = node();
    let key = far_key();
    node.talk(&commands(&["HELLO 3", "CLIENT TRACKING ON"]), &[], &[1]);
    reported(&mut node);
    node.arrive(&commands(&["MULTI", &format!("GET {key}"), "EXEC"]), 1);
    assert!(node.session.is_transaction_away());
    node.engines[0].pubsub_mut().invalidate(key.as_bytes(), 0);
    node.engines[0].deliver(&mut node.session, &mut node.out);
    node.talk(b"", &[], &[1]);
    assert!(!node.out.is_full());
    node.engines[0].deliver(&mut node.session, &mut node.out);
    let push = format!(">2 $10 invalidate *1 ${} {key} ", key.len());
    assert_eq!(reported(&mut node), format!("+OK +QUEUED *1 _ {push}"));
}
