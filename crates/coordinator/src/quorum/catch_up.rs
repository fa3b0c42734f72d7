//! Replica catch-up: brings a stale copy of a large collection (a list, set, hash, sorted set or
//! stream) up to date from another replica.
//!
//! Reads, repairs, hints, anti-entropy and range transfers carry only the version of a large
//! collection. A core whose copy is older pulls from the sender, one reply at a time (`exports`).
//! The core receives the missing deltas (the commands of each write) if the sender still has them.
//! Otherwise it receives a point-in-time copy of the collection in pieces, followed by the deltas
//! since that copy.
//!
//! ```text
//! Want (held) -> Records (deltas) -> Want (held) -> ...
//! Want (held) -> Piece 0 -> Want 1 -> ... -> last Piece -> Want (its version) -> Records -> ...
//! ```
//!
//! Received data is merged like a repair and acknowledges no write: the write is resent and checked
//! as usual. A record of any size that would replace the record of an undecided transaction is also
//! fetched this way, once that transaction is decided.
//!
//! Rejected alternative: pushing the pieces, which needs a second kind of flow control besides the
//! receiver's pace.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::records::{Merged, Records};
use crate::state::key_map::KeyMap;
use crate::state::replicas::{Replicas, State};
use crate::{Effects, Shared, Timer, Timers, Turn};
use exports::Export;
use ringlane_cluster::message::WriteOutcome;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::record::{Record, RecordBuf};
use ringlane_cluster_types::version::Version;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::time::Instant;

mod exports;
mod pulling;
mod staging;

pub(crate) use exports::Requester;

/// Maximum number of concurrent catch-ups, whose replies may all arrive in one turn. The second
/// limit includes urgent catch-ups, which a request is waiting for.
const RUNNING_MAX: usize = 3;
const URGENT_MAX: usize = 16;
/// Maximum number of queued catch-ups. Further catch-ups are dropped and must be requested again.
const WAITING_MAX: usize = 4096;
/// A request is resent after this long without a reply.
pub(crate) const ASK_AGAIN_AFTER: Duration = Duration::from_millis(250);
/// A catch-up is abandoned if its source is silent for this long.
const PATIENCE: Duration = Duration::from_secs(5);

/// A newer version of a key, and the core that has it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CatchUpTarget {
    pub source: Peer,
    pub version: Version,
    /// The ticket of the source's hint that announced the version; 0 for none.
    pub hint: u64,
    /// Whether a request is waiting for this version.
    pub is_urgent: bool,
}

impl CatchUpTarget {
    /// A target that no request is waiting for.
    pub(crate) fn of(source: Peer, version: Version) -> Self {
        Self { source, version, hint: 0, is_urgent: false }
    }

    /// A target that a request is waiting for.
    pub(crate) fn urgent(source: Peer, version: Version) -> Self {
        Self { is_urgent: true, ..Self::of(source, version) }
    }
}

/// One catch-up.
#[derive(Debug)]
struct CatchUp {
    key: KeyBuf,
    lead: CatchUpTarget,
    /// The version that the source was known to have before the current request.
    asked_for: Version,
    /// The ticket of the current request; 0 before the first.
    ticket: u64,
    /// The piece being requested, and the store's import of the earlier pieces.
    piece: u32,
    import: Option<u64>,
    /// Deltas cannot be applied to the local record, so a full copy is needed.
    needs_whole: bool,
    /// Set if the copy is kept beside the stored record instead of being merged.
    stages: Option<Staging>,
    due: Instant,
    heard_at: Instant,
}

/// Why a copy is staged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Staging {
    /// The copy is a result of the undecided transaction with this version.
    Result(Version),
    /// The copy will replace the record of an aborted intent.
    Base,
}

/// A complete copy that waits for the other keys of its transaction.
#[derive(Debug)]
struct StagedCopy {
    key: KeyBuf,
    /// The store's import, if it is a large collection.
    import: Option<u64>,
    record: RecordBuf,
    until: Instant,
}

impl StagedCopy {
    fn is_of(&self, key: Key<'_>, version: Version) -> bool {
        self.record.version() == version && self.key.get() == key
    }
}

/// The catch-ups of one core, and the exports that serve those of other cores.
#[derive(Debug)]
pub(crate) struct CatchUps {
    running: Vec<CatchUp>,
    staged: Vec<StagedCopy>,
    bases: BTreeMap<KeyBuf, StagedCopy>,
    waiting: KeyMap<CatchUpTarget>,
    order: VecDeque<KeyBuf>,
    /// Keys that are not fetched again until the given time.
    resting: VecDeque<(KeyBuf, Instant)>,
    /// The end of the rest after the last repair or copy that did not fit.
    lacks_memory_until: Instant,
    /// The collections that other cores are copying from this one.
    exports: Vec<Export>,
}

