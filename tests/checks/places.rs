//! Runs every command of the table in every place: alone, in `MULTI`, in a script, twice in a
//! pipeline, and followed by a disconnect.
//!
//! Nothing may panic, and each command gets a reply. Afterwards a new client is served on every core
//! of every node, and no connection, lock or operation is left behind.

use std::time::Duration;

use rand::RngExt;
use ringlane_protocol::resp::{RedisReply, RespCommand};
use ringlane_simulation::{Connection, Shape, Simulation};
use ringlane_types::command::Keys;

use crate::commands::{Command, KeyType, Vocabulary, Words, error_of, words};
use crate::explore::{Case, Check, Random, Report, explore};

/// The number of cases that together cover the command table once.
const PARTS: u64 = 8;
/// No generated command waits this long.
const REPLY_TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Deployment {
    OneThread,
    TwoThreads,
    ThreeNodes,
    Router,
    /// A node of a cluster whose leader is another node.
    Follower,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Plain,
    Multi,
    Script,
    Twice,
    Disconnect,
}

#[derive(Clone, Debug)]
struct Step {
    place: Place,
    core: usize,
    command: Command,
}

impl Deployment {
    /// In a cluster, the keys of a transaction need a hash tag. On one node, they span the cores.
    fn vocabulary(self) -> Vocabulary {
        Vocabulary::small(if matches!(self, Self::ThreeNodes | Self::Router) { "{t}" } else { "" })
    }

    fn start(self, seed: u64) -> Result<Simulation, String> {
        let shape = match self {
            Self::OneThread | Self::TwoThreads => Shape::new(1, 2),
            Self::ThreeNodes => Shape::new(3, 2),
            Self::Router => Shape { routers: 1, ..Shape::new(3, 2) },
            Self::Follower => Shape::new(3, 2).with_replicated_log(),
        };
        let mut simulation = crate::past::form(seed, shape);
        simulation.node(0).state.set_thread_count(if self == Self::OneThread { 1 } else { 2 });
        if self == Self::Follower {
            simulation.promote(1);
            simulation.wait_for("node 1 leads", |it| it.leaders() == [1] && it.is_healthy())?;
        }
        Ok(simulation)
    }

    /// The node that gets the commands.
    fn entry(self) -> usize {
        if self == Self::Router { 3 } else { 0 }
    }

    /// Runs the steps of one row of the table, on fresh keys.
    fn play(self, simulation: &mut Simulation, steps: &[Step], report: &mut Report) {
        let (vocabulary, mut setup) = (self.vocabulary(), Vocabulary::definitions());
        for key_type in KeyType::ALL {
            for (number, key) in (0..3).map(|number| (number, vocabulary.key(key_type, number))) {
                if steps.iter().any(|step| step.command.keys.contains(&key)) {
                    setup.push(words(&format!("DEL {key}")));
                    setup
                        .extend(vocabulary.fill(key_type, &key).into_iter().filter(|_| number < 2));
                }
            }
        }
        if let Err(why) = call(simulation, self.entry(), 0, &setup) {
            return report.fail("a later client is not served", why);
        }
        for step in steps {
            if simulation.node(self.entry()).state.is_leaving() {
                return;
            }
            self.send(simulation, step, report);
        }
    }

    fn send(self, simulation: &mut Simulation, step: &Step, report: &mut Report) {
        let Step { place, core, command } = step;
        let pipeline = match place {
            Place::Plain | Place::Disconnect => vec![command.words.clone()],
            Place::Multi => vec![words("MULTI"), command.words.clone(), words("EXEC")],
            Place::Script => vec![command.in_script()],
            Place::Twice => vec![command.words.clone(); 2],
        };
        let mut connection = Connection::open(simulation, self.entry(), *core).expect("it runs");
        connection.send(simulation, &pipeline);
        // These end the connection, or turn its replies off.
        let may_be_silent = ["QUIT", "SHUTDOWN", "CLIENT|KILL", "CLIENT|REPLY"];
        let expected = if *place == Place::Disconnect { 0 } else { pipeline.len() };
        let (mut replies, limit) = (Vec::new(), simulation.net.now() + REPLY_TIME_MAX);
        while replies.len() < expected && simulation.net.now() < limit {
            simulation.step(connection.readable_at(simulation));
            let Some(more) = connection.receive(simulation) else { break };
            replies.extend(more);
        }
        connection.close(simulation);
        if replies.len() < expected && !may_be_silent.contains(&command.name()) {
            report.fail("a command gets no reply", format!("{step:?} got {replies:?}"));
        }
        if matches!(place, Place::Plain | Place::Twice) {
            let error = replies.first().and_then(error_of);
            let is_malformed =
                |error: &str| error.contains("syntax") || error.contains("wrong number");
            let has_keys = command.row.spec().command.keys != Keys::NONE;
            if error.is_none_or(|error| !has_keys && !is_malformed(error)) {
                report.count(command.name());
            }
        }
    }
}

