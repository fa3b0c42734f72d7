//! Writes a key as the log records that rebuild it, for a follower that copies its leader's keys.
//!
//! A large collection is [exported](Shard::begin_pinned_export) over several calls, as it was at the
//! first. Reading it at once would stall the core, and need its memory a second time.

use crate::Shard;
use crate::observers::journal::journal_item;
use ringlane_journal::JournalItem;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::time::Instant;

/// The rest of a large collection. It keeps the collection's memory in use until it has ended.
#[derive(Debug)]
#[must_use]
pub struct KeyCopy {
    key: KeyBuf,
    /// The metadata of the next record.
    item: JournalItem,
    export: u64,
}

/// Takes a [stray](ringlane_journal::Placement) out of a follower's shard, over several calls.
#[derive(Debug, Default)]
pub struct StrayReader {
    rest: Option<KeyCopy>,
    records: Vec<u8>,
}

impl StrayReader {
    /// Reads about `bytes` more of `key`. After the last, removes it and returns the records that rebuild it.
    pub fn read(
        &mut self,
        key: Key<'_>,
        bytes: usize,
        shard: &mut Shard,
        now: Instant,
    ) -> Option<Vec<u8>> {
        self.rest = match self.rest.take() {
            Some(rest) => shard.continue_copy(rest, bytes, &mut self.records),
            None => shard.begin_copy(key, bytes, shard.expiry_time(now), &mut self.records),
        };
        self.rest.is_none().then(|| {
            shard.drop_stray(key, self.records.len(), now);
            std::mem::take(&mut self.records)
        })
    }
}

impl Shard {
    /// Appends the records from which [`Shard::replay_changes`] rebuilds a key, with its version, or
    /// removes it if it is missing here.
    pub fn copy_as_changes(&self, key: Key<'_>, now: Instant, out: &mut Vec<u8>) {
        self.observers.put_state(key, now, &self.items, &self.versions, out);
    }

    /// Whether the value of a key has more than `bytes`.
    pub fn is_larger_than(&self, key: Key<'_>, bytes: usize) -> bool {
        let found = self.items.find_any(key.bytes, self.items.hash_key(key));
        found.is_some_and(|(_, head)| head.value_bytes(self.items.memory()) > bytes)
    }

    /// Like [`Shard::copy_as_changes`], but appends only about `bytes` of a large collection, and
    /// returns its rest.
    pub fn begin_copy(
        &mut self,
        key: Key<'_>,
        bytes: usize,
        now: Instant,
        out: &mut Vec<u8>,
    ) -> Option<KeyCopy> {
        let hash = self.items.hash_key(key);
        let record = self.versions.record(key.bytes, hash, now, &self.items);
        if let Some(item) = record.and_then(|it| Some(journal_item(&it, &it.item?)))
            && let Some(export) = self.begin_pinned_export((key.bytes, hash), now)
        {
            return self.continue_copy(KeyCopy { key: key.into(), item, export }, bytes, out);
        }
        self.copy_as_changes(key, now, out);
        None
    }

    /// Appends about `bytes` more of a collection, and returns its rest.
    pub fn continue_copy(
        &mut self,
        mut copy: KeyCopy,
        bytes: usize,
        out: &mut Vec<u8>,
    ) -> Option<KeyCopy> {
        let (full, mut piece) = (out.len() + bytes, Vec::new());
        while out.len() < full {
            piece.clear();
            let has_more = self.export(copy.export, full - out.len(), &mut piece);
            if let [_value_type, elements @ ..] = &piece[..]
                && !elements.is_empty()
            {
                copy.item.put(copy.key.get(), out, |out| out.extend_from_slice(elements));
                copy.item.is_first = false;
            }
            if !has_more.expect("a pinned export outlives its key") {
                return None;
            }
        }
        Some(copy)
    }

    /// Gives up the rest of a collection.
    pub fn abandon_copy(&mut self, KeyCopy { export, .. }: KeyCopy) {
        self.abandon_move(export);
    }
}
