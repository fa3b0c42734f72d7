//! Tests a client's access to remote keys in a cluster of two single-core nodes, without sockets.

use std::collections::VecDeque;
use std::sync::Arc;

use bumpalo::Bump;
use ringlane_seeded::prelude::*;

use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster::roster::{Roster, RosterChange, RosterMember};
use ringlane_cluster::view::View;
use ringlane_cluster_types::identity::{Boot, Identity};
use ringlane_cluster_types::link::{LinkEvent, Peer, PeerFacts};
use ringlane_cluster_types::quorum::Replication;
use ringlane_cluster_types::record::RetentionTimes;
use ringlane_cluster_types::settings::CoordinatorSettings;
use ringlane_coordinator::Coordinator;
use ringlane_engine::cluster::PeerOutbox;
use ringlane_engine::{Engine, EngineConfig, Outbox, Session, Stop, Transaction};
use ringlane_protocol::pipeline::Completion;
use ringlane_protocol::{Context, Limits};
use ringlane_ring::{RingHash, RingParameters};
use ringlane_shard::ShardConfig;
use ringlane_testing::node::{NOW, NodeSettings, Replies};
use ringlane_types::call::Arguments;
use ringlane_types::hash::HashSecret;
use ringlane_types::request::{Consistency, Request};

mod transactions;

/// What one connection may hold and wait for.
const PIPELINE_BYTES: usize = 8 << 10;
const VALUE_BYTES_MAX: usize = 20_000;
/// Overhead around a value in a reply, and in its request while the request is deferred.
const AROUND_BYTES: usize = 200;
/// Maximum bytes held for a client, besides replies and one request that waits for them. One read
/// may use the pipeline's whole limit, and the later reads together as much again.
const HELD_BYTES_MAX: usize = 2 * PIPELINE_BYTES + 64 * AROUND_BYTES;

/// What a node has for the other one.
#[derive(Default)]
struct Wire {
    body: Vec<u8>,
    is_congested: bool,
    /// What it has sent to its only core.
    transactions: Vec<Transaction>,
}

impl PeerOutbox for Wire {
    fn buffer_for(&mut self, _to: Peer) -> Option<&mut Vec<u8>> {
        Some(&mut self.body)
    }

    fn takes_long_reply(&mut self, _to: Peer) -> bool {
        !self.is_congested
    }
}

impl Outbox for Wire {
    fn transact(&mut self, _core: u32, transaction: Box<Transaction>) {
        self.transactions.push(*transaction);
    }

    fn send(&mut self, core: u32, _: u32, _: Consistency, _: &Request<'_>) {
        panic!("there is no core {core}");
    }

    fn is_full(&self) -> bool {
        false
    }
}

struct Node {
    engine: Engine,
    wire: Wire,
}

/// A client of the first of two nodes.
struct Pair {
    nodes: [Node; 2],
    peers: [Peer; 2],
    /// Frames on their way: to whom, and what.
    frames: VecDeque<(usize, Vec<u8>)>,
    session: Session,
    pending: Vec<u8>,
    out: Replies,
    /// The most that was held and let come for it.
    held_max: usize,
}

fn engine(number: u64, pipeline_bytes_max: usize) -> Engine {
    Engine::new(EngineConfig {
        core: 0,
        core_count: 1,
        hash_seed: number,
        hash_secret: Arc::new(HashSecret::of_seed(number)),
        shard: ShardConfig { memory_bytes: 8 << 20, ..ShardConfig::tiny() },
        default_ttl: None,
        pipeline_requests_max: 64,
        pipeline_bytes_max,
    })
}

impl Pair {
    fn new(replication: Replication) -> Self {
        Self::with_pipeline(replication, PIPELINE_BYTES)
    }

    fn with_pipeline(replication: Replication, pipeline_bytes: usize) -> Self {
        Self::at_link_version(ringlane_cluster_types::link::VERSION, replication, pipeline_bytes)
    }

