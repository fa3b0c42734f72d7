//! Tests that transactions are atomic under any interleaving of many clients and three cores,
//! without sockets.

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use bumpalo::Bump;

use ringlane_cluster_types::link::Peer;
use ringlane_coordinator::ClientRef;
use ringlane_engine::cluster::{NoPeers, PeerOutbox};
use ringlane_engine::{CoreRequest, Engine, EngineConfig, Outbox, Session, Stop, Transaction};
use ringlane_protocol::pipeline::Completion;
use ringlane_protocol::resp::RespQuery;
use ringlane_protocol::{AdminCommand, Context, Limits};
use ringlane_shard::ShardConfig;
use ringlane_testing::node::{NOW, Replies};
use ringlane_types::hash::HashSecret;
use ringlane_types::request::{Consistency, Request, Response};
use ringlane_types::{Budget, codec};

mod flushes;
mod programs;
mod scripts;

const CORES: u32 = 3;
/// Steps within which all clients must finish.
const STEPS_MAX: usize = 2_000_000;

/// About how many arrivals a lane is stuck for.
const STUCK_STEPS: usize = 256;

/// What one core has for another.
enum Mail {
    Request(ClientRef, Vec<u8>),
    Reply(ClientRef, Vec<u8>),
    Transaction(Box<Transaction>),
}

impl Mail {
    /// The response to a request, and the core that it goes to.
    fn reply(asked: &CoreRequest<'_>, response: &Response<'_>) -> (u32, Self) {
        let mut bytes = vec![0; codec::encoded_response_bytes(response)];
        codec::encode_response(response, &mut bytes);
        (asked.requester.core, Mail::Reply(asked.requester, bytes))
    }
}

/// What a client's turn sends, and to whom.
struct Sent<'s> {
    client: ClientRef,
    mail: &'s mut Vec<(u32, Mail)>,
}

impl PeerOutbox for Sent<'_> {
    fn buffer_for(&mut self, _to: Peer) -> Option<&mut Vec<u8>> {
        None
    }
}

impl Outbox for Sent<'_> {
    fn send(&mut self, core: u32, sequence: u32, _: Consistency, request: &Request<'_>) {
        let mut bytes = vec![0; codec::encoded_request_bytes(request)];
        codec::encode_request(request, &mut bytes);
        self.mail.push((core, Mail::Request(self.requester(sequence), bytes)));
    }

    fn transact(&mut self, core: u32, transaction: Box<Transaction>) {
        self.mail.push((core, Mail::Transaction(transaction)));
    }

    fn requester(&self, sequence: u32) -> ClientRef {
        ClientRef { sequence, ..self.client }
    }

    fn is_full(&self) -> bool {
        false
    }
}

/// A reply, in as much detail as these clients need.
#[derive(Clone, Debug, PartialEq)]
enum Value {
    Nothing,
    Number(i64),
    Word,
    List(Vec<Value>),
}

impl Value {
    fn number(&self) -> i64 {
        match self {
            Value::Number(number) => *number,
            Value::Nothing => 0,
            other => panic!("no number: {other:?}"),
        }
    }

    fn list(self) -> Vec<Value> {
        match self {
            Value::List(list) => list,
            other => panic!("no list: {other:?}"),
        }
    }

    /// The value that `bytes` begin with, if it is whole. Takes it from them.
    fn take(bytes: &mut &[u8]) -> Option<Self> {
        let end = bytes.iter().position(|&byte| byte == b'\n')?;
        let (line, rest) = bytes.split_at(end + 1);
        let text = std::str::from_utf8(&line[1..end - 1]).expect("text");
        let mut rest = rest;
        let value = match line[0] {
            b':' => Value::Number(text.parse().expect("a number")),
            b'$' if text == "-1" => Value::Nothing,
            b'$' => {
                let length: usize = text.parse().expect("a length");
                let word = rest.get(..length)?;
                rest = rest.get(length + 2..)?;
                let number = std::str::from_utf8(word).ok().and_then(|word| word.parse().ok());
                number.map_or(Value::Word, Value::Number)
            }
            b'*' if text == "-1" => Value::Nothing,
            b'*' => {
                let count: usize = text.parse().expect("a length");
                Value::List((0..count).map(|_| Value::take(&mut rest)).collect::<Option<_>>()?)
            }
            b'+' => Value::Word,
            b'-' if text == "ERR no such key" => Value::Nothing,
            _ => panic!("{}", line.escape_ascii()),
        };
        *bytes = rest;
        Some(value)
    }
}

