//! A core's side of a warm restart: each core takes over its shard from the previous process's
//! memory file. Unless all cores succeed, none keeps its items, so the cores agree on the outcome
//! before any of them serves.

use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Barrier, Mutex, MutexGuard};
use std::time::Instant;

use super::holder::Holder;
use super::reinserting::ReadOutcome;
use super::unusable;
use crate::server::node::Node;
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_cluster_types::version::Version;
use ringlane_engine::Engine;
use ringlane_metrics::faults::Fault;
use ringlane_replication::checkpoint::Checkpoint;
use ringlane_shard::{DatabaseNotes, LoadOutcome, PersistentMemory, Region};
use ringlane_snapshot::{MEMORY_HEADER_BYTES_MAX, MemoryUse, RunMark};
use ringlane_sys::mapping::MappedFile;
use ringlane_sys::prefault::{self, Prefaulter};
use ringlane_types::time::Instant as WallTime;

/// A node's persistent memory, which survives a warm restart.
pub(in crate::server) struct WarmMemory {
    pub(super) holder: Holder,
    /// Identifies this process.
    pub(super) mark: RunMark,
    /// Whether an earlier process has left any memory, usable or not.
    pub(super) had_memory: bool,
    /// How items of the last process are taken over, if any are.
    pub(super) used: Option<MemoryUse>,
    pub(super) notes: DatabaseNotes,
    /// The time of the previous process's last turn.
    pub(super) seen: WallTime,
    /// Whether the takeover must succeed on all cores or on none.
    pub(super) needs_all: bool,
    /// A cluster node's previous recovery metadata, unless a snapshot or log has the same records.
    pub(super) recovery_metadata: Option<RecoveryMetadata>,
    /// What a replica of the log has left instead.
    pub(super) checkpoint: Option<Checkpoint>,
    /// No snapshot or log holds the items of the last process.
    pub(super) is_only_copy: bool,
    pub(super) read: Arc<ReadOutcome>,
    pub(super) trial: Option<Trial>,
    pub(super) begun: Instant,
    pub(super) all_cores: Barrier,
    pub(super) state: Mutex<State>,
}

/// A conversion whose new memory replaces the old one only if all items fit.
pub(super) struct Trial {
    pub(super) old: Mutex<Option<MappedFile>>,
    pub(super) new: MappedFile,
}

/// What the cores report, and the header that waits to be written.
pub(super) struct State {
    pub(super) header: Vec<u8>,
    pub(super) header_space: Region,
    pub(super) tally: Tally,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Tally {
    kept_cores: usize,
    lost_cores: usize,
    /// The highest tombstone version among the lost shards.
    lost_tombstone: u64,
    records: u64,
    left_out: u64,
}

/// One core's part of the persistent memory.
pub(in crate::server) struct CoreMemory {
    shared: Arc<WarmMemory>,
    /// `None` once the shard owns the memory.
    memory: Option<PersistentMemory>,
    /// Records converted from an old memory file.
    batches: Option<Receiver<Vec<u8>>>,
    /// In a cluster, the recovery metadata of the items that the shard has taken over.
    recovery_metadata: Vec<u8>,
}

impl WarmMemory {
    /// Whether the previous process's items were taken over, so that older data must not be loaded.
    /// Known once the cores have started.
    pub(in crate::server) fn is_inherited(&self) -> bool {
        let tally = self.state().tally;
        match self.used {
            Some(MemoryUse::InPlace) => {
                tally.kept_cores > 0 && !(self.needs_all && tally.lost_cores > 0)
            }
            Some(MemoryUse::Reinserted) => self.read.is_any_read.load(Ordering::Relaxed),
            None => false,
        }
    }

    /// Makes the memory usable by the next process. Call after loading, before serving.
    pub(in crate::server) fn seal(&self) {
        let State { header, header_space, .. } = &mut *self.state();
        header_space[..header.len()].copy_from_slice(header);
    }

    /// Records that the final snapshot and the log match the memory, unless the log is failing or a
    /// replica has stopped outside any position.
    pub(in crate::server) fn record_saved(&self, node: &Node) {
        let has_position = node.running_log().is_none_or(|it| it.last_checkpoint().has_position());
        if has_position && node.journal.as_ref().is_none_or(|journal| !journal.is_failing()) {
            super::marks::write(&node.config, self.mark, true);
        }
    }

