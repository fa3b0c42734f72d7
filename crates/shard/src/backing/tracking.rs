//! Keeps the queue of work for the database in step with the records of backed keys.

use crate::items::Items;
use crate::keyspace::Keyspace;
use crate::observers::dirty::{DirtyEntry, first_due};
use ringlane_memory::item::Head;
use ringlane_types::backing::{DIRTY_SHIFT, WriteMode, is_dirty, row_digest, value_digest};
use ringlane_types::hash::KeyHash;
use ringlane_types::time::{Deadline, Instant};

const SHIFT_MILLIS: u64 = DIRTY_SHIFT.as_millis() as u64;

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
        if let Some(row) = head.filter(|head| self.items.is_row(head)) {
            self.items.list_row(row.item);
        }
        queue.has_copies |= head.is_some_and(|head| !head.is_lease(self.items.memory()));
        let Some((head, mode)) = head.filter(|head| is_dirty(head.marks)).zip(mode.for_writes())
        else {
            if let Some(head) = head.filter(|head| head.is_lease(self.items.memory()))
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
        let (item, item_bytes) = (head.item, head.shape(self.items.memory()).item_bytes() as u32);
        let entry = match former {
            Some(it) if it.version == head.version => DirtyEntry { item, item_bytes, ..it },
            _ => DirtyEntry {
                item,
                version: head.version,
                item_bytes,
                mode,
                is_own,
                since: former.map_or(now, |it| it.since),
                due: match former {
                    None => due,
                    // The conditions of later writes admit this version only if it has waited.
                    Some(_) if !is_own && mode == WriteMode::Behind => due,
                    // A sidecar may still be writing the former version.
                    Some(it) if it.is_own && mode == WriteMode::Behind => it.due,
                    // A conflict of this version must not leave the former one free to be stored.
                    Some(it) if it.is_own && self.items.encoded_condition(&head).is_some() => {
                        it.due
                    }
                    Some(it) => it.due.min(due),
                },
                written_at: now,
                may_be_stored: true,
                unreported: former.map_or(1, |it| it.unreported.saturating_add(1)),
                is_refuted: false,
            },
        };
        queue.insert(hash, entry);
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
