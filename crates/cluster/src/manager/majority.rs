//! Tracks whether this node reaches a majority, and which absent members the cluster may do
//! without.
//!
//! A cluster with strict quorums (W + R > N) or persistence acts only with a majority of its
//! members. No timeout overrides a missing majority, because a silent node may be serving on the
//! other side of a partition. Only the operator can declare such nodes lost.

pub(super) mod loaded_logs;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::bootstrap::REMEDY;
use super::log_lines::log;
use super::{ClusterManager, ManagerEffect};
use crate::manager_notice::{Attendance, ManagerNotice};
use crate::roster::{Roster, RosterMember};
use ringlane_cluster_types::identity::{Identity, NodeKey};
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_cluster_types::settings::FORGET_AFTER;
use ringlane_types::time::Instant;

/// Awaited members have this long after their return to have their data accepted.
const READMISSION_TIME: Duration = Duration::from_secs(60);

/// The manager's state about the presence of a majority.
#[derive(Debug, Default)]
pub(super) struct Majority {
    /// The nodes that the operator has declared lost, until they reappear.
    pub abandoned: BTreeSet<NodeKey>,
    /// `Some` while required members are missing.
    shortfall: Option<Attendance>,
    /// The horizon does not advance before this time, or it would outdate those members' data.
    pub holds_horizon_until: Instant,
    /// The last round with a majority.
    reached_at: Instant,
}

impl ClusterManager {
    /// Records whether this node reaches a majority of the members, and notifies the cores.
    pub(super) fn record_majority(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        let members = self.roster().map_or(&[][..], |roster| roster.members());
        let alive = members.iter().filter(|member| self.is_present(member)).count();
        let attendance = Attendance { alive, members: members.len() };
        let is_short = alive <= members.len() / 2;
        let is_waiting = is_short && self.needs_majority() || self.awaits_dead_holders();
        let shortfall = (is_waiting && self.is_in_roster()).then_some(attendance);
        if shortfall != self.majority.shortfall {
            if shortfall.is_some() {
                let absent = members.iter().filter(|member| !self.is_present(member));
                let absent = Vec::from_iter(absent.map(|member| &*member.id)).join(", ");
                let lack = if is_short { "no majority" } else { "some keys have no quorum" };
                log(
                    effects,
                    true,
                    NodeKey::of(lack).0,
                    format!("{lack} without {absent}: {REMEDY}"),
                );
            }
            self.majority.shortfall = shortfall;
            self.rebalancing.repeat_sweep();
            effects.push(ManagerEffect::Notice(ManagerNotice::Shortfall(shortfall)));
        }
        if shortfall.is_some() {
            self.majority.holds_horizon_until = now.after(READMISSION_TIME);
        }
        if is_short {
            self.majority_since = now;
        } else {
            self.majority.reached_at = now;
        }
    }

    /// Gives up a roster that the majority left behind before it restarted. Admitting those nodes
    /// to it would hide their newer writes and undo their deletions.
    pub(super) fn drop_obsolete_roster(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        let omits_this_node = |data: &RecoveryMetadata| {
            data.current_until > self.majority.reached_at.max(self.decided_at)
                && !data.members.contains(&self.identity().id)
        };
        let is_short = self.majority.shortfall.is_some_and(|it| it.alive <= it.members / 2);
        if is_short && self.waiting_data().any(omits_this_node) {
            let why = "the other members have forgotten this node: rejoining without data";
            self.restart_empty(why, now, effects);
        } else if self.is_in_roster() && self.lacks_majority() && self.has_missed_term() {
            let why = "the other members have gone on without this node before they restarted: \
                joining them with its data";
            self.restart(why, self.freshness.recovery_metadata.clone(), now, effects);
        } else if self.have_all_members_restarted() && !self.leaving && !self.is_router() {
            let why = "all members have restarted since they removed this node: joining them with \
                its data";
            self.restart(why, self.freshness.recovery_metadata.clone(), now, effects);
        }
    }

    /// Whether no process of the roster runs any more, and none of their successors has a roster. Those
    /// would wait for ever to join this one, on which nobody can vote.
    fn have_all_members_restarted(&self) -> bool {
        let has_restarted = |member: &RosterMember| {
            self.waits(member.key) && self.known[&member.key].identity.boot > member.boot
        };
        self.roster().is_some_and(|roster| roster.members().iter().all(has_restarted))
    }

    /// Whether at most half of the members are present.
    pub fn lacks_majority(&self) -> bool {
        let members = self.roster().map_or(&[][..], |roster| roster.members());
        2 * members.iter().filter(|member| self.is_present(member)).count() <= members.len()
    }

    /// Finds the members to remove: restarted, abandoned, or dead for `--forget-after`. A dead one goes
    /// at once if that is how a [restarted node](loaded_logs) restores the majority.
    pub(super) fn update_gone(&mut self, now: Instant) {
        let Some(roster) = self.consensus.roster() else { return };
        let has_ended = |member: &RosterMember| {
            self.majority.abandoned.contains(&member.key)
                || self.known.get(&member.key).is_some_and(|it| it.identity.boot > member.boot)
        };
        let members = roster.members();
        let is_urgent = self.lacks_majority()
            && self.has_every_write(roster)
            && self.may_take_over(roster, |key| self.waits_with_data(key));
        let has_expired = |member: &RosterMember| match self.known.get(&member.key) {
            // This node may have joined after the member's death, and so may never have heard of it.
            _ if is_urgent => self.is_missing(member.key),
            Some(it) => !it.alive && now.since(it.since) >= self.settings.membership.forget_after,
            None => false,
        };
        let mut gone = Vec::from_iter(members.iter().filter(|it| has_ended(it) || has_expired(it)));
        // With half or more of the members gone, a minority would decide alone.
        let is_takeover = |gone: usize| 2 * gone >= members.len() && self.needs_majority();
        if !gone.is_empty() && self.awaits_dead_holders()
            || is_takeover(gone.len())
                && !self.may_take_over(roster, |key| self.waits_with_data(key))
        {
            gone.retain(|member| has_ended(member));
            if is_takeover(gone.len()) && !self.may_take_over(roster, |key| self.waits(key)) {
                gone.clear();
            }
        }
        self.gone = gone.iter().map(|member| (member.key, member.boot)).collect();
        let Identity { key, boot, .. } = *self.identity();
        assert!(!self.gone.contains(&(key, boot)), "whoever decides is there");
    }

