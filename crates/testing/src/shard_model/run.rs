//! Drives a shard and the model with the same operations, read from arbitrary bytes.

use super::{Cas, Model, ModelItem, Reply};
use ringlane_shard::counters::Counters;
use ringlane_shard::{Eviction, ScanCursor, Shard, ShardConfig, StageRefusal, Staging};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::key::{Database, Databases};
use ringlane_types::request::{
    Arithmetic, Body, Delete, Get, ItemRef, Operation, Purpose, Request, Response, Store,
    StoreMode, Vivify,
};
use ringlane_types::time::{Deadline, Instant};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

mod input;
mod pins;
mod self_eviction;

pub(crate) use input::Input;

/// Interprets `bytes` as a configuration and operations, executes them on a shard and on the model,
/// and panics if the two disagree or an invariant breaks. Any bytes are valid input.
pub fn run(bytes: &[u8]) {
    run_with(&HashSecret::of_seed(11), bytes);
}

/// The same where all keys of seven bytes that begin with the same four have one hash.
pub fn run_colliding(bytes: &[u8]) {
    run_with(&HashSecret::drawn(|| 0), bytes);
}

fn run_with(secret: &HashSecret, bytes: &[u8]) {
    let mut input = Input(bytes);
    let choice = input.byte();
    let config = ShardConfig {
        memory_bytes: [1 << 20, 1 << 20, 2 << 20, 4 << 20][choice as usize & 3],
        item_bytes_max: [64 << 10, 512 << 10, 100 << 10, 1 << 10][choice as usize >> 2 & 3],
        eviction: match choice >> 4 & 3 {
            0 => [Eviction::Adaptive, Eviction::Adaptive, Eviction::Adaptive, Eviction::Lru]
                [choice as usize >> 2 & 3],
            1 => [Eviction::None, Eviction::None, Eviction::VolatileLru, Eviction::VolatileRandom]
                [choice as usize >> 2 & 3],
            2 => [Eviction::Fifo, Eviction::Random, Eviction::Ttl, Eviction::Lfu]
                [choice as usize >> 2 & 3],
            _ => [Eviction::S3Fifo, Eviction::S3Fifo, Eviction::Lfu, Eviction::VolatileLfu]
                [choice as usize >> 2 & 3],
        },
    };
    let now = Instant::from_millis(1_700_000_000_000 + input.byte() as u64 * 77_777_777);
    let mut pair = Pair::new(&config, secret, 1 + (choice >> 6) as u32, now);
    while !input.0.is_empty() {
        pair.step(&mut input);
    }
    pair.finish();
}

struct Pair<'a> {
    shard: Shard,
    secret: &'a HashSecret,
    model: Model,
    evicts: bool,
    now: Instant,
    /// The latest CAS token that the shard chose.
    last_cas: u64,
    core: u64,
    core_count: u64,
    /// The database that everything happens in now.
    database: Database,
    /// What the others hold.
    others: HashMap<Database, HashMap<Vec<u8>, ModelItem>>,
    /// Items that are being sent.
    pins: HashMap<ItemRef, pins::Pinned>,
    filler: u32,
}

impl<'a> Pair<'a> {
    /// An empty shard, which is the last of `core_count`, and its model.
    fn new(config: &ShardConfig, secret: &'a HashSecret, core_count: u32, now: Instant) -> Self {
        let shard = Shard::new(config, Rc::new(secret.clone()), core_count - 1, core_count);
        Self {
            model: Model::new(config.item_bytes_max as u64, shard.frequency_mask()),
            shard,
            secret,
            evicts: config.eviction.evicts_any_key(),
            now,
            last_cas: 0,
            core: core_count as u64 - 1,
            core_count: core_count as u64,
            database: Database::FIRST,
            others: HashMap::new(),
            pins: HashMap::new(),
            filler: 0,
        }
    }

