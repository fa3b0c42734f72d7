//! Tests of concurrent read-modify-write commands from several clients and nodes.

use super::*;
use ringlane_cluster_types::record::Live;
use ringlane_types::request::{Marks, Value};

/// Three nodes, any two of which decide, that hold the counter `key` at 24.
fn counter() -> (Bench, String) {
    let mut bench = Bench::with_replication(3, Replication::new(3, 2, 2).expect("valid"));
    let key = bench.own_key();
    let written = bench.ask(1, 0, &key, set(b"24"));
    let Message::Write { operation, .. } = written.first() else { panic!("no write") };
    for other in bench.others.clone() {
        let outcome = WriteOutcome::Applied;
        bench.hear_from(other, &Message::WriteReply { operation, outcome });
    }
    (bench, key)
}

/// Begins a step of the counter, up to its write.
fn step(bench: &mut Bench, key: &str) -> (OperationId, Version) {
    step_of(bench, 1, key)
}

/// The same, for a client of its own connection.
fn step_of(bench: &mut Bench, connection: u32, key: &str) -> (OperationId, Version) {
    let asked = bench.ask(connection, 1, key, Command::Arithmetic(Arithmetic::by(1, false)));
    let Message::Read { operation, promise, .. } = asked.first() else { panic!("no read") };
    let same = Message::ReadReply { operation, outcome: ReadOutcome::Same };
    let written = bench.hear(&same);
    let Message::Write { operation, record, .. } = written.first() else { panic!("no write") };
    assert_eq!(record.version, promise);
    (operation, record.version)
}

/// All others refuse a write. What came of the last refusal.
fn refuse(bench: &mut Bench, operation: OperationId, outcome: WriteOutcome) -> Said {
    let others = bench.others.clone();
    let refuse = |other| bench.hear_from(other, &Message::WriteReply { operation, outcome });
    others.into_iter().map(refuse).last().expect("others")
}

fn held(bench: &mut Bench, key: &str) -> Vec<u8> {
    match bench.store.read(key.as_bytes().into(), NOW).expect("the counter").content {
        Content::Live(live) => live.value.to_vec(),
        Content::Deleted => Vec::new(),
    }
}

#[test]
fn a_step_that_meets_another_from_the_same_value_is_taken_back() {
    for outcome in [WriteOutcome::Superseded, WriteOutcome::Conflict] {
        let (mut bench, key) = counter();
        let (operation, ours) = step(&mut bench, &key);
        assert_eq!(held(&mut bench, &key), b"25");
        let said = refuse(&mut bench, operation, outcome(Version(ours.0 + 1)));
        assert!(said.replies.is_empty(), "{:?}", said.replies());
        assert_eq!(held(&mut bench, &key), b"24");
        assert_eq!(bench.coordinator.operations(), 1, "it is to be begun again");
    }
}

#[test]
fn a_late_reply_to_an_earlier_read_is_no_promise() {
    let (mut bench, key) = counter();
    let asked = bench.ask(1, 1, &key, Command::Arithmetic(Arithmetic::by(1, false)));
    let Message::Read { operation: first, promise, .. } = asked.first() else { panic!("no read") };
    let reply = |operation, outcome| Message::ReadReply { operation, outcome };
    let asked = bench.hear(&reply(first, ReadOutcome::Promised(Version(promise.0 + 1))));
    let Message::Read { operation: second, .. } = asked.first() else { panic!("not read again") };
    assert!(bench.hear(&reply(first, ReadOutcome::Same)).messages.is_empty());
    assert!(matches!(bench.hear(&reply(second, ReadOutcome::Same)).first(), Message::Write { .. }));
}

