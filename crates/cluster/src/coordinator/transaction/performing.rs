//! The steps of a transaction on the coordinator's own store: all in one turn, or none.

use super::{Coordinator, Effects, KeyState, ReplicaStore, Task, Transaction, Turn, Version};
use crate::amendment::Draft;
use crate::coordinator::attempts::Held;
use crate::record::{Record, RecordBuf};
use ringlane_functions::Chain;
use ringlane_types::call::{Arguments, Call, Function};
use ringlane_types::codec;
use ringlane_types::data::{Data, DataItem};
use ringlane_types::key::Key;
use ringlane_types::program::ProgramCall;
use ringlane_types::request::{
    Allowance, Body, Get, Operation as Command, Request, Response, Store, StoreMode,
};
use ringlane_types::transaction::{
    Expected, Link, Role, STEPS_MAX, TOO_LARGE, TransactionOutcome, TransactionStep, seen_in,
    steps_of,
};

mod programs;

/// Most [work](ReplicaStore::work) of its steps: as much as reading 16 MiB, or writing half of that.
const WORK_MAX: u32 = 16 << 10;
/// Most bytes that its chains carry from link to link, which copies them.
const CARRIED_BYTES_MAX: usize = 8 << 20;
/// Bytes of an entry beside its key and value, at most.
const ENTRY_BYTES: usize = 48;

const OTHER_TAG: &[u8] =
    b"-CROSSSLOT in a cluster all keys of a command have one {tag}: nothing was performed\r\n";

/// Why a transaction changes nothing.
#[derive(Clone, Copy)]
enum Refusal {
    Changed,
    NeedsRoom(usize),
    TooLarge,
    NoMemory,
    OtherTag,
    /// It has come upon a key that was written after it got its version.
    Overtaken,
}

/// What has come of the steps.
pub(super) enum Performed {
    /// They have changed keys, and `known` of each is what it had before.
    Written,
    /// Nothing but the response.
    Answered,
    /// Nothing: they have come upon further keys, which replicas have to promise first.
    Undone,
}

/// The steps of a transaction at work.
struct Run<'t> {
    transaction: &'t mut Transaction,
    version: Version,
    /// Bytes of the records that it has replaced.
    former_bytes: usize,
    /// The store's work when it began.
    work_before: u32,
    /// It has used a key of which other nodes may have a newer record.
    is_trial: bool,
    /// What its programs have computed, in requests.
    computed: usize,
    /// It has run some, so its answers could not be foreseen.
    has_programs: bool,
}

