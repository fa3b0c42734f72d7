//! Full restart: bootstraps a cluster that was stopped as a whole from the data that its nodes have
//! persisted.
//!
//! The newest data names the former members, and a majority of them must return with data. A strict
//! cluster (W + R > N) also waits for enough members that their data includes every acknowledged
//! write. All nodes with usable data are in the first membership together, and copy their ranges
//! from each other before they serve a key, so it does not matter which node held the key last. The
//! other nodes join like any returning node.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::{ClusterManager, Known, ROUND_PERIOD, SteeringRefusal};
use crate::membership::JOIN_PERIOD;
use crate::roster::{MemberData, RosterMember};
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_types::time::Instant;

/// How long to wait for former members whose data is not essential.
pub(super) const PATIENCE: Duration = Duration::from_secs(20);

const _: () = assert!(PATIENCE.as_secs() > JOIN_PERIOD.as_secs(), "a cluster that lives finds it");

/// The mutually compatible persisted data of the nodes that have no cluster.
#[derive(Debug)]
pub(super) struct Heritage {
    pub lineage: u64,
    pub horizon: Instant,
    pub flushed: Flushed,
    /// The highest link version that the cluster is known to have reached.
    pub link_version: u16,
    /// The nodes whose data is usable.
    pub founders: Vec<RosterMember>,
    /// The former members whose data is absent or unusable.
    lacking: Vec<Arc<str>>,
    /// The nodes that have data of this cluster, usable or not.
    pub witnesses: Vec<NodeKey>,
    /// The member lists that may be the latest: that of the newest data, and its subsets.
    memberships: Vec<Vec<Arc<str>>>,
}

impl Heritage {
    /// Returns `None` if no node has data.
    fn of(mut brought: Vec<(&RosterMember, &RecoveryMetadata)>) -> Option<Self> {
        let count = |lineage| brought.iter().filter(|(_, data)| data.lineage == lineage).count();
        let rank = |data: &&RecoveryMetadata| Reverse((count(data.lineage), data.current_until));
        let newest = brought.iter().map(|(_, data)| *data).min_by_key(rank)?;
        brought.retain(|(_, data)| data.lineage == newest.lineage);
        let link_version = brought.iter().map(|(_, data)| data.link_version).max()?;
        let witnesses = brought.iter().map(|(member, _)| member.key).collect();
        let mut memberships = Vec::from_iter(brought.iter().map(|(_, data)| data.members.clone()));
        memberships.dedup();
        memberships.retain(|ids| ids.iter().all(|id| newest.members.binary_search(id).is_ok()));
        let horizons = brought.iter().map(|(_, data)| data.lost_tombstones_until());
        let horizon = horizons.max()?;
        let mut flushed = Flushed::NOTHING;
        for (_, data) in &brought {
            flushed.add(&data.flushed);
        }
        brought.retain(|(_, data)| data.current_until >= horizon);
        let is_lacking = |id: &&Arc<str>| brought.iter().all(|(_, data)| data.node != **id);
        let lacking = newest.members.iter().filter(is_lacking).cloned().collect();
        let founder = |(member, _): &(&RosterMember, _)| RosterMember {
            data: MemberData::BOOTSTRAP,
            ..(*member).clone()
        };
        let founders = brought.iter().map(founder).collect();
        Some(Self {
            lineage: newest.lineage,
            horizon,
            flushed,
            link_version,
            founders,
            lacking,
            witnesses,
            memberships,
        })
    }
}

impl ClusterManager {
    /// Whether this node has stored data that belongs to a cluster.
    pub fn has_cluster_data(&self) -> bool {
        self.freshness.recovery_metadata.is_some()
    }

    /// Combines the persisted data of this node and the other live nodes.
    pub(super) fn heritage(&self, now: Instant) -> Option<Heritage> {
        let entry = self.own_entry();
        let own = self.freshness.recovery_metadata.as_ref().map(|data| (&entry, data));
        let others = self.returning.others.values().map(|(member, data)| (member, data));
        let others =
            others.filter(|(member, data)| self.is_boot_alive(member) && !data.is_ahead_of(now));
        Heritage::of(own.into_iter().chain(others).collect())
    }

    /// Returns a live node that has not recently reported having no cluster. That node may have
    /// bootstrapped a cluster while it was cut off, and a second bootstrap would cost one of the
    /// two clusters its data.
    pub(super) fn unheard_beside_data(&self, now: Instant) -> Option<Arc<str>> {
        let is_unheard = |known: &&Known| {
            let heard = self.rebalancing.status(known.identity.key).and_then(|status| status.heard);
            heard.is_none_or(|heard| heard < known.since || now.since(heard) > 2 * ROUND_PERIOD)
        };
        self.heritage(now).and(self.living().find(is_unheard)).map(|it| it.identity.id.clone())
    }

