//! A node's time as a function of its uptime, and the clock adjustments that change that function.
//!
//! The time advances with the monotonic clock. As in NTP, a *step* changes the time at once, and a
//! *slew* changes its rate until an offset is absorbed.

use std::time::Duration;

use ringlane_types::time::Instant;

/// A smaller offset is not corrected.
pub(crate) const DEAD_BAND_MILLIS: i64 = 50;
/// A node may join with this lead or lag, which bounds how much that shortens a TTL.
pub const LEAD_MILLIS_MAX: i64 = 100;
/// A standalone node steps its time if the offset is larger.
const SLEWED_MILLIS_MAX: i64 = 1000;
/// A faster clock shortens TTLs, so this stays within the drift that Redlock clients allow for.
const SPEEDUP_PERCENT: u8 = 1;
const SLOWDOWN_PERCENT: u8 = 5;

/// The clocks of a node at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReading {
    /// The node's time.
    pub time: Instant,
    /// The system clock.
    pub system: Instant,
    /// The monotonic clock.
    pub uptime: Duration,
}

impl ClockReading {
    /// How far the system clock is ahead of the node's time.
    pub fn skew_millis(&self) -> i64 {
        self.system.millis_after(self.time)
    }

    /// The adjustment with which a standalone node follows its system clock.
    pub fn standalone_adjustment(&self) -> ClockAdjustment {
        match self.skew_millis() {
            millis if millis.abs() > SLEWED_MILLIS_MAX => ClockAdjustment::Step { millis },
            millis => ClockAdjustment::slew(millis),
        }
    }
}

/// A change of a node's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockAdjustment {
    /// Steps forward to this time, unless it has passed. A slew continues.
    AdvanceTo(Instant),
    /// Steps in either direction, and ends a slew. Only standalone nodes use it.
    Step {
        /// The offset.
        millis: i64,
    },
    /// Replaces the slew in progress.
    Slew {
        /// The offset.
        millis: i64,
        /// The change of rate; below 100.
        percent: u8,
    },
}

impl ClockAdjustment {
    /// A slew at the rate for a node that serves clients.
    pub(crate) fn slew(millis: i64) -> Self {
        let millis = if millis.abs() > DEAD_BAND_MILLIS { millis } else { 0 };
        Self::Slew { millis, percent: if millis > 0 { SPEEDUP_PERCENT } else { SLOWDOWN_PERCENT } }
    }
}

/// The longest time that passes on one slewing clock while `span` passes on another.
pub fn stretched(span: Duration) -> Duration {
    span * u32::from(100 + SPEEDUP_PERCENT) / u32::from(100 - SLOWDOWN_PERCENT)
}

/// Maps uptime to Unix time. All fields but `percent` are microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timescale {
    /// Unix time minus uptime, without the slew in progress.
    offset: i64,
    /// The uptime at which that slew began.
    since: i64,
    slew: i64,
    percent: i64,
}

impl Timescale {
    /// Creates a timescale that reads `unix` at uptime zero.
    pub fn new(unix: Duration) -> Self {
        Self { offset: unix.as_micros() as i64, since: 0, slew: 0, percent: 0 }
    }

    /// The Unix microseconds at `uptime`.
    #[inline]
    pub fn micros_at(&self, uptime: Duration) -> u64 {
        let uptime = uptime.as_micros() as i64;
        (uptime + self.offset + self.slewed(uptime)).max(0) as u64
    }

    /// The time at `uptime`.
    #[inline]
    pub fn at(&self, uptime: Duration) -> Instant {
        Instant::from_millis(self.micros_at(uptime) / 1000)
    }

    /// Applies `adjustment` at `uptime`. Returns how far the time has stepped forward.
    pub fn adjust(&mut self, adjustment: ClockAdjustment, uptime: Duration) -> Duration {
        let (before, since) = (self.at(uptime), uptime.as_micros() as i64);
        let offset = self.offset + self.slewed(since);
        *self = match adjustment {
            ClockAdjustment::AdvanceTo(time) => {
                Self { offset: self.offset + time.since(before).as_micros() as i64, ..*self }
            }
            ClockAdjustment::Step { millis } => {
                Self { offset: offset + millis * 1000, since, slew: 0, percent: 0 }
            }
            ClockAdjustment::Slew { millis, percent } => {
                assert!(percent < 100, "a slew neither stops nor reverses the time");
                Self { offset, since, slew: millis * 1000, percent: percent.into() }
            }
        };
        self.at(uptime).since(before)
    }

    /// Whether `adjustment` only ends a slew, and there is none.
    pub fn is_unaffected_by(&self, adjustment: ClockAdjustment) -> bool {
        self.slew == 0 && matches!(adjustment, ClockAdjustment::Slew { millis: 0, .. })
    }

    /// The fields, for storage in atomics.
    pub fn to_words(self) -> [i64; 4] {
        [self.offset, self.since, self.slew, self.percent]
    }

    /// The inverse of [`Timescale::to_words`].
    #[inline]
    pub fn from_words(words: [i64; 4]) -> Self {
        let [offset, since, slew, percent] = words;
        Self { offset, since, slew, percent }
    }

    /// The part of the slew that has been absorbed at `uptime`.
    #[inline]
    fn slewed(&self, uptime: i64) -> i64 {
        if self.slew == 0 {
            return 0;
        }
        let limit = (uptime - self.since).max(0) * self.percent / 100;
        self.slew.clamp(-limit, limit)
    }
}

#[cfg(test)]
mod tests {
    use ringlane_seeded::prelude::*;

    use super::*;

    const START: Duration = Duration::from_secs(1000);

    #[test]
    fn a_slew_ends_when_its_offset_is_absorbed() {
        for (millis, expected) in [(1000, [1_010_100, 1_201_000]), (-1000, [1_009_500, 1_199_000])]
        {
            let mut scale = Timescale::new(START);
            scale.adjust(ClockAdjustment::slew(millis), Duration::ZERO);
            assert_eq!([10, 200].map(|at| scale.at(Duration::from_secs(at)).as_millis()), expected);
        }
    }

    proptest! {
        #[test]
        fn the_time_of_a_cluster_node_never_goes_back(
            steps in prop::collection::vec((0u64..3_000_000, -5000i64..5000, 0u8..100), 1..50),
        ) {
            let (mut scale, mut uptime) = (Timescale::new(START), Duration::ZERO);
            for (micros, millis, percent) in steps {
                let before = scale.micros_at(uptime);
                let near = Instant::from_millis((before / 1000).saturating_add_signed(millis));
                let choices = [ClockAdjustment::AdvanceTo(near), ClockAdjustment::Slew { millis, percent }];
                scale.adjust(choices[micros as usize % 2], uptime);
                prop_assert!(scale.micros_at(uptime) >= before);
                uptime += Duration::from_micros(micros);
                prop_assert!(scale.micros_at(uptime) >= before);
            }
        }
    }
}