impl Coordinator {
    /// Performs the steps of a transaction under its version, and gives it its response.
    pub(super) fn perform_steps<S: ReplicaStore, O: Effects>(
        &mut self,
        task: &mut Task,
        turn: &mut Turn<'_, S, O>,
    ) -> Performed {
        let allowance = task.allowance().0 as usize;
        let Task { request, response, transaction, version, .. } = task;
        let transaction = transaction.as_mut().expect("only these have steps");
        for state in &mut transaction.keys {
            self.attempts.expose(state.key.get());
            state.known = turn.held_version(state.key.get());
            (state.prior, state.draft, state.is_written, state.is_used) =
                (None, None, false, false);
        }
        let request = codec::decode_request(request).expect("checked at first");
        let steps = steps_of(&request.operation).expect("it is a transaction");
        let steps: Vec<_> = TransactionStep::read_all(steps).flatten().collect();
        let (version, work_before) = (*version, turn.store.work());
        let mut run = Run {
            transaction,
            version,
            former_bytes: 0,
            work_before,
            is_trial: false,
            computed: 0,
            has_programs: false,
        };
        let outcome = self
            .check_steps(&steps, allowance, turn)
            .and_then(|()| self.execute_steps(&mut run, &steps, turn))
            .and_then(|answers| run.check_room(answers, allowance));
        let outcome = if run.is_trial { Err(Refusal::Overtaken) } else { outcome };
        if outcome.is_err() {
            transaction.roll_back(version, turn);
            transaction.keys.iter_mut().for_each(|state| state.is_written = false);
        }
        turn.store.end_checkpoints(false, turn.now);
        let data = match outcome {
            Err(Refusal::Overtaken) => {
                transaction.keys.retain(|state| state.is_used || !state.is_discovered);
                return Performed::Undone;
            }
            Err(Refusal::OtherTag) => Some(OTHER_TAG.to_vec()),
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
        if transaction.keys(true).next().is_some() {
            Performed::Written
        } else {
            Performed::Answered
        }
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
                let bytes_of =
                    |held: Held| if held.is_large { bytes_max } else { held.value_bytes };
                let held = || turn.held(key).map_or(0, bytes_of);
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
        run: &mut Run<'_>,
        steps: &[TransactionStep<'_>],
        turn: &mut Turn<'_, S, O>,
    ) -> Result<Vec<u8>, Refusal> {
        let bytes_max = self.settings.transaction_bytes_max;
        let (mut answers, mut source) = (Vec::new(), None);
        let (mut chain, mut carried_bytes) = (Chain::default(), 0);
        for step in steps.iter().filter(|step| !matches!(step.role, Role::Condition(_))) {
            let request = step.request.with_allowance(Allowance::FULL);
            let start = answers.len() + size_of::<u32>();
            answers.resize(start, 0);
            match (step.role, request.operation) {
                (Role::Link(link), _) => {
                    self.follow_link(run, (&mut chain, link), &request, &mut answers, turn)?;
                    carried_bytes += chain.bytes();
                }
                (Role::Copy, Command::Store(_)) => {
                    let is_there = |key: &Key<'_>| {
                        let record = turn.store.read(*key, turn.now);
                        record.is_some_and(|record| record.visible(turn.now).is_some())
                    };
                    let Some(source) = source.filter(is_there) else {
                        answers.truncate(start - size_of::<u32>());
                        break;
                    };
                    self.copy_value(run, source, &request, &mut answers, turn)?;
                }
                (_, Command::Call(Call { function: Function::Script, arguments, .. })) => {
                    self.run_script(run, (arguments, request.database()), &mut answers, turn)?;
                }
                (_, operation) => match ProgramCall::of_step(&operation) {
                    Some(call) => {
                        let mut program = ringlane_programs::start(call);
                        self.run_program(
                            run,
                            (&mut *program, request.database()),
                            &mut answers,
                            turn,
                        )?;
                    }
                    None => self.perform_request(run, &request, &mut answers, turn)?,
                },
            }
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
                _ => source = Some(request.full_key()),
            }
            if answers.len() > bytes_max || carried_bytes > CARRIED_BYTES_MAX {
                return Err(Refusal::TooLarge);
            }
        }
        run.transaction.check_records(run.version, bytes_max, turn).map(|()| answers)
    }

    /// Performs one request of a transaction and appends its response. What it replaces is kept, and what it does
    /// to a collection is noted. A key that no step names is added, if it has the same tag.
    fn perform_request<S: ReplicaStore, O: Effects>(
        &mut self,
        run: &mut Run<'_>,
        request: &Request<'_>,
        responses: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), Refusal> {
        let key = request.full_key();
        let at = match run.transaction.place_of(key) {
            Ok(at) => at,
            Err(at) => self.discover(run, at, key, turn).map(|()| at)?,
        };
        let state = &mut run.transaction.keys[at];
        state.is_used = true;
        if !request.operation.may_change() {
            self.execute_request(&mut { *request }, Version::NONE, responses, turn);
            return run.check_work(turn);
        }
        if state.prior.is_none() {
            let held = self.attempts.disclose(key, turn.store, turn.now);
            let prior = RecordBuf::copied(&held.unwrap_or(Record::deleted(Version::NONE)));
            if prior.get().is_large() {
                turn.store.checkpoint(key, turn.now);
            }
            run.former_bytes += prior.value_bytes();
            state.prior = Some(prior);
        }
        let had_collection = turn.held(key).is_some_and(|held| held.is_collection);
        let start = responses.len();
        self.execute_request(&mut { *request }, run.version, responses, turn);
        let performed = (&request.operation, &responses[start..]);
        let draft = state.draft.get_or_insert_with(|| Draft::new(state.known));
        draft.add(performed, had_collection, turn.store);
        state.is_written |= turn.held_version(key) == run.version;
        if run.former_bytes > 2 * self.settings.transaction_bytes_max {
            return Err(Refusal::TooLarge);
        }
        run.check_work(turn)
    }

