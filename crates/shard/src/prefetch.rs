//! Prefetches index buckets and items into the CPU cache before they are needed.
//!
//! A turn knows all its keys before the first lookup, so buckets and items can be loaded while
//! other requests are parsed. Prefetching any address is harmless: the instruction never faults and
//! changes no program-visible state.
#![allow(unsafe_code)]

use arrayvec::ArrayVec;

use super::index::Lead;
use super::{Shard, item};
use ringlane_types::hash::KeyHash;

/// Lookups that are followed into the second line of their chain at a time.
const FOLLOWED_MAX: usize = 16;

impl Shard {
    /// Starts loading the index bucket of `hash`.
    #[inline]
    pub fn prefetch_bucket(&self, hash: KeyHash) {
        prefetch(self.slab.memory(), self.index.bucket(hash));
    }

    /// Starts loading the probable items of these hashes. Reads their buckets, which [`Shard::prefetch_bucket`]
    /// should have loaded by now.
    ///
    /// Between one item in twenty and one in five is in an overflow line. Left to their lookups, these would wait
    /// for memory twice each, and with that longer than all others together.
    #[inline]
    pub fn prefetch_items(&self, hashes: impl Iterator<Item = KeyHash>) {
        let memory = self.slab.memory();
        let mut further = ArrayVec::<(usize, u16), FOLLOWED_MAX>::new();
        for hash in hashes {
            if let Some(overflow) = self.prefetch_lead(memory, self.index.bucket(hash), hash.tag())
            {
                let _ = further.try_push((overflow, hash.tag()));
            }
        }
        for &(overflow, tag) in &further {
            self.prefetch_lead(memory, overflow, tag);
        }
    }

    /// Starts loading what a lookup reads after the line at `bucket`, and returns it if that is another one.
    #[inline(always)]
    fn prefetch_lead(&self, memory: &[u8], bucket: usize, tag: u16) -> Option<usize> {
        match self.index.lead(memory, bucket, tag) {
            Lead::None => None,
            Lead::Item(item) => {
                prefetch(memory, item::offset(item));
                prefetch(memory, item::offset(item) + LINE_BYTES);
                None
            }
            Lead::Overflow(overflow) => {
                prefetch(memory, overflow);
                Some(overflow)
            }
        }
    }
}

/// Bytes of a cache line.
pub(crate) const LINE_BYTES: usize = 64;

/// Starts loading the cache line that holds byte `at` of `memory`, which need not exist, into every cache level.
#[inline(always)]
pub(crate) fn prefetch(memory: &[u8], at: usize) {
    let address = memory.as_ptr().wrapping_add(at);
    #[cfg(target_arch = "x86_64")]
    // SAFETY: PREFETCHT0 is a hint; it neither faults nor reads architecturally, for any address.
    unsafe {
        core::arch::x86_64::_mm_prefetch::<{ core::arch::x86_64::_MM_HINT_T0 }>(address.cast());
    }
    #[cfg(all(target_arch = "aarch64", not(miri)))]
    // SAFETY: PRFM is a hint; it neither faults nor reads architecturally, for any address.
    unsafe {
        core::arch::asm!("prfm pldl1keep, [{0}]", in(reg) address, options(nostack, preserves_flags, readonly));
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}
