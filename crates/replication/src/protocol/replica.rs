//! One node's replica of a group: changes its role with the terms, and passes events to that role.

mod source;
#[cfg(test)]
mod tests;

use bytes::Bytes;

use super::effects::{Effects, Event};
use super::election::{Choice, Election};
use super::feed::Subscription;
use super::intake::Intake;
use super::leader::{Acknowledged, Leader};
use super::local_log::LocalLog;
use super::message::{Body, Message};
use super::progress::Progress;
use super::testimony::Testimony;
use ringlane_cluster_types::position::Position;
use ringlane_cluster_types::term::{NodeId, Term};
use source::Source;

/// The bounds of a replica's memory.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Bytes of entries that are kept for other replicas. One that is further behind gets a copy,
    /// which starts again unless this exceeds what is appended while its link has no capacity.
    /// A linked follower causes an [overrun](Replica::overrun_bytes) instead.
    pub backlog_bytes_max: u64,
    /// Bytes of uncommitted entries at which the leader stops executing. They are always kept.
    pub uncommitted_bytes_max: u64,
}

/// What a replica starts with.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    /// This node.
    pub node: NodeId,
    /// The number of the roster's latest term, as a quorum of the roster has named it since this
    /// process started. It replaces the promises of earlier processes, and is not led again.
    pub term: u64,
    /// The progress that was persisted with the data.
    pub progress: Progress,
    /// A number above those of all sessions of this node's earlier processes.
    pub first_session: u64,
}

/// The condition on which the replies to some requests may leave the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Barrier {
    reign: u64,
    /// The entry that must be committed, and the round that must be confirmed.
    index: u64,
    round: u64,
}

impl Barrier {
    /// The index of an entry that includes all that the requests have read and written.
    pub fn index(self) -> u64 {
        self.index
    }
}

/// The state of a [`Barrier`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Outcome {
    /// The replies wait.
    Pending,
    /// The replies are final.
    Confirmed,
    /// The replies must be dropped. The writes may or may not take effect.
    Unknown,
}

#[derive(Debug)]
enum Role {
    /// This process has heard nothing from the leader of the promised term.
    Idle,
    /// It has promised the term to its leader, last in reply to this request.
    Fenced {
        leader: NodeId,
        request: u64,
    },
    /// That leader has adopted its log.
    Following(NodeId),
    Electing(Election),
    Leading(Leader),
}

/// One node's replica of a group.
#[derive(Debug)]
pub struct Replica {
    node: NodeId,
    uncommitted_bytes_max: u64,
    /// The highest term that this replica has heard of.
    promised: u64,
    role: Role,
    log: LocalLog,
    intake: Option<Intake>,
    source: Source,
    next_session: u64,
    /// Grows whenever another leader may have continued the log. A node that leads several terms
    /// in a row keeps its barriers.
    reign: u64,
    /// This process leads the term, or led those before it without a gap and is being elected again.
    is_author: bool,
    /// It has committed an entry in one of those terms, which was settled. So no other node can
    /// confirm a read.
    has_no_rival: bool,
    has_replica_reads: bool,
    /// The last round of reads.
    round: u64,
}

impl Replica {
    /// A replica that waits for a leader, or for a term after `start.term`.
    pub fn new(start: Start, limits: Limits) -> Self {
        Self {
            node: start.node,
            uncommitted_bytes_max: limits.uncommitted_bytes_max,
            promised: start.term,
            role: Role::Idle,
            log: LocalLog::new(start.progress, limits.backlog_bytes_max),
            intake: None,
            source: Source::default(),
            next_session: start.first_session,
            reign: 0,
            is_author: false,
            has_no_rival: false,
            has_replica_reads: false,
            round: 0,
        }
    }

