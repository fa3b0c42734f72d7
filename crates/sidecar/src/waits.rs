//! Remembers since when writes have been left dirty, and why.
//!
//! The nodes hand such a write out again every two seconds. A sidecar that restarts only begins
//! each wait again.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::{Duration, Instant};

use crate::retry::warn_rarely;
use crate::work::Record;

/// The most writes of one [`Timers`]. The wait of a further one begins when there is space.
const TIMERS_MAX: usize = 1 << 16;
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

pub struct Waits {
    /// Keys whose rows may be locked, since their last attempt.
    pub locked: Timers,
    /// Writes that violate a constraint between rows.
    pub conflicting: Timers,
    /// Writes that have met a newer row.
    pub superseded: Timers,
}

impl Waits {
    /// `interval` is the time between two batches.
    pub fn new(interval: Duration, now: Instant) -> Self {
        let timers = |seconds| Timers {
            entries: BTreeMap::new(),
            retention: Duration::from_secs(seconds) + 2 * interval,
            swept: now,
        };
        Self { locked: timers(60), conflicting: timers(600), superseded: timers(60) }
    }
}

/// A version and the hash of a key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id(u64, u64);

impl Id {
    pub fn of_write(record: &Record) -> Self {
        Self(record.version, Self::of_key(record).1)
    }

    pub fn of_key(record: &Record) -> Self {
        Self(0, BuildHasherDefault::<DefaultHasher>::default().hash_one(&record.key))
    }
}

struct Timer {
    started: Instant,
    seen: Instant,
}

pub struct Timers {
    entries: BTreeMap<Id, Timer>,
    /// A write that is not seen for this long has been stored or replaced.
    retention: Duration,
    swept: Instant,
}

impl Timers {
    /// Starts a timer unless it runs, and returns its time.
    pub fn run(&mut self, id: Id, now: Instant) -> Duration {
        self.sweep(now);
        if self.entries.len() >= TIMERS_MAX && !self.entries.contains_key(&id) {
            warn_rarely!("over {TIMERS_MAX} writes wait for other rows, so some will wait longer");
            return Duration::ZERO;
        }
        let timer = self.entries.entry(id).or_insert(Timer { started: now, seen: now });
        timer.seen = now;
        now - timer.started
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn started(&self, id: Id) -> Option<Instant> {
        self.entries.get(&id).map(|timer| timer.started)
    }

    pub fn stop(&mut self, id: Id) {
        self.entries.remove(&id);
    }

    /// Restarts the timers of the writes with this version or a newer one.
    pub fn restart_from(&mut self, version: u64, now: Instant) {
        self.entries.range_mut(Id(version, 0)..).for_each(|(_, timer)| timer.started = now);
    }

    fn sweep(&mut self, now: Instant) {
        if now - self.swept >= SWEEP_INTERVAL {
            self.entries.retain(|_, timer| now - timer.seen < self.retention);
            self.swept = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn only_an_older_write_restarts_a_wait() {
        let now = Instant::now();
        let (mut timers, ids) = (Waits::new(SECOND, now).conflicting, [Id(1, 7), Id(3, 7)]);
        assert_eq!(ids.map(|id| timers.run(id, now).as_secs()), [0, 0]);
        timers.restart_from(2, now + 4 * SECOND);
        assert_eq!(ids.map(|id| timers.run(id, now + 5 * SECOND).as_secs()), [5, 1]);
    }

    #[test]
    fn a_wait_begins_only_when_there_is_space() {
        let now = Instant::now();
        let mut timers = Waits::new(SECOND, now).superseded;
        (0..TIMERS_MAX as u64).for_each(|hash| _ = timers.run(Id(1, hash), now));
        let times = [0, 9, 100, 109].map(|at| timers.run(Id(2, 0), now + at * SECOND).as_secs());
        assert_eq!(times, [0, 0, 0, 9]);
    }
}
