//! The leader's end of [tunnels](ringlane_engine::tunnel): connections without a socket, whose
//! input and output pass through a link.
//!
//! Their sends wait for the commit like any other, and are taken from the queue of the back end.

use std::collections::BTreeMap;
use std::mem;
use std::net::SocketAddr;

use crate::connection::{Connection, Life};
use crate::context::CoreContext;
use crate::links::LinkTable;
use crate::sending::Sending;
use ringlane_cluster::flow::Class;
use ringlane_cluster_types::link::{Peer, PeerBuffer};
use ringlane_engine::tunnel::{
    PIECE_BYTES, ReturnedCommand, ToLeader, ToOrigin, TunnelId, WINDOW_BYTES,
};
use ringlane_io::{IoQueue, IoRequest, SendBuffer, SendOutcome, Token};
use ringlane_protocol::{Context, Output};
use ringlane_types::wire::CodecError;

/// The longest state of a session, apart from its queued commands.
const STATE_BYTES_MAX: usize = 1 << 20;

/// A tunnel of another node's core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Origin {
    pub(crate) peer: Peer,
    pub(crate) id: TunnelId,
}

/// The remote clients of one core.
#[derive(Default)]
pub(crate) struct RemoteClients {
    slots: BTreeMap<Origin, u32>,
    /// By the slot of the connection.
    clients: Vec<Option<Box<RemoteClient>>>,
    /// The slots whose output may be able to go on.
    sendable: Vec<u32>,
    /// The client's address for the tunnel that is about to open.
    address: Option<(Origin, SocketAddr)>,
}

struct RemoteClient {
    token: Token,
    /// `None` once the tunnel is gone.
    origin: Option<Origin>,
    /// The pieces of a state that has not wholly arrived.
    state: Vec<u8>,
    inputs: u64,
    input_uncredited: usize,
    output_in_flight: usize,
    /// The output that is being sent, and its next byte.
    sending: Option<(SendBuffer, usize)>,
    /// Input has arrived, or output has left, since the last [`ToOrigin::Idle`].
    owes_idle: bool,
    /// The `inputs` of the `Idle` that follows the next send, whose outcome is in `outcome`.
    idle_after_send: Option<u64>,
    outcome: Vec<u8>,
    /// The next send begins with a byte that is not for the client.
    has_filler: bool,
}

impl RemoteClients {
    /// Handles a message. Returns the slot whose connection has to get the bytes of an `Input`.
    pub(crate) fn receive(
        &mut self,
        origin: Origin,
        message: ToLeader<'_>,
        context: &Context<'_>,
        cx: &mut CoreContext<'_>,
        links: &mut LinkTable,
    ) -> Result<Option<u32>, CodecError> {
        let Some(&index) = self.slots.get(&origin) else {
            match message {
                ToLeader::State(text) => {
                    let address = str::from_utf8(text).ok().and_then(|it| it.parse().ok());
                    self.address = address.map(|address| (origin, address));
                }
                ToLeader::Open { term, client_id } => self.open(origin, term, client_id, cx, links),
                // It has crossed the `Closed` of its remote client.
                _ => {}
            }
            return Ok(None);
        };
        let client = self.clients[index as usize].as_mut().expect("a listed slot is in use");
        let connection = cx.clients.named(client.token).expect("closed clients are removed");
        match message {
            ToLeader::Open { .. } => return Err(CodecError::Unknown),
            ToLeader::State(piece) => client.add_state(piece, context)?,
            ToLeader::Begin(piece) => {
                client.add_state(piece, context)?;
                client.resume(connection, context)?;
                if connection.session.user().is_some() {
                    cx.engine.check_rights();
                }
            }
            ToLeader::Input(bytes) => {
                client.inputs += 1;
                client.owes_idle = true;
                client.input_uncredited += bytes.len();
                let has_credit = client.input_uncredited <= WINDOW_BYTES;
                return has_credit.then_some(Some(index)).ok_or(CodecError::Trailing);
            }
            ToLeader::Credit(bytes) => {
                let rest = client.output_in_flight.checked_sub(bytes as usize);
                client.output_in_flight = rest.ok_or(CodecError::Unknown)?;
            }
            ToLeader::HalfClosed => connection.life.advance(Life::HalfClosing),
            ToLeader::End => connection.life.advance(Life::HalfClosed),
            ToLeader::Close => self.abort(origin, cx),
        }
        cx.clients.mark_dirty(index);
        Ok(None)
    }

