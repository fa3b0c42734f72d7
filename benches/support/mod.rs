//! Shared benchmark fixtures: deterministic keys, values and requests, and one core's engine with a
//! socketless connection.

#![allow(dead_code, reason = "each benchmark uses its part")]

use bumpalo::Bump;
use ringlane_coordinator::ClientRef;
use ringlane_engine::cluster::NoPeers;
use ringlane_engine::{
    BoundedOutput, CoreRequest, Engine, EngineConfig, ScriptHost, Session, Stop,
};
use ringlane_protocol::compact::client::Frame;
use ringlane_protocol::pipeline::Completion;
use ringlane_protocol::{Context, Limits, Output};
use ringlane_scripts::{ScriptSettings, Scripts};
use ringlane_shard::ShardConfig;
use ringlane_types::hash::{HashSecret, KeyHash, core_of};
use ringlane_types::request::{Consistency, Get, ItemRef, Operation, Request, Store, Value};
use ringlane_types::time::Instant;
use ringlane_types::{Budget, codec};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

mod letters;

use letters::Letters;

/// The time at which everything happens.
pub const NOW: Instant = Instant::from_millis(1_800_000_000_000);
/// Seed of the hash that names a key's core.
const HASH_SEED: u64 = 42;
/// The keys of key hashes.
pub static SECRET: LazyLock<HashSecret> = LazyLock::new(|| HashSecret::of_seed(42));
/// Length of every value in bytes.
pub const VALUE_BYTES: usize = 32;

/// Whether cargo asks for measurements; `cargo test` only wants to see that everything runs.
pub fn is_measuring() -> bool {
    std::env::args().any(|argument| argument == "--bench")
}

/// Key number `number`, 16 bytes.
pub fn key(number: u64) -> [u8; 16] {
    let mut key = *b"key:000000000000";
    let mut rest = number;
    for digit in key[4..].iter_mut().rev() {
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    key
}

/// The value of key number `number`.
pub fn value(number: u64) -> [u8; VALUE_BYTES] {
    [b'a' + (number % 26) as u8; VALUE_BYTES]
}

/// Random numbers that are the same on every run (splitmix64).
pub struct Random(pub u64);

impl Random {
    /// A number below `count`.
    pub fn below(&mut self, count: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^= bits >> 31;
        ((bits as u128 * count as u128) >> 64) as u64
    }
}

/// A plain read of `key`.
pub fn get_of(key: &[u8]) -> Request<'_> {
    let operation = Operation::Get(Get::default());
    Request { key, hash: KeyHash::of(key, &SECRET), operation }
}

/// A plain write of `value` under `key`.
pub fn set_of<'b>(key: &'b [u8], value: &'b [u8]) -> Request<'b> {
    let operation = Operation::Store(Store::set(value));
    Request { key, hash: KeyHash::of(key, &SECRET), operation }
}

/// Appends a request about key `number` to a connection's input.
pub type Write = fn(u64, &mut Vec<u8>);

/// Every protocol's plain read and plain write, by name.
pub const WRITES: [(&str, Write); 8] = [
    ("text get", text_get),
    ("text set", text_set),
    ("meta get", meta_get),
    ("meta set", meta_set),
    ("binary get", binary_get),
    ("binary set", binary_set),
    ("classic get", classic_get),
    ("classic set", classic_set),
];

/// `get KEY`
pub fn text_get(number: u64, input: &mut Vec<u8>) {
    concat(input, &[b"get ", &key(number), b"\r\n"]);
}

/// `get KEY` for a key of the same length with a hash tag, which is never stored.
pub fn text_get_tagged(number: u64, input: &mut Vec<u8>) {
    concat(input, &[b"get k:{", &key(number)[4..], b"}\r\n"]);
}

/// `get KEY` for the next key that belongs to the second of two cores.
pub fn text_get_elsewhere(number: u64, input: &mut Vec<u8>) {
    let is_elsewhere = |number: &u64| core_of(&key(*number), HASH_SEED, 2) == 1;
    text_get((number..).find(is_elsewhere).expect("every other key does"), input);
}

/// `set KEY 0 0 32` and its data.
pub fn text_set(number: u64, input: &mut Vec<u8>) {
    concat(input, &[b"set ", &key(number), b" 0 0 32\r\n", &value(number), b"\r\n"]);
}

/// `set KEY 0 60 32` and its data: an item that expires.
pub fn text_set_with_ttl(number: u64, input: &mut Vec<u8>) {
    concat(input, &[b"set ", &key(number), b" 0 60 32\r\n", &value(number), b"\r\n"]);
}

