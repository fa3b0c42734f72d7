//! Simulated clients, each of which sends one request at a time and records the replies.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::key::{Database, KeyBuf};
use ringlane_types::request::{
    Arithmetic, Body, Delete, Get, Operation, Request, Store, StoreMode,
};
use ringlane_types::time::{Deadline, Instant};

use crate::checks::{Counter, Register};
use crate::node::Reply;

mod collections;
mod transactions;
mod transfers;

pub use collections::{Command, Shape, TRANSACTION_BYTES_MAX, numbers_in};
use transactions::Counting;

/// A client's request that awaits its reply.
#[derive(Clone, Debug)]
pub enum Asked {
    Read(String),
    Write(String, usize),
    Delete(String, usize),
    Increment(String),
    ReadCounter(String),
    /// The first half of a compare and store.
    Look(String),
    CompareAndStore(String, u64),
    Transaction(Counting),
    Collections(Vec<Command>),
    Transfer(transfers::Transfer),
}

/// One client.
#[derive(Clone, Debug)]
pub struct Client {
    pub waiting: Option<(Asked, Instant)>,
    pub next_at: Instant,
    /// A number and token to store over, from the first half of a compare and store.
    looked: Option<(String, u64, Option<u64>)>,
}

/// A request that owns its bytes.
#[derive(Clone, Debug)]
pub struct Owned {
    /// What the clients call the key, whatever its database.
    pub key: String,
    pub value: Vec<u8>,
    pub kind: Kind,
}

#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Get,
    Set,
    Add,
    CompareAndSet(u64),
    Delete,
    Increment,
    /// Rewrites a counter without changing it.
    AddZero,
    /// On the keys of a number, if the first has this token. The value of its request is its steps.
    Transaction(u32, Option<u64>),
    /// The value is its arguments.
    Call(KeyCommand),
}

impl Owned {
    /// The key as nodes know it: with several databases, the same bytes are in each.
    pub fn place(&self, databases: u8) -> KeyBuf {
        let (kind, number) = self.key.rsplit_once('-').expect("a kind and a number");
        let number: u32 = number.parse().expect("a number");
        let (database, number) = (number % u32::from(databases), number / u32::from(databases));
        let database = Database::new(database as u8).expect("there are 16");
        KeyBuf { database, bytes: format!("{kind}-{number}").into_bytes() }
    }

    pub fn request<'b>(&'b self, key: &'b KeyBuf, secret: &HashSecret) -> Request<'b> {
        let store = |mode, compare| {
            let value = Body::Bytes(&self.value);
            Operation::Store(Store { mode, compare, value, ..Store::set(b"") })
        };
        let operation = match self.kind {
            // Of every other key as meta gets read it.
            Kind::Get => Operation::Get(Get {
                lease: self.key.ends_with(['1', '3', '5', '7', '9']),
                ..Get::default()
            }),
            Kind::Set => store(StoreMode::Set, None),
            Kind::Add => store(StoreMode::Add, None),
            Kind::CompareAndSet(token) => store(StoreMode::Set, Some(token)),
            Kind::Transaction(..) => {
                Operation::Call(Call::new(KeyCommand::Transaction, Arguments(&self.value)))
            }
            Kind::Call(function) => Operation::Call(Call::new(function, Arguments(&self.value))),
            Kind::AddZero => Operation::Arithmetic(Arithmetic::by(0, false)),
            Kind::Delete => Operation::Delete(Delete::default()),
            Kind::Increment => Operation::Arithmetic(Arithmetic {
                create: Some((1, Deadline::NEVER)),
                ..Arithmetic::by(1, false)
            }),
        };
        Request { key: &key.bytes, hash: KeyHash::of_key(key.get(), secret), operation }
    }
}

/// All clients and everything they know.
pub struct Workload {
    random: Xoshiro256PlusPlus,
    pub clients: Vec<Client>,
    registers: BTreeMap<String, Register>,
    counters: BTreeMap<String, Counter>,
    /// Whether clients send transactions, and how many transactions were executed.
    pub has_transactions: bool,
    pub transactions: u64,
    pub collections: BTreeMap<String, collections::Collection>,
    pub has_collections: bool,
    has_transfers: bool,
    /// From this time on clients do not pause, so that the next fault meets many transactions.
    pub burst_at: Instant,
    /// For each group of lists that was sent its jobs: whether that was acknowledged.
    filled: BTreeMap<u32, bool>,
    pub shapes: &'static [Shape],
    pub has_long_elements: bool,
    /// Transactions on them that were refused after they had begun.
    pub undone: u64,
    pub databases: u8,
    keys: u32,
    pause_max: u64,
    next_value: u64,
    pub acknowledged: u64,
    pub unclear: u64,
    /// Which kinds of operation this run uses, one bit each.
    kinds: u32,
    /// Each request is of one of this many out of 100 choices.
    picks: i32,
    /// One in this many requests is chosen so; the others are plain reads.
    writes_one_in: u32,
    pub active: bool,
}

