//! Paxos consensus on membership: the members decide each successive roster (member list) by
//! majority.
//!
//! With gossip alone, two nodes could compute two rings of the same age, with disjoint quorums. The
//! successor of a roster is therefore decided once, among the members of that roster, by
//! single-decree Paxos: a proposer gets promises from a majority and proposes the value accepted
//! under the highest ballot among them, or else the requested value; acceptance by a majority
//! decides. A member's votes are held only in memory. That is sound because a restart is a new boot
//! (incarnation), which has no vote until it is on the roster: a member that forgets its promises
//! is no longer a member.
//!
//! A cluster that permanently lost the majority of its members could never decide again. Then, and
//! only then, the remaining members decide among themselves, without the members they consider gone
//! ([`Instance::without`]). The cluster manager allows a minority to do so only if the cluster is
//! neither strict (W + R > N) nor persistent, if restarted nodes with their data make it a majority,
//! or if the operator forces it. When two histories
//! meet, the history that [supersedes](Roster::supersedes) the other wins, and the other's nodes
//! rejoin.
//!
//! With several groups, many nodes want new terms at once. They send those to the latest proposer, the
//! *collector*, so that one decision has them all. A node proposes by itself only if the collector does not.
//!
//! Rejected alternatives: a leader with a log (there are only a few decisions per day), and merging
//! rings (two incomparable rings can serve disjoint quorums before they merge).

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::roster::{Roster, RosterChange, RosterMember};
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_types::time::Instant;

mod event;
mod message;
#[cfg(test)]
mod tests;

pub use event::{ConsensusEffect, ConsensusEvent, Situation};
pub use message::{Ballot, CHAIN_MAX, ConsensusMessage, Instance};

/// A proposer abandons an attempt after this.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
/// A request that is not repeated is dropped after this.
const REQUEST_LIFETIME: Duration = Duration::from_secs(15);
/// Maximum stored requests; further ones are dropped and repeated by their senders.
const REQUESTS_MAX: usize = 256;
/// Maximum decisions a member votes in at once: the ordinary one and some without gone members.
const VOTES_MAX: usize = 8;

/// The lifetime of a request for terms of several groups, which a node requests again with each heartbeat.
const TERMS_LIFETIME: Duration = Duration::from_millis(500);
/// How long the collector waits for the terms of further nodes, and how long those wait for it at least.
const COLLECT_TIME: Duration = Duration::from_millis(3);
const COLLECTOR_PATIENCE: Duration = Duration::from_millis(50);

/// One node's consensus state.
#[derive(Debug)]
pub struct RosterConsensus {
    me: NodeKey,
    boot: Boot,
    /// The latest rosters, each the parent of the next; empty while this node knows none.
    log: VecDeque<Arc<Roster>>,
    votes: HashMap<u64, Vote>,
    proposal: Option<Proposal>,
    requests: Vec<RequestedChange>,
    propose_at: Option<Instant>,
    collector: NodeKey,
    /// When this node stops waiting for the collector.
    take_over_at: Option<Instant>,
    round: u32,
    random: Xoshiro256PlusPlus,
}

/// This node's promise and acceptance in one decision.
#[derive(Clone, Debug, Default)]
struct Vote {
    promised: Ballot,
    accepted: Option<(Ballot, Arc<Roster>)>,
}

impl Vote {
    /// Refuses older ballots from now on.
    fn promise(&mut self, ballot: Ballot) {
        assert!(ballot >= self.promised, "a promise is not taken back");
        let accepted = self.accepted.as_ref().map(|(accepted, _)| *accepted);
        assert!(accepted.is_none_or(|accepted| accepted <= self.promised));
        self.promised = ballot;
    }

    /// Accepts a value under the ballot that was promised.
    fn accept(&mut self, ballot: Ballot, roster: Arc<Roster>) {
        assert!(ballot == self.promised, "what is accepted was promised first");
        self.accepted = Some((ballot, roster));
    }
}

