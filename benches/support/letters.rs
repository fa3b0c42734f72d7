//! A benchmark stand-in for the mesh, the queues between cores: a buffer that stores encoded
//! messages back to back, for two cores that run on one thread.

use ringlane_cluster_types::link::Peer;
use ringlane_engine::cluster::PeerOutbox;
use ringlane_engine::{Outbox, Transaction};
use ringlane_types::codec;
use ringlane_types::request::{Consistency, Request};

/// Bytes before each message: its length, and the number of its request in the pipeline.
const HEAD_BYTES: usize = 8;
/// Capacity for all messages that have not been consumed yet.
const CAPACITY_BYTES: usize = 256 << 10;

/// Messages that have not been taken.
pub struct Letters {
    capacity: Vec<u8>,
    used: usize,
    /// The transaction that is in transit, and the core to which it goes.
    pub transaction: Option<(u32, Box<Transaction>)>,
}

impl Default for Letters {
    fn default() -> Self {
        Self { capacity: vec![0; CAPACITY_BYTES], used: 0, transaction: None }
    }
}

impl Letters {
    /// Adds a message of this many bytes, which the caller writes.
    #[inline]
    pub fn add(&mut self, sequence: u32, bytes: usize) -> &mut [u8] {
        let start = self.used;
        self.used += HEAD_BYTES + bytes;
        let (head, message) = self.capacity[start..self.used].split_at_mut(HEAD_BYTES);
        head[..4].copy_from_slice(&(bytes as u32).to_le_bytes());
        head[4..].copy_from_slice(&sequence.to_le_bytes());
        message
    }

    /// The messages, each after its request's number.
    #[inline]
    pub fn iter(&self) -> Iter<'_> {
        Iter(&self.capacity[..self.used])
    }

    /// Forgets them.
    pub fn clear(&mut self) {
        self.used = 0;
    }
}

/// See [`Letters::iter`].
pub struct Iter<'l>(&'l [u8]);

impl Iter<'_> {
    /// None is left.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl<'l> Iterator for Iter<'l> {
    type Item = (u32, &'l [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let (head, rest) = self.0.split_first_chunk::<HEAD_BYTES>()?;
        let [bytes, sequence] = [0, 4]
            .map(|at| u32::from_le_bytes(head[at..at + 4].try_into().expect("four of eight")));
        let (message, rest) = rest.split_at(bytes as usize);
        self.0 = rest;
        Some((sequence, message))
    }
}

impl Outbox for Letters {
    #[inline]
    fn send(&mut self, _core: u32, sequence: u32, _: Consistency, request: &Request<'_>) {
        let place = self.add(sequence, codec::encoded_request_bytes(request));
        codec::encode_request(request, place);
    }

    fn transact(&mut self, core: u32, transaction: Box<Transaction>) {
        self.transaction = Some((core, transaction));
    }

    #[inline]
    fn is_full(&self) -> bool {
        false
    }
}

impl PeerOutbox for Letters {
    fn buffer_for(&mut self, _to: Peer) -> Option<&mut Vec<u8>> {
        None
    }
}
