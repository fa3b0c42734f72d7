//! Sets of intervals of the ring, which name the keys of a replica group.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::{NodeIndex, Point, Ring, RingHash, slot_point};
use ringlane_types::key::{Databases, Key};
use ringlane_types::wire::{CodecError, Reader, Writer};

/// The number of points on the ring.
pub const RING_LENGTH: u64 = 1 << 32;

/// A set of points, as the start and the end of each interval in ascending order. Clones share their memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Arcs(Arc<[u64]>);

impl Arcs {
    /// The whole ring.
    pub fn whole() -> Self {
        Self(Arc::new([0, RING_LENGTH]))
    }

    /// The points of any of the `sets`.
    pub fn union<'a>(sets: impl IntoIterator<Item = &'a Self>) -> Self {
        Self::of_ranges(sets.into_iter().flat_map(Self::ranges).collect())
    }

    /// The points of these ranges of Redis Cluster slots.
    pub fn of_slots(slots: impl IntoIterator<Item = RangeInclusive<u16>>) -> Self {
        let point = |slot: &u16| u64::from(slot_point(*slot).0);
        Self::of_ranges(
            slots.into_iter().map(|it| point(it.start())..point(it.end()) + 1).collect(),
        )
    }

    fn of_ranges(mut ranges: Vec<Range<u64>>) -> Self {
        ranges.sort_unstable_by_key(|range| range.start);
        let mut bounds = Vec::new();
        for Range { start, end } in ranges {
            match bounds.last_mut() {
                Some(last) if *last >= start => *last = end.max(*last),
                _ => bounds.extend([start, end]),
            }
        }
        Self(bounds.into())
    }

    fn ranges(&self) -> impl Iterator<Item = Range<u64>> {
        self.0.as_chunks().0.iter().map(|&[start, end]| start..end)
    }

    /// The points that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &Self) -> Self {
        let mut shared = Vec::new();
        for Range { start, end } in self.ranges() {
            let passed = other.0.partition_point(|bound| *bound <= start) & !1;
            let overlapping =
                other.0[passed..].as_chunks::<2>().0.iter().take_while(|it| it[0] < end);
            shared.extend(overlapping.flat_map(|it| [it[0].max(start), it[1].min(end)]));
        }
        Self(shared.into())
    }

    /// Whether `point` is in the set.
    #[inline]
    pub fn contains(&self, point: Point) -> bool {
        self.0.partition_point(|bound| *bound <= point.0.into()) % 2 == 1
    }

    /// The lowest point, which distinguishes the set from all that are disjoint from it.
    ///
    /// # Panics
    /// If the set is empty.
    pub fn first(&self) -> Point {
        Point(self.0[0] as u32)
    }

    /// The number of points.
    pub fn len(&self) -> u64 {
        self.ranges().map(|range| range.end - range.start).sum()
    }

    /// Whether the set has no point.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the set has every point.
    pub fn is_whole(&self) -> bool {
        *self.0 == [0, RING_LENGTH]
    }

    /// Whether each point of this set is in exactly one of the `parts`, and no other point is.
    pub fn is_divided_into<'a>(&self, parts: impl Iterator<Item = &'a Self> + Clone) -> bool {
        parts.clone().map(Self::len).sum::<u64>() == self.len() && Self::union(parts) == *self
    }

    /// A number that differs between sets, and is the same on all nodes.
    pub fn digest(&self) -> u64 {
        let mut bytes = Vec::new();
        self.write(&mut bytes);
        xxh3_64(&bytes)
    }

    /// Appends the set to a message.
    pub fn write(&self, out: &mut impl Writer) {
        out.put_u32(self.0.len() as u32 / 2);
        for Range { start, end } in self.ranges() {
            out.put_u32(start as u32);
            out.put_u32((end - 1) as u32);
        }
    }

    /// Decodes a set that is not empty.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let mut bounds = Vec::new();
        for _ in 0..reader.u32()? {
            bounds.extend([u64::from(reader.u32()?), u64::from(reader.u32()?) + 1]);
        }
        let is_valid = !bounds.is_empty() && bounds.is_sorted_by(|one, next| one < next);
        is_valid.then(|| Self(bounds.into())).ok_or(CodecError::Unknown)
    }
}

/// Finds the one of several disjoint sets that has a point.
#[derive(Clone, Debug, Default)]
pub struct ArcIndex(Vec<(Range<u64>, usize)>);

impl ArcIndex {
    /// The index of `sets`.
    pub fn new<'a>(sets: impl IntoIterator<Item = &'a Arcs>) -> Self {
        let numbered = sets.into_iter().enumerate();
        let mut rows =
            Vec::from_iter(numbered.flat_map(|(at, set)| set.ranges().map(move |it| (it, at))));
        rows.sort_unstable_by_key(|(range, _)| range.start);
        Self(rows)
    }

    /// The position of the set that has `point`, if any has.
    #[inline]
    pub fn find(&self, point: Point) -> Option<usize> {
        let point = u64::from(point.0);
        let (range, at) = self.0.get(self.0.partition_point(|(range, _)| range.end <= point))?;
        range.contains(&point).then_some(*at)
    }

    /// The positions of the sets that have any point of `arcs`, in ascending order.
    pub fn overlapping(&self, arcs: &Arcs) -> impl Iterator<Item = usize> {
        let rows = arcs.ranges().flat_map(|Range { start, end }| {
            let passed = self.0.partition_point(|(range, _)| range.end <= start);
            self.0[passed..].iter().take_while(move |(range, _)| range.start < end)
        });
        BTreeSet::from_iter(rows.map(|(_, at)| *at)).into_iter()
    }
}

