//! The requests for backed keys that one core has in progress, and what each of them waits for.
//!
//! A plain deletion needs the row only for its reply. Its waiter first asks for the key's lease
//! until the row is cached, and executes the deletion even if that load fails.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::is_invalidation;
use crate::admission::placement::is_report;
use ringlane_coordinator::ClientRef;
use ringlane_types::backing::{BackingError, BackingResponse, WorkOutcome, WorkReport};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::codec;
use ringlane_types::hash::KeyHash;
use ringlane_types::request::{Consistency, Operation, Request, Response};
use ringlane_types::time::Instant;

/// How long a request waits for the database.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The first pause before a request is repeated without a report. Each further one is doubled.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// The memory for waiters. Beyond it clients are refused, and sidecars at twice as much.
const BYTES_MAX: usize = 64 << 20;
/// The bookkeeping of one waiter.
const WAITER_BYTES: usize = 512;
/// The capacity that a buffer keeps between uses.
const BYTES_KEPT: usize = 256 << 10;
/// The commits, and the conflicts, of a key that are kept for requests whose responses they have
/// overtaken. A request that misses its own ends with an unknown outcome.
const REPORTS_KEPT: usize = 64;
const OWN: &str = "encoded or checked by this core";

/// A request in progress.
struct Waiter {
    /// `None` for the request that takes a lease for the others.
    requester: Option<ClientRef>,
    consistency: Consistency,
    hash: KeyHash,
    /// The encoded request.
    message: Vec<u8>,
    /// The encoded deletion that follows, while `message` loads its row.
    deletion: Option<Vec<u8>>,
    bytes: usize,
    stage: WaiterStage,
    until: Instant,
    /// When its stage ends at the latest, if it waits for a report.
    due: Option<Instant>,
    pause: Duration,
    /// The count of its key's reports when it last executed.
    reports: u64,
    /// The last lease that it has waited for, which may be rejected while it is repeated.
    lease: u64,
    /// The version of an item that it has found outdated, and that its lease must replace.
    outdated: u64,
}

enum WaiterStage {
    /// The request is queued or executing.
    Running,
    /// The row is being loaded under this lease; 0 if that is not known yet.
    Loading(u64),
    /// The encoded `response` holds once `version` is committed.
    Committing { version: u64, is_write: bool, response: Vec<u8> },
}

/// The waiters of one key, and the reports that have arrived since the first of them. A report may
/// overtake the response that makes a request wait for it.
#[derive(Default)]
struct KeyWaiters {
    ids: BTreeSet<u64>,
    reports: u64,
    /// The versions that commits have included or overwritten. A commit that builds on a reloaded row
    /// says nothing of an earlier write whose report was lost.
    commits: VecDeque<RangeInclusive<u64>>,
    /// The newest rejected version, with the reason.
    rejected: (u64, Vec<u8>),
    /// The versions that were computed from an outdated row, and have not been stored.
    conflicts: VecDeque<RangeInclusive<u64>>,
    /// The newest version that conflicts, but may have been stored by an earlier attempt.
    doubted: u64,
    is_leasing: bool,
}

/// The requests for backed keys of one core.
#[derive(Default)]
pub(crate) struct Waiters {
    by_id: BTreeMap<u64, Waiter>,
    by_key: BTreeMap<u64, KeyWaiters>,
    last_id: u64,
    bytes: usize,
    ready: VecDeque<u64>,
    /// Those whose key a transaction had locked.
    locked: Vec<u64>,
    timers: BTreeSet<(Instant, u64)>,
    /// Whether a load has timed out since the last report. Deletions then do not wait for rows.
    is_sidecar_silent: bool,
    /// The encoded responses of the coordinator.
    pub(crate) arrived: VecDeque<(u64, Vec<u8>)>,
    /// The encoded responses for clients, and each one's requester and length.
    reply_bytes: Vec<u8>,
    replies: Vec<(ClientRef, usize)>,
    pub(super) scratch: Vec<u8>,
    /// When the requests were last continued.
    pub(super) advanced_at: Option<Instant>,
}

impl Waiters {
    /// The requester under which the coordinator responds to waiter `id`.
    pub(super) fn requester(id: u64) -> ClientRef {
        let connection = id as u32;
        let generation = (id >> 32) as u32;
        ClientRef { core: ClientRef::FOR_BACKING, connection, generation, sequence: 0 }
    }

    /// Queues the coordinator's encoded response to a [`Waiters::requester`].
    pub(crate) fn receive(&mut self, requester: ClientRef, response: &[u8]) {
        let id = u64::from(requester.generation) << 32 | u64::from(requester.connection);
        self.arrived.push_back((id, response.to_vec()));
    }