/// A client's behaviour: takes the replies to its last commands and returns the next commands. An
/// empty list ends the client.
type Program = Box<dyn FnMut(Vec<Value>) -> Vec<String>>;

struct Client {
    name: ClientRef,
    session: Session,
    pending: Vec<u8>,
    out: Replies,
    expected: usize,
    program: Program,
    is_done: bool,
}

struct Node {
    engines: Vec<Engine>,
    clients: Vec<Client>,
    /// What is on its way, by sender and receiver. Transactions have lanes of their own: a request that
    /// waits for one must not be in its way.
    lanes: Vec<VecDeque<Mail>>,
    /// For a while nothing arrives on this one: others overtake it.
    stuck: usize,
    random: u64,
}

impl Node {
    fn new(seed: u64) -> Self {
        let engine = |core| {
            Engine::new(EngineConfig {
                core,
                core_count: CORES,
                hash_seed: 42,
                hash_secret: Arc::new(HashSecret::of_seed(42)),
                shard: ShardConfig { memory_bytes: 8 << 20, ..ShardConfig::tiny() },
                default_ttl: None,
                pipeline_requests_max: 64,
                pipeline_bytes_max: 8 << 10,
            })
        };
        Self {
            engines: (0..CORES).map(engine).collect(),
            clients: Vec::new(),
            lanes: (0..2 * CORES * CORES).map(|_| VecDeque::new()).collect(),
            stuck: 0,
            random: seed,
        }
    }

    fn add(&mut self, program: impl FnMut(Vec<Value>) -> Vec<String> + 'static) {
        let connection = self.clients.len() as u32;
        self.clients.push(Client {
            name: ClientRef { core: connection % CORES, connection, generation: 1, sequence: 0 },
            session: Session::default(),
            pending: Vec::new(),
            out: Replies { unread_max: 1 << 20, ..Replies::default() },
            expected: 0,
            program: Box::new(program),
            is_done: false,
        });
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        ((self.random >> 33) as usize) % limit
    }

    fn post(&mut self, from: u32, mail: Vec<(u32, Mail)>) {
        for (to, mail) in mail {
            let kind = u32::from(matches!(mail, Mail::Transaction(_)));
            self.lanes[((kind * CORES + from) * CORES + to) as usize].push_back(mail);
        }
    }

    /// Lets a client read its replies and send its next commands, and lets its core process some of
    /// them.
    fn feed(&mut self, index: usize) {
        let quantum = Budget::new(1 + self.below(8) as u32);
        let client = &mut self.clients[index];
        if client.is_done {
            return;
        }
        let mut replies = &client.out.bytes[..];
        let values: Vec<Value> = std::iter::from_fn(|| Value::take(&mut replies)).collect();
        if values.len() == client.expected {
            client.out = Replies { unread_max: 1 << 20, ..Replies::default() };
            let commands = (client.program)(values);
            client.is_done = commands.is_empty();
            client.expected = commands.len();
            for command in commands {
                let words: Vec<&str> = command.split(' ').collect();
                client.pending.extend_from_slice(format!("*{}\r\n", words.len()).as_bytes());
                for word in words {
                    let word = format!("${}\r\n{word}\r\n", word.len());
                    client.pending.extend_from_slice(word.as_bytes());
                }
            }
        }
        let (scratch, secret, limits) = (Bump::new(), HashSecret::of_seed(42), Limits::default());
        let context =
            Context { limits: &limits, now: NOW, hash_secret: &secret, scratch: &scratch };
        let Client { name, session, pending, out, .. } = client;
        let engine = &mut self.engines[name.core as usize];
        let mut mail = Vec::new();
        let mut outbox = Sent { client: *name, mail: &mut mail };
        session.quantum = quantum;
        let fed = engine.feed(session, pending, &context, out, &mut outbox);
        let consumed = fed.consumed;
        match fed.stop {
            Stop::Admin { command: AdminCommand::FlushAll { databases, .. }, reply_context } => {
                let client = outbox.requester(session.pipeline.reserve(&reply_context));
                outbox.transact(0, Transaction::flush(client, databases, None, CORES));
            }
            Stop::Admin {
                command: AdminCommand::Resp(RespQuery::SwapDatabases(databases)),
                reply_context,
            } => {
                let client = outbox.requester(session.pipeline.reserve(&reply_context));
                outbox.transact(0, Transaction::swap(client, databases, CORES));
            }
            stop => assert!(!matches!(stop, Stop::Close | Stop::Admin { .. }), "{stop:?}"),
        }
        pending.drain(..consumed);
        engine.resume(session, NOW, out, &mut outbox);
        let core = name.core;
        self.post(core, mail);
    }

