//! The steps of a transaction on the coordinator's own store: all in one turn, or none.

use super::{Coordinator, Effects, ReplicaStore, Task, Transaction, Turn, Version};
use crate::record::{Record, RecordBuf};
use ringlane_types::call::Function;
use ringlane_types::codec;
use ringlane_types::data::Data;
use ringlane_types::request::{Allowance, Get, Operation as Command, Request, Response};
use ringlane_types::transaction::{Role, TransactionOutcome, TransactionStep, seen_in, steps_of};

/// Bytes of each answer, beside its key, that need no allowance.
const SHORT_ANSWER_BYTES: usize = 64;
/// The values that its steps work on may be this many times as long as those that it changes.
const WORKED_TIMES: usize = 8;
/// Bytes of an entry beside its key and value, at most.
const ENTRY_BYTES: usize = 48;

const TOO_LARGE: &[u8] =
    b"-ERR in a cluster a transaction works on values of about --max-item-size \
                           in all: nothing was performed\r\n";

/// Why a transaction changes nothing.
enum Refusal {
    Changed,
    NeedsRoom(usize),
    TooLarge,
    NoMemory,
}

/// What the steps so far have taken, in bytes.
#[derive(Default)]
struct Taken {
    /// Of answers that need no allowance.
    free: usize,
    /// Of values that were replaced.
    former: usize,
    /// Of values, once for each step on them.
    worked: usize,
}

impl Coordinator {
    /// Performs the steps of a transaction under its version, and gives it its response. Returns whether any key
    /// has changed; `known` of each is then what it had before.
    pub(super) fn perform_steps<S: ReplicaStore, O: Effects>(
        &mut self,
        task: &mut Task,
        turn: &mut Turn<'_, S, O>,
    ) -> bool {
        let allowance = task.allowance().0 as usize;
        let Task { request, response, transaction, version, .. } = task;
        let transaction = transaction.as_mut().expect("only these have steps");
        for state in &mut transaction.keys {
            self.attempts.expose(state.key.get());
            state.known = turn.held_version(state.key.get());
            (state.prior, state.is_written) = (None, false);
        }
        let request = codec::decode_request(request).expect("checked at first");
        let steps = steps_of(&request.operation).expect("it is a transaction");
        let steps: Vec<_> = TransactionStep::read_all(steps).flatten().collect();
        let outcome = self
            .check_steps(&steps, allowance, turn)
            .and_then(|()| self.execute_steps(transaction, &steps, *version, allowance, turn));
        if outcome.is_err() {
            transaction.roll_back(*version, turn);
            transaction.keys.iter_mut().for_each(|state| state.is_written = false);
        }
        let bytes_max = self.settings.transaction_bytes_max;
        let data = match outcome {
            Ok(answers) => Some(TransactionOutcome::Performed(&answers).to_data()),
            Err(Refusal::Changed) => Some(TransactionOutcome::Changed.to_data()),
            Err(Refusal::NeedsRoom(bytes)) if bytes <= bytes_max => {
                // More, since values grow, and further answers may follow the one that was too long.
                let bytes = (bytes + bytes / 8).max(2 * allowance).min(bytes_max);
                Some(TransactionOutcome::NeedsRoom(bytes as u32).to_data())
            }
            Err(Refusal::NeedsRoom(_) | Refusal::TooLarge) => Some(TOO_LARGE.to_vec()),
            Err(Refusal::NoMemory) => None,
        };
        let answer = data.as_ref().map_or(Response::OutOfMemory, |data| Response::Data(Data(data)));
        response.resize(codec::encoded_response_bytes(&answer), 0);
        codec::encode_response(&answer, response);
        transaction.keys(true).next().is_some()
    }