/// A command of Redis' protocol.
pub fn redis(words: &[&[u8]], input: &mut Vec<u8>) {
    input.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
    for word in words {
        concat(input, &[format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"]);
    }
}

/// `GET KEY` of Redis' protocol.
pub fn redis_get(number: u64, input: &mut Vec<u8>) {
    redis(&[b"GET", &key(number)], input);
}

/// `SET KEY VALUE` of Redis' protocol.
pub fn redis_set(number: u64, input: &mut Vec<u8>) {
    redis(&[b"SET", &key(number), &value(number)], input);
}

/// `mg KEY v`
pub fn meta_get(number: u64, input: &mut Vec<u8>) {
    concat(input, &[b"mg ", &key(number), b" v\r\n"]);
}

/// `ms KEY 32` and its data.
pub fn meta_set(number: u64, input: &mut Vec<u8>) {
    concat(input, &[b"ms ", &key(number), b" 32\r\n", &value(number), b"\r\n"]);
}

/// GET of the compact binary protocol.
pub fn binary_get(number: u64, input: &mut Vec<u8>) {
    Frame::get(&key(number), number as u32).encode(input);
}

/// SET of the compact binary protocol.
pub fn binary_set(number: u64, input: &mut Vec<u8>) {
    Frame::set(&key(number), &value(number), number as u32).encode(input);
}

/// GET of memcached's binary protocol.
pub fn classic_get(number: u64, input: &mut Vec<u8>) {
    classic_header(input, 0x00, 0, 0);
    concat(input, &[&key(number)]);
}

/// SET of memcached's binary protocol.
pub fn classic_set(number: u64, input: &mut Vec<u8>) {
    classic_header(input, 0x01, 8, VALUE_BYTES);
    concat(input, &[&[0; 8], &key(number), &value(number)]);
}

fn classic_header(input: &mut Vec<u8>, opcode: u8, extra_bytes: u8, value_bytes: usize) {
    let key_bytes = key(0).len();
    let body_bytes = extra_bytes as usize + key_bytes + value_bytes;
    input.extend_from_slice(&[0x80, opcode, 0, key_bytes as u8, extra_bytes, 0, 0, 0]);
    input.extend_from_slice(&(body_bytes as u32).to_be_bytes());
    input.extend_from_slice(&[0; 12]);
}

fn concat(input: &mut Vec<u8>, parts: &[&[u8]]) {
    parts.iter().for_each(|part| input.extend_from_slice(part));
}

/// `count` inputs of `depth` requests each, about random keys out of `keys`.
pub fn pipelines(write: Write, depth: usize, keys: u64, count: usize) -> Vec<Vec<u8>> {
    let mut random = Random(7);
    let mut pipeline = || {
        let mut input = Vec::new();
        (0..depth).for_each(|_| write(random.below(keys), &mut input));
        input
    };
    (0..count).map(|_| pipeline()).collect()
}

/// The first core of a node, and one connection to it.
pub struct Node {
    /// The core.
    pub engine: Engine,
    /// The second core, if there is one.
    second: Option<Engine>,
    session: Session,
    limits: Limits,
    scratch: Bump,
    out: Out,
    requests: Letters,
    replies: Letters,
}

impl Node {
    /// An empty node of one core with this much memory.
    pub fn new(memory_bytes: u64) -> Self {
        Self::of(&ShardConfig { memory_bytes, ..ShardConfig::tiny() }, 1)
    }

    /// An empty node of one or two cores, each with this shard.
    pub fn of(shard: &ShardConfig, core_count: u32) -> Self {
        let engine = |core| {
            Engine::new(EngineConfig {
                core,
                core_count,
                hash_seed: HASH_SEED,
                hash_secret: Arc::new(SECRET.clone()),
                shard: shard.clone(),
                default_ttl: None,
                pipeline_requests_max: 1024,
                pipeline_bytes_max: 256 << 10,
            })
        };
        Self {
            engine: engine(0),
            second: (core_count == 2).then(|| engine(1)),
            session: Session::default(),
            limits: Limits::default(),
            scratch: Bump::new(),
            out: Out(Vec::with_capacity(256 << 10)),
            requests: Letters::default(),
            replies: Letters::default(),
        }
    }

    /// A node that holds keys 0 to `keys`.
    pub fn filled(memory_bytes: u64, keys: u64) -> Self {
        Self::new(memory_bytes).fill(keys, Duration::ZERO)
    }

    /// Stores keys 0 to `keys` on every core, each this much later than the one before, the last one
    /// just now.
    pub fn fill(mut self, keys: u64, step: Duration) -> Self {
        for number in 0..keys {
            let then = NOW.before(step * (keys - number - 1) as u32);
            for engine in [Some(&mut self.engine), self.second.as_mut()].into_iter().flatten() {
                engine.shard_mut().execute(&set_of(&key(number), &value(number)), then);
                engine.shard_mut().maintain(then, 64);
            }
        }
        self
    }

    /// A new connection instead of the old one, for another protocol.
    pub fn reconnect(&mut self) {
        self.session = Session::default();
    }

    /// Feeds complete requests as one turn of the server would, and returns their replies.
    #[inline(never)]
    pub fn feed(&mut self, input: &[u8]) -> &[u8] {
        self.scratch.reset();
        self.out.0.clear();
        let mut at = 0;
        loop {
            let Self { engine, session, limits, scratch, out, requests, .. } = self;
            let context = Context { limits, now: NOW, hash_secret: &SECRET, scratch };
            let fed = engine.feed(session, &input[at..], &context, out, requests);
            at += fed.consumed;
            if session.has_transaction() {
                self.carry_transaction();
                continue;
            }
            let is_waiting = !session.pipeline.is_empty();
            match fed.stop {
                Stop::NeedInput if !is_waiting => break,
                Stop::NeedInput | Stop::HeldBack if is_waiting => {}
                stop => panic!("stopped: {stop:?}"),
            }
            self.exchange();
        }
        assert_eq!(at, input.len(), "everything is taken");
        &self.out.0
    }

    /// Passes the connection's transaction from core to core until it has finished.
    #[inline(never)]
    fn carry_transaction(&mut self) {
        let Self { engine: first, second, session, out, requests, .. } = self;
        first.resume(session, NOW, out, requests);
        while let Some((core, transaction)) = requests.transaction.take() {
            if transaction.is_done() {
                return session.end_transaction(transaction);
            }
            let engine = second.as_mut().filter(|_| core == 1).unwrap_or(first);
            engine.accept(transaction);
            let budget = &mut { Budget::UNLIMITED };
            let mut pass_on = |core, it| requests.transaction = Some((core, it));
            while engine.advance_transactions(NOW, budget, &mut pass_on) {}
        }
    }

    /// Allows Lua scripts.
    pub fn with_scripts(mut self) -> Self {
        let scripts = Arc::new(Scripts::new(ScriptSettings {
            memory_bytes: 16 << 20,
            instructions_max: u64::MAX,
            time_limit: Duration::from_secs(5),
            clock: || Duration::ZERO,
            seed: 7,
        }));
        let host = Arc::new(ScriptHost::new(scripts, Limits::default(), SECRET.clone(), 2));
        for engine in [Some(&mut self.engine), self.second.as_mut()].into_iter().flatten() {
            engine.allow_scripts(host.clone());
        }
        self
    }

    /// Lets the second core execute the requests sent to it, and collects the responses. As in the
    /// server, this is not part of the function that parses requests.
    #[inline(never)]
    fn exchange(&mut self) {
        let second = self.second.as_mut().expect("somebody was asked");
        let mut requests = self.requests.iter();
        while !requests.is_empty() {
            let asked = requests.by_ref().map(|(sequence, message)| CoreRequest {
                requester: ClientRef { sequence, ..ClientRef::default() },
                consistency: Consistency::default(),
                message,
            });
            second.serve(
                asked,
                NOW,
                &mut NoPeers,
                #[inline(always)]
                |asked, response| {
                    let response = response.expect("no other node is asked");
                    let bytes = codec::encoded_response_bytes(response);
                    let place = self.replies.add(asked.requester.sequence, bytes);
                    codec::encode_response(response, place);
                    true
                },
            );
        }
        self.requests.clear();
        for (sequence, message) in self.replies.iter() {
            // By reference: moving a response out of its `Result` would cost more than decoding it.
            let Ok(response) = &codec::decode_response(message) else { panic!("encoded above") };
            let completion = Completion::Response(response);
            let failure = self.session.pipeline.complete(sequence, completion, NOW, &mut self.out);
            self.engine.commands_mut().end(failure);
        }
        self.replies.clear();
    }
}

/// A copy of the replies.
struct Out(Vec<u8>);

impl Output for Out {
    #[inline]
    fn bytes(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    #[inline]
    fn value(&mut self, value: &Value<'_>, item: Option<ItemRef>) {
        self.0.value(value, item);
    }
}

impl BoundedOutput for Out {
    #[inline]
    fn is_full(&self) -> bool {
        false
    }
}