    /// A core takes what another one has sent first.
    fn deliver(&mut self, lane: usize) {
        let core = lane as u32 % CORES;
        let Some(mail) = self.lanes[lane].pop_front() else { return };
        match mail {
            Mail::Request(requester, message) => {
                let request = CoreRequest {
                    requester,
                    consistency: Consistency::default(),
                    message: &message,
                };
                let mut mail = Vec::new();
                let engine = &mut self.engines[core as usize];
                let served = engine.serve([request].into_iter(), NOW, &mut NoPeers, |asked, it| {
                    mail.extend(it.map(|response| Mail::reply(asked, response)));
                    true
                });
                assert!(mail.is_empty() || !served.is_blocked);
                if served.is_blocked {
                    self.lanes[lane].push_front(Mail::Request(requester, message));
                }
                self.post(core, mail);
            }
            Mail::Reply(requester, reply) => {
                let Client { session, out, .. } = &mut self.clients[requester.connection as usize];
                let response = codec::decode_response(&reply).expect("well-formed");
                let completion = Completion::Response(&response);
                session.pipeline.complete(requester.sequence, completion, NOW, out);
            }
            Mail::Transaction(transaction) if transaction.is_done() => {
                let ClientRef { connection, sequence, .. } = transaction.client;
                let Client { session, out, .. } = &mut self.clients[connection as usize];
                if transaction.has_all_keys() {
                    let done = Completion::Custom(&|_, out| out.bytes(b"+OK\r\n"));
                    session.pipeline.complete(sequence, done, NOW, out);
                } else {
                    session.end_transaction(transaction);
                }
            }
            Mail::Transaction(transaction) => self.engines[core as usize].accept(transaction),
        }
    }

    /// A core works on the transactions that are there.
    fn advance(&mut self, core: u32) {
        let mut mail = Vec::new();
        let mut budget = Budget::new(1 + self.below(6) as u32);
        let engine = &mut self.engines[core as usize];
        while engine.serve_queued(NOW, &mut NoPeers, &mut |asked, response| {
            mail.push(Mail::reply(asked, response.expect("no other node has to answer")));
        }) {}
        engine.advance_transactions(NOW, &mut budget, |to, transaction| {
            mail.push((to, Mail::Transaction(transaction)));
        });
        self.post(core, mail);
    }

    /// Runs clients and cores in random order until all clients are done.
    fn run(&mut self) {
        for _ in 0..STEPS_MAX {
            match self.below(3) {
                0 => {
                    let index = self.below(self.clients.len());
                    self.feed(index);
                }
                1 => {
                    let lane = self.below(self.lanes.len());
                    if self.below(STUCK_STEPS) == 0 {
                        self.stuck = lane;
                    }
                    if lane != self.stuck {
                        self.deliver(lane);
                    }
                }
                _ => {
                    let core = self.below(CORES as usize);
                    self.advance(core as u32);
                }
            }
            if self.clients.iter().all(|client| client.is_done) {
                assert!(self.engines.iter().all(|engine| !engine.has_locks()), "all is unlocked");
                self.engines.iter().for_each(|engine| engine.shard().check_invariants());
                return;
            }
        }
        let waiting = self.clients.iter().filter(|client| !client.is_done);
        let waiting =
            waiting.map(|it| (it.name, &it.session, it.pending.escape_ascii().to_string()));
        panic!("these wait forever: {:#?}", waiting.collect::<Vec<_>>());
    }
}

