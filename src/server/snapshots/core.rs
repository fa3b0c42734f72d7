//! A core's side of taking a snapshot: serializes a few items per event-loop iteration into batches
//! of records, while the thread that writes the snapshot has capacity.
//!
//! A core that is serving never waits for that thread. The `loading` submodule loads snapshots.

use std::mem;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use crate::server::node::Node;
use loading::Load;
use ringlane_coordinator::{ListedKeys, Listers};
use ringlane_engine::{Engine, LoadingState, SaveStart};
use ringlane_metrics::stats::persistence::LoadTally;
use ringlane_shard::SaveBacklog;
use ringlane_snapshot::CoreSummary;
use ringlane_types::key::KeyBuf;
use ringlane_types::time::Instant;

mod journal_start;
mod loading;

pub(super) use journal_start::JournalStart;

/// Size at which a batch is passed to the snapshot writer.
const BATCH_BYTES: usize = 256 << 10;
/// Batches of one core that the snapshot writer may hold at a time.
const BATCHES_AWAY: usize = 3;
/// Bytes of deletions that may wait for the snapshot writer. Beyond that, the snapshot is
/// abandoned.
const DELETION_BYTES_MAX: usize = 16 << 20;
/// How long clients pause for a snapshot writer that returns no batch, before the snapshot is
/// abandoned.
const STALL_MAX: Duration = Duration::from_secs(2);

/// An instruction from the snapshot writer to a core.
pub(super) enum Order {
    /// Load these batches until their senders are gone, then report.
    Load(Receiver<LoadInput>, Sender<LoadTally>, Box<LoadTerms>),
    /// Like `Load`, for changes from the write-ahead log.
    Replay(Receiver<LoadInput>, Sender<LoadTally>),
    /// Begin to log changes.
    Journal(JournalStart),
    /// Drop what was loaded.
    Forget,
    /// Start serving, then drop the sender as an acknowledgement.
    Serve(Sender<()>),
    /// Begin a snapshot.
    Save(Sender<Handover>),
    /// With several groups, begin a snapshot that has no part of a transaction.
    SaveMoment(Sender<Handover>),
    /// In a cluster that spreads its keys, hold requests back and begin a snapshot of one moment.
    SaveShare(Sender<Handover>, Arc<Listers>),
    /// Let those requests go on, and report whether they have been held back until now.
    Release(Sender<bool>),
    /// This batch has been written, and can be filled again.
    Written(Vec<u8>),
    /// All cores have scanned all keys: send the remaining records.
    Close,
    /// Abandon the snapshot.
    Abandon,
}

/// What a core gets while it loads.
pub(super) enum LoadInput {
    /// A batch of records.
    Records(Vec<u8>),
    /// Remove this [stray](ringlane_journal::Placement), and send the records that rebuild it.
    TakeStray(KeyBuf, Sender<Vec<u8>>),
}

/// The metadata that a core needs to load a snapshot.
pub(super) struct LoadTerms {
    pub(super) first_core: CoreSummary,
    /// A version above the CAS tokens of all cores.
    pub(super) next_version: u64,
    /// When the records to load were selected.
    pub(super) chosen: Instant,
}

/// A message from a core to the snapshot writer during a snapshot.
pub(super) enum Handover {
    /// The keys of the node's share; `None` if the core does not have them all.
    Listed(Option<ListedKeys>),
    /// The core has started. Later changes may be missing.
    Begun(SaveStart),
    /// Records of this core.
    Batch(usize, Vec<u8>),
    /// The core has scanned all keys. Only the deletions of a cluster node follow.
    Walked,
    /// Nothing follows from this core.
    Closed(usize, Box<CoreSummary>),
    /// Keys have changed faster than the core could hand over their records.
    Overrun,
}

/// A core's state for saving and loading snapshots.
pub(in crate::server) struct CoreSnapshots {
    orders: Receiver<Order>,
    /// Dropped when the core has stopped serving.
    serves: Option<Sender<()>>,
    load: Option<Load>,
    save: Option<Save>,
    /// The backlog that the node knows of.
    backlog: SaveBacklog,
    /// Requests wait for [`Order::Release`].
    holds_requests: bool,
    /// The number of that pause, unless a flush was in progress when it began.
    sole_pause: Option<u64>,
    /// They have been released, and the core has had no turn since.
    has_released: bool,
}

