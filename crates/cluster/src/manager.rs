//! The cluster manager: one node's state machine for liveness, membership and rebalancing.
//!
//! Gossip ([`Membership`]) determines liveness, the members' decisions ([`RosterConsensus`])
//! determine the roster (the agreed membership), and each node reports how far it has copied the
//! ranges assigned to it. The manager combines the three: it bootstraps the cluster or requests to
//! join, has dead nodes removed after a while, delays a decision until the previous one has been
//! rebalanced, and notifies its node's cores of the state in effect.
//!
//! Each node has one manager, which runs beside the cores and handles a few messages per second.

use core::net::SocketAddr;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::manager_notice::{ManagerNotice, Replicated};
use super::membership::{Membership, MembershipEvent};
use super::message::{LiveChangesMessage, Messages, NodeMessage};
use super::roster::{Roster, RosterChange, RosterMember};
use super::roster_consensus::{
    ConsensusEffect, ConsensusEvent, ConsensusMessage, RosterConsensus, Situation,
};
use super::view::View;
use ringlane_cluster_types::flushed::{DelayedFlushes, Flushed};
use ringlane_cluster_types::identity::{Boot, Identity, NodeKey};
use ringlane_cluster_types::mode::Mode;
use ringlane_cluster_types::node_usage::NodeUsage;
use ringlane_cluster_types::quorum::Replication;
use ringlane_cluster_types::settings::MembershipSettings;
use ringlane_ring::RingParameters;
use ringlane_types::time::Instant;

mod admin;
mod bootstrap;
mod clock_sync;
mod cluster_id;
mod departures;
mod event;
mod flushes;
mod freshness;
mod full_restart;
mod health_checks;
mod hot_list;
mod legacy;
mod liveness;
mod log_lines;
mod majority;
mod names;
mod outdated;
mod rebalancing;
mod rejoin;
mod replacing;
mod replicated;
mod report;
mod restarting;
mod routers;
#[cfg(test)]
mod tests;
mod upgrading;

pub use admin::SteeringRefusal;
use bootstrap::Bootstrap;
pub use clock_sync::SKEW_WARNING_MILLIS;
pub use event::{LogLine, ManagerEffect, ManagerEvent};
use freshness::Freshness;
pub use hot_list::HOT_KEYS_REPORTED;
pub use hot_list::hot_points::HOT_POINTS_MAX;
use hot_list::hot_points::HotPoints;
use hot_list::{HotList, Reporter};
use liveness::link_loss_probes::LinkLossProbes;
use log_lines::{log, send_consensus};
use names::JoinNames;
use outdated::Standing;
use rebalancing::{Rebalancing, Status};
use rejoin::Returning;
use replicated::Reports;

/// Interval at which the manager re-evaluates its goals and reports its status to the other nodes.
const ROUND_PERIOD: Duration = Duration::from_secs(1);
/// Longest delay of a decision for nodes that are still copying.
const HOLD_MAX: Duration = Duration::from_secs(600);

/// Minimum interval between roster chain requests: all peers report a newer roster at once.
const CHAIN_REQUEST_PAUSE: Duration = Duration::from_millis(100);

/// Maximum other nodes remembered, including dead ones.
const KNOWN_MAX: usize = 4096;

const _: () = {
    assert!(KNOWN_MAX > ringlane_ring::NODES_MAX, "no member is forgotten for another");
    assert!(ROUND_PERIOD.as_millis() < HOLD_MAX.as_millis());
};

/// Settings of a cluster manager.
#[derive(Clone, Debug)]
pub struct ManagerSettings {
    /// Failure detection.
    pub membership: MembershipSettings,
    /// Further nodes to join, by host name and port. [`ManagerEvent::Resolved`] reports their
    /// addresses.
    pub join_names: Vec<String>,
    /// Parameters of the ring.
    pub ring: RingParameters,
    /// The mode that the node is configured for.
    pub mode: Mode,
    /// Replicas and quorums.
    pub replication: Replication,
    /// How long a member must be dead before other nodes re-replicate its keys, until it returns;
    /// `None` replaces a member only when it is forgotten.
    pub replace_after: Option<Duration>,
    /// How long hints are kept; tombstones live longer.
    pub hint_age: Duration,
    /// Whether a later process of this node may come back with its data.
    pub keeps_data: bool,
    /// Whether the node bootstraps a cluster only from stored data.
    pub is_join_only: bool,
    /// This node's weight on the ring.
    pub weight: u32,
    /// This node's zone; empty for none.
    pub zone: Box<str>,
    /// Cores of this node.
    pub core_count: usize,
}

