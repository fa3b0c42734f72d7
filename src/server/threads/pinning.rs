//! Binds a core's thread to its CPU, and under `--pin auto` releases it while that CPU is shared. A
//! thread that runs several cores may use the CPUs of all cores.
//!
//! A pinned thread that waits in the kernel's run queue holds up every connection that needs its
//! shard. The kernel counts that wait in the thread's `schedstat`.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use ringlane_config::{Config, Pinning};
use ringlane_sys::host;
use rustix::thread::{CpuSet, sched_setaffinity};

/// The shortest period over which the wait is measured.
const WINDOW: Duration = Duration::from_millis(200);
/// A core is unpinned if its run-queue wait exceeds the window divided by this number.
const SHARED_ABOVE_ONE_IN: u32 = 20;
/// A released core is pinned again after it has not waited for this long. The time doubles with
/// each release, because a released core may avoid a busy CPU that would stall a pinned one.
const CALM_MIN: Duration = Duration::from_secs(10);
const CALM_MAX: Duration = Duration::from_secs(640);

/// Decides from the waits of a core whether it is pinned.
#[derive(Debug)]
struct PinPolicy {
    /// Remaining wait-free time before the core is pinned again; `None` while it is pinned.
    calm_left: Option<Duration>,
    /// The wait-free time required after the latest release.
    calm_needed: Duration,
}

impl PinPolicy {
    fn new() -> Self {
        Self { calm_left: None, calm_needed: CALM_MIN / 2 }
    }

    /// Records that the core `waited` for a CPU during `window`. Returns whether to pin it.
    fn observe(&mut self, window: Duration, waited: Duration) -> bool {
        if waited <= window / SHARED_ABOVE_ONE_IN {
            self.calm_left = self.calm_left.and_then(|left| left.checked_sub(window));
        } else {
            if self.calm_left.is_none() {
                self.calm_needed = (self.calm_needed * 2).min(CALM_MAX);
            }
            self.calm_left = Some(self.calm_needed);
        }
        self.calm_left.is_none()
    }
}

/// The CPU affinity of the thread that created it.
pub(crate) struct Affinity {
    cpu: usize,
    pinning: Pinning,
    /// The CPUs of a thread that is not pinned.
    released: CpuSet,
    is_pinned: bool,
    has_guests: bool,
    policy: PinPolicy,
    run_queue: Option<RunQueue>,
    /// When the current window began, and the thread's total wait then.
    window: (Instant, Duration),
}

impl Affinity {
    /// Pins the calling thread, the home of `core`, as `config` says.
    pub(crate) fn apply(config: &Config, core: usize) -> Box<Self> {
        let cpu = config.cpus[core];
        let pinning = config.pinning;
        let mut released = CpuSet::new();
        let cpus = if pinning == Pinning::On { config.cpus.clone() } else { host::allowed_cpus() };
        cpus.into_iter().for_each(|cpu| released.set(cpu));
        let run_queue = RunQueue::open();
        let waited = run_queue.as_ref().and_then(RunQueue::total_wait).unwrap_or_default();
        let mut affinity = Self {
            cpu,
            pinning,
            released,
            is_pinned: false,
            has_guests: false,
            policy: PinPolicy::new(),
            run_queue,
            window: (Instant::now(), waited),
        };
        affinity.update();
        Box::new(affinity)
    }

    /// The time that the thread has waited for a CPU; zero if the kernel does not report it.
    pub(crate) fn total_wait(&self) -> Duration {
        self.run_queue.as_ref().and_then(RunQueue::total_wait).unwrap_or_default()
    }

    /// Records whether the thread runs other cores than its own.
    pub(crate) fn set_has_guests(&mut self, has_guests: bool) {
        self.has_guests = has_guests;
        self.update();
    }

    /// Releases or restores an automatic pin if a window has ended.
    pub(crate) fn review(&mut self) {
        let now = Instant::now();
        let (began, before) = self.window;
        if self.pinning != Pinning::Auto || now - began < WINDOW {
            return;
        }
        self.window = (now, self.total_wait());
        let may_pin = self.policy.observe(now - began, self.window.1.saturating_sub(before));
        if self.is_pinned && !may_pin {
            log::debug!(kind = "pin"; "unpinning a core, because CPU {} is shared", self.cpu);
        }
        self.update();
    }

    fn update(&mut self) {
        let pins =
            self.pinning != Pinning::Off && !self.has_guests && self.policy.calm_left.is_none();
        match (std::mem::replace(&mut self.is_pinned, pins), pins) {
            // This fails only if the cpuset has changed, and then the kernel has moved the thread.
            (true, false) => _ = sched_setaffinity(None, &self.released),
            (false, true) => pin(self.cpu),
            _ => {}
        }
    }
}

fn pin(cpu: usize) {
    if !core_affinity::set_for_current(core_affinity::CoreId { id: cpu }) {
        log::warn!(kind = "pin"; "cannot pin a core to CPU {cpu}: it runs on any allowed CPU");
    }
}

/// The `schedstat` file of the thread that opened it.
struct RunQueue(File);

impl RunQueue {
    fn open() -> Option<Self> {
        File::open("/proc/thread-self/schedstat").ok().map(Self)
    }

    /// The time that the thread has spent in run queues: the second number of the file.
    fn total_wait(&self) -> Option<Duration> {
        let mut text = [0; 64];
        let length = self.0.read_at(&mut text, 0).ok()?;
        let nanos = str::from_utf8(&text[..length]).ok()?.split(' ').nth(1)?.parse().ok()?;
        Some(Duration::from_nanos(nanos))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_that_waits_is_released_and_each_retry_takes_twice_as_long() {
        let (second, mut policy) = (Duration::from_secs(1), PinPolicy::new());
        assert!(policy.observe(second, second / 100));
        for calm_seconds in [10, 20, 40] {
            assert!(!policy.observe(second, second / 4) && !policy.observe(second, second / 4));
            let released = (0..).take_while(|_| !policy.observe(second, Duration::ZERO)).count();
            assert_eq!(released, calm_seconds);
        }
    }
}
