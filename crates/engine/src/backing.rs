//! Serves requests for [backed keys](ringlane_types::backing): holds them while the database loads
//! a row or commits a write.
//!
//! A request waits on the node of its client, at the core that owns its key. It executes like any
//! other, on the shard or through the coordinator. A [`Response::Backing`] then says what it has to
//! wait for, and a sidecar's report ends the wait. In a cluster, reports reach all nodes. One may be
//! lost, so a request that has changed nothing is also repeated now and then.
//!
//! A connection's pipeline keeps its requests for one key in order, because each is sent as one
//! that may be overtaken.

use std::mem;
use std::time::Duration;

use crate::admission::NO_LEADER;
use crate::cluster::{PeerOutbox, ReplicaRequest};
use crate::observers::response_hooks::count_prefix;
use crate::storage::{CLUSTERED, STANDALONE};
use crate::{Engine, Outbox, ParsedRequest, Session};
use ringlane_cluster_types::version::Version;
use ringlane_coordinator::{ClientRef, Coordinator};
use ringlane_protocol::compact::work::{RESPONSE_BYTES, WorkQuery, read_followed, write_entry};
use ringlane_types::backing::{
    BackedPrefix, BackingError, BackingMode, LeaseRequest, LoadedRow, WorkEntry, WorkOutcome,
    WorkReport,
};
use ringlane_types::call::KeyCommand;
use ringlane_types::codec;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Key;
use ringlane_types::request::{Consistency, Operation, Request, Response};
use ringlane_types::time::Instant;
pub(crate) use waiters::Waiters;

mod audit;
mod waiters;

/// The most requests that are executed or ended in one call.
const STEPS_MAX: usize = 1024;
/// The most entries of one WORK_TAKE, which bounds its time.
const ENTRIES_MAX: u32 = 8192;
/// A replica that has not run for this long may have missed writes.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Release 0.2.0 ignores a conflict, and would take the key's next commit for that of the write. So
/// each conflict is followed by a rejection with this reason, which later releases ignore.
const CONFLICT_AS_REJECTION: &[u8] =
    b"another program has changed the row: read it before you try again";
const OWN: &str = "encoded by this core";

impl Engine {
    /// Backs the keys with these prefixes. Call this before any item is loaded.
    pub fn back_keys(&mut self, written: Vec<BackedPrefix>, followed: &[String]) {
        self.storage.shard.back_keys(written);
        followed.iter().for_each(|prefix| self.storage.shard.expect_followed(prefix));
        self.enable_backing();
    }

    fn enable_backing(&mut self) {
        self.backing.get_or_insert_default();
        self.transaction_rules.has_backed_keys = true;
        self.record_adjustments();
    }

    /// Applies the value of a WORK_FOLLOW.
    ///
    /// # Errors
    /// If it is malformed, or does not fit this node. Nothing changes then.
    pub fn follow(
        &mut self,
        value: &[u8],
        is_clustered: bool,
        now: Instant,
    ) -> Result<(), BackingError> {
        let declared = read_followed(value).ok_or(BackingError::Declaration)?;
        if declared.is_empty() {
            return Ok(());
        } else if self.storage.coordinator().is_some_and(|it| !it.admits_backed_keys()) {
            return Err(BackingError::NotFinalized);
        } else if !self.storage.shard.follow(&declared, is_clustered, now) {
            return Err(BackingError::Declaration);
        }
        self.enable_backing();
        Ok(())
    }

    /// Whether any keys are backed.
    #[inline]
    pub fn has_backed_keys(&self) -> bool {
        self.backing.is_some()
    }

    /// Whether the key of a request, with the shard's number for its database, is backed.
    #[inline]
    pub(crate) fn is_backed(&self, request: &Request<'_>) -> bool {
        self.backing.is_some() && self.backing_mode(request.key, request.hash).is_some()
    }

    #[cold]
    #[inline(never)]
    pub(crate) fn backing_mode(&self, key: &[u8], hash: KeyHash) -> Option<BackingMode> {
        self.storage.shard.backing_mode(key, hash)
    }

