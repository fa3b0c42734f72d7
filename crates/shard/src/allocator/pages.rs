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
//! page is ready at about the time when a page's worth of data has been stored. A class that is far
//! behind, as after a change of the item sizes, takes pages without evicting its own items.
//!
//! Under policies that must keep some keys, `compaction` plans the drains, which evict nothing.

use super::Allocator;
use crate::items::Items;
use crate::keyspace::Keyspace;
use ringlane_memory::eviction::ChunkState;
use ringlane_memory::item::Head;
use ringlane_types::Budget;
use ringlane_types::hash::mix;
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
/// A class whose items are this many times younger than another's takes a page instead of evicting.
const GROWTH_RATIO: u64 = 4;
const GROWTH_AGE_MIN: u64 = 4;
/// If it has at most this many chunks per page, its write waits for the page to be drained.
const DRAINING_CHUNKS_MAX: u32 = 64;
/// Chunks from which the age of a class or page is estimated.
const SAMPLED_CHUNKS: u32 = 16;
/// A drain spares a long value that was used within this time, in units of 8 ms, whatever its rank is.
const NEW_AGE_MAX: u32 = 128;
/// The age of an expired or flushed item, above that of any other.
const DEAD_AGE: u64 = 1 << 63;

/// A class that needs a page, and the age at which it evicts its items.
#[derive(Clone, Copy)]
struct Needing {
    class: u8,
    age: u64,
    /// A donor's items must be older by more than this.
    difference_min: u64,
}

/// What a class loses if it gets no page.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AtStake {
    OneChunk,
    /// All blocks of a large collection, which is worth a write that waits for a page.
    Collection,
}

/// How many times older the items of `class` must be for it to give up a page.
fn balance_ratio(class: u8, items: &Items) -> u64 {
    match items.slab().classes[class as usize].pages.len() {
        1 => BALANCE_LAST_RATIO,
        _ => BALANCE_RATIO,
    }
}

/// A few random chunks of `class`, free or not.
fn sample_chunks(class: u8, items: &Items) -> impl Iterator<Item = ItemRef> {
    let (slab, pages) = (items.slab(), &items.slab().classes[class as usize].pages);
    (0..SAMPLED_CHUNKS).filter_map(move |number| {
        let random = mix(u64::from(items.work()) << 32 | u64::from(number));
        let page = pages[((random >> 32) as usize).checked_rem(pages.len())?];
        Some(slab.chunk(page, (random as u32).checked_rem(slab.page(page).fresh)?))
    })
}

/// Whether a long value may have been stored too recently to have been read.
fn is_new(head: &Head, now: Instant, items: &Items) -> bool {
    head.chain(items.memory()).is_some() && items.view(now).age(head) < NEW_AGE_MAX
}

/// Whether an item is a large collection, whose eviction frees many chunks to gain one.
#[inline(always)]
pub(super) fn is_live_collection(head: &Head, now: Instant, items: &Items) -> bool {
    head.is_typed() && head.chain(items.memory()).is_some() && !items.view(now).is_dead(head)
}