    /// Finds what can be known before anything is done, so that little has to be undone.
    fn check_steps<S: ReplicaStore, O: Effects>(
        &self,
        steps: &[TransactionStep<'_>],
        allowance: usize,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), Refusal> {
        let (mut read_bytes, mut found) = (0, Vec::new());
        for TransactionStep { role, request } in steps {
            let reads_value = match request.operation {
                Command::Get(get) => !get.omits_value,
                Command::Call(call) => call.function == Function::GetDel,
                _ => false,
            };
            if let Role::Condition(seen) = role {
                let mut look = Request { operation: Command::Get(Get::INSPECT), ..*request };
                found.clear();
                self.execute_request(&mut look, Version::NONE, &mut found, turn);
                if seen_in(&codec::decode_response(&found).expect("of the store")) != *seen {
                    return Err(Refusal::Changed);
                }
            } else if reads_value {
                read_bytes += turn.held(request.full_key()).map_or(0, |held| held.value_bytes);
            }
        }
        if read_bytes > allowance { Err(Refusal::NeedsRoom(read_bytes)) } else { Ok(()) }
    }

    /// Returns the list of answers.
    fn execute_steps<S: ReplicaStore, O: Effects>(
        &mut self,
        transaction: &mut Transaction,
        steps: &[TransactionStep<'_>],
        version: Version,
        allowance: usize,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<Vec<u8>, Refusal> {
        let bytes_max = self.settings.transaction_bytes_max;
        let (mut answers, mut taken) = (Vec::new(), Taken::default());
        for step in steps.iter().filter(|step| !matches!(step.role, Role::Condition(_))) {
            let mut request = step.request.with_allowance(Allowance::FULL);
            let key = request.full_key();
            let state = transaction.state_of(key).expect("all keys of its steps");
            let may_change = request.operation.may_change();
            if may_change && state.prior.is_none() {
                let held = self.attempts.disclose(key, turn.store, turn.now);
                let prior = RecordBuf::copied(&held.unwrap_or(Record::deleted(Version::NONE)));
                taken.former += prior.value_bytes();
                state.prior = Some(prior);
            }
            let start = answers.len() + size_of::<u32>();
            answers.resize(start, 0);
            let given = if may_change { version } else { Version::NONE };
            self.execute_request(&mut request, given, &mut answers, turn);
            let (before, answer) = answers.split_at_mut(start);
            *before.last_chunk_mut().expect("just added") = (answer.len() as u32).to_le_bytes();
            let answer = codec::decode_response(answer).expect("of the store");
            if step.role == Role::Required
                && matches!(answer, Response::OutOfMemory | Response::TooLarge)
            {
                return Err(Refusal::NoMemory);
            }
            taken.free += SHORT_ANSWER_BYTES + key.len();
            if let Some(held) = turn.held(key) {
                state.is_written |= held.version == version;
                let is_read = matches!(request.operation, Command::Get(_));
                taken.worked += if is_read { 0 } else { held.value_bytes };
            }
            if answers.len() > bytes_max
                || taken.former > 2 * bytes_max
                || taken.worked > WORKED_TIMES * bytes_max
            {
                return Err(Refusal::TooLarge);
            }
            if answers.len() > allowance.saturating_add(taken.free) {
                return Err(Refusal::NeedsRoom(answers.len() - taken.free));
            }
        }
        transaction.check_records(version, bytes_max, turn).map(|()| answers)
    }
}

impl Transaction {
    /// Whether what it has written under `version` can be sent to replicas, in `bytes_max`.
    fn check_records<S: ReplicaStore, O>(
        &self,
        version: Version,
        bytes_max: usize,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), Refusal> {
        let mut bytes: usize = self.keys(false).map(|key| ENTRY_BYTES + key.len()).sum();
        for key in self.keys(true) {
            // A later step may have evicted it.
            let written = turn.held(key).filter(|held| held.version == version);
            bytes += written.ok_or(Refusal::NoMemory)?.value_bytes;
        }
        if bytes > bytes_max { Err(Refusal::TooLarge) } else { Ok(()) }
    }
}
