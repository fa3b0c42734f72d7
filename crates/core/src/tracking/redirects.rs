//! CLIENT TRACKING with REDIRECT: sends the invalidations for a client's keys to another
//! connection, on any core.
//!
//! RESP2 clients use this for client-side caching, since RESP2 cannot mix pushes with replies. Both
//! connections must belong to the same user, so that no user can send unsolicited messages to
//! another.

use crate::clients::Clients;
use crate::connection::table::core_of;
use crate::context::CoreContext;
use crate::core_message::{CoreMessage, Recipient, ReplyTo};
use crate::mesh::Mesh;
use ringlane_engine::Engine;
use ringlane_io::Token;
use ringlane_protocol::Decoder;
use ringlane_protocol::resp::{Tracking, TrackingMode};
use ringlane_pubsub::Redirected;
use ringlane_types::call::{Arguments, integer};

/// Maximum bytes of pushes forwarded per turn, and the overhead counted for each push.
const SENT_BYTES_PER_TURN: usize = 128 << 10;
const MESSAGE_BYTES: usize = 512;

/// The push that reports a recipient's end, up to that recipient's id.
const BROKEN: &str = ">2\r\n$21\r\ntracking-redir-broken\r\n:";
const NO_SUCH_CLIENT: &[u8] = b"-ERR The client ID you want redirect to does not exist\r\n";

/// A client's tracking options, kept while the redirect target is looked up.
pub(crate) struct Redirect {
    mode: TrackingMode,
    no_loop: bool,
    prefixes: Vec<u8>,
    to: i64,
}

impl Redirect {
    /// The redirect that the connection in slot `index` asks for, and the recipient to look up.
    pub(crate) fn new(tracking: Tracking<'_>, clients: &Clients, index: u32) -> (Self, Recipient) {
        let Tracking { mode, no_loop, prefixes, redirect: to } = tracking;
        (Self { mode, no_loop, prefixes: prefixes.0.to_vec(), to }, recipient(clients, to, index))
    }
}

/// Starts redirecting invalidations to the other connection, if it `exists`.
pub(crate) fn begin_redirect(
    cx: &mut CoreContext<'_>,
    client: ReplyTo,
    redirect: &Redirect,
    exists: bool,
) {
    let Redirect { mode, no_loop, to, .. } = *redirect;
    let tracking =
        Tracking { mode, no_loop, prefixes: Arguments(&redirect.prefixes), redirect: to };
    let requester = client.requester(cx.engine.config().core);
    let exists = exists || to == cx.clients.table().id_of(client.token.index);
    let Some(connection) = cx.clients.named(client.token) else { return };
    let reply = match exists {
        true => cx.engine.choose_tracking(&mut connection.session, &tracking, requester),
        false => NO_SUCH_CLIENT,
    };
    cx.reply_data(client, reply);
}

/// Identifies connection `id`, which must have the same user as the one in slot `index`.
fn recipient(clients: &Clients, id: i64, index: u32) -> Recipient {
    let user = clients.table().get(index).and_then(|connection| connection.session.user());
    Recipient { id, user: user.map(|user| user.name[..].into()) }
}

/// Whether this core has the recipient. A remote client must be listening already: otherwise its node
/// could drop or replace it, and leave the connection open.
pub(crate) fn has_recipient(clients: &Clients, recipient: &Recipient) -> bool {
    let connection =
        find_recipient(clients, recipient).and_then(|it| clients.table().get(it.index));
    connection.is_some_and(|it| !it.is_remote() || it.session.decoder.is_listening())
}

/// Returns the recipient's token, if this core has that connection.
fn find_recipient(clients: &Clients, recipient: &Recipient) -> Option<Token> {
    let connection = clients.table().find(recipient.id)?;
    let user = connection.session.user().map(|user| &user.name[..]);
    (user == recipient.user.as_deref()).then_some(connection.token)
}

/// Forwards a batch of the pushes that this core's clients have redirected.
pub(crate) fn send_redirected(engine: &mut Engine, clients: &mut Clients, mesh: &mut Mesh) {
    let mut bytes = 0;
    while bytes < SENT_BYTES_PER_TURN
        && let Some(Redirected { from, to, push }) = engine.pubsub_mut().next_redirected()
    {
        bytes += MESSAGE_BYTES + push.len();
        let to = recipient(clients, to, from);
        let from = Some(clients.table().id_of(from));
        mesh.send(
            core_of(to.id, engine.config().core_count),
            CoreMessage::Redirected { from, to, push: push[..].into() },
        );
    }
}

/// Queues a push that another client has redirected. If the recipient has disconnected, that
/// client gets `tracking-redir-broken`.
pub(crate) fn take_redirected(
    engine: &mut Engine,
    clients: &mut Clients,
    from: Option<i64>,
    to: Recipient,
    push: &[u8],
    mesh: &mut Mesh,
) {
    if let Some(token) = find_recipient(clients, &to) {
        let session = &mut clients.at(token.index).session;
        if let Some(gone) = push.strip_prefix(BROKEN.as_bytes())
            && let (Some(id), Decoder::Resp(decoder)) =
                (integer(gone.trim_ascii()), &mut session.decoder)
        {
            decoder.record_broken_redirect(id);
        }
        engine.take_redirected(session, token.index, push);
    } else if let Some(id) = from {
        let broken = format!("{BROKEN}{}\r\n", to.id);
        let (to, push) = (Recipient { id, ..to }, broken.as_bytes().into());
        mesh.send(
            core_of(id, engine.config().core_count),
            CoreMessage::Redirected { from: None, to, push },
        );
    }
}
