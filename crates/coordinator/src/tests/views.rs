//! Tests of writes that a membership change (a new view) interrupts.

use super::*;

/// Four nodes, three of which keep a key.
fn four() -> Bench {
    Bench::with_replication(4, Replication::new(3, 2, 2).expect("valid"))
}

#[test]
fn a_write_that_is_handed_back_names_the_version_it_has_left_behind() {
    let mut bench = Bench::with_replication(3, Replication::new(3, 2, 2).expect("valid"));
    bench.forward(bench.view.stamp(), set(b"v"));
    let left = bench.store.read(b"k".into(), NOW).expect("it is applied here").version;
    let change = RosterChange::Replace { key: bench.me, boot: Boot(1) };
    let roster = Arc::new(bench.view.roster().with([&change]).expect("others are left"));
    let view = Arc::new(View::new(roster, bench.view.ring().parameters()).expect("a ring"));
    let said = bench.with(|coordinator, turn| coordinator.view_changed(view, turn));
    let Message::ForwardReply { outcome, version, .. } = said.first() else { panic!("no reply") };
    assert_eq!((outcome, version), (ForwardOutcome::NotBegun, left));
}

#[test]
fn the_next_attempt_of_a_write_that_was_handed_back_is_newer() {
    let mut bench = four();
    let ring = bench.view.ring();
    let is_elsewhere =
        |key: &String| !bench.view.holds(bench.me, Boot(1), ring.point_of(key.as_bytes()));
    let key = (0..).map(|number: u32| format!("key{number}")).find(is_elsewhere).expect("one");
    let first = bench.view.member(ring.owner(ring.point_of(key.as_bytes()))).key;
    let said = bench.ask(1, 0, &key, set(b"v"));
    let Message::Forward(Forward { operation, .. }) = said.first() else { panic!("not forwarded") };
    let (outcome, version) =
        (ForwardOutcome::NotBegun, Version::at(NOW.after(Duration::from_secs(2))));
    bench.hear_from(first, &Message::ForwardReply { operation, outcome, version, response: b"" });
    bench.now = NOW.after(CHECK_EVERY);
    let said = bench.with(|coordinator, turn| coordinator.tick(turn));
    let Message::Forward(again) = said.first() else { panic!("not forwarded again") };
    assert_eq!(again.after, version);
}

/// The reply to a request for a promise of `version`, if the promise is refused.
fn refused_promise(bench: &mut Bench, version: Version) -> Option<Version> {
    let (stamp, key) = (bench.coordinator.topology.stamp(), b"k".into());
    let (operation, known) = (OperationId(1), Version::NONE);
    match bench.hear(&Message::Read { operation, stamp, known, promise: version, key }).first() {
        Message::ReadReply { outcome: ReadOutcome::Promised(newer), .. } => Some(newer),
        _ => None,
    }
}

#[test]
fn a_new_replica_inherits_the_promises_of_a_former_one() {
    let three = || Bench::with_replication(3, Replication::new(3, 2, 2).expect("valid"));
    let (mut former, mut new) = (three(), three());
    let promised = Version::at(NOW.after(Duration::from_secs(2)));
    assert_eq!(refused_promise(&mut former, promised), None);
    let change = RosterChange::Replace { key: former.me, boot: Boot(1) };
    let roster = former.view.roster().with([&change]).expect("others are left");
    let (roster, ring) = (Arc::new(roster.at_link_version(18)), former.view.ring().parameters());
    let view = Arc::new(View::new(roster, ring).expect("a ring"));
    let epoch = view.epoch();
    former.with(|coordinator, turn| coordinator.view_changed(view, turn));
    let said = former.hear(&Message::Fetch { operation: OperationId(2), epoch, key: b"k".into() });
    let from = Peer { node: new.others[0], core: 0 };
    for message in Messages::new(&said.messages).flatten() {
        new.with(|coordinator, turn| coordinator.message(from, message, turn));
    }
    assert_eq!(refused_promise(&mut new, Version::at(NOW)), Some(promised));
    assert!(new.coordinator.next_version(NOW) > promised);
}

#[test]
fn a_hint_from_a_former_replica_is_confirmed_and_ignored() {
    let mut bench = four();
    let (view, me, sender) = (bench.view.clone(), bench.me, bench.others[0]);
    for is_replica in [false, true] {
        let fits = |key: &String| {
            let point = view.ring().point_of(key.as_bytes());
            view.holds(me, Boot(1), point) && view.holds(sender, Boot(1), point) == is_replica
        };
        let key = (0..).map(|number: u32| format!("key{number}")).find(fits).expect("one");
        let (key, record) =
            (key.as_bytes().into(), Record::live(Version::at(NOW), b"v", Deadline::NEVER));
        let said = bench.hear(&Message::Merge { ticket: 5, key, record });
        assert!(matches!(said.first(), Message::Merged { ticket: 5 }));
        assert_eq!(bench.store.read(key, NOW).is_some(), is_replica);
    }
}

#[test]
fn a_sweep_spares_the_ranges_of_a_node_that_was_dead_when_it_began() {
    for was_alive in [false, true] {
        let mut bench = four();
        let (view, me, other) = (bench.view.clone(), bench.me, bench.others[0]);
        let is_elsewhere =
            |key: &String| !view.holds(me, Boot(1), view.ring().point_of(key.as_bytes()));
        let key = (0..).map(|number: u32| format!("key{number}")).find(is_elsewhere).expect("one");
        let key = key.as_bytes().into();
        _ = bench.store.merge(key, &Record::live(Version::at(NOW), b"v", Deadline::NEVER), NOW);
        bench.with(|coordinator, turn| {
            coordinator.liveness(other, Boot(1), was_alive, turn);
            coordinator.notice(ManagerNotice::Rebalanced(view.epoch()), turn);
            coordinator.liveness(other, Boot(1), true, turn);
            coordinator.tick(turn);
        });
        assert_eq!(bench.store.read(key, NOW).is_none(), was_alive);
    }
}