#[derive(Debug)]
struct Proposal {
    instance: Instance,
    ballot: Ballot,
    /// The nodes that may vote.
    voters: Vec<NodeKey>,
    /// The size of a majority of the voters.
    needed: usize,
    promises: HashSet<NodeKey>,
    accepts: HashSet<NodeKey>,
    /// The value accepted under the highest ballot among the promises.
    found: Option<(Ballot, Arc<Roster>)>,
    /// The proposed value, from the second phase on.
    value: Option<Arc<Roster>>,
    until: Instant,
}

impl Proposal {
    /// Whether `node` has a vote, so that its reply counts.
    fn is_asked(&self, node: NodeKey) -> bool {
        self.voters.contains(&node)
    }
}

#[derive(Debug)]
struct RequestedChange {
    from: NodeKey,
    change: RosterChange,
    until: Instant,
}

impl RosterConsensus {
    /// The state of node `me` with boot `boot`. `seed` decides every random choice.
    pub fn new(me: NodeKey, boot: Boot, seed: u64) -> Self {
        Self {
            me,
            boot,
            log: VecDeque::new(),
            votes: HashMap::new(),
            proposal: None,
            requests: Vec::new(),
            propose_at: None,
            collector: me,
            take_over_at: None,
            round: 0,
            random: Xoshiro256PlusPlus::seed_from_u64(seed),
        }
    }

    /// The roster in effect, as far as this node knows.
    pub fn roster(&self) -> Option<&Arc<Roster>> {
        self.log.back()
    }

    /// The roster with which the cluster was bootstrapped, while the log reaches back to it.
    pub(crate) fn first_roster(&self) -> Option<&Arc<Roster>> {
        self.log.front().filter(|roster| roster.epoch == 1)
    }

    /// Handles one event; appends its effects to `effects`.
    pub fn handle(
        &mut self,
        event: ConsensusEvent,
        situation: Situation<'_>,
        now: Instant,
        effects: &mut Vec<ConsensusEffect>,
    ) {
        match event {
            ConsensusEvent::Tick => self.tick(situation, now, effects),
            ConsensusEvent::Message { from, message } => {
                self.message(from, message, situation, now, effects);
            }
            ConsensusEvent::RequestChange(change) => self.request(self.me, change, now, effects),
            ConsensusEvent::FoundCluster(roster) => {
                assert!(self.log.is_empty(), "a member founds no cluster");
                self.adopt(Arc::new(roster), now, effects);
            }
        }
    }

    /// Adopts the rosters of `chain` on a node that never votes: those that continue its log, or
    /// the last one if the log is empty.
    pub(crate) fn observe(&mut self, chain: &[Arc<Roster>], now: Instant) -> Vec<Arc<Roster>> {
        let skipped = if self.log.is_empty() { chain.len().saturating_sub(1) } else { 0 };
        let mut adopted = Vec::new();
        for roster in &chain[skipped..] {
            if self.log.is_empty() || self.follows(roster) {
                self.adopt(roster.clone(), now, &mut Vec::new());
                adopted.push(roster.clone());
            }
        }
        adopted
    }

    /// Drops the requests to replace or remove other members, because they depend on the liveness
    /// and the roster at the time when they were made.
    pub(crate) fn withdraw_judgements(&mut self) {
        let collects = self.collects_terms();
        self.requests.retain(|request| match request.change {
            RosterChange::Replace { .. } | RosterChange::Upgrade { .. } => false,
            // Collected terms expire soon.
            RosterChange::Terms { .. } => collects,
            RosterChange::Remove { key, .. } => key == self.me,
            RosterChange::Add(_) | RosterChange::Quorums(_) => true,
        });
    }

    /// Drops the join request of a node that has died. It would count against the majority.
    pub(crate) fn withdraw_join(&mut self, node: NodeKey) {
        self.requests.retain(|it| !matches!(&it.change, RosterChange::Add(it) if it.key == node));
    }

    /// When the next [`ConsensusEvent::Tick`] is due.
    pub fn next_deadline(&self) -> Option<Instant> {
        let trying = self.proposal.as_ref().map(|proposal| proposal.until);
        trying.or(self.propose_at.into_iter().chain(self.take_over_at).min())
    }

