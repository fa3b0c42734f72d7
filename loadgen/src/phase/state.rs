//! The state that the load threads share during one phase of a load test, such as the start barrier
//! and the stop flag, and the results that each thread reports.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Barrier, Mutex};
use std::time::Instant;

use hdrhistogram::Histogram;

use crate::errors::Faults;
use crate::histogram::Recorder;
use crate::host::process::CpuUse;
use crate::plan::Plan;
use crate::wire::WrongReply;
use crate::workload::Workload;
use crate::workload::mix::WorkloadCommand;

/// State shared by the threads of one phase.
pub(crate) struct Shared {
    /// The plan.
    pub plan: Plan,
    /// The workload.
    pub workload: Workload,
    /// Time zero.
    pub epoch: Instant,
    /// When load starts, in nanoseconds since the epoch; set before the threads pass `gate`.
    pub start_ns: AtomicU64,
    /// Blocks the threads until all are connected.
    pub gate: Barrier,
    /// Ends the phase early.
    pub stop: AtomicBool,
    /// The wrong reply that ended the phase.
    pub wrong: Mutex<Option<WrongReply>>,
}

impl Shared {
    /// Nanoseconds since the epoch.
    pub(crate) fn now_ns(&self) -> u64 {
        self.epoch.elapsed().as_nanos() as u64
    }
}

/// A report of a running thread.
pub(crate) enum Note {
    /// Connecting is done: the number of connections, and the errors.
    Ready(usize, Faults),
    /// The last second.
    Second(SecondCounts),
}

/// One second of one thread.
pub(crate) struct SecondCounts {
    /// The number of the second, from the start of the recording. The last second includes late
    /// replies.
    pub number: u64,
    /// Latencies of the replies received in this second.
    pub latency: Histogram<u64>,
    /// Totals so far.
    pub totals: Totals,
    /// Faults so far.
    pub faults: Faults,
}

/// Counters of one phase, excluding warm-up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    /// Number of replies received.
    pub replies: u64,
    /// Keys requested by gets, multigets, exists and expires.
    pub keys_asked: u64,
    /// Keys found among these.
    pub keys_hit: u64,
    /// Connections reopened for churn.
    pub renewed: u64,
}

impl Totals {
    /// Counts one reply that found `hits` keys.
    #[inline]
    pub(crate) fn count(&mut self, workload: &Workload, command: WorkloadCommand, hits: u32) {
        self.replies += 1;
        let asked = match command {
            WorkloadCommand::Get | WorkloadCommand::Exists | WorkloadCommand::Expire => 1,
            WorkloadCommand::Multiget => workload.multiget_keys as u64,
            _ => return,
        };
        self.keys_asked += asked;
        self.keys_hit += u64::from(hits);
    }

    /// Adds another thread's.
    pub(crate) fn add(&mut self, other: Totals) {
        self.replies += other.replies;
        self.keys_asked += other.keys_asked;
        self.keys_hit += other.keys_hit;
        self.renewed += other.renewed;
    }
}

/// The final report of a thread.
pub(crate) struct ThreadResult {
    /// Latencies.
    pub recorder: Recorder,
    /// Counts.
    pub totals: Totals,
    /// Faults.
    pub faults: Faults,
    /// Nanoseconds from the start of the recording to its end.
    pub window_ns: u64,
    /// CPU time of this thread in the window.
    pub cpu: CpuUse,
    /// Fraction of the window in which this thread was busy, 0 to 1.
    pub busy: f64,
    /// Fraction of the window in which this thread was runnable while others used its CPU, 0 to 1.
    pub waited: f64,
    /// CPU time of the server in the window, measured by the first thread.
    pub server_cpu: Option<CpuUse>,
    /// Whether at the end none of its connections was open or could be reopened.
    pub gone: bool,
    /// Requests due in the window that were never sent because the pipelines were full.
    pub unsent: u64,
}
