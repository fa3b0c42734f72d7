//! Decides whether a node executes the requests of a group, and what it proposes for the group.

use std::time::Duration;

use super::service::Service;
use super::{Goal, Group, GroupContext};
use crate::protocol::{Barrier, Outcome, Progress};
use crate::replicator::transport::post::Topic;
use crate::succession::{Grouping, OwnState, renumbered};
use ringlane_cluster::roster::GroupTerm;
use ringlane_cluster_types::term::NodeId;
use ringlane_coordinator::GroupQuorums;
use ringlane_types::time::Instant;

/// The heartbeats for which a leader that reaches too few members only pauses its clients.
const CUT_OFF_HEARTBEATS_MAX: u32 = 2;

/// How far a node is in leading a group.
#[derive(Debug, Default)]
pub(super) struct LeaderState {
    goal: Goal,
    /// The node stops executing, to split or merge the group.
    is_regrouping: bool,
    /// The last review has had a term to propose, which each further one has to repeat.
    is_proposing: bool,
    /// Waits for a quorum before the cores begin. Without one, clients get errors instead of waiting.
    probe: Option<Barrier>,
    is_executing: bool,
    quorums: Option<GroupQuorums>,
    /// The heartbeats since fewer members than a read quorum have been reachable.
    cut_off_for: Option<u32>,
    /// The uptime since which this leader's clients have been waiting for its next term to begin.
    between_terms_since: Option<Duration>,
}

impl LeaderState {
    pub(super) fn has_work(&self) -> bool {
        self.is_regrouping || self.is_proposing
    }
}

impl Group {
    /// Whether the cores may change the group's keys.
    pub(crate) fn is_executing(&self) -> bool {
        self.leader_state.is_executing
    }

    /// Whether the cores admit the group's requests.
    pub(crate) fn is_open(&self) -> bool {
        self.service.as_deref().is_some_and(Service::is_open)
    }

    /// Whether the log takes no further changes for now.
    pub(crate) fn is_behind(&self, cx: &GroupContext<'_, '_>) -> bool {
        self.replica().is_some_and(|it| !it.may_execute() || it.overrun_bytes() > 0)
            || self.is_full(cx)
    }

    /// Runs `act` on the service, if there is one.
    pub(crate) fn with_service<T: Default>(
        &mut self,
        cx: &mut GroupContext<'_, '_>,
        act: fn(&mut Service, &mut Self, &mut GroupContext<'_, '_>) -> T,
    ) -> T {
        let Some(mut service) = self.service.take() else { return T::default() };
        let outcome = act(&mut service, self, cx);
        service
            .take_snapshot()
            .into_iter()
            .for_each(|it| self.around.store.add_snapshot(it, cx.ledger));
        self.service = Some(service).filter(|it| !it.has_ended());
        outcome
    }

    /// Starts, continues or ends the service. True if it has entered another phase.
    pub(crate) fn advance_service(&mut self, cx: &mut GroupContext<'_, '_>) -> bool {
        self.review_overrun(cx);
        self.probe(cx);
        if self.is_ready() {
            self.service = Some(Box::new(Service::start(self, cx)));
            return true;
        }
        self.with_service(cx, Service::advance)
    }

    pub(crate) fn quorums(&self) -> Option<GroupQuorums> {
        self.leader_state.quorums
    }

