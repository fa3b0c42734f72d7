//! Deletes and expires keys: removes the item, notifies `observers` (such as the write-ahead log
//! and snapshots), and leaves a tombstone if replicas need one.

use crate::counters::Counters;
use crate::items::Items;
use crate::items::linking::RemovalReason;
use crate::items::sweep::SweepStep;
use crate::observers::Observers;
use crate::versions::Versions;
use ringlane_memory::index::Entry;
use ringlane_memory::item::Head;
use ringlane_types::Budget;
use ringlane_types::hash::KeyHash;
use ringlane_types::request::{Get, Operation, Request};
use ringlane_types::time::Instant;

/// The parts of a shard that the deletion, expiry or eviction of a key changes.
pub(crate) struct Keyspace<'s> {
    pub(crate) items: &'s mut Items,
    pub(crate) versions: &'s mut Versions,
    pub(crate) observers: &'s mut Observers,
    pub(crate) counters: &'s mut Counters,
}

/// Borrows the [`Keyspace`] of a shard. Unlike a method, it leaves the other parts available.
macro_rules! keyspace {
    ($shard:ident) => {
        $crate::keyspace::Keyspace {
            items: &mut $shard.items,
            versions: &mut $shard.versions,
            observers: &mut $shard.observers,
            counters: &mut $shard.counters,
        }
    };
}
pub(crate) use keyspace;

/// A request that only names a key.
pub(super) fn naming((key, hash): (&[u8], KeyHash)) -> Request<'_> {
    Request { key, hash, operation: Operation::Get(Get::default()) }
}

impl Keyspace<'_> {
    /// A copy for the slow path of an inlined function. Only the copy needs an address, so the
    /// fast path does not have to build the keyspace on the stack.
    #[inline(always)]
    pub(crate) fn reborrow(&mut self) -> Keyspace<'_> {
        let Self { items, versions, observers, counters } = self;
        Keyspace { items, versions, observers, counters }
    }

    /// See [`Items::changing`].
    #[inline]
    pub(crate) fn changing<T>(&mut self, change: impl FnOnce(&mut Self) -> T) -> T {
        let begins = self.items.enter_change();
        let outcome = change(self);
        self.items.leave_change(begins);
        outcome
    }

    /// Reclaims or moves all items of past epochs. Returns an epoch without items.
    #[cold]
    pub(super) fn finish_sweep(&mut self) -> u8 {
        loop {
            self.items.restart_sweep();
            self.reclaim_flushed(&mut { Budget::UNLIMITED });
            if let Some(epoch) = self.items.flush().unused() {
                return epoch;
            }
        }
    }

    /// Continues the sweep. Each chunk examined costs one of `budget`. True if work remains.
    #[inline]
    pub(super) fn reclaim_flushed(&mut self, budget: &mut Budget) -> bool {
        while self.items.flush().is_sweeping() {
            match self.items.sweep_step(budget) {
                SweepStep::Pause { has_more } => return has_more,
                SweepStep::Flushed(head) => self.changing(|keys| {
                    keys.items.remove(&head, RemovalReason::Flushed, keys.observers)
                }),
                SweepStep::Other => {}
            }
        }
        false
    }

    /// Leaves a tombstone for a missing key, if enabled.
    #[inline]
    pub(super) fn bury_missing(&mut self, request: &Request<'_>, now: Instant) {
        if self.versions.buries_missing(self.counters) {
            let version = self.versions.next_version();
            self.reborrow().put_tombstone(request.key, request.hash, version, now);
        }
    }

    /// Deletes a key for a client; `found` is its live item. If tombstones are retained, one of the
    /// given version replaces it, even if nothing was stored.
    #[inline]
    pub(super) fn remove_or_bury(
        &mut self,
        request: &Request<'_>,
        found: Option<(Entry, Head)>,
        now: Instant,
    ) {
        if self.versions.has_tombstones() {
            let version = self.versions.next_version();
            self.reborrow().put_tombstone(request.key, request.hash, version, now);
        } else if let Some((entry, head)) = found {
            self.items.remove_found(request.hash, entry, &head, self.observers);
        }
    }

    /// Replaces whatever is stored under a key with a tombstone.
    #[inline(never)]
    pub(super) fn put_tombstone(&mut self, key: &[u8], hash: KeyHash, version: u64, now: Instant) {
        if let Some((entry, head)) = self.items.find_any(key, hash) {
            self.items.remove_found(hash, entry, &head, self.observers);
        }
        self.versions.insert_tombstone(key, hash, version, now, self.items, self.counters);
    }

    /// Removes an item whose deadline has passed.
    #[inline]
    pub(super) fn remove_expired(&mut self, head: &Head, now: Instant) {
        if self.versions.has_tombstones() {
            if self.items.is_flushed(head) {
                return self.items.remove(head, RemovalReason::Removed, self.observers);
            }
            self.versions.bury(
                head,
                head.version,
                self.items.last_used(head, now),
                now,
                self.items,
                self.counters,
            );
        }
        self.items.count_expired(head, self.counters);
        self.items.remove(head, RemovalReason::Expired, self.observers);
    }

    /// Leaves a tombstone for a writable row that is about to be evicted, as if it had expired. A
    /// read from a quorum could otherwise return another replica's record from before its write.
    pub(crate) fn bury_row(&mut self, head: &Head, now: Instant) {
        let is_written = !head.is_followed_row(self.items.memory());
        if is_written && !self.items.wheel().is_held() && self.items.is_alive(head, now) {
            let used_at = self.items.last_used(head, now);
            self.versions.bury(head, head.version, used_at, now, self.items, self.counters);
        }
    }

    pub(crate) fn remove_record(&mut self, key: &[u8], hash: KeyHash) {
        self.observers.record_dropped(key, hash, self.items, self.versions);
        self.changing(|keys| keys.drop_record(key, hash));
    }

    pub(super) fn drop_record(&mut self, key: &[u8], hash: KeyHash) {
        if let Some((entry, head)) = self.items.find_any(key, hash) {
            self.items.remove_found(hash, entry, &head, self.observers);
        } else {
            self.versions.drop_tombstone(key, hash, self.items);
        }
    }
}
