//! The table of pinned items, whose memory must not be reused while their bytes are being sent.

use std::collections::HashMap;

use crate::item;
use ahash::RandomState;
use ringlane_types::Memory;
use ringlane_types::request::ItemRef;

#[derive(Clone, Copy, Debug)]
struct Pin {
    count: u32,
    /// How many of these pins only a [`PinToken`](crate::region::PinToken) can end.
    tokens: u32,
    /// Deleted meanwhile: freed at the last unpin.
    dead: bool,
    /// Length of its value when it was pinned.
    value_bytes: u32,
}

/// Items whose memory must not be reused.
pub struct Pins {
    pins: HashMap<ItemRef, Pin, RandomState>,
    /// Value bytes of all pinned items.
    value_bytes: u64,
}

impl Pins {
    /// No pins.
    pub fn new(hasher: RandomState) -> Self {
        Self { pins: HashMap::with_hasher(hasher), value_bytes: 0 }
    }

    /// Whether the memory of `item` must stay as it is.
    #[inline]
    pub fn is_pinned(&self, item: ItemRef) -> bool {
        self.pins.contains_key(&item)
    }

    /// Value bytes of all pinned items, except the exempt ones.
    #[inline]
    pub fn value_bytes(&self) -> u64 {
        self.value_bytes
    }

    /// Counts another pin of `item`. Returns false if the item is not pinned yet.
    pub fn repeat(&mut self, item: ItemRef) -> bool {
        self.pins.get_mut(&item).map(|pin| pin.count += 1).is_some()
    }

    /// Adds the first pin of an item, which is `dead` if it has already been removed.
    pub fn insert(&mut self, item: ItemRef, value_bytes: u32, dead: bool) {
        self.value_bytes += u64::from(value_bytes);
        self.pins.insert(item, Pin { count: 1, tokens: 0, dead, value_bytes });
    }

    /// How many pins of `item` only a token can end.
    pub fn tokens_mut(&mut self, item: ItemRef) -> &mut u32 {
        &mut self.pins.get_mut(&item).expect("a token has a pin").tokens
    }

    /// Ends one pin. After the last one, returns whether the item was removed meanwhile.
    pub fn release(&mut self, item: ItemRef) -> Option<bool> {
        let pin = self.pins.get_mut(&item).expect("unpin follows pin");
        assert!(pin.count > pin.tokens, "only its token ends the pin of a send");
        pin.count -= 1;
        if pin.count > 0 {
            return None;
        }
        self.value_bytes -= u64::from(pin.value_bytes);
        self.pins.remove(&item).map(|pin| pin.dead)
    }

    /// Records that a pinned item was removed; false if it is not pinned.
    pub fn mark_dead(&mut self, item: ItemRef) -> bool {
        match self.pins.get_mut(&item) {
            Some(pin) => {
                pin.dead = true;
                true
            }
            None => false,
        }
    }

    /// The number of pins on `item`.
    pub fn count(&self, item: ItemRef) -> u32 {
        self.pins.get(&item).map_or(0, |pin| pin.count)
    }

    /// Exempts a newly pinned item from the share of values that are being sent.
    pub fn exempt(&mut self, item: ItemRef) {
        if let Some(pin) = self.pins.get_mut(&item).filter(|pin| pin.count == 1) {
            self.value_bytes -= u64::from(std::mem::take(&mut pin.value_bytes));
        }
    }

    /// Frees the capacity that a long transaction has needed.
    pub fn shrink(&mut self) {
        self.pins.shrink_to(4096);
    }

    /// Reverts [`Pins::mark_dead`].
    pub fn revive(&mut self, item: ItemRef) {
        self.pins.get_mut(&item).expect("it is pinned").dead = false;
    }

    /// Marks all pinned items as removed. Returns those that were not yet.
    pub fn mark_all_dead(&mut self) -> impl Iterator<Item = ItemRef> {
        let alive = self.pins.iter_mut().filter(|(_, pin)| !pin.dead);
        alive.map(|(&item, pin)| {
            pin.dead = true;
            item
        })
    }

    /// Whether the item at `item` is staged or pinned, and so survives a clear.
    pub fn stays(&self, memory: &Memory, item: ItemRef) -> bool {
        item::kind(memory, item) == item::Kind::Staged || self.is_pinned(item)
    }

    /// Whether `item` was removed while pinned.
    pub fn is_dead(&self, item: ItemRef) -> bool {
        self.pins.get(&item).is_some_and(|pin| pin.dead)
    }
}
