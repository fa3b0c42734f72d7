//! A block of bytes that is either on the heap or lent for the life of the process.
//!
//! Both kinds are one pointer and one length, so that an access to an item does not ask which it is.

#![allow(unsafe_code)]

use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;

/// Memory for a shard.
pub struct Region {
    bytes: NonNull<[u8]>,
    is_on_heap: bool,
}

// SAFETY: it is a `Box<[u8]>` or a `&'static mut [u8]`, and both can be sent.
unsafe impl Send for Region {}

impl From<Vec<u8>> for Region {
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes: Box::leak(bytes.into_boxed_slice()).into(), is_on_heap: true }
    }
}

impl From<&'static mut [u8]> for Region {
    fn from(bytes: &'static mut [u8]) -> Self {
        Self { bytes: bytes.into(), is_on_heap: false }
    }
}

impl Deref for Region {
    type Target = [u8];

    #[inline(always)]
    fn deref(&self) -> &[u8] {
        // SAFETY: the pointer comes from an exclusive reference that lasts at least as long as `self`.
        unsafe { self.bytes.as_ref() }
    }
}

impl DerefMut for Region {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above, and `self` is borrowed exclusively.
        unsafe { self.bytes.as_mut() }
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        if self.is_on_heap {
            // SAFETY: the pointer comes from a box that was leaked, and nothing borrows it any more.
            drop(unsafe { Box::from_raw(self.bytes.as_ptr()) });
        }
    }
}
