//! Hierarchical timing wheel: finds expired items without sampling or scanning.
//!
//! The wheel has five levels of 256 slots. A tick is 256 ms. A slot of level 0 spans one tick, and
//! a slot of each higher level spans 256 slots of the level below. An item is placed at the level
//! of the highest base-256 digit in which its tick differs from the wheel's tick, in the slot of
//! that digit. When the wheel reaches that slot, the slot's items move down (*cascade*). Slots are
//! lists linked through the items' TTL blocks.
//!
//! The wheel's tick advances only when the tick's work is done. Work can therefore stop after any
//! item, and no linked item's deadline ever precedes the wheel's time, which is the base of the
//! deadline codes. If a deadline is extended, the item stays in its slot and moves to the correct
//! slot when the old slot is due. That makes refreshing a TTL free.
//!
//! Links are item positions. Small numbers are never items, because the first page of every shard
//! belongs to the index, so link `slot + 1` names the head of a list.
//!
//! Rejected alternatives: a heap or a tree (logarithmic, with pointers to maintain), and singly
//! linked lists (deleting an item would have to leave a placeholder).

use std::iter::successors;

use crate::slab::Slab;
use crate::{deadline, item};
use ringlane_types::key::Database;
use ringlane_types::request::ItemRef;
use ringlane_types::time::{Deadline, Instant};
use ringlane_types::{Budget, Memory};

const LEVELS: usize = 5;
const SLOTS: usize = 256;
/// Milliseconds per tick.
pub(crate) const TICK_MILLIS: u64 = 256;
/// Links below this are list heads, never items.
const FIRST_ITEM: u32 = 8192;
const _: () = assert!(LEVELS * SLOTS < FIRST_ITEM as usize);
const _: () = assert!(FIRST_ITEM as usize * 8 <= 64 << 10, "page 0 covers all head links");

/// The deadlines of one shard's items.
pub struct TtlWheel {
    /// First item of each slot's list, 0 for none.
    heads: Box<[u32; LEVELS * SLOTS]>,
    occupied: [[u64; SLOTS / 64]; LEVELS],
    /// All ticks before this one are done.
    tick: u64,
    /// The wheel does not pass this time, in milliseconds, at which a running transaction executes.
    held_at: u64,
    linked: u64,
    by_database: [u64; Database::COUNT_MAX],
}

impl Default for TtlWheel {
    fn default() -> Self {
        Self {
            heads: Box::new([0; LEVELS * SLOTS]),
            occupied: [[0; SLOTS / 64]; LEVELS],
            tick: 0,
            held_at: u64::MAX,
            linked: 0,
            by_database: [0; Database::COUNT_MAX],
        }
    }
}

impl TtlWheel {
    /// Drops all items, whose links are then garbage. Its time stays.
    pub fn clear(&mut self) {
        self.heads.fill(0);
        self.occupied = [[0; SLOTS / 64]; LEVELS];
        self.linked = 0;
        self.by_database.fill(0);
    }

    /// Keeps the wheel from passing `time`, or with `None` lets it go on.
    pub fn hold(&mut self, time: Option<Instant>) {
        self.held_at = time.map_or(u64::MAX, Instant::as_millis);
    }

    /// Whether expiry is held at some time.
    pub fn is_held(&self) -> bool {
        self.held_at != u64::MAX
    }

    /// The time up to which expired items may be removed.
    #[inline]
    pub fn expiry_time(&self, now: Instant) -> Instant {
        Instant::from_millis(now.as_millis().min(self.held_at))
    }

