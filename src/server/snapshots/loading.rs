//! Loads a snapshot: several threads read its files and send each record to the core that currently
//! owns its key.
//!
//! Files are verified while they are loaded, since none of their data is served before the end. If
//! a file is faulty, the cores drop everything that they have received, and the previous snapshot
//! is tried.

use std::mem;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::time::{Duration, Instant};

use super::core::{LoadInput, LoadTerms, Order};
use super::restoring::Restored;
use super::verdict::{Cause, Omission};
use super::{LOOK_EVERY, SnapshotWriter, shared};
use crate::server::node::Node;
use ringlane_metrics::stats::persistence::LoadTally;
use ringlane_snapshot::{LoadSelection, LoadVerdict, SavedRecord, SnapshotManifest};
use ringlane_sys::snapshot_directory::{self as directory, Generation};
use ringlane_types::hash::core_of;
use ringlane_types::key::Key;
use ringlane_types::time::Instant as WallTime;

/// Most files that are read at a time.
const READERS_MAX: usize = 8;
/// Bytes that a reader collects for a core, and how many such batches may wait there.
const BATCH_BYTES: usize = 64 << 10;
const BATCHES_WAITING: usize = 8;
/// Time between two lines about the progress.
const LOG_EVERY: Duration = Duration::from_secs(2);

/// What the readers of a snapshot share.
struct Reading<'a> {
    node: &'a Node,
    hash_seed: u64,
    generation: &'a Generation,
    manifest: &'a SnapshotManifest,
    selection: LoadSelection<'a>,
    next_file: AtomicUsize,
    bytes_read: AtomicU64,
    left_out: AtomicU64,
    has_failed: AtomicBool,
}

impl SnapshotWriter {
    /// Loads the newest valid snapshot, if there is one.
    pub(super) fn load(&self, node: &Node) -> Result<Restored, String> {
        let generations = directory::generations(&self.config.directory)?;
        let mut omissions = Vec::new();
        for generation in generations.iter().rev() {
            let omission = match self.load_one(node, generation) {
                Ok(restored) => return Ok(Restored { omissions, ..restored }),
                Err(_) if node.is_stopping() => return Ok(Restored::default()),
                Err(omission) => omission,
            };
            // The log may still make up for a damaged snapshot.
            if omission.cause != Cause::Damage || node.journal.is_none() {
                omission.check(&node.config)?;
            }
            log::warn!(kind = "snapshot"; "{}: skipping that snapshot", omission.text);
            omissions.push(omission);
            self.order_all(node, || Order::Forget);
            node.recovered.record_partial();
        }
        if let Some(advice) = ringlane_sys::snapshot_directory::rdb_advice(&self.config.directory) {
            log::warn!(kind = "snapshot"; "{advice}");
        }
        let level = if generations.is_empty() { log::Level::Info } else { log::Level::Warn };
        log::log!(
            level,
            "starting {}: {} has no snapshot to load",
            if node.journal.is_some() { "from the write-ahead log" } else { "empty" },
            self.config.directory.display()
        );
        Ok(Restored { omissions, ..Restored::default() })
    }

    fn load_one(&self, node: &Node, generation: &Generation) -> Result<Restored, Omission> {
        let unreadable = |text| {
            let cause = if generation.has_other_format() { Cause::Format } else { Cause::Damage };
            Omission { cause, text }
        };
        let mut manifest = generation.manifest().map_err(unreadable)?;
        super::replicated::prepare_load(node, &mut manifest);
        let (now, path) = (node.clock.now(), generation.path.display());
        let age = now.since(manifest.begun);
        if self.config.age_max.is_some_and(|most| age > most) {
            let text = format!("{path} is {} s old, more than --snapshot-max-age", age.as_secs());
            return Err(Omission { cause: Cause::Skipped, text });
        }
        let config = node.settings();
        let begun = Instant::now();
        let selection = LoadSelection::new(&manifest, config.memory_bytes, config.databases, now);
        let reading = Reading {
            node,
            hash_seed: self.hash_seed,
            generation,
            manifest: &manifest,
            selection: if config.journal.is_some() { selection.before_log() } else { selection },
            next_file: AtomicUsize::new(0),
            bytes_read: AtomicU64::new(0),
            left_out: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
        };
        let tally = self.feed_cores(&reading, now).map_err(unreadable)?;
        let LoadTally { items, expired, left_out, evicted } = tally;
        manifest.files.iter().for_each(|file| node.recovered.add(&file.summary.recovery_metadata));
        if let Some(members) = self.directory.members_since(manifest.begun) {
            node.recovered.record_later_members(members);
        }
        let left_out = left_out + evicted;
        if left_out > 0 {
            node.recovered.record_partial();
        }
        log::log!(
            if left_out > 0 { log::Level::Warn } else { log::Level::Info },
            "loaded {items} items in {:.2} s from {path}, which is {} s old; {expired} had expired, \
             {left_out} did not fit",
            begun.elapsed().as_secs_f64(),
            age.as_secs(),
        );
        let status = &mut shared(node).state().status;
        (status.loaded, status.saved_at) = (tally, Some(manifest.ended));
        Ok(Restored {
            manifest: Some(manifest),
            number: generation.number,
            tally,
            omissions: Vec::new(),
        })
    }

