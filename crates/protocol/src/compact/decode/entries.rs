//! Decodes the per-key entries of MGET and MSET frames in the compact protocol.

use super::super::opcode::{ENTRY_HEAD_BYTES, REQUEST_FIELD_BYTES, request_flags};
use super::super::{Agreement, CompactForm, Entry, Opcode};
use super::Head;
use super::operation::{Fields, reply_context};
use crate::{Context, Step};
use ringlane_types::key::KEY_BYTES_MAX;
use ringlane_types::request::{Get, Operation};

/// Decoding progress in a multi-entry frame.
#[derive(Clone, Copy, Debug)]
pub(super) struct Entries {
    pub opcode: Opcode,
    pub flags: u8,
    pub agreement: Agreement,
    pub opaque: u32,
    /// Bytes of the frame from here on; never 0.
    pub bytes_left: u64,
    /// The entry that starts here.
    pub index: u32,
    /// Its length, if the last step has begun its long value. That step can still be undone.
    pub streamed_bytes: u32,
}

impl Entries {
    /// The progress after the entry that starts here, which has `bytes`; `None` if it is the last.
    #[inline]
    pub(super) fn after(self, bytes: u64) -> Option<Self> {
        let (bytes_left, index) = (self.bytes_left - bytes, self.index + 1);
        (bytes_left > 0).then_some(Self { bytes_left, index, streamed_bytes: 0, ..self })
    }

    /// The reply form for the entry that starts here.
    #[inline]
    pub(super) fn form(&self, entry: Entry) -> CompactForm {
        CompactForm {
            opcode: self.opcode,
            opaque: self.opaque,
            index: self.index,
            flags: self.flags,
            agreement: self.agreement,
            entry,
        }
    }
}

/// Fast path for a complete MGET entry other than the last. `None` falls back to the slow path.
#[inline]
pub(super) fn inner_key<'b>(
    entries: &mut Entries,
    input: &'b [u8],
    context: &Context<'b>,
) -> Option<Step<'b>> {
    let &[k0, k1] = input.first_chunk()?;
    let key_bytes = u16::from_le_bytes([k0, k1]) as usize;
    let consumed = 2 + key_bytes;
    if entries.opcode != Opcode::Mget
        || key_bytes.wrapping_sub(1) >= KEY_BYTES_MAX
        || consumed as u64 >= entries.bytes_left
    {
        return None;
    }
    let key = input.get(2..consumed)?;
    let form = entries.form(Entry::Inner);
    entries.bytes_left -= consumed as u64;
    entries.index += 1;
    let request = context.request(key, Operation::Get(Get::default()));
    Some(Step::request(consumed, request, reply_context(form)))
}

/// Parses an MGET entry: `key length u16 | key`. No head means incomplete, or invalid if `true`.
pub(super) fn read_mget_entry<'b>(entries: &Entries, input: &'b [u8]) -> (Option<Head<'b>>, bool) {
    let Some(&[k0, k1]) = input.first_chunk() else { return (None, entries.bytes_left < 2) };
    let key_bytes = u16::from_le_bytes([k0, k1]) as usize;
    let value_at = 2 + key_bytes;
    if key_bytes == 0 || key_bytes > KEY_BYTES_MAX || value_at as u64 > entries.bytes_left {
        return (None, true);
    }
    let Some(key) = input.get(2..value_at) else { return (None, false) };
    (Some(Head { value_at, value_bytes: 0, key, fields: Fields::default() }), false)
}

/// An entry of MSET: `0 u8 | flags u8 | key length u16 | value length u32 | fields | key | value`.
pub(super) fn read_mset_entry<'b>(entries: &Entries, input: &'b [u8]) -> (Option<Head<'b>>, bool) {
    let allowed = request_flags::CLIENT_FLAGS | request_flags::TTL | request_flags::VERSION;
    let Some(&[zero, flags, k0, k1, v0, v1, v2, v3]) = input.first_chunk::<ENTRY_HEAD_BYTES>()
    else {
        return (None, entries.bytes_left < ENTRY_HEAD_BYTES as u64);
    };
    let key_bytes = u16::from_le_bytes([k0, k1]) as usize;
    let value_bytes = u32::from_le_bytes([v0, v1, v2, v3]);
    let key_at =
        ENTRY_HEAD_BYTES + REQUEST_FIELD_BYTES[(flags & request_flags::FIELDS) as usize] as usize;
    let value_at = key_at + key_bytes;
    if zero != 0
        || flags & !allowed != 0
        || key_bytes == 0
        || key_bytes > KEY_BYTES_MAX
        || value_at as u64 + u64::from(value_bytes) > entries.bytes_left
    {
        return (None, true);
    }
    let Some(key) = input.get(key_at..value_at) else { return (None, false) };
    let fields = Fields::read(flags, &input[ENTRY_HEAD_BYTES..key_at]);
    (Some(Head { value_at, value_bytes, key, fields }), false)
}
