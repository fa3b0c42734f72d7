//! The two destinations of a core's outgoing messages: the queues to other cores (the mesh), and
//! the TCP connections to other nodes (the links).

use super::core_message::{CoreMessage, ReplyTo};
use super::links::LinkTable;
use super::mesh::Mesh;
use super::node::SharedNode;
use ringlane_cluster::flow::Class;
use ringlane_cluster_types::link::{Peer, PeerBuffer};
use ringlane_coordinator::ClientRef;
use ringlane_engine::cluster::PeerOutbox;
use ringlane_engine::{Engine, Loan, Outbox, Transaction};
use ringlane_io::Token;
use ringlane_io::connection_memory::{Charge, ConnectionMemory, UNCOUNTED_BYTES};
use ringlane_metrics::latency::Stopwatch;
use ringlane_protocol::pipeline::Claim;
use ringlane_protocol::timed_calls::TimedCalls;
use ringlane_shard::Shard;
use ringlane_types::channel::Publication;
use ringlane_types::request::{Consistency, Request};
use ringlane_types::time::Instant;
use std::time::Duration;

/// The other cores that a core's thread runs or has borrowed. [`Outbox`] documents each method.
pub(super) trait Neighbours {
    fn shard(&self, core: u32) -> Option<&Shard>;

    fn engine(&mut self, core: u32, writes: bool) -> Option<&mut Engine>;

    fn borrow(&mut self, core: u32, is_urgent: bool) -> Loan;

    fn is_borrowed(&self, core: u32) -> bool;

    fn await_core(&mut self, core: u32);
}

/// The outgoing paths from this core to other cores and nodes.
pub(super) struct Outbound<'w> {
    pub(super) mesh: &'w mut Mesh,
    pub(super) links: Option<&'w mut LinkTable>,
    pub(super) neighbours: Option<&'w mut dyn Neighbours>,
}

impl PeerOutbox for Outbound<'_> {
    #[inline]
    fn buffer_for(&mut self, to: Peer) -> Option<&mut Vec<u8>> {
        self.links.as_mut()?.buffer_for(to)
    }

    #[inline]
    fn request_buffer(&mut self, to: Peer, bytes: usize) -> PeerBuffer<'_> {
        match &mut self.links {
            Some(links) => links.request_buffer(to, Class::Request, bytes),
            None => PeerBuffer::Unlinked,
        }
    }

    #[inline]
    fn forward_buffer(&mut self, to: Peer, bytes: usize) -> PeerBuffer<'_> {
        match &mut self.links {
            Some(links) => links.request_buffer(to, Class::Forward, bytes),
            None => PeerBuffer::Unlinked,
        }
    }

    #[inline]
    fn takes_long_reply(&mut self, to: Peer) -> bool {
        self.links.as_mut().is_none_or(|links| links.takes_long_reply(to))
    }

    #[inline]
    fn present_time(&self, now: Instant) -> Instant {
        self.links.as_ref().map_or(now, |links| links.present_time(now))
    }

    #[inline]
    fn uptime(&self) -> Duration {
        self.links.as_ref().map_or(Duration::MAX, |links| links.uptime())
    }
}

/// Sends a connection's requests to other cores.
pub(super) struct ConnectionOutbox<'s, 'w> {
    pub(super) outbound: &'s mut Outbound<'w>,
    pub(super) node: &'s SharedNode,
    pub(super) token: Token,
    pub(super) core: u32,
    pub(super) memory: &'s ConnectionMemory,
    pub(super) charge: &'s mut Charge,
    pub(super) stopwatch: &'s mut Stopwatch,
}

impl PeerOutbox for ConnectionOutbox<'_, '_> {
    #[inline]
    fn buffer_for(&mut self, to: Peer) -> Option<&mut Vec<u8>> {
        self.outbound.buffer_for(to)
    }

