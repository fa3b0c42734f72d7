//! *Transfers*: transactions that read source keys and store a result under a target key (RENAME,
//! COPY, BITOP), or return the result (LCS).
//!
//! The values are read on the way up, as their keys are locked. The result is computed once all
//! keys are locked, and stored on the way down. The target's core goes first, so that nothing is
//! removed if that core is out of memory.

use std::mem;

use super::messages::{Messages, encoded};
use super::{OWN, Part, Pause, SHORT_REPLY_BYTES, Transaction, decoded};
use crate::{Engine, quantum};
use ringlane_functions::{
    COMMON_STEPS_MAX, COMMON_TOO_LONG, combine_bits, common_steps, common_subsequence,
};
use ringlane_protocol::resp::{RespCommand, TransferKind, TransferOutcome};
use ringlane_shard::UndoLog;
use ringlane_types::call::{Arguments, Call, CommonForm, KeyCommand};
use ringlane_types::codec;
use ringlane_types::data::{DataItem, DataWriter, EncodedResp};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{KEY_BYTES_MAX, Key};
use ringlane_types::key_event::KeyEvent;
use ringlane_types::request::{
    Body, Delete, Get, Hit, Operation, Request, Response, Store, StoreMode, Value,
};
use ringlane_types::time::{Deadline, Instant};
use ringlane_types::transaction::{Role, TransactionStep};

const TARGET: &str = "what is stored has a target";
/// Maximum bytes of responses that LCS needs: longer values are not compared.
pub(super) const COMPARED_BYTES_MAX: usize =
    COMMON_STEPS_MAX + 2 * (KEY_BYTES_MAX + SHORT_REPLY_BYTES);
/// Steps of a comparison that count as one request.
const STEPS_PER_REQUEST: usize = 128;

/// What a transaction does with the values that it has read.
#[derive(Debug)]
pub(super) struct Transfer {
    kind: TransferKind,
    /// The keyspace event for the target.
    pub(super) event: KeyEvent,
    target: Option<Target>,
    /// When it expires if it is a new value.
    deadline: Deadline,
    /// The cores whose responses are the source values, in order.
    sources: Vec<u32>,
    /// What BITOP has made of the first of them, and how many these are.
    combined: (Option<Vec<u8>>, usize),
    /// The target is looked at, behind all sources.
    is_planned: bool,
    outcome: TransferOutcome,
    /// An encoded response that replaces the outcome: a failed store, or a result that is not
    /// stored.
    response: Option<Vec<u8>>,
    /// Nothing was done: the source is a collection that is too large to be copied at once.
    needs_pieces: bool,
    /// What was computed counts as this many requests.
    pub(super) work: u32,
}

/// The key under which something is stored.
#[derive(Debug)]
struct Target {
    core: u32,
    key: Box<[u8]>,
    hash: KeyHash,
}

impl Transfer {
    /// One to this key of core `core`, without any source yet.
    pub(super) fn new(
        (kind, event): (TransferKind, KeyEvent),
        target: Option<(u32, &[u8], KeyHash)>,
        deadline: Deadline,
    ) -> Self {
        Self {
            kind,
            event,
            target: target.map(|(core, key, hash)| Target { core, key: key.into(), hash }),
            deadline,
            sources: Vec::new(),
            combined: (None, 0),
            is_planned: false,
            outcome: TransferOutcome::NoSource,
            response: None,
            needs_pieces: false,
            work: 0,
        }
    }

    /// Returns the outcome, or the response that replaces it.
    pub(super) fn outcome(&self) -> Result<TransferOutcome, Response<'_>> {
        let response = self.response.as_deref();
        response.map_or(Ok(self.outcome), |it| Err(codec::decode_response(it).expect(OWN)))
    }

    /// Where one value is stored as it is, whether it moves there, and whether it replaces another.
    pub(super) fn copied_to(&self) -> (Key<'_>, (bool, bool)) {
        let TransferKind::Value { moves, replaces } = self.kind else { panic!("it computes") };
        let target = self.target.as_ref().expect(TARGET);
        (Key { database: target.hash.database(), bytes: &target.key }, (moves, replaces))
    }

    fn respond(&mut self, response: &Response<'_>) {
        self.response = Some(encoded(response));
    }

    /// Whether it compares the values, which can take as long as thousands of requests.
    pub(super) fn is_comparison(&self) -> bool {
        matches!(self.kind, TransferKind::Common(_))
    }
}

