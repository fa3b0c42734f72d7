//! A simulated system on which probes are measured, and the keys that they need.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ringlane_protocol::resp::RedisReply;
use ringlane_simulation::{Connection, PATIENCE, Shape, Simulation};
use ringlane_types::command::Categories;

use super::probe::{Content, ELEMENT_BYTES, ELEMENTS, Key, Probe, vocabulary};
use super::{Dimension, Meter, callgrind};
use crate::commands::{KeyType, Vocabulary, Words, error_of, words};

/// Enough that nothing is evicted.
const MEMORY_BYTES: u64 = 128 << 20;
/// The other consumers of a small stream. It has a fifth as many other groups.
const CONSUMERS: usize = 10;
/// The length of a long element at the small size. At the large one, it lies in several chunks.
const LONG_ELEMENT_BYTES: usize = 20_000;
/// A write that lengthens a string is measured this often, after a first one that may reserve space.
const GROWING_WRITES: u64 = 4;
/// A command without keys and without a reply after this time has none.
const SILENCE: Duration = Duration::from_millis(200);
/// Longer than any latency of the simulated network.
const QUIET_TIME: Duration = Duration::from_millis(2);
/// How often the server samples the execution time of a command.
const SAMPLING_INTERVAL: Duration = Duration::from_millis(10);
/// The time after a reply in which the slower replica must be sent the write.
const REPLICATION_TIME: Duration = Duration::from_millis(20);

/// Which keys may keep the changes of earlier probes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reuse {
    /// Large keys that still have about their length.
    LargeKeys,
    Nothing,
}

/// What a probe cost at one size.
pub struct Measurement {
    pub cost: u64,
    /// The size of the reply, and of the elements that were added or removed.
    pub selected_bytes: u64,
    pub is_error: bool,
}

pub struct Fixture {
    meter: Meter,
    simulation: Simulation,
    /// Prepares and inspects the keys.
    client: Connection,
    /// The keys from which the others are copied.
    templates: BTreeSet<String>,
    /// The keys that hold their content, or nearly.
    keys: BTreeMap<String, KeyState>,
    /// The idle clients of the rest of the node.
    others: Vec<Connection>,
}

struct KeyState {
    full_length: usize,
    length: usize,
    is_changed: bool,
}

impl Fixture {
    /// A system with `scale` times the small number of unrelated keys, clients and channels.
    pub fn new(meter: Meter, scale: usize) -> Self {
        let shape = match meter {
            Meter::Instructions => Shape::new(1, 1),
            Meter::Logged => Shape::new(1, 1).with_disk(),
            Meter::Replicated => Shape::new(3, 1),
            Meter::Groups => Shape::new(3, 1).with_memory(MEMORY_BYTES).with_groups(),
        };
        let mut simulation = Simulation::form(1, shape.with_memory(MEMORY_BYTES), None).unwrap();
        let client = Connection::open(&mut simulation, 0, 0).expect("the node runs");
        let (templates, keys, others) = Default::default();
        let mut fixture = Self { meter, simulation, client, templates, keys, others };
        let numbered = |batch: usize, count: usize, suffix: &str| {
            String::from_iter((0..count).map(|number| format!(" {{{batch}}}{number}{suffix}")))
        };
        let fill = (0..scale).map(|batch| {
            let expiry = ["", " EX 100000"][batch % 2];
            words(&format!("MSETEX {ELEMENTS}{}{expiry}", numbered(batch, ELEMENTS, " v")))
        });
        fill.for_each(|command| fixture.call(&[command]));
        fixture.others = fixture.subscribe(scale, |batch| numbered(batch, 10, ""));
        fixture
    }

    /// Opens `count` connections, which subscribe to channels and to shard channels in turn.
    fn subscribe(&mut self, count: usize, channels: impl Fn(usize) -> String) -> Vec<Connection> {
        let connections = Vec::from_iter((0..count).map(|number| {
            let connection = Connection::open(&mut self.simulation, 0, 0).expect("the node runs");
            let name = ["SUBSCRIBE", "SSUBSCRIBE"][number % 2];
            connection.send(&self.simulation, &[words(&format!("{name}{}", channels(number)))]);
            connection
        }));
        self.wait_until_quiet();
        connections
    }

