//! A node's data: shards of a standalone node, whose number and hashing differ from node to node.

use std::hash::{DefaultHasher, Hash, Hasher};

use ringlane_journal::{JournalRecord, JournalRecords, KeyState};
use ringlane_shard::{Eviction, Shard, ShardConfig};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::hash::{HashSecret, core_of};
use ringlane_types::key::{Databases, Key, KeyBuf};
use ringlane_types::request::{Delete, Get, Operation, Request, Response};
use ringlane_types::time::Instant;
use ringlane_types::wire::{Reader, Writer};

const NOW: Instant = Instant::from_millis(1_700_000_000_000);
/// Each key's first letter gives its type.
pub const KEYS: [&str; 8] = ["n0", "n1", "n2", "l0", "l1", "h0", "s0", "b0"];
/// Keys in one part of a copy.
const PART_KEYS: usize = 2;

/// A write. The number varies its arguments.
#[derive(Clone, Copy, Debug)]
pub enum Write {
    Add(&'static str, u32),
    /// Removes a part of a collection, or else the key.
    Remove(&'static str, u32),
    Delete(&'static str),
    Flush,
}

pub struct Store {
    shards: Vec<Shard>,
    seed: u64,
    /// Above all versions that the applied records have named.
    next_version: u64,
}

fn key(name: &str) -> Key<'_> {
    name.as_bytes().into()
}

impl Store {
    pub fn new(seed: u64) -> Self {
        let config = ShardConfig { eviction: Eviction::None, ..ShardConfig::tiny() };
        let (count, secret) = (1 + (seed % 3) as u32, HashSecret::of_seed(seed));
        let shard = |core| {
            let mut shard = Shard::new(&config, &secret, core, count);
            shard.begin_journal(false);
            shard
        };
        Self { shards: (0..count).map(shard).collect(), seed, next_version: 0 }
    }

    fn shard(&mut self, key: Key<'_>) -> &mut Shard {
        let core = core_of(key.bytes, self.seed, self.shards.len() as u32);
        &mut self.shards[core as usize]
    }

    fn run(&mut self, name: &str, operation: Operation<'_>) -> Response<'_> {
        let shard = self.shard(key(name));
        let hash = shard.hash_key(key(name));
        shard.execute(&Request { key: name.as_bytes(), hash, operation }, NOW)
    }

    fn call(&mut self, name: &str, command: KeyCommand, words: &[String]) -> Vec<u8> {
        let mut list = Vec::new();
        words.iter().for_each(|word| Arguments::push(&mut list, word.as_bytes()));
        match self.run(name, Operation::Call(Call::new(command, Arguments(&list)))) {
            Response::Data(data) if !data.is_error() => data.0.to_vec(),
            other => panic!("{command:?} of {name} replies {other:?}"),
        }
    }

    /// Executes writes as a transaction, and returns their records.
    pub fn execute(&mut self, writes: &[Write]) -> Vec<u8> {
        let mut records = Vec::new();
        self.shards.iter_mut().for_each(|shard| _ = shard.end_loading(self.next_version, NOW));
        for write in writes {
            self.write(*write);
            let mut is_logged = false;
            for shard in &mut self.shards {
                shard.take_journal_records(|own, next_version| {
                    self.next_version = self.next_version.max(next_version);
                    // Each shard logs a flush, and a follower applies one record to all of its own.
                    if !(matches!(write, Write::Flush) && std::mem::replace(&mut is_logged, true)) {
                        records.extend_from_slice(own);
                    }
                });
            }
        }
        JournalRecord::Turn { core: 0, next_version: self.next_version }.put(&mut records);
        records
    }

    fn write(&mut self, write: Write) {
        use KeyCommand::*;
        // Collections soon outgrow their packed form.
        let element = |number: u32| format!("{:0>400}", number % 24);
        let (name, command, words) = match write {
            Write::Flush => return self.shards.iter_mut().for_each(|it| it.flush(Databases::ALL)),
            Write::Add(name, number) => match name.as_bytes()[0] {
                b'n' => (name, IncrBy, vec![number.to_string()]),
                b'l' => (name, RPush, (number..number + 3).map(element).collect()),
                b'h' => (name, HSet, vec![element(number), element(number / 24)]),
                b's' => (name, SAdd, (number..number + 3).map(element).collect()),
                _ => (name, SetRange, vec![(4000 + number % 2000).to_string(), number.to_string()]),
            },
            Write::Remove(name, _) if name.starts_with('l') => (name, LPop, vec!["4".into()]),
            Write::Remove(name, _) if name.starts_with('s') => (name, SPop, vec![]),
            Write::Remove(name, number) if name.starts_with('h') => {
                (name, HDel, vec![element(number)])
            }
            Write::Remove(name, _) | Write::Delete(name) => {
                self.run(name, Operation::Delete(Delete::default()));
                return;
            }
        };
        self.call(name, command, &words);
    }

    /// Applies another store's records. Returns how many did not apply.
    pub fn apply<'r>(&mut self, records: impl Iterator<Item = JournalRecord<'r>>) -> u64 {
        let mut left_out = 0;
        for record in records {
            let mut bytes = Vec::new();
            record.put(&mut bytes);
            match record {
                JournalRecord::Key(key, _) => {
                    left_out += self.shard(key).replay_changes(&bytes, NOW)
                }
                JournalRecord::Turn { next_version, .. } => {
                    self.next_version = self.next_version.max(next_version);
                }
                _ => self.shards.iter_mut().for_each(|it| _ = it.replay_changes(&bytes, NOW)),
            }
        }
        self.shards.iter_mut().for_each(|shard| shard.take_journal_records(|_, _| ()));
        left_out
    }

    /// Removes keys, and returns the records of that.
    pub fn remove(&mut self, keys: &[u8]) -> Vec<u8> {
        let mut records = Vec::new();
        for name in Reader::new(keys).longs() {
            JournalRecord::Key(name.unwrap().into(), KeyState::Gone(None)).put(&mut records);
        }
        self.apply(decoded(&records));
        records
    }

    pub fn clear(&mut self) {
        self.apply([JournalRecord::Clear].into_iter());
    }

    pub fn read_part(
        &mut self,
        keys: Option<&[u8]>,
        cursor: u64,
        part: &mut Vec<u8>,
    ) -> Option<u64> {
        let mut names = Vec::from_iter(KEYS.map(|name| KeyBuf::from(key(name))));
        if let Some(keys) = keys {
            let listed = Vec::from_iter(Reader::new(keys).longs().map(Result::unwrap));
            names.retain(|name| listed.contains(&&*name.bytes));
        }
        for name in names.iter().skip(cursor as usize).take(PART_KEYS) {
            let shard = self.shard(name.get());
            // A copy of all keys is a scan, which does not visit the missing ones.
            if keys.is_some()
                || shard.record(&name.bytes, shard.hash_key(name.get()), NOW).is_some()
            {
                shard.copy_as_changes(name.get(), NOW, part);
            }
        }
        JournalRecord::Turn { core: 0, next_version: self.next_version }.put(part);
        Some(cursor + PART_KEYS as u64).filter(|next| *next < names.len() as u64)
    }

    /// A hash of all keys, with their versions and values.
    pub fn digest(&mut self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for name in KEYS {
            let shard = self.shard(key(name));
            let record = shard.record(name.as_bytes(), shard.hash_key(key(name)), NOW);
            record.map(|it| it.version).hash(&mut hasher);
            let value = match name.as_bytes()[0] {
                b'l' => self.call(name, KeyCommand::LRange, &["0".into(), "-1".into()]),
                b'h' => {
                    let fields = Vec::from_iter((0..24).map(|it| format!("{it:0>400}")));
                    self.call(name, KeyCommand::HMGet, &fields)
                }
                b's' => {
                    let members = Vec::from_iter((0..24).map(|it| format!("{it:0>400}")));
                    self.call(name, KeyCommand::SMIsMember, &members)
                }
                _ => match self.run(name, Operation::Get(Get::default())) {
                    Response::Hit(hit) => hit.value.to_vec(),
                    _ => Vec::new(),
                },
            };
            hasher.write(&value);
        }
        hasher.finish()
    }
}

pub fn decoded(records: &[u8]) -> impl Iterator<Item = JournalRecord<'_>> {
    JournalRecords::new(records).map(|record| record.expect("a store has written it"))
}

pub fn add_keys(records: &[u8], keys: &mut Vec<u8>) -> bool {
    decoded(records).all(|record| match record {
        JournalRecord::Key(key, _) => {
            keys.put_long(key.bytes);
            true
        }
        other => matches!(other, JournalRecord::Turn { .. }),
    })
}
