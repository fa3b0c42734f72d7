//! Transactions (MULTI/EXEC and atomic multi-key commands): atomic execution of commands on any
//! keys of a node.
//!
//! A transaction's requests are known before it starts, because no command sees the reply of
//! another. The transaction *claims* the locks of its keys, and then travels between the cores that
//! own them. On the *way up*, in ascending core order, it waits on each core until it has the locks.
//! On the *way down*, each core executes its *part* (its share of the requests) and unlocks. The
//! transaction then returns *home*, to the client's core.
//!
//! ```text
//!            core 0      core 1      core 2
//! locks      a   ->      b   ->      c
//! executes   a   <-      b   <-      c           then home, to the client's core
//! ```
//!
//! - Readers see all changes or none: the keys of parts that have yet to execute are locked, for
//!   reads too.
//! - There is no deadlock, because all cores grant claims in the same order: see `claims`.
//! - Reasons to abort (a watched key has changed, the replies are too long) are detected on the way
//!   up, before any change. A limit that is hit later causes a rollback. Cores that have written
//!   therefore keep their locks until the lowest core is done, and unlock on a second way up.
//!
//! All work is done in slices, one per event-loop iteration, so a long transaction delays only the
//! requests for its keys. A short transaction on one core's keys fits in one slice and needs no
//! locks. If its client's thread runs its cores or can borrow them, it is not even sent: see `execution::inline`.
//!
//! Commands that depend on values, such as RENAME and EVAL, run as state machines: see `program`.
//! `flush` handles FLUSHALL and SWAPDB, `plan` orders all such commands inside MULTI, `rollback`
//! undoes changes, `time` gives all commands one time, `publishing` delivers messages, `handover`
//! waits for blocked clients, `clustered` handles cluster mode, and `continuation` runs long single commands.
//!
//! Rejected alternatives: always locking whole cores, which is simpler but never lets two
//! transactions run concurrently; and taking each lock on arrival, which lets a pipeline fall before
//! the transaction on one core and after it on another.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use crate::admission::Admission;
use crate::cluster::PeerOutbox;
use crate::router::Router;
use crate::sequencer::Tickets;
use crate::storage::Storage;
use crate::{Engine, ScriptHost, Traffic};
use ringlane_coordinator::{ClientRef, Coordinator};
use ringlane_programs::Executor;
use ringlane_pubsub::{Interests, PubSub};
use ringlane_shard::{Continuation, UndoLog};
use ringlane_types::hash::HashSecret;
use ringlane_types::key::{Database, Key};
use ringlane_types::request::{Consistency, Operation, Request, Response};
use ringlane_types::time::Instant;
use ringlane_types::transaction::{ReplySizeEstimate, SHORT_REPLY_BYTES, WatchedState};
use ringlane_types::{Budget, DatabaseMap, codec};

mod attempt;
pub(crate) mod claims;
mod clustered;
mod continuation;
mod executing;
pub(crate) mod execution;
mod flush;
mod handover;
mod interpreters;
mod journaling;
mod keyspace;
pub(crate) mod libraries;
mod locking;
pub(crate) mod locks;
mod messages;
mod persistence;
mod plan;
mod program;
mod publishing;
mod rollback;
mod snapshot;
mod step;
mod time;
mod warm_restart;

pub use attempt::WaitAttempt;
use claims::{Claim, Claimants};
use clustered::{Asking, Replicating};
pub use continuation::PartialReply;
use flush::OnAllKeys;
use locks::Locks;
use messages::Messages;
use plan::{PartPlan, Plan};
pub(crate) use rollback::LONG_REPLIES;
pub use snapshot::SaveStart;
use time::{LockTimes, Times};

/// Maximum requests of a part that executes in one slice, without locks if it is the only part.
const SLICE: usize = 512;
/// Maximum bytes of requests and replies of such a part.
const SLICE_BYTES: usize = 256 << 10;
/// The budget for the transactions that have arrived, in a turn that others have used up.
const ARRIVED_REQUESTS: u32 = 32;
const OWN: &str = "a request, encoded by a core of this process";

