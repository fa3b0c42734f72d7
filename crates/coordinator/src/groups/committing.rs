//! Keeps the reply to a request back until the log of its group has committed all that the request has written
//! or seen. The core passes the log's decisions on, and names each group by its first point.
//!
//! ```text
//! executed -> Log -> [Count, for more replicas than the write quorum] -> [Leases] -> [Messages] -> reply
//! ```
//!
//! Each request waits only for its own group. If the leader resigns first, a write has an unknown outcome,
//! and a read goes to the next leader.

use std::collections::BTreeMap;
use std::time::Duration;

use super::growth::PermitReport;
use crate::records::Records;
use crate::state::leading::{GroupQuorums, ListingOutcome, Waiter};
use crate::state::operation::{Ending, Kind, Operation, Origin, Step, Task};
use crate::state::phase::{Commit, Phase};
use crate::state::repeating::ServiceStart;
use crate::{AckCount, CHECK_EVERY, Coordinator, Effects, Turn};
use ringlane_cluster::message::OperationId;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::version::Version;
use ringlane_ring::{ArcIndex, Arcs, Point};
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

/// Asks how many replicas hold all that a group has committed.
#[derive(Clone, Copy, Debug)]
pub struct CountRequest {
    /// Names the request in [`Coordinator::on_counted`].
    pub operation: OperationId,
    /// A point of the group.
    pub point: Point,
    /// The count is wanted as soon as it reaches this number.
    pub replicas: u8,
    /// Otherwise it is wanted at this time.
    pub until: Instant,
}

impl Coordinator {
    /// Begins to lead the group of these `arcs`. The caller has to log the shard's flushes in its first turn.
    pub fn lead(&mut self, arcs: Arcs, start: ServiceStart) {
        self.topology.leading.add(arcs, start).push(None, Waiter::Flush);
        self.delayed_flushes.on_elected();
    }

    /// Executes the requests of a `group` by these `quorums`. With `None`, new requests wait.
    pub fn serve(&mut self, group: Point, quorums: Option<GroupQuorums>) {
        self.topology.leading.at_mut(group).quorums = quorums;
        if quorums.is_some() {
            self.wake_waiting();
        }
    }

    /// Lets stale reads use the shard's keys of these `groups`.
    pub fn set_readable(&mut self, groups: &[Arcs]) {
        self.topology.leading.readable = ArcIndex::new(groups);
    }

    /// Sets the bytes by which the uncommitted writes may grow without the permit.
    pub fn set_growth_share(&mut self, bytes: Option<u64>) {
        self.growth.share = bytes;
    }

    /// Records that the followers have stored the writes about which the core has asked.
    pub fn on_growth_stored(&mut self) {
        self.growth.on_stored();
    }

    /// Takes what the core has to report about the permit, after the turns of all groups have ended.
    #[inline]
    pub fn next_permit_report(&mut self) -> Option<PermitReport> {
        self.growth.is_permit_detained &= self.held_point().is_some();
        self.growth.next_report()
    }

    /// Executes the waiting writes. They may take these bytes of each node.
    pub fn on_permit<S: Records, O: Effects>(
        &mut self,
        spaces: BTreeMap<NodeKey, u64>,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.growth.on_permit(spaces);
        self.wake_waiting();
        self.begin_queued(turn);
    }

    /// Notifies the other leaders if their records have filled the shard, or have freed memory.
    pub fn on_applied<S: Records, O: Effects>(&mut self, turn: &mut Turn<'_, S, O>) {
        self.replica.announce_memory(&self.topology, &mut self.timers, turn);
    }

    /// The tag of the transaction that is between two slices. Its changes must not be logged yet.
    pub fn held_point(&self) -> Option<Point> {
        self.tag_lock.held_for_job()
    }

    /// Has the transaction that is between two slices undone and refused, because it has logged too much.
    pub fn refuse_held_transaction(&mut self) {
        self.tag_lock.run_mut().into_iter().for_each(|run| run.has_logged_too_much = true);
    }

    /// Whether a transaction or a lease on a hot key still depends on this leader of a `group`.
    pub fn is_using(&self, group: Point, uptime: Duration) -> bool {
        let group = self.topology.leading.at(group).expect("the node leads it");
        uptime < group.granted_until
            || self.held_point().is_some_and(|point| group.arcs.contains(point))
    }

