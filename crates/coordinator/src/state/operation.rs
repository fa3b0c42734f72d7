//! The state of one operation, a request in progress on the coordinator: its request, requester and
//! current phase.
//!
//! The [`Task`] stays the same from start to end. A reply, a lost link or a new view yields a
//! [`Step`], which the coordinator executes (`Coordinator::run`).

use super::phase::{Phase, Read, Write};
use super::settings::Settings;
use super::transaction_keys::{Decision, Transaction};
use crate::ClientRef;
use ringlane_cluster::message::OperationId;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::record::RecordBuf;
use ringlane_cluster_types::version::Version;
use ringlane_ring::Point;
use ringlane_types::call::KeyCommand;
use ringlane_types::codec;
use ringlane_types::command::Access;
use ringlane_types::key::{Database, Key, KeyBuf};
use ringlane_types::request::{Consistency, Delete, Operation as Command, ReplyLimit, Request};
use ringlane_types::time::Instant;

/// Capacity that a finished operation's buffers may keep.
pub(crate) const BYTES_KEPT: usize = 4 << 10;

/// The requester that waits for an operation to end.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Origin {
    /// A client of this node.
    Client(ClientRef),
    /// Another node, which forwarded the request and waits for the reply to its own operation.
    Node(Peer, OperationId),
    /// Another node, whose message waits until this core has the requested key. Without a message
    /// there is no waiter, and the operation only fetches the key.
    Message(Peer),
}

/// Classifies a request by its effect on the key, which determines how the request is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Reads only the value, so a cached copy can serve the request.
    PlainGet,
    /// Any other read that changes nothing.
    Read,
    /// A meta get that changes the item only if the item is stale and no client has the lease yet.
    /// The request counts as a read until the newest record shows otherwise, since a read can be
    /// retried on any node.
    LeaseRead,
    /// A scan step in a collection. Its cursor is valid only on the first reachable replica.
    Scan,
    /// Requests the next part of a long reply, which only one node holds.
    ContinueReply,
    /// Asks how many replicas hold the record.
    AckCount,
    /// Replaces the record unconditionally: a plain set.
    Overwrite,
    /// A write whose result depends on the current record.
    Change,
}

impl Kind {
    /// Whether such a request is computed from the current record, and must not be applied over
    /// another one.
    #[inline]
    pub(crate) fn is_guarded(self, settings: &Settings) -> bool {
        self == Kind::Change && settings.copies().replicas() > 1
    }

    pub(crate) fn of(command: &Command<'_>) -> Self {
        match command.access() {
            Access::Overwrite => Self::Overwrite,
            Access::Write => Self::Change,
            Access::Read | Access::None => match command {
                Command::Get(get) if get.is_plain() => Self::PlainGet,
                Command::Call(call) if call.function == KeyCommand::AckCount => Self::AckCount,
                Command::Call(call) if call.function == KeyCommand::ContinueReply => {
                    Self::ContinueReply
                }
                Command::Call(call)
                    if matches!(
                        call.function,
                        KeyCommand::SScan | KeyCommand::HScan | KeyCommand::ZScan
                    ) =>
                {
                    Self::Scan
                }
                command if command.may_change() => Self::LeaseRead,
                _ => Self::Read,
            },
        }
    }

    pub(crate) fn may_change(self) -> bool {
        matches!(self, Self::Overwrite | Self::Change)
    }
}

/// The requester, kind, consistency and deadline of an operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestInfo {
    pub origin: Origin,
    pub kind: Kind,
    pub consistency: Consistency,
    /// Where its key is on the ring.
    pub point: Point,
    /// The deadline. The operation timeout counts from arrival, including any time in a queue.
    pub until: Instant,
}

/// Determines which node assigns the version of a forwarded set. For a forwarded delete the version
/// is a bound: the delete removes only older records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Versioning {
    /// The forwarding node may still assign a version.
    Open,
    /// The forwarding node has assigned this version, and no other may be used.
    Fixed(Version),
    /// Like `Fixed`, after an attempt that may have taken effect: its coordinator went silent, or
    /// a view change interrupted it.
    Repeated(Version),
    /// The coordinator assigns the version, since the fixed one was too old.
    ByCoordinator,
}

