//! Applications that use the client library, and the guarantees that they check.
//!
//! Write `n` of a counter adds 4^n, so each digit of a value shows how often one write was applied.
//!
//! - No write is applied twice, and none that failed with a known outcome is applied.
//! - No read fails, and none misses an acknowledged write unless it is marked as stale.
//! - The near cache serves only values that were read after the key's last invalidation, and that
//!   include the client's own writes. In the end, it has every acknowledged write.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use ringlane_client::machine::{
    Delta, Machine, Operation, Progress, Request, Response, Sharing, Target, Ticket,
};
use ringlane_client::{Config, Error, ErrorKind, NearCache};
use ringlane_simulation::FIRST_PORT;
use ringlane_testing::network::MemoryNet;

use super::driver::Driver;
use super::workload::Coverage;
use super::world::World;

const HOUR: Duration = Duration::from_secs(3600);
const MS: Duration = Duration::from_millis(1);
const CLIENTS: usize = 2;
const WRITES_PER_KEY: u32 = 31;
/// The low bit of each digit.
const ONCE: u64 = u64::MAX / 3;

/// Defects of the applications, which show that the checks can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    RepeatWrites,
    SkipWrites,
    DropPushes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Reads and writes, with pauses of up to this time.
    Work(Duration),
    /// Reads each key until it has all acknowledged writes.
    Verify,
    Load,
}

/// The writes of one key, as digits.
#[derive(Default)]
struct Counter {
    writes: u32,
    possible: u64,
    acknowledged: [u64; CLIENTS],
}

#[derive(Clone, Copy, Debug)]
enum Call {
    Write(u64),
    Read { needed: u64, invalidations: u64, is_near: bool },
    Load,
}

#[derive(Default)]
struct Caller {
    call: Option<(Ticket, usize, Call)>,
    next_at: Duration,
}

pub struct Applications {
    random: Xoshiro256PlusPlus,
    sabotage: Option<Sabotage>,
    pub coverage: Coverage,
    pub drivers: Vec<Driver>,
    callers: [Caller; 3 * CLIENTS],
    task: Task,
    calls_left: usize,
    /// Whether a client's connections will break during a write.
    pub will_reset: bool,
    /// Whether a partition also separates its node from the clients.
    pub shares_partitions: bool,
    history: u64,
    counters: Vec<Counter>,
    /// The keys in use.
    active: [usize; 2],
    /// What nodes have returned: the client, the key, its invalidations before the read, the value.
    fetched: BTreeSet<(usize, usize, u64, u64)>,
    unverified: BTreeSet<(usize, usize)>,
    /// The number of callers that got each loaded value.
    pub loaded: BTreeMap<Vec<u8>, usize>,
}

impl Applications {
    /// Replaces the world's applications by idle ones, with new clients and keys.
    pub fn start(world: &mut World, seed: u64, has_near: bool, sabotage: Option<Sabotage>) {
        for mut driver in world.applications.take().into_iter().flat_map(|it| it.drivers) {
            driver.machine.close();
            driver.handle_events(world);
        }
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let drivers = [Sharing::Multiplexed, Sharing::Pooled].map(|sharing| {
            let (mut config, mut near) = (Config::default(), NearCache::default());
            // Only an invalidation ends an entry.
            (near.reads_per_second, near.ttl, near.tracked_ttl) = (0, HOUR, HOUR);
            config.near_cache = has_near.then_some(near);
            let port = FIRST_PORT + random.random_range(0..world.nodes.len() as u16);
            let address = format!("127.0.0.1:{port}").parse().expect("an address");
            let seeds = vec![Target { address, name: String::new() }];
            let machine = Machine::new(config, seeds, sharing, random.random()).expect("valid");
            let mut driver = Driver::new(machine);
            driver.drops_pushes = sabotage == Some(Sabotage::DropPushes);
            driver
        });
        world.applications = Some(Self {
            random,
            sabotage,
            coverage: Coverage::default(),
            drivers: drivers.into(),
            callers: Default::default(),
            task: Task::Verify,
            calls_left: 0,
            will_reset: false,
            shares_partitions: false,
            history: seed,
            counters: vec![Counter::default(), Counter::default()],
            active: [0, 1],
            fetched: BTreeSet::new(),
            unverified: BTreeSet::new(),
            loaded: BTreeMap::new(),
        });
    }

