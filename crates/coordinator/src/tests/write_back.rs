//! Tests of requests that change nothing, and see a record that only this replica is known to hold.

use super::*;
use ringlane_cluster::message::LeaseMessage;
use ringlane_types::request::StoreMode;

/// Three nodes at 3-2-2, and a key whose write no other replica has acknowledged.
fn amid_a_write(value: &[u8]) -> (Bench, String) {
    let mut bench = Bench::with_replication(3, Replication::new(3, 2, 2).expect("valid"));
    let key = bench.own_key();
    assert!(bench.ask(1, 0, &key, set(value)).replies.is_empty());
    (bench, key)
}

fn messages(said: &Said) -> impl Iterator<Item = Message<'_>> {
    Messages::new(&said.messages).flatten().flat_map(Message::read)
}

/// The reply to the reads among `said`.
pub(super) fn reply_to<'o>(said: &Said, outcome: ReadOutcome<'o>) -> Message<'o> {
    let reply = messages(said).find_map(|message| match message {
        Message::Read { operation, .. } => Some(Message::ReadReply { operation, outcome }),
        _ => None,
    });
    reply.expect("a replica is asked")
}

fn repairs(said: &Said) -> usize {
    messages(said).filter(|it| matches!(it, Message::Merge { .. })).count()
}

const BEHIND: ReadOutcome<'_> = ReadOutcome::Older(Version::NONE);

/// Sends a request whose read finds the other replica behind.
fn begin(bench: &mut Bench, key: &str, command: Command<'_>) -> Said {
    let asked = bench.ask(2, 0, key, command);
    let said = bench.hear_from_the_asked(&reply_to(&asked, BEHIND));
    assert_eq!((said.replies(), repairs(&said)), (vec![], 1));
    said
}

fn wait(bench: &mut Bench, time: Duration) -> Said {
    bench.now = bench.now.after(time);
    bench.with(|coordinator, turn| coordinator.tick(turn))
}

#[test]
fn the_reply_waits_until_a_second_replica_has_the_record_but_not_for_later_writes() {
    let add = Command::Store(StoreRequest { mode: StoreMode::Add, ..StoreRequest::set(b"x") });
    for (command, reply) in [(get(), "first"), (add, "NotStored")] {
        let (mut bench, key) = amid_a_write(b"first");
        let said = begin(&mut bench, &key, command);
        bench.ask(3, 0, &key, set(b"second"));
        assert_eq!(bench.hear(&reply_to(&said, ReadOutcome::Same)).replies(), [reply]);
    }
}

#[test]
fn replicas_that_agree_are_asked_once() {
    let (mut bench, key) = amid_a_write(b"value");
    let asked = bench.ask(2, 0, &key, get());
    let said = bench.hear_from_the_asked(&reply_to(&asked, ReadOutcome::Same));
    assert_eq!((said.replies(), said.messages.len()), (vec!["value"], 0));
}

#[test]
fn a_long_record_is_sent_once_and_not_returned_if_no_replica_stores_it() {
    let (mut bench, key) = amid_a_write(&[b'x'; 100_000]);
    let behind = reply_to(&begin(&mut bench, &key, get()), BEHIND);
    let (mut sent, mut replies) = (1, Vec::new());
    while replies.is_empty() {
        for node in bench.others.clone() {
            let said = bench.hear_from(node, &behind);
            sent += repairs(&said);
            replies.extend(said.replies);
        }
        replies.extend(wait(&mut bench, CHECK_EVERY).replies);
        replies.retain(|(requester, _)| requester.connection == 2);
    }
    assert_eq!((&*replies[0].1, sent), ("QuorumNotReached", 2));
}

#[test]
fn a_request_starts_again_if_its_record_goes_before_another_replica_has_it() {
    let (mut bench, key) = amid_a_write(b"value");
    let said = begin(&mut bench, &key, get());
    bench.store.clear();
    let asked = bench.hear(&reply_to(&said, BEHIND));
    let said = bench.hear_from_the_asked(&reply_to(&asked, ReadOutcome::Nothing));
    assert_eq!(said.replies(), ["Miss"]);
}

#[test]
fn a_reply_that_exceeds_the_operation_memory_is_computed_again() {
    let (mut bench, key) = amid_a_write(&[b'x'; 10_000]);
    bench.coordinator.settings.values.operation_bytes_max = 1000;
    let held = bench.coordinator.operation_bytes();
    begin(&mut bench, &key, get());
    assert!(bench.coordinator.operation_bytes() < held + 1000);
    wait(&mut bench, CHECK_EVERY);
    let asked = wait(&mut bench, CHECK_EVERY);
    let said = bench.hear_from_the_asked(&reply_to(&asked, ReadOutcome::Same));
    assert_eq!(said.replies()[0].len(), 10_000);
}

#[test]
fn the_reply_waits_for_the_holder_of_an_older_lease() {
    let (mut bench, name) = amid_a_write(b"old");
    let (key, stamp) = (name.as_bytes().into(), bench.view.stamp());
    let holder = Peer { node: bench.others[1], core: 0 };
    let (duration, known) = (LEASE_MAX, Version::NONE);
    let lease = LeaseMessage::Lease { ticket: 1, stamp, duration, known, key };
    bench.with(|coordinator, turn| coordinator.lease_message(holder, &lease, turn));
    let record = Record::deleted(Version::at(NOW.after(CHECK_EVERY)));
    bench.hear(&Message::Write { operation: OperationId(9), stamp, guard: None, key, record });

    let asked = bench.ask(2, 0, &name, get());
    let said = bench.hear_from_the_asked(&reply_to(&asked, ReadOutcome::Same));
    let first = Messages::new(&said.messages).flatten().next().expect("the lease is revoked");
    let Ok(LeaseMessage::Revoke { ticket, .. }) = LeaseMessage::read(first) else {
        panic!("no revocation")
    };
    assert!(bench.hear(&reply_to(&said, ReadOutcome::Same)).replies.is_empty());
    let released = LeaseMessage::Released { ticket, key };
    let said = bench.with(|coordinator, turn| coordinator.lease_message(holder, &released, turn));
    assert_eq!(said.replies(), ["Miss"]);
}

#[test]
fn a_replica_that_has_no_memory_for_the_repair_does_not_block_the_read() {
    let (mut bench, key) = amid_a_write(b"value");
    let said = begin(&mut bench, &key, get());
    let mut full = Bench::with_replication(3, Replication::new(3, 2, 2).expect("valid"));
    full.store.value_bytes_max = Some(1);
    let replies = Vec::from_iter(messages(&said).map(|message| full.hear(&message)));
    assert_eq!(bench.hear(&replies[1].first()).replies(), ["value"]);

    full.now = NOW.after(Duration::from_secs(10));
    let read = messages(&said).last().expect("it follows the repair");
    let later = full.hear(&read);
    assert!(matches!(later.first(), Message::ReadReply { outcome: ReadOutcome::Older(_), .. }));
}