    /// Measures a probe whose dimension has `scale` times the small size.
    pub fn measure(&mut self, probe: &Probe, scale: usize, reuse: Reuse) -> Measurement {
        let keys = probe.keys(scale);
        self.prepare(probe, &keys, reuse);
        let subscribers = match probe.dimension == Dimension::Neighbours && probe.has_subscribers()
        {
            true => self.subscribe(scale, |_| " channel".into()),
            false => Vec::new(),
        };
        let length = self.first_length(&keys);
        let mut measurement = self.run(probe, &keys, scale);
        if probe.key_type == KeyType::String && keys.len() == 1 && self.first_length(&keys) > length
        {
            let costs = (0..GROWING_WRITES).map(|_| self.run(probe, &keys, scale).cost);
            measurement.cost = costs.sum::<u64>() / GROWING_WRITES;
        }
        subscribers.into_iter().for_each(|it| it.close(&self.simulation));
        measurement
    }

    /// The length of the first of `keys`.
    fn first_length(&self, keys: &[Key]) -> usize {
        keys.first().and_then(|key| self.keys.get(&key.name)).map_or(0, |state| state.length)
    }

    fn prepare(&mut self, probe: &Probe, keys: &[Key], reuse: Reuse) {
        if probe.has_category(Categories::SCRIPTING) {
            self.call(&Vocabulary::definitions());
        }
        for Key { name, content } in keys {
            match content {
                Some(content) => self.restore(name, *content, reuse),
                None => {
                    self.call(&[words(&format!("DEL {name}"))]);
                    self.keys.remove(name);
                }
            }
            if probe.has_word("MOVE") || probe.has_word("DB") {
                self.call(&["SELECT 1", &format!("DEL {name}"), "SELECT 0"].map(words));
            }
            if probe.has_word("PERSIST") {
                self.call(&[words(&format!("EXPIRE {name} 100000"))]);
            }
        }
    }

    /// Gives a key its content, unless it can be reused.
    fn restore(&mut self, name: &str, content: Content, reuse: Reuse) {
        let may_differ = reuse == Reuse::LargeKeys && content.scale * content.consumer_scale > 1;
        let is_usable = |it: &KeyState| {
            !it.is_changed || may_differ && it.length.abs_diff(it.full_length) < it.full_length / 4
        };
        if self.keys.get(name).is_some_and(is_usable) {
            return;
        }
        let template = content.name("template");
        if self.templates.insert(template.clone()) {
            self.fill(&template, content).chunks(50).for_each(|batch| self.call(batch));
        }
        self.call(&[words(&format!("COPY {template} {name} REPLACE"))]);
        let length = self.length(name, content.key_type);
        assert!(length > 0, "the template of {name} is lost");
        self.keys.insert(name.into(), KeyState { full_length: length, length, is_changed: false });
    }

    /// The commands that create a key.
    fn fill(&self, key: &str, content: Content) -> Vec<Words> {
        let Content { key_type, scale, consumer_scale, element_scale } = content;
        if key_type == KeyType::String {
            // One instruction copies many bytes, so only a longer string makes a copy stand out.
            let stretch = if self.meter == Meter::Instructions { 8 } else { 1 };
            let last = ELEMENTS * ELEMENT_BYTES * stretch * scale - 1;
            return vec![words(&format!("SETRANGE {key} {last} x"))];
        }
        let mut commands = vocabulary(scale).fill(key_type, key);
        if element_scale > 0 {
            let middle = ELEMENTS / 2;
            let addition = match key_type {
                KeyType::List => format!("LSET {key} {middle}"),
                KeyType::Set => format!("SADD {key}"),
                KeyType::Hash => format!("HSET {key} long"),
                _ => format!("ZADD {key} {middle}.5"),
            };
            commands.push(words(&format!(
                "{addition} {}",
                "x".repeat(LONG_ELEMENT_BYTES * element_scale)
            )));
        }
        if key_type == KeyType::Stream {
            let (pending, consumers) = (ELEMENTS * scale / 2, CONSUMERS * consumer_scale);
            let read = format!("XREADGROUP GROUP group busy COUNT {pending} STREAMS {key} >");
            let consumer = |number| format!("XGROUP CREATECONSUMER {key} group c{number}");
            let group = |number| format!("XGROUP CREATE {key} g{number} 0");
            let others = (0..consumers).map(consumer).chain((0..consumers / 5).map(group));
            commands.extend(others.chain([read]).map(|text| words(&text)));
        }
        commands
    }

