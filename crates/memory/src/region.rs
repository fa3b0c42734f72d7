//! A block of bytes that is either on the heap or part of a memory-mapped file.
//!
//! Both kinds are one pointer and one length, so an item access does not branch on the kind.

#![allow(unsafe_code)]

use std::fmt;
use std::ops::{Deref, DerefMut, Range};
use std::panic::RefUnwindSafe;
use std::ptr::NonNull;
use std::sync::Arc;

use ringlane_types::Memory;
use ringlane_types::request::ItemRef;

/// Keeps the bytes of a region valid until its last reference is dropped.
pub type RegionOwner = Arc<dyn Send + Sync + RefUnwindSafe>;

/// Memory for a shard, of which no part is lent.
pub struct Region {
    bytes: NonNull<[u8]>,
    owner: RegionOwner,
}

// SAFETY: a region has exclusive access to its bytes, as a `&mut [u8]` does.
unsafe impl Send for Region {}

/// A leaked box, which is freed on drop.
struct HeapBlock(NonNull<[u8]>);

// SAFETY: the block gives no access to its bytes, and any thread may free them.
unsafe impl Send for HeapBlock {}
// SAFETY: a shared reference to the block can do nothing.
unsafe impl Sync for HeapBlock {}

impl Drop for HeapBlock {
    fn drop(&mut self) {
        // SAFETY: the pointer comes from a leaked box, and every region and token of it is gone.
        drop(unsafe { Box::from_raw(self.0.as_ptr()) });
    }
}

impl From<Vec<u8>> for Region {
    fn from(bytes: Vec<u8>) -> Self {
        let bytes = Box::leak(bytes.into_boxed_slice()).into();
        Self { bytes, owner: Arc::new(HeapBlock(bytes)) }
    }
}

impl From<&'static mut [u8]> for Region {
    fn from(bytes: &'static mut [u8]) -> Self {
        Self { bytes: bytes.into(), owner: Arc::new(()) }
    }
}

impl Region {
    /// A region of `bytes`.
    ///
    /// # Safety
    /// The bytes stay valid while `owner` lives, and only this region accesses them.
    pub unsafe fn new(bytes: NonNull<[u8]>, owner: RegionOwner) -> Self {
        Self { bytes, owner }
    }

    /// Splits off the first `length` bytes. `None` if the region is shorter.
    pub fn split_front(&mut self, length: usize) -> Option<Self> {
        let (front, rest) = self.split_at_mut_checked(length)?;
        let front = front.into();
        let rest = rest.into();
        self.bytes = rest;
        Some(Self { bytes: front, owner: Arc::clone(&self.owner) })
    }
}

impl Deref for Region {
    type Target = [u8];

    #[inline(always)]
    fn deref(&self) -> &[u8] {
        // SAFETY: `owner` keeps the bytes valid, and only this region writes to them.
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

/// The region of a shard's items. Parts of it may be lent to a back end, so it gives access only
/// through [`Memory`], which never borrows all of the bytes.
pub struct LendableRegion(Region);

impl LendableRegion {
    /// Takes over a `region`.
    pub fn new(region: Region) -> Self {
        Self(region)
    }

    /// Gives the region back, when its shard ends.
    pub(crate) fn into_region(self) -> Region {
        self.0
    }

    /// A token for the bytes in `range`. The caller has pinned `item`, which they belong to.
    pub fn token(&self, item: ItemRef, range: Range<usize>) -> PinToken {
        // The pointer stays valid until these very bytes are borrowed mutably.
        PinToken { item, bytes: self[range].into(), owner: Arc::clone(&self.0.owner) }
    }

    /// Whether `token` comes from this region.
    pub fn has_issued(&self, token: &PinToken) -> bool {
        token.bytes.addr().get().wrapping_sub(self.as_ptr().addr()) < self.len()
            && Arc::ptr_eq(&self.0.owner, &token.owner)
    }
}

impl Deref for LendableRegion {
    type Target = Memory;

    #[inline(always)]
    fn deref(&self) -> &Memory {
        // SAFETY: `owner` keeps the bytes valid, and the reference allows others to use them.
        unsafe { Memory::cast(self.0.bytes).as_ref() }
    }
}

impl DerefMut for LendableRegion {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut Memory {
        // SAFETY: as above, and `self` is borrowed exclusively.
        unsafe { Memory::cast(self.0.bytes).as_mut() }
    }
}

/// Proof that a part of a value stays in place, until `Shard::release_pin` takes the token
/// back. The token also keeps the memory allocated if the shard is dropped.
pub struct PinToken {
    item: ItemRef,
    bytes: NonNull<[u8]>,
    owner: RegionOwner,
}

impl PinToken {
    /// The pinned item.
    pub fn item(&self) -> ItemRef {
        self.item
    }

    /// The pinned bytes.
    pub fn bytes(&self) -> NonNull<[u8]> {
        self.bytes
    }
}

impl fmt::Debug for PinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PinToken({:?}, {} bytes)", self.item, self.bytes.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_and_tokens_keep_the_memory_of_a_dropped_region() {
        let mut region = Region::from(b"headbody".to_vec());
        let owner = Arc::downgrade(&region.owner);
        let head = region.split_front(4).expect("it is long enough");
        assert_eq!((&head[..], &region[..]), (&b"head"[..], &b"body"[..]));
        let (head, region) = (LendableRegion::new(head), LendableRegion::new(region));
        let token = region.token(ItemRef(1), 1..3);
        assert!(region.has_issued(&token) && !head.has_issued(&token));
        drop((head, region));
        assert!(owner.upgrade().is_some());
        drop(token);
        assert!(owner.upgrade().is_none());
    }

    #[test]
    #[should_panic(expected = "out of range")]
    fn bytes_outside_the_region_get_no_token() {
        LendableRegion::new(vec![0; 8].into()).token(ItemRef(1), 4..12);
    }

    /// Only Miri can find a violation of the aliasing rules here.
    #[test]
    fn lent_ranges_stay_valid_while_the_rest_is_used() {
        let mut region = LendableRegion::new(b"sent....rest".to_vec().into());
        let token = region.token(ItemRef(1), 0..4);
        let mut received = NonNull::from(&mut region[4..8]);
        region[8..12].make_ascii_uppercase();
        assert_eq!(&region[0..4], b"sent");
        // SAFETY: neither range has been written, nor has the second been read, since it was lent.
        unsafe { received.as_mut().copy_from_slice(token.bytes().as_ref()) };
        assert_eq!(&region[0..12], b"sentsentREST");
    }
}