fn transaction(commands: &[String]) -> Vec<String> {
    let mut all = vec!["MULTI".to_owned()];
    all.extend_from_slice(commands);
    all.push("EXEC".to_owned());
    all
}

/// Returns the replies to a transaction's commands, if the transaction executed.
fn executed(replies: Vec<Value>) -> Option<Vec<Value>> {
    match replies.into_iter().next_back() {
        Some(Value::List(list)) => Some(list),
        Some(Value::Nothing) | None => None,
        other => panic!("{other:?}"),
    }
}

const ACCOUNTS: u64 = 9;

/// Moves money between accounts `rounds` times.
fn mover(mut seed: u64, mut rounds: u32) -> impl FnMut(Vec<Value>) -> Vec<String> {
    move |_| {
        if rounds == 0 {
            return Vec::new();
        }
        rounds -= 1;
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(3);
        let (from, to, sum) = (seed >> 40, seed >> 50, seed >> 60);
        let (from, to) = (from % ACCOUNTS, to % ACCOUNTS);
        transaction(&[
            format!("DECRBY account{from} {sum}"),
            format!("GET account{to}"),
            format!("INCRBY account{to} {sum}"),
        ])
    }
}

/// Adds up the accounts: what is moved is never missing, nor there twice.
fn auditor(mut rounds: u32) -> impl FnMut(Vec<Value>) -> Vec<String> {
    move |replies| {
        if let Some(replies) = executed(replies) {
            let accounts = replies.into_iter().flat_map(Value::list);
            assert_eq!(accounts.map(|account| account.number()).sum::<i64>(), 0);
        }
        if rounds == 0 {
            return Vec::new();
        }
        rounds -= 1;
        let accounts: Vec<String> = (0..ACCOUNTS).map(|one| format!("account{one}")).collect();
        transaction(&[format!("MGET {}", accounts.join(" "))])
    }
}

/// Gives two keys of different cores the same ever greater number.
fn twins_writer(mut rounds: i64) -> impl FnMut(Vec<Value>) -> Vec<String> {
    let mut number = 0;
    move |_| {
        if rounds == 0 {
            return Vec::new();
        }
        (rounds, number) = (rounds - 1, number + 1);
        let names = (0..6).map(|twin| format!("SET twin{twin} {number}"));
        transaction(&names.collect::<Vec<_>>())
    }
}

/// Reads the twins one after the other: none is older than the one that was read before it.
fn twins_reader(mut twin: usize, mut rounds: u32) -> impl FnMut(Vec<Value>) -> Vec<String> {
    let mut newest = 0;
    move |replies| {
        if let [value] = &replies[..] {
            assert!(value.number() >= newest, "{value:?} after {newest}");
            newest = value.number();
        }
        if rounds == 0 {
            return Vec::new();
        }
        (rounds, twin) = (rounds - 1, (twin + 1) % 6);
        vec![format!("GET twin{twin}")]
    }
}

/// Adds 1 to two counters by WATCH, until that has succeeded `successes` times.
fn watcher(mut successes: u32) -> impl FnMut(Vec<Value>) -> Vec<String> {
    let mut has_read = false;
    move |replies| {
        if has_read {
            has_read = false;
            let [_, one, other] = &replies[..] else { panic!("{replies:?}") };
            let (one, other) = (one.number() + 1, other.number() + 1);
            return transaction(&[format!("SET hits {one}"), format!("SET visits {other}")]);
        }
        successes -= u32::from(executed(replies).is_some());
        if successes == 0 {
            return Vec::new();
        }
        has_read = true;
        ["WATCH hits visits", "GET hits", "GET visits"].map(str::to_owned).to_vec()
    }
}

