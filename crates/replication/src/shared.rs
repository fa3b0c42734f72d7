//! What the cores of a node share to run the replicated log: the queues between each core and the
//! replicator, and the conditions that every turn has to heed.
//!
//! All cores report through one queue. A core reports its changes before any output of the turn
//! leaves it, so that queue has every change before its consequences.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32, AtomicU64, Ordering::SeqCst};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;

use crate::checkpoint::{Checkpoint, GroupCheckpoint, ProvisionalWrites};
use crate::commits::StoredIndexes;
use crate::protocol::Limits;
use ringlane_cluster::message::OperationId;
use ringlane_cluster_types::flushed::{DelayedFlushes, Flushed};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::term::NodeId;
use ringlane_config::Config;
use ringlane_coordinator::{
    CountRequest, GroupQuorums, PermitReport, ProvisionalChange, ReadRequest, Reader,
};
use ringlane_io::Host;
use ringlane_journal::{JournalLayout, JournalReplay, RenameGate};
use ringlane_ring::{Arcs, KeySet, Point};
use ringlane_types::key::KeyBuf;
use ringlane_types::time::Instant;

/// Why no mutex is ever poisoned.
const POISON: &str = "a panic ends the process";

/// The core that runs the replicator.
pub const REPLICATOR_CORE: u32 = 0;

/// The first byte of the messages of tunnels, which share the links with the streams of the log.
pub const TUNNEL: u8 = 42;

/// While an entry is full, each transaction that keeps it from ending may log one part in this many of its limit.
const FULL_ENTRY_PARTS: usize = 64;

/// Capacity that stays after a long entry.
pub const KEPT_BYTES: usize = 1 << 20;

/// Bytes that may wait for the writer of any node's journal.
pub const JOURNAL_BYTES_MAX: u64 = 32 << 20;

/// Names a group within a node, by its first point.
pub type GroupKey = Point;

/// The bounds of the replicated log.
#[derive(Clone, Copy, Debug)]
pub struct LogLimits {
    /// The entries that are kept, and those that may await their commit.
    pub replica: Limits,
    /// Bytes that may wait between the cores and the replicator. Beyond that, a leader pauses its
    /// clients, and a follower stops reading the log.
    pub queued_bytes_max: u64,
    /// Bytes that may wait for the disk, with the same effect.
    pub journal_bytes_max: u64,
    /// The bytes at which an entry is full. A transaction that goes on writing is rolled back. The entry
    /// still takes the writes in progress, and the records of that rollback.
    pub entry_bytes_max: usize,
    /// The longest message that a node accepts, which is far above a full entry. A longer one closes its link.
    pub message_bytes_max: usize,
    /// About how many bytes a part of a copy has, and how many a core applies in a turn.
    pub slice_bytes: usize,
    /// How long a confirmed leader serves reads on its own. All nodes need the same.
    pub lease: Duration,
    /// How long the ring has to stay the same before a regrouping that no replica needs.
    pub regroup_after: Duration,
}

impl LogLimits {
    /// The limits for a node with these settings.
    pub fn of(config: &Config) -> Self {
        Self {
            replica: Limits {
                backlog_bytes_max: (config.memory_bytes / 8).clamp(4 << 20, 1 << 30),
                uncommitted_bytes_max: 32 << 20,
            },
            queued_bytes_max: 8 << 20,
            journal_bytes_max: JOURNAL_BYTES_MAX,
            entry_bytes_max: (2 * config.memory_bytes).clamp(64 << 20, 3 << 30) as usize,
            message_bytes_max: (32 * config.memory_bytes).max(1 << 30) as usize,
            slice_bytes: 128 << 10,
            lease: Duration::from_millis(40),
            regroup_after: Duration::from_secs(10),
        }
    }
}

