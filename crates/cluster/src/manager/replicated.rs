//! Tracks the period in which every write has reached all of its replicas, so that tombstones can
//! be dropped early.
//!
//! Each core knows this period for the writes that it coordinates, each node reports it to the
//! others, and each node notifies its cores of the period that holds for the whole cluster.
//! Tombstones from that period protect against nothing. Rejected alternative: an acknowledgement
//! for each tombstone, which would double the messages of a deletion and say nothing about older
//! writes that still wait in a hint.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{ClusterManager, ManagerEffect};
use crate::manager_notice::{ManagerNotice, Replicated};
use crate::message::NodeMessage;
use crate::roster::RosterMember;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_types::time::Instant;

/// How often a node reports to the other nodes and to its cores.
const REPORT_EVERY: Duration = Duration::from_secs(10);

/// The reports that the manager has received.
#[derive(Debug, Default)]
pub(super) struct Reports {
    cores: BTreeMap<usize, Replicated>,
    members: BTreeMap<NodeKey, Replicated>,
    /// When a member was last dead, or had not got its ranges.
    disturbed_at: Instant,
    report_at: Instant,
}

impl ClusterManager {
    /// A core of this node has reported.
    pub(super) fn core_replicated(&mut self, core: usize, replicated: Replicated) {
        assert!(core < self.settings.core_count, "core {core} is not of this node");
        self.replicated.cores.insert(core, replicated);
    }

    /// Another node has reported.
    pub(super) fn member_replicated(&mut self, node: NodeKey, replicated: Replicated) {
        if self.roster().is_some_and(|roster| roster.member(node).is_some()) {
            self.replicated.members.insert(node, replicated);
        }
    }

    /// Sends this node's period to the other nodes, and the cluster-wide period to its cores.
    /// Called every round.
    pub(super) fn report_replicated(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        let Some(roster) = self.roster().cloned() else { return };
        let me = self.identity().key;
        let others = || roster.members().iter().filter(|member| member.key != me);
        let all_alive = others().all(|member| self.is_boot_alive(member));
        if !(self.is_in_roster() && all_alive && self.is_rebalanced()) {
            self.replicated.disturbed_at = now;
        }
        let reports = &mut self.replicated;
        if now < reports.report_at || reports.cores.len() < self.settings.core_count {
            return;
        }
        reports.report_at = now.after(REPORT_EVERY);
        reports.members.retain(|node, _| roster.member(*node).is_some());
        let calm = Replicated { since: reports.disturbed_at.max(self.decided_at), until: now };
        let own = reports.cores.values().copied().fold(calm, Replicated::and);
        // A member that has not reported makes the intersection empty.
        let reported = |member: &RosterMember| reports.members.get(&member.key).copied();
        let all =
            others().map(|member| reported(member).unwrap_or_default()).fold(own, Replicated::and);
        self.send_to_all(&NodeMessage::Replicated { since: own.since, until: own.until }, effects);
        if all.since < all.until {
            effects.push(ManagerEffect::Notice(ManagerNotice::Replicated(all)));
        }
    }
}
