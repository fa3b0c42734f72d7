//! The timers that schedule a coordinator's timeouts, retries and background work.

/// Why a core has to be called again. `Hints` is the last.
#[derive(Clone, Copy, Debug)]
pub(super) enum Timer {
    /// An operation is to be checked.
    Checks,
    /// A read may be late.
    Hedges,
    /// A flush's barrier is to be sent, or ends.
    Barriers,
    /// A part of a range is to be requested.
    Pulls,
    /// A former holder that is waited for will have been dead for too long.
    LostSources,
    /// A stopping core takes its next step.
    Leaving,
    /// The search for records that this node no longer owns continues.
    Sweep,
    /// A comparison is to be continued, given up or started.
    AntiEntropy,
    /// A large collection is to be asked for, or has not been for long.
    CatchUps,
    /// A key for which operations wait may no longer be busy.
    Backlogs,
    /// A transaction has further slices, or something has waited for one.
    Slices,
    /// An intent is in doubt, or its recovery continues.
    Recovery,
    /// A full core repeats its notice.
    Memory,
    /// Hints are to be sent, or will be too old.
    Hints,
}

impl From<Timer> for usize {
    fn from(timer: Timer) -> usize {
        timer as usize
    }
}

pub(super) type Timers = crate::timers::Timers<Timer, { Timer::Hints as usize + 1 }>;
