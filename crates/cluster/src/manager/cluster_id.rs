//! Determines this node's cluster id, and handles a received member list (roster) that belongs to
//! another cluster or to a second bootstrap of this cluster.

use std::sync::Arc;

use super::{ClusterManager, ManagerEffect};
use crate::affiliation::Affiliation;
use crate::roster::{MemberData, Roster};
use ringlane_cluster_types::identity::{Identity, NodeKey};
use ringlane_cluster_types::link::VERSION_MIN;
use ringlane_types::time::Instant;

impl ClusterManager {
    /// The cluster of this node's roster, or else of its data. A router has none.
    pub fn affiliation(&self) -> Affiliation {
        let Some(roster) = self.roster().filter(|_| !self.is_router()) else {
            let stored = self.freshness.recovery_metadata.as_ref();
            return stored.map_or(Affiliation::None, |data| Affiliation::Permanent(data.lineage));
        };
        let replication = self.settings.replication;
        let cannot_write_alone =
            !self.settings.mode.prefers_availability() && replication.write_quorum() > 1;
        let needs_majority = self.needs_majority();
        if roster.is_initial() && (cannot_write_alone || !needs_majority && self.names_nobody()) {
            Affiliation::Provisional(roster.lineage)
        } else if needs_majority {
            Affiliation::Permanent(roster.lineage)
        } else {
            Affiliation::Disposable(roster.lineage)
        }
    }

    /// Whether the cluster is strict or persistent, so that no side of a split may be discarded.
    pub(super) fn needs_majority(&self) -> bool {
        let mut members = self.roster().into_iter().flat_map(|roster| roster.members());
        !self.settings.mode.prefers_availability()
            || self.settings.keeps_data
            || members.any(|member| member.data != MemberData::Volatile)
    }

    /// Handles a received roster if the cluster ids decide its fate. Returns whether they did.
    pub(super) fn intercept_roster(
        &mut self,
        other: &Roster,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) -> bool {
        match self.affiliation() {
            Affiliation::Permanent(id) => id != other.lineage,
            Affiliation::Provisional(id) if id != other.lineage && !other.is_initial() => {
                self.yield_to(other, now, effects);
                true
            }
            _ => false,
        }
    }

    /// Handles the chain of a node that has bootstrapped the same stored cluster a second time, as
    /// one can after a pause or partition. Returns whether that has decided the chain's fate.
    ///
    /// A bootstrap takes effect only when all of its founders follow it. A node therefore gives
    /// way only if its own bootstrap has lost a founder to the other one.
    pub(super) fn intercept_rival_bootstrap(
        &mut self,
        from: NodeKey,
        chain: &[Arc<Roster>],
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) -> bool {
        let (Some(own), Some(first), Some(last)) =
            (self.consensus.first_roster(), chain.first(), chain.last())
        else {
            return false;
        };
        let is_rival = (first.epoch, first.lineage) == (1, own.lineage)
            && first.digest() != own.digest()
            && first.link_version().min(own.link_version()) > VERSION_MIN
            && first.restored_after(None).any(|it| own.has(it.key, it.boot));
        let is_own_unused = self.roster() == Some(own) && self.rebalancing.own_settled() == 0;
        let is_other_unused =
            last.epoch == 1 && self.rebalancing.status(from).is_none_or(|it| it.settled == 0);
        if !is_rival || !is_own_unused && !is_other_unused {
            return false;
        }
        let Identity { key, boot, .. } = *self.identity();
        let has_lost_founder = own.member(from).is_some_and(|it| self.is_boot_alive(it));
        let loses_tie = !first.has(key, boot) || last.supersedes(own);
        if is_own_unused && (!is_other_unused || has_lost_founder && loses_tie) {
            self.yield_to(last, now, effects);
        }
        true
    }

    /// Gives up this node's roster and joins the cluster of `winner`. Loaded data is kept if the
    /// roster never took effect here, and is then checked like that of any returning node.
    pub(super) fn yield_to(
        &mut self,
        winner: &Roster,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let is_unused = self.returning.is_unconfirmed() && self.rebalancing.own_settled() == 0;
        let kept = self.freshness.recovery_metadata.clone();
        if let Some(kept) = kept.filter(|data| is_unused && data.lineage == winner.lineage) {
            let why =
                "another node has bootstrapped this cluster too: joining with the loaded data";
            self.restart(why, Some(kept), now, effects);
        } else {
            let why = "joining a longer, diverged history of this cluster without data";
            self.restart_empty(why, now, effects);
        }
        self.membership.follow(Affiliation::Permanent(winner.lineage), now);
    }
}
