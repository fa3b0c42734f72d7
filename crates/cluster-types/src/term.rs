//! The roster's decisions about a group: its members, its quorums and its leader.

use crate::identity::NodeKey;

use ringlane_types::wire::{CodecError, Reader, Writer};

/// A node of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeId(pub u64);

impl From<NodeKey> for NodeId {
    fn from(key: NodeKey) -> Self {
        Self(key.0)
    }
}

impl From<NodeId> for NodeKey {
    fn from(node: NodeId) -> Self {
        Self(node.0)
    }
}

impl NodeId {
    /// Appends a list of nodes.
    pub fn write_list(nodes: &[Self], out: &mut impl Writer) {
        out.put_u16(nodes.len() as u16);
        nodes.iter().for_each(|node| out.put_u64(node.0));
    }

    /// Decodes a list of nodes.
    pub fn read_list(reader: &mut Reader<'_>) -> Result<Vec<Self>, CodecError> {
        (0..reader.u16()?).map(|_| reader.u64().map(Self)).collect()
    }
}

/// The N replicas of a group, with its quorums W and R.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members {
    nodes: Vec<NodeId>,
    write_quorum: usize,
    read_quorum: usize,
}

impl Members {
    /// `None` unless the nodes are distinct, and the quorums are strict and at most their number.
    pub fn new(nodes: Vec<NodeId>, write_quorum: usize, read_quorum: usize) -> Option<Self> {
        Self::superset(nodes, write_quorum, read_quorum)
            .filter(|it| write_quorum + read_quorum > it.nodes.len())
    }

    /// Former members that are known only to be among `nodes`. What meets every quorum of these nodes
    /// also meets every quorum of those members.
    pub fn superset(
        mut nodes: Vec<NodeId>,
        write_quorum: usize,
        read_quorum: usize,
    ) -> Option<Self> {
        nodes.sort_unstable();
        let is_valid = nodes.is_sorted_by(|one, next| one < next)
            && write_quorum.max(read_quorum) <= nodes.len()
            && write_quorum.min(read_quorum) > 0;
        is_valid.then_some(Self { nodes, write_quorum, read_quorum })
    }

    /// The nodes, in ascending order.
    pub fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    /// W: the members that must store an entry.
    pub fn write_quorum(&self) -> usize {
        self.write_quorum
    }

    /// R: the members that must confirm the term of a read.
    pub fn read_quorum(&self) -> usize {
        self.read_quorum
    }

    /// The smallest number of members that includes one of every `quorum`.
    pub fn intersecting(&self, quorum: usize) -> usize {
        self.nodes.len() - quorum + 1
    }
}

/// A decision of the roster. No two decisions have the same number, except that a term is announced
/// again without `former` when it has settled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Term {
    /// Grows with each decision, from 1.
    pub number: u64,
    /// One of the members.
    pub leader: NodeId,
    /// The members and quorums.
    pub members: Members,
    /// The last settled members, while a change of the members or quorums has not settled.
    pub former: Option<Members>,
    /// Nodes that are known to have stopped for good. An election does not wait for them.
    pub forgotten: Vec<NodeId>,
    /// A node that copies and follows the log, to become a member once it has all of it. It is none of
    /// the [nodes](Self::nodes), and counts for no quorum and no election.
    pub learner: Option<NodeId>,
}

impl Term {
    /// The members and the former members, in ascending order.
    pub fn nodes(&self) -> Vec<NodeId> {
        let mut nodes =
            [self.members.nodes(), self.former.as_ref().map_or(&[], Members::nodes)].concat();
        nodes.sort_unstable();
        nodes.dedup();
        nodes
    }
}
