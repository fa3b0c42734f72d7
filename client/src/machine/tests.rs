//! Tests of the state machine against scripted nodes.

use std::collections::BTreeMap;

use ringlane_protocol::compact::{
    NodeState, Opcode, RingFacts, Status, Topology, TopologyNode, features,
};

use super::*;
use crate::config::NearCache;

const MS: Duration = Duration::from_millis(1);

/// A machine whose handshakes are served. Its other requests wait in `sent`.
struct Bench {
    machine: Machine,
    now: Duration,
    nodes: usize,
    refuses: bool,
    hosts: BTreeMap<ConnectionId, usize>,
    sent: Vec<(ConnectionId, Opcode, u32)>,
}

fn frame(code: u8, flags: u8, status: Status, opaque: u32, fields: &[u8], value: &[u8]) -> Vec<u8> {
    let length = (value.len() as u32).to_le_bytes();
    [&[code, flags, status as u8, 0], &length[..], &opaque.to_le_bytes(), fields, value].concat()
}

impl Bench {
    fn new(nodes: usize, sharing: Sharing, change: impl FnOnce(&mut Config)) -> Self {
        let mut config = Config::default();
        change(&mut config);
        let seed = Target { address: "127.0.0.1:1".parse().unwrap(), name: String::new() };
        let machine = Machine::new(config, vec![seed], sharing, 7).unwrap();
        let (hosts, sent) = Default::default();
        let mut bench = Self { machine, now: MS, nodes, refuses: false, hosts, sent };
        let ping = bench.submit(Request::new(Operation::Noop, b""));
        bench.reply(Status::Ok, b"");
        bench.result(ping).unwrap();
        bench
    }

    fn hello(&self, host: usize) -> Vec<u8> {
        let ids = ["a", "b", "c"];
        let node = |at: usize| TopologyNode {
            id: ids[at],
            state: NodeState::Alive,
            weight: 1,
            core_count: 1,
            port: at as u16 + 1,
            ..TopologyNode::default()
        };
        let ring = Some(RingFacts { points_per_weight: 9, replicas: 3, hash: "xxh3" });
        let (nodes, this_node) = ((0..self.nodes).map(node).collect(), ids[host]);
        Topology { ring, nodes, this_node, features: features::ALL, ..Topology::default() }
            .to_bytes()
    }

    fn run(&mut self) {
        while let Some(event) = self.machine.next_event() {
            match event {
                Event::Connect(id, _) if self.refuses => self.lose(id),
                Event::Connect(id, target) => {
                    let port = target.address.socket().as_socket().unwrap().port();
                    self.hosts.insert(id, usize::from(port) - 1);
                }
                Event::Write(id) => self.read(id),
                _ => {}
            }
        }
    }

    fn read(&mut self, id: ConnectionId) {
        let mut output = Vec::new();
        self.machine.take_output(id, &mut output);
        let mut rest = &output[..];
        while let Some(&[code, flags, key, _, value, _, _, _, o0, o1, o2, o3]) = rest.first_chunk()
        {
            let fields: u8 = (0..4).map(|bit| (flags >> bit & 1) * [4, 8, 8, 1][bit]).sum();
            rest = &rest[usize::from(12 + fields + key + value)..];
            match (Opcode::from_code(code).unwrap(), u32::from_le_bytes([o0, o1, o2, o3])) {
                (Opcode::Hello, opaque) => {
                    let reply =
                        frame(code, 0, Status::Ok, opaque, &[], &self.hello(self.hosts[&id]));
                    self.machine.receive(id, &reply, self.now);
                }
                (opcode, opaque) => self.sent.push((id, opcode, opaque)),
            }
        }
    }

    fn submit(&mut self, request: Request) -> Ticket {
        let ticket = self.machine.submit([request], self.now).unwrap();
        self.run();
        ticket
    }

    fn reply(&mut self, status: Status, value: &[u8]) {
        self.reply_with(0, status, &[], value);
    }

    /// Replies to the last request, one byte at a time.
    fn reply_with(&mut self, flags: u8, status: Status, fields: &[u8], value: &[u8]) {
        let (id, opcode, opaque) = self.sent.pop().unwrap();
        for byte in frame(opcode as u8, flags, status, opaque, fields, value) {
            self.machine.receive(id, &[byte], self.now);
        }
        self.run();
    }

