//! A naive reference model of a shard: a map, with the rules written as plainly as possible.
//!
//! The model ignores memory. The shard must give the same responses, with two exceptions that `run`
//! allows for: an item may be missing if the shard has evicted since the item was stored, and a
//! store may run out of memory. CAS tokens that the shard chooses are learnt from its responses and
//! checked to be fresh.

mod run;

pub(crate) use run::Input;
pub use run::{run, run_colliding};

use std::collections::HashMap;

use ringlane_functions::{CallContext, Change, Item, Scratch, new_value};
use ringlane_shard::counters::Counters;
use ringlane_types::call::{Call, KeyCommand};
use ringlane_types::request::placeholder::{self, Encounter};
use ringlane_types::request::{
    Arithmetic, Body, Delete, Get, Marks, Operation, Purpose, Response, Store, StoreMode, Value,
};
use ringlane_types::time::{Deadline, Instant};
/// A CAS token as the model knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cas {
    /// This one.
    Exactly(u64),
    /// One that the shard chooses now.
    Fresh,
}

/// A shard's response, or the response that the model expects, in owned form.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Reply {
    Hit(Found),
    Miss,
    Stored {
        cas: Cas,
        value_bytes: u32,
    },
    NotStored,
    Exists,
    NotFound,
    Deleted,
    Number {
        value: u64,
        cas: Cas,
        deadline: Deadline,
        deadline_before: Deadline,
        created: bool,
        binary_key: bool,
    },
    NonNumeric,
    TooLarge,
    OutOfMemory,
    NotCreated,
    Data(Vec<u8>),
}

/// A value that shows only its beginning.
#[derive(Clone, PartialEq, Eq)]
struct Shown(Vec<u8>);

impl std::fmt::Debug for Shown {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let start = self.0[..self.0.len().min(12)].escape_ascii();
        write!(formatter, "{} bytes {start}", self.0.len())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Found {
    value: Shown,
    flags: u32,
    cas: Cas,
    deadline: Deadline,
    deadline_before: Deadline,
    idle_seconds: u32,
    marks: Marks,
}

impl Reply {
    /// What `response` says; also checks what it says about the key.
    fn of(response: &Response<'_>, key: &[u8]) -> Self {
        match response {
            Response::Hit(hit) => {
                assert_eq!(hit.key, key);
                let pieces = hit.value.parts().map(<[u8]>::len).sum::<usize>();
                assert_eq!(hit.value.len(), pieces);
                assert!(hit.item_bytes as usize >= key.len() + hit.value.len() + 16);
                assert!(!matches!(hit.value, Value::Whole(bytes) if bytes.len() > 32 << 10));
                Reply::Hit(Found {
                    value: Shown(hit.value.to_vec()),
                    flags: hit.flags,
                    cas: Cas::Exactly(hit.cas),
                    deadline: hit.deadline,
                    deadline_before: hit.deadline_before,
                    idle_seconds: hit.idle_seconds,
                    marks: hit.marks,
                })
            }
            Response::Miss => Reply::Miss,
            Response::Stored { cas, value_bytes } => {
                Reply::Stored { cas: Cas::Exactly(*cas), value_bytes: *value_bytes }
            }
            Response::NotStored => Reply::NotStored,
            Response::Exists => Reply::Exists,
            Response::NotFound => Reply::NotFound,
            Response::Deleted => Reply::Deleted,
            Response::Number(number) => {
                assert_eq!(number.key, key);
                Reply::Number {
                    value: number.value,
                    cas: Cas::Exactly(number.cas),
                    deadline: number.deadline,
                    deadline_before: number.deadline_before,
                    created: number.created,
                    binary_key: number.binary_key,
                }
            }
            Response::NonNumeric => Reply::NonNumeric,
            Response::TooLarge => Reply::TooLarge,
            Response::OutOfMemory => Reply::OutOfMemory,
            Response::NotCreated => Reply::NotCreated,
            Response::Data(data) => Reply::Data(data.0.to_vec()),
            Response::QuorumNotReached { .. }
            | Response::Uncertain
            | Response::Busy
            | Response::Loading
            | Response::Unlogged
            | Response::Backing(_)
            | Response::Forbidden => {
                unreachable!("a shard knows of no other replicas")
            }
            Response::WrongType => unreachable!("the model has strings only"),
            Response::ReplyTooLarge { .. } => unreachable!("the model's reads are not limited"),
        }
    }

