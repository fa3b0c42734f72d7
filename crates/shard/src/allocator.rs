//! Allocates slab chunks for items, evicting other items when necessary.
//!
//! The sources of a chunk are, in order: a page of its class with a free chunk; a free page beyond
//! the *reserve* (pages that are kept free); an evicted item of the same class; the reserve;
//! and, if the class has no page, a larger chunk of a class that has a page, or the cheapest page
//! of another class, emptied at once. Only the last step is expensive, and the reserve (refilled in
//! the background by `pages`) keeps it rare. Eviction policies that must keep some keys use
//! `compaction` instead.

use crate::items::Items;
use crate::items::linking::RemovalReason;
use crate::keyspace::Keyspace;
use crate::{Chain, piece_at};
use compaction::{Compaction, Overdraft};
use lending::Lending;
use pages::Drain;
use reconfiguration::Reconfiguration;
use ringlane_memory::config::Eviction;
use ringlane_memory::eviction::{ChunkState, Policy};
use ringlane_memory::item::{self, HAS_TTL, Head, LARGE, NO_CHAIN, Shape};
use ringlane_memory::pool::Credit;
use ringlane_memory::slab::CLASS_INDEX;
use ringlane_types::Budget;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::KeyBuf;
use ringlane_types::request::{ItemRef, Request, Span};
use ringlane_types::time::Instant;
use tidying::Tidying;

mod access;
pub(crate) mod compaction;
mod concat_chained;
mod lending;
pub(crate) mod pages;
#[cfg(test)]
mod pool_tests;
mod reconfiguration;
mod relocation;
mod rows;
mod shaping;
pub(crate) mod staging;
mod tidying;
mod volatile;

/// Number of larger classes tried if an item's own has no page.
const LARGER_CLASSES: u8 = 12;
/// Shards with at least this many pages keep a reserve.
pub(super) const RESERVE_FROM_PAGES: u32 = 64;
/// Blocks of removed collections that are freed when a chunk is needed.
const REMOVED_BLOCKS: u32 = 32;
/// Number of pages examined to find the cheapest.
const CANDIDATE_PAGES: u32 = 64;
/// An index that grows ahead of its load has at most one bucket per this many bytes of memory.
const BYTES_PER_WIDE_BUCKET: usize = 1 << 10;

/// The state of eviction and of the background work that keeps memory available.
pub(crate) struct Allocator {
    eviction: Eviction,
    /// See [`Eviction::evicts_any_key`].
    evicts_any_key: bool,
    policy: Policy,
    /// See [`Policy::reads_until_learned`].
    reads_until_learned: u32,
    /// The item limit; `u64::MAX` for none.
    items_max: u64,
    page_cursor: u32,
    /// The page being emptied in the background.
    drain: Option<Drain>,
    compaction: Box<Compaction>,
    lending: Lending,
    tidying: Tidying,
    /// See [`Shard::take_outgrown`](crate::Shard::take_outgrown).
    outgrown: Option<Box<(KeyBuf, usize)>>,
    /// Work pending after a settings change.
    reconfiguration: Option<Box<Reconfiguration>>,
    /// Bytes of faulted-in memory; staging waits for pages beyond them.
    ready_bytes: usize,
    awaits_memory: bool,
}

impl Allocator {
    pub(crate) fn new(eviction: Eviction, seed: u64, items: &mut Items) -> Self {
        let mut policy = Policy::new(eviction, items.slab().classes.len(), seed);
        items.set_frequency_mask(policy.frequency_mask());
        Self {
            eviction,
            evicts_any_key: eviction.evicts_any_key(),
            reads_until_learned: policy.reads_until_learned(),
            policy,
            items_max: u64::MAX,
            page_cursor: 0,
            drain: None,
            compaction: Box::default(),
            lending: Lending::default(),
            tidying: Tidying::default(),
            outgrown: None,
            reconfiguration: None,
            ready_bytes: usize::MAX,
            awaits_memory: false,
        }
    }

