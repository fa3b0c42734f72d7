//! Counts what a command costs on nodes of 2, 8 and 64 threads. The cost may depend on the number of
//! shards that the command touches, but not on the number of threads.
//!
//! One client sends one command or transaction at a time, so nothing is shared within a batch, and
//! every turn of a thread stands for a wake-up. No shard is lent, since that takes neither a message nor a wake-up.
//!
//! A further check has busy threads that lend their shards. There the cost may not depend on the length of a pipeline.

use std::time::Duration;

use ringlane_harness::{has_tool, require};
use ringlane_simulation::{Connection, Shape, Simulation};
use ringlane_types::key::Key;

use super::callgrind;
use crate::commands::{Words, error_of, words};

const THREADS: [usize; 3] = [2, 8, 64];
/// The keys of a load are `K0` to `K4`. All are on one other shard than the client's, or each on its own.
const KEYS: usize = 5;
const LOADS: [(&str, &str); 8] = [
    ("GET", "GET K0"),
    ("SET", "SET K0 1"),
    ("LPUSH", "LPUSH K0 1"),
    ("MGET", "MGET K0 K1 K2 K3 K4"),
    ("MSET", "MSET K0 1 K1 1 K2 1 K3 1 K4 1"),
    ("DEL", "DEL K0 K1 K2 K3 K4"),
    ("MULTI", "MULTI; INCR K0; INCR K1; INCR K2; INCR K3; INCR K4; EXEC"),
    ("EVAL", "EVAL redis.call('decr',KEYS[1]);return(redis.call('incr',KEYS[2])) 2 K0 K1"),
];
/// The least of so many counts is taken, because heartbeats and samples fall into some.
const REPETITIONS: usize = 9;

#[derive(Clone, Copy, Debug)]
enum Meter {
    /// Batches that one core passes to another.
    Messages,
    WakeUps,
    Instructions,
}

impl Meter {
    /// By how much a count may exceed that on the fewest threads. The order of turns differs.
    fn growth_max(self) -> f64 {
        if matches!(self, Self::Messages) { 1.0 } else { 1.25 }
    }

    fn count(self, simulation: &mut Simulation, work: impl FnOnce(&mut Simulation)) -> u64 {
        let total = |simulation: &mut Simulation| match self {
            Self::Messages => simulation.node(0).cores().map(|core| core.batches_sent()).sum(),
            _ => simulation.turns,
        };
        if let Self::Instructions = self {
            return callgrind::count(|| work(simulation));
        }
        let before = total(simulation);
        work(simulation);
        total(simulation) - before
    }
}

/// A node on which each core has a thread, and a client of core 0.
struct Node {
    simulation: Simulation,
    client: Connection,
}

impl Node {
    fn new(threads: usize) -> Self {
        Self::lending(threads, 0.0)
    }

    fn lending(threads: usize, lending_chance: f64) -> Self {
        let shape = Shape { turn_chance: 1.0, lending_chance, ..Shape::new(1, threads) };
        let mut simulation = Simulation::form(1, shape, None).unwrap();
        let client = Connection::open(&mut simulation, 0, 0).expect("the node runs");
        Self { simulation, client }
    }

    /// The commands of a load, with keys on this many `shards`.
    fn commands(&mut self, (name, load): (&str, &str), shards: usize) -> Vec<Words> {
        let engine = self.simulation.node(0).core_mut(0).engine();
        let place = |load: String, number: usize| {
            let mut keys = (0..).map(|suffix| format!("{name}:{number}:{suffix:04}"));
            let core = |key: &String| engine.core_of(Key::from(key.as_bytes())) as usize;
            let key = keys.find(|key| core(key) == 1 + number % shards).expect("there is one");
            load.replace(&format!(" K{number}"), &format!(" {key}"))
        };
        (0..KEYS).fold(load.to_owned(), place).split("; ").map(words).collect()
    }

    fn cost(&mut self, meter: Meter, load: (&str, &str), shards: usize) -> u64 {
        let commands = self.commands(load, shards);
        let counts = (0..REPETITIONS).map(|_| {
            meter.count(&mut self.simulation, |simulation| {
                let replies = self.client.call(simulation, &commands).unwrap();
                assert_eq!(replies.iter().find_map(error_of), None, "{}", load.0);
            })
        });
        counts.min().expect("there are several")
    }
}

fn check(meter: Meter) {
    let (mut nodes, mut failures) = (THREADS.map(Node::new), Vec::new());
    // After Lua has switched stacks, callgrind counts the simulation's own work too.
    let is_measurable = |(name, _): &(_, _)| *name != "EVAL" || !callgrind::is_running();
    for load in LOADS.into_iter().filter(is_measurable) {
        let on_one = nodes.each_mut().map(|node| node.cost(meter, load, 1));
        let on_five = Vec::from_iter(nodes[1..].iter_mut().map(|it| it.cost(meter, load, KEYS)));
        let line = format!("{meter:?} of {}: one shard {on_one:?}, five {on_five:?}", load.0);
        println!("{line}");
        let grows = |costs: &[u64]| {
            costs[0] == 0
                || costs.iter().any(|it| *it as f64 > meter.growth_max() * costs[0] as f64)
        };
        // A transaction on several shards comes to each twice: to lock and execute, and to unlock.
        if grows(&on_one) || grows(&on_five) || on_five[0] > 2 * KEYS as u64 * on_one[0] {
            failures.push(line);
        }
    }
    assert!(failures.is_empty(), "on {THREADS:?} threads:\n{}", failures.join("\n"));
}

