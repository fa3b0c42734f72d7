//! A stream's *floor*: its first element, which remembers the entries that have been removed. XSETID
//! sets it, and a group's `entries-read` and `lag` are computed from it by Redis' rules.
//!
//! The floor's id is the stream's last id if that entry is gone. Its first string has a fixed length,
//! so that a removal needs no memory. Snapshot format 2 has no such string. The lists of
//! [field names](FieldNames) follow, which releases without compact entries ignore.
//!
//! ```text
//! removed entries u64 | greatest id that XDEL has removed u128      big-endian
//! ```

use std::ops::Range;

use super::entries::{Entry, FieldNames, NAME_LISTS_MAX, NAMES_BYTES_MAX, content, split_plain};
use super::parse_id;
use crate::command_context::{CommandContext, Outcome, SYNTAX};
use crate::memory::Memory;
use crate::sequence::Reading;
use ringlane_types::call::Arguments;
use ringlane_types::values::stream_id::StreamId;

/// The entries of a longer stream are not searched for the field names that they use.
const SEARCHED_ENTRIES_MAX: usize = 256;

/// For each list of field names, an id after which no entry uses it. A stream has these once it is short of lists.
#[derive(Clone, Debug)]
pub(crate) struct LastUses([StreamId; NAME_LISTS_MAX]);

/// The content of the floor.
#[derive(Clone, Copy, Default)]
struct Floor {
    id: StreamId,
    removed: u64,
    max_deleted: StreamId,
}

impl Floor {
    fn words(self, names: FieldNames<'_>) -> Vec<u8> {
        let (mut counters, mut words) = ([0; 24], Vec::with_capacity(32 + names.0.len()));
        counters[..8].copy_from_slice(&self.removed.to_be_bytes());
        counters[8..].copy_from_slice(&self.max_deleted.0.to_be_bytes());
        Arguments::push(&mut words, &counters);
        words.extend_from_slice(names.0);
        words
    }
}

/// The field names in a floor, or in its beginning.
pub(super) fn field_names(floor: &[u8]) -> FieldNames<'_> {
    let (_, mut words) = split_plain(content(floor));
    let is_sound = words.next().is_some() && words.0.len() <= NAMES_BYTES_MAX;
    FieldNames(if is_sound { words.0 } else { b"" })
}

/// The facts about a stream from which the positions of its groups are computed.
#[derive(Clone, Copy)]
pub(super) struct History {
    pub(super) length: i64,
    pub(super) added: i64,
    /// The same, but it wraps around as in Redis.
    pub(super) added_as_shown: i64,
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
        // Entries that were trimmed before the group read them are not in its count.
        let is_passed = last < if self.length == 0 { self.last } else { self.first };
        let read = read.filter(|_| self.added > 0 && !is_passed && !self.has_gap_from(last));
        Some(self.added - read.or_else(|| self.added_up_to(last))?)
    }
}

impl<M: Memory> CommandContext<'_, '_, M> {
    fn floor(&self) -> Floor {
        let (id, mut words) =
            split_plain(content(self.collection.elements.beginning_at(0, self.memory)));
        let counters = words.next().and_then(|word| {
            let (removed, deleted) = word.split_first_chunk()?;
            Some((u64::from_be_bytes(*removed), u128::from_be_bytes(deleted.try_into().ok()?)))
        });
        let (removed, deleted) = counters.unwrap_or_default();
        Floor { id, removed, max_deleted: StreamId(deleted) }
    }

    pub(super) fn field_names(&self) -> FieldNames<'_> {
        field_names(self.collection.elements.beginning_at(0, self.memory))
    }

    /// Begins a new stream.
    pub(super) fn add_floor(&mut self) -> Outcome {
        self.insert_plain(0, StreamId(0), &Floor::default().words(FieldNames::default()))
    }

    fn set_floor(&mut self, floor: Floor) -> Outcome {
        self.replace_floor(floor.id, &floor.words(self.field_names()))
    }

    fn replace_floor(&mut self, id: StreamId, words: &[u8]) -> Outcome {
        self.prepare_plain(id, words)?;
        if !self.collection.elements.overwrite_first(&self.element, self.memory) {
            self.insert_plain(0, id, words)?;
            self.collection.elements.remove_range(1, 1, self.memory);
        }
        self.has_changed = true;
        Ok(())
    }

    /// Lets later entries share the field names of the entry `words`, if there is space for them. If it
    /// `may_forget`, names that no entry uses give way.
    pub(super) fn share_field_names(&mut self, words: Arguments<'_>, may_forget: bool) {
        let is_short_of_lists = may_forget && self.field_names().are_full();
        let unused = is_short_of_lists.then(|| self.unused_names()).flatten();
        if let Some(names) = self.field_names().with(words, unused) {
            let floor = self.floor();
            // Without memory, later entries keep their own names.
            let _ = self.replace_floor(floor.id, &floor.words(FieldNames(&names)));
            unused.into_iter().for_each(|list| self.record_use(list, self.last_id()));
        }
    }

    /// Records that the entry `id` uses a list of field names.
    #[inline]
    pub(super) fn record_use(&mut self, list: usize, id: StreamId) {
        if let Some(LastUses(ids)) = self.collection.last_uses.as_deref_mut() {
            ids[list] = ids[list].max(id);
        }
    }

    /// Finds a list of field names that no entry uses. The stream must have an entry.
    fn unused_names(&mut self) -> Option<usize> {
        let entries = self.entries();
        if self.collection.last_uses.is_none() {
            let is_short = entries.len() <= SEARCHED_ENTRIES_MAX;
            let mut ids = [if is_short { StreamId(0) } else { self.last_id() }; NAME_LISTS_MAX];
            let first = if is_short { entries.start } else { entries.end };
            self.collection.elements.visit_for(
                Reading::OfLength(0),
                first,
                self.memory,
                |element| {
                    if let Entry::Compact { id, names: Some(list @ ..NAME_LISTS_MAX), .. } =
                        Entry::of(element)
                    {
                        ids[list] = id;
                    }
                    true
                },
            );
            self.collection.last_uses = Some(Box::new(LastUses(ids)));
        }
        let oldest = self.id_at(entries.clone().next()?);
        self.collection.last_uses.as_ref()?.0.iter().position(|last| *last < oldest)
    }

    /// The greatest id that the stream has had.
    pub(super) fn last_id(&self) -> StreamId {
        match self.collection.count() {
            0 => StreamId(0),
            1 => self.floor().id,
            count => self.floor().id.max(self.id_at(count - 1)),
        }
    }

    /// The history of an existing stream.
    pub(super) fn history(&self) -> History {
        let (floor, mut entries) = (self.floor(), self.entries());
        let length = entries.len() as i64;
        History {
            length,
            added: length.saturating_add_unsigned(floor.removed),
            added_as_shown: length.wrapping_add_unsigned(floor.removed),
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
