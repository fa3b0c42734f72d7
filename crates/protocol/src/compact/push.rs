//! Pushes of the compact protocol: frames that the server sends unasked, between whole responses.
//!
//! A push has the header of a response with the status OK and the opaque 0, and no fields or key.

use super::client::ResponseError;
use super::opcode::HEADER_BYTES;
use crate::Output;

/// The opcode of [`Push::Invalidate`].
pub const INVALIDATE: u8 = 0xb0;
/// The opcode of [`Push::Topology`].
pub const TOPOLOGY: u8 = 0xb1;
/// The opcode of [`Push::Work`].
pub const WORK: u8 = 0xb2;

/// A push as a client reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Push<'a> {
    /// These tracked keys may have changed.
    Invalidate(InvalidatedKeys<'a>),
    /// Any key may have changed.
    InvalidateAll,
    /// HELLO's reply has changed.
    Topology {
        /// The epoch now.
        epoch: u64,
    },
    /// The core has urgent work for a sidecar.
    Work,
}

/// Iterates over a list of `key length u16 | key`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidatedKeys<'a>(&'a [u8]);

impl<'a> Iterator for InvalidatedKeys<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let (length, rest) = self.0.split_first_chunk()?;
        let (key, rest) = rest.split_at_checked(u16::from_le_bytes(*length).into())?;
        self.0 = rest;
        Some(key)
    }
}

impl<'a> Push<'a> {
    /// Whether the next frame from the server is a push, and no response.
    pub fn begins(input: &[u8]) -> bool {
        matches!(input.first(), Some(&(INVALIDATE | TOPOLOGY | WORK)))
    }

    /// Decodes one whole push from the front of `input` and returns its length; `None` until it has
    /// wholly arrived.
    pub fn decode(input: &'a [u8]) -> Result<Option<(Self, usize)>, ResponseError> {
        let Some((header, rest)) = input.split_first_chunk::<HEADER_BYTES>() else {
            return Ok(None);
        };
        let [code, 0, 0, 0, v0, v1, v2, v3, ..] = *header else { return Err(ResponseError::Push) };
        let Some(value) = rest.get(..u32::from_le_bytes([v0, v1, v2, v3]) as usize) else {
            return Ok(None);
        };
        let push = match code {
            INVALIDATE if value.is_empty() => Self::InvalidateAll,
            INVALIDATE => {
                let keys = InvalidatedKeys(value);
                if keys.map(|key| 2 + key.len()).sum::<usize>() != value.len() {
                    return Err(ResponseError::Push);
                }
                Self::Invalidate(keys)
            }
            TOPOLOGY => {
                let epoch = value.try_into().or(Err(ResponseError::Push))?;
                Self::Topology { epoch: u64::from_le_bytes(epoch) }
            }
            WORK => Self::Work,
            _ => return Err(ResponseError::Opcode(code)),
        };
        Ok(Some((push, HEADER_BYTES + value.len())))
    }
}

/// Writes the invalidation of `key`, or of all keys.
pub fn encode_invalidation(key: Option<&[u8]>, out: &mut (impl Output + ?Sized)) {
    match key.and_then(|key| Some((u16::try_from(key.len()).ok()?, key))) {
        Some((length, key)) => write(INVALIDATE, &[&length.to_le_bytes(), key], out),
        None => write(INVALIDATE, &[], out),
    }
}

/// Writes the notice that HELLO's reply has changed.
pub fn encode_topology_change(epoch: u64, out: &mut (impl Output + ?Sized)) {
    write(TOPOLOGY, &[&epoch.to_le_bytes()], out);
}

/// Writes the notice that the core has urgent work.
pub fn encode_urgent_work(out: &mut (impl Output + ?Sized)) {
    write(WORK, &[], out);
}

fn write(code: u8, value: &[&[u8]], out: &mut (impl Output + ?Sized)) {
    let [v0, v1, v2, v3] =
        (value.iter().map(|part| part.len()).sum::<usize>() as u32).to_le_bytes();
    out.bytes(&[code, 0, 0, 0, v0, v1, v2, v3, 0, 0, 0, 0]);
    value.iter().for_each(|part| out.bytes(part));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_push_is_read_once_it_is_whole_and_only_if_its_keys_fill_it() {
        let mut bytes = Vec::new();
        encode_invalidation(Some(b"key"), &mut bytes);
        assert!((0..bytes.len()).all(|cut| Push::decode(&bytes[..cut]) == Ok(None)));
        let Ok(Some((Push::Invalidate(keys), 17))) = Push::decode(&bytes) else { panic!() };
        assert_eq!(keys.collect::<Vec<_>>(), [b"key"]);
        bytes[HEADER_BYTES] = 2;
        assert_eq!(Push::decode(&bytes), Err(ResponseError::Push));
        bytes[0] = TOPOLOGY;
        assert_eq!(Push::decode(&bytes), Err(ResponseError::Push));
    }
}