    fn cas(&self) -> Option<Cas> {
        match self {
            Reply::Hit(found) => Some(found.cas),
            Reply::Stored { cas, .. } | Reply::Number { cas, .. } => Some(*cas),
            _ => None,
        }
    }

    /// Copies from `other` the values that the model cannot predict: a CAS token that the shard
    /// chose, or a distant deadline that is stored in whole seconds.
    fn allowing_for(mut self, other: &Reply) -> Self {
        let seconds = |mine: &mut Deadline, theirs: &Deadline| {
            if mine.as_millis() / 1000 * 1000 == theirs.as_millis() {
                *mine = *theirs;
            }
        };
        match (&mut self, other) {
            (Reply::Hit(mine), Reply::Hit(theirs)) => {
                if mine.cas == Cas::Fresh {
                    mine.cas = theirs.cas;
                }
                seconds(&mut mine.deadline, &theirs.deadline);
                seconds(&mut mine.deadline_before, &theirs.deadline_before);
            }
            (Reply::Stored { cas: mine, .. }, Reply::Stored { cas: theirs, .. })
                if *mine == Cas::Fresh =>
            {
                *mine = *theirs;
            }
            (
                Reply::Number { cas: mine, deadline, deadline_before, .. },
                Reply::Number { cas: theirs, deadline: after, deadline_before: before, .. },
            ) => {
                if *mine == Cas::Fresh {
                    *mine = *theirs;
                }
                seconds(deadline, after);
                seconds(deadline_before, before);
            }
            _ => {}
        }
        self
    }
}

#[derive(Clone, Debug)]
struct ModelItem {
    value: Vec<u8>,
    flags: u32,
    deadline: Deadline,
    cas: Cas,
    fetched: bool,
    stale: bool,
    won: bool,
    binary_key: bool,
    used: Instant,
    /// The shard's evictions when the item was stored.
    evictions: u64,
}

impl ModelItem {
    fn is_placeholder(&self) -> bool {
        self.value.is_empty() && self.flags == placeholder::FLAGS && (self.won || self.stale)
    }
}

/// The naive shard.
struct Model {
    items: HashMap<Vec<u8>, ModelItem>,
    item_bytes_max: u64,
    counters: Counters,
    /// What the shard has evicted so far.
    evictions: u64,
    /// Bits of access times that are the policy's.
    frequency_mask: u32,
    /// The items are of another database than the first, which has a place in them.
    is_extended: bool,
}

impl Model {
    fn new(item_bytes_max: u64, frequency_mask: u32) -> Self {
        Self {
            items: HashMap::new(),
            item_bytes_max,
            frequency_mask,
            counters: Counters::default(),
            evictions: 0,
            is_extended: false,
        }
    }

    fn expire(&mut self, now: Instant) {
        self.items.retain(|_, item| !item.deadline.is_past(now));
    }

    fn execute(&mut self, key: &[u8], operation: &Operation<'_>, now: Instant) -> Reply {
        self.expire(now);
        let hidden = self.hide_placeholder(key, operation);
        let reply = match operation {
            Operation::Get(get) => self.get(key, get, now),
            Operation::Store(store) => self.store(key, store, now),
            Operation::Delete(delete) => self.delete(key, delete, now),
            Operation::Arithmetic(arithmetic) => self.arithmetic(key, arithmetic, now),
            Operation::Call(call) => self.call(key, call, now),
        };
        self.items.extend(hidden);
        self.items.retain(|_, item| !item.deadline.is_past(now));
        reply
    }

    /// Takes away a placeholder that `operation` must not find. Returns it if it is to stay.
    fn hide_placeholder(
        &mut self,
        key: &[u8],
        operation: &Operation<'_>,
    ) -> Option<(Vec<u8>, ModelItem)> {
        let item = self.items.get(key).filter(|item| item.is_placeholder())?;
        if matches!(operation, Operation::Store(Store { value: Body::Bytes(value), .. }) if !self.fits(value.len()))
        {
            return None;
        }
        let version = if let Cas::Exactly(cas) = item.cas { cas } else { u64::MAX };
        match operation.encounter(version) {
            Encounter::Finds => None,
            Encounter::Misses => self.items.remove_entry(key),
            Encounter::Revokes => self.items.remove_entry(key).and(None),
        }
    }

