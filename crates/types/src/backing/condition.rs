//! The condition under which a write that was computed from a row may replace that row.
//!
//! It names the row's content by digest, because other programs need not raise the row's version.
//!
//! A write such as `INCR` builds on a copy of the row, so the row must still equal that copy. Later
//! writes are merged into the dirty record, while a sidecar may be storing an earlier one. The row's
//! version then decides which of these values it must hold.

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

/// The value that a row must hold from a version on, up to the version of the next state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowState {
    /// The write that stores the value, or 0 for the row before the first write.
    pub version: u64,
    /// The [digest](row_digest) of the value, [`Self::ANY`] or [`Self::NONE`].
    pub digest: u64,
}

impl RowState {
    /// The least distance between the versions of two writes. Other programs may add to a row's version.
    pub const VERSION_GAP: u64 = 64;
    /// Matches every row: the first write does not depend on it.
    pub const ANY: u64 = 2;
    /// Matches no row: no sidecar has stored the write.
    pub const NONE: u64 = 4;
    /// The length of an encoded state.
    pub const BYTES: usize = 16;

    fn matches(&self, row_digest: u64) -> bool {
        self.digest == row_digest || self.digest == Self::ANY
    }
}

/// The states of a row that a write may replace, in the order of their versions.
#[derive(Clone, Copy, Debug)]
pub struct RowCondition {
    count: u8,
    states: [RowState; Self::STATES_MAX],
}

impl PartialEq for RowCondition {
    fn eq(&self, other: &Self) -> bool {
        self.states() == other.states()
    }
}

impl Eq for RowCondition {}

impl RowCondition {
    /// The most states of a condition.
    pub const STATES_MAX: usize = 16;
    /// Stands for a condition that has not reached this node. It admits no row.
    pub const UNKNOWN: Self =
        Self { count: 0, states: [RowState { version: 0, digest: 0 }; Self::STATES_MAX] };

    /// The condition of a write that builds on a row with this digest, or on [any](RowState::ANY).
    pub fn of_row(digest: u64) -> Self {
        let mut condition = Self::UNKNOWN;
        condition.admit(RowState { version: 0, digest });
        condition
    }

    /// The states.
    pub fn states(&self) -> &[RowState] {
        &self.states[..self.count.into()]
    }

    /// Whether the write may replace this row. Its version is 0 if it is missing, and `None` if its
    /// table has no versions.
    pub fn admits(&self, row_version: Option<u64>, row_digest: u64) -> bool {
        let mut states = self.states().iter();
        // A row that is really deleted has lost its version.
        match row_version.filter(|version| (*version, row_digest) != (0, 0)) {
            Some(version) => {
                states.rfind(|it| it.version <= version).is_some_and(|it| it.matches(row_digest))
            }
            None => states.any(|it| it.matches(row_digest)),
        }
    }

    /// The oldest write that the commit of `version` under this condition includes or overwrites.
    pub fn first_write(&self, version: u64) -> u64 {
        let is_write = |it: &&RowState| it.version != 0 || it.digest == RowState::ANY;
        self.states().iter().find(is_write).map_or(version, |it| it.version)
    }

    /// Adds a merged write that a sidecar may have stored.
    pub fn admit(&mut self, state: RowState) {
        // Its successor has been rolled back.
        self.count = self.states().partition_point(|it| it.version < state.version) as u8;
        if self.states().len() == Self::STATES_MAX {
            // After an outage, a commit without a report is among the first or the last attempts.
            self.states.copy_within(Self::STATES_MAX / 2 + 1.., Self::STATES_MAX / 2);
            self.count -= 1;
        }
        self.states[usize::from(self.count)] = state;
        self.count += 1;
    }

    /// Adds a merged write that no sidecar has seen.
    pub fn skip(&mut self, version: u64) {
        if let [RowState { version: 0, .. }] = self.states() {
            self.admit(RowState { version, digest: RowState::NONE });
        }
    }

    /// Drops the states before a merged write that is committed, with the row's `digest` if it is known.
    pub fn commit(&mut self, version: u64, digest: Option<u64>) {
        let Some(at) = self.states().iter().rposition(|it| it.version <= version) else { return };
        let was_displaced = self.states().len() == Self::STATES_MAX && self.states[at].version != 0;
        let digest = match self.states[at] {
            state if state.version == version => digest.or(Some(state.digest)),
            _ => digest.filter(|_| was_displaced),
        };
        if let Some(digest) = digest {
            self.states.copy_within(at.., 0);
            self.states[0] = RowState { version, digest };
            self.count -= at as u8;
        }
    }

