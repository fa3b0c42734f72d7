//! CLIENT TRACKING with REDIRECT: another connection, of any core, is told of the keys that a client has read.
//!
//! That is how clients of version 2 keep values, whose answers leave no room for pushes. Both connections must be of
//! one user: nobody can send others what they have not asked for.

use super::Gather;
use super::plan::CommandPlan;
use super::resp_queries::{client_id, place_of};
use crate::server::core_message::{CoreMessage, CoreQuery, Recipient, ReplyTo};
use crate::server::core_state::CoreState;
use crate::server::mesh::Mesh;
use ringlane_protocol::resp::{Tracking, TrackingMode};
use ringlane_pubsub::Redirected;
use ringlane_sys::net_ring::Token;
use ringlane_types::call::Arguments;

/// Bytes of pushes that a turn sends off, and what each counts besides its own.
const SENT_BYTES_PER_TURN: usize = 128 << 10;
const MESSAGE_BYTES: usize = 512;

const NO_SUCH_CLIENT: &[u8] = b"-ERR The client ID you want redirect to does not exist\r\n";

/// What a client wants, while the other connection is looked for.
pub(in crate::server::core_state) struct Redirect {
    mode: TrackingMode,
    no_loop: bool,
    prefixes: Vec<u8>,
    to: i64,
}

impl CoreState {
    /// Plans to look for the connection that is to be told in place of that in slot `index`.
    pub(super) fn plan_redirect(&self, tracking: Tracking<'_>, index: u32) -> CommandPlan {
        let Tracking { mode, no_loop, prefixes, redirect: to } = tracking;
        let redirect = Redirect { mode, no_loop, prefixes: prefixes.0.to_vec(), to };
        let query = CoreQuery::HasClient(self.recipient(to, index));
        CommandPlan::AskOne(Gather::Redirect(redirect), query)
    }

    /// Begins to tell the other connection, if it `exists`.
    pub(super) fn begin_redirect(&mut self, client: ReplyTo, redirect: &Redirect, exists: bool) {
        let Redirect { mode, no_loop, to, .. } = *redirect;
        let tracking =
            Tracking { mode, no_loop, prefixes: Arguments(&redirect.prefixes), redirect: to };
        let requester = client.requester(self.engine.config().core);
        let Some(connection) = self.connections.named(client.token) else { return };
        let reply = match exists {
            true => self.engine.choose_tracking(&mut connection.session, &tracking, requester),
            false => NO_SUCH_CLIENT,
        };
        self.reply_data(client.token, client.sequence, reply);
    }

    /// The connection `id`, if it has the user of that in slot `index`.
    fn recipient(&self, id: i64, index: u32) -> Recipient {
        let user = self.connections.get(index).and_then(|connection| connection.session.user());
        Recipient { id, user: user.map(|user| user.name[..].into()) }
    }

    /// That connection, if it is one of this core.
    pub(super) fn find_recipient(&self, recipient: &Recipient) -> Option<Token> {
        let connection = self.find_client(recipient.id)?;
        let user = connection.session.user().map(|user| &user.name[..]);
        (user == recipient.user.as_deref()).then_some(connection.token)
    }

    /// Sends off some of what clients of this core have redirected.
    pub(in crate::server::core_state) fn send_redirected(&mut self, mesh: &mut Mesh) {
        let (here, mut bytes) = (self.engine.config().core, 0);
        while bytes < SENT_BYTES_PER_TURN
            && let Some(Redirected { from, to, push }) = self.engine.pubsub.next_redirected()
        {
            bytes += MESSAGE_BYTES + push.len();
            let to = self.recipient(to, from);
            let from = Some(client_id(here, self.connections.at(from).token));
            mesh.send(
                place_of(to.id).0,
                CoreMessage::Redirected { from, to, push: push[..].into() },
            );
        }
    }

    /// Queues what another client has redirected. If its recipient has left, that client is told so.
    pub(in crate::server::core_state) fn take_redirected(
        &mut self,
        (from, to): (Option<i64>, Recipient),
        push: &[u8],
        mesh: &mut Mesh,
    ) {
        if let Some(token) = self.find_recipient(&to) {
            let session = &mut self.connections.at(token.index).session;
            self.engine.take_redirected(session, token.index, push);
        } else if let Some(id) = from {
            let broken = format!(">2\r\n$21\r\ntracking-redir-broken\r\n:{}\r\n", to.id);
            let (to, push) = (Recipient { id, ..to }, broken.as_bytes().into());
            mesh.send(place_of(id).0, CoreMessage::Redirected { from: None, to, push });
        }
    }
}
