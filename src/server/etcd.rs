//! A node's use of etcd (`docs/etcd.md`): registration, discovery and the published cluster map.
//!
//! Three threads of their own make all requests: the [`agent`], a watch, and the publisher's
//! election. They share only short critical sections with the control executor, so an outage of
//! etcd delays neither gossip nor clients. The roster stays the authority, because a lease cannot
//! guarantee exclusion: etcd supplies seed nodes, and shows what the members have decided.

use std::io;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ringlane_config::Config;
use ringlane_etcd::{Client, Election, Watch};

mod agent;
mod map;
mod registry;
mod shared;

pub(super) use registry::{Discovered, LocalView, NodeRecord};
use shared::Shared;

/// Pause after the watch has failed.
const WATCH_PAUSE: Duration = Duration::from_secs(1);
/// Longest wait of an exiting node for the removal of its keys.
const STOP_WAIT: Duration = Duration::from_secs(1);

/// The control executor's handle of the threads.
#[derive(Clone)]
pub(super) struct Etcd(Arc<Shared>);

impl Etcd {
    /// Starts the threads, if the node uses etcd. It registers after the first [`Self::set_local`].
    ///
    /// # Errors
    /// If a file has become unusable, or a thread cannot be started.
    pub(super) fn start(node: &Config) -> io::Result<Option<Self>> {
        let Some(config) = &node.cluster else { return Ok(None) };
        let Some(client) = ringlane_cli::etcd::client(config).map_err(io::Error::other)? else {
            return Ok(None);
        };
        let shared = Arc::<Shared>::default();
        let election = Election::start(client.clone(), &config.node_id)?;
        let agent =
            agent::Agent::new(client.clone(), election, shared.clone(), node.is_persistent());
        thread::Builder::new().name("etcd".into()).spawn(|| agent.run())?;
        let watched = shared.clone();
        thread::Builder::new().name("etcd-watch".into()).spawn(move || watch(client, &watched))?;
        Ok(Some(Self(shared)))
    }

    /// Hands over the node's current view.
    pub(super) fn set_local(&self, local: LocalView) {
        self.0.state().local = Some(Arc::new(local));
    }

    /// What is known of other nodes.
    pub(super) fn discovered(&self) -> Arc<Discovered> {
        self.0.state().discovered.clone()
    }

    /// Removes the node's keys and ends the threads. If etcd is slow, the keys expire instead.
    pub(super) fn stop(&self) {
        self.0.state().is_stopped = true;
        self.0.notify();
        self.0.wait(STOP_WAIT, |state| state.has_ended);
    }
}

/// Keeps the copy of the cluster's keys current. The agent reports its failures.
fn watch(client: Client, shared: &Shared) {
    let (mut watch, mut has_failed) = (Watch::new(client, ""), false);
    while !shared.state().is_stopped {
        match watch.wait().map(|entries| Arc::new(entries.clone())) {
            Ok(entries) => {
                let mut state = shared.state();
                (state.watched, state.watch_error, has_failed) = (entries, None, false);
            }
            Err(error) => {
                log::debug!(kind = "etcd"; "the watch starts again: {error}");
                // A broken stream is routine. The next error is that of the full read.
                shared.state().watch_error = has_failed.then_some(error);
                has_failed = true;
                shared.wait(WATCH_PAUSE, |state| state.is_stopped);
            }
        }
    }
}
