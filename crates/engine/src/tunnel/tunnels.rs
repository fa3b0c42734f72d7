//! The tunnels of one core: opens them to the leader, and ends those that lead elsewhere.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::message::{ToLeader, ToOrigin, TunnelId};
use super::state::{InputEnd, Tunnel, TunnelUse};
use crate::Session;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_protocol::Output;
use ringlane_types::time::Instant;
use ringlane_types::wire::CodecError;

/// Connections wait while this many bytes have yet to be taken by their link.
pub(super) const QUEUED_BYTES_MAX: usize = 1 << 20;

/// Where a core forwards to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// A core of the leader.
    pub peer: Peer,
    /// The leader's term.
    pub term: u64,
}

/// What [`Tunnels::review`] has to know of a connection.
#[derive(Clone, Copy, Debug)]
pub struct ClientFacts {
    /// The connection's slot.
    pub connection: u32,
    /// How much more input it has.
    pub input_end: InputEnd,
    /// Whether its output waits for the client to read.
    pub is_congested: bool,
}

/// What has to happen to a connection.
#[must_use]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It stays open.
    Keep,
    /// It has to [take back](Tunnels::take_back) some input, and execute that first.
    Retry,
    /// It closes after its output: replies, messages or invalidations are lost.
    Close,
    /// It closes at once, because other output would follow half a reply.
    Abort,
}

/// A remote client's command that would block, on its way back to the client's node.
#[derive(Debug)]
pub struct ReturnedCommand {
    /// The term of the new leader.
    pub term: u64,
    /// The command.
    pub bytes: Vec<u8>,
}

/// What a core knows of one connection.
#[derive(Debug, Default)]
pub(super) struct Client {
    pub(super) tunnel: Option<Box<Tunnel>>,
    /// Since when it waits for a leader, or for the next message of a former one.
    pub(super) waits_since: Option<Instant>,
    is_remote: bool,
    /// Its `CLIENT ID`.
    id: i64,
    /// `None` on a unix socket.
    address: Option<SocketAddr>,
    /// The earliest term whose leader may get its commands. For a remote client, that follows the term
    /// for which it was opened, so no command runs in a circle.
    term_min: u64,
    returned: Option<Box<ReturnedCommand>>,
}

/// What has become of the commands of a follower's clients.
#[derive(Clone, Copy, Debug, Default)]
pub struct TunnelCounters {
    /// Commands that were sent to a leader.
    pub forwarded: u64,
    /// Commands that have read this node's replica instead.
    pub replica_reads: u64,
    /// Connections that were closed with replies outstanding.
    pub interrupted: u64,
}

/// The tunnels of one core.
#[derive(Debug, Default)]
pub struct Tunnels {
    /// The totals since the start.
    pub counters: TunnelCounters,
    route: Option<Route>,
    /// The reads that accept a replica's value execute on this node.
    pub(super) reads_replica: bool,
    timeout: Duration,
    /// By the slot of the connection.
    clients: Vec<Client>,
    count: usize,
    last_serial: u32,
    /// The messages that the links have yet to take.
    queues: BTreeMap<Peer, Vec<u8>>,
    state: Vec<u8>,
}

impl Tunnels {
    /// The number of open tunnels.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Sets the leader; `None` if that is unreachable, or this node. True if it has changed.
    pub fn set_route(&mut self, route: Option<Route>) -> bool {
        std::mem::replace(&mut self.route, route) != route
    }

    /// Sets whether the reads that accept a replica's value execute on this node. Those that a tunnel
    /// has taken are [stranded](Self::stranded) then.
    pub fn set_replica_reads(&mut self, reads_replica: bool) {
        self.reads_replica = reads_replica;
    }

    /// How long a command waits for other nodes.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Sets that time.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Records the `CLIENT ID` of a connection for its next tunnel, and the `address` of a new one.
    pub fn record_client(
        &mut self,
        connection: u32,
        id: i64,
        address: impl FnOnce() -> Option<SocketAddr>,
    ) {
        let client = self.client(connection);
        if std::mem::replace(&mut client.id, id) != id {
            client.address = address();
        }
    }

    /// Records the term for which another node has opened a remote client.
    pub fn record_origin(&mut self, connection: u32, term: u64) {
        let client = self.client(connection);
        client.is_remote = true;
        client.term_min = term.saturating_add(1);
    }

    /// Takes the command that a remote client returns, which has to precede its next `Idle`.
    pub fn take_returned(&mut self, connection: u32) -> Option<Box<ReturnedCommand>> {
        self.client(connection).returned.take()
    }

    /// Ends a tunnel after [`Verdict::Retry`], and returns the input that has to be fed again.
    pub fn take_back(
        &mut self,
        connection: u32,
        session: &mut Session,
        now: Instant,
        out: &mut impl Output,
    ) -> Vec<u8> {
        let mut tunnel = self.close(connection, session).expect("it has the input");
        let client = self.client(connection);
        client.term_min = tunnel.returned_for().unwrap_or(client.term_min);
        tunnel.leave_place(session, now, out);
        tunnel.into_input()
    }