/// A transaction that travels between the cores that own its keys.
#[derive(Debug)]
pub struct Transaction {
    /// The client that gets the replies.
    pub client: ClientRef,
    /// What each core has to do, by ascending core.
    parts: Vec<Part>,
    /// The index of the current part.
    due: usize,
    phase: Phase,
    /// Progress through the current part's requests, as a byte offset and a request index.
    position: usize,
    number: usize,
    /// The part at which the way down ends.
    last: usize,
    /// The requests only inspect keys, for WATCH.
    is_watch: bool,
    /// Whether this is a continuation: one long request of a pipeline.
    is_continuation: bool,
    in_cluster: clustered::cluster_continuation::ClusterContinuation,
    messages: Option<Box<clustered::cluster_messages::ClusterMessages>>,
    /// Whether the keys may be written one by one if they are too large to replicate as a unit.
    may_split_by_key: bool,
    /// The consistency level of the reads, if the transaction fans out.
    consistency: Consistency,
    /// The ID of the blocking command, if this is one of its attempts.
    wait: Option<u64>,
    /// Whether that command has waited, and so may take what is promised to blocked clients.
    is_woken: bool,
    /// Whether this is a script that locks only its keys: see `interpreters`.
    is_script_on_keys: bool,
    /// If it logs the function [`libraries`], their edition when it was planned or last logged them.
    library_edition: Option<u64>,
    /// The reply to the continuation may come in parts.
    takes_parts: bool,
    /// Whether the transaction is partly logged in the journal.
    is_open: bool,
    /// The bytes that it has added to the journal, on all cores.
    logged_bytes: usize,
    /// Runs the requests of the parts. Each program has an executor of its own.
    executor: Executor,
    /// The state of the current request, if it has partly executed.
    unfinished: Option<Continuation>,
    /// The operation on all keys (flush or swap), which such a transaction has instead of requests.
    on_all_keys: Option<OnAllKeys>,
    /// The order of its requests, if that matters between cores.
    plan: Option<Box<Plan>>,
    times: Times,
    verdict: Verdict,
    /// Bytes that the replies may have, and the estimated upper bound of their size.
    capacity: usize,
    expected_bytes: usize,
    /// Bytes that further replies may have if they exceed their estimate.
    reply_capacity: usize,
    /// The highest part that has executed but is still locked, since it may have to roll back.
    held_until: Option<usize>,
    /// The reply capacity with which the transaction was started.
    granted: usize,
    /// The maximum reply capacity that can be granted.
    capacity_max: usize,
    /// The encoded response that explains why the transaction failed, or why its outcome in a
    /// cluster is unknown.
    failure: Vec<u8>,
    /// The effect of the requests so far on the reply sizes of later requests.
    expected: ReplySizeEstimate,
}

/// One core's part of a transaction.
#[derive(Debug, Default)]
struct Part {
    core: u32,
    /// The states that the first requests must find. Those requests are conditions and do not
    /// execute.
    watched: Vec<WatchedState>,
    requests: Messages,
    /// Whether any request may change its key.
    writes: bool,
    /// Whether any request may traverse a large collection.
    may_take_long: bool,
    claim: Claim,
    /// The core only runs the interpreter of a script that began on borrowed cores.
    is_unlocked: bool,
    /// The offset in `requests` up to which keys are claimed.
    locked: usize,
    /// When the first key was locked.
    locked_at: Option<Instant>,
    /// The ascending numbers of the requests whose time was given relative to the present.
    relative: Vec<usize>,
    replies: Messages,
    planned: PartPlan,
    undo: UndoLog,
    /// Present once a flush, or a script's swap, has executed here.
    swaps: Option<Box<rollback::Swaps>>,
    /// The shard's fill count after the part has given elements to blocked clients, if it has.
    fill_count: Option<u64>,
    /// The requests to the coordinator and their results, in a cluster.
    asking: Asking,
    /// Offset of the next response whose reply has not been written yet.
    read: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// On the way up: waits for the locks of the current part, and checks its keys.
    Locking,
    /// After locking: at the last part, estimates the reply sizes of a plan.
    Estimating,
    /// With all keys locked: executes the plan, moving from core to core.
    Following,
    /// On the way down: executes the current part.
    Executing,
    /// Commits or rolls back the current part, and unlocks its keys.
    Unlocking,
    /// With all keys unlocked: waits until the current part's blocked clients are served.
    HandingOver,
    /// Finished, and returning to the client's core.
    Done,
}

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Executed,
    /// Nothing was done: a watched key has changed.
    Changed,
    /// Nothing was done: the replies may need this many bytes.
    NeedsCapacity(usize),
    /// It was refused or rolled back, or its outcome in a cluster is unknown: see `failure`.
    Failed,
}

