//! What a node of the replicated log does differently with its snapshots and its write-ahead log.
//!
//! Its replicator writes that log, with a checkpoint after each change. Each snapshot has a checkpoint
//! too. That of the final snapshot names a position of the log; any other snapshot is only a fallback.

use std::fs::{self, File};
use std::io;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use super::unsaved::Unsaved;
use super::{LOOK_EVERY, SnapshotWriter};
use crate::server::node::Node;
use ringlane_cluster_types::link::MODULES_VERSION;
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_config::Fsync;
use ringlane_journal::{JournalLayout, JournalRecovery, JournalReplay};
use ringlane_replication::checkpoint::Checkpoint;
use ringlane_replication::shared::{Pause, SharedReplication};
use ringlane_snapshot::{CoreSummary, SnapshotManifest};
use ringlane_sys::snapshot_directory::{self, STOPPED, UNLOGGED};
use ringlane_types::key::Databases;
use ringlane_types::time::Instant;

/// Why a replica has no snapshot of its keys.
pub(super) const COPYING: &str = "the replica is copying its keys";
pub(super) const INTERRUPTED: &str = "the replica has begun to copy or drop its keys meanwhile";
/// The pause before each attempt at a snapshot that the write-ahead log needs.
pub(super) const REPAIR_PAUSE: Duration = Duration::from_secs(2);
/// How long an awaited snapshot waits for a failover to end, or for the node to catch up.
const CATCH_UP_TIME: Duration = Duration::from_secs(3);
/// How long it waits for a copy of keys to end.
const COPY_TIME: Duration = Duration::from_secs(20);
/// A snapshot writer that has slept for this long has been suspended, with its process.
const SUSPENSION_MIN: Duration = Duration::from_secs(1);

/// What a node has loaded from its disk.
#[derive(Clone, Copy)]
pub(super) struct Loaded<'l> {
    pub(super) manifest: Option<&'l SnapshotManifest>,
    pub(super) replay: Option<&'l JournalReplay>,
    pub(super) has_items: bool,
    /// Whether the cores have all keys of the last checkpoint.
    pub(super) is_complete: bool,
}

impl Loaded<'_> {
    /// `None` unless a replica has written or adopted the data.
    pub(super) fn checkpoint(self) -> Option<Checkpoint> {
        self.replay.map_or_else(|| checkpoint_of(self.manifest?), Checkpoint::of)
    }

    /// Whether a standalone node, an import or a merge has written the data last.
    pub(super) fn is_standalone(self) -> bool {
        match self.replay {
            // Each core of a standalone node begins its log with an empty mark.
            Some(replay) => !replay.marks.is_empty() && replay.marks.values().all(Vec::is_empty),
            None => self.manifest.is_some_and(|it| it.origin.node.is_empty()),
        }
    }
}

impl SnapshotWriter {
    /// Reads the time of the last checkpoint, at which the cores are to load the data. A key that has
    /// expired since may be kept alive by an entry that this node has missed.
    pub(super) fn find_log_time(&self, node: &Node) -> Result<(), String> {
        let (Some(shared), Some(directory)) = (&node.replication, &self.journal_directory) else {
            return Ok(());
        };
        let replay = JournalRecovery::plan(directory, None)
            .and_then(|it| it.replay(directory, Default::default(), |_| true, |_| ()))
            .map_err(|error| directory.refusal(&error))?;
        let checkpoint = Checkpoint::of(&replay);
        shared.expect_data(checkpoint.as_ref());
        shared.set_log_time(checkpoint.unwrap_or_default().time);
        Ok(())
    }

