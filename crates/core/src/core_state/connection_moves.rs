//! The compact protocol's CORE: moves a client's connection to the core that it names.
//!
//! The old core replies, holds back further input and cancels the receive. Once the reply is sent,
//! the connection crosses the mesh with its unprocessed input, its TLS session, its login and its
//! quota shares. Nothing else ever moves a connection: the balancer moves whole cores.

use ringlane_io::Token;

use crate::clients::Clients;
use crate::connection::{Life, List};

/// The connections that are about to leave this core, each with its destination.
#[derive(Default)]
pub(crate) struct Departures(Vec<(Token, u32)>);

impl Departures {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Stops the input of a connection that is to move to `core`.
    pub(crate) fn begin(&mut self, clients: &mut Clients, token: Token, core: u32) {
        let connection = clients.at(token.index);
        connection.input.await_node();
        assert!(connection.lists.enter(List::Moving), "one move at a time");
        self.0.push((token, core));
    }

    /// Takes the slots and destinations of the connections that can leave now. A connection that
    /// is closing stays.
    pub(crate) fn take_ready(&mut self, clients: &mut Clients) -> Vec<(u32, u32)> {
        let mut ready = Vec::new();
        self.0.retain(|&(token, core)| {
            let Some(connection) = clients.named(token) else { return false };
            if connection.life >= Life::Draining {
                connection.lists.leave(List::Moving);
                connection.input.end_command();
                clients.mark_dirty(token.index);
                return false;
            }
            ready.extend(connection.is_at_rest().then_some((token.index, core)));
            !connection.is_at_rest()
        });
        ready
    }
}
