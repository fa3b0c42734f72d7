//! Replays the write-ahead log on top of the loaded snapshot, and prunes the part of the log that
//! each new snapshot covers.

use std::io;
use std::mem;
use std::sync::Arc;
use std::sync::mpsc;
use std::time::Instant;

use super::core::{JournalStart, LoadInput, Order};
use super::restoring::Restored;
use super::unsaved::Unsaved;
use super::verdict::{Cause, Omission};
use super::{SnapshotWriter, directory, pending_flush, shared};
use crate::server::journal::{JournalHandle, Unsettled};
use crate::server::node::Node;
use ringlane_journal::{
    JournalBase, JournalFault, JournalLayout, JournalRecord, JournalRecovery, JournalReplay,
    Placement,
};
use ringlane_metrics::faults::Fault;
use ringlane_metrics::stats::persistence::LoadTally;
use ringlane_snapshot::SnapshotManifest;
use ringlane_sys::log_directory::JournalDirectory;
use ringlane_types::hash::core_of;
use ringlane_types::key::{Database, Databases, Key};

/// Bytes that are collected for a core, and how many such batches may wait there.
const BATCH_BYTES: usize = 32 << 10;
const BATCHES_WAITING: usize = 16;

/// A log that has been replayed and is not yet open for writing.
pub(super) struct Replayed {
    pub(super) tally: LoadTally,
    directory: JournalDirectory,
    recovery: JournalRecovery,
    pub(super) replay: JournalReplay,
    base_bytes: u64,
    has_left_out: bool,
    surplus: Databases,
}

impl Replayed {
    /// Whether any part of the log followed the snapshot.
    pub(super) fn has_segments(&self) -> bool {
        self.recovery.bytes() > 0
    }

    /// The newest function libraries in the log.
    pub(super) fn libraries(&self) -> Option<&[u8]> {
        // The replicated log records an empty payload until it has a library.
        self.replay.libraries.as_deref().filter(|dump| !dump.is_empty())
    }
}

impl SnapshotWriter {
    /// Plans the replay and records what it cannot restore. Drops a snapshot before a log gap.
    fn plan_replay(
        &self,
        node: &Node,
        directory: &JournalDirectory,
        restored: &mut Restored,
    ) -> Result<JournalRecovery, String> {
        let path = node.config.journal.as_ref().expect("it has a directory").directory.display();
        let unreadable = |error| directory.refusal(&error);
        let base = restored.manifest.as_ref().map(|it| JournalBase { id: it.id, begun: it.begun });
        let mut recovery = JournalRecovery::plan(directory, base).map_err(unreadable)?;
        recovery.is_of_replica = node.running_log().is_some();
        let (cause, problem) = match (recovery.fault, &restored.manifest) {
            (Some(fault @ JournalFault::OtherFormat { .. }), _) => {
                (Cause::Format, fault.to_string())
            }
            (Some(fault), _) => (Cause::Damage, fault.to_string()),
            (None, None) if !recovery.is_from_origin() => {
                (Cause::Damage, "follows a snapshot that is missing or unreadable".into())
            }
            (None, Some(it))
                if recovery.skips_changes(directory, it.boot).map_err(unreadable)? =>
            {
                (Cause::Unwanted, "is older than a snapshot that was taken without it".into())
            }
            (None, _) => {
                // The log holds all that the newer, damaged snapshots held.
                let is_covered =
                    |it: &&mut Omission| it.cause == Cause::Damage && recovery.bytes() > 0;
                restored
                    .omissions
                    .iter_mut()
                    .filter(is_covered)
                    .for_each(|it| it.cause = Cause::Skipped);
                return Ok(recovery);
            }
        };
        let text = format!("the write-ahead log in {path} {problem}");
        restored.omissions.push(Omission { cause, text });
        restored.omissions.iter().rev().try_for_each(|omission| omission.check(&node.config))?;
        if recovery.fault.is_some() {
            log::warn!(kind = "log";
                "the write-ahead log in {path} {problem}: skipping the snapshot and the changes \
                 logged before that point"
            );
            self.order_all(node, || Order::Forget);
            (restored.manifest, restored.tally) = Default::default();
            shared(node).state().status.loaded = restored.tally;
        }
        Ok(recovery)
    }