impl Check for Deployment {
    type Setup = u64;
    type Step = Step;

    fn name(&self) -> String {
        format!("places: {self:?}")
    }

    fn case_count(&self) -> u64 {
        PARTS * if *self == Self::OneThread { 8 } else { 2 }
    }

    fn generate(&self, number: u64, random: &mut Random) -> Case<u64, Step> {
        let rows = RespCommand::ALL.iter().skip((number % PARTS) as usize).step_by(PARTS as usize);
        let mut steps = Vec::new();
        for &row in rows {
            let core = random.random_range(0..2);
            for place in
                [Place::Plain, Place::Multi, Place::Script, Place::Twice, Place::Disconnect]
            {
                steps.push(Step { place, core, command: self.vocabulary().command(row, random) });
            }
        }
        Case { setup: random.random(), steps }
    }

    fn run(&self, seed: &u64, steps: &[Step], report: &mut Report) {
        let mut running = None;
        for steps in steps.chunk_by(|a, b| a.command.row == b.command.row) {
            report.subject = steps[0].command.name().into();
            let mut simulation = running.take().unwrap_or_else(|| self.start(*seed).unwrap());
            let failures = report.failures.len();
            self.play(&mut simulation, steps, report);
            if steps[0].command.row == RespCommand::Shutdown {
                continue;
            }
            // A command whose client has gone may still run, and flush or kill the probe.
            simulation.pass(Duration::from_millis(2));
            if let Err(why) = simulation.wait_for("the nodes are idle", Simulation::is_idle) {
                report.fail("a connection, lock or operation is left behind", why);
            } else if let Err(why) = probe(&mut simulation) {
                report.fail("a later client is not served", why);
            }
            running = (report.failures.len() == failures).then_some(simulation);
        }
    }
}

/// Sends a pipeline on a new connection. No reply may be an error.
fn call(
    simulation: &mut Simulation,
    node: usize,
    core: usize,
    pipeline: &[Words],
) -> Result<Vec<RedisReply>, String> {
    let mut connection = Connection::open(simulation, node, core).expect("the node runs");
    let replies = connection.call(simulation, pipeline);
    connection.close(simulation);
    let replies = replies.map_err(|why| format!("core {core} of n{node}: {why}"))?;
    match replies.iter().find_map(error_of) {
        Some(error) => Err(format!("core {core} of n{node}: {error}")),
        None => Ok(replies),
    }
}

/// Writes through each core of each node, and reads the value back in a script.
fn probe(simulation: &mut Simulation) -> Result<(), String> {
    for node in 0..simulation.nodes.len() {
        for core in 0..simulation.shape.cores() {
            let value = simulation.net.now().as_micros().to_string();
            let key = format!("probe{}", simulation.net.now().as_millis() % 16);
            let read = format!("EVAL return(redis.call('GET',KEYS[1])) 1 {key}");
            let pipeline = [words(&format!("SET {key} {value}")), words(&read)];
            let replies = call(simulation, node, core, &pipeline)?;
            if replies[1].text() != value {
                return Err(format!("core {core} of n{node} returns {replies:?} for {value}"));
            }
        }
    }
    Ok(())
}

#[test]
fn one_thread() {
    // A parent has only subcommands, and `OBJECT FREQ` needs another eviction policy.
    let rows = RespCommand::ALL.iter().filter(|row| row.subcommands().next().is_none());
    let names = rows.map(|row| row.spec().command.name).filter(|name| *name != "OBJECT|FREQ");
    explore(&Deployment::OneThread).assert_covers(names);
}

#[test]
fn two_threads() {
    explore(&Deployment::TwoThreads).assert_covers(["RENAME", "EVAL"]);
}

#[test]
fn three_nodes() {
    explore(&Deployment::ThreeNodes).assert_covers(["RENAME", "EVAL"]);
}

#[test]
fn router() {
    explore(&Deployment::Router).assert_covers(["RENAME", "EVAL"]);
}

#[test]
fn follower() {
    explore(&Deployment::Follower).assert_covers(["RENAME", "EVAL"]);
}
