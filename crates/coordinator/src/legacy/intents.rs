//! The table of write intents: multi-key writes that this core has applied and that may still
//! abort.
//!
//! Hints, repairs and range transfers carry single keys. That is safe only for a transaction that
//! every read quorum sees, so an intent's records leave this core only in the transaction's own
//! write message. See `commit` for the normal path and `recovery` for faults.

use std::collections::{BTreeMap, VecDeque};

use crate::records::Records;
use crate::state::operations::Operations;
use crate::state::settings::Settings;
use crate::state::transaction_keys::Decision;
use crate::state::undo::UndoRecord;
use crate::{Members, Timers};
use evidence::Evidence;
use ringlane_cluster::message::OperationId;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::mode::Mode;
use ringlane_cluster_types::version::Version;
use ringlane_ring::{Point, RingHash};
use ringlane_types::key::{Databases, Key, KeyBuf};
use ringlane_types::time::Instant;

mod commit;
mod evidence;
mod inquiry;
mod stored;

pub(crate) use commit::needs_staging;
pub(crate) use inquiry::Inquiry;
pub(crate) use stored::IntentParts;

/// A tag with more bytes of intents takes no further transaction until they are decided. This
/// bounds the size of an inquiry.
const TAG_BYTES_MAX: usize = 256 << 10;
/// The overhead that is counted for an intent or a waiting message, and for each key.
const ENTRY_BYTES: usize = 256;
const KEY_BYTES: usize = 48;

/// An undecided transaction.
#[derive(Debug)]
pub(crate) struct Intent {
    pub version: Version,
    pub coordinator: NodeKey,
    /// The operation that waits for the decision, at the coordinator.
    pub operation: Option<OperationId>,
    /// The other replicas that may have applied the transaction.
    pub witnesses: Members,
    /// Each written key, with the version that the write replaced.
    pub keys: Vec<(KeyBuf, Version)>,
    /// The former record of each key on this core. Empty if a restart has lost them.
    pub undo: Vec<UndoRecord>,
    /// The intents whose results this transaction has read. It can commit only with them.
    pub predecessors: Vec<Version>,
    /// Replicas must copy a large collection as this transaction left it.
    pub needs_staging: bool,
    /// This core, as coordinator, has aborted the intent. The rollback may wait for other intents.
    pub is_discarded: bool,
    /// When recovery starts, unless an operation starts it.
    pub deadline: Option<Instant>,
    /// The number of items that persist the intent in the store.
    pub stored_parts: u32,
}

impl Intent {
    pub(crate) fn first_key(&self) -> Key<'_> {
        self.keys[0].0.get()
    }

    /// A copy without the undo data.
    pub(crate) fn outline(&self) -> Self {
        Self {
            witnesses: self.witnesses.clone(),
            keys: self.keys.clone(),
            undo: Vec::new(),
            predecessors: self.predecessors.clone(),
            ..*self
        }
    }

    /// Passes a decision to the intent's operation, unless that is running or has ended.
    pub(crate) fn record_decision(&self, decision: Decision, operations: &mut Operations) {
        if let Some(operation) = self.operation.and_then(|id| operations.get_mut(id)) {
            operation.decide(self.version, decision);
        }
    }

    fn undo_bytes(&self) -> usize {
        self.undo.iter().map(UndoRecord::bytes).sum()
    }

    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.keys.iter().map(|(key, _)| KEY_BYTES + key.bytes.len()).sum::<usize>()
    }
}

/// Where the undo data of a key is, and the version that it restores.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UndoPlace {
    intent: Version,
    at: usize,
    pub version: Version,
}

/// Work that waits until a tag has no intent.
#[derive(Debug)]
pub(crate) enum IntentWaiter {
    Message(Peer, Box<[u8]>),
    Read(OperationId),
    Write(OperationId),
}

impl IntentWaiter {
    fn bytes(&self) -> usize {
        if let Self::Message(_, bytes) = self { ENTRY_BYTES + bytes.len() } else { 0 }
    }
}

