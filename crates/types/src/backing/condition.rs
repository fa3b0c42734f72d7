//! The condition under which a write that was computed from a row may replace that row.
//!
//! It names the row's content by digest, because other programs need not raise the row's version.

use std::ops::Range;

use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use crate::request::Value;
use crate::wire::{Reader, Writer};

/// The digest of a row's value; `None` stands for a missing or deleted row.
pub fn row_digest(value: Option<&[u8]>) -> u64 {
    value.map_or(0, |value| xxh3_64(value) | 1)
}

/// The [digest](row_digest) of a row that has this value.
pub fn value_digest(value: &Value<'_>) -> u64 {
    if let Value::Whole(value) = value {
        return row_digest(Some(value));
    }
    let mut hasher = Xxh3Default::new();
    value.parts().for_each(|part| hasher.update(part));
    hasher.digest() | 1
}

/// A value that a row may hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowState {
    /// The write that stores it, or 0. A row with a lower version has the value from elsewhere.
    pub version: u64,
    /// The [digest](row_digest) of the value.
    pub digest: u64,
}

impl RowState {
    /// The least distance between the versions of two writes. Other programs may add to a row's version.
    pub const VERSION_GAP: u64 = 64;

    /// Whether a row with this version was last written by the cache in this state.
    fn precedes(&self, row_version: u64) -> bool {
        self.version != 0 && row_version.wrapping_sub(self.version) < Self::VERSION_GAP
    }
}

/// The states of a row that a write may replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowCondition {
    /// A row with a version from the first up to the second may hold anything, unless a state
    /// has that version.
    exempt: [u64; 2],
    count: u8,
    states: [RowState; Self::STATES_MAX],
}

impl RowCondition {
    /// The most states of a condition.
    pub const STATES_MAX: usize = 16;

    /// Admits the rows with an `exempt` version, and those in one of the `states`.
    ///
    /// # Panics
    /// If there are more than [`Self::STATES_MAX`].
    pub fn new(exempt: Range<u64>, states: &[RowState]) -> Self {
        let (exempt, count) = ([exempt.start, exempt.end], states.len() as u8);
        let mut condition = Self { exempt, count, states: Default::default() };
        condition.states[..states.len()].copy_from_slice(states);
        condition
    }

    /// Whether the write may replace this row. Its version is 0 if it is missing, and `None` if its
    /// table has no versions.
    pub fn admits(&self, row_version: Option<u64>, row_digest: u64) -> bool {
        let exempt = self.exempt[0]..self.exempt[1];
        // A row that is really deleted has lost its version.
        let version = row_version.filter(|_| row_digest != 0).unwrap_or(u64::MAX);
        let is_known = |version| self.states().iter().any(|it| it.precedes(version));
        row_version.map_or(!exempt.is_empty(), |it| exempt.contains(&it) && !is_known(it))
            || self.states().iter().any(|it| it.digest == row_digest && it.version <= version)
    }

    fn states(&self) -> &[RowState] {
        &self.states[..self.count.into()]
    }

    /// Appends the condition.
    pub fn write(&self, out: &mut Vec<u8>) {
        self.exempt.iter().for_each(|version| out.put_u64(*version));
        out.put_u8(self.count);
        self.states().iter().flat_map(|it| [it.version, it.digest]).for_each(|it| out.put_u64(it));
    }

    /// Decodes a condition.
    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let (exempt, count) = ([reader.u64().ok()?, reader.u64().ok()?], reader.u8().ok()?);
        let mut states = [RowState::default(); Self::STATES_MAX];
        for state in states.get_mut(..usize::from(count))? {
            *state = RowState { version: reader.u64().ok()?, digest: reader.u64().ok()? };
        }
        Some(Self { exempt, count, states })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_admitted_by_its_version_or_its_digest() {
        let (old, other) = (row_digest(Some(b"5")), row_digest(Some(b"")));
        let states = [RowState { version: 7, digest: old }];
        let strict = RowCondition::new(0..0, &states);
        assert!(
            strict.admits(Some(7), old) && strict.admits(None, old) && !strict.admits(Some(6), old)
        );
        assert!(!strict.admits(Some(0), row_digest(None)) && !strict.admits(None, other));
        let loose = RowCondition::new(3..5, &states);
        let admitted = [Some(2), Some(3), Some(5), None].map(|it| loose.admits(it, other));
        assert_eq!(admitted, [false, true, false, true]);
        let around = RowCondition::new(0..99, &states);
        assert_eq!([6, 8, 71].map(|it| around.admits(Some(it), other)), [true, false, true]);
    }
}
