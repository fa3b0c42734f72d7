//! Tombstones: markers for deleted and expired items that may still have replicas on other nodes.
//!
//! If a deleted key simply disappeared, a replica that missed the deletion would restore the old
//! value. A replicated shard therefore remembers the deletion's version until no older write can
//! arrive. An expired item also leaves a tombstone, with the item's version.
//!
//! Tombstones have their own memory (`table`), so deletions never evict an item, and client lookups
//! never encounter a tombstone. When the table is full, the oldest tombstones are dropped. The
//! cluster uses `Shard::tombstone_horizon` to determine which replicas can no longer be sent
//! every deletion that they missed.

use std::time::Duration;

use super::Versions;
use crate::counters::Counters;
use crate::items::Items;
use restart::{clear_records, record_tombstone};
use ringlane_memory::item::Head;
use ringlane_types::Budget;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;
use table::Table;

pub(crate) mod restart;
mod table;

pub(crate) use table::{BYTES_RANGE as TABLE_BYTES_RANGE, Tombstone};

/// The index also grows for tombstones, within its pages, because scans visit them by bucket.
const TOMBSTONES_PER_BUCKET: u64 = 16;

/// How tombstones are retained.
#[derive(Clone, Copy, Debug)]
pub struct TombstonePolicy {
    /// Minimum retention after both the write and its arrival, unless `bytes_max` is too small.
    pub lifetime: Duration,
    /// Memory for tombstones, in addition to that of items; clamped to 256 KiB to 256 MiB.
    pub bytes_max: u64,
    /// The time of a version.
    pub written: fn(u64) -> Instant,
}

/// The tombstones of a replicated shard.
pub(crate) struct Tombstones {
    pub policy: TombstonePolicy,
    pub table: Table,
    /// Tombstones that expire by this time may be dropped at once.
    released: Instant,
    /// The frozen expiry clock, while tombstones are held.
    held_at: Option<Instant>,
    /// Whether deleting a missing key leaves a tombstone.
    buries_missing: bool,
    /// Whether other nodes hold the same keys, and so may have one that this shard has evicted.
    has_replicas: bool,
}

impl Tombstones {
    /// The tombstone for a deletion of `version` that arrived at `received`; `None` if expired.
    pub(crate) fn remains(
        &self,
        version: u64,
        received: Instant,
        now: Instant,
    ) -> Option<Tombstone> {
        let until = (self.policy.written)(version).max(received).after(self.policy.lifetime);
        (until > self.time(now)).then_some(Tombstone { version, until })
    }

    /// The clock for tombstone expiry.
    pub(crate) fn time(&self, now: Instant) -> Instant {
        self.held_at.unwrap_or(now)
    }
}

impl Versions {
    /// Drops the tombstones and flushes that were loaded.
    pub(crate) fn forget_records(&mut self, items: &mut Items) {
        if self.has_tombstones() {
            self.clear_tombstones(items);
            items.forget_flushed_versions();
            self.take_unloaded_tombstones();
        }
    }

    /// Retains tombstones from now on, and leaves the choice of versions to the caller.
    pub(crate) fn retain_tombstones(&mut self, policy: TombstonePolicy) {
        let table = Table::new(policy.bytes_max);
        let released = Instant::default();
        let tombstones = Tombstones {
            policy,
            table,
            released,
            held_at: None,
            buries_missing: false,
            has_replicas: false,
        };
        self.tombstones = Some(Box::new(tombstones));
        self.cas_step = 0;
    }

    #[inline]
    pub(crate) fn has_tombstones(&self) -> bool {
        self.tombstones.is_some()
    }

    pub(crate) fn release_tombstones(&mut self, before: Instant) {
        if let Some(tombstones) = &mut self.tombstones {
            tombstones.released = before.after(tombstones.policy.lifetime);
        }
    }

    pub(crate) fn hold_tombstones(&mut self, since: Option<Instant>) {
        if let Some(tombstones) = &mut self.tombstones {
            tombstones.held_at = since.map(|since| tombstones.time(since));
        }
    }

    pub(crate) fn expect_replicas(&mut self) {
        self.tombstones.iter_mut().for_each(|tombstones| tombstones.has_replicas = true);
    }

    pub(crate) fn bury_missing_keys(&mut self) {
        self.tombstones.iter_mut().for_each(|tombstones| tombstones.buries_missing = true);
    }

    pub(crate) fn take_unloaded_tombstones(&mut self) -> Instant {
        let written = |kept: &mut Tombstones| (kept.policy.written)(kept.table.take_keyless());
        self.tombstones.as_deref_mut().map_or(Instant::default(), written)
    }

    /// A snapshot that begins now must include the deletions that arrived after this time.
    pub(crate) fn horizon_to_save(&self) -> Instant {
        let horizon = |kept: &Tombstones| kept.table.surplus_until().before(kept.policy.lifetime);
        self.tombstones.as_deref().map_or(Instant::default(), horizon)
    }

    pub(crate) fn tombstone_horizon(&self) -> Instant {
        let horizon = |kept: &Tombstones| kept.table.keyless_until().before(kept.policy.lifetime);
        self.tombstones.as_deref().map_or(Instant::default(), horizon)
    }

