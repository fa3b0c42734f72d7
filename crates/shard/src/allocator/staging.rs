//! Allocates slab memory for a long value in bounded steps (*slices*), so that other requests are
//! served in between.
//!
//! A value of many pages displaces hundreds of thousands of small items, and even a single page may
//! hold tens of thousands. Such a value is therefore allocated in slices: each slice evicts items
//! and empties pages up to its budget, and allocates the resulting chunks. The item's own chunk
//! comes first. Pieces are then added to its chain, each held from the start, until the value fits.
//!
//! Rejected alternative: freeing all the memory before allocating any of it, because other requests
//! would take the freed memory meanwhile.

use super::Allocator;
use crate::Chain;
use crate::items::Items;
use crate::keyspace::Keyspace;
use crate::observers::Observers;
use ringlane_memory::item::{self, NO_CHAIN, Shape};
use ringlane_memory::pool::Credit;
use ringlane_types::Budget;
use ringlane_types::key::Database;
use ringlane_types::request::{ItemRef, Staged};
use ringlane_types::time::{Deadline, Instant};

/// An item to be staged whose memory is being allocated.
#[derive(Debug)]
pub struct Staging {
    /// [`item::EXTENDED`] or 0.
    extended: u8,
    key_bytes: usize,
    flags: u32,
    deadline: Deadline,
    value_bytes: u32,
    /// Set once the item's chunk is allocated; pieces may be missing.
    begun: Option<Staged>,
}

impl Staging {
    /// An item of this size, not allocated yet: see `Shard::stage`.
    pub fn new(key_bytes: usize, flags: u32, deadline: Deadline, value_bytes: u32) -> Self {
        let extended = item::extended_mark(Database::FIRST, key_bytes);
        Self { extended, key_bytes, flags, deadline, value_bytes, begun: None }
    }

    /// Sets the database. An item that is then stored in another one is copied.
    pub fn in_database(self, database: Database) -> Self {
        Self { extended: item::extended_mark(database, self.key_bytes), ..self }
    }
}

/// Why an item was not staged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StageRefusal {
    /// The item would exceed the item size limit.
    TooLarge,
    /// No memory: nothing can be evicted, or too much is already staged.
    OutOfMemory,
}

