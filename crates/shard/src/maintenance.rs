//! Operations on a whole shard: background expiry and memory reclamation, flushes (FLUSHALL,
//! FLUSHDB), and the adjustment to a clock that was set back.

use crate::Shard;
use crate::keyspace::keyspace;
use crate::warm_restart::verifying::verify;
use ringlane_types::Budget;
use ringlane_types::key::Databases;
use ringlane_types::time::Instant;

impl Shard {
    /// Makes everything that is stored in `databases` a miss.
    pub fn flush(&mut self, databases: Databases) {
        self.observers.resolve_changes(&self.items, &self.versions);
        self.items.run_deferred_free(&mut self.observers);
        self.versions.count_changes(self.items.flush().live(databases));
        self.announce_flush(databases, None);
        self.start_flush(databases, true);
    }

    /// Starts a new epoch. In `databases`, items of past epochs are dead: all of them if
    /// `condemns`, else those with a flushed version.
    fn start_flush(&mut self, databases: Databases, condemns: bool) {
        if self.items.try_flush(databases, condemns) {
            return;
        }
        // Flushes have used up all epochs within one sweep. A clear would end the copy of a large key.
        let is_copied = !self.versions.has_tombstones() && self.observers.has_exports();
        if self.items.flush().live(databases.others()) == 0 && !is_copied {
            return self.clear();
        }
        let epoch = keyspace!(self).finish_sweep();
        self.items.begin_epoch(epoch, databases, condemns);
    }

    /// Handles the clock going back from `former` to `now`. Live items keep their deadlines.
    ///
    /// Deadlines are encoded relative to the TTL wheel's time, so this call takes one pass over the
    /// items with a TTL. Access times are unchanged: an item last used in the repeated period looks
    /// old to eviction until it is used again.
    pub fn rewind(&mut self, former: Instant, now: Instant) {
        assert!(!self.versions.has_tombstones(), "the time of a replica never goes back");
        self.items.run_deferred_free(&mut self.observers);
        self.items.rewind_wheel(former, now);
        self.allocator.rewind();
        self.observers.dirty.iter_mut().for_each(|queue| queue.rewind(now));
    }

    /// Removes every record up to `version`, at once for readers, and gradually from memory.
    pub fn flush_records(&mut self, databases: Databases, version: u64) {
        self.observers.resolve_changes(&self.items, &self.versions);
        let databases = self.items.raise_flushed(databases, version);
        if databases != Databases::NONE {
            self.items.run_deferred_free(&mut self.observers);
            self.announce_flush(databases, Some(version));
            self.start_flush(databases, false);
        }
    }

    /// Drops every record and every flush, as after a restart.
    pub fn clear_records(&mut self) {
        self.items.run_deferred_free(&mut self.observers);
        self.abandon_moves();
        self.announce_flush(Databases::ALL, None);
        self.start_flush(Databases::ALL, true);
        self.items.forget_flushed_versions();
        self.versions.clear_tombstones(&mut self.items);
    }

    /// Does some background work, touching about `budget` items at most. Returns whether more could
    /// be done now.
    pub fn maintain(&mut self, now: Instant, budget: u32) -> bool {
        self.collect_loans();
        let has_more = self.work_off(now, budget) | self.advance_backlogs(now);
        if !self.items.is_persistent() {
            return has_more;
        }
        self.items.end_turn(now);
        self.verify() || has_more
    }

    /// Continues the check of an inherited memory. Returns true if some of it remains unchecked.
    pub(crate) fn verify(&mut self) -> bool {
        self.verifying.take_if(|walk| !verify(walk, &mut self.items));
        self.verifying.is_some()
    }

    #[inline]
    fn work_off(&mut self, now: Instant, budget: u32) -> bool {
        self.items.run_deferred_free(&mut self.observers);
        self.observers.resolve_changes(&self.items, &self.versions);
        let mut budget = Budget::new(budget.max(1));
        while let Some(head) = self.items.next_expired(now, &mut budget) {
            self.changing(|shard| keyspace!(shard).remove_expired(&head, now));
        }
        self.versions.expire_tombstones(now, &mut budget, &mut self.items);
        self.observers.age_absences(now);
        self.versions.sweep_tokens(budget.left().min(16) as usize, &mut self.items);
        self.allocator.poll_pool(now, &mut self.items);
        if budget.is_spent() {
            return true;
        }
        if self.items.index().wants_split() {
            self.changing(|shard| shard.items.split_buckets(budget.left().min(8)));
        }
        let adapting = self.allocator.rearrange_pages(now, &mut budget, &mut keyspace!(self));
        self.items.free_removed(&mut budget);
        let reclaiming =
            !self.observers.postpones_sweep() && keyspace!(self).reclaim_flushed(&mut budget);
        let sweeping = self.items.row_pages.is_sweeping() && self.sweep_rows(now, &mut budget);
        adapting
            || reclaiming
            || sweeping
            || budget.is_spent()
            || self.allocator.is_draining()
            || self.items.has_removed()
            || self.allocator.can_repay(&self.items)
    }

    /// Removes all items, including pinned items, whose memory stays allocated until they are
    /// unpinned. Staged items stay. Costs one step per page, per chained value, and per chunk of
    /// the pages that hold staged or pinned chunks.
    ///
    /// # Panics
    /// If an operation is in progress, or the last response may still be in use.
    pub(crate) fn clear(&mut self) {
        assert!(self.items.is_idle(), "nothing is being worked on");
        self.items.begin_rearrangement();
        self.undo.commit_all(&mut keyspace!(self));
        self.observers.record_clear(&mut self.items);
        self.observers.abandon_readings(&mut self.items);
        self.abandon_moves();
        self.items.free_removed(&mut { Budget::UNLIMITED });
        self.allocator.cancel_drain(&mut self.items);
        self.items.clear_items();
    }

    /// Notifies the observers and the loading filter of a flush that is about to be made.
    fn announce_flush(&mut self, databases: Databases, version: Option<u64>) {
        self.observers.record_flush(databases, version, &mut self.items, &self.versions);
        self.loading_filter.iter_mut().for_each(|filter| filter.record_flush(databases));
    }
}