    /// Queues a request, or refuses it for lack of memory. A deletion concerns the row only if the
    /// key `has_writes`.
    pub(super) fn add(
        &mut self,
        requester: Option<ClientRef>,
        consistency: Consistency,
        request: &Request<'_>,
        has_writes: bool,
        now: Instant,
    ) {
        let is_from_sidecar = is_report(request) || is_invalidation(request);
        if let Some(requester) = requester
            && self.bytes > if is_from_sidecar { 2 * BYTES_MAX } else { BYTES_MAX }
        {
            let bytes =
                codec::append_response(&BackingError::Overloaded.response(), &mut self.reply_bytes);
            return self.replies.push((requester, bytes));
        }
        let mut message = codec::encoded_request(request);
        let hash = request.hash;
        let is_deletion =
            matches!(request.operation, Operation::Delete(it) if it.compare.is_none());
        let deletion = (is_deletion && has_writes && !self.is_sidecar_silent)
            .then(|| mem::replace(&mut message, codec::encoded_request(&lease_of(request, &[]))));
        let waiter = Waiter {
            requester,
            consistency,
            hash,
            bytes: WAITER_BYTES + message.len() + deletion.as_ref().map_or(0, Vec::len),
            message,
            deletion,
            stage: WaiterStage::Running,
            until: now.after(WAIT_MAX),
            due: None,
            pause: FIRST_PAUSE,
            reports: 0,
            lease: 0,
            outdated: 0,
        };
        self.last_id += 1;
        self.bytes += waiter.bytes;
        self.by_id.insert(self.last_id, waiter);
        self.by_key.entry(hash.to_bits()).or_default().ids.insert(self.last_id);
        self.ready.push_back(self.last_id);
    }

    fn waiter(&mut self, id: u64) -> (&mut Waiter, &mut KeyWaiters) {
        let waiter = self.by_id.get_mut(&id).expect("a waiter ends once");
        let key = self.by_key.get_mut(&waiter.hash.to_bits()).expect("its key has a waiter");
        (waiter, key)
    }

    /// Lends the next request to execute, until [`Waiters::give_back`].
    pub(super) fn next_ready(&mut self, now: Instant) -> Option<(u64, Consistency, Vec<u8>)> {
        loop {
            let id = self.ready.pop_front()?;
            let (waiter, key) = self.waiter(id);
            if now < waiter.until {
                waiter.reports = key.reports;
                // A deletion has the whole time again after its load.
                waiter.until = waiter.until.min(now.after(WAIT_MAX));
                let is_lease = waiter.deletion.is_some();
                let consistency =
                    if is_lease { Consistency::Configured } else { waiter.consistency };
                return Some((id, consistency, mem::take(&mut waiter.message)));
            }
            self.fail(id, BackingError::LoadTimeout, b"");
        }
    }

    pub(super) fn give_back(&mut self, id: u64, message: Vec<u8>) {
        self.waiter(id).0.message = message;
    }

    pub(super) fn keep_scratch(&mut self, mut buffer: Vec<u8>) {
        buffer.clear();
        buffer.shrink_to(BYTES_KEPT);
        self.scratch = buffer;
    }

    /// Repeats a request after the next [`Waiters::poll`].
    pub(super) fn await_unlock(&mut self, id: u64) {
        self.locked.push(id);
    }

    /// Repeats the requests whose pause is over, and ends those that have waited too long.
    pub(super) fn poll(&mut self, now: Instant) {
        self.ready.extend(self.locked.drain(..));
        // No timer is that far ahead unless the clock was set back.
        while let Some(&(_, id)) = self.timers.last().filter(|it| it.0 > now.after(WAIT_MAX)) {
            self.time_out(id);
        }
        while let Some(&(_, id)) = self.timers.first().filter(|it| it.0 <= now) {
            if now < self.waiter(id).0.until { self.repeat(id) } else { self.time_out(id) }
        }
    }

    fn time_out(&mut self, id: u64) {
        let error = match self.waiter(id).0.stage {
            WaiterStage::Committing { is_write: true, .. } => BackingError::CommitUnknown,
            WaiterStage::Committing { .. } => BackingError::CommitTimeout,
            WaiterStage::Loading(_) | WaiterStage::Running => BackingError::LoadTimeout,
        };
        self.fail(id, error, b"");
    }