    /// The bytes of a string or the elements of a collection. Zero if the key has another type.
    fn length(&mut self, key: &str, key_type: KeyType) -> usize {
        let name = match key_type {
            KeyType::String | KeyType::Number | KeyType::HyperLogLog => "STRLEN",
            KeyType::List => "LLEN",
            KeyType::Set => "SCARD",
            KeyType::Hash => "HLEN",
            KeyType::SortedSet | KeyType::Geo => "ZCARD",
            KeyType::Stream => "XLEN",
            KeyType::Json => "JSON.ARRLEN",
            KeyType::Bloom => "BF.CARD",
        };
        let path = if key_type == KeyType::Json { " .array" } else { "" };
        let command = words(&format!("{name} {key}{path}"));
        let replies = self.client.call(&mut self.simulation, &[command]).unwrap();
        replies[0].number().unwrap_or(0) as usize
    }

    /// Sends the probe's command once, on a connection of its own.
    fn run(&mut self, probe: &Probe, keys: &[Key], scale: usize) -> Measurement {
        let command = probe.words(keys, self.first_length(keys), scale);
        let mut connection = Connection::open(&mut self.simulation, 0, 0).expect("the node runs");
        if probe.dimension == Dimension::OtherDatabases {
            connection
                .call(&mut self.simulation, &["SELECT 2", "MSET a 1 b 2 c 3"].map(words))
                .unwrap();
        }
        // The server times one command in each interval. That shall be this `PING`, not the probe.
        self.simulation.net.advance(SAMPLING_INTERVAL);
        connection.call(&mut self.simulation, &[vec!["PING"]]).unwrap();
        self.wait_until_quiet();
        let mut reply = None;
        let cost = self.cost_of(|simulation| {
            connection.send(simulation, &[command]);
            let limit = simulation.net.now() + if keys.is_empty() { SILENCE } else { PATIENCE };
            while reply.is_none() && simulation.net.now() < limit {
                simulation.step(connection.readable_at(simulation).or(Some(limit)));
                let Some(replies) = connection.receive(simulation) else { break };
                reply = replies.into_iter().next();
            }
        });
        connection.close(&self.simulation);
        assert!(reply.is_some() || keys.is_empty(), "no reply to {probe:?}");
        let mut selected_bytes = reply.as_ref().map_or(0, reply_bytes);
        for Key { name, .. } in keys.iter().filter(|_| probe.may_write()) {
            let length = self.length(name, probe.key_type);
            let before = self.keys.get_mut(name).map_or(0, |state| {
                state.is_changed = true;
                std::mem::replace(&mut state.length, length)
            });
            selected_bytes += length.abs_diff(before) * ELEMENT_BYTES;
        }
        let is_error = reply.as_ref().and_then(error_of).is_some();
        Measurement { cost, selected_bytes: selected_bytes as u64, is_error }
    }

    /// What the meter counts for `work`.
    fn cost_of(&mut self, work: impl FnOnce(&mut Simulation)) -> u64 {
        let logged = |simulation: &mut Simulation| {
            let journal = simulation.node(0).state.journal.clone().expect("the node has a log");
            journal.counted().written_bytes
        };
        match self.meter {
            Meter::Instructions => callgrind::count(|| work(&mut self.simulation)),
            Meter::Logged => {
                let before = logged(&mut self.simulation);
                work(&mut self.simulation);
                self.wait_until_quiet();
                logged(&mut self.simulation) - before
            }
            Meter::Replicated | Meter::Groups => {
                let (begun, before) = (self.simulation.net.now(), self.simulation.link_bytes());
                work(&mut self.simulation);
                self.simulation.pass(REPLICATION_TIME);
                self.wait_until_quiet();
                let after = self.simulation.link_bytes();
                self.simulation.pass(self.simulation.net.now() - begun);
                (after - before).saturating_sub(self.simulation.link_bytes() - after)
            }
        }
    }

    /// Runs until background work, such as freeing a large value, has ended.
    fn wait_until_quiet(&mut self) {
        let limit = self.simulation.net.now() + Duration::from_secs(1);
        while self.simulation.net.now() < limit {
            let quiet_at = self.simulation.net.now() + QUIET_TIME;
            self.simulation.step(Some(quiet_at));
            if self.simulation.net.now() >= quiet_at {
                return;
            }
        }
    }

    /// Sends commands that must succeed.
    fn call(&mut self, commands: &[Words]) {
        let replies = self.client.call(&mut self.simulation, commands).unwrap();
        assert_eq!(replies.iter().find_map(error_of), None, "the set-up fails");
    }
}

/// About the bytes of a reply.
fn reply_bytes(reply: &RedisReply) -> usize {
    match reply {
        RedisReply::Bytes(bytes) => 8 + bytes.len(),
        RedisReply::List(items) => 8 + items.iter().map(reply_bytes).sum::<usize>(),
        _ => 8,
    }
}
