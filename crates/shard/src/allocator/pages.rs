//! Moves pages between slab classes, as memcached's slab rebalancer does.
//!
//! Pages change owners in steps. One page at a time is *drained*: it hands out no more chunks, its
//! old items are evicted, its other items move to other chunks of the class (displacing the class's
//! oldest items), and the empty page goes to its new owner. A class that loses a page therefore
//! loses its least recently used items, wherever they are stored.
//!
//! A page is drained if the reserve is low, if the index needs a page, if the memory limit was
//! lowered, if an operator requests it, or for balancing: a class that evicts items much younger
//! than another class's oldest items takes a page from that class. Balancing applies recency, or
//! whatever else the policy compares, across classes. Without it, memory would stay with the item
//! sizes that came first. Stores that evict contribute drain work in proportion to their size, so a
//! page is ready at about the time when a page's worth of data has been stored.
//!
//! Under policies that must keep some keys, `compaction` plans the drains, which evict nothing.

use super::Allocator;
use crate::eviction::ChunkState;
use crate::item::{self, Kind};
use crate::items::Items;
use crate::keyspace::Keyspace;
use ringlane_types::Budget;
use ringlane_types::request::ItemRef;
use ringlane_types::time::Instant;

/// Chunks of a draining page handled per store while the reserve is short.
const DRAIN_PER_STORE: u32 = 16;
/// Maximum chunks of a draining page handled per eviction.
const DRAIN_PER_EVICTION_MAX: u32 = 1024;
/// A class requests a page after evicting this fraction of a page's worth.
const BALANCE_PAGE_PART: u32 = 2;
/// How many times older another class's oldest items must be for that class to give up a page, or
/// its last page. Moving a page costs a page of items, so moves must not follow every fluctuation;
/// and a class without a page takes a whole one from another class for its next item.
const BALANCE_RATIO: u64 = 2;
const BALANCE_LAST_RATIO: u64 = 64;
/// Age difference, in units of 8 ms, below which classes count as balanced.
const BALANCE_AGE_MIN: u64 = 64;

/// The page being emptied.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Drain {
    pub(crate) page: u32,
    chunk: u32,
    /// The class that gets the page; `None` for the common pool.
    to: Option<u8>,
    /// Items at least this old, as the policy sees it, are evicted rather than moved.
    evict_age: u64,
    /// The largest class into which compaction may move chunks.
    pub(crate) widest: u8,
    /// A write waits for the page, so compaction also makes expensive moves.
    pub(crate) is_urgent: bool,
}

/// The outcome of a request to move a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReassignOutcome {
    /// The page will be moved in the background.
    Started,
    /// Another page is being moved.
    Busy,
    /// There is no such class.
    BadClass,
    /// The source has no page to spare.
    NoSpare,
    /// Source and destination are the same.
    Same,
}

impl Allocator {
    /// Whether a page of `class` is being emptied.
    pub(crate) fn drains_from(&self, class: u8, items: &Items) -> bool {
        self.drain.is_some_and(|drain| {
            items.slab().page(drain.page).draining && items.slab().page_class(drain.page) == class
        })
    }

    /// Applies changed settings and drains pages. Returns whether more could be done now.
    #[inline]
    pub(crate) fn rearrange_pages(
        &mut self,
        now: Instant,
        budget: &mut Budget,
        keys: &mut Keyspace<'_>,
    ) -> bool {
        let mut adapting = self.reconfiguration.is_some() && self.adapt(now, budget, keys);
        if self.drain.is_none() {
            adapting |= self.plan_drain(budget.left(), now, keys);
        }
        if self.drain.is_some() {
            let moved = keys.counters.slabs_moved;
            self.drain_some(now, budget, keys);
            // On the way to a lower limit, and in compaction, the next page follows at once.
            adapting |= (self.reconfiguration.is_some() || !self.evicts_any_key)
                && keys.counters.slabs_moved > moved;
        }
        adapting
    }

    /// Whether a page is being emptied.
    #[inline]
    pub(crate) fn is_draining(&self) -> bool {
        self.drain.is_some()
    }

    /// Cancels the current drain, if any.
    pub(crate) fn cancel_drain(&mut self, items: &mut Items) {
        if let Some(drain) = self.drain.take()
            && items.slab().page(drain.page).draining
        {
            items.slab_mut().stop_drain(drain.page);
        }
    }

