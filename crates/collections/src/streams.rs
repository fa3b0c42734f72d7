//! Stream commands (XADD, XTRIM, XDEL, XLEN, XRANGE) on entries of fields and values with
//! increasing ids.
//!
//! A stream is stored like a list. Each element has the id, fields and values of one of its
//! [`entries`]. The first element is not an entry but the [`floor`], so that
//! the stream still exists when no entries are left. The [`rows`] of the consumer groups are stored
//! between the floor and the entries.
//!
//! Elements from a file or a payload may hold arbitrary bytes. Such elements cause wrong replies,
//! but no other harm.

use std::ops::Range;

use crate::command_context::{CommandContext, Outcome, Refusal, SYNTAX};
use crate::layout::push_listed;
use crate::memory::Memory;
use crate::progress::Removal;
use arrayvec::ArrayVec;
use entries::{Entry, FieldNames, NAMES_BYTES_MAX, put_compact, reply_id, split_plain};
use ringlane_types::call::Arguments;
use ringlane_types::key_event::KeyEvent;
use ringlane_types::program::EventOverride;
use ringlane_types::values::stream_id::{INVALID_STREAM_ID, StreamId};
use rows::ROW_ELEMENTS;

mod delivery;
mod entries;
mod floor;
mod groups;
mod plain;
mod reports;
mod rows;
mod trim;

pub(crate) use floor::LastUses;
pub use groups::name_missing_group;
pub(crate) use plain::PlainStream;
pub use trim::{Kept, Trim};

const NOT_GREATER: Refusal =
    "ERR The ID specified in XADD is equal or smaller than the target stream top item";
const EXHAUSTED: Refusal =
    "ERR The stream has exhausted the last possible ID, unable to add more items";

fn parse_id(word: &[u8], sequence: u64) -> Result<StreamId, Refusal> {
    StreamId::parse(word, sequence).ok_or(INVALID_STREAM_ID)
}

/// Parses one end of a range into an inclusive id.
fn parse_bound(word: &[u8], is_end: bool) -> Result<StreamId, Refusal> {
    let sequence = if is_end { u64::MAX } else { 0 };
    match word {
        b"-" => Ok(StreamId(0)),
        b"+" => Ok(StreamId::MAX),
        [b'(', id @ ..] if is_end => {
            let before = parse_id(id, sequence)?.0.checked_sub(1);
            before.map(StreamId).ok_or("ERR invalid end ID for the interval")
        }
        [b'(', id @ ..] => {
            parse_id(id, sequence)?.next().ok_or("ERR invalid start ID for the interval")
        }
        id => parse_id(id, sequence),
    }
}

/// Resolves XADD's id argument `word` at the time `millis`.
fn new_id(word: &[u8], millis: u64, last: StreamId) -> Result<StreamId, Refusal> {
    let next = last.next().ok_or(EXHAUSTED);
    let id = match word {
        b"*" => StreamId::new(millis, 0).max(next?),
        [time @ .., b'-', b'*'] if !time.contains(&b'-') => match parse_id(time, 0)? {
            id if id.millis() == last.millis() && next?.millis() == id.millis() => next?,
            StreamId(0) => return Err(NOT_GREATER),
            id => id,
        },
        id => parse_id(id, 0)?,
    };
    if id == StreamId(0) {
        return Err("ERR The ID specified in XADD must be greater than 0-0");
    }
    if id < next? { Err(NOT_GREATER) } else { Ok(id) }
}

impl<M: Memory> CommandContext<'_, '_, M> {
    fn id_at(&self, index: usize) -> StreamId {
        Entry::of(self.collection.elements.beginning_at(index, self.memory)).id()
    }

    /// The indexes of all entries.
    fn entries(&self) -> Range<usize> {
        let end = self.collection.count().max(1);
        let has_rows = end > 1 && self.id_at(1) == StreamId(0);
        let is_row = |element: &[u8]| Entry::of(element).id() == StreamId(0);
        let rows_end = || self.collection.elements.partition_point(false, self.memory, is_row).0;
        if has_rows { rows_end()..end } else { 1..end }
    }

    /// Returns the index of the first entry for whose id `is_before` is false.
    fn first_entry_not(&self, is_before: impl Fn(StreamId) -> bool) -> usize {
        let is_before = |element: &[u8]| match Entry::of(element).id() {
            StreamId(0) => true,
            id => is_before(id),
        };
        self.collection.elements.partition_point(true, self.memory, is_before).0
    }