impl Workload {
    pub fn new(mut random: Xoshiro256PlusPlus, now: Instant) -> Self {
        let clients = (0..random.random_range(2..7))
            .map(|_| Client {
                waiting: None,
                next_at: now.after(Duration::from_secs(12)),
                looked: None,
            })
            .collect();
        Self {
            clients,
            registers: BTreeMap::new(),
            counters: BTreeMap::new(),
            has_transactions: false,
            transactions: 0,
            collections: BTreeMap::new(),
            has_collections: false,
            has_transfers: false,
            burst_at: now,
            filled: BTreeMap::new(),
            shapes: &Shape::ALL,
            has_long_elements: false,
            undone: 0,
            databases: 1,
            keys: random.random_range(1..12),
            pause_max: random.random_range(20..400),
            next_value: 0,
            acknowledged: 0,
            unclear: 0,
            kinds: random.random_range(1..16) | 1,
            picks: 100,
            writes_one_in: 1,
            active: true,
            random,
        }
    }

    /// Has all clients do nothing but count, on one key.
    pub fn contend(&mut self) {
        (self.keys, self.pause_max, self.kinds, self.picks) = (1, 5, 0b11, 20);
    }

    /// Has clients read few keys often, so that leases last long enough to be used.
    pub fn read_mostly(&mut self) {
        (self.keys, self.writes_one_in) = (self.keys.min(2), 16);
        self.pause_max = self.pause_max.min(150);
    }

    pub fn next_at(&self) -> Option<Instant> {
        let idle = self.clients.iter().filter(|client| client.waiting.is_none());
        if self.active { idle.map(|client| client.next_at).min() } else { None }
    }

    /// What client `number` asks for next.
    pub fn ask(&mut self, number: usize, now: Instant) -> Owned {
        if self.has_transactions || self.has_collections || self.has_transfers {
            let (asked, owned) = match self.has_collections {
                _ if self.has_transfers => self.ask_for_transfer(),
                true => self.ask_of_collections(now),
                false => self.ask_beside_transactions(number, now),
            };
            self.clients[number].waiting = Some((asked, now));
            return owned;
        }
        let reads = self.writes_one_in > 1 && self.random.random_range(0..self.writes_one_in) > 0;
        let pick = if reads { 99 } else { self.random.random_range(0..self.picks) };
        let key = self.random.random_range(0..self.keys);
        let uses = |bit: u32| self.kinds & (1 << bit) != 0;
        if let Some((key, base, token)) = self.clients[number].looked.take() {
            let counter = self.counters.entry(key.clone()).or_default();
            counter.ask(now);
            let kind = token.map_or(Kind::Add, Kind::CompareAndSet);
            let value = (base + 1).to_string().into_bytes();
            let asked = Asked::CompareAndStore(key.clone(), base + 1);
            self.clients[number].waiting = Some((asked, now));
            return Owned { key, value, kind };
        }
        let (asked, owned) = match pick {
            0..15 if uses(1) => {
                let key = format!("incr-{key}");
                self.counters.entry(key.clone()).or_default().ask(now);
                let owned = Owned { key: key.clone(), value: Vec::new(), kind: Kind::Increment };
                (Asked::Increment(key), owned)
            }
            15..25 if uses(1) => {
                let key = format!("incr-{key}");
                let owned = Owned { key: key.clone(), value: Vec::new(), kind: Kind::Get };
                (Asked::ReadCounter(key), owned)
            }
            25..40 if uses(2) => {
                let key = format!("cas-{key}");
                let owned = Owned { key: key.clone(), value: Vec::new(), kind: Kind::Get };
                (Asked::Look(key), owned)
            }
            40..50 if uses(3) => {
                let key = format!("key-{key}");
                let write = self.registers.entry(key.clone()).or_default().ask(None, now);
                let owned = Owned { key: key.clone(), value: Vec::new(), kind: Kind::Delete };
                (Asked::Delete(key, write), owned)
            }
            pick if pick % 2 == 0 => {
                let key = format!("key-{key}");
                self.next_value += 1;
                let value = self.next_value;
                let write = self.registers.entry(key.clone()).or_default().ask(Some(value), now);
                let value = value.to_string().into_bytes();
                (Asked::Write(key.clone(), write), Owned { key, value, kind: Kind::Set })
            }
            _ => {
                let key = format!("key-{key}");
                let owned = Owned { key: key.clone(), value: Vec::new(), kind: Kind::Get };
                (Asked::Read(key), owned)
            }
        };
        self.clients[number].waiting = Some((asked, now));
        owned
    }

