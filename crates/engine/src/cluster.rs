//! Cluster mode of the engine: serves a request from the local shard, or passes it to the core's
//! replication coordinator.
//!
//! A key whose sole replica is this node is served locally, as on a standalone node, except that
//! the cluster assigns the version. All other requests go to the coordinator, which responds later.
//! These responses are buffered, so that the owner of the connections can distribute them while the
//! engine is not borrowed.

use std::collections::BTreeSet;
use std::time::Duration;

use arrayvec::ArrayVec;
use ringlane_coordinator::PeerTicket;
use ringlane_types::data::{DataWriter, EncodedResp};

use super::{BATCH, Engine, Session};
use crate::observers::tracking::Invalidated;
use records::{ShardRecords, enable_tombstones};
use ringlane_cluster::message::{Messages, WaitNote};
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::link::{Peer, PeerBuffer};
use ringlane_cluster_types::mode::Mode;
use ringlane_cluster_types::record::RetentionTimes;
use ringlane_cluster_types::version::Version;
use ringlane_coordinator::{
    AckCount, ClientRef, Coordinator, Effects, NotStored, RemoteEvent, Turn,
};
use ringlane_ring::Point;
use ringlane_shard::Shard;
use ringlane_types::call::Arguments;
use ringlane_types::channel::Publication;
use ringlane_types::codec;
use ringlane_types::key::{Database, Databases, Key, KeyBuf};
use ringlane_types::program::{Program, ProgramCall};
use ringlane_types::request::{Consistency, Request, Response};
use ringlane_types::time::Instant;

pub(crate) mod changes;
pub mod records;

/// Capacity that the response buffer may retain between uses.
const REPLY_BYTES_KEPT: usize = 256 << 10;

/// Replaces the core number in the [`ClientRef`] under which a coordinator responds to a
/// transaction.
pub(super) const FOR_TRANSACTION: u32 = u32::MAX;
/// Replaces the core number in responses to an ack count.
const FOR_ACK_COUNT: u32 = u32::MAX - 1;
/// Replaces the core number for a query of [`Engine::query_peer`].
const FOR_QUERY: u32 = u32::MAX - 2;

/// A step of a query between this core and a core of another node.
#[derive(Debug)]
pub enum QueryEvent {
    /// Another node waits for the reply to this query.
    Received(PeerTicket, Vec<u8>),
    /// The query with this owner and number has ended, with a reply or without one.
    Ended(u32, u32, Option<Vec<u8>>),
}

/// Identifies the WAIT command that needs an ack count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckCountRequester {
    /// The client's core.
    pub core: u16,
    /// That core's ID for the WAIT command.
    pub wait: u32,
    /// The index of the key among the command's keys.
    pub key: u32,
}

impl AckCountRequester {
    pub(crate) fn client(self) -> ClientRef {
        let Self { core, wait, key } = self;
        ClientRef { core: FOR_ACK_COUNT, connection: wait, generation: core.into(), sequence: key }
    }

    fn of(client: ClientRef) -> Self {
        Self { core: client.generation as u16, wait: client.connection, key: client.sequence }
    }
}

/// Collects messages for other nodes. [`Effects`] documents each method.
pub trait PeerOutbox {
    /// The buffer for messages to `to`; `None` without a link.
    fn buffer_for(&mut self, to: Peer) -> Option<&mut Vec<u8>>;

    /// The buffer for a request of about `bytes` to `to`, if it fits.
    fn request_buffer(&mut self, to: Peer, _bytes: usize) -> PeerBuffer<'_> {
        self.buffer_for(to).map_or(PeerBuffer::Unlinked, PeerBuffer::Open)
    }

    /// Like `request_buffer`, for a request that `to` is to coordinate.
    fn forward_buffer(&mut self, to: Peer, bytes: usize) -> PeerBuffer<'_> {
        self.request_buffer(to, bytes)
    }

    /// Whether a long reply to `to` can be built now.
    fn takes_long_reply(&mut self, _to: Peer) -> bool {
        true
    }

    /// Returns the monotonic time.
    fn uptime(&self) -> Duration {
        Duration::MAX
    }

    /// Returns the current time within a turn that began at `now`.
    fn present_time(&self, now: Instant) -> Instant {
        now
    }
}