/// A node's part in the replicated log.
#[derive(Clone, Debug, Default)]
pub struct LogStatus {
    /// The leader of the latest term that the node knows. With several groups, that of the one that has
    /// been unserved for longest.
    pub leader: Option<NodeKey>,
    /// In a store, the last leader that was replaced while unreachable, and when.
    pub lost_leader: Option<(NodeKey, Instant)>,
    /// Whether this node executes requests.
    pub is_serving: bool,
    /// The number of points of the ring for which it does.
    pub served_points: u64,
    /// The number of groups that it knows.
    pub groups: usize,
    /// How many groups it has formed from a part of one other group, and from several.
    pub splits: u64,
    /// See `splits`.
    pub merges: u64,
    /// Whether any node is known to have done so within the last two heartbeats.
    pub has_serving_leader: bool,
    /// Set if no leader has served for longer than a failover takes. On the node that is to lead, it
    /// lists the nodes that it waits for.
    pub outage: Option<Vec<NodeKey>>,
    /// Whether any group has no such outage.
    pub has_served_group: bool,
    /// The position of its data, as of the last heartbeat; `None` during a copy.
    pub position: Option<Position>,
    /// Whether its keys are incomplete, because a copy is running or due.
    pub is_copying: bool,
    /// The number of points of the ring whose keys those are.
    pub copying_points: u64,
    /// An estimate of the bytes of items that it has yet to copy; 0 if there is none.
    pub copy_bytes_left: u64,
    /// Whether it has dropped all keys, and has begun no copy since.
    pub is_empty: bool,
    /// On the leader, since when some member has not kept up with the log.
    pub lags_since: Option<Instant>,
    /// The queue of the write-ahead log is full, and the disk takes nothing.
    pub is_disk_stalled: bool,
    /// What the members have reported. The control thread writes it.
    pub troubles: crate::succession::Troubles,
    /// On the leader of a store, the entries that each member has yet to store.
    pub entries_behind: Vec<(NodeKey, u64)>,
    /// How often it has begun to copy all keys.
    pub full_copies: u64,
    /// How often it has taken back entries by copying their keys.
    pub partial_copies: u64,
    /// Bytes that it has applied during copies.
    pub copied_bytes: u64,
    /// How often its data could not follow the log.
    pub store_failures: u64,
    /// How often a change has not found the value that the leader had. Other failures are for lack of memory.
    pub divergences: u64,
    /// While the node leaves, an epoch since which each group has been found to have its quorums without it.
    pub released_epoch: Option<u64>,
    /// How often its keys have left the log's order. No snapshot may span such a moment.
    pub discontinuities: u64,
}

impl LogStatus {
    /// Whether other nodes are the replicas, and this one keeps no keys.
    pub fn is_spare(&self) -> bool {
        self.is_empty && !self.is_copying
    }

    /// Whether a copy has failed, and the next has yet to begin.
    pub fn is_between_copies(&self) -> bool {
        self.is_empty && self.is_copying
    }
}

/// What a node has loaded besides its keys.
#[derive(Debug, Default)]
pub(crate) struct Restored {
    pub(crate) checkpoint: Checkpoint,
    pub(crate) replay: JournalReplay,
}

/// Keeps a follower between two entries until it is dropped, so that a snapshot can begin.
pub struct Pause<'p> {
    shared: &'p SharedReplication,
    host: &'p Host,
    /// Gets the checkpoint when the pause has begun.
    pub checkpoint: Receiver<Checkpoint>,
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.shared.report_from_outside(Report::Resume, self.host);
    }
}

/// Another node that leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RemoteLeader {
    /// The node.
    pub node: NodeKey,
    /// The number of its term.
    pub term: u64,
}

/// What the cluster manager needs to know of the data with which a node has started.
#[derive(Debug)]
pub struct Loaded {
    /// The cluster that the data is from.
    pub lineage: u64,
    /// The last term of its entries, at the first point of each group.
    pub terms: Vec<(Point, u64)>,
    /// Whether it has every entry that the node has ever acknowledged.
    pub is_complete: bool,
    /// The flushes that had yet to take effect.
    pub delayed_flushes: DelayedFlushes,
}