    /// Whether a connection waits for a leader.
    pub fn is_waiting(&self, connection: u32) -> bool {
        self.clients.get(connection as usize).is_some_and(|client| client.waits_since.is_some())
    }

    /// Records that all messages to `peer` and from it are lost.
    pub fn on_link_lost(&mut self, peer: Peer) {
        self.queues.remove(&peer);
        let tunnels = self.clients.iter_mut().filter_map(|client| client.tunnel.as_mut());
        tunnels.for_each(|tunnel| tunnel.is_lost |= tunnel.peer == peer);
    }

    /// Makes the tunnels to a former leader time out now.
    pub fn give_up_on(&mut self, node: NodeKey) {
        for client in &mut self.clients {
            if client.tunnel.as_ref().is_some_and(|tunnel| tunnel.peer.node == node) {
                client.waits_since = Some(Instant::default());
            }
        }
    }

    /// The connections that wait for a leader, or whose tunnel leads to none. The caller has to feed
    /// and [review](Self::review) them from time to time, and after each change of the route.
    pub fn stranded(&self) -> impl Iterator<Item = u32> {
        let is_stranded = |client: &Client| {
            client.waits_since.is_some()
                || (client.tunnel.as_ref())
                    .is_some_and(|it| !self.is_current(it) || self.may_bypass(it))
        };
        (0..).zip(&self.clients).filter_map(move |(slot, it)| is_stranded(it).then_some(slot))
    }

    /// Ends all waits for a leader, because there is one.
    pub fn end_waits(&mut self) {
        let waiting = self.clients.iter_mut().filter(|client| client.tunnel.is_none());
        waiting.for_each(|client| client.waits_since = None);
    }

    /// Offers the queued messages to `take`, which returns whether the link had capacity. True if
    /// connections may have waited for that.
    pub fn flush(&mut self, mut take: impl FnMut(Peer, &[u8]) -> bool) -> bool {
        let mut was_full = false;
        for (peer, queue) in &mut self.queues {
            if !queue.is_empty() && take(*peer, queue) {
                was_full |= queue.len() >= QUEUED_BYTES_MAX;
                queue.clear();
                queue.shrink_to(QUEUED_BYTES_MAX);
            }
        }
        was_full
    }

    /// Handles a message for the `session` of the connection that `id` names.
    pub fn receive(
        &mut self,
        id: TunnelId,
        message: ToOrigin<'_>,
        session: &mut Session,
        now: Instant,
        out: &mut impl Output,
    ) -> Result<(), CodecError> {
        let Client { tunnel, waits_since, .. } = self.client(id.connection);
        if let Some(tunnel) = tunnel.as_mut().filter(|it| it.id == id && !it.is_lost) {
            *waits_since = None;
            tunnel.receive(message, session, out)?;
            tunnel.advance(session, now, out);
        }
        Ok(())
    }

    /// Does what is due for a connection with a tunnel, before its output is sent.
    pub fn review(
        &mut self,
        facts: ClientFacts,
        session: &mut Session,
        now: Instant,
        out: &mut impl Output,
    ) -> Verdict {
        let verdict = self.end_if_outdated(facts.connection, session, now, out);
        if verdict == Verdict::Keep
            && let Some((tunnel, queue)) = self.tunnel(facts.connection)
        {
            if !facts.is_congested {
                tunnel.give_credit(queue);
            }
            tunnel.report_end(facts.input_end, queue);
            if tunnel.has_new_state && session.is_between_commands() {
                self.begin(facts.connection, session);
            }
        }
        verdict
    }

    /// Forgets a connection that is closed, or moves to another core.
    pub fn forget(&mut self, connection: u32, session: &mut Session) {
        if (connection as usize) < self.clients.len() {
            self.close(connection, session);
            self.clients[connection as usize] = Client::default();
        }
    }

    /// Ends a tunnel that is lost. One to a former leader ends after its replies, or the timeout.
    pub(super) fn end_if_outdated(
        &mut self,
        connection: u32,
        session: &mut Session,
        now: Instant,
        out: &mut impl Output,
    ) -> Verdict {
        let Some(tunnel) = &mut self.client(connection).tunnel else { return Verdict::Keep };
        tunnel.advance(session, now, out);
        let is_busy = tunnel.is_busy();
        let is_lost = tunnel.is_lost;
        // A leader that serves closes a remote client only as one server would.
        let interrupted = u64::from(is_busy && !tunnel.is_killed);
        let is_returned = tunnel.returned_for().is_some();
        let may_retry = is_returned || is_busy && tunnel.has_only_reads();
        let tunnel = self.clients[connection as usize].tunnel.as_ref().expect("it is open");
        if self.may_bypass(tunnel) && session.pipeline.len() == 1 && !session.listens_at_leader() {
            return Verdict::Retry;
        } else if !is_returned && self.is_current(tunnel) {
            self.client(connection).waits_since = None;
            return Verdict::Keep;
        } else if is_busy && !is_lost && !self.has_waited(connection, now) {
            return Verdict::Keep;
        } else if is_busy && session.pipeline.len() > 1 {
            self.counters.interrupted += interrupted;
            return Verdict::Abort;
        } else if may_retry && !session.listens_at_leader() {
            return Verdict::Retry;
        }
        self.counters.interrupted += interrupted;
        let has_lost_output = is_busy || session.listens_at_leader();
        let mut tunnel = self.close(connection, session).expect("it is open");
        tunnel.leave_place(session, now, out);
        if has_lost_output || tunnel.is_killed { Verdict::Close } else { Verdict::Keep }
    }