    /// Ends the transaction of a `group` that is between two slices. If that undoes it, it goes to the next leader.
    pub fn interrupt<S: Records, O: Effects>(&mut self, group: Point, turn: &mut Turn<'_, S, O>) {
        if self.is_using(group, Duration::MAX) {
            self.resolve_tag_lock(turn);
        }
    }

    /// Whether this turn of a `group` needs an entry even without any change. True once.
    #[inline]
    pub fn take_needs_entry(&mut self, group: Point) -> bool {
        std::mem::take(&mut self.topology.leading.at_mut(group).needs_entry)
    }

    /// Ends the turn of a `group`, after its changes have been passed on. Returns the turn's number, if it needs a commit.
    #[inline]
    pub fn end_turn_of(&mut self, group: Point, has_changes: bool) -> Option<u64> {
        let held = self.tag_lock.held_for_job();
        let turn = self.topology.leading.at_mut(group).end_turn(has_changes, held);
        self.growth.on_logged(group, turn, held);
        turn
    }

    /// Continues what has waited for the turns of a `group` up to `committed`. No other node can serve the group
    /// before the uptime `lease_until`.
    pub fn on_committed<S: Records, O: Effects>(
        &mut self,
        group: Point,
        committed: u64,
        lease_until: Duration,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.topology.leading.at_mut(group).lease_until = lease_until;
        self.growth.on_committed(group, committed);
        let uptime = turn.effects.uptime();
        while let Some(waiter) =
            self.topology.leading.at_mut(group).take_committed(committed, uptime)
        {
            match waiter {
                Waiter::Write(id) | Waiter::Read(id) => {
                    self.resume_commit(id, turn, |this, operation, turn| {
                        this.publishing.on_committed(&mut operation.task);
                        this.await_count(operation, turn)
                    })
                }
                Waiter::Grant(grant) => {
                    let out = turn
                        .effects
                        .buffer_for(grant.holder)
                        .filter(|_| grant.until <= lease_until);
                    out.into_iter().for_each(|out| out.extend_from_slice(&grant.message));
                }
                Waiter::Provisional { holder, ticket } => {
                    self.confirm_provisional(holder, ticket, turn.effects)
                }
                Waiter::Flush => self.barriers.on_commit(&mut self.timers),
                Waiter::Listing(ticket) => self
                    .topology
                    .leading
                    .listings
                    .push(ListingOutcome { ticket, is_confirmed: true }),
            }
        }
        self.begin_queued(turn);
    }

    /// Stops leading a `group`, whose log commits no further turn.
    pub fn resign<S: Records, O: Effects>(&mut self, group: Point, turn: &mut Turn<'_, S, O>) {
        assert!(!self.is_using(group, Duration::MAX), "no transaction outlasts its leader");
        self.growth.on_resigned(group);
        let mut group = self.topology.leading.remove(group);
        while let Some(waiter) = group.take_committed(u64::MAX, Duration::MAX) {
            match waiter {
                Waiter::Write(id) => {
                    self.resume_commit(id, turn, |_, _, _| Step::End(Ending::Uncertain))
                }
                Waiter::Read(id) => self.resume_commit(id, turn, |_, _, _| Step::Route),
                Waiter::Listing(ticket) => self
                    .topology
                    .leading
                    .listings
                    .push(ListingOutcome { ticket, is_confirmed: false }),
                Waiter::Grant(_) | Waiter::Provisional { .. } | Waiter::Flush => {}
            }
        }
        self.begin_queued(turn);
    }

    /// Takes the requests for the log. Each needs one call of [`Self::on_counted`].
    pub fn take_count_requests(&mut self) -> impl Iterator<Item = CountRequest> {
        self.count_requests.drain(..)
    }

