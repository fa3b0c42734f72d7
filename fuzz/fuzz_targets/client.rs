#![no_main]
//! Fuzzes the client's state machine with a node's replies: HELLO, compact frames and pushes, Redis'
//! replies and compressed values. Every call must end, and no value may exceed the limit.
//!
//! The first byte selects what the input stands for, and the second the settings and the size of reads.

use std::time::Duration;

use ringlane_client::machine::{
    Delta, Event, Machine, Operation, Progress, Request, Sharing, Target, Ticket,
};
use ringlane_client::{Config, NearCache, flags};
use ringlane_protocol::compact::{
    HotRoute, NodeState, Opcode, RingFacts, Topology, TopologyNode, features,
};

const VALUE_BYTES_MAX: usize = 2048;
const SECOND: Duration = Duration::from_secs(1);

fn frame(opcode: Opcode, opaque: u32, client_flags: Option<u32>, value: &[u8]) -> Vec<u8> {
    let mut frame = vec![opcode as u8, client_flags.is_some().into(), 0, 0];
    let numbers = [value.len() as u32, opaque].into_iter().chain(client_flags);
    frame.extend(numbers.flat_map(u32::to_le_bytes).chain(value.iter().copied()));
    frame
}

/// A valid reply to HELLO whose description is XORed with `changes`.
fn hello(changes: &[u8]) -> Vec<u8> {
    let node = |id, port| {
        let state = NodeState::Alive;
        TopologyNode { id, state, weight: 1, core_count: 2, port, ..TopologyNode::default() }
    };
    let topology = Topology {
        ring: Some(RingFacts { points_per_weight: 2, replicas: 2, hash: "xxh3" }),
        nodes: vec![node("a", 1), node("b", 2)],
        hot_keys: vec![HotRoute { point: 0, readers: 2 }],
        this_node: "a",
        features: features::ALL,
        ..Topology::default()
    };
    let mut value = topology.to_bytes();
    value.resize(value.len().max(changes.len()), 0);
    value.iter_mut().zip(changes).for_each(|(byte, change)| *byte ^= change);
    frame(Opcode::Hello, 0, None, &value)
}

fn submit(machine: &mut Machine, speaks_redis: bool) -> Vec<Ticket> {
    use Operation::{Get, Increment, Set, Stats};
    let now = Duration::ZERO;
    if speaks_redis {
        let commands = [["GET", "k"], ["INCR", "k"], ["HGETALL", "k"]];
        let requests = commands.map(|words| Request::command(&words).unwrap());
        return vec![machine.submit(requests, now).unwrap()];
    }
    let operations = [Get, Set, Increment(Delta { amount: 1, initial: None }), Stats];
    let requests = operations.into_iter().zip(b'a'..).map(|(it, key)| Request::new(it, &[key]));
    let pipeline = machine.submit(requests, now).unwrap();
    vec![pipeline, machine.load(vec![b"l".to_vec()], SECOND.into(), now).unwrap()]
}

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let [kind, settings, rest @ ..] = input else { return };
    let replies = match kind % 5 {
        0 => rest.to_vec(),
        1 => hello(rest),
        2 => [&hello(&[]), rest].concat(),
        3 => [hello(&[]), frame(Opcode::Get, 1, Some(flags::LZ4), rest)].concat(),
        _ => [b"+PONG\r\n", rest].concat(),
    };
    let (mut config, mut near) = (Config::default(), NearCache::default());
    near.reads_per_second = 0;
    config.near_cache = (settings & 1 != 0).then_some(near);
    (config.value_bytes_max, config.retries) = (VALUE_BYTES_MAX, 1);
    let sharing = if settings & 2 != 0 { Sharing::Pooled } else { Sharing::Multiplexed };
    let seed = Target { address: "127.0.0.1:1".parse().unwrap(), name: String::new() };
    let mut machine = Machine::new(config, vec![seed], sharing, 0).unwrap();
    let (mut tickets, mut now) = (submit(&mut machine, kind % 5 == 4), Duration::ZERO);
    let Some(Event::Connect(id, _)) =
        std::iter::from_fn(|| machine.next_event()).find(|it| matches!(it, Event::Connect(..)))
    else {
        panic!("the first request opens a connection");
    };
    for bytes in replies.chunks(1 << (settings >> 4)) {
        machine.take_output(id, &mut Vec::new());
        machine.receive(id, bytes, now);
    }
    loop {
        while let Some(at) =
            tickets.iter().position(|&it| machine.progress(it) != Progress::Pending)
        {
            match machine.take(tickets[at]) {
                None => machine.loaded(tickets[at], Ok(vec![Some(Vec::new())]), now),
                Some(results) => {
                    let limit = VALUE_BYTES_MAX.max(rest.len());
                    assert!(results.flatten().all(|it| it.value.len() <= limit));
                    tickets.swap_remove(at);
                }
            }
        }
        if tickets.is_empty() {
            return;
        }
        now = machine.alarm().expect("a pending call has an alarm");
        assert!(now < 60 * SECOND, "a call never ends");
        machine.tick(now);
    }
});
