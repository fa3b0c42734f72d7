//! Routers: nodes that forward requests, but hold no keys and have no vote.
//!
//! A router takes part in gossip and has links like any node, but never asks to join the roster. It
//! learns each roster from the members, as a member does that has missed a decision. The other
//! nodes keep routers in a table of their own, so no rule about members, majorities or bootstraps
//! sees them. A router has no cluster id: it stays with the cluster that it hears, and moves on to
//! the one that its seed nodes form after that cluster has ended.
//!
//! Rejected alternative: a roster entry without weight and vote. Each start and stop of a router
//! would take a decision, which needs a majority and waits for rebalancing.

use std::sync::Arc;

use super::outdated::Standing;
use super::rebalancing::Status;
use super::{ClusterManager, KNOWN_MAX, Known, ManagerEffect};
use crate::message::NodeMessage;
use crate::roster::Roster;
use crate::roster_consensus::ConsensusMessage;
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::identity::{Identity, NodeKey, Role};
use ringlane_cluster_types::link::VERSION_MIN;
use ringlane_types::time::Instant;

/// Another node that is a router.
#[derive(Debug)]
pub(super) struct Router {
    pub known: Known,
    pub status: Status,
}

impl ClusterManager {
    /// Whether this node is a router.
    pub fn is_router(&self) -> bool {
        self.settings.membership.role == Role::Router
    }

    /// What gossip has reported about another node of either role.
    pub(super) fn node(&self, node: NodeKey) -> Option<&Known> {
        self.routers.get(&node).map(|router| &router.known).or_else(|| self.known.get(&node))
    }

    /// The other live nodes of both roles.
    pub(super) fn living_with_routers(&self) -> impl Iterator<Item = &Known> {
        let routers = self.routers.values().map(|router| &router.known);
        self.living().chain(routers.filter(|known| known.alive))
    }

    /// The identities of those that reply to queries, which 0.1.0 does not.
    pub fn peers(&self) -> impl Iterator<Item = &Identity> {
        let identities = self.living_with_routers().map(|known| &known.identity);
        identities.filter(|it| self.membership.link_version_at(it.gossip) > VERSION_MIN)
    }

    /// Remembers the state of a router. The dead ones are dropped at the limit.
    pub(super) fn remember_router(&mut self, known: Known) {
        let node = known.identity.key;
        // A member that has restarted as a router is gone, with its keys.
        if let Some(former) = self.known.get_mut(&node) {
            *former = Known { alive: false, ..known.clone() };
        }
        if self.routers.len() >= KNOWN_MAX {
            self.routers.retain(|_, router| router.known.alive);
        }
        self.routers.insert(node, Router { known, status: Status::default() });
    }

    /// Handles a message of a router, which has no say in the membership or the time.
    pub(super) fn message_of_router(
        &mut self,
        from: NodeKey,
        message: NodeMessage<'_>,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        match message {
            NodeMessage::Status { stamp, epoch, settled, flushed, hot } => {
                let status = Status { epoch, settled, heard: Some(now) };
                self.routers.entry(from).and_modify(|router| router.status = status);
                // The router may have come from another cluster, with that cluster's flushes.
                if self.roster().is_some_and(|roster| roster.digest() == stamp) {
                    self.hot_anywhere.read(hot, now);
                    self.flush_reported(&flushed, now, effects);
                }
            }
            NodeMessage::Consensus(ConsensusMessage::RequestChain { .. })
            | NodeMessage::DelayedFlushes(_)
            | NodeMessage::Usage(_)
            | NodeMessage::Condition(_)
            | NodeMessage::HotKeys { .. } => self.message(from, message, now, effects),
            _ => {}
        }
    }

    /// Applies the rosters that `from` has sent to this router.
    pub(super) fn track_rosters(
        &mut self,
        from: NodeKey,
        chain: &[Arc<Roster>],
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let Some(last) = chain.last() else { return };
        let is_member = last.member(from).is_some_and(|it| self.is_boot_alive(it));
        // A roster may still name the data node that this router was before.
        let is_usable = |roster: &Arc<Roster>| {
            roster.link_version() > VERSION_MIN && roster.member(self.identity().key).is_none()
        };
        let may_begin = is_member && is_usable(last) && self.has_cluster_time();
        if self.roster().is_none() && !may_begin {
            return;
        }
        for roster in self.consensus.observe(chain, now) {
            // From now on the clock follows the members', as that of a member does.
            self.standing = Standing::Member;
            self.decided(roster, now, effects);
        }
        let Some(own) = self.roster().filter(|own| own.digest() != last.digest()) else { return };
        let has_ended = !own.members().iter().any(|member| self.is_boot_alive(member));
        let is_same_cluster = own.lineage == last.lineage;
        if is_member && (has_ended || is_same_cluster && last.supersedes(own)) {
            // The members may have restored a backup from before a flush.
            if has_ended {
                self.flushed = Flushed::NOTHING;
            }
            self.restart(
                "the cluster has restarted: following its new members",
                None,
                now,
                effects,
            );
        }
    }
}
