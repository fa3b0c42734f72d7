//! Tests that a plain set takes effect at most once in a strict cluster.

use super::*;

/// Three nodes at 3-2-2, of which the third is dead, and a key that this node coordinates.
fn two_of_three() -> (Bench, String) {
    let mut bench = Bench::with_replication(3, Replication::new(3, 2, 2).expect("valid"));
    let dead = bench.others[1];
    bench.with(|coordinator, turn| coordinator.liveness(dead, Boot(1), false, turn));
    let key = bench.own_key();
    (bench, key)
}

/// The operation and version of the write that was sent.
fn sent(said: &Said) -> (OperationId, Version) {
    let Message::Write { operation, record, .. } = said.first() else { panic!("no write") };
    (operation, record.version)
}

/// A version of another node that is newer than `version`.
fn after(version: Version) -> Version {
    Version(version.0 + (1 << 20) + 7)
}

fn reply(bench: &mut Bench, operation: OperationId, outcome: WriteOutcome) -> Said {
    bench.hear(&Message::WriteReply { operation, outcome })
}

/// Another node reads `key`, to compute a write of the version `promise` from it.
fn read_elsewhere(bench: &mut Bench, key: &str, promise: Version) {
    let (operation, stamp, key) = (OperationId(1), bench.view.stamp(), key.as_bytes().into());
    let said = bench.hear(&Message::Read { operation, stamp, known: Version::NONE, promise, key });
    assert!(matches!(said.first(), Message::ReadReply { outcome: ReadOutcome::Record(_), .. }));
}

fn held(bench: &mut Bench, key: &str) -> Version {
    bench.store.read(key.as_bytes().into(), NOW).map_or(Version::NONE, |record| record.version)
}

/// Another node forwards a set of `key` that must have `version`.
fn forward_fixed(bench: &mut Bench, key: &str, version: Version) -> Said {
    let key = key.as_bytes();
    let request = Request { key, hash: KeyHash::default(), operation: set(b"token") };
    let mut bytes = vec![0; codec::encoded_request_bytes(&request)];
    codec::encode_request(&request, &mut bytes);
    bench.hear(&Message::Forward(Forward {
        operation: OperationId(9),
        route: ringlane_cluster::message::Route::Coordinator { stamp: bench.view.stamp() },
        consistency: Consistency::Configured,
        point: RingHash::Md5.point_of(key),
        after: version,
        request: &bytes,
        is_fixed: true,
    }))
}

fn forward_reply(said: &Said) -> (ForwardOutcome, Version) {
    let Message::ForwardReply { outcome, version, .. } = said.first() else { panic!("no reply") };
    (outcome, version)
}

#[test]
fn a_refused_set_that_another_node_has_read_is_not_repeated() {
    let (mut bench, key) = two_of_three();
    let (operation, version) = sent(&bench.ask(1, 0, &key, set(b"token")));
    read_elsewhere(&mut bench, &key, after(version));
    let said = reply(&mut bench, operation, WriteOutcome::Superseded(after(version)));
    assert_eq!(said.replies(), ["Uncertain"]);
    assert_eq!(held(&mut bench, &key), version);
    assert_eq!(bench.coordinator.counters().write_retries, 0);
    assert!(bench.coordinator.replica.attempts().is_empty());
}

#[test]
fn a_refused_set_that_a_client_has_read_is_not_repeated() {
    let (mut bench, key) = two_of_three();
    let Message::Read { operation: read, .. } = bench.ask(2, 0, &key, get()).first() else {
        panic!("no read")
    };
    let (operation, version) = sent(&bench.ask(1, 0, &key, set(b"token")));
    let said = bench.hear(&Message::ReadReply { operation: read, outcome: ReadOutcome::Nothing });
    let said = bench.hear(&write_back::reply_to(&said, ReadOutcome::Same));
    assert_eq!(said.replies(), ["token"]);
    let said = reply(&mut bench, operation, WriteOutcome::Superseded(after(version)));
    assert_eq!(said.replies(), ["Uncertain"]);
    assert_eq!(held(&mut bench, &key), version);
}