    /// The index of the entry with this id.
    fn find_entry(&self, id: StreamId) -> Option<usize> {
        let index = self.first_entry_not(|other| other < id);
        (index < self.collection.count() && self.id_at(index) == id).then_some(index)
    }

    /// Estimates how many blocks `elements` occupy. Blocks are removed as a whole.
    fn blocks_of(&self, elements: usize) -> usize {
        match elements {
            // Counting the blocks takes a step for each few hundred.
            0 => 0,
            _ => elements * self.collection.block_count() / self.collection.count().max(1),
        }
    }

    /// Defers the removal of `elements` to slices, or rejects it, if it would take long.
    fn expect_removal(&mut self, elements: usize) -> Outcome {
        let blocks = self.blocks_of(elements);
        self.context.check_removed(blocks).and(self.expect(blocks))
    }

    /// Encodes a plain element with an id and these words in the scratch buffer.
    fn prepare_plain(&mut self, id: StreamId, words: &[u8]) -> Outcome {
        self.prepare_listed(&[&id.0.to_be_bytes()[..], words].concat())
    }

    /// Inserts a plain element with an id and these words.
    fn insert_plain(&mut self, index: usize, id: StreamId, words: &[u8]) -> Outcome {
        self.prepare_plain(id, words)?;
        let list = &mut self.collection.elements;
        let cursor = if index == list.count() { list.end() } else { list.seek(index, self.memory) };
        list.insert(cursor, &self.element, self.memory)?;
        Ok(())
    }

    /// Appends an entry after the floor and any others, in the compact form if possible. Unless it `is_new`, further
    /// entries are about to be loaded, which may need any field names.
    fn append_entry(&mut self, id: StreamId, words: Arguments<'_>, is_new: bool) -> Outcome {
        self.check_length(size_of::<StreamId>() + words.0.len())?;
        let mut content = Vec::with_capacity(words.0.len().min(128));
        // Other nodes get the packed form as it is.
        let is_sent = self.context.is_replicated && self.collection.is_packed();
        if is_sent || !put_compact(id, words, self.field_names(), &mut content) {
            return self.insert_plain(self.collection.count(), id, words.0);
        }
        self.element.clear();
        push_listed(&mut self.element, &content);
        let list = &mut self.collection.elements;
        list.insert(list.end(), &self.element, self.memory)?;
        match entries::list_of(&content) {
            Some(list) => self.record_use(list, id),
            None => self.share_field_names(words, is_new),
        }
        Ok(())
    }

    /// Writes the entry with this index.
    fn reply_entry(&mut self, index: usize) {
        let elements = &self.collection.elements;
        let names = floor::field_names(elements.beginning_at(0, self.memory));
        Entry::of(elements.at_index(index, self.memory)).reply(names, &mut self.reply);
    }

    /// Appends plain elements, as a snapshot or dump has them.
    pub(crate) fn load_entries(&mut self) -> Outcome {
        self.check_arguments()?;
        self.collection.group_count = None;
        self.for_arguments(|run| {
            let (content, loaded) = (run.argument()?, run.progress.tally);
            let outcome = match split_plain(content) {
                (id, words) if run.is_empty() => run.insert_plain(0, id, words.0),
                (id, words) => run.append_entry(id, words, false),
            };
            if outcome.is_err() {
                let list = &mut run.collection.elements;
                list.remove_range(list.count() - loaded, loaded, run.memory);
            }
            run.has_changed |= outcome.is_ok() || loaded > 0;
            outcome.map(|()| true)
        })?;
        self.count()
    }

    /// Returns how many entries a trim removes, counting `added` as an appended entry.
    fn excess(&self, trim: &Trim, added: Option<StreamId>) -> usize {
        let count = || self.entries().len() + usize::from(added.is_some());
        let excess = match trim.kept {
            None => 0,
            Some(Kept::Newest(kept)) => count().saturating_sub(kept),
            Some(Kept::From(first)) if added.is_some_and(|id| id < first) => count(),
            Some(Kept::From(first)) => self.first_entry_not(|id| id < first) - self.entries().start,
        };
        excess.min(trim.removed_max())
    }

