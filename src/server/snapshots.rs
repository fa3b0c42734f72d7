//! Loads a snapshot before the node serves, and takes snapshots while it serves and when it has
//! stopped.
//!
//! No core touches the disk. One thread, the snapshot writer, decides when a snapshot is due,
//! instructs the cores and writes the batches of records that they hand over. At startup, other
//! threads read records and route them to the cores. `ringlane_sys::snapshot_directory` manages the
//! files, `loading` and `saving` are the snapshot writer's side, and `core` is a core's side.
//! `backups` takes snapshots for SYNC, also on a node without a snapshot directory.
//!
//! Rejected alternatives: a fork, which doubles the memory that is modified meanwhile and stops all
//! cores to copy the page tables; writes through each core's own io_uring, which would put
//! checksums and compression into the core's event loop.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{self, Receiver};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::vec::IntoIter;

use super::journal::JournalHandle;
use super::node::Node;
use super::warm::WarmMemory;
use ringlane_config::size::Size;
use ringlane_config::{Config, SnapshotConfig};
use ringlane_core::node::shared_snapshots::{NO_COPY, OUTDATED, SharedSnapshots};
use ringlane_metrics::faults::Fault;
use ringlane_snapshot::SnapshotManifest;
use ringlane_sys::log_directory::{JournalDirectory, has_log};
use ringlane_sys::snapshot_directory::{DataLimits, SnapshotDirectory};
use ringlane_sys::{prefault, restoration};

mod backups;
mod collection;
mod core;
mod loading;
mod replaying;
mod replicated;
mod restoring;
mod retention;
mod saving;
mod unsaved;
mod verdict;

/// Snapshots that a tool writes: imported or merged ones.
pub mod building {
    pub use ringlane_sys::snapshot_builder::SnapshotBuilder;
}

/// The snapshots in a directory.
pub mod directory {
    pub use ringlane_sys::snapshot_directory::{Generation, generations};
}

pub(super) use self::core::CoreSnapshots;
use self::core::Order;
pub(super) use backups::Backups;
use collection::CoreOrders;
use retention::Retention;
use saving::Occasion;
use unsaved::Unsaved;

/// How soon the snapshot writer notices that the node is stopping.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How often a snapshot of one moment begins again after writes have overrun it.
const RETRIES: usize = 2;

/// The thread that loads and writes a node's snapshots. Cores wait for it before they serve, and
/// before they exit.
pub(super) struct SnapshotWriter {
    config: SnapshotConfig,
    directory: SnapshotDirectory,
    retention: Retention,
    /// Whether the newest snapshot holds a copy of the keys.
    is_newest_a_backup: bool,
    /// Whether the write-ahead log has damage that only a snapshot removes.
    has_damaged_log: bool,
    /// The highest limits that this process has had.
    limits: DataLimits,
    /// The seed of the hash that maps keys to cores; set by `start`.
    hash_seed: u64,
    orders: Arc<CoreOrders>,
    /// Carries no messages; disconnects when all cores have stopped serving.
    serving: Receiver<()>,
    /// With a write-ahead log: the log's directory until the log has been replayed, and then its
    /// writer.
    journal_directory: Option<JournalDirectory>,
    journal: Option<Arc<JournalHandle>>,
}