/// A snapshot under way.
struct Save {
    snapshot_writer: Sender<Handover>,
    batch: Vec<u8>,
    /// Bytes of deletion records in `batch`.
    deletion_bytes: usize,
    /// Empty batch buffers.
    spare: Vec<Vec<u8>>,
    is_new: bool,
    /// The snapshot of a share waits for the running transaction.
    is_delayed: bool,
    /// Requests are held back until it has begun, and no [`Order::Release`] follows.
    releases_requests: bool,
    has_begun: bool,
    is_walked: bool,
    /// Since when the backlog has been full without a batch being handed over.
    stalled_since: Option<Instant>,
}

impl Save {
    fn new(snapshot_writer: Sender<Handover>) -> Self {
        Self {
            snapshot_writer,
            batch: Vec::new(),
            deletion_bytes: 0,
            spare: vec![Vec::new(); BATCHES_AWAY],
            is_new: true,
            is_delayed: false,
            releases_requests: false,
            has_begun: false,
            is_walked: false,
            stalled_since: None,
        }
    }
}

impl CoreSnapshots {
    /// Creates a core's state and the sender for its orders.
    pub(super) fn new(serves: Sender<()>) -> (Sender<Order>, Self) {
        let (sender, orders) = mpsc::channel();
        (
            sender,
            Self {
                orders,
                serves: Some(serves),
                load: None,
                save: None,
                backlog: SaveBacklog::Short,
                holds_requests: false,
                sole_pause: None,
                has_released: false,
            },
        )
    }

    /// Executes pending orders. Returns true if a snapshot is in progress.
    pub(in crate::server) fn take_orders(&mut self, engine: &mut Engine, now: Instant) -> bool {
        // Orders that follow a load wait until it ends.
        while self.load.is_none()
            && let Ok(order) = self.orders.try_recv()
        {
            self.obey(order, engine, now);
        }
        self.save.is_some() || self.backlog != SaveBacklog::Short || self.has_released
    }

    /// Takes part in the last snapshot, when the core has stopped serving.
    pub(in crate::server) fn finish(mut self, engine: &mut Engine, node: &Node) {
        // A load in progress is abandoned: the snapshot writer sees that the node is stopping, and
        // saves nothing.
        (self.serves, self.load) = (None, None);
        if node.snapshots.is_none() {
            // A backup may be running.
            return self.abandon(engine, node.clock.now());
        }
        while let Ok(order) = self.orders.recv() {
            self.obey(order, engine, node.clock.now());
            self.load = None;
            while self.advance(engine, node, node.clock.now()) {}
        }
    }

    fn obey(&mut self, order: Order, engine: &mut Engine, now: Instant) {
        match order {
            Order::SaveMoment(snapshot_writer) if self.serves.is_some() => {
                engine.coordinator_mut().expect("it has groups").begin_flush_pause(None, now);
                self.holds_requests = true;
                let save = Save::new(snapshot_writer);
                self.save = Some(Save { is_delayed: true, releases_requests: true, ..save });
            }
            Order::Save(snapshot_writer) | Order::SaveMoment(snapshot_writer) => {
                match self.serves {
                    Some(_) => engine.request_save(now),
                    None => engine.begin_last_save(now),
                }
                self.save = Some(Save::new(snapshot_writer));
            }
            Order::SaveShare(collector, listers) => self.hold(collector, listers, engine, now),
            Order::Release(report) => _ = report.send(self.release(engine, now)),
            Order::Written(batch) => {
                if let Some(save) = &mut self.save {
                    save.spare.push(batch);
                }
            }
            Order::Close => {
                self.record_deletions(engine, now);
                let core = engine.config().core as usize;
                if let Some((save, summary)) = self.save.take().zip(engine.end_save()) {
                    let _ = save.snapshot_writer.send(Handover::Batch(core, save.batch));
                    let _ = save.snapshot_writer.send(Handover::Closed(core, Box::new(summary)));
                }
            }
            Order::Abandon => self.abandon(engine, now),
            Order::Load(batches, report, terms) => {
                let terms = Some(terms);
                self.load = Some(Load { batches, report, terms, tally: LoadTally::default() });
            }
            Order::Replay(batches, report) => {
                self.load =
                    Some(Load { batches, report, terms: None, tally: LoadTally::default() });
            }
            Order::Journal(start) => start.obey(engine, now),
            Order::Forget => engine.forget_loaded(),
            Order::Serve(_waiting) => {
                engine.shard_mut().reveal_loaded();
                engine.set_service(LoadingState::Full);
            }
        }
    }