    fn step(&mut self, input: &mut Input<'_>) {
        match input.byte() % 34 {
            0..=5 => self.get(input),
            6..=14 => self.store(input),
            15..=16 => self.delete(input),
            17..=19 => self.arithmetic(input),
            20..=22 => self.advance(input),
            23 => {
                let budget = 1 + input.byte() as u32 * 8;
                self.shard.maintain(self.now, budget);
                // What was never used may be given back, after which it is zeroes.
                while let Some(memory) = self.shard.take_surplus() {
                    memory.fill(0);
                }
                self.shard.untouched_mut().fill(0);
            }
            24 => {
                self.flush();
                if input.byte() < 64 {
                    self.flush_often(input);
                }
            }
            25 => self.pin(input),
            26 => self.fill(input),
            27 => self.scan(),
            28 => {
                let (from, to) = (input.byte() as i32 % 40 - 1, input.byte() as i32 % 40);
                self.shard.reassign_page(from, to);
            }
            29 => {
                let bytes = (self.shard.gauges().memory_bytes_max, 1 << 20, 2 << 20);
                let bytes = [bytes.0, bytes.1, bytes.2][input.byte() as usize % 3];
                self.shard.set_memory_limit(bytes);
            }
            30 => self.call(input),
            31 => {
                let number = [0, 0, 1, 15][input.byte() as usize & 3];
                self.select(Database::new(number).expect("there are 16"));
            }
            _ => self.shard.check_invariants(),
        }
        self.check_pins();
    }

    /// Goes on in another database.
    fn select(&mut self, database: Database) {
        let left = std::mem::take(&mut self.model.items);
        self.others.insert(self.database, left);
        self.database = database;
        self.model.items = self.others.remove(&database).unwrap_or_default();
        self.model.is_extended = database != Database::FIRST;
        self.model.expire(self.now);
    }

    /// Flushes this database, which leaves the others.
    fn flush(&mut self) {
        self.shard.flush(Databases::only(self.database));
        self.model.items.clear();
    }

    fn hash(&self, key: &[u8]) -> KeyHash {
        KeyHash::of(key, self.secret).in_database(self.database)
    }

    fn finish(mut self) {
        self.shard.check_invariants();
        let mut pins = Vec::from_iter(std::mem::take(&mut self.pins));
        pins.sort_by_key(|(item, _)| *item);
        for item in pins {
            (0..item.1.count).for_each(|_| self.shard.unpin(item.0));
        }
        self.shard.check_invariants();
        self.select(Database::FIRST);
        self.scan();
        // Everything goes, and nothing stays behind.
        self.shard.flush(Databases::ALL);
        // Twice, for a sweep under way may have passed what was pinned.
        while self.shard.maintain(self.now, 1000) {}
        while self.shard.maintain(self.now, 1000) {}
        self.shard.check_invariants();
        let gauges = self.shard.gauges();
        assert_eq!((gauges.items, gauges.flushed_items, gauges.item_bytes), (0, 0, 0));
        assert_eq!((gauges.ttl_items, gauges.chunk_bytes), (0, 0));
    }

    /// Flushes so often that no epoch is left, with something stored in between.
    fn flush_often(&mut self, input: &mut Input<'_>) {
        for _ in 0..17 {
            self.fill(input);
            self.store(input);
            self.flush();
        }
        self.shard.check_invariants();
    }

    fn get(&mut self, input: &mut Input<'_>) {
        let key = input.key();
        let options = input.byte();
        let mut get = Get {
            purpose: [Purpose::Get, Purpose::Touch, Purpose::Inspect, Purpose::Describe]
                [options as usize & 3],
            no_use: options & 4 != 0,
            lease: options & 8 != 0,
            ..Get::default()
        };
        if options & 16 != 0 {
            get.touch = Some(input.deadline(self.now));
        }
        if options & 32 != 0 {
            let (deadline, cas) = (input.deadline(self.now), input.cas(self, &key));
            get.vivify = Some(Vivify { deadline, cas, binary_key: options & 64 != 0 });
        }
        if options & 128 != 0 {
            let seconds = input.short();
            get.refresh_below_seconds = Some(seconds as u32);
            get.refresh_first = seconds & 1 == 1;
        }
        self.execute(&key, Operation::Get(get), None);
    }

