//! Tests of range transfers and reads that meet a record which this node cannot store.

use super::*;
use crate::records::Refusal;
use ringlane_cluster::message::{CollectionMessage, NodeMessage};
use ringlane_cluster_types::record::{Form, Live};

const OLD: Version = Version(Version::at(NOW).0 - (2 << 20));
const NEW: Version = Version(Version::at(NOW).0 - (1 << 20));
const LONG: &[u8] = b"longer than the store's limit";

/// Four nodes at 3-2-2, of which this one stores only short values.
fn four() -> Bench {
    let mut bench = Bench::with_replication(4, Replication::new(3, 2, 2).expect("valid"));
    bench.store.value_bytes_max = Some(8);
    bench
}

/// A key that this node is no replica of.
fn key_elsewhere(bench: &Bench) -> String {
    let ring = bench.view.ring();
    let is_elsewhere =
        |key: &String| !bench.view.holds(bench.me, Boot(1), ring.point_of(key.as_bytes()));
    (0..).map(|number: u32| format!("key{number}")).find(is_elsewhere).expect("one")
}

/// Like `four`, after the fourth node has died and left. Returns a key that this node has gained.
fn gaining() -> (Bench, String) {
    let mut bench = four();
    let (key, dead) = (key_elsewhere(&bench), bench.others[2]);
    let change = RosterChange::Remove { key: dead, boot: Boot(1) };
    let roster = Arc::new(bench.view.roster().with([&change]).expect("three are left"));
    let view = Arc::new(View::new(roster, bench.view.ring().parameters()).expect("a ring"));
    bench.view = view.clone();
    bench.with(|coordinator, turn| {
        coordinator.liveness(dead, Boot(1), false, turn);
        coordinator.view_changed(view, turn);
    });
    assert_eq!(pulls_at(&mut bench, 0), 2);
    (bench, key)
}

fn bodies(said: &Said) -> impl Iterator<Item = &[u8]> {
    Messages::new(&said.messages).map(|body| body.expect("whole"))
}

fn tick_at(bench: &mut Bench, millis: u64) -> Said {
    bench.now = NOW.after(Duration::from_millis(millis));
    bench.with(|coordinator, turn| coordinator.tick(turn))
}

/// The number of parts that are requested this long after the start.
fn pulls_at(bench: &mut Bench, millis: u64) -> usize {
    let is_pull = |body: &&[u8]| matches!(NodeMessage::read(body), Ok(NodeMessage::Pull { .. }));
    bodies(&tick_at(bench, millis)).filter(is_pull).count()
}

fn hear_bytes(bench: &mut Bench, node: NodeKey, bytes: &[u8]) -> Said {
    let body = Messages::new(bytes).next().expect("one").expect("whole");
    bench.with(|coordinator, turn| coordinator.message(Peer { node, core: 0 }, body, turn))
}

/// The former holder `holder` sends its only part, with one record.
fn part(bench: &mut Bench, holder: usize, key: &str, record: Record<'_>) -> Said {
    let (mut merges, mut bytes) = (Vec::new(), Vec::new());
    Message::Merge { ticket: 0, key: key.as_bytes().into(), record }.write(&mut merges);
    let (epoch, merges) = (bench.view.epoch(), &merges[..]);
    NodeMessage::Pulled { epoch, cursor: 0, next: None, expected_bytes: 0, merges }
        .write(&mut bytes);
    hear_bytes(bench, bench.others[holder], &bytes)
}

fn live(version: Version, value: &[u8]) -> Record<'_> {
    Record::live(version, value, Deadline::NEVER)
}

fn is_complete(bench: &Bench) -> bool {
    bench.coordinator.transfers.left().0 == 0
}

fn value(bench: &mut Bench, key: &str) -> Option<Vec<u8>> {
    let record = bench.store.read(key.as_bytes().into(), NOW)?;
    record.visible(NOW).map(|live| live.value.to_vec())
}

#[test]
fn a_transfer_is_incomplete_until_its_records_fit() {
    let (mut bench, key) = gaining();
    part(&mut bench, 0, &key, live(OLD, b"old"));
    let said = part(&mut bench, 1, &key, live(NEW, LONG));
    assert_eq!(said.not_stored, [NotStored::Transfer(Refusal::NoMemory)]);
    assert!(!is_complete(&bench));
    assert_eq!(value(&mut bench, &key).unwrap(), b"old", "the first holder is not asked again");

    assert_eq!([1999, 2000].map(|millis| pulls_at(&mut bench, millis)), [0, 1]);
    part(&mut bench, 1, &key, live(NEW, LONG));
    assert_eq!([5999, 6000].map(|millis| pulls_at(&mut bench, millis)), [0, 1]);
    bench.store.value_bytes_max = None;
    assert_eq!(part(&mut bench, 1, &key, live(NEW, LONG)).not_stored, []);
    assert!(is_complete(&bench));
    assert_eq!(value(&mut bench, &key).unwrap(), LONG);
}

#[test]
fn a_transfer_is_incomplete_while_a_record_is_ahead_of_the_clock() {
    let (mut bench, key) = gaining();
    part(&mut bench, 0, &key, live(OLD, b"old"));
    let ahead = Version::at(NOW.after(Duration::from_secs(60)));
    let said = part(&mut bench, 1, &key, live(ahead, b"new"));
    assert_eq!(said.not_stored, [NotStored::TransferAheadOfClock]);
    assert!(!is_complete(&bench));
}

