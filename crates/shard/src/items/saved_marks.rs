//! Marks the items that a running snapshot no longer needs: those that it has saved ahead of its
//! scan, and those that were created after it began.
//!
//! An item's header has no spare bit, so the marks are a bitmap by address. It takes at most one bit
//! for 24 bytes of memory, and only while the snapshot runs.

use super::Items;
use ringlane_memory::classes::CHUNK_BYTES_MIN;
use ringlane_memory::flush::FlushedVersions;
use ringlane_memory::item::{self, Head};
use ringlane_types::key::Database;
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

/// No two items begin within this many bytes.
const BYTES_PER_MARK: usize = CHUNK_BYTES_MIN as usize;
/// Words of the bitmap that are allocated together.
const SECTION_WORDS: usize = 512;

/// The marks of one shard's items.
pub(crate) struct SavedMarks {
    sections: Vec<Option<Box<[u64; SECTION_WORDS]>>>,
    /// What a replicated shard had flushed at the moment.
    flushed: Option<FlushedVersions>,
}

impl Items {
    /// Records which items exist now, for [`Items::is_of_moment`].
    pub(crate) fn begin_moment(&mut self) {
        self.saved_marks =
            Some(Box::new(SavedMarks { sections: Vec::new(), flushed: self.flush.versions() }));
        self.flush.begin_moment();
    }

    pub(crate) fn end_moment(&mut self) {
        self.saved_marks = None;
    }

    /// Whether an item existed at the moment, was not flushed then, and is not marked.
    pub(crate) fn is_of_moment(&self, head: &Head) -> bool {
        let (Some(marks), memory) = (&self.saved_marks, self.slab.memory()) else { return false };
        !marks.contains(head.item)
            && !self.flush.was_flushed_at_moment(head, memory)
            && !marks.flushed.as_ref().is_some_and(|it| it.cover(head, memory))
    }

    /// The version up to which a database of a replicated shard was flushed at the moment.
    pub(crate) fn flushed_at_moment(&self, database: Database) -> u64 {
        let flushed = self.saved_marks.as_ref().and_then(|marks| marks.flushed.as_ref());
        flushed.map_or(0, |flushed| flushed.upto(database))
    }

    /// Marks an item, if a snapshot of one moment is being taken.
    #[inline(always)]
    pub(crate) fn mark_saved(&mut self, item: ItemRef) {
        if let Some(marks) = &mut self.saved_marks {
            marks.set(item, true);
        }
    }

    /// The time up to which items have expired for all transactions.
    pub(crate) fn expiry_time(&self, now: Instant) -> Instant {
        self.wheel.expiry_time(now)
    }
}

impl SavedMarks {
    pub(crate) fn contains(&self, item: ItemRef) -> bool {
        let bit = item::offset(item) / BYTES_PER_MARK;
        let section = self.sections.get(bit / 64 / SECTION_WORDS).and_then(Option::as_ref);
        section.is_some_and(|words| words[bit / 64 % SECTION_WORDS] >> (bit % 64) & 1 != 0)
    }

    #[inline(never)]
    pub(crate) fn set(&mut self, item: ItemRef, is_marked: bool) {
        let bit = item::offset(item) / BYTES_PER_MARK;
        let section = bit / 64 / SECTION_WORDS;
        if self.sections.len() <= section {
            self.sections.resize_with(section + 1, || None);
        }
        let words = self.sections[section].get_or_insert_with(|| Box::new([0; SECTION_WORDS]));
        let word = &mut words[bit / 64 % SECTION_WORDS];
        *word = *word & !(1 << (bit % 64)) | u64::from(is_marked) << (bit % 64);
    }

    /// Gives a copy of an item the mark of the original.
    #[inline(never)]
    pub(crate) fn copy(&mut self, from: ItemRef, to: ItemRef) {
        self.set(to, self.contains(from));
    }
}
