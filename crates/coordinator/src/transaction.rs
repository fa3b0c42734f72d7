//! Cluster transactions (MULTI/EXEC, scripts, multi-key commands): executes requests on the keys of
//! one hash tag, and replicates the results as one conditional write.
//!
//! A transaction goes through the phases of any guarded write (a write computed from the current
//! records), with messages that cover all its keys. A read quorum promises one version for all
//! keys, the coordinator executes the steps (`stages`), and each replica applies all the resulting
//! records or none (`replica`). Transactions and single writes are therefore ordered by version.
//! Either side may take several event-loop iterations, during which no other work sees the keys
//! (`tag_lock`).
//!
//! Hints, repairs and range transfers carry single keys, so they wait until the transaction commits
//! (`intents::commit`).

use crate::groups::growth::{Growth, Writer};
use crate::legacy::OptionalLegacy;
use crate::local_replica::LocalReplica;
use crate::quorum::catch_up::CatchUpTarget;
use crate::reads::read_cache::ReadCache;
use crate::records::{Merged, Records, SliceMark};
use crate::state::operation::{Ending, Operation, Step};
use crate::state::operations::Operations;
use crate::state::phase::Phase;
use crate::state::replicas::State;
use crate::state::settings::Settings;
use crate::state::topology::Topology;
use crate::state::transaction_keys::{Clearance, Transaction};
use crate::{Coordinator, Effects, Members, Turn};
use replica::{Participant, Pass, work_of};
use ringlane_cluster::message::{
    Entry, OperationId, ReadOutcome, TransactionMessage, WriteOutcome,
};
use ringlane_cluster_types::counters::CoordinatorCounters;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::record::Record;
use ringlane_cluster_types::version::{Version, VersionClock};
use ringlane_ring::REPLICAS_MAX;
use stages::SliceEnd;
use work::Slice;

mod executing;
mod replica;
mod stages;
pub(crate) mod tag_lock;
mod work;

pub(crate) use replica::ReplicaWork;
pub(crate) use stages::Run;
pub(crate) use work::Pace;

/// A replica that still lacks a small record after this many repairs has no memory for it.
const REPAIRS_MAX: u8 = 4;

/// The coordinator's fields that the steps of a transaction read and change.
struct StepRunner<'c> {
    settings: &'c Settings,
    topology: &'c Topology,
    operations: &'c Operations,
    clock: &'c mut VersionClock,
    counters: &'c mut CoordinatorCounters,
    replica: &'c mut LocalReplica,
    legacy: &'c mut OptionalLegacy,
    read_cache: &'c mut ReadCache,
    growth: &'c mut Growth,
    writer: Writer,
}

/// The state of a replica that has promised `promise`, and sent all or some of its newer records.
fn state_after(are_taken: bool, is_complete: bool, promise: Version) -> State<Version> {
    match (are_taken, is_complete) {
        (false, _) => State::Failed,
        (true, true) => State::Replied(Version::NONE),
        // A version newer than any here makes the read repeat, to request the rest.
        (true, false) => State::Replied(promise),
    }
}

