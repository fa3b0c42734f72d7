use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use crate::observers::snapshot::visit_records;
use crate::{Eviction, LoadOutcome, Shard, ShardConfig};
use ringlane_memory::item::Head;
use ringlane_snapshot::saved_elements;
use ringlane_types::ValueType;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::hash::HashSecret;
use ringlane_types::request::{Body, Delete, Get, Operation, Request, Response, Store};
use ringlane_types::time::{Deadline, Instant};

mod capacity;
mod reloading;
mod rows;
mod safety;
mod volatile;

const MIB: u64 = 1 << 20;

struct Bench {
    shard: Shard,
    now: Instant,
    random: u64,
}

impl Bench {
    /// A shard without spare addresses, as with warm restart.
    fn new(eviction: Eviction, memory_bytes: u64, seed: u64) -> Self {
        let config = ShardConfig { memory_bytes, item_bytes_max: 1 << 20, eviction };
        let shard = Shard::new(&config, Rc::new(HashSecret::of_seed(seed)), 0, 1);
        Self { shard, now: Instant::from_millis(1_700_000_000_000), random: seed }
    }

    /// Adds spare addresses, which a server has by default.
    fn with_addresses(mut self) -> Self {
        self.shard.make_space_for(2 * self.shard.gauges().memory_bytes_max);
        self
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(99);
        (self.random >> 33) as usize % bound
    }

    /// A size below `2 << bits` with a uniformly distributed logarithm.
    fn any_size(&mut self, bits: usize) -> usize {
        let base = 8 << self.below(bits - 2);
        base + self.below(base)
    }

    fn execute(&mut self, key: &str, operation: Operation<'_>) -> Response<'_> {
        let (key, hash) = (key.as_bytes(), self.shard.hash_key(key.as_bytes()));
        self.shard.execute(&Request { key, hash, operation }, self.now)
    }

    fn set(&mut self, key: &str, bytes: usize) -> bool {
        self.store(key, bytes, Deadline::NEVER)
    }

    fn set_expiring(&mut self, key: &str, bytes: usize, seconds: u64) -> bool {
        self.store(key, bytes, Deadline::at(self.now.after(Duration::from_secs(seconds))))
    }

    /// Long values of even length are staged, as a connection would do.
    fn store(&mut self, key: &str, bytes: usize, deadline: Deadline) -> bool {
        let value = value_of(key, bytes);
        let mut store = Store { deadline, refusal_removes: false, ..Store::set(&value) };
        if bytes > 10_000 && bytes.is_multiple_of(2) {
            let mut staging = crate::Staging::new(key.len(), 0, deadline, bytes as u32);
            let slice = || self.shard.make_space(&mut staging, 256, self.now).transpose();
            let Some(Ok(staged)) = std::iter::repeat_with(slice).flatten().next() else {
                return false;
            };
            let mut rest = &value[..];
            for span in Vec::from_iter(self.shard.staged_spans(&staged)) {
                let part = rest.split_off(..span.bytes as usize).unwrap();
                self.shard.staged_mut(span.range())[..part.len()].copy_from_slice(part);
            }
            store.value = Body::Staged(staged);
        }
        matches!(self.execute(key, Operation::Store(store)), Response::Stored { .. })
    }

    /// Stores values until one is refused, and returns their number.
    fn fill(&mut self, prefix: &str, bytes: usize) -> usize {
        (0..).take_while(|number| self.set(&format!("{prefix}{number}"), bytes)).count()
    }

    fn has(&mut self, key: &str) -> bool {
        let Response::Hit(hit) = self.execute(key, Operation::Get(Get::default())) else {
            return false;
        };
        assert!(hit.value.to_vec() == value_of(key, hit.value.len()), "{key} is damaged");
        true
    }

    fn delete(&mut self, key: &str) {
        self.execute(key, Operation::Delete(Delete::default()));
    }

    /// Returns false if the command is refused.
    fn call(&mut self, key: &str, function: KeyCommand, words: &[&str]) -> bool {
        let mut list = Vec::new();
        words.iter().for_each(|word| Arguments::push(&mut list, word.as_bytes()));
        let reply = self.execute(key, Operation::Call(Call::new(function, Arguments(&list))));
        matches!(reply, Response::Data(data) if !data.0.starts_with(b"-"))
    }

    /// Writes to a random key of any type.
    fn write_anything(&mut self) -> bool {
        let (id, short, long) = (self.below(20_000), self.any_size(8), self.any_size(16));
        let (name, text) = (id.to_string(), format!("{id:short$}"));
        match self.below(200) {
            0 => self.set(&format!("long{}", id % 50), long),
            1..50 => self.set(&format!("string{id}"), short),
            50..70 => self.set_expiring(&format!("string{id}"), 8 * short, 86_400),
            70..100 => self.call(&format!("list{}", id % 60), KeyCommand::RPush, &[&text]),
            100..125 => self.call(&format!("set{}", id % 9), KeyCommand::SAdd, &[&text]),
            125..150 => self.call(&format!("zset{}", id % 9), KeyCommand::ZAdd, &[&name, &text]),
            150..180 => self.call(&format!("hash{}", id % 900), KeyCommand::HSet, &[&name, &text]),
            _ => {
                self.delete(&format!("string{id}"));
                true
            }
        }
    }

    /// Runs the background work to its end.
    fn settle(&mut self) {
        self.now = self.now.after(Duration::from_secs(2));
        assert!((0..1_000_000).any(|_| !self.shard.maintain(self.now, 64)), "it never ends");
    }

    /// The elements of each key, independent of their layout in memory.
    fn contents(&self) -> BTreeMap<String, Vec<Vec<u8>>> {
        let (shard, mut buffer, mut contents) = (&self.shard, Vec::new(), BTreeMap::new());
        for bucket in 0..shard.items.index().bucket_count() {
            shard.items.index().visit_bucket(shard.memory(), bucket, |item| {
                let (head, mut parts) = (Head::read(shard.memory(), item), Vec::new());
                let value_type = shard.items.type_of(&head);
                visit_records(
                    &head,
                    self.now,
                    &mut buffer,
                    &shard.items,
                    &shard.versions,
                    |record| match value_type {
                        ValueType::String => parts.push(record.content.to_vec()),
                        _ => parts.extend(saved_elements(record.content).map(<[u8]>::to_vec)),
                    },
                );
                if matches!(value_type, ValueType::Set | ValueType::Hash) {
                    parts.sort();
                }
                contents.insert(String::from_utf8_lossy(head.key(shard.memory())).into(), parts);
            });
        }
        contents
    }

    /// Takes a snapshot, and calls `between` between its slices.
    fn save(&mut self, mut between: impl FnMut(&mut Self)) -> Vec<u8> {
        let mut records = Vec::new();
        self.shard.begin_save(self.now);
        while self.shard.save_slice(&mut records, self.now) {
            between(self);
        }
        let summary = self.shard.end_save().unwrap();
        assert!(summary.memory_bytes <= self.shard.gauges().memory_bytes_max);
        records
    }

    fn load(mut self, records: &[u8]) -> Self {
        self.shard.load_records(records, self.now, |it| assert_eq!(it, LoadOutcome::Done));
        self.shard.check_invariants();
        self
    }
}

fn value_of(key: &str, bytes: usize) -> Vec<u8> {
    let mut value = key.as_bytes().repeat(bytes / key.len() + 1);
    value.truncate(bytes);
    value
}
