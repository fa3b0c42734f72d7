//! The client connections of one core, with their memory accounting and reusable output buffers.

use crate::connection::Input;
use std::collections::BTreeMap;
use std::mem;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::atomic::Ordering;

use crate::connection::eof_probe::EofProbeQueue;
use crate::connection::moving::Detached;
use crate::connection::table::ConnectionTable;
use crate::connection::transport::Transport;
use crate::connection::{Connection, Life, Receive};
use crate::node::SharedNode;
use ready_lists::ReadyLists;
use ringlane_config::{Config, ListenerKind, NodeConfig};
use ringlane_engine::{Engine, Session};
use ringlane_io::connection_memory::{ConnectionMemory, Holding};
use ringlane_io::{Host, IoQueue, IoRequest, SendBuffer, Token, loans};
use ringlane_metrics::stats::ConnectionAddress;
use ringlane_metrics::stats::ConnectionCounters;
use ringlane_protocol::Protocols;
use ringlane_protocol::resp::PortRole;
use ringlane_shard::Shard;
use ringlane_types::time::Instant;

mod ready_lists;
mod replies;
pub(crate) mod wait_queue;

/// Capacity that an output buffer may retain between uses.
const OUTPUT_BYTES_KEPT: usize = 64 << 10;
/// Output buffers kept for reuse: normally, and after a quiet period.
const OUTPUT_BUFFERS_KEPT: usize = 256;
const OUTPUT_BUFFERS_KEPT_LONG: usize = 16;

/// A core's connections, and the lists of those that need work.
pub(crate) struct Clients {
    core: u32,
    table: ConnectionTable,
    ready: ReadyLists,
    /// Connections whose receive may have missed the end of the stream.
    eof_probes: EofProbeQueue,
    memory: Rc<ConnectionMemory>,
    spare_outputs: Vec<Vec<u8>>,
    /// The slots of the remote clients that were removed in this turn.
    closed_remote: Vec<u32>,
    /// The address of the last remote client in each slot.
    remote_addresses: BTreeMap<u32, Option<SocketAddr>>,
    /// Counters of connection events, for statistics.
    pub(crate) counters: ConnectionCounters,
}

impl Clients {
    pub(crate) fn new(core: u32, config: &Config) -> Self {
        let share = config.connection_memory_bytes / config.core_count() as u64;
        let memory = ConnectionMemory::new(share as usize, config.queues.output_bytes_max as usize);
        memory.set_pipeline_bytes_max(config.limits().query_bytes_max());
        Self {
            core,
            table: ConnectionTable::new(core),
            ready: ReadyLists::default(),
            eof_probes: EofProbeQueue::default(),
            memory,
            spare_outputs: Vec::new(),
            closed_remote: Vec::new(),
            remote_addresses: BTreeMap::new(),
            counters: ConnectionCounters::default(),
        }
    }

    /// Adds a connection that a listener of this kind has accepted.
    pub(crate) fn open(
        &mut self,
        socket: OwnedFd,
        kind: ListenerKind,
        node: &SharedNode,
        now: Instant,
    ) -> &mut Connection {
        let (host, layers, memory) =
            (node.host.clone(), node.layers.as_deref(), self.memory.clone());
        let kind = ListenerKind { guarded: kind.guarded || node.requires_login(), ..kind };
        let connection = self
            .table
            .open(|token| Connection::new(socket, kind, host, layers, token, memory, now));
        let role = port_role(&node.config, connection);
        connection.session.set_port_role(role);
        connection.session.is_per_node = match role {
            PortRole::Master => node.config.shows_redis_cluster(kind),
            PortRole::Replica => node.config.has_cluster_replicas(),
            PortRole::Sentinel => false,
        };
        connection
    }

    /// Adds a connection for the client with this `id` on another node, unless this node has too many.
    pub(crate) fn open_remote(
        &mut self,
        id: i64,
        address: Option<SocketAddr>,
        node: &SharedNode,
        now: Instant,
    ) -> Option<Token> {
        let (kind, host, memory) = (ListenerKind::PLAIN, node.host.clone(), self.memory.clone());
        if !node.admit(kind) {
            self.counters.rejected_connections += 1;
            return None;
        }
        node.cores[self.core as usize].connections.fetch_add(1, Ordering::Relaxed);
        let token =
            self.table.open(|it| Connection::new(None, kind, host, None, it, memory, now)).token;
        self.table.adopt_id(token.index, id);
        self.remote_addresses.insert(token.index, address);
        Some(token)
    }

    /// The TCP address of a client, also of one that another node forwards.
    pub(crate) fn tcp_address(&self, index: u32) -> Option<SocketAddr> {
        match self.table.get(index)? {
            connection if connection.is_remote() => *self.remote_addresses.get(&index)?,
            connection => connection.peer_address().ok()?.tcp(),
        }
    }