impl SnapshotWriter {
    /// Opens the snapshot directory, if the node takes snapshots. Returns the snapshot writer, the
    /// maker of backups and each core's part.
    ///
    /// # Errors
    /// A message that says why the directory cannot be used.
    pub(super) fn open(
        config: &Config,
    ) -> Result<(Option<Self>, Backups, IntoIter<CoreSnapshots>), String> {
        let (serves, serving) = mpsc::channel();
        let (orders, cores): (_, Vec<_>) =
            (0..config.core_count()).map(|_| CoreSnapshots::new(serves.clone())).unzip();
        let orders = Arc::new(CoreOrders::new(orders));
        let backups = Backups::new(orders.clone());
        let journal_directory =
            config.journal.as_ref().map(|it| JournalDirectory::take(&it.directory));
        let journal_directory = journal_directory.transpose()?;
        let log_path = config.journal.as_ref().map(|it| it.directory.as_path());
        let Some(config) = &config.snapshots else { return Ok((None, backups, cores.into_iter())) };
        let directory = SnapshotDirectory::take(&config.directory)?;
        restoration::confirm(&config.directory, log_path)?;
        if let Some(log) = &journal_directory {
            log.finish_flush(&directory).map_err(|error| log.refusal(&error))?;
        }
        if journal_directory.is_none() && has_log(&config.directory) {
            log::warn!(kind = "log";
                "{} has a write-ahead log, which is not replayed without --log-dir: changes made \
                 after the last snapshot are not restored",
                config.directory.display()
            );
        }
        let newest = directory::generations(&config.directory)?.pop();
        let newest = newest.and_then(|it| it.manifest().ok());
        let (config, journal) = (config.clone(), None);
        let snapshot_writer = Self {
            config,
            directory,
            retention: Retention::default(),
            is_newest_a_backup: newest.as_ref().is_some_and(replicated::is_backup),
            has_damaged_log: false,
            limits: DataLimits::default(),
            hash_seed: 0,
            orders,
            serving,
            journal_directory,
            journal,
        };
        Ok((Some(snapshot_writer), backups, cores.into_iter()))
    }

    /// Returns the hash seed of earlier processes in this directory, or else `fresh`. With the same
    /// seed and core count, each core gets its previous keys, so the data fits again.
    pub(super) fn persistent_seed(&self, fresh: u64) -> u64 {
        self.directory.persistent_seed(fresh)
    }

    /// Loads the newest valid snapshot, lets the cores serve, and spawns the snapshot thread, whose
    /// result is that of the final snapshot. Returns `None`, leaving the snapshots unchanged, if
    /// the node was stopped before it served.
    ///
    /// # Errors
    /// A sentence that says why the node does not start.
    pub(super) fn start(
        mut self,
        node: Arc<Node>,
        hash_seed: u64,
        memory: Option<&WarmMemory>,
    ) -> Result<Option<JoinHandle<Result<(), String>>>, String> {
        self.hash_seed = hash_seed;
        if memory.is_some_and(WarmMemory::is_inherited) {
            // A snapshot with another seed was imported or copied here, and was never loaded.
            let own = directory::generations(&self.config.directory)?.into_iter().rfind(|it| {
                it.manifest().is_ok_and(|manifest| manifest.origin.hash_seed == hash_seed)
            });
            self.retention.trust_through(own.map_or(0, |snapshot| snapshot.number));
            self.continue_journal(&node)?;
        } else {
            self.restore(&node)?;
        }
        if node.is_stopping() {
            return Ok(None);
        }
        self.record_limits(&node);
        self.record_start(&node)?;
        memory.into_iter().for_each(WarmMemory::seal);
        let (waiting, all_serve) = mpsc::channel();
        self.order_all(&node, || Order::Serve(waiting.clone()));
        drop(waiting);
        let _ = all_serve.recv();
        shared(&node).state().status.loading_percent = None;
        let thread = std::thread::Builder::new().name("snapshots".into()).spawn(move || {
            prefault::use_batch_scheduling();
            self.keep(&node)
        });
        thread.map(Some).map_err(|error| format!("cannot start the thread for snapshots: {error}"))
    }

    fn keep(&mut self, node: &Node) -> Result<(), String> {
        while self.await_occasion(node) {
            if let Err(sentence) = self.attempt(node, false) {
                log::error!(kind = "snapshot"; "{sentence}");
            }
        }
        let _ = self.serving.recv();
        self.discard_flushed(node);
        match node.running_log() {
            Some(_) => self.save_stopped_replica(node)?,
            None => self.attempt(node, true)?,
        }
        self.journal.as_ref().and_then(|journal| journal.fatal_failure()).map_or(Ok(()), Err)
    }

