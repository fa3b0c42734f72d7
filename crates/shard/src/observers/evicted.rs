//! Buffers the keys and metadata of evicted items for one event-loop iteration, while a client
//! watches evictions (memcached's `watch evictions`).
//!
//! Rejected alternative: the change feed (`changes`), which looks up the record of every write
//! twice and has no data on a removed item.

use std::mem;

use super::Observers;
use crate::items::Items;
use crate::items::accounting::class_number;
use ringlane_memory::item::{self, FETCHED, Head};
use ringlane_types::key::{Database, Key};
use ringlane_types::time::{Deadline, Instant};

/// Limits on the items, and the bytes of their keys, that are buffered until the watcher takes
/// them. Further items are only counted.
const ITEMS_MAX: usize = 4096;
const KEY_BYTES_MAX: usize = 256 << 10;

/// An item that was evicted.
#[derive(Clone, Copy, Debug)]
pub struct EvictedItem {
    /// Whether it was ever read.
    pub was_fetched: bool,
    /// When it would have expired.
    pub deadline: Deadline,
    /// The number of its slab class, from 1.
    pub class: u8,
    /// The length of its value.
    pub value_bytes: u32,
    used_at: u32,
    database: Database,
    key_bytes: u32,
}

impl EvictedItem {
    /// Whole seconds since it was last used.
    pub fn idle_seconds(&self, now: Instant) -> u32 {
        item::seconds_between(self.used_at, item::stamp(now))
    }
}

/// Evicted items that have not been taken yet.
#[derive(Default)]
pub(crate) struct Evicted {
    items: Vec<EvictedItem>,
    /// Their keys, one after another.
    keys: Vec<u8>,
    lost: u64,
}

impl Observers {
    pub(crate) fn track_evictions(&mut self, follow: bool) {
        if follow != self.evicted.is_some() {
            self.evicted = follow.then(Box::default);
        }
    }

    pub(crate) fn take_evicted(&mut self, mut visit: impl FnMut(Key<'_>, &EvictedItem)) -> u64 {
        let Some(evicted) = &mut self.evicted else { return 0 };
        let mut keys = &evicted.keys[..];
        for item in evicted.items.drain(..) {
            let (bytes, rest) = keys.split_at(item.key_bytes as usize);
            keys = rest;
            visit(Key { database: item.database, bytes }, &item);
        }
        evicted.keys.clear();
        mem::take(&mut evicted.lost)
    }

    /// Records an item that is about to be evicted, if evictions are tracked.
    #[inline]
    pub(crate) fn track_evicted(&mut self, head: &Head, items: &Items) {
        if self.evicted.is_some() {
            self.record_evicted(head, items);
        }
    }

    #[cold]
    #[inline(never)]
    fn record_evicted(&mut self, head: &Head, items: &Items) {
        let memory = items.memory();
        let key = head.full_key(memory);
        let item = EvictedItem {
            was_fetched: head.has(FETCHED),
            deadline: items.deadline_of(head),
            class: class_number(items.slab().class_of(head.item)),
            value_bytes: head.value_bytes(memory) as u32,
            used_at: items.used_at(head),
            database: key.database,
            key_bytes: key.bytes.len() as u32,
        };
        let Some(evicted) = &mut self.evicted else { return };
        if evicted.items.len() == ITEMS_MAX || evicted.keys.len() > KEY_BYTES_MAX {
            evicted.lost += 1;
        } else {
            evicted.items.push(item);
            evicted.keys.extend_from_slice(key.bytes);
        }
    }
}
