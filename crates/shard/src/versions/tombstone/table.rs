//! The tombstone table: a fixed-size ring buffer, oldest entry first, indexed by hash chains.
//!
//! A tombstone is a hash and a version, which is all that a lookup needs. Only scans need keys. The
//! keys are in a second ring, where newer keys overwrite the oldest keys when space runs out.

use std::ops::Range;

use ringlane_memory::index::bucket_among;
use ringlane_types::Budget;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::KEY_BYTES_MAX;
use ringlane_types::time::Instant;

/// The least and the most memory of one table.
pub(crate) const BYTES_RANGE: (u64, u64) = (256 << 10, 256 << 20);
/// The end of a chain.
const NONE: u32 = u32::MAX;
/// The version of a slot whose key has been stored again.
const SUPERSEDED: u64 = 0;

const _: () = assert!(BYTES_RANGE.0 / 3 > KEY_BYTES_MAX as u64, "any key fits");
const _: () = assert!(size_of::<Slot>() == 32 && KEY_BYTES_MAX < 1 << 16);

/// A deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Tombstone {
    pub version: u64,
    /// When the tombstone may be dropped.
    pub until: Instant,
}

#[derive(Clone, Copy)]
struct Slot {
    hash: KeyHash,
    version: u64,
    /// Milliseconds, above 16 bits for the length of the key.
    until_and_length: u64,
    /// The lower bits of `Table::key_end` at which its key begins.
    key_at: u32,
    next: u32,
}

impl Slot {
    fn tombstone(&self) -> Option<Tombstone> {
        let until = Instant::from_millis(self.until_and_length >> 16);
        (self.version != SUPERSEDED).then_some(Tombstone { version: self.version, until })
    }
}

/// The tombstones of one shard. Memory is reserved at once and touched as it is needed.
pub(crate) struct Table {
    slots: Vec<Slot>,
    slots_max: u64,
    /// Slots are numbered as they are taken: the oldest, the oldest that still has its key, and the next.
    first: u64,
    first_keyed: u64,
    end: u64,
    /// The first slot of each chain. They grow by linear hashing, as the buckets of the index do.
    chains: Vec<u32>,
    keys: Vec<u8>,
    /// Bytes of `keys` that have ever been used or skipped.
    key_end: u64,
    len: u64,
    /// The latest expiry time of a tombstone that has lost its key.
    keyless_until: Instant,
    /// The newest version among those.
    keyless_version: u64,
    /// Key bytes used for items that had already expired when loaded.
    expired_bytes: usize,
}

impl Table {
    /// An empty table of about `bytes`, a third of them for keys.
    pub(super) fn new(bytes: u64) -> Self {
        let bytes = bytes.clamp(BYTES_RANGE.0, BYTES_RANGE.1);
        let slots_max = bytes * 2 / 3 / (size_of::<Slot>() + size_of::<u32>()) as u64;
        let mut chains = Vec::with_capacity(slots_max as usize);
        chains.push(NONE);
        Self {
            slots: Vec::with_capacity(slots_max as usize),
            slots_max,
            first: 0,
            first_keyed: 0,
            end: 0,
            chains,
            keys: vec![0; (bytes / 3) as usize],
            key_end: 0,
            len: 0,
            keyless_until: Instant::default(),
            keyless_version: 0,
            expired_bytes: 0,
        }
    }

    /// Counts tombstones, including expired ones queued behind a younger one.
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    /// Tombstones that expire by this time may be missing from scans, or altogether.
    pub(super) fn keyless_until(&self) -> Instant {
        self.keyless_until
    }

    /// Returns the newest version that has lost its key, and resets the record of losses.
    pub(super) fn take_keyless(&mut self) -> u64 {
        self.keyless_until = Instant::default();
        std::mem::take(&mut self.keyless_version)
    }

