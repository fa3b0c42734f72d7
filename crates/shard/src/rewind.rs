//! A shard whose time is set back.
//!
//! Deadlines are coded relative to the TTL wheel's time, so the wheel must go back before an
//! earlier deadline is stored. That takes one pass over the items with a TTL, which cannot be cut
//! into slices. Access times stay: an item last used in the repeated period looks old to eviction
//! until it is used again.

use super::Shard;
use ringlane_types::time::Instant;

impl Shard {
    /// The time has gone back from `former` to `now`. Live items keep their deadlines.
    pub fn rewind(&mut self, former: Instant, now: Instant) {
        assert!(!self.has_tombstones(), "the time of a replica never goes back");
        self.run_deferred_free();
        self.changing(|shard| shard.wheel.rewind(shard.slab.memory_mut(), former, now));
    }
}
