//! A core as a member of its thread: counts its operations in flight, and withholds new
//! ones while the core prepares to leave.

use std::time::Duration;

use crate::turn::Core;
use ringlane_io::{IoEvent, IoQueue, IoRequest};

/// A core, and what its thread knows about it.
pub(super) struct Member {
    pub(super) core: Box<Core>,
    /// The uptime at which the core has work without any event.
    pub(super) due_at: Option<Duration>,
    /// Operations on the core's sockets that the back end has not completed.
    in_flight: u32,
    /// The requests that wait for the core's next thread, in order.
    withheld: Option<IoQueue>,
}

impl Member {
    pub(super) fn new(core: Box<Core>) -> Self {
        Self { core, due_at: None, in_flight: 0, withheld: None }
    }

    /// The next operation that the back end may start.
    #[inline]
    pub(super) fn poll_output(&mut self) -> Option<IoRequest> {
        use IoRequest::{Receive, ReceiveInto, ReceiveOnce, Send, SendAtOnce, TrimHeap, Wake};
        loop {
            match (self.core.poll_output()?, &mut self.withheld) {
                (request @ (Wake(_) | TrimHeap), _) => return Some(request),
                (request, Some(withheld)) => withheld.push_back(request),
                (request, None) => {
                    self.in_flight += u32::from(matches!(
                        request,
                        Receive(..) | ReceiveOnce(..) | ReceiveInto(..) | Send(..) | SendAtOnce(..)
                    ));
                    return Some(request);
                }
            }
        }
    }

    /// Counts a completion. Returns the bytes that it has received.
    ///
    /// # Panics
    /// If it ends an operation although none is in flight. The count could then no longer prove
    /// that the core may leave its thread.
    #[inline]
    pub(super) fn count_completion(&mut self, event: &IoEvent<'_>) -> usize {
        let left = self.in_flight.checked_sub(ends_operation(event).into());
        self.in_flight = left.expect("the back end completes only operations that are in flight");
        match *event {
            IoEvent::Received { bytes, .. } => bytes.len(),
            IoEvent::ReceivedInto { outcome, .. } => outcome.unwrap_or(0),
            _ => 0,
        }
    }

    /// Takes back the count of a final completion that has matched no operation of the core.
    #[cold]
    pub(super) fn uncount_stale(&mut self) {
        self.in_flight += 1;
    }

    /// Cancels the operations in flight, and withholds new ones.
    pub(super) fn suspend(&mut self, io: &mut IoQueue) {
        self.withheld.get_or_insert_default();
        self.core.cancel_io(io);
    }

    /// Whether the back end holds nothing of a suspended core.
    pub(super) fn is_drained(&self) -> bool {
        self.withheld.is_some() && self.in_flight == 0
    }

    /// Ends the suspension: the core issues the withheld requests again.
    pub(super) fn resume(&mut self) {
        assert!(self.is_drained(), "a cancellation could hit a new operation");
        self.core.return_requests(self.withheld.take().unwrap_or_default());
    }
}

/// Whether `event` is the final completion of its operation.
#[inline]
pub(super) fn ends_operation(event: &IoEvent<'_>) -> bool {
    !matches!(event, IoEvent::Received { is_last: false, .. })
}
