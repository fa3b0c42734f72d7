//! Counts removals of keys that were missing at WATCH, to detect a key that is created and then
//! removed again.
//!
//! A changed item has a new CAS token, but a key that was created and removed leaves no trace.
//! Missing watched keys are therefore listed by their secret hashes, and removals check the list
//! while it exists. The shard is not notified when a watch ends, so entries are dropped by age and
//! by count. A watch whose entry was dropped compares only the key's current state.
//!
//! Rejected alternative: counters shared between keys. Under eviction they would abort transactions
//! whose keys no client has touched.

use ringlane_types::key::Database;
use std::collections::HashMap;
use std::mem;
use std::time::Duration;

use super::Observers;
use crate::items::Items;
use ahash::RandomState;
use ringlane_memory::item::Head;
use ringlane_types::hash::KeyHash;
use ringlane_types::time::Instant;

/// Maximum keys per generation. Two take about 1 MiB.
const GENERATION_KEYS_MAX: usize = 16 << 10;
/// How long a generation takes new keys, and is then kept.
const GENERATION_SPAN: Duration = Duration::from_secs(600);

/// The removals of watched keys, in two generations.
pub(crate) struct WatchedMissingKeys {
    young: HashMap<KeyHash, u64, RandomState>,
    old: HashMap<KeyHash, u64, RandomState>,
    young_until: Instant,
    /// For each database, a number that every SWAPDB of it raises above those of all databases.
    swaps: [u32; Database::COUNT_MAX],
}

impl WatchedMissingKeys {
    /// The mark of a key with this many `removals`. A swap of its database raises it, too.
    fn mark(&self, hash: KeyHash, removals: u64) -> u64 {
        (u64::from(self.swaps[hash.database().index()]) << 32) + removals
    }

    fn begin_generation(&mut self, now: Instant) {
        mem::swap(&mut self.young, &mut self.old);
        self.young.clear();
        self.young_until = now.after(GENERATION_SPAN);
    }
}

impl Observers {
    pub(crate) fn watch_absence(&mut self, hash: KeyHash, now: Instant, items: &Items) -> u64 {
        let table = || HashMap::with_hasher(items.hash_secret().table_hasher());
        let young_until = now.after(GENERATION_SPAN);
        let swaps = Default::default();
        let new =
            || Box::new(WatchedMissingKeys { young: table(), old: table(), young_until, swaps });
        let missing_keys = self.missing_keys.get_or_insert_with(new);
        self.is_watched = true;
        let known = missing_keys.young.remove(&hash).or_else(|| missing_keys.old.remove(&hash));
        if missing_keys.young.len() >= GENERATION_KEYS_MAX {
            missing_keys.begin_generation(now);
        }
        let removals = *missing_keys.young.entry(hash).or_insert(known.unwrap_or(0));
        missing_keys.mark(hash, removals)
    }

    pub(crate) fn removals_of(&self, hash: KeyHash) -> u64 {
        let Some(missing_keys) = &self.missing_keys else { return 0 };
        let removals = missing_keys.young.get(&hash).or_else(|| missing_keys.old.get(&hash));
        missing_keys.mark(hash, removals.copied().unwrap_or(0))
    }

    /// Counts a swap of these databases as a change of all their missing keys.
    pub(crate) fn count_swap(&mut self, databases: impl Iterator<Item = Database>) {
        if let Some(WatchedMissingKeys { swaps, .. }) = self.missing_keys.as_deref_mut() {
            let next = swaps.iter().max().map_or(0, |last| last.saturating_add(1));
            databases.for_each(|database| swaps[database.index()] = next);
        }
    }

    /// Counts an item's removal, if its key is watched.
    pub(super) fn count_removal(&mut self, head: &Head, items: &Items) {
        let Some(WatchedMissingKeys { young, old, .. }) = self.missing_keys.as_deref_mut() else {
            return;
        };
        let hash = head.hash(items.memory(), items.hash_secret());
        if let Some(count) = young.get_mut(&hash).or_else(|| old.get_mut(&hash)) {
            *count += 1;
        }
    }

    /// Drops the keys that have not been watched for a long time.
    #[inline]
    pub(crate) fn age_absences(&mut self, now: Instant) {
        if let Some(missing_keys) = self.missing_keys.as_mut().filter(|it| it.young_until <= now) {
            missing_keys.begin_generation(now);
            self.missing_keys.take_if(|missing_keys| missing_keys.old.is_empty());
            self.record_watchers();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::{Shard, ShardConfig};
    use ringlane_types::hash::HashSecret;
    use ringlane_types::request::{Delete, Operation, Request, Store};

    #[test]
    fn removals_of_watched_keys_are_counted_until_they_are_too_many_or_too_old() {
        let secret = Rc::new(HashSecret::of_seed(1));
        let mut shard = Shard::new(&ShardConfig::tiny(), secret.clone(), 0, 1);
        let mut now = Instant::from_millis(1_700_000_000_000);
        let hash_of = |key: &[u8]| KeyHash::of(key, &secret);
        let come_and_go = |shard: &mut Shard, key: &[u8], now| {
            let store = Operation::Store(Store::set(b"value"));
            for operation in [store, Operation::Delete(Delete::default())] {
                shard.execute(&Request { key, hash: hash_of(key), operation }, now);
            }
            shard.removals_of(hash_of(key))
        };
        assert_eq!(shard.watch_absence(hash_of(b"key"), now), 0);
        assert_eq!(come_and_go(&mut shard, b"other", now), 0);
        for count in 1..=2 {
            assert_eq!(come_and_go(&mut shard, b"key", now), count);
            for number in 0..GENERATION_KEYS_MAX {
                shard.watch_absence(hash_of(format!("{count}:{number}").as_bytes()), now);
            }
        }
        assert_eq!(shard.removals_of(hash_of(b"key")), 0);
        for is_watched in [true, false] {
            now = now.after(GENERATION_SPAN);
            shard.maintain(now, 1);
            assert_eq!(shard.observers.is_watched, is_watched);
        }
    }
}
