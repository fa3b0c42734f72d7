//! Per-key state of a transaction on its coordinator: known versions, replaced records and pending
//! writes.

use super::phase::Write;
use super::undo::UndoRecord;
use crate::delta::Draft;
use crate::records::Records;
use crate::{Effects, Turn};
use ringlane_cluster::message::{CommitState, Entry, OperationId, TransactionMessage};
use ringlane_cluster_types::record::{Record, RecordBuf};
use ringlane_cluster_types::version::Version;
use ringlane_types::key::{Databases, KEY_BYTES_MAX, Key, KeyBuf};
use ringlane_types::limit_errors::INVALID_KEY;
use ringlane_types::program::ProgramCall;
use ringlane_types::request::Request;
use ringlane_types::transaction::{
    KEYS_MAX, STEPS_MAX, StepMessage, TOO_LONG, TransactionStep, steps_of,
};

const MALFORMED: &[u8] = b"-ERR the transaction is malformed or spans several hash tags\r\n";

/// Bytes of an entry beside its key and value, at most.
const ENTRY_BYTES: usize = 48;

/// The state of a transaction's intent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The transaction has no intent.
    #[default]
    Unneeded,
    Pending,
    Committed,
    /// The transaction had no effect, and can be executed again.
    Aborted,
    /// The transaction's records are gone, but it may have committed before they were replaced.
    Unknown,
}

/// How to handle a message whose keys may have an intent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clearance {
    Proceed,
    /// The message has been queued until the decision.
    Queued,
    /// The decision may take long, so the sender should ask again.
    Refuse,
}

/// The keys of a transaction, and what it has done to them.
#[derive(Debug, Default)]
pub(crate) struct Transaction {
    /// The keys that steps name come first, then the discovered keys.
    pub keys: Vec<KeyState>,
    /// Indexes into `keys`, in ascending key order.
    order: Vec<u32>,
    /// Bytes of the keys themselves, and of their former values and drafts.
    key_bytes: usize,
    pub undo_bytes: usize,
    /// Bytes that the store and the steps hold for the transaction between two slices.
    pub run_bytes: usize,
    /// The number of runs that were refused or undone.
    pub failed_runs: u8,
    /// Whether an earlier run has just read the local versions of the keys.
    knows_versions: bool,
    /// What replicas are sent in the present phase: a list of [`Entry`].
    pub entries: Vec<u8>,
    /// The view under which the transaction's version was promised.
    promised_in: u64,
    pub decision: Decision,
    /// Whether no step can change a key, so that several coordinators may execute it.
    pub is_read_only: bool,
    /// Whether the transaction wraps a single-key command that has built on an intent.
    pub is_single_write: bool,
    /// How often replicas were sent records that they lacked.
    pub repairs: u8,
    /// Whether the first write of this run frees memory. The others may then use the overdraft.
    pub frees_first: Option<bool>,
    pub messages: Messages,
}

/// The messages that a leader [publishes](crate::groups::publishing) for a transaction. Its request or its response has
/// them too, which bounds them.
#[derive(Debug, Default)]
pub(crate) struct Messages {
    pub unsent: Vec<StepMessage>,
    /// The term of the service that has executed the transaction.
    pub term: u64,
    /// Once they are sent, the receivers so far of each that has a reply.
    pub counts: Option<Vec<u32>>,
    /// The queries that have no reply yet.
    pub awaited: usize,
    /// Whether shorter messages could overtake the last that was sent.
    pub is_last_long: bool,
}

/// The state of one key of a transaction.
#[derive(Debug)]
pub(crate) struct KeyState {
    pub key: KeyBuf,
    /// The newest version that this core or a replica held during the read phase.
    pub known: Version,
    /// The record before the first step that may change it.
    pub prior: Option<RecordBuf>,
    /// The replaced record as undo data, which an intent takes over.
    pub undo: Option<UndoRecord>,
    /// The changes that the steps have made, if the key is a collection.
    pub draft: Option<Draft>,
    pub is_written: bool,
    /// Whether a program accessed the key without any step naming it.
    pub is_discovered: bool,
    /// Whether the last attempt has executed a request on the key.
    pub is_used: bool,
}

impl KeyState {
    pub(crate) fn new(key: KeyBuf) -> Self {
        Self {
            key,
            known: Version::NONE,
            prior: None,
            undo: None,
            draft: None,
            is_written: false,
            is_discovered: false,
            is_used: false,
        }
    }

    /// Bytes of the key's former value and its draft.
    pub(crate) fn undo_bytes(&self) -> usize {
        self.prior.as_ref().map_or(0, RecordBuf::value_bytes)
            + self.draft.as_ref().map_or(0, Draft::bytes)
    }

