//! Rolling upgrades: raises the cluster's agreed version of the inter-node protocol (the *link
//! version*) when the operator *finalizes* the upgrade.
//!
//! Until then nodes of the previous release may join, so the upgrade can be rolled back. The version
//! never falls, because replicas may hold state that older messages cannot express.

use core::net::SocketAddr;

use super::{ClusterManager, ManagerEffect, SteeringRefusal};
use crate::roster::{RosterChange, RosterMember};
use ringlane_cluster_types::link;
use ringlane_types::time::Instant;

impl ClusterManager {
    /// The highest link version that this node shares with the node at a gossip address.
    pub fn link_version_with(&self, address: SocketAddr) -> u16 {
        link::common_version(
            self.membership.link_version_at(address),
            self.settings.membership.link_version,
        )
    }

    /// The highest link version of all live nodes, including those that are joining or leaving.
    pub(super) fn common_link_version(&self) -> u16 {
        let versions = self.living().map(|known| self.link_version_with(known.identity.gossip));
        versions.fold(self.settings.membership.link_version, link::common_version)
    }

    /// Whether `member` speaks the roster's link version, or the one that a bootstrap would use.
    pub(super) fn speaks_link_version(&self, member: &RosterMember) -> bool {
        let version = self.link_version_with(member.gossip);
        self.roster().is_none_or(|roster| link::speaks(version, roster.link_version()))
    }

    /// Whether the roster records the highest link version of this node.
    pub fn is_finalized(&self) -> bool {
        self.roster().is_some_and(|it| it.link_version() >= self.settings.membership.link_version)
    }

    /// Checks that all members are alive and settled, and that every node speaks this node's link
    /// version.
    ///
    /// # Errors
    /// The reason for the refusal.
    pub fn check_finalize(&self) -> Result<(), SteeringRefusal> {
        let roster = self.roster().filter(|_| self.is_in_roster());
        let members = roster.ok_or(SteeringRefusal::NoCluster)?.members();
        let highest = self.settings.membership.link_version;
        let mut nodes = self.living_with_routers().map(|known| &known.identity);
        if let Some(member) = members.iter().find(|it| !self.is_present(it)) {
            Err(SteeringRefusal::Absent(member.id.clone()))
        } else if let Some(old) = nodes.find(|it| self.link_version_with(it.gossip) < highest) {
            Err(SteeringRefusal::NotUpgraded(old.id.clone()))
        } else if !self.is_rebalanced() {
            Err(SteeringRefusal::Rebalancing)
        } else {
            Ok(())
        }
    }

    /// Says why the failure of half of the members is likely, if finalizing makes that stop the cluster.
    pub fn risk_of_finalizing(&self) -> Option<String> {
        let members = self.roster().filter(|_| self.needs_migration())?.members();
        let zones = std::collections::BTreeSet::from_iter(members.iter().map(|it| &it.zone));
        let layout = match members.len() {
            _ if zones.len() == 2 => "its members are in two zones".into(),
            count if count % 2 == 0 => format!("it has {count} members"),
            _ => return None,
        };
        Some(format!("{layout}, and afterwards exactly half of them can no longer take over"))
    }

    /// Requests the highest link version. The request ends with the current roster, so that it
    /// cannot overtake a rollback that begins later.
    pub(super) fn finalize(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        let roster = self.roster().filter(|_| self.check_finalize().is_ok());
        self.finalizing = roster.map(|roster| roster.digest());
        if let Some(stamp) = self.finalizing {
            self.join_migration(stamp, effects);
        }
        self.round(now, effects);
    }

    /// The request to raise the link version, while the operator's request is valid.
    pub(super) fn upgrade(&self) -> Option<RosterChange> {
        let roster = self.roster().filter(|roster| self.finalizing == Some(roster.digest()))?;
        let version = self.settings.membership.link_version;
        (!self.is_finalized() && self.has_migrated() && self.check_finalize().is_ok())
            .then_some(RosterChange::Upgrade { epoch: roster.epoch, version })
    }
}
