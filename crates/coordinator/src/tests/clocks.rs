//! Tests of messages from other nodes whose versions are far in the future.

use super::*;
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::version::CLOCKS_DIFFER_MAX;
use ringlane_types::key::Databases;

/// Three nodes, any two of which decide.
fn three() -> Bench {
    Bench::with_replication(3, Replication::new(3, 2, 2).expect("valid"))
}

fn hear_of_flush(bench: &mut Bench, version: Version) {
    let mut body = Vec::new();
    let flushed = Flushed::of(Databases::ALL, version);
    NodeMessage::Flush { flushed }.write(&mut body);
    let from = Peer { node: bench.others[0], core: 0 };
    let message = Messages::new(&body).next().expect("one").expect("whole");
    bench.with(|coordinator, turn| coordinator.message(from, message, turn));
}

#[test]
fn a_flush_of_a_time_to_come_is_refused_until_it_is_near() {
    let mut bench = three();
    let key = bench.own_key();
    bench.ask(1, 0, &key, set(b"v"));
    let near = Version::at(NOW.after(CLOCKS_DIFFER_MAX));
    let century = Duration::from_secs(100 * 365 * 24 * 3600);
    let next = near.instant().after(Duration::from_millis(1));
    for absurd in [Version::at(next), Version::at(NOW.after(century)), Version(u64::MAX)] {
        hear_of_flush(&mut bench, absurd);
        assert!(bench.store.read(key.as_bytes().into(), NOW).is_some(), "{absurd:?}");
    }
    assert_eq!(bench.coordinator.counters().versions_refused, 3);
    hear_of_flush(&mut bench, near);
    assert!(bench.store.read(key.as_bytes().into(), NOW).is_none());
    bench.ask(2, 0, &key, set(b"v"));
    assert!(
        bench.store.read(key.as_bytes().into(), NOW).is_some(),
        "what is written later is newer"
    );
}

/// Whatever a node asks with a version beyond all clocks, this one's versions stay at its own time.
#[test]
fn no_request_of_another_node_sets_the_clock_ahead() {
    let mut bench = three();
    let stamp = bench.view.stamp();
    let (key, operation) = (Key::from(b"key"), OperationId(9));
    let absurd = Version(u64::MAX);
    let record = Record::live(absurd, b"v", Deadline::NEVER);
    for guard in [None, Some(Version::NONE)] {
        let said = bench.hear(&Message::Write { operation, stamp, guard, key, record });
        let Message::WriteReply { outcome, .. } = said.first() else { panic!("no reply") };
        assert_eq!(outcome, WriteOutcome::ClockAhead);
    }
    let read = Message::Read { operation, stamp, known: absurd, promise: absurd, key };
    let said = bench.hear(&read);
    let reply = said.first();
    assert!(
        matches!(reply, Message::ReadReply { outcome: ReadOutcome::NotReady, .. }),
        "nothing is promised: {reply:?}"
    );
    let said = bench.hear(&Message::Merge { ticket: 7, key, record });
    assert!(said.messages.is_empty(), "whoever keeps the record is not told that it is here");
    bench.after = absurd;
    assert_eq!(bench.forwarded(stamp, set(b"v")).0, ForwardOutcome::NotBegun);

    assert!(bench.store.is_empty());
    assert_eq!(bench.coordinator.counters().versions_refused, 5);
    assert_eq!(bench.coordinator.next_version(NOW).instant(), NOW);
}

/// A replica that returns a version far ahead of every clock does not count, and the other replicas
/// decide.
#[test]
fn an_answer_with_an_absurd_version_counts_for_nobody() {
    let absurd = Version(u64::MAX);
    let record = Record::live(absurd, b"lie", Deadline::NEVER);
    for outcome in
        [ReadOutcome::Older(absurd), ReadOutcome::Promised(absurd), ReadOutcome::Record(record)]
    {
        let mut bench = three();
        let key = bench.own_key();
        let asked = bench.ask(1, 0, &key, get());
        let Message::Read { operation, .. } = asked.first() else { panic!("no read") };
        let said = bench.hear(&Message::ReadReply { operation, outcome });
        assert!(said.replies.is_empty(), "{:?}", said.replies());
        let Message::Read { operation, .. } = said.first() else { panic!("the next is asked") };
        let nothing = Message::ReadReply { operation, outcome: ReadOutcome::Nothing };
        let other = bench.others[1];
        assert_eq!(bench.hear_from(other, &nothing).replies(), ["Miss"]);
    }
    for outcome in [WriteOutcome::Superseded(absurd), WriteOutcome::Conflict(absurd)] {
        let mut bench = three();
        let key = bench.own_key();
        let asked = bench.ask(1, 0, &key, set(b"v"));
        let Message::Write { operation, .. } = asked.first() else { panic!("no write") };
        let said = bench.hear(&Message::WriteReply { operation, outcome });
        assert!(said.messages.is_empty() && said.replies.is_empty(), "it is not repeated");
        let (other, outcome) = (bench.others[1], WriteOutcome::Applied);
        let said = bench.hear_from(other, &Message::WriteReply { operation, outcome });
        assert_eq!(said.replies(), ["Stored"]);
        assert_eq!(bench.coordinator.next_version(NOW).instant(), NOW);
    }
}