#[test]
fn a_refused_set_that_a_third_replica_has_stored_is_not_repeated() {
    let mut bench = Bench::new(3);
    let (key, third) = (bench.own_key(), bench.others[1]);
    let (operation, version) = sent(&bench.ask(1, 0, &key, set(b"token")));
    let said = reply(&mut bench, operation, WriteOutcome::Superseded(after(version)));
    assert!(said.messages.is_empty() && said.replies.is_empty(), "the third has not replied");
    let outcome = WriteOutcome::Applied;
    let said = bench.hear_from(third, &Message::WriteReply { operation, outcome });
    assert_eq!(said.replies(), ["Uncertain"]);
    assert_eq!(held(&mut bench, &key), version);
}

#[test]
fn a_refused_set_that_is_unread_gets_a_newer_version() {
    let (mut bench, key) = two_of_three();
    let (operation, version) = sent(&bench.ask(1, 0, &key, set(b"token")));
    assert_eq!(bench.coordinator.hints().1, 0, "a hint could deliver the first version");
    let (operation, newer) =
        sent(&reply(&mut bench, operation, WriteOutcome::Superseded(after(version))));
    assert!(newer > after(version));
    assert_eq!(reply(&mut bench, operation, WriteOutcome::Applied).replies(), ["Stored"]);
    assert_eq!(bench.coordinator.counters().write_retries, 1);
    assert!(bench.coordinator.hints().1 > 0, "the dead replica gets the second");
    assert!(bench.coordinator.replica.attempts().is_empty());
}

#[test]
fn a_set_that_a_later_write_has_overtaken_is_acknowledged_with_it() {
    for later in [set(b"2"), Command::Arithmetic(Arithmetic::by(1, false))] {
        let (mut bench, key) = two_of_three();
        let (first, _) = sent(&bench.ask(1, 0, &key, set(b"1")));
        let mut said = bench.ask(2, 0, &key, later);
        if let Message::Read { operation, .. } = said.first() {
            said = bench.hear(&Message::ReadReply { operation, outcome: ReadOutcome::Nothing });
        }
        let newest = held(&mut bench, &key);
        let second = Messages::new(&said.messages).find_map(|it| match Message::read(it.ok()?) {
            Ok(Message::Write { operation, .. }) => Some(operation),
            _ => None,
        });
        let said = reply(&mut bench, first, WriteOutcome::Superseded(newest));
        assert!(said.messages.is_empty() && said.replies.is_empty(), "the later write decides");
        assert_eq!(
            reply(&mut bench, second.expect("sent"), WriteOutcome::Applied).replies.len(),
            1
        );
        bench.now = NOW.after(CHECK_EVERY);
        assert_eq!(bench.with(|coordinator, turn| coordinator.tick(turn)).replies(), ["Stored"]);
        assert_eq!(held(&mut bench, &key), newest);
        assert_eq!(bench.coordinator.counters().write_retries, 0);
    }
}

#[test]
fn a_set_does_not_wait_for_a_later_write_that_has_failed() {
    let (mut bench, key) = two_of_three();
    let (first, _) = sent(&bench.ask(1, 0, &key, set(b"1")));
    let (second, version) = sent(&bench.ask(2, 0, &key, set(b"2")));
    read_elsewhere(&mut bench, &key, after(version));
    let refusal = WriteOutcome::Superseded(after(version));
    assert!(reply(&mut bench, first, refusal).replies.is_empty());
    assert_eq!(reply(&mut bench, second, refusal).replies(), ["Uncertain"]);
    bench.now = NOW.after(CHECK_EVERY);
    assert_eq!(bench.with(|coordinator, turn| coordinator.tick(turn)).replies(), ["Uncertain"]);
}

#[test]
fn a_forwarded_set_is_sent_back_only_after_it_has_been_undone() {
    for is_read in [false, true] {
        let (mut bench, key) = two_of_three();
        let (operation, old) = sent(&bench.ask(1, 0, &key, set(b"old")));
        reply(&mut bench, operation, WriteOutcome::Applied);
        let (operation, version) = sent(&forward_fixed(&mut bench, &key, after(old)));
        if is_read {
            read_elsewhere(&mut bench, &key, after(version));
        }
        let said = reply(&mut bench, operation, WriteOutcome::Superseded(after(version)));
        let expected = match is_read {
            true => ((ForwardOutcome::Unknown, version), version),
            false => ((ForwardOutcome::Outdated, Version::NONE), old),
        };
        assert_eq!((forward_reply(&said), held(&mut bench, &key)), expected);
    }
}

