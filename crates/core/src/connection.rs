//! One client connection: its buffered input, its pending output, and the conditions under which
//! its requests may execute.

use std::io;
use std::mem;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::time::Duration;

use pending::Pending;
use ringlane_config::ListenerKind;
use ringlane_engine::{BoundedOutput, Session};
use ringlane_io::connection_memory::{Charge, ConnectionMemory, Holding, UNCOUNTED_BYTES};
use ringlane_io::layer::LayerAcceptor;
use ringlane_io::{Host, Moved, Token};
use ringlane_metrics::stats::ConnectionAddress;
use ringlane_types::time::Instant;
use transport::Transport;

pub(crate) mod eof_probe;
mod forwarding;
pub(crate) mod held_sends;
mod layered;
pub(crate) mod moving;
mod outgoing;
mod pending;
mod receiving;
mod state;
pub(crate) mod table;
pub(crate) mod transport;

pub(super) use outgoing::Outgoing;
pub(super) use state::{Input, Life, List, Lists, Receive};

/// One client connection.
#[derive(Debug)]
pub(super) struct Connection {
    /// `None` for a remote client, whose bytes pass through a link.
    socket: Option<OwnedFd>,
    host: Host,
    /// The connection's id in I/O requests and the mesh.
    pub token: Token,
    /// The transport between the socket and the session: plain, or a layer such as TLS.
    pub transport: Transport,
    /// Decoder and pipeline.
    pub session: Session,
    /// Unprocessed input: an incomplete request, or whole ones held back.
    pub pending: Pending,
    /// Replies to be sent.
    pub out: Outgoing,
    /// Length of a reply collected from all cores that is still to be written to `out`. Counted in
    /// [`COLLECTED_UNIT`]s, rounded up, because every connection stores this field.
    collected: u8,
    /// The state of the receive operation.
    pub receive: Receive,
    /// Whether input is processed or held back.
    pub input: Input,
    /// The lifecycle stage, from open to aborted.
    pub life: Life,
    /// The core's lists that contain this connection.
    pub lists: Lists,
    /// Turns for which the connection still counts as a sender of long values: it uses single
    /// receives, so that the next value can be received directly into its item.
    pub bulk: u8,
    /// Remaining receives for which the connection is paced.
    paced: u8,
    /// Turns for which replies have waited for the rest of their batch.
    pub deferrals: u8,
    /// The connection memory charged to this connection.
    pub charge: Charge,
    /// The kind of listener that accepted the connection.
    pub listener: ListenerKind,
    /// The accept time, in Unix seconds.
    opened: u32,
    /// When input last arrived or, for a slow reader, when a send last made progress.
    pub last_active: Instant,
    /// Bytes transferred as of the last idle check during a receive or send; wraps.
    moved: u32,
}

// With its slot and allocator overhead, an idle connection takes 400 bytes.
#[cfg(target_pointer_width = "64")]
const _: () = assert!(size_of::<Connection>() <= 376);

impl Connection {
    /// The descriptor in the sends of a remote client.
    pub(super) const NO_SOCKET: RawFd = -1;

    /// A new connection over `socket`, which a listener of this kind has accepted.
    pub(super) fn new(
        socket: impl Into<Option<OwnedFd>>,
        kind: ListenerKind,
        host: Host,
        layers: Option<&dyn LayerAcceptor>,
        token: Token,
        memory: Rc<ConnectionMemory>,
        now: Instant,
    ) -> Self {
        Self {
            socket: socket.into(),
            host,
            token,
            transport: Transport::of(kind.transport, layers),
            session: Session::speaking(kind.protocols, kind.guarded),
            pending: Pending::default(),
            out: Outgoing::new(memory),
            collected: 0,
            receive: Receive::default(),
            input: Input::default(),
            life: Life::default(),
            lists: Lists::default(),
            bulk: 0,
            paced: 0,
            deferrals: 0,
            charge: Charge::default(),
            listener: kind,
            opened: now.as_secs() as u32,
            last_active: now,
            moved: 0,
        }
    }

