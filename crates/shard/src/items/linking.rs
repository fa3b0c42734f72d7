//! Adds items to the index, the TTL wheel and the accounting, and removes them again.

use super::Items;
use crate::counters::Counters;
use ringlane_memory::index::Entry;
use ringlane_memory::item::{self, EXTENDED, HAS_TTL, Head, NO_CHAIN, Shape};
use ringlane_types::ValueType;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, Key};
use ringlane_types::request::{ItemRef, Request, Staged};
use ringlane_types::time::{Deadline, Instant};

/// A new value with its metadata.
pub(crate) struct Put<'a> {
    pub(crate) database: Database,
    pub(crate) flags: u32,
    /// Not in the past.
    pub(crate) deadline: Deadline,
    pub(crate) marks: u8,
    pub(crate) version: u64,
    pub(crate) content: Content<'a>,
}

/// The source of a new value.
#[derive(Clone, Copy)]
pub(crate) enum Content<'a> {
    /// Outside the shard.
    Bytes(&'a [u8]),
    /// A staged item.
    Staged(Staged),
}

impl Content<'_> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Content::Bytes(bytes) => bytes.len(),
            Content::Staged(staged) => staged.value_bytes as usize,
        }
    }
}

/// The layouts before and after a write in place, and the item's new access time.
pub(crate) struct Rewrite {
    pub(crate) old_shape: Shape,
    pub(crate) shape: Shape,
    pub(crate) accessed: u32,
}

/// Why an item is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RemovalReason {
    /// Deleted, replaced or moved: counted by the caller.
    Removed,
    /// Evicted to free space.
    Evicted,
    /// Its deadline passed.
    Expired,
    /// Stored before a flush.
    Flushed,
}

impl Items {
    /// Replaces an unchained item within its chunk, which has the right class for the new value.
    #[inline(always)]
    pub(crate) fn rewrite(
        &mut self,
        old: &Head,
        rewrite: Rewrite,
        key: &[u8],
        value: &[u8],
        put: &Put<'_>,
        now: Instant,
    ) {
        let Rewrite { old_shape, shape, accessed } = rewrite;
        let (memory, class) = (self.slab.memory(), self.slab.class_of(old.item));
        let linked = old_shape.has(HAS_TTL) && item::previous(memory, old.item) != 0;
        let keeps_slot =
            linked && !put.deadline.is_never() && put.deadline >= self.deadline_of(old);
        let links =
            keeps_slot.then(|| (item::previous(memory, old.item), item::next(memory, old.item)));
        if linked && !keeps_slot {
            self.wheel.unlink(self.slab.memory_mut(), old.item);
        }
        if old.is_typed() {
            self.count_collection(old.item, -1, -(old_shape.item_bytes() as i64));
        }
        self.write_head(old.item, &shape, put, NO_CHAIN, accessed, now);
        let memory = self.slab.memory_mut();
        let at = item::offset(old.item) + shape.key_offset();
        if shape.key_offset() != old_shape.key_offset() {
            memory[at..at + key.len()].copy_from_slice(key);
        }
        if old.has(EXTENDED) {
            // The old item may have had another type.
            item::write_extended(memory, at, Key { database: put.database, bytes: key });
        }
        let at = at + key.len();
        memory[at..at + value.len()].copy_from_slice(value);
        match links {
            Some((previous, next)) => {
                item::set_previous(memory, old.item, previous);
                item::set_next(memory, old.item, next);
            }
            None if !put.deadline.is_never() => self.wheel.link(memory, old.item),
            None => {}
        }
        // The item moves to the current epoch.
        if old.epoch() != self.flush.epoch {
            self.flush.count_moved(put.database, old.epoch(), self.flush.epoch);
        }
        let class = &mut self.class_counters[class as usize];
        class.item_bytes =
            class.item_bytes + shape.item_bytes() as u64 - old_shape.item_bytes() as u64;
    }

