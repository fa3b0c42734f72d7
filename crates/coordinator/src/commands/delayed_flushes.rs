//! Decides when a core executes a flush that has a delay.
//!
//! In a cache, the node that has received the flush executes it. In a sharded store each leader does,
//! before any later write, or that write would keep an old collection alive. It first has its groups
//! confirm that it still leads: a node that is cut off may have missed a flush that has replaced this one.

use std::time::Duration;

use crate::{CHECK_EVERY, Coordinator};
use ringlane_cluster_types::flushed::{DelayedFlushes, Flushed};
use ringlane_cluster_types::version::Version;
use ringlane_types::key::Databases;
use ringlane_types::time::Instant;

/// How long a confirmation of a leader is valid for a flush. A failover takes longer.
const CONFIRMED_FOR: Duration = Duration::from_millis(250);

/// The delayed flushes that one core knows of.
#[derive(Debug, Default)]
pub(crate) struct FlushSchedule {
    flushes: DelayedFlushes,
    /// When to look at them again.
    due: Option<Instant>,
    /// An election has just confirmed this node.
    is_elected: bool,
}

impl FlushSchedule {
    /// Adds the flushes of any node.
    pub(crate) fn learn(&mut self, flushes: &DelayedFlushes) {
        self.flushes.add(flushes);
        self.due = self.flushes.next_due().map(|due| due.before(CONFIRMED_FOR));
    }

    /// Has the next look execute the flushes that are overdue, because this node begins to lead a group.
    pub(crate) fn on_elected(&mut self) {
        self.due = self.due.map(|_| Instant::default());
        self.is_elected = self.due.is_some();
    }
}

impl Coordinator {
    /// Schedules a flush of `databases` that a client of this node has `issued`. It replaces their earlier ones.
    pub fn schedule_flush(&mut self, databases: Databases, issued: Version, due: Instant) {
        self.clock.pass(issued);
        self.delayed_flushes.learn(&DelayedFlushes::of(databases, issued, due));
    }

    /// Ends the wait of a `command` for the disk to have its flush. [`Self::next_ended_barrier`] returns it.
    pub fn on_flush_stored(&mut self, command: u32, is_stored: bool) {
        self.barriers.end(command, !is_stored, &mut self.timers);
    }

    /// Drops the delayed flushes that were issued before those that are `flushed`.
    pub fn cancel_delayed_flushes(&mut self, flushed: &Flushed) {
        self.delayed_flushes.flushes.drop_covered(flushed);
    }

    /// When [`Self::take_due_flushes`] has work.
    #[inline]
    pub fn next_flush(&self) -> Option<Instant> {
        self.delayed_flushes.due
    }

    /// Takes the flushes that this core has to execute now.
    pub fn take_due_flushes(&mut self, now: Instant, uptime: Duration) -> Flushed {
        let has_groups = self.mode().routes_by_group();
        let schedule = &mut self.delayed_flushes;
        if has_groups {
            schedule.flushes.drop_covered(&self.replica.flushes());
        }
        let mut is_confirmed = std::mem::take(&mut schedule.is_elected) || !has_groups;
        for group in self.topology.leading.iter_mut() {
            is_confirmed |= uptime < group.lease_until + CONFIRMED_FOR;
            group.renew_lease();
        }
        let flushed = if is_confirmed { schedule.flushes.take_due(now) } else { Flushed::NOTHING };
        let soon = now.after(CHECK_EVERY);
        let next_look = |due: Instant| match due <= now {
            true => soon,
            false => due.min(soon.max(due.before(CONFIRMED_FOR))),
        };
        schedule.due = schedule.flushes.next_due().map(next_look);
        flushed
    }
}