/// Returns the keyspace event for a command's target.
pub(super) fn event_of(command: RespCommand) -> KeyEvent {
    match command {
        RespCommand::Rename | RespCommand::RenameNx => KeyEvent::RenameTo,
        RespCommand::Move => KeyEvent::MoveTo,
        RespCommand::Copy => KeyEvent::CopyTo,
        _ => KeyEvent::Set,
    }
}

/// Returns the reply of LCS and its cost in requests. `values` has two elements if both keys hold
/// strings.
pub(super) fn compared(form: CommonForm, values: &[Vec<u8>]) -> (Vec<u8>, u32) {
    let mut reply = Vec::new();
    let [first, second] = values else {
        DataWriter(&mut reply).error("ERR The specified keys must contain string values");
        return (reply, 0);
    };
    let steps = common_steps(first.len(), second.len());
    if steps > COMMON_STEPS_MAX {
        DataWriter(&mut reply).error(COMMON_TOO_LONG);
        return (reply, 0);
    }
    common_subsequence(form, [first, second], &mut DataWriter(&mut reply));
    (reply, (steps / STEPS_PER_REQUEST) as u32)
}

impl Target {
    fn request<'r>(&'r self, operation: Operation<'r>) -> Request<'r> {
        Request { key: &self.key, hash: self.hash, operation }
    }
}

impl Transaction {
    /// Adds a value that is needed, of core `core`.
    pub(super) fn read_value(&mut self, core: u32, key: &[u8], hash: KeyHash) {
        let read = Get { omits_value: false, ..Get::INSPECT };
        self.push(core, &Request { key, hash, operation: Operation::Get(read) });
        let transfer = self.transfer.as_mut().expect("only these read values");
        transfer.sources.push(core);
        if matches!(transfer.kind, TransferKind::Value { .. }) {
            // If the value is no string, and short.
            let copy =
                Operation::Call(Call::new(KeyCommand::CopyOut, Arguments(b"$5\r\nSHORT\r\n")));
            self.push(core, &Request { key, hash, operation: copy });
        }
    }

    /// Adds a look at the target, behind all values. False if that was done, or there is none.
    pub(super) fn look_at_target(&mut self) -> bool {
        let mut transfer = self.transfer.take().expect("only these have a target");
        let is_new = !std::mem::replace(&mut transfer.is_planned, true);
        let target = transfer.target.as_ref().filter(|_| is_new);
        if let Some(target) = target {
            self.push(target.core, &target.request(Operation::Get(Get::INSPECT)));
        }
        let is_added = target.is_some();
        self.transfer = Some(transfer);
        is_added
    }

