//! The *basis* of each dirty record: the states of its row that it may replace.
//!
//! A write such as `INCR` builds on a copy of the row, so the row must still equal that copy. Later
//! writes are merged into the dirty record, while a sidecar may be storing an earlier version. The row
//! may therefore also equal any version that was handed out and is not reported yet. A blind write
//! such as `SET` needs no basis until it is handed out.
//!
//! No record carries its basis. A replica, or a shard that replays its log, takes the clean item that
//! the record replaces. A blind write looks the same there, so it is checked too.

use std::collections::HashMap;
use std::ops::Range;

use ringlane_types::backing::{RowCondition, RowState, WriteMode};
use ringlane_types::hash::KeyHash;

const VERSION_GAP: u64 = RowState::VERSION_GAP;

/// What the row of a dirty record may hold.
#[derive(Clone)]
pub(crate) struct Basis {
    /// A row with such a version may hold anything.
    exempt: Range<u64>,
    /// The copy from which the first write was computed has the version 0.
    states: Vec<RowState>,
    /// The version of a blind write that has made this basis obsolete, unless it is rolled back.
    blind: Option<u64>,
    /// The row is known to hold none of the states.
    is_refuted: bool,
}

impl Basis {
    fn exempting(exempt: Range<u64>) -> Self {
        Self { exempt, states: Vec::new(), blind: None, is_refuted: false }
    }

    /// The basis of a write that was computed from a copy with this digest.
    pub(crate) fn of_copy(digest: u64) -> Self {
        Self { states: vec![RowState { version: 0, digest }], ..Self::exempting(0..0) }
    }

    /// The basis of a received record that replaces this clean item. A row that a later write of the
    /// cache has changed is exempt, since this shard may have missed that write.
    pub(crate) fn of_replaced(version: u64, digest: u64) -> Self {
        Self { exempt: version.saturating_add(VERSION_GAP)..u64::MAX, ..Self::of_copy(digest) }
    }

    /// Admits the value of `version`, which a sidecar may store from now on.
    fn add(&mut self, version: u64, digest: u64) {
        self.states.retain(|state| state.version != version);
        if self.states.len() == RowCondition::STATES_MAX {
            // After an outage, a commit without a report is among the first or the last attempts.
            self.states.remove(RowCondition::STATES_MAX / 2);
        }
        self.states.push(RowState { version, digest });
    }

    fn position(&self, version: u64) -> Option<usize> {
        self.states.iter().position(|state| state.version == version && self.blind.is_none())
    }
}

/// The terms under which a write is handed out.
pub(crate) struct Terms {
    pub(crate) condition: Option<RowCondition>,
    pub(crate) is_repeated: bool,
}

/// The bases of a shard's dirty records.
pub(crate) struct Bases {
    by_key: HashMap<KeyHash, Basis, ahash::RandomState>,
    /// The basis that was removed last, with the version of its record. A rollback needs it again.
    removed: Option<(KeyHash, u64, Basis)>,
}

impl Bases {
    pub(crate) fn new(hasher: ahash::RandomState) -> Self {
        Self { by_key: HashMap::with_hasher(hasher), removed: None }
    }

    pub(crate) fn set(&mut self, hash: KeyHash, basis: Basis) {
        self.by_key.insert(hash, basis);
    }

    /// Records a write that does not depend on the row.
    pub(crate) fn overwrite(&mut self, hash: KeyHash, version: u64) {
        if let Some(basis) = self.by_key.get_mut(&hash) {
            basis.blind.get_or_insert(version);
        }
    }

    /// Removes the basis of the record that has `version`.
    pub(crate) fn remove(&mut self, hash: KeyHash, version: u64, capacity_kept: usize) {
        self.removed = self.by_key.remove(&hash).map(|basis| (hash, version, basis));
        if self.by_key.is_empty() {
            self.by_key.shrink_to(capacity_kept);
        }
    }

    /// Gives a key its basis back, if its record has just been rolled back to `version`.
    pub(crate) fn restore(&mut self, hash: KeyHash, version: u64) {
        if let Some((.., mut basis)) = self.removed.take_if(|it| it.0 == hash && it.1 > version) {
            basis.blind.take_if(|blind| *blind > version);
            self.set(hash, basis);
        }
    }

    /// The basis of a key, for a received record that replaces its dirty `version`.
    pub(crate) fn inherit(&self, hash: KeyHash, version: u64) -> Option<Basis> {
        let mut basis = self.by_key.get(&hash).filter(|it| it.blind.is_none())?.clone();
        if basis.exempt.is_empty() {
            basis.exempt.start = version.saturating_add(VERSION_GAP);
        }
        Some(basis)
    }

    /// Records a received record, which another node or process may have handed out.
    pub(crate) fn receive(
        &mut self,
        hash: KeyHash,
        basis: Option<Basis>,
        version: u64,
        digest: u64,
    ) {
        let mut basis = basis.unwrap_or(Basis::exempting(0..0));
        (basis.exempt.end, basis.is_refuted) = (version, false);
        basis.add(version, digest);
        self.set(hash, basis);
    }

    pub(crate) fn contains(&self, hash: KeyHash) -> bool {
        self.by_key.contains_key(&hash)
    }

    /// Records that a sidecar takes this version.
    pub(crate) fn hand_out(&mut self, hash: KeyHash, mode: WriteMode, state: RowState) -> Terms {
        let RowState { version, digest } = state;
        let basis = self.by_key.entry(hash).or_insert(Basis::exempting(0..version));
        if basis.blind.is_some() {
            *basis = Basis::exempting(0..version);
        }
        // The database may have normalized an earlier version that this shard has only received. That
        // must not cost an acknowledged write.
        let is_checked = |it: &RowState| {
            mode == WriteMode::Through || it.version == 0 || !basis.exempt.contains(&it.version)
        };
        let states = Vec::from_iter(basis.states.iter().copied().filter(is_checked));
        let is_free = basis.exempt == (0..version) && states.iter().all(|it| it.version >= version);
        let terms = Terms {
            condition: (!is_free).then(|| RowCondition::new(basis.exempt.clone(), &states)),
            is_repeated: basis.states.iter().any(|state| state.version != 0),
        };
        basis.add(version, digest);
        terms
    }

    /// Records the commit of an earlier `version` of a record, and the row's digest if it is known.
    pub(crate) fn commit(&mut self, hash: KeyHash, version: u64, digest: Option<u64>) {
        let Some(basis) = self.by_key.get_mut(&hash) else { return };
        let Some(at) = basis.position(version) else { return };
        basis.states.drain(..at);
        basis.states[0].digest = digest.unwrap_or(basis.states[0].digest);
        basis.exempt.start = basis.exempt.start.max(version.saturating_add(VERSION_GAP));
        basis.is_refuted = false;
    }

    /// Records the conflict of an earlier `version` of a record, which `may_be_stored` nevertheless.
    pub(crate) fn refute(&mut self, hash: KeyHash, version: u64, may_be_stored: bool) {
        let Some(basis) = self.by_key.get_mut(&hash) else { return };
        basis.is_refuted |= basis.position(version).is_some();
        basis.states.retain(|state| state.version != version || may_be_stored);
    }

    /// Whether the record is going to conflict, so that no further write should build on it.
    pub(crate) fn is_refuted(&self, hash: KeyHash) -> bool {
        self.by_key.get(&hash).is_some_and(|basis| basis.is_refuted && basis.blind.is_none())
    }
}
