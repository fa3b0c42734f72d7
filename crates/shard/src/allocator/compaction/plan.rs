//! Chooses the slab page to compact.
//!
//! A class with a page's worth of free chunks can give up a page at no loss. Beyond that, each
//! class keeps a partly used page, and with many item sizes these pages add up to a quarter of a
//! small shard. The chunks of such a page can *spill* into free chunks of larger classes, which
//! wastes the difference in size until `refit` moves them back.

use crate::allocator::Allocator;
use crate::items::Items;
use arrayvec::ArrayVec;
use ringlane_memory::classes::CLASSES_MAX;
use ringlane_memory::eviction::ChunkState;
use ringlane_memory::item::{self, Kind};
use ringlane_memory::slab::long_blocks::ORDINARY_CHUNK_BYTES_MIN;
use ringlane_types::time::Instant;

/// Pages of a class among which the sparsest is chosen.
const CANDIDATE_PAGES: usize = 64;
/// A spill may waste `1 / SPILL_WASTE_DIVISOR` of a page.
const SPILL_WASTE_DIVISOR: u64 = 4;
/// Memory counts as full once its free chunks are less than the limit divided by this.
const FULL_DIVISOR: u64 = 32;
/// Replaces `FULL_DIVISOR` while keys can be evicted, because a cache is always full.
const FULL_DIVISOR_EVICTING: u64 = 10;

/// How badly a page is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    /// Not yet: only sparse classes are compacted.
    Idle,
    /// Other shards may soon need it.
    Pool,
    /// The reserve is low.
    Reserve,
    /// A write waits.
    Write,
}

/// A way to free a page of `class`.
#[derive(Clone, Copy)]
struct Spill {
    class: u8,
    /// The largest class that receives chunks.
    widest: u8,
    wasted_bytes: u32,
}

impl Allocator {
    /// Ensures that a page is being drained. Returns false if none can be freed.
    pub(super) fn start_compaction(
        &mut self,
        urgency: Urgency,
        now: Instant,
        items: &mut Items,
    ) -> bool {
        if self.drain.is_some() {
            return true;
        }
        if now >= self.compaction.blocked_until {
            self.compaction.blocked.clear();
        }
        if urgency != Urgency::Write && self.compaction.blocked.is_full() {
            return false;
        }
        for class in 0..items.slab().classes.len() as u8 {
            let owner = &items.slab().classes[class as usize];
            let page = u64::from(owner.chunks_per_page);
            let least = match urgency {
                Urgency::Idle => (2 * page).max(owner.used / 3),
                // Writes take free chunks between the slices.
                Urgency::Pool | Urgency::Reserve => page + owner.used.min(page / 8),
                Urgency::Write => page,
            };
            if owner.free_chunks() >= least
                && self.drain_sparsest(class, class, urgency, now, items)
            {
                return true;
            }
        }
        // Loading needs no reserve, and each spill wastes memory.
        let spills =
            urgency == Urgency::Write || urgency == Urgency::Reserve && !self.may_overdraw(items);
        spills && self.is_fragmented(items) && self.start_spill(urgency, now, items)
    }

    /// Whether enough memory is in free chunks to justify using chunks that are too large.
    pub(super) fn is_fragmented(&self, items: &Items) -> bool {
        let is_cache = self.has_victims(items) && !self.may_overdraw(items);
        let divisor = if is_cache { FULL_DIVISOR_EVICTING } else { FULL_DIVISOR };
        self.is_last_resort(items)
            || items.free_chunk_bytes() > items.slab().limit_bytes() as u64 / divisor
    }

    fn start_spill(&mut self, urgency: Urgency, now: Instant, items: &mut Items) -> bool {
        let classes = 0..items.slab().classes.len() as u8;
        let mut spills: ArrayVec<_, CLASSES_MAX> =
            classes.filter_map(|class| plan_spill(class, items)).collect();
        // A class that keeps growing would otherwise lose each new page with its first item.
        let recent = &self.compaction.recent_waste;
        spills.sort_unstable_by_key(|spill| spill.wasted_bytes + recent[spill.class as usize]);
        let started =
            spills.iter().find(|it| self.drain_sparsest(it.class, it.widest, urgency, now, items));
        let Some(spill) = started else { return false };
        self.compaction.refit.wasted_bytes += spill.wasted_bytes as usize;
        let recent = &mut self.compaction.recent_waste;
        recent[spill.class as usize] += spill.wasted_bytes;
        if recent[spill.class as usize] as usize > items.slab().page_bytes() {
            recent.iter_mut().for_each(|bytes| *bytes /= 2);
        }
        true
    }

    /// Starts draining a sparse page of `class`. Returns false if all candidates must stay.
    fn drain_sparsest(
        &mut self,
        class: u8,
        widest: u8,
        urgency: Urgency,
        now: Instant,
        items: &mut Items,
    ) -> bool {
        let is_urgent = urgency == Urgency::Write;
        let is_candidate = |page: &u32| {
            items.slab().page(*page).held == 0
                && (is_urgent || !self.compaction.blocked.contains(page))
        };
        let mut pages: ArrayVec<_, CANDIDATE_PAGES> =
            items.slab().open_pages(class).filter(is_candidate).take(CANDIDATE_PAGES).collect();
        pages.sort_unstable_by_key(|&page| {
            (page < items.slab().nominal_pages(), items.slab().page(page).used)
        });
        // A background drain detects unmovable chunks later. A write would retry the page forever.
        let page = pages.into_iter().find(|&page| !is_urgent || can_empty(page, now, items));
        let Some(page) = page else { return false };
        let drain = self.start_drain(page, None, u64::MAX, items);
        (drain.widest, drain.is_urgent, drain.keeps_items) = (widest, is_urgent, true);
        true
    }
}

/// Finds free chunks in the next larger classes for the chunks that keep `class` from giving up
/// a page.
fn plan_spill(class: u8, items: &Items) -> Option<Spill> {
    let owner = &items.slab().classes[class as usize];
    let free = Some(owner.free_chunks()).filter(|free| *free > 0)?;
    let mut left = u64::from(owner.chunks_per_page).checked_sub(free)?;
    let mut wasted = 0;
    for widest in class + 1..items.slab().classes.len() as u8 {
        let larger = &items.slab().classes[widest as usize];
        let excess = u64::from(larger.chunk_bytes - owner.chunk_bytes);
        // The anchor of a long block is recognised by its small chunk.
        let is_small = |chunk_bytes: u32| (chunk_bytes as usize) < ORDINARY_CHUNK_BYTES_MIN;
        if wasted + left * excess > items.slab().page_bytes() as u64 / SPILL_WASTE_DIVISOR
            || is_small(owner.chunk_bytes) != is_small(larger.chunk_bytes)
        {
            break;
        }
        let taken = left.min(larger.free_chunks());
        (left, wasted) = (left - taken, wasted + taken * excess);
        if left == 0 {
            return Some(Spill { class, widest, wasted_bytes: wasted as u32 });
        }
    }
    None
}

/// Whether every chunk of `page` is free or may move.
fn can_empty(page: u32, now: Instant, items: &Items) -> bool {
    let view = items.view_for_moves(now);
    (0..items.slab().page(page).fresh).map(|number| items.slab().chunk(page, number)).all(|chunk| {
        item::kind(items.memory(), chunk) == Kind::Free
            || !matches!(view.chunk_state(chunk), ChunkState::Unevictable)
    })
}