    /// Decides what the loaded keys are worth to the replica.
    ///
    /// # Errors
    /// A sentence that says why the node does not start.
    pub(super) fn restore_replica(&self, node: &Node, loaded: Loaded<'_>) -> Result<(), String> {
        let Loaded { manifest, replay, has_items, is_complete } = loaded;
        let Some(mut checkpoint) = loaded.checkpoint() else {
            if manifest.is_some() && !has_items {
                log::warn!(kind = "snapshot";
                    "the snapshot has no keys, so the cluster does not adopt it or its functions");
            }
            return if has_items { Err(Checkpoint::MISSING.into()) } else { Ok(()) };
        };
        if checkpoint.is_of_groups() && node.config.mode().leads_all_keys() {
            return if has_items { Err(Checkpoint::MISSING.into()) } else { Ok(()) };
        }
        let used = node.loaded_databases.iter().fold(0, |all, core| all | core.load(SeqCst));
        let is_latest = match checkpoint.definitions {
            None if self.config.directory.join(UNLOGGED).exists() => false,
            None => node.config.journal.as_ref().is_some_and(|it| it.fsync == Fsync::Always),
            Some(_) => fs::read(self.config.directory.join(STOPPED))
                .is_ok_and(|it| it == checkpoint.encode()),
        };

        if !is_latest || !is_complete {
            checkpoint.change_progress(|it| it.without_unsynced());
        }
        if let Err(refusal) = checkpoint.check_placement(&node.config, Databases::from_bits(used)) {
            let next_version = replay.map_or(0, |it| it.next_version);
            checkpoint.place_again(&node.config, next_version).then_some(()).ok_or(refusal)?;
            log::warn!(kind = "members";
                "--ring-hash or --pinned-databases has changed, so the stored keys begin a new cluster: \
                 start all nodes with the new settings");
        }
        if !is_complete {
            // Any whole copy is better, however old. A later replay must not bring the other keys back.
            checkpoint.change_progress(|it| it.as_last_resort());
            let shared = node.running_log().expect("the node runs the log");
            shared.needs_snapshot.store(node.journal.is_some(), SeqCst);
        }
        let later_members = manifest.and_then(|it| self.directory.members_since(it.begun));
        // A checkpoint of the write-ahead log knows the replicas since the snapshot.
        if let Some(members) = later_members.as_ref().filter(|_| checkpoint.definitions.is_some()) {
            checkpoint.add_holders(members);
        }
        node.restore_replica(checkpoint, replay.cloned().unwrap_or_default());
        if let Some(members) = later_members {
            node.recovered.record_later_members(members);
        }
        node.recovered.check_clock(node.clock.now())
    }

    /// Whether the newest data is a snapshot to [adopt], even if it could not be loaded.
    pub(super) fn is_adopting(&self, loaded: Loaded<'_>) -> bool {
        let newest =
            snapshot_directory::generations(&self.config.directory).unwrap_or_default().pop();
        loaded.checkpoint().is_none_or(|it| it.is_adopted())
            && newest.is_some_and(|it| it.manifest().is_ok_and(|it| is_adoptable(&it)))
    }

    /// Records that what the last process has stored is about to become outdated.
    pub(super) fn record_start(&self, node: &Node) -> Result<(), String> {
        let (home, unlogged) = (&self.config.directory, self.config.directory.join(UNLOGGED));
        let outcome = match &node.replication {
            Some(_) if node.journal.is_none() => snapshot_directory::replace(&unlogged, &[]),
            Some(shared) if unlogged.exists() => {
                shared.needs_snapshot.store(true, SeqCst);
                Ok(())
            }
            _ => Ok(()),
        };
        let outcome = outcome.and_then(|()| self.remove(STOPPED));
        outcome.map_err(|error| format!("cannot write to {}: {error}", home.display()))
    }

    /// Records that a new snapshot has replaced the beginning of the write-ahead log.
    pub(super) fn end_repair(&self, node: &Node) -> Result<(), Unsaved> {
        if let Some(shared) = node.running_log().filter(|_| node.journal.is_some()) {
            self.remove(UNLOGGED)?;
            shared.needs_snapshot.store(false, SeqCst);
            shared.has_long_log.store(false, SeqCst);
        }
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let (home, path) = (&self.config.directory, self.config.directory.join(name));
        if path.exists() {
            fs::remove_file(path).and_then(|()| File::open(home)?.sync_all())
        } else {
            Ok(())
        }
    }

