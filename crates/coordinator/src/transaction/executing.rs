//! Executes the steps of a transaction request by request, and keeps the replaced records for a
//! rollback.

use super::work::{ARGUMENT_BYTES_PER_WORK, COPIED_BYTES_PER_WORK, REQUEST_WORK, Refusal, Work};
use super::{Effects, Records, StepRunner, Turn, Version};
use crate::delta::Draft;
use crate::local_replica::unconfirmed_writes::Held;
use crate::state::undo::UndoRecord;
use ringlane_cluster_types::record::{Record, RecordBuf};
use ringlane_programs::Executor;
use ringlane_types::call::KeyCommand;
use ringlane_types::data::EncodedResp;
use ringlane_types::key::Key;
use ringlane_types::limit_errors::{LONG_REPLY, LONG_VALUE, allows_long_reply};
use ringlane_types::request::{Get, Operation as Command, ReplyLimit, Request, Response};
use ringlane_types::transaction::{
    KEYS_MAX, ReplySizeEstimate, Role, StepMessage, TransactionStep, absence, declared_keys,
    push_reply, seen_in,
};
use ringlane_types::{MemoryPressure, codec};

mod pinned_keys;
mod programs;

/// A new collection is replicated as commands up to this fraction of a transaction's maximum size.
/// A copy costs no more.
const FRESH_PART: usize = 4;

/// The progress of a transaction's steps.
#[derive(Debug, Default)]
pub(super) struct Steps {
    /// The offset of the current step in the step list.
    at: usize,
    /// The encoded list of the replies so far.
    pub replies: Vec<u8>,
    /// The messages so far.
    pub messages: Vec<StepMessage>,
    /// The current step, if it is a program that has started.
    program: Option<programs::StepProgram>,
    /// Runs the single-key commands.
    executor: Executor,
    later: programs::LongRequest,
    pub has_begun: bool,
    /// Whether the steps have used a key of which other nodes may have a newer record.
    pub is_trial: bool,
    /// Whether the steps include a program, or a reply that is longer than any estimate.
    may_exceed_estimate: bool,
    /// The reply for [`Refusal::Limit`].
    pub limit_error: Vec<u8>,
}

impl Steps {
    /// The bytes of the replies. A program's memory has its own limit, and does not count against
    /// other operations.
    pub(super) fn bytes(&self) -> usize {
        self.replies.len()
    }

    /// Aborts the transaction with the error of a command that has met a limit.
    fn abort(&mut self, reason: &Response<'_>) -> Refusal {
        self.limit_error = match reason {
            Response::OutOfMemory => return Refusal::NoMemory,
            Response::TooLarge => format!("-{LONG_VALUE}\r\n").into_bytes(),
            Response::Backing(it) => format!("-{}\r\n", it.error.coded()).into_bytes(),
            Response::Data(EncodedResp(reply @ [b'-', error @ ..]))
                if !error.starts_with(LONG_REPLY.as_bytes()) =>
            {
                reply.to_vec()
            }
            _ => return Refusal::TooLarge,
        };
        Refusal::Limit
    }

    /// Refuses replies that exceed the client's reply limit. Not every length can be estimated in
    /// advance.
    pub(super) fn check_capacity(&self, reply_limit: usize) -> Result<(), Refusal> {
        match self.replies.len() {
            bytes if self.may_exceed_estimate && bytes > reply_limit => {
                Err(Refusal::NeedsCapacity(bytes + bytes / 8))
            }
            _ => Ok(()),
        }
    }
}

