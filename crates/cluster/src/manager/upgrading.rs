//! Rolling upgrades: raises the cluster's agreed version of the inter-node protocol (the *link
//! version*) once every node speaks a higher one.
//!
//! The version never falls, because replicas may hold state that older messages cannot express.

use core::net::SocketAddr;

use super::ClusterManager;
use crate::roster::{RosterChange, RosterMember};

impl ClusterManager {
    /// The highest link version that this node shares with the node at a gossip address.
    pub fn link_version_with(&self, address: SocketAddr) -> u16 {
        self.membership.link_version_at(address).min(self.settings.membership.link_version)
    }

    /// The highest link version of all live nodes, including those that are joining or leaving.
    pub(super) fn common_link_version(&self) -> u16 {
        let versions = self.living().map(|known| self.link_version_with(known.identity.gossip));
        versions.min().unwrap_or(self.settings.membership.link_version)
    }

    /// Whether `member` speaks the roster's link version, or the one that a bootstrap would use.
    pub(super) fn speaks_link_version(&self, member: &RosterMember) -> bool {
        let version = self.link_version_with(member.gossip);
        self.roster().is_none_or(|roster| version >= roster.link_version())
    }

    /// The request to raise the link version, if all members are alive, settled and speak it.
    pub(super) fn upgrade(&self) -> Option<RosterChange> {
        let highest = self.settings.membership.link_version;
        let roster = self.roster().filter(|roster| roster.link_version() < highest)?;
        let version = self.common_link_version();
        (roster.members().iter().all(|it| self.is_present(it)) && self.is_rebalanced())
            .then_some(RosterChange::Upgrade { epoch: roster.epoch, version })
    }
}
