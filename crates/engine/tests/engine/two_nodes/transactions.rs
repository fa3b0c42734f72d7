//! Tests that transactions in a cluster reply as on a standalone node, wherever their keys are.

use super::*;
use ringlane_types::Budget;
use ringlane_types::transaction::STEPS_MAX;

/// One copy, which is on either node; two that both take every write; two of which one is enough.
const REPLICATIONS: [(u8, u8, u8); 3] = [(1, 1, 1), (2, 2, 1), (2, 1, 1)];

impl Pair {
    /// Returns the replies to commands whose arguments are separated by spaces.
    fn ask(&mut self, commands: &[String]) -> String {
        self.pending = encoded(commands);
        for _ in 0..100_000 {
            self.out.unread = 0;
            self.feed();
            let Node { engine, wire } = &mut self.nodes[0];
            wire.transactions.drain(..).for_each(|it| engine.accept(Box::new(it)));
            engine.replicate_transactions(NOW, &mut Budget::new(1000), wire, |_, transaction| {
                self.session.end_transaction(transaction);
            });
            for at in 0..2 {
                let Node { engine, wire } = &mut self.nodes[at];
                if engine.coordinator().is_some_and(Coordinator::has_slices) {
                    engine.coordinate(NOW, wire, |coordinator, turn| coordinator.tick(turn));
                }
                self.post(at);
            }
            self.deliver();
            if self.is_done() && !self.session.has_transaction() {
                return String::from_utf8_lossy(&std::mem::take(&mut self.out.bytes)).into();
            }
        }
        panic!("it is not answered");
    }

    fn say(&mut self, commands: &str) -> String {
        self.ask(&commands.split("; ").map(String::from).collect::<Vec<_>>())
    }
}

fn encoded(commands: &[String]) -> Vec<u8> {
    let one = |line: &String| command(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    commands.iter().flat_map(one).collect()
}

fn pair((replicas, writes, reads): (u8, u8, u8)) -> Pair {
    Pair::new(Replication::new(replicas, writes, reads).expect("valid"))
}

/// A command on keys that begin with `prefix`, by what was drawn for it.
fn step(prefix: &str, (kind, key, bytes): (u8, u8, usize)) -> String {
    let (key, other) = (format!("{prefix}{key}"), format!("{prefix}{}", bytes % 4));
    match kind {
        0 => format!("SET {key} {}", "v".repeat(bytes)),
        1 => format!("SET {key} {bytes} NX"),
        2 => format!("GET {key}"),
        3 => format!("INCR {key}"),
        4 => format!("DEL {key} {other}"),
        5 => format!("APPEND {key} {bytes}"),
        6 => format!("GETDEL {key}"),
        7 => format!("MGET {key} {other} {key}"),
        8 => format!("EXPIRE {key} 100"),
        9 => format!("TTL {key}"),
        10 => format!("SETRANGE {key} {bytes} x"),
        11 => format!("SET {key} new GET"),
        12 => format!("RENAME {key} {other}"),
        13 => format!("COPY {key} {other}"),
        14 => format!("BITOP XOR {key} {other} {key}"),
        15 => format!("MSETNX {key} 1 {other} 2"),
        16 => format!("MOVE {key} 1"),
        17 => format!("RENAMENX {key} {other}"),
        18 => format!("LCS {key} {other} LEN"),
        19 => format!("BITOP NOT {key} {other}"),
        _ => format!("WATCH {key}"),
    }
}

/// The kinds of steps that may stand between MULTI and EXEC.
const COLLECTABLE: u8 = 20;
/// Those of them that depend on no other key than their own.
const INDEPENDENT: u8 = 12;

fn transaction(steps: impl Iterator<Item = String>) -> Vec<String> {
    [vec!["MULTI".into()], steps.collect(), vec!["EXEC".into()]].concat()
}

fn assert_as_alone(pair: &mut Pair, commands: &[String]) {
    let (reported, expected) = (pair.ask(commands), alone(&encoded(commands)));
    assert_eq!(reported, String::from_utf8_lossy(&expected));
}

fn drawn(kinds: u8) -> impl Strategy<Value = Vec<(u8, u8, usize)>> {
    let bytes = prop_oneof![4 => 1..9usize, 1 => 9..VALUE_BYTES_MAX];
    prop::collection::vec((0..kinds, 0..4u8, bytes), 0..8)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(48, 256)))]

    #[test]
    fn commands_on_one_tag_answer_as_on_a_standalone_node(
        replication in prop::sample::select(&REPLICATIONS[..]),
        tag in 0..16,
        rounds in prop::collection::vec((drawn(COLLECTABLE + 1), drawn(COLLECTABLE)), 1..5),
    ) {
        let step = |drawn: &_| step(&format!("{{{tag}}}"), *drawn);
        let round = |(before, within): &(Vec<_>, Vec<_>)| {
            [before.iter().map(step).collect(), transaction(within.iter().map(step))].concat()
        };
        let commands: Vec<String> = rounds.iter().flat_map(round).collect();
        assert_as_alone(&mut pair(replication), &commands);
    }

    #[test]
    fn so_do_commands_on_any_keys_if_transactions_are_split(
        replication in prop::sample::select(&REPLICATIONS[..]),
        rounds in prop::collection::vec(drawn(INDEPENDENT), 1..6),
    ) {
        let round = |within: &Vec<_>| transaction(within.iter().map(|drawn| step("key", *drawn)));
        let mut pair = pair(replication);
        pair.nodes[0].engine.split_transactions(true);
        assert_as_alone(&mut pair, &rounds.iter().flat_map(round).collect::<Vec<_>>());
    }
}

