//! Reference implementation of one client request on one record, written as plainly as possible.

use ringlane_cluster_types::record::{Content, Form, Live, Record, RecordBuf};
use ringlane_cluster_types::version::Version;
use ringlane_functions::{CallContext, Change, Item, Scratch, new_value, run};
use ringlane_types::call::{Call, KeyCommand};
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::request::placeholder::{self, Encounter};
use ringlane_types::request::{
    Arithmetic, Body, Delete, Get, Hit, Marks, Number, Operation, Request, Response, Store,
    StoreMode, Value,
};
use ringlane_types::time::{Deadline, Instant};

/// Executes `request` on the current record and appends the response. Returns the new record, if
/// any, which has `version`.
pub(super) fn execute(
    request: &Request<'_>,
    there: Option<&Record<'_>>,
    version: Version,
    now: Instant,
    response: &mut Vec<u8>,
) -> Option<RecordBuf> {
    let live = there.and_then(|record| record.visible(now).copied());
    let former = live.and_then(|live| live.token);
    let cas = former.unwrap_or(there.map_or(0, |record| record.version.0));
    let encounter = match live {
        Some(live) if live.is_placeholder() => request.operation.encounter(cas),
        _ => Encounter::Finds,
    };
    let live = live.filter(|_| encounter == Encounter::Finds);
    let token = match &request.operation {
        Operation::Get(_) if live.is_some() => former,
        Operation::Get(get) => get.vivify.and_then(|vivify| vivify.cas),
        Operation::Store(store) => store.cas,
        Operation::Delete(delete) => delete.cas,
        Operation::Arithmetic(arithmetic) => arithmetic.cas,
        Operation::Call(_) => None,
    };
    let token = token.filter(|token| *token != 0);
    let mut act = Act { key: request.key, cas, live, version, token, now, response, changed: None };
    let is_refused =
        matches!(request.operation, Operation::Store(Store { value: Body::Refused(_), .. }));
    if encounter == Encounter::Revokes && !is_refused {
        act.remove();
    }
    match &request.operation {
        Operation::Get(get) => act.get(get),
        Operation::Store(store) => act.store(store),
        Operation::Delete(delete) => act.delete(delete),
        Operation::Arithmetic(arithmetic) => act.arithmetic(arithmetic),
        Operation::Call(call) => act.call(call),
    }
    act.changed
}

struct Act<'a> {
    key: &'a [u8],
    cas: u64,
    live: Option<Live<'a>>,
    version: Version,
    /// The CAS token that the client chose, used if the item changes.
    token: Option<u64>,
    now: Instant,
    response: &'a mut Vec<u8>,
    changed: Option<RecordBuf>,
}

const NOTHING: Value<'static> = Value::Whole(b"");

fn binary_key(set: bool) -> u8 {
    if set { Marks::BINARY_KEY_BIT } else { 0 }
}