    /// Whether fewer members than a read quorum are reachable.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.leader_state.cut_off_for.is_some()
    }

    pub(crate) fn goal(&self) -> Goal {
        match self.current_replica().filter(|_| self.parked.is_empty()) {
            None => Goal::StepDown,
            Some(it) if self.leader_state.is_regrouping || it.promised() < self.least_term => {
                self.leader_state.goal.max(Goal::HandOver)
            }
            Some(_) => self.leader_state.goal,
        }
    }

    pub(crate) fn set_regrouping(&mut self, is_regrouping: bool) {
        self.leader_state.is_regrouping = is_regrouping;
    }

    /// Records that this node proposes to merge the group into the term with this `number`.
    pub(crate) fn on_merging(&mut self, number: u64) {
        assert!(!self.is_executing(), "EndBeforeRegrouping: the log has ended");
        self.least_term = self.least_term.max(number);
    }

    /// Counts a heartbeat. Returns since when a member has lagged, if the cores admit requests.
    pub(crate) fn on_heartbeat(&mut self, now: Instant) -> Option<Instant> {
        self.leader_state.cut_off_for =
            self.leader_state.cut_off_for.map(|count| count.saturating_add(1));
        let leader = self.replica.as_ref().filter(|_| self.is_open());
        self.lag.observe(leader, self.succession.members().len(), now)
    }

    /// If this node leads, the entries that each member has yet to store.
    pub(crate) fn entries_behind(&self) -> Vec<(ringlane_cluster_types::identity::NodeKey, u64)> {
        let stored = self.replica.iter().flat_map(|replica| replica.acknowledged());
        let last = stored.clone().map(|it| it.stored).max().unwrap_or(0);
        stored.map(|it| (it.node.into(), last - it.stored)).collect()
    }

    /// Asks for a quorum, if this node leads and wants to execute.
    fn probe(&mut self, cx: &mut GroupContext<'_, '_>) {
        let wants = self.goal() == Goal::Serve;
        let probe = &mut self.leader_state.probe;
        let Some(replica) = &mut self.replica else { return };
        probe.take_if(|barrier| !wants || replica.outcome(*barrier) == Outcome::Unknown);
        if wants && probe.is_none() && !self.leader_state.is_executing && replica.may_execute() {
            *probe = Some(replica.confirm_reads(&mut self.around.with(cx.post, cx.cores)));
        }
    }

    /// Whether the cores execute requests, or will as soon as the shards are free.
    pub(crate) fn needs_shards(&self) -> bool {
        self.is_executing()
            || self.leader_state.probe.is_some_and(|it| self.outcome(it) == Outcome::Confirmed)
    }

    /// Whether the cores could begin to execute requests.
    fn is_ready(&self) -> bool {
        !self.is_executing()
            && self.needs_shards()
            && self.store().is_applied()
            && !self.store().has_readers
    }

    pub(crate) fn begin_executing(&mut self) {
        assert!(self.is_ready(), "LeaderHasWholeLog: a leader has its quorum and all keys");
        self.store().load_libraries();
        self.leader_state.is_executing = true;
    }

    /// Records that the cores have stopped. Unless all their replies `are_confirmed`, the next start
    /// needs a quorum again.
    pub(crate) fn end_executing(&mut self, are_confirmed: bool) {
        assert!(self.is_executing(), "PhasesInOrder: only a leader that executes stops");
        self.leader_state.is_executing = false;
        self.leader_state.probe.take_if(|_| !are_confirmed);
    }

    /// Appends an entry. Without any record, only the term needs to be confirmed.
    pub(crate) fn append(&mut self, entry: Vec<u8>, cx: &mut GroupContext<'_, '_>) -> Barrier {
        assert!(self.is_executing(), "OnlyLeadersAppend: entries come from requests");
        let replica = self.replica.as_mut().expect("a leader has a replica");
        let effects = &mut self.around.with(cx.post, cx.cores);
        if entry.is_empty() {
            replica.confirm_reads(effects)
        } else {
            replica.append(entry, effects)
        }
    }

    pub(crate) fn outcome(&self, barrier: Barrier) -> Outcome {
        self.replica().map_or(Outcome::Unknown, |replica| replica.outcome(barrier))
    }

    /// What the shards hold until the ledger's next revision, given the `progress` that is applied.
    pub(crate) fn in_shards(&self, progress: Progress) -> Progress {
        match self.quorums().map(|it| it.replication.write_quorum()) {
            _ if self.store().is_amid_round() => progress.without_keys(),
            _ if !self.is_executing() => progress,
            Some(2..) => progress.as_fallback(),
            // Requests get their replies without any other node.
            _ => progress.as_fallback().without_unsynced(),
        }
    }

    fn current_quorums(&self) -> Option<GroupQuorums> {
        let stores = |node: &NodeId| self.replica().is_none_or(|it| !it.has_dropped_out(*node));
        Some(GroupQuorums {
            replication: self.succession.replication()?,
            reachable: self.succession.reachable_members().count() as u8,
            storing: self.succession.reachable_members().filter(stores).count() as u8,
        })
    }

    /// Decides whether a leader goes on.
    pub(crate) fn review_goal(&mut self, cx: &mut GroupContext<'_, '_>) {
        if let Some(quorums) = self.current_quorums()
            && self.leader_state.quorums.replace(quorums) != Some(quorums)
        {
            let is_cut_off = quorums.reachable < quorums.replication.read_quorum();
            self.leader_state.cut_off_for =
                is_cut_off.then(|| self.leader_state.cut_off_for.unwrap_or(0));
            cx.ledger.revision += 1;
        }
        let Some(replica) = self.current_replica() else { return };
        let since = (self.is_executing() && !replica.is_serving())
            .then(|| self.leader_state.between_terms_since.unwrap_or(cx.uptime));
        let commit_by = self.service.as_deref().map(Service::commit_by).unwrap_or_default();
        let is_stuck =
            since.is_some_and(|it| cx.uptime > commit_by.max(it + cx.config().operation_timeout));
        let successor = self.succession.successor(replica);
        let has_departed = cx.grouping == Grouping::ByRing && !self.succession.is_admitted();
        if let Some(node) = successor.filter(|_| has_departed && !self.is_executing()) {
            cx.post.offer_words(node, Topic::Resigned, self.around.digest, &[replica.promised()]);
        }
        self.leader_state.goal = match successor {
            _ if is_stuck || self.leader_state.cut_off_for >= Some(CUT_OFF_HEARTBEATS_MAX) => {
                Goal::Suspend
            }
            Some(_) => Goal::HandOver,
            None => Goal::Serve,
        };
        self.leader_state.between_terms_since = since;
    }

    /// The term that this node wants for the group, if any.
    pub(crate) fn propose(&mut self, cx: &GroupContext<'_, '_>) -> Option<GroupTerm> {
        let term = self.wanted_term(cx);
        self.leader_state.is_proposing = term.is_some();
        term
    }

    fn wanted_term(&mut self, cx: &GroupContext<'_, '_>) -> Option<GroupTerm> {
        self.current_replica().filter(|_| !self.leader_state.is_regrouping)?;
        let is_too_low =
            |group: &&GroupTerm| group.term.leader == cx.me && group.term.number < self.least_term;
        if let Some(unmerged) = self.succession.group().filter(is_too_low) {
            return Some(renumbered(unmerged, self.least_term, cx.now));
        }
        let holders = &cx.ledger.group(self.key()).holders;
        let is_executing = self.is_executing();
        let write_quorum = cx.ledger.checkpoint().write_quorum;
        let own = OwnState { replica: self.replica.as_ref()?, holders, write_quorum, is_executing };
        self.succession.propose(own, cx.now)
    }
}
