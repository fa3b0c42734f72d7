//! Tests the transactions and commands that execute in their connection's turn, without a message to any core.

use ringlane_shard::{Eviction, ShardConfig};
use ringlane_testing::node::{NodeSettings, TestNode};
use ringlane_types::call::Arguments;

fn node() -> TestNode {
    let shard =
        ShardConfig { memory_bytes: 8 << 20, item_bytes_max: 64 << 10, eviction: Eviction::None };
    TestNode::new(NodeSettings { shard, unread_max: usize::MAX, ..NodeSettings::default() })
}

/// Encodes commands that are separated by semicolons.
fn encoded(commands: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for command in commands.split(';') {
        let words = command.split_whitespace();
        bytes.extend(format!("*{}\r\n", words.clone().count()).bytes());
        words.for_each(|word| Arguments::push(&mut bytes, word.as_bytes()));
    }
    bytes
}

/// The replies so far on one line, without those that only begin a transaction or queue a command.
fn replies(node: &mut TestNode) -> String {
    let bytes = std::mem::take(&mut node.out.bytes);
    let text = String::from_utf8_lossy(&bytes).replace("\r\n", " ").replace("+QUEUED ", "");
    text.replace("+OK *", "*").trim_end().into()
}

/// The replies to `commands`, which must not become a transaction that travels.
fn inline(node: &mut TestNode, commands: &str) -> String {
    node.arrive(&encoded(commands), usize::MAX);
    assert!(!node.session.has_transaction() && node.pending.is_empty(), "{commands}");
    replies(node)
}

/// The replies to `commands`, whose last one must become such a transaction.
fn planned(node: &mut TestNode, commands: &str) -> String {
    node.arrive(&encoded(commands), usize::MAX);
    assert!(node.session.has_transaction(), "{commands}");
    node.talk(b"", &[], &[1]);
    replies(node)
}

#[test]
fn a_pipeline_of_short_transactions_ends_in_one_turn() {
    let node = &mut node();
    let unit = "MULTI; INCR n; MGET n none; MSET a 1 b 2; LPUSH n x; EXEC";
    let reply = |count| format!("*4 :{count} *2 $1 {count} $-1 +OK -WRONGTYPE");
    let both = inline(node, &format!("{unit}; {unit}"));
    assert!(both.starts_with(&reply(1)) && both.contains(&reply(2)), "{both}");
}

#[test]
fn the_replies_to_messages_keep_their_places() {
    let node = &mut node();
    assert_eq!(inline(node, "HELLO 3; SUBSCRIBE heard").matches("subscribe").count(), 1);
    let reply = inline(
        node,
        "MULTI; PUBLISH heard m; INCRBY n 7; PUBLISH other m; INCR n; PUBLISH heard m; EXEC",
    );
    let message = ">3 $7 message $5 heard $1 m";
    assert_eq!(reply, format!("*5 :1 :7 :0 :8 :1 {message} {message}"));
}

#[test]
fn a_watched_key_that_has_changed_discards_the_transaction() {
    let node = &mut node();
    assert_eq!(inline(node, "WATCH a b; MULTI; INCR a; EXEC"), "+OK *1 :1");
    assert_eq!(inline(node, "WATCH a b; INCR b; MULTI; INCR a; EXEC; GET a"), "+OK :1 *-1 $1 1");
    assert_eq!(inline(node, "INCR b; MULTI; INCR a; EXEC"), ":2 *1 :2", "EXEC has ended the watch");
}

#[test]
fn a_limit_rolls_back_the_earlier_commands_and_publishes_nothing() {
    let node = &mut node();
    let half = "x".repeat(40 << 10);
    inline(node, &format!("HELLO 3; SUBSCRIBE heard; SET long {half}; SET n 10"));
    let reply = inline(node, &format!("MULTI; INCR n; PUBLISH heard m; APPEND long {half}; EXEC"));
    assert!(reply.starts_with("+OK -ERR string exceeds") && !reply.contains("heard"), "{reply}");
    assert_eq!(inline(node, "GET n"), "$2 10");
}

