//! Cluster administration in the manager: operator requests and their data-loss checks.
//!
//! The manager refuses a request that could lose acknowledged writes or leave too few nodes to
//! serve clients. The operator can force such a request.

use std::fmt;
use std::sync::Arc;

use super::{ClusterManager, Known, ManagerEffect};
use crate::roster::{Roster, RosterChange, RosterMember};
use crate::roster_consensus::ConsensusEvent;
use crate::view::choose_replicas;
use crate::view::{RangeTransfer, View};
use ringlane_cluster_types::identity::{Identity, NodeKey};
use ringlane_cluster_types::keys::Keyring;
use ringlane_cluster_types::quorum::AgreedQuorums;
use ringlane_types::key::{Databases, Key};
use ringlane_types::time::Instant;

/// How much of a node's memory limit a drain may fill with items. The index and partly used pages
/// take the rest.
const USABLE_MEMORY_PERCENT: u64 = 85;

/// Why a change of the members is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SteeringRefusal {
    /// This node belongs to no cluster.
    NoCluster,
    /// The roster has no node with this id.
    NotAMember,
    /// The node is a router.
    IsRouter,
    /// A node that is to be forgotten is alive.
    IsAlive,
    /// Items may be lost with the node.
    MayHoldOnlyCopies,
    /// Not even half of the members are alive.
    NoMajority {
        /// The number of live members.
        alive: usize,
        /// The number of members.
        members: usize,
    },
    /// No node would be left to take over the items.
    IsLast,
    /// Requests would fail.
    TooFewLeft {
        /// Members that would be left alive.
        left: usize,
        /// Replicas that a request needs.
        needed: usize,
    },
    /// A leaving node waits until every other member has its items, and this member is dead.
    WaitsFor(Arc<str>),
    /// This member would need about this many bytes more than its memory limit.
    LacksMemory(Arc<str>, u64),
    /// This member is dead or restarting, so its release is unknown.
    Absent(Arc<str>),
    /// This node runs an older release.
    NotUpgraded(Arc<str>),
    /// Members are still copying their items.
    Rebalancing,
    /// The cluster has a leader, and the node is none of its replicas.
    IsSpare,
}

impl SteeringRefusal {
    /// Whether `--force` overrides the refusal.
    pub fn yields_to_force(&self) -> bool {
        use SteeringRefusal::*;
        matches!(
            self,
            MayHoldOnlyCopies
                | NoMajority { .. }
                | IsLast
                | TooFewLeft { .. }
                | WaitsFor(_)
                | LacksMemory(..)
        )
    }
}

impl fmt::Display for SteeringRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SteeringRefusal::NoCluster => f.write_str("the node that was asked has no cluster yet"),
            SteeringRefusal::NotAMember => f.write_str("it is not a member of the cluster"),
            SteeringRefusal::IsRouter => {
                f.write_str("it is a router, which has no keys and no vote")
            }
            SteeringRefusal::IsSpare => f.write_str(
                "it holds no keys: choose a node that has a share in `ringlane cluster status`",
            ),
            SteeringRefusal::IsAlive => f.write_str("it is alive: drain it instead"),
            SteeringRefusal::MayHoldOnlyCopies => f.write_str(
                "it may hold the only copy of some items, which are lost unless it returns first",
            ),
            SteeringRefusal::NoMajority { alive, members } => write!(
                f,
                "only {alive} of {members} members are alive: if the others are merely cut off, they go on \
                 as a second cluster, and the writes of one of the two are lost"
            ),
            SteeringRefusal::IsLast => {
                f.write_str("no other member is alive to take its items, which would be lost")
            }
            SteeringRefusal::TooFewLeft { left, needed } => {
                write!(f, "requests need {needed} nodes, and {left} would be left")
            }
            SteeringRefusal::WaitsFor(id) => write!(
                f,
                "it would have to wait until {id}, which is dead, has its items: forget {id} first"
            ),
            SteeringRefusal::LacksMemory(id, bytes) => write!(
                f,
                "{id} lacks about {} MiB for its part of the items, and does not evict: raise its \
                 --memory, or add a node",
                bytes.div_ceil(1 << 20)
            ),
            SteeringRefusal::Absent(id) => {
                write!(f, "{id} is not alive: wait until it has joined, or forget it")
            }
            SteeringRefusal::NotUpgraded(id) => {
                write!(f, "{id} runs an older release: upgrade it first")
            }
            SteeringRefusal::Rebalancing => {
                f.write_str("items are still moving: try again when all members have settled")
            }
        }
    }
}

impl ClusterManager {
    /// Replaces the cluster keys. The cluster must already use a key.
    pub fn set_keys(&mut self, keys: Keyring) {
        self.membership.set_keys(&keys);
        self.settings.membership.key = Some(keys);
    }

