//! Handles new connections and received bytes, which may pass through TLS first.

use std::os::fd::OwnedFd;

use log::Level;

use super::CoreState;
use crate::connection::{Life, List, Receive};
use crate::context::CoreContext;
use crate::limits::rate_limiting::OverQuota;
use crate::node::quota::QuotaShare;
use crate::node_commands::users;
use crate::outbound::Outbound;
use ringlane_config::ListenerKind;
use ringlane_io::connection_memory::UNCOUNTED_BYTES;
use ringlane_io::layer::{Established, LayerEvent, ReceiveOutcome};
use ringlane_io::{ReceiveEnd, Token};
use ringlane_types::log_limiter::LogKind;

/// A connection that sends more than this at once may be paced.
const PACED_BYTES_MIN: usize = 8 << 10;

impl CoreState {
    /// Counts an accepted socket against the limits of its address.
    pub(crate) fn admit_address(
        &mut self,
        socket: &OwnedFd,
        kind: ListenerKind,
    ) -> Result<Option<Box<QuotaShare>>, OverQuota> {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        self.rate_limiters.admit_address(cx, socket, kind)
    }

    /// Subjects a new connection to the quota of its address.
    pub(crate) fn meter_address(&mut self, index: u32, share: QuotaShare) {
        self.rate_limiters.meter_address(&mut self.clients, index, share);
    }