/// How a cluster maps keys to points.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPoints {
    /// The hash function.
    pub hash: RingHash,
    /// The databases whose keys all have one point.
    pub pinned: Databases,
}

impl KeyPoints {
    /// The position of `key` on the ring.
    #[inline]
    pub fn of(self, key: Key<'_>) -> Point {
        self.hash.point_of(key.placed_as(self.pinned))
    }

    /// Appends the bytes to store.
    pub fn write(self, out: &mut Vec<u8>) {
        out.put_short(self.hash.name().as_bytes());
        out.put_u16(self.pinned.to_bits());
    }

    /// Decodes stored bytes.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let name = reader.short()?;
        let known = RingHash::NAMES.into_iter().find(|(it, _)| it.as_bytes() == name);
        let (_, hash) = known.ok_or(CodecError::Unknown)?;
        Ok(Self { hash, pinned: Databases::from_bits(reader.u16()?) })
    }
}

/// The keys at some points.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySet {
    /// Where each key is.
    pub points: KeyPoints,
    /// The points.
    pub arcs: Arcs,
}

impl KeySet {
    /// Whether `key` is in the set.
    #[inline]
    pub fn contains(&self, key: Key<'_>) -> bool {
        self.arcs.is_whole() || self.arcs.contains(self.points.of(key))
    }

    /// The bytes to store.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.points.write(&mut out);
        self.arcs.write(&mut out);
        out
    }

    /// Decodes stored bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let reader = &mut Reader::new(bytes);
        Ok(Self { points: KeyPoints::read(reader)?, arcs: Arcs::read(reader)? })
    }
}

impl Ring {
    /// Divides `arcs` by the nodes that store them: the owner, and then the others in ascending order.
    pub fn divide(&self, arcs: &Arcs) -> impl Iterator<Item = (Vec<NodeIndex>, Arcs)> {
        let mut parts = BTreeMap::<_, Vec<_>>::new();
        for Range { mut start, end } in arcs.ranges() {
            while start < end {
                let point = Point(start as u32);
                let next = end.min(u64::from(self.rows[self.row(point) * self.stride]) + 1);
                let mut nodes = self.replicas(point).to_vec();
                nodes[1..].sort_unstable();
                parts.entry(nodes).or_default().push(start..next);
                start = next;
            }
        }
        parts.into_iter().map(|(nodes, ranges)| (nodes, Arcs::of_ranges(ranges)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RingNode, RingParameters};

    /// The set that has one of the ring's last six points for each bit.
    fn set(bits: u64) -> Arcs {
        let points = (0..6).filter(|bit| bits >> bit & 1 == 1).map(|bit| RING_LENGTH - 6 + bit);
        Arcs::of_ranges(points.map(|point| point..point + 1).collect())
    }

    #[test]
    fn operations_agree_with_those_on_bits() {
        for (one, other) in (1..64).flat_map(|one| (1..64).map(move |other| (one, other))) {
            let pair = [set(one), set(other)];
            assert_eq!(pair[0].intersection(&pair[1]), set(one & other));
            assert_eq!(Arcs::union(&pair), set(one | other));
            assert_eq!(
                ArcIndex::new(&pair[..1]).overlapping(&pair[1]).count(),
                usize::from(one & other != 0)
            );
            assert_eq!(set(one | other).is_divided_into(pair.iter()), one & other == 0);
            assert_eq!(pair[0].digest() == pair[1].digest(), one == other);
        }
    }

    #[test]
    fn only_ordered_intervals_are_decoded() {
        let points = KeyPoints { hash: RingHash::Slots, pinned: Databases::FIRST };
        let keys = KeySet { points, arcs: set(0b100101) };
        let mut bytes = keys.encode();
        assert_eq!(KeySet::decode(&bytes), Ok(keys));
        *bytes.last_mut().unwrap() = 0;
        assert!(KeySet::decode(&bytes).is_err());
        assert!(KeySet::decode(&KeySet { points, arcs: set(0) }.encode()).is_err());
    }

    #[test]
    fn each_point_is_in_the_part_of_its_replicas() {
        let nodes = ["a", "b", "c", "d"].map(|id| RingNode::new(id, 1));
        let ring =
            Ring::new(1, RingParameters { replicas: 3, ..Default::default() }, nodes).unwrap();
        let (lists, parts): (Vec<_>, Vec<_>) = ring.divide(&Arcs::whole()).unzip();
        assert_eq!(parts.len(), 12);
        assert!(Arcs::whole().is_divided_into(parts.iter()));
        let (index, edges) = (ArcIndex::new(&parts), (0..600).map(|row| ring.point(row).0.0));
        for point in edges.flat_map(|it| [it, it + 1]).chain([0, u32::MAX]).map(Point) {
            let at = index.find(point).unwrap();
            assert!(parts[at].contains(point));
            assert_eq!(lists[at][0], ring.owner(point));
            assert!(ring.replicas(point).iter().all(|node| lists[at].contains(node)));
        }
        assert_eq!(ArcIndex::new(&parts[1..]).find(parts[0].first()), None);
    }
}