    /// Takes the final snapshot, unless the files hold better data than the shards.
    pub(super) fn save_stopped_replica(&mut self, node: &Node) -> Result<(), String> {
        let shared = node.running_log().expect("the node runs the log");
        let checkpoint = shared.last_checkpoint();
        // The snapshot of a spare keeps its bound.
        let is_spare = shared.status().is_spare();
        match &self.journal {
            Some(journal) if !checkpoint.has_position() && !is_spare => _ = journal.settle(),
            None if !checkpoint.has_keys() && !is_spare => {
                log::info!(kind = "snapshot"; "no final snapshot: this node has no whole copy of the keys");
            }
            _ => {
                self.attempt(node, true)?;
                let path = self.config.directory.join(STOPPED);
                let unwritten =
                    |error: io::Error| format!("cannot write {}: {error}", path.display());
                snapshot_directory::replace(&path, &checkpoint.encode()).map_err(unwritten)?;
            }
        }
        Ok(())
    }
}

/// Whether the write-ahead log needs a snapshot, and the writer has `rested` long enough for that.
pub(super) fn is_repair_due(node: &Node, rested: Duration) -> bool {
    let is_needed = |it: &SharedReplication| {
        (it.needs_snapshot.load(SeqCst) || it.has_long_log.load(SeqCst)) && may_save(it)
    };
    rested >= REPAIR_PAUSE && node.running_log().is_some_and(is_needed)
}

/// Whether the node is up to date and hears from a leader that serves, now or soon.
pub(super) fn await_leader(node: &Node) -> bool {
    let since = std::time::Instant::now();
    let is_served = || node.running_log().is_none_or(|it| it.status().has_serving_leader);
    let mut limit = CATCH_UP_TIME;
    while node.is_copying() || !(node.is_up_to_date() && is_served()) {
        let is_member = node.members().is_some_and(|it| it.epoch > 0);
        let may_follow = is_member && !is_spare(node) && !node.is_stopping();
        // A copy that has failed will probably do so again, and the log then needs its snapshots.
        let has_failed = |it: &SharedReplication| {
            let status = it.status();
            status.is_between_copies() && status.store_failures > 0
        };
        if node.running_log().is_some_and(has_failed) {
            return false;
        } else if node.is_copying() && is_served() {
            limit = COPY_TIME;
        }
        if !may_follow || since.elapsed() >= limit {
            return false;
        }
        std::thread::sleep(LOOK_EVERY);
    }
    true
}

/// Gives a node that was suspended the time to catch up, or to notice that it cannot. Until then, it takes
/// itself for up to date.
pub(super) fn pause_if_suspended(node: &Node, slept: Duration) {
    if node.replication.is_none() || slept < SUSPENSION_MIN {
        return;
    }
    let since = std::time::Instant::now();
    while since.elapsed() < CATCH_UP_TIME && !node.is_stopping() {
        std::thread::sleep(LOOK_EVERY);
    }
}

/// Whether other nodes are the replicas, and this one keeps no keys.
pub(super) fn is_spare(node: &Node) -> bool {
    node.running_log().is_some_and(|it| it.status().is_spare())
}

/// Whether a snapshot holds a copy of the keys, unlike that of a spare.
pub(super) fn is_backup(manifest: &SnapshotManifest) -> bool {
    checkpoint_of(manifest).is_none_or(|it| it.has_keys())
}

/// Whether a snapshot may begin. Between two failed copies, an empty one serves to shorten the
/// write-ahead log.
fn may_save(shared: &SharedReplication) -> bool {
    let status = shared.status();
    !status.is_copying || status.is_between_copies() && shared.has_long_log.load(SeqCst)
}

/// Makes a snapshot's keys load at the time of the log, and under the database numbers that its records
/// have. The checkpoint says how clients see those, and the leader when a delayed flush is due.
pub(super) fn prepare_load(node: &Node, manifest: &mut SnapshotManifest) {
    node.replication.iter().for_each(|it| it.expect_data(checkpoint_of(manifest).as_ref()));
    let Some((shared, cluster)) = node.running_log().zip(node.config.cluster.as_ref()) else {
        return;
    };
    if is_adoptable(manifest) {
        adopt(manifest, &cluster.node_id, node.config.mode().leads_all_keys());
    }
    if node.journal.is_none() || shared.log_time() == Instant::default() {
        shared.set_log_time(checkpoint_of(manifest).unwrap_or_default().time);
    }
    for summary in manifest.files.iter_mut().map(|file| &mut file.summary) {
        JournalLayout { shown: summary.shown, flush_due: summary.flush_due } = Default::default();
    }
}

