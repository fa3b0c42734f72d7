//! Transactions: requests on keys of one hash tag, replicated as one guarded write.
//!
//! One goes through the phases of any guarded write, with messages about all its keys at once: a read quorum
//! promises one version for all of them, the steps are performed here in one turn, and each replica applies all the
//! resulting records or none (`replica`). So transactions and single writes are in the order of their versions.
//!
//! Hints, repairs and range transfers know single keys only. That is harmless once a transaction is acknowledged, as
//! a write quorum has all of it. One whose outcome is unknown is completed by hints; if its coordinator dies first,
//! a part of it may stay. Refused: intents that readers must resolve, which would cost every read.

use super::super::link::Peer;
use super::super::message::{Entry, OperationId, TransactionMessage};
use super::super::record::RecordBuf;
use super::super::store::{Merged, ReplicaStore};
use super::super::version::Version;
use super::operation::{Ending, Operation, Step, Task};
use super::phase::{Phase, Write};
use super::replicas::State;
use super::{Coordinator, Effects, Members, Turn};
use ringlane_types::key::{Key, KeyBuf, hash_tag};
use ringlane_types::request::Request;
use ringlane_types::transaction::{STEPS_MAX, TransactionStep};

mod performing;
mod replica;

/// The keys of a transaction, and what it has done to them.
#[derive(Debug)]
pub(super) struct Transaction {
    /// In ascending order.
    keys: Vec<KeyState>,
    /// What replicas are sent in the present phase: a list of [`Entry`].
    entries: Vec<u8>,
    /// The view under which its version was promised.
    promised_in: u64,
}

#[derive(Debug)]
struct KeyState {
    key: KeyBuf,
    /// The newest version that was held here or by a replica while they were read.
    known: Version,
    /// The record before the first step that may change it.
    prior: Option<RecordBuf>,
    is_written: bool,
}

impl Transaction {
    /// The keys of these `steps` of `request`; `None` if they are malformed, too many, or not all of its tag.
    pub(super) fn of(request: &Request<'_>, steps: &[u8]) -> Option<Box<Self>> {
        let mut keys = vec![KeyBuf::from(request.full_key())];
        for step in TransactionStep::read_all(steps) {
            let key = step.ok()?.request.full_key();
            if keys.len() > STEPS_MAX || hash_tag(&key) != hash_tag(request.key) {
                return None;
            }
            keys.push(key.into());
        }
        keys.sort_unstable();
        keys.dedup();
        let state = |key| KeyState { key, known: Version::NONE, prior: None, is_written: false };
        let keys: Vec<_> = keys.into_iter().map(state).collect();
        let entries = Vec::new();
        (keys.len() <= STEPS_MAX).then(|| Box::new(Self { keys, entries, promised_in: 0 }))
    }