/// One node's cluster manager.
pub struct ClusterManager {
    settings: ManagerSettings,
    seed: Xoshiro256PlusPlus,
    membership: Membership,
    join_names: JoinNames,
    /// `None` without a discovery service.
    discovery: Option<names::Discovery>,
    consensus: RosterConsensus,
    view: Option<Arc<View>>,
    /// The latest boot of each other data node reported by gossip.
    known: BTreeMap<NodeKey, Known>,
    routers: BTreeMap<NodeKey, routers::Router>,
    health_checks: health_checks::HealthChecks,
    link_loss_probes: LinkLossProbes,
    rebalancing: Rebalancing,
    decided_at: Instant,
    /// The last round in which no majority of the members was alive.
    majority_since: Instant,
    majority: majority::Majority,
    flushed: Flushed,
    delayed_flushes: DelayedFlushes,
    /// Those of the loaded data, with its lineage, until this node has a roster.
    loaded_flushes: Option<(u64, DelayedFlushes)>,
    clock_sync: clock_sync::ClockSync,
    round_at: Instant,
    request_chain_at: Instant,
    /// `Some` until this node has a cluster; `None` if it must join another cluster history.
    bootstrap: Option<Bootstrap>,
    leaving: bool,
    handed_over: bool,
    departures: departures::Departures,
    ended: bool,
    gone: Vec<(NodeKey, Boot)>,
    /// The rank that this node requests; 0 until it is promoted.
    rank: u64,
    /// The digest of the roster under which the operator has asked to finalize an upgrade.
    finalizing: Option<u64>,
    migration: Option<legacy::Migration>,
    /// This process runs several groups, and cannot return to the coordinators.
    has_left_quorums: bool,
    standing: Standing,
    /// Deletions that arrived before this may be lost, on some core.
    tombstone_horizon: Instant,
    replicated: Reports,
    returning: Returning,
    loaded_logs: majority::loaded_logs::LoadedLogs,
    freshness: Freshness,
    /// The hot keys' ring points on this node, and in the whole cluster.
    hot_here: HotPoints,
    hot_anywhere: HotPoints,
    hot_list: HotList,
    /// The latest usage of this node and of the other live nodes.
    usage: BTreeMap<NodeKey, NodeUsage>,
    /// The conditions that the nodes have reported in the last seconds, and when.
    conditions: BTreeMap<NodeKey, report::ReportedCondition>,
}

#[derive(Clone, Debug)]
struct Known {
    identity: Identity,
    alive: bool,
    since: Instant,
}

impl ClusterManager {
    /// Creates the manager of the node `identity`. `seed` determines every random choice.
    pub fn new(identity: Identity, settings: ManagerSettings, seed: u64) -> Self {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let membership = Membership::new(identity.clone(), &settings.membership, random.random());
        let consensus = RosterConsensus::new(identity.key, identity.boot, random.random());
        Self {
            rebalancing: Rebalancing::new(settings.core_count),
            join_names: settings.join_names.iter().map(|name| (name.clone(), vec![])).collect(),
            discovery: None,
            settings,
            seed: random,
            membership,
            consensus,
            view: None,
            known: BTreeMap::new(),
            routers: BTreeMap::new(),
            health_checks: <_>::default(),
            link_loss_probes: LinkLossProbes::default(),
            decided_at: Instant::default(),
            majority_since: Instant::default(),
            majority: <_>::default(),
            flushed: Flushed::NOTHING,
            delayed_flushes: DelayedFlushes::default(),
            loaded_flushes: None,
            clock_sync: clock_sync::ClockSync::default(),
            round_at: Instant::default(),
            request_chain_at: Instant::default(),
            bootstrap: None,
            leaving: false,
            handed_over: false,
            departures: departures::Departures::default(),
            ended: false,
            gone: Vec::new(),
            rank: 0,
            finalizing: None,
            migration: None,
            has_left_quorums: false,
            standing: Standing::New,
            tombstone_horizon: Instant::default(),
            replicated: Reports::default(),
            returning: Returning::default(),
            loaded_logs: majority::loaded_logs::LoadedLogs::default(),
            freshness: Freshness::default(),
            hot_here: HotPoints::default(),
            hot_anywhere: HotPoints::default(),
            hot_list: HotList::default(),
            usage: BTreeMap::new(),
            conditions: BTreeMap::new(),
        }
    }