/// An outbox without links.
pub struct NoPeers;

impl PeerOutbox for NoPeers {
    fn buffer_for(&mut self, _to: Peer) -> Option<&mut Vec<u8>> {
        None
    }
}

/// The additional state of an engine in cluster mode.
pub(super) struct ClusterPart {
    coordinator: Coordinator,
    replies: Replies,
    pub(crate) programs: ProgramSetup,
    /// Local flushes that must be announced to other nodes' cores before any further request.
    unannounced: Option<Box<Flushed>>,
    /// Local flushes to report to the cluster manager, which ensures that every node is notified.
    unreported: Option<Box<Flushed>>,
    /// Connections whose next message waits for capacity on a link.
    pub(crate) held_publishers: BTreeSet<u32>,
}

/// Makes the program for the arguments of a script's step.
type ScriptStarter = dyn Fn(Arguments<'_>, Database) -> Option<Box<dyn Program>> + Send;

/// The settings of the programs that a coordinator runs.
#[derive(Default)]
pub(crate) struct ProgramSetup {
    /// `None` on a node that runs no scripts.
    pub(crate) scripts: Option<Box<ScriptStarter>>,
    pub(crate) default_ttl: Option<Duration>,
}

/// Outgoing responses, as encoded by the codec.
#[derive(Default)]
struct Replies {
    bytes: Vec<u8>,
    list: Vec<(ClientRef, usize)>,
    settled: Option<u64>,
    /// The kinds of records that could not be stored and have not been logged, each once.
    not_stored: Vec<NotStored>,
    /// When they may be logged again.
    not_stored_due: Instant,
    /// Messages published by clients of other nodes.
    publications: Vec<(Publication, Option<PeerTicket>)>,
    queries: Vec<QueryEvent>,
    invalidated: Invalidated,
    remote_events: Option<changes::RemoteEvents>,
    wait_notes: Vec<WaitNote>,
    /// Encoded reports of sidecars that other nodes have passed on.
    reports: Vec<(KeyBuf, Vec<u8>)>,
    ack_counts: Vec<(AckCountRequester, AckCount)>,
}

/// The environment of one core's coordinator during one call.
pub struct TurnEffects<'h, L: ?Sized> {
    links: &'h mut L,
    replies: &'h mut Replies,
    programs: &'h ProgramSetup,
}

