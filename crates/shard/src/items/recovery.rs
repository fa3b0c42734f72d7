//! Warm restart after a crash: rebuilds free lists, counts and the TTL wheel from the items in the
//! index.
//!
//! The index and each page are read once, in address order. A chunk that neither the index nor an
//! indexed item refers to is free, whatever it holds. This releases the staged values and pins of
//! the old process's connections.

use super::Items;
use super::inventory::{ChunkSet, look_ahead, sound_head};
use ringlane_memory::item::{self, HAS_TTL, Head, Kind};
use ringlane_memory::slab::PageUse;

impl Items {
    /// Recovers memory that has no summary. `None` if it is damaged.
    pub(crate) fn recover(&mut self) -> Option<()> {
        let (live, lines) = self.inventory()?;
        self.index.free_lines(self.slab.memory_mut(), &lines);
        let mut chained = 0;
        let uses = (0..live.page_count()).map(|page| self.recover_page(&live, page, &mut chained));
        let uses = uses.collect::<Option<Vec<_>>>()?;
        let items: u64 = self.class_counters.iter().map(|class| class.items).sum();
        (items == self.index.len() && chained == self.chains.len()).then_some(())?;
        self.slab.resume(&uses)
    }

    fn recover_page(&mut self, live: &ChunkSet, page: u32, chained: &mut usize) -> Option<PageUse> {
        let (bytes, mut found) = (live.chunk_bytes(page), PageUse::default());
        let class = self.slab.class_with(bytes);
        for (chunk, is_live) in live.chunks(page) {
            let memory = self.slab.memory_mut();
            look_ahead(memory, chunk, bytes);
            found.fresh += 1;
            if !is_live {
                item::write_free(memory, chunk, std::mem::replace(&mut found.free_head, chunk.0));
                continue;
            }
            found.used += 1;
            if item::kind(memory, chunk) != Kind::Piece {
                let head = sound_head(memory, chunk, bytes as usize)?;
                *chained += usize::from(head.chain(memory).is_some());
                self.recover_item(&head, class?);
            }
        }
        Some(found)
    }

    #[inline]
    fn recover_item(&mut self, head: &Head, class: u8) {
        let memory = self.slab.memory();
        let bytes = head.shape(memory).item_bytes() as u64;
        self.flush.items[head.database(memory).index()][usize::from(head.epoch())] += 1;
        let counters = &mut self.class_counters[usize::from(class)];
        (counters.items, counters.item_bytes) = (counters.items + 1, counters.item_bytes + bytes);
        if head.is_typed() {
            self.count_collection(head.item, 1, bytes as i64);
        }
        if head.has(HAS_TTL) && !self.deadline_of(head).is_never() {
            self.wheel.link(self.slab.memory_mut(), head.item);
        }
    }
}
