//! A stream's *floor*: its first element, which remembers the entries that have been removed. XSETID
//! sets it, and a group's `entries-read` and `lag` are computed from it by Redis' rules.
//!
//! The floor's id is the stream's last id if that entry is gone. Its one string has a fixed length,
//! so that a removal needs no memory. Snapshot format 2 has no such string.
//!
//! ```text
//! removed entries u64 | greatest id that XDEL has removed u128      big-endian
//! ```

use std::ops::Range;

use super::{entry, parse_id};
use crate::command_context::{CommandContext, Outcome, SYNTAX};
use crate::memory::Memory;
use ringlane_types::call::Arguments;
use ringlane_types::stream_id::StreamId;

/// The content of the floor.
#[derive(Clone, Copy, Default)]
struct Floor {
    id: StreamId,
    removed: u64,
    max_deleted: StreamId,
}

impl Floor {
    fn words(self) -> Vec<u8> {
        let (mut counters, mut words) = ([0; 24], Vec::with_capacity(32));
        counters[..8].copy_from_slice(&self.removed.to_be_bytes());
        counters[8..].copy_from_slice(&self.max_deleted.0.to_be_bytes());
        Arguments::push(&mut words, &counters);
        words
    }
}

/// The facts about a stream from which the positions of its groups are computed.
#[derive(Clone, Copy)]
pub(super) struct History {
    pub(super) length: i64,
    pub(super) added: i64,
    /// The id of the first entry; 0 if there is none.
    pub(super) first: StreamId,
    pub(super) last: StreamId,
    pub(super) max_deleted: StreamId,
}

impl History {
    /// Whether XDEL has left a gap at or after `id`.
    fn has_gap_from(self, id: StreamId) -> bool {
        self.length > 0 && self.max_deleted != StreamId(0) && id <= self.max_deleted
    }

    /// The number of entries that were ever added up to `id`, if that can be known.
    fn added_up_to(self, id: StreamId) -> Option<i64> {
        let is_whole = self.max_deleted == StreamId(0) || self.max_deleted < self.first;
        match id {
            _ if self.added == 0 => Some(0),
            _ if id == self.last || self.length == 0 && id < self.last => Some(self.added),
            _ if id > self.last || id > self.first || !is_whole => None,
            _ => Some(self.added - self.length + i64::from(id == self.first)),
        }
    }

    /// The `entries-read` of a group after it delivers `id`, having delivered up to `last`.
    pub(super) fn read_after(self, read: Option<i64>, last: StreamId, id: StreamId) -> Option<i64> {
        match read {
            Some(read) if last >= self.first && !self.has_gap_from(last) => {
                Some(read.saturating_add(1))
            }
            _ => self.added_up_to(id),
        }
    }

    /// The `lag` of a group that has delivered up to `last`.
    pub(super) fn lag(self, read: Option<i64>, last: StreamId) -> Option<i64> {
        let read = read.filter(|_| self.added > 0 && !self.has_gap_from(last));
        Some(self.added - read.or_else(|| self.added_up_to(last))?)
    }
}

impl<M: Memory> CommandContext<'_, '_, M> {
    fn floor(&self) -> Floor {
        let (id, mut words) = entry(self.collection.elements.at_index(0, self.memory));
        let counters = words.next().and_then(|word| {
            let (removed, deleted) = word.split_first_chunk()?;
            Some((u64::from_be_bytes(*removed), u128::from_be_bytes(deleted.try_into().ok()?)))
        });
        let (removed, deleted) = counters.unwrap_or_default();
        Floor { id, removed, max_deleted: StreamId(deleted) }
    }

    /// Begins a new stream.
    pub(super) fn add_floor(&mut self) -> Outcome {
        self.insert_entry(0, StreamId(0), &Floor::default().words())
    }

    fn set_floor(&mut self, floor: Floor) -> Outcome {
        let words = floor.words();
        self.prepare_entry(floor.id, &words)?;
        if !self.collection.elements.overwrite_first(&self.element, self.memory) {
            self.insert_entry(0, floor.id, &words)?;
            self.collection.elements.remove_range(1, 1, self.memory);
        }
        self.has_changed = true;
        Ok(())
    }

    /// The greatest id that the stream has had.
    pub(super) fn last_id(&self) -> StreamId {
        match self.collection.count() {
            0 => StreamId(0),
            count => self.id_at(0).max(self.id_at(count - 1)),
        }
    }

    /// The history of an existing stream.
    pub(super) fn history(&self) -> History {
        let (floor, mut entries) = (self.floor(), self.entries());
        let length = entries.len() as i64;
        History {
            length,
            added: length.saturating_add_unsigned(floor.removed),
            first: entries.next().map_or(StreamId(0), |index| self.id_at(index)),
            last: self.last_id(),
            max_deleted: floor.max_deleted,
        }
    }

    /// Records entries that are about to be removed. `deleted` is their id for XDEL, and else 0.
    pub(super) fn record_removal(&mut self, range: &Range<usize>, deleted: StreamId) -> Outcome {
        if range.is_empty() {
            return Ok(());
        }
        let floor = self.floor();
        self.set_floor(Floor {
            id: if range.end == self.collection.count() { self.last_id() } else { floor.id },
            removed: floor.removed.saturating_add(range.len() as u64),
            max_deleted: floor.max_deleted.max(deleted),
        })
    }

    /// XSETID.
    pub(crate) fn set_last_id(&mut self) -> Outcome {
        let (id, mut added, mut deleted) = (parse_id(self.argument()?, 0)?, None, StreamId(0));
        while let Some(option) = self.option() {
            match &option[..] {
                _ if self.arguments.0.is_empty() => return Err(SYNTAX),
                b"ENTRIESADDED" => {
                    let count = u64::try_from(self.integer()?);
                    added = Some(count.map_err(|_| "ERR entries_added must be positive")?);
                }
                b"MAXDELETEDID" => deleted = parse_id(self.argument()?, 0)?,
                _ => return Err(SYNTAX),
            }
            if id < deleted {
                return Err(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                );
            }
        }
        if self.is_empty() {
            return Err("ERR no such key");
        }
        let (floor, entries) = (self.floor(), self.entries());
        if id < floor.max_deleted {
            return Err(
                "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
            );
        }
        if entries.clone().next_back().is_some_and(|top| id < self.id_at(top)) {
            return Err(
                "ERR The ID specified in XSETID is smaller than the target stream top item",
            );
        }
        let removed = added.map_or(Some(floor.removed), |it| it.checked_sub(entries.len() as u64));
        let removed = removed.ok_or(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        )?;
        let max_deleted = if deleted == StreamId(0) { floor.max_deleted } else { deleted };
        self.set_floor(Floor { id, removed, max_deleted })?;
        self.reply.word("OK");
        Ok(())
    }
}
