//! Tombstones: markers for deleted and expired items that may still have replicas on other nodes.
//!
//! If a deleted key simply disappeared, a replica that missed the deletion would restore the old
//! value. A replicated shard therefore remembers the deletion's version until no older write can
//! arrive. An expired item also leaves a tombstone, with the item's version.
//!
//! Tombstones have their own memory (`table`), so deletions never evict an item, and client lookups
//! never encounter a tombstone. When the table is full, the oldest tombstones are dropped. The
//! cluster uses [`Shard::tombstone_horizon`] to determine which replicas can no longer be sent
//! every deletion that they missed.

use super::item::{self, Head};
use super::removal::RemovalReason;
use super::{Entry, Shard};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Key;
use ringlane_types::request::Request;
use ringlane_types::time::Instant;
use std::time::Duration;

mod table;

use table::Table;
pub(super) use table::{BYTES_RANGE as TABLE_BYTES_RANGE, Tombstone};

/// The index grows for tombstones too, within the pages that it has: a scan shows them by its buckets.
const TOMBSTONES_PER_BUCKET: u64 = 16;

/// How tombstones are retained.
#[derive(Clone, Copy, Debug)]
pub struct TombstonePolicy {
    /// At least this long after they were written and after they arrived here, unless `bytes_max` is too little.
    pub lifetime: Duration,
    /// Their memory, beside that of items; no less than 256 KiB and no more than 256 MiB are taken.
    pub bytes_max: u64,
    /// The time of a version.
    pub written: fn(u64) -> Instant,
}

/// The tombstones of a shard with records.
pub(super) struct Tombstones {
    pub policy: TombstonePolicy,
    pub table: Table,
    /// Those that were to be kept no longer than this may go at once.
    released: Instant,
    /// For them it is this time, as long as they are held.
    held_at: Option<Instant>,
    /// Whether a deletion that finds nothing leaves one.
    buries_missing: bool,
}

impl Tombstones {
    /// What remains of a deletion of `version` that arrived at `received`; `None` if its time is over.
    pub(super) fn remains(
        &self,
        version: u64,
        received: Instant,
        now: Instant,
    ) -> Option<Tombstone> {
        let until = (self.policy.written)(version).max(received).after(self.policy.lifetime);
        (until > self.time(now)).then_some(Tombstone { version, until })
    }

    /// The time by which they expire.
    pub(super) fn time(&self, now: Instant) -> Instant {
        self.held_at.unwrap_or(now)
    }
}

impl Shard {
    /// Makes the shard retain tombstones, and use the version passed with every change: see
    /// [`Shard::execute_as`]. For shards whose items have replicas.
    ///
    /// # Panics
    /// If the shard already has items.
    pub fn enable_tombstones(&mut self, policy: TombstonePolicy) {
        assert_eq!(self.index.len(), 0, "records are kept from the first on");
        self.flush.is_versioned = true;
        let (table, released) = (Table::new(policy.bytes_max), Instant::default());
        let tombstones =
            Tombstones { policy, table, released, held_at: None, buries_missing: false };
        self.tombstones = Some(Box::new(tombstones));
        self.cas_step = 0;
        self.execute_long_calls();
        self.set_change_count(0);
    }

    /// Whether tombstones are retained.
    #[inline]
    pub fn has_tombstones(&self) -> bool {
        self.tombstones.is_some()
    }

    /// Lets [`Shard::maintain`] drop the tombstones that were written and arrived before `before`.
    pub fn release_tombstones(&mut self, before: Instant) {
        if let Some(tombstones) = &mut self.tombstones {
            tombstones.released = before.after(tombstones.policy.lifetime);
        }
    }

    /// No tombstone that was there at this time expires or is released, until that is taken back by `None`.
    pub fn hold_tombstones(&mut self, since: Option<Instant>) {
        if let Some(tombstones) = &mut self.tombstones {
            tombstones.held_at = since.map(|since| tombstones.time(since));
        }
    }

    /// From now on a deletion leaves a tombstone even if it finds nothing.
    pub fn bury_missing_keys(&mut self) {
        self.tombstones.iter_mut().for_each(|tombstones| tombstones.buries_missing = true);
    }

    /// A deletion has found nothing.
    pub(super) fn bury_missing(&mut self, request: &Request<'_>, now: Instant) {
        if self.tombstones.as_ref().is_some_and(|tombstones| tombstones.buries_missing) {
            self.put_tombstone(request.key, request.hash, self.next_cas, now);
        }
    }

    /// Returns the write time of the newest tombstone that did not fit while records were loaded.
    /// Those tombstones then stop counting for [`Shard::tombstone_horizon`], which would treat them
    /// as new.
    pub fn take_unloaded_tombstones(&mut self) -> Instant {
        let written = |kept: &mut Tombstones| (kept.policy.written)(kept.table.take_keyless());
        self.tombstones.as_deref_mut().map_or(Instant::default(), written)
    }

