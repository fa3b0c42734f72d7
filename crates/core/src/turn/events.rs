//! Handles I/O completions: new connections, received bytes and finished sends.

use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;

use super::{Core, outbound};
use crate::context::CoreContext;
use crate::core_message::CoreMessage;
use crate::links::LinkTable;
use crate::monitors::monitor_connection;
use crate::node::quota::QuotaShare;
use crate::outbound::{Neighbours, Outbound};
use ringlane_config::{ListenerKind, ListenerReach, TransportKind};
use ringlane_io::{IoEvent, SendBuffer, SendOutcome, Token};
use ringlane_protocol::Protocols;

/// Sent to a connection beyond the limit before it is closed.
const TOO_MANY: &[u8] = b"ERROR Too many open connections\r\n";
/// The connection limit error in the Redis protocol.
const TOO_MANY_FOR_REDIS: &[u8] = b"-ERR max number of clients reached\r\n";
/// The connection limit error in HTTP.
const TOO_MANY_FOR_HTTP: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\n\
    Content-Length: 26\r\n\r\ntoo many open connections\n";

impl Core {
    /// Handles a completion. False if it matches no operation in flight, which is a defect.
    #[inline]
    pub(crate) fn handle(&mut self, event: IoEvent<'_>, neighbours: &mut dyn Neighbours) -> bool {
        self.event_count += 1;
        if LinkTable::own(&event) {
            let Some(cluster) = &mut self.cluster else {
                return self.handle_log_link(event, neighbours);
            };
            let CoreContext { engine, now, .. } = self.core.context();
            let mut replicator = self.replicating.as_mut().and_then(|it| it.replicator.as_mut());
            cluster.links.handle(event, &mut self.io, |links, from, body| {
                replicator.iter_mut().for_each(|it| it.on_frame(from, body));
                engine.frame(from, body, now, links);
            });
            return true;
        }
        let paths = outbound(&mut self.mesh, &mut self.cluster);
        let outbound = &mut Outbound { neighbours: Some(neighbours), ..paths };
        match event {
            IoEvent::Received { token, bytes, is_last } => {
                return self.core.received(token, bytes, is_last, outbound);
            }
            IoEvent::ReceiveEnded { token, end } => return self.core.receive_ended(token, end),
            IoEvent::ReceivedInto { token, outcome } => {
                return self.core.filled(token, outcome, outbound);
            }
            IoEvent::Sent { token, output, outcome } => {
                self.sending.sent(&mut self.core.context(), token, output, outcome);
            }
            IoEvent::Accepted { socket, reach, kind } => self.accepted(socket, reach, kind),
            IoEvent::Timer => self.heartbeat(),
        }
        true
    }

    /// Handles the end of a client's send outside a turn. True if the core needs a turn.
    #[inline]
    pub(crate) fn sent_whole(&mut self, token: Token, output: SendBuffer) -> bool {
        self.sending.sent(&mut self.core.context(), token, output, SendOutcome::Whole);
        self.core.has_ready()
    }

    fn accepted(&mut self, socket: OwnedFd, reach: ListenerReach, kind: ListenerKind) {
        if self.node().config.cluster.is_some() && self.node().is_stopping() {
            // The links end with the last connection, so this one's requests could find no replica.
            return self.node().host.close(socket, b"");
        }
        let admitted = self.core.admit_address(&socket, kind).ok();
        let CoreContext { clients, node, .. } = self.core.context();
        let Some(share) = admitted.filter(|_| node.admit(kind)) else {
            clients.counters.rejected_connections += 1;
            return node.host.close(socket, refusal(kind));
        };
        clients.counters.total_connections += 1;
        let core = match reach {
            ListenerReach::Core => self.number,
            ListenerReach::Node => node.least_loaded_core(self.number),
        };
        node.cores[core].connections.fetch_add(1, Ordering::Relaxed);
        if core == self.number {
            self.open(socket, kind, share);
        } else {
            self.mesh.send(core as u32, CoreMessage::Connection(socket, kind, share));
        }
    }

    /// Begins to serve a connection, and returns its slot.
    pub(super) fn open(
        &mut self,
        socket: OwnedFd,
        kind: ListenerKind,
        share: Option<Box<QuotaShare>>,
    ) -> u32 {
        let unauthenticated_max = self.core.view().settings().strangers_max();
        let CoreContext { engine, clients, node, now } = self.core.context();
        let connection = clients.open(socket, kind, node, now);
        connection.arm_first(&mut self.io);
        let token = connection.token;
        if connection.is_unauthenticated() {
            self.unauthenticated.record(clients, now, token, unauthenticated_max);
        }
        monitor_connection(engine, clients, token.index, None);
        if let Some(share) = share {
            self.core.meter_address(token.index, *share);
        }

        token.index
    }
}

/// The error for a connection beyond the limit; nothing where a handshake is expected.
fn refusal(kind: ListenerKind) -> &'static [u8] {
    match kind.protocols {
        _ if kind.transport != TransportKind::Plain => b"",
        Protocols::All => TOO_MANY,
        Protocols::Redis => TOO_MANY_FOR_REDIS,
        Protocols::Http => TOO_MANY_FOR_HTTP,
    }
}