    /// Has the callers make at most this many further calls.
    pub fn begin(&mut self, task: Task, calls: usize) {
        (self.task, self.calls_left) = (task, calls);
        if task == Task::Verify {
            let keys = 0..self.counters.len();
            self.unverified = keys.flat_map(|key| (0..CLIENTS).map(move |it| (it, key))).collect();
        }
    }

    pub fn is_done(&self) -> bool {
        self.calls_left == 0 && self.callers.iter().all(|it| it.call.is_none())
    }

    pub fn due(&self, net: &MemoryNet) -> Option<Duration> {
        let acts =
            |it: &&Caller| it.next_at > net.now() || it.call.is_none() && self.calls_left > 0;
        let callers = self.callers.iter().filter(acts).map(|it| it.next_at);
        self.drivers.iter().filter_map(|it| it.due(net)).chain(callers).min()
    }

    pub fn run(&mut self, world: &mut World) -> Result<(), String> {
        let now = world.net.now();
        let cut_off =
            (0..world.nodes.len()).find(|at| self.shares_partitions && world.is_partitioned(*at));
        self.drivers.iter_mut().for_each(|driver| driver.receive(world, cut_off));
        (0..self.callers.len()).try_for_each(|caller| self.poll(caller, now))?;
        for number in 0..self.callers.len() {
            let Caller { call, next_at } = self.callers[number];
            if call.is_none() && next_at <= now && self.calls_left > 0 {
                self.call(number, now);
                self.poll(number, now)?;
            } else if self.will_reset && matches!(call, Some((_, _, Call::Write(_)))) {
                self.will_reset = self.random.random_bool(0.9);
                if !self.will_reset {
                    self.drivers[number % CLIENTS].reset(&world.net);
                }
            }
        }
        self.drivers.iter_mut().for_each(|driver| driver.handle_events(world));
        Ok(())
    }

    fn name(&self, key: usize) -> Vec<u8> {
        format!("{}:{key}", self.history).into()
    }

    fn call(&mut self, caller: usize, now: Duration) {
        let (client, place) = (caller % CLIENTS, self.random.random_range(0..2));
        self.calls_left -= 1;
        let pause = if let Task::Work(pause) = self.task { pause } else { MS };
        self.callers[caller].next_at = now + pause.mul_f64(self.random.random());
        self.callers[caller].call = match self.task {
            Task::Work(_) if self.random.random_bool(0.3) => {
                if self.counters[self.active[place]].writes == WRITES_PER_KEY {
                    self.active[place] = self.counters.len();
                    self.counters.push(Counter::default());
                }
                let counter = &mut self.counters[self.active[place]];
                let digit = 1 << (2 * counter.writes);
                (counter.writes, counter.possible) = (counter.writes + 1, counter.possible | digit);
                Some(self.write(client, self.active[place], digit, now))
            }
            Task::Work(_) => Some(self.read(client, self.active[place], now)),
            Task::Verify => {
                let next = self.unverified.iter().find(|it| it.0 == client).copied();
                self.calls_left = if self.unverified.is_empty() { 0 } else { usize::MAX };
                next.map(|(_, key)| self.read(client, key, now))
            }
            Task::Load => {
                self.callers[caller].next_at = now + 250 * MS;
                let keys = vec![self.name(usize::MAX)];
                let ticket = self.drivers[client].machine.load(keys, HOUR.into(), now);
                Some((ticket.expect("admitted"), 0, Call::Load))
            }
        };
    }