    /// Returns a time such that the tombstones that expire after it fill at most three quarters of
    /// a table of this size, and so still fit when they are redistributed over the cores.
    pub(super) fn surplus_until(&self) -> Instant {
        let keyed = self.end - self.first_keyed;
        let oldest = (keyed > 0).then(|| self.key_start(self.slot(self.first_keyed)));
        let key_bytes = oldest.map_or(1, |start| self.key_end - start);
        let fit = (keyed * self.keys.len() as u64 / key_bytes).min(self.slots_max) * 3 / 4;
        if keyed <= fit {
            return self.keyless_until;
        }
        let last = self.slot(self.end - 1 - fit);
        Instant::from_millis(last.until_and_length >> 16).max(self.keyless_until)
    }

    /// Whether the table accepts a tombstone for an item that has already expired when it is
    /// loaded. Such items get a fifth of the table, so that they displace no deletion; the excess
    /// items are treated as evicted.
    pub(crate) fn takes_expired(&mut self, key_bytes: usize) -> bool {
        self.expired_bytes += key_bytes.max(self.keys.len() / self.slots_max as usize);
        self.expired_bytes <= self.keys.len() / 5
    }

    /// Records that tombstones up to `version` may be lost.
    pub(crate) fn note_lost(&mut self, version: u64) {
        self.keyless_version = self.keyless_version.max(version);
    }

    pub(crate) fn get(&self, hash: KeyHash) -> Option<Tombstone> {
        self.slots[self.find(hash)?].tombstone()
    }

    /// Removes a key's tombstone. The slot stays, for reuse if the key is deleted again.
    pub(crate) fn remove(&mut self, hash: KeyHash) {
        if let Some(at) = self.find(hash) {
            let version = std::mem::replace(&mut self.slots[at].version, SUPERSEDED);
            self.len -= u64::from(version != SUPERSEDED);
        }
    }

    /// Adds or replaces a key's tombstone. Returns how many unexpired tombstones lost their key,
    /// and possibly their slot.
    pub(crate) fn insert(
        &mut self,
        (key, hash): (&[u8], KeyHash),
        tombstone: Tombstone,
        now: Instant,
    ) -> u64 {
        assert!(tombstone.version != SUPERSEDED, "a deletion has a version");
        let Tombstone { version, until } = tombstone;
        let until_and_length = until.as_millis().min(u64::MAX >> 16) << 16 | key.len() as u64;
        self.remove(hash);
        self.len += 1;
        if let Some(at) = self.find(hash) {
            let slot = self.slots[at];
            let is_young = self.age(at) * 2 < self.end - self.first_keyed;
            if is_young && slot.until_and_length as u16 == key.len() as u16 {
                self.slots[at] = Slot { version, until_and_length, ..slot };
                return 0;
            }
            self.unlink(at);
        }
        let keyed = self.first_keyed;
        if self.end - self.first == self.slots_max {
            self.pop();
        }
        let key_at = self.keep_key(key);
        let is_early =
            |number: &u64| self.slot(*number).tombstone().is_some_and(|it| it.until > now);
        let displaced = (keyed..self.first_keyed).filter(is_early).count() as u64;
        let (at, chain) = ((self.end % self.slots_max) as usize, self.chain_of(hash));
        let slot = Slot { hash, version, until_and_length, key_at, next: self.chains[chain] };
        if at == self.slots.len() {
            self.slots.push(slot);
        } else {
            self.slots[at] = slot;
        }
        self.chains[chain] = at as u32;
        self.end += 1;
        if self.end - self.first > self.chains.len() as u64 {
            self.split_chain();
        }
        displaced
    }

    /// Drops the oldest expired tombstones. Each costs one of `budget`.
    pub(super) fn expire(&mut self, now: Instant, budget: &mut Budget) {
        while !budget.is_spent()
            && self.first < self.end
            && self.slot(self.first).tombstone().is_none_or(|oldest| oldest.until <= now)
        {
            self.pop();
            budget.spend(1);
        }
    }

    pub(crate) fn clear(&mut self) {
        self.slots.clear();
        self.chains.clear();
        self.chains.push(NONE);
        (self.first, self.first_keyed, self.end, self.key_end, self.len) = (0, 0, 0, 0, 0);
    }