    /// XADD. The first argument is the time, so that a replay has the same outcome on any node.
    pub(crate) fn add_entry(&mut self) -> Outcome {
        let millis = self.integer()? as u64;
        let trim = Trim::read(&mut self.arguments)?;
        let (word, words) = (self.arguments.next().unwrap_or_default(), self.arguments);
        let count = words.count();
        if count == 0 || !count.is_multiple_of(2) {
            return Err("ERR wrong number of arguments for 'xadd' command");
        }
        let (id, is_new) = (new_id(word, millis, self.last_id())?, self.is_empty());
        if is_new && trim.only_if_there {
            self.reply.null();
            return Ok(());
        }
        let excess = self.excess(&trim, Some(id));
        // No slices: a replica could not defer the entry, for which memory may run out.
        self.context.check_count(self.blocks_of(excess))?;
        if is_new {
            self.add_floor()?;
        }
        self.append_entry(id, words, true).inspect_err(|_| {
            if is_new {
                self.collection.elements.remove_range(0, 1, self.memory);
            }
        })?;
        self.has_changed = true;
        if excess > 0 {
            let first = self.entries().start;
            self.record_removal(&(first..first + excess), StreamId(0))?;
            self.collection.elements.remove_range(first, excess, self.memory);
            self.progress.reported = EventOverride::As(KeyEvent::XAddAndTrim);
        }
        reply_id(&mut self.reply, id);
        Ok(())
    }

    /// XTRIM.
    pub(crate) fn trim_entries(&mut self) -> Outcome {
        let trim = Trim::read(&mut self.arguments)?;
        if trim.kept.is_none() || trim.only_if_there || !self.arguments.0.is_empty() {
            return Err(SYNTAX);
        }
        let (first, excess) = (self.entries().start, self.excess(&trim, None));
        let trimmed = first..first + excess;
        self.expect_removal(excess)?;
        self.record_removal(&trimmed, StreamId(0))?;
        self.reply.integer(excess as i64);
        self.remove(Removal::Span(trimmed))
    }

    /// XDEL.
    pub(crate) fn delete_entries(&mut self) -> Outcome {
        // As in Redis, a missing stream needs no valid ids.
        if self.is_empty() {
            self.reply.integer(0);
            return Ok(());
        }
        self.check_ids()?;
        let deleted = self.for_arguments(|run| {
            let id = parse_id(run.argument()?, 0)?;
            run.spend(ROW_ELEMENTS, 0);
            let Some(index) = run.find_entry(id) else { return Ok(false) };
            run.record_removal(&(index..index + 1), id)?;
            run.remove_rows(index..index + 1);
            Ok(true)
        })?;
        self.reply.integer(deleted);
        Ok(())
    }

    /// Validates the remaining arguments as ids, before any of them takes effect.
    fn check_ids(&self) -> Outcome {
        if self.is_resumed() {
            return Ok(());
        }
        { self.arguments }.try_for_each(|word| parse_id(word, 0).map(drop))?;
        self.expect(ROW_ELEMENTS * self.arguments.count())
    }

    /// XLEN.
    pub(crate) fn count_entries(&mut self) -> Outcome {
        self.reply.integer(self.entries().len() as i64);
        Ok(())
    }

    /// The greatest id so far, for `$` of XREAD.
    pub(crate) fn reply_last_id(&mut self) -> Outcome {
        let id = self.last_id();
        reply_id(&mut self.reply, id);
        Ok(())
    }

    /// XRANGE, XREVRANGE.
    pub(crate) fn entry_range(&mut self, is_reversed: bool) -> Outcome {
        let (one, other) = (self.argument()?, self.argument()?);
        let (first, last) = if is_reversed { (other, one) } else { (one, other) };
        let (first, last) = (parse_bound(first, false)?, parse_bound(last, true)?);
        let mut most = usize::MAX;
        while let Some(option) = self.option() {
            if option != b"COUNT" || self.arguments.0.is_empty() {
                return Err(SYNTAX);
            }
            most = self.integer()?.max(0) as usize;
        }
        if most == 0 && !self.is_empty() {
            self.reply.null();
            return Ok(());
        }
        let start = self.first_entry_not(|id| id < first);
        let end = self.first_entry_not(|id| id <= last).max(start);
        let count = most.min(end - start);
        self.reply.list(count);
        let range = if is_reversed { end - count..end } else { start..start + count };
        if range.is_empty() {
            return Ok(());
        }
        let names = ArrayVec::<u8, NAMES_BYTES_MAX>::try_from(self.field_names().0);
        let names = names.expect("longer ones are ignored");
        self.reply_range(range, is_reversed, |reply, element| {
            Entry::of(element).reply(FieldNames(&names), reply);
        })
    }
}
