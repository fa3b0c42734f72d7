//! The cluster manager's status reports for operators: members, departures, usage and hot keys.

use std::time::Duration;

use super::rebalancing::Status;
use super::{ClusterManager, ManagerEffect};
use crate::message::NodeMessage;
use ringlane_cluster_types::identity::{Boot, Identity, NodeKey, Role};
use ringlane_cluster_types::node_condition::NodeCondition;
use ringlane_cluster_types::node_usage::NodeUsage;
use ringlane_cluster_types::status::{Departure, Health, KeyRates, MemberStatus};
use ringlane_ring::Point;
use ringlane_types::time::Instant;

/// The link version that introduced [`NodeMessage::Usage`].
const USAGE_LINK_VERSION: u16 = 18;
/// How long reported problems and copies hold unless they are repeated.
const CONDITION_LIFETIME: Duration = Duration::from_secs(5);

/// The latest condition that one run of a node has reported.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReportedCondition {
    condition: NodeCondition,
    boot: Boot,
    heard: Instant,
}

impl ClusterManager {
    /// Whether this node is leaving.
    pub fn departure(&self) -> Departure {
        match (self.leaving, self.handed_over) {
            (false, _) => Departure::None,
            (true, false) => Departure::Copying,
            (true, true) => Departure::Complete,
        }
    }

    /// Whether this node is a member, and the rebalancing that its join caused has finished. A
    /// router only needs a view.
    pub fn is_filled(&self) -> bool {
        self.is_in_roster() && self.rebalancing.is_filled()
            || self.is_router() && self.view.is_some()
    }

    /// The points of keys that are read very often, through any node.
    pub fn hot_points(&self) -> Vec<Point> {
        self.hot_anywhere.points().collect()
    }

    /// The keys that clients ask for most, through all nodes together, the hottest first.
    pub fn hot_keys(&self) -> KeyRates {
        self.hot_list.sums(|_| true)
    }

    /// The latest usage that each living node has reported.
    pub fn usage(&self) -> impl Iterator<Item = (NodeKey, NodeUsage)> {
        self.usage.iter().map(|(node, usage)| (*node, *usage))
    }

    pub(super) fn share_usage(&mut self, usage: NodeUsage, effects: &mut Vec<ManagerEffect>) {
        let mut reported = std::mem::take(&mut self.usage);
        reported.retain(|node, _| self.node(*node).is_some_and(|known| known.alive));
        self.usage = reported;
        self.usage.insert(self.identity().key, usage);
        if self.roster().is_some_and(|roster| roster.link_version() >= USAGE_LINK_VERSION) {
            self.send_to_all(&NodeMessage::Usage(usage), effects);
        }
    }

    /// Whether this node has all its data under the latest roster.
    pub fn is_settled(&self) -> bool {
        self.roster().is_some_and(|roster| self.rebalancing.own_settled() >= roster.epoch)
    }

    /// The condition that a node has last reported.
    pub fn condition(&self, node: NodeKey) -> NodeCondition {
        let reported = self.conditions.get(&node).filter(|it| self.run_of(node) == Some(it.boot));
        reported.map(|it| it.condition).unwrap_or_default()
    }

    /// The latest known run of any node, including this one.
    fn run_of(&self, node: NodeKey) -> Option<Boot> {
        let own = Some(self.identity()).filter(|it| it.key == node);
        own.or_else(|| Some(&self.node(node)?.identity)).map(|it| it.boot)
    }

    pub(super) fn record_condition(
        &mut self,
        node: NodeKey,
        condition: NodeCondition,
        now: Instant,
    ) {
        if let Some(boot) = self.run_of(node) {
            self.conditions.insert(node, ReportedCondition { condition, boot, heard: now });
        }
    }

    /// Sends this node's condition, unless there is nothing to report or to take back.
    pub(super) fn share_condition(
        &mut self,
        condition: NodeCondition,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let me = self.identity().key;
        let is_quiet = [self.condition(me), condition] == [NodeCondition::default(); 2];
        let mut reported = std::mem::take(&mut self.conditions);
        reported.retain(|node, it| self.run_of(*node) == Some(it.boot));
        for silent in
            reported.values_mut().filter(|it| now.distance(it.heard) >= CONDITION_LIFETIME)
        {
            silent.condition = silent.condition.after_silence();
        }
        self.conditions = reported;
        self.record_condition(me, condition, now);
        if !is_quiet && self.roster().is_some_and(|it| it.link_version() >= USAGE_LINK_VERSION) {
            self.send_to_all(&NodeMessage::Condition(condition), effects);
        }
    }

    /// All members and former members that are remembered, this node included, by id.
    pub fn members(&self) -> Vec<MemberStatus> {
        let roster = self.consensus.roster();
        let weight = |key: NodeKey, boot: Boot| {
            roster
                .and_then(|roster| roster.member(key))
                .filter(|s| s.boot == boot)
                .map(|s| s.weight)
        };
        let me = self.identity().clone();
        let mut members: Vec<MemberStatus> = self
            .membership
            .members()
            .into_iter()
            .map(|(identity, health)| {
                let router = self.routers.get(&identity.key).map(|router| router.status);
                let status = router.or(self.rebalancing.status(identity.key));
                let Status { epoch, settled, heard } = status.unwrap_or_default();
                let Identity { id, key, boot, link, gossip, .. } = identity;
                MemberStatus {
                    weight: weight(key, boot),
                    role: if router.is_some() { Role::Router } else { Role::Data },
                    condition: self.condition(key),
                    is_excluded: self.health_checks.is_excluded(key),
                    clock_skew_millis: self.clock_skew_millis(key),
                    link_version: (health != Health::Dead)
                        .then(|| self.membership.link_version_at(gossip)),
                    id,
                    key,
                    boot,
                    link,
                    health,
                    epoch,
                    settled,
                    heard,
                }
            })
            .collect();
        members.push(MemberStatus {
            weight: weight(me.key, me.boot),
            role: self.settings.membership.role,
            condition: self.condition(me.key),
            is_excluded: false,
            clock_skew_millis: self.clock_skew_millis(me.key),
            link_version: Some(self.settings.membership.link_version),
            epoch: roster.map_or(0, |roster| roster.epoch),
            settled: self.rebalancing.own_settled(),
            id: me.id,
            key: me.key,
            boot: me.boot,
            link: me.link,
            health: Health::Alive,
            heard: None,
        });
        members.sort_by(|a, b| a.id.cmp(&b.id));
        members.dedup_by(|a, b| a.key == b.key);
        members
    }
}