    /// Checks the rules that hold between any two calls. Its time does not depend on the backlog.
    ///
    /// # Panics
    /// If one is broken.
    pub fn check_invariants(&self) {
        self.log.check_invariants();
        let end = self.log.end();
        assert!(end.term <= self.promised, "TermsGrow: no entry is of a term beyond the promise");
        self.source.check_invariants(end);
        let source = self.intake.as_ref().map(Intake::source);
        let is_candidate = matches!(self.role, Role::Electing(_) | Role::Leading(_));
        assert!(is_candidate || !self.is_author, "OnlyLeadersAppend: a follower is no author");
        let may_feed = matches!(self.role, Role::Fenced { .. } | Role::Leading(_));
        assert!(may_feed || self.source.is_empty(), "OneSource: only leaders and voters send logs");
        match &self.role {
            Role::Idle | Role::Fenced { .. } => {
                assert_eq!(source, None, "OneSource: a replica without a leader takes no entries");
            }
            Role::Following(leader) => {
                assert!(source.is_none_or(|node| node == *leader), "OneSource: that is the leader");
            }
            Role::Electing(election) => self.assert_own(election.term()),
            Role::Leading(leader) => {
                self.assert_own(leader.term());
                assert_eq!(source, None, "OneSource: a leader takes no entries");
                assert!(self.is_author, "OnlyLeadersAppend: a leader is the author");
                assert!(self.progress().data.is_some(), "LeaderHasWholeLog: it copies nothing");
                assert_eq!(end.term, self.promised, "TermsGrow: a leader's log ends in its term");
                assert!(leader.committed() <= end.index, "CommitsGrow: the log has the commit");
                assert!(leader.confirmed() <= self.round, "ConfirmReads: the round has begun");
            }
        }
    }

    fn assert_own(&self, term: &Term) {
        assert_eq!(term.leader, self.node, "LeaderIsElected: the term names this node");
        assert_eq!(term.number, self.promised, "LeaderIsElected: the term is the promised one");
    }

    /// What the store holds, including changes that are not durable yet.
    pub fn progress(&self) -> Progress {
        self.log.progress()
    }

    /// Whether the store has caught up with a leader since this process started, and is whole.
    pub fn has_caught_up(&self) -> bool {
        self.log.has_reached_target()
    }

    /// The highest term that this replica has heard of.
    pub fn promised(&self) -> u64 {
        self.promised
    }

    /// Makes each change of members fence the readers among the former members, because those serve reads without a leader.
    #[must_use]
    pub fn with_replica_reads(self, has_replica_reads: bool) -> Self {
        Self { has_replica_reads, ..self }
    }

    /// What this replica can report for a read without the leader, if it is complete, has promised exactly `term`, and is a member
    /// both before and after that.
    pub fn testimony(&self, term: &Term) -> Option<Testimony> {
        let is_member =
            term.former.iter().chain([&term.members]).all(|it| it.nodes().contains(&self.node));
        let Progress { data, bound, .. } = self.progress();
        let end = data.filter(|end| bound.is_some_and(|it| it <= *end) && self.has_caught_up())?;
        (is_member && self.promised == term.number).then(|| Testimony {
            term: term.number,
            end,
            stored: self.log.stored().unwrap_or_default(),
        })
    }

    /// The last committed position, if this node [serves](Self::is_serving).
    pub fn committed(&self) -> Option<Position> {
        self.serving()
            .map(|leader| Position { term: self.promised, index: leader.committed() })
            .filter(|it| it.index > 0)
    }

    /// Whether the log has this position, and the backlog all entries after it.
    pub fn has_position(&self, position: Position) -> bool {
        self.log.backlog().last_within(position) == Some(position)
    }

    /// The records of the entries after a position that it [has](Self::has_position).
    pub fn entries_after(&self, position: Position) -> impl Iterator<Item = &[u8]> {
        (position.index + 1..)
            .map_while(|index| self.log.backlog().get(index))
            .map(|(_, records)| &records[..])
    }

    /// Whether `term` ends this node's right to append. A message of a higher term does too.
    pub fn is_deposed_by(&self, term: &Term) -> bool {
        term.number > self.promised && (term.leader != self.node || term.number > self.promised + 1)
    }

    /// Whether this node leads, and W members have entered its term.
    pub fn is_established(&self) -> bool {
        matches!(&self.role, Role::Leading(leader) if leader.committed() > 0)
    }