    /// Allocates chunks for an item of `shape`, evicting where needed. Writes only the pieces'
    /// marks. Returns the item and its chain record.
    #[inline(always)]
    pub(super) fn allocate_item(
        &mut self,
        shape: &Shape,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Option<(ItemRef, u32)> {
        if shape.chained {
            return self.allocate_chained(shape, now, &mut keys.reborrow());
        }
        let class = keys.items.slab().class_for(shape.chunk_bytes());
        Some((self.allocate_chunk(class, now, keys)?, NO_CHAIN))
    }

    #[inline(never)]
    fn allocate_chained(
        &mut self,
        shape: &Shape,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Option<(ItemRef, u32)> {
        if shape.chunk_bytes() > keys.items.slab().chunk_bytes_max() {
            // The key alone exceeds the chunks of a small shard.
            return None;
        }
        let class = keys.items.slab().class_for(shape.chunk_bytes());
        let mut spans = Vec::new();
        let complete = self.fill_up(&mut spans, shape.value_bytes, now, keys);
        let head = if complete { self.allocate_chunk(class, now, keys) } else { None };
        spans.iter().for_each(|span| keys.items.slab_mut().unhold(piece_at(span)));
        let Some(head) = head else {
            for span in &spans {
                keys.items.slab_mut().free(piece_at(span));
            }
            return None;
        };
        for span in &spans {
            item::write_piece(keys.items.memory_mut(), piece_at(span), head);
        }
        let chain = keys.items.add_chain(Chain { spans, collection: None });
        keys.items.label_pieces(chain);
        Some((head, chain))
    }

    /// Allocates and holds pieces until `bytes` bytes fit. False without memory.
    fn fill_up(
        &mut self,
        spans: &mut Vec<Span>,
        bytes: usize,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> bool {
        let mut left = bytes;
        while left > 0 {
            keys.items.slab_mut().borrow_for_piece(bytes);
            let class = self.piece_class(left, keys.items);
            let Some(piece) = self.allocate_chunk(class, now, keys) else { return false };
            let span = keys.items.hold_piece(piece, ItemRef(0), left);
            spans.push(span);
            left -= span.bytes as usize;
        }
        true
    }

    /// Allocates a chunk of `class` or a larger one. Its header is garbage until written.
    #[inline]
    pub(crate) fn allocate_chunk(
        &mut self,
        class: u8,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Option<ItemRef> {
        if !self.may_grow_by(1, keys.items) {
            self.put_write_off();
            return None;
        }
        let chunk = match keys.items.slab_mut().allocate(class) {
            Some(chunk) => chunk,
            None => self.allocate_slow(class, now, &mut keys.reborrow())?,
        };
        // Until its item is written the chunk must look unevictable.
        item::write_staged(keys.items.memory_mut(), chunk);
        Some(chunk)
    }

    #[inline(never)]
    fn allocate_slow(
        &mut self,
        class: u8,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Option<ItemRef> {
        if !self.evicts_any_key {
            return self.allocate_compacting(class, now, keys);
        }
        loop {
            if keys.items.slab().has_free_pages() {
                keys.items.slab_mut().assign(class);
            } else if keys.items.has_removed()
                && keys.items.free_removed(&mut Budget::new(REMOVED_BLOCKS))
            {
                // Avoid evicting for memory that will soon be free.
            } else if self.evict_for(class, u32::MAX, now, keys) {
                // The victim's chunk may be in another class: the next round tries again.
            } else if keys.items.slab_mut().assign(class).is_some() {
                // The reserve exists for classes without a page.
            } else if let Some(chunk) = self.allocate_larger(class, now, keys) {
                return Some(chunk);
            } else if !self.take_page(now, keys) {
                keys.items.class_mut(class).outofmemory += 1;
                return None;
            }
            if let Some(chunk) = keys.items.slab_mut().allocate(class) {
                return Some(chunk);
            }
        }
    }

    /// Allocates a chunk of a larger class that has pages. Only shards with a reserve do that: for
    /// small ones emptying a page is as fast.
    fn allocate_larger(
        &mut self,
        class: u8,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Option<ItemRef> {
        if keys.items.slab().reserve_pages() == 0 {
            return None;
        }
        let last = (class + LARGER_CLASSES).min(keys.items.slab().classes.len() as u8 - 1);
        (class + 1..=last).find_map(|larger| {
            keys.items.slab_mut().allocate(larger).or_else(|| {
                let victim = self.victim(larger, now, keys.items)?;
                // A page of the coldest items costs less.
                (!pages::is_live_collection(&victim, now, keys.items)).then_some(())?;
                self.evict(&victim, now, keys);
                keys.items.slab_mut().allocate(larger)
            })
        })
    }

    /// Evicts one item of `class`. False if none is evictable.
    fn evict_from(&mut self, class: u8, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        self.victim(class, now, keys.items).map(|head| self.evict(&head, now, keys)).is_some()
    }

    /// The item of `class` that the policy would evict.
    #[inline(always)]
    fn victim(&mut self, class: u8, now: Instant, items: &mut Items) -> Option<Head> {
        debug_assert!(self.evicts_any_key);
        let victim = self.policy.victim(&items.view(now), class);
        self.write_frequencies(items);
        victim
    }

    /// Evicts an item, or removes one that is dead anyway.
    pub(super) fn evict(&mut self, head: &Head, now: Instant, keys: &mut Keyspace<'_>) {
        let now = now.max(keys.items.present);
        keys.items.add_work(1);
        if keys.items.is_flushed(head) {
            return keys.items.remove(head, RemovalReason::Flushed, keys.observers);
        } else if head.has(HAS_TTL) && keys.items.deadline_of(head).is_past(now) {
            return keys.remove_expired(head, now);
        }
        debug_assert!(self.may_evict(head, keys.items));
        keys.items.count_evicted(head, now, keys.counters);
        if head.has(LARGE) {
            self.record_outgrown(head, keys.items);
        }
        keys.observers.track_evicted(head, keys.items);
        let hash = keys.items.unindex(head);
        self.policy.evicted(hash, keys.items.index().len(), keys.items.slab().limit_bytes());
        keys.items.release(head, RemovalReason::Evicted, keys.observers);
    }

    #[inline(never)]
    fn record_outgrown(&mut self, head: &Head, items: &Items) {
        let bytes = head.value_bytes(items.memory());
        let slab = items.slab();
        if 2 * bytes > slab.pages_reachable() as usize * slab.page_bytes() {
            self.outgrown = Some(Box::new((head.full_key(items.memory()).into(), bytes)));
        }
    }

    pub(crate) fn take_outgrown(&mut self) -> Option<(KeyBuf, usize)> {
        self.outgrown.take().map(|it| *it)
    }

    /// Ensures that the index has capacity for an item under `hash`. Returns false if out of
    /// memory.
    #[inline]
    pub(super) fn make_index_space(
        &mut self,
        hash: KeyHash,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> bool {
        keys.items.index().has_capacity() && keys.items.index().len() < self.items_max
            || self.find_index_space(hash, now, &mut keys.reborrow())
    }

    /// Makes space in the index without evicting the key, whose value the request may need.
    #[inline(never)]
    fn find_index_space(&mut self, hash: KeyHash, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        let mut used = None;
        keys.items.keys_in_use.insert(hash, &mut used);
        let has_space = self.evict_for_index(hash, now, keys);
        keys.items.keys_in_use.release(&mut used, &mut { Budget::UNLIMITED });
        has_space
            && (!keys.items.index().is_chain_full(keys.items.memory(), hash)
                || self.evict_from_chain(hash, now, keys))
    }

    /// Makes space under the limit on items, and for an overflow bucket.
    fn evict_for_index(&mut self, hash: KeyHash, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        if keys.items.index().len() >= self.items_max && !self.make_item_space(hash, now, keys) {
            return false;
        }
        while !keys.items.index().has_overflow() {
            if keys.items.add_overflow() {
                continue;
            } else if keys.items.index().has_hole(keys.items.memory(), hash) {
                return true;
            } else if !self.evicts_any_key && self.make_page_space(now, keys) {
                // A granted page must be taken, even if evictions have freed a bucket.
                keys.items.add_overflow();
            } else if !(self.evicts_any_key && self.take_page(now, keys)) {
                return false;
            }
        }
        true
    }

    /// Removes an item from the full chain of `hash`: a dead one, or the least recently used one.
    /// An item with this very hash goes last, since the request may need it. Independent of the
    /// policy, since the choice is among one chain's items only. False if none is evictable.
    #[cold]
    fn evict_from_chain(&mut self, hash: KeyHash, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        let view = keys.items.view(now);
        let mut victim: Option<((bool, u32), Head)> = None;
        keys.items.index().visit_chain(view.slab.memory(), hash, |item| {
            let (rank, head) = match view.classify(Head::read(view.slab.memory(), item)) {
                ChunkState::Dead(head) => ((true, u32::MAX), head),
                ChunkState::Live(head) if self.may_evict(&head, keys.items) => {
                    let is_other_key = keys.items.hash_of(&head) != hash;
                    ((is_other_key, view.age(&head)), head)
                }
                ChunkState::Live(_) | ChunkState::Unevictable => return,
            };
            if victim.is_none_or(|(highest, _)| rank > highest) {
                victim = Some((rank, head));
            }
        });
        let Some((_, head)) = victim else { return false };
        keys.counters.chain_evictions += 1;
        self.evict(&head, now, keys);
        true
    }

    /// Grows the index ahead of its load until the chain of `hash` has a free entry. A snapshot
    /// stores keys in hash order, so under the same hash secret its first keys all fall into a few
    /// chains.
    #[cold]
    pub(super) fn widen_index(&mut self, hash: KeyHash, items: &mut Items) {
        for _ in items.index().bucket_count() as usize
            ..items.slab().limit_bytes() / BYTES_PER_WIDE_BUCKET
        {
            if !items.index().is_chain_full(items.memory(), hash)
                || !(items.add_bucket() || self.overdraw(items) && items.add_bucket())
            {
                return;
            }
        }
    }

    /// Borrows a page, or frees one at once by removing all its items. False if there is none.
    pub(crate) fn take_page(&mut self, now: Instant, keys: &mut Keyspace<'_>) -> bool {
        keys.items.free_removed(&mut { Budget::UNLIMITED });
        if self.borrow_instead(now, keys.items) {
            return true;
        }
        // A page being drained is closest to being free.
        if let Some(drain) = self.drain.take()
            && keys.items.slab().page(drain.page).draining
        {
            if keys.items.slab().page(drain.page).held == 0
                && !keys.items.has_chunks_at_work(drain.page)
                && !pages::has_busy_collection(drain.page, now, keys.items)
            {
                self.empty_page(drain.page, now, keys);
                return true;
            }
            keys.items.slab_mut().stop_drain(drain.page);
        }
        let Some(page) = self.cheapest_page(now, keys.items) else {
            return keys.items.slab_mut().borrow_for_write(Some(Credit::FROM_ANY));
        };
        keys.items.slab_mut().start_drain(page);
        self.empty_page(page, now, keys);
        true
    }

    /// Removes all items of a page that is being drained and holds nothing staged or pinned.
    fn empty_page(&mut self, page: u32, now: Instant, keys: &mut Keyspace<'_>) {
        if keys.items.slab().page_class(page) >= CLASS_INDEX {
            return;
        }
        let fresh = keys.items.slab().page(page).fresh;
        for chunk in 0..fresh {
            let chunk = keys.items.slab().chunk(page, chunk);
            if let ChunkState::Dead(head) | ChunkState::Live(head) =
                keys.items.view(now).chunk_state(chunk)
            {
                keys.observers.end_readings_of(&head, keys.items);
                // A snapshot must not pin a long value that has been flushed.
                keys.observers.forgo_pinning(&head, keys.items);
                self.evict(&head, now, keys);
                // The blocks of a large collection would be freed later.
                keys.items.free_removed(&mut { Budget::UNLIMITED });
            }
            if keys.items.slab().page_class(page) >= CLASS_INDEX {
                keys.counters.slabs_moved += 1;
                return;
            }
        }
        unreachable!("a page that holds nothing that must stay becomes empty");
    }

    /// Among some pages, the one with the coldest items. A sparse page counts as up to four times colder.
    /// The pages of a collection in use come last, because one of them costs all.
    fn cheapest_page(&mut self, now: Instant, items: &Items) -> Option<u32> {
        let count = items.slab().page_count();
        let mut best: Option<((bool, u128), u32)> = None;
        let mut looked_at = 0;
        for _ in 0..count {
            self.page_cursor = (self.page_cursor + 1) % count;
            let number = self.page_cursor;
            let page = items.slab().page(number);
            if items.slab().page_class(number) >= CLASS_INDEX || page.held > 0 || page.draining {
                continue;
            }
            let age = u128::from(self.youngest_on(number, now, items));
            let bytes =
                page.used * items.slab().chunk_bytes_of(items.slab().chunk(number, 0)) as u32;
            let cheapness =
                ((age + 1) << 20) / u128::from(bytes.max(items.slab().page_bytes() as u32 / 4));
            let is_idle = !pages::has_busy_collection(number, now, items);
            let cheapness = (is_idle, cheapness);
            if best.is_none_or(|(most, _)| cheapness > most) {
                if items.has_chunks_at_work(number) {
                    continue;
                }
                best = Some((cheapness, number));
            }
            looked_at += u32::from(is_idle);
            if looked_at == CANDIDATE_PAGES {
                break;
            }
        }
        best.map(|(_, number)| number)
    }

    /// Whether a command finds `bytes` in `chunks` chunks, although its collection of `own_bytes` stays.
    pub(super) fn has_space_beside(
        &self,
        own_bytes: usize,
        bytes: usize,
        chunks: usize,
        items: &mut Items,
    ) -> bool {
        let slab = items.slab();
        let held_bytes = (items.pins().value_bytes() + items.staged_bytes()) as usize;
        self.evicts_any_key
            && items.keys_in_use.is_empty()
            && 4 * (own_bytes + bytes + held_bytes) < slab.pages_max() as usize * slab.page_bytes()
            // A block that is split may be as long as the collection.
            || self.secure_space(bytes + own_bytes, chunks, items)
    }

    /// Takes the free pages for `bytes` in `chunks` chunks from the node's pool. False if they are too few.
    fn secure_space(&self, bytes: usize, chunks: usize, items: &mut Items) -> bool {
        let slab = items.slab();
        let pages = 2 * bytes / slab.page_bytes() + chunks.min(slab.classes.len());
        let pages = pages as u32 + slab.reserve_pages() + 1;
        self.may_grow_by(pages, items) && items.slab_mut().secure_pages(pages)
    }

    /// Like `secure_space`, for writes that may also add an item each.
    pub(super) fn secure_writes(&self, bytes: usize, chunks: usize, items: &mut Items) -> bool {
        items.index().len() + (chunks as u64) < self.items_max
            // The index may need a page.
            && self.secure_space(bytes, chunks + 1, items)
    }

    /// Links a removed but still pinned item to its key again. Returns false if the index is full.
    pub(crate) fn revive(
        &mut self,
        request: &Request<'_>,
        item: ItemRef,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> bool {
        keys.drop_record(request.key, request.hash);
        // The item was counted before, so the limit on items does not apply.
        let items_max = self.replace_items_max(u64::MAX);
        let overdraft = self.allow_overdraft(Overdraft::Restore);
        let has_capacity = self.make_index_space(request.hash, now, keys);
        self.allow_overdraft(overdraft);
        self.items_max = items_max;
        if has_capacity {
            keys.items.relink(request, item, keys.counters);
        }
        has_capacity
    }

    #[inline(always)]
    pub(crate) fn evicts_any_key(&self) -> bool {
        self.evicts_any_key
    }

    pub(crate) fn evicts_only_volatile(&self) -> bool {
        self.eviction.is_volatile()
    }

    /// Sets the item limit without evicting for it, and returns the former one.
    pub(crate) fn replace_items_max(&mut self, items_max: u64) -> u64 {
        std::mem::replace(&mut self.items_max, items_max)
    }
}
