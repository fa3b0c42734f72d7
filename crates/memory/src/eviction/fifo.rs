//! FIFO eviction: a clock hand moves over a slab class's chunks and evicts the next item.
//!
//! An evicted chunk is the next chunk to be filled, so address order, starting at the hand, is
//! insertion order. Chunks freed by deletes and expiry are refilled out of order; their items are
//! evicted when the hand passes.

use super::EvictionView;
use super::sweep::{Hand, Random};
use crate::item::Head;

/// A FIFO hand per slab class.
pub struct Fifo {
    hands: Vec<Hand>,
    random: Random,
}

impl Fifo {
    pub(super) fn new(class_count: usize, seed: u64) -> Self {
        Self { hands: vec![Hand::default(); class_count], random: Random::new(seed) }
    }

    pub(super) fn victim(&mut self, view: &EvictionView<'_>, class: u8) -> Option<Head> {
        self.hands[class as usize].next_item(view, class)
    }

    pub(super) fn eviction_age(&mut self, view: &EvictionView<'_>, class: u8) -> u32 {
        self.random.old_age(view, class)
    }
}
