//! Cluster membership handling of nodes that stop gracefully or are removed by `cluster forget`, so
//! that neither blocks the rebalancing of the other members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{ClusterManager, ManagerEffect};
use crate::manager_notice::ManagerNotice;
use crate::message::{ForgottenNode, LeaveMessage, NodeMessage};
use crate::roster::{Roster, RosterMember};
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_types::time::Instant;

/// The first link version with [`LeaveMessage`].
const LEAVE_LINK_VERSION: u16 = 18;
/// A stop waits while the transfers of this many epochs are unfinished. Cores remember more views.
const UNSETTLED_EPOCHS_MAX: u64 = 8;
/// How long a stopping node stays on the roster for the writes that its cores have begun.
const DRAIN_MAX: Duration = Duration::from_millis(250);

/// The manager's state of departures. Each table has at most one entry per node or core.
#[derive(Debug, Default)]
pub(super) struct Departures {
    /// Other nodes that are stopping, or have stopped.
    stopping: BTreeMap<NodeKey, Boot>,
    /// Those that have ended their replicas, while groups still list them and no later boot has joined.
    stopped: BTreeMap<NodeKey, Boot>,
    /// The cores of this stopping node that have finished their writes, and until when the others
    /// are awaited.
    drained: BTreeSet<usize>,
    drain_until: Instant,
    /// For each core of this node, the epoch in which no other node depends on it.
    released: BTreeMap<usize, Option<u64>>,
    /// The last epoch that has changed more than the terms of several groups.
    pub members_epoch: u64,
    /// Members that an operator has asked this node to forget.
    pub forgetting: BTreeMap<NodeKey, Boot>,
    /// Forgotten nodes, until all members have copied their ranges.
    forgotten: BTreeMap<NodeKey, ForgottenNode>,
    /// The stopped member whose groups keep its place.
    awaited: Option<Awaited>,
}

#[derive(Debug)]
struct Awaited {
    node: NodeKey,
    boot: Boot,
    until: Instant,
    /// The number of the other members.
    others: usize,
}

impl ClusterManager {
    /// Begins this node's departure.
    pub(super) fn leave(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        if !std::mem::replace(&mut self.leaving, true) {
            self.departures.drain_until = now.after(DRAIN_MAX);
        }
        self.round(now, effects);
    }

    /// Asks the other members of a sharded store not to replace this node before `--replace-after`, if it keeps its data.
    pub(super) fn announce_return(&mut self, effects: &mut Vec<ManagerEffect>) {
        if self.settings.keeps_data && self.roster().is_some_and(|roster| roster.spreads_log()) {
            let message = LeaveMessage::WillReturn(self.identity().boot);
            self.send_to_all(&NodeMessage::Leave(message), effects);
        }
    }

    /// Lets the other members replace this node without its promise, since it serves no more reads.
    pub(super) fn announce_stop(&self, effects: &mut Vec<ManagerEffect>) {
        self.send_stopped(self.identity().key, self.identity().boot, effects);
    }

    fn send_stopped(&self, node: NodeKey, boot: Boot, effects: &mut Vec<ManagerEffect>) {
        let stamp = self.roster().map_or(0, |roster| roster.digest());
        self.send_to_all(&NodeMessage::Leave(LeaveMessage::Stopped { node, boot, stamp }), effects);
    }

    /// Forgets the stops that `roster` has outdated. It has to see every roster.
    pub(super) fn review_stopped(&mut self, roster: &Roster) {
        self.departures.stopped.retain(|node, boot| {
            roster.has_replica_on(*node) && roster.member(*node).is_none_or(|it| it.boot <= *boot)
        });
    }

    /// Stops waiting for a stopped member when its time is up, or the members change again, as by its return.
    pub(super) fn review_awaited(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        let roster = self.consensus.roster();
        let is_awaited = |it: &Awaited| {
            let is_unchanged = |roster: &std::sync::Arc<Roster>| {
                let count = roster.members().len() - usize::from(roster.has(it.node, it.boot));
                count == it.others
            };
            now < it.until && roster.is_some_and(is_unchanged)
        };
        if self.departures.awaited.take_if(|it| !is_awaited(it)).is_some() {
            effects.push(ManagerEffect::Notice(ManagerNotice::Awaited(None)));
        }
    }

    /// Records that a core has finished its writes. After the last one, the node leaves the roster.
    pub(super) fn on_drained(
        &mut self,
        core: usize,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        self.departures.drained.insert(core);
        if self.departures.drained.len() == self.settings.core_count {
            self.round(now, effects);
        }
    }

    /// Records the `epoch` in which no other node depends on a core.
    pub(super) fn on_released(&mut self, core: usize, epoch: Option<u64>) {
        self.departures.released.insert(core, epoch);
    }

    /// Whether this node's removal waits for writes that it coordinates. If so, schedules a round
    /// for the end of that wait.
    pub(super) fn awaits_writes(&mut self, now: Instant) -> bool {
        let Departures { ref drained, drain_until, .. } = self.departures;
        let waits =
            now < drain_until && drained.len() < self.settings.core_count && self.leaves_a_quorum();
        if waits {
            self.round_at = self.round_at.min(drain_until);
        }
        waits
    }

    /// Whether this node is stopping, and its exit could still make keys unreadable or lose writes.
    pub fn is_needed(&self) -> bool {
        let epoch = Some(self.departures.members_epoch);
        let released = self.departures.released.values().filter(|it| **it >= epoch).count();
        self.leaves_a_quorum() && !self.handed_over && released < self.settings.core_count
    }

