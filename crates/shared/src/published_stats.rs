//! Holds the latest statistics of all cores, for scripts that call INFO.
//!
//! A script cannot query the cores as a client's command does. For a while after a script has asked
//! for statistics, each core therefore publishes its own with every heartbeat. Only the first such
//! script waits for them.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard};
use std::task::Poll;
use std::time::Duration;

use ringlane_metrics::stats::CoreStats;
use ringlane_types::time::Instant;

/// How long the cores publish their statistics after a script has asked.
const PUBLISHED_FOR: Duration = Duration::from_secs(60);

/// The latest statistics of the cores.
#[derive(Default)]
pub struct PublishedStats {
    wanted_until_millis: AtomicU64,
    /// The cores that have published, in ascending order, and their statistics.
    cores: Mutex<(Vec<u32>, Vec<CoreStats>)>,
}

impl PublishedStats {
    fn cores(&self) -> MutexGuard<'_, (Vec<u32>, Vec<CoreStats>)> {
        self.cores.lock().expect("a panic ends the process")
    }

    /// Whether a script has asked for the statistics lately.
    pub fn are_wanted(&self, now: Instant) -> bool {
        now.as_millis() < self.wanted_until_millis.load(Relaxed)
    }

    /// Replaces the statistics of `core`.
    pub fn publish(&self, core: u32, stats: CoreStats) {
        let (numbers, all) = &mut *self.cores();
        match numbers.binary_search(&core) {
            Ok(place) => all[place] = stats,
            Err(place) => {
                numbers.insert(place, core);
                all.insert(place, stats);
            }
        }
    }

    /// Calls `render` with the statistics of all `count` cores, once they are there.
    pub fn read<T>(
        &self,
        count: usize,
        now: Instant,
        render: impl FnOnce(&[CoreStats]) -> T,
    ) -> Poll<T> {
        let mut cores = self.cores();
        if !self.are_wanted(now) {
            *cores = Default::default();
        }
        self.wanted_until_millis.store(now.after(PUBLISHED_FOR).as_millis(), Relaxed);
        if cores.1.len() == count { Poll::Ready(render(&cores.1)) } else { Poll::Pending }
    }
}
