//! Counts reads of collections as hits or misses, depending on whether the key exists.

use crate::Shard;
use ringlane_types::call::{Call, KeyCommand};
use ringlane_types::command::Access;

impl Shard {
    /// Sets whether reads of collections count. Those that a command such as `LMOVE` makes for
    /// itself do not.
    pub fn count_reads(&mut self, is_counted: bool) {
        self.collections.hides_reads = !is_counted;
    }

    /// Counts a call that has its reply, if it is a read.
    #[inline]
    pub(super) fn count_read(&mut self, call: &Call<'_>, is_hit: bool) {
        let is_read = call.function.access() == Access::Read && call.function != KeyCommand::Dump;
        if !is_read || self.collections.hides_reads {
            return;
        }
        let counters = &mut self.counters;
        counters.cmd_get += 1;
        if is_hit {
            counters.get_hits += 1;
            counters.collection_hits += 1;
        } else {
            counters.get_misses += 1;
            counters.collection_misses += 1;
        }
    }
}