    /// The address of a client and the local one, formatted as in Redis.
    pub(crate) fn addresses(&self, index: u32) -> [String; 2] {
        let local = self.table.get(index).and_then(|it| it.local_address().ok());
        if let Some(ConnectionAddress::Unix(path)) = &local {
            return [0; 2].map(|_| format!("{}:0", path.display()));
        }
        let unknown = SocketAddr::from(([0, 0, 0, 0], 0));
        [self.tcp_address(index), local.and_then(|it| it.tcp())]
            .map(|address| address.unwrap_or(unknown).to_string())
    }

    /// The slot of a remote client that has been removed.
    pub(crate) fn next_closed_remote(&mut self) -> Option<u32> {
        self.closed_remote.pop()
    }

    /// Closes a finished connection, and releases what it holds.
    pub(crate) fn remove(&mut self, index: u32, engine: &mut Engine, node: &SharedNode) {
        let mut connection = self.table.remove(index);
        assert!(
            connection.receive == Receive::Idle && !connection.out.is_sending(),
            "a removed connection has no operation in flight"
        );
        assert_item_free(&mut connection.session);
        engine.tunnels().forget(index, &mut connection.session);
        engine.close(&mut connection.session);
        self.closed_remote.extend(connection.is_remote().then_some(index));
        let transport = mem::replace(&mut connection.transport, Transport::Plain);
        if let Some(replies) = transport.into_replies() {
            self.release_output(replies, engine.shard_mut());
        }
        self.memory.reconcile(index, &mut connection.charge, Holding::default());
        node.cores[self.core as usize].connections.fetch_sub(1, Ordering::Relaxed);
        node.dismiss(connection.listener);
        connection.close();
    }

    /// Removes a connection that is at rest, and counts it for core `to` instead.
    pub(crate) fn detach(
        &mut self,
        index: u32,
        engine: &mut Engine,
        node: &SharedNode,
        to: u32,
    ) -> Detached {
        let mut connection = self.table.remove(index);
        engine.tunnels().forget(index, &mut connection.session);
        engine.close(&mut connection.session);
        self.memory.reconcile(index, &mut connection.charge, Holding::default());
        node.cores[self.core as usize].connections.fetch_sub(1, Ordering::Relaxed);
        node.cores[to as usize].connections.fetch_add(1, Ordering::Relaxed);
        connection.detach()
    }

    /// Adds a connection that another core has detached.
    pub(crate) fn attach(
        &mut self,
        detached: Detached,
        node: &SharedNode,
        now: Instant,
    ) -> &mut Connection {
        self.table.open(|token| detached.attach(node.host.clone(), token, self.memory.clone(), now))
    }

    /// Makes every connection whose input is held back try again.
    pub(crate) fn wake_held_back(&mut self) {
        for index in 0..self.table.slots() {
            if self.table.get(index).is_some_and(|it| it.input == Input::HeldBack) {
                self.wake(index);
            }
        }
    }

    /// The number of connections whose input waits.
    pub(crate) fn count_held_back(&self) -> usize {
        let connections = (0..self.table.slots()).filter_map(|index| self.table.get(index));
        connections.filter(|it| it.input == Input::HeldBack && !it.pending.is_empty()).count()
    }

    /// Gives a connection its `CLIENT ID`, when it first sends something or is listed. Cores accept
    /// at the same time, so the order of accepting is not that in which a client has connected.
    #[inline]
    pub(crate) fn number(&mut self, index: u32, node: &SharedNode) {
        self.table.number(index, || node.next_connection());
    }

    /// The slots, for reading.
    #[inline]
    pub(crate) fn table(&self) -> &ConnectionTable {
        &self.table
    }

    /// The connection with this token, unless it has been removed.
    #[inline]
    pub(crate) fn named(&mut self, token: Token) -> Option<&mut Connection> {
        self.table.named(token)
    }

    /// The connection in slot `index`, if the slot is in use.
    #[inline]
    pub(crate) fn get_mut(&mut self, index: u32) -> Option<&mut Connection> {
        self.table.get_mut(index)
    }

    /// The connection in slot `index`, which must be in use.
    #[inline]
    pub(crate) fn at(&mut self, index: u32) -> &mut Connection {
        self.table.at(index)
    }

    /// Like [`Self::at`], and gives the connection an output buffer.
    #[inline]
    pub(crate) fn writable(&mut self, index: u32) -> &mut Connection {
        let connection = self.table.at(index);
        connection.out.ensure_buffer(&mut self.spare_outputs);
        connection
    }

    /// Like [`Self::at`], with the account that the connection is charged to.
    #[inline]
    pub(crate) fn with_memory(&mut self, index: u32) -> (&mut Connection, &ConnectionMemory) {
        (self.table.at(index), &self.memory)
    }

    #[inline]
    pub(crate) fn memory(&self) -> &ConnectionMemory {
        &self.memory
    }

    /// Charges a connection for the memory that it holds now.
    #[inline]
    pub(crate) fn reconcile(&mut self, index: u32) {
        let connection = self.table.at(index);
        let holding = connection.holding();
        self.memory.reconcile(index, &mut connection.charge, holding);
    }