    pub(super) fn has_route(&self) -> bool {
        self.route.is_some()
    }

    pub(super) fn leads_to_leader(&self, connection: u32) -> bool {
        self.clients[connection as usize].tunnel.as_ref().is_some_and(|it| self.is_current(it))
    }

    fn is_current(&self, tunnel: &Tunnel) -> bool {
        !tunnel.is_lost && self.route.is_some_and(|route| route.peer == tunnel.peer)
    }

    /// Whether this node's replica can give all replies that the tunnel waits for.
    fn may_bypass(&self, tunnel: &Tunnel) -> bool {
        self.reads_replica && tunnel.has_only_replica_reads()
    }

    /// Makes the connection's next command read this node's replica.
    pub(super) fn bypass(&mut self, connection: u32, session: &mut Session) {
        self.close(connection, session);
        self.client(connection).waits_since = None;
        session.tunnel = TunnelUse::Bypassed;
        self.counters.replica_reads += 1;
    }

    /// Begins or continues a wait. True if it has taken too long.
    pub(super) fn has_waited(&mut self, connection: u32, now: Instant) -> bool {
        now.distance(*self.client(connection).waits_since.get_or_insert(now)) >= self.timeout
    }

    pub(super) fn is_remote(&self, connection: u32) -> bool {
        self.clients[connection as usize].is_remote
    }

    /// Returns a remote client's command to its node. False if no leader is known.
    pub(super) fn return_command(&mut self, connection: u32, command: &[u8]) -> bool {
        let client = &mut self.clients[connection as usize];
        let Some(Route { term, .. }) = self.route.filter(|it| it.term >= client.term_min) else {
            return false;
        };
        client.returned = Some(Box::new(ReturnedCommand { term, bytes: command.to_vec() }));
        true
    }

    /// Opens a tunnel, unless the connection has one. False if no leader is known.
    pub(super) fn open(&mut self, connection: u32, session: &mut Session) -> bool {
        let client = &mut self.clients[connection as usize];
        if client.tunnel.is_none()
            && let Some(Route { peer, term }) = self.route.filter(|it| it.term >= client.term_min)
        {
            self.last_serial = self.last_serial.wrapping_add(1);
            let id = TunnelId { connection, serial: self.last_serial };
            let queue = self.queues.entry(peer).or_default();
            if let Some(address) = client.address {
                ToLeader::State(address.to_string().as_bytes()).write(id, queue);
            }
            ToLeader::Open { term, client_id: client.id }.write(id, queue);
            client.tunnel = Some(Box::new(Tunnel::new(id, peer)));
            client.waits_since = None;
            session.tunnel = TunnelUse::Open;
            self.count += 1;
            session.decoder.lose_watches();
        }
        session.has_tunnel()
    }

    /// Passes the session's state to its remote client.
    pub(super) fn begin(&mut self, connection: u32, session: &mut Session) {
        let tunnel = self.clients[connection as usize].tunnel.as_mut().expect("it is open");
        tunnel.begin(session, &mut self.state, self.queues.entry(tunnel.peer).or_default());
    }

    pub(super) fn close(&mut self, connection: u32, session: &mut Session) -> Option<Box<Tunnel>> {
        let client = self.client(connection);
        let tunnel = client.tunnel.take()?;
        client.waits_since = None;
        if !tunnel.is_lost {
            ToLeader::Close.write(tunnel.id, self.queues.entry(tunnel.peer).or_default());
        }
        session.tunnel = TunnelUse::None;
        self.count -= 1;
        session.decoder.lose_watches();
        Some(tunnel)
    }

    /// A connection's tunnel, with the queue of its link.
    pub(super) fn tunnel(&mut self, connection: u32) -> Option<(&mut Tunnel, &mut Vec<u8>)> {
        let tunnel = self.clients.get_mut(connection as usize)?.tunnel.as_deref_mut()?;
        let queue = self.queues.entry(tunnel.peer).or_default();
        Some((tunnel, queue))
    }

    fn client(&mut self, connection: u32) -> &mut Client {
        if self.clients.len() <= connection as usize {
            self.clients.resize_with(connection as usize + 1, Client::default);
        }
        &mut self.clients[connection as usize]
    }
}