impl<L: PeerOutbox + ?Sized> Effects for TurnEffects<'_, L> {
    #[inline]
    fn buffer_for(&mut self, to: Peer) -> Option<&mut Vec<u8>> {
        self.links.buffer_for(to)
    }

    #[inline]
    fn request_buffer(&mut self, to: Peer, bytes: usize) -> PeerBuffer<'_> {
        self.links.request_buffer(to, bytes)
    }

    #[inline]
    fn forward_buffer(&mut self, to: Peer, bytes: usize) -> PeerBuffer<'_> {
        self.links.forward_buffer(to, bytes)
    }

    #[inline]
    fn takes_long_reply(&mut self, to: Peer) -> bool {
        self.links.takes_long_reply(to)
    }

    #[inline]
    fn present_time(&self, now: Instant) -> Instant {
        self.links.present_time(now)
    }

    #[inline]
    fn uptime(&self) -> Duration {
        self.links.uptime()
    }

    fn script(&mut self, step: Arguments<'_>, database: Database) -> Option<Box<dyn Program>> {
        self.programs.scripts.as_ref()?(step, database)
    }

    fn default_ttl(&self) -> Option<Duration> {
        self.programs.default_ttl
    }

    fn reply(&mut self, requester: ClientRef, response: &Response<'_>) {
        let bytes = codec::append_response(response, &mut self.replies.bytes);
        self.replies.list.push((requester, bytes));
    }

    #[inline]
    fn pass_on(&mut self, requester: ClientRef, response: &[u8]) {
        self.replies.bytes.extend_from_slice(response);
        self.replies.list.push((requester, response.len()));
    }

    fn publish(&mut self, publication: Publication, ticket: Option<PeerTicket>) {
        self.replies.publications.push((publication, ticket));
    }

    fn serve_query(&mut self, ticket: PeerTicket, body: &[u8]) {
        self.replies.queries.push(QueryEvent::Received(ticket, body.to_vec()));
    }

    fn end_query(&mut self, requester: ClientRef, reply: Option<&[u8]>) {
        if requester.core == FOR_QUERY {
            let owner = requester.generation;
            let number = requester.connection;
            return self.replies.queries.push(QueryEvent::Ended(
                owner,
                number,
                reply.map(Vec::from),
            ));
        }
        // The other queries count the subscribers of a PUBLISH.
        let count = reply.and_then(<[u8]>::first_chunk).map_or(0, |it| u32::from_le_bytes(*it));
        let mut data = Vec::new();
        DataWriter(&mut data).integer(count.into());
        self.reply(requester, &Response::Data(EncodedResp(&data)));
    }

    fn invalidate(&mut self, key: Option<Key<'_>>) {
        self.replies.invalidated.add(key);
    }

    fn notify_event(&mut self, event: RemoteEvent<'_>) {
        self.replies.remote_events.get_or_insert_default().add(event);
    }

    fn record_wait(&mut self, note: WaitNote) {
        self.replies.wait_notes.push(note);
    }

    fn apply_report(&mut self, key: Key<'_>, report: &[u8]) {
        self.replies.reports.push((key.into(), report.to_vec()));
    }

    fn report_not_stored(&mut self, what: NotStored) {
        if !self.replies.not_stored.contains(&what) {
            self.replies.not_stored.push(what);
        }
    }

    fn ranges_complete(&mut self, epoch: u64) {
        self.replies.settled = Some(epoch);
    }
}

/// The parameters of a request to replicas.
pub(super) struct ReplicaRequest<'r, 'b> {
    pub request: &'r Request<'b>,
    /// The consistency.
    pub consistency: Consistency,
    /// The key's position on the ring.
    pub point: Point,
}

impl ClusterPart {
    /// Executes a request for a key with this node as the sole replica, under a version assigned by
    /// the cluster.
    #[inline(never)]
    pub(super) fn execute<'s>(
        &mut self,
        shard: &'s mut Shard,
        request: &Request<'_>,
        now: Instant,
    ) -> Response<'s> {
        let version = match request.operation.may_change() {
            true => self.coordinator.next_version(now),
            false => Version::NONE,
        };
        ShardRecords::new(shard).execute_local(request, version, now)
    }

    #[inline]
    pub(crate) fn coordinator(&self) -> &Coordinator {
        &self.coordinator
    }

    /// Takes the flush that must be announced to other nodes before this core's next request.
    #[inline]
    pub(crate) fn take_unannounced(&mut self) -> Option<Box<Flushed>> {
        self.unannounced.take()
    }

    /// Calls the coordinator with its environment.
    #[inline]
    pub(crate) fn coordinate<L: PeerOutbox + ?Sized>(
        &mut self,
        shard: &mut Shard,
        now: Instant,
        links: &mut L,
        call: impl FnOnce(&mut Coordinator, &mut Turn<'_, ShardRecords<'_>, TurnEffects<'_, L>>),
    ) {
        let Self { coordinator, replies, programs, .. } = self;
        let effects = &mut TurnEffects { links, replies, programs };
        call(coordinator, &mut Turn { now, store: &mut ShardRecords::new(shard), effects });
    }
}

