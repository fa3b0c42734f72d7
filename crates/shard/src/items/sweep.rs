//! Lazy flushing (FLUSHALL, FLUSHDB, `flush_all`): starts a new *epoch* (a generation of items),
//! and sweeps the slab pages in the background for items of past epochs. `flush` explains the
//! scheme.

use super::Items;
use ringlane_memory::item::{self, Head, Kind};
use ringlane_memory::slab::CLASS_INDEX;
use ringlane_types::Budget;
use ringlane_types::key::Databases;

/// The outcome of one step of the sweep.
pub(crate) enum SweepStep {
    /// The sweep stops for now.
    Pause {
        has_more: bool,
    },
    /// The caller must remove this item.
    Flushed(Head),
    Other,
}

impl Items {
    /// Moves an item that survived a flush to the current epoch.
    pub(crate) fn migrate_epoch(&mut self, head: &Head) {
        let (from, to) = (head.epoch(), self.flush.epoch);
        if from != to {
            item::set_epoch(self.slab.memory_mut(), head.item, to);
            let database = head.database(self.slab.memory());
            self.flush.count_moved(database, from, to);
        }
    }

    /// Flushes `databases`. Returns false if that needs an unused epoch and none is left.
    pub(crate) fn try_flush(&mut self, databases: Databases, condemns: bool) -> bool {
        self.begin_rearrangement();
        self.flush.start(databases, condemns)
    }

    /// Makes all epochs except the unused `epoch` past ones.
    pub(crate) fn begin_epoch(&mut self, epoch: u8, databases: Databases, condemns: bool) {
        self.begin_rearrangement();
        self.flush.begin_epoch(epoch, databases, condemns);
    }

    pub(crate) fn restart_sweep(&mut self) {
        self.flush.restart_sweep();
    }

    /// Examines the sweep's next chunk, which costs one of `budget`.
    #[inline]
    pub(crate) fn sweep_step(&mut self, budget: &mut Budget) -> SweepStep {
        if self.flush.floor > 0
            && let Some(epoch) = self.flush.unused()
        {
            // Start the epoch that the last flush could not.
            self.begin_epoch(epoch, Databases::ALL, false);
        }
        if self.flush.end_sweep_if_done() || budget.is_spent() {
            return SweepStep::Pause { has_more: self.flush.is_sweeping() };
        }
        budget.spend(1);
        let (page, number) = self.flush.sweep_cursor();
        if *page >= self.slab.page_count() {
            // Items that moved meanwhile may have been missed.
            *page = 0;
            return SweepStep::Pause { has_more: false };
        }
        if self.slab.page_class(*page) >= CLASS_INDEX || *number >= self.slab.page(*page).fresh {
            (*page, *number) = (*page + 1, 0);
            return SweepStep::Other;
        }
        let chunk = self.slab.chunk(*page, *number);
        *number += 1;
        // Check pinned items too: nothing else would find them.
        if item::kind(self.slab.memory(), chunk) == Kind::Item && !self.pins.is_dead(chunk) {
            let head = Head::read(self.slab.memory(), chunk);
            if self.is_flushed(&head) {
                return SweepStep::Flushed(head);
            }
            self.migrate_epoch(&head);
        }
        SweepStep::Other
    }

    /// Makes flushes version-based.
    pub(crate) fn flush_by_versions(&mut self) {
        assert_eq!(self.index.len(), 0, "records are kept from the first on");
        self.flush.is_versioned = true;
    }

    /// Raises the version up to which databases are flushed. Returns those for which it was lower.
    pub(crate) fn raise_flushed(&mut self, databases: Databases, version: u64) -> Databases {
        self.flush.raise(databases, version)
    }

    pub(crate) fn forget_flushed_versions(&mut self) {
        self.flush.forget_versions();
    }
}