    /// Makes a waiter enter `stage`, and returns the stage that it leaves.
    fn enter(&mut self, id: u64, stage: WaiterStage, due: Option<Instant>) -> WaiterStage {
        let held = |stage: &WaiterStage| match stage {
            WaiterStage::Committing { response, .. } => response.len(),
            _ => 0,
        };
        self.bytes += held(&stage);
        let waiter = self.waiter(id).0;
        let stage = mem::replace(&mut waiter.stage, stage);
        let former = mem::replace(&mut waiter.due, due);
        self.bytes -= held(&stage);
        former.into_iter().for_each(|at| _ = self.timers.remove(&(at, id)));
        self.timers.extend(due.map(|at| (at, id)));
        stage
    }

    fn repeat(&mut self, id: u64) {
        self.enter(id, WaiterStage::Running, None);
        self.ready.push_back(id);
    }

    /// Queues the deletion that has waited for its row.
    fn resume_deletion(&mut self, id: u64) {
        let waiter = self.waiter(id).0;
        waiter.message = waiter.deletion.take().expect("the caller has checked");
        waiter.until = waiter.until.after(WAIT_MAX);
        self.repeat(id);
    }

    /// Handles the encoded response to a request. Returns the request if that has ended.
    pub(super) fn on_response(
        &mut self,
        id: u64,
        response: &[u8],
        now: Instant,
    ) -> Option<Vec<u8>> {
        let decoded = codec::decode_response(response).expect(OWN);
        let (waiter, _) = self.waiter(id);
        if waiter.requester.is_none() {
            self.on_lease(id, &decoded);
            return None;
        }
        let stage = match decoded {
            Response::Backing(it) if it.error == BackingError::NotCached => {
                waiter.outdated = it.detail.first_chunk().map_or(0, |it| u64::from_le_bytes(*it));
                WaiterStage::Loading(it.version)
            }
            _ if waiter.deletion.is_some() => {
                self.resume_deletion(id);
                return None;
            }
            Response::Backing(it) if it.uncommitted().is_some() => WaiterStage::Committing {
                version: it.version,
                is_write: it.error == BackingError::UncommittedWrite,
                response: it.detail.to_vec(),
            },
            _ => return Some(self.end(id, response)),
        };
        let due = match stage {
            WaiterStage::Committing { is_write: true, .. } => waiter.until,
            _ => waiter.until.min(now.after(waiter.pause)),
        };
        waiter.pause = WAIT_MAX.min(2 * waiter.pause);
        self.enter(id, stage, Some(due));
        if self.review(id) {
            self.take_lease(id, now);
        }
        None
    }

    /// Asks for the lease of a waiter's key, unless it has one or is being asked for.
    fn take_lease(&mut self, id: u64, now: Instant) {
        let (waiter, key) = self.waiter(id);
        if matches!(waiter.stage, WaiterStage::Loading(0))
            && !mem::replace(&mut key.is_leasing, true)
        {
            let message = mem::take(&mut waiter.message);
            let outdated = waiter.outdated.to_le_bytes();
            let request = lease_of(&codec::decode_request(&message).expect(OWN), &outdated);
            self.add(None, Consistency::Configured, &request, false, now);
            self.give_back(id, message);
        }
    }

    /// Handles the response to the request for a lease. After a failure, the waiters ask again.
    fn on_lease(&mut self, id: u64, response: &Response<'_>) {
        let (waiter, key) = self.waiter(id);
        let hash = waiter.hash;
        // The row was cached meanwhile.
        key.reports += u64::from(matches!(response, Response::Exists));
        self.end(id, b"");
        for id in self.ids_of(hash) {
            if let ((waiter, _), Response::Backing(it)) = (self.waiter(id), response) {
                waiter.lease = waiter.lease.max(it.version);
                if let WaiterStage::Loading(lease @ 0) = &mut waiter.stage {
                    *lease = it.version;
                }
            }
            self.review(id);
        }
    }

    fn ids_of(&self, hash: KeyHash) -> Vec<u64> {
        self.by_key
            .get(&hash.to_bits())
            .into_iter()
            .flat_map(|key| key.ids.iter().copied())
            .collect()
    }