/// A transaction pauses on its current core, because the turn has no time left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Pause;

/// The transactions that a core advances.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Queue {
    /// Those that have their locks, and then those that have arrived.
    Ready,
    /// Only those that have yet to claim their keys.
    Arrived,
}

/// The transactions that are at a core.
pub(crate) struct Transactions {
    pub(crate) locks: Locks,
    lock_times: LockTimes,
    /// The transactions of a cluster, which take no locks.
    pub(crate) replicating: Replicating,
    pub(crate) tickets: Tickets,
    claimants: Claimants,
    /// The transactions that wait for nothing but time.
    ready: VecDeque<Box<Transaction>>,
    /// The transactions that wait for blocked clients.
    #[allow(clippy::vec_box, reason = "they arrive and leave in their boxes")]
    handing_over: Vec<Box<Transaction>>,
    waiting_scripts: interpreters::WaitingScripts,
    unsaved_libraries: Vec<libraries::Unsaved>,
    /// The number of transactions that no client has asked for; wraps.
    unasked: u32,
    /// When flushes of databases are due. Only the first core has any.
    recorded_flushes: BTreeMap<Database, Instant>,
    snapshots: snapshot::Snapshots,
    pub(crate) subscriptions: Option<Arc<Interests>>,
    /// The journal state, if the node has a write-ahead log.
    journaling: Option<Box<journaling::Journaling>>,
    /// Present from the first write in flight, if the shard has a journal or persistent memory.
    pipelined: Option<Box<crate::pipelined_writes::PipelinedWrites>>,
}

/// The settings that decide which transactions a node accepts.
#[derive(Clone, Copy, Default)]
pub(crate) struct TransactionRules {
    /// A cluster executes a transaction on several hash tags tag by tag, instead of rejecting it.
    splits_by_tag: bool,
    forbids_flushes: bool,
    forbids_listings: bool,
    /// Database 0 has backed keys, whose dirty records no transaction may flush or swap away.
    pub(crate) has_backed_keys: bool,
}

/// The client's side of a transaction: turns commands into requests and programs for each core.
struct Planner<'p> {
    router: &'p Router,
    shard: &'p ringlane_shard::Shard,
    coordinator: Option<&'p Coordinator>,
    scripts: Option<&'p Arc<ScriptHost>>,
    rules: TransactionRules,
    /// Records the keys that a client caches.
    pubsub: &'p mut PubSub,
    admission: &'p mut Admission,
}

/// The key owner's side of a transaction: locks, executes, commits and unlocks this core's part.
struct Participant<'p> {
    transactions: &'p mut Transactions,
    storage: &'p mut Storage,
    router: &'p mut Router,
    traffic: &'p mut Traffic,
    pubsub: &'p mut PubSub,
    scripts: Option<&'p Arc<ScriptHost>>,
    /// A transaction has swapped databases.
    has_swapped: bool,
}

impl Transactions {
    pub(crate) fn new(core: u32, secret: &HashSecret) -> Self {
        Self {
            locks: Locks::new(secret),
            lock_times: LockTimes::default(),
            replicating: Replicating::default(),
            tickets: Tickets::new(core),
            claimants: Claimants::new(secret),
            ready: VecDeque::new(),
            handing_over: Vec::new(),
            waiting_scripts: Default::default(),
            unsaved_libraries: Vec::new(),
            unasked: 0,
            recorded_flushes: BTreeMap::new(),
            snapshots: Default::default(),
            subscriptions: None,
            journaling: None,
            pipelined: None,
        }
    }

    /// Whether a transaction could execute at once: no other is here or holds locks, and no request
    /// with a ticket precedes it.
    fn are_none(&self) -> bool {
        self.ready.is_empty()
            && self.claimants.is_empty()
            && self.locks.are_none()
            && !self.tickets.are_pending()
    }

    /// A number that falls as the transactions end that use this core.
    fn load(&self) -> usize {
        self.locks.key_count() + self.claimants.count()
    }

    /// The transactions that are here, apart from those of a cluster.
    fn iter(&self) -> impl Iterator<Item = &Transaction> {
        self.ready
            .iter()
            .map(|it| &**it)
            .chain(self.claimants.iter())
            .chain(self.waiting_scripts.iter())
    }