/// An instruction of the replicator to a core.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Order {
    /// The first checkpoint has replaced the recovery metadata of the coordinators.
    DropMetadata,
    /// A replica copies keys that it has had. Its keyspace notifications may have announced lost writes, or miss some.
    DoubtEvents,
    /// An instruction about a group that this node leads.
    Lead(GroupKey, LeaderOrder),
    /// With several groups, stale reads may use the keys of these.
    Readable(Vec<Arcs>),
    /// Count replicas by these indexes.
    Count(StoredIndexes),
    /// The reply to a [`Report::Count`].
    Counted { operation: OperationId, replicas: u8 },
    /// The reply to a [`Report::DelayFlushes`].
    FlushStored { command: u32, is_stored: bool },
    /// The disk has the record of a [`Report::Provisional`].
    ProvisionalStored(OperationId),
    /// Offer those of these writes to their leaders whose keys are of this core.
    RestoreProvisional(Arc<ProvisionalWrites>),
    /// The reply to a [`Report::Read`].
    Verdict { reader: Reader, is_current: bool },
    /// Admit commands by these quorums.
    Require(GroupQuorums),
    /// Refuse the writes that add data, or no longer: see [`SharedReplication::are_followers_full`].
    ReviewMemory,
    /// With several groups, the bytes by which a core's writes may grow without the permit, until all replicas have them.
    GrowthShare(Option<u64>),
    /// The followers have stored the writes about which the core has asked.
    GrowthStored,
    /// Execute the writes that have waited for the permit. Each node can store these bytes of them.
    Permit(BTreeMap<NodeKey, u64>),
    /// Forward commands to this leader. Without one they wait.
    ForwardTo(Option<RemoteLeader>),
    /// Execute the reads that accept a replica's value.
    BeginReads,
    /// Begin no more of those. [`Report::ReadsEnded`] follows when they have ended. Clients that are
    /// too slow for the `grace` lose their connections.
    EndReads { grace: Duration },
    /// Wait for no more replies of this node.
    GiveUpOn(NodeKey),
    /// Apply records. While the node `is_copying` all keys, a delta may lack its base.
    Apply { group: GroupKey, records: Vec<u8>, is_copying: bool },
    /// Free what a snapshot holds, if any core would lack that memory for a record of these `bytes`.
    LimitSave { group: GroupKey, bytes: usize },
    /// Remove a [stray](ringlane_journal::Placement). [`Report::Stray`] follows.
    TakeStray(GroupKey, KeyBuf),
    /// Remove the keys of one of several groups.
    Drop(KeySet),
    /// Take the database numbers of this layout, which a snapshot records.
    Rearrange(Box<JournalLayout>),
    /// Read a part of a copy.
    ReadPart(PartRequest),
    /// Read no more of the copy for this node.
    EndCopy(Subscriber),
}

/// An instruction of a group's service to a core.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum LeaderOrder {
    /// Log changes, and hold replies until they are committed. [`LeaderReport::Done`] follows.
    Prepare(Box<LogStart>),
    /// Admit requests.
    Open,
    /// With several groups, execute requests by these quorums, or let them wait.
    Serve(Option<GroupQuorums>),
    /// Send the replies of the turns up to this one, which the entry with this index includes. The lease lasts until this uptime.
    Commit { turn: u64, index: u64, lease_until: Duration },
    /// Hold new requests back. [`LeaderReport::Done`] follows when the others have ended, for which they have the `grace`.
    Close { grace: Duration },
    /// Change no more keys. [`LeaderReport::Done`] follows the last change.
    Seal,
    /// Give up the requests in progress.
    Abort,
    /// Follow the log, and give up the replies that are not confirmed.
    Follow(Confirmed),
}

/// The state of a group's log when a leader begins to execute.
#[derive(Clone, Debug)]
pub struct LogStart {
    /// The number of its term.
    pub term: u64,
    /// The group's part of the ring.
    pub arcs: Arcs,
    /// The numbers of the databases.
    pub layout: JournalLayout,
    /// A version above all in the log.
    pub next_version: u64,
    /// The flushes that the log has.
    pub flushed: Flushed,
}

/// A leader's core reports its time at most this often.
pub const TIME_EVERY: Duration = Duration::from_millis(50);

/// The replies that may still leave a former leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmed {
    /// Those of all turns.
    All,
    /// Those of the reported turns. A reply that waits behind another send is in none yet.
    Reported,
    /// No reply.
    None,
}

/// The receiver of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subscriber {
    /// The group that it copies.
    pub group: GroupKey,
    pub(crate) node: NodeId,
}

/// Asks a core for the next keys of a copy.
#[derive(Clone, Debug)]
pub struct PartRequest {
    /// The reply repeats this.
    pub number: u64,
    /// The receiver of the part.
    pub subscriber: Subscriber,
    /// The keys to read.
    pub selection: Selection,
}

/// What a part of a copy holds.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Selection {
    /// The keys from the core's `cursor` on, of the whole `group` or of those that these deletion records name.
    Keys { group: KeySet, named: Option<Bytes>, cursor: u64 },
    /// One of the [large keys](PartReply::large_keys), or its beginning.
    LargeKey(KeyBuf),
    /// More of that key, as it was then.
    Rest,
}

/// The reply to a [`PartRequest`].
#[derive(Debug, Default)]
pub struct PartReply {
    /// That of the request.
    pub number: u64,
    /// The keys, as journal records.
    pub records: Vec<u8>,
    /// The next cursor of [`Selection::Keys`], unless the core has no more keys.
    pub next: Option<u64>,
    /// The keys that were passed over, because each needs parts of its own.
    pub large_keys: Vec<KeyBuf>,
    /// The records end within a large key.
    pub has_rest: bool,
}