    fn at_link_version(version: u16, replication: Replication, pipeline_bytes: usize) -> Self {
        let identity = |number: u8| {
            let address = ([127, 0, 0, number], 7000).into();
            Identity::new(&format!("n{number}"), Boot(1), address, address)
        };
        let member = |number: u8| {
            let Identity { id, boot, gossip, .. } = identity(number);
            RosterMember::new(&id, boot, gossip)
        };
        let roster = Roster::initial(member(0), 1).at_link_version(version);
        let roster = roster.with([&RosterChange::Add(member(1))]).expect("another member");
        let hash = RingHash::default();
        let ring = RingParameters { hash, points_per_weight: 8, replicas: replication.replicas() };
        let view = Arc::new(View::new(Arc::new(roster), ring).expect("a ring"));
        let peers = [0, 1].map(|number| Peer { node: identity(number).key, core: 0 });
        let nodes = [0, 1].map(|number: u8| {
            let mut engine = engine(number.into(), pipeline_bytes);
            let secret = engine.config().hash_secret.clone();
            let settings = CoordinatorSettings {
                effect_bytes_max: 1 << 20,
                // So that most transactions take several.
                slice_work: 16,
                ..CoordinatorSettings::new(replication, secret)
            };
            let coordinator = Coordinator::new(identity(number).key, Boot(1), settings);
            engine.join_cluster(coordinator, &RetentionTimes::default(), 0);
            let (other, mut wire) = (1 - number, Wire::default());
            engine.coordinate(NOW, &mut wire, |coordinator, turn| {
                let (node, hash_seed) = (identity(other).key, other.into());
                let facts = PeerFacts { boot: Boot(1), core_count: 1, hash_seed };
                coordinator.notice(ManagerNotice::ViewChanged(view.clone()), turn);
                coordinator
                    .notice(ManagerNotice::Liveness { node, boot: Boot(1), alive: true }, turn);
                coordinator.link(LinkEvent::Up { peer: Peer { node, core: 0 }, facts }, turn);
            });
            Node { engine, wire }
        });
        Self {
            nodes,
            peers,
            frames: VecDeque::new(),
            session: Session::default(),
            pending: Vec::new(),
            out: Replies::default(),
            held_max: 0,
        }
    }

    /// Feeds what is pending as far as it goes, and makes what was put off.
    fn feed(&mut self) {
        let limits = Limits { body_bytes_streamed: u32::MAX, ..Limits::default() };
        let (scratch, secret) = (Bump::new(), HashSecret::of_seed(0));
        let context =
            Context { limits: &limits, now: NOW, hash_secret: &secret, scratch: &scratch };
        let Node { engine, wire } = &mut self.nodes[0];
        let fed = engine.feed(&mut self.session, &self.pending, &context, &mut self.out, wire);
        let consumed = fed.consumed;
        assert!(matches!(fed.stop, Stop::NeedInput | Stop::HeldBack), "{:?}", fed.stop);
        engine.resume(&mut self.session, NOW, &mut self.out, wire);
        self.pending.drain(..consumed);
        self.record_held();
        self.post(0);
        if self.nodes[0].engine.has_replies() {
            self.complete();
            self.feed();
        }
    }

    /// Passes the client what has arrived for it.
    fn complete(&mut self) {
        let (session, out) = (&mut self.session, &mut self.out);
        self.nodes[0].engine.take_replies(|requester, response| {
            let completion = Completion::Response(response);
            session.pipeline.complete(requester.sequence, completion, NOW, out);
        });
        self.record_held();
    }

    fn record_held(&mut self) {
        let pipeline = &self.session.pipeline;
        let held = self.out.unread + pipeline.bytes_held() + pipeline.bytes_reserved();
        self.held_max = self.held_max.max(held);
    }

    fn post(&mut self, from: usize) {
        let body = std::mem::take(&mut self.nodes[from].wire.body);
        if !body.is_empty() {
            self.frames.push_back((1 - from, body));
        }
    }

    /// One frame arrives.
    fn deliver(&mut self) {
        let Some((to, body)) = self.frames.pop_front() else { return };
        let Node { engine, wire } = &mut self.nodes[to];
        engine.frame(self.peers[1 - to], &body, NOW, wire);
        self.complete();
        self.post(to);
        self.feed();
    }

