//! Counts reads of collections as hits or misses, depending on whether the key exists.

use super::Collections;
use crate::counters::Counters;
use ringlane_types::call::{Call, KeyCommand};
use ringlane_types::command::Access;

impl Collections {
    pub(crate) fn count_reads(&mut self, is_counted: bool) {
        self.hides_reads = !is_counted;
    }

    /// Counts a completed read as a hit or a miss.
    #[inline]
    pub(super) fn count_read(&self, call: &Call<'_>, is_hit: bool, counters: &mut Counters) {
        let is_read = call.function.access() == Access::Read && call.function != KeyCommand::Dump;
        if !is_read || self.hides_reads {
            return;
        }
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
