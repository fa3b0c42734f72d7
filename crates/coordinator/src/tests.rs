//! Tests of one core's coordinator, driven message by message.

use super::state::congested::SILENT_AFTER;
use super::*;
use crate::map_store::MapStore;
use crate::records::Records;
use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster::message::{
    Forward, ForwardOutcome, Message, Messages, NodeMessage, OperationId, ReadOutcome, WriteOutcome,
};
use ringlane_cluster::roster::{Roster, RosterChange, RosterMember};
use ringlane_cluster_types::identity::Identity;
use ringlane_cluster_types::link::{LinkEvent, PeerFacts};
use ringlane_cluster_types::quorum::Replication;
use ringlane_cluster_types::record::{Content, Record, RetentionTimes};
use ringlane_cluster_types::settings::HotKeySettings;
use ringlane_ring::{RingHash, RingParameters};
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::request::{
    Arithmetic, Consistency, Delete, Get, Operation as Command, Request, Store as StoreRequest,
};
use ringlane_types::time::Deadline;
use std::rc::Rc;

mod blind;
mod clocks;
mod computed;
mod congested;
mod full_stores;
mod hedging;
mod legacy_state;
mod put_off;
mod searches;
mod views;
mod write_back;

const NOW: Instant = Instant::from_millis(1_700_000_000_000);

/// Collects the coordinator's messages to peers and replies to clients.
#[derive(Default)]
struct Said {
    messages: Vec<u8>,
    replies: Vec<(ClientRef, String)>,
    /// For each quorum failure: the number of replicas needed, and the number reached.
    short: Vec<(u8, u8)>,
    /// Reads that came back: how long the value is, and the request.
    put_off: Vec<(u32, Vec<u8>)>,
    not_stored: Vec<NotStored>,
    /// Whether every link is full; otherwise `request_buffer` is the number of requests that fit.
    full: bool,
    request_buffer: Option<u32>,
}

impl Effects for Said {
    fn buffer_for(&mut self, _to: Peer) -> Option<&mut Vec<u8>> {
        Some(&mut self.messages)
    }

    fn request_buffer(&mut self, to: Peer, _bytes: usize) -> PeerBuffer<'_> {
        if self.full || self.request_buffer == Some(0) {
            return PeerBuffer::Full;
        }
        self.request_buffer = self.request_buffer.map(|left| left - 1);
        self.buffer_for(to).map_or(PeerBuffer::Unlinked, PeerBuffer::Open)
    }

    fn takes_long_reply(&mut self, _to: Peer) -> bool {
        !self.full
    }

    fn reply(&mut self, requester: ClientRef, response: &Response<'_>) {
        if let Response::ReplyTooLarge { value_bytes, request } = response {
            return self.put_off.push((*value_bytes, request.to_vec()));
        }
        if let Response::QuorumNotReached { needed, reached, .. } = response {
            self.short.push((*needed, *reached));
        }
        let shown = match response {
            Response::Hit(hit) => String::from_utf8_lossy(&hit.value.to_vec()).into_owned(),
            other => format!("{other:?}").split(' ').next().unwrap_or_default().to_owned(),
        };
        self.replies.push((requester, shown));
    }

    fn report_not_stored(&mut self, what: NotStored) {
        self.not_stored.push(what);
    }

    fn ranges_complete(&mut self, _epoch: u64) {}
}

/// A core of the first of `count` nodes, all of which keep every key.
struct Bench {
    coordinator: Coordinator,
    store: MapStore,
    view: Arc<View>,
    me: NodeKey,
    others: Vec<NodeKey>,
    /// What forwarded writes must be newer than.
    after: Version,
    now: Instant,
    /// As in [`Said`].
    full: bool,
    request_buffer: Option<u32>,
}

impl Bench {
    fn new(count: u8) -> Self {
        Self::with_replication(count, Replication::new(count, count, 1).expect("valid"))
    }

