//! Freshness watermarks: the time up to which a member's data is current, and the time since which
//! the cluster has all tombstones (the *horizon*).
//!
//! On a node that persists its data, the first watermark goes to the cores, which save it as their
//! [`RecoveryMetadata`]. The horizon also goes to the other nodes, before each status message, so
//! that a returning node can learn from any member whether its data is too old.

use std::sync::Arc;
use std::time::Duration;

use super::outdated::UNNOTICED_MAX;
use super::{ClusterManager, ManagerEffect};
use crate::manager_notice::ManagerNotice;
use crate::message::NodeMessage;
use crate::roster::{MemberData, Roster, RosterMember};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_cluster_types::version::Version;
use ringlane_types::time::Instant;

/// A node that has heard no majority for this long may have missed writes.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// The time allowed for hints to deliver the missed writes.
const CATCH_UP: Duration = Duration::from_secs(30);

/// The manager's freshness state for its node's data and the cluster's tombstones.
#[derive(Debug, Default)]
pub(super) struct Freshness {
    /// The metadata of this node's data; `None` without data.
    pub recovery_metadata: Option<RecoveryMetadata>,
    /// Tombstones that arrived before this may be missing on some node.
    pub horizon: Instant,
    /// Tombstones do not expire, because anti-entropy is still reconciling restored data.
    pub holds_tombstones: bool,
    /// When a majority was last heard, and when the data is current again after a silence.
    heard: Option<Instant>,
    caught_up_at: Instant,
}

impl ClusterManager {
    /// Updates the horizon and the recovery metadata. Called every round.
    pub(super) fn advance_watermark(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        let Some(roster) = self.roster().filter(|_| self.is_in_roster()).cloned() else { return };
        // Tombstones that this process loaded or copied have aged only since its boot.
        let aged = now.before(self.settings.hint_age.saturating_add(UNNOTICED_MAX));
        let holds = self.freshness.holds_tombstones || now < self.majority.holds_horizon_until;
        if !holds && !self.has_left_quorums && aged.as_millis() >= self.identity().boot.0 {
            self.freshness.horizon = self.freshness.horizon.max(aged);
        }
        // Raising the horizon any earlier would outdate this node's own restored data.
        if !self.returning.is_unconfirmed() && !self.has_left_quorums {
            self.freshness.horizon =
                self.freshness.horizon.max(self.own_gap(roster.lineage).horizon);
        }
        if !self.settings.keeps_data {
            return;
        }
        let (current, is_rebalanced) = (self.current_at(&roster, now), self.is_rebalanced());
        let (node, flushed) = (self.identity().id.clone(), self.flushed);
        let recovery_metadata = self.freshness.recovery_metadata.get_or_insert(RecoveryMetadata {
            lineage: roster.lineage,
            node: Arc::default(),
            members: Vec::new(),
            current_until: now,
            horizon: Instant::default(),
            flushed,
            newest: Version::NONE,
            link_version: roster.link_version(),
        });
        if is_rebalanced {
            recovery_metadata.members.clear();
            recovery_metadata.node = node;
        }
        recovery_metadata.members.extend(roster.members().iter().map(|member| member.id.clone()));
        recovery_metadata.members.sort_unstable();
        recovery_metadata.members.dedup();
        recovery_metadata.current_until =
            recovery_metadata.current_until.max(current.unwrap_or_default());
        recovery_metadata.horizon = recovery_metadata.horizon.max(self.freshness.horizon);
        recovery_metadata.flushed = flushed;
        recovery_metadata.link_version = roster.link_version();
        let recovery_metadata = Arc::new(recovery_metadata.clone());
        effects.push(ManagerEffect::Notice(ManagerNotice::FreshnessWatermark(recovery_metadata)));
    }

    /// Returns the time up to which this member has seen all deletions, if known.
    fn current_at(&mut self, roster: &Roster, now: Instant) -> Option<Instant> {
        let me = self.identity().key;
        if self.returning.is_unconfirmed() || roster.member(me)?.is_replaced() {
            return None;
        }
        if self.settings.mode.prefers_availability() {
            // A node of a non-strict cluster accepts deletions even while isolated.
            return Some(now);
        }
        let heard = |member: &RosterMember| match member.key == me {
            true => Some(now),
            false => self.rebalancing.status(member.key)?.heard,
        };
        let mut times: Vec<_> = roster.members().iter().map(heard).collect();
        times.sort_unstable();
        let majority = times[(times.len() - 1) / 2]?;
        let before = self.freshness.heard.replace(majority);
        if before.is_some_and(|before| majority.since(before) > SILENCE_MAX) {
            self.freshness.caught_up_at = now.after(CATCH_UP);
        }
        (now >= self.freshness.caught_up_at).then_some(majority)
    }

    /// Broadcasts this node's status, preceded by the facts on old data needed to act on it.
    pub(super) fn send_status(&self, effects: &mut Vec<ManagerEffect>) {
        let (stamp, epoch) = self.roster().map_or((0, 0), |roster| (roster.digest(), roster.epoch));
        let (settled, flushed) = (self.rebalancing.own_settled(), self.flushed);
        let hot = &self.hot_here.to_bytes();
        let (mut status, mut horizon) = (Vec::new(), Vec::new());
        self.system_clock_message().iter().for_each(|message| message.write(&mut status));
        self.recollection().iter().for_each(|message| message.write(&mut status));
        NodeMessage::Status { stamp, epoch, settled, flushed, hot }.write(&mut status);
        self.clock_message().iter().for_each(|message| message.write(&mut status));
        // If all nodes stop, the first to return must await the others' data, not join the rest.
        if let Some(roster) = self.roster().filter(|_| !self.leaving)
            && (self.returning.has_met_any()
                || roster.members().iter().any(|member| member.data != MemberData::Volatile))
        {
            let (lineage, before) = (roster.lineage, self.freshness.horizon);
            NodeMessage::Horizon { lineage, before, gap: self.own_gap(lineage) }
                .write(&mut horizon);
        }
        let loaded_log = self.loaded_log_report();
        for to in self.living_with_routers().map(|known| known.identity.key) {
            effects.extend(loaded_log.clone().map(|bytes| ManagerEffect::Send { to, bytes }));
            let horizon = if self.is_unaware_member(to) { &[] } else { &horizon[..] };
            effects.push(ManagerEffect::Send { to, bytes: [horizon, &status].concat() });
        }
    }

    /// Whether `node` is on the roster and does not know it yet: then the roster has judged its data.
    fn is_unaware_member(&self, node: NodeKey) -> bool {
        self.rebalancing.status(node).is_none_or(|status| status.epoch == 0)
            && self.roster().and_then(|it| it.member(node)).is_some_and(|it| self.is_boot_alive(it))
    }
}
