//! Preference lists: which nodes replicate the keys of a ring point, and in which order.
//!
//! The replicas are the next distinct nodes clockwise, but a zone gets a second replica only when
//! every zone has one, a third only when every zone that is large enough has two, and so on. A node
//! without a zone is a zone of its own. Among the chosen nodes, a node that an operator has
//! promoted (`cluster promote`) comes first.

use std::cmp::Reverse;
use std::collections::HashMap;

use arrayvec::ArrayVec;

use crate::{NodeIndex, REPLICAS_MAX, RingNode};

/// What is needed to compute preference lists of one length.
pub(crate) struct Preference<'r> {
    nodes: &'r [RingNode],
    /// For each node, the index of the first node in its zone.
    zones: Vec<usize>,
    /// The length of a list after each round; the last entry is the full length.
    lengths: Vec<usize>,
}

impl<'r> Preference<'r> {
    /// Prepares lists of length `len`. At least `len` of `nodes` must have points.
    pub(crate) fn new(nodes: &'r [RingNode], len: usize) -> Self {
        let mut firsts = HashMap::new();
        let zone = |(at, node): (usize, &'r RingNode)| match &*node.zone {
            "" => at,
            zone => *firsts.entry(zone).or_insert(at),
        };
        let zones: Vec<usize> = nodes.iter().enumerate().map(zone).collect();
        let mut sizes = vec![0; nodes.len()];
        for (node, zone) in nodes.iter().zip(&zones) {
            sizes[*zone] += usize::from(node.weight > 0);
        }
        let capacity = |round: usize| sizes.iter().map(|size| round.min(*size)).sum::<usize>();
        let lengths: Vec<usize> = (1..=len).map(|round| capacity(round).min(len)).collect();
        assert!(lengths.last() == Some(&len), "there are enough nodes");
        Self { nodes, zones, lengths }
    }

    /// The list of the point at `start`.
    pub(crate) fn list(
        &self,
        points: &[(u32, NodeIndex)],
        start: usize,
    ) -> ArrayVec<NodeIndex, REPLICAS_MAX> {
        let zone = |node: NodeIndex| self.zones[usize::from(node.0)];
        let mut list = ArrayVec::new();
        for (round, &len) in self.lengths.iter().enumerate() {
            for &(_, node) in points[start..].iter().chain(&points[..start]) {
                if list.len() == len {
                    break;
                }
                let neighbours = list.iter().filter(|other| zone(**other) == zone(node));
                if neighbours.count() <= round && !list.contains(&node) {
                    list.push(node);
                }
            }
        }
        list.sort_by_key(|node| Reverse(self.nodes[usize::from(node.0)].rank));
        list
    }
}
