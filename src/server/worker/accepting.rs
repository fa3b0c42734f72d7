//! Accepts connections on a core's listeners, and pauses a listener that cannot accept.

#![allow(unsafe_code)]

use std::io;
use std::time::Duration;

use log::Level;

use crate::server::listener::Listener;
use crate::server::node::Node;
use ringlane_config::{CORES_MAX, ListenerKind, ListenerReach};
use ringlane_sys::net::Net;
use ringlane_types::log_limiter::LogKind;
use ringlane_types::time::Instant;

/// Pause after accepting has failed for lack of descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// A core's listeners. A ring knows each by a number that includes the core.
pub(crate) struct Acceptors {
    core: usize,
    listeners: Vec<Listener>,
    /// For each listener, whether it has an accept in flight.
    armed: Vec<bool>,
    /// When an accept last failed.
    paused_at: Instant,
    /// The core is leaving its thread.
    is_suspended: bool,
}

/// The core of the listener that a ring knows by `number`.
pub(crate) fn core_of_listener(number: u32) -> usize {
    number as usize % CORES_MAX
}

impl Acceptors {
    /// Wraps the `listeners` of `core`, without accepting yet.
    pub(crate) fn new(core: usize, listeners: Vec<Listener>) -> Self {
        let armed = vec![false; listeners.len()];
        Self { core, listeners, armed, paused_at: Instant::default(), is_suspended: true }
    }

    fn number(&self, listener: &Listener) -> u32 {
        listener.number * CORES_MAX as u32 + self.core as u32
    }

    fn arm(&mut self, place: usize, net: &mut Net) {
        if !self.is_suspended && !std::mem::replace(&mut self.armed[place], true) {
            let listener = &self.listeners[place];
            // SAFETY: listeners close only when the acceptors are dropped. Those leave this thread
            // only when they are idle, and the worker drops its back end before them.
            unsafe { net.accept(listener.fd(), self.number(listener)) }
        }
    }

    /// Starts to accept.
    pub(crate) fn start(&mut self, net: &mut Net) {
        self.is_suspended = false;
        (0..self.listeners.len()).for_each(|place| self.arm(place, net));
    }

    /// Cancels the accepts. New connections wait in the listeners' queues.
    pub(crate) fn suspend(&mut self, net: &mut Net) {
        self.is_suspended = true;
        self.listeners.iter().for_each(|listener| net.cancel_accept(self.number(listener)));
    }

    /// Whether no accept is in flight.
    pub(crate) fn are_idle(&self) -> bool {
        !self.armed.contains(&true)
    }

    /// Returns which cores serve this listener's connections, and the listener's kind.
    pub(crate) fn offer(&self, number: u32) -> (ListenerReach, ListenerKind) {
        let Listener { reach, kind, .. } = self.listeners[number as usize / CORES_MAX];
        (reach, kind)
    }

    /// Handles the end of an accept: starts the next one, at once or after a pause.
    pub(crate) fn ended(
        &mut self,
        number: u32,
        error: Option<io::Error>,
        net: &mut Net,
        node: &Node,
    ) {
        let place = number as usize / CORES_MAX;
        self.armed[place] = false;
        match error.filter(lasts) {
            _ if node.is_stopping() => {}
            None => self.arm(place, net),
            Some(error) => {
                let line = format_args!("pausing before accepting more connections: {error}");
                node.log(Level::Warn, LogKind::Accept, place, line);
                self.paused_at = node.clock.now();
            }
        }
    }

    /// Rearms listeners that could not accept, after a pause: doing so at once would spin as long
    /// as no descriptor is available.
    pub(crate) fn resume(&mut self, net: &mut Net, now: Instant) {
        if now.distance(self.paused_at) >= ACCEPT_PAUSE {
            (0..self.listeners.len()).for_each(|place| self.arm(place, net));
        }
    }
}

/// Whether accepting would fail again at once, as it does without free descriptors or memory,
/// rather than for a single connection that is already gone.
fn lasts(error: &io::Error) -> bool {
    !matches!(
        error.raw_os_error(),
        Some(libc::ECONNABORTED | libc::EINTR | libc::EAGAIN | libc::ECANCELED)
    )
}