    pub(crate) fn reassign_page(
        &mut self,
        from: i32,
        to: i32,
        items: &mut Items,
    ) -> ReassignOutcome {
        let classes = items.slab().classes.len() as i32;
        if !(-1..=classes).contains(&from) || !(0..=classes).contains(&to) {
            return ReassignOutcome::BadClass;
        }
        if from == to {
            return ReassignOutcome::Same;
        }
        if self.drain.is_some() {
            return ReassignOutcome::Busy;
        }
        let spare = |class: &u8| items.slab().classes[*class as usize].pages.len() > 1;
        let to = (to as u8).checked_sub(1);
        let donor = match from {
            -1 => (0..classes as u8)
                .filter(|&class| Some(class) != to)
                .max_by_key(|&class| items.slab().classes[class as usize].pages.len()),
            from => (from as u8).checked_sub(1),
        };
        match donor.filter(spare) {
            Some(donor) if self.start_drain_of(donor, to, u64::MAX, items) => {
                ReassignOutcome::Started
            }
            _ => ReassignOutcome::NoSpare,
        }
    }

    /// Drains a little during a store, so that the reserve is refilled even if there is no time for
    /// `Shard::maintain`.
    #[inline]
    pub(crate) fn drain_inline(&mut self, now: Instant, keys: &mut Keyspace<'_>) {
        if keys.items.slab().pages_free() < self.reserve_pages {
            self.drain_for_reserve(now, &mut keys.reborrow());
        }
    }

    #[inline(never)]
    fn drain_for_reserve(&mut self, now: Instant, keys: &mut Keyspace<'_>) {
        // Reaching a lower limit is long work, which must not make every store slow.
        let beyond = |drain: Drain| drain.page >= keys.items.slab().pages_max();
        if keys.items.slab().is_over_limit() || self.drain.is_some_and(beyond) {
            return;
        }
        if self.drain.is_none() {
            self.plan_drain(DRAIN_PER_STORE, now, keys);
        }
        self.drain_some(now, &mut Budget::new(DRAIN_PER_STORE), keys);
    }

    /// Starts draining a page if one is needed. Returns whether compaction has more to do.
    fn plan_drain(&mut self, budget: u32, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        if !self.evicts_any_key {
            return self.compact_in_background(budget, now, keys);
        }
        let (over_limit, free) =
            (keys.items.slab().is_over_limit(), keys.items.slab().pages_free());
        if (over_limit || free < self.reserve_pages || free == 0 && keys.items.index_needs_page())
            && let Some((class, age)) = self.donor(None, now, keys.items)
        {
            self.start_drain_of(class, None, age, keys.items);
        }
        false
    }

    /// Runs after each eviction from `class`: occasionally compares the class with the others, and
    /// advances the drain of a page destined for it.
    #[inline]
    pub(super) fn balance(&mut self, class: u8, now: Instant, keys: &mut Keyspace<'_>) {
        if let Some(drain) = self.drain {
            if drain.to == Some(class) {
                let owner = keys.items.slab().page_class(drain.page);
                if let Some(giver) = keys.items.slab().classes.get(owner as usize) {
                    let pace = 2 * keys.items.slab().classes[class as usize].chunk_bytes
                        / giver.chunk_bytes;
                    self.drain_some(
                        now,
                        &mut Budget::new((1 + pace).min(DRAIN_PER_EVICTION_MAX)),
                        keys,
                    );
                }
            }
            return;
        }
        let page_worth =
            keys.items.slab().classes[class as usize].chunks_per_page / BALANCE_PAGE_PART;
        let counters = keys.items.class_mut(class);
        counters.evictions_to_balance += 1;
        if counters.evictions_to_balance >= page_worth {
            counters.evictions_to_balance = 0;
            let age = self.class_age(class, now, keys.items);
            if let Some((donor, _)) = self.donor(Some((class, age)), now, keys.items) {
                self.start_drain_of(donor, Some(class), age, keys.items);
            }
        }
    }

    /// The class that can best spare a page, and the age of its oldest items. For a class `needing`
    /// one, whose own items are evicted at the given age, only a class with much older items is a
    /// donor.
    fn donor(
        &mut self,
        needing: Option<(u8, u64)>,
        now: Instant,
        items: &Items,
    ) -> Option<(u8, u64)> {
        let mut best: Option<(u64, u8, u64)> = None;
        for class in 0..items.slab().classes.len() as u8 {
            let owner = &items.slab().classes[class as usize];
            let pages = owner.pages.len();
            if pages == 0 || needing.is_some_and(|(needing, _)| needing == class) {
                continue;
            }
            let chunks = pages as u64 * owner.chunks_per_page as u64;
            if pages > 1 && chunks.saturating_sub(owner.used) >= owner.chunks_per_page as u64 {
                // The page's items fit into the class's other pages.
                return Some((class, u64::MAX));
            }
            let age = self.class_age(class, now, items);
            let ratio = if pages == 1 { BALANCE_LAST_RATIO } else { BALANCE_RATIO };
            let gives = needing
                .is_none_or(|(_, needs)| age > needs * ratio && age - needs > BALANCE_AGE_MIN);
            let spare = age / ratio;
            if gives && best.is_none_or(|(most, ..)| spare > most) {
                best = Some((spare, class, age));
            }
        }
        best.map(|(_, class, age)| (class, age))
    }