    /// Returns the former members to wait for, given that this node started at `started`.
    pub(super) fn awaited_members(&self, now: Instant, started: Instant) -> Vec<String> {
        let Some(Heritage { lacking, witnesses, memberships, .. }) = self.heritage(now) else {
            return Vec::new();
        };
        let missing = |ids: &Vec<_>| self.missing_for_majority(ids, |key| witnesses.contains(&key));
        let mut awaited = BTreeSet::from_iter(memberships.iter().flat_map(missing));
        let replication = self.settings.replication;
        let patience = match !self.settings.mode.prefers_availability()
            && lacking.len() >= replication.copies_at_least()
        {
            true if self.gives_up_on_holders() => self.settings.membership.forget_after,
            true => Duration::MAX,
            false => PATIENCE,
        };
        if now.since(started) < patience {
            awaited.extend(lacking.into_iter().filter(|id| self.is_missing(NodeKey::of(id))));
        }
        awaited.iter().map(|id| id.to_string()).collect()
    }

    /// Checks that the operator may declare `node` lost while this node waits to bootstrap.
    pub(super) fn abandonable(
        &self,
        node: NodeKey,
        is_forced: bool,
    ) -> Result<NodeKey, SteeringRefusal> {
        let others = self.returning.others.values().map(|(_, data)| data);
        let mut ids =
            others.chain(&self.freshness.recovery_metadata).flat_map(|it| &it.members).peekable();
        if ids.peek().is_none() {
            Err(SteeringRefusal::NoCluster)
        } else if !ids.any(|id| NodeKey::of(id) == node) {
            Err(SteeringRefusal::NotAMember)
        } else if !self.is_missing(node) && !self.majority.abandoned.contains(&node) {
            Err(SteeringRefusal::IsAlive)
        } else if is_forced {
            Ok(node)
        } else {
            Err(SteeringRefusal::MayHoldOnlyCopies)
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::roster::tests::member;
    use ringlane_cluster_types::flushed::Flushed;
    use ringlane_cluster_types::link::VERSION;
    use ringlane_cluster_types::version::Version;
    use ringlane_types::key::Databases;

    /// That of `node` among `members`, at these seconds.
    pub(in crate::manager) fn recovery_metadata(
        node: &str,
        members: &[&str],
        horizon: u64,
        until: u64,
    ) -> RecoveryMetadata {
        let [horizon, current_until] = [horizon, until].map(|s| Instant::from_millis(s * 1000));
        RecoveryMetadata {
            lineage: 7,
            node: node.into(),
            members: members.iter().map(|id| Arc::from(*id)).collect(),
            current_until,
            horizon,
            flushed: Flushed::of(Databases::ALL, Version::at(horizon)),
            newest: Version::at(current_until),
            link_version: VERSION,
        }
    }

    /// The founders, and the former members whose data is lacking.
    fn outcome(brought: &[RecoveryMetadata]) -> (String, String) {
        let members: Vec<_> = brought.iter().map(|data| member(&data.node, 2)).collect();
        let heritage = Heritage::of(members.iter().zip(brought).collect()).unwrap();
        (heritage.founders.iter().map(|it| &*it.id).collect(), heritage.lacking.concat())
    }

    #[test]
    fn the_newest_data_names_the_members() {
        let first = recovery_metadata("a", &["a", "b", "c", "d"], 0, 100);
        let last = recovery_metadata("b", &["b", "c"], 0, 200);
        assert_eq!(outcome(&[first, last]), ("ab".into(), "c".into()));
    }

    #[test]
    fn data_from_before_the_tombstones_of_another_is_left_out() {
        let all = ["a", "b", "c"];
        let brought = [("a", 0, 100), ("b", 101, 200), ("c", 50, 101)];
        let brought =
            brought.map(|(id, horizon, until)| recovery_metadata(id, &all, horizon, until));
        assert_eq!(outcome(&brought), ("bc".into(), "a".into()));
    }

    #[test]
    fn a_node_that_brings_a_part_of_its_data_is_a_founder_and_is_lacking() {
        let all = ["a", "b", "c"];
        let (whole, mut partial) =
            (recovery_metadata("a", &all, 0, 100), recovery_metadata("b", &all, 0, 200));
        partial.mark_partial();
        let (a, b) = (member("a", 2), member("b", 2));
        let heritage = Heritage::of(vec![(&a, &whole), (&b, &partial)]).unwrap();
        assert_eq!((heritage.founders.len(), heritage.lacking.concat()), (2, "bc".into()));
    }

    #[test]
    fn a_node_that_ran_on_alone_does_not_outdate_the_others() {
        let all = ["a", "b"];
        let brought =
            [recovery_metadata("a", &all, 900, 100), recovery_metadata("b", &all, 0, 200)];
        assert_eq!(outcome(&brought), ("ab".into(), String::new()));
    }

    #[test]
    fn the_cluster_of_most_nodes_is_continued() {
        let all = ["a", "b", "c"];
        let foreign = RecoveryMetadata { lineage: 8, ..recovery_metadata("a", &["a"], 800, 900) };
        let brought =
            [foreign, recovery_metadata("b", &all, 0, 100), recovery_metadata("c", &all, 0, 100)];
        assert_eq!(outcome(&brought), ("bc".into(), "a".into()));
    }
}
