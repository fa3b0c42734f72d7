//! What an operation that is a transaction knows of its keys.

use super::super::amendment::Draft;
use super::super::message::{Entry, OperationId, TransactionMessage};
use super::super::record::RecordBuf;
use super::super::store::ReplicaStore;
use super::super::version::Version;
use super::Turn;
use super::phase::Write;
use ringlane_types::key::{Databases, KEY_BYTES_MAX, Key, KeyBuf};
use ringlane_types::program::ProgramCall;
use ringlane_types::request::Request;
use ringlane_types::transaction::{STEPS_MAX, TransactionStep};

/// The keys of a transaction, and what it has done to them.
#[derive(Debug)]
pub(super) struct Transaction {
    /// In ascending order.
    pub keys: Vec<KeyState>,
    /// What replicas are sent in the present phase: a list of [`Entry`].
    pub entries: Vec<u8>,
    /// The view under which its version was promised.
    promised_in: u64,
}

/// One of them.
#[derive(Debug)]
pub(super) struct KeyState {
    pub key: KeyBuf,
    /// The newest version that was held here or by a replica while they were read.
    pub known: Version,
    /// The record before the first step that may change it.
    pub prior: Option<RecordBuf>,
    /// What those steps have done, if it is a collection.
    pub draft: Option<Draft>,
    pub is_written: bool,
    /// Whether no step names it: a program has asked for it.
    pub is_discovered: bool,
    /// Whether the last attempt has performed anything on it.
    pub is_used: bool,
}

impl KeyState {
    pub(super) fn new(key: KeyBuf) -> Self {
        let (known, prior, draft) = (Version::NONE, None, None);
        Self { key, known, prior, draft, is_written: false, is_discovered: false, is_used: false }
    }
}

impl Transaction {
    /// The keys of these `steps` of `request`; `None` if they are malformed, too many, or not all of its tag.
    pub(super) fn of(request: &Request<'_>, steps: &[u8], pinned: Databases) -> Option<Box<Self>> {
        let mut keys = vec![KeyBuf::from(request.full_key())];
        for step in TransactionStep::read_all(steps) {
            let step = step.ok()?.request;
            let named = ProgramCall::of_step(&step.operation).into_iter().flat_map(|it| it.keys());
            for bytes in named.filter(|key| *key != step.key).chain([step.key]) {
                let key = Key { database: step.database(), bytes };
                let is_key = (1..=KEY_BYTES_MAX).contains(&bytes.len());
                let has_tag = key.tag(pinned) == request.full_key().tag(pinned);
                if keys.len() > STEPS_MAX || !is_key || !has_tag {
                    return None;
                }
                keys.push(key.into());
            }
        }
        keys.sort_unstable();
        keys.dedup();
        let keys: Vec<_> = keys.into_iter().map(KeyState::new).collect();
        let entries = Vec::new();
        (keys.len() <= STEPS_MAX).then(|| Box::new(Self { keys, entries, promised_in: 0 }))
    }

    /// All its keys, or only those that it has changed.
    pub(super) fn keys(&self, only_written: bool) -> impl Iterator<Item = Key<'_>> {
        let wanted = self.keys.iter().filter(move |state| state.is_written || !only_written);
        wanted.map(|state| state.key.get())
    }

    /// What is known of one of its keys.
    pub(super) fn state_of(&mut self, key: Key<'_>) -> Option<&mut KeyState> {
        self.place_of(key).ok().map(|at| &mut self.keys[at])
    }

    /// Where a key is among its keys, or else would be.
    pub(super) fn place_of(&self, key: Key<'_>) -> Result<usize, usize> {
        self.keys.binary_search_by(|state| {
            (state.key.database, &state.key.bytes[..]).cmp(&(key.database, key.bytes))
        })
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

    /// What asks a replica to promise a version.
    pub(super) fn read_message(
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

    /// What has a replica apply it.
    pub(super) fn write_message(
        &self,
        operation: OperationId,
        write: &Write,
    ) -> TransactionMessage<'_> {
        let Write { stamp, version, .. } = *write;
        let is_promised = stamp == self.promised_in;
        TransactionMessage::Write { operation, stamp, version, is_promised, entries: &self.entries }
    }

    /// Restores what the steps performed under `version` have replaced. All new records go first, since the former
    /// ones may need their memory.
    pub(super) fn roll_back<S: ReplicaStore, O>(
        &self,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) {
        let priors =
            || self.keys.iter().filter_map(|state| Some((state.key.get(), state.prior.as_ref()?)));
        turn.store.end_checkpoints(true, turn.now);
        for (key, _) in priors() {
            turn.store.roll_back(key, version, None, turn.now);
        }
        for (key, prior) in priors().filter(|(_, prior)| prior.version() != Version::NONE) {
            turn.store.merge(key, &prior.get(), turn.now);
        }
    }

    /// It has been answered, and will not be undone.
    pub(super) fn release(&mut self) {
        self.keys.iter_mut().for_each(|state| (state.prior, state.draft) = (None, None));
    }
}