    fn tick(&mut self, situation: Situation<'_>, now: Instant, effects: &mut Vec<ConsensusEffect>) {
        if self.proposal.as_ref().is_some_and(|proposal| proposal.until <= now) {
            self.proposal = None;
            self.schedule_attempt(now);
        }
        self.propose_at = self.take_over_at.take_if(|at| *at <= now).or(self.propose_at);
        if self.proposal.is_none() && self.propose_at.is_some_and(|at| at <= now) {
            self.propose_at = None;
            self.requests.retain(|request| request.until > now);
            if self.can_propose() {
                if situation.hold {
                    self.schedule_attempt(now);
                } else {
                    self.propose(situation, now, effects);
                }
            }
        }
    }

    fn request(
        &mut self,
        from: NodeKey,
        mut change: RosterChange,
        now: Instant,
        effects: &mut Vec<ConsensusEffect>,
    ) {
        carry_over(&mut change, &self.log);
        if self.roster().is_some_and(|roster| roster.satisfies(&change)) {
            return;
        }
        if is_terms(&change) && self.collects_terms() {
            return self.request_terms(
                RequestedChange { from, change, until: now.after(TERMS_LIFETIME) },
                now,
                effects,
            );
        }
        // Clients wait for a term or a migration, whose proposers take turns by themselves.
        if matches!(change, RosterChange::Terms { .. } | RosterChange::Upgrade { .. })
            && self.proposal.is_none()
        {
            self.propose_at = Some(now);
        }
        let until = now.after(REQUEST_LIFETIME);
        match self.requests.iter().position(|request| request.change == change) {
            Some(known) => self.requests[known].until = until,
            None if self.requests.len() < REQUESTS_MAX => {
                self.requests.push(RequestedChange { from, change, until })
            }
            None => return,
        }
        assert!(self.requests.len() <= REQUESTS_MAX);
        if self.propose_at.is_none() && self.can_propose() {
            self.schedule_attempt(now);
        }
    }

    fn collects_terms(&self) -> bool {
        self.roster().is_some_and(|roster| roster.groups().len() > 1)
    }

    /// Leaves this node's terms to the `proposer` that is about to get its promise.
    fn defer_to_proposer(
        &mut self,
        proposer: NodeKey,
        now: Instant,
        effects: &mut Vec<ConsensusEffect>,
    ) {
        let is_new = std::mem::replace(&mut self.collector, proposer) != proposer;
        let Some(at) = self.take_over_at.as_mut().filter(|_| proposer != self.me) else { return };
        *at = now.after(self.random.random_range(2 * COLLECTOR_PATIENCE..6 * COLLECTOR_PATIENCE));
        if let Some(own) =
            self.requests.iter().find(|it| is_new && it.from == self.me && is_terms(&it.change))
        {
            effects.push(ConsensusEffect::Send {
                to: proposer,
                message: ConsensusMessage::RequestChange(own.change.clone()),
            });
        }
    }

    /// Replaces the terms that a node wants for some of several groups.
    fn request_terms(
        &mut self,
        request: RequestedChange,
        now: Instant,
        effects: &mut Vec<ConsensusEffect>,
    ) {
        let earlier = self
            .requests
            .extract_if(.., |it| it.from == request.from && is_terms(&it.change))
            .last();
        // A node that has left keeps its keys, and would ask to undo every merge for their sake.
        let are_members =
            |it: &Arc<Roster>| it.has(self.me, self.boot) && it.member(request.from).is_some();
        if self.requests.len() == REQUESTS_MAX || !self.roster().is_some_and(are_members) {
            return;
        }
        let is_new = earlier.is_none_or(|it| it.change != request.change);
        if request.from == self.me && self.collector != self.me {
            let message = ConsensusMessage::RequestChange(request.change.clone());
            effects.extend(is_new.then_some(ConsensusEffect::Send { to: self.collector, message }));
            self.take_over_at.get_or_insert(
                now.after(self.random.random_range(COLLECTOR_PATIENCE..2 * COLLECTOR_PATIENCE)),
            );
        } else if self.proposal.is_none() {
            self.collect_terms(now);
        }
        self.requests.push(request);
    }