#[test]
fn a_key_that_is_renamed_to_itself_spoils_no_watch() {
    let commands = "SET a 1; WATCH a; RENAME a a; RENAMENX a a; MULTI; GET a; EXEC";
    let commands: Vec<_> = commands.split("; ").map(String::from).collect();
    REPLICATIONS.into_iter().for_each(|copies| assert_as_alone(&mut pair(copies), &commands));
}

#[test]
fn keys_of_several_tags_are_refused_where_they_would_have_to_change_as_one() {
    for splits in [false, true] {
        let mut pair = pair((2, 2, 1));
        pair.nodes[0].engine.split_transactions(splits);
        let within = "MULTI; SET a 1; RENAME a b; EXEC";
        for commands in ["WATCH a; MULTI; SET b 1; EXEC", "MSETNX a 1 b 1", "RENAME a b", within] {
            assert!(pair.say(commands).contains("-CROSSSLOT "), "{commands}");
        }
        assert!(pair.say("WATCH a b").starts_with("-CROSSSLOT "));
        assert!(pair.say("MULTI; SET a 1; EXEC").ends_with("*-1\r\n"), "nothing was watched");
        assert_eq!(pair.say("EXISTS a b"), ":0\r\n");
        assert_eq!(pair.say("MULTI; SET a 1; SET b 1; EXEC").contains("-CROSSSLOT "), !splits);
    }
}

#[test]
fn a_command_on_keys_of_one_tag_is_part_of_a_transaction_that_is_split() {
    let mut pair = pair((2, 2, 1));
    pair.nodes[0].engine.split_transactions(true);
    let steps =
        ["SET {a}1 x", "SET {b}1 y", "RENAME {a}1 {a}2", "COPY {b}2 {b}1", "MGET {a}2 {b}1"];
    assert_as_alone(&mut pair, &transaction(steps.map(String::from).into_iter()));
}

#[test]
fn no_transaction_of_a_cluster_flushes() {
    let mut pair = pair((2, 2, 1));
    for command in ["FLUSHALL", "SWAPDB 0 1", "DBSIZE; DEL a a"] {
        let reported = pair.say(&format!("MULTI; SET a 1; {command}; EXEC; EXISTS a"));
        assert!(reported.ends_with("nothing was performed\r\n:0\r\n"), "{reported}");
    }
}

#[test]
fn a_tag_that_is_refused_fails_its_commands_only() {
    let mut pair = pair((2, 2, 1));
    pair.nodes[0].engine.split_transactions(true);
    let many = std::iter::repeat_n("MSET {a}1 1 {a}2 2".to_owned(), STEPS_MAX / 2 + 1);
    let reported = pair.ask(&transaction(many.chain(["DEL {a}1 b".into(), "SET c 1".into()])));
    assert!(
        reported.matches("-ERR ").count() == STEPS_MAX / 2 + 2 && reported.ends_with("\r\n+OK\r\n"),
        "{reported}"
    );
    assert_eq!(pair.say("EXISTS {a}2 c"), ":1\r\n");
}