    fn lose(&mut self, id: ConnectionId) {
        self.machine.lost(id, &Error::new(ErrorKind::Unavailable, "reset"), self.now);
    }

    fn pass(&mut self, millis: u32) {
        for _ in 0..millis {
            self.run();
            self.now += MS;
            self.machine.tick(self.now);
        }
        self.run();
    }

    fn result(&mut self, ticket: Ticket) -> Result<Response> {
        self.machine.take(ticket).expect("the call is done").next().unwrap()
    }

    fn error(&mut self, ticket: Ticket) -> ErrorKind {
        self.result(ticket).unwrap_err().kind()
    }
}

fn get() -> Request {
    Request::new(Operation::Get, b"k")
}

fn set() -> Request {
    Request::new(Operation::Set, b"k")
}

#[test]
fn a_read_moves_to_another_node_after_a_loss_and_after_silence() {
    let mut bench = Bench::new(3, Sharing::Multiplexed, |_| {});
    let ticket = bench.submit(get());
    bench.lose(bench.sent[0].0);
    bench.pass(1100);
    let mut hosts: Vec<_> = bench.sent.iter().map(|sent| bench.hosts[&sent.0]).collect();
    hosts.sort();
    assert_eq!(hosts, [0, 1, 2]);
    bench.reply(Status::Ok, b"v");
    assert_eq!(bench.result(ticket).unwrap().value, b"v");
}

#[test]
fn a_write_of_unknown_outcome_is_repeated_only_under_a_version() {
    let mut bench = Bench::new(3, Sharing::Multiplexed, |_| {});
    let ticket = bench.submit(set());
    bench.reply(Status::NotExecuted, b"");
    bench.pass(10);
    bench.reply(Status::OutcomeUnknown, b"");
    assert_eq!(bench.error(ticket), ErrorKind::OutcomeUnknown);
    let ticket = bench.submit(set());
    bench.pass(5001);
    assert_eq!((bench.error(ticket), bench.sent.len()), (ErrorKind::OutcomeUnknown, 1));
    let ticket = bench.submit(Request { version: Some(1), ..set() });
    bench.reply(Status::OutcomeUnknown, b"");
    bench.pass(10);
    bench.reply(Status::Exists, b"");
    assert_eq!(bench.error(ticket), ErrorKind::OutcomeUnknown);
}

#[test]
fn a_retry_never_overtakes_a_later_write_of_its_pipeline() {
    let mut bench = Bench::new(1, Sharing::Multiplexed, |_| {});
    let ticket = bench.machine.submit([set(), set()], bench.now).unwrap();
    bench.run();
    bench.reply(Status::Ok, b"");
    bench.reply(Status::NotExecuted, b"");
    assert_eq!(bench.error(ticket), ErrorKind::Unavailable);
}

#[test]
fn the_breaker_opens_and_then_allows_one_trial() {
    let mut bench = Bench::new(1, Sharing::Multiplexed, |config| config.retries = 0);
    bench.refuses = true;
    let errors = [(); 25].map(|()| {
        let ticket = bench.submit(get());
        bench.error(ticket)
    });
    assert_eq!((errors[18], errors[24]), (ErrorKind::Unavailable, ErrorKind::CircuitOpen));
    bench.refuses = false;
    bench.pass(30_000);
    let (trial, other) = (bench.submit(get()), bench.submit(get()));
    assert_eq!(bench.error(other), ErrorKind::CircuitOpen);
    bench.reply(Status::Ok, b"");
    assert!(bench.result(trial).is_ok() && !bench.machine.nodes()[0].is_breaker_open);
}