    /// Visits the tombstones of `bucket`, in an index of `buckets`, that still have keys.
    pub(crate) fn visit_bucket(
        &self,
        (bucket, buckets): (u32, u32),
        mut visit: impl FnMut(&[u8], KeyHash, Tombstone),
    ) {
        if self.len == 0 {
            return;
        }
        let round = 1 << self.chains.len().min(buckets as usize).ilog2();
        for chain in (bucket as usize % round..self.chains.len()).step_by(round) {
            for at in self.walk(chain) {
                let slot = &self.slots[at];
                if bucket_among(buckets, slot.hash.bucket_bits()) == bucket
                    && self.age(at) < self.end - self.first_keyed
                    && let Some(tombstone) = slot.tombstone()
                {
                    visit(self.key_of(slot), slot.hash, tombstone);
                }
            }
        }
    }

    /// The numbers of the slots that have their keys. They ascend as slots are taken.
    pub(crate) fn numbers(&self) -> Range<u64> {
        self.first_keyed..self.end
    }

    /// The number of a key's slot.
    pub(crate) fn number_of(&self, hash: KeyHash) -> Option<u64> {
        self.find(hash).map(|at| self.end - 1 - self.age(at))
    }

    /// The tombstone in the slot with this `number`, and its key, unless they are gone.
    pub(crate) fn numbered(&self, number: u64) -> Option<(&[u8], KeyHash, Tombstone)> {
        let slot = self.numbers().contains(&number).then(|| self.slot(number))?;
        Some((self.key_of(slot), slot.hash, slot.tombstone()?))
    }

    fn key_of(&self, slot: &Slot) -> &[u8] {
        let start = self.key_start(slot) % self.keys.len() as u64;
        &self.keys[start as usize..][..slot.until_and_length as u16 as usize]
    }

    fn slot(&self, number: u64) -> &Slot {
        &self.slots[(number % self.slots_max) as usize]
    }

    /// How many slots were taken after this one.
    fn age(&self, at: usize) -> u64 {
        (self.end - 1 - at as u64) % self.slots_max
    }

    fn chain_of(&self, hash: KeyHash) -> usize {
        bucket_among(self.chains.len() as u32, hash.bucket_bits()) as usize
    }