#[test]
fn a_meta_get_is_a_read_until_there_is_a_lease_to_win() {
    let (mut bench, key) = counter();
    let meta_get = Command::Get(Get { lease: true, ..Get::default() });
    let asked = bench.ask(1, 1, &key, meta_get);
    let Message::Read { operation, promise: Version::NONE, .. } = asked.first() else {
        panic!("{:?}", asked.first())
    };
    let same = |operation| Message::ReadReply { operation, outcome: ReadOutcome::Same };
    let said = bench.hear_from_the_asked(&same(operation));
    assert!(said.messages.is_empty() && said.replies() == ["24"]);

    let version = bench.coordinator.next_version(NOW);
    let stale = Live {
        form: ringlane_cluster_types::record::Form::STRING,
        deadline: Deadline::NEVER,
        flags: 0,
        marks: Marks::STALE_BIT,
        value: Value::Whole(b"old"),
        token: None,
    };
    _ = bench.store.merge(
        key.as_bytes().into(),
        &Record { version, content: Content::Live(stale) },
        NOW,
    );
    let asked = bench.ask(1, 2, &key, meta_get);
    let Message::Read { operation, promise: Version::NONE, .. } = asked.first() else {
        panic!("{:?}", asked.first())
    };
    let asked = bench.hear_from_the_asked(&same(operation));
    let Message::Read { operation, promise, .. } = asked.first() else { panic!("not computed") };
    assert!(promise > version && asked.replies.is_empty(), "it writes that the lease is taken");
    let written = bench.hear_from_the_asked(&same(operation));
    let Message::Write { record, .. } = written.first() else { panic!("no write") };
    let Content::Live(live) = record.content else { panic!("it is still there") };
    assert_eq!(live.marks, Marks::STALE_BIT | Marks::WON_BIT);
}

#[test]
fn a_step_that_the_only_other_living_replica_refuses_is_taken_back() {
    let (mut bench, key) = counter();
    let dead = bench.others[1];
    bench.with(|coordinator, turn| coordinator.liveness(dead, Boot(1), false, turn));
    let asked = bench.ask(1, 1, &key, Command::Arithmetic(Arithmetic::by(1, false)));
    let Message::Read { operation, promise, .. } = asked.first() else { panic!("no read") };
    let written = bench.hear(&Message::ReadReply { operation, outcome: ReadOutcome::Same });
    let Message::Write { operation, .. } = written.first() else { panic!("no write") };
    let said =
        bench.hear(&Message::WriteReply { operation, outcome: WriteOutcome::Conflict(promise) });
    assert!(said.replies.is_empty(), "it is computed again");
    assert_eq!(bench.coordinator.hints().1, 0, "nobody is to get it");
}

#[test]
fn a_read_that_was_repeated_does_not_keep_a_step_from_being_taken_back() {
    let (mut bench, key) = counter();
    let asked = bench.ask(1, 1, &key, Command::Arithmetic(Arithmetic::by(1, false)));
    let Message::Read { operation, .. } = asked.first() else { panic!("no read") };
    bench.now = NOW.after(SILENT_AFTER);
    let said = bench.with(|coordinator, turn| coordinator.tick(turn));
    assert!(matches!(said.first(), Message::Read { .. }), "asked again");
    let said = bench.hear(&Message::ReadReply { operation, outcome: ReadOutcome::Same });
    let Message::Write { operation, record, .. } = said.first() else { panic!("no write") };
    let newer = Version(record.version.0 + 1);
    let said = refuse(&mut bench, operation, WriteOutcome::Conflict(newer));
    assert!(said.replies.is_empty(), "{:?}", said.replies());
    assert_eq!(held(&mut bench, &key), b"24");
}

#[test]
fn a_step_that_others_may_have_from_the_one_before_it_is_not_taken_back() {
    for hinted in [true, false] {
        let (mut bench, key) = counter();
        let (first, _) = step_of(&mut bench, 1, &key);
        let (second, ours) = step_of(&mut bench, 2, &key);
        assert_eq!(held(&mut bench, &key), b"26");
        let conflict = WriteOutcome::Conflict(Version(ours.0 + 1));
        let other = bench.others[0];
        if hinted {
            // No replica takes the first. Each gets a hint with the current record: the second.
            let said = refuse(&mut bench, first, conflict);
            assert_eq!(said.replies(), ["Uncertain"]);
        } else {
            // The first is sent once more, as what was computed from it.
            let outcome = WriteOutcome::NotReady;
            bench.hear_from(other, &Message::WriteReply { operation: first, outcome });
            bench.now = bench.now.after(CHECK_EVERY);
            let said = bench.with(|coordinator, turn| coordinator.tick(turn));
            let Message::Write { guard: None, record, .. } = said.first() else { panic!("none") };
            assert_eq!(record.version, ours);
        }
        let said = refuse(&mut bench, second, conflict);
        assert_eq!(said.replies(), ["Uncertain"]);
        assert_eq!(held(&mut bench, &key), b"26");
    }
}

