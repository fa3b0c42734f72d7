//! Warm restart after a graceful stop: saves and restores the free lists, counts and TTL wheel, so
//! that no item has to be read. After a crash, `recovery` recomputes them instead.

use super::Items;
use ringlane_memory::restart_metadata::Word;
use ringlane_memory::slab::PageUse;
use ringlane_types::time::Instant;

/// The types of memory format 4. The counts of later ones end the summary, if there are any.
const EARLY_TYPES: usize = 6;

impl Items {
    /// Writes the summary unless some memory is still held, and marks the stop as graceful.
    pub(crate) fn save_summary(&mut self, now: Instant) {
        let pages = 0..self.restart_metadata().get(Word::Touched) as u32;
        let is_held = (0..self.slab.page_count()).any(|page| self.slab.page(page).held > 0);
        if !is_held && !self.index.is_retiring() {
            let mut summary = Vec::new();
            for PageUse { used, fresh, free_head } in pages.map(|page| self.slab.use_of(page)) {
                summary.extend([used, fresh, free_head].map(u64::from));
            }
            summary.extend(self.class_counters.iter().flat_map(|it| [it.items, it.item_bytes]));
            let (early, late) = self.collection_usage.split_at(EARLY_TYPES);
            summary.extend(early.iter().flat_map(|it| [it.items, it.bytes]));
            summary.extend(self.flush.items.as_flattened());
            self.wheel.summarize(&mut summary);
            self.index.summarize(&mut summary);
            if late.iter().any(|it| it.items > 0) {
                summary.extend(late.iter().flat_map(|it| [it.items, it.bytes]));
            }
            self.restart_metadata().set_summary(&summary);
        }
        self.restart_metadata().set(Word::Doubts, 0);
        self.restart_metadata().set(Word::Closed, 1);
        self.end_turn(now);
    }

    /// Restores the state from a summary. `None` if it is damaged.
    pub(crate) fn resume(&mut self, summary: &[u64]) -> Option<()> {
        let chunks = self.read_roots()?;
        self.gather_chains(&chunks, |_| true)?;
        let mut words = summary.iter().copied();
        let mut next = || u32::try_from(words.next()?).ok();
        let use_of = |_| Some(PageUse { used: next()?, fresh: next()?, free_head: next()? });
        let uses = (0..chunks.page_count()).map(use_of).collect::<Option<Vec<_>>>()?;
        self.slab.resume(&uses)?;
        let classes =
            self.class_counters.iter_mut().flat_map(|it| [&mut it.items, &mut it.item_bytes]);
        let (early, late) = self.collection_usage.split_at_mut(EARLY_TYPES);
        let types = early.iter_mut().flat_map(|it| [&mut it.items, &mut it.bytes]);
        for count in classes.chain(types).chain(self.flush.items.as_flattened_mut()) {
            *count = words.next()?;
        }
        self.wheel.resume(&mut words)?;
        self.index.resume(&mut words)?;
        for count in late.iter_mut().flat_map(|it| [&mut it.items, &mut it.bytes]) {
            *count = words.next().unwrap_or(0);
        }
        let items: u64 = self.class_counters.iter().map(|class| class.items).sum();
        (words.next().is_none() && items == self.index.len()).then_some(())
    }
}