    /// Whether this node leads, and `node` has entered its term and been sent all committed entries.
    pub fn is_followed_by(&self, node: NodeId) -> bool {
        let Role::Leading(leader) = &self.role else { return false };
        leader.has_entered(node)
            && (node == self.node || self.source.has_sent(node, leader.committed()))
    }

    /// Whether this node leads, and `node` has neither entered its term nor begun to copy its log.
    pub fn has_never_met(&self, node: NodeId) -> bool {
        let Role::Leading(leader) = &self.role else { return false };
        node != self.node && !leader.has_entered(node) && !self.source.has_subscriber(node)
    }

    /// If this node is to lead, the nodes that have yet to report their logs, or are copying its own.
    pub fn awaited(&self) -> Vec<NodeId> {
        match &self.role {
            Role::Electing(election) => election.silent_voters().collect(),
            Role::Leading(leader) => {
                let needs =
                    |node: &NodeId| !leader.has_entered(*node) && self.source.has_subscriber(*node);
                leader.followers().filter(needs).collect()
            }
            Role::Idle | Role::Fenced { .. } | Role::Following(_) => Vec::new(),
        }
    }

    /// Whether this node leads, and `node` could not store its log.
    pub fn has_dropped_out(&self, node: NodeId) -> bool {
        matches!(self.role, Role::Leading(_)) && self.source.has_failed(node)
    }

    /// Whether this node is sending `node` a copy in this `session`.
    pub fn is_copying_to(&self, node: NodeId, session: u64) -> bool {
        self.source.is_copying(node, session)
    }

    /// If this node leads, its own progress and that of each member that is following the log.
    pub fn acknowledged(&self) -> impl Iterator<Item = Acknowledged> + Clone {
        let members = self.serving().into_iter().flat_map(Leader::acknowledged);
        members.filter(|it| it.node == self.node || self.source.has_sent(it.node, it.stored))
    }

    /// Whether requests may begin to execute on the store. Those that have begun must have their
    /// barriers before this replica is [deposed](Self::is_deposed_by).
    pub fn may_execute(&self) -> bool {
        self.serving().is_some_and(|leader| {
            self.log.backlog().bytes_after(self.source.released(leader))
                < self.uncommitted_bytes_max
        })
    }

    /// The bytes that the backlog keeps beyond its limit, because a follower has yet to be sent them. The caller
    /// bounds them: it begins no request until they are sent, or calls [`Self::end_overrun`].
    pub fn overrun_bytes(&self) -> u64 {
        let Role::Leading(leader) = &self.role else { return 0 };
        let backlog = self.log.backlog();
        let unsent = self.source.slowest(leader).map_or(0, |index| backlog.bytes_after(index));
        unsent.saturating_sub(self.log.backlog_bytes_max + backlog.margin(self.source.demand()))
    }

    /// Brings the backlog within its limit. The followers that it was waiting for have to copy all keys, unless
    /// the commit needs them.
    pub fn end_overrun(&mut self, effects: &mut impl Effects) {
        if let Role::Leading(leader) = &self.role {
            self.log.trim(self.source.released(leader), self.source.demand());
            self.feed(effects);
        }
    }

    /// Whether this node leads a term in which barriers can be confirmed. A leader that continues in a
    /// new term does not, until that has been elected and settled.
    pub fn is_serving(&self) -> bool {
        self.serving().is_some_and(|leader| leader.committed() > 0)
    }

    fn serving(&self) -> Option<&Leader> {
        match &self.role {
            Role::Leading(leader) if leader.is_settled() => Some(leader),
            _ => None,
        }
    }

    /// Whether this node leads, and all its entries are committed. Another node can then take over
    /// without a write of unknown outcome.
    pub fn is_drained(&self) -> bool {
        matches!(&self.role, Role::Leading(leader) if leader.committed() == self.log.end().index)
    }

    /// Whether this node leads, and `node` has acknowledged all its entries.
    pub fn is_matched_by(&self, node: NodeId) -> bool {
        self.acknowledged().any(|it| it.node == node && it.stored == self.log.end().index)
    }

