//! Limits the number, lifetime and memory of unauthenticated clients.
//!
//! An unauthenticated client may only finish its TLS handshake or log in, and has some seconds to
//! do so. Such clients get at most half of a node's connections: a flood of them closes the oldest,
//! so that users can still connect.

use std::collections::VecDeque;
use std::time::Duration;

use crate::clients::Clients;
use crate::connection::List;
use ringlane_io::Token;
use ringlane_io::connection_memory::UNCOUNTED_BYTES;
use ringlane_types::time::Instant;

/// How long a client may stay unauthenticated.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum unsent reply bytes of an unauthenticated client: the amount for which no connection is
/// charged.
const REPLY_BYTES_MAX: usize = UNCOUNTED_BYTES;

/// The connections that had to log in, oldest first. Some have logged in or closed since.
#[derive(Default)]
pub(crate) struct UnauthenticatedClients {
    queue: VecDeque<(Token, Instant)>,
    /// Entries added since stale entries were last removed.
    added: usize,
}

impl UnauthenticatedClients {
    /// Records a connection that now has to log in. With more than `max` such connections, the
    /// oldest one is closed.
    pub(crate) fn record(&mut self, clients: &mut Clients, now: Instant, token: Token, max: usize) {
        let Self { queue, added } = self;
        queue.push_back((token, now));
        *added += 1;
        // Not for every new client: if the queue is full again so soon, nearly all its entries are
        // unauthenticated.
        if queue.len() > max && *added > max / 16 {
            queue.retain(|(token, _)| {
                clients.named(*token).is_some_and(|it| it.is_unauthenticated())
            });
            *added = 0;
        }
        if queue.len() > max {
            self.close_oldest(clients);
        }
    }

    /// Closes the connections whose login timeout has expired.
    pub(crate) fn close_expired(
        &mut self,
        clients: &mut Clients,
        now: Instant,
        awake_for: Duration,
    ) {
        while awake_for >= LOGIN_TIMEOUT
            && let Some((_, since)) = self.queue.front()
            && now.distance(*since) >= LOGIN_TIMEOUT
        {
            self.close_oldest(clients);
        }
    }

    /// Checks the unauthenticated clients that sent input in this turn. A client with too many
    /// unsent replies or too long a line is closed, since many such clients could exhaust the
    /// memory that users need. A client that has just logged out gets a fresh login timeout.
    ///
    /// Rejected alternative: holding these clients back, since their input would then be queued
    /// too.
    pub(crate) fn check_active(&mut self, clients: &mut Clients, now: Instant, max: usize) {
        for at in 0..clients.dirty().len() {
            let index = clients.dirty()[at];
            let Some(connection) = clients.get_mut(index) else {
                continue;
            };
            // The length of a handshake depends on the certificates, not on the client.
            let is_exempt = connection.is_aborted() || connection.transport.is_handshaking();
            if is_exempt || !connection.session.decoder.is_unauthenticated() {
                continue;
            }
            if connection.is_new_unauthenticated() {
                if connection.has_long_line() || connection.out.bytes_held() > REPLY_BYTES_MAX {
                    connection.abort();
                    clients.counters.strangers_closed += 1;
                }
            } else if connection.lists.enter(List::LoggedOut) {
                let token = connection.token;
                // An earlier entry would close it too early.
                self.queue.retain(|(listed, _)| *listed != token);
                self.record(clients, now, token, max);
            }
        }
    }

    fn close_oldest(&mut self, clients: &mut Clients) {
        let Some((token, _)) = self.queue.pop_front() else { return };
        if let Some(connection) = clients.named(token)
            && connection.is_unauthenticated()
            && !connection.is_aborted()
        {
            connection.abort();
            clients.counters.strangers_closed += 1;
            clients.mark_dirty(token.index);
        }
    }
}