    /// Removes the record that the steps have written under `version`.
    pub(crate) fn remove<S: Records, O>(&self, version: Version, turn: &mut Turn<'_, S, O>) {
        if self.prior.is_some() {
            let refusal = turn.store.roll_back(self.key.get(), version, None, turn.now);
            assert_eq!(refusal, None, "a removal needs no memory");
        }
    }

    /// Restores the record that the steps have replaced.
    pub(crate) fn restore<S: Records, O: Effects>(&self, turn: &mut Turn<'_, S, O>) {
        if let Some(prior) = self.prior.as_ref().filter(|prior| prior.version() != Version::NONE) {
            let merged = turn.store.merge_beyond_limit(self.key.get(), &prior.get(), turn.now);
            turn.report_if_refused(merged);
        }
    }
}

impl Transaction {
    /// Collects the keys of `request`, if it is a transaction. Each mention of a key counts towards
    /// the limit.
    ///
    /// # Errors
    /// The error reply, if the steps are malformed, or name too many keys or keys of another tag.
    #[inline]
    pub(crate) fn of(
        request: &Request<'_>,
        pinned: Databases,
    ) -> Result<Option<Box<Self>>, &'static [u8]> {
        steps_of(&request.operation).map(|steps| Self::of_steps(request, steps, pinned)).transpose()
    }

    fn of_steps(
        request: &Request<'_>,
        steps: &[u8],
        pinned: Databases,
    ) -> Result<Box<Self>, &'static [u8]> {
        let mut keys = vec![KeyBuf::from(request.full_key())];
        let mut mentions = 0;
        let mut is_read_only = true;
        for step in TransactionStep::read_all(steps) {
            let step = step.map_err(|_| MALFORMED)?.request;
            is_read_only &= !step.operation.may_change();
            let call = ProgramCall::of_step(&step.operation);
            let named = call.into_iter().flat_map(|call| call.keys_in(step.database()));
            for key in named.filter(|key| *key != step.full_key()).chain([step.full_key()]) {
                mentions += 1;
                if key.bytes.len() > KEY_BYTES_MAX {
                    return Err(INVALID_KEY);
                } else if mentions > STEPS_MAX {
                    return Err(TOO_LONG);
                } else if key == request.full_key() {
                    continue;
                } else if key.tag(pinned) != request.full_key().tag(pinned) {
                    return Err(MALFORMED);
                }
                keys.push(key.into());
            }
        }
        keys.sort_unstable();
        keys.dedup();
        let keys: Vec<_> = keys.into_iter().map(KeyState::new).collect();
        if keys.len() > STEPS_MAX {
            return Err(TOO_LONG);
        }
        Ok(Box::new(Self {
            order: (0..keys.len() as u32).collect(),
            key_bytes: keys.iter().map(|state| state.key.bytes.len()).sum(),
            keys,
            is_read_only,
            ..Self::default()
        }))
    }

    /// The transaction for a single-key command that has replaced `prior` by `record` in the view
    /// `stamp`.
    pub(crate) fn of_write(key: Key<'_>, prior: RecordBuf, record: Record<'_>, stamp: u64) -> Self {
        let known = prior.version();
        let mut entries = Vec::new();
        Entry { key, known, record: Some(record) }.write(&mut entries);
        let state =
            KeyState { known, prior: Some(prior), is_written: true, ..KeyState::new(key.into()) };
        Self {
            undo_bytes: state.undo_bytes(),
            keys: vec![state],
            order: vec![0],
            key_bytes: key.len(),
            entries,
            promised_in: stamp,
            is_single_write: true,
            ..Self::default()
        }
    }

    /// Whether replicas could be asked for a further key, in a message of `bytes_max`.
    pub(crate) fn has_capacity_for(&self, key: Key<'_>, bytes_max: usize) -> bool {
        let count = self.keys.len() + 1;
        count <= KEYS_MAX && count * ENTRY_BYTES + self.key_bytes + key.len() <= bytes_max
    }

    /// Adds a key that a program has accessed, at `rank` in key order. Returns its index.
    pub(crate) fn discover(&mut self, rank: usize, key: Key<'_>, known: Version) -> usize {
        let state = KeyState::new(key.into());
        self.order.insert(rank, self.keys.len() as u32);
        self.keys.push(KeyState { known, is_discovered: true, is_used: true, ..state });
        self.key_bytes += key.len();
        self.keys.len() - 1
    }

    /// Forgets the changes of the steps to the key at index `at`.
    pub(crate) fn reset(&mut self, at: usize) {
        let state = &mut self.keys[at];
        self.undo_bytes -= state.undo_bytes();
        state.prior = None;
        state.draft = None;
        state.is_written = false;
    }

    /// Ends a run that has changed nothing. If it `has_executed` steps, drops the keys that only
    /// earlier runs have discovered.
    pub(crate) fn end_run(&mut self, has_executed: bool) {
        self.knows_versions = true;
        self.failed_runs = self.failed_runs.saturating_add(1);
        let stays = |state: &KeyState| state.is_used || !state.is_discovered;
        if !has_executed || self.keys.iter().all(stays) {
            return;
        }
        let mut next = 0..;
        let places = self.keys.iter().map(|state| stays(state).then(|| next.next()).flatten());
        let places: Vec<Option<u32>> = places.collect();
        self.order = self.order.iter().filter_map(|at| places[*at as usize]).collect();
        self.keys.retain(stays);
        self.key_bytes = self.keys.iter().map(|state| state.key.bytes.len()).sum();
    }

    /// Returns all keys, or only the written ones.
    pub(crate) fn keys(&self, only_written: bool) -> impl Iterator<Item = Key<'_>> {
        let wanted = self.keys.iter().filter(move |state| state.is_written || !only_written);
        wanted.map(|state| state.key.get())
    }

    /// Returns the state of `key`, if it belongs to the transaction.
    pub(crate) fn state_of(&mut self, key: Key<'_>) -> Option<&mut KeyState> {
        self.place_of(key).ok().map(|at| &mut self.keys[at])
    }

    /// Returns the index of `key`, or else the rank at which it would be inserted in key order.
    pub(crate) fn place_of(&self, key: Key<'_>) -> Result<usize, usize> {
        let rank = self.order.binary_search_by(|at| {
            let other = &self.keys[*at as usize].key;
            (other.database, &other.bytes[..]).cmp(&(key.database, key.bytes))
        });
        rank.map(|rank| self.order[rank] as usize)
    }

    /// Bytes of what replicas are sent.
    pub(crate) fn message_bytes(&self) -> usize {
        self.entries.len()
    }

    /// Bytes of the message, the keys and the data that a run keeps.
    pub(crate) fn held_bytes(&self) -> usize {
        let keys = self.keys.len() * size_of::<KeyState>() + self.key_bytes;
        self.entries.len() + keys + self.undo_bytes + self.run_bytes
    }

    /// Records the local versions, before replicas are asked for newer records in the view `stamp`.
    pub(crate) fn begin_read<S: Records, O>(&mut self, stamp: u64, turn: &mut Turn<'_, S, O>) {
        self.promised_in = stamp;
        self.entries.clear();
        // If the versions have changed, replicas send more than needed, or the next run notices.
        let knows_versions = std::mem::take(&mut self.knows_versions);
        for KeyState { key, known, .. } in &mut self.keys {
            if !knows_versions {
                *known = turn.held_version(key.get());
            }
            Entry { key: key.get(), known: *known, record: None }.write(&mut self.entries);
        }
    }

    /// Returns the message that asks a replica to promise a version.
    pub(crate) fn read_message(
        &self,
        operation: OperationId,
        promise: Version,
    ) -> TransactionMessage<'_> {
        TransactionMessage::Read {
            operation,
            stamp: self.promised_in,
            promise,
            entries: &self.entries,
        }
    }

    /// Returns the message that makes a replica apply the transaction.
    pub(crate) fn write_message(
        &self,
        operation: OperationId,
        write: &Write,
        is_undecided: impl Fn(&Version) -> bool,
    ) -> TransactionMessage<'_> {
        let Write { stamp, version, .. } = *write;
        let is_promised = stamp == self.promised_in;
        let state = match self.decision {
            Decision::Unneeded => CommitState::Untracked,
            Decision::Pending => CommitState::Undecided(
                self.keys.iter().map(|state| state.known).filter(is_undecided).min(),
            ),
            Decision::Committed => CommitState::Committed,
            Decision::Aborted | Decision::Unknown => unreachable!("a discarded intent is not sent"),
        };
        TransactionMessage::Write {
            operation,
            stamp,
            version,
            is_promised,
            state,
            entries: &self.entries,
        }
    }

    /// Restores the records that the steps executed under `version` have replaced. All new records
    /// are removed first, since the former records may need their memory.
    pub(crate) fn roll_back<S: Records, O: Effects>(
        &self,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) {
        self.keys.iter().for_each(|state| state.remove(version, turn));
        self.keys.iter().for_each(|state| state.restore(turn));
    }

    /// Frees the rollback data once the reply has been sent and the transaction will not be undone.
    pub(crate) fn release(&mut self) {
        for state in &mut self.keys {
            state.prior = None;
            state.draft = None;
        }
        self.undo_bytes = 0;
    }
}
