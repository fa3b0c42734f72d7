//! The steps of a transaction on the coordinator's own store: all in one turn, or none.

use super::{Coordinator, Effects, ReplicaStore, Task, Transaction, Turn, Version};
use crate::record::{Record, RecordBuf};
use ringlane_functions::Chain;
use ringlane_types::codec;
use ringlane_types::data::Data;
use ringlane_types::request::{
    Allowance, Body, Get, Operation as Command, Request, Response, Store,
};
use ringlane_types::transaction::{
    Expected, Link, Role, TransactionOutcome, TransactionStep, seen_in, steps_of,
};

/// Most [work](ReplicaStore::work) of its steps: as much as reading 16 MiB, or writing half of that.
const WORK_MAX: u32 = 16 << 10;
/// Most bytes that its chains carry from link to link, which copies them.
const CARRIED_BYTES_MAX: usize = 8 << 20;
/// Bytes of an entry beside its key and value, at most.
const ENTRY_BYTES: usize = 48;

const TOO_LARGE: &[u8] =
    b"-ERR in a cluster a transaction reads or changes too much: nothing was performed\r\n";

/// Why a transaction changes nothing.
enum Refusal {
    Changed,
    NeedsRoom(usize),
    TooLarge,
    NoMemory,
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
            .and_then(|()| self.execute_steps(transaction, &steps, *version, turn));
        if outcome.is_err() {
            transaction.roll_back(*version, turn);
            transaction.keys.iter_mut().for_each(|state| state.is_written = false);
        }
        let data = match outcome {
            Ok(answers) => Some(TransactionOutcome::Performed(&answers).to_data()),
            Err(Refusal::Changed) => Some(TransactionOutcome::Changed.to_data()),
            Err(Refusal::NeedsRoom(bytes)) => {
                Some(TransactionOutcome::NeedsRoom(bytes as u32).to_data())
            }
            Err(Refusal::TooLarge) => Some(TOO_LARGE.to_vec()),
            Err(Refusal::NoMemory) => None,
        };
        let answer = data.as_ref().map_or(Response::OutOfMemory, |data| Response::Data(Data(data)));
        response.clear();
        codec::append_response(&answer, response);
        transaction.keys(true).next().is_some()
    }

    /// Finds what can be known before anything is done, so that little has to be undone.
    fn check_steps<S: ReplicaStore, O: Effects>(
        &self,
        steps: &[TransactionStep<'_>],
        allowance: usize,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), Refusal> {
        let bytes_max = self.settings.transaction_bytes_max;
        let (mut expected, mut bytes, mut found) = (Expected::default(), 0, Vec::new());
        for TransactionStep { role, request } in steps {
            let key = request.full_key();
            if let Role::Condition(seen) = role {
                let mut look = Request { operation: Command::Get(Get::INSPECT), ..*request };
                found.clear();
                self.execute_request(&mut look, Version::NONE, &mut found, turn);
                if seen_in(&codec::decode_response(&found).expect("of the store")) != *seen {
                    return Err(Refusal::Changed);
                }
            } else {
                let request = &Request { hash: self.hash(key), ..*request };
                let asked = (*role, request, codec::encoded_request_bytes(request));
                let held = || turn.held(key).map_or(0, |held| held.value_bytes);
                bytes += expected.step_bytes(asked, bytes_max, held);
            }
        }
        match bytes.min(bytes_max) {
            // A little more, since values may grow meanwhile.
            bytes if bytes > allowance => Err(Refusal::NeedsRoom(bytes + bytes / 8)),
            _ => Ok(()),
        }
    }

    /// Returns the list of answers.
    fn execute_steps<S: ReplicaStore, O: Effects>(
        &mut self,
        transaction: &mut Transaction,
        steps: &[TransactionStep<'_>],
        version: Version,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<Vec<u8>, Refusal> {
        let (bytes_max, work) = (self.settings.transaction_bytes_max, turn.store.work());
        let (mut answers, mut former_bytes, mut source) = (Vec::new(), 0, None);
        let (mut chain, mut carried_bytes) = (Chain::default(), 0);
        for step in steps.iter().filter(|step| !matches!(step.role, Role::Condition(_))) {
            let key = step.request.full_key();
            let value;
            let mut request = step.request.with_allowance(Allowance::FULL);
            if let (Role::Copy, Command::Store(store)) = (step.role, &mut request.operation) {
                let record =
                    source.and_then(|key| self.attempts.disclose(key, turn.store, turn.now));
                let Some(live) = record.as_ref().and_then(|record| record.visible(turn.now)) else {
                    break;
                };
                value = live.value.to_vec();
                let (value, flags, deadline) = (Body::Bytes(&value), live.flags, live.deadline);
                *store = Store { value, flags, deadline, ..*store };
            }
            let state = transaction.state_of(key).expect("all keys of its steps");
            let may_change = request.operation.may_change();
            if may_change && state.prior.is_none() {
                let held = self.attempts.disclose(key, turn.store, turn.now);
                let prior = RecordBuf::copied(&held.unwrap_or(Record::deleted(Version::NONE)));
                former_bytes += prior.value_bytes();
                state.prior = Some(prior);
            }
            let start = answers.len() + size_of::<u32>();
            answers.resize(start, 0);
            let given = if may_change { version } else { Version::NONE };
            match step.role {
                Role::Link(link) => {
                    self.follow_link((&mut chain, link), &request, given, &mut answers, turn);
                    carried_bytes += chain.bytes();
                }
                _ => self.execute_request(&mut request, given, &mut answers, turn),
            }
            state.is_written |= turn.held_version(key) == version;
            let (before, answer) = answers.split_at_mut(start);
            *before.last_chunk_mut().expect("just added") = (answer.len() as u32).to_le_bytes();
            match (step.role, codec::decode_response(answer).expect("of the store")) {
                (
                    Role::Required | Role::Copy | Role::Link(_),
                    Response::OutOfMemory | Response::TooLarge,
                ) => {
                    return Err(Refusal::NoMemory);
                }
                (Role::Copy, Response::NotStored) => break,
                _ => source = Some(key),
            }
            let work = turn.store.work().wrapping_sub(work);
            let takes_long = work > WORK_MAX || carried_bytes > CARRIED_BYTES_MAX;
            if answers.len() > bytes_max || former_bytes > 2 * bytes_max || takes_long {
                return Err(Refusal::TooLarge);
            }
        }
        transaction.check_records(version, bytes_max, turn).map(|()| answers)
    }

    /// Performs a link of a chain, under `version` if it writes, and appends its answer.
    fn follow_link<S: ReplicaStore, O: Effects>(
        &self,
        (chain, link): (&mut Chain, Link),
        request: &Request<'_>,
        version: Version,
        answers: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let perform = |request: &Request<'_>, show: &mut dyn FnMut(&Response<'_>)| {
            let given = if request.operation.may_change() { version } else { Version::NONE };
            let mut response = Vec::new();
            self.execute_request(&mut { *request }, given, &mut response, turn);
            show(&codec::decode_response(&response).expect("of the store"));
        };
        chain.follow((link, request), perform, |response| {
            codec::append_response(response, answers);
        });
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
