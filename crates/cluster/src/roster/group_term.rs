//! The term of the replicated log, as the roster records it.

use crate::identity::{Boot, NodeKey};
use ringlane_replication::{Members, NodeId, Term};
use ringlane_types::wire::{CodecError, Reader, Writer};

/// No clock reaches this number, and counting on from a lower one does not overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// A term, with the process that is to lead it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupTerm {
    /// The term.
    pub term: Term,
    /// The boot of its leader.
    pub leader_boot: Boot,
}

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

impl GroupTerm {
    pub(super) fn write(&self, out: &mut impl Writer) {
        let Term { number, leader, members, former, forgotten, learner } = &self.term;
        [*number, leader.0, self.leader_boot.0].into_iter().for_each(|it| out.put_u64(it));
        NodeId::write_list(learner.as_slice(), out);
        NodeId::write_list(forgotten, out);
        out.put_u8(former.is_some().into());
        for set in [members].into_iter().chain(former) {
            NodeId::write_list(set.nodes(), out);
            out.put_u8(set.write_quorum() as u8);
            out.put_u8(set.read_quorum() as u8);
        }
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let (number, leader, leader_boot) =
            (reader.u64()?, NodeId(reader.u64()?), Boot(reader.u64()?));
        let learner = NodeId::read_list(reader)?.pop();
        let (forgotten, has_former) = (NodeId::read_list(reader)?, reader.u8()? != 0);
        let mut read_set = |build: fn(Vec<NodeId>, usize, usize) -> Option<Members>| {
            build(NodeId::read_list(reader)?, reader.u8()?.into(), reader.u8()?.into())
                .ok_or(CodecError::Unknown)
        };
        let members = read_set(Members::new)?;
        let former = has_former.then(|| read_set(Members::superset)).transpose()?;
        if !(1..=NUMBER_MAX).contains(&number)
            || !members.nodes().contains(&leader)
            || learner.is_some_and(|it| has_former || members.nodes().contains(&it))
        {
            return Err(CodecError::Unknown);
        }
        Ok(Self { term: Term { number, leader, members, former, forgotten, learner }, leader_boot })
    }
}