    fn walk(&self, chain: usize) -> impl Iterator<Item = usize> + '_ {
        let slot = |link: u32| (link != NONE).then_some(link as usize);
        std::iter::successors(slot(self.chains[chain]), move |&at| slot(self.slots[at].next))
    }

    fn find(&self, hash: KeyHash) -> Option<usize> {
        self.walk(self.chain_of(hash)).find(|&at| self.slots[at].hash == hash)
    }

    /// Takes a slot out of its chain, unless it has left it already.
    fn unlink(&mut self, at: usize) {
        let Slot { hash, next, .. } = self.slots[at];
        let chain = self.chain_of(hash);
        let before = self.walk(chain).find(|&before| self.slots[before].next == at as u32);
        match before {
            Some(before) => self.slots[before].next = next,
            None if self.chains[chain] == at as u32 => self.chains[chain] = next,
            None => {}
        }
    }

    fn split_chain(&mut self) {
        let count = self.chains.len() as u32;
        let parent = bucket_among(count, count) as usize;
        let mut link = std::mem::replace(&mut self.chains[parent], NONE);
        self.chains.push(NONE);
        while link != NONE {
            let chain = self.chain_of(self.slots[link as usize].hash);
            let head = std::mem::replace(&mut self.chains[chain], link);
            link = std::mem::replace(&mut self.slots[link as usize].next, head);
        }
    }

    /// Frees the oldest slot.
    fn pop(&mut self) {
        if self.first_keyed == self.first {
            self.drop_key();
        }
        let tombstone = self.slot(self.first).tombstone();
        self.unlink((self.first % self.slots_max) as usize);
        self.first += 1;
        self.len -= u64::from(tombstone.is_some());
    }

    fn drop_key(&mut self) {
        if let Some(tombstone) = self.slot(self.first_keyed).tombstone() {
            self.keyless_until = self.keyless_until.max(tombstone.until);
            self.keyless_version = self.keyless_version.max(tombstone.version);
        }
        self.first_keyed += 1;
    }

    /// The `key_end` at which the key of a slot that has one begins.
    fn key_start(&self, slot: &Slot) -> u64 {
        self.key_end - u64::from((self.key_end as u32).wrapping_sub(slot.key_at))
    }

    /// Writes a key over the oldest ones, in one piece.
    fn keep_key(&mut self, key: &[u8]) -> u32 {
        let (size, length) = (self.keys.len() as u64, key.len() as u64);
        let fits = self.key_end % size + length <= size;
        let start = if fits { self.key_end } else { self.key_end.next_multiple_of(size) };
        self.key_end = start + length;
        while self.first_keyed < self.end
            && self.key_end - self.key_start(self.slot(self.first_keyed)) > size
        {
            self.drop_key();
        }
        self.keys[(start % size) as usize..][..key.len()].copy_from_slice(key);
        start as u32
    }

    /// Panics unless each tombstone is in the chain of its hash, once, and counted.
    pub(crate) fn check_invariants(&self) {
        assert!(self.first <= self.first_keyed && self.first_keyed <= self.end);
        assert!(self.end - self.first <= self.slots_max);
        let mut found = 0;
        for number in (self.first..self.end).filter(|n| self.slot(*n).tombstone().is_some()) {
            assert_eq!(self.find(self.slot(number).hash), Some((number % self.slots_max) as usize));
            found += 1;
        }
        assert_eq!(found, self.len, "tombstones are counted");
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;
    use std::time::Duration;

    use super::*;
    use ringlane_seeded::prelude::*;
    use ringlane_types::hash::HashSecret;

    const NOW: Instant = Instant::from_millis(1_700_000_000_000);

    fn key_of(number: u64, length: usize) -> (Vec<u8>, KeyHash) {
        let key = format!("{number:length$}").into_bytes();
        let hash = KeyHash::of(&key, &HashSecret::of_seed(1));
        (key, hash)
    }

    fn tombstone(version: u64) -> Tombstone {
        Tombstone { version, until: NOW.after(Duration::from_millis(version)) }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(12))]
        #[test]
        fn what_is_missing_is_older_than_the_table_admits(
            seed: u64, keys in 1..20_000u64, length in 1..120usize, buckets in 16..3000u32,
        ) {
            let (mut table, mut model) = (Table::new(0), HashMap::new());
            let secret = HashSecret::of_seed(seed);
            for version in 1..15_000 {
                let random = secret.seed(version);
                let (key, hash) = key_of((random >> 8) % keys, length);
                if random.is_multiple_of(4) {
                    table.remove(hash);
                    model.remove(&hash);
                } else {
                    table.insert((&key, hash), tombstone(version), NOW);
                    model.insert(hash, (key, tombstone(version)));
                }
                assert_eq!(table.get(hash), model.get(&hash).map(|(_, kept)| *kept));
            }
            table.check_invariants();
            for bucket in 0..buckets {
                table.visit_bucket((bucket, buckets), |key, hash, found| {
                    assert_eq!(model.remove(&hash), Some((key.to_vec(), found)), "it is shown once");
                });
            }
            for (hash, (_, unseen)) in model {
                assert!(unseen.until <= table.keyless_until());
                assert!(table.get(hash).is_none_or(|found| found == unseen));
            }
            table.expire(tombstone(15_000).until, &mut { Budget::UNLIMITED });
            assert_eq!((table.len(), table.first), (0, table.end));
        }
    }

    #[test]
    fn a_key_that_comes_and_goes_displaces_no_other() {
        let mut table = Table::new(0);
        let ((other, other_hash), (lock, hash)) = (key_of(1, 20), key_of(2, 20));
        table.insert((&other, other_hash), tombstone(1), NOW);
        for version in 2..100_000 {
            assert_eq!(table.insert((&lock, hash), tombstone(version), NOW), 0);
            table.remove(hash);
        }
        assert_eq!(table.get(other_hash), Some(tombstone(1)));
        assert_eq!(table.keyless_until(), Instant::default());
    }
}
