//! CLIENT TRACKING with REDIRECT: sends the invalidations for a client's keys to another
//! connection, on any core.
//!
//! RESP2 clients use this for client-side caching, since RESP2 cannot mix pushes with replies. Both
//! connections must belong to the same user, so that no user can send unsolicited messages to
//! another.

use super::Gather;
use super::plan::CommandPlan;
use super::resp_queries::{client_id, place_of};
use crate::core_message::{CoreMessage, CoreQuery, Recipient, ReplyTo};
use crate::core_state::CoreState;
use crate::mesh::Mesh;
use ringlane_io::Token;
use ringlane_protocol::resp::{Tracking, TrackingMode};
use ringlane_pubsub::Redirected;
use ringlane_types::call::Arguments;

/// Bytes of pushes that a turn sends off, and what each counts besides its own.
const SENT_BYTES_PER_TURN: usize = 128 << 10;
const MESSAGE_BYTES: usize = 512;

const NO_SUCH_CLIENT: &[u8] = b"-ERR The client ID you want redirect to does not exist\r\n";

/// What a client wants, while the other connection is looked for.
pub(in crate::core_state) struct Redirect {
    mode: TrackingMode,
    no_loop: bool,
    prefixes: Vec<u8>,
    to: i64,
}

impl CoreState {
    /// Plans to look up the connection that receives invalidations for the connection in slot
    /// `index`.
    pub(super) fn plan_redirect(&self, tracking: Tracking<'_>, index: u32) -> CommandPlan {
        let Tracking { mode, no_loop, prefixes, redirect: to } = tracking;
        let redirect = Redirect { mode, no_loop, prefixes: prefixes.0.to_vec(), to };
        let query = CoreQuery::HasClient(self.recipient(to, index));
        CommandPlan::AskOne(Gather::Redirect(redirect), query)
    }

    /// Starts redirecting invalidations to the other connection, if it `exists`.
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
    pub(in crate::core_state) fn send_redirected(&mut self, mesh: &mut Mesh) {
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

    /// Queues a push that another client has redirected. If the recipient has disconnected, that
    /// client gets `tracking-redir-broken`.
    pub(in crate::core_state) fn take_redirected(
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