    /// The descriptor.
    pub(super) fn fd(&self) -> RawFd {
        self.socket.as_ref().map_or(Self::NO_SOCKET, AsRawFd::as_raw_fd)
    }

    /// Whether the client is connected to a port of this node that is in Redis' cluster mode.
    pub(super) fn shows_redis_cluster(&self) -> bool {
        self.session.is_per_node && !self.is_remote()
    }

    /// Whether the client is connected to another node, which forwards its commands.
    #[inline]
    pub(super) fn is_remote(&self) -> bool {
        self.socket.is_none()
    }

    /// The connection's age in seconds.
    pub(super) fn age_seconds(&self, now: Instant) -> u64 {
        now.as_secs().saturating_sub(self.opened.into())
    }

    /// The socket.
    pub(super) fn socket(&self) -> Option<BorrowedFd<'_>> {
        self.socket.as_ref().map(AsFd::as_fd)
    }

    /// The client's address. Fails if the connection has been reset.
    pub(super) fn peer_address(&self) -> io::Result<ConnectionAddress> {
        self.host.peer_address(self.socket().ok_or(io::ErrorKind::NotConnected)?)
    }

    /// The address that the client has connected to.
    pub(super) fn local_address(&self) -> io::Result<ConnectionAddress> {
        self.host.local_address(self.socket().ok_or(io::ErrorKind::NotConnected)?)
    }

    /// The client's IP address; `None` on a unix socket. Fails if the connection has been reset.
    pub(super) fn source_ip(&self) -> io::Result<Option<IpAddr>> {
        Ok(self.peer_address()?.tcp().map(|address| address.ip()))
    }

    /// The TCP address that the client has connected to.
    pub(super) fn local_tcp_address(&self) -> Option<SocketAddr> {
        self.local_address().ok()?.tcp()
    }

    /// The progress of a TCP connection; `None` on a unix socket.
    pub(super) fn bytes_moved(&self) -> Option<Moved> {
        self.host.bytes_moved(self.socket()?)
    }

    /// Closes the socket.
    pub(super) fn close(self) {
        self.socket.into_iter().for_each(|socket| self.host.close(socket, b""));
    }

    /// Whether more replies of the same batch are expected at any moment, from other cores or from the next
    /// turn, so that one send can probably carry all of them.
    pub(super) fn should_defer_send(&mut self) -> bool {
        let has_yielded = self.lists.contains(List::Ready) && !self.pending.is_empty();
        let waits = (!self.session.pipeline.is_empty()
            || self.session.is_transaction_away()
            || has_yielded)
            && !self.session.is_receiving_value()
            && self.input != Input::AwaitingNode
            && !self.is_aborted()
            && self.deferrals < DEFERRALS_MAX
            && self.out.output.buffer.len() < DEFERRED_BYTES_MAX;
        self.deferrals += u8::from(waits);
        waits
    }

    /// Whether there is something to be sent.
    #[inline]
    pub(super) fn has_output(&self) -> bool {
        !self.out.output.is_empty() || self.transport.has_output() && !self.is_aborted()
    }

    /// Bytes to be sent, excluding those being sent.
    pub(super) fn bytes_to_send(&self) -> usize {
        self.out.bytes_to_send() + self.transport.rest_bytes()
    }

    /// Whether work waits for the end of a send.
    pub(super) fn waits_for_send(&self) -> bool {
        self.has_output()
            || self.life != Life::Open
            || self.is_stalled()
            || self.session.is_receiving_value()
            || self.session.pipeline.has_deferred()
            || self.session.has_messages
            || self.lists.contains(List::Watching)
    }

    /// Whether replies to requests that arrived with the current request are still to be sent.
    pub(super) fn has_replies(&self) -> bool {
        !self.out.output.is_empty()
    }

    /// Whether the client must read before it is sent more.
    pub(super) fn is_output_full(&self) -> bool {
        self.out.is_full()
    }

    /// Whether input must wait.
    pub(super) fn is_stalled(&self) -> bool {
        self.input != Input::Flowing || self.life >= Life::Draining
    }

    /// Whether an incomplete request is buffered, other than the body of a long value. The buffered
    /// part may be such a value's options.
    pub(super) fn awaits_rest_of_line(&self) -> bool {
        !self.pending.is_empty() && !self.is_stalled() && !self.session.is_amid_value()
    }

    /// Whether so much of a line has arrived that the rest needs connection memory.
    #[inline]
    pub(super) fn has_long_line(&self) -> bool {
        self.pending.len() > UNCOUNTED_BYTES && self.awaits_rest_of_line()
    }

    /// Bytes waiting in the socket's receive queue.
    fn unread_bytes(&self) -> u64 {
        self.socket().map_or(0, |socket| self.host.unread_bytes(socket).unwrap_or(u64::MAX))
    }

    /// Bytes that have arrived but are not yet processed.
    fn untaken_bytes(&self) -> u64 {
        let received = self.transport.unread_bytes() + self.pending.len();
        self.unread_bytes().saturating_add(received as u64)
    }

    /// Whether the connection is idle until the client sends more: the rest of a line or
    /// transaction, or a new request. False if the client has replies to read, or its upload has
    /// been admitted.
    pub(super) fn waits_for_client(&self) -> bool {
        !self.is_stalled()
            && !self.session.is_receiving_value()
            && !self.session.has_transaction()
            && self.session.pipeline.is_empty()
            && !self.out.is_sending()
            && !self.has_output()
            && !self.lists.contains(List::AwaitingStep)
            && self.unread_bytes() == 0
    }

    /// Whether a half-closed client has left a long value incomplete.
    pub(super) fn is_cut_off(&self) -> bool {
        let missing = self.session.buffered_value_bytes() - self.session.buffered_bytes();
        self.untaken_bytes() < missing as u64
    }

    /// Whether all of the client's input has been consumed, so that only replies may be
    /// outstanding.
    pub(super) fn has_nothing_to_do(&self) -> bool {
        !self.session.is_receiving_value() && self.untaken_bytes() == 0
    }

    /// Whether the next bytes of a long value can be received directly into a part of its item
    /// whose capacity is within `bytes`. False while earlier bytes are still unprocessed, and while
    /// the connection is stalled, since it continues with the item when it resumes.
    pub(super) fn may_fill(&self, bytes: RangeInclusive<usize>) -> bool {
        !self.is_stalled()
            && self.pending.is_empty()
            && self.session.receive_target(bytes).is_some()
            && self.transport.is_plain()
    }

    /// Whether waiting work may be able to continue after a receive or send.
    pub(super) fn wants_to_go_on(&self) -> bool {
        let waits = self.input == Input::HeldBack
            || self.session.pipeline.has_deferred()
            || self.session.has_messages;
        waits && !self.lists.contains(List::Ready) && !self.is_aborted()
    }

    /// Bytes that the connection holds outside any shard.
    pub(super) fn bytes_held(&self) -> usize {
        let Session { pipeline, .. } = &self.session;
        let value_bytes = self.session.buffered_bytes() + self.session.transaction_bytes();
        let buffered_bytes = self.pending.len() + self.transport.bytes_held() + value_bytes;
        let reply_bytes = self.out.bytes_held() + usize::from(self.collected) * COLLECTED_UNIT;
        reply_bytes + pipeline.bytes_held() + buffered_bytes
    }

    /// Bytes of items that stay in the shard until the client has read them.
    pub(super) fn bytes_pinned(&self) -> usize {
        self.out.bytes_pinned() + self.transport.bytes_pinned()
    }

    /// Records how many bytes of a reply collected from all cores are still to be written.
    pub(super) fn set_collected(&mut self, bytes: usize) {
        self.collected = u8::try_from(bytes.div_ceil(COLLECTED_UNIT)).unwrap_or(u8::MAX);
    }

    /// Whether the client has yet to finish its handshake, or to log in.
    #[inline]
    pub(super) fn is_unauthenticated(&self) -> bool {
        self.session.decoder.is_unauthenticated() || self.transport.is_handshaking()
    }

    /// Whether the client has never authenticated. Such a client holds too little memory to be
    /// counted: one receive buffer of input, and a few replies.
    pub(super) fn is_new_unauthenticated(&self) -> bool {
        self.is_unauthenticated() && !self.session.has_ever_logged_in()
    }

    /// The memory that the connection holds, and has reserved for data in transit.
    pub(super) fn holding(&self) -> Holding {
        if self.is_new_unauthenticated() {
            return Holding::default();
        }
        let queued = if self.input == Input::HeldBack { self.pending.len() } else { 0 };
        let goes_on = self.pending.len() > LONG_PIPELINE_BYTES || self.has_long_line();
        Holding {
            bytes: self.bytes_held() - self.session.buffered_bytes() - queued,
            next: if goes_on { self.next_receive_bytes() } else { 0 },
            queued,
            reserved: self.session.bytes_reserved(),
            upload: self.session.buffered_value_bytes(),
        }
    }

    /// Whether everything due has been sent and nothing more will be.
    pub(super) fn is_finished(&self) -> bool {
        let is_sent = || !self.out.is_sending() && !self.has_output() && !self.owes_replies();
        self.receive != Receive::IntoItem
            && match self.life {
                Life::Open | Life::HalfClosing => false,
                Life::HalfClosed | Life::Gone => {
                    let waits = self.lists.contains(List::AwaitingStep);
                    self.input != Input::HeldBack && !waits && is_sent()
                }
                Life::Draining => is_sent(),
                // The connection stays while its transaction's memory is charged to it.
                Life::Aborted => {
                    !self.out.is_sending()
                        && !self.session.is_transaction_away()
                        && !self.session.is_continuation_away
                }
            }
    }

    /// Whether a completely received request is still in progress. A store whose value has stopped
    /// arriving is the last in the pipeline and does not count.
    pub(super) fn owes_replies(&self) -> bool {
        self.session.pipeline.len() > usize::from(self.session.is_receiving_value())
            || self.input == Input::AwaitingNode
    }

    /// Whether the connection has been idle for longer than `timeout`. Subscribers, and connections
    /// with a request in progress or waiting for memory, are never idle. A long transfer is idle if
    /// no bytes moved for that long.
    pub(super) fn is_silent(&mut self, timeout: Duration, now: Instant) -> bool {
        let is_recent = now.since(self.last_active) <= timeout;
        let waits = self.owes_replies()
            || self.session.has_transaction()
            || self.lists.has_place_in_queue()
            || self.lists.contains(List::Watching)
            || self.lists.contains(List::AwaitingSync)
            || self.lists.contains(List::Throttled);
        if is_recent || waits || self.session.is_listening() || self.is_remote() {
            return false;
        }
        if (self.out.is_sending() || self.receive == Receive::IntoItem)
            && let Some(moved) = self.bytes_moved()
            && let moved = moved.acked.wrapping_add(moved.received) as u32
            && mem::replace(&mut self.moved, moved) != moved
        {
            self.last_active = now;
            return false;
        }
        true
    }

    /// Whether nothing can be sent any more.
    #[inline]
    pub(super) fn is_aborted(&self) -> bool {
        self.life == Life::Aborted
    }

    /// Records that the socket has failed, usually because the client has closed it without reading.
    /// As in Redis, a short pipeline that has arrived still takes effect.
    #[cold]
    pub(super) fn record_failure(&mut self) {
        let has_requests = !self.pending.is_empty() || self.session.pipeline.has_writes();
        // Long replies, and those of commands about the node, would be written for nobody.
        let is_short = self.pending.len() <= ORPHANED_BYTES_MAX
            && !self.is_output_full()
            && self.input != Input::AwaitingNode;
        let goes_on = has_requests && is_short && self.life != Life::Draining;
        self.life.advance(if goes_on { Life::Gone } else { Life::Aborted });
    }

    /// Closes at once: also shuts down both directions, so that the kernel completes an armed
    /// receive.
    pub(super) fn abort(&mut self) {
        self.life.advance(Life::Aborted);
        self.socket().into_iter().for_each(|socket| self.host.shut_down(socket));
    }
}