    fn is_done(&self) -> bool {
        self.frames.is_empty() && self.pending.is_empty() && self.session.pipeline.is_empty()
    }
}

/// Returns the replies of a standalone node.
fn alone(input: &[u8]) -> Vec<u8> {
    let mut node = ringlane_testing::node::TestNode::new(NodeSettings::default());
    node.talk(input, &[], &[0]);
    node.out.bytes
}

/// One request, by what was drawn for it.
fn request((kind, key, bytes): (u8, u8, usize)) -> String {
    let value = char::from(b'a' + (bytes % 26) as u8).to_string().repeat(bytes);
    match kind {
        0..=4 => format!("get key{key}\r\n"),
        5 => format!("set key{key} 0 0 {bytes}\r\n{value}\r\n"),
        6 => format!("gat 100 key{key}\r\n"),
        7 => format!("touch key{key} 100\r\n"),
        8 => format!("mg key{key} s f k\r\n"),
        _ => format!("delete key{key}\r\n"),
    }
}

/// A command of Redis' protocol.
fn command(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    words.iter().for_each(|word| Arguments::push(&mut bytes, word));
    bytes
}

/// One command that calls a function, or stands among them, by what was drawn for it.
fn call((kind, key, bytes): (u8, u8, usize)) -> Vec<u8> {
    let (key, value) = (format!("key{key}").into_bytes(), vec![b'a' + (bytes % 26) as u8; bytes]);
    match kind {
        0..=2 => command(&[b"SET", &key, &value]),
        3 => command(&[b"GET", &key]),
        4 | 5 => command(&[b"GETRANGE", &key, b"0", b"-1"]),
        6 | 7 => command(&[b"GETSET", &key, &value]),
        8 | 9 => command(&[b"GETDEL", &key]),
        10 => command(&[b"SETRANGE", &key, b"5000", b"part"]),
        11 => command(&[b"SET", &key, b"short", b"XX", b"GET"]),
        12 => command(&[b"MGET", &key, b"key1", b"key2"]),
        _ => command(&[b"BITFIELD", &key, b"INCRBY", b"u8", b"16", b"1"]),
    }
}

/// Feeds `input` to one of two nodes, whose client reads as `turns` dictates. The node must reply
/// like a standalone node, and hold little for the client beyond the longest reply, which has
/// `values` values. Returns the replies.
fn replies_as_if_alone(
    replication: Replication,
    input: &[u8],
    turns: &[u8],
    values: usize,
) -> Result<Vec<u8>, TestCaseError> {
    let mut pair = Pair::new(replication);
    pair.pending = input.to_vec();
    pair.feed();
    let mut steps = 0;
    while !pair.is_done() {
        // The client reads now and then.
        if turns[steps % turns.len()] < 2 || steps > 100_000 {
            pair.out.unread = 0;
            pair.feed();
        }
        pair.deliver();
        steps += 1;
        prop_assert!(steps < 200_000, "nothing goes on");
    }
    prop_assert!(pair.out.bytes == alone(input));
    let bound = HELD_BYTES_MAX + (values + 1) * VALUE_BYTES_MAX;
    prop_assert!(pair.held_max <= bound, "{} bytes were held", pair.held_max);
    Ok(pair.out.bytes)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_client_reads_other_nodes_as_its_own_and_little_is_held_for_it(
        (replicas, reads) in prop::sample::select(vec![(1u8, 1u8), (2, 1), (2, 2)]),
        values in prop::collection::vec(1..VALUE_BYTES_MAX, 8),
        requests in prop::collection::vec((0..10u8, 0..8u8, 1..VALUE_BYTES_MAX), 1..120),
        turns in prop::collection::vec(0..8u8, 1..40),
    ) {
        let stores: String = (0..).zip(&values).map(|(key, &bytes)| request((5, key, bytes))).collect();
        let rest: String = requests.into_iter().map(request).collect();
        // After many short replies, many requests are issued at once.
        let input = "get none\r\n".repeat(400) + &stores + &rest;
        let replication = Replication::new(replicas, replicas, reads).expect("valid");
        replies_as_if_alone(replication, input.as_bytes(), &turns, 1)?;
    }

    #[test]
    fn functions_of_other_nodes_work_as_its_own(
        (replicas, reads) in prop::sample::select(vec![(1u8, 1u8), (2, 1), (2, 2)]),
        calls in prop::collection::vec((0..14u8, 0..8u8, 1..VALUE_BYTES_MAX), 1..120),
        turns in prop::collection::vec(0..8u8, 1..40),
    ) {
        let mut input = command(&[b"GET", b"none"]).repeat(400);
        calls.into_iter().for_each(|drawn| input.extend(call(drawn)));
        let replication = Replication::new(replicas, replicas, reads).expect("valid");
        let replies = replies_as_if_alone(replication, &input, &turns, 3)?;
        prop_assert!(replies.starts_with(b"$-1\r\n"), "it speaks Redis' protocol");
    }
}