impl Engine {
    /// Puts this engine into cluster mode, with `tombstone_bytes` for deletions. Its shard must be empty.
    pub fn join_cluster(
        &mut self,
        coordinator: Coordinator,
        retention: &RetentionTimes,
        tombstone_bytes: u64,
    ) {
        enable_tombstones(&mut self.storage.shard, retention, tombstone_bytes);
        if !coordinator.keeps_one_copy() {
            self.storage.shard.expect_replicas();
        }
        self.storage.cluster = Some(Box::new(ClusterPart {
            coordinator,
            replies: Replies::default(),
            programs: ProgramSetup { scripts: None, default_ttl: self.router.config().default_ttl },
            unannounced: None,
            unreported: None,
            held_publishers: BTreeSet::new(),
        }));
    }

    /// Returns the coordinator mutably, in cluster mode.
    pub fn coordinator_mut(&mut self) -> Option<&mut Coordinator> {
        self.storage.cluster.as_mut().map(|cluster_part| &mut cluster_part.coordinator)
    }

    /// Bytes of requests that other nodes may forward now, for this core to coordinate.
    pub fn forward_capacity(&self) -> usize {
        self.storage.coordinator().map_or(0, Coordinator::forward_capacity)
    }

    /// Flushes `databases` on all nodes up to `version`, and here at once. That replaces their delayed flushes.
    pub fn flush_everywhere(&mut self, databases: Databases, version: Version, now: Instant) {
        let coordinator = self.coordinator_mut().expect("the engine is in cluster mode");
        let flushed = Flushed::of(databases, version);
        coordinator.cancel_delayed_flushes(&flushed);
        self.begin_flush(flushed, now);
    }

    /// Executes the delayed flushes that are due, on all nodes.
    #[inline]
    pub fn flush_if_due(&mut self, now: Instant, uptime: impl FnOnce() -> Duration) {
        let Some(coordinator) = self.coordinator_mut() else { return };
        if coordinator.next_flush().is_some_and(|due| due <= now) {
            let flushed = coordinator.take_due_flushes(now, uptime());
            self.begin_flush(flushed, now);
        }
    }

    #[cold]
    fn begin_flush(&mut self, flushed: Flushed, now: Instant) {
        let cluster_part = self.storage.cluster.as_mut().expect("the engine is in cluster mode");
        if flushed == Flushed::NOTHING {
            return;
        }
        for reported in [&mut cluster_part.unannounced, &mut cluster_part.unreported] {
            reported.get_or_insert_default().add(&flushed);
        }
        self.storage
            .coordinate(now, &mut NoPeers, |coordinator, turn| coordinator.flush(&flushed, turn));
    }

    /// Notifies the linked cores of the cluster-wide flushes that this core has begun. Returns what
    /// the flushes cover.
    pub fn announce_flushes(
        &mut self,
        now: Instant,
        links: &mut (impl PeerOutbox + ?Sized),
    ) -> Option<Flushed> {
        let cluster_part = self.storage.cluster.as_mut()?;
        let unreported = cluster_part.unreported.take();
        if let Some(flushed) = cluster_part.unannounced.take() {
            self.storage.coordinate(now, links, |coordinator, turn| {
                coordinator.announce_flush(*flushed, turn);
            });
        }
        unreported.map(|flushed| *flushed)
    }

    /// Returns when the coordinator next has work or, on a standalone node, when a flush is due.
    pub fn next_deadline(&self) -> Option<Instant> {
        let Some(cluster_part) = &self.storage.cluster else {
            return self.transactions.next_flush();
        };
        let unreported = cluster_part.unreported.as_ref().map(|_| Instant::default());
        let coordinator = &cluster_part.coordinator;
        let due = [coordinator.next_deadline(), coordinator.next_flush(), unreported];
        due.into_iter().flatten().min()
    }