    /// Adds a key to those of a transaction, at its place. The run goes on with what is held here, to find further
    /// ones, but counts only if no other node can know better.
    fn discover<S: ReplicaStore, O: Effects>(
        &mut self,
        run: &mut Run<'_>,
        at: usize,
        key: Key<'_>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), Refusal> {
        let (keys, pinned) = (&mut run.transaction.keys, self.settings.pinned);
        if key.tag(pinned) != keys[0].key.get().tag(pinned) {
            return Err(Refusal::OtherTag);
        }
        if keys.len() == STEPS_MAX {
            return Err(Refusal::TooLarge);
        }
        self.attempts.expose(key);
        let known = turn.held_version(key);
        let state = KeyState::new(key.into());
        keys.insert(at, KeyState { known, is_discovered: true, is_used: true, ..state });
        run.is_trial |= !self.is_sole_replica(self.point_of(key));
        // A write under this version must be newer than all that it replaces.
        if known >= run.version { Err(Refusal::Overtaken) } else { Ok(()) }
    }

    /// Has the `store` request put what `source` holds, and appends its response.
    fn copy_value<S: ReplicaStore, O: Effects>(
        &mut self,
        run: &mut Run<'_>,
        source: Key<'_>,
        request: &Request<'_>,
        answers: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), Refusal> {
        let Command::Store(store) = request.operation else {
            unreachable!("the caller has looked")
        };
        let record = self.attempts.disclose(source, turn.store, turn.now).expect("it is there");
        if let Some(live) = record.visible(turn.now).filter(|_| !record.is_collection()) {
            let (value, flags, deadline) = (live.value.to_vec(), live.flags, live.deadline);
            let store = Store { value: Body::Bytes(&value), flags, deadline, ..store };
            let request = Request { operation: Command::Store(store), ..*request };
            return self.perform_request(run, &request, answers, turn);
        }
        let target = turn.store.read(request.full_key(), turn.now);
        if store.mode == StoreMode::Add && target.is_some_and(|it| it.visible(turn.now).is_some()) {
            codec::append_response(&Response::NotStored, answers);
            return Ok(());
        }
        let call = |function, list| Command::Call(Call::new(function, Arguments(list)));
        let (mut copied, mut list) = (Vec::new(), Vec::new());
        let operation = call(Function::CopyOut, b"");
        let copy_out = Request { key: source.bytes, hash: self.hash(source), operation };
        self.perform_request(run, &copy_out, &mut copied, turn)?;
        let Ok(Response::Data(mut data)) = codec::decode_response(&copied) else {
            return Err(Refusal::NoMemory);
        };
        let Some(DataItem::Bytes(copy)) = data.next() else { return Err(Refusal::TooLarge) };
        Arguments::push(&mut list, copy);
        let copy_in = Request { operation: call(Function::CopyIn, &list), ..*request };
        self.perform_request(run, &copy_in, answers, turn)
    }

    /// Performs a link of a chain and appends its answer.
    fn follow_link<S: ReplicaStore, O: Effects>(
        &mut self,
        run: &mut Run<'_>,
        (chain, link): (&mut Chain, Link),
        request: &Request<'_>,
        answers: &mut Vec<u8>,
        turn: &mut Turn<'_, S, O>,
    ) -> Result<(), Refusal> {
        let mut outcome = Ok(());
        let perform = |request: &Request<'_>, show: &mut dyn FnMut(&Response<'_>)| {
            let mut response = Vec::new();
            outcome =
                outcome.and_then(|()| self.perform_request(run, request, &mut response, turn));
            show(&codec::decode_response(&response).unwrap_or(Response::OutOfMemory));
        };
        chain.follow((link, request), perform, |response| {
            codec::append_response(response, answers);
        });
        outcome
    }
}

impl Run<'_> {
    /// Refuses the answers of programs that its client has no room for.
    fn check_room(&self, answers: Vec<u8>, allowance: usize) -> Result<Vec<u8>, Refusal> {
        match answers.len() {
            bytes if self.has_programs && bytes > allowance => {
                Err(Refusal::NeedsRoom(bytes + bytes / 8))
            }
            _ => Ok(answers),
        }
    }

    /// Refuses to go on when it has held the core for long.
    fn check_work<S: ReplicaStore, O>(&self, turn: &Turn<'_, S, O>) -> Result<(), Refusal> {
        let work = turn.store.work().wrapping_sub(self.work_before);
        if work > WORK_MAX { Err(Refusal::TooLarge) } else { Ok(()) }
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
        for state in self.keys.iter().filter(|state| state.is_written) {
            // A later step may have evicted it.
            let written = turn.held(state.key.get()).filter(|held| held.version == version);
            let written = written.ok_or(Refusal::NoMemory)?;
            let draft = state.draft.as_ref().filter(|_| written.is_large);
            bytes += draft.map_or(written.value_bytes, Draft::bytes);
        }
        if bytes > bytes_max { Err(Refusal::TooLarge) } else { Ok(()) }
    }
}