    fn store(&mut self, input: &mut Input<'_>) {
        let key = input.key();
        let value = input.value();
        let options = input.byte();
        let mode = [StoreMode::Set, StoreMode::Add, StoreMode::Replace, StoreMode::Append]
            [options as usize & 3];
        let prepends = mode == StoreMode::Append && options & 4 != 0;
        let mut store = Store {
            mode: if prepends { StoreMode::Prepend } else { mode },
            refusal_removes: options & 8 != 0,
            binary_key: options & 16 != 0,
            flags: if options & 32 != 0 { input.short() as u32 } else { 0 },
            ..Store::set(&value)
        };
        if options & 64 != 0 {
            store.deadline = input.deadline(self.now);
        }
        if options & 128 != 0 {
            let more = input.byte();
            store.compare = (more & 1 != 0).then(|| input.cas(self, &key)).flatten();
            store.accept_older = more & 2 != 0;
            store.cas = (more & 4 != 0).then(|| input.cas(self, &key)).flatten();
            store.vivify = (more & 8 != 0).then(|| input.deadline(self.now));
            if more & 16 != 0 {
                return self.store_staged(&key, &store, &value, more);
            }
        }
        self.execute(&key, Operation::Store(store), None);
    }

    /// Receives the value into place, perhaps announced otherwise than it is stored.
    fn store_staged(&mut self, key: &[u8], store: &Store<'_>, value: &[u8], choice: u8) {
        let (flags, deadline) = match choice & 32 {
            0 => (store.flags, store.deadline),
            _ => (!store.flags, Deadline::NEVER),
        };
        let mut staging =
            Staging::new(key.len(), flags, deadline, value.len() as u32).in_database(self.database);
        let slice = 1 + u32::from(choice & 15);
        let staged = loop {
            match self.shard.make_space(&mut staging, slice, self.now).transpose() {
                Some(staged) => break staged,
                None => self.shard.check_invariants(),
            }
        };
        match staged {
            Ok(staged) => {
                let mut rest = value;
                for span in self.shard.staged_spans(&staged).collect::<Vec<_>>() {
                    let (part, more) = rest.split_at(span.bytes as usize);
                    let start = span.offset as usize;
                    self.shard.staged_mut(start..start + part.len()).copy_from_slice(part);
                    rest = more;
                }
                assert!(rest.is_empty());
                self.record_evictions();
                if choice & 192 == 192 {
                    self.shard.check_invariants();
                    self.shard.discard(staged);
                    return;
                }
                let store = Store { value: Body::Staged(staged), ..*store };
                self.execute(key, Operation::Store(store), Some(value));
            }
            Err(refusal) => {
                let fits = self.model.fits(value.len());
                assert_eq!(refusal == StageRefusal::TooLarge, !fits);
                if !fits {
                    let store = Store { value: Body::Refused(value.len() as u64), ..*store };
                    self.execute(key, Operation::Store(store), Some(value));
                }
            }
        }
    }

    /// A read without side effects. Only a description finds a placeholder.
    fn inspection(&self, key: &[u8]) -> Get {
        let is_placeholder = self.model.items.get(key).is_some_and(|it| it.is_placeholder());
        let purpose = if is_placeholder { Purpose::Describe } else { Purpose::Inspect };
        Get { purpose, no_use: true, ..Get::default() }
    }

