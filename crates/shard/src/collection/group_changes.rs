//! Remembers which versions of a stream differ only in its consumer groups, so that WATCH ignores
//! such changes as it does in Redis.

use std::collections::HashMap;

use ringlane_types::hash::KeyHash;

/// Maximum streams that are remembered. Forgetting one can only fail a transaction needlessly.
const STREAMS_MAX: usize = 4096;

/// For each stream, the first and the last version of its latest run of group changes.
#[derive(Default)]
pub(super) struct GroupChanges(HashMap<KeyHash, (u64, u64)>);

impl GroupChanges {
    /// Records that a command about groups has changed a stream's version from `old` to `new`.
    pub(super) fn record(&mut self, hash: KeyHash, old: u64, new: u64) {
        if self.0.len() >= STREAMS_MAX && !self.0.contains_key(&hash) {
            self.0.clear();
        }
        let (first, last) = self.0.entry(hash).or_insert((old, old));
        (*first, *last) = (if *last == old { *first } else { old }, new);
    }

    /// Whether only the groups of a stream have changed from version `old` to the current one.
    pub(super) fn are_all_since(&self, hash: KeyHash, old: u64, current: u64) -> bool {
        self.0
            .get(&hash)
            .is_some_and(|&(first, last)| last == current && (first..=last).contains(&old))
    }
}
