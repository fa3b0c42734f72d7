//! Copies the items of a warm restart into a new memory file when the old file's layout no longer
//! applies: a thread reads the old items and sends each to the core that currently owns its key.
//!
//! The thread returns each page to the kernel after reading it, so that the two memory files
//! together take little more than one. Only long values and large collections exist twice for a
//! while. If the items may not fit, the old memory stays intact until all of them are stored.

use std::io;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};

use ringlane_shard::{PersistentMemory, RecoveredItems};
use ringlane_snapshot::SavedRecord;
use ringlane_sys::mapping::MappedFile;
use ringlane_sys::prefault;
use ringlane_types::DatabaseMap;
use ringlane_types::hash::core_of;
use ringlane_types::key::Databases;
use ringlane_types::time::Instant;

/// Bytes that are collected for a core, and how many such batches may wait there.
const BATCH_BYTES: usize = 64 << 10;
const BATCHES_WAITING: usize = 8;

/// An old memory, and where its items go.
pub(super) struct Reinsertion {
    /// The file, if it is freed while it is read.
    pub(super) consumed: Option<MappedFile>,
    pub(super) cores: Vec<PersistentMemory>,
    pub(super) places: DatabaseMap,
    /// The new process's number of databases.
    pub(super) databases: u32,
    pub(super) pinned: Databases,
    pub(super) hash_seed: u64,
    /// Items that had expired by this time stay expired.
    pub(super) now: Instant,
    pub(super) outcome: Arc<ReadOutcome>,
}

/// What the thread has found. Complete before the last batch is sent.
#[derive(Default)]
pub(super) struct ReadOutcome {
    /// At least one old shard was sound.
    pub(super) is_any_read: AtomicBool,
    /// Items in databases that the new process lacks.
    pub(super) left_out: AtomicU64,
}

impl Reinsertion {
    /// Starts the thread. Returns one receiver of record batches per core.
    pub(super) fn start(self, cores: u32) -> io::Result<Vec<Receiver<Vec<u8>>>> {
        let (senders, receivers): (Vec<_>, _) =
            (0..cores).map(|_| mpsc::sync_channel(BATCHES_WAITING)).unzip();
        std::thread::Builder::new().name("loading".into()).spawn(move || self.run(&senders))?;
        Ok(receivers)
    }

    fn run(self, cores: &[SyncSender<Vec<u8>>]) {
        let mut batches = vec![Vec::new(); cores.len()];
        let mut route = |mut record: SavedRecord<'_>| {
            record.key.database = self.places.shown(record.key.database);
            if u32::from(record.key.database.number()) >= self.databases {
                let is_item = record.item.is_some_and(|item| item.is_first);
                self.outcome.left_out.fetch_add(is_item.into(), Ordering::Relaxed);
                return;
            }
            let core =
                core_of(record.key.placed_as(self.pinned), self.hash_seed, cores.len() as u32)
                    as usize;
            record.put(&mut batches[core]);
            if batches[core].len() >= BATCH_BYTES {
                let _ = cores[core].send(mem::take(&mut batches[core]));
            }
        };
        for (core, memory) in self.cores.into_iter().enumerate() {
            match RecoveredItems::of(memory) {
                Ok(remains) => {
                    self.outcome.is_any_read.store(true, Ordering::Relaxed);
                    remains.drain(self.now, &mut route, |page| {
                        if self.consumed.is_some() {
                            prefault::discard_shared(page);
                        }
                    });
                }
                Err(loss) => super::log_loss(core, loss),
            }
        }
        self.consumed.into_iter().for_each(MappedFile::discard);
        cores.iter().zip(batches).for_each(|(core, batch)| _ = core.send(batch));
    }
}
