//! A hash map indexed by database and key that supports lookups with a borrowed key.
//!
//! Each database in use has its own table. A single table would need an allocation to join database
//! and key before each lookup.

use std::collections::{BTreeMap, HashMap};
use std::hash::BuildHasher;

use ringlane_types::key::{Database, Key};

/// Values by key.
#[derive(Debug)]
pub(crate) struct KeyMap<V, S = ahash::RandomState> {
    hasher: S,
    /// One table per database; no table is empty.
    databases: BTreeMap<Database, HashMap<Box<[u8]>, V, S>>,
}

impl<V, S: BuildHasher + Clone> KeyMap<V, S> {
    /// An empty map.
    pub(crate) fn new(hasher: S) -> Self {
        Self { hasher, databases: BTreeMap::new() }
    }

    /// Whether the map is empty.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        debug_assert!(self.databases.values().all(|values| !values.is_empty()));
        self.databases.is_empty()
    }

    /// The number of keys.
    pub(crate) fn len(&self) -> usize {
        self.databases.values().map(HashMap::len).sum()
    }

    /// The value of `key`.
    pub(crate) fn get(&self, key: Key<'_>) -> Option<&V> {
        self.databases.get(&key.database)?.get(key.bytes)
    }

    /// The value of `key`, to be changed.
    #[inline]
    pub(crate) fn get_mut(&mut self, key: Key<'_>) -> Option<&mut V> {
        self.databases.get_mut(&key.database)?.get_mut(key.bytes)
    }

    /// Gives `key` a value; returns the former one.
    pub(crate) fn insert(&mut self, key: Key<'_>, value: V) -> Option<V> {
        let hasher = &self.hasher;
        let database = self.databases.entry(key.database);
        let database = database.or_insert_with(|| HashMap::with_hasher(hasher.clone()));
        database.insert(key.bytes.into(), value)
    }

    /// Removes `key`; returns its value.
    pub(crate) fn remove(&mut self, key: Key<'_>) -> Option<V> {
        let database = self.databases.get_mut(&key.database)?;
        let value = database.remove(key.bytes);
        if database.is_empty() {
            self.databases.remove(&key.database);
        }
        value
    }

    /// Removes everything that `stays` rejects.
    pub(crate) fn retain(&mut self, mut stays: impl FnMut(Key<'_>, &V) -> bool) {
        self.databases.retain(|&database, values| {
            values.retain(|bytes, value| stays(Key { database, bytes }, value));
            !values.is_empty()
        });
    }

    /// Removes everything.
    pub(crate) fn clear(&mut self) {
        self.databases.clear();
    }

    /// All values.
    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.databases.values_mut().flat_map(HashMap::values_mut)
    }

    /// All keys with their values.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (Key<'_>, &V)> {
        self.databases.iter().flat_map(|(&database, values)| {
            values.iter().map(move |(bytes, value)| (Key { database, bytes }, value))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_key_of_two_databases_is_two_keys() {
        let mut map = KeyMap::new(ahash::RandomState::with_seeds(1, 2, 3, 4));
        let first = Key::from(b"key");
        let other = Key { database: Database::new(7).expect("there are 16"), ..first };
        assert_eq!((map.insert(first, 1), map.insert(other, 2), map.len()), (None, None, 2));
        assert_eq!((map.get(first), map.get(other)), (Some(&1), Some(&2)));
        assert_eq!((map.remove(first), map.get(first), map.len()), (Some(1), None, 1));
        map.retain(|key, _| key != other);
        assert!(map.is_empty());
    }
}
