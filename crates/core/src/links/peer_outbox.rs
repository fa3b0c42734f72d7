//! Gives the engine the send buffers of the connections to other nodes, by implementing
//! `PeerOutbox`.

use super::LinkTable;
use ringlane_cluster::flow::Class;
use ringlane_cluster_types::link::{Peer, PeerBuffer};
use ringlane_engine::cluster::PeerOutbox;
use ringlane_types::time::Instant;

impl PeerOutbox for LinkTable {
    #[inline]
    fn buffer_for(&mut self, to: Peer) -> Option<&mut Vec<u8>> {
        LinkTable::buffer_for(self, to)
    }

    #[inline]
    fn request_buffer(&mut self, to: Peer, bytes: usize) -> PeerBuffer<'_> {
        LinkTable::request_buffer(self, to, Class::Request, bytes)
    }

    #[inline]
    fn forward_buffer(&mut self, to: Peer, bytes: usize) -> PeerBuffer<'_> {
        LinkTable::request_buffer(self, to, Class::Forward, bytes)
    }

    #[inline]
    fn takes_long_reply(&mut self, to: Peer) -> bool {
        LinkTable::takes_long_reply(self, to)
    }

    #[inline]
    fn present_time(&self, _now: Instant) -> Instant {
        self.clock.now()
    }

    #[inline]
    fn uptime(&self) -> std::time::Duration {
        self.clock.uptime()
    }
}
