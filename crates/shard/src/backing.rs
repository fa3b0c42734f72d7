//! Executes requests for [backed keys](ringlane_types::backing), around the ordinary operations.
//!
//! A request that depends on a row that is not cached does not execute. A write leaves a dirty
//! record, and so does a deletion. A request that fails leaves the record as it was. The shard never
//! waits: it returns a [`Response::Backing`], which the engine holds until the database has done its
//! part, and which rolls a transaction back.
//!
//! Requests get here through the shard's slow path, so other nodes pay nothing.

use std::time::Duration;

use crate::Shard;
use crate::items::linking::{Content, Put};
use crate::keyspace::keyspace;
use crate::observers::dirty::{Audience, DirtyEntry, DirtyQueue, LEASE};
use crate::observers::prefixes::Prefixes;
pub use conditions::ConditionNotice;
use ringlane_functions::reads_row_fields;
use ringlane_memory::index::Entry;
use ringlane_memory::item::{self, Head, STALE, WON};
use ringlane_types::backing::{
    BackedPrefix, BackingError, BackingMode, BackingResponse, DIRTY, FOLLOWED_FLAGS, LeaseRequest,
    LoadedRow, RowState, is_dirty, real_deadline,
};
use ringlane_types::call::KeyCommand;
use ringlane_types::command::Access;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Database;
use ringlane_types::program::EventOverride;
use ringlane_types::request::{
    Body, Delete, Get, Marks, Operation, Purpose, Request, Response, placeholder,
};
use ringlane_types::time::{Deadline, Instant};
use ringlane_types::{ValueType, codec};
use tracking::shifted;

mod audit;
mod conditions;
mod following;
mod tracking;
mod work;

/// Dirty records may take one part in this many of the memory.
const DIRTY_SHARE: u64 = 4;
/// How long a row counts as missing, unless the sidecar says otherwise.
const ABSENCE: Duration = Duration::from_secs(1);
/// How soon a replica hands out a write-through record that a request has found dirty.
const AWAITED_PATIENCE: Duration = Duration::from_millis(100);
/// The capacity that the buffer for responses keeps.
const RESPONSE_BYTES_KEPT: usize = 16 << 10;

/// Why a request does not execute.
struct Refusal {
    error: BackingError,
    /// The version to wait for, or 0.
    version: u64,
    /// The version of an item that counts as missing.
    outdated: Option<u64>,
}

impl From<BackingError> for Refusal {
    fn from(error: BackingError) -> Self {
        Self { error, version: 0, outdated: None }
    }
}

impl Shard {
    /// Backs the keys of database 0 that have these prefixes. The shard must have none of them.
    pub fn back_keys(&mut self, prefixes: Vec<BackedPrefix>) {
        let hasher = self.items.hash_secret().table_hasher();
        self.items.row_pages.written = prefixes.clone();
        self.observers.dirty = Some(Box::new(DirtyQueue::new(Prefixes::new(prefixes), hasher)));
        self.update_row_database();
        self.has_work = true;
    }

    /// Sets the shard's number for the database that clients know as 0.
    pub fn set_backed_database(&mut self, database: Database) {
        self.observers.dirty.iter_mut().for_each(|queue| queue.database = database);
        self.update_row_database();
    }

    /// Sets whether backed keys are served, or refused because the cluster may be rolled back.
    pub fn set_finalized(&mut self, is_finalized: bool) {
        self.observers.dirty.iter_mut().for_each(|queue| queue.is_finalized = is_finalized);
        self.update_row_database();
    }

    fn update_row_database(&mut self) {
        let queue = self.observers.dirty.as_ref().filter(|queue| queue.is_finalized);
        let database = queue.map(|queue| queue.database);
        if database != self.items.row_pages.database {
            self.items.row_pages.database = database;
            // Other items are rows now.
            self.items.sweep_all_pages();
        }
    }

    /// The mode of a key; `None` if it is not backed.
    pub fn backing_mode(&self, key: &[u8], hash: KeyHash) -> Option<BackingMode> {
        let queue = self.observers.dirty.as_ref()?;
        queue.mode_of(key).filter(|_| hash.database() == queue.database)
    }

    pub(crate) fn queue(&mut self) -> &mut DirtyQueue {
        self.observers.dirty.as_mut().expect("keys are backed")
    }

