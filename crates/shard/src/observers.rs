//! Notifies the consumers (*observers*) of a shard's changes: the write-ahead log, keyspace
//! notifications, snapshots, WATCH, and copy-on-write readers of large collections.
//!
//! The shard reports each event once, and the hooks here pass it to the observers that exist. An
//! observer that is disabled costs the common requests nothing.

use std::sync::Arc;

use crate::items::Items;
use block_undo::BlockUndo;
use changes::Feed;
use dirty::DirtyQueue;
use evicted::Evicted;
use exports::Export;
use journal::Journal;
use missing_keys::WatchedMissingKeys;
use reply_cursor::Readings;
use ringlane_collections::BlockId;
use ringlane_journal::RenameGate;
use ringlane_types::request::ItemRef;
use snapshot::Saving;
use withheld::Withheld;

mod block_undo;
pub(crate) mod changes;
pub(crate) mod dirty;
pub(crate) mod evicted;
mod exports;
pub(crate) mod journal;
mod missing_keys;
pub(crate) mod prefixes;
pub(crate) mod reply_cursor;
pub(crate) mod snapshot;
mod withheld;

/// The observers of one shard.
#[derive(Default)]
pub(crate) struct Observers {
    /// Whether a snapshot, the journal, the feed or WATCH must be notified of removals.
    is_watched: bool,
    /// The change feed, while it is enabled.
    feed: Option<Box<Feed>>,
    /// The records of this turn, on a node that logs its writes.
    journal: Option<Box<Journal>>,
    /// Decides whether the journal may record a rename without its value.
    pub(crate) rename_gate: Option<Arc<RenameGate>>,
    /// Journal records that wait for their transaction's commit.
    withheld: Box<Withheld>,
    /// The snapshot that is being taken.
    saving: Option<Box<Saving>>,
    /// Evicted items, while evictions are tracked.
    evicted: Option<Box<Evicted>>,
    /// Keys that WATCH has found missing lately.
    missing_keys: Option<Box<WatchedMissingKeys>>,
    /// The work for a database, if any keys are backed.
    pub(crate) dirty: Option<Box<DirtyQueue>>,
    readings: Readings,
    exports: Vec<Export>,
    block_undo: BlockUndo,
}

impl Observers {
    /// Recomputes whether any consumer must be notified of removals.
    fn record_watchers(&mut self) {
        self.is_watched = self.feed.is_some()
            || self.saving.is_some()
            || self.journal.is_some()
            || self.missing_keys.is_some();
    }

    /// Notifies readers that a block of `owner` is about to change or be freed, or `is_new`.
    #[cold]
    #[inline(never)]
    pub(crate) fn preserve_block(
        &mut self,
        owner: ItemRef,
        block: BlockId,
        is_new: bool,
        items: &Items,
    ) {
        self.preserve_for_exports(owner, block, is_new, items);
        self.preserve_for_readings(owner, block, is_new, items);
        if let Some(saving) = &mut self.saving {
            saving.preserve_block(owner, block, is_new, items);
        }
    }

    /// Whether [`Observers::record_removal`] must be called for a removed item.
    #[inline(always)]
    pub(super) fn watches_removals(&self) -> bool {
        self.is_watched
    }

    /// Whether [`Observers::preserve_block`] must be called before a block changes.
    #[inline]
    pub(crate) fn watches_blocks(&self) -> bool {
        self.saving.is_some() || !self.exports.is_empty() || !self.readings.are_none()
    }

    /// Heap memory that is held for rollbacks: saved blocks and withheld journal records.
    pub(super) fn rollback_bytes(&self) -> usize {
        self.block_undo.bytes() + self.withheld.bytes()
    }

    /// Heap memory of the saved blocks alone.
    pub(super) fn saved_block_bytes(&self) -> usize {
        self.block_undo.bytes()
    }
}
