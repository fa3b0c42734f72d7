//! Tests of hedged reads, which go to a second replica when a reply is late.

use super::*;
use crate::dispatch::forwarding::WRITER_PATIENCE;
use ringlane_cluster::hedge_delay::{HEDGE_AFTER_MAX, HEDGE_AFTER_MIN};

/// Returns three nodes with two replicas per key and a read quorum of one, and a key that this node
/// does not hold.
fn elsewhere() -> (Bench, String) {
    elsewhere_with_write_quorum(1)
}

fn elsewhere_with_write_quorum(quorum: u8) -> (Bench, String) {
    let bench = Bench::with_replication(3, Replication::new(2, quorum, 1).expect("valid"));
    let (ring, me) = (bench.view.ring(), bench.me);
    let is_elsewhere = |key: &String| !bench.view.holds(me, Boot(1), ring.point_of(key.as_bytes()));
    let key = (0..).map(|number: u32| format!("key{number}")).find(is_elsewhere).expect("one");
    (bench, key)
}

/// The nodes that have `key`, in the order in which they are asked.
fn replicas(bench: &Bench, key: &str) -> [NodeKey; 2] {
    let members =
        bench.coordinator.topology.members(bench.coordinator.point_of(key.as_bytes().into()));
    [members[0].0, members[1].0]
}

/// Returns the operations for which a request was sent to a peer.
fn asked(said: &Said) -> Vec<OperationId> {
    let operation = |message| match Message::read(message) {
        Ok(Message::Forward(Forward { operation, .. }) | Message::Read { operation, .. }) => {
            operation
        }
        other => panic!("{other:?}"),
    };
    let messages = Messages::new(&said.messages).flatten();
    messages.filter(|message| !NodeMessage::is_one(message)).map(operation).collect()
}

/// Advances the time until a reply is late.
fn wait(bench: &mut Bench) -> Said {
    bench.now = bench.now.after(HEDGE_AFTER_MIN);
    bench.with(|coordinator, turn| coordinator.tick(turn))
}

fn reply(
    bench: &mut Bench,
    from: NodeKey,
    operation: OperationId,
    outcome: ForwardOutcome,
) -> Said {
    let mut response = vec![0; codec::encoded_response_bytes(&Response::Miss)];
    codec::encode_response(&Response::Miss, &mut response);
    let response = if outcome == ForwardOutcome::Replied { &response[..] } else { b"" };
    let version = Version::NONE;
    bench.hear_from(from, &Message::ForwardReply { operation, outcome, version, response })
}

#[test]
fn a_late_read_is_sent_to_another_replica_and_the_first_answer_counts() {
    for first_to_reply in 0..2 {
        let (mut bench, key) = elsewhere();
        let replicas = replicas(&bench, &key);
        let operation = asked(&bench.ask(1, 0, &key, get()))[0];
        assert_eq!(asked(&wait(&mut bench)), [operation], "the second one");
        assert!(asked(&wait(&mut bench)).is_empty(), "no third one");
        let replied = ForwardOutcome::Replied;
        let said = reply(&mut bench, replicas[first_to_reply], operation, replied);
        assert_eq!(said.replies(), ["Miss"]);
        let said = reply(&mut bench, replicas[1 - first_to_reply], operation, replied);
        assert!(said.replies.is_empty() && bench.coordinator.operations() == 0);
    }
}

#[test]
fn a_silent_node_is_asked_last_until_it_is_heard_of() {
    let (mut bench, key) = elsewhere();
    let [silent, other] = replicas(&bench, &key);
    // The silent one is not heard of by this: only whole frames count.
    let is_asked = |bench: &mut Bench| {
        (0..20).any(|_| {
            let operation = asked(&bench.ask(1, 0, &key, get()))[0];
            let is_silent =
                reply(bench, other, operation, ForwardOutcome::Replied).replies.is_empty();
            if is_silent {
                reply(bench, silent, operation, ForwardOutcome::Replied);
            }
            is_silent
        })
    };
    assert!(is_asked(&mut bench));
    while !asked(&wait(&mut bench))
        .into_iter()
        .any(|hedged| !reply(&mut bench, other, hedged, ForwardOutcome::Replied).replies.is_empty())
    {
        let operation = asked(&bench.ask(2, 0, &key, get()))[0];
        reply(&mut bench, other, operation, ForwardOutcome::Replied);
    }
    assert!(!is_asked(&mut bench));
    let peer = Peer { node: silent, core: 0 };
    bench.with(|coordinator, turn| coordinator.heard(peer, false, turn.now));
    assert!(is_asked(&mut bench));
}