    fn get(&mut self, key: &[u8], get: &Get, now: Instant) -> Reply {
        let mut created = false;
        if !self.items.contains_key(key)
            && let Some(vivify) = get.vivify
        {
            let mut item = self.item(b"", placeholder::FLAGS, vivify.deadline, vivify.cas, now);
            if vivify.cas == Some(0) {
                item.cas = Cas::Exactly(0);
            }
            item.binary_key = vivify.binary_key;
            self.items.insert(key.to_vec(), item);
            self.counters.total_items += 1;
            created = true;
        }
        let Some(item) = self.items.get_mut(key) else {
            count_miss(get, &mut self.counters);
            return Reply::Miss;
        };
        count_hit(get, created, &mut self.counters);
        let before = item.clone();
        if let Some(touch) = get.touch
            && !created
        {
            item.deadline = touch;
        }
        let judged = if get.refresh_first { before.deadline } else { item.deadline };
        let soon = get
            .refresh_below_seconds
            .zip(judged.seconds_left(now))
            .is_some_and(|(below, left)| left < below as u64);
        let won = created || !item.won && (get.lease && item.stale || soon);
        item.won |= won;
        if !get.no_use {
            item.used = now;
            item.fetched = true;
        }
        // Some policies keep only the upper bits of it.
        let used = before.used.as_millis() >> 3 & !u64::from(self.frequency_mask);
        Reply::Hit(Found {
            value: Shown(item.value.clone()),
            flags: item.flags,
            cas: item.cas,
            deadline: item.deadline,
            deadline_before: if created { Deadline::NEVER } else { before.deadline },
            idle_seconds: ((now.as_millis() >> 3) - used) as u32 / 125,
            marks: Marks::default()
                .with(Marks::FETCHED, before.fetched)
                .with(Marks::STALE, item.stale)
                .with(Marks::WON, won)
                .with(Marks::WIN_SENT, before.won)
                .with(Marks::BINARY_KEY, item.binary_key),
        })
    }

    fn store(&mut self, key: &[u8], store: &Store<'_>, now: Instant) -> Reply {
        let Body::Bytes(value) = store.value else { unreachable!("the model gets bytes") };
        if !self.fits(value.len()) {
            self.counters.store_too_large += 1;
            if store.refusal_removes {
                self.items.remove(key);
            }
            return Reply::TooLarge;
        }
        self.counters.cmd_set += 1;
        let joins = matches!(store.mode, StoreMode::Append | StoreMode::Prepend);
        let compare = match store.mode {
            StoreMode::Add => None,
            _ => store.compare.filter(|&cas| cas != 0 || !joins),
        };
        let Some(old) = self.items.get(key).cloned() else {
            self.counters.cas_misses += u64::from(compare.is_some());
            return match store.mode {
                StoreMode::Set | StoreMode::Replace if compare.is_some() => Reply::NotFound,
                StoreMode::Replace => Reply::NotStored,
                StoreMode::Append | StoreMode::Prepend => match store.vivify {
                    Some(deadline) => self.place(key, store, value, deadline, now),
                    None => Reply::NotStored,
                },
                StoreMode::Set | StoreMode::Add => {
                    self.place(key, store, value, store.deadline, now)
                }
            };
        };
        if store.mode == StoreMode::Add {
            let item = self.items.get_mut(key).expect("it is there");
            item.used = now;
            item.fetched = true;
            return Reply::NotStored;
        }
        let mut stale = false;
        if let Some(cas) = compare {
            let Cas::Exactly(current) = old.cas else { unreachable!("tokens are learnt at once") };
            stale = !joins && store.accept_older && cas < current;
            if cas != current && !stale {
                self.counters.cas_badval += 1;
                return Reply::Exists;
            }
            self.counters.cas_hits += 1;
        }
        if !joins {
            let deadline = if stale { old.deadline } else { store.deadline };
            let reply = self.place(key, store, value, deadline, now);
            if let Some(item) = self.items.get_mut(key) {
                item.stale = stale;
                item.won = stale && old.won;
            }
            return reply;
        }
        let joined = match store.mode {
            StoreMode::Append => [&old.value, value].concat(),
            _ => [value, &old.value].concat(),
        };
        if !self.fits(joined.len()) {
            return Reply::NotStored;
        }
        let kept = Store { flags: if old.is_placeholder() { 0 } else { old.flags }, ..*store };
        self.place(key, &kept, &joined, old.deadline, now)
    }