    /// Proposes once the other nodes have had the time to send their terms too.
    fn collect_terms(&mut self, now: Instant) {
        // Each node takes longer to review more groups.
        let groups = self.roster().map_or(0, |roster| roster.groups().len());
        let at =
            now.after((COLLECT_TIME * groups.div_ceil(200) as u32).min(COLLECTOR_PATIENCE / 2));
        self.propose_at = Some(self.propose_at.map_or(at, |planned| planned.min(at)));
    }

    /// Whether this node is a member and a change is requested.
    fn can_propose(&self) -> bool {
        self.roster().is_some_and(|roster| {
            roster.has(self.me, self.boot)
                && self.requests.iter().any(|request| !roster.satisfies(&request.change))
        })
    }

    /// Schedules a proposal after a random delay, so that competing proposers rarely collide.
    fn schedule_attempt(&mut self, now: Instant) {
        let millis = self.random.random_range(10..300);
        self.propose_at = Some(now.after(Duration::from_millis(millis)));
    }

    fn propose(
        &mut self,
        situation: Situation<'_>,
        now: Instant,
        effects: &mut Vec<ConsensusEffect>,
    ) {
        let Some(roster) = self.roster().cloned() else { return };
        let voters = roster.members();
        let is_gone = |member: &&RosterMember| situation.gone.contains(&(member.key, member.boot));
        let mut without: Vec<(NodeKey, Boot)> =
            voters.iter().filter(is_gone).map(|member| (member.key, member.boot)).collect();
        if voters.len() - without.len() > voters.len() / 2 {
            without.clear();
        }
        if without.contains(&(self.me, self.boot)) {
            return;
        }
        let may_vote = |member: &&RosterMember| !without.contains(&(member.key, member.boot));
        let voters: Vec<NodeKey> =
            voters.iter().filter(may_vote).map(|member| member.key).collect();
        let instance = Instance { parent: roster.digest(), without };
        self.round = self.round.saturating_add(1);
        let ballot = Ballot { round: self.round, proposer: self.me };
        assert!(self.proposal.is_none(), "one proposal at a time");
        assert!(!situation.hold, "a decision waits until the last one is rebalanced");
        assert!(voters.contains(&self.me), "only a voter proposes");
        self.proposal = Some(Proposal {
            instance: instance.clone(),
            ballot,
            needed: voters.len() / 2 + 1,
            voters,
            promises: HashSet::new(),
            accepts: HashSet::new(),
            found: None,
            value: None,
            until: now.after(ATTEMPT_TIMEOUT),
        });
        self.send_to_voters(ConsensusMessage::Prepare(instance, ballot), situation, now, effects);
    }

    /// Sends `message` to all voters, including this node.
    fn send_to_voters(
        &mut self,
        message: ConsensusMessage,
        situation: Situation<'_>,
        now: Instant,
        effects: &mut Vec<ConsensusEffect>,
    ) {
        let (Some(roster), Some(proposal)) = (self.roster().cloned(), &self.proposal) else {
            return;
        };
        let without = proposal.instance.without.clone();
        for member in roster.members() {
            if member.key != self.me && !without.contains(&(member.key, member.boot)) {
                effects.push(ConsensusEffect::Send { to: member.key, message: message.clone() });
            }
        }
        self.message(self.me, message, situation, now, effects);
    }

