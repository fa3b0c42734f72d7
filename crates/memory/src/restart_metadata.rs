//! Restart metadata: the small amount of state that a shard writes beside its items, so that the
//! next process can find them on a warm restart.
//!
//! ```text
//! words, 4 KiB | recovery metadata, 32 KiB | a word for each page | summary | tombstones, in two halves | tokens
//! ```
//!
//! One word records whether the shard is *settled*, that is, between two changes. In that state the
//! restart metadata, the index and the headers of items and pieces are consistent, and all other
//! state can be derived from them. A killed process has made its memory writes in instruction
//! order, so only the compiler must be kept from reordering writes across that word.

use std::sync::atomic::{Ordering, compiler_fence};

use crate::region::Region;
use ringlane_types::key::Database;

pub mod tokens;

const WORD_BYTES: usize = size_of::<u64>();
const RECOVERY_METADATA_AT: usize = 4 << 10;
/// Maximum size of the recovery metadata without an annex: enough for about 1,600 nodes with coordinators.
const RECOVERY_METADATA_BYTES_MAX: usize = 32 << 10;
const PAGES_AT: usize = RECOVERY_METADATA_AT + RECOVERY_METADATA_BYTES_MAX;
/// Maximum words of a summary: per page, and fixed.
const SUMMARY_WORDS: (usize, usize) = (3, 2048);
/// Bytes of tombstones for each byte of tokens.
const TOMBSTONES_PER_TOKENS: usize = 4;

/// The number of a word, or of the first of several.
#[derive(Clone, Copy)]
pub enum Word {
    /// 1 between two changes.
    Settled,
    /// The time of the last turn.
    Seen,
    /// The page size as a power of two.
    PageShift,
    /// The capacity in pages.
    PageCount,
    /// The number of pages ever used.
    Touched,
    /// The time of the TTL wheel, from which deadlines count.
    Tick,
    /// The buckets of the index.
    Buckets,
    /// The eviction policy.
    Eviction,
    /// The bits of an access time that the policy uses otherwise.
    FrequencyMask,
    /// Consecutive processes that inherited the memory and failed before verifying it.
    Doubts,
    /// 1 after a graceful stop, which may have left a summary.
    Closed,
    /// The length of that summary.
    SummaryWords,
    /// The length of the recovery metadata.
    RecoveryMetadataBytes,
    /// The half that tombstones are written to.
    TombstoneHalf,
    /// The newest version that was overwritten.
    TombstonesLost,
    /// Slots for tokens that have ever been used.
    TokenSlots,
    /// For each half, its length.
    TombstoneBytes = 16,
    /// For each half, its newest version.
    TombstonesNewest = 18,
    /// 1 while the writes of a pipeline are on their way from this core to several shards.
    AmidPipeline = 20,
    /// 1 if this process has stored an expiry time that is exact only on its heap.
    HasInexactExpiry = 21,
    /// The state of flushes, 34 words.
    Flush = 32,
    /// The words from here on describe the whole node, and stay when the items are dropped: which
    /// databases are swapped.
    Databases = 128,
    /// When a flush is due in each database.
    FlushDue = 129,
}

const _: () =
    assert!((Word::FlushDue as usize + Database::COUNT_MAX) * WORD_BYTES <= RECOVERY_METADATA_AT);

/// What a page holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageRole {
    /// Unused.
    Free,
    /// Index buckets, with the segment's number.
    Segment(u32),
    /// Overflow lines of the index.
    Overflow,
    /// Chunks of this size. Pieces are among the first `piece_bound`, which all have a header.
    Chunks {
        /// The size of a chunk.
        bytes: u32,
        /// The number of chunks that may be pieces.
        piece_bound: u32,
    },
}

/// The restart metadata of one shard.
pub struct RestartMetadata {
    bytes: Region,
    /// Holds longer recovery metadata, which has a row for each group of the cluster.
    pub annex: Option<Region>,
    /// A change has begun, and is not committed.
    pub is_changing: bool,
    /// An operation of several changes is in progress.
    pub is_held: bool,
    /// The index's pages or the flush state have changed.
    pub is_rearranged: bool,
    /// The background check of the memory that was taken over has finished, and this has not been
    /// reported yet.
    pub is_verified: bool,
    /// Client-chosen CAS tokens that have found no slot, and are only on the heap.
    pub unkept_tokens: usize,
}

