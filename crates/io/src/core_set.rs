//! Sets of core numbers, as bitmaps. They let a turn visit only the cores that have work.

use std::ops::{BitAnd, BitOrAssign};

use crate::sync::{AtomicU64, Ordering};
use ringlane_types::CORES_MAX;

const WORDS: usize = CORES_MAX.div_ceil(64);

/// A set of cores. Iteration removes them in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CoreSet([u64; WORDS]);

impl CoreSet {
    /// Adds a core. False if the set already had it.
    #[inline]
    pub fn insert(&mut self, core: usize) -> bool {
        let is_new = !self.contains(core);
        self.0[core / 64] |= 1 << (core % 64);
        is_new
    }

    /// Removes a core, if the set has it.
    #[inline]
    pub fn remove(&mut self, core: usize) {
        self.0[core / 64] &= !(1 << (core % 64));
    }

    /// Whether the set has this core.
    #[inline]
    pub fn contains(&self, core: usize) -> bool {
        self.0[core / 64] >> (core % 64) & 1 == 1
    }

    /// Whether the set has no core.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.iter().fold(0, |all, word| all | word) == 0
    }

    /// The lowest core.
    #[inline]
    pub fn first(&self) -> Option<usize> {
        let word = self.0.iter().position(|word| *word != 0)?;
        Some(word * 64 + self.0[word].trailing_zeros() as usize)
    }
}

impl Iterator for CoreSet {
    type Item = usize;

    #[inline]
    fn next(&mut self) -> Option<usize> {
        let word = self.0.iter().position(|word| *word != 0)?;
        let bits = self.0[word];
        self.0[word] = bits & (bits - 1);
        Some(word * 64 + bits.trailing_zeros() as usize)
    }
}

impl BitOrAssign<&Self> for CoreSet {
    #[inline]
    fn bitor_assign(&mut self, other: &Self) {
        self.0.iter_mut().zip(other.0).for_each(|(word, more)| *word |= more);
    }
}

impl BitAnd<&Self> for CoreSet {
    type Output = Self;

    #[inline]
    fn bitand(self, other: &Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] & other.0[word]))
    }
}

/// A set to which any thread adds cores, and which one thread empties. That thread then sees what
/// the others wrote before they added a core.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct SharedCoreSet([AtomicU64; WORDS]);

impl SharedCoreSet {
    /// Adds a core. True if the reader must be notified; otherwise the thread that added an
    /// earlier core notifies it.
    #[inline]
    pub fn insert(&self, core: usize) -> bool {
        self.0[core / 64].fetch_or(1 << (core % 64), Ordering::AcqRel) == 0
    }

    /// Whether the set has no core.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| word.load(Ordering::Relaxed) == 0)
    }

    /// Removes all cores, and returns them.
    #[inline]
    pub fn take(&self) -> CoreSet {
        CoreSet(self.0.each_ref().map(|word| match word.load(Ordering::Relaxed) {
            0 => 0,
            _ => word.swap(0, Ordering::AcqRel),
        }))
    }
}