    fn waiters(&mut self) -> &mut Waiters {
        self.backing.as_mut().expect("keys are backed")
    }

    /// Adds a connection's request for a backed key to its pipeline, and sends it to its core.
    pub(crate) fn issue_backed(
        &mut self,
        ParsedRequest { mut request, reply_context, owner }: ParsedRequest<'_>,
        session: &mut Session,
        now: Instant,
        outbox: &mut impl Outbox,
    ) {
        if request.operation.may_change() {
            self.record_written(session, [request.full_key()]);
        }
        let pipeline = &mut session.pipeline;
        let order = self.order_of(&request, reply_context.form);
        let is_own = owner == self.router.core();
        self.traffic.taken += 1;
        self.traffic.forwarded += u64::from(!is_own);
        self.commands.call(&reply_context.form);
        if pipeline.conflicts(order) {
            return pipeline.defer(&reply_context, order, None, &request);
        }
        // It may wait for the database, and so be overtaken.
        let (allowed, _) = self.limit_reply(&mut request, pipeline, outbox);
        let sequence = pipeline.reserve_allowed(&reply_context, allowed, order);
        self.storage.hooks.record_awaited(sequence, &request);
        let consistency = reply_context.form.consistency(pipeline.consistency);
        match is_own {
            true => self.begin_backed(outbox.requester(sequence), consistency, &request, now),
            false => outbox.send(owner, sequence, consistency, &request),
        }
    }

    /// Begins a request for a backed key of this core. [`Engine::take_backed_replies`] delivers the
    /// response.
    #[cold]
    #[inline(never)]
    pub(crate) fn begin_backed(
        &mut self,
        requester: ClientRef,
        consistency: Consistency,
        request: &Request<'_>,
        now: Instant,
    ) {
        let mut request = *request;
        if let Operation::Store(store) = &mut request.operation {
            // A coordinator would delete the old value, which may be dirty.
            store.refusal_removes = false;
        }
        let consistency = match self.storage.coordinator() {
            Some(it) if is_invalidation(&request) => it.consistency_of_invalidations(),
            _ => consistency,
        };
        let has_writes = self.backing_mode(request.key, request.hash) != Some(BackingMode::Follow);
        self.waiters().add(Some(requester), consistency, &request, has_writes, now);
    }

    /// Drops the clean items of which this core may have missed changes.
    fn review_copies(&mut self, now: Instant) {
        let last = self.waiters().advanced_at.replace(now);
        let has_paused = last.is_some_and(|last| now.since(last) > PAUSE_MAX);
        if let Some(coordinator) = self.coordinator_mut()
            && (coordinator.take_missed_writes()
                || has_paused && !coordinator.mode().routes_by_group())
        {
            self.storage.shard.drop_backed(now);
        }
        self.storage.shard.review_followed(now);
    }

    /// Continues the requests for backed keys. Returns whether more can be done at once.
    pub fn advance_backed(&mut self, now: Instant, links: &mut (impl PeerOutbox + ?Sized)) -> bool {
        if let Some(coordinator) = self.storage.coordinator() {
            let is_finalized = coordinator.admits_backed_keys();
            self.storage.shard.set_finalized(is_finalized);
        }
        self.review_copies(now);
        for (key, report) in self.take_reports() {
            if let Some(report) =
                WorkReport::read(&report).filter(|it| it.reason != CONFLICT_AS_REJECTION)
            {
                let hash = self.storage.shard.hash_key(key.get());
                self.storage.shard.apply_report((&key.bytes, hash), &report, now);
                self.waiters().apply_report(hash, &report);
            }
        }
        self.waiters().poll(now);
        for _ in 0..STEPS_MAX {
            self.send_conditions(now, links);
            if let Some((id, response)) = self.waiters().arrived.pop_front() {
                self.end_attempt(id, &response, now, links);
            } else if let Some((id, consistency, message)) = self.waiters().next_ready(now) {
                self.attempt_backed(id, consistency, message, now, links);
            } else {
                return self.has_replies();
            }
        }
        self.send_conditions(now, links);
        true
    }

