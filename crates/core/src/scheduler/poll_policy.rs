//! Decides from recent activity whether an idle thread busy-polls or sleeps.
//!
//! A sleeping thread costs nothing but wakes up late. Polling halves the latency of a single
//! connection, but only wastes CPU with fifty connections, so a thread polls only while polling is
//! likely to pay off.

use std::time::Duration;

use crate::connection::Connection;
use ringlane_io::Host;
use ringlane_types::time::Instant;

/// Polling pays off while at most this many connections were active in a millisecond.
const POLLING_CONNECTIONS_MAX: u32 = 4;
/// Approximate wake-up time: polling would have noticed the end of a sleep that much earlier.
const WAKE_LATENCY: Duration = Duration::from_micros(15);

/// Recent activity of a thread.
#[derive(Default)]
pub(crate) struct PollPolicy {
    activity: Activity,
    hit_rate: HitRate,
    /// Time spent looking for work without sleeping.
    pub polled: Duration,
    /// CPU time of the longest measured turn since the counters were last reset, including what the
    /// kernel did for it: its sends, and the receives that the next turn finds.
    pub longest_turn: Duration,
}

impl PollPolicy {
    /// Records an arrival for a connection.
    pub(crate) fn record_arrival(&mut self, connection: &mut Connection, now: Instant) {
        self.activity.record(connection, now);
    }

    /// Whether polling before sleep is likely to pay off.
    pub(crate) fn may_poll(&self) -> bool {
        self.activity.is_low() && self.hit_rate.is_high()
    }

    /// Whether a client has sent something in this millisecond or the previous one.
    pub(crate) fn has_clients(&self, now: Instant) -> bool {
        now.since(self.activity.since) <= Duration::from_millis(1)
    }

    /// How many connections were active in the last whole millisecond.
    pub(crate) fn active_connections(&self, now: Instant) -> u32 {
        if now == self.activity.since { self.activity.last } else { 0 }
    }

    /// Records how long the thread polled, and whether something arrived.
    pub(crate) fn record_polled(&mut self, time: Duration, met: bool) {
        self.polled += time;
        self.hit_rate.record(met);
    }

    /// Records how long the thread slept, where it would have polled for up to `limit` before.
    pub(crate) fn record_slept(&mut self, time: Duration, limit: Duration) {
        self.hit_rate.record(time < limit + WAKE_LATENCY);
    }

    /// Records the end of a turn that began when the thread had been busy for `begun`.
    pub(crate) fn record_turn(&mut self, begun: Duration, host: &Host) {
        self.longest_turn = self.longest_turn.max(self.busy(host).saturating_sub(begun));
    }

    /// CPU time that the calling thread has used for work.
    pub(crate) fn busy(&self, host: &Host) -> Duration {
        host.thread_cpu_time().saturating_sub(self.polled)
    }
}

/// How many connections were active in the last whole millisecond.
#[derive(Default)]
struct Activity {
    current: u32,
    last: u32,
    since: Instant,
}

impl Activity {
    fn record(&mut self, connection: &mut Connection, now: Instant) {
        if now != self.since {
            let is_next = now.since(self.since) <= Duration::from_millis(1);
            self.last = if is_next { self.current } else { 0 };
            self.current = 0;
            self.since = now;
        }
        if connection.last_active != now || self.current == 0 {
            connection.last_active = now;
            self.current += 1;
        }
    }

    fn is_low(&self) -> bool {
        self.current.max(self.last) <= POLLING_CONNECTIONS_MAX
    }
}

/// Recent share of arrivals that came soon enough for polling to catch them.
///
/// Rejected alternative: the average time between arrivals. One long pause outweighs many short
/// ones, and a sleeping core sees longer pauses, so a core never resumed polling on a machine where
/// other work caused pauses.
#[derive(Default)]
struct HitRate {
    /// In 256ths.
    met: u32,
}

impl HitRate {
    fn record(&mut self, met: bool) {
        self.met = (self.met * 7 + if met { 256 } else { 0 }) / 8;
    }

    fn is_high(&self) -> bool {
        self.met >= 128
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_micros(50);

    #[test]
    fn one_long_pause_among_short_ones_does_not_end_polling_and_long_ones_do() {
        let mut poll_policy = PollPolicy::default();
        assert!(!poll_policy.may_poll(), "nothing is known yet");
        (0..10).for_each(|_| poll_policy.record_slept(LIMIT, LIMIT));
        assert!(poll_policy.may_poll());
        for _ in 0..10 {
            poll_policy.record_polled(LIMIT, false);
            assert!(poll_policy.may_poll());
            (0..10).for_each(|_| poll_policy.record_polled(LIMIT / 2, true));
        }
        (0..10).for_each(|_| poll_policy.record_polled(LIMIT, false));
        assert!(!poll_policy.may_poll());
        assert_eq!(poll_policy.polled, LIMIT * 70);
        (0..10).for_each(|_| poll_policy.record_slept(LIMIT * 2, LIMIT));
        assert!(!poll_policy.may_poll());
    }
}