    /// Appends the records of executed requests as one entry, which all replicas apply as a unit.
    /// The barrier also covers the reads among those requests.
    ///
    /// # Panics
    /// Unless [`Self::may_execute`] has been true since this replica was last deposed.
    pub fn append(&mut self, records: Vec<u8>, effects: &mut impl Effects) -> Barrier {
        assert!(self.is_author, "OnlyLeadersAppend: only a leader executes");
        // During its next election, a leader continues the log of its last term.
        let position =
            self.log.append_own(self.log.end().term, &records.into_boxed_slice().into(), effects);
        self.feed(effects);
        Barrier { reign: self.reign, index: position.index, round: 0 }
    }

    /// Returns the barrier for executed requests that have changed nothing. The caller bounds the
    /// replies that wait, and so the messages of this call.
    ///
    /// # Panics
    /// Unless [`Self::may_execute`] has been true since this replica was last deposed.
    pub fn confirm_reads(&mut self, effects: &mut impl Effects) -> Barrier {
        assert!(self.is_author, "OnlyLeadersAppend: only a leader executes");
        self.round += 1;
        if let Role::Leading(leader) = &mut self.role {
            leader.on_confirmed(self.node, self.round);
            if leader.confirmed() < self.round {
                let message = Message { term: self.promised, body: Body::Confirm(self.round) };
                leader.followers().for_each(|node| effects.send(node, &message));
            }
        }
        Barrier { reign: self.reign, index: self.log.end().index, round: self.round }
    }

    /// The state of a barrier.
    pub fn outcome(&self, barrier: Barrier) -> Outcome {
        match self.serving() {
            _ if barrier.reign != self.reign => Outcome::Unknown,
            Some(leader)
                if leader.committed() >= barrier.index && leader.confirmed() >= barrier.round =>
            {
                Outcome::Confirmed
            }
            _ => Outcome::Pending,
        }
    }

    /// Handles a decision of the roster. Decisions may be late, repeated or left out.
    pub fn on_term(&mut self, term: &Term, effects: &mut impl Effects) {
        self.is_author &= !self.is_deposed_by(term);
        self.has_no_rival |= self.is_established() && self.serving().is_some();
        self.has_no_rival &= self.is_author && !self.has_replica_reads;
        if term.number > self.promised && term.leader == self.node {
            assert!(
                self.is_author || !self.has_no_rival,
                "FenceFormerReaders: a new leader has rivals"
            );
            let election = Election::new(term.clone(), self.has_no_rival);
            self.enter(term.number, Role::Electing(election));
            self.greet_all(effects);
            self.elect(effects);
        } else if term.number > self.promised {
            self.promise(term.number);
        } else if term.number == self.promised && term.leader == self.node {
            match &mut self.role {
                Role::Leading(leader) if term.former.is_none() => leader.on_settled(),
                // An earlier process may have sent entries that this one lacks.
                Role::Idle => {
                    effects.report(Event::NeedsTerm { term: term.number, leader: self.node })
                }
                _ => {}
            }
        }
    }

    /// Lets an election do without the promises of `nodes`, as far as it needs those only to end their reads.
    pub fn on_stopped(&mut self, nodes: impl Iterator<Item = NodeId>, effects: &mut impl Effects) {
        if let Role::Electing(election) = &mut self.role
            && election.add_stopped(nodes)
        {
            self.elect(effects);
        }
    }

