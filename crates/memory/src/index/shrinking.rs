//! Shrinks the index in small steps to release pages when memory is short.
//!
//! Buckets are merged in the reverse order of their splits. Bucket pages are copied whole. Overflow
//! lines are linked by position, so their pages are *retired* together: no line in a retired page
//! is reused, and one pass over the buckets moves the lines in use to new pages.

use arrayvec::ArrayVec;

use super::{
    BUCKET_BYTES, BUCKETS_MIN, CHAIN_BUCKETS_MAX, ENTRIES, Index, bucket_among, bucket_bytes,
    read_ref, read_tag,
};
use ringlane_types::Memory;
use ringlane_types::request::ItemRef;

/// Items per bucket below which buckets are merged: far enough from the load at which they are split.
const MERGED_LOAD: u64 = 6;
const CHAIN_ENTRIES_MAX: usize = CHAIN_BUCKETS_MAX as usize * ENTRIES;

/// The state of index shrinking.
#[derive(Default)]
pub(super) struct Shrinking {
    /// The starts of retired pages, ascending.
    pub(super) retired: Vec<usize>,
    /// Buckets below this have no retired lines.
    cleared: u32,
    /// The most buckets before any merge.
    buckets_most: u32,
}

impl Index {
    /// The most buckets that a scan can have begun with.
    pub fn buckets_most(&self) -> u32 {
        self.shrinking.buckets_most.max(self.bucket_count)
    }

    /// Whether the index has lost so many items that merging would free a page.
    pub fn is_sparse(&self) -> bool {
        let buckets = self.items / (MERGED_LOAD - 1);
        (buckets >> self.segment_shift) + 1 < self.segments.len() as u64
    }

    /// Whether the overflow lines fit into `free_pages`, and into half of their present pages.
    pub fn can_repack_overflow(&self, free_pages: u32) -> bool {
        let needed = (self.overflow_used >> self.segment_shift) as usize + 1;
        2 * needed < self.overflow_pages.len() && needed <= free_pages as usize
    }

    /// Merges the last bucket into the bucket that it was split from. Returns false if the load
    /// still justifies the bucket, or the merged chain would not fit.
    pub fn merge(&mut self, memory: &mut Memory) -> bool {
        let last = self.bucket_count - 1;
        if last < BUCKETS_MIN || self.items > u64::from(last) * MERGED_LOAD || self.is_retiring() {
            return false;
        }
        let into = bucket_among(last, last);
        let mut count = 0;
        [into, last]
            .into_iter()
            .for_each(|bucket| self.visit_bucket(memory, bucket, |_| count += 1));
        if count >= CHAIN_ENTRIES_MAX || count > ENTRIES && !self.has_overflow_for_chain() {
            return false;
        }
        let mut entries = ArrayVec::<_, CHAIN_ENTRIES_MAX>::new();
        let mut line = Some(self.bucket_offset(last));
        let mut lines = 0;
        while let Some(at) = line {
            let bytes = *bucket_bytes(memory, at);
            let used = (0..ENTRIES).filter(|&entry| read_ref(&bytes, entry) != 0);
            entries.extend(used.map(|entry| (read_tag(&bytes, entry), read_ref(&bytes, entry))));
            if lines > 0 {
                self.free_overflow(memory, at);
                self.overflow_used -= 1;
            }
            line = self.overflow_of(&bytes);
            lines += 1;
        }
        self.longest_chains -= u32::from(lines == CHAIN_BUCKETS_MAX);
        for (tag, item) in entries {
            self.insert_into(memory, self.bucket_offset(into), tag, ItemRef(item));
        }
        self.shrinking.buckets_most = self.buckets_most();
        self.bucket_count = last;
        self.low_mask = (1 << last.ilog2()) - 1;
        true
    }

    /// Removes a page that the index no longer needs, and returns its start.
    pub fn next_idle_page(&mut self) -> Option<usize> {
        let needed = self.bucket_count.div_ceil(1 << self.segment_shift) as usize;
        if self.segments.len() > needed {
            return self.segments.pop();
        }
        let is_cleared = self.shrinking.cleared == u32::MAX;
        if is_cleared { self.shrinking.retired.pop() } else { None }
    }

    /// The number of a page of buckets that starts at `limit` or later.
    pub fn segment_from(&self, limit: usize) -> Option<usize> {
        self.segments.iter().position(|&start| start >= limit)
    }

    /// Copies a page of buckets to the page at `to`, and returns where it was.
    pub fn move_segment(&mut self, memory: &mut Memory, number: usize, to: usize) -> usize {
        let from = std::mem::replace(&mut self.segments[number], to);
        memory.copy_within(from..from + (BUCKET_BYTES << self.segment_shift), to);
        from
    }

    /// Whether a page of overflow lines starts at `limit` or later.
    pub fn has_overflow_from(&self, limit: usize) -> bool {
        self.overflow_pages.iter().any(|&start| start >= limit)
    }

    /// Retires all pages of overflow lines.
    pub fn retire_overflow(&mut self) {
        assert!(!self.is_retiring(), "one walk at a time");
        self.shrinking.retired = std::mem::take(&mut self.overflow_pages);
        self.shrinking.retired.sort_unstable();
        self.shrinking.cleared = if self.overflow_used == 0 { u32::MAX } else { 0 };
        self.overflow_fresh = 0;
        self.overflow_free = 0;
        self.overflow_free_count = 0;
    }

    /// Whether there are retired pages.
    #[inline]
    pub fn is_retiring(&self) -> bool {
        !self.shrinking.retired.is_empty()
    }

    /// Moves the lines of the next `count` buckets out of retired pages. False if that needs
    /// [`Index::add_overflow_page`] first.
    pub fn clear_retired(&mut self, memory: &mut Memory, count: u32) -> bool {
        for _ in 0..count {
            if self.shrinking.cleared >= self.bucket_count {
                self.shrinking.cleared = u32::MAX;
                break;
            }
            let mut before = self.bucket_offset(self.shrinking.cleared);
            while let Some(mut line) = self.overflow_of(bucket_bytes(memory, before)) {
                if self.is_retired(line) {
                    if !self.has_overflow() {
                        return false;
                    }
                    let old = std::mem::replace(&mut line, self.take_overflow(memory));
                    self.overflow_used -= 1;
                    memory.copy_within(old..old + BUCKET_BYTES, line);
                    self.set_overflow(memory, before, line);
                }
                before = line;
            }
            self.shrinking.cleared += 1;
        }
        true
    }

    pub(super) fn is_retired(&self, line: usize) -> bool {
        let retired = &self.shrinking.retired;
        let before = retired[..retired.partition_point(|&start| start <= line)].last();
        before.is_some_and(|start| line - start < BUCKET_BYTES << self.segment_shift)
    }

    /// Whether there are lines enough for the longest chain.
    pub fn has_overflow_for_chain(&self) -> bool {
        self.overflow_free_count + self.overflow_left() >= CHAIN_BUCKETS_MAX
    }
}
