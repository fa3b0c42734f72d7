//! Every replica of the replicated log ends up with the leader's data.
//!
//! Several clients send every write of the command table, also in transactions and scripts, while nodes
//! fail, catch up and copy. Others send every read to a replica that may have lost its leader. Then each node in turn is made the leader, and all must show the same keys,
//! expiry times and functions.

use std::time::Duration;

use rand::RngExt;
use ringlane_harness::cpu;
use ringlane_protocol::resp::RespCommand;
use ringlane_simulation::{Connection, Fault, Simulation};
use ringlane_types::command::{Categories, Keys};

use crate::commands::{Command, KeyType, Vocabulary, Words, pick, words};
use crate::explore::{Case, Check, Random, Report, explore};
use group::Group;

mod cases;
mod departures;
mod expired_fields;
pub mod group;
mod large_keys;
mod learners;
mod long_entries;
mod overload;
mod renames;

const CLIENTS: usize = 4;
/// With several groups, each command is sent for three tags in place of this one.
const TAG: &str = "{t}";
/// A TTL that ends during a case, unless a later command extends it.
const SHORT_TTL: Duration = Duration::from_millis(400);

struct Replicas {
    has_groups: bool,
}

#[derive(Debug)]
struct Setup {
    seed: u64,
    cores: usize,
    has_disk: bool,
    has_small_limits: bool,
    moves_cores: bool,
    vocabulary: Vocabulary,
}

#[derive(Clone, Debug)]
enum Step {
    /// Replaces key 0 or 1 of a type.
    Fill(KeyType, usize),
    Pipeline(Vec<Command>),
    Multi(Vec<Command>),
    Script(Command),
    Text(String),
    LoadFunction,
    /// Sends reads to a node, on a new connection that accepts the values of its replica.
    Read(usize, Vec<Command>),
    Pass(Duration),
    Fault(Fault, usize, Duration),
    /// Waits until a node begins a copy, or the cluster is whole.
    AwaitCopy,
}

impl Check for Replicas {
    type Setup = Setup;
    type Step = Step;

    fn name(&self) -> String {
        if self.has_groups { "replicas of several groups" } else { "replicas" }.into()
    }

    fn case_count(&self) -> u64 {
        ringlane_seeded::cases(if self.has_groups { 8 } else { 12 }, 24)
    }

    fn generate(&self, _: u64, random: &mut Random) -> Case<Setup, Step> {
        let (elements, element_bytes) = pick(&[(5, 8), (40, 200), (600, 20)], random);
        let prefix = if self.has_groups { TAG } else { "" };
        let vocabulary = Vocabulary { elements, element_bytes, ..Vocabulary::small(prefix) };
        let fills = KeyType::ALL.into_iter().flat_map(|it| [Step::Fill(it, 0), Step::Fill(it, 1)]);
        let mut steps = Vec::from_iter(fills);
        for _ in 0..3 {
            let fault = pick(&[Fault::Crash, Fault::Partition, Fault::Pause, Fault::Reset], random);
            let length = Duration::from_millis(random.random_range(100..3000));
            let node = random.random_range(0..3);
            let fault = Step::Fault(fault, node, length);
            for event in [fault, Step::Pass(length / 2), Step::AwaitCopy, Step::Pass(length)] {
                steps.extend((0..60).map(|_| write(&vocabulary, random)));
                steps.extend([read(node, &vocabulary, random), event]);
            }
        }
        let (seed, cores) = (random.random(), random.random_range(1..=3));
        let [has_disk, has_small_limits, moves_cores] = random.random();
        let setup = Setup { seed, cores, has_disk, has_small_limits, moves_cores, vocabulary };
        Case { setup, steps }
    }

