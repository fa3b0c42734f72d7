//! The timers that schedule a coordinator's timeouts, retries and background work.

pub(crate) mod table;

/// The reasons for a tick. `Hints` must be the last variant.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Timer {
    /// An operation is to be checked.
    Checks,
    /// A read may be late.
    Hedges,
    /// A flush's barrier is to be sent, or ends.
    Barriers,
    /// A query to another node may be late.
    Queries,
    /// A part of a range is to be requested.
    Pulls,
    /// A former holder that is waited for will have been dead for too long.
    LostSources,
    /// A stopping core takes its next step.
    Leaving,
    /// The search for records that this node no longer owns continues.
    Sweep,
    /// An anti-entropy round is to be continued, abandoned or started.
    AntiEntropy,
    /// A catch-up request is due, or an export has been idle for too long.
    CatchUps,
    /// A key for which operations wait may no longer be busy.
    Backlogs,
    /// A transaction has further slices, or something has waited for one.
    Slices,
    /// An intent is in doubt, or its recovery continues.
    Recovery,
    /// A full core repeats its notice.
    Memory,
    /// A migration takes its next step.
    Migration,
    /// Provisional writes are to be offered to their leaders.
    Provisional,
    /// Hints are to be sent, or will be too old.
    Hints,
}

impl From<Timer> for usize {
    fn from(timer: Timer) -> usize {
        timer as usize
    }
}

pub(crate) type Timers = table::Timers<Timer, { Timer::Hints as usize + 1 }>;