    /// Logs in a client before its first request, as the first user among its verified `names`.
    pub(crate) fn begin_as<'n>(&mut self, index: u32, names: impl IntoIterator<Item = &'n [u8]>) {
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        users::begin_as(cx, &mut self.rate_limiters, index, names);
    }

    /// Handles bytes in a receive buffer. False if the connection has no such receive.
    #[inline]
    pub(crate) fn received(
        &mut self,
        token: Token,
        bytes: &[u8],
        is_last: bool,
        outbound: &mut Outbound<'_>,
    ) -> bool {
        let Some(connection) = self.clients.named(token).filter(|it| it.receive.uses_buffers())
        else {
            return false;
        };
        if is_last {
            connection.receive.end();
        }
        let is_turn_full = self.record_arrival(token.index, bytes.len());
        self.clients.watch_for_eof(token.index);
        let (connection, memory) = self.clients.with_memory(token.index);
        let is_much = is_turn_full || connection.is_paced() || memory.pressure_level() > 0;
        if is_much && bytes.len() > PACED_BYTES_MIN {
            connection.pace();
        }
        if connection.transport.is_plain() {
            self.input(token.index, bytes, outbound);
        } else {
            self.input_through_layer(token.index, bytes, outbound);
        }
        if is_last {
            self.clients.receive_again(token.index);
        }
        true
    }

    /// Handles bytes that another node has forwarded for a remote client.
    pub(crate) fn received_remotely(
        &mut self,
        index: u32,
        bytes: &[u8],
        outbound: &mut Outbound<'_>,
    ) {
        self.record_arrival(index, bytes.len());
        self.input(index, bytes, outbound);
    }

    /// Handles the end of a receive into buffers. False if the connection has no such receive.
    pub(crate) fn receive_ended(&mut self, token: Token, end: ReceiveEnd) -> bool {
        let Some(connection) = self.clients.named(token) else { return true };
        if !connection.receive.end() {
            return false;
        }
        match end {
            ReceiveEnd::EndOfStream => connection.life.advance(Life::HalfClosed),
            ReceiveEnd::NoBuffers => self.clients.record_starved(token.index),
            ReceiveEnd::Cancelled => {}
            ReceiveEnd::Failed => connection.record_failure(),
        }
        self.clients.mark_dirty(token.index);
        true
    }

    /// Handles the end of a receive into an item. False if the connection has no such receive.
    pub(crate) fn filled(
        &mut self,
        token: Token,
        outcome: Result<usize, ReceiveEnd>,
        outbound: &mut Outbound<'_>,
    ) -> bool {
        let Some(connection) =
            self.clients.named(token).filter(|it| it.receive == Receive::IntoItem)
        else {
            return false;
        };
        connection.receive.end_into_item();
        connection.session.received(outcome.unwrap_or(0));
        match outcome {
            Ok(bytes) => {
                if self.record_arrival(token.index, bytes) {
                    self.clients.at(token.index).pace();
                }
                self.clients.receive_again(token.index);
                self.input(token.index, &[], outbound);
            }
            Err(ReceiveEnd::EndOfStream) => connection.life.advance(Life::HalfClosed),
            Err(ReceiveEnd::Cancelled) => {}
            Err(ReceiveEnd::NoBuffers | ReceiveEnd::Failed) => {
                connection.life.advance(Life::Aborted)
            }
        }
        self.clients.mark_dirty(token.index);
        true
    }

    /// Times and counts received bytes. True if the turn has received its share.
    #[inline(always)]
    fn record_arrival(&mut self, index: u32, bytes: usize) -> bool {
        let connection = self.clients.at(index);
        self.request_timer.time_arrival(connection, bytes);
        self.event_loop.current().poll_policy.record_arrival(connection, self.view.now());
        self.clients.counters.bytes_read += bytes as u64;
        self.scheduler.count_input(bytes)
    }

    /// Handles bytes received for a connection with a layer.
    #[cold]
    fn input_through_layer(&mut self, index: u32, bytes: &[u8], outbound: &mut Outbound<'_>) {
        let connection = self.clients.at(index);
        if connection.life >= Life::Draining {
            return;
        }
        let input = self.layers.receive(connection, bytes, &self.view.node().clock);
        if input.outcome == ReceiveOutcome::Postponed {
            self.scheduler.record_backlog();
        }
        let is_charged = connection.transport.unread_bytes() > UNCOUNTED_BYTES
            && !connection.is_new_unauthenticated();
        if is_charged && !self.clients.memory().admits_excess(bytes.len()) {
            self.close_for_memory(index);
        }
        match input.event {
            Some(LayerEvent::Established(established)) => self.on_established(index, &established),
            Some(LayerEvent::Refused(why)) => self.on_refused(index, &why),
            None => {}
        }
        if !input.bytes.is_empty() {
            self.input(index, &input.bytes, outbound);
        }
        self.layers.recycle(input.bytes);
        match input.outcome {
            ReceiveOutcome::Ended => self.clients.at(index).life.advance(Life::HalfClosed),
            ReceiveOutcome::Broken => self.clients.at(index).life.advance(Life::Draining),
            ReceiveOutcome::Used | ReceiveOutcome::Postponed => {}
        }
        self.clients.mark_dirty(index);
    }

    /// Counts a handshake, and logs the client in if it has proved to be a user.
    fn on_established(&mut self, index: u32, established: &Established) {
        self.clients.counters.tls_handshakes += 1;
        self.clients.counters.tls_resumptions += u64::from(established.is_resumed);
        self.begin_as(index, established.user_names.iter().map(String::as_bytes));
    }

    fn on_refused(&mut self, index: u32, why: &str) {
        self.clients.counters.tls_handshake_errors += 1;
        let source = self.clients.at(index).source_ip().ok().flatten();
        let whom = source.map_or("a disconnected client".to_owned(), |source| source.to_string());
        let line = format_args!("a TLS handshake with {whom} failed: {why}");
        let client = source.as_ref().map(|source| ("client", source as &dyn std::fmt::Display));
        self.view.node().log_fields(
            Level::Warn,
            LogKind::Handshake,
            source,
            client.as_slice(),
            line,
        );
    }

    /// Resumes layers that wait for expensive steps, in order, before others use the turn's budget.
    #[inline]
    pub(crate) fn resume_layers(&mut self, outbound: &mut Outbound<'_>) {
        if let count @ 1.. = self.layers.begin_turn() {
            self.take_steps(count, outbound);
        }
    }

    #[cold]
    fn take_steps(&mut self, count: usize, outbound: &mut Outbound<'_>) {
        for _ in 0..count {
            let Some(index) = self.layers.next_postponed() else { break };
            // The slot may have been reused by another connection, which has its own entry.
            if let Some(connection) = self.clients.get_mut(index)
                && connection.lists.contains(List::AwaitingStep)
            {
                connection.lists.leave(List::AwaitingStep);
                self.input_through_layer(index, b"", outbound);
            }
        }
        if self.layers.has_postponed() {
            self.scheduler.record_backlog();
        }
    }
}
