//! How a ring spreads keys and copies over its nodes, for `ringlane cluster distribution` and the admin port.

use ringlane_ring::{Point, Ring};

/// Places on the circle that are looked at for the shares.
const SAMPLES: u32 = 1 << 17;

/// One node's shares, each from 0 to 1.
#[derive(Clone, Copy, Debug)]
pub struct RingShare {
    /// Of the weight.
    pub fair: f64,
    /// Of the keys: those of which it is the first replica.
    pub first: f64,
    /// Of all copies.
    pub copies: f64,
}

/// The shares of each node, in the ring's order of nodes.
pub fn shares(ring: &Ring) -> Vec<RingShare> {
    let nodes = ring.nodes();
    let (mut first, mut copies) = (vec![0u32; nodes.len()], vec![0u32; nodes.len()]);
    for point in evenly_spaced(SAMPLES) {
        let replicas = ring.replicas(point);
        first[usize::from(replicas[0].0)] += 1;
        replicas.iter().for_each(|node| copies[usize::from(node.0)] += 1);
    }
    let weight: u32 = nodes.iter().map(|node| node.weight).sum();
    let all_copies: u32 = copies.iter().sum();
    let share = |part: u32, all: u32| f64::from(part) / f64::from(all);
    let of_node = |at: usize| RingShare {
        fair: share(nodes[at].weight, weight),
        first: share(first[at], SAMPLES),
        copies: share(copies[at], all_copies),
    };
    (0..nodes.len()).map(of_node).collect()
}

/// This many places on the circle, at equal distances.
pub fn evenly_spaced(count: u32) -> impl Iterator<Item = Point> {
    (0..count).map(move |sample| Point(sample * (u32::MAX / count)))
}
