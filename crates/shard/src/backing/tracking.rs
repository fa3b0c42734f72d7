//! Keeps the queue of work for the database in step with the records of backed keys.

use crate::Shard;
use crate::item::{Head, STALE};
use crate::items::Items;
use crate::keyspace::{Keyspace, keyspace};
use crate::observers::bases::Basis;
use crate::observers::dirty::{DirtyEntry, first_due};
use ringlane_types::ValueType;
use ringlane_types::backing::{DIRTY_SHIFT, WriteMode, is_dirty, row_digest, value_digest};
use ringlane_types::hash::KeyHash;
use ringlane_types::time::{Deadline, Instant};

const SHIFT_MILLIS: u64 = DIRTY_SHIFT.as_millis() as u64;

/// Whether the item stands for a row that is being loaded.
pub(super) fn is_lease(head: &Head, items: &Items) -> bool {
    !head.has(STALE) && head.is_placeholder(items.memory())
}

/// The digest of the row for which an item stands.
pub(super) fn digest_of(head: &Head, items: &Items) -> u64 {
    match head.is_placeholder(items.memory()) {
        true => row_digest(None),
        false => value_digest(&items.value_of(head)),
    }
}

/// The deadline with which an item that expires at `real` is stored while it is dirty.
pub(super) fn shifted(real: Deadline, now: Instant) -> Deadline {
    Deadline::from_millis(real.as_millis().min(now.as_millis() + SHIFT_MILLIS) + SHIFT_MILLIS)
}

/// When a dirty item that is stored with the deadline `stored` expires: after `now`, because it
/// is served until its commit.
pub(super) fn real_deadline(stored: Deadline, now: Instant) -> Deadline {
    if stored.is_never() {
        return stored;
    }
    Deadline::from_millis(stored.as_millis().saturating_sub(SHIFT_MILLIS).max(now.as_millis() + 1))
}

impl Shard {
    /// The basis of a record with these `marks` that is about to be received from another node, or
    /// from storage.
    pub(crate) fn inherited_basis(
        &self,
        (key, hash): (&[u8], KeyHash),
        marks: u8,
        now: Instant,
    ) -> Option<Basis> {
        let queue = self.observers.dirty.as_ref().filter(|_| is_dirty(marks))?;
        if let Some(entry) = queue.get(hash) {
            return queue.bases.inherit(hash, entry.version);
        }
        let (_, head) = self.items.find_any(key, hash)?;
        // Other prefixes are dropped during every replay.
        let is_followed = queue.prefixes.of(key)?.is_followed();
        let is_copy = !(is_followed && self.is_outdated(key, &head))
            && self.items.type_of(&head) == ValueType::String
            && self.items.is_alive(&head, now)
            && !is_lease(&head, &self.items);
        is_copy.then(|| Basis::of_replaced(head.version, digest_of(&head, &self.items)))
    }

    /// Queues a record that has just been received, with its [basis](Shard::inherited_basis).
    pub(crate) fn track_received(
        &mut self,
        (key, hash): (&[u8], KeyHash),
        basis: Option<Basis>,
        is_own: bool,
        now: Instant,
    ) {
        let had_entry = self.queue().get(hash).is_some();
        keyspace!(self).track_backed(key, hash, is_own, now);
        let Some(entry) = self.queue().get(hash) else { return };
        let is_rolled_back = !had_entry && self.queue().bases.contains(hash);
        let head = self.items.find_any(key, hash).map(|(_, head)| head);
        if let Some(head) = head.filter(|head| head.item == entry.item && !is_rolled_back) {
            let digest = digest_of(&head, &self.items);
            self.queue().bases.receive(hash, basis, entry.version, digest);
        }
    }
}

impl Keyspace<'_> {
    /// Queues the record that has just been stored under a key, if it is dirty or a lease. It
    /// `is_own` unless another replica has executed its write.
    #[inline]
    pub(crate) fn track_backed(&mut self, key: &[u8], hash: KeyHash, is_own: bool, now: Instant) {
        if self.observers.dirty.is_some() {
            self.reborrow().track(key, hash, is_own, now);
        }
    }

    #[cold]
    #[inline(never)]
    fn track(&mut self, key: &[u8], hash: KeyHash, is_own: bool, now: Instant) {
        let Some(queue) = &mut self.observers.dirty else { return };
        let Some(mode) = queue.mode_of(key) else { return };
        let (former, due) = (queue.get(hash), first_due(is_own, now));
        let head = self.items.find_any(key, hash).map(|(_, head)| head);
        head.iter().for_each(|head| queue.observe(head.version));
        queue.has_copies |= head.is_some_and(|head| !is_lease(&head, self.items));
        let Some((head, mode)) = head.filter(|head| is_dirty(head.marks)).zip(mode.for_writes())
        else {
            if let Some(head) = head.filter(|head| is_lease(head, self.items))
                && hash.database() == queue.database
            {
                queue.add_load((due, hash.to_bits(), head.version), now);
            }
            // Another replica knows that the record is committed or rejected.
            let version = self.versions.record_version(key, hash, self.items);
            return version.into_iter().for_each(|version| self.withdraw_dirty(hash, version));
        };
        if former.is_some_and(|it| it.version > head.version) {
            return;
        }
        let is_same = former.is_some_and(|it| (it.item, it.version) == (head.item, head.version));
        if is_same {
            return;
        }
        let entry = DirtyEntry {
            item: head.item,
            version: head.version,
            item_bytes: head.shape(self.items.memory()).item_bytes() as u32,
            mode,
            is_own,
            since: former.map_or(now, |it| it.since),
            due: match former {
                None => due,
                // A sidecar may still be writing the former version.
                Some(it) if it.is_own && mode == WriteMode::Behind => it.due,
                Some(it) => it.due.min(due),
            },
        };
        let is_own = is_own || former.is_some_and(|it| it.is_own && mode == WriteMode::Behind);
        queue.insert(hash, DirtyEntry { is_own, ..entry });
        if former.is_none() {
            queue.bases.restore(hash, head.version);
        }
        self.items.pin_exempt(head.item);
        former
            .iter()
            .for_each(|it| self.changing(|keys| keys.items.unpin(it.item, keys.observers)));
    }

    /// Removes the entry of a key from the queue, if it has `version`.
    pub(crate) fn withdraw_dirty(&mut self, hash: KeyHash, version: u64) {
        let entry = self.observers.dirty.as_ref().and_then(|queue| queue.get(hash));
        if entry.is_some_and(|it| it.version == version) {
            self.release_dirty(hash);
        }
    }

    /// Removes the entry of a key from the queue.
    pub(crate) fn release_dirty(&mut self, hash: KeyHash) {
        if let Some(entry) = self.observers.dirty.as_mut().and_then(|queue| queue.remove(hash)) {
            self.changing(|keys| keys.items.unpin(entry.item, keys.observers));
        }
    }
}