    /// Returns the member with this id, if it may be forgotten before `--forget-after`.
    ///
    /// # Errors
    /// The reason for the refusal. `is_forced` skips the checks that an operator may override.
    pub fn forgettable(&self, id: &str, is_forced: bool) -> Result<NodeKey, SteeringRefusal> {
        let key = NodeKey::of(id);
        let Some(roster) = self.roster() else { return self.abandonable(key, is_forced) };
        // After a full restart, the log may know such a node only by its key.
        let keys = [Some(key), u64::from_str_radix(id, 16).ok().map(NodeKey)];
        if let Some(key) = keys.into_iter().flatten().find(|it| self.is_departed_holder(*it)) {
            return is_forced.then_some(key).ok_or(SteeringRefusal::MayHoldOnlyCopies);
        }
        let member = roster.member(key).ok_or(match self.routers.contains_key(&key) {
            true => SteeringRefusal::IsRouter,
            false => SteeringRefusal::NotAMember,
        })?;
        if self.is_alive(member) {
            return Err(SteeringRefusal::IsAlive);
        }
        let dead = self.dead_members(roster);
        let (members, replication) = (roster.members().len(), self.settings.replication);
        let alive = members - dead.len();
        // Once a member's keys are re-replicated, forgetting it loses nothing.
        let is_needed = |member: &RosterMember| !(member.is_replaced() && self.is_rebalanced());
        let holders = dead.iter().filter(|member| is_needed(member)).count();
        let copies = match self.settings.mode.prefers_availability() {
            true => replication.replicas(),
            false => replication.write_quorum(),
        };
        if is_forced {
            Ok(key)
        } else if alive <= members / 2 {
            Err(SteeringRefusal::NoMajority { alive, members })
        } else if is_needed(member) && holders >= usize::from(copies) {
            Err(SteeringRefusal::MayHoldOnlyCopies)
        } else {
            Ok(key)
        }
    }

    /// Checks that this node can leave without data loss.
    ///
    /// # Errors
    /// The reason for the refusal.
    pub fn check_drain(&self) -> Result<(), SteeringRefusal> {
        if self.is_router() {
            return Ok(());
        }
        let roster = self.roster().ok_or(SteeringRefusal::NoCluster)?;
        let (dead, replication) = (self.dead_members(roster), self.settings.replication);
        let left = roster.members().len() - dead.len() - usize::from(self.is_in_roster());
        let needed = usize::from(roster.replication(replication).larger_quorum());
        if left == 0 {
            Err(SteeringRefusal::IsLast)
        } else if left < needed {
            Err(SteeringRefusal::TooFewLeft { left, needed })
        } else if let Some(member) = dead.first() {
            Err(SteeringRefusal::WaitsFor(member.id.clone()))
        } else {
            Ok(())
        }
    }

    /// Checks that the other members have memory for this node's items, assuming that those are
    /// spread evenly over the ring. A member that gains one of the `pinned` databases needs memory
    /// for all of them. A member that has not reported its usage passes. The replicated log places
    /// all keys as the first database, and a member that gains them drops what it held.
    ///
    /// # Errors
    /// The first member that lacks memory.
    pub fn check_memory_for_drain(&self, pinned: Databases) -> Result<(), SteeringRefusal> {
        let Identity { key, boot, .. } = *self.identity();
        let (Some(before), Some(own)) = (self.view(), self.usage.get(&key)) else { return Ok(()) };
        let rest = before.roster().with([&RosterChange::Remove { key, boot }]);
        let after = rest.and_then(|rest| View::new(Arc::new(rest), self.settings.ring).ok());
        // A node that is being drained has left the roster already.
        let after = after.map_or_else(|| before.clone(), Arc::new);
        let own_share = RangeTransfer::new(after.clone(), before.clone()).share(key, boot);
        let transfer = RangeTransfer::new(before.clone(), after.clone());
        let has_log = before.roster().term().is_some();
        let pinned = if has_log { Databases::FIRST } else { pinned };
        let replicas = before.roster().term().map(|it| it.term.members.nodes());
        let successors = choose_replicas(&after, replicas.unwrap_or_default());
        for member in after.roster().members() {
            let Some(usage) = self.usage.get(&member.key) else { continue };
            let gains_database = pinned.iter().any(|database| {
                let point = after.ring().point_of(Key { database, bytes: b"" }.placed_as(pinned));
                match replicas {
                    Some(replicas) => {
                        successors.contains(&member.key.into())
                            && !replicas.contains(&member.key.into())
                    }
                    None => transfer.concerns(member.key, member.boot, point),
                }
            });
            let gained = match gains_database {
                true => own.bytes as f64,
                false if has_log => 0.0,
                // During the drain, the member's usage includes what it has copied.
                false if own_share == 0.0 => u8::from(
                    self.rebalancing
                        .status(member.key)
                        .is_some_and(|it| it.settled < before.epoch()),
                )
                .into(),
                false => own.bytes as f64 * transfer.share(member.key, member.boot) / own_share,
            };
            let usable = usage.limit_bytes / 100 * USABLE_MEMORY_PERCENT;
            let kept = if has_log { 0 } else { usage.bytes };
            let lacking = kept.saturating_add(gained as u64).saturating_sub(usable);
            if gained >= 1.0 && lacking > 0 {
                return Err(SteeringRefusal::LacksMemory(member.id.clone(), lacking));
            }
        }
        Ok(())
    }

