//! Stores a stream's consumer-group state as sorted *rows* inside the stream, between its first
//! element (the floor) and its entries.
//!
//! A row is an element with the id 0, which no entry has. Groups are therefore saved, copied,
//! logged and replicated with their stream, and no other code knows about them. A row's strings are
//! a [`RowKey`] and values:
//!
//! | kind | name | id | values |
//! | --- | --- | --- | --- |
//! | [`Consumer`](Kind::Consumer) | consumer | | time of last attempt; time of last delivery, or -1 |
//! | [`Group`](Kind::Group) | | | last delivered id; entries read, or -1 (not in snapshot format 2) |
//! | [`Owned`](Kind::Owned) | consumer | entry | |
//! | [`Pending`](Kind::Pending) | | entry | consumer, time of last delivery, delivery count |

use std::ops::Range;

use super::entries::Entry;
use crate::command_context::{CommandContext, Outcome, Refusal};
use crate::memory::Memory;
use crate::progress::PAUSED;
use ringlane_types::call::{Arguments, integer};
use ringlane_types::data::DataWriter;
use ringlane_types::values::stream_id::StreamId;

/// The slice cost, in elements, of handling a few rows, each of which needs a search.
pub(super) const ROW_ELEMENTS: usize = 4;

/// Maximum group or consumer name: each pending entry stores both twice. Forged rows may exceed it.
pub(super) const NAME_BYTES_MAX: usize = 4096;

/// Few rows are longer.
const ROW_BYTES: usize = 192;

/// What a row is about.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind {
    Consumer,
    Group,
    Owned,
    Pending,
}

/// The sort key of a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RowKey<'k> {
    pub(super) group: &'k [u8],
    kind: u8,
    pub(super) name: &'k [u8],
    pub(super) id: StreamId,
}

impl Kind {
    /// The key of the first row of this kind that a group could have.
    pub(super) fn of(self, group: &[u8]) -> RowKey<'_> {
        // Not `b""`: `memcmp` with AVX-512 is slow at an address without memory, even for no bytes.
        RowKey { group, kind: self as u8, name: &group[..0], id: StreamId(0) }
    }
}

impl<'k> RowKey<'k> {
    pub(super) fn is(self, kind: Kind) -> bool {
        self.kind == kind as u8
    }

    pub(super) fn named(self, name: &'k [u8]) -> Self {
        Self { name, ..self }
    }

    pub(super) fn at(self, id: StreamId) -> Self {
        Self { id, ..self }
    }

    /// The row of this key that has these values.
    pub(super) fn with(self, values: &[&[u8]]) -> NewRow<'k> {
        let mut words = Vec::with_capacity(ROW_BYTES);
        let id = self.id.0.to_be_bytes();
        for word in [self.group, &[self.kind], self.name, &id].iter().chain(values) {
            Arguments::push(&mut words, word);
        }
        NewRow { key: self, words }
    }
}

/// An encoded row, ready to insert.
pub(super) struct NewRow<'k> {
    key: RowKey<'k>,
    words: Vec<u8>,
}

/// An entry that was delivered and is not acknowledged.
#[derive(Default)]
pub(super) struct Pending {
    pub(super) consumer: Vec<u8>,
    pub(super) delivered: i64,
    pub(super) deliveries: i64,
}

pub(super) fn id_of(word: Option<&[u8]>) -> StreamId {
    StreamId(word.and_then(|word| word.try_into().ok()).map_or(0, u128::from_be_bytes))
}

pub(super) fn number_of(word: Option<&[u8]>) -> i64 {
    word.and_then(integer).unwrap_or(0)
}

/// The key and values of an element, or of its beginning, unless it is an entry.
#[inline(always)]
pub(super) fn row(element: &[u8]) -> Option<(RowKey<'_>, Arguments<'_>)> {
    let (StreamId(0), mut words) = Entry::plain(element)? else { return None };
    let (group, kind, name) = (words.next()?, *words.next()?.first()?, words.next()?);
    (group.len().max(name.len()) <= NAME_BYTES_MAX).then_some(())?;
    Some((RowKey { group, kind, name, id: id_of(words.next()) }, words))
}

impl<M: Memory> CommandContext<'_, '_, M> {
    pub(super) fn row_at(&self, index: usize) -> (RowKey<'_>, Arguments<'_>) {
        row(self.collection.elements.beginning_at(index, self.memory)).unwrap_or_default()
    }

    /// Returns the index of the first element that is not a row for which `is_before` holds, and
    /// that element if it is at hand.
    fn first_row_not(&self, is_before: impl Fn(RowKey<'_>) -> bool) -> (usize, Option<&[u8]>) {
        let is_before = |element: &[u8]| row(element).is_some_and(|(key, _)| is_before(key));
        self.collection.elements.partition_point(false, self.memory, is_before)
    }

    /// The consecutive rows from `first` on whose keys satisfy `holds`.
    fn rows_from(&self, first: RowKey<'_>, holds: impl Fn(RowKey<'_>) -> bool) -> Range<usize> {
        let (start, _) = self.first_row_not(|key| key < first);
        start..self.first_row_not(|key| key < first || holds(key)).0.max(start)
    }

