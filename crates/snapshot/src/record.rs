//! Encoding of snapshot records: an item, a part of a large item, or the deletion of a key.
//!
//! ```text
//! kind u8 | database u8 | key length u16 | key                        a deletion ends here
//! type u8 | marks u8 | flags u32 | version u64 | deadline u64 | idle seconds u32 | length u32 | content
//! ```
//!
//! The content of a string is its bytes. The content of a collection is a sequence of strings, each
//! prefixed with its length as u32: the elements of a list or set, the fields and values of a hash,
//! or the scores (little-endian doubles) and members of a sorted set. Later records of a key
//! override earlier records.
//!
//! Since format 3, one combination of marks makes a record [dirty](ringlane_types::backing). Another mark
//! makes it the condition of the next one.

use ringlane_types::ValueType;
use ringlane_types::key::{Database, Key};
use ringlane_types::time::Deadline;
use ringlane_types::wire::{Reader, Writer};

use crate::SnapshotFault;

/// Bits of a record's kind. A whole item is both its first and its last part.
const FIRST: u8 = 1;
const LAST: u8 = 2;
const DELETION: u8 = 4;

/// One record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavedRecord<'b> {
    /// The record's key.
    pub key: Key<'b>,
    /// `None` for a deletion.
    pub item: Option<SavedItem>,
    /// The value, or a part of it.
    pub content: &'b [u8],
}

/// An item's metadata, without key and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavedItem {
    /// The value begins with this record.
    pub is_first: bool,
    /// The value ends with this record.
    pub is_last: bool,
    /// The kind of the value.
    pub value_type: ValueType,
    /// The bits of [`Marks`](ringlane_types::request::Marks).
    pub marks: u8,
    /// Client flags.
    pub flags: u32,
    /// The CAS token.
    pub version: u64,
    /// When the item expires, by the wall clock.
    pub deadline: Deadline,
    /// Seconds since the item was last used.
    pub idle_seconds: u32,
}

impl SavedItem {
    /// Appends the item's record, with the content that `write` appends. The result of `write`
    /// replaces [`SavedItem::is_last`], since only `write` knows how much fits.
    pub fn put(&self, key: Key<'_>, out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>) -> bool) {
        let kind_at = out.len();
        put_opening(if self.is_first { FIRST } else { 0 }, key, out);
        out.put(&[self.value_type as u8, self.marks]);
        out.put_u32(self.flags);
        out.put_u64(self.version);
        out.put_u64(self.deadline.as_millis());
        out.put_u32(self.idle_seconds);
        out.put_u32(0);
        let start = out.len();
        if write(out) {
            out[kind_at] |= LAST;
        }
        let length = u32::try_from(out.len() - start).expect("a part has less than 4 GiB");
        out[start - 4..start].copy_from_slice(&length.to_le_bytes());
    }
}

impl<'b> SavedRecord<'b> {
    /// The record of a key that is gone.
    pub fn deletion(key: Key<'b>) -> Self {
        Self { key, item: None, content: &[] }
    }

    /// Appends the encoded record to `out`.
    pub fn put(&self, out: &mut Vec<u8>) {
        let Some(item) = &self.item else { return put_opening(DELETION, self.key, out) };
        item.put(self.key, out, |out| {
            out.put(self.content);
            item.is_last
        });
    }

    fn read(reader: &mut Reader<'b>) -> Result<Self, SnapshotFault> {
        let kind = reader.u8()?;
        let database = Database::new(reader.u8()?).ok_or(SnapshotFault::Malformed)?;
        let length = reader.u16()?.into();
        let key = Key { database, bytes: reader.take(length)? };
        match kind {
            _ if kind > DELETION => return Err(SnapshotFault::Malformed),
            DELETION => return Ok(Self::deletion(key)),
            _ => {}
        }
        let value_type = ValueType::ALL.get(usize::from(reader.u8()?));
        let item = SavedItem {
            is_first: kind & FIRST != 0,
            is_last: kind & LAST != 0,
            value_type: *value_type.ok_or(SnapshotFault::Malformed)?,
            marks: reader.u8()?,
            flags: reader.u32()?,
            version: reader.u64()?,
            deadline: Deadline::from_millis(reader.u64()?),
            idle_seconds: reader.u32()?,
        };
        let content = reader.long()?;
        check_content(item.value_type, content)?;
        Ok(Self { key, item: Some(item), content })
    }
}

fn put_opening(kind: u8, key: Key<'_>, out: &mut Vec<u8>) {
    out.put(&[kind, key.database.number()]);
    out.put_u16(u16::try_from(key.len()).expect("no key is longer"));
    out.put(key.bytes);
}

/// Checks that a collection's content consists of one or more complete elements.
fn check_content(value_type: ValueType, content: &[u8]) -> Result<(), SnapshotFault> {
    if value_type == ValueType::String {
        return Ok(());
    }
    let mut reader = Reader::new(content);
    loop {
        let first = reader.long()?;
        if value_type == ValueType::SortedSet && first.len() != size_of::<f64>() {
            return Err(SnapshotFault::Malformed);
        }
        if matches!(value_type, ValueType::Hash | ValueType::SortedSet) {
            reader.long()?;
        }
        if reader.left() == 0 {
            return Ok(());
        }
    }
}

/// Appends one string to the content of a collection.
pub fn put_element(string: &[u8], out: &mut Vec<u8>) {
    out.put_long(string);
}

/// The strings in the content of a collection.
pub fn saved_elements(content: &[u8]) -> impl Iterator<Item = &[u8]> {
    Reader::new(content).longs().map_while(Result::ok)
}

/// An iterator over a batch's records, which ends after the first fault.
#[derive(Clone, Copy, Debug)]
pub struct SavedRecords<'b>(Reader<'b>);

impl<'b> SavedRecords<'b> {
    /// Iterates over the records in `batch`.
    pub fn new(batch: &'b [u8]) -> Self {
        Self(Reader::new(batch))
    }
}

impl<'b> Iterator for SavedRecords<'b> {
    type Item = Result<SavedRecord<'b>, SnapshotFault>;

    fn next(&mut self) -> Option<Self::Item> {
        let reader = &mut self.0;
        (reader.left() > 0).then(|| SavedRecord::read(reader).inspect_err(|_| _ = reader.rest()))
    }
}