impl Coordinator {
    /// Handles a replica's promise, which comes with the records that are newer than those here.
    fn records_arrived<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        id: OperationId,
        entries: &[u8],
        is_complete: bool,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.topology.peers.succeeded(from.node, turn.now);
        self.with(id, turn, |this, operation, turn| {
            let Operation { task, phase: Phase::Reading(read) } = operation else {
                return Step::Wait;
            };
            let is_atomic = this.topology.is_atomic(task);
            let is_awaited = id == task.round_id() && read.replicas.has_asked(from.node);
            let Some(transaction) = task.transaction.as_mut().filter(|_| is_awaited) else {
                return Step::Wait;
            };
            match (read.is_write_back, is_complete) {
                (true, true) => {
                    return this.continue_write_back(operation, from.node, entries, turn);
                }
                (true, false) => return Step::Route,
                (false, _) => task.have_replicas_differed |= !entries.is_empty(),
            }
            let mut is_behind = false;
            let mut is_stale = false;
            let mut is_refused = false;
            let is_patient = transaction.repairs < REPAIRS_MAX;
            let are_taken = Entry::all(entries).all(|Entry { key, known, record }| {
                let Some(state) = transaction.state_of(key) else { return false };
                let Some(record) = record else {
                    let is_needed = |own: Record<'_>| {
                        let is_live = own.visible(turn.now).is_some();
                        own.version > known
                            && !this.legacy.is_undecided(task.asked.point, own.version)
                            && (known != Version::NONE || own.is_large() || is_live && is_patient)
                    };
                    if is_atomic && turn.store.read(key, turn.now).is_some_and(is_needed) {
                        is_stale = true;
                        shared!(this).send_record(from.node, key, turn);
                    }
                    return true;
                };
                this.legacy.record_sighting(key, record.version, from, &this.topology);
                let lead = CatchUpTarget::urgent(from, record.version);
                match this.catch_ups.merge(key, &record, lead, &mut shared!(this), turn) {
                    None => return false,
                    Some(Merged::TooLarge | Merged::NoMemory) => is_refused = true,
                    Some(Merged::Behind) if this.catch_ups.is_resting(key, turn.now) => {
                        is_refused = true;
                    }
                    Some(Merged::Behind) => is_behind = true,
                    Some(Merged::Stored | Merged::Same | Merged::Older(_)) => {
                        state.known = state.known.max(record.version);
                    }
                }
                !is_refused
            });
            if is_refused {
                return this.decline(task);
            }
            if are_taken && is_behind {
                // The replica is asked again after the catch-up or the intent's decision.
                read.replicas.on_reply(from.node, State::Unasked);
                return Step::Wait;
            }
            if are_taken && is_stale {
                // The promise counts only once the replica has the records that the transaction
                // replaces. A restart can lose the undo data.
                read.replicas.on_reply(from.node, State::Unasked);
                transaction.repairs = transaction.repairs.saturating_add(1);
                if transaction.repairs > 1 {
                    return Step::Wait;
                }
                return this.read(operation, REPLICAS_MAX, turn);
            }
            read.replicas.on_reply(from.node, state_after(are_taken, is_complete, read.promise));
            this.read(operation, 0, turn)
        });
    }

    /// Begins a transaction on the own store; continues with the other `members` if that changed anything.
    #[cold]
    pub(crate) fn execute_transaction<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        members: &Members,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        if !self.tag_lock.may_hold(&mut self.timers, turn) {
            return self.tag_lock.park(operation);
        }
        if !operation.task.asked.kind.is_guarded(&self.settings) {
            operation.task.version = self.clock.next(turn.now);
        }
        self.growth.begin_transaction(operation.task.id);
        turn.store.record_slice(SliceMark::Begins);
        // The tag lock does not hold back the records of a leader.
        let pace =
            if matches!(operation.phase, Phase::Inquiring) { Pace::Settle } else { Pace::Slice };
        self.run_slice(operation, Run::new(members.clone(), turn.now), pace, turn)
    }

    /// Runs the next slice of the transaction that holds its tag.
    pub(crate) fn continue_transaction<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        mut run: Run,
        pace: Pace,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        turn.store.record_slice(SliceMark::Begins);
        run.resume(pace, operation.task.asked.until, self.settings.retention.operation, turn);
        self.run_slice(operation, run, pace, turn)
    }

    /// Runs a slice that has begun. After the last slice, replicates the result or ends the run.
    fn run_slice<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        mut run: Run,
        pace: Pace,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let mut runner = StepRunner {
            settings: &self.settings,
            topology: &self.topology,
            operations: &self.operations,
            clock: &mut self.clock,
            counters: &mut self.counters,
            replica: &mut self.replica,
            legacy: &mut self.legacy,
            read_cache: &mut self.read_cache,
            growth: &mut self.growth,
            writer: Writer::of(&operation.task),
        };
        let task = &mut operation.task;
        match runner.run_slice(task, &mut run, pace, turn) {
            SliceEnd::Paused => {
                operation.phase = Phase::Executing;
                self.growth.is_permit_detained = task.needs_permit;
                self.tag_lock.hold_for_steps(task, run, &mut self.timers, &mut self.counters);
                Step::Wait
            }
            SliceEnd::Postponed => self.tag_lock.park_for_a_turn(operation, &mut self.timers),
            SliceEnd::BeyondShare => {
                // A version would say that the transaction may have been applied.
                task.version = Version::NONE;
                task.needs_permit = true;
                operation.phase = Phase::Waiting;
                Step::Wait
            }
            SliceEnd::Unchanged(Step::End(Ending::Executed)) => self.end_unchanged(operation, turn),
            SliceEnd::Unchanged(step) => step,
            SliceEnd::Written => {
                // Each key has a base of its own.
                let base = task.asked.kind.is_guarded(&self.settings).then_some(Version::NONE);
                self.begin_write(operation, base, &run.members, turn)
            }
        }
    }

    fn participant(&mut self) -> Participant<'_> {
        let Self { catch_ups, operations, .. } = self;
        Participant { shared: shared!(self), catch_ups, operations }
    }

    /// Handles a message about the keys of a transaction, which was read from `bytes`.
    #[cold]
    pub(crate) fn transaction_message<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        message: &TransactionMessage<'_>,
        bytes: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        if let TransactionMessage::Records { operation, is_complete, entries } = *message {
            return self.records_arrived(from, operation, entries, is_complete, turn);
        }
        let (mut pass, stamp, entries) = Pass::begin(from, message);
        let clearance = self.participant().clear_entries(&pass, bytes, entries, turn);
        if clearance == Clearance::Queued {
            return;
        }
        let mut work = 0;
        let is_long = Entry::all(entries).any(|entry| {
            work += work_of(&entry);
            work > self.settings.slice_work
        });
        if is_long && !self.tag_lock.may_hold(&mut self.timers, turn) {
            return self.tag_lock.defer(from, bytes, &self.settings, &mut self.timers);
        }
        let own = self.view().map(|view| view.stamp());
        let refusal = if own != Some(stamp) {
            let own = own.unwrap_or(0);
            Some((ReadOutcome::OtherView(own), WriteOutcome::OtherView(own)))
        } else if clearance == Clearance::Refuse
            || self.fetch_ahead(Entry::all(entries).map(|entry| entry.key), turn)
        {
            Some((ReadOutcome::NotReady, WriteOutcome::NotReady))
        } else {
            let is_ahead = self.clock.observe(pass.version, turn.now).is_err();
            is_ahead.then_some((ReadOutcome::NotReady, WriteOutcome::ClockAhead))
        };
        if let Some((read, write)) = refusal {
            pass.refuse(read, write, turn);
        } else if let Some(first) = Entry::all(entries).next().filter(|_| is_long) {
            let work = ReplicaWork::new(self.point_of(first.key), entries, pass);
            self.tag_lock.hold_as_replica(work, &mut self.timers, &mut self.counters);
        } else {
            let slice = &mut Slice::new(Pace::Settle, 0, turn);
            let mut participant = self.participant();
            while !participant.take_entry(&mut pass, entries, slice, turn) {}
        }
    }

    /// Runs the next slice of another coordinator's message.
    pub(crate) fn continue_as_replica<S: Records, O: Effects>(
        &mut self,
        mut work: Box<ReplicaWork>,
        pace: Pace,
        turn: &mut Turn<'_, S, O>,
    ) {
        if !self.participant().run_slice(&mut work, pace, turn) {
            self.tag_lock.hold_as_replica(work, &mut self.timers, &mut self.counters);
        }
    }
}
