//! Binds a core's thread to its CPU, and under `--pin auto` releases it while that CPU is shared.
//!
//! A pinned thread that waits in the kernel's run queue holds up every connection that needs its
//! shard. The kernel counts that wait in the thread's `schedstat`.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::{Duration, Instant};

use ringlane_config::Pinning;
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

/// The automatic pin of the thread that created it.
pub(super) struct AutoPin {
    cpu: usize,
    allowed: CpuSet,
    schedstat: File,
    policy: PinPolicy,
    /// When the current window began, and the thread's total wait then.
    window: (Instant, Duration),
}

/// Pins the calling thread according to `pinning`. Returns the state to review periodically.
pub(super) fn apply(pinning: Pinning, cpu: usize) -> Option<Box<AutoPin>> {
    let mut allowed = CpuSet::new();
    host::allowed_cpus().into_iter().for_each(|cpu| allowed.set(cpu));
    if pinning != Pinning::Off {
        pin(cpu);
    }
    let schedstat = (pinning == Pinning::Auto).then(|| File::open("/proc/thread-self/schedstat"));
    let schedstat = schedstat?.ok()?;
    let window = (Instant::now(), total_wait(&schedstat)?);
    Some(Box::new(AutoPin { cpu, allowed, schedstat, policy: PinPolicy::new(), window }))
}

impl AutoPin {
    /// Releases or restores the pin if a window has ended.
    pub(super) fn review(&mut self) {
        let (now, (began, before)) = (Instant::now(), self.window);
        if now - began < WINDOW {
            return;
        }
        let Some(total) = total_wait(&self.schedstat) else { return };
        self.window = (now, total);
        let (cpu, was_pinned) = (self.cpu, self.policy.calm_left.is_none());
        match (was_pinned, self.policy.observe(now - began, total.saturating_sub(before))) {
            (true, false) => {
                log::debug!(kind = "pin"; "unpinning a core, because CPU {cpu} is shared");
                // This fails only if the cpuset has changed, and then the kernel has moved the thread.
                let _ = sched_setaffinity(None, &self.allowed);
            }
            (false, true) => pin(cpu),
            _ => {}
        }
    }
}

fn pin(cpu: usize) {
    if !core_affinity::set_for_current(core_affinity::CoreId { id: cpu }) {
        log::warn!(kind = "pin"; "cannot pin a core to CPU {cpu}: it runs on any allowed CPU");
    }
}

/// The time that the thread has spent in run queues: the second number of its `schedstat`.
fn total_wait(schedstat: &File) -> Option<Duration> {
    let mut text = [0; 64];
    let length = schedstat.read_at(&mut text, 0).ok()?;
    let nanos = str::from_utf8(&text[..length]).ok()?.split(' ').nth(1)?.parse().ok()?;
    Some(Duration::from_nanos(nanos))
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