#[test]
fn a_set_that_a_second_coordinator_has_counted_here_is_not_undone() {
    let (mut bench, key) = two_of_three();
    let written = forward_fixed(&mut bench, &key, after(Version::at(NOW)));
    let (operation, version) = sent(&written);
    let said = bench.hear(&written.first());
    assert!(matches!(said.first(), Message::WriteReply { outcome: WriteOutcome::Applied, .. }));
    let said = reply(&mut bench, operation, WriteOutcome::Superseded(after(version)));
    assert_eq!(forward_reply(&said).0, ForwardOutcome::Unknown);
    assert_eq!(held(&mut bench, &key), version);
}

#[test]
fn a_set_that_a_second_coordinator_has_delivered_first_is_not_undone() {
    let (mut bench, key) = two_of_three();
    let (operation, stamp) = (OperationId(1), bench.view.stamp());
    let version = after(Version::at(NOW));
    let record = Record::live(version, b"token", Deadline::NEVER);
    bench.hear(&Message::Write {
        operation,
        stamp,
        guard: None,
        key: key.as_bytes().into(),
        record,
    });
    let (operation, _) = sent(&forward_fixed(&mut bench, &key, version));
    let said = reply(&mut bench, operation, WriteOutcome::Superseded(after(version)));
    assert_eq!(forward_reply(&said).0, ForwardOutcome::Unknown);
}

#[test]
fn a_set_that_a_new_view_interrupts_keeps_its_version() {
    let mut bench = Bench::with_replication(3, Replication::new(3, 2, 2).expect("valid"));
    let key = bench.own_key();
    let (_, version) = sent(&bench.ask(1, 0, &key, set(b"token")));
    let change = RosterChange::Replace { key: bench.me, boot: Boot(1) };
    let roster = Arc::new(bench.view.roster().with([&change]).expect("others are left"));
    let view = Arc::new(View::new(roster, bench.view.ring().parameters()).expect("a ring"));
    let said = bench.with(|coordinator, turn| coordinator.view_changed(view, turn));
    let Message::Forward(forward) = said.first() else { panic!("{:?}", said.first()) };
    assert_eq!((forward.after, forward.is_fixed), (version, true));

    // The new coordinator has a newer record, which may have been computed from the write.
    let (operation, outcome) = (forward.operation, ForwardOutcome::Outdated);
    let refusal =
        Message::ForwardReply { operation, outcome, version: Version::NONE, response: b"" };
    assert_eq!(bench.hear_from_the_asked(&refusal).replies(), ["Uncertain"]);
}

#[test]
fn a_set_that_its_coordinator_has_applied_and_sent_back_gets_no_other_version() {
    let (mut bench, _) = two_of_three();
    let key = bench.key_of(bench.others[0]);
    let Message::Forward(Forward { operation, after: version, .. }) =
        bench.ask(1, 0, &key, set(b"token")).first()
    else {
        panic!("not forwarded")
    };
    // A coordinator of release 0.2.0 replies so when the other replicas refuse the write.
    let outcome = ForwardOutcome::Outdated;
    let said = bench.hear(&Message::ForwardReply { operation, outcome, version, response: b"" });
    assert_eq!(said.replies(), ["Uncertain"]);
}

#[test]
fn only_a_strict_cluster_sends_sets_to_the_first_replica() {
    for (quorum, is_forwarded) in [(2, true), (1, false)] {
        let replication = Replication::new(3, 2, quorum).expect("valid");
        let mut bench = Bench::with_replication(3, replication);
        let key = bench.key_of(bench.others[0]);
        let said = bench.ask(1, 0, &key, set(b"v"));
        assert_eq!(matches!(said.first(), Message::Forward(_)), is_forwarded);
    }
}
