//! With several groups, no regrouping loses a write or leaves a key behind.
//!
//! A client changes keys all over the ring, while nodes join, leave and are promoted. The power of one node
//! or of all fails just after a decision of the roster, so that their disks disagree about the groups.

mod cases;
pub mod cluster;
mod delayed_flushes;
mod key_events;
mod leaderless;
mod messages;
mod migration;
mod promises;
mod provisional;
mod renames;
mod size;
mod uncommitted;

use std::collections::BTreeSet;
use std::time::Duration;

use rand::RngExt;
use ringlane_harness::cpu;
use ringlane_protocol::resp::RedisReply;
use ringlane_simulation::{Fault, Simulation, TICK};

use crate::commands::pick;
use crate::explore::{Case, Check, Random, Report, explore};
use crate::replicas::report_log;
use cluster::{Cluster, SECOND};

const KEYS: usize = 40;
/// Somewhat more than an undisturbed migration takes.
const MIGRATION_TICKS: u32 = (Duration::from_millis(80).as_micros() / TICK.as_micros()) as u32;

#[derive(PartialEq)]
enum Changes {
    Regroupings,
    /// The cluster begins with coordinators, and the faults hit `cluster finalize`.
    Migrations,
}

#[derive(Debug)]
struct Setup {
    seed: u64,
    nodes: usize,
    cores: usize,
    has_small_limits: bool,
}

#[derive(Clone, Debug)]
enum Step {
    /// Adds an element to each list from this one on, in steps of three.
    Push(usize),
    Delete(usize),
    Finalize(usize),
    Join,
    Leave(usize),
    Promote(usize),
    /// Waits for this many decisions of the roster, and then for some ticks.
    Await {
        decisions: u64,
        ticks: u32,
    },
    Fault(Fault, usize, Duration),
    PowerCut,
}

/// What the client knows of a list. A write of unknown outcome may take effect once, at any later time.
#[derive(Clone, Copy, Debug, Default)]
struct List {
    length: i64,
    open_pushes: i64,
    has_open_deletion: bool,
}

struct Lists([List; KEYS]);

impl Check for Changes {
    type Setup = Setup;
    type Step = Step;

    fn name(&self) -> String {
        if *self == Self::Migrations { "migrations" } else { "regroupings" }.into()
    }

    fn case_count(&self) -> u64 {
        16
    }

    fn generate(&self, _: u64, random: &mut Random) -> Case<Setup, Step> {
        let (nodes, mut steps) =
            (random.random_range(3..=5), Vec::from_iter((0..3).map(Step::Push)));
        for _ in 0..3 {
            let [one, other] = [(); 2].map(|()| random.random_range(0..nodes));
            let fault = pick(&[Fault::Crash, Fault::Partition, Fault::Pause], random);
            let fault = Step::Fault(fault, other, SECOND.mul_f64(random.random_range(0.0..3.0)));
            let change = match random.random_range(0..4) {
                0 => Step::Join,
                1 => Step::Leave(one),
                _ => Step::Promote(one),
            };
            let mut events = vec![change];
            if *self == Self::Migrations {
                // A replica misses some writes, and the next event comes at any stage.
                let (ticks, missed) =
                    (random.random_range(0..MIGRATION_TICKS), random.random_range(0..3));
                steps.extend([
                    Step::Fault(Fault::Reset, one, TICK),
                    Step::Push(missed),
                    Step::Finalize(other),
                    Step::Await { decisions: 0, ticks },
                ]);
                events.retain(|_| random.random_bool(0.2));
            }
            events.extend(random.random_bool(0.6).then_some(fault));
            events.extend(random.random_bool(0.6).then_some(Step::PowerCut));
            for event in events {
                let [pushed, deleted] = [3, KEYS].map(|end| random.random_range(0..end));
                let (decisions, ticks) = (random.random_range(1..4), random.random_range(0..20));
                steps.extend([
                    event,
                    Step::Push(pushed),
                    Step::Delete(deleted),
                    Step::Await { decisions, ticks },
                ]);
            }
        }
        let (seed, cores, has_small_limits) =
            (random.random(), random.random_range(1..=2), random.random());
        Case { setup: Setup { seed, nodes, cores, has_small_limits }, steps }
    }

