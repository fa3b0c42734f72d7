//! Routes requests to the leaders of their groups, in a cluster whose keys the replicated log copies.
//!
//! To the coordinator, such a cluster keeps one copy of each key, at its group's leader. It forwards,
//! executes and lists as with one replica, and then [waits for the commit](super::committing).

use std::time::Duration;

use super::chains::may_go;
use crate::reads::stale::{accepts_stale, is_impatient, looks_further};
use crate::records::Records;
use crate::state::leading::{GroupQuorums, LedGroup};
use crate::state::operation::{Dispatch, Ending, Kind, Operation, Origin, Step, Task, Versioning};
use crate::state::phase::{Forwarded, Phase};
use crate::{CHECK_EVERY, Coordinator, Effects, Members, Timer, Turn};
use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster::message::{Forward, Route};
use ringlane_cluster::roster::GroupTerm;
use ringlane_types::key::Key;
use ringlane_types::request::Consistency;
use ringlane_types::time::Instant;

/// A write gives up on a leader that has been replaced, if that has been silent for this long.
const DEPOSED_PATIENCE: Duration = Duration::from_secs(1);

impl GroupQuorums {
    /// The error of a `task` for which too few members take part.
    #[inline]
    fn shortfall(self, task: &Task) -> Option<Ending> {
        let replication = self.replication;
        let consistency = task.asked.consistency;
        let stored = match task.is_read_only() {
            true if replication.reads_for(consistency) <= replication.read_quorum() => 0,
            true => replication.reads_for(consistency),
            false => replication.writes_for(consistency).max(replication.write_quorum()),
        };
        let short =
            |needed, reached| (reached < needed).then_some(Ending::Short { needed, reached });
        short(stored, self.storing).or(short(replication.read_quorum(), self.reachable))
    }
}

/// Whether a notice is about which records a node keeps, which the log decides by itself.
pub(crate) fn is_left_to_log(notice: &ManagerNotice) -> bool {
    use ManagerNotice::{
        DelayedFlushes, Excluded, Flushed, Liveness, Restarted, Shortfall, ViewChanged,
    };
    !matches!(
        notice,
        ViewChanged(_)
            | Liveness { .. }
            | Excluded { .. }
            | Flushed(_)
            | DelayedFlushes(_)
            | Restarted { .. }
            | Shortfall(_)
    )
}

impl Coordinator {
    /// Whether it belongs to a sharded store, or could after a migration.
    #[inline]
    pub fn may_have_groups(&self) -> bool {
        self.settings.may_have_groups
    }

    /// Whether this node is starting, and only its first view will show if the cluster has groups.
    #[inline]
    pub fn is_unsure_of_groups(&self) -> bool {
        self.may_have_groups() && self.view().is_none() && !self.mode().routes_by_group()
    }

    /// Whether requests have to keep the order that groups give them.
    #[inline]
    pub(crate) fn expects_groups(&self) -> bool {
        self.mode().routes_by_group() || self.is_unsure_of_groups()
    }

    /// Whether the roster has this node lead the group of `key`.
    pub fn leads(&self, key: Key<'_>) -> bool {
        let leader = self.view().and_then(|view| view.leader_at(self.point_of(key)));
        leader.is_some_and(|(node, _)| node == self.topology.me)
    }

    /// Whether `key` belongs to a group that this core does not serve, and so changes only by its log.
    pub fn follows(&self, key: Key<'_>) -> bool {
        self.mode().routes_by_group()
            && self.topology.leading.at(self.point_of(key)).is_none_or(|it| it.quorums.is_none())
    }

    /// Has the next tick route all operations that wait.
    pub(crate) fn wake_waiting(&mut self) {
        self.chains
            .woken
            .extend(self.operations.ids(|operation| matches!(operation.phase, Phase::Waiting)));
        self.timers.bring_forward(Timer::Barriers, Instant::default());
    }

    /// Whether a forwarded read can get its reply at once, and so needs no operation.
    #[inline]
    pub(crate) fn confirms_read<S, O: Effects>(
        &mut self,
        forward: &Forward<'_>,
        turn: &Turn<'_, S, O>,
    ) -> bool {
        let group = self.topology.leading.at(forward.point).filter(|it| it.quorums.is_some());
        forward.consistency.is_configured()
            && !self.barriers.pauses_requests(turn.now)
            && !self.tag_lock.holds(forward.point)
            && !self.read_cache.has_leases(turn.now)
            && group.is_some_and(|it| it.confirms_reads(|| turn.effects.uptime()))
    }

