//! Starts a new boot (incarnation) within the same process, for a node that must give up its
//! membership.

use std::sync::Arc;

use rand::RngExt;

use super::bootstrap::Bootstrap;
use super::liveness::link_loss_probes::LinkLossProbes;
use super::log_lines::log;
use super::outdated::Standing;
use super::rebalancing::Rebalancing;
use super::{ClusterManager, ManagerEffect, liveness};
use crate::manager_notice::ManagerNotice;
use crate::membership::{Membership, MembershipEvent};
use crate::roster_consensus::RosterConsensus;
use ringlane_cluster_types::identity::{Boot, Identity};
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_types::time::Instant;

impl ClusterManager {
    /// Drops the data for this reason, and joins the cluster as a node that has just started.
    pub(super) fn restart_empty(
        &mut self,
        why: &str,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        effects.push(ManagerEffect::DataRejected(why.into()));
        self.restart(why, None, now, effects);
    }

    /// Joins the cluster as a node that has just started with the `kept` data.
    pub(super) fn restart(
        &mut self,
        why: &str,
        kept: Option<RecoveryMetadata>,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let old = self.identity().clone();
        let boot = Boot(now.as_millis().max(old.boot.0 + 1));
        assert!(boot > old.boot, "what this node was promised as its former self is over");
        log(effects, true, old.key.0, why.into());
        let identity = Identity::new(&old.id, boot, old.gossip, old.link);
        // Live nodes are found again through these.
        let mut settings = self.settings.membership.clone();
        settings.join = self.join_addresses();
        let alive = self.known.values().filter(|known| known.alive);
        settings.join.extend(alive.map(|known| known.identity.gossip));
        self.membership = Membership::new(identity, &settings, self.seed.random());
        self.membership.follow(self.affiliation(), now);
        self.consensus = RosterConsensus::new(old.key, boot, self.seed.random());
        let routers =
            std::mem::take(&mut self.routers).into_iter().map(|(key, it)| (key, it.known));
        for (node, known) in std::mem::take(&mut self.known).into_iter().chain(routers) {
            self.health_checks.end(node, effects);
            liveness::unlink(node, &known.identity, effects);
        }
        self.link_loss_probes = LinkLossProbes::default();
        self.view = None;
        self.gone.clear();
        self.rebalancing = Rebalancing::new(self.settings.core_count);
        self.bootstrap = None;
        self.departures = Default::default();
        self.standing = Standing::New;
        self.loaded_logs = Default::default();
        (self.returning, self.freshness, self.majority, self.migration) = Default::default();
        // The next cluster may be another one, and announces its own.
        let flushes = std::mem::take(&mut self.delayed_flushes);
        self.loaded_flushes = kept.as_ref().map(|data| (data.lineage, flushes));
        let notice = ManagerNotice::Restarted { boot, kept: kept.clone().map(Arc::new) };
        effects.push(ManagerEffect::Notice(notice));
        if let Some(recovery_metadata) = kept {
            self.restore(recovery_metadata);
        }
        effects.push(ManagerEffect::Notice(ManagerNotice::Flushed(self.flushed)));
        self.bootstrap = Some(Bootstrap::new(now));
        self.gossip(MembershipEvent::Start, now, effects);
    }
}