    fn message(
        &mut self,
        from: NodeKey,
        message: ConsensusMessage,
        situation: Situation<'_>,
        now: Instant,
        effects: &mut Vec<ConsensusEffect>,
    ) {
        match message {
            ConsensusMessage::Prepare(instance, ballot) => {
                let Some(vote) = self.vote(from, &instance, situation, effects) else { return };
                let id = instance.id();
                let reply = if ballot >= vote.promised {
                    vote.promise(ballot);
                    let accepted = vote.accepted.clone();
                    self.defer_to_proposer(from, now, effects);
                    ConsensusMessage::Promise { instance: id, ballot, accepted }
                } else {
                    ConsensusMessage::Reject { instance: id, promised: vote.promised }
                };
                self.reply(from, reply, situation, now, effects);
            }
            ConsensusMessage::Accept(instance, ballot, roster) => {
                if roster.parent != instance.parent || !self.follows(&roster) {
                    return;
                }
                let Some(vote) = self.vote(from, &instance, situation, effects) else { return };
                let id = instance.id();
                let reply = if ballot >= vote.promised {
                    vote.promise(ballot);
                    vote.accept(ballot, roster);
                    ConsensusMessage::Accepted { instance: id, ballot }
                } else {
                    ConsensusMessage::Reject { instance: id, promised: vote.promised }
                };
                self.reply(from, reply, situation, now, effects);
            }
            ConsensusMessage::Promise { instance, ballot, accepted } => {
                self.on_promise(from, instance, ballot, accepted, situation, now, effects);
            }
            ConsensusMessage::Accepted { instance, ballot } => {
                self.on_accepted(from, instance, ballot, now, effects);
            }
            ConsensusMessage::Reject { instance, promised } => {
                let ours = |proposal: &Proposal| proposal.instance.id() == instance;
                if self.proposal.as_ref().is_some_and(ours) {
                    self.round = self.round.max(promised.round);
                    self.proposal = None;
                    self.schedule_attempt(now);
                }
            }
            ConsensusMessage::Chain(rosters) => self.adopt_chain(from, &rosters, now, effects),
            ConsensusMessage::RequestChain { digest } => self.send_chain(from, digest, effects),
            ConsensusMessage::RequestChange(change) => {
                if let RosterChange::Add(member) = &change
                    && member.key == from
                    && self.roster().is_some_and(|roster| {
                        // The member may also be unaware that it has since been replaced.
                        roster.satisfies(&change) || roster.has(from, member.boot)
                    })
                {
                    self.send_chain(from, 0, effects);
                }
                self.request(from, change, now, effects);
            }
        }
    }

    fn reply(
        &mut self,
        to: NodeKey,
        message: ConsensusMessage,
        situation: Situation<'_>,
        now: Instant,
        effects: &mut Vec<ConsensusEffect>,
    ) {
        if to == self.me {
            self.message(to, message, situation, now, effects);
        } else {
            effects.push(ConsensusEffect::Send { to, message });
        }
    }

    /// Whether `roster` is a possible successor of the one in effect.
    fn follows(&self, roster: &Roster) -> bool {
        self.roster().is_some_and(|current| roster.continues(current))
    }

    /// This node's vote in `instance`, if it has one. Brings a sender that is behind or ahead up to
    /// date.
    fn vote(
        &mut self,
        from: NodeKey,
        instance: &Instance,
        situation: Situation<'_>,
        effects: &mut Vec<ConsensusEffect>,
    ) -> Option<&mut Vote> {
        let roster = self.roster()?.clone();
        if roster.digest() != instance.parent {
            if self.log.iter().any(|known| known.digest() == instance.parent) {
                self.send_chain(from, instance.parent, effects);
            } else {
                effects.push(ConsensusEffect::Send {
                    to: from,
                    message: ConsensusMessage::RequestChain { digest: roster.digest() },
                });
            }
            return None;
        }
        // All voters must agree on what a majority is, so a voter in a decision that excludes
        // members must consider them gone too.
        let agrees = instance.without.iter().all(|member| situation.gone.contains(member));
        let voter = roster.has(self.me, self.boot) && roster.member(from).is_some();
        if !agrees || !voter || instance.without.contains(&(self.me, self.boot)) {
            return None;
        }
        let id = instance.id();
        if self.votes.len() >= VOTES_MAX && !self.votes.contains_key(&id) {
            return None;
        }
        assert!(self.votes.len() <= VOTES_MAX);
        Some(self.votes.entry(id).or_default())
    }