    fn with_replication(count: u8, replication: Replication) -> Self {
        let identity = |number: u8| {
            let address = ([127, 0, 0, number], 7000).into();
            Identity::new(&format!("n{number}"), Boot(1), address, address)
        };
        let member = |number: u8| {
            let Identity { id, boot, gossip, .. } = identity(number);
            RosterMember::new(&id, boot, gossip)
        };
        let mut roster = Roster::initial(member(1), 1);
        for number in 2..=count {
            roster = roster.with([&RosterChange::Add(member(number))]).expect("another member");
        }
        let ring = RingParameters {
            hash: RingHash::Md5,
            points_per_weight: 8,
            replicas: replication.replicas(),
        };
        let view = Arc::new(View::new(Arc::new(roster), ring).expect("a ring"));
        let me = identity(1).key;
        let others = (2..=count).map(|number| identity(number).key).collect();
        let secret = Rc::new(HashSecret::of_seed(0));
        let coordinator =
            Coordinator::new(me, Boot(1), CoordinatorSettings::new(replication, secret));
        let store = MapStore::default();
        let mut bench = Self {
            coordinator,
            store,
            view: view.clone(),
            me,
            others,
            after: Version::NONE,
            now: NOW,
            full: false,
            request_buffer: None,
        };
        bench.with(|coordinator, turn| {
            coordinator.view_changed(view, turn);
            for number in 2..=count {
                let node = identity(number).key;
                let facts = PeerFacts { boot: Boot(1), core_count: 1, hash_seed: 0 };
                coordinator.liveness(node, Boot(1), true, turn);
                coordinator.link(LinkEvent::Up { peer: Peer { node, core: 0 }, facts }, turn);
            }
        });
        bench
    }

    fn with(&mut self, call: impl FnOnce(&mut Coordinator, &mut Turn<'_, MapStore, Said>)) -> Said {
        let mut said =
            Said { full: self.full, request_buffer: self.request_buffer, ..Said::default() };
        let mut turn = Turn { now: self.now, store: &mut self.store, effects: &mut said };
        call(&mut self.coordinator, &mut turn);
        said
    }

    fn ask(&mut self, connection: u32, sequence: u32, key: &str, operation: Command<'_>) -> Said {
        let key = key.as_bytes();
        let requester = ClientRef { connection, sequence, ..ClientRef::default() };
        let request = Request { key, hash: KeyHash::of(key, &HashSecret::of_seed(0)), operation };
        self.with(|coordinator, turn| {
            let point = coordinator.point_of(key.into());
            coordinator.request(requester, Consistency::Configured, point, &request, turn);
        })
    }

    fn hear(&mut self, message: &Message<'_>) -> Said {
        let other = self.others.first().copied().unwrap_or(NodeKey(77));
        self.hear_from(other, message)
    }

    fn hear_from(&mut self, node: NodeKey, message: &Message<'_>) -> Said {
        let mut body = Vec::new();
        message.write(&mut body);
        let from = Peer { node, core: 0 };
        let message = Messages::new(&body).next().expect("one").expect("whole");
        self.with(|coordinator, turn| coordinator.message(from, message, turn))
    }

    /// What is said when another node forwards `command` under `stamp`.
    fn forward(&mut self, stamp: u64, command: Command<'_>) -> Said {
        let request = Request {
            key: b"k",
            hash: KeyHash::of(b"k", &HashSecret::of_seed(7)),
            operation: command,
        };
        let mut bytes = vec![0; codec::encoded_request_bytes(&request)];
        codec::encode_request(&request, &mut bytes);
        self.hear(&Message::Forward(Forward {
            operation: OperationId(9),
            route: ringlane_cluster::message::Route::Coordinator { stamp },
            consistency: Consistency::Configured,
            point: RingHash::Md5.point_of(b"k"),
            after: self.after,
            request: &bytes,
            is_fixed: false,
        }))
    }

    /// What comes back for `command`, forwarded by another node under `stamp`.
    fn forwarded(&mut self, stamp: u64, command: Command<'_>) -> (ForwardOutcome, Vec<u8>) {
        match self.forward(stamp, command).first() {
            Message::ForwardReply { operation: OperationId(9), outcome, response, .. } => {
                (outcome, response.to_vec())
            }
            other => panic!("{other:?}"),
        }
    }

    /// What follows from a reply of whichever node a read has chosen.
    fn hear_from_the_asked(&mut self, message: &Message<'_>) -> Said {
        let mut said = self.others.clone().into_iter().map(|node| self.hear_from(node, message));
        said.find(|said| !said.messages.is_empty() || !said.replies.is_empty())
            .expect("one was asked")
    }

    /// A key whose first replica this node is.
    fn own_key(&self) -> String {
        self.key_of(self.me)
    }

    /// A key whose first replica `node` is.
    fn key_of(&self, node: NodeKey) -> String {
        let mut keys = (0..).map(|number: u32| format!("key{number}"));
        let its_own = |key: &String| {
            let ring = self.view.ring();
            self.view.member(ring.owner(ring.point_of(key.as_bytes()))).key == node
        };
        keys.find(its_own).expect("one of them")
    }
}

impl Said {
    fn first(&self) -> Message<'_> {
        let message = Messages::new(&self.messages).next().expect("something").expect("whole");
        Message::read(message).expect("understood")
    }