    fn place(
        &mut self,
        key: &[u8],
        store: &Store<'_>,
        value: &[u8],
        deadline: Deadline,
        now: Instant,
    ) -> Reply {
        let mut item = self.item(value, store.flags, deadline, store.cas, now);
        item.binary_key = store.binary_key;
        let reply = Reply::Stored { cas: item.cas, value_bytes: value.len() as u32 };
        self.items.insert(key.to_vec(), item);
        self.counters.total_items += 1;
        reply
    }

    fn item(
        &self,
        value: &[u8],
        flags: u32,
        deadline: Deadline,
        cas: Option<u64>,
        now: Instant,
    ) -> ModelItem {
        ModelItem {
            value: value.to_vec(),
            flags,
            deadline,
            cas: cas.filter(|&cas| cas != 0).map_or(Cas::Fresh, Cas::Exactly),
            fetched: false,
            stale: false,
            won: false,
            binary_key: false,
            used: now,
            evictions: self.evictions,
        }
    }

    fn call(&mut self, key: &[u8], call: &Call<'_>, now: Instant) -> Reply {
        if call.function == KeyCommand::GetDel {
            let inspect = Get { purpose: Purpose::Inspect, no_use: true, ..Get::default() };
            let found = self.get(key, &inspect, now);
            match self.items.remove(key) {
                Some(_) => self.counters.delete_hits += 1,
                None => self.counters.delete_misses += 1,
            }
            return found;
        }
        let old = self.items.get(key).cloned();
        let item = old.as_ref().map(|old| Item {
            value_type: ringlane_types::ValueType::String,
            value: Value::Whole(&old.value),
            flags: old.flags,
            deadline: old.deadline,
            frequency: None,
        });
        let value_bytes_max = self.item_bytes_max as usize;
        let mut scratch = Scratch::default();
        let change = ringlane_functions::run(
            call,
            item.as_ref(),
            &CallContext { now, value_bytes_max, default_ttl: None },
            &mut scratch,
        );
        let change = change.without_extension(item.as_ref(), &mut scratch);
        // Asking for the type of a value is no use of it.
        let is_use = call.function != ringlane_types::call::KeyCommand::Object;
        if let Some(item) = self.items.get_mut(key).filter(|_| is_use) {
            item.used = now;
            item.fetched = true;
            match change {
                Change::Expire(deadline) => {
                    (item.deadline, item.cas) = (deadline, Cas::Fresh);
                }
                Change::Overwrite { at } => {
                    item.value[at..at + scratch.value.len()].copy_from_slice(&scratch.value);
                    item.cas = Cas::Fresh;
                }
                _ => {}
            }
        }
        match change {
            Change::Remove => drop(self.items.remove(key)),
            Change::Replace { flags, deadline } => {
                let item = self.item(new_value(call, &scratch), flags, deadline, None, now);
                self.items.insert(key.to_vec(), item);
                self.counters.total_items += u64::from(!deadline.is_past(now));
            }
            _ => {}
        }
        Reply::Data(scratch.reply)
    }

    fn delete(&mut self, key: &[u8], delete: &Delete, now: Instant) -> Reply {
        let Some(old) = self.items.get(key).cloned() else {
            self.counters.delete_misses += 1;
            return Reply::NotFound;
        };
        if delete.compare.is_some_and(|cas| cas == 0 || Cas::Exactly(cas) != old.cas) {
            self.counters.delete_misses += 1;
            return Reply::Exists;
        }
        self.counters.delete_hits += u64::from(!delete.invalidate);
        let asked = delete.cas.filter(|&cas| cas != 0);
        if let Some(flags) = delete.empty {
            let deadline = delete.deadline.unwrap_or(Deadline::NEVER);
            let mut item = self.item(b"", flags, deadline, asked, now);
            if asked.is_none() && !delete.invalidate {
                item.cas = old.cas;
            }
            item.stale = delete.invalidate;
            item.binary_key = old.binary_key;
            self.items.insert(key.to_vec(), item);
            self.counters.total_items += u64::from(!deadline.is_past(now));
        } else if delete.invalidate {
            let item = self.items.get_mut(key).expect("it is there");
            item.deadline = delete.deadline.unwrap_or(item.deadline);
            item.cas = asked.map_or(Cas::Fresh, Cas::Exactly);
            item.stale = true;
            item.won = false;
        } else {
            self.items.remove(key);
        }
        Reply::Deleted
    }

