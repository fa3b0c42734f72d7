//! Makes writes treat a cached absence as a missing key.
//!
//! To these commands an absence is an empty item: it blocks ADD, is no number, and takes a TTL. A
//! write whose result may stem from one takes a *detour*. EXISTS identifies the item, DELETE removes
//! an absence under its version, and a write that the absence has blocked is repeated once.

use super::message::{Operation, Outcome, Request, Response};
use super::{Machine, Step, StepRef};
use crate::error::{ErrorKind, Result};

/// The caller's request and its first result, while the step sends other requests.
#[derive(Debug)]
pub(super) struct Detour {
    request: Request,
    result: Result<Response>,
}

impl Step {
    /// Whether [`Machine::take_detour`] must see `result`.
    #[inline]
    pub(super) fn needs_detour(&self, result: &Result<Response>) -> bool {
        use Operation::*;
        // A repeat would overtake the later steps of a pinned one.
        let may_repeat = || !self.is_pinned && self.request.version.is_none();
        match (self.request.operation, result) {
            _ if self.detour.is_some() => true,
            _ if self.is_repeated => false,
            (Touch | GetAndTouch | Expire | Persist, Ok(response)) => response.is_absence(),
            (Add, Ok(response)) => response.outcome == Outcome::NotStored && may_repeat(),
            (Increment(_) | Decrement(_), Err(error)) => {
                error.kind() == ErrorKind::NotNumeric && may_repeat()
            }
            _ => false,
        }
    }
}

impl Machine {
    /// Sends the next request of a step's detour, or returns the step's result.
    #[cold]
    pub(super) fn take_detour(
        &mut self,
        at: StepRef,
        result: Result<Response>,
    ) -> Option<Result<Response>> {
        use Operation::*;
        let step = self.step(at);
        let has_deleted = step.request.operation == Delete;
        match (step.detour.take(), result) {
            (None, result) => {
                let mut exists = Request::new(Exists, step.request.key());
                (exists.wants_details, exists.consistency) = (true, step.request.consistency);
                let request = std::mem::replace(&mut step.request, exists);
                step.detour = Some(Box::new(Detour { request, result }));
            }
            (detour, Ok(found))
                if !has_deleted && found.is_absence() && found.version.is_some() =>
            {
                (step.request.operation, step.request.version) = (Delete, found.version);
                step.detour = detour;
            }
            (Some(detour), result) => {
                step.request = detour.request;
                step.is_repeated = match (step.request.operation, result) {
                    (Add, Ok(response)) => has_deleted || !response.is_ok(),
                    // Another client may have replaced the absence with a number.
                    (Increment(_) | Decrement(_), Ok(_)) => true,
                    _ => false,
                };
                if !step.is_repeated {
                    return Some(detour.result);
                }
            }
        }
        step.tried.clear();
        (step.is_uncertain, step.last_error) = (false, None);
        self.dispatch(at);
        None
    }
}