impl Versioning {
    /// The only version that the write may have, if there is one.
    pub(crate) fn fixed(self) -> Option<Version> {
        match self {
            Self::Fixed(version) | Self::Repeated(version) => Some(version),
            Self::Open | Self::ByCoordinator => None,
        }
    }
}

/// A request's place in its [chain](crate::groups::chains).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ChainLink {
    /// False for the requests of other nodes, and for those from before the migration.
    pub(crate) is_linked: bool,
    pub(crate) predecessor: Option<OperationId>,
    pub(crate) successor: Option<OperationId>,
    /// Its last attempt has named a predecessor.
    pub(crate) has_followed: bool,
    /// A later request has its reply, so this one must not be executed again.
    pub(crate) is_overtaken: bool,
}

/// What a write has said of itself, when it was sent to a leader that may have executed it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dispatch {
    pub(crate) term: u64,
    pub(crate) version: Version,
    /// The sender has given that leader up.
    pub(crate) is_repeated: bool,
}

/// Whether a read has gone to a replica [in its zone](crate::groups::nearby).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Nearby {
    Untried,
    Asked,
    Refused,
}

impl Nearby {
    /// Records a refusal. True if that replica had been asked, so that the read goes to the leader at once.
    pub(crate) fn on_refused(&mut self) -> bool {
        std::mem::replace(self, Self::Refused) == Self::Asked
    }
}

/// Buffers that the next operation reuses.
#[derive(Debug, Default)]
struct Buffers {
    key: KeyBuf,
    request: Vec<u8>,
    response: Vec<u8>,
    prior: RecordBuf,
}

/// The state that an operation keeps through all phases.
#[derive(Debug)]
pub(crate) struct Task {
    pub id: OperationId,
    /// The number of request rounds sent to replicas.
    round: u32,
    pub asked: RequestInfo,
    /// The requester has its reply; any remaining work is replication.
    pub replied: bool,
    /// Whether the operation is queued until a tag hold ends.
    pub is_parked: bool,
    /// The request changed nothing on top of an intent, so it must rerun after the decision.
    pub needs_decided_keys: bool,
    /// It has exceeded the core's [share](crate::groups::growth) of memory.
    pub needs_permit: bool,
    /// The request may join a batch, or is one. Later writes of its key may wait for it.
    pub is_batchable: bool,
    /// The operation's read has updated the local replica, or sent the record to an outdated one.
    pub has_repaired: bool,
    /// Some replica of the last read may lack a record on which the request executes.
    pub have_replicas_differed: bool,
    /// The operation has executed a blind write in a strict cluster, and counts in `blind_writes`.
    pub is_blind_write: bool,
    /// A lease may serve the request.
    pub is_hot: bool,
    /// With several groups, the request does without the leader.
    pub reads_any_replica: bool,
    /// How often the read has given up on a silent node.
    pub departures: u8,
    /// How often the read has been tried without the leader since.
    pub inquiries: u8,
    pub nearby: Nearby,
    pub chain: ChainLink,
    pub dispatch: Option<Dispatch>,
    /// The newest version issued for the operation. Replicas may hold a write under it.
    pub version: Version,
    pub versioning: Versioning,
    /// The attempts, here or on other nodes, that may have applied the write.
    pub attempts: u32,
    /// A replica, perhaps this node, that cannot store the key and so cannot coordinate the request.
    pub declined_by: Option<NodeKey>,
    /// The node in whose load the operation is counted.
    pub counted: Option<NodeKey>,
    /// The key has been fetched for all range transfers up to this epoch.
    pub fetched_epoch: u64,
    pub key: KeyBuf,
    /// The request as encoded by the codec, or the message that waits.
    pub request: Vec<u8>,
    /// The response as encoded by the codec.
    pub response: Vec<u8>,
    /// The record that the write replaced here, if the write may have to be undone.
    pub prior: RecordBuf,
    /// All keys, if the request is a transaction.
    pub transaction: Option<Box<Transaction>>,
}

