//! Moves items that compaction spilled into larger chunks back to their own slab class, so that the
//! wasted space does not accumulate.

use crate::Shard;
use crate::eviction::ChunkState;
use ringlane_types::time::Instant;

/// A pass begins when spills have wasted the limit divided by this.
const WASTE_DIVISOR: usize = 256;

/// A pass over all chunks.
#[derive(Default)]
pub(super) struct Refit {
    /// Bytes wasted since the last pass began.
    pub(super) wasted_bytes: usize,
    /// The next page and chunk of a running pass.
    cursor: Option<(u32, u32)>,
}

impl Shard {
    /// Examines up to `steps` chunks. Returns false if no pass is due.
    pub(super) fn refit_some(&mut self, steps: u32, now: Instant) -> bool {
        let due = if self.is_last_resort() { 0 } else { self.slab.limit_bytes() / WASTE_DIVISOR };
        let refit = &mut self.compaction.refit;
        if refit.cursor.is_none() && refit.wasted_bytes > due {
            *refit = Refit { wasted_bytes: 0, cursor: Some((0, 0)) };
        }
        let Some((mut page, mut number)) = refit.cursor else { return false };
        let begun = self.work;
        while self.work.wrapping_sub(begun) < steps && page < self.slab.page_count() {
            self.work = self.work.wrapping_add(1);
            if number >= self.slab.page(page).fresh {
                (page, number) = (page + 1, 0);
                continue;
            }
            let (chunk, class) = (self.slab.chunk(page, number), self.slab.page_class(page));
            number += 1;
            // Blocks grow into their chunks, and the items of collections are costly to move.
            if let ChunkState::Live(head) = self.view(now).chunk_state(chunk)
                && self.large_collection(&head).is_none()
                && self.slab.class_for(self.bytes_in_use(chunk, &head)) < class
            {
                self.changing(|shard| shard.move_to_best_fit(chunk, &head, class - 1));
            }
        }
        self.compaction.refit.cursor = (page < self.slab.page_count()).then_some((page, number));
        true
    }
}
