//! The node's clock, which all of its threads share.
//!
//! The time starts at the system clock and advances with the monotonic clock. On a standalone node
//! the first core adjusts it to follow the system clock. In a cluster the cluster manager adjusts
//! it to follow the cluster time, and it never goes back.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringlane_cluster::timescale::{ClockAdjustment, ClockReading, Timescale};
use ringlane_io::Host;
use ringlane_types::time::Instant;

/// A reading of both clocks that takes longer was preempted, and is repeated.
const READING_TIME_MAX: Duration = Duration::from_millis(10);

/// A handle to the node's clock.
#[derive(Clone, Debug)]
pub struct Clock {
    host: Host,
    shared: Arc<SharedTimescale>,
}

/// A sequence lock: readers write nothing, and take the mutex only during an adjustment.
#[derive(Debug)]
#[repr(align(64))]
struct SharedTimescale {
    /// Odd during an adjustment.
    sequence: AtomicU64,
    /// A copy of `timescale`.
    words: [AtomicI64; 4],
    skipped_millis: AtomicU64,
    timescale: Mutex<Timescale>,
}

impl Clock {
    /// A clock that starts at the system clock.
    pub fn start(host: Host) -> Self {
        let timescale = Timescale::new(host.system_time().saturating_sub(host.uptime()));
        let shared = SharedTimescale {
            sequence: AtomicU64::new(0),
            words: timescale.to_words().map(AtomicI64::new),
            skipped_millis: AtomicU64::new(0),
            timescale: Mutex::new(timescale),
        };
        Self { host, shared: Arc::new(shared) }
    }

    /// The current time.
    #[inline]
    pub fn now(&self) -> Instant {
        self.now_with_uptime().0
    }

    /// The current time, and the uptime of the same moment.
    #[inline]
    pub fn now_with_uptime(&self) -> (Instant, Duration) {
        let (timescale, uptime) = self.sample();
        (timescale.at(uptime), uptime)
    }

    /// The current time in Unix microseconds.
    pub fn unix_micros(&self) -> u64 {
        let (timescale, uptime) = self.sample();
        timescale.micros_at(uptime)
    }

    /// Microseconds since the node started, for short spans: they wrap.
    #[inline]
    pub fn micros(&self) -> u32 {
        self.uptime().as_micros() as u32
    }

    /// Time since the node started.
    #[inline]
    pub fn uptime(&self) -> Duration {
        self.host.uptime()
    }

    /// Reads this clock and the system clock at the same moment.
    pub fn reading(&self) -> ClockReading {
        loop {
            let (timescale, uptime) = self.sample();
            let system = Instant::default().after(self.host.system_time());
            if self.uptime() - uptime <= READING_TIME_MAX {
                return ClockReading { time: timescale.at(uptime), system, uptime };
            }
        }
    }

    /// The sum of all forward steps.
    #[inline]
    pub fn skipped_millis(&self) -> u64 {
        self.shared.skipped_millis.load(SeqCst)
    }

    /// Steps or slews the time for all threads.
    pub fn adjust(&self, adjustment: ClockAdjustment) {
        let SharedTimescale { sequence, words, skipped_millis, timescale } = &*self.shared;
        let mut timescale = timescale.lock().expect("a panic ends the process");
        if timescale.is_unaffected_by(adjustment) {
            return;
        }
        sequence.fetch_add(1, SeqCst);
        // The uptime is read only now, so no reader has used the old rate beyond it.
        let skipped = timescale.adjust(adjustment, self.uptime());
        skipped_millis.fetch_add(skipped.as_millis() as u64, SeqCst);
        words.iter().zip(timescale.to_words()).for_each(|(word, value)| word.store(value, SeqCst));
        sequence.fetch_add(1, SeqCst);
    }

    /// Follows a change of the system clock, on a standalone node. Returns the milliseconds of a step.
    pub fn track_system_clock(&self) -> Option<i64> {
        let adjustment = self.reading().standalone_adjustment();
        self.adjust(adjustment);
        if let ClockAdjustment::Step { millis } = adjustment { Some(millis) } else { None }
    }

    /// The uptime, and the timescale in effect at it.
    #[inline]
    fn sample(&self) -> (Timescale, Duration) {
        let SharedTimescale { sequence, words, .. } = &*self.shared;
        let before = sequence.load(SeqCst);
        let words = words.each_ref().map(|word| word.load(SeqCst));
        let uptime = self.uptime();
        if before.is_multiple_of(2) && sequence.load(SeqCst) == before {
            return (Timescale::from_words(words), uptime);
        }
        self.sample_locked()
    }

    #[cold]
    fn sample_locked(&self) -> (Timescale, Duration) {
        let timescale = self.shared.timescale.lock().expect("a panic ends the process");
        (*timescale, self.uptime())
    }
}