#[test]
fn a_read_ends_without_a_quorum_only_when_two_nodes_say_so() {
    for is_late in [false, true] {
        let (mut bench, key) = elsewhere();
        let replicas = replicas(&bench, &key);
        let operation = asked(&bench.ask(1, 0, &key, get()))[0];
        if is_late {
            assert_eq!(asked(&wait(&mut bench)), [operation]);
        }
        let short = ForwardOutcome::QuorumNotReached { needed: 1, reached: 0 };
        let said = reply(&mut bench, replicas[0], operation, short);
        assert_eq!((said.replies.len(), asked(&said).len()), (0, usize::from(!is_late)));
        let said = reply(&mut bench, replicas[1], operation, short);
        assert_eq!(said.replies(), ["QuorumNotReached"]);
    }
}

#[test]
fn a_read_that_is_never_answered_has_no_uncertain_outcome() {
    for (command, ending) in [(get(), "QuorumNotReached"), (set(b"v"), "Uncertain")] {
        let (mut bench, key) = elsewhere();
        bench.ask(1, 0, &key, command);
        bench.now = NOW.after(RetentionTimes::default().operation);
        let said = bench.with(|coordinator, turn| coordinator.tick(turn));
        assert_eq!(said.replies(), [ending]);
    }
}

#[test]
fn a_set_is_repeated_under_its_version_and_a_newer_record_makes_it_uncertain() {
    let (mut bench, key) = elsewhere();
    let said = bench.ask(1, 0, &key, set(b"v"));
    let Message::Forward(first) = said.first() else { panic!("not forwarded") };
    bench.now = NOW.after(CHECK_EVERY);
    let said = bench.with(|coordinator, turn| coordinator.tick(turn));
    let Message::Forward(second) = said.first() else { panic!("not repeated") };
    assert!(first.is_fixed && second.is_fixed && first.after == second.after);
    let [_, other] = replicas(&bench, &key);
    let said = reply(&mut bench, other, second.operation, ForwardOutcome::Outdated);
    assert_eq!(said.replies(), ["Uncertain"]);
}

#[test]
fn a_strict_cluster_keeps_a_late_coordinator_and_replaces_a_hung_one() {
    for is_hung in [false, true] {
        let (mut bench, key) = elsewhere_with_write_quorum(2);
        let [first, second] = replicas(&bench, &key);
        let check = |bench: &mut Bench| {
            bench.now = bench.now.after(CHECK_EVERY);
            asked(&bench.with(|coordinator, turn| coordinator.tick(turn)))
        };
        let mut sent = asked(&bench.ask(1, 0, &key, set(b"v")));
        while bench.now < NOW.after(WRITER_PATIENCE) {
            assert_eq!(check(&mut bench), []);
        }
        assert_eq!(asked(&bench.ask(2, 0, &key, set(b"w"))), [], "it is held back");
        if is_hung {
            sent.clear();
        } else {
            let peer = Peer { node: first, core: 0 };
            bench.with(|coordinator, turn| coordinator.heard(peer, false, turn.now));
        }
        sent.extend(check(&mut bench));
        assert_eq!(sent.len(), 2);
        for operation in sent {
            let from = if is_hung { second } else { first };
            assert_eq!(
                reply(&mut bench, from, operation, ForwardOutcome::Replied).replies.len(),
                1
            );
        }
    }
}

#[test]
fn a_set_leaves_a_coordinator_that_hangs_after_one_more_message() {
    let (mut bench, key) = elsewhere_with_write_quorum(2);
    let peer = Peer { node: replicas(&bench, &key)[0], core: 0 };
    bench.ask(1, 0, &key, set(b"v"));
    bench.now = NOW.after(CHECK_EVERY);
    bench.with(|coordinator, turn| coordinator.heard(peer, false, turn.now));
    while asked(&wait(&mut bench)).is_empty() {
        assert!(bench.now < NOW.after(2 * WRITER_PATIENCE), "it is not repeated");
    }
}

#[test]
fn any_other_write_is_sent_once() {
    let (mut bench, key) = elsewhere();
    let delete = Command::Delete(Default::default());
    assert_eq!(asked(&bench.ask(1, 0, &key, delete)).len(), 1);
    bench.now = NOW.after(4 * HEDGE_AFTER_MAX);
    assert!(asked(&bench.with(|coordinator, turn| coordinator.tick(turn))).is_empty());
}

#[test]
fn a_quorum_does_not_wait_for_a_late_replica() {
    let mut bench = Bench::with_replication(4, Replication::new(4, 3, 2).expect("valid"));
    let key = bench.own_key();
    assert_eq!(asked(&bench.ask(1, 0, &key, get())).len(), 1, "one beside this node");
    assert_eq!(asked(&wait(&mut bench)).len(), 1, "one more, and not all others");
}
