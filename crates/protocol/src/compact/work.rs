//! The frames between a node and the sidecar that connects it to a database: the request and the
//! response of WORK_TAKE, and the prefixes of WORK_FOLLOW.
//!
//! ```text
//! request  most entries u32 | flags u8
//! entry    kind u8 | key length u16 | value length u32 | client flags u32 | version u64 | key | value
//!          [| count u8 | (version u64 | digest u64)...]
//! prefix   mode u8 | lag u32 | generation u64 | confirmed u64 | retained u64 | length u8 | prefix
//! timeline 0 u8 | timeline u32
//! ```

pub use crate::admin_command::WorkQuery;
use ringlane_types::backing::{
    BackingMode, FollowedPrefix, PREFIX_BYTES_MAX, RowCondition, WorkEntry, WorkKind,
};
use ringlane_types::request::Value;
use ringlane_types::wire::{Reader, Writer};

/// Begins a timeline, where a prefix has its mode.
const TIMELINE: u8 = 0;
/// The flag that asks only for write-through records and loads.
const URGENT: u8 = 1;
/// The flag that asks for the two bits below.
const CONDITIONS: u8 = 2;
/// In an entry's kind: a condition follows the value.
const HAS_CONDITION: u8 = 0x80;
/// In an entry's kind: the write may have been handed out before.
const IS_REPEATED: u8 = 0x40;
/// A response takes no further entry once it is this long.
pub const RESPONSE_BYTES: usize = 4 << 20;

impl WorkQuery {
    /// Encodes the query.
    pub fn to_bytes(self) -> [u8; 5] {
        let [a, b, c, d] = self.entries_max.to_le_bytes();
        [a, b, c, d, bit(URGENT, self.is_urgent) | bit(CONDITIONS, self.wants_conditions)]
    }

    /// Decodes a query. Unknown flags are ignored.
    pub fn from_bytes([count @ .., flags]: [u8; 5]) -> Self {
        let (is_urgent, wants_conditions) = (flags & URGENT != 0, flags & CONDITIONS != 0);
        Self { entries_max: u32::from_le_bytes(count), is_urgent, wants_conditions }
    }
}

fn bit(bit: u8, is_set: bool) -> u8 {
    if is_set { bit } else { 0 }
}

/// Appends an entry to the value of a response.
pub fn write_entry(entry: &WorkEntry<'_>, out: &mut Vec<u8>) {
    let bits = bit(HAS_CONDITION, entry.condition.is_some()) | bit(IS_REPEATED, entry.is_repeated);
    out.put_u8(entry.kind as u8 | bits);
    out.put_u16(entry.key.len() as u16);
    out.put_u32(entry.value.len() as u32);
    out.put_u32(entry.flags);
    out.put_u64(entry.version);
    out.put(entry.key);
    entry.value.parts().for_each(|part| out.put(part));
    entry.condition.iter().for_each(|condition| condition.write(out));
}

/// Decodes the value of a response; `None` unless entries fill it exactly.
pub fn read_entries(value: &[u8]) -> Option<Vec<WorkEntry<'_>>> {
    let (mut reader, mut entries) = (Reader::new(value), Vec::new());
    while reader.left() > 0 {
        let code = reader.u8().ok()?;
        let kinds = [WorkKind::Store, WorkKind::Delete, WorkKind::Load];
        let kind =
            kinds.into_iter().find(|kind| *kind as u8 == code & !(HAS_CONDITION | IS_REPEATED))?;
        let (key_bytes, value_bytes) = (reader.u16().ok()?, reader.u32().ok()?);
        let (flags, version) = (reader.u32().ok()?, reader.u64().ok()?);
        let key = reader.take(key_bytes.into()).ok()?;
        let value = Value::Whole(reader.take(value_bytes as usize).ok()?);
        let condition = match code & HAS_CONDITION {
            0 => None,
            _ => Some(RowCondition::read(&mut reader)?),
        };
        let is_repeated = code & IS_REPEATED != 0;
        entries.push(WorkEntry { kind, key, flags, version, value, condition, is_repeated });
    }
    Some(entries)
}

