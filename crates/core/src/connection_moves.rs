//! The compact protocol's CORE: moves a client's connection to the core that it names.
//!
//! The old core replies, holds back further input and cancels the receive. Once the reply is sent,
//! the connection crosses the mesh with its unprocessed input, its TLS session, its login and its
//! quota shares. Nothing else ever moves a connection: the balancer moves whole cores.

use ringlane_io::Token;
use ringlane_protocol::AdminReply;

use crate::clients::Clients;
use crate::connection::moving::Detached;
use crate::connection::{Life, List};
use crate::context::CoreContext;
use crate::limits::rate_limiting::Meter;
use crate::node_commands::command_plan::CommandPlan;

/// A connection on its way to another core.
#[derive(Debug)]
pub struct MovedConnection {
    pub(crate) connection: Detached,
    pub(crate) meter: Option<Meter>,
    /// The digest of the topology that the client has been notified of.
    pub(crate) topology: Option<u64>,
}

/// Plans CORE for the connection in slot `index`.
pub(crate) fn plan_move(cx: &mut CoreContext<'_>, index: u32, core: u32) -> CommandPlan {
    let config = cx.engine.config();
    if core >= config.core_count {
        CommandPlan::Reply(AdminReply::Unknown)
    } else if core == config.core {
        CommandPlan::Reply(AdminReply::Done)
    } else if cx.clients.at(index).session.has_subscribed() {
        // Its keys are in this core's table.
        CommandPlan::Reply(AdminReply::CannotMove)
    } else {
        CommandPlan::Move(core)
    }
}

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
