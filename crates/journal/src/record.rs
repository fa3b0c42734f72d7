//! Encoding of write-ahead log records: the new state of a key, a flush, or a core's metadata for
//! one turn (event-loop iteration).
//!
//! ```text
//! turn       core u16 | next version u64                                 owns the records up to the next turn
//! layout     shown [u8; 16] | flush due [u64; 16]
//! mark       length u32 | bytes
//! patch      offset u32 | length u32 | bytes
//! flush      databases u16 | version u64, or 0
//! clear
//! drop       length u32 | ring hash, pinned databases and arcs
//! libraries  edition u64 | length u32 | payload of FUNCTION DUMP
//! gone       KEY | version of a tombstone u64, or 0                      KEY: database u8 | length u16 | bytes
//! item       KEY | type u8 | marks u8 | version u64 | [flags u32] [deadline u64] [token u64] | length u32 | content
//! delta      KEY | [before u64] | after u64 | deadline u64 | marks u8 | command u16, or 0 | length u32 | arguments
//! renamed    KEY | source KEY | before u64 | after u64 | deadline u64 | value bytes u32
//! ```
//!
//! Numbers are little-endian. Each record starts with a kind byte, whose upper bits flag the
//! optional fields. An item's content is encoded as in a snapshot. `layout` holds the database
//! numbering after SWAPDB and the times of delayed flushes. `gone` is a removed key, and `delta` is
//! a command applied to a collection.
//!
//! Since format 2, one combination of marks makes an item [dirty](ringlane_types::backing), and a
//! `delta` that keeps the version and has no command records its commit to the database. Another mark
//! makes an `item` the condition of the next one.
//!
//! Since format 3, a `delta` can also apply to a string, with SETRANGE or without a command, and a
//! standalone node logs all its `libraries` after each change to one. `drop` removes the keys of one of several
//! replica groups, and `patch` writes their long mark in parts.
//!
//! Since format 4, `renamed` gives a key the value of another one, whose `gone` follows.

use ringlane_ring::KeySet;
use ringlane_types::ValueType;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::key::{Database, Databases, Key};
use ringlane_types::time::Deadline;
use ringlane_types::wire::{CodecError, Reader, Writer};

const TURN: u8 = 1;
const LAYOUT: u8 = 2;
const MARK: u8 = 3;
const FLUSH: u8 = 4;
const GONE: u8 = 5;
const DELTA: u8 = 6;
const LATER_DELTA: u8 = DELTA | IS_LATER_PART;
const ITEM: u8 = 7;
const CLEAR: u8 = 8;
const LIBRARIES: u8 = 9;
const DROP: u8 = 10;
const PATCH: u8 = 11;
const RENAMED: u8 = 12;
const KIND: u8 = 0x0f;
const IS_LATER_PART: u8 = 0x10;
const HAS_FLAGS: u8 = 0x20;
const HAS_DEADLINE: u8 = 0x40;
const HAS_TOKEN: u8 = 0x80;