    fn open(
        &mut self,
        origin: Origin,
        term: u64,
        client_id: i64,
        cx: &mut CoreContext<'_>,
        links: &mut LinkTable,
    ) {
        let address = self.address.take().filter(|(it, _)| *it == origin).map(|(_, it)| it);
        let Some(token) = cx.clients.open_remote(client_id, address, cx.node, cx.now) else {
            return origin.send(ToOrigin::Closed, links);
        };
        let index = token.index as usize;
        self.clients.resize_with(self.clients.len().max(index + 1), || None);
        let former = self.clients[index].replace(Box::new(RemoteClient::new(token, origin)));
        assert!(former.is_none(), "closed clients are removed");
        self.slots.insert(origin, token.index);
        cx.engine.tunnels().record_origin(token.index, term);
    }

    /// Closes the remote clients of a core whose link is lost.
    pub(crate) fn on_link_lost(&mut self, peer: Peer, cx: &mut CoreContext<'_>) {
        let origins = Vec::from_iter(self.slots.keys().copied().filter(|it| it.peer == peer));
        origins.into_iter().for_each(|origin| self.abort(origin, cx));
    }

    fn abort(&mut self, origin: Origin, cx: &mut CoreContext<'_>) {
        let index = self.slots.remove(&origin).expect("the tunnel is open");
        self.clients[index as usize].as_mut().expect("a listed slot is in use").origin = None;
        cx.clients.abort(index);
    }

    /// Sends a remote client's command back to its node.
    pub(crate) fn return_command(
        &self,
        index: u32,
        command: &ReturnedCommand,
        links: &mut LinkTable,
    ) {
        let client = self.clients[index as usize].as_ref().expect("it is a remote client");
        let Some(origin) = client.origin else { return };
        for piece in command.bytes.chunks(PIECE_BYTES) {
            origin.send(ToOrigin::Returned { term: command.term, piece }, links);
        }
    }

    /// Does what is due for a remote client, before its output is sent.
    pub(crate) fn review(&mut self, connection: &mut Connection, links: &mut LinkTable) {
        let index = connection.token.index;
        let client = self.clients[index as usize].as_mut().expect("it is a remote client");
        self.sendable.extend(client.sending.is_some().then_some(index));
        let Some(origin) = client.origin.filter(|_| !connection.is_aborted()) else { return };
        if client.input_uncredited >= WINDOW_BYTES / 2 && connection.takes_input() {
            origin.send(ToOrigin::Credit(mem::take(&mut client.input_uncredited) as u32), links);
        }
        if (client.owes_idle || connection.has_output()) && connection.is_between_commands() {
            // A write without a reply must be committed too, before the client's node replies to a
            // later command. So `Idle` always follows a send.
            if !connection.has_output() {
                connection.out.bytes(&[0]);
                client.has_filler = true;
            }
            client.idle_after_send = Some(client.inputs);
            client.outcome.clear();
            connection.session.decoder.write_outcome(&mut client.outcome);
        }
    }

