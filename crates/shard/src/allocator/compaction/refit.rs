//! Moves items that compaction spilled into larger chunks back to their own slab class, so that the
//! wasted space does not accumulate.

use crate::allocator::Allocator;
use crate::items::Items;
use crate::observers::Observers;
use ringlane_memory::eviction::ChunkState;
use ringlane_types::time::Instant;

/// A pass begins when spills have wasted `1 / WASTE_DIVISOR` of the limit.
const WASTE_DIVISOR: usize = 256;

/// A pass over all chunks.
#[derive(Default)]
pub(crate) struct Refit {
    /// Bytes wasted since the last pass began.
    pub(crate) wasted_bytes: usize,
    /// The next page and chunk of a running pass.
    cursor: Option<(u32, u32)>,
}

impl Allocator {
    /// Examines up to `steps` chunks. Returns false if no pass is due.
    pub(super) fn refit_some(
        &mut self,
        steps: u32,
        now: Instant,
        items: &mut Items,
        observers: &mut Observers,
    ) -> bool {
        let due =
            if self.is_last_resort(items) { 0 } else { items.slab().limit_bytes() / WASTE_DIVISOR };
        let refit = &mut self.compaction.refit;
        if refit.cursor.is_none() && refit.wasted_bytes > due {
            *refit = Refit { wasted_bytes: 0, cursor: Some((0, 0)) };
        }
        let Some((mut page, mut number)) = refit.cursor else { return false };
        let begun = items.work();
        while items.work().wrapping_sub(begun) < steps && page < items.slab().page_count() {
            items.add_work(1);
            if number >= items.slab().page(page).fresh {
                (page, number) = (page + 1, 0);
                continue;
            }
            let (chunk, class) = (items.slab().chunk(page, number), items.slab().page_class(page));
            number += 1;
            // Blocks grow into their chunks, and the items of collections are costly to move.
            if let ChunkState::Live(head) = items.view_for_moves(now).chunk_state(chunk)
                && items.large_collection(&head).is_none()
                && items.slab().class_for(items.bytes_in_use(chunk, &head)) < class
            {
                items.changing(|items| {
                    self.move_to_best_fit(chunk, &head, class - 1, items, observers)
                });
            }
        }
        self.compaction.refit.cursor = (page < items.slab().page_count()).then_some((page, number));
        true
    }
}
