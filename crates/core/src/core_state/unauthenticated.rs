//! Limits the number, lifetime and memory of unauthenticated clients.
//!
//! An unauthenticated client may only finish its TLS handshake or log in, and has some seconds to
//! do so. Such clients get at most half of a node's connections: a flood of them closes the oldest,
//! so that users can still connect.

use std::collections::VecDeque;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use super::CoreState;
use crate::connection::List;
use crate::connection_memory::UNCOUNTED_BYTES;
use ringlane_io::Token;
use ringlane_types::time::Instant;

/// How long a client may stay unauthenticated.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum unsent reply bytes of an unauthenticated client: the amount for which no connection is
/// charged.
const REPLY_BYTES_MAX: usize = UNCOUNTED_BYTES;

/// The connections of a core that had to log in, with the time since when, in that order. Some have done it,
/// or are closed.
#[derive(Default)]
pub(super) struct UnauthenticatedClients {
    queue: VecDeque<(Token, Instant)>,
    /// Entries added since those were last removed.
    added: usize,
}

impl CoreState {
    /// Notes a connection that has to log in from now on. When there are too many, the oldest one that has not is
    /// closed.
    pub(crate) fn record_unauthenticated(&mut self, token: Token) {
        let (UnauthenticatedClients { queue, added }, max) =
            (&mut self.unauthenticated, self.settings.strangers_max());
        queue.push_back((token, self.now));
        *added += 1;
        // Not for every new client: if the queue is full again so soon, nearly all its entries are
        // unauthenticated.
        if queue.len() > max && *added > max / 16 {
            queue.retain(|(token, _)| {
                self.connections.named(*token).is_some_and(|it| it.is_unauthenticated())
            });
            *added = 0;
        }
        if queue.len() > max {
            self.close_oldest_unauthenticated();
        }
    }

    /// Closes those that have not logged in in time.
    pub(crate) fn close_unauthenticated(&mut self) {
        while self.awake_for() >= LOGIN_TIMEOUT
            && let Some((_, since)) = self.unauthenticated.queue.front()
            && self.now.distance(*since) >= LOGIN_TIMEOUT
        {
            self.close_oldest_unauthenticated();
        }
    }

    /// Checks the unauthenticated clients that sent input in this turn. A client with too many
    /// unsent replies or too long a line is closed, since many such clients could exhaust the
    /// memory that users need. A client that has just logged out gets a fresh login timeout.
    ///
    /// Rejected alternative: holding these clients back, since their input would then be queued
    /// too.
    pub(crate) fn check_unauthenticated_clients(&mut self) {
        for at in 0..self.ready_lists.dirty.len() {
            let Some(connection) = self.connections.get_mut(self.ready_lists.dirty[at]) else {
                continue;
            };
            // What a handshake sends is as long as the node's certificates, whatever the client says.
            let is_exempt = connection.is_aborted() || connection.transport.is_handshaking();
            if is_exempt || !connection.session.decoder.is_unauthenticated() {
                continue;
            }
            if connection.is_new_unauthenticated() {
                if connection.has_long_line() || connection.out.bytes_held() > REPLY_BYTES_MAX {
                    connection.abort();
                    self.counters.strangers_closed += 1;
                }
            } else if connection.lists.enter(List::LoggedOut) {
                let token = connection.token;
                // An earlier entry would close it too early.
                self.unauthenticated.queue.retain(|(listed, _)| *listed != token);
                self.record_unauthenticated(token);
            }
        }
    }

    fn close_oldest_unauthenticated(&mut self) {
        let Some((token, _)) = self.unauthenticated.queue.pop_front() else { return };
        if let Some(connection) = self.connection(token)
            && connection.is_unauthenticated()
            && !connection.is_aborted()
        {
            connection.abort();
            self.counters.strangers_closed += 1;
            self.mark_dirty(token.index);
        }
    }

    /// The address of a client; `None` for one that has come through the unix socket.
    ///
    /// # Errors
    /// If one that has come over TCP has gone.
    pub(super) fn client_address(&self, index: u32) -> io::Result<Option<IpAddr>> {
        let connection = self.connections.get(index).expect("it has sent something");
        Ok(connection.peer_address()?.tcp().map(|address| address.ip()))
    }
}
