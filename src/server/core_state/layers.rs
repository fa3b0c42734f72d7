//! Drives connections that have a transport layer, such as TLS, and limits the layers' expensive
//! steps per turn.

use std::collections::VecDeque;
use std::mem;

use log::Level;

use super::CoreState;
use crate::server::connection::{Life, List};
use crate::server::connection_memory::UNCOUNTED_BYTES;
use crate::server::outbound::Outbound;
use crate::server::transport::Transport;
use ringlane_io::layer::{Established, LayerEvent, ReceiveOutcome, Steps};
use ringlane_types::log_limiter::LogKind;

/// Capacity that the buffer for received bytes may retain.
const INPUT_BYTES_KEPT: usize = 64 << 10;

/// What the layers of a core's connections share.
#[derive(Debug)]
pub(super) struct LayerTurn {
    steps: Steps,
    /// A buffer for what was received, reused.
    input: Vec<u8>,
    /// Connections that wait for an expensive step, in order.
    postponed: VecDeque<u32>,
}

impl Default for LayerTurn {
    fn default() -> Self {
        Self { steps: Steps::of_a_turn(), input: Vec::new(), postponed: VecDeque::new() }
    }
}

impl CoreState {
    /// Handles bytes received for a connection with a layer.
    #[cold]
    pub(in crate::server) fn input_through_layer(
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
        let progress = layered.layer.receive(bytes, &mut input, &mut self.layers.steps);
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
    pub(in crate::server) fn begin_as<'n>(
        &mut self,
        index: u32,
        names: impl IntoIterator<Item = &'n [u8]>,
    ) {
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
    pub(in crate::server) fn resume_layers(&mut self, outbound: &mut Outbound<'_>) {
        self.layers.steps = Steps::of_a_turn();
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
