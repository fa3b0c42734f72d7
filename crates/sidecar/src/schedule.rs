//! Decides when a lane asks its core for work.

use std::time::Duration;

use tokio::time::Instant;

use crate::retry::Backoff;

/// The longest pause during an outage of the database.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// A state machine over events and a given time.
pub struct Schedule {
    interval: Duration,
    backoff: Backoff,
    /// The time of the next regular request.
    next: Instant,
    /// The end of the pause after a failed job.
    paused_until: Option<Instant>,
    /// Whether a push has arrived since the last request.
    is_pushed: bool,
}

impl Schedule {
    pub fn new(interval: Duration, now: Instant) -> Self {
        let backoff = Backoff::up_to(BACKOFF_MAX);
        Self { interval, backoff, next: now, paused_until: None, is_pushed: false }
    }

    /// The time until the next request. A push ends any pause, since a client waits.
    pub fn wait(&self, now: Instant) -> Duration {
        let due = self.next.max(self.paused_until.unwrap_or(now));
        if self.is_pushed { Duration::ZERO } else { due.saturating_duration_since(now) }
    }

    pub fn requested(&mut self, now: Instant) {
        (self.next, self.is_pushed) = (now + self.interval, false);
    }

    pub fn pushed(&mut self) {
        self.is_pushed = true;
    }

    /// The core may have more than it has handed out.
    pub fn has_more(&mut self, now: Instant) {
        self.next = now;
    }

    pub fn failed(&mut self, now: Instant) {
        if self.paused_until.is_none_or(|end| end <= now) {
            self.paused_until = Some(now + self.backoff.delay());
        }
    }

    pub fn recovered(&mut self) {
        self.paused_until = None;
        self.backoff.reset();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(100);

    #[test]
    fn a_backlog_or_a_push_ends_the_interval() {
        let now = Instant::now();
        let mut schedule = Schedule::new(INTERVAL, now);
        for event in [Schedule::has_more, |it: &mut Schedule, _| it.pushed()] {
            schedule.requested(now);
            assert_eq!(schedule.wait(now), INTERVAL);
            event(&mut schedule, now);
            assert_eq!(schedule.wait(now), Duration::ZERO);
        }
    }

    #[test]
    fn an_outage_slows_requests_to_one_in_30_s_even_with_a_backlog() {
        let mut now = Instant::now();
        let mut schedule = Schedule::new(INTERVAL, now);
        let waits = [(); 11].map(|()| {
            now += schedule.wait(now);
            schedule.requested(now);
            schedule.has_more(now);
            schedule.failed(now);
            schedule.wait(now).as_millis()
        });
        assert_eq!(waits, [100, 200, 400, 800, 1600, 3200, 6400, 12_800, 25_600, 30_000, 30_000]);
        schedule.recovered();
        assert_eq!(schedule.wait(now), Duration::ZERO);
    }
}
