//! The groups of the replicated log and their terms, as the roster records them.

use ringlane_cluster_types::identity::Boot;
use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::term::{Members, NodeId, Term};
use ringlane_ring::{Arcs, Point};
use ringlane_types::wire::{CodecError, Reader, Writer};

/// No clock reaches this number, and counting on from a lower one does not overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// The term of a group, with the process that is to lead it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupTerm {
    /// The term.
    pub term: Term,
    /// The boot of its leader.
    pub leader_boot: Boot,
    /// The keys of the group.
    pub arcs: Arcs,
    /// If a merge has formed the group, where the log of each source has ended.
    pub ends: Vec<SourceEnd>,
}

/// The last position of a group that has been merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceEnd {
    /// The first point of the group.
    pub first: Point,
    /// The position, which all its members have acknowledged.
    pub position: Position,
}

impl GroupTerm {
    /// The position that stands for all [`Self::ends`] together. It is above them, and below the term.
    pub fn origin(&self) -> Option<Position> {
        let ends = self.ends.iter().map(|end| end.position);
        Some(Position { term: ends.clone().max()?.term + 1, index: ends.map(|it| it.index).max()? })
    }

    /// If several groups are `known` to the reader, each of those is encoded as its position there, from 1.
    pub(super) fn write_list(groups: &[Self], known: &[Self], out: &mut impl Writer) {
        out.put_u32(groups.len() as u32);
        for group in groups {
            let place = group.place_in(known).filter(|_| known.len() > 1);
            if known.len() > 1 {
                out.put_u32(place.map_or(0, |at| at as u32 + 1));
            }
            if place.is_none() {
                group.write(out);
            }
        }
    }

    pub(super) fn read_list(
        known: &[Self],
        reader: &mut Reader<'_>,
    ) -> Result<Vec<Self>, CodecError> {
        (0..reader.u32()?)
            .map(|_| match if known.len() > 1 { reader.u32()? } else { 0 } {
                0 => Self::read(reader),
                place => known.get(place as usize - 1).cloned().ok_or(CodecError::Unknown),
            })
            .collect()
    }

    /// The index of this very term among `groups`, which are sorted by their arcs.
    pub fn place_in(&self, groups: &[Self]) -> Option<usize> {
        groups.binary_search_by(|it| it.arcs.cmp(&self.arcs)).ok().filter(|at| groups[*at] == *self)
    }

    /// Whether `groups` are in the order of their arcs, and give each point of the ring one group.
    pub(super) fn cover_the_ring(groups: &[Self]) -> bool {
        let arcs = groups.iter().map(|group| &group.arcs);
        arcs.clone().is_sorted() && Arcs::whole().is_divided_into(arcs)
    }

    /// Replaces some of the `current` groups with their `successors`. `None` if those would leave a gap,
    /// or if any that they replace is no longer one of the groups that their proposer has `seen`.
    pub(super) fn succeed(
        current: &[Self],
        seen: &[Self],
        successors: &[Self],
    ) -> Option<Vec<Self>> {
        let arcs = Arcs::union(successors.iter().map(|group| &group.arcs));
        let (replaced, mut next): (Vec<_>, Vec<_>) =
            current.iter().cloned().partition(|group| arcs.contains(group.arcs.first()));
        next.extend_from_slice(successors);
        next.sort_by_key(|group| group.arcs.first());
        let are_seen = replaced.iter().all(|group| group.place_in(seen).is_some());
        (are_seen && Self::cover_the_ring(&next)).then_some(next)
    }

    fn write(&self, out: &mut impl Writer) {
        self.arcs.write(out);
        out.put_u32(self.ends.len() as u32);
        for SourceEnd { first, position } in &self.ends {
            out.put_u32(first.0);
            [position.term, position.index].into_iter().for_each(|it| out.put_u64(it));
        }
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

    fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let (arcs, mut ends) = (Arcs::read(reader)?, Vec::new());
        for _ in 0..reader.u32()? {
            let (first, term, index) = (Point(reader.u32()?), reader.u64()?, reader.u64()?);
            ends.push(SourceEnd { first, position: Position { term, index } });
        }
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
            || ends
                .iter()
                .any(|it| it.position.term >= number - 1 || it.position.index > NUMBER_MAX)
            || !members.nodes().contains(&leader)
            || learner.is_some_and(|it| has_former || members.nodes().contains(&it))
        {
            return Err(CodecError::Unknown);
        }
        let term = Term { number, leader, members, former, forgotten, learner };
        Ok(Self { term, leader_boot, arcs, ends })
    }
}