/// Appends a prefix of at most [`PREFIX_BYTES_MAX`] to the value of a WORK_FOLLOW.
pub fn write_followed(prefix: &FollowedPrefix<'_>, out: &mut Vec<u8>) {
    out.put_u8(prefix.mode as u8);
    out.put_u32(prefix.lag_max_millis);
    out.put_u64(prefix.generation);
    out.put_u64(prefix.confirmed_at);
    out.put_u64(prefix.retained_wal_bytes);
    out.put_u8(prefix.prefix.len() as u8);
    out.put(prefix.prefix.as_bytes());
}

/// Begins the value of a WORK_FOLLOW with the timeline of the server whose changes it confirms, or 0.
pub fn write_timeline(timeline: u32, out: &mut Vec<u8>) {
    out.put_u8(TIMELINE);
    out.put_u32(timeline);
}

/// Removes the timeline from the value of a WORK_FOLLOW, if it begins with one.
pub fn take_timeline(value: &mut &[u8]) -> Option<u32> {
    let (timeline, prefixes) = value.strip_prefix(&[TIMELINE])?.split_first_chunk()?;
    *value = prefixes;
    Some(u32::from_le_bytes(*timeline))
}

/// Decodes the prefixes of a WORK_FOLLOW; `None` unless valid prefixes fill it exactly.
pub fn read_followed(value: &[u8]) -> Option<Vec<FollowedPrefix<'_>>> {
    let (mut reader, mut prefixes) = (Reader::new(value), Vec::new());
    while reader.left() > 0 {
        let mode = BackingMode::from_code(reader.u8().ok()?)?;
        let lag_max_millis =
            reader.u32().ok().filter(|it| *it >= FollowedPrefix::LAG_MILLIS_MIN)?;
        let (generation, confirmed_at) = (reader.u64().ok()?, reader.u64().ok()?);
        let (retained_wal_bytes, bytes) = (reader.u64().ok()?, reader.u8().ok()?.into());
        let prefix = reader.take(bytes).ok().filter(|_| (1..=PREFIX_BYTES_MAX).contains(&bytes))?;
        let prefix = std::str::from_utf8(prefix).ok()?;
        prefixes.push(FollowedPrefix {
            prefix,
            mode,
            lag_max_millis,
            generation,
            confirmed_at,
            retained_wal_bytes,
        });
    }
    Some(prefixes)
}

/// Decodes the response to a WORK_FOLLOW: the time of the core in milliseconds.
pub fn read_core_time(reply_value: &[u8]) -> Option<u64> {
    reply_value.first_chunk().map(|time| u64::from_le_bytes(*time))
}

/// Decodes the timeline that follows that time, if the request had one.
pub fn read_core_timeline(reply_value: &[u8]) -> Option<u32> {
    reply_value.get(8..)?.first_chunk().map(|timeline| u32::from_le_bytes(*timeline))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_read_only_if_they_are_whole() {
        let (kind, value) = (WorkKind::Store, Value::Whole(b"value"));
        let mut bytes = Vec::new();
        let (condition, is_repeated) = (Some(RowCondition::of_row(7)), true);
        let key = b"key";
        let entry = WorkEntry { kind, key, flags: 7, version: 9, value, condition, is_repeated };
        write_entry(&entry, &mut bytes);
        assert!((1..bytes.len()).all(|cut| read_entries(&bytes[..cut]).is_none()));
        let [entry] = read_entries(&bytes).unwrap()[..] else { panic!("one entry") };
        assert_eq!((entry.kind, entry.key, entry.flags, entry.version), (kind, &b"key"[..], 7, 9));
        assert_eq!(entry.value.to_vec(), b"value");
        assert_eq!((entry.condition, entry.is_repeated), (condition, is_repeated));
    }
}