/// A message of a core to the service of a group.
#[derive(Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum LeaderReport {
    /// Records, and the [change in open transactions](ringlane_journal::JournalTurn::opened).
    Changes { records: Vec<u8>, next_version: u64, opened: i32 },
    /// A turn has ended with changes or replies, which wait for [`LeaderOrder::Commit`].
    EndOfTurn(u64),
    /// No later change of this core is executed at an earlier time.
    Time(Instant),
    /// The core has completed an order.
    Done,
}

/// A message of a core to the replicator.
#[derive(Debug)]
#[expect(missing_docs, reason = "each variant describes its fields")]
pub enum Report {
    /// A message about a group that this node leads.
    Led(GroupKey, LeaderReport),
    /// With several groups, a committed reply waits for more replicas.
    Count(CountRequest),
    /// With several groups, concerns the writes that exceed the core's share of the free memory.
    Permit(PermitReport),
    /// With several groups, a strict read has no leader.
    Read(ReadRequest),
    /// The command with this number waits until the disk has these flushes.
    DelayFlushes(u32, DelayedFlushes),
    /// With several groups, a write without a quorum waits for the disk, or has reached its leader.
    Provisional(Box<ProvisionalChange>),
    /// A snapshot waits for this sender to be dropped, when the journal has all changes so far.
    Checkpoint(Sender<()>),
    /// A [`Pause`] begins.
    Pause(Sender<Checkpoint>),
    /// It ends.
    Resume,
    /// The core has completed an [`Order::EndReads`].
    ReadsEnded,
    /// The core has completed an [`Order::Apply`], [`Order::LimitSave`] or [`Order::Drop`].
    Applied { group: GroupKey, is_stored: bool },
    /// The records that rebuild the key of an [`Order::TakeStray`].
    Stray(GroupKey, Vec<u8>),
    /// The reply to an [`Order::ReadPart`].
    Part(GroupKey, Box<PartReply>),
}

/// The state of the replicated log that all cores of a node share.
#[derive(Debug)]
pub struct SharedReplication {
    /// The bounds of the log.
    pub limits: LogLimits,
    /// Decides whether the cores may log a rename without its value.
    pub rename_gate: Arc<RenameGate>,
    /// The cores whose coordinators still copy their keys.
    coordinating_cores: AtomicU32,
    is_running: AtomicBool,
    /// Marks the cursors of scans with the term in which this node has last begun to serve.
    pub scan_tag: AtomicU16,
    pub(crate) reports: Mailbox<(u32, Report)>,
    /// The queue to each core.
    pub orders: Box<[Mailbox<Order>]>,
    /// Bytes of changes that the replicator has yet to take.
    pub(crate) queued_bytes: AtomicU64,
    /// The cores that have reported changes which are not committed yet.
    pub uncommitted_cores: AtomicU32,
    /// The cores whose clients wait for a number of replicas.
    pub counting_cores: AtomicU32,
    /// The uptime, in microseconds, until which no other node can serve.
    pub(crate) lease_micros: AtomicU64,
    /// The leader's replica takes no more entries for now, or reaches too few members.
    pub(crate) is_full: AtomicBool,
    /// The changes that wait for the end of a transaction exceed [`LogLimits::entry_bytes_max`].
    pub(crate) is_entry_full: AtomicBool,
    /// The replicator lets turns gather for the next entry, and takes the reports soon without being woken.
    pub(crate) is_gathering: AtomicBool,
    /// The cores of a follower whose shard can soon store no more of the log.
    pub(crate) overdrawn_cores: AtomicU32,
    /// The acknowledged writes that wait in the memory of the cores for a write quorum.
    pub provisional_writes: AtomicU64,
    /// The leader needs such a follower for its write quorum.
    pub are_followers_full: AtomicBool,
    /// When `notify-keyspace-events` was last set on any node, in milliseconds; 0 for the value that this
    /// node has started with.
    pub events_version: AtomicU64,
    /// The number of the last part of any copy. A reply can outlast its group.
    pub(crate) last_part: AtomicU64,
    /// The number of callers that wait for the running transactions to end.
    pub holders: AtomicU32,
    /// The time of the log, in milliseconds, at which a follower applies it.
    log_millis: AtomicU64,
    /// Whether a group of a sharded store may still get entries from before that time.
    pub has_late_group: AtomicBool,
    /// Waits for the replicator to start.
    restored: Mutex<Restored>,
    /// Waits for the cluster manager to start.
    loaded: Mutex<Option<Loaded>>,
    /// A replay of the journal may not restore the keys, until the next snapshot replaces its
    /// beginning. Its checkpoints name no position meanwhile.
    pub needs_snapshot: AtomicBool,
    /// Failed copies have made the journal long, so even an empty snapshot should replace it.
    pub has_long_log: AtomicBool,
    /// The checkpoint of a stopping node's shards.
    last_checkpoint: Mutex<Checkpoint>,
    /// The replica of a stopping node has ended, so the shards change no more.
    pub has_ended: AtomicBool,
    status: Mutex<LogStatus>,
}