    /// Waits until a snapshot is due. False if the node stops.
    fn await_occasion(&mut self, node: &Node) -> bool {
        let (since, shared) = (Instant::now(), shared(node));
        let mut spare_since = since;
        while !node.is_stopping() {
            // A job that copies the newest snapshot must not get a former replica's last one for ever.
            if !(self.is_newest_a_backup && replicated::is_spare(node)) {
                spare_since = Instant::now();
            } else if spare_since.elapsed() >= replicated::REPAIR_PAUSE {
                return true;
            }
            self.record_limits(node);
            self.record_members(node);
            self.discard_flushed(node);
            let state = shared.state();
            let changes: u64 = node.cores.iter().map(|core| core.changes.load(Relaxed)).sum();
            let unsaved = changes.saturating_sub(state.status.changes_saved);
            if state.is_wanted
                || replicated::is_repair_due(node, since.elapsed())
                || self.config.schedule.is_due(since.elapsed(), unsaved) && !node.is_copying()
            {
                return true;
            }
            let asleep_since = Instant::now();
            drop(shared.wanted.wait_timeout(state, LOOK_EVERY));
            replicated::pause_if_suspended(node, asleep_since.elapsed());
        }
        false
    }

    /// Records limits that have risen, so that the next start can distinguish a lower limit from
    /// ordinary eviction.
    fn record_limits(&mut self, node: &Node) {
        let limits = self.limits.max_each(verdict::limits(&node.settings()));
        if std::mem::replace(&mut self.limits, limits) != limits
            && let Err(error) = self.directory.record_limits(limits)
        {
            let directory = self.config.directory.display();
            node.record_fault(Fault::DataDirectory);
            log::warn!(kind = "snapshot"; "cannot record the limits in {directory}: {error}");
        }
    }

    /// Records a change of members, which a log would hold but the last snapshot does not.
    fn record_members(&self, node: &Node) {
        let members = shared(node).state().members.take();
        if let Some(members) = members.filter(|_| self.journal.is_none())
            && let Err(error) = self.directory.record_members(&members, node.clock.now())
        {
            let directory = self.config.directory.display();
            node.record_fault(Fault::DataDirectory);
            log::warn!(kind = "snapshot"; "cannot record the members in {directory}: {error}");
        }
    }

    /// Takes a snapshot, and publishes the outcome to its requesters. A snapshot that is superseded
    /// by the final snapshot is not a failure.
    fn attempt(&mut self, node: &Node, is_final: bool) -> Result<(), String> {
        let mut state = shared(node).state();
        let was_wanted = std::mem::take(&mut state.is_wanted);
        let is_awaited = std::mem::take(&mut state.is_awaited);
        state.begun += 1;
        state.status.saving_since = Some(node.clock.now());
        drop(state);
        let is_outdated = if is_final {
            !node.has_left_up_to_date()
        } else if is_awaited {
            !replicated::await_leader(node)
        } else {
            !node.is_up_to_date()
        };
        let outcome = self.save_backup(node, Occasion { is_final, is_outdated });
        let mut state = shared(node).state();
        state.status.saving_since = None;
        state.is_outdated = is_outdated && outcome.is_ok();
        match outcome {
            Ok(manifest) if !is_outdated => {
                (state.ended, state.succeeded) = (state.begun, state.begun);
                let (status, now) = (&mut state.status, node.clock.now());
                (status.saves, status.failure) = (status.saves + 1, None);
                (status.saved_at, status.last_duration) =
                    (Some(now), Some(now.since(manifest.begun)));
                status.last_bytes = manifest.total(|file| file.bytes);
                Ok(())
            }
            Err(Unsaved::Overtaken) => Ok(()),
            Err(Unsaved::Interrupted) if !is_final => {
                // The requesters wait for the next attempt.
                state.is_wanted |= was_wanted;
                state.is_awaited |= is_awaited;
                Ok(())
            }
            Ok(_) | Err(Unsaved::NoCopy) => {
                state.ended = state.begun;
                state.status.failure = None;
                if was_wanted {
                    let why = if state.is_outdated { OUTDATED } else { NO_COPY };
                    log::warn!(kind = "snapshot"; "{why}");
                }
                Ok(())
            }
            Err(unsaved) => {
                let sentence = self.describe_failure(node, unsaved);
                node.record_fault(Fault::Snapshot);
                (state.ended, state.status.failure) = (state.begun, Some(sentence.clone()));
                Err(sentence)
            }
        }
    }