    /// Whether the members that have kept running may decide alone, because they are a majority
    /// together with the restarted nodes for which `counts` holds.
    fn may_take_over(&self, roster: &Roster, counts: impl Fn(NodeKey) -> bool) -> bool {
        let members = roster.members();
        if self.has_missed_term() {
            return false;
        }
        // A restarted node that has a roster may know of later decisions.
        if members.iter().any(|it| self.is_alive(it) && !self.is_present(it) && !self.waits(it.key))
        {
            return false;
        }
        let attends = |key| roster.member(key).is_some_and(|it| self.is_present(it)) || counts(key);
        let ids = Vec::from_iter(members.iter().map(|member| member.id.clone()));
        let includes_roster =
            |data: &RecoveryMetadata| ids.iter().all(|id| data.members.contains(id));
        // A node that left the roster by a graceful stop breaks the tie that it has caused.
        let breaks_tie = 2 * members.iter().filter(|it| attends(it.key)).count() == members.len()
            && self.waiting_data().any(includes_roster);
        // Every roster needs half of the members, so a larger roster is an earlier one. The roster
        // in data from before the latest decision is earlier too.
        let precedes =
            |data: &RecoveryMetadata| includes_roster(data) || data.current_until < self.decided_at;
        let has_half = 2 * members.iter().filter(|it| self.is_present(it)).count() >= members.len();
        // Data from before a boot that the roster names cannot know of a later roster.
        let is_earlier = |data: &RecoveryMetadata| {
            let member = roster.member(NodeKey::of(&data.node));
            member.is_some_and(|it| data.current_until < Instant::from_millis(it.boot.0))
        };
        (breaks_tie || self.missing_for_majority(&ids, attends).is_empty())
            && self
                .waiting_data()
                .filter(|data| !(has_half && !breaks_tie && precedes(data)))
                .filter(|data| !is_earlier(data))
                .all(|data| self.missing_for_majority(&data.members, attends).is_empty())
    }

    /// Those of `members` to wait for: none if a majority attends, and otherwise all that are
    /// neither alive nor abandoned.
    pub(super) fn missing_for_majority(
        &self,
        members: &[Arc<str>],
        attends: impl Fn(NodeKey) -> bool,
    ) -> Vec<Arc<str>> {
        if 2 * members.iter().filter(|id| attends(NodeKey::of(id))).count() > members.len() {
            return Vec::new();
        }
        members.iter().filter(|id| self.is_missing(NodeKey::of(id))).cloned().collect()
    }

    /// Whether a node may be running out of this node's reach.
    pub(super) fn is_missing(&self, node: NodeKey) -> bool {
        node != self.identity().key
            && !self.majority.abandoned.contains(&node)
            && self.known.get(&node).is_none_or(|known| !known.alive)
    }

    /// Whether the operator has chosen availability over the writes that only dead nodes hold.
    pub(super) fn gives_up_on_holders(&self) -> bool {
        self.settings.membership.forget_after < FORGET_AFTER
    }

    /// Whether dead members must keep their ranges, because they form a write quorum of some range
    /// and so may hold the only copies of acknowledged writes.
    pub(super) fn awaits_dead_holders(&self) -> bool {
        let replication = self.settings.replication;
        let Some(view) = &self.view else { return false };
        let is_dead = |member: &&RosterMember| self.is_missing(member.key);
        let (ring, quorum) = (view.ring(), replication.copies_at_least());
        !self.settings.mode.prefers_availability()
            && !self.gives_up_on_holders()
            && view.roster().members().iter().filter(is_dead).count() >= quorum
            && (0..ring.point_count()).any(|at| {
                let replicas = ring.replicas(ring.point(at).0);
                replicas.iter().map(|node| view.member(*node)).filter(is_dead).count() >= quorum
            })
    }

    /// Whether `member` is this node, or is alive in the boot that the roster names.
    pub(super) fn is_present(&self, member: &RosterMember) -> bool {
        (member.key, member.boot) == (self.identity().key, self.identity().boot)
            || self.is_boot_alive(member)
    }

    /// Whether a node is alive and has reported since its return that it has no roster.
    fn waits(&self, node: NodeKey) -> bool {
        let both = self.known.get(&node).zip(self.rebalancing.status(node));
        both.is_some_and(|(known, status)| {
            known.alive && status.epoch == 0 && status.heard >= Some(known.since)
        })
    }

    /// Whether a node without a roster has data of this cluster, and so a record of its members.
    pub(super) fn waits_with_data(&self, node: NodeKey) -> bool {
        let id = self.roster().map(|roster| roster.lineage);
        self.waits(node)
            && self.returning.others.get(&node).is_some_and(|(_, data)| Some(data.lineage) == id)
    }

    fn waiting_data(&self) -> impl Iterator<Item = &RecoveryMetadata> {
        let others = self.returning.others.iter();
        others.filter(|(node, _)| self.waits_with_data(**node)).map(|(_, (_, data))| data)
    }
}