    /// Continues the operation whose count has `reached` this many replicas.
    pub fn on_counted<S: Records, O: Effects>(
        &mut self,
        id: OperationId,
        reached: u8,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.resume_commit(id, turn, |this, operation, turn| {
            let task = &mut operation.task;
            if task.asked.kind == Kind::AckCount {
                let count = AckCount { floor: Version::NONE, replicas: reached }.to_bytes();
                codec::append_response(&Response::Data(EncodedResp(&count)), &mut task.response);
                return Step::End(Ending::Executed);
            }
            match this.needs_count(task).filter(|needed| reached < *needed) {
                Some(needed) => Step::End(Ending::Short { needed, reached }),
                None => this.await_holders(operation, turn),
            }
        });
        self.begin_queued(turn);
    }

    /// Runs `act`, unless the operation has ended or has begun again since the round that `id` names.
    pub(super) fn resume_commit<S: Records, O: Effects>(
        &mut self,
        id: OperationId,
        turn: &mut Turn<'_, S, O>,
        act: impl FnOnce(&mut Self, &mut Operation, &mut Turn<'_, S, O>) -> Step,
    ) {
        self.with(id, turn, |this, operation, turn| match operation.phase {
            Phase::Committing(_) if operation.task.round_id() == id => act(this, operation, turn),
            _ => Step::Wait,
        });
    }

    /// Continues a request that this leader has executed.
    pub(crate) fn await_commit<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        if matches!(operation.phase, Phase::Inquiring) {
            return Step::End(Ending::Executed);
        }
        let task = &mut operation.task;
        let asked = task.asked;
        let is_read = task.is_read_only();
        let group = self.topology.leading.at_mut(asked.point);
        let is_confirmed = is_read && group.confirms_reads(|| turn.effects.uptime());
        if is_read
            && !is_confirmed
            && self.operations.holds_too_much(asked.origin, task.response.len(), &self.settings)
        {
            // The next check executes the request again.
            task.response = Vec::new();
            operation.phase = Phase::Waiting;
            return Step::Wait;
        }
        if let Origin::Node(from, id) = asked.origin {
            self.chains.record_executed(from, id, group.start.term);
        }
        task.begin_round();
        if is_confirmed {
            self.counters.leased_reads += u64::from(task.is_hot);
            return self.await_count(operation, turn);
        }
        if let Some(messages) = task.unsent_messages() {
            messages.term = group.start.term;
            group.needs_entry = true;
        }
        let waiter = if is_read { Waiter::Read } else { Waiter::Write };
        group.push(Some(asked.point), waiter(task.round_id()));
        operation.phase = Phase::Committing(Commit::Log);
        Step::Wait
    }

    /// The replicas that an executed `task` needs, if a commit does not show that it has them.
    #[inline]
    fn needs_count(&self, task: &Task) -> Option<u8> {
        let replication = self.settings.quorums();
        let consistency = task.asked.consistency;
        match task.asked.kind {
            _ if consistency.is_configured() => None,
            Kind::AckCount => Some(AckCount::asked_by(task).replicas),
            _ if codec::reply_too_large(&task.response).is_some() => None,
            // A write quorum that has just been raised applies only from the group's next term.
            _ => Some(replication.writes_for(consistency))
                .filter(|needed| usize::from(*needed) > replication.copies_at_least()),
        }
    }

    fn await_count<S, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &operation.task;
        let Some(mut replicas) = self.needs_count(task) else {
            return self.await_holders(operation, turn);
        };
        // The reply has to arrive before the client's node gives up. `WAIT` asks again.
        let point = task.asked.point;
        let mut until = task.asked.until.before(CHECK_EVERY);
        if task.asked.kind == Kind::AckCount {
            let storing =
                self.topology.leading.at_mut(point).quorums.map_or(replicas, |it| it.storing);
            replicas = replicas.min(storing);
            until = turn.now.after(CHECK_EVERY);
        }
        self.count_requests.push(CountRequest {
            operation: task.round_id(),
            point,
            replicas,
            until,
        });
        operation.phase = Phase::Committing(Commit::Count);
        Step::Wait
    }

    /// Goes on, unless another node may still serve an older copy of a key.
    #[inline]
    pub(crate) fn await_holders<S, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        if !self.read_cache.await_revocations(&operation.task, turn.now) {
            return self.await_messages(operation, turn);
        }
        operation.phase = Phase::Committing(Commit::Leases);
        Step::Wait
    }
}