    pub(super) fn rows_of_group(&self, group: &[u8]) -> Range<usize> {
        self.rows_from(Kind::Consumer.of(group), |key| key.group == group)
    }

    pub(super) fn rows_of_kind(&self, kind: Kind, group: &[u8]) -> Range<usize> {
        self.rows_from(kind.of(group), |key| key.group == group && key.is(kind))
    }

    /// The rows from `first` on that differ from it only in their ids, up to `last`.
    pub(super) fn rows_until(&self, first: RowKey<'_>, last: StreamId) -> Range<usize> {
        self.rows_from(first, |key| key <= first.at(last))
    }

    /// Returns a row's index and values, or else its insertion point.
    fn find_row(&self, key: RowKey<'_>) -> Result<(usize, Arguments<'_>), usize> {
        let (index, element) = self.first_row_not(|other| other < key);
        let elements = &self.collection.elements;
        let next = || (index < elements.count()).then(|| elements.beginning_at(index, self.memory));
        match element.or_else(next).and_then(row) {
            Some((found, values)) if found == key => Ok((index, values)),
            _ => Err(index),
        }
    }

    pub(super) fn values(&self, key: RowKey<'_>) -> Option<Arguments<'_>> {
        Some(self.find_row(key).ok()?.1)
    }

    /// Stores all rows, or none if memory runs out: replaced rows stay until all are inserted.
    pub(super) fn put_rows(&mut self, rows: &[NewRow<'_>]) -> Outcome {
        let (mut inserted, mut replaced) = (Vec::new(), Vec::new());
        for row in rows {
            let found = self.find_row(row.key).map(|(index, _)| index);
            let index = found.unwrap_or_else(|index| index);
            if let Err(refusal) = self.insert_plain(index, StreamId(0), &row.words) {
                for index in inserted.into_iter().rev() {
                    self.collection.elements.remove_range(index, 1, self.memory);
                }
                return Err(refusal);
            }
            inserted.push(index);
            replaced.extend(found.ok());
            replaced.iter_mut().for_each(|old| *old += usize::from(*old >= index));
        }
        // Among forged rows, one may have been found twice.
        replaced.sort_unstable();
        replaced.dedup();
        replaced.into_iter().rev().for_each(|index| self.remove_rows(index..index + 1));
        self.has_changed |= !rows.is_empty();
        Ok(())
    }

    pub(super) fn remove_rows(&mut self, range: Range<usize>) {
        self.collection.elements.remove_range(range.start, range.len(), self.memory);
        self.has_changed |= !range.is_empty();
    }

    pub(super) fn remove_row(&mut self, key: RowKey<'_>) {
        if let Ok((index, _)) = self.find_row(key) {
            self.remove_rows(index..index + 1);
        }
    }

    pub(super) fn pending(&self, group: &[u8], id: StreamId) -> Option<Pending> {
        let mut values = self.values(Kind::Pending.of(group).at(id))?;
        let consumer = values.next().filter(|name| name.len() <= NAME_BYTES_MAX)?.to_vec();
        Some(Pending {
            consumer,
            delivered: number_of(values.next()),
            deliveries: number_of(values.next()),
        })
    }

    /// Removes a pending entry. Returns false if the entry was not pending.
    pub(super) fn remove_pending(&mut self, group: &[u8], id: StreamId) -> bool {
        let Ok((index, mut values)) = self.find_row(Kind::Pending.of(group).at(id)) else {
            return false;
        };
        let Some(consumer) = values.next().filter(|name| name.len() <= NAME_BYTES_MAX) else {
            return false;
        };
        // The consumer's row comes before the group's.
        let owned = self.find_row(Kind::Owned.of(group).named(consumer).at(id)).map(|it| it.0);
        self.remove_rows(index..index + 1);
        if let Some(owned) = owned.ok().filter(|owned| *owned < index) {
            self.remove_rows(owned..owned + 1);
        }
        true
    }

    /// Reads rows in slices. `visit` writes the reply for one row, tallies the row, and returns the
    /// index of the next. The reply must be empty at the start. Returns the tally.
    pub(super) fn walk_rows(
        &mut self,
        range: Range<usize>,
        mut visit: impl FnMut(&mut Self, usize) -> usize,
    ) -> Result<usize, Refusal> {
        let mut index = range.start.max(self.progress.position);
        while index < range.end && self.reply_fits() {
            if self.time_left == 0 {
                self.progress.position = index;
                return Err(PAUSED);
            }
            index = visit(self, index).max(index + 1);
            self.spend(ROW_ELEMENTS, 0);
        }
        Ok(self.progress.tally)
    }

    /// Prepends the output of `write` to the reply.
    pub(super) fn reply_before(&mut self, write: impl FnOnce(&mut DataWriter<'_>)) {
        let rest = self.reply.0.len();
        write(&mut self.reply);
        self.reply.0.rotate_left(rest);
    }
}
