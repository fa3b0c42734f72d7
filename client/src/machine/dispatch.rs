//! The life of a request: near cache, dispatch, retries, timeouts and its result.

use std::time::Duration;

use super::message::{Operation, Request, Response};
use super::near::Found;
use super::slots::Key;
use super::{Event, Machine, State, StepRef, Ticket, closed, part_of, redis};
use crate::error::{Error, ErrorKind, Result};

/// How far a failed attempt got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// The request never left the client.
    Unsent,
    /// The server reported that it did not execute the request.
    Refused,
    /// The request may have been executed.
    Unknown,
}

impl Machine {
    #[inline]
    pub(super) fn start(&mut self, step: StepRef) {
        if let Err(error) = self.step(step).request.check() {
            return self.finish(step, Err(error));
        }
        if self.near.is_none() || !self.serve_near(step) {
            self.dispatch(step);
        }
    }

    /// Returns whether the near cache has served the step.
    fn serve_near(&mut self, at: StepRef) -> bool {
        let (step, Some(near)) = (&mut self.calls[at.call].steps[at.at], &mut self.near) else {
            return false;
        };
        if !is_cacheable(&step.request) {
            self.invalidate_own(at);
            return false;
        }
        match near.look_up(&step.request, self.now) {
            Found::Miss(mark) => {
                step.near_mark = mark;
                false
            }
            Found::Hit(response, tracker) => {
                self.counters.near_hits += 1;
                self.finish(at, Ok(response));
                if let Some(connection) = tracker {
                    self.check_alive(connection);
                }
                true
            }
        }
    }

    /// Drops what a write changes from the near cache. This happens when the write begins, and
    /// again when it ends, since a concurrent read may have fetched the old value.
    fn invalidate_own(&mut self, step: StepRef) {
        let request = &self.calls[step.call].steps[step.at].request;
        match self.near.as_mut().filter(|_| !request.is_read()) {
            Some(near) if request.key().is_empty() => near.clear(),
            // Any argument may be a key. Dropping an entry needlessly costs only a read.
            Some(near) if request.is_command() => match redis::words(&request.value) {
                Some(words) => words.skip(1).for_each(|word| near.invalidate(word)),
                None => near.clear(),
            },
            Some(near) => near.invalidate(request.key()),
            None => {}
        }
    }

    #[inline]
    pub(super) fn dispatch(&mut self, step: StepRef) {
        match self.route(step) {
            _ if self.is_closed => self.fail(step, closed()),
            Some((node, core)) => self.assign(step, node, core),
            None => {
                self.ask_for_seeds();
                let open = || Error::new(ErrorKind::CircuitOpen, "every node's breaker is open");
                let error = self.step(step).last_error.take().unwrap_or_else(open);
                self.fail(step, error);
            }
        }
    }

    /// Whether a step that got as far as `reach` may have another attempt.
    pub(super) fn may_retry(&self, step: StepRef, reach: Reach) -> bool {
        let step = &self.calls[step.call].steps[step.at];
        let is_safe = match reach {
            Reach::Unsent => true,
            Reach::Refused => !step.is_pinned,
            Reach::Unknown => !step.is_pinned && step.request.is_repeatable(),
        };
        is_safe && step.tried.len() < usize::from(self.config.retries)
    }

    /// Ends an attempt on `node`, and schedules the next one if that is safe and may help.
    #[cold]
    pub(super) fn retry(&mut self, at: StepRef, node: usize, reach: Reach, error: Error) {
        let may_help =
            error.is_transient() || matches!(error.kind(), ErrorKind::Protocol | ErrorKind::Tls);
        let retries = may_help && self.may_retry(at, reach);
        let call = &mut self.calls[at.call];
        let step = &mut call.steps[at.at];
        step.is_uncertain |= reach == Reach::Unknown && !step.request.is_read();
        let half = self.config.backoff.saturating_mul(1 << step.tried.len().min(16)) / 2;
        let due = self.now.saturating_add(half).saturating_add(part_of(half, call.jitter));
        if !retries || due >= call.deadline {
            if may_help && reach == Reach::Unsent {
                self.ask_for_seeds();
            }
            return self.fail(at, error);
        }
        step.tried.push(node as u32);
        (step.state, step.last_error) = (State::Due(due), Some(error));
        self.counters.retries += 1;
        self.arm(due);
        if self.sharing == super::Sharing::Pooled {
            self.events.push_back(Event::Ready(Ticket(at.call)));
        }
    }