    /// Number of linked items.
    pub fn len(&self) -> u64 {
        self.linked
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Linked items per database.
    pub fn by_database(&self) -> [u64; Database::COUNT_MAX] {
        self.by_database
    }

    /// The deadline of an item whose TTL block holds `code`.
    #[inline]
    pub fn deadline(&self, code: u32) -> Deadline {
        deadline::decode(code, self.base_millis())
    }

    /// The exact deadline of an item that has a TTL block.
    #[inline(always)]
    pub fn deadline_of(&self, head: &item::Head, slab: &Slab) -> Deadline {
        let code = head.deadline_code(slab.memory());
        let coded = self.deadline(code);
        if deadline::is_coarse(code) { slab.distant_deadline(head.item, coded) } else { coded }
    }

    /// The deadline of an item that has a TTL block, unless its code is coarse.
    #[inline(always)]
    pub fn near_deadline_of(&self, head: &item::Head, memory: &Memory) -> Option<Deadline> {
        let code = head.deadline_code(memory);
        (!deadline::is_coarse(code)).then(|| self.deadline(code))
    }

    /// Advances the wheel to `now` if it is empty, so that near deadlines get exact codes.
    #[inline]
    pub fn skip_idle_time(&mut self, now: Instant) {
        if self.linked == 0 {
            self.tick = self.tick.max(self.expiry_time(now).as_millis() / TICK_MILLIS);
        }
    }

    /// The code for `deadline` in the TTL block of `item`. The slab records what it omits.
    #[inline(always)]
    pub fn code(&self, slab: &mut Slab, item: ItemRef, deadline: Deadline) -> u32 {
        let code = deadline::encode(deadline, self.base_millis());
        if deadline::is_coarse(code) {
            slab.set_distant_deadline(item, self.deadline(code), deadline);
        }
        code
    }

    /// The tick from which the codes of deadlines count.
    pub fn tick(&self) -> u64 {
        self.tick
    }

    /// Starts a new wheel at a saved tick.
    pub fn begin_at(&mut self, tick: u64) {
        self.tick = tick;
    }

    /// Sets the wheel's time back from `former` to `now`, and links every item again. Items that
    /// had expired stay expired.
    pub fn rewind(&mut self, slab: &mut Slab, former: Instant, now: Instant) {
        let old = std::mem::take(self);
        self.held_at = old.held_at;
        self.tick = old.tick.min(now.as_millis() / TICK_MILLIS);
        for mut next in old.heads.iter().copied() {
            while next != 0 {
                let item = ItemRef(next);
                next = item::next(slab.memory(), item);
                let due = old.deadline_of(&item::Head::read(slab.memory(), item), slab);
                let due = if due.is_past(former) { Deadline::PAST } else { due };
                let code = self.code(slab, item, due);
                item::set_deadline_code(slab.memory_mut(), item, code);
                self.link(slab.memory_mut(), item);
            }
        }
        assert!(self.by_database == old.by_database, "every item is linked again");
    }

    /// Appends the heads of its lists and its counts.
    pub fn summarize(&self, summary: &mut Vec<u64>) {
        summary.extend(self.heads.iter().map(|head| u64::from(*head)).chain(self.by_database));
    }

    /// Restores from [`TtlWheel::summarize`].
    pub fn resume(&mut self, summary: &mut impl Iterator<Item = u64>) -> Option<()> {
        for (slot, head) in self.heads.iter_mut().enumerate() {
            *head = summary.next()?.try_into().ok()?;
            self.occupied[slot / SLOTS][slot % SLOTS / 64] |= u64::from(*head != 0) << (slot % 64);
        }
        for count in &mut self.by_database {
            *count = summary.next()?;
            self.linked = self.linked.checked_add(*count)?;
        }
        Some(())
    }

    /// Whether an item's neighbours link back to it. Reads only those that pass `is_item`.
    pub fn is_linked(
        &self,
        memory: &Memory,
        item: ItemRef,
        is_item: impl Fn(ItemRef) -> bool,
    ) -> bool {
        let previous = item::previous(memory, item);
        let next = item::next(memory, item);
        let is_reached = match previous {
            0..FIRST_ITEM => self.heads.get((previous as usize).wrapping_sub(1)) == Some(&item.0),
            _ => is_item(ItemRef(previous)) && item::next(memory, ItemRef(previous)) == item.0,
        };
        is_reached
            && (next == 0
                || is_item(ItemRef(next)) && item::previous(memory, ItemRef(next)) == item.0)
    }

    fn base_millis(&self) -> u64 {
        self.tick * TICK_MILLIS
    }

    /// Links `item`, whose TTL block holds its code, into its slot.
    pub fn link(&mut self, memory: &mut Memory, item: ItemRef) {
        debug_assert!(item.0 >= FIRST_ITEM);
        let code = item::deadline_code(memory, item);
        let due = (self.deadline(code).as_millis() / TICK_MILLIS).max(self.tick);
        let slot = self.slot_for(due);
        let first = std::mem::replace(&mut self.heads[slot], item.0);
        item::set_previous(memory, item, slot as u32 + 1);
        item::set_next(memory, item, first);
        if first != 0 {
            item::set_previous(memory, ItemRef(first), item.0);
        } else {
            self.occupied[slot / SLOTS][slot % SLOTS / 64] |= 1 << (slot % 64);
        }
        self.linked += 1;
        self.by_database[database_of(memory, item)] += 1;
    }

    /// Unlinks `item` from its slot.
    pub fn unlink(&mut self, memory: &mut Memory, item: ItemRef) {
        let previous = item::previous(memory, item);
        let next = item::next(memory, item);
        debug_assert!(previous != 0, "the item is linked");
        if previous < FIRST_ITEM {
            let slot = previous as usize - 1;
            self.heads[slot] = next;
            if next == 0 {
                self.occupied[slot / SLOTS][slot % SLOTS / 64] &= !(1 << (slot % 64));
            }
        } else {
            item::set_next(memory, ItemRef(previous), next);
        }
        if next != 0 {
            item::set_previous(memory, ItemRef(next), previous);
        }
        item::set_previous(memory, item, 0);
        item::set_next(memory, item, 0);
        self.linked -= 1;
        self.by_database[database_of(memory, item)] -= 1;
    }

    /// Links the copy at `to` in place of the original item.
    pub fn relocate(&mut self, memory: &mut Memory, to: ItemRef) {
        let previous = item::previous(memory, to);
        let next = item::next(memory, to);
        if previous == 0 {
            return;
        }
        if previous < FIRST_ITEM {
            self.heads[previous as usize - 1] = to.0;
        } else {
            item::set_next(memory, ItemRef(previous), to.0);
        }
        if next != 0 {
            item::set_previous(memory, ItemRef(next), to.0);
        }
    }

    /// Unlinks and returns the next item whose deadline has passed. Each item examined costs one of
    /// `budget`. `None` if nothing is due or the budget is spent.
    pub fn next_expired(
        &mut self,
        memory: &mut Memory,
        now: Instant,
        budget: &mut Budget,
    ) -> Option<ItemRef> {
        let target = self.expiry_time(now).as_millis() / TICK_MILLIS;
        loop {
            if self.linked == 0 {
                self.tick = self.tick.max(target);
                return None;
            }
            if self.tick >= target {
                return None;
            }
            if budget.is_spent() {
                return None;
            }
            if let Some(slot) = self.pending_cascade() {
                budget.spend(1);
                let item = ItemRef(self.heads[slot]);
                self.unlink(memory, item);
                self.link(memory, item);
                continue;
            }
            let first = self.heads[self.tick as usize % SLOTS];
            if first != 0 {
                budget.spend(1);
                let item = ItemRef(first);
                let due = self.deadline(item::deadline_code(memory, item));
                self.unlink(memory, item);
                if due.as_millis() / TICK_MILLIS <= self.tick {
                    return Some(item);
                }
                // Its deadline was moved later since it was linked here.
                self.link(memory, item);
                continue;
            }
            self.tick = self.next_event().map_or(target, |event| event.min(target));
        }
    }

    /// Whether items may have expired more than a tick ago and still be linked.
    pub fn is_behind(&self, now: Instant) -> bool {
        self.linked > 0 && self.tick + 1 < self.expiry_time(now).as_millis() / TICK_MILLIS
    }

    /// All linked items, roughly in the order of their deadlines: slots are not sorted within.
    pub fn soonest_first(&self, memory: &Memory) -> impl Iterator<Item = ItemRef> {
        let slots = self.occupied.iter().enumerate().flat_map(|(level, bits)| {
            successors(next_set_bit(bits, 0), |slot| next_set_bit(bits, slot + 1))
                .map(move |slot| level * SLOTS + slot)
        });
        let link = |link| (link != 0).then_some(ItemRef(link));
        slots.flat_map(move |slot| {
            successors(link(self.heads[slot]), move |&item| link(item::next(memory, item)))
        })
    }

    fn slot_for(&self, due: u64) -> usize {
        let differing = due ^ self.tick;
        let level = if differing == 0 { 0 } else { differing.ilog2() as usize / 8 };
        // Deadlines reach 68 years: 2^33 ticks. The top level covers 2^40.
        let level = level.min(LEVELS - 1);
        level * SLOTS + digit(due, level)
    }

    /// A due slot above level 0 that still holds items.
    fn pending_cascade(&self) -> Option<usize> {
        (1..LEVELS)
            .map(|level| level * SLOTS + digit(self.tick, level))
            .find(|&slot| self.heads[slot] != 0)
    }

    /// The next tick after the current one at which a slot is occupied.
    fn next_event(&self) -> Option<u64> {
        (0..LEVELS).find_map(|level| {
            let slot = next_set_bit(&self.occupied[level], digit(self.tick, level) + 1)?;
            let shift = 8 * level;
            Some((self.tick >> (shift + 8) << 8 | slot as u64) << shift)
        })
    }

    /// Panics unless every list is well linked and no item waits beyond its deadline. Calls
    /// `visit` for every linked item.
    pub fn check_invariants(&self, memory: &Memory, mut visit: impl FnMut(ItemRef)) {
        let mut counts = [0; Database::COUNT_MAX];
        for slot in 0..LEVELS * SLOTS {
            let bit = self.occupied[slot / SLOTS][slot % SLOTS / 64] >> (slot % 64) & 1;
            assert_eq!(bit == 1, self.heads[slot] != 0, "occupied bit of slot {slot}");
            let mut previous = slot as u32 + 1;
            let mut next = self.heads[slot];
            while next != 0 {
                let item = ItemRef(next);
                assert_eq!(item::previous(memory, item), previous);
                let due =
                    self.deadline(item::deadline_code(memory, item)).as_millis() / TICK_MILLIS;
                let level = slot / SLOTS;
                let slot_start =
                    (self.tick >> (8 * level + 8) << 8 | (slot % SLOTS) as u64) << (8 * level);
                assert!(slot_start <= due.max(self.tick), "slot {slot} is after the deadline");
                visit(item);
                counts[database_of(memory, item)] += 1;
                previous = next;
                next = item::next(memory, item);
            }
        }
        assert_eq!((counts.iter().sum::<u64>(), counts), (self.linked, self.by_database));
    }
}

#[inline]
fn database_of(memory: &Memory, item: ItemRef) -> usize {
    item::Head::read(memory, item).database(memory).index()
}

const fn digit(tick: u64, level: usize) -> usize {
    (tick >> (8 * level)) as usize % SLOTS
}

fn next_set_bit(words: &[u64; SLOTS / 64], from: usize) -> Option<usize> {
    let mut word = from / 64;
    let mut bits = words.get(word)? & (u64::MAX << (from % 64));
    loop {
        if bits != 0 {
            return Some(word * 64 + bits.trailing_zeros() as usize);
        }
        word += 1;
        bits = *words.get(word)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_seeded::prelude::*;

    const START: u64 = 1_700_000_000_123;

    /// Items of 32 bytes behind the first page.
    fn at(index: usize) -> ItemRef {
        ItemRef(FIRST_ITEM + 4 * index as u32)
    }

    fn add(wheel: &mut TtlWheel, memory: &mut Memory, index: usize, due: u64, now: u64) {
        wheel.skip_idle_time(Instant::from_millis(now));
        let code = deadline::encode(Deadline::from_millis(due), wheel.base_millis());
        item::set_deadline_code(memory, at(index), code);
        wheel.link(memory, at(index));
    }

    /// When the wheel next has work, in Unix milliseconds.
    fn next_work(wheel: &TtlWheel) -> u64 {
        let is_here = wheel.heads[wheel.tick as usize % SLOTS] != 0;
        let has_work = is_here || wheel.pending_cascade().is_some();
        let tick = if has_work { wheel.tick } else { wheel.next_event().expect("it has items") };
        (tick + 1) * TICK_MILLIS
    }

    proptest! {
        #[test]
        fn every_item_expires_within_two_ticks_of_its_deadline_and_never_before(
            dues in prop::collection::vec(prop_oneof![0u64..2_000, 0u64..100_000, 0u64..40_000_000, 0u64..9_000_000_000], 1..60),
            step in 1u64..400_000, budget in 1u32..20,
        ) {
            let mut bytes = vec![0; 70_000 + 40 * dues.len()];
            let memory = Memory::from_mut(&mut bytes);
            let mut wheel = TtlWheel::default();
            // Far deadlines are kept in whole seconds: take them so.
            let exact = |due: u64| if due - START < 1 << 31 { due } else { due / 1000 * 1000 };
            let dues: Vec<u64> = dues.into_iter().map(|ahead| exact(START + ahead)).collect();
            for (index, &due) in dues.iter().enumerate() {
                add(&mut wheel, memory, index, due, START);
            }
            wheel.check_invariants(memory, |_| ());
            let mut pending = dues.clone();
            while !wheel.is_empty() {
                let now = Instant::from_millis(next_work(&wheel) + step % 1000);
                loop {
                    let mut left = Budget::new(budget);
                    while let Some(item) = wheel.next_expired(memory, now, &mut left) {
                        let index = (item.0 - FIRST_ITEM) as usize / 4;
                        prop_assert!(pending[index] <= now.as_millis());
                        pending[index] = u64::MAX;
                    }
                    wheel.check_invariants(memory, |_| ());
                    if !left.is_spent() { break; }
                }
                for &due in &pending {
                    prop_assert!(due > now.as_millis().saturating_sub(2 * TICK_MILLIS));
                }
            }
            prop_assert!(pending.iter().all(|&due| due == u64::MAX));
        }
    }

    #[test]
    fn an_unlinked_item_never_expires() {
        let mut bytes = vec![0; 70_000];
        let memory = Memory::from_mut(&mut bytes);
        let mut wheel = TtlWheel::default();
        (0..3).for_each(|index| add(&mut wheel, memory, index, START + 500, START));
        wheel.unlink(memory, at(1));
        wheel.check_invariants(memory, |_| ());
        let now = Instant::from_millis(START + 5_000);
        let mut expired = Vec::new();
        while let Some(item) = wheel.next_expired(memory, now, &mut Budget::new(10)) {
            expired.push(item);
        }
        expired.sort();
        assert_eq!(expired, [at(0), at(2)]);
        assert_eq!(wheel.len(), 0);
    }

    #[test]
    fn a_deadline_that_moved_later_expires_at_the_later_time() {
        let mut bytes = vec![0; 70_000];
        let memory = Memory::from_mut(&mut bytes);
        let mut wheel = TtlWheel::default();
        add(&mut wheel, memory, 0, START + 1_000, START);
        wheel.skip_idle_time(Instant::from_millis(START));
        let code = deadline::encode(Deadline::from_millis(START + 90_000), wheel.base_millis());
        item::set_deadline_code(memory, at(0), code);
        let before = Instant::from_millis(START + 89_000);
        assert_eq!(wheel.next_expired(memory, before, &mut Budget::new(10)), None);
        assert_eq!(wheel.len(), 1);
        let after = Instant::from_millis(START + 91_000);
        assert_eq!(wheel.next_expired(memory, after, &mut Budget::new(10)), Some(at(0)));
    }
}
