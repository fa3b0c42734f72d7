//! Counts client writes, for save points such as `save 900 1` and for Redis' count of changes since
//! the last save.
//!
//! Most changes consume a CAS token and most deletions are counted anyway, so the count is derived
//! from existing counters, and only rare changes increment a dedicated counter. Writes that change
//! nothing, expiry and eviction do not count. A command on a collection counts once, however many
//! elements it names.

use super::Shard;

impl Shard {
    /// Changes since the shard was made or loaded.
    pub fn change_count(&self) -> u64 {
        let counters = &self.counters;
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

    /// Makes [`Shard::change_count`] `count`, after its parts have moved for other reasons than changes.
    pub fn set_change_count(&mut self, count: u64) {
        self.count_changes(count.wrapping_sub(self.change_count()));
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