    fn arithmetic(&mut self, key: &[u8], arithmetic: &Arithmetic, now: Instant) -> Reply {
        let counters = &mut self.counters;
        let Some(old) = self.items.get(key).cloned() else {
            let Some((value, deadline)) = arithmetic.create else {
                match arithmetic.decrement {
                    true => counters.decr_misses += 1,
                    false => counters.incr_misses += 1,
                }
                return Reply::NotFound;
            };
            let text = value.to_string();
            let mut item = self.item(text.as_bytes(), 0, deadline, arithmetic.cas, now);
            if arithmetic.cas == Some(0) {
                item.cas = Cas::Exactly(0);
            }
            item.binary_key = arithmetic.binary_key;
            let (cas, binary_key) = (item.cas, item.binary_key);
            self.items.insert(key.to_vec(), item);
            self.counters.total_items += 1;
            return Reply::Number {
                value,
                cas,
                deadline,
                deadline_before: Deadline::NEVER,
                created: true,
                binary_key,
            };
        };
        // Values too long for half a page are chained. The driver's shards have pages of 64 KiB.
        let head = if old.flags == 0 { 36 } else { 40 }
            + if self.is_extended || key.len() > 250 { 4 } else { 0 };
        if old.value.is_empty() || head + key.len() + old.value.len() > 32 << 10 {
            return Reply::NonNumeric;
        }
        if arithmetic.compare.is_some_and(|cas| cas != 0 && Cas::Exactly(cas) != old.cas) {
            return Reply::Exists;
        }
        let Some(number) = number_in(&old.value) else { return Reply::NonNumeric };
        let value = match arithmetic.decrement {
            true => number.saturating_sub(arithmetic.delta),
            false => number.wrapping_add(arithmetic.delta),
        };
        match arithmetic.decrement {
            true => counters.decr_hits += 1,
            false => counters.incr_hits += 1,
        }
        let text = value.to_string();
        let grows = text.len() > old.value.len();
        counters.total_items += u64::from(text.len() != old.value.len());
        let item = self.items.get_mut(key).expect("it is there");
        item.value = text.into();
        item.cas = arithmetic.cas.filter(|&cas| cas != 0).map_or(Cas::Fresh, Cas::Exactly);
        item.used = now;
        if grows {
            (item.fetched, item.stale, item.won) = (false, false, false);
            item.evictions = self.evictions;
        }
        item.deadline = arithmetic.touch.unwrap_or(item.deadline);
        Reply::Number {
            value,
            cas: item.cas,
            deadline: item.deadline,
            deadline_before: old.deadline,
            created: false,
            binary_key: item.binary_key,
        }
    }

    fn fits(&self, value_bytes: usize) -> bool {
        value_bytes <= self.item_bytes_max as usize
    }
}

fn count_miss(get: &Get, counters: &mut Counters) {
    match get.purpose {
        Purpose::Touch if !get.lease => {
            counters.cmd_touch += 1;
            counters.touch_misses += 1;
        }
        Purpose::Get | Purpose::Touch => {
            counters.cmd_get += 1;
            counters.get_misses += 1;
        }
        Purpose::Inspect => {}
        Purpose::Describe => counters.cmd_meta += 1,
    }
}

fn count_hit(get: &Get, created: bool, counters: &mut Counters) {
    match get.purpose {
        Purpose::Inspect => {}
        Purpose::Describe => counters.cmd_meta += 1,
        Purpose::Get if get.touch.is_none() || created => {
            counters.cmd_get += 1;
            counters.get_hits += 1;
        }
        Purpose::Get | Purpose::Touch => {
            counters.cmd_touch += 1;
            counters.touch_hits += 1;
        }
    }
}

/// The number a value begins with, read another way than the shard reads it.
fn number_in(value: &[u8]) -> Option<u64> {
    let text = String::from_utf8_lossy(value);
    let text = text.trim_start_matches([' ', '\t', '\n', '\x0b', '\x0c', '\r']);
    let text = text.strip_prefix('+').unwrap_or(text);
    let digits = text.split([' ', '\t', '\n', '\x0b', '\x0c', '\r']).next()?;
    digits.bytes().all(|byte| byte.is_ascii_digit()).then(|| digits.parse().ok())?
}