    /// Handles a message of another replica.
    pub fn on_message(&mut self, from: NodeId, message: &Message<'_>, effects: &mut impl Effects) {
        if message.term < self.promised {
            return;
        } else if message.term > self.promised {
            self.promise(message.term);
        }
        match (message.body, &mut self.role) {
            (Body::Fence(request), _) => self.on_fence(from, request, effects),
            (Body::Confirm(round), _) => self.send(from, Body::Confirmed(round), effects),
            // Nobody can be ahead of the author. Fetching such a log would replace the keys on which it executes.
            (Body::Promise { progress, .. }, _)
                if self.is_author
                    && progress.data.max(progress.fallback) > Some(self.log.end()) => {}
            (Body::Promise { request, progress }, Role::Electing(election)) => {
                let is_current = election.on_promise(from, request, progress);
                if is_current {
                    self.intake.take_if(|intake| intake.source() == from);
                    self.elect(effects);
                }
            }
            (Body::Lead, Role::Idle | Role::Fenced { .. } | Role::Following(_)) => {
                assert!(!self.is_author, "OnlyLeadersAppend: a follower is no author");
                self.role = Role::Following(from);
                self.source = Source::default();
                self.catch_up(effects);
            }
            (Body::Failed { session }, role) => {
                if let Role::Leading(leader) = role {
                    leader.on_failed(from);
                }
                self.source.on_failed(from, session);
                self.feed(effects);
            }
            (Body::Subscribe { session, held, from: start, keys }, _) => {
                let subscriber = from;
                let term = self.promised;
                let asked = Subscription { subscriber, term, session, held, from: start, keys };
                self.on_subscription(asked, effects);
            }
            (Body::Stored(position), _) => self.record_stored(from, position, effects),
            (Body::Confirmed(round), Role::Leading(leader)) if round <= self.round => {
                leader.on_confirmed(from, round);
            }
            (
                Body::Rewind { session, .. }
                | Body::Accept { session, .. }
                | Body::Entry { session, .. }
                | Body::Part { session, .. },
                _,
            ) if self.intake.as_ref().is_some_and(|it| it.is_of(from, session)) => {
                self.take(message.body, effects);
            }
            _ => {}
        }
    }

    /// Records that a change and its `progress` have become durable. Changes do so in their order,
    /// and earlier ones need not be reported.
    pub fn on_stored(&mut self, progress: Progress, effects: &mut impl Effects) {
        self.log.on_stored(progress);
        self.acknowledge(effects);
    }

    /// Handles a change that [`Effects::store`] has taken, and then could not apply. It and all later
    /// ones are dropped. `bound` is that of the change before it.
    pub fn on_store_failed(&mut self, bound: Option<Position>, effects: &mut impl Effects) {
        self.log.on_failed(bound);
        self.end_intake(effects);
        match self.role {
            Role::Electing(_) | Role::Leading(_) => {
                self.role = Role::Idle;
                self.source = Source::default();
                self.is_author = false;
                self.reign += 1;
                effects.report(Event::NeedsTerm { term: self.promised, leader: self.node });
            }
            // The new leader may have chosen this log.
            Role::Fenced { leader, request } => self.on_fence(leader, request, effects),
            Role::Idle | Role::Following(_) => {}
        }
    }

    fn end_intake(&mut self, effects: &mut impl Effects) {
        if let Some(intake) = self.intake.take() {
            self.send(intake.source(), Body::Failed { session: intake.session() }, effects);
        }
        effects.report(Event::StoreFailed);
    }

    /// Handles the loss of the link to `node`, or a new link.
    pub fn on_link(&mut self, node: NodeId, effects: &mut impl Effects) {
        self.source.remove(node);
        if matches!(self.role, Role::Electing(_)) {
            self.intake.take_if(|intake| intake.source() == node);
        }
        self.greet(node, effects);
        self.elect(effects);
        self.feed(effects);
    }

    /// Continues to send after a link has capacity again.
    pub fn on_capacity(&mut self, effects: &mut impl Effects) {
        self.feed(effects);
    }

    /// Subscribes to the leader again, if there is one. After [`Event::StoreFailed`], call this when
    /// the store may have memory.
    pub fn catch_up(&mut self, effects: &mut impl Effects) {
        if let Role::Following(leader) = self.role {
            self.subscribe(leader, None, effects);
        }
    }

    /// Drops the keys of a node that is no member of the settled `term`, unless it has heard of a later one.
    /// The node then has a bound, because the election after a full restart asks spares too.
    pub fn retire(&mut self, term: &Term, effects: &mut impl Effects) {
        assert!(
            !term.nodes().contains(&self.node),
            "KeysStayWhileNeeded: no election needs the keys"
        );
        let is_in_use = self.is_author || self.intake.is_some();
        if term.number == self.promised && !is_in_use && !self.log.is_discarded() {
            self.source = Source::default();
            self.log.discard(effects);
        }
    }

    fn promise(&mut self, term: u64) {
        self.is_author = false;
        self.reign += 1;
        self.enter(term, Role::Idle);
    }