/// Takes two locks at once by MSETNX, and counts in a way that only works for one at a time.
fn holder(mut rounds: u32) -> impl FnMut(Vec<Value>) -> Vec<String> {
    let mut stage = 0;
    move |replies| match (stage, &replies[..]) {
        (0, _) => {
            stage = 1;
            vec!["MSETNX left 1 right 1".to_owned()]
        }
        (1, [Value::Number(0)]) => vec!["MSETNX right 1 left 1".to_owned()],
        (1, [Value::Number(1)]) => {
            stage = 2;
            vec!["GET held".to_owned()]
        }
        (2, [held]) => {
            (rounds, stage) = (rounds - 1, if rounds == 1 { 3 } else { 0 });
            vec![format!("SET held {}", held.number() + 1), "DEL left right".to_owned()]
        }
        (3, _) => Vec::new(),
        other => panic!("{other:?}"),
    }
}

const PLACES: u64 = 9;
const GUESTS: u64 = 4;

/// Moves guests from place to place by RENAMENX, and says that a place is free if it was.
fn mover_of_guests(mut seed: u64, mut rounds: u32) -> impl FnMut(Vec<Value>) -> Vec<String> {
    move |_| {
        if rounds == 0 {
            return Vec::new();
        }
        rounds -= 1;
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(7);
        let (from, to) = ((seed >> 40) % PLACES, (seed >> 50) % PLACES);
        vec![format!("RENAMENX place{from} place{to}")]
    }
}

/// Checks that every guest is in exactly one place.
fn counter_of_guests(mut rounds: u32) -> impl FnMut(Vec<Value>) -> Vec<String> {
    move |replies| {
        if let Some(replies) = executed(replies) {
            let places = replies.into_iter().flat_map(Value::list);
            let mut guests: Vec<i64> = places.map(|place| place.number()).collect();
            guests.sort_unstable();
            assert_eq!(guests, [0, 0, 0, 0, 0, 1, 2, 3, 4]);
        }
        if rounds == 0 {
            return Vec::new();
        }
        rounds -= 1;
        let places: Vec<String> = (0..PLACES).map(|place| format!("place{place}")).collect();
        transaction(&[format!("MGET {}", places.join(" "))])
    }
}

#[test]
fn a_renamed_key_is_never_missing_nor_there_twice() {
    for seed in 0..40 {
        let mut node = Node::new(seed);
        let mut places = 0..GUESTS;
        node.add(move |_| {
            places
                .next()
                .map(|place| format!("SET place{place} {}", place + 1))
                .into_iter()
                .collect()
        });
        node.run();
        for client in 0..4 {
            node.add(mover_of_guests(seed * 10 + client, 60));
            node.add(counter_of_guests(30));
        }
        node.run();
    }
}

fn number(node: &mut Node, key: &'static str) -> i64 {
    let found = Rc::new(std::cell::Cell::new(0));
    let (mut is_asked, there) = (false, found.clone());
    node.add(move |replies| {
        if std::mem::replace(&mut is_asked, true) {
            there.set(replies[0].number());
            return Vec::new();
        }
        vec![format!("GET {key}")]
    });
    node.run();
    found.get()
}

#[test]
fn each_transaction_takes_place_as_one() {
    for seed in 0..40 {
        let mut node = Node::new(seed);
        for client in 0..3 {
            node.add(mover(seed * 10 + client, 40));
            node.add(auditor(20));
            node.add(twins_reader(client as usize, 60));
            node.add(watcher(8));
            node.add(holder(6));
        }
        node.add(twins_writer(40));
        node.run();
        assert_eq!(number(&mut node, "hits"), 3 * 8);
        assert_eq!(number(&mut node, "visits"), 3 * 8);
        assert_eq!(number(&mut node, "held"), 3 * 6);
    }
}

#[test]
fn long_transactions_are_cut_into_slices() {
    let mut node = Node::new(7);
    for _ in 0..2 {
        let mut rounds = 3;
        node.add(move |replies| {
            if let Some(replies) = executed(replies) {
                let numbers: Vec<i64> = replies.iter().map(Value::number).collect();
                assert!(numbers.iter().all(|number| *number == numbers[0]), "{numbers:?}");
            }
            if rounds == 0 {
                return Vec::new();
            }
            rounds -= 1;
            transaction(&(0..1500).map(|key| format!("INCR key{key}")).collect::<Vec<_>>())
        });
    }
    node.run();
    assert_eq!(number(&mut node, "key77"), 6);
}