#[test]
fn a_store_that_evicts_completes_without_the_key_and_without_its_older_value() {
    let (mut bench, key) = gaining();
    bench.store.evicts_any_key = true;
    assert_eq!(part(&mut bench, 0, &key, live(NEW, LONG)).not_stored, []);
    part(&mut bench, 1, &key, live(OLD, b"old"));
    assert!(is_complete(&bench));
    assert_eq!(value(&mut bench, &key), None);
}

#[test]
fn a_large_collection_that_does_not_fit_has_not_arrived() {
    for evicts in [false, true] {
        let (mut bench, key) = gaining();
        bench.store.evicts_any_key = evicts;
        let mut record = live(NEW, b"");
        let Content::Live(small) = record.content else { unreachable!() };
        record.content = Content::Live(Live { form: Form::Large, ..small });
        part(&mut bench, 0, &key, live(OLD, b"old"));
        part(&mut bench, 1, &key, record);
        let said = tick_at(&mut bench, 1);
        let ticket = bodies(&said).find_map(|body| match CollectionMessage::read(body) {
            Ok(CollectionMessage::Want { ticket, .. }) => Some(ticket),
            _ => None,
        });
        // This store has no memory for any import.
        let (ticket, holder, mut bytes) = (ticket.expect("wanted"), bench.others[1], Vec::new());
        CollectionMessage::Piece { ticket, piece: 0, is_last: false, content: b"x", record }
            .write(&mut bytes);
        hear_bytes(&mut bench, holder, &bytes);
        let said = tick_at(&mut bench, 500);
        assert_eq!(said.not_stored.is_empty(), evicts);
        assert_eq!(is_complete(&bench), evicts);
        assert!(!evicts || value(&mut bench, &key).is_none());
    }
}

#[test]
fn a_late_part_is_requested_less_and_less_often() {
    let (mut bench, _) = gaining();
    let seconds = (1..=24).filter(|second| pulls_at(&mut bench, second * 1000) > 0);
    assert_eq!(Vec::from_iter(seconds), [1, 3, 7, 15, 23]);
}

/// The reply to the fetch or read in `said`, with a record that does not fit.
fn long_record(said: &Said) -> Message<'static> {
    let (Message::Fetch { operation, .. } | Message::Read { operation, .. }) = said.first() else {
        panic!("{:?}", said.first())
    };
    Message::ReadReply { operation, outcome: ReadOutcome::Record(live(NEW, LONG)) }
}

#[test]
fn a_read_of_a_record_that_does_not_fit_goes_to_another_replica() {
    let settled = four();
    let own_key = settled.own_key();
    for (mut bench, key) in [gaining(), (settled, own_key)] {
        let reply = long_record(&bench.ask(1, 0, &key, get()));
        let said = bench.hear_from_the_asked(&reply);
        assert!(matches!(said.first(), Message::Forward(_)) && said.replies.is_empty());
    }
}

#[test]
fn a_replica_that_cannot_store_a_fetched_record_does_not_report_a_miss() {
    let (mut bench, key) = gaining();
    let (operation, stamp, key) = (OperationId(1), bench.view.stamp(), key.as_bytes().into());
    let (known, promise) = (Version::NONE, Version::NONE);
    let reply = long_record(&bench.hear(&Message::Read { operation, stamp, known, promise, key }));
    let said = bench.hear(&reply);
    assert!(matches!(said.first(), Message::ReadReply { outcome: ReadOutcome::NotReady, .. }));
}

#[test]
fn a_forwarded_request_that_its_coordinator_declines_is_forwarded_once_more() {
    let mut coordinator = Bench::with_replication(3, Replication::new(3, 2, 2).expect("valid"));
    coordinator.store.value_bytes_max = Some(8);
    let reply = long_record(&coordinator.forward(coordinator.view.stamp(), get()));
    let said = coordinator.hear_from_the_asked(&reply);
    let Message::ForwardReply { outcome, version, .. } = said.first() else { panic!("no reply") };

    let mut bench = four();
    let key = key_elsewhere(&bench);
    let mut said = bench.ask(1, 0, &key, Command::Arithmetic(Arithmetic::by(1, false)));
    let replicas = bench.coordinator.topology.members(RingHash::Md5.point_of(key.as_bytes()));
    for (node, _) in &replicas[..2] {
        let Message::Forward(Forward { operation, .. }) = said.first() else { panic!("not sent") };
        let declined = Message::ForwardReply { operation, outcome, version, response: b"" };
        said = bench.hear_from(*node, &declined);
    }
    assert_eq!(said.replies(), ["QuorumNotReached"]);
}

#[test]
fn a_stopping_node_is_not_told_that_a_refused_record_is_stored() {
    let mut bench = four();
    let key = bench.own_key();
    let (ticket, key) = (1 << 63 | 1, key.as_bytes().into());
    let said = bench.hear(&Message::Merge { ticket, key, record: live(NEW, LONG) });
    assert!(said.messages.is_empty());
    assert_eq!(said.not_stored, [NotStored::Transfer(Refusal::NoMemory)]);
    let said = bench.hear(&Message::Merge { ticket, key, record: live(NEW, b"short") });
    assert!(matches!(said.first(), Message::Merged { .. }));
}

#[test]
fn a_replica_that_refuses_a_write_keeps_its_older_record() {
    let mut bench = four();
    let name = bench.own_key();
    let (operation, stamp, key) = (OperationId(1), bench.view.stamp(), name.as_bytes().into());
    let write = |record| Message::Write { operation, stamp, guard: None, key, record };
    bench.hear(&write(live(OLD, b"old")));
    let said = bench.hear(&write(live(NEW, LONG)));
    assert!(matches!(said.first(), Message::WriteReply { outcome: WriteOutcome::NoMemory, .. }));
    assert_eq!(value(&mut bench, &name).unwrap(), b"old");
}