    /// The recovery metadata of the data that remains on a cluster node that has lost some or all
    /// of its cores' shards.
    fn remaining(&self, node: &Node) -> Option<RecoveryMetadata> {
        let Tally { lost_cores, lost_tombstone, .. } = self.state().tally;
        let mut recovery_metadata = self.recovery_metadata.clone().filter(|_| lost_cores > 0)?;
        recovery_metadata
            .lose_core(Version(lost_tombstone), node.config.cluster.as_ref()?.replication);
        if !self.is_inherited() {
            // No record is left that could have missed a deletion.
            recovery_metadata.current_until =
                recovery_metadata.current_until.max(recovery_metadata.horizon);
        }
        Some(recovery_metadata)
    }

    /// Passes on a core's checkpoint, if it has one. A replica that has lost its keys still knows its cluster.
    fn restore_replica(&self, metadata: &[u8], engine: &mut Engine, node: &Node) {
        let Some(mut checkpoint) = Checkpoint::decode(metadata) else { return };
        if !self.is_inherited() {
            checkpoint.change_progress(|it| it.without_keys().without_unsynced());
            // Any snapshot is loaded at a time of its own.
            (checkpoint.definitions, checkpoint.time) = Default::default();
            engine.shard_mut().keep_recovery_metadata(&[]);
        }
        node.restore_replica(checkpoint, Default::default());
    }

    /// Replaces the old memory after a trial.
    ///
    /// # Errors
    /// A sentence that says why the node does not start. The old memory is then unchanged.
    fn end_trial(&self, node: &Node) -> Result<(), String> {
        let Some(Trial { old, new }) = &self.trial else { return Ok(()) };
        let left_out = self.state().tally.left_out;
        if left_out > 0 {
            let problem = format!(
                "has {left_out} items that exceed --memory, --max-item-size or --databases"
            );
            unusable::set_aside(&node.config, &self.holder, &problem, "raise that limit")?;
        }
        self.holder.publish(new).map_err(|error| super::failure(&self.holder, &error))?;
        super::marks::write(&node.config, self.mark, false);
        if left_out == 0 {
            old.lock()
                .expect("a panic ends the process")
                .take()
                .into_iter()
                .for_each(MappedFile::discard);
        }
        Ok(())
    }

    fn unseal(&self) {
        self.state().header_space[..MEMORY_HEADER_BYTES_MAX].fill(0);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the process")
    }

    fn report_outcome(&self, node: &Node) {
        let Tally { kept_cores, lost_cores, records, left_out, .. } = self.state().tally;
        let (name, seconds) = (self.holder.name(), self.begun.elapsed().as_secs_f64());
        let cores = kept_cores + lost_cores;
        if self.had_memory && (!self.is_inherited() || lost_cores > 0 || left_out > 0) {
            node.record_fault(Fault::WarmRestart);
        }
        match self.used {
            None => {}
            Some(_) if !self.is_inherited() => {
                log::warn!(kind = "memory"; "warm restart: no items were recovered from {name}")
            }
            Some(MemoryUse::InPlace) => {
                log::info!(kind = "memory"; "warm restart: took over {records} items from {kept_cores} of {cores} shards in {seconds:.3} s from {name}")
            }
            Some(MemoryUse::Reinserted) => {
                log::info!(kind = "memory"; "warm restart: converted {records} items in {seconds:.3} s from {name}, which had a different layout; {left_out} did not fit")
            }
        }
    }
}

impl CoreMemory {
    /// Creates each core's part, with its receiver from `batches`, if there is one.
    pub(super) fn of(
        shared: &Arc<WarmMemory>,
        cores: Vec<PersistentMemory>,
        batches: Vec<Receiver<Vec<u8>>>,
    ) -> Vec<Self> {
        let mut batches = batches.into_iter();
        let part = |memory: PersistentMemory| Self {
            shared: shared.clone(),
            recovery_metadata: memory.recovery_metadata().to_vec(),
            memory: Some(memory),
            batches: batches.next(),
        };
        cores.into_iter().map(part).collect()
    }