fn is_adoptable(manifest: &SnapshotManifest) -> bool {
    manifest.origin.node.is_empty() && manifest.total(|file| file.summary.items) > 0
}

/// Gives a checkpoint to the snapshot of a standalone node, an import or a merge. Its id becomes that of
/// the cluster, so the node joins no cluster that has begun with other keys.
fn adopt(manifest: &mut SnapshotManifest, node_id: &str, is_store: bool) {
    let mut metadata = RecoveryMetadata::of_founder(manifest.id, node_id, manifest.begun);
    if is_store {
        metadata.link_version = MODULES_VERSION;
    }
    let next_version = manifest.files.iter().map(|it| it.summary.next_version).fold(0, u64::max);
    let first = &mut manifest.files[0].summary;
    let layout = JournalLayout { shown: first.shown, flush_due: first.flush_due };
    first.recovery_metadata = Checkpoint::adopting(metadata, layout, next_version).encode();
}

fn checkpoint_of(manifest: &SnapshotManifest) -> Option<Checkpoint> {
    Checkpoint::decode(&manifest.files[0].summary.recovery_metadata)
}

/// A snapshot of a replica, while it is being taken.
pub(super) struct ReplicaSnapshot<'n> {
    node: &'n Node,
    shared: &'n SharedReplication,
    is_final: bool,
    /// Only the cores of a serving leader know when a delayed flush is due.
    is_serving: bool,
    checkpoint: Checkpoint,
    discontinuities: u64,
    /// Has to last until the snapshot has begun on all cores.
    pub(super) pause: Option<Pause<'n>>,
}

impl<'n> ReplicaSnapshot<'n> {
    /// Waits until the shards hold whole transactions. `None` unless the node runs the replicated log.
    pub(super) fn begin(node: &'n Node, is_final: bool) -> Result<Option<Self>, Unsaved> {
        let Some(shared) = node.running_log() else { return Ok(None) };
        let discontinuities = shared.status().discontinuities;
        let pause = (!is_final).then(|| shared.pause(&node.host));
        let checkpoint = match &pause {
            Some(pause) => receive(&pause.checkpoint, node)?.ok_or(Unsaved::Overtaken)?,
            None => shared.last_checkpoint(),
        };
        // The copy of one group must not cost a stopping node its other groups.
        if !(may_save(shared) || is_final && checkpoint.has_position()) {
            return Err(Unsaved::Failed(COPYING.into()));
        }
        let is_serving = !is_final && shared.status().is_serving;
        Ok(Some(Self { node, shared, is_final, is_serving, checkpoint, discontinuities, pause }))
    }

    /// Adds the checkpoint to the summary of the first core, once the write-ahead log has been handed
    /// all changes that the snapshot holds.
    pub(super) fn end(self, summary: &mut CoreSummary) -> Result<(), Unsaved> {
        let Self { node, shared, mut checkpoint, .. } = self;
        if !self.is_final {
            // A leader has gone on executing between the checkpoint and the snapshot's moment.
            checkpoint.change_progress(|it| it.as_fallback().without_unsynced());
            checkpoint.definitions.iter_mut().for_each(|it| it.layout.shown = summary.shown);
            checkpoint.drop_pending_changes();
            if node.journal.is_some() {
                receive(&shared.request_checkpoint(&node.host), node)?;
            }
        }
        if shared.status().discontinuities != self.discontinuities {
            return Err(Unsaved::Interrupted);
        }
        // A standalone node, a merge and an export read no checkpoint.
        if let Some(definitions) = checkpoint.definitions.filter(|_| !self.is_serving) {
            summary.flush_due = definitions.layout.flush_due;
        }
        summary.recovery_metadata = checkpoint.encode();
        Ok(())
    }
}

/// Waits for the replicator's message, or until it closes the channel.
pub(super) fn receive<M>(channel: &Receiver<M>, node: &Node) -> Result<Option<M>, Unsaved> {
    loop {
        match channel.recv_timeout(LOOK_EVERY) {
            _ if node.is_stopping() => return Err(Unsaved::Overtaken),
            Err(RecvTimeoutError::Timeout) => {}
            outcome => return Ok(outcome.ok()),
        }
    }
}
