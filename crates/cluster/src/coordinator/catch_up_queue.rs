//! Tracks a core's running and queued catch-ups, which fetch newer versions of large collections
//! from other nodes. See `catch_up`.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::super::key_map::KeyMap;
use super::super::link::Peer;
use super::super::record::RecordBuf;
use super::super::version::Version;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::time::Instant;

/// Maximum number of concurrent catch-ups, whose replies may all arrive in one turn. The second
/// limit includes urgent catch-ups, which a request is waiting for.
pub(super) const RUNNING_MAX: usize = 3;
pub(super) const URGENT_MAX: usize = 16;
/// Maximum number of queued catch-ups. Further catch-ups are dropped and must be requested again.
const WAITING_MAX: usize = 4096;
/// A request is resent after this long without a reply.
pub(super) const ASK_AGAIN_AFTER: Duration = Duration::from_millis(250);
/// A silent source is given up after this.
pub(super) const PATIENCE: Duration = Duration::from_secs(5);

/// That another core has a newer version of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct CatchUpTarget {
    pub source: Peer,
    pub version: Version,
    /// The ticket of the source's hint that says so; 0 for none.
    pub hint: u64,
    /// Whether a request waits for it.
    pub is_urgent: bool,
}

impl CatchUpTarget {
    /// A target that no request is waiting for.
    pub(super) fn of(source: Peer, version: Version) -> Self {
        Self { source, version, hint: 0, is_urgent: false }
    }

    /// One that a request waits for.
    pub(super) fn urgent(source: Peer, version: Version) -> Self {
        Self { is_urgent: true, ..Self::of(source, version) }
    }
}

/// One catch-up.
#[derive(Debug)]
pub(super) struct CatchUp {
    pub key: KeyBuf,
    pub lead: CatchUpTarget,
    /// The version that the source was known to have before the present question.
    pub asked_for: Version,
    /// Of the present question; 0 before the first.
    pub ticket: u64,
    /// The piece that it asks for, and the store's import of those before.
    pub piece: u32,
    pub import: Option<u64>,
    /// Deltas cannot be applied to the local record, so a full copy is needed.
    pub needs_whole: bool,
    /// Set if the copy is kept beside the stored record instead of being merged.
    pub stages: Option<Staging>,
    pub due: Instant,
    pub heard_at: Instant,
}

/// Why a copy is staged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Staging {
    /// It is a result of the undecided transaction with this version.
    Result(Version),
    /// It will replace the record of an aborted intent.
    Base,
}

/// A complete copy that waits for the other keys of its transaction.
#[derive(Debug)]
pub(super) struct StagedCopy {
    pub key: KeyBuf,
    /// The store's import, if it is a large collection.
    pub import: Option<u64>,
    pub record: RecordBuf,
    pub until: Instant,
}

impl StagedCopy {
    pub(super) fn is_of(&self, key: Key<'_>, version: Version) -> bool {
        self.record.version() == version && self.key.get() == key
    }
}

/// The catch-ups of one core.
#[derive(Debug)]
pub(super) struct CatchUps {
    pub running: Vec<CatchUp>,
    pub staged: Vec<StagedCopy>,
    pub bases: BTreeMap<KeyBuf, StagedCopy>,
    pub waiting: KeyMap<CatchUpTarget>,
    pub order: VecDeque<KeyBuf>,
    /// Keys that are left alone, and until when.
    pub resting: VecDeque<(KeyBuf, Instant)>,
}

impl CatchUps {
    pub(super) fn new(hasher: ahash::RandomState) -> Self {
        let (waiting, order) = (KeyMap::new(hasher), VecDeque::new());
        Self {
            running: Vec::new(),
            staged: Vec::new(),
            bases: BTreeMap::new(),
            waiting,
            order,
            resting: VecDeque::new(),
        }
    }

    /// Whether a newer version of `key` is on its way.
    pub(super) fn has(&self, key: Key<'_>) -> bool {
        self.running.iter().any(|catch_up| catch_up.key.get() == key)
    }

    /// Whether `key` has found no memory lately.
    pub(super) fn is_resting(&self, key: Key<'_>, now: Instant) -> bool {
        self.resting.iter().any(|(other, until)| other.get() == key && *until > now)
    }

    /// How many are under way or wait.
    pub(super) fn len(&self) -> usize {
        self.running.len() + self.waiting.len()
    }

    /// Follows a lead from the next tick on, which the caller brings about.
    pub(super) fn follow(&mut self, key: Key<'_>, lead: CatchUpTarget, now: Instant) {
        if let Some(running) = self.running.iter_mut().find(|it| it.key.get() == key) {
            running.lead.is_urgent |= lead.is_urgent;
            if running.lead.source == lead.source {
                running.lead.version = running.lead.version.max(lead.version);
                running.lead.hint = running.lead.hint.max(lead.hint);
            }
        } else if self.is_resting(key, now) {
        } else if self.running.len() < if lead.is_urgent { URGENT_MAX } else { RUNNING_MAX } {
            self.running.push(CatchUp {
                key: key.into(),
                lead,
                asked_for: lead.version,
                ticket: 0,
                piece: 0,
                import: None,
                needs_whole: false,
                stages: None,
                due: now,
                heard_at: now,
            });
        } else if self.order.len() < WAITING_MAX && self.waiting.insert(key, lead).is_none() {
            self.order.push_back(key.into());
        }
    }
}