    fn describe_failure(&self, node: &Node, unsaved: Unsaved) -> String {
        let why = match unsaved {
            Unsaved::Failed(why) => why,
            Unsaved::Interrupted => replicated::INTERRUPTED.into(),
            _ if is_one_moment(node) => {
                "keys changed faster than their old values could be written; use a faster disk, \
                 or raise --memory"
                    .into()
            }
            _ => format!(
                "keys changed faster than their deletions or old values could be written; raise \
                 --snapshot-rate from {}, or use a faster disk",
                Size(self.config.bytes_per_second)
            ),
        };
        format!("no snapshot was saved in {}: {why}", self.config.directory.display())
    }

    /// Takes a snapshot, and succeeds only if that can serve as a backup.
    fn save_backup(
        &mut self,
        node: &Node,
        occasion: Occasion,
    ) -> Result<SnapshotManifest, Unsaved> {
        let is_needed = occasion.is_final
            || self.is_newest_a_backup
            || replicated::is_repair_due(node, Duration::MAX);
        if replicated::is_spare(node) && !is_needed {
            return Err(Unsaved::NoCopy);
        }
        let was_copying = node.is_copying();
        let mut outcome = self.save(node, occasion);
        // A series of flushes, or one long transaction, may be over by now.
        for _ in 0..RETRIES {
            if matches!(outcome, Err(Unsaved::Overrun))
                && (is_one_moment(node) || node.running_log().is_some())
            {
                outcome = self.save(node, occasion);
            }
        }
        let manifest = outcome?;
        self.end_repair(node)?;
        // A snapshot that has only shortened the write-ahead log must not pass for a backup.
        let is_empty = manifest.total(|file| file.summary.items) == 0;
        if is_empty && (was_copying || node.is_copying()) {
            return Err(Unsaved::Failed(replicated::COPYING.into()));
        }
        if self.is_newest_a_backup { Ok(manifest) } else { Err(Unsaved::NoCopy) }
    }

    /// Whether a snapshot would only show that a node of a strict cluster has yet to get any data.
    fn is_blank(&self, node: &Node, manifest: &SnapshotManifest) -> bool {
        let has_joined = manifest.files.iter().any(|it| !it.summary.recovery_metadata.is_empty());
        node.running_log().is_none()
            && !node.is_up_to_date()
            && manifest.total(|file| file.summary.items) == 0
            && !(manifest.is_final && has_joined)
            && !self.has_damaged_log
    }

    fn order(&self, node: &Node, core: usize, order: Order) {
        self.orders.send(node, core, order);
    }

    fn order_all(&self, node: &Node, order: impl Fn() -> Order) {
        self.orders.send_all(node, order);
    }
}

fn is_one_moment(node: &Node) -> bool {
    !node.config.mode().spreads_keys()
}

fn shared(node: &Node) -> &SharedSnapshots {
    node.snapshots.as_ref().expect("it has a keeper")
}

/// The position in the log of a flush that waits for a full disk to be cleared.
fn pending_flush(node: &Node) -> Option<u64> {
    node.journal.as_ref()?.full_disk.pending_flush()
}
