//! Runs every command of the table with every budget tiny, under each eviction policy.
//!
//! - A refused command has changed nothing.
//! - A successful command has the reply and the effect that it has on the model: a node with ample
//!   memory, which `tests/clients/differential_test.py` compares with Valkey.
//! - Only whole keys are evicted, only as the policy allows, and none that the command uses.
//! - A deleted key never returns, also when nodes join, leave or miss the deletion.

mod ballast;
mod comparison;
mod server;

use std::ops::Range;
use std::time::Duration;

use rand::RngExt;
use ringlane::config::{Config, Queues};
use ringlane_harness::cpu;
use ringlane_protocol::resp::RespCommand;
use ringlane_shard::Eviction;
use ringlane_simulation::{Fault, Shape, SimNode, Simulation};
use ringlane_types::command::{Access, Keys};

use crate::commands::{Command, KeyType, Vocabulary, pick};
use crate::explore::{Case, Check, Random, Report, explore};
use ballast::Ballast;
use comparison::{Comparison, Form};

const SHARD_BYTES: usize = 2 << 20;
const UNDO_BYTES: usize = 32 << 10;
/// The number of cases that together cover the command table once. It shares no factor with the
/// number of policies, so successive cases combine each part with each policy.
const PARTS: u64 = 13;
/// These would change the experiment itself. `CL.THROTTLE` stores the time, which differs on the model.
const LEFT_OUT: [&str; 6] =
    ["SHUTDOWN", "CONFIG|SET", "CLIENT|REPLY", "CLIENT|KILL", "QUIT", "CL.THROTTLE"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limits {
    Node,
    Cluster,
    /// A cluster that runs the replicated log.
    Log,
    /// The same with several groups.
    Groups,
}

#[derive(Debug)]
struct Setup {
    seed: u64,
    eviction: Eviction,
    vocabulary: Vocabulary,
}

#[derive(Clone, Debug)]
enum Step {
    /// Replaces a key by a value of this many elements.
    Fill {
        key: String,
        key_type: KeyType,
        elements: usize,
    },
    Run(Form, Vec<Command>),
    /// Stores many strings of this length, which no generated command uses.
    Store {
        numbers: Range<usize>,
        bytes: usize,
    },
    Purge(Range<usize>),
    /// Creates and deletes more keys than the smallest table of tombstones holds.
    Churn,
    /// Waits until the cluster is whole, and reads the stored strings.
    Audit,
    Disturb(Disturbance),
}

#[derive(Clone, Copy, Debug)]
enum Disturbance {
    Join,
    Leave,
    Crash,
    Partition,
    Pause,
}

impl Limits {
    fn shape(self, eviction: Eviction) -> Shape {
        let mut shape = match self {
            Self::Node => Shape::new(1, 2),
            Self::Cluster | Self::Groups => Shape::new(4, 1),
            Self::Log => Shape::new(4, 2),
        };
        let cores = shape.cores() as u64;
        let queues = Queues {
            mesh_ring_bytes: 32 << 10,
            output_bytes_max: 64 << 10,
            pipeline_bytes_max: 64 << 10,
            pipeline_depth_max: 8,
            ..Queues::default()
        };
        let connection_memory_bytes = cores * SHARD_BYTES as u64;
        shape.config = Config { eviction, queues, connection_memory_bytes, ..shape.config };
        if let Some(cluster) = &mut shape.config.cluster {
            cluster.tombstone_bytes_max = Some(256 << 10);
            cluster.hint_bytes_max = 4 << 10;
            cluster.link_queue_bytes_max = 1 << 20;
            cluster.operation_bytes_max = 2 << 20;
            cluster.rebalance_bytes_per_second = 1 << 20;
        }
        let shape = shape.with_memory(cores * SHARD_BYTES as u64);
        match self {
            Self::Log => shape.with_replicated_log(),
            Self::Groups => shape.with_groups(),
            Self::Node | Self::Cluster => shape,
        }
    }
}

impl Check for Limits {
    type Setup = Setup;
    type Step = Step;

    fn name(&self) -> String {
        format!("limits: {self:?}")
    }

    fn case_count(&self) -> u64 {
        PARTS
            * match self {
                Self::Node => ringlane_seeded::cases(4, Eviction::NAMES.len() as u64),
                Self::Cluster | Self::Log => 2,
                Self::Groups => 1,
            }
    }

    fn generate(&self, number: u64, random: &mut Random) -> Case<Setup, Step> {
        let element_bytes = pick(&[1000, 3000, 20_000], random);
        let vocabulary = Vocabulary {
            prefix: if matches!(self, Self::Cluster | Self::Groups) { "{t}" } else { "" }.into(),
            elements: SHARD_BYTES / element_bytes,
            element_bytes,
            repeats_max: SHARD_BYTES / 4 / element_bytes,
            stray_keys: 0.03,
        };
        let rows = RespCommand::ALL.chunks(RespCommand::ALL.len().div_ceil(PARTS as usize));
        let mut rows = rows.into_iter().nth((number % PARTS) as usize).unwrap_or_default().to_vec();
        rows.retain(|row| !LEFT_OUT.contains(&row.spec().command.name));
        // A write of several keys has the most ways to fail halfway.
        let spec = |row: &RespCommand| row.spec().command;
        let weight = |row| {
            if spec(row).keys.are_many() && spec(row).access_max > Access::Read { 3 } else { 1 }
        };
        let turns = rows.iter().flat_map(|row| std::iter::repeat_n(*row, weight(row)));
        let mut steps =
            Vec::from_iter(turns.flat_map(|row| steps_for(row, &rows, &vocabulary, random)));
        let store = Step::Store { numbers: 10_000..10_500, bytes: pick(&[2000, 8000], random) };
        steps.insert(random.random_range(0..=steps.len()), store);
        if *self != Self::Node && number % PARTS < 4 {
            steps.splice(0..0, purge_during_disturbance(number));
        } else if *self != Self::Node && number % PARTS == 4 {
            // More bytes than the link to the paused node can queue.
            let store = Step::Store { numbers: 0..64, bytes: 400_000 };
            steps.extend([Step::Disturb(Disturbance::Pause), store, Step::Audit]);
        }
        let eviction = Eviction::NAMES[number as usize % Eviction::NAMES.len()].1;
        Case { setup: Setup { seed: random.random(), eviction, vocabulary }, steps }
    }

    fn run(&self, setup: &Setup, steps: &[Step], report: &mut Report) {
        let shape = self.shape(setup.eviction);
        let mut subject = crate::past::form(setup.seed, shape);
        let node = subject.leaders().pop().unwrap_or(0);
        for core in 0..subject.shape.cores() {
            subject.node(node).core_mut(core).engine_mut().shard_mut().limit_undo(UNDO_BYTES);
        }
        let mut comparison = Comparison::new(subject);
        let (mut ballast, mut disturbed) = (Ballast::default(), "healthy".to_owned());
        for step in steps {
            let subject = &mut comparison.subject;
            match step {
                Step::Fill { key, key_type, elements } => {
                    let vocabulary = Vocabulary { elements: *elements, ..setup.vocabulary.clone() };
                    comparison.fill(key, &vocabulary.fill(*key_type, key));
                }
                Step::Run(form, commands) if comparison::is_flush(commands[0].row) => {
                    ballast.forget();
                    comparison.run(*form, commands, report);
                }
                Step::Run(form, commands) => comparison.run(*form, commands, report),
                Step::Store { numbers, bytes } => ballast.store(subject, numbers.clone(), *bytes),
                Step::Purge(numbers) => ballast.purge(subject, numbers.clone()),
                Step::Churn => ballast::churn(subject),
                Step::Audit => {
                    report.subject.clone_from(&disturbed);
                    ballast.audit(subject, report);
                }
                Step::Disturb(disturbance) => {
                    disturbed = format!("{disturbance:?}");
                    disturbance.begin(&mut subject.simulation);
                    report.count(&disturbed);
                }
            }
        }
        report.subject = disturbed;
        comparison.audit(&Vec::from_iter(setup.vocabulary.keys()), report);
        ballast.audit(&mut comparison.subject, report);
        count_overflows(&comparison.subject.simulation, report);
        // Only one of several leaders can have memory for a write that its followers lack. They then count for no quorum.
        let may_be_full = *self == Self::Groups && !comparison.subject.may_evict(false);
        crate::replicas::report_replicas(&comparison.subject.simulation, may_be_full, report);
    }
}

/// Records the budgets of a cluster that have run out.
fn count_overflows(simulation: &Simulation, report: &mut Report) {
    let cores = simulation.nodes.iter().flatten().flat_map(SimNode::cores);
    for coordinator in cores.filter_map(|core| core.engine().coordinator()) {
        if coordinator.hints().0.dropped_for_capacity > 0 {
            report.count("full hint store");
        }
        if coordinator.counters().congested + coordinator.counters().busy > 0 {
            report.count("full queue");
        }
    }
}

/// A command of `row`, alone or in a transaction with others of `rows`, after its operands.
fn steps_for(
    row: RespCommand,
    rows: &[RespCommand],
    vocabulary: &Vocabulary,
    random: &mut Random,
) -> Vec<Step> {
    let has_keys = |row: &RespCommand| row.spec().command.keys != Keys::NONE;
    let is_queued = |row: &RespCommand| has_keys(row) && *row != RespCommand::Watch;
    let form = pick(&[Form::Plain, Form::Plain, Form::Multi, Form::Script], random);
    let form = if is_queued(&row) { form } else { Form::Plain };
    let mut commands = vec![vocabulary.command(row, random)];
    let other = pick(rows, random);
    if form != Form::Plain && is_queued(&other) && random.random() {
        commands.insert(0, vocabulary.command(other, random));
    }
    let mut steps = Vec::new();
    for key_type in KeyType::ALL {
        for key in [0, 1].map(|number| vocabulary.key(key_type, number)) {
            if commands.iter().any(|it| it.keys.contains(&key)) && random.random_bool(0.6) {
                let elements = vocabulary.elements * pick(&[1, 1, 1, 10, 30, 55, 55], random) / 100;
                steps.push(Step::Fill { key, key_type, elements });
            }
        }
    }
    steps.push(Step::Run(form, commands));
    steps
}

/// More deletions than the tombstones and hints can hold, while some node is not up to date.
fn purge_during_disturbance(number: u64) -> Vec<Step> {
    let all = [Disturbance::Join, Disturbance::Leave, Disturbance::Crash, Disturbance::Partition];
    let disturbance = Step::Disturb(all[(number % PARTS) as usize]);
    vec![
        Step::Store { numbers: 0..500, bytes: 3000 },
        disturbance,
        Step::Purge(0..100),
        Step::Churn,
        Step::Audit,
    ]
}

impl Disturbance {
    /// Returns when the members have changed, if they will. Clients use node 0, which is left alone.
    fn begin(self, simulation: &mut Simulation) {
        let epoch = simulation.epoch();
        let has_begun = match self {
            Self::Join => simulation.grow() > 0,
            Self::Leave => simulation.leave(1),
            Self::Crash => simulation.inject(Fault::Crash, 1, Duration::from_millis(100)),
            Self::Partition => simulation.inject(Fault::Partition, 1, Duration::from_secs(1)),
            Self::Pause => simulation.inject(Fault::Pause, 1, Duration::from_secs(1)),
        };
        assert!(has_begun, "a case has one disturbance");
        let has_changed =
            |it: &Simulation| it.epoch() > epoch || matches!(self, Self::Partition | Self::Pause);
        simulation.wait_for("the members change", has_changed).unwrap();
    }
}

/// What every run must exercise.
const EXERCISED: [&str; 4] = ["success", "refusal at a limit", "eviction", "refused transaction"];

#[test]
fn one_node() {
    cpu::take_slot();
    explore(&Limits::Node).assert_covers(EXERCISED.into_iter().chain(["full undo log"]));
}

#[test]
#[ignore = "takes long: .ci/run slow"]
fn cluster() {
    cpu::take_slot();
    let changes = ["Join", "Leave", "Crash", "Partition", "recovery"];
    let overflows = ["full hint store", "full queue"];
    explore(&Limits::Cluster).assert_covers(EXERCISED.into_iter().chain(changes).chain(overflows));
}

#[test]
fn replicated_log() {
    cpu::take_slot();
    let changes = ["Join", "Leave", "Crash", "Partition", "recovery"];
    explore(&Limits::Log).assert_covers(EXERCISED.into_iter().chain(changes));
}

#[test]
fn several_groups() {
    cpu::take_slot();
    let changes = ["Join", "Leave", "Crash", "Partition", "recovery"];
    explore(&Limits::Groups).assert_covers(EXERCISED.into_iter().chain(changes));
}