/// The least wake-ups and hand-overs for which each thread replies to a pipeline of so many `units`.
fn cost_of_pipelines(
    node: &mut Node,
    clients: &mut [Connection],
    load: (&str, &str),
    units: usize,
) -> [u64; 2] {
    let shards = KEYS.min(clients.len() - 1);
    let unit = node.commands(load, shards);
    let pipeline = Vec::from_iter(unit.iter().cycle().take(units * unit.len()).cloned());
    let simulation = &mut node.simulation;
    let counts = (0..REPETITIONS).map(|_| {
        let before = [simulation.turns, simulation.node(0).handover_count()];
        clients.iter().for_each(|client| client.send(simulation, &pipeline));
        super::await_replies(simulation, clients, pipeline.len());
        [simulation.turns - before[0], simulation.node(0).handover_count() - before[1]]
    });
    counts
        .reduce(|one, other| [one[0].min(other[0]), one[1].min(other[1])])
        .expect("there are several")
}

#[test]
fn the_units_of_a_turn_share_its_wake_ups_and_handovers() {
    let mut failures = Vec::new();
    for threads in THREADS {
        let mut node = Node::lending(threads, 1.0);
        let open = |core| Connection::open(&mut node.simulation, 0, core).expect("the node runs");
        let mut clients = Vec::from_iter((0..threads).map(open));
        for load in LOADS {
            let [one, many] =
                [1, 16].map(|units| cost_of_pipelines(&mut node, &mut clients, load, units));
            let line =
                format!("{} on {threads} threads: {one:?} for 1 unit, {many:?} for 16", load.0);
            println!("{line}");
            // Sixteen units of every client can be more than a core serves in one turn.
            if one.into_iter().zip(many).any(|(one, many)| many > 2 * one) {
                failures.push(line);
            }
        }
    }
    assert!(failures.is_empty(), "wake-ups and hand-overs:\n{}", failures.join("\n"));
}

#[test]
fn messages() {
    check(Meter::Messages);
}

#[test]
fn wake_ups() {
    check(Meter::WakeUps);
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn instructions() {
    if callgrind::is_running() {
        return check(Meter::Instructions);
    }
    require!(has_tool("valgrind"), "valgrind");
    callgrind::run_test("cost::threads::instructions");
}

#[test]
fn a_subscriber_who_hears_nothing_causes_no_messages_but_gets_what_has_expired() {
    let shape = Shape { lending_chance: 1.0, ..Shape::new(1, 3) };
    let simulation = &mut Simulation::form(1, shape, None).unwrap();
    let engine = simulation.node(0).core_mut(0).engine();
    let [one, other] = [0, 2].map(|core| {
        let mut keys = (0..).map(|number| format!("key{number}"));
        keys.find(|key| engine.core_of(Key::from(key.as_bytes())) == core).unwrap()
    });
    let [mut subscriber, mut client] =
        [0, 1].map(|it| Connection::open(simulation, 0, it).unwrap());
    let mut call = |commands: &str, simulation: &mut Simulation| {
        let commands = commands.replace("ONE", &one).replace("OTHER", &other);
        client.call(simulation, &Vec::from_iter(commands.split("; ").map(words))).unwrap()
    };
    call("CONFIG SET notify-keyspace-events KEA", simulation);
    for channel in ["__keyspace@0__:settings", "__keyevent@0__:expired"] {
        subscriber.call(simulation, &[vec!["SUBSCRIBE", channel]]).unwrap();
    }
    let batches = |simulation: &mut Simulation| simulation.node(0).core_mut(1).batches_sent();
    for commands in [
        "MSET ONE 1 OTHER 2",
        "MULTI; INCR ONE; INCR OTHER; EXEC",
        "EVAL redis.call('incr',KEYS[1]);redis.call('incr',KEYS[2]) 2 ONE OTHER",
        "DEL ONE OTHER; RPUSH ONE x; LMOVE ONE OTHER LEFT LEFT",
    ] {
        let before = batches(simulation);
        (0..20).for_each(|_| _ = call(commands, simulation));
        // A heartbeat sends some too.
        assert!(batches(simulation) - before < 5, "{commands}: {}", batches(simulation) - before);
    }
    call("SET OTHER 1 PX 1", simulation);
    simulation.net.advance(Duration::from_millis(2));
    call("MGET ONE OTHER", simulation);
    simulation.pass(Duration::from_millis(5));
    assert_eq!(subscriber.receive(simulation).map(|it| it.len()), Some(1));
}