    /// Handles a frame from another node's core. An empty `body` signals that part of a long
    /// message has arrived, or that the peer has consumed one. While one message is handled, the
    /// data of the next ones is prefetched.
    pub fn frame(
        &mut self,
        from: Peer,
        body: &[u8],
        now: Instant,
        links: &mut (impl PeerOutbox + ?Sized),
    ) {
        if let Some(cluster_part) = &mut self.storage.cluster {
            cluster_part.coordinator.heard(from, body.is_empty(), now);
        }
        let mut messages = Messages::new(body).flatten();
        loop {
            let batch: ArrayVec<_, BATCH> = messages.by_ref().take(BATCH).collect();
            if batch.len() > 1 {
                let coordinator = self.storage.coordinator();
                let keys = batch.iter().filter_map(|message| coordinator?.key_of(message));
                let hashes: ArrayVec<_, BATCH> =
                    keys.map(|key| self.storage.shard.hash_key(key)).collect();
                self.prefetch(hashes.iter().copied());
            }
            if batch.is_empty() {
                return;
            }
            self.storage.coordinate(now, links, |coordinator, turn| {
                for message in batch {
                    coordinator.message(from, message, turn);
                }
            });
        }
    }

    /// Passes the buffered responses to `give`. Returns the epoch up to which all data has arrived,
    /// if that epoch has changed.
    pub fn take_replies(&mut self, mut give: impl FnMut(ClientRef, &Response<'_>)) -> Option<u64> {
        let replies = &mut self.storage.cluster.as_mut()?.replies;
        let mut rest = &replies.bytes[..];
        for (requester, bytes) in replies.list.drain(..) {
            let (response, after) = rest.split_at(bytes);
            rest = after;
            if requester.core == ClientRef::FOR_BACKING {
                self.backing.iter_mut().for_each(|it| it.receive(requester, response));
                continue;
            }
            match &mut codec::decode_response(response) {
                Ok(response) if requester.core == FOR_TRANSACTION => {
                    self.transactions.replicating.replied(requester, response);
                }
                Ok(response) if requester.core == FOR_ACK_COUNT => {
                    replies
                        .ack_counts
                        .push((AckCountRequester::of(requester), AckCount::replied_by(response)));
                }
                Ok(response) => {
                    self.storage.hooks.finish_late(response);
                    if requester.core != self.router.core() {
                        self.traffic.served += u64::from(response.is_executed());
                    }
                    give(requester, response);
                }
                Err(error) => panic!("written by this core, but {error:?}"),
            }
        }
        replies.bytes.clear();
        replies.bytes.shrink_to(REPLY_BYTES_KEPT);
        replies.settled.take()
    }

    /// Takes the reports on backed keys that other nodes have passed on.
    pub(crate) fn take_reports(&mut self) -> Vec<(KeyBuf, Vec<u8>)> {
        let cluster_part = self.storage.cluster.as_mut();
        cluster_part.map_or_else(Vec::new, |part| std::mem::take(&mut part.replies.reports))
    }

    /// Takes the ack counts that were among the responses.
    #[inline]
    pub fn take_ack_counts(&mut self) -> Vec<(AckCountRequester, AckCount)> {
        let cluster_part = self.storage.cluster.as_mut();
        cluster_part.map_or_else(Vec::new, |part| std::mem::take(&mut part.replies.ack_counts))
    }

    /// Takes the messages that clients of other nodes have published, for the subscribers of all cores.
    #[inline]
    pub fn take_publications(&mut self) -> Vec<(Publication, Option<PeerTicket>)> {
        let cluster_part = self.storage.cluster.as_mut();
        cluster_part.map_or_else(Vec::new, |part| std::mem::take(&mut part.replies.publications))
    }

    /// Sends a query to a core of another node. `owner` and `number` return in its
    /// [`QueryEvent::Ended`].
    pub fn query_peer(
        &mut self,
        owner: u32,
        number: u32,
        to: Peer,
        body: &[u8],
        now: Instant,
        links: &mut impl PeerOutbox,
    ) {
        let requester =
            ClientRef { core: FOR_QUERY, connection: number, generation: owner, sequence: 0 };
        self.coordinate(now, links, |it, turn| it.query(requester, to, body, now, turn.effects));
    }

    /// Takes the queries of other nodes, and the replies to the queries of this core.
    pub fn take_query_events(&mut self) -> Vec<QueryEvent> {
        let cluster_part = self.storage.cluster.as_mut();
        cluster_part.map_or_else(Vec::new, |part| std::mem::take(&mut part.replies.queries))
    }

    /// Takes other nodes' notifications about blocked clients.
    #[inline]
    pub fn take_wait_notes(&mut self) -> Vec<WaitNote> {
        let cluster_part = self.storage.cluster.as_mut();
        cluster_part.map_or_else(Vec::new, |part| std::mem::take(&mut part.replies.wait_notes))
    }

    /// Returns the kinds of records that replication could not store, at most every 30 s.
    pub fn take_not_stored(&mut self, now: Instant) -> Vec<NotStored> {
        let Some(cluster_part) = self.storage.cluster.as_mut() else { return Vec::new() };
        let replies = &mut cluster_part.replies;
        if replies.not_stored.is_empty() || now < replies.not_stored_due {
            return Vec::new();
        }
        replies.not_stored_due = now.after(Duration::from_secs(30));
        std::mem::take(&mut replies.not_stored)
    }

    /// Whether there are buffered responses.
    #[inline]
    pub fn has_replies(&self) -> bool {
        self.storage.cluster.as_ref().is_some_and(|cluster_part| {
            let Replies { list, settled, publications, .. } = &cluster_part.replies;
            !list.is_empty() || settled.is_some() || !publications.is_empty()
        })
    }

    /// The coordinator, in cluster mode.
    #[inline]
    pub fn coordinator(&self) -> Option<&Coordinator> {
        self.storage.coordinator()
    }

    /// The mode of this core's coordinator, if the cluster [spreads its keys](Mode::spreads_keys).
    #[inline]
    pub fn coordinator_mode(&self) -> Option<Mode> {
        self.coordinator().map(Coordinator::mode)
    }

    /// The ring position of `key`, if there is a ring.
    #[inline]
    pub fn point(&self, key: Key<'_>) -> Option<Point> {
        self.storage.point(key)
    }

    /// Whether no further requests should be started, because too many are in flight.
    #[inline]
    pub fn is_saturated(&self) -> bool {
        self.storage.is_saturated()
    }

    /// Calls the coordinator, if there is one.
    pub fn coordinate<L: PeerOutbox + ?Sized>(
        &mut self,
        now: Instant,
        links: &mut L,
        call: impl FnOnce(&mut Coordinator, &mut Turn<'_, ShardRecords<'_>, TurnEffects<'_, L>>),
    ) {
        self.storage.coordinate(now, links, call);
    }

    /// Records that a connection writes these keys, for a later WAIT.
    pub fn record_written<'k>(
        &self,
        session: &mut Session,
        keys: impl IntoIterator<Item = Key<'k>>,
    ) {
        session.record_written(self.coordinator(), keys);
    }

    /// Like `record_written`, for the keys that a program may change.
    pub fn record_changed_by(
        &self,
        session: &mut Session,
        call: ProgramCall<'_>,
        database: Database,
    ) {
        session.record_changed_by(self.coordinator(), call, database);
    }

    /// Starts an ack count for a key of this core. [`Engine::take_ack_counts`] returns the result.
    pub fn begin_ack_count(
        &mut self,
        requester: AckCountRequester,
        key: Key<'_>,
        ack_count: AckCount,
        now: Instant,
        links: &mut impl PeerOutbox,
    ) {
        self.storage.coordinate(now, links, |coordinator, turn| {
            coordinator.take_ack_count(requester.client(), key, ack_count, turn);
        });
    }
}
