//! Connects a core's [tunnels](ringlane_engine::tunnel) and remote clients to its links and its
//! connections.

use std::collections::BTreeMap;

use super::remote_clients::{Origin, RemoteClients};
use crate::connection::{Connection, Life};
use crate::context::CoreContext;
use crate::core_state::CoreState;
use crate::links::LinkTable;
use crate::outbound::Outbound;
use crate::sending::Sending;
use ringlane_cluster::flow::Class;
use ringlane_cluster::message::Messages;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::{LinkEvent, Peer, PeerBuffer};
use ringlane_engine::tunnel::{ClientFacts, Route, TUNNEL, ToLeader, TunnelMessage, Verdict};
use ringlane_io::IoQueue;
use ringlane_replication::shared::RemoteLeader;
use ringlane_types::wire::CodecError;

const _: () = assert!(TUNNEL == ringlane_replication::shared::TUNNEL);

/// One core's part in forwarding.
#[derive(Default)]
pub(crate) struct TunnelDriver {
    /// For each linked node, the core that this one forwards to.
    peers: BTreeMap<NodeKey, Peer>,
    remote_clients: RemoteClients,
    /// The peers whose link has to be closed.
    broken: Vec<Peer>,
}

impl TunnelDriver {
    pub(crate) fn on_link(&mut self, event: LinkEvent, cx: &mut CoreContext<'_>) {
        match event {
            LinkEvent::Up { peer, facts } => {
                if Some(peer.core) == (cx.engine.config().core as u16).checked_rem(facts.core_count)
                {
                    self.peers.insert(peer.node, peer);
                }
            }
            LinkEvent::Down { peer, .. } => {
                self.peers.retain(|_, it| *it != peer);
                self.remote_clients.on_link_lost(peer, cx);
                cx.engine.tunnels().on_link_lost(peer);
                wake_stranded(cx);
            }
        }
    }

    /// Routes the next commands to `leader`, if this core has a link to it.
    pub(crate) fn route_to(&self, leader: Option<RemoteLeader>, cx: &mut CoreContext<'_>) {
        let route =
            leader.and_then(|it| Some(Route { peer: *self.peers.get(&it.node)?, term: it.term }));
        if cx.engine.tunnels().set_route(route) {
            wake_stranded(cx);
            if route.is_some() {
                cx.engine.tunnels().end_waits();
            }
        }
    }

    /// Handles the messages of tunnels in a frame.
    pub(crate) fn on_frame(
        &mut self,
        from: Peer,
        frame: &[u8],
        core: &mut CoreState,
        links: &mut LinkTable,
        outbound: &mut Outbound<'_>,
    ) {
        for message in Messages::new(frame) {
            if let Ok([TUNNEL, message @ ..]) = message
                && !self.broken.contains(&from)
                && self.on_message(from, message, core, links, outbound).is_err()
            {
                self.broken.push(from);
            }
        }
    }

    fn on_message(
        &mut self,
        peer: Peer,
        message: &[u8],
        core: &mut CoreState,
        links: &mut LinkTable,
        outbound: &mut Outbound<'_>,
    ) -> Result<(), CodecError> {
        match TunnelMessage::read(message)? {
            TunnelMessage::ToLeader(id, message) => {
                let fed = core.with_decoding_context(|cx, context| {
                    self.remote_clients.receive(Origin { peer, id }, message, context, cx, links)
                })?;
                if let (Some(index), ToLeader::Input(bytes)) = (fed, message) {
                    core.received_remotely(index, bytes, outbound);
                }
            }
            TunnelMessage::ToOrigin(id, message) => {
                let CoreContext { engine, clients, now, .. } = core.context();
                if id.connection < clients.table().slots()
                    && clients.get_mut(id.connection).is_some()
                {
                    let Connection { session, out, .. } = clients.writable(id.connection);
                    engine.tunnels().receive(id, message, session, now, out)?;
                    clients.wake(id.connection);
                    clients.mark_dirty(id.connection);
                }
            }
        }
        Ok(())
    }

    /// Does what is due for the connections of this turn, before their output is sent.
    pub(crate) fn review(&mut self, cx: &mut CoreContext<'_>, links: &mut LinkTable) {
        for at in 0..cx.clients.dirty().len() {
            let index = cx.clients.dirty()[at];
            let Some(connection) = cx.clients.get_mut(index) else { continue };
            if connection.session.has_tunnel() {
                review_tunnel(index, cx);
            }
            if cx.clients.at(index).is_remote() {
                if let Some(command) = cx.engine.tunnels().take_returned(index) {
                    self.remote_clients.return_command(index, &command, links);
                }
                self.remote_clients.review(cx.clients.writable(index), links);
            }
        }
    }

    /// Passes the turn's messages to the links.
    pub(crate) fn flush(
        &mut self,
        cx: &mut CoreContext<'_>,
        sending: &mut Sending,
        links: &mut LinkTable,
        io: &mut IoQueue,
    ) {
        // All that waits for a link is tried again in each turn.
        while links.next_nonfull().is_some() {}
        self.remote_clients.flush(cx, sending, links, io);
        let take = |peer, messages: &[u8]| match links.request_buffer(peer, Class::Forward, 0) {
            PeerBuffer::Open(link) => {
                link.extend_from_slice(messages);
                true
            }
            PeerBuffer::Unlinked => true,
            PeerBuffer::Full => false,
        };
        if cx.engine.tunnels().flush(take) {
            cx.clients.wake_held_back();
        }
        for peer in self.broken.drain(..) {
            log::warn!(kind = "members";
                "closing the link to node {:016x}: its forwarded commands are malformed", peer.node.0);
            links.end_peer(peer);
        }
    }
}

fn review_tunnel(index: u32, cx: &mut CoreContext<'_>) {
    let connection = cx.clients.writable(index);
    let is_congested = connection.out.is_sending() && connection.has_output();
    let facts = ClientFacts { connection: index, input_end: connection.input_end(), is_congested };
    let was_busy = !connection.session.pipeline.is_empty();
    match cx.engine.tunnels().review(facts, &mut connection.session, cx.now, &mut connection.out) {
        Verdict::Keep if was_busy && connection.session.pipeline.is_empty() => {
            cx.clients.wake(index)
        }
        Verdict::Keep => {}
        Verdict::Retry => {
            let Connection { session, out, pending, input, .. } = connection;
            pending.prepend(&cx.engine.tunnels().take_back(index, session, cx.now, out));
            input.hold_back();
            cx.clients.wake(index);
        }
        Verdict::Close => connection.life.advance(Life::Draining),
        Verdict::Abort => connection.abort(),
    }
}

/// Resumes the connections that wait for a leader, and has outdated tunnels reviewed.
pub(crate) fn wake_stranded(cx: &mut CoreContext<'_>) {
    for index in cx.engine.tunnels().stranded() {
        cx.clients.wake(index);
        cx.clients.mark_dirty(index);
    }
}
