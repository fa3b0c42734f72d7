//! The published cluster map: its content, its version, and which nodes may publish it.

use serde_json::{Value, json};

use super::registry::{LocalView, NodeRecord, Registration};
use ringlane_ring::{Point, Ring, RingHash, RingNode, SLOTS, slot_point};

/// The map's key.
pub(super) const MAP: &str = "config";
/// The key of the publisher's election.
pub(super) const PUBLISHER: &str = "publisher";
/// Only this many of the oldest members campaign, because each candidate polls etcd.
const CANDIDATES_MAX: usize = 3;
/// A ring with more points is published without its ranges, as etcd takes 1.5 MiB by default.
const POINTS_MAX: usize = 20_000;

/// What matters of a map that has been published.
#[derive(Clone, Debug, Default)]
pub(super) struct Published {
    cluster_id: Option<String>,
    version: u64,
    epoch: u64,
    /// The data nodes.
    pub nodes: Vec<NodeRecord>,
}

impl Published {
    /// Parses a stored value. Missing and invalid fields count as empty.
    pub(super) fn parse(value: &[u8]) -> Self {
        let map: Value = serde_json::from_slice(value).unwrap_or_default();
        let nodes = map["nodes"].as_array().into_iter().flatten();
        Self {
            cluster_id: map["cluster_id"].as_str().map(Into::into),
            version: map["version"].as_u64().unwrap_or(0),
            epoch: map["epoch"].as_u64().unwrap_or(0),
            nodes: nodes.filter_map(NodeRecord::of_data_node).collect(),
        }
    }

    /// Keeps the higher version of two maps.
    pub(super) fn remember(&mut self, other: Self) {
        if other.version >= self.version {
            *self = other;
        }
    }

    /// The version under which `local` may replace this map: its epoch, plus what keeps the version
    /// from falling when epochs start again. `None` if this node lags behind the map, or if the
    /// map's nodes still run as another cluster.
    pub(super) fn next_version(
        &self,
        local: &LocalView,
        registered: &[Registration],
    ) -> Option<u64> {
        let (epoch, cluster_id) = (local.view.as_ref()?.epoch(), local.cluster_id());
        let is_mapped = |node: &NodeRecord| self.nodes.iter().any(|it| it.is_same_boot(node));
        // A full restart keeps the cluster id, but no boot.
        if self.cluster_id == cluster_id && local.nodes.iter().any(is_mapped) {
            return Some(self.version.saturating_add(epoch.checked_sub(self.epoch)?));
        }
        let runs = |it: &Registration| it.cluster_id == self.cluster_id && is_mapped(&it.node);
        (!registered.iter().any(runs)).then(|| epoch.max(self.version.saturating_add(1)))
    }
}

/// Whether this node campaigns for publishing. A leader stays one regardless of its age.
pub(super) fn is_candidate(local: &LocalView, registered: &[Registration], leads: bool) -> bool {
    let cluster_id = local.cluster_id();
    let members = registered.iter().filter(|it| it.cluster_id == cluster_id).map(|it| &it.node);
    let (alive, dead): (Vec<_>, Vec<_>) = members.partition(|it| local.alive.contains(&it.id));
    let is_member = local.view.as_ref().is_some_and(|view| {
        view.roster()
            .members()
            .iter()
            .any(|it| it.id == local.own.id && it.boot.0 == local.own.boot)
    });
    // Nodes that seem dead but renew their leases have left this node behind in a partition.
    let is_cut_off = dead.len() > alive.len();
    let older = alive.iter().filter(|it| (it.boot, &it.id) < (local.own.boot, &local.own.id));
    is_member && !is_cut_off && (leads || older.count() < CANDIDATES_MAX)
}

/// Encodes the map of a node that has a view.
pub(super) fn render(local: &LocalView, ring: &Ring, version: u64) -> Vec<u8> {
    let (name, ranges) = match ring.parameters().hash {
        RingHash::Slots => ("slots", Some(slots(ring))),
        _ => ("ranges", (ring.point_count() <= POINTS_MAX).then(|| positions(ring))),
    };
    let partition = |(at, node): (usize, &RingNode)| {
        let own = ranges.as_ref().map(|all| &all[at]);
        json!({ "id": node.id, "weight": node.weight, name: own })
    };
    let map = json!({
        "cluster_id": local.cluster_id(),
        "version": version,
        "epoch": ring.epoch(),
        "ring_hash": ring.parameters().hash.name(),
        "replicas": ring.parameters().replicas,
        "nodes": local.nodes.iter().map(NodeRecord::to_json).collect::<Value>(),
        "partitions": ring.nodes().iter().enumerate().map(partition).collect::<Value>(),
    });
    map.to_string().into()
}

/// The first and last number of each range, for each node of the ring.
type Ranges = Vec<Vec<[u32; 2]>>;

fn slots(ring: &Ring) -> Ranges {
    ranges(ring, (0..SLOTS).map(|slot| (slot.into(), ring.owner(slot_point(slot)).0)))
}

fn positions(ring: &Ring) -> Ranges {
    let points = (0..ring.point_count()).map(|row| ring.point(row).0);
    // The positions after the last point belong to the first.
    let points = points.chain([Point(u32::MAX)]);
    ranges(ring, points.map(|point| (point.0, ring.owner(point).0)))
}

/// Joins the pieces from 0 onwards, each given by its last number and its owner.
fn ranges(ring: &Ring, pieces: impl Iterator<Item = (u32, u16)>) -> Ranges {
    let (mut all, mut next) = (vec![Vec::<[u32; 2]>::new(); ring.nodes().len()], 0);
    for (last, owner) in pieces {
        if u64::from(last) < next {
            continue;
        }
        let own = &mut all[usize::from(owner)];
        match own.last_mut() {
            Some([_, end]) if u64::from(*end) + 1 == next => *end = last,
            _ => own.push([next as u32, last]),
        }
        next = u64::from(last) + 1;
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_ring::RingParameters;

    #[test]
    fn ranges_cover_the_ring_once_and_name_its_owners() {
        for (_, hash) in RingHash::NAMES {
            let nodes = [RingNode::new("a", 1), RingNode::new("b", 3), RingNode::new("c", 1)];
            let ring = Ring::new(1, RingParameters { hash, ..Default::default() }, nodes).unwrap();
            let (all, count, point): (_, u64, fn(u32) -> Point) = match hash {
                RingHash::Slots => (slots(&ring), SLOTS.into(), |slot| slot_point(slot as u16)),
                _ => (positions(&ring), 1 << 32, Point),
            };
            let lengths = all.iter().flatten().map(|[first, last]| u64::from(last - first) + 1);
            assert_eq!(lengths.sum::<u64>(), count);
            for (node, own) in (0..).zip(&all) {
                assert!(own.as_flattened().iter().all(|&at| ring.owner(point(at)).0 == node));
            }
        }
    }
}