impl Task {
    /// A task without key and request. `buffers` are empty; their capacity is used again.
    fn new(id: OperationId, asked: RequestInfo, buffers: Buffers) -> Self {
        let Buffers { key, request, response, prior } = buffers;
        assert!(key.bytes.is_empty() && request.is_empty() && response.is_empty());
        assert!(prior.version() == Version::NONE && prior.value_bytes() == 0);
        Self {
            id,
            round: 0,
            asked,
            replied: false,
            is_parked: false,
            needs_decided_keys: false,
            needs_permit: false,
            is_batchable: false,
            has_repaired: false,
            have_replicas_differed: false,
            is_blind_write: false,
            is_hot: false,
            reads_any_replica: false,
            departures: 0,
            inquiries: 0,
            nearby: Nearby::Untried,
            chain: ChainLink::default(),
            dispatch: None,
            version: Version::NONE,
            versioning: Versioning::Open,
            attempts: 0,
            declined_by: None,
            counted: None,
            fetched_epoch: 0,
            key,
            request,
            response,
            prior,
            transaction: None,
        }
    }

    /// Records the key of `request`, and the keys of its transaction if it is one.
    #[inline]
    pub(crate) fn set_keys(
        &mut self,
        request: &Request<'_>,
        transaction: Option<Box<Transaction>>,
    ) {
        self.key.set(request.full_key());
        self.transaction = transaction;
    }

    /// Like `set_keys`, and encodes the request of a client, which takes `bytes`.
    #[inline]
    pub(crate) fn set_request(
        &mut self,
        request: &Request<'_>,
        bytes: usize,
        transaction: Option<Box<Transaction>>,
    ) {
        self.set_keys(request, transaction);
        self.request.resize(bytes, 0);
        // Other nodes hash under their own secrets and must not learn this one's.
        codec::encode_request(
            &Request { hash: request.hash.public(), ..*request },
            &mut self.request,
        );
    }

    /// The state of the task's intent.
    #[inline]
    pub(crate) fn decision(&self) -> Decision {
        self.transaction.as_ref().map_or(Decision::Unneeded, |it| it.decision)
    }

    /// Prepares a request whose intent has aborted to be executed again.
    pub(crate) fn forget_intent(&mut self) {
        self.transaction.take_if(|transaction| transaction.is_single_write);
        self.transaction.iter_mut().for_each(|it| it.decision = Decision::Unneeded);
    }