    /// Ends or repeats the requests that have waited for a report on the key with this hash.
    pub(super) fn apply_report(&mut self, hash: KeyHash, report: &WorkReport<'_>) {
        self.is_sidecar_silent &= report.outcome == WorkOutcome::Condition;
        let Some(key) = self.by_key.get_mut(&hash.to_bits()) else { return };
        key.reports += 1;
        match report.outcome {
            WorkOutcome::Committed => {
                key.commits.push_front(report.commit().first_write..=report.version);
                key.commits.truncate(REPORTS_KEPT);
            }
            WorkOutcome::Rejected if report.version > key.rejected.0 => {
                key.rejected = (report.version, report.reason.to_vec());
            }
            WorkOutcome::Conflict => match report.row_version() {
                Some(row) => {
                    key.conflicts.push_front(row + 1..=report.version);
                    key.conflicts.truncate(REPORTS_KEPT);
                }
                None => key.doubted = key.doubted.max(report.version),
            },
            WorkOutcome::Loaded | WorkOutcome::Rejected | WorkOutcome::Condition => {}
        }
        self.ids_of(hash).into_iter().for_each(|id| _ = self.review(id));
    }

    /// Ends or repeats a request if the reports on its key allow. Returns whether it still waits.
    fn review(&mut self, id: u64) -> bool {
        let (waiter, key) = self.waiter(id);
        let rejected = key.rejected.0;
        let reason = key.rejected.1.clone();
        match waiter.stage {
            WaiterStage::Loading(lease)
                if rejected != 0 && [lease, waiter.lease].contains(&rejected) =>
            {
                self.fail(id, BackingError::LoadFailed, &reason);
            }
            WaiterStage::Loading(_) if waiter.reports != key.reports => self.repeat(id),
            WaiterStage::Committing { version, is_write: true, .. } if version == rejected => {
                self.fail(id, BackingError::Rejected, &reason);
            }
            WaiterStage::Committing { version, is_write: false, .. } if version == rejected => {
                self.repeat(id);
            }
            WaiterStage::Committing { version, .. }
                if key.conflicts.iter().any(|versions| versions.contains(&version)) =>
            {
                self.repeat(id);
            }
            WaiterStage::Committing { version, is_write, .. } if version <= key.doubted => {
                match is_write {
                    true => self.fail(id, BackingError::CommitUnknown, b""),
                    false => self.repeat(id),
                }
            }
            WaiterStage::Committing { version, .. }
                if key.commits.iter().any(|versions| versions.contains(&version)) =>
            {
                if let WaiterStage::Committing { response, .. } =
                    self.enter(id, WaiterStage::Running, None)
                {
                    self.end(id, &response);
                }
            }
            // A sidecar may have taken this version before the rejected one replaced it.
            WaiterStage::Committing { version, is_write, .. } if version < rejected => {
                match is_write {
                    true => self.fail(id, BackingError::CommitUnknown, b""),
                    false => self.repeat(id),
                }
            }
            WaiterStage::Loading(lease) => {
                waiter.lease = waiter.lease.max(lease);
                return true;
            }
            _ => return true,
        }
        false
    }

    fn fail(&mut self, id: u64, error: BackingError, detail: &[u8]) {
        self.is_sidecar_silent |= error == BackingError::LoadTimeout;
        if self.waiter(id).0.deletion.is_some() {
            return self.resume_deletion(id);
        }
        let response = BackingResponse { error, version: 0, detail };
        let mut bytes = Vec::new();
        codec::append_response(&Response::Backing(response), &mut bytes);
        self.end(id, &bytes);
    }

    /// Ends a request with the encoded `response`, and returns the request.
    fn end(&mut self, id: u64, response: &[u8]) -> Vec<u8> {
        self.enter(id, WaiterStage::Running, None);
        let (waiter, key) = self.waiter(id);
        let hash = waiter.hash.to_bits();
        key.is_leasing &= waiter.requester.is_some();
        key.ids.remove(&id);
        if key.ids.is_empty() {
            self.by_key.remove(&hash);
        }
        let waiter = self.by_id.remove(&id).expect("a waiter ends once");
        self.bytes -= waiter.bytes;
        if let Some(requester) = waiter.requester {
            self.reply_bytes.extend_from_slice(response);
            self.replies.push((requester, response.len()));
        }
        waiter.message
    }

    /// Passes the responses of the requests that have ended to `give`.
    pub(super) fn take_replies(&mut self, mut give: impl FnMut(ClientRef, &mut Response<'_>)) {
        let mut rest = &self.reply_bytes[..];
        for (requester, bytes) in self.replies.drain(..) {
            let (response, after) = rest.split_at(bytes);
            rest = after;
            give(requester, &mut codec::decode_response(response).expect(OWN));
        }
        self.reply_bytes.clear();
        self.reply_bytes.shrink_to(BYTES_KEPT);
    }
}

/// The request for the lease of the same key.
fn lease_of<'r>(request: &Request<'r>, outdated: &'r [u8]) -> Request<'r> {
    let operation = Operation::Call(Call::new(KeyCommand::Lease, Arguments(outdated)));
    Request { operation, ..*request }
}
