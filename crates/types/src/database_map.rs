//! Implements SWAPDB by mapping the database numbers that clients use to the numbers stored in
//! items.
//!
//! Items keep their stored number, and each core holds the mapping. Two databases of any size are
//! therefore swapped instantly, and the mapping costs requests nothing until the first swap.

use crate::hash::KeyHash;
use crate::key::{Database, Databases};

/// Maps each database number that clients use to the number stored in its items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabaseMap {
    stored: [Database; Database::COUNT_MAX],
    is_identity: bool,
}

impl Default for DatabaseMap {
    /// Returns the identity mapping.
    #[inline]
    fn default() -> Self {
        Self::IDENTITY
    }
}

impl DatabaseMap {
    const IDENTITY: Self = {
        let mut stored = [Database::FIRST; Database::COUNT_MAX];
        let mut number = 0;
        while number < Database::COUNT_MAX {
            stored[number] = Database::from_bits(number as u8);
            number += 1;
        }
        Self { stored, is_identity: true }
    };

    /// Whether every database maps to itself.
    #[inline]
    pub fn is_identity(&self) -> bool {
        self.is_identity
    }

    /// Exchanges the items of two databases.
    pub fn swap(&mut self, [one, other]: [Database; 2]) {
        self.stored.swap(one.index(), other.index());
        self.record_identity();
    }

    /// Applies all the swaps that `order` represents.
    pub fn rearrange(&mut self, order: &Self) {
        self.stored = order.stored.map(|database| self.stored(database));
        self.record_identity();
    }

    /// The swaps that undo those of this mapping.
    pub fn inverse(&self) -> Self {
        Self { stored: Self::IDENTITY.stored.map(|stored| self.shown(stored)), ..*self }
    }

    fn record_identity(&mut self) {
        self.is_identity = *self == Self { is_identity: self.is_identity, ..Self::default() };
    }

    /// The number that the items of `database` have.
    pub fn stored(&self, database: Database) -> Database {
        self.stored[database.index()]
    }

    /// Returns the client's number for the database whose items have the number `stored`.
    pub fn shown(&self, stored: Database) -> Database {
        Database::all().find(|database| self.stored(*database) == stored).expect("all are in use")
    }

    /// The numbers that the items of `databases` have.
    pub fn stored_in(&self, databases: Databases) -> Databases {
        databases
            .iter()
            .map(|database| self.stored(database))
            .fold(Databases::NONE, Databases::with)
    }

    /// The hash under which a key is stored.
    #[inline]
    pub fn stored_hash(&self, hash: KeyHash) -> KeyHash {
        if self.is_identity {
            return hash;
        }
        let database = hash.database();
        // `in_database` is an XOR, so the first call restores the hash for database 0.
        hash.in_database(database).in_database(self.stored(database))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash::HashSecret;
    use crate::key::Key;

    #[test]
    fn two_databases_change_places_and_change_back() {
        let secret = HashSecret::of_seed(1);
        let [zero, one, two] = [0, 1, 2].map(|number| Database::new(number).expect("a low number"));
        let hash = |database| KeyHash::of_key(Key { database, bytes: b"key" }, &secret);
        let mut map = DatabaseMap::default();
        assert!(map.is_identity() && map.stored_hash(hash(one)) == hash(one));
        map.swap([zero, one]);
        map.swap([one, two]);
        assert_eq!([zero, one, two].map(|database| map.stored(database)), [one, two, zero]);
        assert_eq!([one, two, zero].map(|database| map.shown(database)), [zero, one, two]);
        assert_eq!(
            [zero, one, two].map(|it| map.stored_hash(hash(it))),
            [one, two, zero].map(hash)
        );
        assert_eq!(map.stored_in(Databases::only(two).with(zero)), Databases::only(zero).with(one));
        map.swap([one, two]);
        assert!(!map.is_identity());
        map.swap([one, zero]);
        assert!(map.is_identity());
    }
}