/// One record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalRecord<'b> {
    /// The following records are those of one turn.
    Turn {
        /// The core.
        core: u16,
        /// The next CAS token that the core would issue.
        next_version: u64,
    },
    /// The core's database layout.
    Layout(JournalLayout),
    /// Metadata about all of the core's records so far, which is opaque to the journal.
    Mark(&'b [u8]),
    /// A mark that repeats the one of the last patch, apart from these bytes.
    Patch {
        /// Where the bytes belong. With 0, they are the whole mark.
        offset: u32,
        /// The bytes.
        bytes: &'b [u8],
    },
    /// The core has flushed its part of these databases; in a cluster, up to a version.
    Flush(Databases, Option<u64>),
    /// A cluster node drops all its data. Each core logs this before the node accepts new data.
    Clear,
    /// The keys of this encoded [`KeySet`] are gone.
    Drop(&'b [u8]),
    /// The node's function libraries.
    Libraries {
        /// Grows with each change in one process, whose cores may log them in any order.
        edition: u64,
        /// The payload of FUNCTION DUMP.
        dump: &'b [u8],
    },
    /// A key has changed.
    Key(Key<'b>, KeyState<'b>),
}

/// The new state of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyState<'b> {
    /// The key has no item. In a cluster a tombstone of this version may remain.
    Gone(Option<u64>),
    /// The key has this item, with all or part of its content.
    Item(JournalItem, &'b [u8]),
    /// The key's collection or long string has changed.
    Amended(Delta<'b>),
    /// The key has taken the value of another key. See [`RenameGate`](crate::RenameGate).
    Renamed(Rename<'b>),
}

/// The effect of RENAME or MOVE on its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rename<'b> {
    /// The key that has had the value.
    pub source: Key<'b>,
    /// The version that it had there.
    pub before: u64,
    /// The version that results.
    pub after: u64,
    /// The deadline that results.
    pub deadline: Deadline,
    /// The size of the value, which a reader may have to move to another core.
    pub value_bytes: u32,
}

/// An item without key and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalItem {
    /// The value begins with this record. Only collections have further parts.
    pub is_first: bool,
    /// The kind of the value.
    pub value_type: ValueType,
    /// The item's marks, as the shard stores them.
    pub marks: u8,
    /// Client flags.
    pub flags: u32,
    /// The item's version.
    pub version: u64,
    /// When the item expires, by the wall clock.
    pub deadline: Deadline,
    /// In a cluster: the CAS token that a client has chosen.
    pub token: Option<u64>,
}

/// A change to a collection or a long string, which applies to one specific version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delta<'b> {
    /// The version that it applies to; `None` if it creates the collection.
    pub before: Option<u64>,
    /// The version that results.
    pub after: u64,
    /// The deadline that results.
    pub deadline: Deadline,
    /// The marks that result.
    pub marks: u8,
    /// The command that changes the elements, if any. Its effect depends only on the elements.
    pub call: Option<Call<'b>>,
}

/// The database numbering after `SWAPDB`, and the delayed flushes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalLayout {
    /// Maps the database number in records to the number that clients see.
    pub shown: [Database; Database::COUNT_MAX],
    /// When a delayed flush is due, by client-visible database. Set only on the first core.
    pub flush_due: [Deadline; Database::COUNT_MAX],
}

impl Default for JournalLayout {
    /// The layout of a new node.
    fn default() -> Self {
        Self {
            shown: std::array::from_fn(|number| Database::from_bits(number as u8)),
            flush_due: [Deadline::NEVER; Database::COUNT_MAX],
        }
    }
}

impl KeyState<'_> {
    /// Whether this changes the key's item, instead of replacing it.
    pub fn needs_base(&self) -> bool {
        match self {
            Self::Gone(_) | Self::Renamed(_) => false,
            Self::Item(item, _) => !item.is_first,
            Self::Amended(delta) => delta.before.is_some(),
        }
    }
}

impl JournalItem {
    /// Appends the item's record, with the content that `write` appends.
    #[inline]
    pub fn put(&self, key: Key<'_>, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        let bit = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
        let kind = ITEM
            | bit(!self.is_first, IS_LATER_PART)
            | bit(self.flags != 0, HAS_FLAGS)
            | bit(!self.deadline.is_never(), HAS_DEADLINE)
            | bit(self.token.is_some(), HAS_TOKEN);
        put_key(kind, key, out);
        out.put(&[self.value_type as u8, self.marks]);
        out.put_u64(self.version);
        if self.flags != 0 {
            out.put_u32(self.flags);
        }
        if !self.deadline.is_never() {
            out.put_u64(self.deadline.as_millis());
        }
        if let Some(token) = self.token {
            out.put_u64(token);
        }
        out.put_u32(0);
        let start = out.len();
        write(out);
        let length = u32::try_from(out.len() - start).expect("a part has less than 4 GiB");
        out[start - 4..start].copy_from_slice(&length.to_le_bytes());
    }

