//! Tracks rebalancing progress: how far the members have copied the ring ranges that a membership
//! change has assigned to them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::{ClusterManager, ManagerEffect};
use crate::manager_notice::ManagerNotice;
use crate::roster::{Roster, RosterMember};
use ringlane_cluster_types::identity::{Identity, NodeKey};
use ringlane_types::time::Instant;

/// The time allowed for a core to scan its records and drop those of ranges it no longer owns.
const SWEEP_TIME: Duration = Duration::from_secs(120);

/// The members' progress in dropping the records of ranges that they no longer own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sweep {
    /// Such records may still be kept: a member is dead, or has not copied its ranges.
    Waiting,
    /// All members began the sweep at this time, under the roster of this epoch.
    Begun(u64, Instant),
    Over(u64),
}

/// A node's reported status.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Status {
    /// The epoch of the node's roster; 0 without one.
    pub epoch: u64,
    /// The node holds all data assigned to it up to the roster of this epoch.
    pub settled: u64,
    /// When the report arrived.
    pub heard: Option<Instant>,
}

/// The progress of all members, as far as this node knows.
#[derive(Debug)]
pub(super) struct Rebalancing {
    /// The settled epoch of each local core.
    cores: Vec<u64>,
    /// The statuses that the other nodes have reported.
    others: BTreeMap<NodeKey, Status>,
    /// The latest epoch announced to the cores as complete.
    announced: u64,
    sweep: Sweep,
    /// The first epoch in whose roster this node has seen itself.
    joined: Option<u64>,
}

impl ClusterManager {
    /// Whether all live members hold the data assigned to them up to the roster in effect.
    pub fn is_rebalanced(&self) -> bool {
        let alive = |member: &RosterMember| self.is_boot_alive(member);
        let (me, is_member) = (self.identity().key, self.is_in_roster());
        let roster = self.consensus.roster();
        roster.is_some_and(|roster| self.rebalancing.is_complete(roster, me, is_member, alive))
    }

    /// Whether all other members hold the data assigned to them, including unreachable ones.
    pub(super) fn is_handed_over(&self) -> bool {
        let me = self.identity().key;
        self.consensus.roster().is_some_and(|roster| self.rebalancing.is_handed_over(roster, me))
    }

    pub(super) fn announce_rebalanced(&mut self, effects: &mut Vec<ManagerEffect>) {
        // Without a roster there is nothing to hand over, and without other members no receiver.
        let Identity { key, boot, .. } = *self.identity();
        let alone = |roster: &Arc<Roster>| roster.members().len() == 1 && roster.has(key, boot);
        if self.leaving && (self.is_router() || self.consensus.roster().is_none_or(alone)) {
            self.hand_over(effects);
        }
        let Some(epoch) = self.consensus.roster().map(|roster| roster.epoch) else { return };
        // This runs for every status message, so return early if possible.
        let is_known = !self.leaving && self.rebalancing.has_announced(epoch);
        if is_known || !self.is_rebalanced() {
            return;
        }
        // A leaving node that persists its data must not drop it.
        if !(self.leaving && self.settings.keeps_data) && self.rebalancing.announce(epoch) {
            self.freshness.holds_tombstones = false;
            if self.is_in_roster() {
                self.returning.confirm();
            }
            effects.push(ManagerEffect::Notice(ManagerNotice::Rebalanced(epoch)));
        }
        if self.leaving && !self.is_in_roster() && self.is_handed_over() {
            self.hand_over(effects);
        }
    }

    fn hand_over(&mut self, effects: &mut Vec<ManagerEffect>) {
        assert!(self.leaving, "only a leaving node hands over");
        if !std::mem::replace(&mut self.handed_over, true) {
            effects.push(ManagerEffect::HandedOver);
        }
    }

    /// Once no member is awaited, makes the cores sweep again for records of ranges that they no
    /// longer own, and notifies them when all members have had time to do so. Called every round.
    pub(super) fn announce_sweep(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        let Some(roster) = self.roster() else { return };
        let (epoch, sweep) = (roster.epoch, self.rebalancing.sweep);
        if sweep == Sweep::Over(epoch) || !self.rebalancing.has_announced(epoch) {
            return;
        }
        let is_present = |member: &RosterMember| {
            member.key == self.identity().key || member.is_replaced() || self.is_boot_alive(member)
        };
        let (next, notice) = match sweep {
            _ if !roster.members().iter().all(is_present) || !self.is_rebalanced() => {
                (Sweep::Waiting, None)
            }
            Sweep::Begun(of, at) if of == epoch && now.since(at) < SWEEP_TIME => return,
            Sweep::Begun(of, _) if of == epoch => {
                (Sweep::Over(epoch), Some(ManagerNotice::Swept(epoch)))
            }
            _ => (Sweep::Begun(epoch, now), Some(ManagerNotice::Rebalanced(epoch))),
        };
        self.rebalancing.sweep = next;
        effects.extend(notice.map(ManagerEffect::Notice));
    }
}