    /// Passes the sends of remote clients to their links, and reports the closed ones.
    pub(crate) fn flush(
        &mut self,
        cx: &mut CoreContext<'_>,
        sending: &mut Sending,
        links: &mut LinkTable,
        io: &mut IoQueue,
    ) {
        if self.clients.is_empty() {
            return;
        }
        io.retain_mut(|request| match request {
            IoRequest::Send(Connection::NO_SOCKET, token, output, _)
            | IoRequest::SendAtOnce(Connection::NO_SOCKET, token, output) => {
                let client = self.clients[token.index as usize].as_mut().expect("it is sending");
                let from = mem::take(&mut client.has_filler).into();
                assert!(
                    client.sending.replace((mem::take(output), from)).is_none(),
                    "one at a time"
                );
                self.sendable.push(token.index);
                false
            }
            _ => true,
        });
        self.sendable.sort_unstable();
        self.sendable.dedup();
        self.sendable.retain(|index| {
            let client = self.clients[*index as usize].as_mut().expect("it is sending");
            !client.send(cx, sending, links)
        });
        while let Some(index) = cx.clients.next_closed_remote() {
            let client = self.clients[index as usize].take().expect("it was a remote client");
            if let Some(origin) = client.origin {
                self.slots.remove(&origin);
                let serves = !cx.engine.is_follower() && !cx.node.is_stopping();
                origin.send(if serves { ToOrigin::Killed } else { ToOrigin::Closed }, links);
            }
        }
    }
}

impl Origin {
    fn send(self, message: ToOrigin<'_>, links: &mut LinkTable) {
        links.buffer_for(self.peer).into_iter().for_each(|link| message.write(self.id, link));
    }
}

impl RemoteClient {
    fn new(token: Token, origin: Origin) -> Self {
        Self {
            token,
            origin: Some(origin),
            state: Vec::new(),
            inputs: 0,
            input_uncredited: 0,
            output_in_flight: 0,
            sending: None,
            owes_idle: false,
            idle_after_send: None,
            outcome: Vec::new(),
            has_filler: false,
        }
    }

    fn add_state(&mut self, piece: &[u8], context: &Context<'_>) -> Result<(), CodecError> {
        self.state.extend_from_slice(piece);
        let fits = self.state.len() <= STATE_BYTES_MAX + context.limits.transaction_bytes_max;
        fits.then_some(()).ok_or(CodecError::Trailing)
    }

    fn resume(
        &mut self,
        connection: &mut Connection,
        context: &Context<'_>,
    ) -> Result<(), CodecError> {
        // A remote client that is forwarded in turn may be amid a push, but never amid a command.
        if connection.session.has_transaction() || !connection.pending.is_empty() {
            return Err(CodecError::Unknown);
        }
        connection.session.resume(&self.state, context)?;
        self.state.clear();
        self.state.shrink_to(1 << 10);
        self.inputs += 1;
        self.owes_idle = true;
        Ok(())
    }

    /// Sends as much as the window allows. False if the link is full.
    fn send(
        &mut self,
        cx: &mut CoreContext<'_>,
        sending: &mut Sending,
        links: &mut LinkTable,
    ) -> bool {
        let (output, from) = self.sending.as_mut().expect("only a send is listed");
        let origin = self.origin.filter(|_| !cx.clients.at(self.token.index).is_aborted());
        match origin.map(|it| (it.id, links.request_buffer(it.peer, Class::Reply, 0))) {
            Some((_, PeerBuffer::Full)) => return false,
            Some((id, PeerBuffer::Open(link))) => {
                let slices = output.window(*from, WINDOW_BYTES - self.output_in_flight);
                let begun = *from;
                for piece in slices.flat_map(|slice| slice.chunks(PIECE_BYTES)) {
                    ToOrigin::Output(piece).write(id, link);
                    *from += piece.len();
                }
                self.output_in_flight += *from - begun;
                if *from < output.len() {
                    if *from > begun {
                        cx.clients.at(self.token.index).out.sent_part();
                    }
                    return true;
                }
                self.owes_idle = self.idle_after_send != Some(self.inputs);
                if let Some(inputs) = self.idle_after_send.take().filter(|_| !self.owes_idle) {
                    ToOrigin::Idle { inputs, outcome: &self.outcome }.write(id, link);
                } else {
                    cx.clients.mark_dirty(self.token.index);
                }
            }
            Some((_, PeerBuffer::Unlinked)) | None => cx.clients.abort(self.token.index),
        }
        let (output, _) = self.sending.take().expect("only a send is listed");
        sending.sent(cx, self.token, output, SendOutcome::Whole);
        true
    }
}