    /// Holds requests back, as before a flush, and has the snapshot begin when no transaction is running.
    fn hold(
        &mut self,
        to: Sender<Handover>,
        listers: Arc<Listers>,
        engine: &mut Engine,
        now: Instant,
    ) {
        let coordinator = engine.coordinator_mut().filter(|_| self.serves.is_some());
        let listed = coordinator.as_ref().and_then(|it| it.listed_keys(listers));
        let coordinator = coordinator.filter(|_| listed.is_some());
        let _ = to.send(Handover::Listed(listed));
        if let Some(coordinator) = coordinator {
            coordinator.begin_flush_pause(None, now);
            self.holds_requests = coordinator.mode().routes_by_group();
            self.sole_pause = coordinator.sole_flush_pause(now);
            self.save = Some(Save { is_delayed: true, ..Save::new(to) });
        }
    }

    /// Ends that pause. False if it has timed out before, or has overlapped a flush, which other
    /// nodes may have applied on the other side of their snapshot's beginning.
    fn release(&mut self, engine: &mut Engine, now: Instant) -> bool {
        let was_holding = mem::take(&mut self.holds_requests);
        self.has_released |= was_holding;
        !was_holding
            || engine.coordinator_mut().is_some_and(|it| {
                let is_alone =
                    self.sole_pause.is_some() && self.sole_pause == it.sole_flush_pause(now);
                it.end_flush_pause(None, now) && is_alone
            })
    }

    fn abandon(&mut self, engine: &mut Engine, now: Instant) {
        self.release(engine, now);
        self.save = None;
        engine.end_save();
    }

    /// Adds the deletions of this turn, whether or not the snapshot writer has capacity.
    fn record_deletions(&mut self, engine: &mut Engine, now: Instant) {
        let Some(save) = self.save.as_mut().filter(|it| it.has_begun) else { return };
        let before = save.batch.len();
        let recorded = engine.shard_mut().save_removals(&mut save.batch, now);
        save.deletion_bytes += save.batch.len() - before;
        let has_stalled = save.stalled_since.is_some_and(|since| now.since(since) > STALL_MAX);
        if recorded.is_err() || save.deletion_bytes > DELETION_BYTES_MAX || has_stalled {
            let _ = save.snapshot_writer.send(Handover::Overrun);
            self.abandon(engine, now);
        }
    }

    /// Writes a slice, and hands over a batch that is full. True if there is more to do at once.
    pub(in crate::server) fn advance(
        &mut self,
        engine: &mut Engine,
        node: &Node,
        now: Instant,
    ) -> bool {
        let has_more = self.write_slice(engine, now);
        let backlog = engine.shard().save_backlog();
        node.save_backlogs.record_backlog(mem::replace(&mut self.backlog, backlog), backlog);
        if let Some(save) = &mut self.save {
            save.stalled_since =
                (backlog == SaveBacklog::Full).then(|| save.stalled_since.unwrap_or(now));
        }
        mem::take(&mut self.has_released) || has_more
    }

    fn write_slice(&mut self, engine: &mut Engine, now: Instant) -> bool {
        if let Some(save) = self.save.as_mut().filter(|it| !it.has_begun) {
            if save.is_delayed && !engine.begin_save_of_moment(now) {
                return false;
            }
            save.is_delayed = false;
            // The first core needs a turn to send the transaction that begins the snapshot.
            let Some(start) = engine.take_save_start() else { return mem::take(&mut save.is_new) };
            save.has_begun = true;
            let _ = save.snapshot_writer.send(Handover::Begun(start));
        }
        if self.save.as_mut().is_some_and(|save| mem::take(&mut save.releases_requests)) {
            self.release(engine, now);
        }
        self.record_deletions(engine, now);
        let Some(save) = &mut self.save else { return false };
        if !save.is_walked && save.batch.len() < BATCH_BYTES {
            save.is_walked = !engine.save_slice(&mut save.batch, now);
            if save.is_walked {
                let _ = save.snapshot_writer.send(Handover::Walked);
            }
        }
        if save.batch.len() >= BATCH_BYTES
            && let Some(empty) = save.spare.pop()
        {
            let batch = mem::replace(&mut save.batch, empty);
            (save.deletion_bytes, save.stalled_since) = (0, None);
            let _ =
                save.snapshot_writer.send(Handover::Batch(engine.config().core as usize, batch));
        }
        !save.is_walked && save.batch.len() < BATCH_BYTES
    }
}

/// Clears a written batch and frees its excess capacity.
pub(super) fn emptied(mut batch: Vec<u8>) -> Vec<u8> {
    batch.clear();
    batch.shrink_to(2 * BATCH_BYTES);
    batch
}