impl RestartMetadata {
    /// The metadata's length for `pages` and `tombstone_bytes`.
    pub const fn bytes_for(pages: usize, tombstone_bytes: usize) -> usize {
        PAGES_AT
            + (pages + SUMMARY_WORDS.0 * pages + SUMMARY_WORDS.1) * WORD_BYTES
            + tombstone_bytes
            + tombstone_bytes / TOMBSTONES_PER_TOKENS
    }

    /// Wraps existing bytes.
    pub fn new(bytes: Region) -> Self {
        Self {
            bytes,
            annex: None,
            is_changing: false,
            is_held: false,
            is_rearranged: true,
            is_verified: false,
            unkept_tokens: 0,
        }
    }

    /// Resets it for an empty shard, within a change.
    pub fn reset(&mut self, page_shift: u32, pages: usize) {
        self.unsettle();
        self.bytes[..Word::Databases as usize * WORD_BYTES].fill(0);
        self.bytes[PAGES_AT..][..pages * WORD_BYTES].fill(0);
        self.set(Word::PageShift, page_shift.into());
        self.set(Word::PageCount, pages as u64);
        self.is_rearranged = true;
    }

    /// Whether the page metadata matches a memory of this length.
    pub fn describes(&self, memory_bytes: usize) -> bool {
        let shift = self.get(Word::PageShift);
        let pages = self.get(Word::PageCount);
        (16..=20).contains(&shift)
            && pages == memory_bytes as u64 >> shift
            && self.get(Word::Touched) <= pages
            && Self::bytes_for(pages as usize, 0) <= self.bytes.len()
    }

    /// Marks the start of a change.
    #[inline]
    pub fn unsettle(&mut self) {
        self.is_changing = true;
        self.set(Word::Settled, 0);
        compiler_fence(Ordering::SeqCst);
    }

    /// Marks the end of a change.
    #[inline]
    pub fn commit(&mut self) {
        compiler_fence(Ordering::SeqCst);
        self.set(Word::Settled, 1);
        self.is_changing = false;
    }

    /// Reads a word.
    #[inline]
    pub fn get(&self, word: Word) -> u64 {
        self.get_nth(word, 0)
    }

    /// Writes a word.
    #[inline]
    pub fn set(&mut self, word: Word, value: u64) {
        self.set_nth(word, 0, value);
    }

    /// One of several words.
    #[inline]
    pub fn get_nth(&self, word: Word, number: usize) -> u64 {
        self.read((word as usize + number) * WORD_BYTES)
    }

    /// Writes one of several words.
    #[inline]
    pub fn set_nth(&mut self, word: Word, number: usize, value: u64) {
        self.write((word as usize + number) * WORD_BYTES, value);
    }

    /// What a page is used for.
    pub fn page(&self, number: u32) -> PageRole {
        let word = self.read(PAGES_AT + number as usize * WORD_BYTES);
        match (word as u32, (word >> 32) as u32) {
            (0, _) => PageRole::Free,
            (1, segment) => PageRole::Segment(segment),
            (2, _) => PageRole::Overflow,
            (bytes, piece_bound) => PageRole::Chunks { bytes, piece_bound },
        }
    }

    /// Records what a page is used for.
    pub fn set_page(&mut self, number: u32, role: PageRole) {
        let (low, high) = match role {
            PageRole::Free => (0, 0),
            PageRole::Segment(segment) => (1, segment),
            PageRole::Overflow => (2, 0),
            PageRole::Chunks { bytes, piece_bound } => (bytes, piece_bound),
        };
        self.write(PAGES_AT + number as usize * WORD_BYTES, u64::from(high) << 32 | u64::from(low));
    }

    /// The pages that were ever used.
    pub fn pages(&self) -> impl Iterator<Item = (u32, PageRole)> {
        (0..self.get(Word::Touched) as u32).map(|number| (number, self.page(number)))
    }