#[test]
fn an_open_breaker_is_tried_early_only_without_another_node() {
    for nodes in [1, 2] {
        let mut bench = Bench::new(nodes, Sharing::Multiplexed, |config| {
            (config.retries, config.breaker.outcomes_min) = (0, 1);
        });
        bench.submit(get());
        let (failed, ..) = bench.sent.pop().unwrap();
        bench.lose(failed);
        assert_eq!(bench.machine.counters().breakers_opened, 1);
        bench.pass(250);
        let ticket = bench.submit(get());
        assert_eq!(bench.hosts[&bench.sent[0].0] == bench.hosts[&failed], nodes == 1);
        bench.reply(Status::Ok, b"");
        assert!(bench.result(ticket).is_ok());
        assert_eq!(bench.machine.nodes().iter().any(|it| it.is_breaker_open), nodes == 2);
    }
}

#[test]
fn late_handshakes_open_the_breaker_but_late_replies_do_not() {
    let mut bench = Bench::new(1, Sharing::Pooled, |config| {
        (config.breaker.outcomes_min, config.breaker.error_percent) = (1, 1);
    });
    let ticket = bench.submit(get());
    bench.pass(5001);
    assert_eq!(bench.error(ticket), ErrorKind::Timeout);
    let counters = bench.machine.counters();
    assert_eq!((counters.connections_failed, counters.breakers_opened), (4, 0));
    bench.machine.submit([get()], bench.now).unwrap();
    bench.machine.tick(bench.now + 2000 * MS);
    assert_eq!(bench.machine.counters().breakers_opened, 1);
}

/// The stage of each request. Upper-case names are Redis commands, and the others compact writes.
fn stages(member_count: usize, pipeline: &str) -> Vec<usize> {
    let request = |text: &str| match &Vec::from_iter(text.split(' '))[..] {
        ["set", key] => Request::new(Operation::Set, key.as_bytes()),
        ["flush"] => Request::new(Operation::Flush, b""),
        words => Request::command(words).unwrap(),
    };
    let mut steps =
        Vec::from_iter(pipeline.split(", ").map(|it| Step::new(request(it), State::Due(MS))));
    let mut stages = vec![0; steps.len()];
    order::plan(&mut steps, member_count).into_iter().for_each(|(stage, at)| stages[at] = stage);
    stages
}

#[test]
fn a_request_waits_for_those_on_its_keys_that_take_other_connections() {
    assert_eq!(stages(1, "set a, INCR a, set a, set b, INCR b, set b"), [0, 1, 2, 0, 1, 2]);
    assert_eq!(stages(3, "set a, set a, SADD b a, SADD b a"), [0; 4]);
    assert_eq!(stages(1, "set a, INCR a, PUBLISH c a"), [0, 1, 1]);
    assert_eq!(stages(1, "RPUSH a x, BLPOP a 1"), [0, 1]);
    assert_eq!(stages(1, "MSET a 1 b 1, GET b"), [0, 0]);
    assert_eq!(stages(3, "MSET a 1 b 1, GET b"), [0, 1]);
    assert_eq!(stages(3, "MSET {t}a 1 {t}b 1, GET {t}b"), [0, 0]);
    let long = format!("DEL {}k", "a ".repeat(200));
    let keyed = [
        "RENAME a k",
        "SORT a STORE k",
        "XGROUP CREATE k g $",
        "XREAD STREAMS a k 0 0",
        "EVAL s 2 a k",
        &long,
    ];
    for middle in
        keyed.into_iter().chain(["flush", "FLUSHDB", "DBSIZE", "EVAL s 0", "SCRIPT LOAD s"])
    {
        assert_eq!(stages(1, &format!("set k, {middle}, set k")), [0, 1, 2], "{middle}");
    }
}

#[test]
fn later_stages_end_unsent_after_a_timeout_or_a_close() {
    for kind in [ErrorKind::Timeout, ErrorKind::Closed] {
        let mut bench = Bench::new(1, Sharing::Pooled, |_| {});
        let requests = [set(), Request::new(Operation::Flush, b""), set()];
        let ticket = bench.machine.submit(requests, bench.now).unwrap();
        bench.run();
        if kind == ErrorKind::Closed {
            bench.machine.close()
        } else {
            bench.pass(5001)
        }
        let kinds = bench.machine.take(ticket).unwrap().map(|result| result.unwrap_err().kind());
        assert_eq!(Vec::from_iter(kinds), [ErrorKind::OutcomeUnknown, kind, kind]);
        assert_eq!(bench.sent.len(), 1);
    }
}