    #[expect(clippy::too_many_arguments, reason = "one message's fields, and what every event has")]
    fn on_promise(
        &mut self,
        from: NodeKey,
        instance: u64,
        ballot: Ballot,
        accepted: Option<(Ballot, Arc<Roster>)>,
        situation: Situation<'_>,
        now: Instant,
        effects: &mut Vec<ConsensusEffect>,
    ) {
        // A reply with a roster that could not have been accepted does not count.
        let possible = accepted.as_ref().is_none_or(|(_, roster)| self.follows(roster));
        let Some(proposal) = self
            .proposal
            .as_mut()
            .filter(|proposal| proposal.instance.id() == instance && proposal.ballot == ballot)
        else {
            return;
        };
        if proposal.value.is_some() || !possible || !proposal.is_asked(from) {
            return;
        }
        proposal.promises.insert(from);
        if let Some(accepted) = accepted
            && proposal.found.as_ref().is_none_or(|found| accepted.0 > found.0)
        {
            proposal.found = Some(accepted);
        }
        if proposal.promises.len() < proposal.needed {
            return;
        }
        assert!(proposal.promises.len() <= proposal.voters.len(), "a voter promises once");
        let found = proposal.found.take().map(|(_, roster)| roster);
        let gone = proposal.instance.without.clone();
        let requested = || {
            // A decision without gone members also removes them, or the next one would have to be
            // without them again.
            let removal = |&(key, boot): &(NodeKey, Boot)| RosterChange::Remove { key, boot };
            let removals: Vec<RosterChange> = gone.iter().map(removal).collect();
            let changes = self.requests.iter().map(|request| &request.change).chain(&removals);
            self.log.back()?.with(changes).map(Arc::new)
        };
        let Some(value) = found.or_else(requested) else {
            self.proposal = None;
            return;
        };
        let proposal = self.proposal.as_mut().expect("looked at above");
        assert!(proposal.value.is_none(), "one value for each ballot");
        proposal.value = Some(value.clone());
        let message = ConsensusMessage::Accept(proposal.instance.clone(), ballot, value);
        self.send_to_voters(message, situation, now, effects);
    }

    fn on_accepted(
        &mut self,
        from: NodeKey,
        instance: u64,
        ballot: Ballot,
        now: Instant,
        effects: &mut Vec<ConsensusEffect>,
    ) {
        let Some(proposal) = self
            .proposal
            .as_mut()
            .filter(|proposal| proposal.instance.id() == instance && proposal.ballot == ballot)
        else {
            return;
        };
        if !proposal.is_asked(from) {
            return;
        }
        proposal.accepts.insert(from);
        if proposal.accepts.len() < proposal.needed {
            return;
        }
        let Some(roster) = proposal.value.clone() else { return };
        let parent = self.log.back().expect("only a member proposes").clone();
        assert!(proposal.promises.len() >= proposal.needed, "a value is sent after the promises");
        assert!(proposal.accepts.len() > proposal.voters.len() / 2, "a majority decides");
        assert!(parent.digest() == proposal.instance.parent, "it decides on the roster in effect");
        self.adopt(roster.clone(), now, effects);
        let mut reported: Vec<NodeKey> =
            parent.members().iter().chain(roster.members()).map(|member| member.key).collect();
        reported.sort_unstable();
        reported.dedup();
        reported.retain(|to| *to != self.me);
        for to in reported {
            // New members get the history too, so that every log is as long as possible.
            let known = if parent.member(to).is_some() { parent.digest() } else { 0 };
            self.send_chain(to, known, effects);
        }
    }

    /// Adopts a decision.
    fn adopt(&mut self, roster: Arc<Roster>, now: Instant, effects: &mut Vec<ConsensusEffect>) {
        let continues = |current: &Arc<Roster>| roster.continues(current);
        assert!(self.roster().is_none_or(continues), "each decision follows the one before it");
        if self.roster().is_some_and(|current| current.link_version() < roster.link_version()) {
            // Joining nodes repeat their requests, which are then checked against the new version.
            self.requests.retain(|request| !matches!(request.change, RosterChange::Add(_)));
        }
        self.log.push_back(roster.clone());
        if self.log.len() > CHAIN_MAX {
            self.log.pop_front();
        }
        assert!(self.log.len() <= CHAIN_MAX);
        self.votes.clear();
        (self.proposal, self.take_over_at) = (None, None);
        if roster.member(self.collector).is_none() {
            self.collector = roster.members()[0].key;
        }
        self.withdraw_judgements();
        // The other nodes send their terms to the collector again.
        if self.collector == self.me {
            self.requests.iter_mut().for_each(|it| carry_over(&mut it.change, &self.log));
        }
        // A member that was just removed must not return because of an old request.
        let removed = |member: &RosterMember| {
            let before = self.log.iter().rev().nth(1);
            before.is_some_and(|before| before.has(member.key, member.boot))
                && !roster.has(member.key, member.boot)
        };
        self.requests.retain(|request| {
            !roster.satisfies(&request.change)
                && !matches!(&request.change, RosterChange::Add(member) if removed(member))
        });
        assert!(self.votes.is_empty() && self.proposal.is_none(), "votes are for one decision");
        effects.push(ConsensusEffect::Decided(roster));
        if self.requests.iter().any(|it| is_terms(&it.change)) {
            self.collect_terms(now);
        } else if self.propose_at.is_none() && self.can_propose() {
            self.schedule_attempt(now);
        }
    }