impl Rebalancing {
    /// The progress of a node that has just started with this many cores.
    pub(super) fn new(core_count: usize) -> Self {
        assert!(core_count > 0, "a node has a core");
        let (cores, others) = (vec![0; core_count], BTreeMap::new());
        Self { cores, others, announced: 0, sweep: Sweep::Waiting, joined: None }
    }

    /// Makes the cores sweep again, which ends their hold on tombstones.
    pub(super) fn repeat_sweep(&mut self) {
        self.sweep = Sweep::Waiting;
    }

    /// This node is in the roster of `epoch`.
    pub(super) fn record_membership(&mut self, epoch: u64) {
        self.joined.get_or_insert(epoch);
    }

    /// Whether all live members, this node included, have been settled once since it joined.
    pub(super) fn is_filled(&self) -> bool {
        self.joined.is_some_and(|joined| self.has_announced(joined))
    }

    /// A core of this node holds everything up to the roster of `epoch`.
    pub(super) fn core_settled(&mut self, core: usize, epoch: u64) {
        assert!(core < self.cores.len(), "core {core} of {}", self.cores.len());
        self.cores[core] = epoch;
    }

    /// The epoch up to which all cores of this node hold everything.
    pub(super) fn own_settled(&self) -> u64 {
        *self.cores.iter().min().expect("a node has a core")
    }

    /// What `node` has reported.
    pub(super) fn status(&self, node: NodeKey) -> Option<Status> {
        self.others.get(&node).copied()
    }

    /// Records the status of `node`.
    pub(super) fn reported(&mut self, node: NodeKey, status: Status) {
        self.others.insert(node, status);
    }

    /// Discards the status of `node`, which has restarted or is forgotten.
    pub(super) fn forget(&mut self, node: NodeKey) {
        self.others.remove(&node);
    }

    /// Whether all members that are `alive` hold what `roster` assigns to them; `is_member` says
    /// whether this node, `me`, is one.
    pub(super) fn is_complete(
        &self,
        roster: &Roster,
        me: NodeKey,
        is_member: bool,
        alive: impl Fn(&RosterMember) -> bool,
    ) -> bool {
        roster.members().iter().all(|member| match member.key == me {
            true => self.own_settled() >= roster.epoch || !is_member,
            false => !alive(member) || self.has_settled(member.key, roster.epoch),
        })
    }

    /// Whether all members but `me` hold what `roster` assigns to them, including unreachable ones:
    /// a node that was cut off considers all others dead, and may hold the only copy of writes it
    /// acknowledged.
    pub(super) fn is_handed_over(&self, roster: &Roster, me: NodeKey) -> bool {
        let mut others = roster.members().iter().filter(|member| member.key != me);
        // A replica of the log skips the copies that a later roster no longer asks of it.
        let is_ahead =
            |node| !roster.groups().is_empty() && self.has_settled(node, roster.epoch + 1);
        others.all(|member| self.has_settled(member.key, roster.epoch) && !is_ahead(member.key))
    }

    fn has_settled(&self, node: NodeKey, epoch: u64) -> bool {
        self.others.get(&node).is_some_and(|status| status.settled >= epoch)
    }

    /// Whether the cores have been notified that `epoch` is complete.
    pub(super) fn has_announced(&self, epoch: u64) -> bool {
        self.announced >= epoch
    }

    /// Marks `epoch` as rebalanced. Returns whether it was not marked before.
    pub(super) fn announce(&mut self, epoch: u64) -> bool {
        let news = self.announced < epoch;
        self.announced = self.announced.max(epoch);
        assert!(self.announced >= epoch, "an epoch is announced once");
        news
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::roster::tests::member;
    use crate::roster::{GroupTerm, RosterChange};
    use ringlane_cluster_types::identity::Boot;
    use ringlane_cluster_types::term::{Members, Term};
    use ringlane_ring::Arcs;

    #[test]
    fn a_replica_that_has_settled_a_later_roster_does_not_release_a_leaving_node() {
        let (roster, node) = (Roster::initial(member("a", 1), 0), NodeKey::of("a"));
        let (leader, members) = (node.into(), Members::new(vec![node.into()], 1, 1).unwrap());
        let term =
            Term { number: 1, leader, members, former: None, forgotten: Vec::new(), learner: None };
        let groups = vec![GroupTerm {
            term,
            leader_boot: Boot(1),
            arcs: Arcs::whole(),
            ends: Default::default(),
        }];
        let roster =
            roster.with(&[RosterChange::Terms { parent: roster.digest(), groups }]).unwrap();
        let verdicts = [roster.epoch - 1, roster.epoch, roster.epoch + 1].map(|settled| {
            let mut rebalancing = Rebalancing::new(1);
            rebalancing.reported(node, Status { epoch: settled, settled, heard: None });
            rebalancing.is_handed_over(&roster, NodeKey::of("leaving"))
        });
        assert_eq!(verdicts, [false, true, false]);
    }
}