    /// Delivers a reply to client `number`.
    pub fn replied(&mut self, number: usize, reply: &Reply, now: Instant) -> Result<(), String> {
        let Some((asked, began)) = self.clients[number].waiting.take() else {
            return Err(format!("client {number} was answered twice: {reply:?}"));
        };
        // A refused client does not ask again at once.
        let refused = if *reply == Reply::Unclear { 50 } else { 0 };
        let pause = refused + self.random.random_range(1..=self.pause_max);
        self.clients[number].next_at = now.after(Duration::from_millis(pause));
        if *reply == Reply::Unclear {
            self.unclear += 1;
            return Ok(());
        }
        self.acknowledged += 1;
        if self.has_transfers {
            let next_at = &mut self.clients[number].next_at;
            *next_at = self.burst_at.clamp(now.after(Duration::from_millis(1)), *next_at);
        }
        self.check(number, &asked, began, reply, now)
            .map_err(|why| format!("{asked:?}, asked at {}: {why}", began.as_millis() % 1_000_000))
    }

    /// Whether `reply` to what was `asked` at `began` agrees with everything acknowledged before.
    fn check(
        &mut self,
        number: usize,
        asked: &Asked,
        began: Instant,
        reply: &Reply,
        now: Instant,
    ) -> Result<(), String> {
        let value_of =
            |bytes: &[u8]| -> Option<u64> { std::str::from_utf8(bytes).ok()?.parse().ok() };
        match (asked, reply) {
            (Asked::Read(key), Reply::Hit(value, _)) => {
                self.registers.entry(key.clone()).or_default().may_show(value_of(value), began, now)
            }
            (Asked::Read(key), Reply::Miss) => {
                self.registers.entry(key.clone()).or_default().may_show(None, began, now)
            }
            (Asked::Write(key, write), Reply::Stored) => {
                self.registers.get_mut(key).expect("asked").acknowledge(*write, now);
                Ok(())
            }
            (Asked::Delete(key, write), Reply::Deleted) => {
                self.registers.get_mut(key).expect("asked").acknowledge(*write, now);
                Ok(())
            }
            (Asked::Delete(key, write), Reply::NotFound) => {
                // A read that showed nothing, and no write.
                let register = self.registers.get_mut(key).expect("asked");
                register.withdraw(*write);
                register.may_show(None, began, now)
            }
            (Asked::Increment(key), Reply::Number(number)) => {
                let counter = self.counters.get_mut(key).expect("asked");
                counter
                    .acknowledge(*number, now)
                    .and_then(|()| counter.may_show(*number, began, now))
            }
            (Asked::ReadCounter(key), Reply::Hit(value, _)) => {
                let counter = self.counters.entry(key.clone()).or_default();
                counter.may_show(value_of(value).unwrap_or(u64::MAX), began, now)
            }
            (Asked::ReadCounter(key), Reply::Miss) => {
                self.counters.entry(key.clone()).or_default().may_show(0, began, now)
            }
            (Asked::Look(key), Reply::Hit(value, token)) => {
                let base = value_of(value).unwrap_or(u64::MAX - 1);
                self.clients[number].looked = Some((key.clone(), base, Some(*token)));
                let counter = self.counters.entry(key.clone()).or_default();
                counter.may_show(base, began, now)
            }
            (Asked::Look(key), Reply::Miss) => {
                self.clients[number].looked = Some((key.clone(), 0, None));
                self.counters.entry(key.clone()).or_default().may_show(0, began, now)
            }
            (Asked::CompareAndStore(key, value), Reply::Stored) => {
                let counter = self.counters.get_mut(key).expect("asked");
                counter.acknowledge(*value, now)
            }
            (Asked::CompareAndStore(..), Reply::Exists | Reply::NotFound | Reply::NotStored) => {
                Ok(())
            }
            (Asked::Transaction(counting), reply) => {
                self.check_transaction(counting, reply, (began, now))
            }
            (Asked::Collections(commands), reply) => {
                self.check_commands(commands, reply, (began, now))
            }
            (Asked::Transfer(transfer), reply) => self.check_transfer(*transfer, reply),
            (asked, reply) => Err(format!("{asked:?} was answered {reply:?}")),
        }
    }
}