/// A queue whose receiving end waits for its owner.
#[derive(Debug)]
pub struct Mailbox<M> {
    sender: Sender<M>,
    receiver: Mutex<Option<Receiver<M>>>,
}

impl<M> Mailbox<M> {
    fn new() -> Self {
        let (sender, receiver) = mpsc::channel();
        Self { sender, receiver: Mutex::new(Some(receiver)) }
    }

    #[inline]
    pub(crate) fn send(&self, message: M) {
        // Without a receiver, the process is about to end.
        let _ = self.sender.send(message);
    }

    /// Hands the receiving end to its owner, once.
    pub fn take_receiver(&self) -> Receiver<M> {
        self.receiver.lock().expect(POISON).take().expect("a core starts once")
    }
}

impl SharedReplication {
    /// The state of a node that has yet to load its data.
    pub fn new(limits: LogLimits, config: &Config) -> Self {
        let cores = config.core_count();
        Self {
            limits,
            rename_gate: Arc::default(),
            coordinating_cores: AtomicU32::new(cores as u32),
            is_running: (config.mode().leads_all_keys()).into(),
            scan_tag: AtomicU16::new(0),
            reports: Mailbox::new(),
            orders: (0..cores).map(|_| Mailbox::new()).collect(),
            queued_bytes: AtomicU64::new(0),
            uncommitted_cores: AtomicU32::new(0),
            counting_cores: AtomicU32::new(0),
            lease_micros: AtomicU64::new(0),
            is_full: AtomicBool::new(false),
            is_entry_full: AtomicBool::new(false),
            is_gathering: AtomicBool::new(false),
            overdrawn_cores: AtomicU32::new(0),
            provisional_writes: AtomicU64::new(0),
            are_followers_full: AtomicBool::new(false),
            events_version: AtomicU64::new(0),
            last_part: AtomicU64::new(0),
            holders: AtomicU32::new(0),
            log_millis: AtomicU64::new(0),
            loaded: Mutex::default(),
            has_late_group: AtomicBool::new(true),
            restored: Mutex::default(),
            needs_snapshot: AtomicBool::new(false),
            has_long_log: AtomicBool::new(false),
            last_checkpoint: Mutex::default(),
            has_ended: AtomicBool::new(false),
            status: Mutex::default(),
        }
    }

    /// Lets a store's cores log renames, once all nodes know them.
    pub fn allow_renames(&self) {
        self.rename_gate.open(RenameGate::BYTES_MIN.min(self.limits.slice_bytes));
    }

    /// Whether the log copies the keys. A node with several groups begins with coordinators, unless its data is of the log.
    #[inline]
    pub fn is_running(&self) -> bool {
        self.is_running.load(SeqCst)
    }

    /// Runs the log if all cores have left their keys to it. Until then, the node stores them as the coordinators do.
    pub(crate) fn start_if_migrated(&self) -> bool {
        self.is_running.store(self.coordinating_cores.load(SeqCst) == 0, SeqCst);
        self.is_running()
    }

    /// Runs the log from the start, if the data that is about to be loaded has a `checkpoint` of several groups.
    pub fn expect_data(&self, checkpoint: Option<&Checkpoint>) {
        if checkpoint.is_some_and(Checkpoint::is_of_groups) {
            self.is_running.store(true, SeqCst);
        }
    }

    /// Records that a core has left its keys to the log at this time, and writes no more to the journal.
    pub fn count_migrated(&self, now: Instant) {
        self.log_millis.fetch_max(now.as_millis(), SeqCst);
        assert!(
            self.coordinating_cores.fetch_sub(1, SeqCst) > 0,
            "MigrateOnce: a core migrates once"
        );
    }

