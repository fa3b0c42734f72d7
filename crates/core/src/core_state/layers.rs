//! Drives connections that have a transport layer, such as TLS, and limits the layers' expensive
//! steps per turn.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use log::Level;

use super::CoreState;
use crate::connection::{Life, List};
use crate::connection_memory::UNCOUNTED_BYTES;
use crate::outbound::Outbound;
use crate::transport::Transport;
use ringlane_io::layer::{Established, LayerEvent, ReceiveOutcome, Steps};
use ringlane_types::log_limiter::LogKind;

/// Capacity that the buffer for received bytes may retain.
const INPUT_BYTES_KEPT: usize = 64 << 10;
/// A turn begins no expensive step once its steps have taken this long. A signature takes from 20 µs
/// to milliseconds, by the kind of its key.
const STEPS_TIME: Duration = Duration::from_micros(100);

/// What the layers of a core's connections share.
#[derive(Debug)]
pub(super) struct LayerTurn {
    steps: Steps,
    /// When the first step of this turn began.
    first_step: Option<Duration>,
    /// A buffer for what was received, reused.
    input: Vec<u8>,
    /// Connections that wait for an expensive step, in order.
    postponed: VecDeque<u32>,
}

impl Default for LayerTurn {
    fn default() -> Self {
        Self {
            steps: Steps::of_a_turn(),
            first_step: None,
            input: Vec::new(),
            postponed: VecDeque::new(),
        }
    }
}

impl CoreState {
    /// Handles bytes received for a connection with a layer.
    #[cold]
    pub(crate) fn input_through_layer(
        &mut self,
        index: u32,
        bytes: &[u8],
        outbound: &mut Outbound<'_>,
    ) {
        let connection = self.connections.at(index);
        let Transport::Layered(layered) = &mut connection.transport else {
            unreachable!("asked for connections with a layer")
        };
        if connection.life >= Life::Draining {
            return;
        }
        let mut input = mem::take(&mut self.layers.input);
        let (steps, begun) = (self.layers.steps, self.node.clock.uptime());
        let progress = layered.layer.receive(bytes, &mut input, &mut self.layers.steps);
        if self.layers.steps != steps
            && self.node.clock.uptime() - *self.layers.first_step.get_or_insert(begun) >= STEPS_TIME
        {
            self.layers.steps = Steps::at_most(0);
        }
        let (event, unread_bytes) = (layered.layer.take_event(), layered.layer.unread_bytes());
        if progress == ReceiveOutcome::Postponed && connection.lists.enter(List::AwaitingStep) {
            self.layers.postponed.push_back(index);
            self.waiting.has_backlog = true;
        }
        let is_charged = unread_bytes > UNCOUNTED_BYTES && !connection.is_new_unauthenticated();
        if is_charged && !self.memory.admits_excess(bytes.len()) {
            self.close_for_memory(index);
        }
        match event {
            Some(LayerEvent::Established(established)) => self.on_established(index, &established),
            Some(LayerEvent::Refused(why)) => self.on_refused(index, &why),
            None => {}
        }
        if !input.is_empty() {
            self.input(index, &input, outbound);
        }
        input.clear();
        input.shrink_to(INPUT_BYTES_KEPT);
        self.layers.input = input;
        match progress {
            ReceiveOutcome::Ended => self.connections.at(index).life.advance(Life::HalfClosed),
            ReceiveOutcome::Broken => self.connections.at(index).life.advance(Life::Draining),
            ReceiveOutcome::Used | ReceiveOutcome::Postponed => {}
        }
        self.mark_dirty(index);
    }

    /// Counts a handshake, and logs the client in if it has proved to be a user.
    fn on_established(&mut self, index: u32, established: &Established) {
        self.counters.tls_handshakes += 1;
        self.counters.tls_resumptions += u64::from(established.is_resumed);
        self.begin_as(index, established.user_names.iter().map(String::as_bytes));
    }

    /// Logs in a client before its first request, as the first user that matches one of the
    /// client's verified names.
    pub(crate) fn begin_as<'n>(&mut self, index: u32, names: impl IntoIterator<Item = &'n [u8]>) {
        let user = |name| self.node.logins()?.users().named(name).cloned();
        if let Some(user) = names.into_iter().find_map(user) {
            if self.meter_user(index, &user).is_err() {
                self.mark_dirty(index);
                return self.connections.at(index).life.advance(Life::Draining);
            }
            let connection = self.connections.at(index);
            connection.session.begin_as(user, connection.listener.protocols);
        }
    }

    fn on_refused(&mut self, index: u32, why: &str) {
        self.counters.tls_handshake_errors += 1;
        let source = self.client_address(index).ok().flatten();
        let whom = source.map_or("a disconnected client".to_owned(), |source| source.to_string());
        let line = format_args!("a TLS handshake with {whom} failed: {why}");
        let client = source.as_ref().map(|source| ("client", source as &dyn std::fmt::Display));
        self.node.log_fields(Level::Warn, (LogKind::Handshake, source), client.as_slice(), line);
    }

    /// Resumes layers that wait for expensive steps, in order, before others take this turn's.
    #[inline]
    pub(crate) fn resume_layers(&mut self, outbound: &mut Outbound<'_>) {
        (self.layers.steps, self.layers.first_step) = (Steps::of_a_turn(), None);
        if !self.layers.postponed.is_empty() {
            self.take_steps(outbound);
        }
    }

    #[cold]
    fn take_steps(&mut self, outbound: &mut Outbound<'_>) {
        for _ in 0..self.layers.postponed.len() {
            if !self.layers.steps.are_left() {
                break;
            }
            let Some(index) = self.layers.postponed.pop_front() else { break };
            // The slot may have been reused by another connection, which has its own entry.
            if let Some(connection) = self.connections.get_mut(index)
                && connection.lists.contains(List::AwaitingStep)
            {
                connection.lists.leave(List::AwaitingStep);
                self.input_through_layer(index, b"", outbound);
            }
        }
        self.waiting.has_backlog |= !self.layers.postponed.is_empty();
    }
}