    /// Executes, forwards, delays or refuses an operation.
    pub(crate) fn route_to_leader<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &mut operation.task;
        let me = (self.topology.me, self.topology.boot);
        let asked = task.asked;
        // A strict read returns to the leader as soon as there is one.
        task.reads_any_replica = task.reads_any_replica && accepts_stale(task, &self.settings);
        if let Some(ending) = carry_over(task) {
            return Step::End(ending);
        } else if task.chain.is_overtaken {
            return Step::End(Ending::Short {
                needed: self.needed(asked.kind, asked.consistency),
                reached: 0,
            });
        } else if (asked.consistency == Consistency::One || !self.provisional.is_empty())
            && let Some(step) = self.route_provisional(operation, turn)
        {
            return step;
        }
        let task = &operation.task;
        if task.reads_any_replica || is_impatient(task, &self.settings, turn.now) {
            return self.read_any_replica(operation, turn);
        }
        let Some(&LedGroup { quorums: Some(quorums), start, .. }) =
            self.topology.leading.at(asked.point)
        else {
            return self.route_elsewhere(operation, turn);
        };
        let shortfall = quorums.shortfall(task);
        if !may_go(task, None, &self.operations)
            || self.barriers.pauses_requests(turn.now)
            || shortfall.is_some() && self.awaits_growth(task, turn.now)
        {
            return Step::Wait;
        }
        let of_minority = self.topology.minority.write_refusal.filter(|_| !task.is_read_only());
        if let Some(ending) = start
            .refusal(task, turn.now < self.topology.leading.doubtful_until)
            .or(shortfall)
            .or(of_minority)
        {
            return Step::End(ending);
        } else if self.tag_lock.holds(asked.point) {
            return self.tag_lock.park(operation);
        }
        if quorums.storing < quorums.replication.replicas() {
            // The absent member may have provisional writes, which a later deletion has to outlast.
            turn.store.bury_missing_keys();
        }
        self.count_execution(asked.origin);
        if task.is_read_only() {
            self.sample_read(task.key.get(), turn);
        }
        match asked.kind {
            Kind::AckCount => self.await_commit(operation, turn),
            _ => self.execute_write(operation, &Members::from_iter([me]), turn),
        }
    }

    /// Whether a `task` can wait for a group that has begun with fewer than W members, and is taking in nodes
    /// that have joined. The cluster already reports those as its members.
    #[cold]
    fn awaits_growth(&self, task: &Task, now: Instant) -> bool {
        let point = task.asked.point;
        let needed = self.settings.quorums().write_quorum().into();
        let Some(view) = self.view() else { return false };
        let is_short = |GroupTerm { term, .. }: &GroupTerm| {
            term.former.iter().chain([&term.members]).any(|members| members.nodes().len() < needed)
        };
        // A refusal at the deadline would reach the client's node too late.
        now.after(self.settings.retention.operation / 2) < task.asked.until
            && view.group_at(point).is_some_and(is_short)
            && view.ring().replicas(point).len() >= needed
    }

    #[inline]
    pub(crate) fn count_execution(&mut self, origin: Origin) {
        match origin {
            Origin::Client(_) => self.counters.coordinated += 1,
            _ => self.counters.served += 1,
        }
    }

    /// Routes an operation whose group this core does not serve.
    fn route_elsewhere<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &operation.task;
        let group = self.view().and_then(|view| view.group_at(task.asked.point));
        let leader = group.map(|it| (it.term.leader.into(), it.leader_boot));
        let term = group.map_or(0, |it| it.term.number);
        let leader = leader.filter(|(node, boot)| self.topology.is_present(*node, *boot));
        if self.tries_without(leader.map(|(node, _)| node), task, turn.now)
            && let Some(step) = self.read_without_leader(operation, turn)
        {
            return step;
        }
        let Some((node, boot)) = leader else { return self.await_leader(operation, turn) };
        if self.replica_selector.has_zone()
            && let Some(step) = self.read_nearby(node, operation, turn)
        {
            return step;
        }
        if operation.task.asked.consistency == Consistency::One
            && let Some(step) = self.read_own_replica(operation, turn)
        {
            return step;
        }
        let task = &mut operation.task;
        // A lease serves only the first request of a chain.
        if task.is_hot && task.chain.predecessor.is_some()
            || !may_go(task, Some(node), &self.operations)
        {
            return Step::Wait;
        } else if std::mem::take(&mut task.is_hot)
            && self.read_cache.reply_by_lease(
                task,
                false,
                &mut self.clients,
                &mut shared!(self),
                turn,
            )
        {
            return Step::End(Ending::Replied);
        }
        task.chain.has_followed = task.chain.predecessor.is_some();
        if !task.is_read_only() && !task.is_repeated() {
            task.dispatch =
                Some(Dispatch { term, version: self.clock.next(turn.now), is_repeated: false });
        }
        self.forward(operation, &Members::from_iter([(node, boot)]), turn)
    }

    /// Waits for a leader, unless too few members are left for any to serve the request.
    pub(crate) fn await_leader<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &operation.task;
        let replication = self.settings.quorums();
        let present = self.topology.present_in_group(task.asked.point).len() as u8;
        let is_grouped = self.view().is_some_and(|view| !view.roster().groups().is_empty());
        let quorums = GroupQuorums { replication, reachable: present, storing: present };
        let arrived = task.asked.until.before(self.settings.retention.operation);
        match (
            quorums.shortfall(task).filter(|_| is_grouped && !self.awaits_growth(task, turn.now)),
            task.asked.origin,
        ) {
            _ if task.chain.predecessor.is_some() => Step::Wait,
            (Some(_), _) if accepts_stale(task, &self.settings) => {
                self.read_any_replica(operation, turn)
            }
            (Some(ending), Origin::Client(_)) => Step::End(ending),
            (Some(ending), _)
                if self.topology.is_among(&self.topology.members(task.asked.point)) =>
            {
                Step::End(ending)
            }
            (None, Origin::Client(_)) => Step::Wait,
            _ if turn.now.since(arrived) < CHECK_EVERY => Step::Wait,
            // Only the client's node can say at the deadline that the request has had no effect.
            _ => Step::End(Ending::NotBegun),
        }
    }

    /// Serves a read without the leader, from this node's replica or from another.
    pub(crate) fn read_any_replica<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &mut operation.task;
        task.reads_any_replica = true;
        if task.chain.predecessor.is_some() {
            return Step::Wait;
        } else if self.read_stale(task, turn) {
            return Step::End(Ending::Executed);
        }
        let members = self.topology.present_in_group(task.asked.point);
        self.forward(operation, &members, turn)
    }

    /// What the receiver of a forwarded `task` has to be.
    #[inline]
    pub(crate) fn route_of(&self, task: &Task) -> Route {
        match task.chain.predecessor.and_then(|id| self.operations.get(id)) {
            _ if !self.mode().routes_by_group() => {
                Route::Coordinator { stamp: self.topology.stamp() }
            }
            _ if task.reads_any_replica || task.asked.kind == Kind::ContinueReply => Route::Replica,
            Some(predecessor) => Route::LeaderAfter(predecessor.task.round_id()),
            None => Route::Leader { term: task.dispatch.map_or(0, |dispatch| dispatch.term) },
        }
    }

    /// Checks a `task` whose leader may be gone, or may have been replaced since it was `forwarded`.
    pub(crate) fn check_leader(
        &mut self,
        task: &mut Task,
        forwarded: &Forwarded,
        now: Instant,
    ) -> Step {
        let Forwarded { to, sent_at, .. } = *forwarded;
        let topology = &mut self.topology;
        let is_replaced =
            topology.members(task.asked.point).iter().all(|(node, _)| *node != to.node);
        let is_gone = !topology.peers.is_present(to.node);
        if !task.is_read_only() {
            let since = now.before(DEPOSED_PATIENCE);
            if sent_at <= since {
                topology.peers.record_if_silent(to, since, now);
            }
            // An earlier request may have shown the silence.
            let is_silent = sent_at <= since && topology.peers.is_silent(to, since)
                || topology.peers.is_stalled_for(to, DEPOSED_PATIENCE, now);
            let is_deposed = is_replaced && is_silent;
            if !is_gone && !is_deposed {
                return Step::Wait;
            }
            task.begin_round();
            return if task.repeat() { Step::Route } else { Step::End(Ending::Uncertain) };
        }
        let needs_leader = !task.reads_any_replica && task.asked.kind != Kind::ContinueReply;
        if is_gone
            || is_replaced && needs_leader
            || looks_further(forwarded, task, &self.settings, topology, now)
            || self.leaves_leader(task, forwarded, now)
        {
            task.begin_round();
            return Step::Route;
        }
        Step::Wait
    }
}

/// Prepares a `task` that may have begun under the coordinators for a leader. Returns its end if it cannot go on.
#[inline]
fn carry_over(task: &mut Task) -> Option<Ending> {
    match (task.versioning, task.asked.origin) {
        (_, Origin::Message(_)) => Some(Ending::NotBegun),
        _ if !task.is_unapplied() => Some(Ending::Uncertain),
        (Versioning::Fixed(_), Origin::Node(..)) => Some(Ending::NotBegun),
        _ => {
            task.versioning = Versioning::ByCoordinator;
            None
        }
    }
}