    fn class_age(&mut self, class: u8, now: Instant, items: &Items) -> u64 {
        self.policy.eviction_age(&items.view(now), class)
    }

    /// Makes the current drain, or else a new drain of the emptiest page, evict all items and give
    /// the page to `class`. Returns false if no page qualifies.
    pub(super) fn start_emptying(&mut self, class: u8, items: &mut Items) -> bool {
        if let Some(drain) = &mut self.drain {
            (drain.to, drain.evict_age) = (Some(class), 0);
        } else {
            let Some(page) = self.cheapest_page(items) else { return false };
            self.start_drain(page, Some(class), 0, items);
        }
        true
    }

    /// Starts draining the emptiest page of `class` that has no held chunks. Over the memory limit,
    /// prefers the class's last page beyond the limit.
    pub(super) fn start_drain_of(
        &mut self,
        class: u8,
        to: Option<u8>,
        evict_age: u64,
        items: &mut Items,
    ) -> bool {
        let beyond = if items.slab().is_over_limit() { items.slab().pages_max() } else { u32::MAX };
        let cost = |page: u32| match page >= beyond {
            true => -i64::from(page),
            false => items.slab().page(page).used.into(),
        };
        let pages = items.slab().classes[class as usize].pages.iter();
        let page = pages
            .copied()
            .filter(|&page| items.slab().page(page).held == 0)
            .min_by_key(|&page| cost(page));
        let Some(page) = page else { return false };
        self.start_drain(page, to, evict_age, items);
        true
    }

    /// Starts draining `page`, which has no held chunks.
    pub(crate) fn start_drain(
        &mut self,
        page: u32,
        to: Option<u8>,
        evict_age: u64,
        items: &mut Items,
    ) -> &mut Drain {
        let widest = items.slab().page_class(page);
        items.slab_mut().start_drain(page);
        self.drain.insert(Drain { page, chunk: 0, to, evict_age, widest, is_urgent: false })
    }

    /// Empties part of the page being drained, at most `budget` chunks.
    pub(super) fn drain_some(
        &mut self,
        now: Instant,
        budget: &mut Budget,
        keys: &mut Keyspace<'_>,
    ) {
        while let Some(mut drain) = self.drain {
            if budget.is_spent() {
                return;
            }
            if !keys.items.slab().page(drain.page).draining {
                // The page was freed, and may already have a new owner.
                keys.counters.slabs_moved += 1;
                self.drain = None;
                if let Some(class) = drain.to {
                    keys.items.slab_mut().assign(class);
                }
                return;
            }
            let page = keys.items.slab().page(drain.page);
            if page.held > 0 || drain.chunk >= page.fresh {
                // A chunk must stay: try another page later.
                return self.abandon_drain(drain.page, keys.items);
            }
            budget.spend(1);
            keys.items.add_work(1);
            let chunk = keys.items.slab().chunk(drain.page, drain.chunk);
            drain.chunk += 1;
            self.drain = Some(drain);
            if self.evicts_any_key {
                keys.changing(|keys| self.clear_chunk(chunk, drain.evict_age, now, keys));
                continue;
            }
            let work = keys.items.work();
            if !self.compact_chunk(chunk, &drain, now, keys) {
                return self.abandon_drain(drain.page, keys.items);
            }
            budget.spend(keys.items.work().wrapping_sub(work));
        }
    }

    fn abandon_drain(&mut self, page: u32, items: &mut Items) {
        items.slab_mut().stop_drain(page);
        self.drain = None;
    }

    /// Empties one chunk of the draining page.
    fn clear_chunk(
        &mut self,
        chunk: ItemRef,
        evict_age: u64,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) {
        let head = match keys.items.view(now).chunk_state(chunk) {
            ChunkState::Unevictable => return,
            ChunkState::Dead(head) => return self.evict(&head, now, keys),
            ChunkState::Live(head) => head,
        };
        if self.policy.age(&keys.items.view(now), chunk, &head) >= evict_age {
            return self.evict(&head, now, keys);
        }
        if chunk == head.item && keys.items.has_many_blocks(&head) {
            return;
        }
        let class = keys.items.slab().class_of(chunk);
        let mut moved_to = keys.items.slab_mut().allocate(class);
        if moved_to.is_none() {
            // Evict the class's oldest item, wherever it is.
            let chained = item::kind(keys.items.memory(), chunk) == Kind::Piece
                || head.chain(keys.items.memory()).is_some();
            if !chained && self.evict_from(class, now, keys) {
                if matches!(keys.items.view(now).chunk_state(chunk), ChunkState::Unevictable) {
                    // The victim was this item.
                    return;
                }
                moved_to = keys.items.slab_mut().allocate(class);
            }
            if moved_to.is_none() {
                return self.evict(&head, now, keys);
            }
        }
        if let Some(to) = moved_to {
            self.move_chunk(chunk, to, &head, keys.items, keys.observers);
        }
    }
}