    fn run(&self, setup: &Setup, steps: &[Step], report: &mut Report) {
        let shape = Cluster::shape(setup.nodes, setup.cores).with_disk();
        let shape =
            if setup.has_small_limits { shape.with_small_log().with_groups() } else { shape };
        let mut cluster = match self {
            Self::Migrations => Cluster::form_unfinalized(setup.seed, shape),
            _ => Cluster { simulation: crate::past::form(setup.seed, shape) },
        };
        cluster.settle();
        let mut lists = Lists([List::default(); KEYS]);
        for (number, step) in steps.iter().enumerate() {
            match *step {
                Step::Push(first) => lists.push(first, number, &mut cluster, report),
                Step::Delete(key) => lists.delete(key, number, &mut cluster),
                _ => disturb(step, &mut cluster.simulation, report),
            }
        }
        if cluster.simulation.wait_for("", Simulation::is_healthy).is_err() {
            // After a full restart, the cluster rightly waits for a member whose departure it has not stored.
            cluster.simulation.recall_undrained();
            let gone = Vec::from_iter(
                (0..setup.nodes).filter(|node| cluster.simulation.nodes[*node].is_none()),
            );
            gone.into_iter().for_each(|node| _ = cluster.simulation.forget(node));
        }
        cluster.settle();
        if *self == Self::Migrations {
            cluster.finalize();
        }
        let found = cluster.call_all(0, (0..KEYS).map(|key| format!("LLEN {key}")));
        for (key, found) in found.iter().enumerate() {
            let &RedisReply::Number(length) = found else { panic!("{found:?} is no length") };
            lists.observe(key, length, report);
        }
        let (count, stored) =
            (found.iter().filter(|it| **it != RedisReply::Number(0)).count(), cluster.items());
        if stored.iter().sum::<u64>() != 3 * count as u64 {
            report.fail(
                "a key lacks a copy or has one too many",
                format!("{count} keys: {stored:?}"),
            );
        }
        if cluster.has_different_replicas() {
            report.fail("replicas differ", String::new());
        }
        report_log(&cluster.simulation, report);
    }
}

impl Lists {
    fn observe(&mut self, key: usize, length: i64, report: &mut Report) {
        let list = &mut self.0[key];
        let base = if list.has_open_deletion && length < list.length { 0 } else { list.length };
        if !(base..=base + list.open_pushes).contains(&length) {
            report.fail("a write is lost or repeated", format!("{key}: {length} after {list:?}"));
        }
        (list.length, list.open_pushes) = (length, list.open_pushes - (length - base));
    }

    fn push(&mut self, first: usize, client: usize, cluster: &mut Cluster, report: &mut Report) {
        let keys = (first..KEYS).step_by(3);
        let replies = cluster.try_all(client, keys.clone().map(|key| format!("RPUSH {key} x")));
        cluster.simulation.trace(|| format!("pushes from {first}: {replies:?}"));
        for (at, key) in keys.enumerate() {
            if let Ok(&RedisReply::Number(length)) = replies.as_ref().map(|it| &it[at]) {
                self.observe(key, length - 1, report);
                self.0[key].length += 1;
                report.count("RPUSH");
            } else {
                self.0[key].open_pushes += 1;
            }
        }
    }

    fn delete(&mut self, key: usize, client: usize, cluster: &mut Cluster) {
        match cluster.try_all(client, [format!("DEL {key}")]).as_deref() {
            Ok([RedisReply::Number(_)]) => self.0[key].length = 0,
            _ => self.0[key].has_open_deletion = true,
        }
    }
}

fn disturb(step: &Step, simulation: &mut Simulation, report: &mut Report) {
    if matches!(step, Step::Fault(..) | Step::PowerCut) && migration::is_migrating(simulation) {
        report.count("fault amid a migration");
    }
    match *step {
        Step::Finalize(node) => {
            let _ = simulation.wait_for("the cluster is whole", Simulation::is_healthy);
            if simulation.nodes[node].is_some() {
                simulation.finalize(node);
            }
        }
        Step::Join => _ = simulation.grow(),
        Step::Leave(node) => _ = simulation.member_count() > 3 && simulation.leave(node),
        Step::Promote(node) if simulation.nodes[node].is_some() => simulation.promote(node),
        Step::Await { decisions, ticks } => {
            let (epoch, until) = (simulation.epoch() + decisions, simulation.net.now() + SECOND);
            simulation
                .wait_for("time passes", |it| it.epoch() >= epoch || it.net.now() > until)
                .unwrap();
            simulation.pass(ticks * TICK);
        }
        Step::Fault(fault, node, length) => _ = simulation.inject(fault, node, length),
        Step::PowerCut => {
            let statuses = simulation.nodes.iter().flatten().filter_map(|node| node.log_status());
            let groups = BTreeSet::from_iter(statuses.map(|status| status.groups));
            report.count(if groups.len() > 1 {
                "power cut amid a regrouping"
            } else {
                "power cut"
            });
            report_log(simulation, report);
            (0..simulation.nodes.len())
                .for_each(|node| _ = simulation.inject(Fault::Crash, node, TICK));
            simulation.pass(SECOND);
        }
        Step::Promote(_) | Step::Push(_) | Step::Delete(_) => {}
    }
}

#[test]
fn regroupings_keep_all_keys() {
    cpu::take_slot();
    explore(&Changes::Regroupings).assert_covers([
        "RPUSH",
        "split",
        "merge",
        "power cut amid a regrouping",
    ]);
}

#[test]
fn migrations_keep_all_keys() {
    cpu::take_slot();
    explore(&Changes::Migrations).assert_covers(["RPUSH", "fault amid a migration"]);
}