    /// All its keys, or only those that it has changed.
    pub(super) fn keys(&self, only_written: bool) -> impl Iterator<Item = Key<'_>> {
        let wanted = self.keys.iter().filter(move |state| state.is_written || !only_written);
        wanted.map(|state| state.key.get())
    }

    fn state_of(&mut self, key: Key<'_>) -> Option<&mut KeyState> {
        let found = self.keys.binary_search_by(|state| {
            (state.key.database, &state.key.bytes[..]).cmp(&(key.database, key.bytes))
        });
        found.ok().map(|at| &mut self.keys[at])
    }

    /// Bytes of what replicas are sent.
    pub(super) fn message_bytes(&self) -> usize {
        self.entries.len()
    }

    /// Bytes of that, of its keys and of their former values.
    pub(super) fn held_bytes(&self) -> usize {
        let held = |state: &KeyState| {
            state.key.bytes.len() + state.prior.as_ref().map_or(0, RecordBuf::value_bytes)
        };
        self.entries.len() + self.keys.iter().map(held).sum::<usize>()
    }

    /// Notes what is held here, before replicas are asked for anything newer under the view `stamp`.
    pub(super) fn begin_read<S: ReplicaStore, O>(&mut self, stamp: u64, turn: &mut Turn<'_, S, O>) {
        self.promised_in = stamp;
        self.entries.clear();
        for KeyState { key, known, .. } in &mut self.keys {
            *known = turn.held_version(key.get());
            Entry { key: key.get(), known: *known, record: None }.write(&mut self.entries);
        }
    }

    /// What asks a replica for its promise.
    pub(super) fn read_message(&self, task: &Task) -> TransactionMessage<'_> {
        let (operation, stamp) = (task.round_id(), self.promised_in);
        TransactionMessage::Read { operation, stamp, promise: task.version, entries: &self.entries }
    }

    /// What has a replica apply it.
    pub(super) fn write_message(&self, task: &Task, write: &Write) -> TransactionMessage<'_> {
        TransactionMessage::Write {
            operation: task.round_id(),
            stamp: write.stamp,
            version: write.version,
            is_promised: write.stamp == self.promised_in,
            entries: &self.entries,
        }
    }

    /// Restores what the steps performed under `version` have replaced.
    pub(super) fn roll_back<S: ReplicaStore, O>(
        &self,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) {
        for state in &self.keys {
            let Some(prior) = &state.prior else { continue };
            let prior = Some(prior.get()).filter(|prior| prior.version != Version::NONE);
            turn.store.roll_back(state.key.get(), version, prior.as_ref(), turn.now);
        }
    }
}

impl Coordinator {
    /// Most bytes of a transaction's requests.
    pub fn transaction_bytes_max(&self) -> usize {
        self.settings.transaction_bytes_max
    }

    /// Whether replicas have to be read again: something happened to a key since they promised `version`.
    pub(super) fn is_overtaken<S: ReplicaStore, O: Effects>(
        &self,
        transaction: &Transaction,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        transaction.keys.iter().any(|KeyState { key, known, .. }| {
            !(*known..version).contains(&turn.held_version(key.get()))
                || self.promise_against(key.get(), version).is_some()
        })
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
            let are_taken = Entry::all(entries).all(|Entry { key, record, .. }| {
                let Some((state, record)) = transaction.state_of(key).zip(record) else {
                    return false;
                };
                state.known = state.known.max(record.version);
                this.clock.observe(record.version, turn.now).is_ok()
                    && !matches!(
                        turn.store.merge(key, &record, turn.now),
                        Merged::TooLarge | Merged::NoMemory
                    )
            });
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

    /// Performs a transaction on the own store; continues with the other `members` if that changed anything.
    #[cold]
    pub(super) fn perform_transaction<S: ReplicaStore, O: Effects>(
        &mut self,
        operation: &mut Operation,
        members: &Members,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &mut operation.task;
        if self.holds_too_much(task.asked.origin, self.settings.transaction_bytes_max) {
            return Step::End(Ending::Busy);
        }
        let is_guarded = self.is_guarded(task.asked.kind);
        if !is_guarded {
            task.version = self.clock.next(turn.now);
        }
        if !self.perform_steps(task, turn) {
            return Step::End(Ending::Performed);
        }
        let transaction = task.transaction.as_mut().expect("the caller has seen it");
        transaction.entries.clear();
        for KeyState { key, known, is_written, .. } in &transaction.keys {
            let (key, known) = (key.get(), *known);
            if *is_written {
                self.revoke_leases(task.id, key, turn);
            }
            if !is_guarded {
                continue;
            }
            let record = self.attempts.replicate(key, turn.store, turn.now).filter(|_| *is_written);
            Entry { key, known, record }.write(&mut transaction.entries);
            if *is_written {
                self.attempts.begin(key, known, task.version);
            }
        }
        // Each key has a base of its own.
        self.begin_write(operation, is_guarded.then_some(Version::NONE), members, turn)
    }
}
