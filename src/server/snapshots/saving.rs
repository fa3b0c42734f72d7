//! Takes a snapshot: writes the cores' batches of records at a limited rate, and returns the
//! buffers to the cores.
//!
//! The cores of a cluster node keep recording deletions until the last core has scanned all its keys,
//! so that a key deleted by then is absent from the snapshot, whichever core owned it.

use std::io;
use std::time::{Duration, Instant};

use super::collection::Collection;
use super::core::Order;
use super::replicated::{ReplicaSnapshot, is_backup, receive};
use super::unsaved::Unsaved;
use super::{LOOK_EVERY, SnapshotWriter, pending_flush, shared};
use crate::server::node::Formats;
use crate::server::node::Node;
use crate::server::scripts;
use ringlane_engine::SaveStart;
use ringlane_journal::{RenameGate, RenameGuard};
use ringlane_metrics::faults::Fault;
use ringlane_replication::shared::Pause;
use ringlane_snapshot::{
    BatchWriter, CoreFile, FORMAT_VERSION, FORMAT_VERSION_MIN, PREVIOUS_FORMAT_VERSION,
    SnapshotManifest, SnapshotOrigin,
};
use ringlane_sys::direct_file::DirectWriter;
use ringlane_sys::random::random_seed;
use ringlane_sys::snapshot_directory::{self as directory};
use ringlane_types::time::Instant as WallTime;

/// The most lag that the rate limiter makes up by writing faster.
const BURST: Duration = Duration::from_millis(20);

/// The time that the cores get for a hand-over, before they are woken again.
const HANDOVER_WAIT: Duration = Duration::from_millis(1);

/// The circumstances of a snapshot.
#[derive(Clone, Copy)]
pub(super) struct Occasion {
    /// The node has stopped serving.
    pub(super) is_final: bool,
    /// The node may lack writes of its cluster.
    pub(super) is_outdated: bool,
}

/// What has to last until a snapshot has begun on all cores.
struct Holds<'n> {
    no_renames: Option<RenameGuard>,
    pause: Option<Pause<'n>>,
}

/// Closes the node's gate, and waits until the write-ahead log has been handed all renames that have passed it.
fn keep_renames_out(gate: &RenameGate, node: &Node) -> Result<RenameGuard, Unsaved> {
    let guard = gate.close_for_snapshot();
    while !gate.is_clear() {
        if node.is_stopping() {
            return Err(Unsaved::Overtaken);
        }
        node.wake_all();
        std::thread::sleep(HANDOVER_WAIT);
    }
    if let Some(log) = node.running_log() {
        receive(&log.request_checkpoint(&node.host), node)?;
    }
    Ok(guard)
}

impl SnapshotWriter {
    /// Takes a snapshot, and removes those that are no longer kept. A failure leaves everything as it was.
    pub(super) fn save(
        &mut self,
        node: &Node,
        occasion: Occasion,
    ) -> Result<SnapshotManifest, Unsaved> {
        let is_final = occasion.is_final;
        let mut start = SaveStart { changes: 0, libraries: None };
        let saved = self.write(node, occasion, &mut start).and_then(|manifest| {
            if self.is_blank(node, &manifest) {
                return Err(Unsaved::NoCopy);
            }
            let (home, log_sync) = (&self.config.directory, (!is_final).then_some(&node.log_sync));
            node.scripts.iter().try_for_each(|it| scripts::save(it, home, log_sync))?;
            Ok((manifest, self.directory.commit()?))
        });
        let (manifest, path) = saved.inspect_err(|_| _ = self.directory.discard())?;
        shared(node).state().status.changes_saved = start.changes;
        log::info!(kind = "snapshot";
            "saved {} items ({:.1} MiB) in {:.2} s to {}",
            manifest.total(|file| file.summary.items),
            manifest.total(|file| file.bytes) as f64 / f64::from(1 << 20),
            node.clock.now().since(manifest.begun).as_secs_f64(),
            path.display()
        );
        self.is_newest_a_backup = is_backup(&manifest);
        self.has_damaged_log = false;
        self.retention.record_written(&path);
        let _files = node.stored.lock_files();
        if let Err(why) = self.retention.prune(node, &self.directory, self.config.keep as usize) {
            node.record_fault(Fault::DataDirectory);
            log::warn!(kind = "snapshot"; "{why}");
        }
        self.prune_journal(node, &manifest);
        Ok(manifest)
    }

