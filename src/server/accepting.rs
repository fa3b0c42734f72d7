//! Accepts connections on a core's listeners, and pauses a listener that cannot accept.

use std::io;
use std::time::Duration;

use log::Level;

use super::listener::Listener;
use super::node::Node;
use ringlane_config::{ListenerKind, ListenerReach};
use ringlane_sys::net_ring::NetRing;
use ringlane_types::log_limiter::LogKind;
use ringlane_types::time::Instant;

/// Pause after accepting has failed for lack of descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// A core's listeners.
pub(super) struct Acceptors {
    listeners: Vec<Listener>,
    /// Listeners that could not accept, to be retried after a pause.
    paused: Vec<u32>,
    /// When an accept last failed.
    paused_at: Instant,
}

impl Acceptors {
    /// Wraps `listeners`, without accepting yet.
    pub(super) fn new(listeners: Vec<Listener>) -> Self {
        Self { listeners, paused: Vec::new(), paused_at: Instant::default() }
    }

    /// Starts to accept.
    pub(super) fn start(&self, net: &mut NetRing) {
        for listener in &self.listeners {
            net.accept(listener.fd(), listener.number);
        }
    }

    /// Returns which cores serve this listener's connections, and the listener's kind.
    pub(super) fn offer(&self, number: u32) -> (ListenerReach, ListenerKind) {
        let Listener { reach, kind, .. } = self.listeners[number as usize];
        (reach, kind)
    }

    /// Handles the end of an accept: starts the next one, at once or after a pause.
    pub(super) fn ended(
        &mut self,
        listener: u32,
        error: Option<io::Error>,
        net: &mut NetRing,
        node: &Node,
    ) {
        if let Some(error) = error.filter(lasts) {
            node.log(
                Level::Warn,
                LogKind::Accept,
                listener,
                format_args!("pausing before accepting more connections: {error}"),
            );
            self.paused_at = node.clock.now();
            return self.paused.push(listener);
        }
        net.accept(self.listeners[listener as usize].fd(), listener);
    }

    /// Rearms listeners that could not accept, after a pause: doing so at once would spin as long
    /// as no descriptor is available.
    pub(super) fn resume(&mut self, net: &mut NetRing, now: Instant) {
        if now.distance(self.paused_at) < ACCEPT_PAUSE {
            return;
        }
        for listener in self.paused.drain(..) {
            let listener = &self.listeners[listener as usize];
            net.accept(listener.fd(), listener.number);
        }
    }
}

/// Whether accepting would fail again at once, as it does without free descriptors or memory,
/// rather than for a single connection that is already gone.
fn lasts(error: &io::Error) -> bool {
    !matches!(error.raw_os_error(), Some(libc::ECONNABORTED | libc::EINTR | libc::EAGAIN))
}