    /// Whether `request` is left to [`Shard::execute_backed`].
    pub(crate) fn diverts(&mut self, request: &Request<'_>) -> bool {
        use KeyCommand::{ContinueReply, ElementBytesMax};
        let ignores_key = matches!(request.operation,
            Operation::Call(call) if matches!(call.function, ContinueReply | ElementBytesMax));
        let is_bypassed = std::mem::take(&mut self.queue().is_bypassed);
        let mode = self.backing_mode(request.key, request.hash);
        let queue = self.queue();
        queue.diverted = mode.filter(|_| !is_bypassed && !ignores_key);
        queue.is_unseen &= queue.diverted.is_some();
        queue.diverted.is_some()
    }

    /// Makes the next request execute as if its key were not backed.
    pub(crate) fn bypass_backing(&mut self) {
        self.observers.dirty.iter_mut().for_each(|queue| queue.is_bypassed = true);
    }

    /// Executes a request for a backed key.
    #[inline(never)]
    pub(crate) fn execute_backed(
        &mut self,
        request: &Request<'_>,
        mode: BackingMode,
        now: Instant,
    ) -> Response<'_> {
        let is_seen = !std::mem::take(&mut self.queue().is_unseen);
        let admitted = self.admit_backed(request, mode, now);
        // A refused read counts too: a watched key may have left the cache since its client read it.
        let effect = self.row_effect(admitted.as_ref().map_or(request, |(request, _)| request));
        if is_seen && mode != BackingMode::Follow && effect != Effect::Blind {
            self.items.keys_in_use.record_read(request.hash);
        }
        let (request, found) = match admitted {
            Ok(admitted) => admitted,
            Err(refusal) => return self.refuse_backed(request, refusal),
        };
        if let (Operation::Call(call), Some(head)) = (request.operation, found)
            && reads_row_fields(call.function)
        {
            return self.read_fields(&call, &head, now);
        }
        let was_dirty = found.is_some_and(|head| is_dirty(head.marks));
        let is_read = !request.operation.may_change();
        if is_read && !(was_dirty && mode == BackingMode::Through) {
            return self.read_backed(&request, was_dirty, now);
        }
        let mut encoded = std::mem::take(&mut self.queue().response);
        encoded.clear();
        encoded.shrink_to(RESPONSE_BYTES_KEPT);
        let has_written = match is_read {
            true => {
                codec::append_response(&self.read_backed(&request, true, now), &mut encoded);
                false
            }
            false => self.change_backed(&request, mode, found, &mut encoded, now),
        };
        let awaited = self.await_commit(&request, mode, now);
        let queue = self.queue();
        queue.response = encoded;
        let detail = &queue.response[..];
        match awaited.filter(|_| codec::reply_too_large(detail).is_none()) {
            Some(version) => {
                let error = match has_written {
                    true => BackingError::UncommittedWrite,
                    false => BackingError::UncommittedRead,
                };
                Response::Backing(BackingResponse { error, version, detail })
            }
            None => codec::decode_response(detail).expect("encoded above"),
        }
    }

    /// The effect of a request. A transaction that has read a key may have computed any write from it.
    fn row_effect(&self, request: &Request<'_>) -> Effect {
        match Effect::of(&request.operation) {
            Effect::Blind if self.items.keys_in_use.was_read(request.hash) => Effect::Row,
            effect => effect,
        }
    }

    fn refuse_backed(&mut self, request: &Request<'_>, refusal: Refusal) -> Response<'_> {
        if let Operation::Store(store) = request.operation
            && let Body::Staged(staged) = store.value
        {
            self.items.discard(staged, &mut self.observers);
        }
        let Refusal { error, version, outdated } = refusal;
        let detail = &mut self.queue().response;
        detail.clear();
        detail.extend(outdated.into_iter().flat_map(u64::to_le_bytes));
        Response::Backing(BackingResponse { error, version, detail })
    }

    /// Returns the request as it executes, and the item or placeholder of its key. That is outdated
    /// only if the request does not depend on it.
    fn admit_backed<'r>(
        &mut self,
        request: &Request<'r>,
        mode: BackingMode,
        now: Instant,
    ) -> Result<(Request<'r>, Option<Head>), Refusal> {
        if self.loading_filter.is_some() {
            return Err(BackingError::Loading.into());
        } else if !self.queue().is_finalized {
            return Err(BackingError::NotFinalized.into());
        }
        // The process may have been paused.
        self.review_followed(now);
        let operation = admitted(request.operation, mode, now)?;
        let request = Request { operation, ..*request };
        let effect = self.row_effect(&request);
        let limit = self.items.slab().limit_bytes() as u64 / DIRTY_SHARE;
        if effect >= Effect::Row && mode != BackingMode::Follow && self.queue().bytes() >= limit {
            return Err(BackingError::BacklogFull.into());
        }
        let found = self.find_backed(&request, now).map(|(_, head)| head);
        let missing = Refusal::from(BackingError::NotCached);
        match found {
            _ if effect == Effect::Cache && self.is_occupied(mode, found) => {
                Err(BackingError::Occupied.into())
            }
            _ if matches!(effect, Effect::Load | Effect::Blind) => Ok((request, found)),
            None => Err(missing),
            Some(head) if self.is_outdated(request.key, &head) => {
                Err(Refusal { outdated: Some(head.version), ..missing })
            }
            Some(head)
                if head.is_lease(self.items.memory())
                    || effect == Effect::Row && self.is_unfounded(request.hash, &head) =>
            {
                Err(Refusal { version: head.version, ..missing })
            }
            Some(_) => Ok((request, found)),
        }
    }

    /// The live item or placeholder of a key.
    fn find_backed(&mut self, request: &Request<'_>, now: Instant) -> Option<(Entry, Head)> {
        let operation = Operation::Get(Get { lease: true, ..Get::default() });
        self.find_settled(&Request { operation, ..*request }, now).ok()
    }

    /// Executes a read, and hides what makes its item dirty or a followed row.
    fn read_backed(&mut self, request: &Request<'_>, is_dirty: bool, now: Instant) -> Response<'_> {
        self.bypass_backing();
        let mut response = self.execute(request, now);
        match &mut response {
            Response::Hit(hit) if is_dirty => {
                hit.deadline = real_deadline(hit.deadline, now);
                hit.deadline_before = hit.deadline;
            }
            Response::Hit(hit) if hit.flags == FOLLOWED_FLAGS && hit.marks.has(Marks::STALE) => {
                hit.flags = 0;
            }
            _ => return response,
        }
        hide_marks(&mut response);
        response
    }

    /// The version whose commit must precede the reply to `request`, if there is one.
    fn await_commit(
        &mut self,
        request: &Request<'_>,
        mode: BackingMode,
        now: Instant,
    ) -> Option<u64> {
        let entry = self.queue().get(request.hash).filter(|_| mode == BackingMode::Through)?;
        let is_lease_or_fill = Effect::of(&request.operation) == Effect::Load;
        let (_, head) = self.items.find_any(request.key, request.hash)?;
        if is_lease_or_fill || head.item != entry.item {
            return None;
        }
        if !entry.is_own {
            // This replica may have missed the report.
            let due = entry.due.min(now.after(AWAITED_PATIENCE));
            self.queue().insert(request.hash, DirtyEntry { due, is_own: true, ..entry });
        }
        Some(entry.version)
    }

    /// Executes a request that may change its key, as one change, and appends the response to
    /// `encoded`. Returns whether the row has to change.
    fn change_backed(
        &mut self,
        request: &Request<'_>,
        mode: BackingMode,
        found: Option<Head>,
        encoded: &mut Vec<u8>,
        now: Instant,
    ) -> bool {
        if !self.versions.has_tombstones() {
            // The row outlives this process.
            let least = self.versions.next_version() + RowState::VERSION_GAP;
            self.versions.raise_versions(least, now, &self.counters);
        }
        self.observers.record_request(request, now, &mut self.items, &self.versions);
        let was_held = self.items.are_changes_held();
        self.items.hold_changes(true);
        let is_occupied = self.is_occupied(mode, found);
        let has_written = match request.operation {
            Operation::Call(call) if Effect::of(&request.operation) == Effect::Load => {
                self.observers.notify_request(EventOverride::Not);
                let arguments = call.arguments.0;
                let response = match (LoadedRow::read(arguments), LeaseRequest::read(arguments)) {
                    (Some(row), _) if call.function == KeyCommand::Fill => {
                        self.fill_row(request, mode, &row, now)
                    }
                    (_, LeaseRequest::Invalidate) if is_occupied => {
                        Response::Stored { cas: 0, value_bytes: 0 }
                    }
                    (_, LeaseRequest::Take { .. }) if is_occupied => Response::Exists,
                    (_, LeaseRequest::Invalidate) => self.invalidate_row(request, found, now),
                    (_, LeaseRequest::Take { outdated }) => {
                        self.take_lease(request, found, outdated, now)
                    }
                };
                codec::append_response(&response, encoded);
                false
            }
            _ if mode == BackingMode::Follow => {
                let was_cached = found.is_some_and(|head| {
                    !head.is_placeholder(self.items.memory())
                        && !self.is_outdated(request.key, &head)
                });
                self.evict_copy(request, now);
                let response =
                    if was_cached || is_occupied { Response::Deleted } else { Response::NotFound };
                codec::append_response(&response, encoded);
                false
            }
            _ => self.write_backed(request, found, encoded, now),
        };
        // A lease that is still there has been queued, here or on another replica.
        let left = self.items.find_any(request.key, request.hash).map(|(_, head)| head);
        let is_new = left.map(|it| it.version) != found.map(|it| it.version);
        if is_new || !left.is_some_and(|head| head.is_lease(self.items.memory())) {
            keyspace!(self).track_backed(request.key, request.hash, true, now);
        }
        if let Some(head) = left.filter(|_| is_new || has_written) {
            self.queue().record_write(request.hash, head.version);
            if self.uses_quorums() {
                self.queue().notify(request.hash, Audience::Replicas);
            }
        }
        self.items.hold_changes(was_held);
        has_written
    }

    /// Runs an ordinary operation, and turns its result into a dirty record.
    fn write_backed(
        &mut self,
        request: &Request<'_>,
        found: Option<Head>,
        encoded: &mut Vec<u8>,
        now: Instant,
    ) -> bool {
        let was_dirty = found.is_some_and(|head| is_dirty(head.marks));
        if let Some(head) = &found {
            // The operation cannot overwrite a pinned item, which can also be linked again.
            self.items.pin_exempt(head.item);
            if was_dirty {
                self.keep_for_rollback(request.hash, head);
                self.map_deadline(head, |it| real_deadline(it, now), now);
            }
        }
        self.has_work = false;
        let mut response = self.execute(request, now);
        hide_marks(&mut response);
        let has_failed = matches!(response, Response::OutOfMemory | Response::TooLarge);
        codec::append_response(&response, encoded);
        self.has_work = true;
        self.items.run_deferred_free(&mut self.observers);

        let effect = Effect::of(&request.operation);
        let had_value = found.is_some_and(|head| !head.is_placeholder(self.items.memory()));
        let is_deletion =
            matches!(request.operation, Operation::Delete(it) if it.compare.is_none());
        let mut lacks_memory = false;
        let has_written = match self.find_backed(request, now) {
            Some(_) if is_deletion => unreachable!("a plain deletion leaves nothing"),
            Some((_, head)) => {
                let is_same = found.is_some_and(|it| it.item == head.item);
                effect >= Effect::Row && !is_same
            }
            None if is_deletion || had_value && effect >= Effect::Row && !has_failed => {
                lacks_memory = self.put_placeholder(request, STALE, Deadline::NEVER, now).is_none();
                true
            }
            // An expiry time in the past drops a clean item.
            None if effect == Effect::Cache && had_value && !was_dirty => false,
            None => {
                self.relink(request, found, now);
                false
            }
        };
        let is_dirty = has_written || was_dirty;
        lacks_memory = lacks_memory || is_dirty && !self.mark_dirty(request, found, now);
        if lacks_memory {
            encoded.clear();
            codec::append_response(&Response::OutOfMemory, encoded);
            self.relink(request, found, now);
        }
        if (was_dirty || is_dirty && !lacks_memory)
            && let Some((_, head)) = self.find_backed(request, now)
        {
            self.map_deadline(&head, |it| shifted(it, now), now);
        }
        found.iter().for_each(|head| self.items.unpin(head.item, &mut self.observers));
        has_written && !lacks_memory
    }

    /// Gives its marks and its condition to the item that a request has left in place of the pinned `old`.
    #[must_use = "there may be no memory for the condition"]
    fn mark_dirty(&mut self, request: &Request<'_>, old: Option<Head>, now: Instant) -> bool {
        let Some((_, head)) = self.find_backed(request, now) else { return true };
        item::set_marks(self.items.memory_mut(), head.item, head.marks | DIRTY);
        let is_same = old.is_some_and(|old| old.item == head.item);
        let source = old.filter(|_| is_same || self.row_effect(request) != Effect::Blind);
        let condition =
            source.and_then(|old| self.condition_after(request.hash, &old, head.version, now));
        // An item with only a new deadline can keep its condition.
        self.set_condition((request.key, request.hash), condition.as_ref(), now) || is_same
    }

    /// Changes the deadline of an indexed item, if it has one.
    fn map_deadline(&mut self, head: &Head, map: impl FnOnce(Deadline) -> Deadline, now: Instant) {
        let deadline = self.items.deadline_of(head);
        if !deadline.is_never() {
            self.items.change_deadline(head, map(deadline), now);
        }
    }

    /// Links the pinned item again that a request has removed without effect on the row.
    fn relink(&mut self, request: &Request<'_>, found: Option<Head>, now: Instant) {
        if let Some(head) = found {
            item::set_version(self.items.memory_mut(), head.item, head.version);
            self.allocator.revive(request, head.item, now, &mut keyspace!(self));
        }
    }

    /// Stores a placeholder under a key that has no live item, and returns its version.
    fn put_placeholder(
        &mut self,
        request: &Request<'_>,
        marks: u8,
        deadline: Deadline,
        now: Instant,
    ) -> Option<u64> {
        self.put_backed(request, (placeholder::FLAGS, marks, b""), deadline, now)
    }

    /// Stores a string with these client flags and marks in place of any item.
    fn put_backed(
        &mut self,
        request: &Request<'_>,
        (flags, marks, value): (u32, u8, &[u8]),
        deadline: Deadline,
        now: Instant,
    ) -> Option<u64> {
        if !self.items.fits(request.key.len(), value.len() as u64)
            || !self.allocator.make_index_space(request.hash, now, &mut keyspace!(self))
        {
            return None;
        }
        let (database, version) = (request.database(), self.versions.take_cas());
        let put = Put { database, flags, deadline, marks, version, content: Content::Bytes(value) };
        let found = self.find_backed(request, now);
        self.put_over(request, found, &put, true, now).map(|_| version)
    }

    /// Drops the copy of a row that has changed. The response has the version of the lease that this
    /// has ended, or 0. A dirty item stays until its commit.
    fn invalidate_row(
        &mut self,
        request: &Request<'_>,
        found: Option<Head>,
        now: Instant,
    ) -> Response<'static> {
        if !self.queue().prefixes.of(request.key).is_some_and(|prefix| prefix.is_followed()) {
            return BackingError::NotBacked.response();
        }
        self.counters.followed_invalidations += 1;
        let lease = found.filter(|head| head.is_lease(self.items.memory()));
        if self.queue().get(request.hash).is_none() {
            self.evict_copy(request, now);
        }
        Response::Stored { cas: lease.map_or(0, |head| head.version), value_bytes: 0 }
    }

    /// Takes the lease of a row that is neither cached nor being loaded. The response names the
    /// lease, or is `Exists` if the row is cached. Another replica has dropped the items up to the
    /// version `outdated`.
    fn take_lease(
        &mut self,
        request: &Request<'_>,
        found: Option<Head>,
        outdated: u64,
        now: Instant,
    ) -> Response<'static> {
        let counts = |head: &Head| {
            (head.version > outdated || is_dirty(head.marks))
                && !self.is_outdated(request.key, head)
        };
        let version = match found.filter(counts) {
            Some(head) if head.is_lease(self.items.memory()) => head.version,
            Some(_) => return Response::Exists,
            // The row lacks the write of an orphan.
            None if self.queue().get(request.hash).is_some() => 0,
            None => {
                let deadline = Deadline::at(now.after(LEASE));
                let Some(version) = self.put_placeholder(request, WON, deadline, now) else {
                    return Response::OutOfMemory;
                };
                self.counters.cmd_get += 1;
                self.counters.get_misses += 1;
                version
            }
        };
        Response::Backing(BackingResponse { error: BackingError::NotCached, version, detail: &[] })
    }

    /// Replaces a lease with its row, or with the placeholder of a missing row.
    fn fill_row(
        &mut self,
        request: &Request<'_>,
        mode: BackingMode,
        row: &LoadedRow<'_>,
        now: Instant,
    ) -> Response<'static> {
        match self.find_backed(request, now) {
            Some((_, head)) if self.is_outdated(request.key, &head) => return Response::NotFound,
            Some((_, head))
                if head.version == row.version && head.is_lease(self.items.memory()) => {}
            Some(_) => return Response::Exists,
            None => return Response::NotFound,
        }
        let value = row.value.unwrap_or_default();
        if !self.items.fits(request.key.len(), value.len() as u64) {
            return Response::TooLarge;
        }
        let default = if row.value.is_some() { self.default_ttl } else { Some(ABSENCE) };
        let deadline = match row.ttl_millis {
            Some(millis) => Deadline::from_ttl_millis(millis, now),
            None => default.map_or(Deadline::NEVER, |ttl| Deadline::at(now.after(ttl))),
        };
        let stored = match row.value {
            Some(value) if mode == BackingMode::Follow => {
                self.put_backed(request, (FOLLOWED_FLAGS, STALE, value), deadline, now)
            }
            Some(value) => self.put_backed(request, (row.flags, 0, value), deadline, now),
            None => self.put_placeholder(request, STALE, deadline, now),
        };
        let value_bytes = value.len() as u32;
        stored.map_or(Response::OutOfMemory, |cas| Response::Stored { cas, value_bytes })
    }
}