    /// Sends `to` the chain from the roster with `digest` on, or all known rosters.
    fn send_chain(&mut self, to: NodeKey, digest: u64, effects: &mut Vec<ConsensusEffect>) {
        let known = self.log.iter().position(|roster| roster.digest() == digest);
        if known.is_some_and(|at| at + 1 == self.log.len()) || self.log.is_empty() {
            return;
        }
        let chain = self.log.iter().skip(known.unwrap_or(0)).cloned().collect();
        effects.push(ConsensusEffect::Send { to, message: ConsensusMessage::Chain(chain) });
    }

    /// Follows a chain of decisions as far as it continues this node's log.
    fn adopt_chain(
        &mut self,
        from: NodeKey,
        chain: &[Arc<Roster>],
        now: Instant,
        effects: &mut Vec<ConsensusEffect>,
    ) {
        let linked = chain.windows(2).all(|pair| pair[1].continues(&pair[0]));
        let (Some(last), true) = (chain.last(), linked) else { return };
        let Some(current) = self.roster().cloned() else {
            return self.adopt_first_chain(chain, now, effects);
        };
        if self.log.iter().any(|known| known.digest() == last.digest()) {
            return self.send_chain(from, last.digest(), effects);
        }
        // The cluster has removed this node, and has decided again since, so nothing depends on it.
        // After restarts, no member may have the rosters in between.
        let is_forgotten = chain.len() > 1
            && last.lineage == current.lineage
            && chain.iter().all(|roster| !roster.has(self.me, self.boot));
        if let Some(next) = chain.iter().position(|roster| roster.continues(&current)) {
            chain[next..].iter().for_each(|roster| self.adopt(roster.clone(), now, effects));
        } else if chain[0].epoch > current.epoch + 1 && chain.len() < CHAIN_MAX && !is_forgotten {
            // The chain does not reach back to this roster; another node will be asked for more.
        } else if last.supersedes(&current) {
            effects.push(ConsensusEffect::HistorySuperseded(last.clone()));
        } else {
            self.send_chain(from, last.digest(), effects);
        }
    }

    /// Adopts the first chain if it covers this node's admission: the preceding roster names the
    /// previous holders of its ranges, unless this node is a founder.
    fn adopt_first_chain(
        &mut self,
        chain: &[Arc<Roster>],
        now: Instant,
        effects: &mut Vec<ConsensusEffect>,
    ) {
        match chain.iter().position(|roster| roster.has(self.me, self.boot)) {
            None => {}
            Some(0) if chain[0].epoch > 1 && chain.len() < CHAIN_MAX => {}
            Some(0) if chain[0].epoch > 1 => {
                effects.push(ConsensusEffect::HistorySuperseded(chain[chain.len() - 1].clone()))
            }
            Some(_) => chain.iter().for_each(|roster| self.adopt(roster.clone(), now, effects)),
        }
    }
}

/// Brings a request for terms from an earlier roster of the `log` to the latest.
fn carry_over(change: &mut RosterChange, log: &VecDeque<Arc<Roster>>) {
    if let RosterChange::Terms { parent, groups } = change
        && let Some(latest) = log.back().filter(|it| it.digest() != *parent)
        && let Some(earlier) = log.iter().rfind(|it| it.digest() == *parent)
    {
        *change = latest.carry_over(groups, earlier);
    }
}

fn is_terms(change: &RosterChange) -> bool {
    matches!(change, RosterChange::Terms { .. })
}
