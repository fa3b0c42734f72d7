//! Queue of the timers that foca, the SWIM implementation, schedules.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use foca::Timer;

use ringlane_cluster_types::identity::Identity;
use ringlane_types::time::Instant;

/// Timers by their time.
#[derive(Default)]
pub(super) struct SwimTimers {
    timers: BinaryHeap<Reverse<Scheduled>>,
    /// The number of timers created so far.
    made: u64,
}

struct Scheduled {
    at: Instant,
    number: u64,
    timer: Timer<Identity>,
}

impl SwimTimers {
    /// Schedules `timer` for `at`.
    pub(super) fn add(&mut self, at: Instant, timer: Timer<Identity>) {
        self.made += 1;
        self.timers.push(Reverse(Scheduled { at, number: self.made, timer }));
    }

    /// The next timer that is due.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<Timer<Identity>> {
        if self.next()? > now {
            return None;
        }
        let Reverse(due) = self.timers.pop()?;
        assert!(self.next().is_none_or(|next| next >= due.at), "the earliest comes first");
        Some(due.timer)
    }

    /// When the next timer is due.
    pub(super) fn next(&self) -> Option<Instant> {
        self.timers.peek().map(|Reverse(scheduled)| scheduled.at)
    }

    /// Drops all timers.
    pub(super) fn clear(&mut self) {
        self.timers.clear();
    }
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Scheduled {}

impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Scheduled {
    /// By time, then in foca's own order for timers of the same time, then in order of creation.
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, &self.timer, self.number).cmp(&(other.at, &other.timer, other.number))
    }
}