    /// The steps by which a coordinator stores one value under another key, if that is what this is.
    pub(super) fn copying_steps(&self) -> Option<Vec<TransactionStep<'_>>> {
        let transfer = self.transfer.as_ref()?;
        let TransferKind::Value { moves, replaces } = transfer.kind else { return None };
        let source = codec::decode_request(self.parts[0].requests.at(0)?.0).expect(OWN);
        let target = transfer.target.as_ref().expect(TARGET);
        let is_itself = source.hash == target.hash && *source.key == *target.key;
        // A key that is given its own name does not change: it may be watched.
        let mode = if replaces && !is_itself { StoreMode::Set } else { StoreMode::Add };
        let store = Store { mode, refusal_removes: false, ..Store::set(&[]) };
        let steps = [
            (Role::Command, Request { operation: Operation::Get(Get::INSPECT), ..source }),
            (Role::Copy, target.request(Operation::Store(store))),
            (Role::Required, Request { operation: Operation::Delete(Delete::default()), ..source }),
        ];
        let steps = steps.into_iter().take(2 + usize::from(moves && !is_itself));
        Some(steps.map(|(role, request)| TransactionStep { role, request }).collect())
    }

    /// Records the outcome of the copying steps, given the response to the store.
    pub(super) fn end_copying(&mut self, stored: Option<&Response<'_>>) {
        self.transfer.as_mut().expect("it has copied").outcome = match stored {
            None => TransferOutcome::NoSource,
            Some(Response::NotStored) => TransferOutcome::Taken,
            Some(_) => TransferOutcome::Stored(0),
        };
    }

    /// Whether it is a transfer that has left a large collection to a program.
    pub(super) fn needs_pieces(&self) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.needs_pieces)
    }

    /// Whether a response replaces the transfer's outcome.
    pub(super) fn has_response(&self) -> bool {
        self.transfer.as_ref().is_some_and(|transfer| transfer.response.is_some())
    }

    /// Forgets what has come of the values, which are read again.
    pub(super) fn forget_values(&mut self) {
        self.transfer.as_mut().expect("only these read values").combined = (None, 0);
        self.parts.iter_mut().for_each(|part| part.changes = Messages::default());
    }

    /// Combines the values of BITOP, once all are known: one after the other, as there may be many long ones.
    pub(super) fn combine(&mut self, budget: &mut u32) -> Result<(), Pause> {
        let are_known = self.due + 1 == self.parts.len() && self.fits();
        let Some(mut transfer) = self.transfer.take_if(|_| are_known) else { return Ok(()) };
        let mut outcome = Ok(());
        while let TransferKind::Bits(operation) = transfer.kind
            && let Some(&core) = transfer.sources.get(transfer.combined.1)
        {
            outcome = self.pause_if_long(budget);
            if outcome.is_err() {
                break;
            }
            let value = match self.next_reply(core) {
                Response::Hit(hit) => whole(hit.value),
                other => {
                    if matches!(other, Response::WrongType) {
                        transfer.respond(&other);
                    }
                    b""
                }
            };
            combine_bits(operation, &mut transfer.combined.0, value);
            transfer.combined.1 += 1;
            *budget = budget.saturating_sub(1 + quantum::of_input(value.len()));
        }
        self.transfer = Some(transfer);
        outcome
    }

    /// Decides what is to be done, now that all values are known. The part of the target is due first.
    pub(super) fn resolve_transfer(&mut self) {
        let Some(mut transfer) = self.transfer.take() else { return };
        match transfer.kind {
            TransferKind::Value { moves, replaces } => {
                self.resolve_value(&mut transfer, moves, replaces);
            }
            TransferKind::Bits(_) => {
                let value = transfer.combined.0.take().unwrap_or_default();
                let operation = match value.is_empty() {
                    true => Operation::Delete(Delete::default()),
                    false => stored(&value, 0, transfer.deadline),
                };
                let target = transfer.target.as_ref().expect(TARGET);
                self.part(target.core).changes.push_request(&target.request(operation));
                transfer.outcome = TransferOutcome::Stored(value.len());
            }
            TransferKind::Common(form) => {
                let (reply, work) = compared(form, &self.values(&transfer));
                transfer.respond(&Response::Data(EncodedResp(&reply)));
                transfer.work = work;
            }
        }
        if let Some(target) = &transfer.target {
            let at = self.parts.iter().position(|part| part.core == target.core);
            let part = self.parts.remove(at.expect("the target was looked at"));
            self.parts.push(part);
        }
        self.transfer = Some(transfer);
    }

    /// The values of all sources, or none if one is no string. A missing one is empty.
    fn values(&mut self, transfer: &Transfer) -> Vec<Vec<u8>> {
        let mut values = Vec::new();
        for &core in &transfer.sources {
            values.push(match self.next_reply(core) {
                Response::Hit(hit) => hit.value.to_vec(),
                Response::WrongType => return Vec::new(),
                _ => Vec::new(),
            });
        }
        values
    }

    fn resolve_value(&mut self, transfer: &mut Transfer, moves: bool, replaces: bool) {
        let [source] = transfer.sources[..] else { unreachable!("one value is stored as it is") };
        let target = transfer.target.as_ref().expect(TARGET);
        let has_value = matches!(self.next_reply(source), Response::Hit(_) | Response::WrongType);
        // The value is in one of two responses: the read above, or this copy.
        let Response::Data(copy) = self.next_reply(source) else { unreachable!("a function") };
        let copy = copy.0.to_vec();
        let is_taken = matches!(self.next_reply(target.core), Response::Hit(_));
        transfer.outcome = match (has_value, is_taken) {
            (false, _) => TransferOutcome::NoSource,
            (true, true) if !replaces => TransferOutcome::Taken,
            _ => TransferOutcome::Stored(0),
        };
        if !matches!(transfer.outcome, TransferOutcome::Stored(_)) {
            return;
        }
        // The value was asked for first.
        let Part { requests, replies, .. } = self.part(source);
        let (asked, _) = requests.at(0).expect("the value was read");
        let Request { key, hash, .. } = codec::decode_request(asked).expect(OWN);
        let (key, replies) = (key.to_vec(), mem::take(replies));
        if hash == target.hash && key[..] == *target.key {
            return;
        }
        let (reply, _) = replies.at(0).expect("it was found");
        let mut list = Vec::new();
        let change = match (codec::decode_response(reply).expect(OWN), EncodedResp(&copy).next()) {
            (Response::Hit(Hit { value, flags, deadline, .. }), _) => {
                stored(whole(value), flags, deadline)
            }
            (_, Some(DataItem::Bytes(copy))) => {
                Arguments::push(&mut list, copy);
                Operation::Call(Call::new(KeyCommand::CopyIn, Arguments(&list)))
            }
            (_, Some(DataItem::Integer(_))) => return transfer.needs_pieces = true,
            _ => return transfer.respond(&Response::Data(EncodedResp(&copy))),
        };
        let target = transfer.target.as_ref().expect(TARGET);
        let change = target.request(change);
        self.part(target.core).changes.push_request(&change);
        if moves {
            let operation = Operation::Delete(Delete::default());
            self.part(source).changes.push_request(&Request { key: &key, hash, operation });
        }
    }
}

