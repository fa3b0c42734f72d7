//! Runs the single-key commands of a transaction (MULTI/EXEC) as a *program*, a state machine that
//! issues one request at a time.
//!
//! No command depends on the reply of another, so the program is a queue of requests. A
//! transaction alternates between such queues and the programs of its multi-key commands.

use std::fmt::Debug;

use ringlane_types::codec;
use ringlane_types::limit_errors::{abort_reason, reports_limit};
use ringlane_types::program::{Ask, EventOverride, Program, ProgramContext, ProgramStep};
use ringlane_types::request::{Request, Response};

/// Requests that execute in order. The queue keeps its position between two runs.
pub trait CommandQueue: Debug + Send {
    /// The next request, unless the queue has ended.
    fn front(&self) -> Option<Request<'_>>;

    /// Records the response to the next request, and advances.
    fn pop(&mut self, response: &Response<'_>);

    /// Whether a request that meets a limit aborts the transaction, instead of failing alone.
    fn can_roll_back(&self) -> bool {
        true
    }
}

/// The program that issues the requests of a queue.
#[derive(Debug)]
pub(crate) struct Commands<'q, Q> {
    pub(crate) queue: &'q mut Q,
    /// The encoded reason for aborting the transaction.
    pub(crate) failure: Option<Vec<u8>>,
}

impl<Q: CommandQueue> Program for Commands<'_, Q> {
    fn next(&mut self, _context: &ProgramContext) -> ProgramStep<'_> {
        let Some(request) = self.queue.front().filter(|_| self.failure.is_none()) else {
            return ProgramStep::Done(Response::Miss);
        };
        ProgramStep::Ask(Ask {
            key: request.key,
            database: Some(request.database()),
            operation: request.operation,
            reported: EventOverride::AsUsual,
            completes_change: false,
        })
    }

    fn replied(&mut self, response: &Response<'_>) {
        // Only these responses can abort, so the others need no second look at their request.
        if (matches!(response, Response::NotStored) || reports_limit(response))
            && self.queue.can_roll_back()
            && let Some(request) = self.queue.front()
            && let Some(reason) = abort_reason(&request.operation, response)
        {
            codec::append_response(&reason, self.failure.insert(Vec::new()));
        } else {
            self.queue.pop(response);
        }
    }

    fn counts_reads(&self) -> bool {
        true
    }
}
