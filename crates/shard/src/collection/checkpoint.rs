//! Checkpoints of large collections for rolling back a cluster transaction, and the shard's state
//! for a transaction that spans several turns.
//!
//! A checkpoint pins the item, and `block_undo` preserves its elements.

use std::collections::{BTreeMap, BTreeSet};

use crate::item::Head;
use crate::record::naming;
use crate::{LiveRecord, Shard};
use ringlane_types::hash::KeyHash;
use ringlane_types::request::{ItemRef, Request, Value};
use ringlane_types::time::{Deadline, Instant};

/// The size of a checkpoint without its blocks and its key.
const CHECKPOINT_BYTES: usize = 512;

/// The checkpoints of the transaction that is at work.
#[derive(Default)]
pub(crate) struct Checkpoints {
    by_item: BTreeMap<u32, Checkpoint>,
    bytes: usize,
    /// How long the journal was before the first.
    journal_bytes: usize,
    /// It is between two slices.
    is_paused: bool,
    /// None may begin.
    is_held_back: bool,
}

impl Checkpoints {
    #[inline]
    pub(crate) fn are_none(&self) -> bool {
        self.by_item.is_empty()
    }
}

/// What is needed to bring one collection back.
struct Checkpoint {
    key: Vec<u8>,
    hash: KeyHash,
    head: Head,
    deadline: Deadline,
}

impl Shard {
    /// Ends a slice of a transaction, which began with [`Shard::hold_change`]. It `pauses` if records are half changed.
    pub fn end_slice(&mut self, pauses: bool) {
        self.collections.replication.checkpoints.is_paused = pauses;
        self.hold_change(pauses);
    }

    /// Whether they are: then none may be saved.
    #[inline]
    pub fn is_mid_transaction(&self) -> bool {
        self.collections.replication.checkpoints.is_paused
    }

    /// Sets whether transactions may begin. They must not while a caller waits for a journal
    /// position at which no transaction is open.
    pub fn admit_transactions(&mut self, admits: bool) {
        self.collections.replication.checkpoints.is_held_back = !admits;
    }

    /// See [`Shard::admit_transactions`].
    pub fn admits_transactions(&self) -> bool {
        !self.collections.replication.checkpoints.is_held_back
    }

    /// Bytes of the checkpoints, and of the journal's records that wait for their end.
    pub fn checkpoint_bytes(&self) -> usize {
        let checkpoints = &self.collections.replication.checkpoints;
        let bytes = checkpoints.bytes + self.collections.block_undo.bytes();
        if checkpoints.are_none() { 0 } else { bytes + self.journal_bytes() }
    }

    /// Remembers the large collection of a key until [`Shard::end_checkpoints`].
    pub fn checkpoint(&mut self, (key, hash): (&[u8], KeyHash), now: Instant) {
        self.finish_backlog(key, hash, now);
        let Some(head) = self.collection_of(&naming((key, hash)), now) else { return };
        if !self.save_blocks(&head) {
            return;
        }
        self.pin(head.item);
        let checkpoint =
            Checkpoint { key: key.to_vec(), hash, head, deadline: self.deadline_of(&head) };
        let journal_bytes = self.journal_records().len();
        let checkpoints = &mut self.collections.replication.checkpoints;
        if checkpoints.are_none() {
            (checkpoints.bytes, checkpoints.journal_bytes) = (0, journal_bytes);
        }
        checkpoints.bytes += CHECKPOINT_BYTES + key.len();
        checkpoints.by_item.insert(head.item.0, checkpoint);
    }

    /// Ends all checkpoints. If it `restores`, their keys have what they had then.
    pub fn end_checkpoints(&mut self, restores: bool, now: Instant) {
        let checkpoints = &mut self.collections.replication.checkpoints;
        let (all, journal_bytes) =
            (std::mem::take(&mut checkpoints.by_item), checkpoints.journal_bytes);
        if restores && self.has_journal() && !all.is_empty() {
            let keys: BTreeSet<_> = all.values().map(|it| (it.hash.database(), &*it.key)).collect();
            self.unjournal(|key| keys.contains(&(key.database, key.bytes)), journal_bytes);
        }
        for checkpoint in all.into_values() {
            let item = checkpoint.head.item;
            self.changing(|shard| {
                if restores {
                    shard.restore(checkpoint, now);
                } else {
                    shard.release_blocks(item, &mut { u32::MAX });
                }
                shard.unpin(item);
            });
        }
    }

    fn restore(&mut self, checkpoint: Checkpoint, now: Instant) {
        let Checkpoint { key, hash, head, deadline } = checkpoint;
        let request = naming((&key, hash));
        self.record_replica(&key, hash, now);
        self.journal_later();
        // A blocked client may have found no elements between two slices.
        self.record_filled(&request);
        let bytes = self.restore_blocks(&head);
        self.next_cas = head.version;
        if self.pins.is_dead(head.item) && !self.revive(&request, head.item, now) {
            return self.remove_record(&key, hash);
        }
        self.record_length(&Head::read(self.slab.memory(), head.item), bytes);
        let value = Value::Whole(b"");
        let live = LiveRecord { deadline, flags: 0, marks: head.marks, token: None, value };
        self.stamp(&request, head.version, &live, now)
            .expect("a large one has room for a deadline");
    }

    /// Links a removed but still pinned item to its key again. Returns false if the index is full.
    pub(crate) fn revive(&mut self, request: &Request<'_>, item: ItemRef, now: Instant) -> bool {
        self.drop_record(request.key, request.hash);
        // The item was counted before, so the limit on items does not apply.
        let items_max = std::mem::replace(&mut self.items_max, u64::MAX);
        let overdraft = self.allow_overdraft(crate::Overdraft::Restore);
        let has_capacity = self.make_index_space(request.hash, now);
        self.allow_overdraft(overdraft);
        self.items_max = items_max;
        if !has_capacity {
            return false;
        }
        self.pins.revive(item);
        let head = Head::read(self.slab.memory(), item);
        self.link(request, item, &head.shape(self.slab.memory()), self.deadline_of(&head));
        true
    }
}
