//! Decides whether a node may log a [`Rename`](crate::Rename) instead of the renamed value.
//!
//! That record needs a reader who has the source and has no later state of the target. Two do not:
//!
//! - Replay begins a little before the moment of its snapshot. An earlier record of the target would replace the renamed
//!   value that the snapshot holds, and the source is already gone.
//! - A follower that copies all keys may lack the source, while the copy has already passed the target.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicUsize};

/// What all threads of a node know about logging renames. At first it admits none.
#[derive(Debug)]
pub struct RenameGate {
    bytes_min: AtomicUsize,
    snapshots: Counter,
    copies: Counter,
    /// The shards that have yet to hand over the record of a rename.
    entered: Counter,
}

#[derive(Debug, Default)]
struct Counter(Arc<AtomicU32>);

/// Counts at a [`RenameGate`] until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct RenameGuard(Arc<AtomicU32>);

impl Counter {
    fn raise(&self) -> RenameGuard {
        self.0.fetch_add(1, SeqCst);
        RenameGuard(self.0.clone())
    }

    fn is_raised(&self) -> bool {
        self.0.load(SeqCst) > 0
    }
}

impl Drop for RenameGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

impl Default for RenameGate {
    fn default() -> Self {
        Self {
            bytes_min: usize::MAX.into(),
            snapshots: Counter::default(),
            copies: Counter::default(),
            entered: Counter::default(),
        }
    }
}

impl RenameGate {
    /// A shorter value costs less to log than to move between a reader's cores.
    pub const BYTES_MIN: usize = 32 << 10;

    /// Admits values from this size on.
    pub fn open(&self, bytes_min: usize) {
        self.bytes_min.store(bytes_min, SeqCst);
    }

    /// Whether the rename of a value of this size would be admitted now.
    pub fn admits(&self, value_bytes: usize) -> bool {
        value_bytes >= self.bytes_min.load(SeqCst)
            && !self.snapshots.is_raised()
            && !self.copies.is_raised()
    }

    /// Admits a rename. The caller keeps the guard until it has handed over the record.
    pub fn enter(&self, value_bytes: usize) -> Option<RenameGuard> {
        // Counting comes first, so that a thread which closes the gate meanwhile finds it not clear.
        let guard = self.entered.raise();
        self.admits(value_bytes).then_some(guard)
    }

    /// Admits no rename until a snapshot has begun on all cores. Its segment may begin once the gate [is clear](Self::is_clear).
    pub fn close_for_snapshot(&self) -> RenameGuard {
        self.snapshots.raise()
    }

    /// Whether a follower has to put off its leader's renames, for the same reason.
    pub fn awaits_snapshot(&self) -> bool {
        self.snapshots.is_raised()
    }

    /// Admits no rename while another node copies the keys.
    pub fn close_for_copy(&self) -> RenameGuard {
        self.copies.raise()
    }

    /// Whether the records of all admitted renames have been handed over.
    pub fn is_clear(&self) -> bool {
        !self.entered.is_raised()
    }
}