    /// Whether the write-ahead log waits for a moment at which nothing is partly logged.
    #[inline]
    pub(crate) fn is_held_by_journal(&self) -> bool {
        self.journaling.as_ref().is_some_and(|it| it.is_holding)
    }

    /// Whether the transaction that is executing has logged too much, so that a further write aborts it.
    fn has_logged_too_much(&self) -> bool {
        self.journaling.as_ref().is_some_and(|it| it.has_logged_too_much)
    }

    /// When the next flush is due.
    pub(crate) fn next_flush(&self) -> Option<Instant> {
        self.recorded_flushes.values().min().copied()
    }

    /// Whether a transaction that writes could begin now.
    pub(crate) fn journal_admits(&self) -> bool {
        !self.is_held_by_journal() && self.journaling.as_ref().is_none_or(|it| !it.refuses)
    }
}

impl Transaction {
    /// Creates an empty transaction.
    fn new(client: ClientRef) -> Self {
        Self {
            client,
            parts: Vec::new(),
            due: 0,
            phase: Phase::Locking,
            position: 0,
            number: 0,
            last: 0,
            is_watch: false,
            is_continuation: false,
            may_split_by_key: false,
            in_cluster: Default::default(),
            messages: None,
            consistency: Consistency::Configured,
            wait: None,
            is_woken: false,
            is_script_on_keys: false,
            library_edition: None,
            takes_parts: false,
            is_open: false,
            logged_bytes: 0,
            executor: Executor::default(),
            unfinished: None,
            on_all_keys: None,
            plan: None,
            times: Times::default(),
            verdict: Verdict::Executed,
            capacity: 0,
            expected_bytes: 0,
            reply_capacity: 0,
            held_until: None,
            granted: 0,
            capacity_max: 0,
            failure: Vec::new(),
            expected: ReplySizeEstimate::default(),
        }
    }

    /// Adds a condition: the inspection `request` must find its key in state `seen` on `core`.
    /// Conditions come before all other requests.
    fn expect(&mut self, core: u32, request: &Request<'_>, seen: WatchedState) {
        let part = self.part(core);
        assert_eq!(part.watched.len(), part.requests.count(), "conditions come first");
        part.watched.push(seen);
        self.push(core, request);
    }

    /// Adds a request for core `core`.
    fn push(&mut self, core: u32, request: &Request<'_>) {
        let hash = self.plan.as_ref().map(|plan| plan.databases.stored_hash(request.hash));
        let part = self.part(core);
        part.requests.push_request(&Request { hash: hash.unwrap_or(request.hash), ..*request });
        part.writes |= request.operation.may_change();
        part.may_take_long |=
            matches!(&request.operation, Operation::Call(call) if call.goes_through_elements());
        let end = part.requests.count();
        if let Some(plan) = &mut self.plan {
            plan.extend(core, end);
        }
    }

    fn part(&mut self, core: u32) -> &mut Part {
        let at = self.parts.binary_search_by_key(&core, |part| part.core).unwrap_or_else(|at| {
            self.parts.insert(at, Part { core, ..Part::default() });
            at
        });
        &mut self.parts[at]
    }

    /// Returns the first core to visit. A transaction without requests is marked done instead.
    fn first_core(&mut self) -> Option<u32> {
        let first = self.parts.first().map(|part| part.core);
        if first.is_none() {
            self.enter(Phase::Done);
        }
        first
    }