    /// Replays the log on top of the loaded snapshot. `None` if the node has no log or stops.
    ///
    /// # Errors
    /// A sentence that says why the node does not start.
    pub(super) fn replay(
        &mut self,
        node: &Node,
        restored: &mut Restored,
    ) -> Result<Option<Replayed>, String> {
        let Some(directory) = self.journal_directory.take() else { return Ok(None) };
        let path = node.config.journal.as_ref().expect("it has a directory").directory.display();
        let begun = Instant::now();
        let recovery = self.plan_replay(node, &directory, restored)?;
        let loaded = restored.manifest.as_ref();
        let replayed = self.feed_changes(node, (&directory, &recovery), loaded);
        if node.is_stopping() {
            return Ok(None);
        }
        let (replay, tally, surplus) = replayed.map_err(|error| directory.refusal(&error))?;
        check_pinned(node, &replay.layout)?;
        let left_out = tally.left_out + tally.evicted;
        log::log!(
            if left_out > 0 { log::Level::Warn } else { log::Level::Info },
            "replayed {} changes in {:.2} s from {path}; {left_out} did not fit",
            replay.changes,
            begun.elapsed().as_secs_f64(),
        );
        let before = restored.tally;
        let is_partial = loaded.is_none() && !recovery.is_from_origin();
        let has_left_out = is_partial || left_out + before.left_out + before.evicted > 0;
        let horizon = recovery.since().filter(|_| is_partial).unwrap_or_default();
        node.recovered.renew(replay.marks.values(), horizon);
        if has_left_out || recovery.fault.is_some() {
            node.recovered.record_partial();
        }
        let base_bytes = loaded.map_or(0, |manifest| manifest.total(|file| file.bytes));
        Ok(Some(Replayed { tally, directory, recovery, replay, base_bytes, has_left_out, surplus }))
    }

    /// Opens a replayed log for writing.
    ///
    /// # Errors
    /// A sentence that says why the node does not start.
    pub(super) fn resume_journal(
        &mut self,
        node: &Arc<Node>,
        replayed: Replayed,
    ) -> Result<(), String> {
        let Replayed { directory, recovery, replay, base_bytes, has_left_out, surplus, .. } =
            replayed;
        self.journal = Some(JournalHandle::start(node, directory, &recovery, base_bytes)?);
        self.begin_journals(node, Some(replay), has_left_out, surplus);
        if recovery.fault.is_some() {
            self.has_damaged_log = true;
            shared(node).request();
        }
        Ok(())
    }

    /// Resumes the log, if there is one, without a replay: the items have survived in memory.
    ///
    /// # Errors
    /// A sentence that says why the node does not start.
    pub(super) fn continue_journal(&mut self, node: &Arc<Node>) -> Result<(), String> {
        let Some(directory) = self.journal_directory.take() else { return Ok(()) };
        let recovery =
            JournalRecovery::without_replay(&directory).map_err(|it| directory.refusal(&it))?;
        let newest = directory::generations(&self.config.directory)?.pop();
        let manifest = newest.and_then(|generation| generation.manifest().ok());
        let base_bytes = manifest.map_or(0, |manifest| manifest.total(|file| file.bytes));
        self.journal = Some(JournalHandle::start(node, directory, &recovery, base_bytes)?);
        // An earlier process may have left logged items unloaded.
        self.begin_journals(node, None, true, Databases::NONE);
        Ok(())
    }

    /// Makes all cores start logging before any of them serves. The first record is a flush of the
    /// `surplus` databases.
    fn begin_journals(
        &self,
        node: &Node,
        replay: Option<JournalReplay>,
        has_left_out: bool,
        surplus: Databases,
    ) {
        let (_waiting, all_have_begun) = mpsc::channel();
        let are_due =
            replay.as_ref().map_or(Databases::NONE, |it| it.layout.due_flushes(node.clock.now()));
        let are_due = surplus.iter().fold(are_due, Databases::with);
        let (journal, replay) =
            (node.journal.clone().expect("it was started"), replay.map(Arc::new));
        let journal = node.running_log().is_none().then_some(journal);
        let start = JournalStart { journal, replay, has_left_out, are_due, _waiting };
        self.order_all(node, || Order::Journal(start.clone()));
        drop(start);
        let _ = all_have_begun.recv();
    }