    fn replies(&self) -> Vec<&str> {
        self.replies.iter().map(|(_, reply)| &reply[..]).collect()
    }
}

fn set(value: &[u8]) -> Command<'_> {
    Command::Store(StoreRequest::set(value))
}

fn get() -> Command<'static> {
    Command::Get(Get::default())
}

/// Returns whether a core that gains ranges waits for the data of a node that died, may have
/// returned unnoticed, and left the roster; and whether the core still waits once that node would
/// be forgotten.
fn waits_for_the_removed(replication: Replication) -> [bool; 2] {
    let mut bench = Bench::with_replication(4, replication);
    let (dead, others) = (bench.others[2], [bench.others[0], bench.others[1]]);
    let change = RosterChange::Remove { key: dead, boot: Boot(1) };
    let roster = bench.view.roster().with([&change]).expect("three seats are left");
    let ring = bench.view.ring().parameters();
    let view = Arc::new(View::new(Arc::new(roster), ring).expect("a ring"));
    bench.with(|coordinator, turn| {
        coordinator.liveness(dead, Boot(1), false, turn);
        coordinator.view_changed(view.clone(), turn);
        for node in others {
            let (transfers, mut shared) = (&mut coordinator.transfers, shared!(coordinator));
            transfers.on_copied(node, Boot(1), view.epoch(), &mut shared, turn);
        }
    });
    let waits = bench.coordinator.transfer_progress().0 > 0.0;
    bench.now = NOW.after(Duration::from_secs(600));
    bench.with(|coordinator, turn| coordinator.tick(turn));
    [waits, bench.coordinator.transfer_progress().0 > 0.0]
}

#[test]
fn who_may_hold_the_only_copy_is_waited_for_until_it_would_be_forgotten() {
    let replication = |n, w, r| Replication::new(n, w, r).expect("valid");
    assert_eq!(waits_for_the_removed(replication(3, 1, 3)), [true, false]);
    assert_eq!(waits_for_the_removed(replication(3, 2, 2)), [false, false], "two others know");
    assert_eq!(waits_for_the_removed(replication(3, 1, 1)), [false, false], "nothing is promised");
}

#[test]
fn former_holders_of_one_view_do_not_answer_for_those_of_another() {
    let mut bench = Bench::with_replication(4, Replication::new(3, 2, 2).expect("valid"));
    let ring = bench.view.ring().parameters();
    let (me, first_view) = (bench.me, bench.view.clone());
    let is_elsewhere =
        |key: &String| !first_view.holds(me, Boot(1), ring.hash.point_of(key.as_bytes()));
    let key = (0..).map(|number: u32| format!("key{number}")).find(is_elsewhere).expect("one");
    // The fourth node leaves, returns and leaves: twice its keys become this node's.
    let fourth = first_view.roster().member(bench.others[2]).expect("a member").clone();
    let mut roster = first_view.roster().clone();
    for change in [
        RosterChange::Remove { key: fourth.key, boot: Boot(1) },
        RosterChange::Add(RosterMember { boot: Boot(2), ..fourth.clone() }),
        RosterChange::Remove { key: fourth.key, boot: Boot(2) },
    ] {
        roster = Arc::new(roster.with([&change]).expect("a change"));
        let view = Arc::new(View::new(roster.clone(), ring).expect("a ring"));
        bench.with(|coordinator, turn| coordinator.view_changed(view, turn));
    }
    let said = bench.ask(1, 0, &key, get());
    let Message::Fetch { operation, epoch, .. } = said.first() else { panic!("no fetch") };
    assert_eq!(epoch, roster.epoch - 2);
    let others = [bench.others[0], bench.others[1]];
    bench.with(|coordinator, turn| {
        let (transfers, mut shared) = (&mut coordinator.transfers, shared!(coordinator));
        for node in others {
            transfers.on_copied(node, Boot(1), epoch, &mut shared, turn);
        }
    });
    let nothing = Message::ReadReply { operation, outcome: ReadOutcome::Nothing };
    let said = others.map(|node| bench.hear_from(node, &nothing));
    let Message::Fetch { epoch, .. } = said[1].first() else { panic!("{:?}", said[1].first()) };
    assert_eq!(epoch, roster.epoch, "those who held it last are asked, too");
}