/// Returns the bytes of a value from a decoded response.
fn whole(value: Value<'_>) -> &[u8] {
    match value {
        Value::Whole(bytes) => bytes,
        Value::Chained(_) => unreachable!("answers are decoded as one piece"),
    }
}

fn stored(value: &[u8], flags: u32, deadline: Deadline) -> Operation<'_> {
    let body = Body::Bytes(value);
    let store = Store { value: body, flags, deadline, refusal_removes: false, ..Store::set(&[]) };
    Operation::Store(store)
}

impl Engine {
    /// Makes the changes of a part: at most one store and one removal. None follows one that has failed.
    pub(super) fn make_changes(&mut self, transaction: &mut Transaction, now: Instant) {
        let Transaction { parts, due, transfer, .. } = transaction;
        let transfer = transfer.as_mut().expect("only these have changes");
        for message in Messages::iter(&parts[*due].changes) {
            if transfer.response.is_some() {
                return;
            }
            let request = decoded(message, &self.transactions.databases);
            // A store that fails may have removed the old target.
            let mut undo = UndoLog::default();
            self.execute_undoably(&mut undo, &request, now, |response| {
                let is_done = matches!(
                    response,
                    Response::Stored { .. } | Response::Deleted | Response::NotFound
                );
                if !is_done {
                    transfer.respond(response);
                }
            });
            self.commit_or_roll_back_now(undo, transfer.response.is_some(), now);
        }
    }
}
