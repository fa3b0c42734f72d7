//! Sets a shard's time back.
//!
//! Deadlines are encoded relative to the TTL wheel's time, so the wheel must be rewound before an
//! earlier deadline is stored. Rewinding takes one pass over the items with a TTL, and cannot be
//! split into slices. Access times are unchanged: an item last used in the repeated period looks
//! old to eviction until it is used again.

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
