//! The buffer of one send: copied bytes, interleaved with pinned values that are sent directly from
//! their items.
#![allow(unsafe_code)]

use std::ptr::NonNull;
use std::slice;

use arrayvec::ArrayVec;

use crate::loans;
use ringlane_shard::{PinToken, Shard};
use ringlane_types::request::ItemRef;

/// Bytes to send: a buffer, interleaved with values sent directly from their items.
#[derive(Debug, Default)]
pub struct SendBuffer {
    /// Copied bytes.
    pub buffer: Vec<u8>,
    /// Values to send before the buffer's byte at their `at`, in order.
    pub pinned: PinnedValues,
}

/// The pinned values between the copied bytes. Most replies have none, and then this takes one
/// word, which matters because every connection stores it.
#[derive(Debug, Default)]
pub struct PinnedValues(Option<Box<Parts>>);

#[derive(Debug, Default)]
struct Parts {
    parts: Vec<Pinned>,
    /// Total length of the parts.
    bytes: usize,
    /// Index of the first part whose item is not pinned yet.
    unpinned_from: usize,
}

impl Parts {
    #[cold]
    fn pin(&mut self, shard: &mut Shard) {
        let first = std::mem::replace(&mut self.unpinned_from, self.parts.len());
        for part in self.parts[first..].iter_mut().filter(|it| matches!(it.hold, Hold::Pending)) {
            let start = part.memory.addr().get();
            let token = shard.pin_value(part.item, start..start + part.bytes);
            (part.memory, part.hold) = (token.bytes().cast(), Hold::Token(token));
        }
    }
}

impl PinnedValues {
    /// Whether there are no pinned values.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Total length of the pinned values.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |values| values.bytes)
    }

    /// Appends a part.
    pub fn push(&mut self, part: Pinned) {
        let values = self.0.get_or_insert_default();
        values.bytes += part.bytes;
        values.parts.push(part);
    }

    /// Pins the parts that [`Pinned::pending`] has made since the last call.
    #[inline]
    pub fn pin(&mut self, shard: &mut Shard) {
        if let Some(values) = &mut self.0 {
            values.pin(shard);
        }
    }

    /// Returns the item of the next unpinned part, and marks that part as pinned.
    #[deprecated = "use `Pinned::pending` and `pin`, which are safe"]
    pub fn next_unpinned(&mut self) -> Option<ItemRef> {
        let values = self.0.as_mut()?;
        let part = values.parts.get(values.unpinned_from)?;
        values.unpinned_from += 1;
        Some(part.item)
    }

    /// All parts in order.
    pub fn parts(&self) -> &[Pinned] {
        self.0.as_ref().map_or(&[], |values| &values.parts)
    }

    /// Consumes the list, and returns all parts in order.
    pub fn into_parts(self) -> Vec<Pinned> {
        self.0.map_or_else(Vec::new, |values| values.parts)
    }
}

/// A value, or a part of one, that is sent from its item.
#[derive(Debug)]
pub struct Pinned {
    /// Position in the buffer before which it is sent.
    pub at: usize,
    /// The item, to be unpinned when the send is done.
    pub item: ItemRef,
    memory: NonNull<u8>,
    bytes: usize,
    hold: Hold,
}

/// What keeps the memory of a part valid.
#[derive(Debug)]
enum Hold {
    /// Nothing yet, so the part cannot be read or sent.
    Pending,
    Token(PinToken),
    /// The caller of [`Pinned::new`].
    Caller,
}

impl Pinned {
    /// `part` of `item`'s value, to be sent before the buffer's byte `at`. A send panics unless
    /// the part has been pinned in the item's shard.
    pub fn pending(at: usize, item: ItemRef, part: &[u8]) -> Self {
        let memory = NonNull::from(part).cast();
        Self { at, item, memory, bytes: part.len(), hold: Hold::Pending }
    }

    /// `part` of `item`'s value, to be sent before the buffer's byte `at`.
    ///
    /// # Safety
    /// Until the send's completion, or until this is dropped unsent, the item stays pinned in its
    /// shard and the shard stays alive.
    pub unsafe fn new(at: usize, item: ItemRef, part: &[u8]) -> Self {
        Self { hold: Hold::Caller, ..Self::pending(at, item, part) }
    }

    /// The bytes to send.
    ///
    /// # Panics
    /// If the part has not been pinned.
    pub fn as_slice(&self) -> &[u8] {
        assert!(!matches!(self.hold, Hold::Pending), "a value is pinned before it is sent");
        // SAFETY: the part's token, or the caller of `Pinned::new`, keeps the bytes allocated and
        // unchanged as long as the part exists.
        unsafe { slice::from_raw_parts(self.memory.as_ptr(), self.bytes) }
    }

    /// Releases the pin, after the send or instead of it. If it is not of this `shard`, it is sent back.
    pub fn release(mut self, shard: &mut Shard) {
        if let Hold::Token(token) = std::mem::replace(&mut self.hold, Hold::Pending) {
            if !shard.has_issued(&token) {
                return token.send_back();
            }
            shard.release_pin(token);
        }
        if cfg!(debug_assertions) && !shard.is_pinned(self.item) {
            self.assert_free();
        }
    }

    /// Checks, in builds with debug assertions, that no send holds this memory any longer.
    pub fn assert_free(&self) {
        loans::assert_free(self.memory.as_ptr(), self.bytes, "a pinned value goes");
    }
}

impl SendBuffer {
    /// Length of everything in bytes.
    pub fn len(&self) -> usize {
        self.buffer.len() + self.pinned.bytes()
    }

    /// Whether there is nothing to send.
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty() && self.pinned.is_empty()
    }

    /// At most `bytes_max` bytes from byte `offset` on, in order, in at most `SLICES_MAX` slices.
    pub fn slices(&self, offset: usize, bytes_max: usize) -> ArrayVec<&[u8], SLICES_MAX> {
        self.window(offset, bytes_max).take(SLICES_MAX).collect()
    }

    /// At most `bytes_max` bytes from byte `offset` on, as slices that are not empty.
    pub fn window(&self, offset: usize, bytes_max: usize) -> impl Iterator<Item = &[u8]> {
        let (parts, mut at) = (self.pinned.parts(), 0);
        let pairs = parts.iter().flat_map(move |part| {
            [&self.buffer[std::mem::replace(&mut at, part.at)..part.at], part.as_slice()]
        });
        let tail = &self.buffer[parts.last().map_or(0, |part| part.at)..];
        let (mut skip, mut left) = (offset, bytes_max);
        pairs.chain([tail]).filter_map(move |slice| {
            let skipped = skip.min(slice.len());
            let taken = (slice.len() - skipped).min(left);
            (skip, left) = (skip - skipped, left - taken);
            (taken > 0).then(|| &slice[skipped..skipped + taken])
        })
    }
}

/// Maximum slices given at once.
const SLICES_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "pinned before it is sent")]
    fn a_value_without_a_pin_is_never_read() {
        let mut output = SendBuffer::default();
        output.pinned.push(Pinned::pending(0, ItemRef(1), String::from("freed").as_bytes()));
        output.slices(0, 100);
    }
}
