//! Executes a request on the local store, in every mode, and hands the result to the protocol that copies it.

use crate::groups::growth::Writer;
use crate::records::Records;
use crate::state::congested::reply_must_wait;
use crate::state::operation::{Ending, Kind, Operation, Origin, Step};
use crate::state::phase::Phase;
use crate::{Coordinator, Effects, Members, Turn};
use ringlane_cluster_types::mode::Mode;
use ringlane_cluster_types::version::Version;
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::request::Response;

impl Coordinator {
    /// Executes the request on the local store, and replicates any change to the other `members`.
    pub(crate) fn execute_write<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        members: &Members,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        if turn.store.has_backlogs()
            && self.scheduler.waits_for_backlog(operation, &mut self.timers, turn)
        {
            return Step::Wait;
        }
        let task = &mut operation.task;
        let kind = task.asked.kind;
        assert!(!task.replied, "what nobody waits for is not performed");
        assert!(self.topology.is_among(members), "only a replica performs");
        assert!(!matches!(task.asked.origin, Origin::Message(_)), "a message is resumed");
        // A retried blind write has been sent already.
        if self.tag_lock.is_reserved_against(task) && !matches!(operation.phase, Phase::Writing(_))
        {
            return self.tag_lock.park(operation);
        }
        if task.transaction.is_some() {
            return self.execute_transaction(operation, members, turn);
        }
        if kind == Kind::LeaseRead
            && turn.held(task.key.get()).is_some_and(|held| held.offers_lease)
        {
            task.asked.kind = Kind::Change;
            return Step::Route;
        }
        if let Origin::Node(peer, _) = task.asked.origin
            && !kind.may_change()
            && let Ok(request) = &codec::decode_request(&task.request)
            && reply_must_wait(peer, request, &self.settings, turn)
        {
            return self.congest(operation, peer);
        }
        self.execute_single(operation, members, turn)
    }

    /// Executes a request for one key that has nothing more to wait for.
    #[inline]
    fn execute_single<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        members: &Members,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &mut operation.task;
        let kind = task.asked.kind;
        let guarded = kind.is_guarded(&self.settings);
        if guarded {
            if let Some(ending) = Self::beyond_bound(task, turn) {
                return Step::End(ending);
            }
            let bytes = turn.held(task.key.get()).map_or(0, |held| held.value_bytes);
            if self.operations.holds_too_much(task.asked.origin, bytes, &self.settings) {
                return Step::End(Ending::Busy);
            }
        }
        self.replica.attempts().expose(task.key.get());
        if !kind.may_change() {
            self.replica.execute(task, Version::NONE, turn);
            return self.end_unchanged(operation, turn);
        }
        let base = guarded.then(|| self.replica.keep_prior(task, turn));
        let version = match guarded {
            true => Ok(task.version),
            false => self.replica.blind_version(task, &mut self.clock, turn),
        };
        let version = match version {
            Ok(version) => version,
            Err(ending) => return Step::End(ending),
        };
        debug_assert!(
            version >= turn.held_version(task.key.get()),
            "a write is newer than all before"
        );
        assert!(version >= task.version, "a repeated write has a newer version");
        let is_blind = !guarded && self.mode().relies_on_quorums();
        let is_undoable = !is_blind || self.keep_overwritten(task, turn);
        if base.is_some_and(|base| self.legacy.is_undecided(task.asked.point, base)) {
            if !self.chain_write(task, members, turn) {
                return Step::Route;
            }
        } else {
            let writer = Writer::of(task);
            self.growth.begin_write(writer, &self.topology, turn.store);
            let has_changed =
                self.replica.apply(task, base, version, &self.settings, &self.topology, turn);
            // A push that has taken its elements back leaves a new version.
            if self.growth.end_write(writer, &self.topology, turn.store)
                && (!has_changed || is_out_of_memory(&task.response))
            {
                task.response.clear();
                task.needs_permit = true;
                operation.phase = Phase::Waiting;
                return Step::Wait;
            } else if !has_changed {
                return self.end_unchanged(operation, turn);
            }
        }
        task.version = version;
        if is_blind {
            self.replica.begin_blind_write(task, is_undoable);
        }
        let Self { read_cache, clock, counters, .. } = self;
        read_cache.revoke_leases(task.id, task.key.get(), clock, counters, turn);
        self.begin_write(operation, base, members, turn)
    }

    /// Has the log or a quorum copy what was written here.
    pub(crate) fn begin_write<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        base: Option<Version>,
        members: &Members,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        let task = &mut operation.task;
        task.begin_round();
        task.attempts += 1;
        match self.mode() {
            Mode::ShardedStore => self.await_commit(operation, turn),
            Mode::Cache | Mode::Legacy => self.begin_quorum_write(operation, base, members, turn),
            Mode::Single | Mode::Store => unreachable!("such a node has no coordinator"),
        }
    }

    /// Continues a request that has been executed, and has changed nothing.
    #[inline]
    pub(crate) fn end_unchanged<S: Records, O: Effects>(
        &mut self,
        operation: &mut Operation,
        turn: &mut Turn<'_, S, O>,
    ) -> Step {
        match self.mode() {
            Mode::ShardedStore => self.await_commit(operation, turn),
            Mode::Legacy
                if operation.task.have_replicas_differed
                    || self.read_cache.has_leases(turn.now) =>
            {
                self.begin_write_back(operation, turn)
            }
            Mode::Legacy | Mode::Cache => Step::End(Ending::Executed),
            Mode::Single | Mode::Store => unreachable!("such a node has no coordinator"),
        }
    }
}

#[cold]
fn is_out_of_memory(response: &[u8]) -> bool {
    match codec::decode_response(response) {
        Ok(Response::Data(EncodedResp(reply))) => reply.starts_with(b"-OOM"),
        other => matches!(other, Ok(Response::OutOfMemory)),
    }
}