    fn enter(&mut self, term: u64, role: Role) {
        assert!(
            matches!(role, Role::Idle | Role::Electing(_)),
            "LeaderIsElected: a term begins without a leader"
        );
        assert!(term > self.promised, "PromisesGrow: a replica enters each term once");
        self.promised = term;
        self.role = role;
        self.intake = None;
        self.source = Source::default();
    }

    fn send(&self, to: NodeId, body: Body<'_>, effects: &mut impl Effects) {
        effects.send(to, &Message { term: self.promised, body });
    }

    fn on_fence(&mut self, leader: NodeId, request: u64, effects: &mut impl Effects) {
        match self.role {
            Role::Fenced { request: last, .. } if last > request => return,
            Role::Idle | Role::Fenced { .. } => self.role = Role::Fenced { leader, request },
            // The election is over.
            Role::Following(_) | Role::Electing(_) | Role::Leading(_) => return,
        }
        assert!(self.intake.is_none(), "OneSource: a fenced replica takes no entries");
        assert!(!self.is_author, "OnlyLeadersAppend: a fenced replica is no author");
        self.send(leader, Body::Promise { request, progress: self.progress() }, effects);
    }

    fn greet_all(&mut self, effects: &mut impl Effects) {
        let nodes = match &self.role {
            Role::Electing(election) => Vec::from_iter(election.voters()),
            Role::Leading(leader) => leader.subscribers().collect(),
            _ => unreachable!("only a term's leader greets"),
        };
        nodes.into_iter().for_each(|node| self.greet(node, effects));
    }

    /// Asks `node` for all that this term's leader needs from it.
    fn greet(&mut self, node: NodeId, effects: &mut impl Effects) {
        match &mut self.role {
            Role::Electing(election) => {
                if let Some(request) = election.next_request(node) {
                    self.send(node, Body::Fence(request), effects);
                }
            }
            Role::Leading(leader) if leader.subscribers().any(|it| it == node) => {
                let has_reads = leader.confirmed() < self.round;
                self.send(node, Body::Lead, effects);
                if has_reads {
                    self.send(node, Body::Confirm(self.round), effects);
                }
            }
            _ => {}
        }
    }

    /// Continues an election: begins to lead, or fetches the entries that this log lacks.
    fn elect(&mut self, effects: &mut impl Effects) {
        let own = self.progress();
        let Role::Electing(election) = &self.role else { return };
        let Some(Choice { source, is_lossy, is_fallback }) = election.choose(own) else { return };
        if let Some(source) = source.filter(|it| *it != self.node) {
            if own.data.is_none() || is_fallback {
                self.give_up(source, effects);
            } else if self.intake.as_ref().is_none_or(|intake| intake.source() != source) {
                self.reign += 1;
                self.subscribe(source, None, effects);
            }
            return;
        }
        self.assert_own(election.term());
        let leader = Leader::new(election.term().clone(), self.round);
        if is_lossy {
            self.reign += 1;
            effects.report(Event::DataLost { fallback: own.fallback.filter(|_| is_fallback) });
        }
        if source.is_none() {
            self.log.start_again(effects);
        } else if is_fallback {
            self.log.start_from_fallback(self.promised);
        }
        assert!(matches!(self.role, Role::Electing(_)), "LeaderIsElected: only a candidate leads");
        assert!(self.source.is_empty(), "OneSource: a candidate sends its log to nobody");
        self.role = Role::Leading(leader);
        self.intake = None;
        self.is_author = true;
        // This entry gives the adopted log the new term, and commits it.
        self.log.append_own(self.promised, &Bytes::new(), effects);
        self.greet_all(effects);
    }

    /// Asks for a term that `source` leads. A new leader takes no copy: the group would be
    /// unavailable for that long, and would have one copy less.
    fn give_up(&mut self, source: NodeId, effects: &mut impl Effects) {
        if let Role::Electing(election) = &mut self.role
            && election.give_up()
        {
            effects.report(Event::NeedsTerm { term: self.promised, leader: source });
        }
    }

