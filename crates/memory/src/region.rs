//! A block of bytes that is either on the heap or part of a memory-mapped file.
//!
//! Both kinds are one pointer and one length, so an item access does not branch on the kind.

#![allow(unsafe_code)]

use std::fmt;
use std::ops::{Deref, DerefMut, Range};
use std::panic::RefUnwindSafe;
use std::ptr::NonNull;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};

use ringlane_types::Memory;
use ringlane_types::request::{Chained, ItemRef, Span, Staged, Value};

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
pub struct LendableRegion(Region, Arc<Lender>);

/// What a region shares with its loans, which may be on other threads.
struct Lender {
    _owner: RegionOwner,
    /// No longer than the number of loans that were made.
    returned: Mutex<Vec<Returned>>,
    /// Changes only while `returned` is locked.
    has_returned: AtomicBool,
}

/// A loan that has ended away from its shard.
#[derive(Debug)]
pub enum Returned {
    /// A [`PinToken`] for so many bytes of this item.
    Pin(ItemRef, usize),
    /// A [`StagedValue`] that will not be stored.
    Staged(Staged),
}

const UNPOISONED: &str = "a panic ends the process";

impl Lender {
    fn receive(&self, loan: Returned) {
        let mut returned = self.returned.lock().expect(UNPOISONED);
        returned.push(loan);
        self.has_returned.store(true, Relaxed);
    }
}

impl LendableRegion {
    /// Takes over a `region`.
    pub fn new(region: Region) -> Self {
        let _owner = Arc::clone(&region.owner);
        let lender = Lender { _owner, returned: Mutex::default(), has_returned: false.into() };
        Self(region, Arc::new(lender))
    }

    /// Gives the region back, when its shard ends.
    pub(crate) fn into_region(self) -> Region {
        self.0
    }

    /// A token for the bytes in `range`. The caller has pinned `item`, which they belong to.
    pub fn token(&self, item: ItemRef, range: Range<usize>) -> PinToken {
        // The pointer stays valid until these very bytes are borrowed mutably.
        PinToken { item, bytes: self[range].into(), lender: Arc::clone(&self.1) }
    }

    /// Whether `token` comes from this region.
    pub fn has_issued(&self, token: &PinToken) -> bool {
        Arc::ptr_eq(&self.1, &token.lender)
    }

    /// Lends the `spans` of a staged item for writing.
    ///
    /// # Safety
    /// Nothing else accesses the spans until the loan is [redeemed](Self::redeem) or [`Returned`].
    pub unsafe fn lend_staged(&self, staged: Staged, spans: Vec<Span>) -> StagedValue {
        let memory = Memory::cast(self.0.bytes);
        StagedValue { staged: Some(staged), spans, memory, lender: Arc::clone(&self.1) }
    }

    /// Ends the loan of a staged item.
    ///
    /// # Errors
    /// The loan, if it comes from another region.
    pub fn redeem(&self, mut value: StagedValue) -> Result<Staged, StagedValue> {
        value.staged.take_if(|_| Arc::ptr_eq(&self.1, &value.lender)).ok_or(value)
    }

    /// Whether [`LendableRegion::take_returned`] would probably find a loan.
    #[inline]
    pub fn has_returned(&self) -> bool {
        self.1.has_returned.load(Relaxed)
    }

    /// Takes one of the loans that have ended elsewhere.
    pub fn take_returned(&self) -> Option<Returned> {
        let mut returned = self.1.returned.lock().expect(UNPOISONED);
        self.1.has_returned.store(returned.len() > 1, Relaxed);
        returned.pop()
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
    lender: Arc<Lender>,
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

    /// Ends the pin without its shard at hand. The shard learns of it later.
    pub fn send_back(self) {
        self.lender.receive(Returned::Pin(self.item, self.bytes.len()));
    }
}

/// The sole access to the value of a staged item, on any thread. The shard frees the item once this is dropped.
pub struct StagedValue {
    /// `None` once it is redeemed.
    staged: Option<Staged>,
    spans: Vec<Span>,
    memory: NonNull<Memory>,
    lender: Arc<Lender>,
}

// SAFETY: it has exclusive access to its spans, as a `&mut [u8]` does, and accesses no other bytes.
unsafe impl Send for StagedValue {}

impl StagedValue {
    /// The places of the value's bytes in the shard's memory, in order.
    pub fn spans(&self) -> &[Span] {
        &self.spans
    }

    /// The places of the value's bytes from byte `skip` on.
    pub fn ranges_from(&self, mut skip: usize) -> impl Iterator<Item = Range<usize>> {
        self.spans.iter().filter_map(move |span| {
            let skipped = skip.min(span.bytes as usize);
            skip -= skipped;
            Some(span.range().start + skipped..span.range().end).filter(|it| !it.is_empty())
        })
    }

    /// The value, of which the bytes that were never written are arbitrary.
    pub fn value(&self) -> Value<'_> {
        // SAFETY: `lender` keeps the bytes valid, and the reference allows others to use them.
        Value::Chained(Chained { memory: unsafe { self.memory.as_ref() }, spans: &self.spans })
    }

    /// The bytes at `range` of the shard's memory.
    ///
    /// # Panics
    /// If they are not within one span.
    pub fn part_mut(&mut self, range: Range<usize>) -> &mut [u8] {
        let contains = |it: Range<usize>| it.start <= range.start && range.end <= it.end;
        let is_own = self.spans.iter().any(|span| contains(span.range()));
        assert!(is_own, "bytes {range:?} are not a part of the staged value");
        // SAFETY: `lender` keeps the bytes valid. Indexing borrows only the range, which is this loan's alone.
        unsafe { &mut self.memory.as_mut()[range] }
    }

    /// Writes `bytes` to the value, from its byte `at` on.
    ///
    /// # Panics
    /// If they reach beyond the value.
    pub fn write(&mut self, mut at: usize, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let range = self.ranges_from(at).next().expect("an item has room for its whole value");
            let (part, rest) = bytes.split_at(bytes.len().min(range.len()));
            self.part_mut(range)[..part.len()].copy_from_slice(part);
            at += part.len();
            bytes = rest;
        }
    }
}

impl Drop for StagedValue {
    fn drop(&mut self) {
        self.staged.into_iter().for_each(|staged| self.lender.receive(Returned::Staged(staged)));
    }
}

impl fmt::Debug for StagedValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StagedValue({:?})", self.staged)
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
