//! Takes all members through the stages of a migration from coordinators to the replicated log.
//!
//! A migration belongs to one roster, and only the next decision ends it. That is the upgrade once all replicas are equal. Any
//! other decision cancels it, and the coordinators go on. `docs/internals/migration.md` states the rules.

use std::collections::BTreeMap;
use std::time::Duration;

use super::log_lines::log;
use super::{ClusterManager, ManagerEffect};
use crate::manager_notice::ManagerNotice;
use crate::message::{MigrationMessage, MigrationStage, NodeMessage};
use crate::roster::Roster;
use crate::roster_consensus::ConsensusEvent;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::has_groups;
use ringlane_cluster_types::quorum::AgreedQuorums;
use ringlane_types::time::Instant;

/// The next round cancels a migration that has paused the requests for this long.
const PAUSE_MAX: Duration = Duration::from_millis(1500);

/// A node's knowledge of the migration under its roster.
#[derive(Debug, Default)]
pub(super) struct Migration {
    cores: BTreeMap<usize, MigrationStage>,
    members: BTreeMap<NodeKey, MigrationStage>,
    /// The stage that all members have reached.
    agreed: MigrationStage,
    paused_at: Option<Instant>,
}

/// The stage that all of `count` parties have reached, given the reports so far.
fn common<K>(reports: &BTreeMap<K, MigrationStage>, count: usize) -> MigrationStage {
    let failure = reports.values().find(|stage| **stage == MigrationStage::Failed);
    failure
        .or(reports.values().min().filter(|_| reports.len() == count))
        .copied()
        .unwrap_or_default()
}

impl ClusterManager {
    /// Whether this member would leave the coordinators with the upgrade.
    pub(super) fn needs_migration(&self) -> bool {
        has_groups(self.settings.membership.link_version)
            && self.is_in_roster()
            && self.roster().is_some_and(|roster| !roster.spreads_log())
    }

    /// Whether the members are making their replicas equal.
    pub fn is_migrating(&self) -> bool {
        self.migration.is_some()
    }

    /// Whether the upgrade may be decided, as far as the replicas are concerned.
    pub(super) fn has_migrated(&self) -> bool {
        !self.needs_migration()
            || self.migration.as_ref().is_some_and(|it| it.agreed == MigrationStage::Equal)
    }

    /// Begins the migration under the roster with this digest, if one is needed and has not begun.
    pub(super) fn join_migration(
        &mut self,
        stamp: u64,
        effects: &mut Vec<ManagerEffect>,
    ) -> Option<&mut Migration> {
        self.roster().filter(|roster| roster.digest() == stamp && self.needs_migration())?;
        Some(self.migration.get_or_insert_with(|| {
            log(effects, false, stamp, "comparing all replicas, to finalize the upgrade".into());
            effects
                .push(ManagerEffect::Notice(ManagerNotice::Migration(MigrationStage::Comparing)));
            Migration::default()
        }))
    }

    pub(super) fn on_core_migrated(
        &mut self,
        core: usize,
        stamp: u64,
        stage: MigrationStage,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        if let Some(migration) = self.join_migration(stamp, effects) {
            migration.cores.insert(core, stage);
            self.report_migration(now, effects);
        }
    }

    /// Sends this node's stage to the others. Called every round, since a message can be lost.
    pub(super) fn report_migration(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        let Some((migration, roster)) = self.migration.as_ref().zip(self.roster()) else { return };
        let stamp = roster.digest();
        let stage = common(&migration.cores, self.settings.core_count);
        self.send_to_all(
            &NodeMessage::Migration { stamp, message: MigrationMessage::Reached(stage) },
            effects,
        );
        self.on_member_migrated(self.identity().key, stamp, stage, now, effects);
    }

    pub(super) fn on_member_migrated(
        &mut self,
        node: NodeKey,
        stamp: u64,
        stage: MigrationStage,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let Some(roster) = self.roster().filter(|it| it.member(node).is_some()).cloned() else {
            return;
        };
        let Some(migration) = self.join_migration(stamp, effects) else { return };
        migration.members.entry(node).and_modify(|it| *it = stage.max(*it)).or_insert(stage);
        let agreed = common(&migration.members, roster.members().len());
        if std::mem::replace(&mut migration.agreed, agreed) != agreed
            && agreed != MigrationStage::Failed
        {
            migration.paused_at.get_or_insert(now);
            effects.push(ManagerEffect::Notice(ManagerNotice::Migration(agreed)));
        }
        if let Some(why) = self.migration_obstacle(&roster, now) {
            log(effects, true, stamp, format!("cancelling `cluster finalize`, because {why}"));
            // The same quorums again make a decision that changes nothing.
            let AgreedQuorums { write, read, .. } = roster.quorums;
            self.set_quorums(write, read, now, effects);
        } else if let Some(upgrade) = self.upgrade() {
            self.agree(ConsensusEvent::RequestChange(upgrade), now, effects);
        }
    }

    fn migration_obstacle(&self, roster: &Roster, now: Instant) -> Option<String> {
        let Migration { agreed, paused_at, .. } = self.migration.as_ref()?;
        if let Some(member) = roster.members().iter().find(|it| !self.is_present(it)) {
            Some(format!("node {} is not alive", member.id))
        } else if *agreed == MigrationStage::Failed {
            Some("keys were flushed, keys change faster than they can be compared, or a node is full".into())
        } else {
            let is_late = paused_at.is_some_and(|at| now.since(at) >= PAUSE_MAX);
            is_late.then(|| {
                "the replicas have not become equal in time: check that all have free memory".into()
            })
        }
    }

    /// Ends the migration, whatever `roster` has decided.
    pub(super) fn end_migration(&mut self, roster: &Roster) {
        self.migration = None;
        if roster.spreads_log() {
            // The log needs no tombstones, so stored data is never too old for it.
            self.has_left_quorums = true;
            self.tombstone_horizon = Instant::default();
            self.freshness.horizon = Instant::default();
            self.freshness
                .recovery_metadata
                .iter_mut()
                .for_each(|it| it.horizon = Instant::default());
        }
    }

    /// Whether this node has left the coordinators, but its cluster has restarted with them. Logs that.
    pub(super) fn is_ahead_of_cluster(&self, effects: &mut Vec<ManagerEffect>) -> bool {
        let is_ahead = self.has_left_quorums && self.roster().is_some_and(|it| !it.spreads_log());
        if is_ahead {
            let text = if self.is_router() {
                "not routing: the cluster has restarted with data from before `cluster finalize`; restart this router"
            } else {
                "not joining: this node's data is from after `cluster finalize`, and the cluster's is from \
                before it; stop all nodes and start them together, or move this node's data away"
            };
            log(effects, true, self.identity().key.0, text.into());
        }
        is_ahead
    }
}