    /// The task's key, or all keys of a transaction.
    #[inline]
    pub(crate) fn keys(&self) -> impl Iterator<Item = Key<'_>> {
        self.keys_or_written(false)
    }

    /// The keys that the task's write has changed.
    #[inline]
    pub(crate) fn written_keys(&self) -> impl Iterator<Item = Key<'_>> {
        self.keys_or_written(true)
    }

    #[inline]
    fn keys_or_written(&self, only_written: bool) -> impl Iterator<Item = Key<'_>> {
        let mut several = self.transaction.as_ref().map(|it| it.keys(only_written));
        let mut only = Some(self.key.get());
        std::iter::from_fn(move || several.as_mut().map_or_else(|| only.take(), Iterator::next))
    }

    /// Starts a new round of requests to replicas. A late reply from an earlier round must not
    /// count, because it has promised or applied another version.
    pub(crate) fn begin_round(&mut self) {
        self.round = self.round.wrapping_add(1);
    }

    /// Whether it is certain that no replica has applied a change for the task.
    pub(crate) fn is_unapplied(&self) -> bool {
        let is_untried = self.attempts == 0 && !matches!(self.versioning, Versioning::Repeated(_));
        is_untried || self.is_read_only()
    }

    /// Whether the request has no effect, and so can be repeated on any node. A transaction of
    /// reads is, although it is coordinated like a write.
    pub(crate) fn is_read_only(&self) -> bool {
        !self.asked.kind.may_change() || self.transaction.as_ref().is_some_and(|it| it.is_read_only)
    }

    /// Whether a round of requests to replicas has begun.
    pub(crate) fn has_begun_round(&self) -> bool {
        self.round > 0
    }

    /// Whether the task is a delete with a version bound that another node has assigned.
    pub(crate) fn is_bounded_for_another_node(&self) -> bool {
        self.asked.kind == Kind::Change
            && matches!(
                (self.versioning, self.asked.origin),
                (Versioning::Fixed(_), Origin::Node(..))
            )
    }

    /// The id in the current round's requests. Only replies with this id count.
    pub(crate) fn round_id(&self) -> OperationId {
        OperationId(self.id.0 | u64::from(self.round << OperationId::SLOT_BITS))
    }

    /// Clears an ended task, keeping only some buffer capacity for reuse.
    pub(crate) fn clear(&mut self) {
        self.release();
        self.transaction = None;
        self.key.database = Database::FIRST;
        self.key.bytes.clear();
        self.key.bytes.shrink_to(BYTES_KEPT);
        assert!(self.held_bytes() == 0, "what is over holds nothing");
    }

    /// Clears the task and returns its buffers.
    fn take_buffers(&mut self) -> Buffers {
        self.clear();
        Buffers {
            key: std::mem::take(&mut self.key),
            request: std::mem::take(&mut self.request),
            response: std::mem::take(&mut self.response),
            prior: std::mem::take(&mut self.prior),
        }
    }

    /// Marks the reply to the requester as sent, which happens exactly once.
    pub(crate) fn set_replied(&mut self) {
        assert!(!self.replied, "a request is answered once");
        self.replied = true;
    }

    /// The length of the longest value that the requester can accept.
    pub(crate) fn reply_limit(&self) -> ReplyLimit {
        let request = codec::decode_request(&self.request).ok();
        let reply_limit = request.and_then(|mut request| request.operation.reply_limit().copied());
        reply_limit.unwrap_or(ReplyLimit::FULL)
    }

    /// Frees the data that is no longer needed once the requester has its reply.
    pub(crate) fn release(&mut self) {
        for buffer in [&mut self.request, &mut self.response] {
            buffer.clear();
            buffer.shrink_to(BYTES_KEPT);
        }
        self.prior.clear();
        self.prior.shrink_to(BYTES_KEPT);
        self.transaction.iter_mut().for_each(|transaction| transaction.release());
    }

    /// Bytes of its key, request, response and former value.
    pub(crate) fn held_bytes(&self) -> usize {
        let own = self.key.bytes.len() + self.request.len() + self.response.len();
        own + self.prior.value_bytes() + self.transaction.as_ref().map_or(0, |it| it.held_bytes())
    }
}

/// The next step of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(crate) enum Step {
    /// The operation waits for a reply, for link capacity or for its next check.
    Wait,
    /// Starts or restarts the operation under the current view.
    Route,
    /// Fetches the key from the former holders of the next view, if there is one.
    Fetch,
    /// The key is complete here, so this core coordinates the operation.
    Coordinate,
    /// Asks replicas for their records and promises.
    Read,
    /// The local record is the newest, so the request is executed on it.
    Execute,
    /// Ends the operation.
    End(Ending),
}

/// How an operation ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The requester already has its reply.
    Replied,
    /// The request was executed, and its response is sent as the reply.
    Executed,
    /// Too few replicas took part.
    Short { needed: u8, reached: u8 },
    /// The request may or may not have been executed.
    Uncertain,
    /// The request was not executed: it would hold too much memory, or its link had no capacity.
    Busy,
    /// The request was not started: the forwarding node must route it again.
    NotBegun,
    /// The version that the forwarding node assigned is not the newest.
    Outdated,
}

/// Whether an operation is still in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Waits,
    Ended,
}

/// One operation.
#[derive(Debug)]
pub(crate) struct Operation {
    pub task: Task,
    pub phase: Phase,
}