    /// Sends each change to the core that now owns its key. Also returns the databases beyond
    /// `--databases` that received changes: a later `SWAPDB` in the log may bring them into range.
    fn feed_changes(
        &self,
        node: &Node,
        (directory, recovery): (&JournalDirectory, &JournalRecovery),
        loaded: Option<&SnapshotManifest>,
    ) -> io::Result<(JournalReplay, LoadTally, Databases)> {
        let summaries = loaded.iter().flat_map(|it| &it.files).map(|file| &file.summary);
        let first = summaries.clone().next();
        let layout = first.map(|it| JournalLayout { shown: it.shown, flush_due: it.flush_due });
        let marks = (0..).zip(summaries.map(|summary| summary.recovery_metadata.clone()));
        let base = (layout.unwrap_or_default(), marks.collect());
        let (report, reports) = mpsc::channel();
        let begin = |core| {
            let (sender, batches) = mpsc::sync_channel(BATCHES_WAITING);
            self.order(node, core, Order::Replay(batches, report.clone()));
            sender
        };
        let cores: Vec<_> = (0..self.orders.len()).map(begin).collect();
        let (count, all, mut read) = (cores.len() as u32, recovery.bytes().max(1), 0);
        let goes_on = |bytes| {
            read += bytes;
            let status = &mut shared(node).state().status;
            (status.loading_percent, status.loading_bytes) =
                (Some((read * 100 / all) as u8), (read, all));
            !node.is_stopping()
        };
        let mut changes = [0; Database::COUNT_MAX];
        let pinned = node.config.databases_on_one_core();
        let owner = |key: Key<'_>| core_of(key.placed_as(pinned), self.hash_seed, count) as usize;
        let mut batches = vec![Vec::new(); cores.len()];
        let mut placement = Placement::default();
        let replay = recovery.replay(directory, base, goes_on, |change| {
            if let JournalRecord::Key(key, _) = change {
                changes[key.database.index()] += 1;
            }
            for core in placement.put(change, owner, &mut batches) {
                if batches[core].len() >= BATCH_BYTES {
                    let empty = Vec::with_capacity(BATCH_BYTES + BATCH_BYTES / 8);
                    let batch = mem::replace(&mut batches[core], empty);
                    let _ = cores[core].send(LoadInput::Records(batch));
                }
            }
        });
        cores.iter().zip(batches).for_each(|(core, it)| _ = core.send(LoadInput::Records(it)));
        for (key, holder) in placement.take_strays() {
            let (sender, records) = mpsc::channel();
            let own = &cores[owner(key.get())];
            let _ = cores[holder].send(LoadInput::TakeStray(key, sender));
            records.iter().for_each(|records| _ = own.send(LoadInput::Records(records)));
        }
        drop(cores);
        drop(report);
        let mut tally = reports.iter().fold(LoadTally::default(), |all, core| LoadTally {
            items: all.items + core.items,
            left_out: all.left_out + core.left_out,
            evicted: all.evicted + core.evicted,
            ..all
        });
        let (replay, mut surplus) = (replay?, Databases::NONE);
        for (shown, count) in replay.layout.shown.into_iter().zip(changes) {
            if count > 0 && shown.number() >= node.config.databases {
                (tally.left_out, surplus) = (tally.left_out + count, surplus.with(shown));
            }
        }
        Ok((replay, tally, surplus))
    }

    /// Rotates the log to a new segment for the snapshot `id`, which is about to be taken.
    pub(super) fn mark_snapshot(&self, id: u64, is_final: bool) -> Result<(), Unsaved> {
        match self.journal.as_ref().map_or(Ok(()), |journal| journal.rotate(id)) {
            // Nothing follows the final snapshot; the next start sees it is newer than the log.
            Err(Unsettled::Failed(_)) if is_final => Ok(()),
            Err(Unsettled::Stopping)
                if is_final && self.journal.iter().any(|it| !it.syncs_always()) =>
            {
                Err(Unsaved::Failed(
                    "a transaction or script has not ended, so the writes since it began are lost"
                        .into(),
                ))
            }
            outcome => Ok(outcome?),
        }
    }

    /// Makes sure that the log has each change that a snapshot may hold, and the rest of its transaction.
    pub(super) fn cover_snapshot(&self, is_final: bool) -> Result<(), Unsaved> {
        Ok(self.journal.iter().filter(|_| !is_final).try_for_each(|journal| journal.settle())?)
    }

    /// Deletes the files that a flush on a full disk has made obsolete, if one is pending.
    pub(super) fn discard_flushed(&self, node: &Node) {
        let Some((journal, position)) = self.journal.as_ref().zip(pending_flush(node)) else {
            return;
        };
        let _files = node.stored.lock_files();
        let discarded = self.retention.preserve_others(node, &self.directory).and_then(|_| {
            journal.discard_before(position, &self.directory).map_err(|error| error.to_string())
        });
        if let Err(why) = discarded {
            node.record_fault(Fault::DataDirectory);
            log::error!(kind = "log"; "the flush has freed no disk space: {why}");
        }
        journal.end_flush();
    }

    /// Removes the part of the log that no snapshot needs, now that there is a new one.
    pub(super) fn prune_journal(&self, node: &Node, newest: &SnapshotManifest) {
        let Some(journal) = &self.journal else { return };
        let kept = directory::generations(&self.config.directory).unwrap_or_default();
        let ids: Vec<_> = kept.iter().filter_map(|it| Some(it.manifest().ok()?.id)).collect();
        if let Err(error) = journal.prune(&ids, newest.total(|file| file.bytes)) {
            node.record_fault(Fault::DataDirectory);
            log::warn!(kind = "log"; "cannot remove old segments of the write-ahead log: {error}");
        }
    }
}

impl From<Unsettled> for Unsaved {
    fn from(unsettled: Unsettled) -> Self {
        match unsettled {
            // The snapshot would hold half a transaction.
            Unsettled::Stopping => Self::Overtaken,
            Unsettled::Failed(why) => Self::Failed(why),
        }
    }
}

/// Rejects a pinned database that was swapped: the log names keys by their physical database.
fn check_pinned(node: &Node, layout: &JournalLayout) -> Result<(), String> {
    let swapped =
        node.config.databases_on_one_core().iter().find(|it| layout.shown[it.index()] != *it);
    swapped.map_or(Ok(()), |database| {
        let number = database.number();
        Err(format!(
            "database {number} cannot be pinned, because the write-ahead log has a SWAPDB of it: \
             start and stop the node once without --pinned-databases"
        ))
    })
}
