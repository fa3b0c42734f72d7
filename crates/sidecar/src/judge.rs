//! Decides from the state of a row what becomes of a write that was computed from its old value.
//!
//! The row must not change between this decision and the write. A value is compared by its digest,
//! so a change counts even if it has not raised the version.

use ringlane_types::backing::row_digest;

use crate::work::Record;

/// What has become of a write whose statements have not failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Effect {
    /// The row holds the write, as a value with this digest if the row was read back.
    Stored(Option<u64>),
    /// The row has no version, and holds the value: from an earlier delivery, or from another program.
    Presumed,
    /// The row has this newer version.
    Superseded(u64),
    /// The row is not the one that the write was computed from. See
    /// [`Outcome::Changed`](crate::work::Outcome::Changed).
    Changed(Option<u64>),
    /// The row was inserted after it had been found missing, so it must be judged again.
    Raced,
    /// No row holds the write, and none is known to be newer.
    Unmatched,
}

/// A row as a write finds it.
#[derive(Clone, Copy, Debug)]
pub struct RowState {
    /// `None` if the prefix has no versions, and 0 if the row has none.
    pub version: Option<u64>,
    pub digest: u64,
    pub exists: bool,
}

impl RowState {
    /// The effect of a record that must not be written over this row.
    pub fn stops(&self, record: &Record) -> Option<Effect> {
        let condition = record.condition?;
        let (is_repeated, is_same) =
            (record.may_be_stored(), self.digest == row_digest(record.value()));
        Some(match self.version {
            Some(version) if version > record.version => Effect::Superseded(version),
            Some(version) if version == record.version => match is_repeated || is_same {
                true => Effect::Stored(None),
                // Another program has counted up to the same version.
                false => Effect::Unmatched,
            },
            None if is_repeated && is_same => Effect::Presumed,
            _ if condition.admits(self.version, self.digest) => return None,
            // Only a version shows that no earlier delivery was committed before the change.
            version if is_repeated => Effect::Changed(version.filter(|_| self.exists)),
            version => Effect::Changed(Some(version.unwrap_or(0))),
        })
    }
}