    fn read(kind: u8, reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let value_type = ValueType::ALL.get(usize::from(reader.u8()?));
        Ok(Self {
            is_first: kind & IS_LATER_PART == 0,
            value_type: *value_type.ok_or(CodecError::Unknown)?,
            marks: reader.u8()?,
            version: reader.u64()?,
            flags: if kind & HAS_FLAGS != 0 { reader.u32()? } else { 0 },
            deadline: if kind & HAS_DEADLINE != 0 { deadline(reader)? } else { Deadline::NEVER },
            token: (kind & HAS_TOKEN != 0).then(|| reader.u64()).transpose()?,
        })
    }
}

impl<'b> Rename<'b> {
    fn put(&self, out: &mut Vec<u8>) {
        out.put_u8(self.source.database.number());
        out.put_u16(u16::try_from(self.source.len()).expect("no key is longer"));
        out.put(self.source.bytes);
        out.put_u64(self.before);
        out.put_u64(self.after);
        out.put_u64(self.deadline.as_millis());
        out.put_u32(self.value_bytes);
    }

    fn read(reader: &mut Reader<'b>) -> Result<Self, CodecError> {
        Ok(Self {
            source: key(reader)?,
            before: reader.u64()?,
            after: reader.u64()?,
            deadline: deadline(reader)?,
            value_bytes: reader.u32()?,
        })
    }
}

impl<'b> JournalRecord<'b> {
    /// Appends the encoded record to `out`.
    pub fn put(&self, out: &mut Vec<u8>) {
        match *self {
            Self::Turn { core, next_version } => {
                out.put_u8(TURN);
                out.put_u16(core);
                out.put_u64(next_version);
            }
            Self::Layout(JournalLayout { shown, flush_due }) => {
                out.put_u8(LAYOUT);
                out.put(&shown.map(Database::number));
                flush_due.iter().for_each(|due| out.put_u64(due.as_millis()));
            }
            Self::Mark(bytes) => {
                out.put_u8(MARK);
                out.put_long(bytes);
            }
            Self::Flush(databases, version) => {
                out.put_u8(FLUSH);
                out.put_u16(databases.to_bits());
                out.put_u64(version.unwrap_or(0));
            }
            Self::Patch { offset, bytes } => {
                out.put_u8(PATCH);
                out.put_u32(offset);
                out.put_long(bytes);
            }
            Self::Clear => out.put_u8(CLEAR),
            Self::Drop(keys) => {
                out.put_u8(DROP);
                out.put_long(keys);
            }
            Self::Libraries { edition, dump } => {
                out.put_u8(LIBRARIES);
                out.put_u64(edition);
                out.put_long(dump);
            }
            Self::Key(key, KeyState::Gone(version)) => {
                put_key(GONE, key, out);
                out.put_u64(version.unwrap_or(0));
            }
            Self::Key(key, KeyState::Item(item, content)) => {
                item.put(key, out, |out| out.put(content));
            }
            Self::Key(key, KeyState::Amended(Delta { before, after, deadline, marks, call })) => {
                put_key(before.map_or(DELTA, |_| LATER_DELTA), key, out);
                before.into_iter().for_each(|before| out.put_u64(before));
                out.put_u64(after);
                out.put_u64(deadline.as_millis());
                out.put_u8(marks);
                out.put_u16(call.map_or(0, |call| call.function as u16));
                out.put_long(call.map_or(&[], |call| call.arguments.0));
            }
            Self::Key(key, KeyState::Renamed(rename)) => {
                put_key(RENAMED, key, out);
                rename.put(out);
            }
        }
    }

