//! With several groups, keeps a core's writes within the memory that its followers have set aside for it.
//!
//! A write that exceeds the core's share changes nothing, and waits. It is executed again at each of its checks, and
//! when the core gets the *permit*, with which it may use most of the followers' free memory.

use std::collections::BTreeMap;

use crate::store::ReplicaStore;
use crate::topology::Topology;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_types::GrowthLimit;
use ringlane_types::key::Key;

/// By how much the uncommitted writes of a core may grow.
#[derive(Debug, Default)]
pub(crate) struct Growth {
    /// `None` if all nodes can evict.
    pub(crate) share: Option<u64>,
    /// While the core has the permit, the bytes that each node can store.
    pub(crate) permit: Option<BTreeMap<NodeKey, u64>>,
    pub(crate) wants_permit: bool,
}

impl Growth {
    /// Limits the next write, which is to `key`.
    #[inline]
    pub(crate) fn begin_write(
        &self,
        key: Key<'_>,
        topology: &Topology,
        store: &mut impl ReplicaStore,
    ) {
        if let Some(share) = self.share {
            store.limit_growth(match &self.permit {
                None => GrowthLimit::Share(share),
                Some(spaces) => least_space(spaces, key, topology),
            });
        }
    }

    /// Lifts that limit. Returns whether the write has exceeded the share.
    #[inline]
    pub(crate) fn end_write(&mut self, store: &mut impl ReplicaStore) -> bool {
        if self.share.is_none() {
            return false;
        }
        let has_exceeded = store.has_exceeded_share();
        store.limit_growth(GrowthLimit::None);
        self.wants_permit |= has_exceeded;
        has_exceeded
    }
}

/// The least space among the members of the group of `key`.
#[cold]
fn least_space(spaces: &BTreeMap<NodeKey, u64>, key: Key<'_>, topology: &Topology) -> GrowthLimit {
    let members = topology.present_in_group(topology.point_of(key));
    let least = members.into_iter().filter_map(|(node, _)| spaces.get(&node).copied()).min();
    least.map_or(GrowthLimit::None, GrowthLimit::Space)
}