    /// This node's current identity.
    pub fn identity(&self) -> &Identity {
        self.membership.identity()
    }

    /// The roster in effect, as far as this node knows.
    pub fn roster(&self) -> Option<&Arc<Roster>> {
        self.consensus.roster()
    }

    /// The view in effect.
    pub fn view(&self) -> Option<&Arc<View>> {
        self.view.as_ref()
    }

    /// Handles one event; appends its effects to `effects`.
    pub fn handle(
        &mut self,
        event: ManagerEvent<'_>,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        if self.ended {
            return;
        }
        match event {
            ManagerEvent::Start => self.start(now, effects),
            ManagerEvent::Tick => self.tick(now, effects),
            ManagerEvent::Datagram { from, bytes } => {
                self.gossip(MembershipEvent::Datagram { from, bytes }, now, effects);
            }
            ManagerEvent::Message { from, bytes } => self.messages(from, bytes, now, effects),
            ManagerEvent::Resolved { name, addresses } => {
                self.resolved(name, addresses, now, effects);
            }
            ManagerEvent::Discovered { seeds, obstacle } => {
                self.discovered(seeds, obstacle, now, effects);
            }
            ManagerEvent::LinkLost { node } => self.on_link_lost(node, now, effects),
            ManagerEvent::ConnectionRefused { node, address } => {
                self.refused(node, address, now, effects)
            }
            ManagerEvent::Settled { core, epoch } => {
                self.rebalancing.core_settled(core, epoch);
                self.send_status(effects);
                self.announce_rebalanced(effects);
            }
            ManagerEvent::Flush(flushed) => {
                self.flush(&flushed, effects);
                self.send_status(effects);
            }
            ManagerEvent::DelayFlushes(flushes) => {
                self.delay_flushes(flushes, effects);
                self.send_delayed_flushes(effects);
            }
            ManagerEvent::SetWeight(weight) => {
                self.settings.weight = weight;
                self.round(now, effects);
            }
            ManagerEvent::SetQuorums(write, read) => self.set_quorums(write, read, now, effects),
            ManagerEvent::Propose(change) => {
                self.agree(ConsensusEvent::RequestChange(change.clone()), now, effects)
            }
            ManagerEvent::CheckHealth(node) => self.check_health(node, now, effects),
            ManagerEvent::Promote => self.promote(now, effects),
            ManagerEvent::Finalize => self.finalize(now, effects),
            ManagerEvent::Hot(point) => {
                self.hot_here.record([point.0], now);
                self.hot_anywhere.record([point.0], now);
            }
            ManagerEvent::Asked { core, rates } => {
                self.hot_list.record(Reporter::Core(core), rates.to_vec(), now)
            }
            ManagerEvent::TombstonesLost { before } => self.on_tombstones_lost(before),
            ManagerEvent::Replicated(core, replicated) => self.core_replicated(core, replicated),
            ManagerEvent::Usage(usage) => self.share_usage(usage, effects),
            ManagerEvent::Condition(condition) => self.share_condition(condition, now, effects),
            ManagerEvent::Forget(node) => self.forget(node, now, effects),
            ManagerEvent::Released { core, epoch } => self.on_released(core, epoch),
            ManagerEvent::WillReturn => self.announce_return(effects),
            ManagerEvent::Leave => self.leave(now, effects),
            ManagerEvent::ReplicasEnded => self.announce_stop(effects),
            ManagerEvent::Drained(core) => self.on_drained(core, now, effects),
            ManagerEvent::Migrated { core, stamp, stage } => {
                self.on_core_migrated(core, stamp, stage, now, effects)
            }
            ManagerEvent::Shutdown => {
                self.gossip(MembershipEvent::Leave, now, effects);
                self.ended = true;
            }
        }
    }

    fn on_link_lost(&mut self, node: NodeKey, now: Instant, effects: &mut Vec<ManagerEffect>) {
        if self.node(node).is_some_and(|known| known.alive) {
            self.link_loss_probes.begin(node, now);
            self.probe_after_link_loss(now, effects);
        }
    }

    fn on_tombstones_lost(&mut self, before: Instant) {
        if !self.has_left_quorums {
            self.tombstone_horizon = self.tombstone_horizon.max(before);
            self.freshness.horizon = self.freshness.horizon.max(before);
        }
    }

    fn tick(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        self.gossip(MembershipEvent::Tick, now, effects);
        self.agree(ConsensusEvent::Tick, now, effects);
        self.probe_after_link_loss(now, effects);
        self.run_health_checks(now, effects);
        if self.round_at <= now {
            self.round(now, effects);
        }
    }

    /// When the next [`ManagerEvent::Tick`] is due.
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.ended {
            return None;
        }
        let inner = [
            self.membership.next_deadline(),
            self.consensus.next_deadline(),
            self.link_loss_probes.next_deadline(),
            self.health_checks.next_deadline(),
        ];
        inner.into_iter().flatten().chain([self.round_at]).min()
    }

    /// The gossip cookie to present when dialling the member at `address`.
    pub fn pass_to(&self, address: SocketAddr) -> u64 {
        self.membership.pass_to(address)
    }

    /// Whether to accept a link from a caller that claims to be this boot of `node` and presents
    /// `pass`.
    pub fn admits_link(&self, node: NodeKey, boot: Boot, pass: u64) -> bool {
        self.membership.admits_link(node, boot, pass)
    }

    fn start(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        assert!(self.bootstrap.is_none() && self.view.is_none(), "a node starts once");
        self.round_at = now;
        self.bootstrap = Some(Bootstrap::new(now));
        self.gossip(MembershipEvent::Start, now, effects);
        self.round(now, effects);
    }

    /// Re-evaluates all goals, and reports this node's status.
    fn round(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        self.round_at = now.after(ROUND_PERIOD);
        self.steer_clock(effects);
        self.watch_horizon(now, effects);
        self.drop_obsolete_roster(now, effects);
        self.withdraw_loaded_log(now, effects);
        self.bootstrap_cluster(now, effects);
        self.advance_watermark(now, effects);
        self.record_majority(now, effects);
        self.update_gone(now);
        self.request_own_membership(now, effects);
        self.hot_here.expire(now);
        self.hot_anywhere.expire(now);
        if let Some(rates) = &self.hot_list.due_report(now) {
            self.send_to_all(&NodeMessage::HotKeys { rates }, effects);
        }
        self.report_replicated(now, effects);
        self.consensus.withdraw_judgements();
        if self.is_in_roster() {
            let removals = self.gone.iter().map(|&(key, boot)| RosterChange::Remove { key, boot });
            let removals = removals.chain(self.removal_of_outdated(effects));
            let changes: Vec<_> = removals.chain(self.replacements(now)).collect();
            for change in changes.into_iter().chain(self.upgrade()) {
                self.agree(ConsensusEvent::RequestChange(change), now, effects);
            }
        }
        self.send_status(effects);
        self.send_delayed_flushes(effects);
        self.announce_rebalanced(effects);
        self.report_migration(now, effects);
        self.announce_sweep(now, effects);
        self.announce_departures(effects);
        self.review_awaited(now, effects);
    }

    fn own_entry(&self) -> RosterMember {
        let Identity { id, key, gossip, link, boot, .. } = self.identity().clone();
        let weight = self.settings.weight;
        let zone = self.settings.zone.clone();
        let rank = self.rank;
        RosterMember {
            id,
            key,
            boot,
            weight,
            zone,
            rank,
            slot: 0,
            gossip,
            link,
            data: self.own_data(),
        }
    }

    fn is_in_roster(&self) -> bool {
        let Identity { key, boot, .. } = *self.identity();
        self.consensus.roster().is_some_and(|roster| roster.has(key, boot))
    }

    /// Asks the voting members to add this node to the roster, or to remove it if it is leaving.
    fn request_own_membership(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        let Identity { key, boot, .. } = *self.identity();
        let change = if self.is_router() {
            self.is_ahead_of_cluster(effects);
            return;
        } else if self.awaits_writes(now) {
            return;
        } else if self.leaving {
            RosterChange::Remove { key, boot }
        } else if !self.is_ahead_of_cluster(effects) && self.is_fit_to_join(now, effects) {
            RosterChange::Add(self.own_entry())
        } else {
            return;
        };
        if self.consensus.roster().is_some_and(|roster| roster.satisfies(&change)) {
            return;
        }
        if self.is_in_roster() {
            return self.agree(ConsensusEvent::RequestChange(change), now, effects);
        }
        if self.leaving {
            return;
        }
        // Any member will do; ask a few, because one may be out of touch.
        let mut alive: Vec<NodeKey> =
            self.known.iter().filter(|(_, known)| known.alive).map(|(key, _)| *key).collect();
        for _ in 0..3.min(alive.len()) {
            let chosen = self.seed.random_range(0..alive.len());
            let to = alive.swap_remove(chosen);
            send_consensus(to, ConsensusMessage::RequestChange(change.clone()), effects);
        }
    }

    fn send_to_all(&self, message: &NodeMessage<'_>, effects: &mut Vec<ManagerEffect>) {
        let mut bytes = Vec::new();
        message.write(&mut bytes);
        for known in self.living_with_routers() {
            effects.push(ManagerEffect::Send { to: known.identity.key, bytes: bytes.clone() });
        }
    }

    /// Whether another node is alive in the boot that `member` names, and not in a later one.
    fn is_boot_alive(&self, member: &RosterMember) -> bool {
        let known = self.known.get(&member.key);
        known.is_some_and(|known| known.alive && known.identity.boot == member.boot)
    }

    fn messages(
        &mut self,
        from: NodeKey,
        bytes: &[u8],
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        for message in Messages::new(bytes) {
            let Ok(Ok(message)) = message.map(NodeMessage::read) else { return };
            if let Some(message) = LiveChangesMessage::of(&message) {
                effects.push(ManagerEffect::LiveChanges { from, message });
                continue;
            }
            match message {
                NodeMessage::Query { ticket, .. } => {
                    effects.push(health_checks::reply(from, ticket))
                }
                NodeMessage::QueryReply { ticket, .. } => {
                    self.health_check_passed(from, ticket, effects)
                }
                _ if self.routers.contains_key(&from) => {
                    self.message_of_router(from, message, now, effects)
                }
                _ => self.message(from, message, now, effects),
            }
        }
    }

    fn message(
        &mut self,
        from: NodeKey,
        message: NodeMessage<'_>,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        match message {
            NodeMessage::Consensus(ConsensusMessage::Chain(_)) if !self.may_learn_roster() => {}
            NodeMessage::Consensus(ConsensusMessage::Chain(chain)) if self.is_router() => {
                self.track_rosters(from, &chain, now, effects);
            }
            NodeMessage::Consensus(_) if self.is_router() => {}
            NodeMessage::Consensus(ConsensusMessage::Chain(chain))
                if chain.last().is_some_and(|last| self.intercept_roster(last, now, effects)) => {}
            NodeMessage::Consensus(ConsensusMessage::Chain(chain))
                if self.intercept_rival_bootstrap(from, &chain, now, effects) => {}
            NodeMessage::Consensus(message) => {
                // A late message must not add a node that has left or is gone.
                if let ConsensusMessage::RequestChange(RosterChange::Add(member)) = &message
                    && !(member.key == from
                        && self.is_boot_alive(member)
                        && !self.is_stopping(member)
                        && self.speaks_link_version(member))
                {
                    return;
                }
                self.agree(ConsensusEvent::Message { from, message }, now, effects);
            }
            NodeMessage::Status { stamp, epoch, settled, flushed, hot } => {
                self.rebalancing.reported(from, Status { epoch, settled, heard: Some(now) });
                self.returning.end_report(from);
                self.hot_anywhere.read(hot, now);
                self.flush_reported(&flushed, now, effects);
                if epoch > 0 {
                    self.member_heard(from, effects);
                    self.report_loaded_log(from, effects);
                }
                self.request_rosters(from, stamp, epoch, now, effects);
                self.announce_rebalanced(effects);
                // This status may be the last one that the bootstrap was waiting for.
                self.bootstrap_cluster(now, effects);
            }
            NodeMessage::Brings(brought) => self.record_received(from, brought.0, brought.1),
            NodeMessage::LoadedLog(report) => self.on_loaded_log(from, report, now),
            NodeMessage::DelayedFlushes(flushes) => self.delay_flushes(&flushes, effects),
            NodeMessage::Horizon { lineage, before, gap } => {
                self.gap_reported(lineage, gap, now, effects);
                self.horizon_reported(lineage, before, now, effects)
            }
            NodeMessage::Clock { time, system } => self.clock_received(from, time, system, effects),
            NodeMessage::SystemClock(system) => self.system_clock_received(from, system),
            NodeMessage::Leave(message) => self.leave_message(from, message, now, effects),
            NodeMessage::Migration {
                stamp,
                message: crate::message::MigrationMessage::Reached(stage),
            } => self.on_member_migrated(from, stamp, stage, now, effects),
            NodeMessage::Usage(usage) => drop(self.usage.insert(from, usage)),
            NodeMessage::Condition(it) => self.record_condition(from, it, now),
            NodeMessage::HotKeys { rates } => self.hot_list.read(from, rates, now),
            NodeMessage::Replicated { since, until } => {
                self.member_replicated(from, Replicated { since, until });
            }
            _ => {}
        }
    }

    /// Requests the rosters of `from` if its status shows one that this node may lack.
    fn request_rosters(
        &mut self,
        from: NodeKey,
        stamp: u64,
        epoch: u64,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let (digest, own_epoch) = self.roster().map_or((0, 0), |it| (it.digest(), it.epoch));
        let member = self.roster().and_then(|roster| roster.member(from));
        // No node offers its roster to a router, and a restarted cluster counts epochs from 1.
        let is_unknown = self.is_router() && !member.is_some_and(|it| self.is_boot_alive(it));
        let is_behind = own_epoch > 0 && epoch >= own_epoch || is_unknown && epoch > 0;
        if is_behind && stamp != digest && now >= self.request_chain_at {
            self.request_chain_at = now.after(CHAIN_REQUEST_PAUSE);
            send_consensus(from, ConsensusMessage::RequestChain { digest }, effects);
        }
    }

    fn agree(&mut self, event: ConsensusEvent, now: Instant, effects: &mut Vec<ManagerEffect>) {
        // A member may be waiting for a dead member's data, which only the next roster ends.
        // The replicated log changes its members at its own pace.
        let hold = self.consensus.roster().is_some_and(|roster| roster.groups().is_empty())
            && self.gone.is_empty()
            && !self.is_rebalanced()
            && !self.may_leave_early()
            && now.since(self.decided_at) < HOLD_MAX
            && self.outdated_member().is_none();
        let mut outcome = Vec::new();
        assert!(!hold || self.gone.is_empty(), "nobody waits for whoever is gone");
        let is_member = |(key, boot): &(NodeKey, Boot)| {
            self.consensus.roster().is_some_and(|roster| roster.has(*key, *boot))
        };
        assert!(self.gone.iter().all(is_member), "only members are missed");
        let situation = Situation { gone: &self.gone, hold };
        self.consensus.handle(event, situation, now, &mut outcome);
        for effect in outcome {
            match effect {
                ConsensusEffect::Send { to, message } => send_consensus(to, message, effects),
                ConsensusEffect::Decided(roster) => self.decided(roster, now, effects),
                ConsensusEffect::HistorySuperseded(by) => return self.yield_to(&by, now, effects),
            }
        }
        let seen = self.view.as_ref();
        let decided = self.consensus.roster();
        let seen = seen.map_or(0, |v| v.epoch());
        let decided = decided.map_or(0, |r| r.epoch);
        assert!(seen <= decided, "no view comes before its decision");
    }

    fn decided(&mut self, roster: Arc<Roster>, now: Instant, effects: &mut Vec<ManagerEffect>) {
        let former = self.view.as_ref().map_or(0, |view| view.epoch());
        assert!(roster.epoch > former, "views come in order");
        self.decided_at = now;
        // The requested rosters have arrived. A router must be able to ask for the next at once.
        self.request_chain_at = now;
        if roster.has(self.identity().key, self.identity().boot) {
            self.rebalancing.record_membership(roster.epoch);
        }
        // The terms of several groups would use up the rate limit of the log.
        if !self.view.as_ref().is_some_and(|view| view.roster().differs_only_in_groups(&roster)) {
            log(effects, false, roster.epoch, roster.to_string());
            self.departures.members_epoch = roster.epoch;
        }
        let had_groups = self.view.as_ref().is_some_and(|view| view.roster().spreads_log());
        let given = self.settings.replication;
        let read_quorum = given.at_link_version(roster.link_version()).read_quorum();
        if !had_groups && read_quorum < given.read_quorum() {
            let text = format!(
                "running with a read quorum of {read_quorum}: with the replicated log, a larger one would only make requests fail sooner"
            );
            log(effects, false, 0, text);
        }
        self.review_stopped(&roster);
        self.end_migration(&roster);
        self.admit_data(&roster, effects);
        self.admit_loaded_flushes(roster.lineage, effects);
        match View::new(roster, self.settings.ring) {
            Ok(view) => {
                let view = Arc::new(view);
                self.view = Some(view.clone());
                effects.push(ManagerEffect::Notice(ManagerNotice::ViewChanged(view)));
            }
            Err(error) => {
                log(effects, true, 0, format!("the membership has no valid ring: {error}"))
            }
        }
        self.update_gone(now);
        self.round_at = now;
    }
}