    fn read(reader: &mut Reader<'b>) -> Result<Self, CodecError> {
        let version = |reader: &mut Reader<'_>| reader.u64().map(|it| (it != 0).then_some(it));
        Ok(match reader.u8()? {
            TURN => Self::Turn { core: reader.u16()?, next_version: reader.u64()? },
            LAYOUT => Self::Layout(layout(reader)?),
            MARK => Self::Mark(reader.long()?),
            FLUSH => Self::Flush(Databases::from_bits(reader.u16()?), version(reader)?),
            PATCH => Self::Patch { offset: reader.u32()?, bytes: reader.long()? },
            CLEAR => Self::Clear,
            DROP => {
                reader.long().and_then(|keys| KeySet::decode(keys).map(|_| Self::Drop(keys)))?
            }
            LIBRARIES => Self::Libraries { edition: reader.u64()?, dump: reader.long()? },
            GONE => Self::Key(key(reader)?, KeyState::Gone(version(reader)?)),
            kind @ (DELTA | LATER_DELTA) => {
                Self::Key(key(reader)?, KeyState::Amended(delta(kind, reader)?))
            }
            RENAMED => Self::Key(key(reader)?, KeyState::Renamed(Rename::read(reader)?)),
            kind if kind & KIND == ITEM => Self::Key(
                key(reader)?,
                KeyState::Item(JournalItem::read(kind, reader)?, reader.long()?),
            ),
            _ => return Err(CodecError::Unknown),
        })
    }
}

#[inline]
fn put_key(kind: u8, key: Key<'_>, out: &mut Vec<u8>) {
    let [low, high] = u16::try_from(key.len()).expect("no key is longer").to_le_bytes();
    out.put(&[kind, key.database.number(), low, high]);
    out.put(key.bytes);
}

fn key<'b>(reader: &mut Reader<'b>) -> Result<Key<'b>, CodecError> {
    let (database, length) = (Database::new(reader.u8()?), reader.u16()?);
    let database = database.ok_or(CodecError::Unknown)?;
    Ok(Key { database, bytes: reader.take(length.into())? })
}

fn deadline(reader: &mut Reader<'_>) -> Result<Deadline, CodecError> {
    reader.u64().map(Deadline::from_millis)
}

fn layout(reader: &mut Reader<'_>) -> Result<JournalLayout, CodecError> {
    let shown: [u8; Database::COUNT_MAX] = reader.array()?;
    if !Database::all().all(|database| shown.contains(&database.number())) {
        return Err(CodecError::Unknown);
    }
    let mut layout = JournalLayout { shown: shown.map(Database::from_bits), ..Default::default() };
    for due in &mut layout.flush_due {
        *due = deadline(reader)?;
    }
    Ok(layout)
}

fn delta<'b>(kind: u8, reader: &mut Reader<'b>) -> Result<Delta<'b>, CodecError> {
    let before = (kind == LATER_DELTA).then(|| reader.u64()).transpose()?;
    let (after, deadline, marks) = (reader.u64()?, deadline(reader)?, reader.u8()?);
    let call = match (reader.u16()?, reader.long()?) {
        (0, _) => None,
        (code, arguments) => {
            let function = KeyCommand::from_code(code);
            let function = function
                .filter(|it| it.value_type() != ValueType::String || *it == KeyCommand::SetRange);
            Some(Call::new(function.ok_or(CodecError::Unknown)?, Arguments(arguments)))
        }
    };
    Ok(Delta { before, after, deadline, marks, call })
}

/// Returns what follows the first record of `bytes`, if that is about one key. Only its lengths are read.
#[inline]
fn after_key_record(bytes: &[u8]) -> Option<&[u8]> {
    let (&[kind, _, low, high], rest) = bytes.split_first_chunk()?;
    let key_bytes = usize::from(u16::from_le_bytes([low, high]));
    let optional = |flag: u8, bytes: usize| if kind & flag != 0 { bytes } else { 0 };
    let fixed_bytes = match kind & KIND {
        ITEM => 10 + optional(HAS_FLAGS, 4) + optional(HAS_DEADLINE, 8) + optional(HAS_TOKEN, 8),
        DELTA => 19 + optional(IS_LATER_PART, 8),
        GONE => return rest.get(key_bytes + 8..),
        _ => return None,
    };
    let (length, rest) = rest.get(key_bytes + fixed_bytes..)?.split_first_chunk()?;
    rest.get(u32::from_le_bytes(*length) as usize..)
}

