//! Finishes the writes that a stopping node coordinates, before the node leaves the roster.
//!
//! A conditional write whose coordinator is no longer a replica has an unknown outcome. So each core
//! of a stopping node holds new writes back, and reports when its earlier ones have their replies.
//! The manager then requests the node's removal, and the new view sends the waiting writes to the
//! next replica.
//!
//! Rejected alternative: passing new writes to the next replica at once. Two coordinators of a key
//! would overlap, and refuse each other's writes.

use std::time::Duration;

use crate::Coordinator;
use crate::state::operation::{Operation, Task};
use crate::state::phase::Phase;
use ringlane_types::time::Instant;

/// Writes continue after this time if the node is still a member, as it is without a majority.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// A core's progress in giving up the coordination of writes.
#[derive(Debug, Default)]
pub(crate) struct SteppingDown {
    /// New writes wait until this time; `None` unless the node is stopping.
    paused_until: Option<Instant>,
    is_reported: bool,
}

impl SteppingDown {
    /// Begins the pause, unless it has begun before.
    pub(crate) fn begin(&mut self, now: Instant) {
        self.paused_until.get_or_insert(now.after(PAUSE_MAX));
    }

    /// Whether this core must not begin to coordinate `task`.
    #[inline]
    pub(crate) fn delays(&self, task: &Task, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until) && task.asked.kind.may_change()
    }
}

impl Coordinator {
    /// Returns true once, when this node is stopping and no client waits for a write that this core
    /// has begun.
    #[inline]
    pub fn take_drained(&mut self) -> bool {
        if self.stepping_down.paused_until.is_none() || self.stepping_down.is_reported {
            return false;
        }
        let is_begun_write = |Operation { task, phase }: &Operation| {
            task.asked.kind.may_change()
                && !task.replied
                && !matches!(phase, Phase::Waiting | Phase::Queued | Phase::Forwarded(_))
        };
        self.stepping_down.is_reported = self.operations.ids(is_begun_write).is_empty();
        self.stepping_down.is_reported
    }
}
