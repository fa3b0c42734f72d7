//! Computes how the hash ring distributes keys and replicas over its nodes, for
//! `ringlane cluster distribution` and the admin port.

use ringlane_ring::{Point, Ring};

/// Number of positions on the ring.
const PLACES: u64 = 1 << 32;

/// One node's shares, each from 0 to 1.
#[derive(Clone, Copy, Debug)]
pub struct RingShare {
    /// The node's share of the total weight.
    pub fair: f64,
    /// The share of keys for which the node is the first replica.
    pub first: f64,
    /// The node's share of all copies.
    pub copies: f64,
}

/// The shares of each node, in the ring's order of nodes. Exact: all keys between two points have the same replicas.
pub fn shares(ring: &Ring) -> Vec<RingShare> {
    let nodes = ring.nodes();
    let (mut first, mut copies) = (vec![0; nodes.len()], vec![0; nodes.len()]);
    let (last, _) = ring.point(ring.point_count() - 1);
    let mut from = i64::from(last.0) - PLACES as i64;
    for (point, _) in (0..ring.point_count()).map(|row| ring.point(row)) {
        let (places, replicas) = ((i64::from(point.0) - from) as u64, ring.replicas(point));
        first[usize::from(replicas[0].0)] += places;
        replicas.iter().for_each(|node| copies[usize::from(node.0)] += places);
        from = point.0.into();
    }
    let weight: u32 = nodes.iter().map(|node| node.weight).sum();
    let all_copies: u64 = copies.iter().sum();
    let of_node = |at: usize| RingShare {
        fair: f64::from(nodes[at].weight) / f64::from(weight),
        first: first[at] as f64 / PLACES as f64,
        copies: copies[at] as f64 / all_copies as f64,
    };
    (0..nodes.len()).map(of_node).collect()
}

/// Returns `count` evenly spaced positions on the ring.
pub fn evenly_spaced(count: u32) -> impl Iterator<Item = Point> {
    (0..count).map(move |sample| Point(sample * (u32::MAX / count)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_ring::{NodeIndex, RingHash, RingNode, RingParameters};

    #[test]
    fn shares_are_what_a_count_of_places_finds() {
        const SAMPLES: u32 = 1 << 15;
        for (_, hash) in RingHash::NAMES {
            let promoted = RingNode { rank: 1, ..RingNode::new("c", 1) };
            let nodes = [RingNode::new("a", 1), RingNode::new("b", 3), promoted];
            let parameters = RingParameters { hash, replicas: 2, ..RingParameters::default() };
            let ring = Ring::new(1, parameters, nodes).expect("valid");
            let counted = |is_it: &dyn Fn(Point) -> bool| {
                evenly_spaced(SAMPLES).filter(|at| is_it(*at)).count() as f64 / f64::from(SAMPLES)
            };
            let shares = shares(&ring);
            for (node, share) in (0..).map(NodeIndex).zip(&shares) {
                let copies = counted(&|at| ring.replicas(at).contains(&node)) / 2.0;
                assert!((share.first - counted(&|at| ring.owner(at) == node)).abs() < 0.003);
                assert!((share.copies - copies).abs() < 0.003, "{share:?}, {copies}");
            }
            assert_eq!(shares.iter().map(|share| share.first).sum::<f64>(), 1.0);
        }
    }
}