    fn write(
        &self,
        node: &Node,
        occasion: Occasion,
        start: &mut SaveStart,
    ) -> Result<SnapshotManifest, Unsaved> {
        let Occasion { is_final, is_outdated } = occasion;
        let _saving = self.orders.lock();
        let (id, begun, path) = (random_seed(), node.clock.now(), self.directory.begin()?);
        let format = || match node.formats() {
            Formats::Current => FORMAT_VERSION,
            Formats::ReplicatedLog | Formats::Quorums => PREVIOUS_FORMAT_VERSION,
            Formats::First => FORMAT_VERSION_MIN,
        };
        let open = |core: usize| {
            let file = directory::create(&path.join(directory::core_file(core)))?;
            let file = DirectWriter::new(file);
            BatchWriter::with_format(format(), file, id, core as u32, self.config.compression)
        };
        let mut writers = (0..self.orders.len()).map(open).collect::<io::Result<Vec<_>>>()?;
        let gate = node.rename_gate().filter(|_| node.journal.is_some() && !is_final);
        let no_renames = gate.map(|gate| keep_renames_out(gate, node)).transpose()?;
        self.mark_snapshot(id, is_final)?;
        let mut replica = ReplicaSnapshot::begin(node, is_final)?;
        let pause = replica.as_mut().and_then(|it| it.pause.take());
        let mut files =
            self.collect(node, &mut writers, is_final, start, Holds { no_renames, pause })?;
        if let Some(scripts) = &node.scripts {
            let libraries = start.libraries.take().unwrap_or_else(|| scripts.dump());
            directory::replace(&path.join(scripts::LIBRARIES), &libraries)?;
        } else {
            directory::create(&path.join(directory::NO_LIBRARIES))?;
        }
        if is_final && node.is_copying() {
            directory::create(&path.join(directory::INCOMPLETE))?;
        }
        if is_outdated {
            directory::create(&path.join(directory::OUTDATED))?;
        }
        if replica.is_none() && node.running_log().is_some() {
            // It has begun under the coordinators, and has no checkpoint.
            return Err(Unsaved::Overrun);
        }
        replica.map_or(Ok(()), |it| it.end(&mut files[0].summary))?;
        self.cover_snapshot(is_final)?;
        let manifest = SnapshotManifest {
            // Higher than that of the files if the upgrade was finalized meanwhile.
            format: format(),
            id,
            release: env!("CARGO_PKG_VERSION").into(),
            origin: SnapshotOrigin {
                node: node.config.cluster.as_ref().map(|it| it.node_id.clone()).unwrap_or_default(),
                ring: node.members().map_or(0, |view| view.epoch),
                hash_seed: self.hash_seed,
            },
            boot: WallTime::from_millis(node.boot.0),
            begun,
            ended: node.clock.now(),
            is_final,
            files,
        };
        writers.iter_mut().try_for_each(|writer| writer.out_mut().finish())?;
        directory::write_manifest(&path, &manifest)?;
        Ok(manifest)
    }

    /// Writes all cores' records and end markers. Stores what they knew at first in `start`, and ends
    /// the `holds` when all have begun.
    fn collect(
        &self,
        node: &Node,
        writers: &mut [BatchWriter<DirectWriter>],
        is_final: bool,
        start: &mut SaveStart,
        mut holds: Holds<'_>,
    ) -> Result<Vec<CoreFile>, Unsaved> {
        // A rolling snapshot could hold a transaction in part, and lack the source of a logged rename.
        let has_groups = node.running_log().is_some() && !node.config.mode().leads_all_keys();
        let order = if has_groups { Order::SaveMoment } else { Order::Save };
        let mut collection = Collection::begin(node, &self.orders, order);
        let mut due = Instant::now();
        while !collection.is_complete() {
            if !is_final && node.is_stopping() {
                return Err(Unsaved::Overtaken);
            }
            if pending_flush(node).is_some() {
                return Err(Unsaved::Failed("the disk of the write-ahead log is full".into()));
            }
            if node.save_backlogs.is_urgent() || holds.pause.is_some() {
                due = Instant::now();
            }
            if let Some(early) = due.checked_duration_since(Instant::now()).filter(|_| !is_final) {
                std::thread::sleep(early.min(BURST));
                continue;
            }
            collection.advance(LOOK_EVERY, |core, batch| {
                let bytes = writers[core].write(batch)?;
                let share = bytes as f64 / self.config.bytes_per_second as f64;
                due = due.max(Instant::now() - BURST) + Duration::from_secs_f64(share);
                Ok(())
            })?;
            holds.no_renames.take_if(|_| collection.has_begun());
            holds.pause.take_if(|_| collection.has_begun());
        }
        std::mem::swap(start, &mut collection.start);
        let files = writers.iter_mut().zip(collection.summaries());
        Ok(files.map(|(writer, summary)| writer.finish(summary)).collect::<io::Result<_>>()?)
    }
}