#[test]
fn an_answer_without_the_value_travels_without_it() {
    let mut pair = Pair::new(Replication::new(1, 1, 1).expect("valid"));
    let mut run = |input: String| {
        pair.pending = input.into_bytes();
        pair.feed();
        let mut sent = 0;
        while !pair.is_done() {
            sent += pair.frames.iter().map(|(_, body)| body.len()).sum::<usize>();
            pair.out.unread = 0;
            pair.deliver();
        }
        (std::mem::take(&mut pair.out.bytes), sent)
    };
    // Some of the keys are the other node's.
    for key in 0..8 {
        run(request((5, key, VALUE_BYTES_MAX)));
        let (reply, _) = run(format!("mg key{key} s\r\n"));
        assert_eq!(reply, format!("HD s{VALUE_BYTES_MAX}\r\n").as_bytes());
        let (reply, sent) = run(format!("touch key{key} 100\r\nmg key{key}\r\nme key{key}\r\n"));
        assert!(reply.starts_with(b"TOUCHED\r\nHD\r\nME "));
        assert!(sent < 1000, "{sent} bytes between nodes");
    }
}

#[test]
fn no_write_overtakes_a_read_that_waits_for_room_on_a_link() {
    // The pipeline can hold the longest value, so the read has no reply limit to exceed.
    let mut pair = Pair::with_pipeline(Replication::new(1, 1, 1).expect("valid"), 64 << 20);
    let settle = |pair: &mut Pair| {
        for _ in 0..8 {
            pair.out.unread = 0;
            pair.feed();
            pair.deliver();
        }
    };
    let mut waits = 0;
    for key in 0..8 {
        pair.pending = request((5, key, VALUE_BYTES_MAX)).into_bytes();
        settle(&mut pair);
        pair.out.bytes.clear();
        pair.nodes[1].wire.is_congested = true;
        pair.pending = format!("get key{key}\r\ndelete key{key}\r\n").into_bytes();
        settle(&mut pair);
        waits += u32::from(!pair.is_done());
        let (Node { engine, wire }, requester) = (&mut pair.nodes[1], pair.peers[0]);
        wire.is_congested = false;
        engine.coordinate(NOW, wire, |coordinator, turn| {
            coordinator.on_buffer_available(requester, turn)
        });
        pair.post(1);
        settle(&mut pair);
        assert!(pair.out.bytes.starts_with(b"VALUE ") && pair.out.bytes.ends_with(b"DELETED\r\n"));
    }
    assert!(waits > 0, "some of the keys are the other node's");
}

#[test]
fn with_one_copy_a_request_waits_for_the_write_before_it() {
    let mut pair = Pair::new(Replication::new(1, 1, 1).expect("valid"));
    let mut forwarded = 0;
    for key in 0..8 {
        pair.pending =
            [request((5, key, 1)), request((5, key, 2)), request((0, key, 0))].concat().into();
        pair.feed();
        while let Some((_, frame)) = pair.frames.front() {
            // Otherwise a new view might hand the first request back while the second executes.
            assert_eq!(ringlane_cluster::message::Messages::new(frame).count(), 1);
            forwarded += 1;
            pair.deliver();
        }
        assert!(pair.is_done() && pair.out.bytes.ends_with(b"cc\r\nEND\r\n"));
    }
    assert!(forwarded > 0, "some of the keys are the other node's");
}