    fn delete(&mut self, input: &mut Input<'_>) {
        let key = input.key();
        let options = input.byte();
        let delete = Delete {
            compare: (options & 1 != 0).then(|| input.cas(self, &key)).flatten(),
            invalidate: options & 2 != 0,
            deadline: (options & 4 != 0).then(|| input.deadline(self.now)),
            empty: (options & 24 == 24).then(|| input.byte() as u32),
            cas: (options & 32 != 0).then(|| input.cas(self, &key)).flatten(),
        };
        self.execute(&key, Operation::Delete(delete), None);
        // The response does not contain the new token.
        let inspect = self.inspection(&key);
        self.execute(&key, Operation::Get(inspect), None);
    }

    fn call(&mut self, input: &mut Input<'_>) {
        let key = input.key();
        // The model knows strings only, whose functions come first.
        let known = KeyCommand::ALL.iter().take_while(|it| **it != KeyCommand::CopyOut).count();
        let function = KeyCommand::ALL[input.byte() as usize % known];
        let mut list = Vec::new();
        for _ in 0..input.byte() % 5 {
            let number = i64::from(input.byte()) - 60;
            match input.byte() % 12 {
                0..=3 => Arguments::push(&mut list, number.to_string().as_bytes()),
                4 => Arguments::push(&mut list, (number * 600).to_string().as_bytes()),
                5..=7 => Arguments::push(&mut list, &input.value()),
                8 => {
                    Arguments::push(&mut list, b"PXAT");
                    let deadline = input.deadline(self.now).as_millis().to_string();
                    Arguments::push(&mut list, deadline.as_bytes());
                }
                9 => Arguments::push(&mut list, b"KEEPTTL"),
                10 => Arguments::push(&mut list, b"XX"),
                _ => Arguments::push(&mut list, b"GET"),
            }
        }
        if function == KeyCommand::Expire {
            list.clear();
            let deadline = input.deadline(self.now).as_millis().to_string();
            Arguments::push(&mut list, deadline.as_bytes());
        }
        let call = Call::new(function, Arguments(&list));
        self.execute(&key, Operation::Call(call), None);
        // The response does not contain the new token and deadline.
        let inspect = self.inspection(&key);
        self.execute(&key, Operation::Get(inspect), None);
    }

    fn arithmetic(&mut self, input: &mut Input<'_>) {
        let key = input.key();
        let options = input.byte();
        let delta = match options & 3 {
            0 => input.byte() as u64,
            1 => u64::MAX - input.byte() as u64,
            _ => 1 << (input.byte() % 64),
        };
        let arithmetic = Arithmetic {
            compare: (options & 4 != 0).then(|| input.cas(self, &key)).flatten(),
            create: (options & 8 != 0).then(|| (delta, input.deadline(self.now))),
            touch: (options & 16 != 0).then(|| input.deadline(self.now)),
            cas: (options & 32 != 0).then(|| input.cas(self, &key)).flatten(),
            binary_key: options & 64 != 0,
            ..Arithmetic::by(delta, options & 128 != 0)
        };
        self.execute(&key, Operation::Arithmetic(arithmetic), None);
    }

