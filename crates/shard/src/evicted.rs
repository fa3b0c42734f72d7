//! Buffers the metadata of evicted items for one turn, while a watcher is tracking evictions.
//!
//! Rejected alternative: the change feed, which looks up the record of every write twice and has no
//! data on a removed item.

use std::mem;

use super::item::{self, FETCHED, Head};
use super::{Shard, stats};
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

/// Those since they were last asked for.
#[derive(Default)]
pub(super) struct Evicted {
    items: Vec<EvictedItem>,
    /// Their keys, one after another.
    keys: Vec<u8>,
    lost: u64,
}

impl Shard {
    /// Starts or stops recording evicted items. The caller must take them after each turn.
    pub fn track_evictions(&mut self, follow: bool) {
        if follow != self.evicted.is_some() {
            self.evicted = follow.then(Box::default);
        }
    }

    /// Visits and discards the items evicted since the last call. Returns the number of items that
    /// did not fit in the buffer.
    pub fn take_evicted(&mut self, mut visit: impl FnMut(Key<'_>, &EvictedItem)) -> u64 {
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

    #[cold]
    #[inline(never)]
    pub(super) fn record_evicted(&mut self, head: &Head) {
        let memory = self.slab.memory();
        let key = head.full_key(memory);
        let item = EvictedItem {
            was_fetched: head.has(FETCHED),
            deadline: self.deadline_of(head),
            class: stats::class_number(self.slab.class_of(head.item)),
            value_bytes: head.value_bytes(memory) as u32,
            used_at: self.used_at(head),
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