/// The intents of one hash tag.
#[derive(Debug, Default)]
pub(crate) struct TagIntents {
    /// In ascending order of version; never empty.
    intents: VecDeque<Intent>,
    bytes: usize,
    waiters: Vec<IntentWaiter>,
    /// Whether only recovery can decide these intents.
    pub is_in_doubt: bool,
}

impl TagIntents {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Intent> + Clone {
        self.intents.iter()
    }

    fn position(&self, version: Version) -> Result<usize, usize> {
        self.intents.binary_search_by_key(&version, |intent| intent.version)
    }

    /// Whether a record with this version is undecided, and so must not be disclosed.
    pub(crate) fn hides(&self, version: Version) -> bool {
        self.position(version).is_ok()
    }

    /// Whether another intent may build on this tag's intents. A waiter prevents that, so that its
    /// wait is bounded.
    pub(crate) fn can_grow(&self) -> bool {
        !self.is_in_doubt
            && self.waiters.is_empty()
            && self.bytes < TAG_BYTES_MAX
            && self.intents.iter().all(|intent| intent.operation.is_some() && !intent.needs_staging)
    }

    /// The newest decided version that each key had before the intents replaced it.
    pub(crate) fn bases(&self) -> BTreeMap<KeyBuf, Version> {
        let mut bases = BTreeMap::new();
        for (key, base) in self.intents.iter().flat_map(|intent| &intent.keys) {
            let newest = bases.entry(key.clone()).or_insert(Version::NONE);
            if self.position(*base).is_err() {
                *newest = (*base).max(*newest);
            }
        }
        bases
    }

    /// For each key, the undo data with its newest decided record.
    pub(crate) fn undo_places(&self) -> BTreeMap<KeyBuf, UndoPlace> {
        let mut places = BTreeMap::new();
        for intent in &self.intents {
            for (at, (key, base)) in intent.keys.iter().enumerate() {
                let undo = intent.undo.get(at);
                if self.hides(undo.map_or(*base, |it| it.record.version())) {
                    continue;
                }
                match undo.and_then(UndoRecord::version) {
                    Some(version) => places
                        .insert(key.clone(), UndoPlace { intent: intent.version, at, version }),
                    None => places.remove(key),
                };
            }
        }
        places
    }
}

/// The intents of one core, by the ring position of their tag.
#[derive(Debug)]
pub(crate) struct Intents {
    tags: BTreeMap<Point, TagIntents>,
    woken: Vec<IntentWaiter>,
    bytes: usize,
    evidence: Evidence,
    /// The inquiries about tags that are in doubt.
    inquiries: BTreeMap<Point, Inquiry>,
    me: NodeKey,
    ring_hash: RingHash,
    pinned: Databases,
}

impl Intents {
    pub(crate) fn new(me: NodeKey, settings: &Settings) -> Self {
        Self {
            tags: BTreeMap::new(),
            woken: Vec::new(),
            bytes: 0,
            evidence: Evidence::new(settings.hash_secret.clone()),
            inquiries: BTreeMap::new(),
            me,
            ring_hash: settings.ring_hash,
            pinned: settings.pinned,
        }
    }

    /// Restores the intents from a store that has just been loaded.
    pub(crate) fn restore(
        &mut self,
        parts: IntentParts,
        timers: &mut Timers,
        store: &mut impl Records,
    ) {
        for intent in parts.load_all(store, self.pinned) {
            let point = self.point_of(intent.first_key());
            if !self.is_undecided(point, intent.version) {
                self.insert(point, intent);
            }
        }
        self.restart_recoveries(timers);
    }

    fn point_of(&self, key: Key<'_>) -> Point {
        self.ring_hash.point_of(key.placed_as(self.pinned))
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.tags.is_empty()
    }

