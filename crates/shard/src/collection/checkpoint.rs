//! Checkpoints of large collections and of [renamed](crate::commands::renaming) values for rolling back a
//! cluster transaction, and the shard's state for a transaction that spans several event-loop iterations.
//!
//! A checkpoint pins the item so that its memory is not freed, and `block_undo` preserves a
//! collection's elements by copy-on-write.

use std::collections::{BTreeMap, BTreeSet};

use super::{Collections, record_length};
use crate::allocator::Allocator;
use crate::items::Items;
use crate::items::linking::RemovalReason;
use crate::keyspace::{Keyspace, naming};
use crate::observers::Observers;
use crate::versions::records::LiveRecord;
use ringlane_memory::item::{self, Head};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::request::{ItemRef, Value};
use ringlane_types::time::{Deadline, Instant};
use ringlane_types::{Budget, ValueType};

/// The size of a checkpoint without its blocks and its key.
const CHECKPOINT_BYTES: usize = 512;

/// The checkpoints of the running transaction.
#[derive(Default)]
pub(crate) struct Checkpoints {
    by_item: BTreeMap<u32, Checkpoint>,
    bytes: usize,
    /// Journal length at the first checkpoint.
    journal_bytes: usize,
    /// The transaction has renamed a value in place.
    has_renamed: bool,
    /// An item on its way to another key, and its deadline. It has a pin of its own.
    leaving: Option<(ItemRef, Deadline)>,
    /// The last of the transaction's [keys in use](ringlane_memory::keys_in_use).
    last_used: Option<KeyHash>,
    /// The transaction is between slices.
    is_paused: bool,
    /// No transaction may begin.
    is_held_back: bool,
}

/// The state needed to restore one item.
struct Checkpoint {
    key: KeyBuf,
    hash: KeyHash,
    head: Head,
    deadline: Deadline,
}

impl Checkpoints {
    /// Whether the journal's records have to stay in the shard until the checkpoints end.
    #[inline]
    pub(crate) fn holds_records(&self) -> bool {
        !self.by_item.is_empty() || self.has_renamed
    }

    pub(crate) fn contains(&self, item: ItemRef) -> bool {
        self.by_item.contains_key(&item.0)
    }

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
        if self.by_item.is_empty() { 0 } else { bytes + observers.journal_bytes() }
    }

    /// Checkpoints the item in `head`, unless its value is in the same chunk.
    pub(crate) fn add_checkpoint(&mut self, hash: KeyHash, head: Head, keys: &mut Keyspace<'_>) {
        if head.chain(keys.items.memory()).is_none() {
            return;
        }
        keys.observers.save_blocks(&head, keys.items);
        keys.items.pin(head.item);
        let key = KeyBuf::from(head.full_key(keys.items.memory()));
        let journal_bytes = keys.observers.journal_records(keys.items, keys.versions).len();
        if self.by_item.is_empty() {
            self.bytes = 0;
            self.journal_bytes = journal_bytes;
        }
        self.bytes += CHECKPOINT_BYTES + key.bytes.len();
        let deadline = keys.items.deadline_of(&head);
        self.by_item.insert(head.item.0, Checkpoint { key, hash, head, deadline });
    }

    /// Moves a checkpointed item by calling `relocate`, and with it its pin and its saved blocks.
    pub(crate) fn relocate(
        &mut self,
        from: ItemRef,
        to: ItemRef,
        keys: &mut Keyspace<'_>,
        relocate: impl FnOnce(&mut Keyspace<'_>),
    ) {
        let mut checkpoint = self.by_item.remove(&from.0).expect("the item has a checkpoint");
        keys.items.unpin(from, keys.observers);
        relocate(keys);
        keys.items.pin(to);
        if has_blocks(to, keys.items) {
            keys.observers.adopt_saved_blocks(from, to, keys.items);
        }
        checkpoint.head.item = to;
        self.by_item.insert(to.0, checkpoint);
    }

    /// Pins an item until [`Checkpoints::take_renamed`], and makes sure that a rollback restores its key.
    pub(crate) fn hold_for_rename(&mut self, hash: KeyHash, head: Head, keys: &mut Keyspace<'_>) {
        keys.items.pin_exempt(head.item);
        self.leaving = Some((head.item, keys.items.deadline_of(&head)));
        self.has_renamed = true;
        // Before the transaction has written an item, its coordinator has kept what that replaces.
        if head.version != keys.versions.next_version() && !self.contains(head.item) {
            self.add_checkpoint(hash, head, keys);
        }
    }

    /// The item that is leaving its key, and its deadline. The caller unpins the item.
    pub(crate) fn take_renamed(&mut self) -> Option<(ItemRef, Deadline)> {
        self.leaving.take()
    }

    pub(crate) fn end_checkpoints(
        &mut self,
        restores: bool,
        now: Instant,
        allocator: &mut Allocator,
        collections: &mut Collections,
        keys: &mut Keyspace<'_>,
    ) {
        self.has_renamed = false;
        if let Some((item, _)) = self.leaving.take() {
            keys.changing(|keys| keys.items.unpin(item, keys.observers));
        }
        let all = std::mem::take(&mut self.by_item);
        if restores && !all.is_empty() {
            let undone = BTreeSet::from_iter(all.values().map(|it| it.key.get()));
            keys.observers.unjournal(&undone, self.journal_bytes, keys.items, keys.versions);
            for checkpoint in all.values() {
                keys.changing(|keys| restore_name(checkpoint, &undone, keys));
            }
        }
        for checkpoint in all.into_values() {
            let item = checkpoint.head.item;
            keys.changing(|keys| {
                if restores {
                    restore(checkpoint, now, allocator, collections, keys);
                } else if has_blocks(item, keys.items) {
                    keys.observers.release_blocks(item, &mut { Budget::UNLIMITED }, keys.items);
                }
                keys.items.unpin(item, keys.observers);
            });
        }
    }
}