#[test]
fn many_small_steps_on_one_long_value_are_executed() {
    let steps =
        (0..100).flat_map(|bit| [format!("SETBIT bits {bit} 1"), "GETRANGE bits 0 1".into()]);
    let commands = [vec!["SETBIT bits 400000 1".into()], transaction(steps)].concat();
    assert_as_alone(&mut pair((2, 2, 1)), &commands);
}

#[test]
fn a_program_reads_more_than_a_message_holds() {
    let sources = " {a}0".repeat(200);
    let steps = ["SETRANGE {a}0 50000 x".into(), format!("BITOP OR {{a}}1{sources}")];
    let commands = [transaction(steps.into_iter()), vec!["STRLEN {a}1".into()]].concat();
    assert_as_alone(&mut pair((2, 2, 1)), &commands);
}

#[test]
fn a_renamed_key_does_not_get_the_default_ttl() {
    for tag in 0..4 {
        let mut pair = pair((1, 1, 1));
        assert_eq!(pair.say(&format!("SET {{{tag}}}a 1")), "+OK\r\n");
        let ttl = Some(std::time::Duration::from_secs(100));
        pair.nodes.iter_mut().for_each(|node| node.engine.set_default_ttl(ttl));
        let commands = "RENAME #a #b; TTL #b; BITOP NOT #c #b; TTL #c";
        let replies = pair.say(&commands.replace('#', &format!("{{{tag}}}")));
        assert_eq!(replies, "+OK\r\n:-1\r\n:1\r\n:100\r\n");
    }
}

#[test]
fn a_program_that_an_older_member_lacks_is_refused() {
    let replication = Replication::new(2, 2, 1).expect("valid");
    let mut pair = Pair::at_link_version(17, replication, PIPELINE_BYTES);
    assert_eq!(pair.say("SET {a}0 old"), "+OK\r\n");
    assert!(pair.say("RENAME {a}0 {a}1").starts_with("-TRYAGAIN "));
    assert!(pair.say("MULTI; DEL {a}0; COPY {a}0 {a}1; EXEC").contains("TRYAGAIN "));
    assert_eq!(pair.say("MGET {a}0 {a}1"), "*2\r\n$3\r\nold\r\n$-1\r\n");
}

#[test]
fn too_many_keys_of_one_tag_are_refused_or_read_one_by_one() {
    for (replication, tag) in
        REPLICATIONS.into_iter().flat_map(|it| (0..4).map(move |tag| (it, tag)))
    {
        let mut pair = pair(replication);
        let mut say = |commands: &str| pair.say(&commands.replace('#', &format!("{{{tag}}}")));
        let sources: String = (0..=STEPS_MAX).map(|key| format!(" #{key}")).collect();
        assert_eq!(say("SADD #0 x"), ":1\r\n");
        assert_eq!(say(&format!("SUNION{sources}")), "*1\r\n$1\r\nx\r\n");
        for refused in [
            format!("SUNIONSTORE #new{sources}"),
            format!("MULTI; DEL #0; SUNION{sources}; EXEC"),
            format!("MULTI; {}EXEC", "RENAME #0 #new; ".repeat(STEPS_MAX / 2 + 1)),
        ] {
            assert!(say(&refused).contains("at most 16384 keys"), "{refused:.40}");
            assert_eq!(say("EXISTS #0; EXISTS #new"), ":1\r\n:0\r\n");
        }
    }
}

#[test]
fn what_no_message_takes_is_refused_and_leaves_nothing() {
    for (replication, tag) in
        REPLICATIONS.into_iter().flat_map(|it| (0..4).map(move |tag| (it, tag)))
    {
        let mut pair = pair(replication);
        assert_eq!(pair.say(&format!("SET {{{tag}}}0 old")), "+OK\r\n");
        let many = (0..=STEPS_MAX).map(|key| format!("SET {{{tag}}}{key} 1"));
        let long = (0..30).map(|key| format!("SETRANGE {{{tag}}}{key} 50000 x"));
        let refused = [transaction(many), transaction(long)];
        // Where keys have one copy, no replica is sent what the last one changes.
        for commands in refused.into_iter().take(if replication.0 == 1 { 1 } else { 2 }) {
            assert!(pair.ask(&commands).ends_with("nothing was performed\r\n"));
            assert_eq!(
                pair.say(&format!("MGET {{{tag}}}0 {{{tag}}}1")),
                "*2\r\n$3\r\nold\r\n$-1\r\n"
            );
        }
    }
}