    /// The stored recovery metadata; empty if there is none.
    pub fn recovery_metadata(&self) -> &[u8] {
        self.space_for(self.get(Word::RecoveryMetadataBytes) as usize).unwrap_or_default()
    }

    /// The place of recovery metadata with this `length`, if there is one.
    pub fn space_for(&self, length: usize) -> Option<&[u8]> {
        self.bytes[RECOVERY_METADATA_AT..PAGES_AT]
            .get(..length)
            .or_else(|| self.annex.as_ref()?.get(..length))
    }

    /// Stores recovery metadata, for which [`Self::space_for`] has found a place.
    pub fn set_recovery_metadata(&mut self, recovery_metadata: &[u8]) {
        // A release without the annex finds a beginning that it cannot decode, and no older metadata.
        let head = &recovery_metadata[..recovery_metadata.len().min(RECOVERY_METADATA_BYTES_MAX)];
        self.bytes[RECOVERY_METADATA_AT..][..head.len()].copy_from_slice(head);
        if head.len() < recovery_metadata.len() {
            self.annex.as_mut().expect("it has a place")[..recovery_metadata.len()]
                .copy_from_slice(recovery_metadata);
        }
        self.set(Word::RecoveryMetadataBytes, recovery_metadata.len() as u64);
    }

    /// Takes the summary; it is empty unless the last process has stopped gracefully.
    pub fn take_summary(&mut self) -> Vec<u64> {
        let (start, end) = self.summary_bounds();
        let words = (start..end).step_by(WORD_BYTES).take(self.get(Word::SummaryWords) as usize);
        let summary = words.map(|at| self.read(at)).collect();
        self.set(Word::SummaryWords, 0);
        self.set(Word::Closed, 0);
        summary
    }

    /// Stores the summary of a graceful stop.
    pub fn set_summary(&mut self, summary: &[u64]) {
        let (start, end) = self.summary_bounds();
        assert!(start + size_of_val(summary) <= end, "there is room for any summary");
        summary.iter().zip((start..).step_by(WORD_BYTES)).for_each(|(it, at)| self.write(at, *it));
        self.set(Word::SummaryWords, summary.len() as u64);
    }

    /// One half of the tombstone area.
    pub fn tombstones(&mut self, half: usize) -> &mut [u8] {
        let (start, end) = self.tombstone_bounds();
        let bytes = (end - start) / 2;
        &mut self.bytes[start + half * bytes..][..bytes]
    }

    /// The area for client-chosen CAS tokens.
    pub fn tokens(&mut self) -> &mut [u8] {
        let (_, start) = self.tombstone_bounds();
        &mut self.bytes[start..]
    }

    /// The raw bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    fn tombstone_bounds(&self) -> (usize, usize) {
        let (_, start) = self.summary_bounds();
        let end = self.bytes.len();
        (start, end - (end - start) / (TOMBSTONES_PER_TOKENS + 1))
    }

    fn summary_bounds(&self) -> (usize, usize) {
        let pages = self.get(Word::PageCount) as usize;
        (PAGES_AT + pages * WORD_BYTES, Self::bytes_for(pages, 0))
    }

    #[inline]
    fn read(&self, at: usize) -> u64 {
        u64::from_le_bytes(self.bytes[at..at + WORD_BYTES].try_into().expect("a word"))
    }

    #[inline]
    fn write(&mut self, at: usize, value: u64) {
        self.bytes[at..at + WORD_BYTES].copy_from_slice(&value.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_recovery_metadata_needs_a_place_in_the_annex() {
        let mut metadata = RestartMetadata::new(vec![0; RestartMetadata::bytes_for(0, 0)].into());
        let long = vec![7; RECOVERY_METADATA_BYTES_MAX + 1];
        assert!(metadata.space_for(long.len()).is_none());
        metadata.annex = Some(vec![0; long.len()].into());
        for bytes in [&long[..], b"short"] {
            metadata.set_recovery_metadata(bytes);
            assert_eq!(metadata.recovery_metadata(), bytes);
        }
        assert!(metadata.space_for(long.len() + 1).is_none());
    }
}