impl StepRunner<'_> {
    /// Checks conditions and reply sizes before any step executes, so that little has to be undone.
    pub(super) fn check_steps<S: Records, O: Effects>(
        &mut self,
        list: &[u8],
        reply_limit: usize,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), Refusal> {
        let bytes_max = self.settings.transaction_bytes_max;
        let mut expected = ReplySizeEstimate::default();
        let mut bytes = 0;
        let mut found = Vec::new();
        for TransactionStep { role, request } in TransactionStep::read_all(list).flatten() {
            let key = request.full_key();
            self.replica.attempts().expose(key);
            if role == Role::Obsolete {
                return Err(Refusal::Obsolete);
            } else if let Role::Condition(seen) = role {
                let mut look = Request { operation: Command::Get(Get::INSPECT), ..request };
                found.clear();
                self.replica.execute_request(&mut look, Version::NONE, &mut found, turn);
                let found = seen_in(&codec::decode_response(&found).expect("of the store"));
                if !seen.holds(found, || turn.held_version(key).0) {
                    return Err(Refusal::Changed);
                }
            } else if role != Role::Message {
                for bytes in declared_keys(&request.operation).into_iter().flatten().take(KEYS_MAX)
                {
                    turn.store.use_key(Key { bytes, ..key });
                }
                let request = &Request { hash: self.settings.hash(key), ..request };
                let asked = (request, codec::encoded_request_bytes(request));
                let bytes_of =
                    |held: Held| if held.is_large { bytes_max } else { held.value_bytes };
                let held = || turn.held(key).map_or(0, bytes_of);
                bytes += expected.value_bytes(asked, bytes_max, held);
            }
        }
        match bytes.min(bytes_max) {
            // A little more, since values may grow meanwhile.
            bytes if bytes > reply_limit => Err(Refusal::NeedsCapacity(bytes + bytes / 8)),
            _ => Ok(()),
        }
    }

    /// Executes the steps of `list` until the slice is over. Returns true if none is left.
    pub(super) fn execute_steps<S: Records, O: Effects>(
        &mut self,
        steps: &mut Steps,
        work: &mut Work<'_>,
        list: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) -> Result<bool, Refusal> {
        steps.has_begun = true;
        while let Some((step, next)) = TransactionStep::at(list, steps.at) {
            if matches!(step.role, Role::Condition(_) | Role::Message) {
                steps.messages.extend(StepMessage::of(&step));
                steps.at = next;
                continue;
            }
            if work.slice.is_spent(turn) {
                return Ok(false);
            }
            let request = &step.request.with_reply_limit(ReplyLimit::FULL);
            if programs::is_command(&step) {
                self.run_commands(steps, work, list, turn)?;
            } else if step.role == Role::Watch {
                self.inspect(steps, work, request, turn)?;
                steps.at = next;
            } else if self.run_program(steps, work, request, turn)? {
                steps.at = next;
            }
            steps.may_exceed_estimate |= steps.replies.len() > self.settings.transaction_bytes_max;
            if steps.replies.len() > self.settings.reply_bytes_max {
                return Err(Refusal::TooLarge);
            }
        }
        Ok(true)
    }

    /// Records the state of a key for WATCH.
    fn inspect<S: Records, O: Effects>(
        &mut self,
        steps: &mut Steps,
        work: &mut Work<'_>,
        request: &Request<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), Refusal> {
        let mut found = Vec::new();
        self.execute_in_transaction(&mut steps.is_trial, work, request, &mut found, turn)?;
        match codec::decode_response(&found).expect("of the store") {
            Response::Miss => {
                // Each removal leaves a tombstone with a higher version.
                let state = absence(turn.held_version(request.full_key()).0);
                push_reply(&mut steps.replies, &Response::Data(EncodedResp(&state)));
            }
            found => push_reply(&mut steps.replies, &found),
        }
        Ok(())
    }

    /// Executes one request of a transaction and appends its response. Keeps the replaced record,
    /// and records any change to a collection. A key that no step names is added to the transaction
    /// if it has the same tag.
    fn execute_in_transaction<S: Records, O: Effects>(
        &mut self,
        is_trial: &mut bool,
        work: &mut Work<'_>,
        request: &Request<'_>,
        responses: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), Refusal> {
        let key = request.full_key();
        let at = match work.transaction.place_of(key) {
            Ok(at) => at,
            Err(rank) => self.discover(is_trial, work, rank, key, turn)?,
        };
        let state = &mut work.transaction.keys[at];
        if !std::mem::replace(&mut state.is_used, true) {
            self.replica.attempts().expose(key);
        }
        let start = responses.len();
        let bytes_before = state.undo_bytes();
        let mut is_put_off = false;
        if request.operation.may_change() {
            let frees_first =
                *work.transaction.frees_first.get_or_insert(!request.operation.may_grow());
            let tolerated = if frees_first { MemoryPressure::Full } else { MemoryPressure::Normal };
            if self.replica.lacks_replica_memory(request, tolerated, self.topology, turn.now) {
                return Err(Refusal::NoMemory);
            }
            // The store keeps a value that it renames in place, without a copy.
            let is_renamed = matches!(request.operation, Command::Call(call) if call.function == KeyCommand::RenameFrom);
            if state.prior.is_none() && !is_renamed {
                state.undo = work.needs_undo.then(|| UndoRecord::keep(key, turn.store, turn.now));
                let held = self.replica.attempts().disclose(key, turn.store, turn.now);
                let prior = RecordBuf::copied(&held.unwrap_or(Record::deleted(Version::NONE)));
                if prior.get().is_large() {
                    turn.store.checkpoint(key, turn.now);
                }
                state.prior = Some(prior);
            }
            let had_collection = turn.held(key).is_some_and(|held| held.is_collection);
            self.growth.begin_write(self.writer, self.topology, turn.store);
            turn.store.allow_overdraft(frees_first);
            self.replica.execute_request(&mut { *request }, work.version, responses, turn);
            turn.store.allow_overdraft(false);
            is_put_off = self.growth.end_write(self.writer, self.topology, turn.store);
            let draft = state.draft.get_or_insert_with(|| Draft::new(state.known));
            draft.add(&request.operation, &responses[start..], had_collection, turn.store);
            let bytes_max = self.settings.transaction_bytes_max;
            draft.limit(bytes_max, bytes_max / FRESH_PART);
            state.is_written |= turn.held_version(key) == work.version;
            state.prior = state.prior.take().or_else(|| state.is_written.then(RecordBuf::default));
        } else {
            // Writes keep the usual limit, since replicas repeat them under it.
            if matches!(request.operation, Command::Call(call) if allows_long_reply(call.function))
            {
                turn.store.raise_reply_limit(self.settings.reply_bytes_max);
            }
            self.replica.execute_request(&mut { *request }, Version::NONE, responses, turn);
            turn.store.raise_reply_limit(0);
        }
        let bytes = state.undo_bytes();
        let copied = responses.len() - start + bytes.saturating_sub(bytes_before);
        work.slice.spend(work_of(request) + copied / COPIED_BYTES_PER_WORK);
        work.transaction.undo_bytes = work.transaction.undo_bytes + bytes - bytes_before;
        if work.transaction.held_bytes() + turn.store.undo_bytes() > self.run_bytes_max() {
            return Err(Refusal::TooLarge);
        }
        if is_put_off { Err(Refusal::BeyondShare) } else { Ok(()) }
    }

    /// Maximum bytes of a transaction's keys, write message and undo data.
    pub(super) fn run_bytes_max(&self) -> usize {
        (self.settings.operation_bytes_max / 2).max(2 * self.settings.effect_bytes_max)
    }

    /// Adds a key to a transaction, and returns its index. The run continues on the local record,
    /// to find further keys, but its result counts only if no other node can have a newer record.
    fn discover<S: Records, O: Effects>(
        &mut self,
        is_trial: &mut bool,
        work: &mut Work<'_>,
        rank: usize,
        key: Key<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<usize, Refusal> {
        let transaction = &mut *work.transaction;
        let pinned = self.settings.pinned;
        if key.tag(pinned) != transaction.keys[0].key.get().tag(pinned) {
            return Err(Refusal::OtherTag);
        }
        if !transaction.has_capacity_for(key, self.settings.effect_bytes_max) {
            return Err(Refusal::TooLarge);
        }
        turn.store.use_key(key);
        let known = turn.held_version(key);
        let at = transaction.discover(rank, key, known);
        *is_trial |= !self.settings.mode().runs_log()
            && !self.topology.is_sole_replica(self.topology.point_of(key));
        // A write under this version must be newer than all that it replaces.
        let is_overtaken = known >= work.version;
        // A key with a backlog is waited for before the next run.
        if is_overtaken || turn.store.is_busy(key) { Err(Refusal::Overtaken) } else { Ok(at) }
    }
}

/// Returns the refusal for a step that failed midway through the large collection of `key`. If the
/// original collection has expired, the transaction reruns without it. Else memory ran out.
fn refusal_for_loss<S: Records, O>(
    key: Key<'_>,
    Work { transaction, .. }: &Work<'_>,
    turn: &mut Turn<'_, S, O>,
) -> Refusal {
    let state = transaction.place_of(key).ok().map(|at| &transaction.keys[at]);
    let found = match state.and_then(|state| state.prior.as_ref()) {
        Some(prior) => Some(prior.get()).filter(Record::is_large),
        None => turn.store.read(key, turn.now),
    };
    let has_expired = found.is_some_and(|record| record.visible(turn.now).is_none());
    if has_expired { Refusal::Overtaken } else { Refusal::NoMemory }
}

/// The work units of a request, in addition to those that the store counts.
fn work_of(request: &Request<'_>) -> usize {
    match request.operation {
        Command::Call(call) => REQUEST_WORK + call.arguments.0.len() / ARGUMENT_BYTES_PER_WORK,
        _ => REQUEST_WORK + codec::encoded_request_bytes(request) / COPIED_BYTES_PER_WORK,
    }
}