#[test]
fn a_link_of_a_former_life_that_goes_late_does_not_take_the_new_one_along() {
    let mut bench = Bench::new(2);
    let node = bench.others[0];
    bench.with(|coordinator, turn| {
        // Started again with one core in place of two: nothing replaces the link with the second.
        let (first, second) = (Peer { node, core: 0 }, Peer { node, core: 1 });
        let facts = PeerFacts { boot: Boot(1), core_count: 1, hash_seed: 0 };
        coordinator.link(LinkEvent::Up { peer: second, facts }, turn);
        coordinator.link(LinkEvent::Down { peer: first, boot: Boot(1) }, turn);
        let facts = PeerFacts { boot: Boot(2), ..facts };
        coordinator.link(LinkEvent::Up { peer: first, facts }, turn);
        coordinator.link(LinkEvent::Down { peer: second, boot: Boot(1) }, turn);
        assert!(coordinator.topology.is_present(node, Boot(2)));
        coordinator.link(LinkEvent::Down { peer: first, boot: Boot(2) }, turn);
        assert!(!coordinator.topology.is_present(node, Boot(2)));
    });
}

#[test]
fn what_a_node_keeps_alone_is_answered_to_others_at_once_and_only_in_the_same_view() {
    let mut bench = Bench::new(1);
    let stamp = bench.view.stamp();
    assert_eq!(bench.forwarded(stamp ^ 1, set(b"v")).0, ForwardOutcome::NotBegun);
    let (outcome, response) = bench.forwarded(stamp, get());
    assert_eq!(outcome, ForwardOutcome::Replied);
    assert!(matches!(codec::decode_response(&response), Ok(Response::Miss)));
    let (_, response) = bench.forwarded(stamp, set(b"v"));
    assert!(matches!(codec::decode_response(&response), Ok(Response::Stored { .. })));
    let (_, response) = bench.forwarded(stamp, get());
    let Ok(Response::Hit(hit)) = codec::decode_response(&response) else { panic!("no hit") };
    assert_eq!(hit.value.to_vec(), b"v");
    assert_eq!(Version(hit.cas).instant(), NOW, "it has a version of the cluster");
    assert_eq!(bench.coordinator.operations(), 0);
    assert_eq!(bench.coordinator.counters().served, 3);
}

#[test]
fn a_write_begun_elsewhere_before_gets_a_newer_version_here() {
    let mut bench = Bench::new(1);
    let stamp = bench.view.stamp();
    bench.after = Version::at(NOW.after(Duration::from_secs(2)));
    assert_eq!(bench.forwarded(stamp, set(b"v")).0, ForwardOutcome::Replied);
    let held = bench.store.read(b"k".into(), NOW).expect("it was set").version;
    assert!(held > bench.after);
    bench.after = Version::at(NOW.after(Duration::from_secs(60)));
    assert_eq!(bench.forwarded(stamp, set(b"w")).0, ForwardOutcome::NotBegun, "too far ahead");
}

#[test]
fn a_forwarded_request_says_nothing_of_the_secret_hash() {
    let mut bench = Bench::with_replication(2, Replication::default());
    let key = bench.key_of(bench.others[0]);
    for command in [get(), set(b"v")] {
        let said = bench.ask(1, 0, &key, command);
        let Message::Forward(forward) = said.first() else { panic!("{:?}", said.first()) };
        let reported = codec::decode_request(forward.request).expect("whole");
        assert_eq!((reported.key, reported.hash), (key.as_bytes(), KeyHash::default()));
    }
}

#[test]
fn no_copy_of_a_hot_key_outlives_a_write_that_was_acknowledged_here() {
    let mut bench = Bench::with_replication(2, Replication::default());
    let key = bench.key_of(bench.others[0]);
    let forwarded = |said: &Said| match said.first() {
        Message::Forward(forward) => forward.operation,
        other => panic!("{other:?}"),
    };
    let reply = |bench: &mut Bench, operation, response: &Response<'_>| {
        let mut bytes = vec![0; codec::encoded_response_bytes(response)];
        codec::encode_response(response, &mut bytes);
        let (outcome, version) = (ForwardOutcome::Replied, Version::NONE);
        let response = &bytes[..];
        bench.hear(&Message::ForwardReply { operation, outcome, version, response })
    };
    for _ in 0..HotKeySettings::default().threshold {
        let asked = forwarded(&bench.ask(1, 0, &key, get()));
        reply(&mut bench, asked, &Response::Miss);
    }
    assert_eq!(bench.ask(1, 0, &key, get()).replies(), ["Miss"], "hot, and answered by a copy");

    bench.now = NOW.after(HotKeySettings::default().cache_age_max);
    let read = forwarded(&bench.ask(1, 0, &key, get()));
    let written = forwarded(&bench.ask(2, 0, &key, set(b"v")));
    reply(&mut bench, read, &Response::Miss);
    assert_eq!(bench.ask(1, 0, &key, get()).replies(), ["Miss"], "not acknowledged yet");
    reply(&mut bench, written, &Response::Stored { cas: 1, value_bytes: 1 });
    bench.now = bench.now.after(Duration::from_millis(5));
    let overtaken = forwarded(&bench.ask(1, 0, &key, get()));
    let written = forwarded(&bench.ask(2, 0, &key, set(b"w")));
    reply(&mut bench, written, &Response::Stored { cas: 2, value_bytes: 1 });
    reply(&mut bench, overtaken, &Response::Miss);
    forwarded(&bench.ask(2, 0, &key, get()));
}

