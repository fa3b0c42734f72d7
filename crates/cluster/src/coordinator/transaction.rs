//! Transactions: requests on keys of one hash tag, replicated as one guarded write.
//!
//! One goes through the phases of any guarded write, with messages about all its keys at once: a read quorum
//! promises one version for all of them, the steps are performed here (`stages`), and each replica applies all the
//! resulting records or none (`replica`). So transactions and single writes are in the order of their versions.
//! Either side takes several turns if need be, in which nothing else sees the keys (`holding`).
//!
//! Hints, repairs and range transfers know single keys only. That is harmless once a transaction is acknowledged, as
//! a write quorum has all of it. One whose outcome is unknown is completed by hints; if its coordinator dies first,
//! a part of it may stay. Refused: intents that readers must resolve, which would cost every read.

use super::super::link::Peer;
use super::super::message::{Entry, OperationId};
use super::super::store::{Merged, ReplicaStore, SliceMark};
use super::super::version::Version;
use super::leads::Lead;
use super::operation::{Operation, Step};
use super::phase::Phase;
use super::replicas::State;
use super::transaction_keys::{KeyState, Transaction};
use super::{Coordinator, Effects, Members, Turn};

mod performing;
mod replica;
mod stages;
mod work;

pub(super) use replica::ReplicaWork;
pub(super) use stages::Run;
pub(super) use work::Pace;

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
            let is_awaited = id == task.round_id() && read.replicas.has_asked(from.node);
            let Some(transaction) = task.transaction.as_mut().filter(|_| is_awaited) else {
                return Step::Wait;
            };
            let mut is_behind = false;
            let are_taken = Entry::all(entries).all(|Entry { key, record, .. }| {
                let Some((state, record)) = transaction.state_of(key).zip(record) else {
                    return false;
                };
                let lead = Lead::urgent(from, record.version);
                match this.duties().shared.merge(key, &record, lead, turn) {
                    None | Some(Merged::TooLarge | Merged::NoMemory) => return false,
                    Some(Merged::Behind) => is_behind = true,
                    Some(_) => state.known = state.known.max(record.version),
                }
                true
            });
            if are_taken && is_behind {
                // It is asked again when the collections are here.
                read.replicas.on_reply(from.node, State::Unasked);
                return Step::Wait;
            }
            let state = match (are_taken, is_complete) {
                (false, _) => State::Failed,
                (true, true) => State::Answered(Version::NONE),
                // Newer than all that is here, so that the rest is asked for.
                (true, false) => State::Answered(read.promise),
            };
            read.replicas.on_reply(from.node, state);
            this.read(operation, 0, turn)
        });
    }

    /// Begins a transaction on the own store; continues with the other `members` if that changed anything.
    #[cold]
    pub(super) fn perform_transaction<S: ReplicaStore, O: Effects>(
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
        turn.store.note_slice(SliceMark::Begins);
        self.run_slice(operation, Run::new(members.clone(), turn.now), Pace::Slice, turn)
    }
}
