//! The local step of a quorum read or write: executes the request on the coordinating core's own
//! store.

use super::LocalReplica;
use crate::delta::Draft;
use crate::records::Records;
use crate::state::operation::{Ending, Origin, Task, Versioning};
use crate::state::phase::Write;
use crate::state::settings::Settings;
use crate::state::topology::Topology;
use crate::{Effects, Turn};
use ringlane_cluster_types::record::Record;
use ringlane_cluster_types::version::{Version, VersionClock};
use ringlane_types::key::Key;
use ringlane_types::request::{Operation as Command, Request, Response};
use ringlane_types::time::Instant;
use ringlane_types::{MemoryPressure, codec};

impl LocalReplica {
    /// Executes a write under `version`, on the record `base` if it is guarded. False if it has
    /// changed nothing.
    #[inline]
    pub(crate) fn apply<S: Records, O: Effects>(
        &mut self,
        task: &mut Task,
        base: Option<Version>,
        version: Version,
        settings: &Settings,
        topology: &Topology,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        if !self.full_replicas.is_empty() && self.refuse_for_memory(task, topology, turn.now) {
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
                self.remember_own(task, settings, turn);
            }
        }
        true
    }

    /// Makes `OOM` the reply to a write that could grow a key of a full replica.
    #[cold]
    fn refuse_for_memory(&self, task: &mut Task, topology: &Topology, now: Instant) -> bool {
        let request = codec::decode_request(&task.request).expect("checked at first");
        let is_refused = self.lacks_replica_memory(&request, MemoryPressure::Normal, topology, now);
        if is_refused {
            task.response.clear();
            codec::append_response(&Response::OutOfMemory, &mut task.response);
        }
        is_refused
    }

    /// Whether `request` could grow a key whose replicas have more than the `tolerated` pressure.
    #[inline]
    pub(crate) fn lacks_replica_memory(
        &self,
        request: &Request<'_>,
        tolerated: MemoryPressure,
        topology: &Topology,
        now: Instant,
    ) -> bool {
        !self.full_replicas.is_empty()
            && request.operation.may_grow()
            && self.pressure_on(request.full_key(), topology, now) > tolerated
    }

    /// The highest memory pressure among the other replicas of `key`.
    pub(crate) fn pressure_on(
        &self,
        key: Key<'_>,
        topology: &Topology,
        now: Instant,
    ) -> MemoryPressure {
        self.full_replicas.pressure_on(key, topology, now)
    }

    /// Records the delta of the request that has just resulted in a large collection.
    fn remember_own<S: Records, O: Effects>(
        &mut self,
        task: &Task,
        settings: &Settings,
        turn: &mut Turn<'_, S, O>,
    ) {
        let request = codec::decode_request(&task.request).expect("checked at first");
        let key = task.key.get();
        let prior = task.prior.get();
        let mut draft = Draft::new(prior.version);
        draft.add(&request.operation, &task.response, prior.is_collection(), turn.store);
        if let Some(written) = self.attempts.replicate(key, turn.store, turn.now) {
            self.remember(key, &draft.in_place_of(written), settings, turn.now);
        }
    }

    /// Keeps the record that a guarded write is about to replace; returns its version.
    pub(crate) fn keep_prior<S: Records, O: Effects>(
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
    pub(crate) fn execute<S: Records, O: Effects>(
        &self,
        task: &mut Task,
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) {
        // Decode in place: moving the request just after writing it would stall store forwarding.
        let mut decoded = codec::decode_request(&task.request);
        let request = decoded.as_mut().expect("checked at first");
        task.response.clear();
        self.execute_request(request, version, &mut task.response, turn);
    }

    /// Executes one request on the local store, and appends its response.
    #[inline]
    pub(crate) fn execute_request<S: Records, O: Effects>(
        &self,
        request: &mut Request<'_>,
        version: Version,
        responses: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) {
        request.hash = self.hash(request.full_key());
        let start = responses.len();
        turn.store.execute(request, version, turn.now, responses);
        if version != Version::NONE
            && is_refused_set(&request.operation, &responses[start..])
            && !turn.store.is_write_put_off()
        {
            // The old value is gone here, so the other replicas must not keep it.
            let gone = Record::deleted(version);
            let merged = turn.store.merge(request.full_key(), &gone, turn.now);
            turn.report_if_refused(merged);
        }
    }

    /// Returns the version for a blind write, or the operation's ending if none can be used.
    #[inline]
    pub(crate) fn blind_version<S: Records, O: Effects>(
        &self,
        task: &Task,
        clock: &mut VersionClock,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<Version, Ending> {
        match (task.versioning, task.asked.origin) {
            (Versioning::Fixed(version) | Versioning::Repeated(version), _)
                if self.is_newest(version, task, turn) =>
            {
                Ok(version)
            }
            (Versioning::Repeated(_), _) => Err(Ending::Uncertain),
            (Versioning::Fixed(_), Origin::Node(..)) => Err(Ending::Outdated),
            _ => Ok(clock.next(turn.now)),
        }
    }

    /// Records the blind write that `task` has just executed in a strict cluster. One that cannot be
    /// undone when it must counts as observed.
    pub(crate) fn begin_blind_write(&mut self, task: &mut Task, is_undoable: bool) {
        let hash = self.hash(task.key.get()).to_bits();
        let is_first = !std::mem::replace(&mut task.is_blind_write, true);
        self.attempts.blind_writes.begin(hash, task.version, is_first);
        if !is_undoable {
            self.attempts.blind_writes.expose(hash);
        }
    }

    /// Records that the operation of a blind write has ended.
    pub(crate) fn end_blind_write(&mut self, task: &Task) {
        let hash = self.hash(task.key.get()).to_bits();
        self.attempts.blind_writes.end(hash);
    }

    /// Whether a blind write can be made under a fixed version, which no replica has refused. If
    /// the record has that version, it is this very write, made by an earlier attempt.
    fn is_newest<S: Records, O: Effects>(
        &self,
        version: Version,
        task: &Task,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let key = task.key.get();
        (version > task.version || task.versioning == Versioning::Repeated(task.version))
            && version > self.flushed
            && version >= turn.held_version(key)
            && self.promise_against(key, version).is_none()
    }

    /// Whether `version` includes `write`: it is that write, or was computed here from it. `held`
    /// is the version that is stored now.
    pub(crate) fn follows(
        &self,
        [version, held]: [Version; 2],
        task: &Task,
        write: &Write,
    ) -> bool {
        let computed = || {
            self.attempts.follows(task.key.get(), version, write.version)
                || self.history.leads(task.key.get(), [write.version, version, held])
        };
        // One key says nothing about the others of a transaction.
        task.transaction.is_none()
            && (version == write.version || write.base.is_some() && computed())
    }

    /// Records that the write is decided. Returns whether the write was an attempt that had not
    /// been observed.
    pub(crate) fn end_attempt(&mut self, task: &Task, write: &Write) -> bool {
        if write.applied() < write.needed as usize {
            for key in task.written_keys() {
                let hash = self.hash(key).to_bits();
                self.attempts.blind_writes.record_failed(hash, write.version);
            }
        }
        let is_seen = |key: &Key<'_>| !self.attempts.end(*key, write.version);
        write.base.is_some() && task.written_keys().filter(is_seen).count() == 0
    }
}

/// Whether a set was refused in a way that also removes the old value.
fn is_refused_set(command: &Command<'_>, response: &[u8]) -> bool {
    let removes = matches!(command, Command::Store(store) if store.refusal_removes);
    let refused =
        matches!(codec::decode_response(response), Ok(Response::TooLarge | Response::OutOfMemory));
    removes && refused
}
