//! Handles the back end's completions: new connections, received bytes and finished sends.

use std::os::fd::OwnedFd;
use std::sync::atomic::Ordering;

use super::{Core, TURN_INPUT_BYTES, outbound};
use crate::connection::{Connection, Life, Receive};
use crate::core_message::CoreMessage;
use crate::core_state::CoreState;
use crate::links::LinkTable;
use crate::quota::QuotaShare;
use ringlane_config::{ListenerKind, ListenerReach, TransportKind};
use ringlane_io::{IoEvent, ReceiveEnd, Token};
use ringlane_protocol::Protocols;

/// A connection that sends more than this at once may be paced.
const PACED_BYTES_MIN: usize = 8 << 10;

/// Sent to a connection beyond the limit before it is closed.
const TOO_MANY: &[u8] = b"ERROR Too many open connections\r\n";
/// The same in Redis' protocol.
const TOO_MANY_FOR_REDIS: &[u8] = b"-ERR max number of clients reached\r\n";
/// The same in HTTP.
const TOO_MANY_FOR_HTTP: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\n\
    Content-Length: 26\r\n\r\ntoo many open connections\n";

impl Core {
    /// Handles a completion. False if it matches no operation in flight, which is a defect.
    #[inline]
    pub fn handle(&mut self, event: IoEvent<'_>) -> bool {
        self.event_count += 1;
        if let Some(cluster) = &mut self.cluster
            && LinkTable::own(&event)
        {
            let (engine, now) = (&mut self.core.engine, self.core.now);
            cluster.links.handle(event, &mut self.io, |links, from, body| {
                engine.frame(from, body, now, links);
            });
            return true;
        }
        match event {
            IoEvent::Received { token, bytes, is_last } => {
                return self.received(token, bytes, is_last);
            }
            IoEvent::ReceiveEnded { token, end } => return self.receive_ended(token, end),
            IoEvent::ReceivedInto { token, outcome } => return self.filled(token, outcome),
            IoEvent::Sent { token, output, outcome } => {
                self.sending.sent(&mut self.core, token, output, outcome);
            }
            IoEvent::Accepted { socket, reach, kind } => self.accepted(socket, reach, kind),
            IoEvent::Timer => self.heartbeat(),
        }
        true
    }

    fn received(&mut self, token: Token, bytes: &[u8], is_last: bool) -> bool {
        let core = &mut self.core;
        let Some(connection) = core.connection(token).filter(|it| it.receive.uses_buffers()) else {
            return false;
        };
        if is_last {
            connection.receive.end();
        }
        core.time_arrival(token.index, bytes.len());
        let connection = core.connections.at(token.index);
        core.poll_policy.record_arrival(connection, core.now);
        core.eof_probes.record(connection);
        core.counters.bytes_read += bytes.len() as u64;
        self.input_bytes += bytes.len();
        let is_much = self.input_bytes > TURN_INPUT_BYTES
            || connection.is_paced()
            || core.memory.pressure_level() > 0;
        if is_much && bytes.len() > PACED_BYTES_MIN {
            connection.pace();
        }
        let is_plain = connection.transport.is_plain();
        let outbound = &mut outbound(&mut self.mesh, &mut self.cluster);
        if is_plain {
            core.input(token.index, bytes, outbound);
        } else {
            core.input_through_layer(token.index, bytes, outbound);
        }
        if is_last {
            core.ready_lists.receive_again(core.connections.at(token.index));
        }
        true
    }

    fn receive_ended(&mut self, token: Token, end: ReceiveEnd) -> bool {
        let Some(connection) = self.core.connection(token) else { return true };
        if !connection.receive.end() {
            return false;
        }
        match end {
            ReceiveEnd::EndOfStream => connection.life.advance(Life::HalfClosed),
            ReceiveEnd::NoBuffers => {
                self.core.counters.read_buf_oom += 1;
                self.core.ready_lists.starved.push(token.index);
            }
            ReceiveEnd::Cancelled => {}
            ReceiveEnd::Failed => connection.life.advance(Life::Aborted),
        }
        self.core.mark_dirty(token.index);
        true
    }

    fn filled(&mut self, token: Token, outcome: Result<usize, ReceiveEnd>) -> bool {
        let core = &mut self.core;
        let Some(connection) = core.connection(token).filter(|it| it.receive == Receive::IntoItem)
        else {
            return false;
        };
        connection.receive.end_into_item();
        connection.session.received(outcome.unwrap_or(0));
        match outcome {
            Ok(bytes) => {
                core.time_arrival(token.index, bytes);
                let connection = core.connections.at(token.index);
                core.poll_policy.record_arrival(connection, core.now);
                core.counters.bytes_read += bytes as u64;
                self.input_bytes += bytes;
                if self.input_bytes > TURN_INPUT_BYTES {
                    connection.pace();
                }
                core.ready_lists.receive_again(core.connections.at(token.index));
                core.input(token.index, &[], &mut outbound(&mut self.mesh, &mut self.cluster));
            }
            Err(ReceiveEnd::EndOfStream) => connection.life.advance(Life::HalfClosed),
            Err(ReceiveEnd::Cancelled) => {}
            Err(ReceiveEnd::NoBuffers | ReceiveEnd::Failed) => {
                connection.life.advance(Life::Aborted)
            }
        }
        core.mark_dirty(token.index);
        true
    }

    fn accepted(&mut self, socket: OwnedFd, reach: ListenerReach, kind: ListenerKind) {
        let node = self.core.node.clone();
        let admitted = self.core.admit_address(&socket, kind).ok();
        let Some(share) = admitted.filter(|_| node.admit(kind)) else {
            self.core.counters.rejected_connections += 1;
            return node.host.close(socket, refusal(kind));
        };
        self.core.counters.total_connections += 1;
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
        let CoreState { connections, memory, now, node, .. } = &mut self.core;
        let (host, layers) = (node.host.clone(), node.layers.as_deref());
        let connection = connections
            .open(|token| Connection::new(socket, kind, host, layers, token, memory.clone(), *now));
        connection.arm_first(&mut self.io);
        let token = connection.token;
        if connection.is_unauthenticated() {
            self.core.record_unauthenticated(token);
        }
        if let Some(share) = share {
            self.core.meter_address(token.index, *share);
        }
        self.core.monitor_connection(token.index, None);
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
