//! A thread that renews the leases of one call while the call's own thread runs its loader.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use super::Shared;
use crate::machine::Ticket;

/// Dropping it waits for a renewal in progress, which has the call's connections.
pub(super) struct Renewer {
    process: u32,
    running: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Renewer {
    /// `None` if the process can start no thread. The leases then expire.
    pub(super) fn start(shared: &Arc<Shared>, ticket: Ticket, interval: Duration) -> Option<Self> {
        let (shared, (stop, stopped)) = (shared.clone(), mpsc::channel());
        let thread = Builder::new().name("ringlane-lease".into()).spawn(move || {
            while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout)
                && renew(&shared, ticket)
            {}
        });
        Some(Self { process: std::process::id(), running: Some((stop, thread.ok()?)) })
    }
}

impl Drop for Renewer {
    fn drop(&mut self) {
        let Some((stop, thread)) = self.running.take() else { return };
        if self.process != std::process::id() {
            // The loader has forked, and the child has no such thread.
            return std::mem::forget((stop, thread));
        }
        drop(stop);
        // A panic has poisoned the client's lock, which reports it.
        drop(thread.join());
    }
}

/// Returns whether a further renewal is needed.
fn renew(shared: &Shared, ticket: Ticket) -> bool {
    let (mut state, mut now) = shared.enter(true);
    state.machine.renew(ticket, now);
    loop {
        state.catch_up(now);
        if !state.machine.is_renewing(ticket) {
            return state.machine.renewal_interval(ticket).is_some();
        }
        (state, now) = shared.wait(state, ticket, now);
    }
}