    /// Whether the members can agree on quorums, and then have the `needed` replicas for a request.
    ///
    /// # Errors
    /// Why not, in one sentence.
    pub fn check_quorums(&self, needed: u8) -> Result<(), String> {
        if self.is_router() {
            return Err("this node is a router: ask a data node".into());
        }
        let roster = self.roster().filter(|_| self.is_in_roster());
        let roster = roster.ok_or_else(|| SteeringRefusal::NoCluster.to_string())?;
        let members = roster.members().len();
        let alive = members - self.dead_members(roster).len();
        let needed = usize::from(needed).max(members / 2 + 1);
        match alive >= needed {
            true => Ok(()),
            false => {
                Err(format!("that takes {needed} members, and {alive} of {members} are alive"))
            }
        }
    }

    /// Requests new quorums, without retrying: the requester checks whether they take effect.
    pub(super) fn set_quorums(
        &mut self,
        write: u8,
        read: u8,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let Some(roster) = self.roster().filter(|_| self.is_in_roster()) else { return };
        let wanted = AgreedQuorums { number: roster.quorums.number.saturating_add(1), write, read };
        self.agree(ConsensusEvent::RequestChange(RosterChange::Quorums(wanted)), now, effects);
    }

    /// Whether this node is on the roster with a rank above all others.
    pub fn is_promoted(&self) -> bool {
        let own = self.roster().and_then(|roster| roster.member(self.identity().key));
        own.is_some_and(|own| own.rank > self.highest_other_rank())
    }

    /// Requests a rank above all others.
    pub(super) fn promote(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        self.rank = self.rank.max(self.highest_other_rank().saturating_add(1));
        self.round(now, effects);
    }

    fn highest_other_rank(&self) -> u64 {
        let members = self.roster().map_or(&[][..], |roster| roster.members());
        let others = members.iter().filter(|member| member.key != self.identity().key);
        others.map(|member| member.rank).max().unwrap_or(0)
    }

    /// Treats a dead member as if `--forget-after` had elapsed.
    pub(super) fn forget(&mut self, node: NodeKey, now: Instant, effects: &mut Vec<ManagerEffect>) {
        if self.roster().is_none() && self.abandonable(node, true).is_ok()
            || self.is_departed_holder(node)
        {
            self.majority.abandoned.insert(node);
            return self.round(now, effects);
        }
        let Some(member) = self.roster().and_then(|roster| roster.member(node)) else { return };
        if self.is_alive(member) {
            return;
        }
        // After a restart, gossip may never have reported that member.
        let identity = Identity::new(&member.id, member.boot, member.gossip, member.link);
        self.majority.abandoned.insert(node);
        self.departures.forgetting.insert(node, identity.boot);
        self.remember(node, Known { identity, alive: false, since: Instant::default() });
        self.round(now, effects);
    }

    /// The name by which [`Self::forgettable`] finds a node: its id if that is known, or else its key.
    pub fn name_of(&self, node: NodeKey) -> String {
        let stored = self.returning.brought.iter().flat_map(|it| it.members());
        let known = self.known.get(&node).map(|it| &it.identity.id);
        let mut ids = known.into_iter().chain([&self.identity().id]).chain(stored);
        ids.find(|id| NodeKey::of(id) == node)
            .map_or(format!("{:016x}", node.0), |id| id.to_string())
    }

    /// Checks that a promotion would have an effect.
    ///
    /// # Errors
    /// The reason for the refusal.
    pub fn check_promotion(&self) -> Result<(), SteeringRefusal> {
        let term = self.roster().ok_or(SteeringRefusal::NoCluster)?.term();
        match term.is_none_or(|it| it.term.members.nodes().contains(&self.identity().key.into())) {
            true => Ok(()),
            false => Err(SteeringRefusal::IsSpare),
        }
    }

    /// Whether `node` is dead and off the roster, but the replicated log still counts on it.
    pub fn is_departed_holder(&self, node: NodeKey) -> bool {
        let roster = self.roster().filter(|roster| roster.member(node).is_none());
        roster.is_some_and(|it| it.has_replica_on(node))
            && node != self.identity().key
            && self.known.get(&node).is_none_or(|known| !known.alive)
    }

    pub(super) fn is_alive(&self, member: &RosterMember) -> bool {
        member.key == self.identity().key
            || self.known.get(&member.key).is_some_and(|known| known.alive)
    }

    fn dead_members<'r>(&self, roster: &'r Roster) -> Vec<&'r RosterMember> {
        roster.members().iter().filter(|member| !self.is_alive(member)).collect()
    }
}
