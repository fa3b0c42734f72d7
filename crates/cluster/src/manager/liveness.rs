//! Applies gossip's liveness reports about other nodes to this node's links and cores.

use super::log_lines::{log, log_datagram};
use super::{ClusterManager, KNOWN_MAX, Known, ManagerEffect};
use crate::manager_notice::ManagerNotice;
use crate::membership::{MembershipEffect, MembershipEvent};
use ringlane_cluster_types::fingerprint::GossipRefusal;
use ringlane_cluster_types::identity::{Identity, NodeKey, Role};
use ringlane_types::log_limiter::LogKind;
use ringlane_types::time::Instant;

pub(crate) mod link_loss_probes;

/// Drops the links to a boot of `node` that gossip has not declared dead, and marks it dead.
pub(super) fn unlink(node: NodeKey, former: &Identity, effects: &mut Vec<ManagerEffect>) {
    let Identity { boot, link: address, .. } = *former;
    effects.push(ManagerEffect::Link { node, boot, address, wanted: false });
    effects.push(ManagerEffect::Notice(ManagerNotice::Liveness { node, boot, alive: false }));
}

impl ClusterManager {
    pub(super) fn gossip(
        &mut self,
        event: MembershipEvent<'_>,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let mut outcome = Vec::new();
        let version = self.roster().map(|roster| roster.link_version());
        self.membership.affiliate(self.affiliation(), version);
        self.membership.handle(event, now, &mut outcome);
        for effect in outcome {
            match effect {
                MembershipEffect::Send { to, bytes } => {
                    effects.push(ManagerEffect::Datagram { to, bytes });
                }
                MembershipEffect::Alive(identity) => self.alive(identity, now, effects),
                MembershipEffect::Dead(identity) => self.dead(identity, now, effects),
                MembershipEffect::Rejoined => {
                    let text = "rejoined: the other nodes had declared this node dead".into();
                    log(effects, true, self.identity().key.0, text);
                }
                MembershipEffect::Refused { from, reason } => {
                    let text = format!("refused {from}: {}", reason.sentence());
                    if reason == GossipRefusal::Router && self.is_router() {
                        self.await_upgrade(from, text.clone());
                    }
                    log_datagram(effects, LogKind::Refused, from, text);
                }
                MembershipEffect::RefusedBy { from, reason, terms } => {
                    let text = self.record_refusal(from, reason, &terms);
                    log_datagram(effects, LogKind::RefusedBy, from, text);
                }
                MembershipEffect::Superseded { by } => {
                    self.ended = true;
                    effects.push(ManagerEffect::Superseded { by });
                }
            }
        }
    }

    fn alive(&mut self, identity: Identity, now: Instant, effects: &mut Vec<ManagerEffect>) {
        let Identity { key: node, boot, link: address, .. } = identity;
        assert!(node != self.identity().key, "a node is no other node to itself");
        self.link_loss_probes.end(node);
        self.health_checks.end(node, effects);
        if let Some(former) = self.node(node)
            && former.identity.boot != boot
        {
            unlink(node, &former.identity, effects);
            self.rebalancing.forget(node);
            self.returning.others.remove(&node);
        }
        let known = Known { identity, alive: true, since: now };
        let id = &known.identity.id;
        if self.membership.role_at(known.identity.gossip) == Role::Router {
            log(effects, false, node.0, format!("router {id} is alive at {address}"));
            self.remember_router(known);
        } else {
            log(effects, false, node.0, format!("node {id} is alive at {address}"));
            self.majority.abandoned.remove(&node);
            self.routers.remove(&node);
            self.remember(node, known);
            self.begin_health_checks(node, now);
        }
        effects.push(ManagerEffect::Notice(ManagerNotice::Liveness { node, boot, alive: true }));
        effects.push(ManagerEffect::Link { node, boot, address, wanted: true });
        self.round_at = now;
    }

    fn dead(&mut self, identity: Identity, now: Instant, effects: &mut Vec<ManagerEffect>) {
        let Identity { key: node, boot, link: address, .. } = identity;
        self.link_loss_probes.end(node);
        self.health_checks.end(node, effects);
        let known = Known { identity, alive: false, since: now };
        let id = &known.identity.id;
        if self.routers.contains_key(&node) {
            log(effects, false, node.0, format!("router {id} is gone"));
            self.remember_router(known);
        } else {
            log(effects, true, node.0, format!("node {id} is dead"));
            self.consensus.withdraw_join(node);
            self.remember(node, known);
        }
        effects.push(ManagerEffect::Notice(ManagerNotice::Liveness { node, boot, alive: false }));
        effects.push(ManagerEffect::Link { node, boot, address, wanted: false });
        self.round_at = now;
    }

    /// Remembers a node's state, replacing a dead non-member at the limit.
    pub(super) fn remember(&mut self, node: NodeKey, known: Known) {
        if self.known.len() >= KNOWN_MAX && !self.known.contains_key(&node) {
            let is_member = |key| self.consensus.roster().is_some_and(|r| r.member(key).is_some());
            let mut others = self.known.iter();
            let gone = others.find(|(key, other)| !other.alive && !is_member(**key));
            let Some(forgotten) = gone.map(|(key, _)| *key) else { return };
            self.known.remove(&forgotten);
            self.rebalancing.forget(forgotten);
            self.returning.others.remove(&forgotten);
        }
        assert!(node == known.identity.key, "a node is known by its key");
        self.known.insert(node, known);
        assert!(self.known.len() <= KNOWN_MAX);
    }
}