#[test]
fn a_transaction_that_fills_the_memory_is_whole_or_absent() {
    let node = &mut node();
    let value = "x".repeat(3000);
    let unit =
        |number| format!("MULTI; INCR n; SET a{number} {value}; HSET h{number} f {value}; EXEC");
    let fitted =
        (0..2000).take_while(|number| !inline(node, &unit(*number)).contains("OOM")).count();
    assert!((500..2000).contains(&fitted), "{fitted}");
    let state = inline(node, &format!("INCRBY n 0; EXISTS a{fitted}; EXISTS h{fitted}"));
    assert_eq!(state, format!(":{fitted} :0 :0"));
}

#[test]
fn a_queue_that_is_not_short_is_planned_as_if_it_had_not_been_decoded() {
    let node = &mut node();
    assert_eq!(planned(node, "MULTI; INCR n; SELECT 1; INCR n; EXEC"), "*3 :1 +OK :1");
    let keys = String::from_iter((0..200).map(|number| format!(" k{number}")));
    assert_eq!(planned(node, &format!("MULTI; INCR n; EXISTS n{keys}; EXEC")), "*2 :2 :1");
    for _ in 0..3 {
        inline(node, &format!("RPUSH list {}", "x".repeat(30_000)));
    }
    assert_eq!(planned(node, "MULTI; LREM list 0 y; EXEC"), "*1 :0");
}

#[test]
fn a_reply_beyond_the_item_size_is_left_to_a_planned_transaction() {
    let node = &mut node();
    inline(node, &format!("HSET h f {}", "x".repeat(30_000)));
    let reply = planned(node, &format!("MULTI; INCR n; HMGET h{}; EXEC", " f".repeat(10)));
    assert!(reply.starts_with("*2 :1 *10 ") && reply.len() > 300_000, "{reply:.200}");
}

#[test]
fn a_blocking_pop_that_finds_an_element_and_a_short_scan_need_no_other_turn() {
    let node = &mut node();
    assert_eq!(inline(node, "RPUSH a x y; BLMOVE a b LEFT LEFT 0"), ":2 $1 x");
    assert_eq!(inline(node, "BRPOP none a 0; SCAN 0"), "*2 $1 a $1 y *2 $1 0 *1 $1 b");
}

#[test]
fn a_move_or_pop_that_fails_changes_nothing() {
    let node = &mut node();
    inline(node, "RPUSH list a b; SADD set a; SET text x");
    for command in
        ["RPOPLPUSH list text", "SMOVE set text a", "SMOVE set text none", "LMPOP 2 text list LEFT"]
    {
        assert!(inline(node, command).starts_with("-WRONGTYPE"), "{command}");
    }
    for command in ["LMOVE list other UP LEFT", "LMPOP 2 list LEFT", "LMPOP 1 list LEFT COUNT 1 x"]
    {
        assert_eq!(inline(node, command), "-ERR syntax error", "{command}");
    }
    assert_eq!(inline(node, "LLEN list; SCARD set; EXISTS other"), ":2 :1 :0");
    assert_eq!(inline(node, "LMPOP 2 none list RIGHT COUNT 5"), "*2 $4 list *2 $1 b $1 a");
}

#[test]
fn moves_that_fill_the_memory_neither_lose_nor_repeat_an_element() {
    for (add, count) in [("RPUSH", "LLEN"), ("SADD", "SCARD")] {
        let node = &mut node();
        let element = |number: usize| format!("{number:01000}");
        (0..2000).for_each(|number| _ = inline(node, &format!("{add} all {}", element(number))));
        // Long keys make each move take more memory than it frees.
        let target = |number: usize| format!("{number:02900}");
        let mut has_moved = |number: &usize| {
            let command = match add {
                "RPUSH" => format!("RPOPLPUSH all {}", target(*number)),
                _ => format!("SMOVE all {} {}", target(*number), element(*number)),
            };
            node.talk(&encoded(&command), &[], &[1]);
            !replies(node).starts_with("-OOM")
        };
        let moved = (0..2000).take_while(&mut has_moved).count();
        assert!((500..2000).contains(&moved), "{moved}");
        let state = format!("{count} all; EXISTS {}; EXISTS {}", target(moved - 1), target(moved));
        assert_eq!(inline(node, &state), format!(":{} :1 :0", 2000 - moved));
    }
}
