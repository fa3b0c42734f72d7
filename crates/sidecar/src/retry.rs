//! The time limit of an attempt, the pace of retries, and that of the log lines about them.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::failure::{Failure, Kind};

const FIRST_DELAY: Duration = Duration::from_millis(100);
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Fails as in an outage if `work` takes too long.
pub async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let late = |_| Failure::new(Kind::Outage, format_args!("no reply within {limit:?}"));
    tokio::time::timeout(limit, work).await.map_err(late)?
}

/// Delays that double up to a limit.
pub struct Backoff {
    next: Duration,
    limit: Duration,
}

impl Backoff {
    pub fn up_to(limit: Duration) -> Self {
        Self { next: FIRST_DELAY, limit }
    }

    /// The delay after one more failure.
    pub fn delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = (2 * delay).min(self.limit);
        delay
    }

    pub fn reset(&mut self) {
        self.next = FIRST_DELAY;
    }
}

/// Lets one log line pass every five seconds.
pub struct Throttle(Mutex<Option<Instant>>);

impl Throttle {
    pub const fn new() -> Self {
        Self(Mutex::new(None))
    }

    pub fn allows(&self) -> bool {
        let mut last = self.0.lock().expect("no thread panics with the lock");
        let is_due = last.is_none_or(|last| last.elapsed() >= LOG_INTERVAL);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}

/// Logs a warning, unless the same line of code has just logged one.
macro_rules! warn_rarely {
    ($($arguments:tt)+) => {{
        static THROTTLE: $crate::retry::Throttle = $crate::retry::Throttle::new();
        if THROTTLE.allows() {
            log::warn!($($arguments)+);
        }
    }};
}
pub(crate) use warn_rarely;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_limit_and_start_again() {
        let mut backoff = Backoff::up_to(Duration::from_millis(500));
        assert_eq!([(); 5].map(|()| backoff.delay().as_millis()), [100, 200, 400, 500, 500]);
        backoff.reset();
        assert_eq!(backoff.delay(), FIRST_DELAY);
    }
}
