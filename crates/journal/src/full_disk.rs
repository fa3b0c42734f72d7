//! Lets FLUSHALL or FLUSHDB succeed on a full disk, where the write-ahead log cannot record the
//! flush.
//!
//! A flush that leaves no items makes all earlier data obsolete. The core that receives such a
//! flush records the log's position and executes the flush. The snapshot thread then deletes the
//! snapshots and the log up to that position, which needs no space, and the log restarts with the
//! later records.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64};

use ringlane_types::key::Databases;

const NO_FLUSH: u64 = u64::MAX;

/// The disk-full state shared by the cores and the persistence threads.
#[derive(Debug)]
pub struct FullDisk {
    /// The last write of the log has failed for lack of space.
    is_full: AtomicBool,
    /// For each core, the databases that may hold items.
    occupied: Box<[AtomicU16]>,
    /// The position before the flush whose files are yet to be deleted.
    flush_at: AtomicU64,
}

impl FullDisk {
    /// The state of a node with this many `cores`, whose disk has space.
    pub fn new(cores: usize) -> Self {
        Self {
            is_full: AtomicBool::new(false),
            occupied: (0..cores).map(|_| Databases::ALL.to_bits().into()).collect(),
            flush_at: NO_FLUSH.into(),
        }
    }

    /// Records whether the last write has failed for lack of space.
    pub fn set_full(&self, is_full: bool) {
        self.is_full.store(is_full, SeqCst);
    }

    /// Publishes the databases in which `core` may hold items, before it appends to the log.
    pub fn set_occupied(&self, core: usize, databases: Databases) {
        self.occupied[core].store(databases.to_bits(), SeqCst);
    }

    /// Admits a flush of `databases` that begins after `position`, if the disk is full, no items
    /// would remain and no other flush is pending. The caller must then execute the flush.
    pub fn admit_flush(&self, databases: Databases, position: u64) -> bool {
        self.is_full.load(SeqCst)
            && self.occupied.iter().all(|it| it.load(SeqCst) & !databases.to_bits() == 0)
            && self.flush_at.compare_exchange(NO_FLUSH, position, SeqCst, SeqCst).is_ok()
    }

    /// The position of the admitted flush.
    pub fn pending_flush(&self) -> Option<u64> {
        Some(self.flush_at.load(SeqCst)).filter(|position| *position != NO_FLUSH)
    }

    /// Ends the pending flush.
    pub fn end_flush(&self) {
        assert_ne!(self.flush_at.swap(NO_FLUSH, SeqCst), NO_FLUSH, "a flush was pending");
    }
}