impl Operation {
    /// Creates an operation with new buffers.
    pub(crate) fn new(id: OperationId, asked: RequestInfo) -> Self {
        Self { task: Task::new(id, asked, Buffers::default()), phase: Phase::Waiting }
    }

    /// The parts of an operation that is known to be reading.
    #[inline]
    pub(crate) fn reading(&mut self) -> (&mut Task, &mut Read) {
        let Phase::Reading(read) = &mut self.phase else { unreachable!("it is not reading") };
        (&mut self.task, read)
    }

    /// The parts of an operation that is known to be writing.
    #[inline]
    pub(crate) fn writing(&mut self) -> (&mut Task, &mut Write) {
        let Phase::Writing(write) = &mut self.phase else { unreachable!("it is not writing") };
        (&mut self.task, write)
    }

    /// Reuses this operation's memory for a new one, keeping only its buffers' capacity. The two
    /// fields are replaced separately, since `Phase` is large and most variants are small.
    pub(crate) fn renew(&mut self, id: OperationId, asked: RequestInfo) {
        self.task = Task::new(id, asked, self.task.take_buffers());
        self.phase = Phase::Waiting;
    }

    /// Records the outcome of its intent, if that has `version` and is still undecided.
    pub(crate) fn decide(&mut self, version: Version, decision: Decision) {
        if self.task.version == version && self.task.decision() == Decision::Pending {
            self.task.transaction.as_mut().expect("it has an intent").decision = decision;
        }
    }

    /// Whether the operation is waiting for `node`.
    pub(crate) fn waits_for(&self, node: NodeKey) -> bool {
        match &self.phase {
            Phase::Forwarded(forwarded) => forwarded.is_asked(node),
            Phase::Congested(congested) => congested.with.node == node,
            Phase::Fetching(fetch) => fetch.holders.has_asked(node),
            Phase::Reading(read) => read.replicas.has_asked(node),
            Phase::Writing(write) => write.replicas.has_asked(node),
            Phase::Waiting
            | Phase::Queued
            | Phase::Executing
            | Phase::Committing(_)
            | Phase::Inquiring => false,
        }
    }

    /// Returns the first node that was asked to execute or read and has not replied yet.
    pub(crate) fn awaited(&self) -> Option<NodeKey> {
        match &self.phase {
            Phase::Forwarded(forwarded) => Some(forwarded.to.node),
            Phase::Reading(read) => read.replicas.first_asked(),
            _ => None,
        }
    }

    /// Resets the replica on `node` to unasked if it was waiting for link capacity. Returns whether
    /// it was waiting.
    pub(crate) fn end_congestion(&mut self, node: NodeKey) -> bool {
        match &mut self.phase {
            Phase::Fetching(fetch) => fetch.holders.end_congestion(node),
            Phase::Reading(read) => read.replicas.end_congestion(node),
            Phase::Writing(write) => write.replicas.end_congestion(node),
            _ => false,
        }
    }

    /// Like `end_congestion`, for all replicas.
    pub(crate) fn end_congestions(&mut self) {
        match &mut self.phase {
            Phase::Fetching(fetch) => fetch.holders.end_congestions(),
            Phase::Reading(read) => read.replicas.end_congestions(),
            Phase::Writing(write) => write.replicas.end_congestions(),
            _ => {}
        }
    }

    /// How many replicas have taken part in its current phase.
    pub(crate) fn reached(&self) -> usize {
        match &self.phase {
            Phase::Fetching(fetch) => fetch.holders.replied(),
            Phase::Reading(read) => read.replicas.replied(),
            Phase::Writing(write) => write.applied(),
            _ => 0,
        }
    }
}

/// Whether `task` is an unconditional delete with the configured consistency.
pub(crate) fn is_plain_delete(task: &Task) -> bool {
    let operation = codec::decode_request(&task.request).map(|request| request.operation);
    // The deadline of a plain `md` has no effect.
    let is_plain = |delete| Delete { deadline: None, ..delete } == Delete::default();
    task.asked.consistency.is_configured()
        && matches!(operation, Ok(Command::Delete(delete)) if is_plain(delete))
}
