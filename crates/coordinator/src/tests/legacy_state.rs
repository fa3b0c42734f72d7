//! Which modes have the state of the strict protocol.

use super::*;
use ringlane_cluster::message::{Entry, IntentMessage};

#[test]
fn a_cache_replies_to_an_inquiry_without_the_state() {
    let mut bench = Bench::with_replication(3, Replication::new(3, 1, 1).expect("valid"));
    assert_eq!(bench.coordinator.mode(), Mode::Cache);
    let key = Key { database: Database::default(), bytes: b"key" };
    let mut entries = Vec::new();
    Entry { key, known: Version::NONE, record: None }.write(&mut entries);
    let mut inquiry = Vec::new();
    IntentMessage::Inquire { ticket: 7, entries: &entries }.write(&mut inquiry);

    let mut said = Said::default();
    let turn = &mut Turn { now: NOW, store: &mut bench.store, effects: &mut said };
    let from = Peer { node: bench.others[0], core: 0 };
    bench.coordinator.message(from, Messages::new(&inquiry).next().unwrap().unwrap(), turn);

    let report = Messages::new(&said.messages).next().unwrap().unwrap();
    assert!(matches!(IntentMessage::read(report), Ok(IntentMessage::Report { ticket: 7, .. })));
    assert!(!bench.coordinator.legacy.is_present());
}

#[test]
fn the_state_is_dropped_after_a_migration() {
    let mut bench = Bench::new(3);
    let turn = &mut Turn { now: NOW, store: &mut bench.store, effects: &mut Said::default() };
    bench.coordinator.tick(turn);
    assert!(bench.coordinator.legacy.is_present());
    bench.coordinator.adopt_groups(turn);
    bench.coordinator.tick(turn);
    assert!(!bench.coordinator.legacy.is_present());
}