    fn write(
        &mut self,
        client: usize,
        key: usize,
        digit: u64,
        now: Duration,
    ) -> (Ticket, usize, Call) {
        let amount = if self.sabotage == Some(Sabotage::SkipWrites) { 0 } else { digit };
        let operation = Operation::Increment(Delta { amount, initial: Some(amount) });
        let request = Request::new(operation, &self.name(key));
        let ticket = self.drivers[client].machine.submit([request], now).expect("admitted");
        (ticket, key, Call::Write(digit))
    }

    fn read(&mut self, client: usize, key: usize, now: Duration) -> (Ticket, usize, Call) {
        let (name, driver) = (self.name(key), &mut self.drivers[client]);
        let hits = driver.machine.counters().near_hits;
        let ticket = driver.machine.submit([Request::new(Operation::Get, &name)], now);
        let is_near = driver.machine.counters().near_hits > hits;
        let acknowledged = self.counters[key].acknowledged;
        let needed = if is_near { acknowledged[client] } else { acknowledged.iter().sum() };
        let invalidations = driver.invalidations(&name);
        (ticket.expect("admitted"), key, Call::Read { needed, invalidations, is_near })
    }

    fn poll(&mut self, caller: usize, now: Duration) -> Result<(), String> {
        let Caller { call: Some((ticket, key, call)), next_at } = self.callers[caller] else {
            return Ok(());
        };
        let (client, machine) = (caller % CLIENTS, &mut self.drivers[caller % CLIENTS].machine);
        if next_at <= now && matches!(machine.progress(ticket), Progress::Load(_)) {
            machine.loaded(ticket, Ok(vec![Some(vec![caller as u8])]), now);
        }
        let Some(result) = machine.take(ticket).and_then(|mut it| it.next()) else { return Ok(()) };
        self.callers[caller].call = None;
        let is_unknown = result.as_ref().is_err_and(|it| it.kind() == ErrorKind::OutcomeUnknown);
        match call {
            Call::Write(digit) if is_unknown && self.sabotage == Some(Sabotage::RepeatWrites) => {
                self.callers[caller].call = Some(self.write(client, key, digit, now));
            }
            _ if is_unknown => self.coverage.count("unknown outcome"),
            _ => (self.check(client, key, call, &result))
                .map_err(|why| format!("{why}: client {client}, {call:?} of {key}: {result:?}"))?,
        }
        Ok(())
    }

    fn check(
        &mut self,
        client: usize,
        key: usize,
        call: Call,
        result: &Result<Response, Error>,
    ) -> Result<(), &'static str> {
        let counter = &mut self.counters[key];
        let (response, value) = match (call, result) {
            (Call::Write(digit), Err(error)) if error.is_transient() => {
                counter.possible &= !digit;
                return Ok(());
            }
            (_, Err(_)) => return Err("a request fails"),
            (Call::Load, Ok(response)) => {
                *self.loaded.entry(response.value.clone()).or_default() += 1;
                return Ok(());
            }
            (Call::Write(digit), Ok(response)) => {
                counter.acknowledged[client] |= digit;
                (response, response.number())
            }
            (_, Ok(response)) if !response.is_ok() => (response, Some(0)),
            (_, Ok(response)) => (response, String::from_utf8_lossy(&response.value).parse().ok()),
        };
        let value = value.ok_or("the value is no number")?;
        if value & !ONCE != 0 {
            return Err("a write is applied twice");
        } else if value & !counter.possible != 0 {
            return Err("a failed write is applied");
        }
        let Call::Read { needed, invalidations, is_near } = call else { return Ok(()) };
        self.coverage.count(if is_near { "near hit" } else { "read" });
        if self.fetched.insert((client, key, invalidations, value)) && is_near {
            return Err("a value outlives its invalidation");
        } else if needed & !value != 0 && !response.is_stale {
            return Err("an acknowledged write is lost");
        } else if counter.acknowledged.iter().all(|digits| digits & !value == 0) {
            self.unverified.remove(&(client, key));
        }
        Ok(())
    }
}