/// Turns of a busy core for which replies may wait for the rest of their batch.
pub(super) const DEFERRALS_MAX: u8 = 8;
/// Replies of this many bytes are sent without waiting.
const DEFERRED_BYTES_MAX: usize = 32 << 10;
/// A connection with more queued input keeps its exemption from the memory limit.
const LONG_PIPELINE_BYTES: usize = 1 << 20;
/// The unit, in bytes, in which collected replies are counted.
const COLLECTED_UNIT: usize = 64 << 10;
/// Maximum buffered input that still executes after its client has gone.
const ORPHANED_BYTES_MAX: usize = 64 << 10;

#[cfg(test)]
mod tests {
    use ringlane_testing::network::MemoryNet;
    use ringlane_testing::node::{NodeSettings, TestNode};

    use super::*;

    fn connection() -> Connection {
        let net = MemoryNet::new(1);
        let [socket, _] = net.connect();
        let token = Token { index: 0, generation: 1 };
        let memory = ConnectionMemory::new(1 << 20, 1 << 10);
        Connection::new(
            socket,
            ListenerKind::PLAIN,
            net.host(),
            None,
            token,
            memory,
            Instant::default(),
        )
    }

    #[test]
    fn only_a_short_pipeline_outlives_its_client() {
        for (bytes, before, after) in [
            (ORPHANED_BYTES_MAX, Life::Open, Life::Gone),
            (ORPHANED_BYTES_MAX + 1, Life::Open, Life::Aborted),
            (1, Life::Draining, Life::Aborted),
        ] {
            let mut connection = connection();
            connection.pending.extend(&vec![b'x'; bytes]);
            connection.life.advance(before);
            connection.record_failure();
            assert_eq!(connection.life, after, "{bytes} bytes");
        }
    }

