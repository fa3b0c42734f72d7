//! Ends a *convoy* of scripts.
//!
//! A script that finds a transaction on its cores becomes a transaction itself. With many clients
//! the queue then never empties, and every script costs several times what it costs inline. After a
//! run of such scripts, a core therefore holds new scripts back until the queue has drained. If the
//! queue stays, as with steady MULTI traffic, the core gives up and tries again much later.

use std::time::Duration;

use ringlane_types::time::Instant;

/// This many scripts in a row that find their cores busy are a convoy.
const LENGTH_MIN: u32 = 32;
/// The longest time for which scripts are held back.
const DRAIN_TIME: Duration = Duration::from_millis(2);
/// The wait after a failed attempt, so that less than 1 % of the time is lost.
const RETRY_TIME: Duration = Duration::from_millis(400);

/// The recent scripts of one core's connections.
#[derive(Debug, Default)]
pub(crate) struct Convoy {
    length: u32,
    /// When the latest attempt to drain the queue began, unless it has succeeded.
    began: Option<Instant>,
}

impl Convoy {
    /// Records a script that has begun inline, or whose cores are on another thread.
    pub(super) fn record_end(&mut self) {
        *self = Self::default();
    }

    /// Records a script that has found one of its cores busy.
    pub(super) fn record_queued(&mut self, now: Instant) {
        self.length = self.length.saturating_add(1);
        if self.length >= LENGTH_MIN && !self.began_within(RETRY_TIME, now) {
            self.began = Some(now);
        }
    }

    /// Whether a script that finds one of its cores busy should wait for a later turn.
    pub(super) fn is_draining(&self, now: Instant) -> bool {
        self.began_within(DRAIN_TIME, now)
    }

    fn began_within(&self, time: Duration, now: Instant) -> bool {
        self.began.is_some_and(|began| (began..=began.after(time)).contains(&now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_convoy_is_held_back_briefly_and_rarely_until_it_ends() {
        let (mut convoy, at) = (Convoy::default(), Instant::from_millis);
        (1..LENGTH_MIN).for_each(|_| convoy.record_queued(at(0)));
        assert!(!convoy.is_draining(at(0)));
        let mut is_held = |millis: &u64| {
            convoy.record_queued(at(*millis));
            convoy.is_draining(at(*millis))
        };
        assert_eq!(Vec::from_iter((0..800).filter(&mut is_held)), [0, 1, 2, 401, 402, 403]);
        convoy.record_end();
        (0..LENGTH_MIN).for_each(|_| convoy.record_queued(at(800)));
        assert!(convoy.is_draining(at(800)));
    }
}