    /// Closes a connection at the end of the turn, without sending its replies.
    pub(crate) fn abort(&mut self, index: u32) {
        self.at(index).abort();
        self.mark_dirty(index);
    }

    /// Aborts the connections that `select` returns true for.
    pub(crate) fn abort_where(&mut self, mut select: impl FnMut(&mut Connection) -> bool) {
        for index in 0..self.table.slots() {
            if self.get_mut(index).is_some_and(&mut select) {
                self.abort(index);
            }
        }
    }

    /// Closes all connections but the `spared`, after sending their replies. With `hurry`, it closes
    /// every connection at once.
    pub(crate) fn close_all(&mut self, hurry: bool, is_spared: impl Fn(&Connection) -> bool) {
        for index in 0..self.table.slots() {
            if let Some(connection) = self.table.get_mut(index)
                && (hurry || !is_spared(connection))
            {
                connection.life.advance(if hurry { Life::Aborted } else { Life::Draining });
                // The core that runs the transaction may have stopped.
                connection.session.abandon_transaction();
                self.mark_dirty(index);
            }
        }
    }

    /// Requests the end of all receives and sends. The connections start them again.
    pub(crate) fn cancel_io(&self, io: &mut IoQueue) {
        let connections = (0..self.table.slots()).filter_map(|index| self.table.get(index));
        for connection in connections.filter(|it| !it.is_remote()) {
            let token = connection.token;
            io.extend(match connection.receive {
                Receive::Idle => None,
                Receive::IntoItem => Some(IoRequest::CancelReceiveInto(token)),
                _ => Some(IoRequest::CancelReceive(token)),
            });
            io.extend(connection.out.is_sending().then_some(IoRequest::CancelSend(token)));
        }
    }

    /// Queues a connection that has received data for [`Self::probe_for_eof`].
    #[inline]
    pub(crate) fn watch_for_eof(&mut self, index: u32) {
        self.eof_probes.record(self.table.at(index));
    }

    /// Handles the connections whose stream has ended unnoticed.
    pub(crate) fn probe_for_eof(&mut self, host: &Host, now: Instant, io: &mut IoQueue) {
        let missed = self.eof_probes.eof_probe(&mut self.table, host, now);
        io.extend(missed.cancelled.into_iter().map(IoRequest::CancelReceive));
        missed.gone.into_iter().for_each(|token| self.abort(token.index));
    }

    /// Unpins the values of an output that was sent or abandoned, and keeps its buffer.
    pub(crate) fn release_output(&mut self, output: SendBuffer, shard: &mut Shard) {
        let SendBuffer { mut buffer, pinned } = output;
        if !pinned.is_empty() {
            self.memory.record_freed();
        }
        loans::assert_free(buffer.as_ptr(), buffer.capacity(), "a buffer is used again");
        for part in pinned.into_parts() {
            part.release(shard);
        }
        if buffer.capacity() > 0 && self.spare_outputs.len() < OUTPUT_BUFFERS_KEPT {
            buffer.clear();
            buffer.shrink_to(OUTPUT_BYTES_KEPT);
            self.spare_outputs.push(buffer);
        }
    }

    /// Keeps an unused output buffer for other connections.
    #[inline]
    pub(crate) fn keep_buffer(&mut self, buffer: Vec<u8>) {
        self.spare_outputs.push(buffer);
    }

    /// An empty output buffer.
    pub(crate) fn take_buffer(&mut self) -> Vec<u8> {
        self.spare_outputs.pop().unwrap_or_default()
    }

    /// Frees most of the spare output buffers.
    pub(crate) fn trim(&mut self) {
        self.spare_outputs.truncate(OUTPUT_BUFFERS_KEPT_LONG);
    }
}

/// Checks, in builds with debug assertions, that no receive is in flight into the item of a value
/// that is arriving: the engine writes, stores or frees it next.
#[inline(always)]
pub(crate) fn assert_item_free(session: &mut Session) {
    if cfg!(debug_assertions)
        && let Some(item) = session.item_mut()
    {
        for part in item.value().parts() {
            loans::assert_free(part.as_ptr(), part.len(), "a value's item is used");
        }
    }
}

/// The role of the port that has accepted `connection`. All ports for Redis have one kind of listener.
fn port_role(config: &NodeConfig, connection: &Connection) -> PortRole {
    let sentinel = config.sentinel_port();
    let replica = config.replica_port();
    if connection.listener.protocols != Protocols::Redis || sentinel.or(replica).is_none() {
        return PortRole::Master;
    }
    match connection.local_tcp_address().map(|address| address.port()) {
        // An unknown port gets the role that can do the least.
        None => PortRole::Sentinel,
        port if port == sentinel => PortRole::Sentinel,
        port if port == replica => PortRole::Replica,
        Some(_) => PortRole::Master,
    }
}