#[test]
fn a_pool_serves_waiters_in_order_until_they_time_out() {
    let mut bench = Bench::new(1, Sharing::Pooled, |config| {
        (config.pool_size, config.pool_timeout) = (1, 100 * MS);
    });
    let [first, second, third] = [(); 3].map(|()| bench.submit(get()));
    bench.reply(Status::Ok, b"");
    assert!(bench.result(first).is_ok());
    assert_eq!(bench.machine.borrowed(second).len(), 1);
    bench.pass(100);
    assert_eq!(bench.error(third), ErrorKind::PoolExhausted);
}

#[test]
fn an_invalidation_that_overtakes_a_reply_cancels_its_fill() {
    let near = NearCache { reads_per_second: 2, ..NearCache::default() };
    let mut bench = Bench::new(1, Sharing::Multiplexed, |config| config.near_cache = Some(near));
    for opcode in [Opcode::Get, Opcode::Get, Opcode::TrackedGet] {
        bench.submit(get());
        assert_eq!(bench.sent[0].1, opcode);
        bench.machine.receive(bench.sent[0].0, &frame(0xb0, 0, Status::Ok, 0, &[], b"\x01\0k"), MS);
        bench.reply(Status::Ok, b"old");
    }
    bench.submit(get());
    bench.reply(Status::Ok, b"new");
    let ticket = bench.submit(get());
    assert_eq!(bench.result(ticket).unwrap().value, b"new");
}

#[test]
fn long_and_malformed_replies_are_errors() {
    let mut bench = Bench::new(1, Sharing::Multiplexed, |config| {
        (config.value_bytes_max, config.retries) = (10, 0);
    });
    let ticket = bench.submit(get());
    bench.reply(Status::Ok, &[0; 11]);
    assert_eq!(bench.error(ticket), ErrorKind::TooLarge);
    for bytes in [b"ERROR\r\n".to_vec(), frame(0x88, 0, Status::Ok, 99, &[], b""), vec![0xb0; 12]] {
        let ticket = bench.submit(get());
        bench.machine.receive(bench.sent.pop().unwrap().0, &bytes, MS);
        assert_eq!(bench.error(ticket), ErrorKind::Protocol);
    }
}

#[test]
fn a_cancelled_loader_releases_its_lease_to_a_follower() {
    let mut bench = Bench::new(1, Sharing::Multiplexed, |_| {});
    let load = |bench: &mut Bench| {
        let ticket = bench.machine.load(vec![b"k".into()], (1000 * MS).into(), MS).unwrap();
        bench.run();
        ticket
    };
    let leader = load(&mut bench);
    bench.reply_with(0x44, Status::NotFound, &[1; 8], b"");
    let follower = load(&mut bench);
    assert_eq!((bench.machine.progress(leader), bench.sent.len()), (Progress::Load(vec![0]), 0));
    bench.machine.cancel(leader, MS);
    bench.run();
    assert_eq!(bench.sent[0].1, Opcode::Delete);
    bench.reply(Status::Ok, b"");
    bench.reply_with(0x44, Status::NotFound, &[2; 8], b"");
    assert_eq!(
        (bench.machine.progress(follower), bench.machine.calls()),
        (Progress::Load(vec![0]), 1)
    );
}

#[test]
fn a_lease_is_renewed_until_that_is_refused_or_has_lasted_too_long() {
    const VERSION: u8 = 0x04;
    const WON: u8 = 0x40;
    for (status, expected) in [(Status::Ok, 90), (Status::NotStored, 1), (Status::Invalid, 1)] {
        let mut bench = Bench::new(1, Sharing::Multiplexed, |_| {});
        let options = LoadOptions::new(MS).lease(30 * MS);
        bench.machine.load(vec![b"k".into()], options, bench.now).unwrap();
        bench.run();
        bench.reply_with(VERSION | WON, Status::NotFound, &[1; 8], b"");
        let mut renewals = 0;
        for _ in 0..200 {
            bench.pass(10);
            if !bench.sent.is_empty() {
                bench.reply_with(VERSION, status, &[2; 8], b"");
                renewals += 1;
            }
        }
        assert_eq!(renewals, expected, "{status:?}");
    }
}