impl Act<'_> {
    fn reply(&mut self, response: &Response<'_>) {
        codec::append_response(response, self.response);
    }

    fn change(&mut self, live: Live<'_>) {
        let live = Live { token: self.token, ..live };
        let record = Record { version: self.version, content: Content::Live(live) };
        self.changed = Some(RecordBuf::copied(&record));
    }

    /// The CAS token that clients see for the changed item.
    fn new_cas(&self) -> u64 {
        self.token.unwrap_or(self.version.0)
    }

    fn remove(&mut self) {
        self.changed = Some(RecordBuf::copied(&Record::deleted(self.version)));
    }

    fn get(&mut self, get: &Get) {
        if let Some(live) = self.live
            && live.value.len() > get.reply_limit.0 as usize
        {
            let value_bytes = live.value.len() as u32;
            return self.reply(&Response::ReplyTooLarge { value_bytes, request: &[] });
        }
        let won;
        let mut win_sent = false;
        let (before, after) = match (self.live, get.vivify) {
            (None, None) => return self.reply(&Response::Miss),
            (None, Some(vivify)) => {
                let bits = Marks::WON_BIT | binary_key(vivify.binary_key);
                let live = Live {
                    form: Form::STRING,
                    deadline: vivify.deadline,
                    flags: placeholder::FLAGS,
                    marks: bits,
                    token: None,
                    value: NOTHING,
                };
                self.change(live);
                won = true;
                (Live { deadline: Deadline::NEVER, ..live }, live)
            }
            (Some(live), _) => {
                let deadline = get.touch.unwrap_or(live.deadline);
                let judged = if get.refresh_first { live.deadline } else { deadline };
                let soon = get.wants_refresh(judged, self.now);
                let stale = live.marks & Marks::STALE_BIT != 0;
                win_sent = live.marks & Marks::WON_BIT != 0;
                won = !win_sent && (get.lease && stale || soon);
                let bits = live.marks | if won { Marks::WON_BIT } else { 0 };
                if deadline != live.deadline || won {
                    self.change(Live { deadline, marks: bits, ..live });
                }
                (live, Live { deadline, ..live })
            }
        };
        let marks = Marks::stored(after.marks & (Marks::STALE_BIT | Marks::BINARY_KEY_BIT))
            .with(Marks::WON, won)
            .with(Marks::WIN_SENT, win_sent);
        let hit = Hit {
            item: None,
            key: self.key,
            value: if get.omits_value { NOTHING } else { after.value },
            value_bytes: after.value.len() as u32,
            flags: after.flags,
            cas: if self.changed.is_some() { self.new_cas() } else { self.cas },
            deadline: after.deadline,
            deadline_before: before.deadline,
            idle_seconds: 0,
            marks,
            class: 0,
            item_bytes: (self.key.len() + after.value.len()) as u32,
        };
        self.reply(&Response::Hit(hit));
    }

    fn store(&mut self, store: &Store<'_>) {
        let Body::Bytes(body) = store.value else {
            if store.refusal_removes && self.live.is_some() {
                self.remove();
            }
            return self.reply(&Response::TooLarge);
        };
        let joins = matches!(store.mode, StoreMode::Append | StoreMode::Prepend);
        let compare = match store.mode {
            StoreMode::Add => None,
            _ => store.compare.filter(|&token| token != 0 || !joins),
        };
        let older = compare.is_some_and(|token| token < self.cas && store.accept_older && !joins);
        let refusal = match (store.mode, self.live) {
            (StoreMode::Add, Some(_)) => Some(Response::NotStored),
            (_, Some(old)) if store.misses_absence(old.flags, old.value.len()) => {
                Some(Response::NotStored)
            }
            (_, Some(_)) if compare.is_some_and(|token| token != self.cas) && !older => {
                Some(Response::Exists)
            }
            (StoreMode::Set | StoreMode::Replace, None) if compare.is_some() => {
                Some(Response::NotFound)
            }
            (StoreMode::Set | StoreMode::Add, None) | (_, Some(_)) => None,
            (_, None) if joins && store.vivify.is_some() => None,
            (_, None) => Some(Response::NotStored),
        };
        if let Some(refusal) = refusal {
            return self.reply(&refusal);
        }
        if let Some(old) = self.live.filter(|_| store.renews_lease()) {
            let deadline = if old.is_placeholder() { store.deadline } else { old.deadline };
            self.change(Live { deadline, ..old });
            let value_bytes = old.value.len() as u32;
            return self.reply(&Response::Stored { cas: self.new_cas(), value_bytes });
        }
        let mut new = Live {
            form: Form::STRING,
            deadline: store.vivify.filter(|_| joins).unwrap_or(store.deadline),
            flags: store.flags,
            marks: binary_key(store.binary_key),
            token: None,
            value: Value::Whole(body),
        };
        let mut joined = Vec::new();
        if let Some(old) = self.live {
            if joins {
                let value = old.value.to_vec();
                joined = match store.mode {
                    StoreMode::Append => [&value[..], body].concat(),
                    _ => [body, &value[..]].concat(),
                };
                new.deadline = old.deadline;
                new.flags = if old.is_placeholder() { 0 } else { old.flags };
            } else if older {
                new.deadline = old.deadline;
                new.marks |= Marks::STALE_BIT | old.marks & Marks::WON_BIT;
            }
        }
        if joins && self.live.is_some() {
            new.value = Value::Whole(&joined);
        }
        self.change(new);
        let value_bytes = new.value.len() as u32;
        self.reply(&Response::Stored { cas: self.new_cas(), value_bytes });
    }

    fn call(&mut self, call: &Call<'_>) {
        let value_bytes = self.live.map_or(0, |live| live.value.len());
        if call.function.returns_value() && value_bytes > call.reply_limit.0 as usize {
            let value_bytes = value_bytes as u32;
            return self.reply(&Response::ReplyTooLarge { value_bytes, request: &[] });
        }
        if call.function == KeyCommand::GetDel {
            self.get(&Get::default());
            if self.live.is_some() {
                self.remove();
            }
            return;
        }
        let item = self.live.map(|live| Item {
            value_type: ringlane_types::ValueType::String,
            value: live.value,
            flags: live.flags,
            deadline: live.deadline,
            frequency: None,
        });
        let context = CallContext { now: self.now, value_bytes_max: usize::MAX, default_ttl: None };
        let mut scratch = Scratch::default();
        let change = run(call, item.as_ref(), &context, &mut scratch);
        match (change.without_extension(item.as_ref(), &mut scratch), self.live) {
            (Change::Extend { .. }, _) => unreachable!("it has become a replacement"),
            (Change::Nothing, _) | (Change::Remove | Change::Expire(_), None) => {}
            (Change::Remove, Some(_)) => self.remove(),
            (Change::Expire(deadline), Some(live)) => self.change(Live { deadline, ..live }),
            (Change::Replace { flags, deadline }, _) => {
                let value = Value::Whole(new_value(call, &scratch));
                self.change(Live {
                    deadline,
                    flags,
                    marks: 0,
                    token: None,
                    form: Form::STRING,
                    value,
                });
            }
            (Change::Overwrite { at }, live) => {
                let live = live.expect("a part of it is overwritten");
                let mut value = live.value.to_vec();
                value[at..at + scratch.value.len()].copy_from_slice(&scratch.value);
                self.change(Live { value: Value::Whole(&value), ..live });
            }
        }
        self.reply(&Response::Data(EncodedResp(&scratch.reply)));
    }

    fn delete(&mut self, delete: &Delete) {
        let Some(live) = self.live else { return self.reply(&Response::NotFound) };
        if delete.compare.is_some_and(|token| token == 0 || token != self.cas) {
            return self.reply(&Response::Exists);
        }
        let stale = if delete.invalidate { Marks::STALE_BIT } else { 0 };
        if let Some(flags) = delete.empty {
            let deadline = delete.deadline.unwrap_or(Deadline::NEVER);
            let marks = live.marks & Marks::BINARY_KEY_BIT | stale;
            self.change(Live {
                deadline,
                flags,
                marks,
                token: None,
                form: Form::STRING,
                value: NOTHING,
            });
        } else if delete.invalidate {
            let deadline = delete.deadline.unwrap_or(live.deadline);
            let marks = live.marks & !Marks::WON_BIT | stale;
            self.change(Live { deadline, marks, ..live });
        } else {
            self.remove();
        }
        self.reply(&Response::Deleted);
    }

    fn arithmetic(&mut self, arithmetic: &Arithmetic) {
        let (number, before, mut after) = match (self.live, arithmetic.create) {
            (None, None) => return self.reply(&Response::NotFound),
            (None, Some((initial, deadline))) => {
                let marks = binary_key(arithmetic.binary_key);
                let live = Live {
                    form: Form::STRING,
                    deadline,
                    flags: 0,
                    marks,
                    token: None,
                    value: NOTHING,
                };
                (initial, Live { deadline: Deadline::NEVER, ..live }, live)
            }
            (Some(live), _) => {
                let differs = |token| token != 0 && token != self.cas;
                if !live.value.is_empty() && arithmetic.compare.is_some_and(differs) {
                    return self.reply(&Response::Exists);
                }
                let Some(old) = number_in(&live.value.to_vec()) else {
                    return self.reply(&Response::NonNumeric);
                };
                let number = match arithmetic.decrement {
                    true => old.saturating_sub(arithmetic.delta),
                    false => old.wrapping_add(arithmetic.delta),
                };
                let deadline = arithmetic.touch.unwrap_or(live.deadline);
                (number, live, Live { deadline, ..live })
            }
        };
        // A longer number is a new value.
        let text = number.to_string();
        if text.len() > before.value.len() {
            after.marks &= Marks::BINARY_KEY_BIT;
        }
        after.value = Value::Whole(text.as_bytes());
        self.change(after);
        let number = Number {
            value: number,
            key: self.key,
            cas: self.new_cas(),
            deadline: after.deadline,
            deadline_before: before.deadline,
            created: self.live.is_none(),
            binary_key: after.marks & Marks::BINARY_KEY_BIT != 0,
        };
        self.reply(&Response::Number(number));
    }
}

/// The number a value begins with, as memcached reads it: blanks, perhaps a plus, digits, and then
/// a blank or the end.
fn number_in(value: &[u8]) -> Option<u64> {
    let blank = |byte: u8| matches!(byte, b' ' | b'\t'..=b'\r');
    let start = value.iter().position(|&byte| !blank(byte))?;
    let text = &value[start..];
    let text = text.strip_prefix(b"+").unwrap_or(text);
    let digits = text.split(|&byte| blank(byte)).next()?;
    let all_digits = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    all_digits.then(|| core::str::from_utf8(digits).ok()?.parse().ok())?
}
