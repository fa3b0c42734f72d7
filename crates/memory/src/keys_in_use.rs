//! The keys that running transactions read or write. They are not evicted until the transaction ends.
//!
//! A key is named by its hash, because a write may replace its item. Each key belongs to one
//! transaction, whose keys form a chain through the table, so a transaction allocates nothing.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};

use ahash::RandomState;
use ringlane_types::Budget;
use ringlane_types::hash::KeyHash;

/// Maximum keys in the table. With more, every key of the shard counts as in use.
const KEYS_MAX: usize = 1 << 20;
/// Capacity that the table retains when it is empty.
const KEYS_KEPT: usize = 4096;

/// The keys in use on one shard.
pub struct KeysInUse {
    /// Each key, with the key that its transaction has added before.
    previous: HashMap<KeyHash, Option<KeyHash>, RandomState>,
    /// The backed keys among them that their transactions have read.
    read: HashSet<KeyHash, RandomState>,
    has_overflowed: bool,
}

impl KeysInUse {
    /// No keys.
    pub fn new(hasher: RandomState) -> Self {
        let read = HashSet::with_hasher(hasher.clone());
        Self { previous: HashMap::with_hasher(hasher), read, has_overflowed: false }
    }

    /// Whether no key is in use.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.previous.is_empty()
    }

    /// Whether the key with this `hash` is in use.
    pub fn contains(&self, hash: KeyHash) -> bool {
        self.has_overflowed || self.previous.contains_key(&hash)
    }

    /// Records the read of a key, if a transaction uses it.
    pub fn record_read(&mut self, hash: KeyHash) {
        if self.previous.contains_key(&hash) {
            self.read.insert(hash);
        }
    }

    /// Whether the transaction that uses a key may have read it.
    pub fn was_read(&self, hash: KeyHash) -> bool {
        self.has_overflowed && !self.previous.contains_key(&hash) || self.read.contains(&hash)
    }

    #[cold]
    #[inline(never)]
    fn forget_read(&mut self, hash: KeyHash) {
        self.read.remove(&hash);
        if self.read.is_empty() {
            self.read.shrink_to(KEYS_KEPT);
        }
    }

    /// Adds a key to the chain that ends with `last`, unless it is in use already.
    #[inline]
    pub fn insert(&mut self, hash: KeyHash, last: &mut Option<KeyHash>) {
        if self.previous.len() == KEYS_MAX {
            self.has_overflowed = true;
        } else if let Entry::Vacant(entry) = self.previous.entry(hash) {
            entry.insert(last.replace(hash));
        }
    }

    /// Removes the chain that ends with `last`. Each key costs one of `budget`; false if some are left.
    #[inline]
    pub fn release(&mut self, last: &mut Option<KeyHash>, budget: &mut Budget) -> bool {
        while let Some(hash) = last.filter(|_| budget.take_one()) {
            *last = self.previous.remove(&hash).expect("only its chain removes a key");
            if !self.read.is_empty() {
                self.forget_read(hash);
            }
        }
        if self.is_empty() && self.previous.capacity() > 2 * KEYS_KEPT {
            self.has_overflowed = false;
            self.previous.shrink_to(KEYS_KEPT);
        }
        last.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beyond_the_limit_all_keys_are_in_use_until_the_transaction_ends() {
        let (mut keys, mut last) = (KeysInUse::new(RandomState::with_seed(1)), None);
        let other = KeyHash::from_bits(u64::MAX);
        (0..KEYS_MAX as u64).for_each(|bits| keys.insert(KeyHash::from_bits(bits), &mut last));
        assert!(!keys.contains(other));
        keys.insert(KeyHash::from_bits(KEYS_MAX as u64), &mut last);
        assert!(keys.contains(other) && keys.was_read(other));
        assert!(!keys.release(&mut last, &mut Budget::new(10)));
        assert!(keys.release(&mut last, &mut { Budget::UNLIMITED }));
        assert!(keys.is_empty() && !keys.contains(other));
    }
}