#[test]
fn a_loaded_value_waits_for_the_renewal_in_progress() {
    let mut bench = Bench::new(1, Sharing::Multiplexed, |_| {});
    let options = LoadOptions::new(MS).lease(30 * MS);
    let ticket = bench.machine.load(vec![b"k".into()], options, bench.now).unwrap();
    bench.run();
    bench.reply_with(0x44, Status::NotFound, &[1; 8], b"");
    bench.pass(10);
    bench.machine.loaded(ticket, Ok(vec![Some(b"v".into())]), bench.now);
    bench.run();
    assert_eq!((bench.sent.len(), bench.sent[0].1), (1, Opcode::LeaseGet));
    bench.reply_with(0x04, Status::Ok, &[2; 8], b"");
    let store = &bench.machine.calls[ticket.0].steps[0].request;
    assert_eq!(
        (store.operation, store.version),
        (Operation::Set, Some(u64::from_le_bytes([2; 8])))
    );
}

#[test]
fn loaders_are_bounded_while_the_cache_is_down() {
    let mut bench = Bench::new(1, Sharing::Multiplexed, |config| config.fallback_loads_max = 2);
    bench.refuses = true;
    let mut tickets =
        [b"a", b"b", b"c"].map(|key| bench.machine.load(vec![key.into()], MS.into(), MS).unwrap());
    bench.pass(200);
    tickets.sort_by_key(|&ticket| bench.machine.progress(ticket) == Progress::Pending);
    let loading = Progress::Load(vec![0]);
    assert_eq!(tickets.map(|it| bench.machine.progress(it) == loading), [true, true, false]);
    bench.machine.loaded(tickets[0], Ok(vec![Some(b"v".into())]), MS);
    assert_eq!(bench.result(tickets[0]).unwrap().value, b"v");
    assert_eq!(bench.machine.progress(tickets[2]), loading);
}

#[test]
fn calls_that_give_up_leave_the_queue_behind_a_hung_loader() {
    let mut bench = Bench::new(1, Sharing::Multiplexed, |config| {
        (config.fallback_loads_max, config.retries) = (1, 0);
    });
    bench.refuses = true;
    for key in 0..10 {
        let options = LoadOptions::new(MS).wait(MS);
        let ticket = bench.machine.load(vec![vec![key]], options, bench.now).unwrap();
        bench.pass(5);
        assert!(key == 0 || bench.error(ticket) == ErrorKind::Overloaded);
    }
    assert_eq!(bench.machine.loads.fallback_queue.len(), 1);
}

#[test]
fn a_refresh_is_taken_over_after_a_lease_at_one_version() {
    const VERSION: u8 = 0x04;
    const MARKED: u8 = 0x80;
    const WON: u8 = 0x40;
    let mut bench = Bench::new(1, Sharing::Multiplexed, |_| {});
    let mut load = |wait, version| {
        bench.pass(wait);
        let ticket = bench.machine.load(vec![b"k".into()], MS.into(), bench.now).unwrap();
        bench.run();
        bench.reply_with(MARKED | VERSION, Status::Ok, &[version; 8], b"old");
        (ticket, bench.machine.progress(ticket))
    };
    for (wait, version) in [(0, 1), (10_000, 2), (9_999, 2)] {
        assert_eq!(load(wait, version).1, Progress::Done);
    }
    let (ticket, _) = load(1, 2);
    assert_eq!(bench.sent[0].1, Opcode::MarkStale);
    bench.reply(Status::Ok, b"");
    bench.reply_with(MARKED | VERSION | WON, Status::Ok, &[3; 8], b"old");
    assert_eq!(bench.machine.progress(ticket), Progress::Load(vec![0]));
}

#[test]
fn a_failed_detour_leaves_the_first_result() {
    let mut bench = Bench::new(1, Sharing::Multiplexed, |_| {});
    let ticket = bench.submit(Request::new(Operation::Add, b"k"));
    bench.reply(Status::NotStored, b"");
    assert_eq!(bench.sent[0].1, Opcode::Exists);
    bench.reply(Status::NotAllowed, b"");
    assert_eq!(bench.result(ticket).unwrap().outcome, Outcome::NotStored);
}
