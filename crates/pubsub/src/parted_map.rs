//! A hash map that is split into parts and grows one part at a time, so that rehashing does not
//! stall the core.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::hash::Hash;
use std::mem;

use ahash::RandomState;

/// Number of parts, of which one grows at a time.
const PARTS: usize = 128;
/// An empty map that has had more entries than this gives its memory back.
const ENTRIES_KEPT: usize = 4096;

/// A hash map in parts. A single large map would stall its core for milliseconds when it grows,
/// because all entries move at once.
#[derive(Debug)]
pub(crate) struct PartedMap<K, V> {
    /// Empty before the first entry.
    parts: Vec<HashMap<K, V, RandomState>>,
    hasher: RandomState,
    len: usize,
    /// The peak number of entries since the map was last empty.
    peak: usize,
}

impl<K, V> Default for PartedMap<K, V> {
    fn default() -> Self {
        Self { parts: Vec::new(), hasher: RandomState::new(), len: 0, peak: 0 }
    }
}

impl<K: Eq + Hash, V> PartedMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The part that holds a key. The part's own table uses other bits of the hash.
    fn part<Q: Hash + ?Sized>(&self, key: &Q) -> usize {
        (self.hasher.hash_one(key) >> 40) as usize % PARTS
    }

    pub(crate) fn get<Q>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        if self.parts.is_empty() { None } else { self.parts[self.part(key)].get(key) }
    }

    pub(crate) fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let part = self.part(key);
        self.parts.get_mut(part)?.get_mut(key)
    }

    /// Stores a value for a key that has none.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        if self.parts.is_empty() {
            self.parts.resize_with(PARTS, || HashMap::with_hasher(self.hasher.clone()));
        }
        let part = self.part(&key);
        let former = self.parts[part].insert(key, value);
        assert!(former.is_none(), "stored once");
        self.len += 1;
        self.peak = self.peak.max(self.len);
    }

    pub(crate) fn remove<Q>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        let part = self.part(key);
        let value = self.parts.get_mut(part)?.remove(key)?;
        self.len -= 1;
        if self.len == 0 && mem::take(&mut self.peak) > ENTRIES_KEPT {
            self.parts = Vec::new();
        }
        Some(value)
    }

    /// The values in part `number`; `None` after the last part.
    pub(crate) fn part_at(&self, number: usize) -> Option<impl Iterator<Item = &V>> {
        self.parts.get(number).map(HashMap::values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_holds_a_small_share() {
        let mut map = PartedMap::default();
        (0..100_000u32).for_each(|key| map.insert(key, key));
        let largest = map.parts.iter().map(HashMap::len).max();
        assert!(largest < Some(1200), "{largest:?}");
        assert_eq!(
            (0..)
                .map_while(|part| map.part_at(part))
                .flatten()
                .map(|key| u64::from(*key))
                .sum::<u64>(),
            4_999_950_000
        );
        assert!((0..100_000).all(|key| map.get(&key) == Some(&key)));
        assert!((0..100_000).all(|key| map.remove(&key) == Some(key)));
        assert_eq!((map.len(), map.parts.capacity()), (0, 0));
        assert!(map.get(&7).is_none() && map.get_mut(&7).is_none() && map.remove(&7).is_none());
    }
}