    #[inline]
    fn request_buffer(&mut self, to: Peer, bytes: usize) -> PeerBuffer<'_> {
        self.outbound.request_buffer(to, bytes)
    }

    #[inline]
    fn forward_buffer(&mut self, to: Peer, bytes: usize) -> PeerBuffer<'_> {
        self.outbound.forward_buffer(to, bytes)
    }

    #[inline]
    fn takes_long_reply(&mut self, to: Peer) -> bool {
        self.outbound.takes_long_reply(to)
    }

    #[inline]
    fn present_time(&self, now: Instant) -> Instant {
        self.outbound.present_time(now)
    }

    #[inline]
    fn uptime(&self) -> Duration {
        self.outbound.uptime()
    }
}

impl Outbox for ConnectionOutbox<'_, '_> {
    #[inline]
    fn send(&mut self, core: u32, sequence: u32, consistency: Consistency, request: &Request<'_>) {
        let to = ReplyTo { token: self.token, sequence };
        self.outbound.mesh.request(core, to, consistency, request);
    }

    #[inline]
    fn require_order(&mut self) {
        self.outbound.mesh.require_order();
    }

    fn claim(&mut self, core: u32, claim: &[u8]) {
        self.outbound.mesh.claim(core, claim);
    }

    fn requires_login(&self) -> bool {
        self.node.requires_login()
    }

    #[inline]
    fn neighbour_shard(&self, core: u32) -> Option<&Shard> {
        self.outbound.neighbours.as_ref()?.shard(core)
    }

    #[inline]
    fn neighbour(&mut self, core: u32, writes: bool) -> Option<&mut Engine> {
        self.outbound.neighbours.as_mut()?.engine(core, writes)
    }

    #[inline]
    fn has_other_threads(&self) -> bool {
        self.node.thread_count() > 1
    }

    fn borrow(&mut self, core: u32, is_urgent: bool) -> Loan {
        self.outbound.neighbours.as_mut().map_or(Loan::Refused, |it| it.borrow(core, is_urgent))
    }

    fn is_borrowed(&self, core: u32) -> bool {
        self.outbound.neighbours.as_ref().is_some_and(|it| it.is_borrowed(core))
    }

    fn await_core(&mut self, core: u32) -> bool {
        self.outbound.neighbours.as_mut().map(|it| it.await_core(core)).is_some()
    }

    #[inline]
    fn may_subscribe(&self, core: u32, slot: usize) -> bool {
        self.outbound.mesh.may_subscribe(core, slot)
    }

    fn publish(&mut self, core: u32, sequence: u32, publication: &Publication) {
        let to = ReplyTo { token: self.token, sequence };
        self.outbound.mesh.publish_to(core, Some(to), publication.clone());
    }

    fn admits(&self, bytes: usize) -> bool {
        self.memory.admits(self.token.index, bytes)
    }

    fn transact(&mut self, core: u32, transaction: Box<Transaction>) {
        self.outbound.mesh.send(core, CoreMessage::Transaction(transaction));
    }

    fn requester(&self, sequence: u32) -> ClientRef {
        ReplyTo { token: self.token, sequence }.requester(self.core)
    }

    #[inline]
    fn is_full(&self) -> bool {
        self.outbound.mesh.is_full()
    }

    #[inline]
    fn reserve(&mut self, bytes: usize, claim: Claim) -> bool {
        self.memory.reserve(self.token.index, self.charge, bytes, claim)
    }

    fn admits_value(&mut self, bytes: usize) -> bool {
        bytes <= UNCOUNTED_BYTES || self.memory.admits_upload(self.token.index, self.charge, bytes)
    }

    fn end_value(&mut self) {
        self.memory.end_upload(self.token.index, self.charge);
    }

    #[inline]
    fn pressure_level(&self) -> u32 {
        self.memory.pressure_level()
    }

    #[inline]
    fn has_clock(&self) -> bool {
        true
    }

    #[inline]
    fn time(&mut self, calls: &TimedCalls<'_>) {
        self.stopwatch.start(self.token.index, calls);
    }
}