    /// Ends a step with an error, or with a stale copy if the caller accepts one.
    #[cold]
    pub(super) fn fail(&mut self, at: StepRef, error: Error) {
        let step = &self.calls[at.call].steps[at.at];
        let is_outage = error.is_transient() && error.kind() != ErrorKind::PoolExhausted;
        let accepts = is_outage && step.request.accepts_stale && is_cacheable(&step.request);
        let near = self.near.as_ref().filter(|_| accepts);
        let result = match near.and_then(|near| near.stale(step.request.key(), self.now)) {
            Some(response) => {
                self.counters.stale_hits += 1;
                Ok(response)
            }
            None if step.is_uncertain => Err(unknown_outcome(&error.to_string())),
            None if error.kind() == ErrorKind::OutcomeUnknown => {
                Err(Error::new(ErrorKind::Unavailable, error.to_string()))
            }
            None => Err(error),
        };
        self.finish(at, result);
    }

    /// Ends a step with the server's response.
    #[inline]
    pub(super) fn succeed(&mut self, at: StepRef, response: Response, tracker: Option<Key>) {
        let call = &self.calls[at.call];
        let step = &call.steps[at.at];
        if step.is_uncertain && !response.is_ok() {
            // The version may differ because the first attempt was executed.
            return self.finish(at, Err(unknown_outcome("its repeat found another version")));
        }
        if let (Some(mark), Some(near)) = (step.near_mark, &mut self.near) {
            near.fill((&step.request, mark), &response, tracker, call.began);
        }
        self.finish(at, Ok(response));
    }

    #[inline]
    pub(super) fn finish(&mut self, at: StepRef, mut result: Result<Response>) {
        if self.step(at).needs_detour(&result) {
            let Some(last) = self.take_detour(at, result) else { return };
            result = last;
        }
        if self.near.is_some() {
            self.invalidate_own(at);
        }
        let call = &mut self.calls[at.call];
        let step = &mut call.steps[at.at];
        use Operation::{Get, GetAndDelete, GetAndTouch, LeaseGet};
        match (&result, step.request.operation) {
            (Err(_), _) => self.counters.errors += 1,
            (Ok(response), Get | GetAndTouch | GetAndDelete | LeaseGet { .. })
                if step.request.version.is_none() || step.request.operation == GetAndDelete =>
            {
                let is_hit = response.is_ok() && !response.is_absence();
                self.counters.hits += u64::from(is_hit);
                self.counters.misses += u64::from(!is_hit);
            }
            _ => {}
        }
        step.state = State::Done(result);
        call.unfinished -= 1;
        match (call.unfinished, &call.load) {
            (0, None) => self.events.push_back(Event::Ready(Ticket(at.call))),
            (0, Some(_)) => self.loads.runnable.push_back(at.call),
            (left, _) if left == call.held.len() => self.staged.push(at.call),
            _ => {}
        }
    }

    pub(super) fn tick_call(&mut self, key: Key) {
        let call = &self.calls[key];
        if call.unfinished == 0 {
            return self.tick_load(key);
        }
        let pool_left = self.config.pool_timeout.saturating_sub(call.waited);
        let pool_deadline = call.waits_since.map(|since| since.saturating_add(pool_left));
        let (deadline, mut next, mut is_late) = (call.deadline, Duration::MAX, false);
        for at in 0..call.steps.len() {
            let step = StepRef { call: key, at };
            match (&self.calls[key].steps[at].state, pool_deadline) {
                (State::Done(_) | State::Held, _) => {}
                (State::Waiting(_), Some(limit)) if self.now < limit => next = next.min(limit),
                (State::Waiting(_), Some(_)) => {
                    self.counters.pool_exhausted += 1;
                    let message = "no pooled connection became free in time";
                    self.fail(step, Error::new(ErrorKind::PoolExhausted, message));
                }
                _ if self.now >= deadline => {
                    is_late = true;
                    self.time_out(step);
                }
                (&State::Due(due), _) if self.now < due => next = next.min(due).min(deadline),
                (State::Due(_), _) => {
                    self.dispatch(step);
                    next = next.min(deadline);
                }
                _ => next = next.min(deadline),
            }
        }
        if is_late {
            self.close_borrowed(key);
        }
        if next < Duration::MAX {
            self.arm(next);
        }
    }

    pub(super) fn time_out(&mut self, at: StepRef) {
        let step = self.step(at);
        // Bytes that are still buffered may be written later.
        let may_execute = matches!(step.state, State::Sent(..));
        step.is_uncertain |= may_execute && !step.request.is_read();
        let message = match &step.last_error {
            Some(error) => format!("the request timed out, after: {error}"),
            None => "the request timed out".into(),
        };
        self.counters.timeouts += 1;
        self.fail(at, Error::new(ErrorKind::Timeout, message));
    }
}

fn is_cacheable(request: &Request) -> bool {
    matches!(request.operation, Operation::Get | Operation::LeaseGet { .. })
        && request.consistency.is_none()
        && request.version.is_none()
}

fn unknown_outcome(reason: &str) -> Error {
    Error::new(ErrorKind::OutcomeUnknown, format!("the write may have been executed: {reason}"))
}
