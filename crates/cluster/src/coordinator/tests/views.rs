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