    fn inspect<'k>(&self, key: &'k [u8]) -> Request<'k> {
        let get = self.inspection(key);
        Request { key, hash: self.hash(key), operation: Operation::Get(get) }
    }

    fn advance(&mut self, input: &mut Input<'_>) {
        let amount = input.byte() as u64;
        let millis = match input.byte() % 8 {
            0..=3 => amount,
            4 => amount * 50,
            5 => amount * 1000,
            6 => amount * 100_000,
            _ => amount * 40_000_000,
        };
        self.now = self.now.after(Duration::from_millis(millis));
    }

    /// Fills memory with items the model does not follow. Under a secret that lets keys collide
    /// they do, with one of the model's.
    fn fill(&mut self, input: &mut Input<'_>) {
        let count = 1 + input.byte() as u32;
        let bytes = input.value_bytes() / 4;
        let expires = count.is_multiple_of(2).then(|| self.now.after(Duration::from_secs(600)));
        let deadline = expires.map_or(Deadline::NEVER, Deadline::at);
        for _ in 0..count {
            self.filler += 1;
            let key = format!("BCDE{:03x}", self.filler);
            let value = vec![b'f'; bytes];
            let request = Request {
                key: key.as_bytes(),
                hash: KeyHash::of(key.as_bytes(), self.secret),
                operation: Operation::Store(Store { deadline, ..Store::set(&value) }),
            };
            let fits = self.model.fits(bytes);
            match self.shard.execute(&request, self.now) {
                Response::Stored { cas, .. } => self.last_cas = cas,
                Response::TooLarge => assert!(!fits),
                Response::OutOfMemory => assert!(!self.evicts || !self.pins.is_empty()),
                other => panic!("a set was answered {other:?}"),
            }
            self.model.counters.cmd_set += u64::from(fits);
        }
        self.model.counters = self.shard.counters().clone();
        self.record_evictions();
    }

    /// A walk visits what is there.
    fn scan(&mut self) {
        if self.database != Database::FIRST {
            return;
        }
        self.model.expire(self.now);
        let attend = self.inspect(b"nobody");
        self.shard.execute(&attend, self.now);
        let mut seen = HashMap::new();
        let mut cursor = ScanCursor::default();
        let (shard, now) = (&self.shard, self.now);
        while shard.scan(Database::FIRST, &mut cursor, 10, now, |hit| {
            let twice = seen.insert(hit.key.to_vec(), hit.value.to_vec());
            assert_eq!(twice, None, "an item is visited once");
        }) {}
        for (key, item) in &self.model.items {
            match seen.get(key) {
                Some(value) => assert_eq!(value, &item.value),
                None => assert!(
                    self.may_be_gone(key),
                    "{key:?} was not visited: {item:?} {} pins {:?} {:?}",
                    self.shard.counters().evictions,
                    self.pins.keys(),
                    self.shard.gauges()
                ),
            }
        }
    }

    /// Whether the shard may lack an item that the model has.
    fn may_be_gone(&self, key: &[u8]) -> bool {
        self.model.items.get(key).is_some_and(|item| {
            let evicted = (self.evicts || !item.deadline.is_never())
                && item.evictions < self.shard.counters().evictions;
            // A far deadline is kept in whole seconds, rounded down.
            let second = item.deadline.as_millis() / 1000 * 1000;
            evicted || second <= self.now.as_millis()
        })
    }

    /// Executes an operation on the shard and the model, and compares the results. A staged or
    /// refused value is passed to the model as `value`.
    fn execute(&mut self, key: &[u8], operation: Operation<'_>, value: Option<&[u8]>) {
        let model_operation = match (&operation, value) {
            (Operation::Store(store), Some(value)) => {
                Operation::Store(Store { value: Body::Bytes(value), ..*store })
            }
            (operation, _) => *operation,
        };
        self.model.expire(self.now);
        // Under eviction the shard may lack the item; first find out.
        let inspect = self.inspect(key);
        if self.may_be_gone(key) && matches!(self.shard.execute(&inspect, self.now), Response::Miss)
        {
            self.model.items.remove(key);
        }
        // Inspections of placeholders are counted.
        self.model.counters.cmd_meta = self.shard.counters().cmd_meta;
        let request = Request { key, hash: self.hash(key), operation };
        let evictions_before = self.shard.counters().evictions;
        let reply = Reply::of(&self.shard.execute(&request, self.now), key);
        let has_evicted = self.shard.counters().evictions > evictions_before;
        let counters_before = self.model.counters.clone();
        let item_before = self.model.items.get(key).cloned();

        let mut expected = self.model.execute(key, &model_operation, self.now).allowing_for(&reply);
        if expected != reply && reply == Reply::OutOfMemory {
            return self.out_of_memory(key, &model_operation, item_before);
        }
        // The operation may have evicted its own item, and then found the key missing.
        if let Some(before) = item_before
            && (expected != reply
                || !self.counters_agree()
                || has_evicted && self.item_differs(key))
        {
            let after = self.model.items.insert(key.to_vec(), before);
            if self.may_be_gone(key) {
                self.model.items.remove(key);
                self.model.counters = counters_before.clone();
                expected = self.model.execute(key, &model_operation, self.now).allowing_for(&reply);
            } else if let Some(after) = after {
                self.model.items.insert(key.to_vec(), after);
            }
        }
        let no_space = reply == Reply::Miss && !self.evicts && matches!(expected, Reply::Hit(_));
        if no_space && matches!(operation, Operation::Get(Get { vivify: Some(_), .. })) {
            self.model.items.remove(key);
            self.model.counters = self.shard.counters().clone();
            return;
        }
        let first = key[0];
        assert_eq!(reply, expected, "of key {first} at {:?}: {operation:?}", self.now);
        self.learn(key, &reply);
        assert_eq!(self.comparable_counters(), self.model.counters, "{operation:?}");
    }

    /// Handles an out-of-memory response, which is allowed only if eviction is off or items are
    /// pinned.
    fn out_of_memory(
        &mut self,
        key: &[u8],
        operation: &Operation<'_>,
        item_before: Option<super::ModelItem>,
    ) {
        let gauges = self.shard.gauges();
        let held = !self.pins.is_empty();
        assert!(!self.evicts || held, "an evicting shard always finds room: {gauges:?}");
        let removes = matches!(operation, Operation::Store(Store { refusal_removes: true, .. }));
        match item_before.filter(|_| !removes) {
            Some(item) => self.model.items.insert(key.to_vec(), item),
            None => self.model.items.remove(key),
        };
        if self.evicts || matches!(operation, Operation::Delete(_)) {
            self.model.items.remove(key);
        }
        self.model.counters = self.shard.counters().clone();
        self.record_evictions();
    }

    /// Takes over a CAS token that the shard chose.
    fn learn(&mut self, key: &[u8], reply: &Reply) {
        self.record_evictions();
        let Some(Cas::Exactly(cas)) = reply.cas() else { return };
        if let Some(item) = self.model.items.get_mut(key)
            && item.cas == Cas::Fresh
        {
            assert!(cas > self.last_cas, "tokens only grow");
            assert_eq!((cas - 1) % self.core_count, self.core, "tokens are this core's");
            self.last_cas = cas;
            item.cas = Cas::Exactly(cas);
        }
        if let (Reply::Hit(found), Some(item)) = (reply, self.model.items.get_mut(key)) {
            item.deadline = found.deadline;
        }
    }

    fn record_evictions(&mut self) {
        self.model.evictions = self.shard.counters().evictions;
        // Items stored by this very operation are not older than its evictions.
    }

    fn comparable_counters(&self) -> Counters {
        let mut shard = self.shard.counters().clone();
        let model = &self.model.counters;
        // What the background may do first, or memory decides.
        shard.get_expired = model.get_expired;
        shard.get_flushed = model.get_flushed;
        shard.evictions = model.evictions;
        shard.evicted_unfetched = model.evicted_unfetched;
        shard.expired_unfetched = model.expired_unfetched;
        shard.reclaimed = model.reclaimed;
        shard.chain_evictions = model.chain_evictions;
        shard.slabs_moved = model.slabs_moved;
        shard.store_no_memory = model.store_no_memory;
        if !self.pins.is_empty() {
            shard.total_items = model.total_items;
        }
        shard
    }

    fn counters_agree(&self) -> bool {
        self.comparable_counters() == self.model.counters
    }
}

#[cfg(test)]
mod tests {
    use super::{run, run_colliding};
    use ringlane_seeded::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(cases(64, 256)))]

        #[test]
        fn the_shard_answers_as_the_model_does(bytes in prop::collection::vec(any::<u8>(), 0..3000)) {
            run(&bytes);
        }

        #[test]
        fn it_does_where_all_keys_have_one_hash(bytes in prop::collection::vec(any::<u8>(), 0..3000)) {
            run_colliding(&bytes);
        }
    }
}