    fn subscribe(&mut self, source: NodeId, limit: Option<Position>, effects: &mut impl Effects) {
        assert!(
            matches!(self.role, Role::Following(_) | Role::Electing(_)),
            "OneSource: only followers and candidates subscribe"
        );
        let term = self.promised;
        let session = self.next_session;
        self.next_session += 1;
        self.intake = Some(Intake::begin(source, term, session, limit, &self.log, effects));
    }

    /// Handles a message of the current session.
    fn take(&mut self, body: Body<'_>, effects: &mut impl Effects) {
        let intake = self.intake.as_mut().expect("the message is of its session");
        let source = intake.source();
        match body {
            Body::Rewind { .. } if !intake.is_requested() => {}
            Body::Rewind { .. } if matches!(self.role, Role::Electing(_)) => {
                self.give_up(source, effects);
            }
            Body::Rewind { to, .. } => self.subscribe(source, Some(to), effects),
            _ => {
                if intake.take(body, &mut self.log, effects).is_err() {
                    self.end_intake(effects);
                } else if matches!(body, Body::Accept { .. }) {
                    // The last acknowledgement may have been lost with its link.
                    self.acknowledge(effects);
                }
                self.elect(effects);
            }
        }
    }

    /// Reports this replica's durable position to the leader, which may be this node.
    fn acknowledge(&mut self, effects: &mut impl Effects) {
        let Some(position) = self.log.stored().filter(|it| it.term == self.promised) else {
            return;
        };
        match self.role {
            Role::Following(leader) => self.send(leader, Body::Stored(position), effects),
            _ => self.record_stored(self.node, position, effects),
        }
    }

    /// The bytes of all entries that this replica has appended.
    pub fn appended_bytes(&self) -> u64 {
        self.log.appended_bytes()
    }

    /// Changes [`Limits::backlog_bytes_max`]. A follower drops no entry beyond the `committed` index now, and none
    /// before its leader has accepted it, because it may have to take those back.
    pub fn limit_backlog(&mut self, bytes_max: u64, committed: u64) {
        self.log.backlog_bytes_max = bytes_max;
        let index = match &self.role {
            Role::Leading(leader) => self.source.dispensable(leader),
            Role::Following(_) if self.intake.as_ref().is_some_and(|it| !it.is_requested()) => {
                committed.min(self.log.end().index)
            }
            _ => return,
        };
        self.log.trim(index, self.source.demand());
    }

    fn record_stored(&mut self, node: NodeId, position: Position, effects: &mut impl Effects) {
        let Role::Leading(leader) = &mut self.role else { return };
        let before = leader.committed();
        leader.on_stored(node, position.min(self.log.end()));
        let committed = leader.committed();
        assert!(committed >= before, "CommitsGrow: a commit is never taken back");
        assert!(committed <= self.log.end().index, "CommitsGrow: the log has the commit");
        if before == 0 && committed > 0 && !leader.is_settled() {
            effects.report(Event::CanSettle { term: self.promised });
        }
        let dispensable = self.source.dispensable(leader);
        assert!(dispensable <= committed, "CommitsGrow: the backlog keeps uncommitted entries");
        self.log.trim(dispensable, self.source.demand());
        self.feed(effects);
    }

    fn on_subscription(&mut self, asked: Subscription<'_>, effects: &mut impl Effects) {
        match &self.role {
            Role::Leading(leader) if leader.subscribers().any(|it| it == asked.subscriber) => {
                self.source.add(asked, true, self.log.backlog(), effects);
            }
            // A restarted leader serves nobody: its log may lack what its followers have acknowledged.
            Role::Fenced { leader, .. }
                if *leader == asked.subscriber && self.progress().data.is_some() =>
            {
                self.source.add(asked, false, self.log.backlog(), effects);
            }
            _ => {}
        }
        self.feed(effects);
    }

    /// Sends the subscribers what they lack. One that has fallen behind has to subscribe again.
    fn feed(&mut self, effects: &mut impl Effects) {
        if let Role::Leading(leader) = &self.role {
            self.source.start_copies(leader, self.log.backlog(), effects);
        }
        while let Some(behind) = self.source.pump(self.log.backlog(), effects) {
            self.greet(behind, effects);
        }
    }
}
