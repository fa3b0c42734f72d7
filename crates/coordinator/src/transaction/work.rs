//! A transaction's work budget for one turn (event-loop iteration), and the reasons why a
//! transaction can be refused. Work is counted, not timed.

use super::{Records, Transaction, Turn, Version};
use ringlane_types::Budget;

/// The work units charged for examining a key, and for executing a request or storing a record.
pub(super) const LOOK_WORK: usize = 1;
pub(super) const REQUEST_WORK: usize = 4;
/// Bytes per work unit: for arguments of a collection command, and for data that is only copied.
pub(super) const ARGUMENT_BYTES_PER_WORK: usize = 16;
pub(super) const COPIED_BYTES_PER_WORK: usize = 512;

/// How far a transaction goes in this turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    /// One slice.
    Slice,
    /// Until the store is consistent, by the shortest way.
    Settle,
}

/// Why a transaction changes nothing.
#[derive(Clone, Copy, Debug)]
pub(super) enum Refusal {
    Changed,
    NeedsCapacity(usize),
    TooLarge,
    /// A command has met a limit, and the steps hold its error.
    Limit,
    TooSlow,
    NoMemory,
    /// The transaction must wait, because it has exceeded the core's [share](crate::groups::growth).
    BeyondShare,
    Busy,
    OtherTag,
    /// An older node has sent a step that this release no longer executes.
    Obsolete,
    /// The transaction must restart: replicas have not promised all its keys, or one is newer now.
    Overtaken,
}

/// A transaction during one slice.
pub(super) struct Work<'t> {
    pub transaction: &'t mut Transaction,
    pub version: Version,
    pub slice: Slice,
    /// Whether the transaction may become an intent.
    pub needs_undo: bool,
}

/// The work that is left of a slice.
pub(super) struct Slice {
    budget: Budget,
    /// The store's work when the slice began.
    work_before: u32,
}

impl Slice {
    /// Creates a budget of `work` units, or an unlimited one for `Pace::Settle`.
    pub(super) fn new<S: Records, O>(pace: Pace, work: usize, turn: &Turn<'_, S, O>) -> Self {
        let units =
            if pace == Pace::Slice { work.try_into().unwrap_or(u32::MAX) } else { u32::MAX };
        Self { budget: Budget::new(units), work_before: turn.store.work() }
    }

    pub(super) fn spend(&mut self, work: usize) {
        self.budget.spend(work.try_into().unwrap_or(u32::MAX));
    }

    /// Whether the budget is spent, counting the store's work during the slice.
    pub(super) fn is_spent<S: Records, O>(&self, turn: &Turn<'_, S, O>) -> bool {
        turn.store.work().wrapping_sub(self.work_before) >= self.budget.left()
    }
}
