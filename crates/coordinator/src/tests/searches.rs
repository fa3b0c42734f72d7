//! Tests of misses with a read quorum of one: the other replicas are asked before a miss is
//! returned.

use super::*;

/// Returns three nodes with three replicas per key and a read quorum of one, and a key that is not
/// stored on this node.
fn three() -> (Bench, String) {
    let bench = Bench::with_replication(3, Replication::new(3, 1, 1).expect("valid"));
    let key = bench.own_key();
    (bench, key)
}

/// The read of `key` that others are asked for.
fn search(bench: &mut Bench, key: &str, operation: Command<'_>) -> OperationId {
    let said = bench.ask(1, 0, key, operation);
    assert!(said.replies.is_empty(), "{:?}", said.replies());
    let asked = Messages::new(&said.messages).flatten().map(Message::read);
    let reads = asked.map(|message| match message {
        Ok(Message::Read { operation, .. }) => operation,
        other => panic!("{other:?}"),
    });
    let reads: Vec<OperationId> = reads.collect();
    assert_eq!(reads.len(), 2, "both others");
    reads[0]
}

#[test]
fn a_copy_that_another_replica_has_is_no_miss() {
    for command in [get(), Command::Delete(Delete::default())] {
        let (mut bench, key) = three();
        let operation = search(&mut bench, &key, command);
        let [first, second] = bench.others[..] else { panic!("two others") };
        let nothing = Message::ReadReply { operation, outcome: ReadOutcome::Nothing };
        assert!(bench.hear_from(first, &nothing).replies.is_empty(), "the other may have it");
        let outcome = ReadOutcome::Record(Record::live(Version(5), b"value", Deadline::NEVER));
        let said = bench.hear_from(second, &Message::ReadReply { operation, outcome });
        assert!(matches!(said.replies()[..], ["value" | "Deleted"]), "{:?}", said.replies());
    }
}

#[test]
fn a_key_that_nobody_has_is_a_miss_and_a_silent_replica_delays_it_a_little() {
    let (mut bench, key) = three();
    let operation = search(&mut bench, &key, get());
    let [first, second] = bench.others[..] else { panic!("two others") };
    let nothing = Message::ReadReply { operation, outcome: ReadOutcome::Nothing };
    bench.hear_from(first, &nothing);
    assert_eq!(bench.hear_from(second, &nothing).replies(), ["Miss"]);

    let operation = search(&mut bench, &key, get());
    bench.hear_from(first, &Message::ReadReply { operation, outcome: ReadOutcome::Nothing });
    let mut waited = Duration::ZERO;
    let said = loop {
        waited += CHECK_EVERY;
        bench.now = NOW.after(waited);
        let said = bench.with(|coordinator, turn| coordinator.tick(turn));
        if !said.replies.is_empty() {
            break said;
        }
    };
    assert_eq!(said.replies(), ["Miss"]);
    assert!(waited > CHECK_EVERY && waited < SILENT_AFTER, "after {waited:?}");
}

#[test]
fn a_write_that_needs_no_former_value_asks_nobody_first() {
    let (mut bench, key) = three();
    let said = bench.ask(1, 0, &key, set(b"value"));
    assert_eq!(said.replies(), ["Stored"]);
    assert!(matches!(said.first(), Message::Write { .. }), "{:?}", said.first());
}
