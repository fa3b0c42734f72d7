//! Prefetches memory into the CPU cache before it is needed.
//!
//! The keys of a batch of requests are known before the first lookup, so buckets and items can be
//! loaded while other requests are parsed. Prefetching any address is harmless: the instruction
//! never faults and changes no program-visible state.
#![allow(unsafe_code)]

use ringlane_types::Memory;

/// Bytes of a cache line.
pub const LINE_BYTES: usize = 64;

/// Starts loading the cache line that holds byte `at` of `memory`, which need not exist, into every cache level.
#[inline(always)]
pub fn prefetch(memory: &Memory, at: usize) {
    prefetch_address(memory.as_ptr().wrapping_add(at));
}

/// Like [`prefetch`], for any address.
#[inline(always)]
pub fn prefetch_address(address: *const u8) {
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