fn has_blocks(item: ItemRef, items: &Items) -> bool {
    items.type_of(&Head::read(items.memory(), item)) != ValueType::String
}

/// Gives a renamed item its former key. The journal has no changes of the keys that are `undone`.
fn restore_name(checkpoint: &Checkpoint, undone: &BTreeSet<Key<'_>>, keys: &mut Keyspace<'_>) {
    let head = Head::read(keys.items.memory(), checkpoint.head.item);
    let latest = KeyBuf::from(head.full_key(keys.items.memory()));
    if latest == checkpoint.key {
        return;
    }
    if !keys.items.pins().is_dead(head.item) {
        if !undone.contains(&latest.get()) {
            let hash = keys.items.hash_of(&head);
            keys.observers.journal_drop(&latest.bytes, hash, keys.items, keys.versions);
        }
        keys.items.remove(&head, RemovalReason::Removed, keys.observers);
    }
    keys.items.rewrite_key(head.item, checkpoint.key.get());
}

fn restore(
    checkpoint: Checkpoint,
    now: Instant,
    allocator: &mut Allocator,
    collections: &mut Collections,
    keys: &mut Keyspace<'_>,
) {
    let Checkpoint { key, hash, head, deadline } = checkpoint;
    let key = &key.bytes;
    let request = naming((key, hash));
    keys.observers.record_replica(key, hash, now, keys.items, keys.versions);
    keys.observers.journal_later();
    // A blocked client may have found no elements between two slices.
    collections.record_filled(&request);
    let bytes =
        has_blocks(head.item, keys.items).then(|| keys.observers.restore_blocks(&head, keys.items));
    keys.versions.set_next_version(head.version);
    if keys.items.pins().is_dead(head.item) {
        item::set_marks(keys.items.memory_mut(), head.item, head.marks);
        if !allocator.revive(&request, head.item, now, keys) {
            return keys.remove_record(key, hash);
        }
    }
    if let Some(bytes) = bytes {
        let head = Head::read(keys.items.memory(), head.item);
        record_length(&head, bytes, keys.items, keys.versions);
    }
    let value = Value::Whole(b"");
    let live = LiveRecord { deadline, flags: 0, marks: head.marks, token: None, value };
    allocator
        .stamp_record(&request, head.version, &live, now, keys)
        .expect("a large one has room for a deadline");
}