    /// A snapshot that is begun now is to have the deletions that arrived after this.
    pub(super) fn horizon_to_save(&self) -> Instant {
        let horizon = |kept: &Tombstones| kept.table.surplus_until().before(kept.policy.lifetime);
        self.tombstones.as_deref().map_or(Instant::default(), horizon)
    }

    /// Scans show all deletions that arrived after this.
    pub fn tombstone_horizon(&self) -> Instant {
        let horizon = |kept: &Tombstones| kept.table.keyless_until().before(kept.policy.lifetime);
        self.tombstones.as_deref().map_or(Instant::default(), horizon)
    }

    /// Tombstones, including those whose time is over.
    pub fn tombstone_count(&self) -> u64 {
        self.tombstones.as_ref().map_or(0, |tombstones| tombstones.table.len())
    }

    /// The item under a key, dead or alive.
    pub(super) fn find_any(&self, key: &[u8], hash: KeyHash) -> Option<(Entry, Head)> {
        let memory = self.slab.memory();
        let mut head = None;
        let (entry, _) = self.index.find(memory, hash, |item| {
            let candidate = Head::read(memory, item);
            let same = candidate.key(memory) == key;
            if same {
                head = Some(candidate);
            }
            same
        })?;
        Some((entry, head?))
    }

    /// Deletes a key for a client; `found` is its live item. If tombstones are retained, one of the
    /// given version replaces it, even if nothing was stored.
    pub(super) fn remove_or_bury(
        &mut self,
        request: &Request<'_>,
        found: Option<(Entry, Head)>,
        now: Instant,
    ) {
        if self.has_tombstones() {
            self.put_tombstone(request.key, request.hash, self.next_cas, now);
        } else if let Some((entry, head)) = found {
            self.remove_found(request, entry, &head);
        }
    }

    /// Replaces whatever is stored under a key with a tombstone.
    #[inline(never)]
    pub(super) fn put_tombstone(&mut self, key: &[u8], hash: KeyHash, version: u64, now: Instant) {
        if let Some((entry, head)) = self.find_any(key, hash) {
            self.index.remove(self.slab.memory_mut(), hash, entry);
            self.release(&head, RemovalReason::Removed);
        }
        let tombstones = self.tombstones.as_mut().expect("the shard has records");
        let remains = tombstones.remains(version, now, now);
        if let Some(restart_metadata) = &mut self.slab.restart_metadata {
            restart_metadata
                .record_tombstone(Key { database: hash.database(), bytes: key }, remains);
        }
        match remains {
            Some(tombstone) => {
                self.counters.tombstones_dropped +=
                    tombstones.table.insert((key, hash), tombstone, now);
            }
            None => tombstones.table.remove(hash),
        }
        self.make_way_for_tombstones();
    }

    /// Leaves a tombstone for an item that is about to be removed, if the shard retains them.
    #[inline(never)]
    pub(super) fn bury(&mut self, head: &Head, version: u64, received: Instant, now: Instant) {
        let Some(tombstones) = &mut self.tombstones else { return };
        let Some(tombstone) = tombstones.remains(version, received, now) else { return };
        let (memory, restart_metadata) = self.slab.memory_and_metadata();
        restart_metadata
            .into_iter()
            .for_each(|it| it.record_tombstone(head.full_key(memory), Some(tombstone)));
        let key = (head.key(memory), head.hash(memory, &self.hash_secret));
        self.counters.tombstones_dropped += tombstones.table.insert(key, tombstone, now);
    }

    /// Removes an item whose deadline has passed.
    #[inline]
    pub(super) fn remove_expired(&mut self, head: &Head, now: Instant) {
        if self.has_tombstones() {
            if self.flush.is_flushed(head, self.slab.memory()) {
                return self.remove(head, RemovalReason::Removed);
            }
            self.bury(head, head.version, self.last_used(head, now), now);
        }
        self.remove(head, RemovalReason::Expired);
    }

    /// Forgets tombstones whose time is over or that are released, one for each of `budget`.
    pub(super) fn expire_tombstones(&mut self, now: Instant, budget: &mut u32) {
        if let Some(tombstones) = &mut self.tombstones {
            tombstones.table.expire(tombstones.time(now.max(tombstones.released)), budget);
            self.make_way_for_tombstones();
        }
    }

    /// Whether tombstones need all buckets that the index has.
    pub(super) fn tombstones_need_buckets(&self) -> bool {
        self.tombstone_count() > u64::from(self.index.bucket_count() - 1) * TOMBSTONES_PER_BUCKET
    }

    fn make_way_for_tombstones(&mut self) {
        let capacity = u64::from(self.index.bucket_count()) * TOMBSTONES_PER_BUCKET;
        if self.tombstone_count() > capacity && !self.index.needs_segment() {
            self.changing(Self::split_bucket);
        }
    }

    /// When an item was last used, at the earliest when it arrived.
    pub(super) fn last_used(&self, head: &Head, now: Instant) -> Instant {
        // Rounded up if the policy owns the lowest bits, so that retention is long enough.
        let units = item::stamp(now).wrapping_sub(self.used_at(head)) & !self.frequency_mask;
        now.before(Duration::from_millis(u64::from(units) << 3))
    }
}