    #[test]
    fn a_value_is_received_into_its_item_once_nothing_of_it_waits() {
        let mut connection = connection();
        assert!(!connection.may_fill(1..=100), "no value is arriving");
        let mut node = TestNode::new(NodeSettings::default());
        node.talk(b"set key 0 0 50000\r\nbeginning", &[], &[0]);
        connection.session = mem::take(&mut node.session);
        assert!(connection.may_fill(1..=100));
        connection.pending.extend(b"what a long turn had no time for");
        assert!(!connection.may_fill(1..=100), "these bytes come first");
        connection.pending.consume(32);
        connection.input.hold_back();
        assert!(!connection.may_fill(1..=100), "its turn comes first");
        connection.input.release();
        assert!(connection.may_fill(1..=100));
        node.engines[0].close(&mut connection.session);
    }

    #[test]
    fn what_comes_before_a_login_is_charged_to_nobody() {
        let mut connection = connection();
        connection.pending.extend(&[b'x'; 16 << 10]);
        assert_eq!(connection.holding().bytes, 16 << 10);
        connection.session = Session::speaking(ListenerKind::PLAIN.protocols, true);
        assert_eq!(connection.holding(), Holding::default());
    }

    #[test]
    fn what_is_collected_for_a_client_is_charged_to_it() {
        let mut connection = connection();
        connection.set_collected(COLLECTED_UNIT + 1);
        assert_eq!(connection.holding().bytes, 2 * COLLECTED_UNIT);
        connection.set_collected(0);
        assert_eq!(connection.holding().bytes, 0);
    }
}