/// Whether some chunks of `page` belong to a large collection that has just been used.
pub(super) fn has_busy_collection(page: u32, now: Instant, items: &Items) -> bool {
    let (slab, fresh) = (items.slab(), items.slab().page(page).fresh);
    (0..fresh).step_by(1 + (fresh / SAMPLED_CHUNKS) as usize).any(|chunk| {
        matches!(items.view(now).chunk_state(slab.chunk(page, chunk)),
            ChunkState::Live(head) if head.is_typed() && is_new(&head, now, items))
    })
}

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
    /// A write waits for the page, so compaction also makes expensive moves, and eviction spares nothing.
    pub(crate) is_urgent: bool,
    /// No live item is evicted: the drain ends at one that cannot move.
    pub(crate) keeps_items: bool,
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
        self.tidy(now, keys.items);
        let mut adapting = self.reconfiguration.is_some() && self.adapt(now, budget, keys);
        if self.drain.is_none() {
            adapting |= self.plan_drain(budget.left(), now, keys);
        }
        if self.tidying.compacts && self.drain.is_none() {
            self.tidying.compacts = self.compact_sparse_class(now, keys.items);
        }
        if self.drain.is_some() {
            let moved = keys.counters.slabs_moved;
            self.drain_some(now, budget, keys);
            // On the way to a lower limit, and in compaction, the next page follows at once.
            adapting |=
                (self.reconfiguration.is_some() || !self.evicts_any_key || self.tidying.compacts)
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
        if keys.items.slab().pages_free() < keys.items.slab().reserve_pages() {
            self.drain_for_reserve(now, &mut keys.reborrow());
        }
    }

    #[inline(never)]
    fn drain_for_reserve(&mut self, now: Instant, keys: &mut Keyspace<'_>) {
        // Reaching a lower limit is long work, which must not make every store slow.
        let beyond = |drain: Drain| drain.page >= keys.items.slab().pages_max();
        if keys.items.slab().is_over_limit() || self.is_lowering() && self.drain.is_some_and(beyond)
        {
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
        if self.lacks_pages(now, keys.items)
            && let Some((class, age)) = self.coldest_class(now, keys.items)
        {
            self.start_drain_of(class, None, age, keys.items);
        }
        false
    }

    /// Whether the shard should free a page, for itself or for the pool.
    #[inline]
    pub(super) fn lacks_pages(&mut self, now: Instant, items: &mut Items) -> bool {
        let is_short = |items: &Items| {
            let (slab, free) = (items.slab(), items.slab().pages_free());
            free < slab.reserve_pages()
                || free == 0 && (slab.is_over_limit() || items.index_needs_page())
        };
        if self.lending.owes {
            return !items.slab().has_free_pages();
        }
        is_short(items) && {
            self.borrow_instead(now, items);
            // Colder shards free the pages of one that is entitled to them.
            is_short(items) && !items.slab().is_entitled() && !self.awaits_others(now, items)
        }
    }

    /// Takes a step towards a free chunk of `class`: evicts one of its items, unless another class has
    /// much older ones. Moves about `budget` chunks at most. False if the class has no victim.
    #[inline]
    pub(super) fn evict_for(
        &mut self,
        class: u8,
        budget: u32,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> bool {
        if keys.items.class_mut(class).evictions_to_balance == 0
            && self.grow_class(class, AtStake::OneChunk, budget, now, keys)
        {
            return true;
        }
        let Some(victim) = self.victim(class, now, keys.items) else { return false };
        if is_live_collection(&victim, now, keys.items) {
            let hash = keys.items.hash_of(&victim);
            if self.grow_class(class, AtStake::Collection, budget, now, keys) {
                return true;
            }
            // The attempt may have moved or evicted the victim.
            let stays =
                keys.items.index().entry_of(keys.items.memory(), hash, victim.item).is_some();
            let victim = match stays {
                true => Some(Head::read(keys.items.memory(), victim.item)),
                false => self.victim(class, now, keys.items),
            };
            let Some(victim) = victim else { return false };
            self.evict_sparing_new(victim, class, now, keys);
        } else {
            self.evict(&victim, now, keys);
        }
        self.balance(class, now, keys);
        true
    }

    /// Takes a step to give `class` a page at once, if it is far behind in the balance.
    #[inline(never)]
    fn grow_class(
        &mut self,
        class: u8,
        at_stake: AtStake,
        budget: u32,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> bool {
        if self.borrow_instead(now, keys.items) {
            return true;
        }
        let Some(age) = self.sampled_age(class, now, keys.items) else { return false };
        let is_collection = at_stake == AtStake::Collection;
        let age_min = if is_collection { 0 } else { self.policy.growth_age_min() };
        let age = age.saturating_mul(GROWTH_RATIO / BALANCE_RATIO).max(age_min);
        let needing = Needing { class, age, difference_min: GROWTH_AGE_MIN };
        let Some((donor, donor_age)) = self.donor(needing, now, keys.items) else { return false };
        // Under `adaptive`, free chunks are no sign of a change, and the usual balance takes them.
        if donor_age == u64::MAX && age_min > 0 {
            return false;
        }
        // For small chunks, a write would wait for many times its own size. They use the reserve.
        let chunks_per_page = keys.items.slab().classes[class as usize].chunks_per_page;
        if (is_collection || chunks_per_page <= DRAINING_CHUNKS_MAX)
            && (self.drain.is_some() || self.start_drain_of(donor, None, donor_age / 2, keys.items))
        {
            self.drain_some(now, &mut Budget::new(budget), keys);
            if self.drain.is_some() {
                return true;
            }
        }
        keys.items.slab().open_pages(class).next().is_some()
            || keys.items.slab_mut().assign(class).is_some()
    }

    /// Runs after each eviction from `class`: occasionally compares the class with the others, and
    /// advances the drain of a page destined for it.
    #[inline]
    pub(super) fn balance(&mut self, class: u8, now: Instant, keys: &mut Keyspace<'_>) {
        let page_worth =
            keys.items.slab().classes[class as usize].chunks_per_page / BALANCE_PAGE_PART;
        let evictions = &mut keys.items.class_mut(class).evictions_to_balance;
        *evictions = if *evictions + 1 < page_worth { *evictions + 1 } else { 0 };
        let is_due = *evictions == 0;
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
        } else if is_due {
            let age = self.class_age(class, now, keys.items);
            let needing = Needing { class, age, difference_min: BALANCE_AGE_MIN };
            if let Some((donor, _)) = self.donor(needing, now, keys.items) {
                self.start_drain_of(donor, Some(class), age, keys.items);
            }
        }
    }

    /// A class whose items are much older than those of one that needs a page, and their age.
    fn donor(&mut self, needing: Needing, now: Instant, items: &Items) -> Option<(u8, u64)> {
        let gives = |class: u8, age: u64| {
            age > needing.age.saturating_mul(balance_ratio(class, items))
                && age - needing.age > needing.difference_min
        };
        let estimate = |this: &mut Self, class: u8| {
            Some(this.class_age(class, now, items)).filter(|age| gives(class, *age))
        };
        let (class, age) = self.oldest_class(Some(needing.class), items, estimate)?;
        // A class that rarely evicts may have been used since the policy last looked at it.
        let is_confirmed = age == u64::MAX || gives(class, self.donor_age(class, now, items)?);
        is_confirmed.then_some((class, age))
    }

    /// The class that can best spare a page, and the age of its oldest items.
    fn coldest_class(&mut self, now: Instant, items: &Items) -> Option<(u8, u64)> {
        let age = |this: &mut Self, class| this.donor_age(class, now, items);
        let (class, class_age) = self.oldest_class(None, items, age)?;
        // One page of a huge value costs all of it, so any older item goes first.
        let is_older = |other| self.sampled_age(other, now, items) > Some(class_age);
        let page = items.slab().classes[class as usize].pages[0];
        if items.slab().page(page).fresh > 0
            && let ChunkState::Live(head) = items.view(now).chunk_state(items.slab().chunk(page, 0))
            && items.view(now).is_huge(&head)
            && (0..items.slab().classes.len() as u8).any(|it| it != class && is_older(it))
        {
            return self.oldest_class(Some(class), items, age);
        }
        Some((class, class_age))
    }

    /// A class whose items fit into fewer pages, or else the one with the highest `age`.
    fn oldest_class(
        &mut self,
        except: Option<u8>,
        items: &Items,
        mut age: impl FnMut(&mut Self, u8) -> Option<u64>,
    ) -> Option<(u8, u64)> {
        let mut best: Option<(u128, u8, u64)> = None;
        for (class, owner) in (0..).zip(&items.slab().classes) {
            if owner.pages.is_empty() || except == Some(class) {
                continue;
            }
            if owner.pages.len() > 1 && owner.free_chunks() >= owner.chunks_per_page.into() {
                return Some((class, u64::MAX));
            }
            let Some(age) = age(self, class) else { continue };
            let spare =
                u128::from(age) * u128::from(BALANCE_LAST_RATIO / balance_ratio(class, items));
            if best.is_none_or(|(most, ..)| spare > most) {
                best = Some((spare, class, age));
            }
        }
        best.map(|(_, class, age)| (class, age))
    }

    /// The age of the items that `class` would lose with a page: all of them, if it has only one.
    fn donor_age(&self, class: u8, now: Instant, items: &Items) -> Option<u64> {
        match items.slab().classes[class as usize].pages[..] {
            [page] => Some(self.youngest_on(page, now, items)),
            _ => self.sampled_age(class, now, items),
        }
    }

    /// The highest age among a few items of `class`. `None` if none of them can be evicted.
    fn sampled_age(&self, class: u8, now: Instant, items: &Items) -> Option<u64> {
        sample_chunks(class, items).filter_map(|chunk| self.age_of(chunk, now, items)).max()
    }

    /// The lowest age among some items of `page`; the highest possible one if there are none.
    pub(super) fn youngest_on(&self, page: u32, now: Instant, items: &Items) -> u64 {
        let (slab, state) = (items.slab(), items.slab().page(page));
        let chunks = (0..state.fresh).step_by(1 + (state.used / SAMPLED_CHUNKS) as usize);
        let ages = chunks.filter_map(|chunk| self.age_of(slab.chunk(page, chunk), now, items));
        ages.min().unwrap_or(if state.used == 0 { u64::MAX } else { 0 })
    }

    /// The age of the item of `chunk`, as the policy sees it. `None` if it cannot be evicted.
    fn age_of(&self, chunk: ItemRef, now: Instant, items: &Items) -> Option<u64> {
        let view = items.view(now);
        match view.chunk_state(chunk) {
            ChunkState::Live(head) => Some(self.policy.age(&view, chunk, &head)),
            ChunkState::Dead(_) => Some(DEAD_AGE),
            ChunkState::Unevictable => None,
        }
    }

    fn class_age(&mut self, class: u8, now: Instant, items: &Items) -> u64 {
        self.policy.eviction_age(&items.view(now), class)
    }

    /// Makes the current drain, or else a new drain of the emptiest page, evict all items and give
    /// the page to `class`. Returns false if no page qualifies.
    pub(super) fn start_emptying(&mut self, class: u8, now: Instant, items: &mut Items) -> bool {
        if let Some(drain) = &mut self.drain {
            (drain.to, drain.evict_age) = (Some(class), 0);
            (drain.is_urgent, drain.keeps_items) = (true, false);
        } else {
            let Some(page) = self.cheapest_page(now, items) else { return false };
            self.start_drain(page, Some(class), 0, items).is_urgent = true;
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
        let (is_urgent, keeps_items) = (false, false);
        self.drain.insert(Drain { page, chunk: 0, to, evict_age, widest, is_urgent, keeps_items })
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
            if self.evicts_any_key && !drain.keeps_items {
                keys.changing(|keys| self.clear_chunk(chunk, &drain, now, keys));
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

    /// Evicts an item of `class`. False if none is evictable.
    fn evict_to_move(&mut self, class: u8, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        let victim = self.victim(class, now, keys.items);
        victim.map(|victim| self.evict_sparing_new(victim, class, now, keys)).is_some()
    }

    /// Evicts the `victim` of `class`, but takes an older item in place of a new long value.
    fn evict_sparing_new(
        &mut self,
        mut victim: Head,
        class: u8,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) {
        if is_new(&victim, now, keys.items) {
            let view = keys.items.view(now);
            for chunk in sample_chunks(class, keys.items) {
                if let ChunkState::Live(head) = view.chunk_state(chunk)
                    && view.age(&head) > view.age(&victim)
                {
                    victim = head;
                }
            }
        }
        self.evict(&victim, now, keys);
    }

    /// Empties one chunk of the draining page.
    fn clear_chunk(
        &mut self,
        chunk: ItemRef,
        &Drain { evict_age, is_urgent, .. }: &Drain,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) {
        let head = match keys.items.view(now).chunk_state(chunk) {
            ChunkState::Unevictable => return,
            ChunkState::Dead(head) => return self.evict(&head, now, keys),
            ChunkState::Live(head) => head,
        };
        // The pages of a huge value decide about it, not the page of its key.
        let is_anchor = !is_urgent && chunk == head.item && keys.items.view(now).is_huge(&head);
        let is_new = evict_age > 0 && is_new(&head, now, keys.items);
        if !is_anchor
            && !is_new
            && self.policy.age(&keys.items.view(now), chunk, &head) >= evict_age
        {
            return self.evict(&head, now, keys);
        }
        if chunk == head.item && keys.items.has_many_blocks(&head) {
            return;
        }
        let class = keys.items.slab().class_of(chunk);
        let mut moved_to = keys.items.slab_mut().allocate(class);
        if moved_to.is_none() && !is_anchor {
            // Evict the class's oldest item, wherever it is.
            if !self.evict_to_move(class, now, keys) {
                return self.evict(&head, now, keys);
            }
            if !matches!(keys.items.view(now).chunk_state(chunk), ChunkState::Live(_)) {
                // The victim was this item.
                return;
            }
            // The blocks of a large victim are freed later, and a later drain moves this chunk.
            moved_to = keys.items.slab_mut().allocate(class);
        }
        if let Some(to) = moved_to {
            self.move_chunk(chunk, to, &head, keys.items, keys.observers);
        }
    }
}