    fn run(&self, setup: &Setup, steps: &[Step], report: &mut Report) {
        let mut shape = Group::shape(3, setup.cores);
        shape.moves_cores = setup.moves_cores;
        let shape = if setup.has_disk { shape.with_disk() } else { shape };
        let shape = if setup.has_small_limits { shape.with_small_log() } else { shape };
        let shape = if self.has_groups { shape.with_groups() } else { shape };
        let mut group = Group { simulation: crate::past::form(setup.seed, shape) };
        let mut clients: [Option<Connection>; CLIENTS] = Default::default();
        let mut readers = Vec::new();
        for (step, client) in steps.iter().zip((0..CLIENTS).cycle()) {
            if let Step::Read(node, reads) = step {
                let pipeline =
                    [words("READONLY")].into_iter().chain(reads.iter().map(|it| it.words.clone()));
                let reader = Connection::open(&mut group.simulation, *node, 0);
                reader
                    .iter()
                    .for_each(|it| it.send(&group.simulation, &Vec::from_iter(pipeline.clone())));
                readers.push(reader);
            }
            let pipeline = step.begin(&mut group, &setup.vocabulary);
            let pipeline = if self.has_groups { for_each_tag(&pipeline) } else { pipeline };
            send(&mut clients[client], client, &pipeline, &mut group.simulation);
        }
        clients.into_iter().chain(readers).flatten().for_each(|it| it.close(&group.simulation));
        group.await_health();
        group.simulation.pass(4 * SHORT_TTL);
        if self.has_groups {
            group.promote(0);
        }
        if let Err(difference) = group.compare_replicas() {
            report.fail("replicas differ", difference);
        }
        report_log(&group.simulation, report);
        for (node, core) in (0..3).flat_map(|node| (0..setup.cores).map(move |core| (node, core))) {
            let counters =
                group.simulation.node(node).core_mut(core).engine_mut().tunnels().counters;
            (0..counters.replica_reads).for_each(|_| report.count("replica read"));
        }
    }
}

fn for_each_tag(pipeline: &[Words]) -> Vec<Words> {
    let with = |tag: u8| {
        let mut copy = pipeline.to_vec();
        let keys = copy.iter_mut().flatten().filter(|word| word.starts_with(TAG.as_bytes()));
        keys.for_each(|key| key[1] = tag);
        copy
    };
    b"abc".map(with).concat()
}

/// Counts the copies of the nodes that run the replicated log. None may have failed to apply it.
pub fn report_log(simulation: &Simulation, report: &mut Report) {
    report_replicas(simulation, false, report);
}

/// Like [`report_log`]. A replica that `may_be_full` may fail to apply a record, but only for lack of memory.
pub fn report_replicas(simulation: &Simulation, may_be_full: bool, report: &mut Report) {
    for status in simulation.nodes.iter().flatten().filter_map(|node| node.log_status()) {
        if status.divergences > 0 || status.store_failures > 0 && !may_be_full {
            report.fail("a replica cannot apply the log", format!("{status:?}"));
        }
        // A new node begins with a copy.
        (1..status.full_copies).for_each(|_| report.count("full copy"));
        (0..status.splits).for_each(|_| report.count("split"));
        (0..status.merges).for_each(|_| report.count("merge"));
        (0..status.partial_copies).for_each(|_| report.count("partial copy"));
    }
}

fn read(node: usize, vocabulary: &Vocabulary, random: &mut Random) -> Step {
    let is_read = |row: &RespCommand| {
        let command = &row.spec().command;
        command.categories.contain(Categories::READ)
            && command.keys != Keys::NONE
            && !command.keys.are_many()
    };
    let rows = Vec::from_iter(RespCommand::ALL.iter().copied().filter(is_read));
    Step::Read(node, (0..20).map(|_| vocabulary.command(pick(&rows, random), random)).collect())
}

