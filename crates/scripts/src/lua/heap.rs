//! The memory of one Lua interpreter.
//!
//! A script allocates a few small tables and strings, for which `malloc` and `free` would take a tenth
//! of its time. They come from an *arena* of fixed size instead, with a list of free blocks for each size.
//! Larger blocks, and those that the arena has no space for, come from the global allocator.

#![allow(unsafe_code)]

use std::alloc::{self, Layout};
use std::cell::Cell;
use std::ptr;

/// The alignment that Lua's values need.
const ALIGNMENT: usize = 8;
/// Only the pages that are used take memory.
const ARENA_BYTES: usize = 512 << 10;
/// The largest block of the arena. The sanitizer checks only those of the global allocator.
const SMALL_BYTES_MAX: usize = if cfg!(feature = "sanitizer") { 0 } else { 256 };
/// The sizes of the arena's blocks are multiples of this.
const STEP_BYTES: usize = 16;

/// An allocator whose blocks must not outlive it.
#[derive(Debug)]
pub(super) struct Heap {
    arena: *mut u8,
    /// The arena has never given out its bytes from here on.
    used_bytes: Cell<usize>,
    /// For each size, the first free block, which begins with the address of the next.
    free: [Cell<*mut u8>; SMALL_BYTES_MAX / STEP_BYTES + 1],
}

fn layout(bytes: usize) -> Layout {
    Layout::from_size_align(bytes, ALIGNMENT).expect("within a script's limit")
}

/// Ends the process if the global allocator has returned no `block` of this size.
fn checked(block: *mut u8, bytes: usize) -> *mut u8 {
    if block.is_null() { alloc::handle_alloc_error(layout(bytes)) } else { block }
}

impl Heap {
    pub(super) fn new() -> Self {
        // SAFETY: the size is not zero.
        let arena = checked(unsafe { alloc::alloc(layout(ARENA_BYTES)) }, ARENA_BYTES);
        Self { arena, used_bytes: Cell::new(0), free: [const { Cell::new(ptr::null_mut()) }; _] }
    }

    /// Returns a block of `new` bytes that begins as `block` did, and frees `block`. As in Lua, a null
    /// pointer is a block of no bytes.
    ///
    /// # Safety
    /// `block` is null, or has come from here with the size `old`. It is not used afterwards.
    #[inline]
    pub(super) unsafe fn resize(&self, block: *mut u8, old: usize, new: usize) -> *mut u8 {
        if block.is_null() {
            return self.allocate(new);
        }
        let is_in_arena = block.addr().wrapping_sub(self.arena.addr()) < ARENA_BYTES;
        // SAFETY: a block outside the arena is the global allocator's, with the layout of `old`, and
        // `realloc` gets no size of zero. One inside is aligned and has space for an address. `moved` is
        // another block, since `block` is not free yet, and both have at least the copied bytes.
        unsafe {
            if !is_in_arena && new > 0 {
                return checked(alloc::realloc(block, layout(old), new), new);
            } else if !is_in_arena {
                alloc::dealloc(block, layout(old));
                return ptr::null_mut();
            }
            let moved = self.allocate(new);
            if new > 0 {
                ptr::copy_nonoverlapping(block, moved, old.min(new));
            }
            block.cast::<*mut u8>().write(self.free[old.div_ceil(STEP_BYTES)].replace(block));
            moved
        }
    }

    #[inline]
    fn allocate(&self, bytes: usize) -> *mut u8 {
        if bytes == 0 {
            return ptr::null_mut();
        }
        let steps = bytes.div_ceil(STEP_BYTES);
        if let Some(first) = self.free.get(steps) {
            if !first.get().is_null() {
                // SAFETY: `resize` has written the next address into each free block.
                return first.replace(unsafe { first.get().cast::<*mut u8>().read() });
            }
            let end = self.used_bytes.get() + steps * STEP_BYTES;
            if end <= ARENA_BYTES {
                return self.arena.wrapping_add(self.used_bytes.replace(end));
            }
        }
        // SAFETY: the size is not zero.
        checked(unsafe { alloc::alloc(layout(bytes)) }, bytes)
    }
}

impl Drop for Heap {
    fn drop(&mut self) {
        // SAFETY: `new` has allocated it with this layout.
        unsafe { alloc::dealloc(self.arena, layout(ARENA_BYTES)) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_keep_their_bytes_within_and_beyond_the_arena() {
        let heap = Heap::new();
        let mut blocks = vec![(ptr::null_mut::<u8>(), 0); 8000];
        for round in 1..=6 {
            for (number, (block, bytes)) in blocks.iter_mut().enumerate() {
                let new = if round == 6 { 0 } else { (number * 31 + round * 97) % 300 };
                // SAFETY: each block is passed with its size, and only its own bytes are used.
                unsafe {
                    *block = heap.resize(*block, *bytes, new);
                    assert!((0..new.min(*bytes)).all(|at| *block.add(at) == number as u8));
                    (0..new).for_each(|at| *block.add(at) = number as u8);
                }
                assert_eq!(block.is_null(), new == 0);
                assert!(block.addr().is_multiple_of(ALIGNMENT));
                *bytes = new;
            }
        }
        assert!(SMALL_BYTES_MAX == 0 || heap.used_bytes.get() > ARENA_BYTES - SMALL_BYTES_MAX);
    }
}