    /// Returns the next response of core `core`.
    fn next_reply(&mut self, core: u32) -> Response<'_> {
        let part = self.part(core);
        let (message, next) = part.replies.at(part.read).expect("one for each request");
        part.read = next;
        codec::decode_response(message).expect(OWN)
    }

    /// Returns the responses of all parts.
    fn responses(&self) -> impl Iterator<Item = Response<'_>> {
        let replies = self.parts.iter().flat_map(|part| part.replies.iter());
        replies.map(|message| codec::decode_response(message).expect(OWN))
    }

    /// Prepares the transaction for dispatch, with `capacity` bytes for replies.
    fn start(&mut self, capacity: usize) {
        (self.due, self.phase, self.position, self.number) = (0, Phase::Locking, 0, 0);
        (self.verdict, self.capacity, self.expected_bytes) = (Verdict::Executed, capacity, 0);
        (self.granted, self.reply_capacity, self.held_until) =
            (capacity, capacity.max(self.capacity_max), None);
        (self.expected, self.last) = (ReplySizeEstimate::default(), 0);
        self.logged_bytes = 0;
        self.times.restart();
        for part in &mut self.parts {
            part.replies = Messages::default();
            (part.claim, part.locked, part.read) = (Claim::None, 0, 0);
        }
        self.rewind();
    }

    /// Whether the transaction fits in one slice of one core, and so cannot be interrupted.
    fn is_short(&self) -> bool {
        self.plan.is_none()
            && self.parts.len() == 1
            && !self.parts[0].may_take_long
            && self.parts[0].requests.count() <= SLICE
            && self.parts[0].requests.bytes() + self.granted <= SLICE_BYTES
    }

    /// Whether the transaction can execute, as far as is known, and its replies fit the granted
    /// capacity.
    fn fits(&self) -> bool {
        self.verdict == Verdict::Executed && self.expected_bytes <= self.granted
    }

    /// Pauses a long transaction if the turn's budget is spent.
    fn pause_if_long(&self, budget: &Budget) -> Result<(), Pause> {
        if budget.is_spent() && !self.is_short() { Err(Pause) } else { Ok(()) }
    }

    /// Finishes the current part on the way up, and returns the next core. The way down begins at
    /// the last part's core.
    fn next_lock_core(&mut self) -> u32 {
        let is_last = self.due + 1 == self.parts.len();
        self.check_watched_expiry();
        // A claim that was sent ahead must be withdrawn, even if nothing is to execute.
        if !is_last
            && (self.verdict == Verdict::Executed || self.parts[self.due + 1].claim == Claim::Sent)
        {
            self.due += 1;
            self.enter(Phase::Locking);
        } else {
            if self.verdict == Verdict::Executed && !self.fits() {
                self.verdict = Verdict::NeedsCapacity(self.expected_bytes);
            }
            let follows = self.verdict == Verdict::Executed && self.plan.is_some();
            self.enter(if follows { Phase::Following } else { Phase::Executing });
        }
        self.parts[self.due].core
    }

    /// Makes `part` the current part, and returns its core.
    fn go_to(&mut self, part: usize, phase: Phase) -> u32 {
        self.due = part;
        self.enter(phase);
        self.parts[part].core
    }

    fn enter(&mut self, phase: Phase) {
        (self.phase, self.position, self.number) = (phase, 0, 0);
    }

    /// Returns the transaction's memory use in bytes.
    fn bytes(&self) -> usize {
        let held = |Part { requests, replies, asking, planned, .. }: &Part| {
            requests.bytes() + replies.bytes() + asking.bytes() + planned.bytes()
        };
        let plan = self.plan.as_ref().map_or(0, |plan| plan.bytes());
        plan + self.parts.iter().map(held).sum::<usize>()
    }

    /// Whether the transaction has finished.
    pub fn is_done(&self) -> bool {
        self.phase == Phase::Done
    }
}

impl Engine {
    /// Takes over a transaction that is not [done](Transaction::is_done).
    pub fn accept(&mut self, transaction: Box<Transaction>) {
        match transaction.phase {
            Phase::Locking if self.storage.cluster.is_some() => {
                self.transactions.replicating.accept(transaction, self.router.pinned());
            }
            Phase::Locking => self.transactions.admit(transaction),
            Phase::Following | Phase::Executing | Phase::Unlocking => {
                self.transactions.ready.push_back(transaction);
            }
            Phase::HandingOver => self.transactions.handing_over.push(transaction),
            phase => unreachable!("{phase:?} begins where the phase before it ends"),
        }
    }

    /// Whether a transaction holds locks on this core.
    #[inline]
    pub fn has_locks(&self) -> bool {
        !self.transactions.locks.are_none()
    }

    /// Whether a transaction is on this core or holds locks here, or a request has a ticket for it.
    pub fn has_transactions(&self) -> bool {
        !self.transactions.are_none()
    }

    /// Whether a transaction has all keys of this core, or is the next to get them.
    #[inline]
    pub fn is_locked_whole(&self) -> bool {
        self.transactions.locks.are_all_claimed()
    }

    /// Whether a lock has been released for which a request or a transaction waits.
    #[inline]
    pub fn has_unblocked(&self) -> bool {
        self.transactions.locks.have_unblocked()
    }

