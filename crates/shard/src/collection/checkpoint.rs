//! Checkpoints of large collections for rolling back a cluster transaction, and the shard's state
//! for a transaction that spans several event-loop iterations.
//!
//! A checkpoint pins the collection's item so that its memory is not freed, and `block_undo`
//! preserves the elements by copy-on-write.

use std::collections::{BTreeMap, BTreeSet};

use super::{Collections, record_length};
use crate::allocator::Allocator;
use crate::items::Items;
use crate::keyspace::{Keyspace, naming};
use crate::observers::Observers;
use crate::versions::records::LiveRecord;
use ringlane_memory::item::Head;
use ringlane_types::Budget;
use ringlane_types::hash::KeyHash;
use ringlane_types::request::Value;
use ringlane_types::time::{Deadline, Instant};

/// The size of a checkpoint without its blocks and its key.
const CHECKPOINT_BYTES: usize = 512;

/// The checkpoints of the running transaction.
#[derive(Default)]
pub(crate) struct Checkpoints {
    by_item: BTreeMap<u32, Checkpoint>,
    bytes: usize,
    /// Journal length at the first checkpoint.
    journal_bytes: usize,
    /// The last of the transaction's [keys in use](ringlane_memory::keys_in_use).
    last_used: Option<KeyHash>,
    /// The transaction is between slices.
    is_paused: bool,
    /// No transaction may begin.
    is_held_back: bool,
}

impl Checkpoints {
    #[inline]
    pub(crate) fn are_none(&self) -> bool {
        self.by_item.is_empty()
    }
}

/// The state needed to restore one collection.
struct Checkpoint {
    key: Vec<u8>,
    hash: KeyHash,
    head: Head,
    deadline: Deadline,
}

impl Checkpoints {
    pub(crate) fn end_slice(&mut self, pauses: bool, items: &mut Items) {
        self.is_paused = pauses;
        items.hold_changes(pauses);
        if !pauses {
            items.keys_in_use.release(&mut self.last_used, &mut { Budget::UNLIMITED });
        }
    }

    pub(crate) fn use_key(&mut self, hash: KeyHash, items: &mut Items) {
        items.keys_in_use.insert(hash, &mut self.last_used);
    }

    #[inline]
    pub(crate) fn is_mid_transaction(&self) -> bool {
        self.is_paused
    }

    pub(crate) fn admit_transactions(&mut self, admits: bool) {
        self.is_held_back = !admits;
    }

    pub(crate) fn admits_transactions(&self) -> bool {
        !self.is_held_back
    }

    pub(crate) fn checkpoint_bytes(&self, observers: &Observers) -> usize {
        let bytes = self.bytes + observers.saved_block_bytes();
        if self.are_none() { 0 } else { bytes + observers.journal_bytes() }
    }

    /// Checkpoints the collection in `head`, unless it is packed.
    pub(crate) fn add_checkpoint(
        &mut self,
        key: &[u8],
        hash: KeyHash,
        head: Head,
        keys: &mut Keyspace<'_>,
    ) {
        if !keys.observers.save_blocks(&head, keys.items) {
            return;
        }
        keys.items.pin(head.item);
        let checkpoint =
            Checkpoint { key: key.to_vec(), hash, head, deadline: keys.items.deadline_of(&head) };
        let journal_bytes = keys.observers.journal_records(keys.items, keys.versions).len();
        if self.are_none() {
            (self.bytes, self.journal_bytes) = (0, journal_bytes);
        }
        self.bytes += CHECKPOINT_BYTES + key.len();
        self.by_item.insert(head.item.0, checkpoint);
    }

    pub(crate) fn end_checkpoints(
        &mut self,
        restores: bool,
        now: Instant,
        allocator: &mut Allocator,
        collections: &mut Collections,
        keys: &mut Keyspace<'_>,
    ) {
        let (all, journal_bytes) = (std::mem::take(&mut self.by_item), self.journal_bytes);
        if restores && keys.observers.has_journal() && !all.is_empty() {
            let undone: BTreeSet<_> =
                all.values().map(|it| (it.hash.database(), &*it.key)).collect();
            keys.observers.unjournal(
                |key| undone.contains(&(key.database, key.bytes)),
                journal_bytes,
                keys.items,
                keys.versions,
            );
        }
        for checkpoint in all.into_values() {
            let item = checkpoint.head.item;
            keys.changing(|keys| {
                if restores {
                    restore(checkpoint, now, allocator, collections, keys);
                } else {
                    keys.observers.release_blocks(item, &mut { Budget::UNLIMITED }, keys.items);
                }
                keys.items.unpin(item, keys.observers);
            });
        }
    }
}

fn restore(
    checkpoint: Checkpoint,
    now: Instant,
    allocator: &mut Allocator,
    collections: &mut Collections,
    keys: &mut Keyspace<'_>,
) {
    let Checkpoint { key, hash, head, deadline } = checkpoint;
    let request = naming((&key, hash));
    keys.observers.record_replica(&key, hash, now, keys.items, keys.versions);
    keys.observers.journal_later();
    // A blocked client may have found no elements between two slices.
    collections.record_filled(&request);
    let bytes = keys.observers.restore_blocks(&head, keys.items);
    keys.versions.set_next_version(head.version);
    if keys.items.pins().is_dead(head.item) && !allocator.revive(&request, head.item, now, keys) {
        return keys.remove_record(&key, hash);
    }
    record_length(&Head::read(keys.items.memory(), head.item), bytes, keys.items, keys.versions);
    let value = Value::Whole(b"");
    let live = LiveRecord { deadline, flags: 0, marks: head.marks, token: None, value };
    allocator
        .stamp_record(&request, head.version, &live, now, keys)
        .expect("a large one has room for a deadline");
}
