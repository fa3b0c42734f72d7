//! Orders the writes to each key: CAS tokens, and in a replicated shard versions and tombstones.
//!
//! The count of client writes, for save points such as `save 900 1`, follows from the same state.
//! Most changes consume a CAS token and most deletions are counted anyway, so only rare changes
//! increment a dedicated counter. Writes that change nothing, expiry and eviction do not count. A
//! command on a collection counts once, however many elements it names.

use crate::counters::Counters;
use ringlane_types::time::Instant;
use tokens::Tokens;
use tombstone::Tombstones;

pub(crate) mod records;
pub(crate) mod tokens;
pub(crate) mod tombstone;

/// CAS tokens reserved per millisecond of wall-clock time: after loading, new tokens start at or
/// above the time multiplied by this number.
pub(crate) const VERSIONS_PER_MILLISECOND: u64 = 1 << 20;

/// The versions of one shard's keys, beyond those in the items' headers.
pub(crate) struct Versions {
    next_cas: u64,
    /// The distance between this core's tokens; 0 if coordinators choose the versions.
    cas_step: u64,
    /// Whether a change has taken a version since [`Versions::set_next_version`].
    pub(super) is_taken: bool,
    /// The part of the change count that no other counter implies.
    other_changes: u64,
    /// Deletions that replicas may have missed; `None` without replication.
    tombstones: Option<Box<Tombstones>>,
    tokens: Tokens,
}

impl Versions {
    /// The versions of core `core` of `core_count`, whose tokens differ from those of other cores.
    pub(crate) fn new(core: u32, core_count: u32) -> Self {
        let (next_cas, cas_step) = (u64::from(core) + 1, core_count.into());
        Self {
            next_cas,
            cas_step,
            is_taken: false,
            other_changes: 0,
            tombstones: None,
            tokens: Tokens::default(),
        }
    }

    pub(super) fn take_cas(&mut self) -> u64 {
        let cas = self.next_cas;
        self.next_cas += self.cas_step;
        self.is_taken = true;
        cas
    }

    /// The token requested by a client, or the next one. Clients cannot choose replicated versions.
    pub(super) fn cas_or_next(&mut self, asked: Option<u64>) -> u64 {
        match asked {
            Some(cas) if cas != 0 && !self.has_tombstones() => {
                self.count_changes(1);
                cas
            }
            _ => self.take_cas(),
        }
    }

    /// Like [`Versions::cas_or_next`] for an item created by a read or arithmetic: it may request
    /// 0.
    pub(super) fn first_cas(&mut self, asked: Option<u64>) -> u64 {
        match asked {
            Some(0) if !self.has_tombstones() => 0,
            asked => self.cas_or_next(asked),
        }
    }

    /// Clients may hold tokens issued after the snapshot, so new ones derive from the clock.
    pub(super) fn raise_versions(&mut self, next_version: u64, now: Instant, counters: &Counters) {
        let changes = self.change_count(counters);
        let least = next_version.max(now.as_millis() * VERSIONS_PER_MILLISECOND);
        self.next_cas += least.saturating_sub(self.next_cas).next_multiple_of(self.cas_step.max(1));
        self.set_change_count(changes, counters);
    }

    pub(crate) fn change_count(&self, counters: &Counters) -> u64 {
        let written = match self.has_tombstones() {
            // Versions are given by coordinators.
            true => counters.total_items + counters.incr_hits + counters.decr_hits,
            false => self.next_cas / self.cas_step,
        };
        self.other_changes.wrapping_add(written).wrapping_add(counters.delete_hits)
    }

    /// Counts changes that take no token.
    pub(super) fn count_changes(&mut self, count: u64) {
        self.other_changes = self.other_changes.wrapping_add(count);
    }

    pub(super) fn set_change_count(&mut self, count: u64, counters: &Counters) {
        self.count_changes(count.wrapping_sub(self.change_count(counters)));
    }

    /// The version that the next change gets.
    #[inline(always)]
    pub(crate) fn next_version(&self) -> u64 {
        self.next_cas
    }

    #[inline(always)]
    pub(super) fn set_next_version(&mut self, version: u64) {
        self.next_cas = version;
        self.is_taken = false;
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;
    use std::time::Duration;

    use crate::{Shard, ShardConfig, TombstonePolicy};
    use ringlane_types::hash::HashSecret;
    use ringlane_types::time::Instant;

    #[test]
    fn every_core_begins_at_zero_alone_and_in_a_cluster() {
        for core in 0..2 {
            let secret = Rc::new(HashSecret::of_seed(1));
            let mut shard = Shard::new(&ShardConfig::tiny(), secret, core, 2);
            assert_eq!(shard.change_count(), 0);
            let (lifetime, written) = (Duration::from_secs(1), Instant::from_millis);
            shard.enable_tombstones(TombstonePolicy { lifetime, bytes_max: 0, written });
            assert_eq!(shard.change_count(), 0);
        }
    }
}