#[test]
fn requests_of_one_connection_for_one_key_take_place_one_after_the_other() {
    let mut bench = Bench::new(2);
    let key = bench.own_key();
    let written = bench.ask(1, 0, &key, set(b"one"));
    let Message::Write { operation: first, .. } = written.first() else { panic!("no write") };
    assert!(bench.ask(1, 1, &key, get()).replies.is_empty(), "the set is not acknowledged");
    assert!(bench.ask(1, 2, &key, Command::Delete(Delete::default())).messages.is_empty());
    assert!(bench.ask(1, 3, &key, get()).replies.is_empty());
    assert_eq!(bench.ask(2, 0, &key, get()).replies(), ["one"], "another connection goes on");
    assert_eq!(bench.ask(1, 4, "another", get()).replies(), ["Miss"], "another key goes on");

    let outcome = WriteOutcome::Applied;
    let said = bench.hear(&Message::WriteReply { operation: first, outcome });
    assert_eq!(said.replies(), ["Stored", "one"]);
    let Message::Write { operation: second, .. } = said.first() else { panic!("no deletion") };
    let said = bench.hear(&Message::WriteReply { operation: second, outcome });
    assert_eq!(said.replies(), ["Deleted", "Miss"]);
    let sequences: Vec<u32> =
        said.replies.iter().map(|(requester, _)| requester.sequence).collect();
    assert_eq!(sequences, [2, 3]);
    assert_eq!(bench.coordinator.operations(), 0);
    assert!(!bench.coordinator.clients.has_queues());
}

#[test]
fn requests_that_wait_for_each_other_all_end_with_the_timeout_of_the_first() {
    let mut bench = Bench::new(2);
    let key = bench.own_key();
    bench.ask(1, 0, &key, set(b"one"));
    for sequence in 1..12 {
        assert!(bench.ask(1, sequence, &key, set(b"two")).messages.is_empty());
    }
    bench.ask(1, 12, &key, get());
    bench.now = NOW.after(RetentionTimes::default().operation);
    let said = bench.with(|coordinator, turn| coordinator.tick(turn));
    let bodies = Messages::new(&said.messages).map(|body| body.expect("whole"));
    let tried = bodies.filter(|body| matches!(Message::read(body), Ok(Message::Write { .. })));
    assert_eq!(tried.count(), 0, "what nobody waits for is not tried");
    assert_eq!(said.replies(), ["QuorumNotReached"; 13]);
    let sequences: Vec<u32> =
        said.replies.iter().map(|(requester, _)| requester.sequence).collect();
    assert_eq!(sequences, (0..13).collect::<Vec<_>>());
    assert_eq!(bench.coordinator.operations(), 0);
    assert!(!bench.coordinator.clients.has_queues());
}

#[test]
fn a_request_that_times_out_without_a_view_reports_its_own_needs() {
    let mut bench = Bench::with_replication(3, Replication::new(3, 3, 2).expect("valid"));
    let key = bench.own_key();
    let timeout = RetentionTimes::default().operation;
    bench.ask(1, 0, &key, set(b"v"));
    let notice = ManagerNotice::Restarted { boot: Boot(2), kept: None };
    bench.with(|coordinator, turn| coordinator.notice(notice, turn));
    for (command, needed) in [(set(b"v"), 3), (get(), 2), (get(), 2), (set(b"v"), 3)] {
        bench.ask(1, 0, &key, command);
        bench.now = bench.now.after(timeout);
        let said = bench.with(|coordinator, turn| coordinator.tick(turn));
        assert_eq!(said.short, [(needed, 0)], "the slot's former request needed another number");
    }
}