impl Allocator {
    pub(crate) fn stage(
        &mut self,
        key_bytes: usize,
        flags: u32,
        deadline: Deadline,
        value_bytes: u32,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Result<Staged, StageRefusal> {
        let mut staging = Staging::new(key_bytes, flags, deadline, value_bytes);
        let ready_bytes = std::mem::replace(&mut self.ready_bytes, usize::MAX);
        let staged = loop {
            if let Some(staged) = self.make_space(&mut staging, u32::MAX, now, keys).transpose() {
                break staged;
            }
        };
        self.ready_bytes = ready_bytes;
        staged
    }

    pub(crate) fn make_space(
        &mut self,
        staging: &mut Staging,
        budget: u32,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Result<Option<Staged>, StageRefusal> {
        keys.changing(|keys| self.allocate_slice(staging, budget, now, keys))
    }

    fn allocate_slice(
        &mut self,
        staging: &mut Staging,
        budget: u32,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Result<Option<Staged>, StageRefusal> {
        keys.items.run_deferred_free(keys.observers);
        keys.observers.resolve_changes(keys.items, keys.versions);
        let mut slice = Slice { begun_at: keys.items.work(), budget: budget.max(1), steps: 0 };
        let staged = match staging.begun {
            Some(staged) => staged,
            None => match self.begin_staged(staging, &mut slice, now, keys)? {
                Some(staged) => staged,
                None => return Ok(None),
            },
        };
        staging.begun = Some(staged);
        let (_, chain) = keys.items.staged_shape(&staged);
        if chain != NO_CHAIN {
            match self.lengthen(&staged, chain, &mut slice, now, keys) {
                Ok(true) => {}
                Ok(false) => return Ok(None),
                Err(refusal) => {
                    abandon(staging, keys.items, keys.observers);
                    return Err(refusal);
                }
            }
        }
        staging.begun = None;
        Ok(Some(staged))
    }

    #[inline]
    pub(crate) fn set_ready_bytes(&mut self, bytes: usize) {
        self.ready_bytes = bytes;
    }

    #[inline]
    pub(crate) fn take_memory_request(&mut self) -> bool {
        std::mem::take(&mut self.awaits_memory)
    }

    /// Allocates the item's own chunk.
    fn begin_staged(
        &mut self,
        staging: &Staging,
        slice: &mut Slice,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Result<Option<Staged>, StageRefusal> {
        let &Staging { extended, key_bytes, flags, deadline, value_bytes, .. } = staging;
        if !keys.items.fits(key_bytes, value_bytes as u64) {
            return Err(StageRefusal::TooLarge);
        }
        if keys.items.staged_bytes() > 0
            && keys.items.staged_bytes() + value_bytes as u64 > keys.items.held_bytes_max()
        {
            return Err(StageRefusal::OutOfMemory);
        }
        let shape: Shape =
            self.shape(key_bytes, extended, value_bytes as usize, flags, deadline, keys.items);
        let class = keys.items.slab().class_for(shape.chunk_bytes());
        let Some(item) = self.allocate_in_slices(class, slice, now, keys)? else { return Ok(None) };
        let chain = if shape.chained { keys.items.add_chain(Chain::default()) } else { NO_CHAIN };
        let memory = keys.items.memory_mut();
        // The version field is unused so far and stores the key's length.
        shape.write(memory, item, key_bytes as u64, 0, item::KEY_STAGED, 0, 0, 0, 0, chain);
        keys.items.hold_staged(item, chain, value_bytes);
        Ok(Some(Staged { item, value_bytes }))
    }

    /// Adds pieces until the value fits; true once it does.
    fn lengthen(
        &mut self,
        staged: &Staged,
        chain: u32,
        slice: &mut Slice,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Result<bool, StageRefusal> {
        let spans = &keys.items.chain(chain).spans;
        let there: usize = spans.iter().map(|span| span.bytes as usize).sum();
        let mut left = staged.value_bytes as usize - there;
        while left > 0 {
            keys.items.slab_mut().borrow_for_piece(staged.value_bytes as usize);
            let class = self.piece_class(left, keys.items);
            let Some(piece) = self.allocate_in_slices(class, slice, now, keys)? else {
                return Ok(false);
            };
            let span = keys.items.hold_piece(piece, staged.item, left);
            keys.items.chain_mut(chain).spans.push(span);
            left -= span.bytes as usize;
        }
        keys.items.label_pieces(chain);
        Ok(true)
    }

    /// Like [`Allocator::allocate_chunk`], within the slice: `None` when that is used up.
    fn allocate_in_slices(
        &mut self,
        class: u8,
        slice: &mut Slice,
        now: Instant,
        keys: &mut Keyspace<'_>,
    ) -> Result<Option<ItemRef>, StageRefusal> {
        let chunk = loop {
            if let Some(chunk) = keys.items.slab_mut().allocate(class) {
                break chunk;
            }
            let left = slice.left(keys.items.work());
            if left == 0 {
                return Ok(None);
            }
            let takes_page = keys.items.slab().has_free_pages();
            if takes_page && !keys.items.slab().is_next_page_within(self.ready_bytes) {
                self.awaits_memory = true;
                return Ok(None);
            } else if takes_page {
                keys.items.slab_mut().assign(class);
            } else if !self.evicts_any_key {
                if !self.make_chunk_space(class, slice.steps - 1, left, now, keys) {
                    break self
                        .allocate_oversized(class, keys.items)
                        .ok_or(StageRefusal::OutOfMemory)?;
                }
            } else if self.evict_for(class, left, now, keys) {
                // The victim's chunk may be in another class.
            } else if keys.items.slab_mut().assign(class).is_some() {
                // As for other items, the reserve is for classes without a page.
            } else if let Some(chunk) = self.allocate_larger(class, now, keys) {
                break chunk;
            } else if self.start_emptying(class, now, keys.items) {
                self.drain_some(now, &mut Budget::new(left), keys);
            } else if !keys.items.slab_mut().borrow_for_write(Some(Credit::FROM_ANY)) {
                keys.items.class_mut(class).outofmemory += 1;
                return Err(StageRefusal::OutOfMemory);
            }
        };
        item::write_staged(keys.items.memory_mut(), chunk);
        Ok(Some(chunk))
    }
}

pub(crate) fn abandon(staging: &mut Staging, items: &mut Items, observers: &mut Observers) {
    if let Some(staged) = staging.begun.take() {
        items.discard(staged, observers);
    }
}

/// The remaining budget of a slice.
struct Slice {
    /// `Shard::work` at the slice's start.
    begun_at: u32,
    budget: u32,
    /// Attempts, which have a cost even if nothing is evicted.
    steps: u32,
}

impl Slice {
    /// Counts an attempt; returns the budget left.
    fn left(&mut self, work: u32) -> u32 {
        let done = work.wrapping_sub(self.begun_at).saturating_add(self.steps);
        self.steps += 1;
        self.budget.saturating_sub(done)
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::{Eviction, Shard, ShardConfig};
    use ringlane_types::hash::HashSecret;
    use ringlane_types::key::Databases;
    use ringlane_types::request::{Body, Get, Operation, Request, Response, Store};

    const NOW: Instant = Instant::from_millis(1_700_000_000_000);
    /// When the memory is full: what is stored from then on is younger.
    const LATER: Instant = Instant::from_millis(1_700_000_060_000);
    const BUDGET: u32 = 64;

    fn shard(eviction: Eviction) -> Shard {
        let config = ShardConfig { memory_bytes: 16 << 20, item_bytes_max: 8 << 20, eviction };
        Shard::new(&config, Rc::new(HashSecret::of_seed(7)), 0, 1)
    }

    fn execute<'s>(shard: &'s mut Shard, key: &str, operation: Operation<'_>) -> Response<'s> {
        let key = key.as_bytes();
        let hash = shard.hash_key(key);
        let now = if shard.counters().evictions > 0 { LATER } else { NOW };
        shard.execute(&Request { key, hash, operation }, now)
    }

    fn set(shard: &mut Shard, number: u32) {
        let store = Store::set(&[b'v'; 20]);
        execute(shard, &format!("key {number}"), Operation::Store(store));
    }

    fn fill(shard: &mut Shard) {
        (0..300_000).for_each(|number| set(shard, number));
        assert!(shard.counters().evictions > 0, "the memory is full");
    }

    /// Stages a value in slices, interleaved with other stores. Also returns the number of slices.
    fn stage(shard: &mut Shard, value_bytes: u32) -> (Staged, u32) {
        let mut staging = Staging::new(4, 0, Deadline::NEVER, value_bytes);
        for slices in 1.. {
            let before = shard.work();
            let staged = shard.make_space(&mut staging, BUDGET, LATER).expect("there is room");
            let work = shard.work() - before;
            // What one eviction can bring with it for the balance of classes comes on top.
            assert!(work <= 1200, "a slice of {BUDGET} was {work}");
            if let Some(staged) = staged {
                return (staged, slices);
            }
            (0..100).for_each(|number| set(shard, 2_000_000 + slices * 100 + number));
        }
        unreachable!("it ends within four billion slices");
    }

    #[test]
    fn room_for_a_long_value_among_small_items_is_made_in_slices_while_others_store() {
        for eviction in [Eviction::Lru, Eviction::Fifo] {
            let mut shard = shard(eviction);
            fill(&mut shard);
            let (staged, slices) = stage(&mut shard, 4 << 20);
            shard.check_invariants();
            assert!(slices > 10, "{slices} with {eviction:?}");
            for span in shard.staged_spans(&staged).collect::<Vec<_>>() {
                let (start, bytes) = (span.offset as usize, span.bytes as usize);
                shard.staged_mut(start..start + bytes).fill(b'l');
            }
            let store = Store { value: Body::Staged(staged), ..Store::set(b"") };
            let stored = execute(&mut shard, "long", Operation::Store(store));
            assert!(matches!(stored, Response::Stored { .. }), "{stored:?}");
            let Response::Hit(hit) = execute(&mut shard, "long", Operation::Get(Get::default()))
            else {
                panic!("it was stored, with {eviction:?}");
            };
            assert!(hit.value.len() == 4 << 20);
            assert!(hit.value.parts().all(|part| part.iter().all(|&byte| byte == b'l')));
            shard.check_invariants();
        }
    }

    #[test]
    fn a_value_that_needs_the_page_of_a_huge_values_key_gets_it() {
        let config = ShardConfig { item_bytes_max: 512 << 10, ..ShardConfig::tiny() };
        let mut shard = Shard::new(&config, Rc::new(HashSecret::of_seed(7)), 0, 1);
        let value = vec![b'v'; 7 * shard.items.piece_bytes_max() * 2];
        execute(&mut shard, "huge", Operation::Store(Store::set(&value)));
        // Only the page of the key is left to take.
        let pieces = shard.items.chain(0).spans.clone();
        pieces.iter().for_each(|span| shard.items.slab_mut().hold(crate::piece_at(span)));
        let class = shard.items.slab().class_for(5000);
        assert!(shard.allocator.start_emptying(class, LATER, &mut shard.items));
        pieces.iter().for_each(|span| shard.items.slab_mut().unhold(crate::piece_at(span)));
        shard.maintain(LATER, 1000);
        assert_eq!(shard.gauges().items, 0, "the drain is not abandoned");
    }

    #[test]
    fn what_is_given_up_or_refused_halfway_leaves_nothing() {
        let mut shard = shard(Eviction::Lru);
        fill(&mut shard);
        let (whole, _) = stage(&mut shard, 2 << 20);
        let mut staging = Staging::new(4, 0, Deadline::NEVER, 4 << 20);
        for _ in 0..20 {
            assert!(matches!(shard.make_space(&mut staging, BUDGET, LATER), Ok(None)));
        }
        shard.check_invariants();
        // A flush during staging frees neither the completely staged value nor the partly allocated
        // value.
        for _ in 0..20 {
            set(&mut shard, 1);
            shard.flush(Databases::ALL);
        }
        shard.check_invariants();
        shard.abandon(&mut staging);
        shard.abandon(&mut staging);
        shard.discard(whole);
        shard.check_invariants();
        while shard.maintain(LATER, 1000) {}
        assert_eq!(shard.gauges().chunk_bytes, 0);
        let mut staging = Staging::new(4, 0, Deadline::NEVER, 10 << 20);
        let refusal = shard.make_space(&mut staging, BUDGET, LATER).expect_err("above the limit");
        assert_eq!(refusal, StageRefusal::TooLarge);
    }

    #[test]
    fn without_eviction_a_value_that_finds_no_room_is_refused_and_its_pieces_are_free() {
        let mut shard = shard(Eviction::None);
        (0..80_000).for_each(|number| set(&mut shard, number));
        let chunk_bytes = shard.gauges().chunk_bytes;
        (0..8).for_each(|_| {
            let mut staging = Staging::new(4, 0, Deadline::NEVER, 7 << 20);
            while let Ok(None) = shard.make_space(&mut staging, BUDGET, LATER) {}
        });
        let mut staging = Staging::new(4, 0, Deadline::NEVER, 7 << 20);
        let refusal = loop {
            match shard.make_space(&mut staging, BUDGET, LATER) {
                Ok(None) => {}
                outcome => break outcome,
            }
        };
        assert!(matches!(refusal, Err(StageRefusal::OutOfMemory)), "{refusal:?}");
        shard.check_invariants();
        assert!(shard.gauges().chunk_bytes >= chunk_bytes);
    }
}