#[test]
fn a_read_that_knew_of_a_write_taken_back_asks_again() {
    let (mut bench, key) = counter();
    let (operation, ours) = step(&mut bench, &key);
    let asked = bench.ask(2, 0, &key, get());
    let Message::Read { operation: read, known, .. } = asked.first() else { panic!("no read") };
    assert_eq!(known, ours);
    refuse(&mut bench, operation, WriteOutcome::Conflict(Version(ours.0 - 1)));
    let outcome = ReadOutcome::Older(Version(ours.0 - 1));
    let said = bench.hear(&Message::ReadReply { operation: read, outcome });
    assert!(said.replies.is_empty(), "what is held here is older than that");
    let Message::Read { known, promise, .. } = said.first() else { panic!("no second read") };
    assert!(known < ours && promise == Version::NONE);
}

#[test]
fn a_step_that_others_passed_over_while_it_was_read_for_begins_again() {
    let (mut bench, key) = counter();
    let asked = bench.ask(1, 1, &key, Command::Arithmetic(Arithmetic::by(1, false)));
    let Message::Read { operation, promise, .. } = asked.first() else { panic!("no read") };
    // Another node of a later slot wants to write too, and its version is newer.
    let theirs = Version(promise.0 + (1 << 20) + 7);
    let said = bench.hear(&Message::Read {
        operation: OperationId(1),
        stamp: bench.view.stamp(),
        known: Version::NONE,
        promise: theirs,
        key: key.as_bytes().into(),
    });
    assert!(matches!(said.first(), Message::ReadReply { outcome: ReadOutcome::Record(_), .. }));
    let said = bench.hear(&Message::ReadReply { operation, outcome: ReadOutcome::Same });
    let Message::Read { promise: again, .. } = said.first() else { panic!("no second read") };
    assert!(again > theirs);
}

#[test]
fn what_is_older_than_a_promise_to_another_is_refused() {
    let (mut bench, key) = counter();
    let (stamp, operation) = (bench.view.stamp(), OperationId(1));
    let key = Key::from(key.as_bytes());
    let later = |millis: u64| Version(Version::at(NOW).0 + (millis << 20));
    let (promise, older) = (Version(later(9).0 + 7), Version(later(8).0 + 8));
    bench.hear(&Message::Read { operation, stamp, known: Version::NONE, promise, key });
    let record = Record::deleted(older);
    let mut outcome = |guard| {
        let said = bench.hear(&Message::Write { operation, stamp, guard, key, record });
        let Message::WriteReply { outcome, .. } = said.first() else { panic!("no answer") };
        outcome
    };
    assert_eq!(outcome(None), WriteOutcome::Superseded(promise));
    assert_eq!(outcome(Some(later(0))), WriteOutcome::Conflict(promise));
    let promise = Version(later(7).0 + 9);
    let said = bench.hear(&Message::Read { operation, stamp, known: Version::NONE, promise, key });
    let Message::ReadReply { outcome, .. } = said.first() else { panic!("no answer") };
    assert!(matches!(outcome, ReadOutcome::Promised(version) if version > promise));
}

#[test]
fn a_step_that_a_later_one_was_computed_from_counts_where_that_is_held() {
    let mut bench = Bench::with_replication(3, Replication::new(3, 2, 2).expect("valid"));
    let key = bench.own_key();
    let others = bench.others.clone();
    let create = Some((1, Deadline::NEVER));
    let step = Arithmetic { create, ..Arithmetic::by(1, false) };
    let mut steps = Vec::new();
    for connection in [1, 2] {
        let asked = bench.ask(connection, 0, &key, Command::Arithmetic(step));
        let Message::Read { operation, .. } = asked.first() else { panic!("no read") };
        let outcome = if connection == 1 { ReadOutcome::Nothing } else { ReadOutcome::Same };
        let said = bench.hear_from(others[0], &Message::ReadReply { operation, outcome });
        let Message::Write { operation, record, .. } = said.first() else { panic!("no write") };
        steps.push((operation, record.version));
    }
    let (first, (_, newest)) = (steps[0].0, steps[1]);
    let outcome = WriteOutcome::Superseded(newest);
    let said = bench.hear_from(others[1], &Message::WriteReply { operation: first, outcome });
    assert_eq!(said.replies(), ["Number(Number"], "the second step knows of the first");
}