    /// Records the conflict of a write, which `may_be_stored` nevertheless. Returns whether it is one of
    /// the merged writes, so that these are going to conflict too.
    pub fn refute(&mut self, version: u64, may_be_stored: bool) -> bool {
        let at = self.states().iter().position(|it| it.version == version);
        // Even if the row changes back, the write must not be stored after its rejection.
        let refuted = at.map_or(0, |at| at + usize::from(!may_be_stored));
        self.states[..refuted].iter_mut().for_each(|it| it.digest = RowState::NONE);
        at.is_some()
    }

    /// Encodes the states, in `buffer`.
    pub fn encode<'b>(&self, buffer: &'b mut ConditionBuffer) -> &'b [u8] {
        let words = self.states().iter().flat_map(|it| [it.version, it.digest]);
        buffer.iter_mut().zip(words).for_each(|(bytes, word)| *bytes = word.to_le_bytes());
        buffer[..2 * self.states().len()].as_flattened()
    }

    /// Decodes the states that fill `bytes`.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut reader, mut condition) = (Reader::new(bytes), Self::UNKNOWN);
        for state in condition.states.get_mut(..bytes.len().div_ceil(RowState::BYTES))? {
            *state = RowState { version: reader.u64().ok()?, digest: reader.u64().ok()? };
            condition.count += 1;
        }
        Some(condition)
    }

    /// Appends the number of states, and the states.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u8(self.count);
        out.put(self.encode(&mut ConditionBuffer::default()));
    }

    /// Decodes what [`RowCondition::write`] has appended.
    pub fn read(reader: &mut Reader<'_>) -> Option<Self> {
        let count = usize::from(reader.u8().ok()?);
        Self::decode(reader.take(count * RowState::BYTES).ok()?)
    }
}

/// Space for any encoded condition.
pub type ConditionBuffer = [[u8; 8]; 2 * RowCondition::STATES_MAX];

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(number: u64) -> u64 {
        row_digest(Some(number.to_string().as_bytes()))
    }

    #[test]
    fn the_version_of_a_row_decides_which_value_it_must_hold() {
        let mut condition = RowCondition::of_row(digest(5));
        condition.skip(100);
        condition.admit(RowState { version: 200, digest: digest(7) });
        let admitted = |version| [5, 6, 7].map(|it| condition.admits(version, digest(it)));
        assert_eq!(admitted(Some(99)), [true, false, false]);
        assert_eq!(admitted(Some(100)), [false; 3]);
        assert_eq!(admitted(Some(201)), [false, false, true]);
        assert_eq!(admitted(None), [true, false, true]);
        assert!(!condition.admits(Some(0), row_digest(None)));
        assert_eq!(condition.first_write(300), 100);
    }

    #[test]
    fn a_plain_write_replaces_any_older_row_and_an_unknown_condition_none() {
        let mut condition = RowCondition::of_row(RowState::ANY);
        condition.admit(RowState { version: 200, digest: digest(7) });
        assert_eq!([199, 200].map(|it| condition.admits(Some(it), digest(9))), [true, false]);
        assert_eq!(condition.first_write(300), 0);
        assert!([None, Some(0), Some(9)].iter().all(|it| !RowCondition::UNKNOWN.admits(*it, 0)));
    }

    #[test]
    fn beyond_the_limit_a_write_is_admitted_again_by_its_commit() {
        let mut condition = RowCondition::of_row(digest(0));
        (1..40).for_each(|version| condition.admit(RowState { version, digest: digest(version) }));
        let admitted = |it: &RowCondition| [0, 1, 20, 39].map(|n| it.admits(Some(n), digest(n)));
        assert_eq!(admitted(&condition), [true, true, false, true]);
        let decoded = RowCondition::decode(condition.encode(&mut ConditionBuffer::default()));
        assert_eq!(decoded, Some(condition));
        condition.commit(20, Some(digest(20)));
        assert_eq!(admitted(&condition), [false, false, true, true]);
    }
}
