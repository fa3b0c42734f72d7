//! The frames between a node and the sidecar that connects it to a database: the request and the
//! response of WORK_TAKE.
//!
//! ```text
//! request  most entries u32 | flags u8
//! entry    kind u8 | key length u16 | value length u32 | client flags u32 | version u64 | key | value
//! ```

use ringlane_types::backing::{WorkEntry, WorkKind};
use ringlane_types::request::Value;
use ringlane_types::wire::{Reader, Writer};

/// The flag that asks only for write-through records and loads.
const URGENT: u8 = 1;
/// A response takes no further entry once it is this long.
pub const RESPONSE_BYTES: usize = 4 << 20;

/// The value of a WORK_TAKE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkQuery {
    /// The most entries to hand out.
    pub entries_max: u32,
    /// Whether write-behind records are left out.
    pub is_urgent: bool,
}

impl WorkQuery {
    /// Encodes the query.
    pub fn to_bytes(self) -> [u8; 5] {
        let [a, b, c, d] = self.entries_max.to_le_bytes();
        [a, b, c, d, if self.is_urgent { URGENT } else { 0 }]
    }

    /// Decodes a query. Unknown flags are ignored.
    pub fn from_bytes([count @ .., flags]: [u8; 5]) -> Self {
        Self { entries_max: u32::from_le_bytes(count), is_urgent: flags & URGENT != 0 }
    }
}

/// Appends an entry to the value of a response.
pub fn write_entry(entry: &WorkEntry<'_>, out: &mut Vec<u8>) {
    out.put_u8(entry.kind as u8);
    out.put_u16(entry.key.len() as u16);
    out.put_u32(entry.value.len() as u32);
    out.put_u32(entry.flags);
    out.put_u64(entry.version);
    out.put(entry.key);
    entry.value.parts().for_each(|part| out.put(part));
}

/// Decodes the value of a response; `None` unless entries fill it exactly.
pub fn read_entries(value: &[u8]) -> Option<Vec<WorkEntry<'_>>> {
    let (mut reader, mut entries) = (Reader::new(value), Vec::new());
    while reader.left() > 0 {
        let code = reader.u8().ok()?;
        let kinds = [WorkKind::Store, WorkKind::Delete, WorkKind::Load];
        let kind = kinds.into_iter().find(|kind| *kind as u8 == code)?;
        let (key_bytes, value_bytes) = (reader.u16().ok()?, reader.u32().ok()?);
        let (flags, version) = (reader.u32().ok()?, reader.u64().ok()?);
        let key = reader.take(key_bytes.into()).ok()?;
        let value = Value::Whole(reader.take(value_bytes as usize).ok()?);
        entries.push(WorkEntry { kind, key, flags, version, value });
    }
    Some(entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_read_only_if_they_are_whole() {
        let (kind, value) = (WorkKind::Store, Value::Whole(b"value"));
        let mut bytes = Vec::new();
        write_entry(&WorkEntry { kind, key: b"key", flags: 7, version: 9, value }, &mut bytes);
        assert!((1..bytes.len()).all(|cut| read_entries(&bytes[..cut]).is_none()));
        let [entry] = read_entries(&bytes).unwrap()[..] else { panic!("one entry") };
        assert_eq!((entry.kind, entry.key, entry.flags, entry.version), (kind, &b"key"[..], 7, 9));
        assert_eq!(entry.value.to_vec(), b"value");
    }
}