    fn planner(&mut self) -> Planner<'_> {
        Planner {
            router: &self.router,
            shard: &self.storage.shard,
            coordinator: self.storage.coordinator(),
            scripts: self.scripts.as_ref(),
            rules: self.transaction_rules,
            pubsub: &mut self.pubsub,
            admission: &mut self.admission,
        }
    }

    /// Runs `work` with this core's participant state.
    #[inline]
    fn participate<T>(&mut self, work: impl FnOnce(&mut Participant<'_>) -> T) -> T {
        let Self { transactions, storage, router, traffic, pubsub, scripts, .. } = self;
        let scripts = scripts.as_ref();
        let mut participant = Participant {
            transactions,
            storage,
            router,
            traffic,
            pubsub,
            scripts,
            has_swapped: false,
        };
        let result = work(&mut participant);
        if participant.has_swapped {
            // Every core does this for its own clients, before any of them can read again.
            self.pubsub.invalidate_all();
            self.record_adjustments();
        }
        result
    }

    /// Sets whether a cluster executes a transaction on several hash tags tag by tag, instead of
    /// rejecting it.
    pub fn split_transactions(&mut self, splits: bool) {
        self.transaction_rules.splits_by_tag = splits;
    }

    /// Refuses flushes inside transactions, for a node that forbids flushes.
    pub fn forbid_flushes(&mut self) {
        self.transaction_rules.forbids_flushes = true;
    }

    /// Refuses KEYS and similar commands inside transactions, for a node that forbids them.
    pub fn forbid_listings(&mut self) {
        self.transaction_rules.forbids_listings = true;
    }

    /// Lets transactions skip the cores that have no subscriber for their messages.
    pub fn share_subscriptions(&mut self, subscriptions: Arc<Interests>) {
        self.transactions.subscriptions = Some(subscriptions);
    }

    /// Whether a stored key holds only a part of a program's result.
    pub fn is_partial(&self, key: Key<'_>) -> bool {
        self.transactions.locks.is_partial(self.router.hash(key))
    }

    /// Advances the transactions that are here, for about `budget` requests. `pass_on` takes those
    /// that continue on another core, or go [home](Transaction::client). Returns whether more work
    /// is ready.
    pub fn advance_transactions(
        &mut self,
        now: Instant,
        budget: &mut Budget,
        pass_on: impl FnMut(u32, Box<Transaction>),
    ) -> bool {
        self.participate(|participant| participant.advance_all(now, budget, pass_on))
    }

    /// Whether [`Engine::replicate_transactions`] has work, or the coordinator has a slice to run.
    #[inline]
    pub fn has_transactions_to_replicate(&self) -> bool {
        self.transactions.replicating.has_ready()
            || self.storage.coordinator().is_some_and(|it| {
                it.has_slices() && (it.holds_tag() || self.storage.shard.admits_transactions())
            })
    }

    /// Like [`Engine::advance_transactions`], for the transactions of a cluster.
    pub fn replicate_transactions(
        &mut self,
        now: Instant,
        budget: &mut Budget,
        links: &mut (impl PeerOutbox + ?Sized),
        pass_on: impl FnMut(u32, Box<Transaction>),
    ) {
        self.participate(|it| it.replicate_transactions(now, budget, links, pass_on));
    }

    /// Builds an attempt for the blocking command `wait`, and returns it with its first core.
    /// `capacity` is the initial and the maximum reply capacity.
    pub fn attempt(
        &mut self,
        wait: (ClientRef, u64),
        attempt: WaitAttempt<'_>,
        capacity: (usize, usize),
    ) -> (u32, Box<Transaction>) {
        self.planner().attempt(wait, attempt, capacity)
    }
}