/// An iterator over encoded records, which ends after the first error.
#[derive(Clone, Copy, Debug)]
pub struct JournalRecords<'b>(Reader<'b>);

impl<'b> JournalRecords<'b> {
    /// Iterates over the records in `bytes`.
    pub fn new(bytes: &'b [u8]) -> Self {
        Self(Reader::new(bytes))
    }

    /// Iterates over the records that are about no key, or about two. The others are neither decoded nor checked.
    pub fn without_keys(mut self) -> impl Iterator<Item = Result<JournalRecord<'b>, CodecError>> {
        std::iter::from_fn(move || {
            let mut rest = self.0.rest();
            while let Some(after) = after_key_record(rest) {
                rest = after;
            }
            self.0 = Reader::new(rest);
            self.next()
        })
    }

    /// Iterates over the records, each with the bytes that encode it.
    pub fn with_encoding(
        mut self,
    ) -> impl Iterator<Item = (Result<JournalRecord<'b>, CodecError>, &'b [u8])> {
        std::iter::from_fn(move || {
            let rest = { self.0 }.rest();
            Some((self.next()?, &rest[..rest.len() - self.0.left()]))
        })
    }
}

impl<'b> Iterator for JournalRecords<'b> {
    type Item = Result<JournalRecord<'b>, CodecError>;

    fn next(&mut self) -> Option<Self::Item> {
        let reader = &mut self.0;
        (reader.left() > 0).then(|| JournalRecord::read(reader).inspect_err(|_| _ = reader.rest()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A record about a key for each combination of optional fields.
    fn key_states() -> Vec<KeyState<'static>> {
        let mut states = vec![KeyState::Gone(None), KeyState::Gone(Some(9))];
        for options in 0..16 {
            let has = |bit: u8| options & bit != 0;
            let deadline = if has(1) { Deadline::from_millis(5) } else { Deadline::NEVER };
            let item = JournalItem {
                is_first: has(2),
                value_type: ValueType::String,
                marks: 0,
                flags: has(4).into(),
                version: 7,
                deadline,
                token: has(8).then_some(3),
            };
            let call = has(4).then(|| Call::new(KeyCommand::SetRange, Arguments(b"$1\r\n0\r\n")));
            let delta = Delta { before: has(2).then_some(6), after: 7, deadline, marks: 0, call };
            states.extend([KeyState::Item(item, b"value"), KeyState::Amended(delta)]);
        }
        states
    }

    #[test]
    fn records_about_keys_can_be_skipped() {
        let source = Key::from(b"source");
        let rename =
            Rename { source, before: 1, after: 2, deadline: Deadline::NEVER, value_bytes: 3 };
        let renamed = JournalRecord::Key(Key::from(b"target"), KeyState::Renamed(rename));
        let others = [JournalRecord::Mark(b"mark"), renamed];
        for state in key_states() {
            let key = JournalRecord::Key(Key::from(b"key"), state);
            let mut bytes = Vec::new();
            [key, others[0], key, key, others[1], key].iter().for_each(|it| it.put(&mut bytes));
            let found = Vec::from_iter(JournalRecords::new(&bytes).without_keys());
            assert_eq!(found, others.map(Ok), "{state:?}");
            let cut_short = JournalRecords::new(&bytes[..bytes.len() - 1]);
            assert!(cut_short.without_keys().last().is_some_and(|it| it.is_err()), "{state:?}");
        }
    }
}
