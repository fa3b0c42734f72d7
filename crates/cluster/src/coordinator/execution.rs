//! Executes single requests on the coordinator's local store.

use super::operation::Task;
use super::{Coordinator, Effects, Turn};
use crate::delta::Draft;
use crate::record::Record;
use crate::store::ReplicaStore;
use crate::version::Version;
use ringlane_types::request::{Operation as Command, Request, Response};
use ringlane_types::time::Instant;
use ringlane_types::{MemoryPressure, codec};

impl Coordinator {
    /// Executes a write under `version`, on the record `base` if it is guarded. False if it has
    /// changed nothing.
    #[inline]
    pub(super) fn apply<S: ReplicaStore, O: Effects>(
        &mut self,
        task: &mut Task,
        base: Option<Version>,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        if !self.full_replicas.is_empty() && self.refuse_for_memory(task, turn.now) {
            return false;
        }
        self.execute(task, version, turn);
        let Some(written) = turn.held(task.key.get()).filter(|it| it.version == version) else {
            return false;
        };
        if let Some(base) = base {
            self.attempts.begin(task.key.get(), base, version);
            if task.prior.get().is_large() {
                self.attempts.expose(task.key.get());
            }
            if written.is_large {
                self.remember_own(task, turn);
            }
        }
        true
    }

    /// Makes `OOM` the reply to a write that could grow a key of a full replica.
    #[cold]
    fn refuse_for_memory(&self, task: &mut Task, now: Instant) -> bool {
        let request = codec::decode_request(&task.request).expect("checked at first");
        let is_refused = self.lacks_replica_memory(&request, MemoryPressure::Normal, now);
        if is_refused {
            task.response.clear();
            codec::append_response(&Response::OutOfMemory, &mut task.response);
        }
        is_refused
    }

    /// Whether `request` could grow a key whose replicas have more than the `tolerated` pressure.
    #[inline]
    pub(super) fn lacks_replica_memory(
        &self,
        request: &Request<'_>,
        tolerated: MemoryPressure,
        now: Instant,
    ) -> bool {
        let key = request.full_key();
        !self.full_replicas.is_empty()
            && request.operation.may_grow()
            && self.full_replicas.pressure_on(key, self.point_of(key), &self.topology, now)
                > tolerated
    }

    /// Records the delta of the request that has just resulted in a large collection.
    fn remember_own<S: ReplicaStore, O: Effects>(
        &mut self,
        task: &Task,
        turn: &mut Turn<'_, S, O>,
    ) {
        let request = codec::decode_request(&task.request).expect("checked at first");
        let (key, prior) = (task.key.get(), task.prior.get());
        let mut draft = Draft::new(prior.version);
        draft.add((&request.operation, &task.response), prior.is_collection(), turn.store);
        if let Some(written) = self.attempts.replicate(key, turn.store, turn.now) {
            self.remember(key, &draft.in_place_of(written), turn.now);
        }
    }

    /// Keeps the record that a guarded write is about to replace; returns its version.
    pub(super) fn keep_prior<S: ReplicaStore, O: Effects>(
        &mut self,
        task: &mut Task,
        turn: &mut Turn<'_, S, O>,
    ) -> Version {
        task.prior.clear();
        if let Some(held) = self.attempts.disclose(task.key.get(), turn.store, turn.now) {
            task.prior.set(&held);
        }
        task.prior.version()
    }

    /// Executes the task's request on the local store.
    pub(super) fn execute<S: ReplicaStore, O: Effects>(
        &self,
        task: &mut Task,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) {
        // In place: moving it right after it was written would stall on store forwarding.
        let mut decoded = codec::decode_request(&task.request);
        let request = decoded.as_mut().expect("checked at first");
        task.response.clear();
        self.execute_request(request, version, &mut task.response, turn);
    }

    /// Executes one request on the local store, and appends its response.
    #[inline]
    pub(super) fn execute_request<S: ReplicaStore, O: Effects>(
        &self,
        request: &mut Request<'_>,
        version: Version,
        responses: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) {
        request.hash = self.hash(request.full_key());
        let start = responses.len();
        turn.store.execute(request, version, turn.now, responses);
        if version != Version::NONE && is_refused_set(&request.operation, &responses[start..]) {
            // The old value is gone here, so the others must not keep it.
            let gone = Record::deleted(version);
            turn.store.merge(request.full_key(), &gone, turn.now);
        }
    }
}

/// Whether a set was refused in a way that also removes what was there.
fn is_refused_set(command: &Command<'_>, response: &[u8]) -> bool {
    let removes = matches!(command, Command::Store(store) if store.refusal_removes);
    let refused =
        matches!(codec::decode_response(response), Ok(Response::TooLarge | Response::OutOfMemory));
    removes && refused
}