    /// Whether this node may leave the roster although earlier transfers are unfinished.
    pub(super) fn may_leave_early(&self) -> bool {
        let Some(roster) = self.roster().filter(|_| self.leaves_a_quorum()) else { return false };
        let alive = roster.members().iter().filter(|member| self.is_boot_alive(member));
        let mut statuses = alive.filter_map(|member| self.rebalancing.status(member.key));
        statuses.all(|status| status.epoch.saturating_sub(status.settled) < UNSETTLED_EPOCHS_MAX)
    }

    /// Whether this node is leaving a strict cluster that will serve requests without it. False
    /// when the whole cluster stops, because no node would benefit from a longer wait.
    fn leaves_a_quorum(&self) -> bool {
        let Some(roster) = self.roster().filter(|it| self.syncs_on_leave(it)) else { return false };
        let alive = || roster.members().iter().filter(|member| self.is_boot_alive(member));
        let stays = |it: &&RosterMember| !self.is_stopping(it);
        let replication = roster.replication(self.settings.replication);
        alive().count() + 1 > roster.members().len() / 2
            && alive().filter(stays).count() >= replication.larger_quorum().into()
    }

    /// Whether another node has announced its stop.
    pub(super) fn is_stopping(&self, member: &RosterMember) -> bool {
        self.departures.stopping.get(&member.key) == Some(&member.boot)
    }

    fn syncs_on_leave(&self, roster: &Roster) -> bool {
        self.leaving
            && !self.is_router()
            && !self.settings.mode.prefers_availability()
            && roster.link_version() >= LEAVE_LINK_VERSION
    }

    /// Notifies the cores and the other nodes of departures. Called every round.
    pub(super) fn announce_departures(&mut self, effects: &mut Vec<ManagerEffect>) {
        let Some(roster) = self.roster().cloned() else { return };
        if self.syncs_on_leave(&roster) {
            let stopping = LeaveMessage::Stopping(self.identity().boot);
            self.send_to_all(&NodeMessage::Leave(stopping), effects);
            let is_cluster_stopping = self.settings.keeps_data && !self.leaves_a_quorum();
            effects.push(ManagerEffect::Notice(ManagerNotice::Leaving { is_cluster_stopping }));
        }
        // A member that restarts has to learn of them again.
        for (&node, &boot) in &self.departures.stopped {
            self.send_stopped(node, boot, effects);
        }
        self.departures.stopping.retain(|node, boot| {
            self.known.get(node).is_some_and(|known| known.identity.boot == *boot)
        });
        for (node, boot) in std::mem::take(&mut self.departures.forgetting) {
            if !roster.has(node, boot) {
                self.record_forgotten(ForgottenNode { node, boot, epoch: roster.epoch }, effects);
            } else if self.known.get(&node).is_none_or(|known| !known.alive) {
                self.departures.forgetting.insert(node, boot);
            }
        }
        let holders = self.majority.abandoned.iter().filter(|it| self.is_departed_holder(**it));
        for node in Vec::from_iter(holders.copied()) {
            let boot = self.known.get(&node).map_or(Boot(0), |known| known.identity.boot);
            self.record_forgotten(ForgottenNode { node, boot, epoch: roster.epoch }, effects);
        }
        if self.is_rebalanced() && self.is_handed_over() {
            self.departures.forgotten.clear();
        }
        if roster.link_version() >= LEAVE_LINK_VERSION {
            for forgotten in self.departures.forgotten.values() {
                self.send_to_all(&NodeMessage::Leave(LeaveMessage::Forgotten(*forgotten)), effects);
            }
        }
    }

    /// Handles another manager's announcement.
    pub(super) fn leave_message(
        &mut self,
        from: NodeKey,
        message: LeaveMessage<'_>,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        if let LeaveMessage::Stopped { node, boot, stamp } = message
            && let Some(roster) = self.roster().cloned()
        {
            let is_current = match node == from {
                true => self.known.get(&from).is_some_and(|known| known.identity.boot == boot),
                false => roster.digest() == stamp,
            };
            if is_current && self.departures.stopped.insert(node, boot) != Some(boot) {
                effects.push(ManagerEffect::Notice(ManagerNotice::Stopped { node, boot }));
            }
            self.review_stopped(&roster);
        }
        let Some(roster) = self.roster().filter(|it| it.member(from).is_some()) else { return };
        match message {
            LeaveMessage::Stopping(boot) => drop(self.departures.stopping.insert(from, boot)),
            LeaveMessage::WillReturn(boot) if self.departures.awaited.is_none() => {
                let patience =
                    self.settings.replace_after.unwrap_or(self.settings.membership.forget_after);
                let others = roster.members().len() - 1;
                let until = now.after(patience);
                self.departures.awaited = Some(Awaited { node: from, boot, until, others });
                effects.push(ManagerEffect::Notice(ManagerNotice::Awaited(Some(from))));
            }
            LeaveMessage::Forgotten(forgotten) if forgotten.epoch <= roster.epoch => {
                self.record_forgotten(forgotten, effects);
            }
            _ => {}
        }
    }

    /// Records a forgotten node, unless the table is full: then transfers await `--forget-after`.
    fn record_forgotten(&mut self, forgotten: ForgottenNode, effects: &mut Vec<ManagerEffect>) {
        let known = &mut self.departures.forgotten;
        if known.len() < ringlane_ring::NODES_MAX
            && known.get(&forgotten.node).is_none_or(|known| known.epoch < forgotten.epoch)
        {
            known.insert(forgotten.node, forgotten);
            effects.push(ManagerEffect::Notice(ManagerNotice::Forgotten(forgotten)));
        }
    }
}
