//! Converts the items in persistent memory to snapshot records, for a warm restart that cannot use
//! them in place because the core count, size or layout differs.

use super::memory::{MemoryLoss, PersistentMemory};
use crate::items::Items;
use crate::items::inventory::{ChunkSet, look_ahead, sound_head};
use crate::observers::snapshot::visit_records;
use crate::versions::Versions;
use ringlane_memory::config::ShardConfig;
use ringlane_memory::item::{self, Head, Kind};
use ringlane_memory::restart_metadata::{PageRole, Word};
use ringlane_snapshot::SavedRecord;
use ringlane_types::hash::HashSecret;
use ringlane_types::time::Instant;

/// A memory whose items can be read once.
pub struct RecoveredItems {
    /// Only memory, chains, deadlines and flush state are valid.
    items: Items,
    live: ChunkSet,
}

impl PersistentMemory {
    /// The bytes that [`RecoveredItems::drain`] may visit before it discards any.
    pub fn chained_bytes(&self) -> u64 {
        let has_pieces =
            |(_, role): &(_, _)| matches!(role, PageRole::Chunks { piece_bound: 1.., .. });
        let bytes = || {
            (self.restart_metadata.pages().filter(has_pieces).count() as u64)
                << self.restart_metadata.get(Word::PageShift)
        };
        self.check().map_or(0, |()| bytes())
    }
}

impl RecoveredItems {
    /// Finds the items of a memory.
    ///
    /// # Errors
    /// Why none of them can be trusted.
    pub fn of(memory: PersistentMemory) -> Result<Self, MemoryLoss> {
        memory.check()?;
        let mut items = Items::new(&ShardConfig::tiny(), HashSecret::of_seed(0));
        items.set_frequency_mask(memory.restart_metadata.get(Word::FrequencyMask) as u32);
        items.slab_mut().make_persistent(memory.items, memory.restart_metadata);
        let (live, _) = items.inventory().ok_or(MemoryLoss::Damaged)?;
        items.recovered_chunks = Some(Box::new(live.clone()));
        let remains = Self { items, live };
        let (mut items, mut chained) = (0, 0);
        for head in (0..remains.live.page_count()).flat_map(|page| remains.heads(page)) {
            let chain = head.ok_or(MemoryLoss::Damaged)?.chain(remains.items.memory());
            (items, chained) = (items + 1, chained + usize::from(chain.is_some()));
        }
        let is_sound =
            items == remains.items.index().len() && chained == remains.items.chain_count();
        is_sound.then_some(remains).ok_or(MemoryLoss::Damaged)
    }

    /// Visits the records of all items alive at `now`, and passes finished pages to `discard`.
    pub fn drain(
        mut self,
        now: Instant,
        mut visit: impl FnMut(SavedRecord<'_>),
        mut discard: impl FnMut(&mut [u8]),
    ) {
        let (mut record, versions) = (Vec::new(), Versions::new(0, 1));
        // Chained items come first, since their pieces may be in any page.
        for is_chained in [true, false].into_iter().skip(usize::from(self.items.chain_count() == 0))
        {
            for page in 0..self.live.page_count() {
                let (items, memory) = (&self.items, self.items.memory());
                let is_due = |head: &Head| head.chain(memory).is_some() == is_chained;
                for head in self.heads(page).flatten().filter(is_due) {
                    if items.is_alive(&head, now) {
                        visit_records(&head, now, &mut record, items, &versions, &mut visit);
                    }
                }
                if !is_chained {
                    discard(&mut self.items.memory_mut()[self.live.bounds(page)]);
                }
            }
        }
    }

    /// The items of a page; `None` for one that is damaged.
    fn heads(&self, page: u32) -> impl Iterator<Item = Option<Head>> {
        let (memory, bytes) = (self.items.memory(), self.live.chunk_bytes(page));
        let chunks =
            self.live.chunks(page).inspect(move |(chunk, _)| look_ahead(memory, *chunk, bytes));
        let items =
            chunks.filter(|(chunk, is_live)| *is_live && item::kind(memory, *chunk) != Kind::Piece);
        items.map(move |(item, _)| sound_head(memory, item, bytes as usize))
    }
}