    /// Reads all files, feeds their records to the cores, and reports the progress meanwhile.
    fn feed_cores(&self, reading: &Reading<'_>, chosen: WallTime) -> Result<LoadTally, String> {
        let files = &reading.manifest.files;
        let next_version = files.iter().map(|file| file.summary.next_version).max().unwrap_or(0);
        let (report, reports) = mpsc::channel();
        let begin = |core| {
            let (sender, batches) = mpsc::sync_channel(BATCHES_WAITING);
            let terms = LoadTerms { first_core: files[0].summary.clone(), next_version, chosen };
            self.order(reading.node, core, Order::Load(batches, report.clone(), Box::new(terms)));
            sender
        };
        let cores: Vec<_> = (0..self.orders.len()).map(begin).collect();
        drop(report);
        std::thread::scope(|scope| {
            let start = |cores: Vec<_>| {
                let thread = std::thread::Builder::new().name("loading".into());
                thread.spawn_scoped(scope, move || reading.read_files(&cores))
            };
            let readers: Vec<_> =
                vec![cores; files.len().min(READERS_MAX)].into_iter().map(start).collect();
            let (mut all, mut logged) = (LoadTally::default(), Instant::now());
            loop {
                match reports.recv_timeout(LOOK_EVERY) {
                    Ok(LoadTally { items, expired, left_out, evicted }) => {
                        (all.items, all.expired) = (all.items + items, all.expired + expired);
                        (all.left_out, all.evicted) =
                            (all.left_out + left_out, all.evicted + evicted);
                    }
                    Err(RecvTimeoutError::Timeout) => reading.report_progress(&mut logged),
                    Err(RecvTimeoutError::Disconnected) => break,
                }
            }
            for reader in readers {
                let reader = reader.map_err(|error| {
                    format!("cannot start a thread to load a snapshot ({error})")
                })?;
                reader.join().expect("a panic ends the process")?;
            }
            Ok(LoadTally { left_out: all.left_out + reading.left_out.load(Relaxed), ..all })
        })
    }
}

impl Reading<'_> {
    fn report_progress(&self, logged: &mut Instant) {
        let all = self.manifest.total(|file| file.bytes).max(1);
        let read = self.bytes_read.load(Relaxed);
        let percent = (read * 100 / all).min(100) as u8;
        let mut state = shared(self.node).state();
        (state.status.loading_percent, state.status.loading_bytes) = (Some(percent), (read, all));
        drop(state);
        if logged.elapsed() >= LOG_EVERY {
            log::info!(kind = "snapshot"; "loading {}: {percent} %", self.generation.path.display());
            *logged = Instant::now();
        }
    }

    /// Reads files until none is left, or another reader has found a fault.
    fn read_files(&self, cores: &[SyncSender<LoadInput>]) -> Result<(), String> {
        let mut batches = vec![Vec::new(); cores.len()];
        loop {
            let file = self.next_file.fetch_add(1, Relaxed);
            if file >= self.manifest.files.len() {
                break;
            }
            self.read_file(file, cores, &mut batches)
                .inspect_err(|_| self.has_failed.store(true, Relaxed))?;
        }
        if self.node.is_stopping() {
            return Err("the node stops".into());
        }
        cores
            .iter()
            .zip(batches)
            .for_each(|(core, batch)| _ = core.send(LoadInput::Records(batch)));
        Ok(())
    }

    fn read_file(
        &self,
        file: usize,
        cores: &[SyncSender<LoadInput>],
        batches: &mut [Vec<u8>],
    ) -> Result<(), String> {
        let goes_on = |bytes| {
            self.bytes_read.fetch_add(bytes, Relaxed);
            !self.has_failed.load(Relaxed) && !self.node.is_stopping()
        };
        self.generation.read(self.manifest, file, goes_on, |number, mut record| {
            match self.selection.judge(file, number, &record) {
                LoadVerdict::Take(database) => record.key.database = database,
                LoadVerdict::Void => return,
                LoadVerdict::NoSpace(database) => {
                    let is_item = record.item.is_some_and(|item| item.is_first);
                    self.left_out.fetch_add(is_item.into(), Relaxed);
                    // The record may restart a collection of which parts were already loaded.
                    record = SavedRecord::deletion(Key { database, ..record.key });
                }
            }
            let placed = record.key.placed_as(self.node.config.databases_on_one_core());
            let core = core_of(placed, self.hash_seed, cores.len() as u32) as usize;
            record.put(&mut batches[core]);
            if batches[core].len() >= BATCH_BYTES {
                let empty = Vec::with_capacity(BATCH_BYTES + BATCH_BYTES / 8);
                let _ =
                    cores[core].send(LoadInput::Records(mem::replace(&mut batches[core], empty)));
            }
        })
    }
}
