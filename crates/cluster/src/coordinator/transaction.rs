//! Cluster transactions: executes requests on the keys of one hash tag, and replicates the results
//! as one guarded write.
//!
//! A transaction goes through the phases of any guarded write (a write computed from the current
//! records), with messages that cover all its keys. A read quorum promises one version for all
//! keys, the coordinator executes the steps (`stages`), and each replica applies all the resulting
//! records or none (`replica`). Transactions and single writes are therefore ordered by version.
//! Either side may take several turns, during which no other work sees the keys (`tag_lock`).
//!
//! Hints, repairs and range transfers carry single keys, so they wait for the `commit`.

use super::super::link::Peer;
use super::super::message::{Entry, OperationId};
use super::super::record::Record;
use super::super::store::{Merged, ReplicaStore, SliceMark};
use super::super::version::Version;
use super::catch_up_queue::CatchUpTarget;
use super::operation::{Operation, Step};
use super::phase::Phase;
use super::replicas::State;
use super::transaction_keys::{KeyState, Transaction};
use super::{Coordinator, Effects, Members, Turn};
use ringlane_ring::REPLICAS_MAX;

mod executing;
mod replica;
mod stages;
mod work;

pub(super) use replica::ReplicaWork;
pub(super) use stages::Run;
pub(super) use work::Pace;

/// A replica that still lacks a small record after this many repairs has no memory for it.
const REPAIRS_MAX: u8 = 4;

impl Coordinator {
    /// Most bytes of a transaction's requests.
    pub fn transaction_bytes_max(&self) -> usize {
        self.settings.transaction_bytes_max
    }

    /// A replica has promised, and sent records that are newer than those known here.
    fn records_arrived<S: ReplicaStore, O: Effects>(
        &mut self,
        from: Peer,
        id: OperationId,
        (entries, is_complete): (&[u8], bool),
        turn: &mut Turn<'_, S, O>,
    ) {
        self.topology.peers.succeeded(from.node, turn.now);
        self.with(id, turn, |this, operation, turn| {
            let Operation { task, phase: Phase::Reading(read) } = operation else {
                return Step::Wait;
            };
            let is_atomic = this.is_atomic(task);
            let is_awaited = id == task.round_id() && read.replicas.has_asked(from.node);
            let Some(transaction) = task.transaction.as_mut().filter(|_| is_awaited) else {
                return Step::Wait;
            };
            let (mut is_behind, mut is_stale) = (false, false);
            let is_patient = transaction.repairs < REPAIRS_MAX;
            let are_taken = Entry::all(entries).all(|Entry { key, known, record }| {
                let Some(state) = transaction.state_of(key) else { return false };
                let Some(record) = record else {
                    let is_needed = |own: Record<'_>| {
                        let is_live = own.visible(turn.now).is_some();
                        own.version > known
                            && !this.is_undecided(task.asked.point, own.version)
                            && (known != Version::NONE || own.is_large() || is_live && is_patient)
                    };
                    if is_atomic && turn.store.read(key, turn.now).is_some_and(is_needed) {
                        is_stale = true;
                        this.shared().send_record(from.node, key, turn);
                    }
                    return true;
                };
                this.record_sighting(key, record.version, from);
                let lead = CatchUpTarget::urgent(from, record.version);
                match this.shared().merge(key, &record, lead, turn) {
                    None | Some(Merged::TooLarge | Merged::NoMemory) => return false,
                    Some(Merged::Behind) => is_behind = true,
                    Some(_) => state.known = state.known.max(record.version),
                }
                true
            });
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
                let is_first = transaction.repairs == 1;
                return if is_first {
                    this.read(operation, REPLICAS_MAX, turn)
                } else {
                    Step::Wait
                };
            }
            let state = match (are_taken, is_complete) {
                (false, _) => State::Failed,
                (true, true) => State::Replied(Version::NONE),
                // Newer than all that is here, so that the rest is asked for.
                (true, false) => State::Replied(read.promise),
            };
            read.replicas.on_reply(from.node, state);
            this.read(operation, 0, turn)
        });
    }

    /// Begins a transaction on the own store; continues with the other `members` if that changed anything.
    #[cold]
    pub(super) fn execute_transaction<S: ReplicaStore, O: Effects>(
        &mut self,
        operation: &mut Operation,
        members: &Members,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        if !self.may_hold(turn) {
            return self.park(operation);
        }
        if !self.is_guarded(operation.task.asked.kind) {
            operation.task.version = self.clock.next(turn.now);
        }
        turn.store.record_slice(SliceMark::Begins);
        self.run_slice(operation, Run::new(members.clone(), turn.now), Pace::Slice, turn)
    }
}
