//! A shard's item memory, which is borrowed one range at a time.
//!
//! A back end receives into some ranges and sends from others while the shard keeps working. A
//! `&[u8]` or `&mut [u8]` of the whole memory would invalidate the back end's pointers under Rust's
//! aliasing rules, even if it never touched their bytes. A reference to [`Memory`] claims nothing
//! about the bytes: only indexing it creates a slice, of exactly the range that is used.

#![allow(unsafe_code)]

use std::cell::UnsafeCell;
use std::marker::PhantomPinned;
use std::ops::{Index, IndexMut, Range};
use std::panic::RefUnwindSafe;
use std::ptr::NonNull;
use std::{fmt, slice};

/// Bytes of which some ranges may be lent to a back end. It cannot be indexed by an open range,
/// which would cover other items.
#[repr(transparent)]
pub struct Memory {
    /// Stops `&mut Memory` from claiming unique access, as it does for a self-referential future.
    /// With `UnsafeCell`, this is how stable Rust writes `UnsafePinned`.
    _aliased: PhantomPinned,
    /// Stops `&Memory` from claiming that no byte changes.
    bytes: UnsafeCell<[u8]>,
}

// SAFETY: safe code cannot write through a shared reference.
unsafe impl Sync for Memory {}

impl RefUnwindSafe for Memory {}

impl Memory {
    /// Views `bytes` as memory.
    #[inline(always)]
    pub fn from_mut(bytes: &mut [u8]) -> &mut Self {
        // SAFETY: the type has the layout of `[u8]`, and the result keeps `bytes` borrowed.
        unsafe { Self::cast(bytes.into()).as_mut() }
    }

    /// Converts a pointer, without creating a reference to its bytes.
    #[inline(always)]
    pub fn cast(bytes: NonNull<[u8]>) -> NonNull<Self> {
        // SAFETY: the cast keeps the address, which is not null.
        unsafe { NonNull::new_unchecked(bytes.as_ptr() as *mut Self) }
    }

    /// The length in bytes.
    #[inline(always)]
    pub fn len(&self) -> usize {
        self.bytes.get().len()
    }

    /// Whether it has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The address of the first byte.
    #[inline(always)]
    pub fn as_ptr(&self) -> *const u8 {
        self.bytes.get().cast()
    }

    /// Copies the bytes at `from` to offset `to`. The ranges may overlap.
    ///
    /// # Panics
    /// If either range is outside the memory.
    #[inline]
    pub fn copy_within(&mut self, from: Range<usize>, to: usize) {
        let source = self.start_of(&from);
        let bytes = from.len();
        let target = self.start_of(&(to..to.wrapping_add(bytes)));
        // SAFETY: both ranges are in bounds, and `self` is borrowed exclusively.
        unsafe { source.copy_to(target, bytes) }
    }

    /// The first `BYTES` bytes of each of `count` chunks, which follow each other from `start` on.
    ///
    /// # Panics
    /// If a chunk is shorter than that, or outside the memory.
    #[inline(always)]
    pub fn chunk_headers<const BYTES: usize>(
        &self,
        start: usize,
        chunk_bytes: usize,
        count: usize,
    ) -> impl Iterator<Item = &[u8; BYTES]> {
        assert!(BYTES <= chunk_bytes, "a chunk is at least as long as its header");
        let first = self.start_of(&(start..start.wrapping_add(count.saturating_mul(chunk_bytes))));
        // SAFETY: every chunk is in bounds, and the headers keep `self` borrowed.
        (0..count).map(move |number| unsafe { &*first.add(number * chunk_bytes).cast() })
    }

    /// The address of a range, which must be in bounds.
    #[inline(always)]
    #[track_caller]
    fn start_of(&self, range: &Range<usize>) -> *mut u8 {
        if range.start > range.end || range.end > self.len() {
            out_of_range(range.start, range.end, self.len());
        }
        // SAFETY: the offset is in bounds.
        unsafe { self.bytes.get().cast::<u8>().add(range.start) }
    }
}

#[cold]
#[inline(never)]
#[track_caller]
fn out_of_range(start: usize, end: usize, length: usize) -> ! {
    panic!("bytes {start}..{end} are out of range for a memory of {length} bytes")
}

impl Index<Range<usize>> for Memory {
    type Output = [u8];

    #[inline(always)]
    fn index(&self, range: Range<usize>) -> &[u8] {
        // SAFETY: the range is in bounds. Nothing writes to it while `self` is borrowed: the unsafe
        // code that lends a range for writing guarantees that the range is not indexed meanwhile.
        unsafe { slice::from_raw_parts(self.start_of(&range), range.end - range.start) }
    }
}

impl IndexMut<Range<usize>> for Memory {
    #[inline(always)]
    fn index_mut(&mut self, range: Range<usize>) -> &mut [u8] {
        // SAFETY: the range is in bounds, and `self` is borrowed exclusively. The code that lends a
        // range guarantees that the range is not written meanwhile.
        unsafe { slice::from_raw_parts_mut(self.start_of(&range), range.end - range.start) }
    }
}

impl Index<usize> for Memory {
    type Output = u8;

    #[inline(always)]
    fn index(&self, at: usize) -> &u8 {
        // SAFETY: as for a range. Indexing a raw slice checks the bounds and borrows one byte.
        unsafe { &(*self.bytes.get())[at] }
    }
}

impl IndexMut<usize> for Memory {
    #[inline(always)]
    fn index_mut(&mut self, at: usize) -> &mut u8 {
        // SAFETY: as for a range. Indexing a raw slice checks the bounds and borrows one byte.
        unsafe { &mut (*self.bytes.get())[at] }
    }
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Memory({} bytes)", self.len())
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    #[test]
    fn ranges_and_headers_address_the_bytes_of_the_slice() {
        let mut bytes = *b"abcdefgh";
        let memory = Memory::from_mut(&mut bytes);
        memory.copy_within(0..3, 2);
        memory[7] = b'!';
        memory[0..1].fill(b'_');
        assert_eq!((&memory[0..8], memory[7]), (&b"_babcfg!"[..], b'!'));
        assert_eq!(Vec::from_iter(memory.chunk_headers::<2>(2, 3, 2)), [b"ab", b"fg"]);
    }

    #[test]
    fn every_access_outside_the_memory_panics() {
        let accesses: [fn(&mut Memory); 10] = [
            |memory| assert!(memory[8] == 0),
            |memory| memory[8] = 1,
            |memory| assert!(memory[4..9].len() == 5),
            |memory| memory[Range { start: 5, end: 4 }].fill(1),
            |memory| memory.copy_within(6..9, 0),
            |memory| memory.copy_within(0..3, 6),
            |memory| memory.copy_within(0..3, usize::MAX),
            |memory| drop(memory.chunk_headers::<2>(0, 3, 3)),
            |memory| drop(memory.chunk_headers::<2>(1, 2, usize::MAX / 2 + 1)),
            |memory| drop(memory.chunk_headers::<4>(5, 3, 1)),
        ];
        for (number, access) in accesses.into_iter().enumerate() {
            let mut bytes = [0; 16];
            let memory = Memory::from_mut(&mut bytes[..8]);
            assert!(catch_unwind(AssertUnwindSafe(|| access(memory))).is_err(), "access {number}");
        }
    }
}