/// What an operation may change, and whether it needs the row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Effect {
    /// Takes, fills or ends a lease.
    Load,
    /// Reads, or changes only the deadline, which no row has.
    Cache,
    /// Changes the row, depending on its value.
    Row,
    /// Replaces or deletes the row, whatever it holds.
    Blind,
}

impl Effect {
    fn of(operation: &Operation<'_>) -> Self {
        use KeyCommand::*;
        match operation {
            Operation::Call(call) if matches!(call.function, Lease | Fill) => Self::Load,
            Operation::Call(call) if matches!(call.function, Expire | Persist) => Self::Cache,
            Operation::Get(_) => Self::Cache,
            Operation::Delete(delete) if delete.compare.is_none() => Self::Blind,
            _ if operation.access() == Access::Overwrite => Self::Blind,
            _ if operation.may_change() => Self::Row,
            _ => Self::Cache,
        }
    }
}

/// Returns the operation as it executes in a mode.
fn admitted(
    operation: Operation<'_>,
    mode: BackingMode,
    now: Instant,
) -> Result<Operation<'_>, BackingError> {
    let normal = normalized(operation, now);
    if mode != BackingMode::Follow {
        return normal.ok_or(BackingError::Unsupported);
    }
    match (normal, operation) {
        (_, Operation::Call(call)) if reads_row_fields(call.function) => Ok(operation),
        (Some(it @ Operation::Delete(Delete { compare: None, .. })), _) => Ok(it),
        (Some(it), _) if !it.may_change() || Effect::of(&it) == Effect::Load => Ok(it),
        (None, Operation::Get(_)) => Err(BackingError::Unsupported),
        _ if operation.may_change() => Err(BackingError::ReadOnly),
        _ => Err(BackingError::Unsupported),
    }
}

