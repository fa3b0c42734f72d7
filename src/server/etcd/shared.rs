//! The state that the control executor and the etcd threads share. No request is made under its lock.

use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use super::registry::{Discovered, LocalView};
use ringlane_etcd::{Entries, Error};

#[derive(Default)]
pub(super) struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
pub(super) struct State {
    /// `None` until the node has loaded its data and knows its address.
    pub local: Option<Arc<LocalView>>,
    pub discovered: Arc<Discovered>,
    /// The keys below the prefix, as last seen by the watch.
    pub watched: Arc<Entries>,
    /// Why the watch cannot read the keys, so that `watched` is stale.
    pub watch_error: Option<Error>,
    pub is_stopped: bool,
    /// The agent has removed the node's keys, or failed to.
    pub has_ended: bool,
}

impl Shared {
    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the process")
    }

    pub(super) fn notify(&self) {
        self.changed.notify_all();
    }

    /// Waits up to `limit` for a condition, and returns whether it holds.
    pub(super) fn wait(&self, limit: Duration, holds: impl Fn(&State) -> bool) -> bool {
        let waited = self.changed.wait_timeout_while(self.state(), limit, |state| !holds(state));
        holds(&waited.expect("a panic ends the process").0)
    }
}
