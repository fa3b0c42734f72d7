//! Restores the index on a warm restart, from the previous process's summary or by scanning the
//! buckets.

use super::{BUCKET_BYTES, BUCKETS_MIN, CHAIN_BUCKETS_MAX, ENTRIES, Index, bucket_bytes, read_ref};
use ringlane_types::Memory;
use ringlane_types::request::ItemRef;

impl Index {
    /// The offsets of the bucket pages.
    pub fn segments(&self) -> &[usize] {
        &self.segments
    }

    /// Returns an index over these pages, with its counts not yet known. Returns `None` if the
    /// pages cannot hold the buckets.
    pub fn found(
        segments: Vec<usize>,
        overflow_pages: Vec<usize>,
        page_bytes: usize,
        bucket_count: u32,
    ) -> Option<Self> {
        let per_page = page_bytes / BUCKET_BYTES;
        let fits =
            bucket_count >= BUCKETS_MIN && bucket_count as usize <= segments.len() * per_page;
        let low_mask = (1 << fits.then(|| bucket_count.ilog2())?) - 1;
        let overflow_fresh = if overflow_pages.is_empty() { 0 } else { per_page as u32 };
        let empty = Self::new(segments[0], page_bytes);
        Some(Self { segments, overflow_pages, bucket_count, low_mask, overflow_fresh, ..empty })
    }

    /// Appends the index's counts.
    pub fn summarize(&self, summary: &mut Vec<u64>) {
        summary.extend([self.items, self.overflow_used]);
        let fresh = self.overflow_fresh;
        let free = self.overflow_free;
        summary.extend([fresh, free, self.overflow_free_count, self.longest_chains].map(u64::from));
        summary.push(self.overflow_pages.last().map_or(0, |start| *start as u64));
    }

    /// Takes the counts of [`Index::summarize`].
    pub fn resume(&mut self, summary: &mut impl Iterator<Item = u64>) -> Option<()> {
        self.items = summary.next()?;
        self.overflow_used = summary.next()?;
        let mut next = || summary.next()?.try_into().ok();
        self.overflow_fresh = next()?;
        self.overflow_free = next()?;
        self.overflow_free_count = next()?;
        self.longest_chains = next()?;
        // Fresh lines come from the last page.
        let last = summary.next()? as usize;
        self.overflow_pages.sort_by_key(|start| *start == last);
        Some(())
    }

    /// Visits and counts all items. Returns the unused overflow lines; `None` if a chain is broken
    /// or `visit` rejects an item.
    pub fn inventory(
        &mut self,
        memory: &Memory,
        mut visit: impl FnMut(ItemRef) -> Option<()>,
    ) -> Option<Vec<usize>> {
        let page_shift = self.segment_shift + BUCKET_BYTES.ilog2();
        let per_page = 1 << self.segment_shift;
        let mut unused: Vec<Vec<bool>> = vec![Vec::new(); memory.len() >> page_shift];
        self.overflow_pages
            .iter()
            .for_each(|start| unused[start >> page_shift] = vec![true; per_page]);
        let mut items = 0;
        let mut overflow = 0;
        let mut longest = 0;
        for number in 0..self.bucket_count {
            let take = |line: usize| {
                let is_unused = unused.get_mut(line >> page_shift)?;
                std::mem::take(is_unused.get_mut(line / BUCKET_BYTES % per_page)?).then_some(())
            };
            let lines = self.walk_chain(memory, number, take, |item| {
                items += 1;
                visit(item)
            })?;
            overflow += u64::from(lines - 1);
            longest += u32::from(lines == CHAIN_BUCKETS_MAX);
        }
        self.items = items;
        self.overflow_used = overflow;
        self.longest_chains = longest;
        let lines_of = |&start: &usize| {
            let lines = unused[start >> page_shift].iter().zip((start..).step_by(BUCKET_BYTES));
            lines.filter(|(is_unused, _)| **is_unused).map(|(_, line)| line)
        };
        Some(self.overflow_pages.iter().flat_map(lines_of).collect())
    }

    /// Frees the lines that [`Index::inventory`] returned.
    pub fn free_lines(&mut self, memory: &mut Memory, lines: &[usize]) {
        lines.iter().for_each(|line| self.free_overflow(memory, *line));
    }

    /// Visits each overflow line of a chain before it is read, and each item. Returns the number of
    /// lines; `None` if there are too many, or a callback returns `None`.
    pub fn walk_chain(
        &self,
        memory: &Memory,
        number: u32,
        mut write_line: impl FnMut(usize) -> Option<()>,
        mut write_item: impl FnMut(ItemRef) -> Option<()>,
    ) -> Option<u32> {
        let mut at = self.bucket_offset(number);
        for lines in 1..=CHAIN_BUCKETS_MAX {
            let bytes = bucket_bytes(memory, at);
            let items = (0..ENTRIES).map(|entry| read_ref(bytes, entry));
            items.filter(|item| *item != 0).try_for_each(|item| write_item(ItemRef(item)))?;
            let Some(next) = self.overflow_of(bytes) else { return Some(lines) };
            write_line(next)?;
            at = next;
        }
        None
    }
}
