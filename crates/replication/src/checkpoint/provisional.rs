//! The writes that a node has acknowledged without a quorum, as its checkpoint holds them until their leaders do.
//!
//! ```text
//! section  signature | length u32 | entry | entry | ... | zeros
//! entry    length u32 | key | record
//! ```
//!
//! The zeros leave space, so that the write-ahead log can add an entry with a patch. A key's last entry counts.

use std::collections::BTreeMap;
use std::ops::Range;

use ringlane_cluster::message::behind_length;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::wire::{CodecError, Reader, Writer};

/// Release 0.3.0 ignores the section.
const SIGNATURE: &[u8] = b"rl-provisional-1";

/// The encoded record of each key.
pub type ProvisionalWrites = BTreeMap<KeyBuf, Vec<u8>>;

pub(crate) fn put_entry(key: Key<'_>, record: &[u8], out: &mut Vec<u8>) {
    behind_length(out, |out| {
        out.put_key(key);
        out.put(record);
    });
}

/// Appends the section, unless it would be empty. Returns where its free space is in `out`.
pub(super) fn put_section(writes: &ProvisionalWrites, out: &mut Vec<u8>) -> Range<usize> {
    let mut free = 0..0;
    if !writes.is_empty() {
        out.put(SIGNATURE);
        behind_length(out, |out| {
            let start = out.len();
            writes.iter().for_each(|(key, record)| put_entry(key.get(), record, out));
            free = out.len()..out.len() + (out.len() - start) / 4;
            out.resize(free.end, 0);
        });
    }
    free
}

/// Reads the section, if `bytes` begin with one, and moves them past it.
pub(super) fn take_section(bytes: &mut &[u8]) -> Result<ProvisionalWrites, CodecError> {
    let mut writes = ProvisionalWrites::new();
    let Some(mut reader) = bytes.strip_prefix(SIGNATURE).map(Reader::new) else {
        return Ok(writes);
    };
    let mut entries = Reader::new(reader.long()?);
    *bytes = reader.rest();
    while let Ok(entry @ [_, ..]) = entries.long() {
        let mut entry = Reader::new(entry);
        writes.insert(entry.key()?.into(), entry.rest().to_vec());
    }
    Ok(writes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These bytes never change.
    const SECTION_1: &[u8] = b"rl-provisional-1\x0f\0\0\0\x08\0\0\0\x01krecord\0\0\0";

    #[test]
    fn the_first_format_stays_readable() {
        let stored = [SECTION_1, b"rest"].concat();
        let mut rest = &stored[..];
        let writes = take_section(&mut rest).unwrap();
        assert_eq!(writes, ProvisionalWrites::from([(Key::from(b"k").into(), b"record".to_vec())]));
        assert_eq!(rest, b"rest");
        let mut written = Vec::new();
        assert_eq!(put_section(&writes, &mut written).len(), 3);
        assert_eq!(written, SECTION_1);
    }
}