    /// Records where the loaded keys stand, and what else the journal has restored.
    pub fn restore(&self, checkpoint: Checkpoint, replay: JournalReplay) {
        self.set_log_time(checkpoint.time);
        let term_of = |group: &GroupCheckpoint| {
            let last = group.progress.bound.max(group.progress.keys())?;
            Some((group.arcs.first(), last.term))
        };
        *self.loaded.lock().expect(POISON) = Some(Loaded {
            lineage: checkpoint.lineage,
            terms: checkpoint.groups.iter().filter_map(term_of).collect(),
            is_complete: checkpoint.groups.iter().all(|group| group.progress.bound.is_some()),
            delayed_flushes: checkpoint.delayed_flushes.clone(),
        });
        *self.restored.lock().expect(POISON) = Restored { checkpoint, replay };
    }

    /// What [`Self::restore`] has found for the cluster manager, once.
    pub fn take_loaded(&self) -> Option<Loaded> {
        self.loaded.lock().expect(POISON).take()
    }

    /// Where the shards stand, once the cores have stopped.
    pub fn last_checkpoint(&self) -> Checkpoint {
        self.last_checkpoint.lock().expect(POISON).clone()
    }

    pub(crate) fn set_last_checkpoint(&self, checkpoint: Checkpoint) {
        *self.last_checkpoint.lock().expect(POISON) = checkpoint;
    }

    pub(crate) fn take_restored(&self) -> Restored {
        std::mem::take(&mut self.restored.lock().expect(POISON))
    }

    /// The node's part in the log.
    pub fn status(&self) -> MutexGuard<'_, LogStatus> {
        self.status.lock().expect(POISON)
    }

    /// Whether all that the leader's cores have read by this `uptime` is committed and current.
    #[inline]
    pub fn confirms_reads(&self, uptime: impl FnOnce() -> Duration) -> bool {
        self.uncommitted_cores.load(SeqCst) == 0
            && uptime() < Duration::from_micros(self.lease_micros.load(SeqCst))
    }

    /// The time by which a follower expires keys.
    #[inline]
    pub fn log_time(&self) -> Instant {
        Instant::from_millis(self.log_millis.load(SeqCst))
    }

    /// Sets that time.
    pub fn set_log_time(&self, time: Instant) {
        self.log_millis.store(time.as_millis(), SeqCst);
    }

    /// Asks for all changes so far and a checkpoint to be handed to the journal. The returned
    /// channel is then closed.
    pub fn request_checkpoint(&self, host: &Host) -> Receiver<()> {
        let (sender, written) = mpsc::channel();
        self.report_from_outside(Report::Checkpoint(sender), host);
        written
    }

    /// Asks for a pause. There is at most one at a time.
    pub fn pause<'p>(&'p self, host: &'p Host) -> Pause<'p> {
        let (sender, checkpoint) = mpsc::channel();
        self.report_from_outside(Report::Pause(sender), host);
        Pause { shared: self, host, checkpoint }
    }

    /// Has the delayed `flushes` of a `command` on this `core` stored. [`Order::FlushStored`] follows.
    pub fn store_flushes(&self, core: u32, command: u32, flushes: DelayedFlushes, host: &Host) {
        self.reports.send((core, Report::DelayFlushes(command, flushes)));
        host.wake(REPLICATOR_CORE as usize);
    }

    /// Queues a report of `core` about a `group`, without waking the replicator.
    #[inline]
    pub fn report_led(&self, core: u32, group: GroupKey, report: LeaderReport) {
        if let LeaderReport::Changes { records, .. } = &report {
            self.queued_bytes.fetch_add(records.len() as u64, SeqCst);
        }
        self.reports.send((core, Report::Led(group, report)));
    }

    fn report_from_outside(&self, report: Report, host: &Host) {
        self.reports.send((REPLICATOR_CORE, report));
        host.wake(REPLICATOR_CORE as usize);
    }

    /// The bytes that a transaction of the only group may log. Transactions that overlap share an entry.
    #[inline]
    pub fn transaction_bytes_max(&self) -> usize {
        match self.is_entry_full.load(SeqCst) {
            true => self.limits.entry_bytes_max / FULL_ENTRY_PARTS,
            false => self.limits.entry_bytes_max,
        }
    }

    /// Whether a leader's clients have to wait.
    #[inline]
    pub fn pauses_clients(&self) -> bool {
        self.is_full.load(SeqCst) || self.queued_bytes.load(SeqCst) > self.limits.queued_bytes_max
    }
}