    pub(crate) fn tombstone_count(&self) -> u64 {
        self.tombstones.as_ref().map_or(0, |tombstones| tombstones.table.len())
    }

    /// Records the deletion of a key that has no item.
    pub(crate) fn insert_tombstone(
        &mut self,
        key: &[u8],
        hash: KeyHash,
        version: u64,
        now: Instant,
        items: &mut Items,
        counters: &mut Counters,
    ) {
        let tombstones = self.tombstones.as_mut().expect("the shard has records");
        let remains = tombstones.remains(version, now, now);
        if let Some(restart_metadata) = &mut items.slab_mut().restart_metadata {
            record_tombstone(
                restart_metadata,
                Key { database: hash.database(), bytes: key },
                remains,
            );
        }
        match remains {
            Some(tombstone) => {
                counters.tombstones_dropped += tombstones.table.insert((key, hash), tombstone, now);
            }
            None => tombstones.table.remove(hash),
        }
        self.make_way_for_tombstones(items);
    }

    /// Leaves a tombstone for an item that is about to be removed, if the shard retains them.
    #[inline(never)]
    pub(crate) fn bury(
        &mut self,
        head: &Head,
        version: u64,
        received: Instant,
        now: Instant,
        items: &mut Items,
        counters: &mut Counters,
    ) {
        let Some(tombstones) = &mut self.tombstones else { return };
        let Some(tombstone) = tombstones.remains(version, received, now) else { return };
        let hash = items.hash_of(head);
        let (memory, restart_metadata) = items.slab_mut().memory_and_metadata();
        restart_metadata
            .into_iter()
            .for_each(|it| record_tombstone(it, head.full_key(memory), Some(tombstone)));
        let key = (head.key(memory), hash);
        counters.tombstones_dropped += tombstones.table.insert(key, tombstone, now);
    }

    /// Drops expired or released tombstones. Each costs one of `budget`.
    pub(crate) fn expire_tombstones(
        &mut self,
        now: Instant,
        budget: &mut Budget,
        items: &mut Items,
    ) {
        if let Some(tombstones) = &mut self.tombstones {
            tombstones.table.expire(tombstones.time(now.max(tombstones.released)), budget);
            self.make_way_for_tombstones(items);
        }
    }

    /// Whether tombstones need all buckets that the index has.
    pub(crate) fn tombstones_need_buckets(&self, items: &Items) -> bool {
        self.tombstone_count() > u64::from(items.index().bucket_count() - 1) * TOMBSTONES_PER_BUCKET
    }

    fn make_way_for_tombstones(&self, items: &mut Items) {
        let capacity = u64::from(items.index().bucket_count()) * TOMBSTONES_PER_BUCKET;
        if self.tombstone_count() > capacity && !items.index().needs_segment() {
            items.changing(|items| items.split_bucket());
        }
    }

    /// Removes the tombstone of a key, also from the restart metadata.
    pub(crate) fn drop_tombstone(&mut self, key: &[u8], hash: KeyHash, items: &mut Items) {
        if let Some(tombstones) = &mut self.tombstones {
            if let Some(restart_metadata) = &mut items.slab_mut().restart_metadata
                && tombstones.table.get(hash).is_some()
            {
                record_tombstone(
                    restart_metadata,
                    Key { database: hash.database(), bytes: key },
                    None,
                );
            }
            tombstones.table.remove(hash);
        }
    }

    /// Whether a deletion that finds nothing leaves a tombstone.
    #[inline]
    pub(crate) fn buries_missing(&self, counters: &Counters) -> bool {
        self.tombstones
            .as_ref()
            .is_some_and(|it| it.buries_missing || it.has_replicas && counters.evictions > 0)
    }

    pub(crate) fn has_tombstone(&self, hash: KeyHash) -> bool {
        self.tombstones.as_ref().is_some_and(|tombstones| tombstones.table.get(hash).is_some())
    }

    /// Removes the tombstone of a key that has just been stored.
    #[inline]
    pub(crate) fn remove_tombstone(&mut self, hash: KeyHash) {
        self.tombstones.as_mut().expect("the shard has records").table.remove(hash);
    }

    /// Removes all tombstones, also from the restart metadata.
    pub(crate) fn clear_tombstones(&mut self, items: &mut Items) {
        if let Some(tombstones) = &mut self.tombstones {
            tombstones.table.clear();
            items.slab_mut().restart_metadata.iter_mut().for_each(|it| clear_records(it));
        }
    }

    /// Whether a loaded item that has expired, and was `idle` for so long, leaves a tombstone.
    pub(crate) fn buries_expired(&mut self, key_bytes: usize, idle: Duration) -> bool {
        let buries =
            |it: &mut Tombstones| idle < it.policy.lifetime && it.table.takes_expired(key_bytes);
        self.tombstones.as_deref_mut().is_some_and(buries)
    }

    pub(crate) fn check_tombstones(&self) {
        self.tombstones.iter().for_each(|tombstones| tombstones.table.check_invariants());
    }
}