impl CatchUps {
    pub(crate) fn new(hasher: ahash::RandomState) -> Self {
        Self {
            running: Vec::new(),
            staged: Vec::new(),
            bases: BTreeMap::new(),
            waiting: KeyMap::new(hasher),
            order: VecDeque::new(),
            resting: VecDeque::new(),
            lacks_memory_until: Instant::default(),
            exports: Vec::new(),
        }
    }

    /// Whether a newer version of `key` is on its way.
    pub(crate) fn has(&self, key: Key<'_>) -> bool {
        self.running.iter().any(|catch_up| catch_up.key.get() == key)
    }

    /// Whether catch-ups of `key` are paused because it could not be stored recently.
    pub(crate) fn is_resting(&self, key: Key<'_>, now: Instant) -> bool {
        self.resting.iter().any(|(other, until)| other.get() == key && *until > now)
    }

    /// Whether this core has recently been unable to store a repair, so that no read should wait for one.
    pub(crate) fn lacks_memory(&self, now: Instant) -> bool {
        now < self.lacks_memory_until
    }

    /// Makes a queued catch-up of `key` urgent, because a read of another node may be waiting for it.
    pub(crate) fn hurry(&mut self, key: Key<'_>, timers: &mut Timers, now: Instant) {
        if let Some(&lead) = self.waiting.get(key) {
            self.request(key, CatchUpTarget { is_urgent: true, ..lead }, timers, now);
        }
    }

    /// The number of running and queued catch-ups.
    pub(crate) fn len(&self) -> usize {
        self.running.len() + self.waiting.len()
    }

    /// Merges another node's record, or starts a catch-up from `lead` if the record is a large
    /// collection or has to wait for an intent's decision. Returns `None` if the version is too far
    /// ahead of this node's clock; the sender may send the record again.
    pub(crate) fn merge<S: Records, O: Effects>(
        &mut self,
        key: Key<'_>,
        record: &Record<'_>,
        lead: CatchUpTarget,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> Option<Merged> {
        shared.clock.observe(record.version, turn.now).ok()?;
        let waits = shared.legacy.would_bury(lead.source, key, record.version, shared.timers, turn);
        let merged = match waits {
            true => Merged::Behind,
            false => turn.merge_or_keep(key, record, shared.settings),
        };
        if merged == Merged::Behind {
            self.request(key, lead, shared.timers, turn.now);
        } else if merged.refusal().is_some() {
            self.lacks_memory_until = turn.now.after(pulling::REST);
        }
        Some(merged)
    }

    /// Converts the result of merging a write's record into the outcome of the write.
    #[inline]
    pub(crate) fn outcome_of_merge(
        &mut self,
        merged: Merged,
        from: Peer,
        key: Key<'_>,
        record: &Record<'_>,
        shared: &mut Shared<'_>,
        now: Instant,
    ) -> WriteOutcome {
        match merged {
            Merged::Stored if record.is_collection() => {
                shared.replica.remember(key, record, shared.settings, now);
                WriteOutcome::Applied
            }
            Merged::Stored | Merged::Same => WriteOutcome::Applied,
            Merged::Behind => {
                self.request(key, CatchUpTarget::urgent(from, record.version), shared.timers, now);
                WriteOutcome::Behind
            }
            Merged::Older(version) => {
                assert!(version >= record.version, "nothing older keeps a write out");
                WriteOutcome::Superseded(version)
            }
            Merged::TooLarge => WriteOutcome::TooLarge,
            Merged::NoMemory => WriteOutcome::NoMemory,
        }
    }

    /// Schedules a catch-up that fetches a newer version of `key`.
    #[cold]
    pub(crate) fn request(
        &mut self,
        key: Key<'_>,
        lead: CatchUpTarget,
        timers: &mut Timers,
        now: Instant,
    ) {
        self.follow(key, lead, now);
        timers.bring_forward(Timer::CatchUps, now);
    }

    /// Requests a catch-up to the version that a replica has returned, and returns that replica's
    /// state.
    pub(crate) fn await_arrival(
        &mut self,
        key: Key<'_>,
        lead: CatchUpTarget,
        timers: &mut Timers,
        now: Instant,
    ) -> State<Version> {
        self.request(key, lead, timers, now);
        if self.has(key) { State::Arriving(lead.version) } else { State::Unasked }
    }

    /// Marks a replica as replied once its newer version has arrived. If that version is no longer
    /// being fetched, the replica is asked again.
    pub(crate) fn record_arrivals<S: Records, O: Effects>(
        &self,
        key: Key<'_>,
        replicas: &mut Replicas<Version>,
        turn: &mut Turn<'_, S, O>,
    ) {
        for replica in replicas.iter_mut() {
            let State::Arriving(version) = replica.state else { continue };
            if turn.held_version(key) >= version {
                replica.state = State::Replied(version);
            } else if !self.has(key) {
                replica.state = State::Unasked;
            }
        }
    }

    /// Starts or queues a catch-up to `lead`. The caller must schedule the tick that runs it.
    fn follow(&mut self, key: Key<'_>, lead: CatchUpTarget, now: Instant) {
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
