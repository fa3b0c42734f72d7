//! The scheduled events of the simulation, with their due times.

use std::net::SocketAddr;

use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::link::Peer;
use ringlane_types::time::Instant;

#[derive(Debug)]
pub enum Happening {
    Datagram {
        from: SocketAddr,
        bytes: Vec<u8>,
    },
    Frame {
        from: Peer,
        from_boot: Boot,
        core: u16,
        bytes: Vec<u8>,
    },
    LinkUp {
        node: NodeKey,
        boot: Boot,
    },
    /// A link is gone; lost unless it was no longer wanted.
    LinkDown {
        node: NodeKey,
        boot: Boot,
        lost: bool,
    },
    /// The link from this core to the peer has capacity again.
    PeerBuffer {
        core: u16,
        peer: Peer,
    },
    Refused {
        node: NodeKey,
        address: SocketAddr,
    },
    /// A client requests the next part of a reply.
    ContinueReply {
        requester: ringlane_coordinator::ClientRef,
        next: ringlane_types::data::NextPart,
    },
    Wake,
    Restart,
    /// A node that is restarted has had its time to leave.
    TimeUp,
}

pub struct Due {
    pub at: Instant,
    pub number: u64,
    pub node: usize,
    /// Only for this boot; restarts are for any.
    pub boot: Boot,
    pub what: Happening,
}

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Due {}

impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Due {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.at, self.number).cmp(&(other.at, other.number))
    }
}
