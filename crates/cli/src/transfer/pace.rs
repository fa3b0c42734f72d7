//! Limits the rate at which keys are read.

use std::time::{Duration, Instant};

use super::BATCH_MAX;

pub(super) struct Pace {
    /// Keys in a second.
    rate: Option<u32>,
    /// When the next batch may begin.
    due: Instant,
}

impl Pace {
    pub(super) fn new(rate: Option<u32>) -> Self {
        Self { rate, due: Instant::now() }
    }

    /// How many keys make a batch: so few that a low rate is kept within tenths of a second.
    pub(super) fn batch(&self) -> usize {
        self.rate.map_or(BATCH_MAX, |rate| (rate as usize / 10).clamp(1, BATCH_MAX))
    }

    /// Waits until so many more keys may be read. It comes before that, so that no value grows old here.
    pub(super) fn wait(&mut self, keys: usize) {
        let Some(rate) = self.rate else { return };
        std::thread::sleep(self.due.saturating_duration_since(Instant::now()));
        let span = Duration::from_secs_f64(keys as f64 / f64::from(rate));
        self.due = self.due.max(Instant::now() - Duration::from_millis(10)) + span;
    }
}