/// Returns the operation without the options that would show it a placeholder or lose a write;
/// `None` if backed keys do not support it.
fn normalized(operation: Operation<'_>, now: Instant) -> Option<Operation<'_>> {
    // A value that has expired on its way must still reach the row.
    let ahead = |deadline: Deadline| deadline.max(Deadline::from_millis(now.as_millis() + 1));
    match operation {
        Operation::Get(get) => get.vivify.is_none().then(|| {
            let purpose = Some(get.purpose).filter(|it| *it != Purpose::Describe);
            let purpose = purpose.unwrap_or(Purpose::Inspect);
            Operation::Get(Get { lease: false, refresh_below_seconds: None, purpose, ..get })
        }),
        Operation::Store(mut store) => {
            (store.deadline, store.vivify) = (ahead(store.deadline), store.vivify.map(ahead));
            store.refusal_removes = false;
            let is_plain = store.cas.is_none() && !store.accept_older;
            (is_plain && store.flags != placeholder::FLAGS).then_some(Operation::Store(store))
        }
        Operation::Delete(delete) => (!delete.invalidate && delete.empty.is_none())
            .then_some(Operation::Delete(Delete { compare: delete.compare, ..Delete::default() })),
        Operation::Arithmetic(mut sum) => {
            sum.create = sum.create.map(|(initial, deadline)| (initial, ahead(deadline)));
            (sum.touch, sum.compare) = (sum.touch.map(ahead), sum.compare.filter(|it| *it != 0));
            sum.cas.is_none().then_some(Operation::Arithmetic(sum))
        }
        Operation::Call(call) => {
            let is_foreign = matches!(call.function, KeyCommand::CopyIn | KeyCommand::Report);
            (call.function.value_type() == ValueType::String && !is_foreign).then_some(operation)
        }
    }
}

/// Clears the marks that make an item dirty.
fn hide_marks(response: &mut Response<'_>) {
    match response {
        Response::Hit(hit) if hit.marks.has(Marks::STALE) => {
            let hidden = [Marks::STALE, Marks::WIN_SENT, Marks::BINARY_KEY];
            hit.marks = hidden.into_iter().fold(hit.marks, |marks, it| marks.with(it, false));
        }
        Response::Number(number) => number.binary_key = false,
        _ => {}
    }
}