    /// Gives the memory to a new engine.
    pub(in crate::server) fn move_in(&mut self, engine: &mut Engine, node: &Node) {
        let memory = self.memory.take().expect("it moves in once");
        if self.shared.holder.has_huge_pages() {
            engine.shard_mut().keep_free_pages();
        }
        let is_wanted = self.shared.used == Some(MemoryUse::InPlace);
        node.replication.iter().for_each(|it| it.expect_data(self.shared.checkpoint.as_ref()));
        let (newest_tombstone, is_member) = (
            memory.newest_tombstone(),
            engine.shard().has_tombstones() && node.running_log().is_none(),
        );
        let discard = |memory: &mut [u8]| {
            // Until `finish`, no other core's metadata records the loss of this shard.
            if node.config.cluster.is_some() {
                self.shared.unseal();
            }
            prefault::discard_shared(memory);
        };
        match engine.shard_mut().move_into(memory, is_wanted, node.clock.now(), discard) {
            // Without recovery metadata, the records' cluster is unknown.
            Ok(()) if is_wanted && is_member && self.recovery_metadata.is_empty() => {
                engine.forget_loaded()
            }
            Ok(()) => return self.shared.state().tally.kept_cores += usize::from(is_wanted),
            Err(loss) => super::log_loss(engine.config().core as usize, loss),
        }
        let tally = &mut self.shared.state().tally;
        tally.lost_cores += 1;
        tally.lost_tombstone = tally.lost_tombstone.max(newest_tombstone);
    }

    /// Loads the records converted from an old memory file, and waits for the other cores.
    pub(in crate::server) fn finish(
        self,
        engine: &mut Engine,
        node: &Node,
        prefaulter: &mut Prefaulter,
    ) {
        let (shared, mut left_out) = (self.shared, 0);
        for batch in self.batches.into_iter().flatten() {
            let now = node.clock.now();
            engine
                .shard_mut()
                .load_records(&batch, now, |it| left_out += u64::from(it == LoadOutcome::NoSpace));
            prefaulter.record_used(engine.shard().touched_bytes(), now);
        }
        let now = node.clock.now();
        if shared.used.is_some() && !engine.shard().has_tombstones() {
            // Even a core whose shard was dropped must not reuse a CAS token.
            left_out += engine.shard_mut().end_loading(0, now.max(shared.seen));
        }
        let mut state = shared.state();
        state.tally.records += engine.shard().record_count();
        state.tally.left_out += left_out;
        drop(state);
        let is_leader = shared.all_cores.wait().is_leader();
        let remaining = shared.remaining(node);
        if node.running_log().is_some() {
            shared.restore_replica(&self.recovery_metadata, engine, node);
        }
        if shared.is_inherited() {
            engine.take_notes(&shared.notes, now);
            let mut recovery_metadata = self.recovery_metadata;
            if let Some(remaining) = remaining {
                recovery_metadata.clear();
                remaining.write(&mut recovery_metadata);
                engine.shard_mut().keep_recovery_metadata(&recovery_metadata);
            }
            if engine.shard().has_tombstones() && node.running_log().is_none() {
                node.recovered.add(&recovery_metadata);
            }
        } else {
            shared.unseal();
            remaining.into_iter().for_each(|lost| node.recovered.note_lost(lost));
            engine.forget_loaded();
        }
        // A sealed header also guarantees the `DatabaseNotes` and the recovery metadata, so all
        // cores must have stored them first.
        shared.all_cores.wait();
        if is_leader {
            shared.state().tally.left_out += shared.read.left_out.load(Ordering::Relaxed);
            let is_only_copy = shared.is_only_copy && shared.is_inherited();
            node.stored.is_only_in_memory.store(is_only_copy, Ordering::Relaxed);
            if shared.is_inherited() || node.config.snapshots.is_none() {
                shared.seal();
            }
            match shared.end_trial(node) {
                Ok(()) => shared.report_outcome(node),
                Err(refusal) => {
                    shared.holder.discard_unpublished();
                    node.stored.refuse(refusal);
                }
            }
        }
        shared.all_cores.wait();
    }
}
