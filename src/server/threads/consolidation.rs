//! Measures the load of each thread, and applies the number of threads that the [`Balancer`]
//! chooses for it.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::pinning::Affinity;
use ringlane_config::Config;
use ringlane_core::{SharedNode, ThreadCores};
use ringlane_io::CoreSet;
use ringlane_io::balancer::{Balancer, ThreadLoad};
use ringlane_sys::process;

/// The least time between two measurements of a thread, each of which takes three system calls.
const WINDOW: Duration = Duration::from_millis(10);
/// In builds with debug assertions, this variable makes the cores move at every measurement.
const RESTLESS_VARIABLE: &str = "RINGLANE_TEST_MOVE_CORES";

/// The node's choice of threads.
pub(crate) struct Consolidation {
    /// The policy, and the cores that still load their data: each keeps its thread meanwhile.
    state: Mutex<(Balancer, CoreSet)>,
    is_restless: bool,
}

impl Consolidation {
    /// `None` if every core keeps its thread.
    pub(crate) fn of(config: &Config) -> Option<Self> {
        let core_count = config.core_count();
        let mut loading = CoreSet::default();
        (0..core_count).for_each(|core| _ = loading.insert(core));
        (config.consolidate && core_count > 1).then(|| Self {
            state: Mutex::new((Balancer::new(core_count, config.cpu_count()), loading)),
            is_restless: cfg!(debug_assertions) && std::env::var_os(RESTLESS_VARIABLE).is_some(),
        })
    }

    /// Records that a core has loaded its data. After the last one, all cores move to one thread.
    pub(crate) fn record_loaded(&self, core: usize, node: &SharedNode) {
        let (_, loading) = &mut *self.state.lock().expect("a panic ends the process");
        let was_loading = loading.contains(core);
        loading.remove(core);
        if was_loading && loading.is_empty() {
            node.set_thread_count(1);
        }
    }

    /// Reports a thread's load. False if another thread is reporting, for which none waits.
    fn report(&self, thread: usize, load: &ThreadLoad, now: Duration, node: &SharedNode) -> bool {
        let Ok(mut state) = self.state.try_lock() else { return false };
        let (balancer, loading) = &mut *state;
        let threads = match loading.is_empty() {
            false => None,
            true if self.is_restless => Some(1 + node.host.random() as usize % node.cores.len()),
            true => balancer.record(thread, load, now, node.connections.load(Relaxed)),
        };
        if let Some(threads) = threads.filter(|threads| *threads != node.thread_count()) {
            log::debug!(kind = "pin"; "moving the cores to {threads} of their threads");
            node.set_thread_count(threads);
        }
        true
    }
}

/// The running totals of a thread.
#[derive(Clone, Copy, Default)]
struct Totals {
    uptime: Duration,
    busy: Duration,
    waited: Duration,
    sleeps: u64,
    received_bytes: u64,
}

/// Measures the load of one thread.
pub(crate) struct LoadMeter {
    thread: usize,
    /// The totals at the last report.
    reported: Totals,
}

impl LoadMeter {
    pub(crate) fn new(thread: usize) -> Self {
        Self { thread, reported: Totals::default() }
    }

    /// Whether a window has ended at `uptime`.
    #[inline]
    pub(crate) fn is_due(&self, uptime: Duration) -> bool {
        uptime >= self.reported.uptime + WINDOW
    }

    /// Reports the calling thread's load since the last report.
    #[cold]
    pub(crate) fn report(
        &mut self,
        group: &ThreadCores,
        affinity: &Affinity,
        to: &Consolidation,
        node: &SharedNode,
    ) {
        let totals = Totals {
            uptime: node.clock.uptime(),
            busy: group.busy_time(),
            waited: affinity.total_wait(),
            sleeps: process::thread_sleeps(),
            received_bytes: group.received_bytes(),
        };
        let load = ThreadLoad {
            elapsed: totals.uptime - self.reported.uptime,
            busy: totals.busy.saturating_sub(self.reported.busy),
            waited: totals.waited.saturating_sub(self.reported.waited),
            sleeps: totals.sleeps.saturating_sub(self.reported.sleeps) as u32,
            received_bytes: totals.received_bytes - self.reported.received_bytes,
            cores: group.member_count(),
        };
        if load.cores == 0 || to.report(self.thread, &load, totals.uptime, node) {
            self.reported = totals;
        }
    }
}