fn write(vocabulary: &Vocabulary, random: &mut Random) -> Step {
    let is_write = |row: &RespCommand| {
        let command = &row.spec().command;
        command.categories.contain(Categories::WRITE) && command.keys != Keys::NONE
    };
    let rows = Vec::from_iter(RespCommand::ALL.iter().copied().filter(is_write));
    let mut commands =
        Vec::from_iter((0..3).map(|_| vocabulary.command(pick(&rows, random), random)));
    let (key_type, number) = (pick(&KeyType::ALL, random), random.random_range(0..2));
    let (key, ttl) =
        (vocabulary.key(key_type, number), random.random_range(1..SHORT_TTL.as_millis()));
    match random.random_range(0..200) {
        0 => Step::Text(pick(&["FLUSHDB", "SWAPDB 0 1", "FUNCTION FLUSH"], random).into()),
        1 => Step::LoadFunction,
        2..12 => Step::Text(format!("PEXPIRE {key} {ttl}")),
        12..16 => Step::Text(format!(
            "HPEXPIRE {}Hash{number} {ttl} FIELDS 2 f0 f{}",
            vocabulary.prefix,
            ttl % 5
        )),
        16..36 => Step::Text(format!("PERSIST {key}")),
        36..56 => Step::Fill(key_type, number),
        56..90 => Step::Multi(commands),
        90..110 => Step::Script(commands.remove(0)),
        _ => Step::Pipeline(commands),
    }
}

impl Step {
    /// Carries out an event, or returns the commands to send.
    fn begin(&self, group: &mut Group, vocabulary: &Vocabulary) -> Vec<Words> {
        let all = |commands: &[Command]| Vec::from_iter(commands.iter().map(|it| it.words.clone()));
        let simulation = &mut group.simulation;
        match self {
            Self::Fill(key_type, number) => {
                let key = vocabulary.key(*key_type, *number);
                return [vec![words(&format!("DEL {key}"))], vocabulary.fill(*key_type, &key)]
                    .concat();
            }
            Self::Pipeline(commands) => return all(commands),
            Self::Multi(it) => {
                return [vec![words("MULTI")], all(it), vec![words("EXEC")]].concat();
            }
            Self::Script(command) => return vec![command.in_script()],
            Self::Text(text) => return vec![words(text)],
            Self::LoadFunction => return Vocabulary::definitions(),
            Self::Pass(time) => simulation.pass(*time),
            &Self::Fault(fault, node, length) if simulation.is_healthy() => {
                simulation.inject(fault, node, length);
            }
            Self::Fault(..) | Self::Read(..) => {}
            Self::AwaitCopy => {
                let copies = |it: &Simulation| -> u64 {
                    let statuses = it.nodes.iter().flatten().filter_map(|node| node.log_status());
                    statuses.map(|it| it.full_copies + it.partial_copies).sum()
                };
                let before = copies(simulation);
                let is_over = |it: &Simulation| copies(it) > before || it.is_healthy();
                simulation.wait_for("a copy begins", is_over).unwrap();
            }
        }
        Vec::new()
    }
}

/// Sends a pipeline to the node of the client with this `number`, without waiting for the replies.
fn send(
    client: &mut Option<Connection>,
    number: usize,
    pipeline: &[Words],
    simulation: &mut Simulation,
) {
    if let Some(closed) = client.take_if(|it| it.receive(simulation).is_none()) {
        closed.close(simulation);
    }
    if client.is_none() {
        *client = Connection::open(simulation, number % 3, number % simulation.shape.cores());
    }
    if let Some(client) = client.as_ref().filter(|_| !pipeline.is_empty()) {
        client.send(simulation, pipeline);
    }
    simulation.pass(ringlane_simulation::TICK);
}

#[test]
fn all_replicas_have_the_same_data() {
    cpu::take_slot();
    explore(&Replicas { has_groups: false }).assert_covers([
        "full copy",
        "partial copy",
        "replica read",
    ]);
}

#[test]
fn all_replicas_of_several_groups_have_the_same_data() {
    cpu::take_slot();
    explore(&Replicas { has_groups: true }).assert_covers(["full copy", "split", "merge"]);
}