    /// Sends or asks for the conditions of this turn's records, so that they leave with those records.
    fn send_conditions(&mut self, now: Instant, links: &mut (impl PeerOutbox + ?Sized)) {
        while let Some(notice) = self.storage.shard.next_condition_notice() {
            let key = Key::from(&notice.key[..]);
            self.storage.coordinate(now, links, |coordinator, turn| {
                coordinator.spread_report(key, &notice.report, notice.is_for_all, turn.effects);
            });
        }
    }

    /// Executes the encoded request of waiter `id`, or passes it to the coordinator.
    fn attempt_backed(
        &mut self,
        id: u64,
        consistency: Consistency,
        message: Vec<u8>,
        now: Instant,
        links: &mut (impl PeerOutbox + ?Sized),
    ) {
        let request = &codec::decode_request(&message).expect(OWN);
        let mut bytes = mem::take(&mut self.waiters().scratch);
        let mut keep = |response: &Response<'_>| {
            let mut response = *response;
            if let Response::ReplyTooLarge { request, .. } = &mut response {
                *request = &message;
            }
            codec::append_response(&response, &mut bytes);
        };
        if self.admission.is_replica {
            keep(&NO_LEADER);
        } else if let Operation::Call(call) = request.operation
            && call.function == KeyCommand::Report
        {
            let report = WorkReport::read(call.arguments.0).expect(OWN);
            keep(&self.report(request, &report, now, links));
        } else if self.transactions.locks.hold(request.hash) {
            self.waiters().await_unlock(id);
        } else {
            match self.storage.point(request.full_key()) {
                Some(point) if !self.storage.is_sole_replica(&point) => {
                    let asked = ReplicaRequest { request, consistency, point };
                    self.storage.ask_replicas(Waiters::requester(id), asked, now, links);
                }
                point => {
                    let storage = &mut self.storage;
                    // As for a request to replicas, a hit is counted with its reply.
                    let prefixes = storage.hooks.prefixes.iter_mut();
                    prefixes.for_each(|it| count_prefix(it, request, &Response::Miss));
                    match point {
                        Some(_) => storage.execute_here::<CLUSTERED>(request, now, true, keep),
                        None => storage.execute_here::<STANDALONE>(request, now, true, keep),
                    }
                }
            }
        }
        self.waiters().give_back(id, message);
        if !bytes.is_empty() {
            self.end_attempt(id, &bytes, now, links);
        }
        self.waiters().keep_scratch(bytes);
    }

    /// Handles the encoded response to the request of waiter `id`. A fill or an invalidation ends a load.
    fn end_attempt(
        &mut self,
        id: u64,
        response: &[u8],
        now: Instant,
        links: &mut (impl PeerOutbox + ?Sized),
    ) {
        let Some(message) = self.waiters().on_response(id, response, now) else { return };
        let request = &codec::decode_request(&message).expect(OWN);
        let version = match request.operation {
            Operation::Call(call) if call.function == KeyCommand::Fill => {
                LoadedRow::read(call.arguments.0).expect(OWN).version
            }
            _ if is_invalidation(request) => match codec::decode_response(response).expect(OWN) {
                Response::Stored { cas: lease @ 1.., .. } => lease,
                _ => return,
            },
            _ => return,
        };
        let (outcome, reason): (_, &[u8]) = match codec::decode_response(response).expect(OWN) {
            Response::TooLarge => (WorkOutcome::Rejected, b"it is above --max-item-size"),
            Response::OutOfMemory => (WorkOutcome::Rejected, b"the cache is out of memory"),
            _ => (WorkOutcome::Loaded, b""),
        };
        self.report(request, &WorkReport { outcome, version, reason }, now, links);
    }

    /// Applies a sidecar's report here, and passes it on. Returns the response for the sidecar.
    fn report(
        &mut self,
        request: &Request<'_>,
        report: &WorkReport<'_>,
        now: Instant,
        links: &mut (impl PeerOutbox + ?Sized),
    ) -> Response<'static> {
        if self.admission.loading() != crate::LoadingState::Full {
            return BackingError::Loading.response();
        }
        let key = request.key;
        let hash = request.hash;
        // If the row changes back, another delivery can still store the write, so it is not repeated.
        let is_doubtful =
            report.outcome == WorkOutcome::Conflict && !self.storage.shard.has_sole_delivery(hash);
        let report =
            &WorkReport { reason: if is_doubtful { &[] } else { report.reason }, ..*report };
        let is_newest = self.storage.shard.apply_report((key, hash), report, now);
        // A newer write may include a rejected one, so its outcome decides for both.
        if is_newest || !matches!(report.outcome, WorkOutcome::Rejected | WorkOutcome::Conflict) {
            self.waiters().apply_report(hash, report);
            let is_awaited = report.outcome != WorkOutcome::Committed
                || self.backing_mode(key, hash) == Some(BackingMode::Through);
            let rejection = (report.outcome == WorkOutcome::Conflict).then_some(WorkReport {
                outcome: WorkOutcome::Rejected,
                reason: CONFLICT_AS_REJECTION,
                ..*report
            });
            self.storage.coordinate(now, links, |coordinator, turn| {
                // Without groups, a former replica keeps a dirty record until it has the report.
                let is_for_all = is_awaited || !coordinator.mode().routes_by_group();
                for report in std::iter::once(*report).chain(rejection) {
                    let mut bytes = Vec::new();
                    report.write(&mut bytes);
                    coordinator.spread_report(request.full_key(), &bytes, is_for_all, turn.effects);
                }
            });
        }
        match is_newest {
            true => Response::Stored { cas: report.version, value_bytes: 0 },
            false => Response::Exists,
        }
    }

    /// Passes the responses to requests for backed keys to `give`.
    pub fn take_backed_replies(&mut self, mut give: impl FnMut(ClientRef, &Response<'_>)) {
        let Some(waiters) = &mut self.backing else { return };
        waiters.take_replies(|requester, response| {
            self.storage.hooks.finish_late(response);
            if requester.core != self.router.core() {
                self.traffic.served += u64::from(response.is_executed());
            }
            give(requester, response);
        });
    }

    /// Whether a sidecar should take work at once.
    pub fn has_urgent_work(&mut self, now: Instant) -> bool {
        let coordinator = self.storage.cluster.as_ref().map(|it| it.coordinator());
        let is_decided = |key: &[u8], version| is_decided(coordinator, key, version);
        !self.admission.is_replica && self.storage.shard.has_urgent_work(now, is_decided)
    }

    /// The dirty items that this core hands out to a sidecar. A follower leaves them to its leader.
    pub fn pending_writes(&self) -> u64 {
        if self.admission.is_replica { 0 } else { self.storage.shard.dirty_usage().0 }
    }

    /// Hands out work for the database, as the value of a reply to WORK_TAKE. On a leader, that reply
    /// waits for the commit like any other, so the database gets no write that a failover takes back.
    pub fn take_work(&mut self, query: WorkQuery, now: Instant) -> Vec<u8> {
        if self.admission.is_replica {
            return Vec::new();
        }
        let coordinator = self.storage.cluster.as_ref().map(|it| it.coordinator());
        let mut entries = Vec::new();
        self.storage.shard.take_work(
            (query.entries_max.min(ENTRIES_MAX) as usize, query.is_urgent),
            now,
            |key, version| is_decided(coordinator, key, version),
            |entry| {
                let plain = WorkEntry { condition: None, is_repeated: false, ..*entry };
                write_entry(if query.wants_conditions { entry } else { &plain }, &mut entries);
                entries.len() < RESPONSE_BYTES
            },
        );
        entries
    }
}

fn is_invalidation(request: &Request<'_>) -> bool {
    matches!(request.operation, Operation::Call(call)
        if call.function == KeyCommand::Lease && call.arguments.0 == LeaseRequest::INVALIDATE)
}

/// Whether a record may reach the database, as far as a cluster is concerned.
fn is_decided(coordinator: Option<&Coordinator>, key: &[u8], version: u64) -> bool {
    coordinator.is_none_or(|it| it.is_decided(Key::from(key), Version(version)))
}