    /// Whether nothing here can matter any more in `mode`.
    #[inline]
    pub(crate) fn is_spent(&self, mode: Mode) -> bool {
        let is_needed = match mode {
            Mode::Legacy => true,
            // Unlike a sharded store, it replies to inquiries.
            Mode::Cache => !self.evidence.is_empty(),
            Mode::ShardedStore | Mode::Single | Mode::Store => false,
        };
        !is_needed && self.is_empty() && !self.has_woken()
    }

    /// Bytes of the intents and of the messages that wait for them.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(crate) fn tag(&self, point: Point) -> Option<&TagIntents> {
        if self.is_empty() { None } else { self.tags.get(&point) }
    }

    pub(crate) fn tags(&self) -> impl Iterator<Item = (Point, &TagIntents)> {
        self.tags.iter().map(|(point, tag)| (*point, tag))
    }

    /// The intents on the tag of `key`.
    #[inline]
    pub(crate) fn tag_of(&self, key: Key<'_>) -> Option<&TagIntents> {
        if self.is_empty() {
            return None;
        }
        self.tags.get(&self.point_of(key))
    }

    fn insert(&mut self, point: Point, intent: Intent) {
        assert!(!intent.keys.is_empty(), "an intent writes a key");
        let tag = self.tags.entry(point).or_default();
        let at = tag.position(intent.version).expect_err("a transaction is applied once");
        tag.bytes += intent.bytes();
        self.bytes += intent.bytes() + intent.undo_bytes();
        tag.intents.insert(at, intent);
    }

    pub(crate) fn get_mut(&mut self, point: Point, version: Version) -> Option<&mut Intent> {
        let tag = self.tags.get_mut(&point)?;
        tag.position(version).ok().map(|at| &mut tag.intents[at])
    }

    pub(crate) fn undo_mut(&mut self, point: Point, place: UndoPlace) -> &mut UndoRecord {
        &mut self.get_mut(point, place.intent).expect("the intent is open").undo[place.at]
    }

    /// Removes an intent. The last one of a tag wakes the waiters.
    fn remove(&mut self, point: Point, version: Version) -> Option<Intent> {
        let tag = self.tags.get_mut(&point)?;
        let intent = tag.intents.remove(tag.position(version).ok()?)?;
        tag.bytes -= intent.bytes();
        self.bytes -= intent.bytes() + intent.undo_bytes();
        if tag.intents.is_empty() {
            self.woken.append(&mut tag.waiters);
            self.tags.remove(&point);
        }
        Some(intent)
    }

    fn wait(&mut self, point: Point, waiter: IntentWaiter) {
        self.bytes += waiter.bytes();
        self.tags.get_mut(&point).expect("the tag has intents").waiters.push(waiter);
    }

    /// Wakes the waiters of a tag that still has intents.
    pub(crate) fn wake(&mut self, point: Point) {
        if let Some(tag) = self.tags.get_mut(&point) {
            self.woken.append(&mut tag.waiters);
        }
    }

    #[inline]
    pub(crate) fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    /// Takes the woken waiters. Writes come last, because they may open the next intent.
    pub(crate) fn take_woken(&mut self) -> Vec<IntentWaiter> {
        let mut woken = std::mem::take(&mut self.woken);
        self.bytes -= woken.iter().map(IntentWaiter::bytes).sum::<usize>();
        woken.sort_by_key(|waiter| matches!(waiter, IntentWaiter::Write(_)));
        woken
    }

    /// Drops the waiting messages of `node`, whose next process must not get their replies.
    pub(crate) fn drop_messages_of(&mut self, node: NodeKey) {
        let is_from =
            |waiter: &mut _| matches!(waiter, IntentWaiter::Message(from, _) if from.node == node);
        for waiters in self.tags.values_mut().map(|tag| &mut tag.waiters).chain([&mut self.woken]) {
            self.bytes -= waiters.extract_if(.., is_from).map(|it| it.bytes()).sum::<usize>();
        }
    }
}