impl Participant<'_> {
    /// Advances this core's transactions for about `budget` requests. `pass_on` takes those that
    /// move to another core, or [home](Transaction::client). Returns whether more work is ready.
    fn advance_all(
        &mut self,
        now: Instant,
        budget: &mut Budget,
        mut pass_on: impl FnMut(u32, Box<Transaction>),
    ) -> bool {
        let mut pass_on = |core, transaction: Box<Transaction>| {
            if !transaction.is_done() || !transaction.is_unasked() {
                pass_on(core, transaction);
            }
        };
        if !self.transactions.recorded_flushes.is_empty() {
            self.begin_recorded_flushes(now);
        }
        if !self.transactions.handing_over.is_empty() {
            self.end_handovers(&mut pass_on);
        }
        let has_more = self.advance_queue(Queue::Ready, now, budget, &mut pass_on);
        // Slow scripts can use up every turn, and would starve the transactions that arrive.
        if has_more && budget.is_spent() {
            let budget = &mut Budget::new(ARRIVED_REQUESTS);
            self.advance_queue(Queue::Arrived, now, budget, &mut pass_on);
        }
        let awaits_disk = !self.transactions.unsaved_libraries.is_empty();
        if awaits_disk {
            self.end_library_waits(&mut pass_on);
        }
        has_more || awaits_disk
    }

    /// Advances the transactions of `queue` until none can go on. Returns true if the budget is spent.
    fn advance_queue(
        &mut self,
        queue: Queue,
        now: Instant,
        budget: &mut Budget,
        pass_on: &mut impl FnMut(u32, Box<Transaction>),
    ) -> bool {
        loop {
            self.transactions.collect_granted();
            self.resume_waiting_script();
            // Transactions that have their locks go first, because others wait for those.
            let transaction = if queue == Queue::Ready && !self.transactions.ready.is_empty() {
                // Short transactions do not check the budget themselves.
                if budget.is_spent() {
                    return true;
                }
                self.transactions.ready.pop_front().expect("it is not empty")
            } else {
                match self.claim_arrived(budget) {
                    Ok(Some(transaction)) => transaction,
                    other => return other.is_err(),
                }
            };
            let Some(mut transaction) = self.await_interpreter(transaction) else { continue };
            let is_new = transaction.phase == Phase::Locking;
            let Ok(core) = self.advance_as_change(&mut transaction, now, budget) else {
                // A script may never end, and the transactions behind it hold locks too. A library
                // change waits for those that the log has in part.
                match transaction.is_script_on_keys || transaction.is_single_library_change() {
                    true => self.transactions.ready.push_back(transaction),
                    false => self.transactions.ready.push_front(transaction),
                }
                return true;
            };
            // No request has waited for a transaction that locked and finished in one step.
            if is_new && transaction.has_unlocked() && transaction.is_exclusive() {
                self.transactions.locks.yields_turn();
            }
            match transaction.library_edition {
                None => pass_on(core, transaction),
                Some(_) => self.pass_on_once_saved(core, transaction, pass_on),
            }
        }
    }

    /// Runs a transaction's work on this core. Returns the next core.
    fn advance(
        &mut self,
        transaction: &mut Transaction,
        now: Instant,
        budget: &mut Budget,
    ) -> Result<u32, Pause> {
        let before = self.storage.shard.fill_count();
        let outcome = self.advance_phases(transaction, now, budget);
        let fill_count = self.storage.shard.fill_count();
        if fill_count != before {
            transaction.record_fill(self.router.core(), fill_count);
        }
        if transaction.is_done() { Ok(transaction.await_handover()) } else { outcome }
    }

    fn advance_phases(
        &mut self,
        transaction: &mut Transaction,
        now: Instant,
        budget: &mut Budget,
    ) -> Result<u32, Pause> {
        self.storage.shard.set_present(now);
        if transaction.phase == Phase::Locking {
            self.check_part(transaction, now, budget)?;
            transaction.enter(Phase::Estimating);
        }
        if transaction.phase == Phase::Estimating {
            transaction.estimate(self.router.item_bytes_max(), budget)?;
            let core = transaction.next_lock_core();
            if core != self.router.core() {
                return Ok(core);
            }
        }
        if transaction.phase == Phase::Following {
            let core = self.advance_plan(transaction, now, budget)?;
            if core != self.router.core() {
                return Ok(core);
            }
        }
        self.finish_part(transaction, now, budget)
    }
}

/// Returns the index of the part for `core`.
fn place_of(parts: &[Part], core: u32) -> usize {
    parts.binary_search_by_key(&core, |part| part.core).expect("every step has its part")
}

/// Decodes a transaction's request and maps its database. Requests carry the client's database
/// number, because databases can be swapped until the transaction begins.
fn decoded<'m>(message: &'m [u8], databases: &DatabaseMap) -> Request<'m> {
    let request = codec::decode_request(message).expect(OWN);
    Request { hash: databases.stored_hash(request.hash), ..request }
}