    /// Links a written item into the index and the wheel.
    pub(crate) fn link(
        &mut self,
        request: &Request<'_>,
        item: ItemRef,
        shape: &Shape,
        deadline: Deadline,
        counters: &mut Counters,
    ) {
        debug_assert!(self.may_change());
        self.index.insert(self.slab.memory_mut(), request.hash, item);
        self.occupancy.count(request.hash, 1);
        self.mark_saved(item);
        if !deadline.is_never() {
            self.wheel.link(self.slab.memory_mut(), item);
        }
        self.account_in(item, shape.item_bytes());
        counters.total_items += 1;
        self.grow_index();
    }

    /// Writes header and extensions of an item.
    #[inline(always)]
    pub(crate) fn write_head(
        &mut self,
        item: ItemRef,
        shape: &Shape,
        put: &Put<'_>,
        chain: u32,
        accessed: u32,
        now: Instant,
    ) {
        let code = if shape.has(HAS_TTL) { self.deadline_code(item, put.deadline, now) } else { 0 };
        let memory = self.slab.memory_mut();
        shape.write(
            memory,
            item,
            put.version,
            accessed,
            shape.key_len(),
            put.marks,
            self.flush.epoch,
            put.flags,
            code,
            chain,
        );
    }

    #[inline(always)]
    pub(crate) fn remove_entry(&mut self, hash: KeyHash, entry: Entry) {
        self.index.remove(self.slab.memory_mut(), hash, entry);
        self.occupancy.count(hash, -1);
    }

    /// Removes an item from the index, and returns its hash.
    #[inline]
    pub(crate) fn unindex(&mut self, head: &Head) -> KeyHash {
        let hash = self.hash_of(head);
        let entry = self.index.entry_of(self.slab.memory(), hash, head.item);
        self.remove_entry(hash, entry.expect("a live item is indexed"));
        hash
    }

    /// Removes an item that has left the index from the wheel and the accounting; its memory stays.
    #[inline]
    pub(crate) fn detach(&mut self, head: &Head) {
        debug_assert!(self.may_change());
        if head.has(HAS_TTL) && item::previous(self.slab.memory(), head.item) != 0 {
            self.wheel.unlink(self.slab.memory_mut(), head.item);
        }
        self.account_out(head);
    }

    /// Gives another key to a chained item that has been removed and is still pinned. The key must fit
    /// into its chunk.
    pub(crate) fn rewrite_key(&mut self, item: ItemRef, key: Key<'_>) {
        assert!(self.pins.is_dead(item), "the index finds an item by its key");
        let memory = self.slab.memory();
        let head = Head::read(memory, item);
        let (value_type, old) = (head.value_type(memory), head.shape(memory));
        let extended = match value_type {
            ValueType::String => item::extended_mark(key.database, key.len()),
            _ => EXTENDED,
        };
        let extensions = old.extensions & !EXTENDED | extended;
        let shape = Shape { key_bytes: key.len(), extensions, ..old };
        assert!(shape.chunk_bytes() <= self.slab.chunk_bytes_of(item), "the key fits");
        assert!(shape.has(HAS_TTL), "a chained item has a TTL block");
        let chain = head.chain(memory).expect("its value is elsewhere");
        let (flags, code) = (head.flags(memory), head.deadline_code(memory));
        let Head { version, accessed, marks, .. } = head;
        let (memory, epoch) = (self.slab.memory_mut(), self.flush.epoch);
        shape.write(
            memory,
            item,
            version,
            accessed,
            shape.key_len(),
            marks,
            epoch,
            flags,
            code,
            chain,
        );
        let at = item::offset(item) + shape.key_offset();
        memory[at..at + key.len()].copy_from_slice(key.bytes);
        if shape.has(EXTENDED) {
            item::write_typed(memory, at, key, value_type);
        }
    }

    /// Links a removed but still pinned item to its key again. The index must have capacity.
    pub(crate) fn relink(&mut self, request: &Request<'_>, item: ItemRef, counters: &mut Counters) {
        self.pins.revive(item);
        let head = Head::read(self.slab.memory(), item);
        self.link(
            request,
            item,
            &head.shape(self.slab.memory()),
            self.deadline_of(&head),
            counters,
        );
    }
}
