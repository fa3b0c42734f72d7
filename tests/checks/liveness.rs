//! While a majority is sound, a store or sharded store serves within five seconds of any single fault, for
//! as long as that fault lasts. A node may stop whenever `/safe-to-stop` passes.
//!
//! The nodes have the default timeouts, and each case begins with a cluster that has a past.

use std::time::Duration;

use rand::RngExt;
use ringlane_config::ClusterConfig;
use ringlane_harness::cpu;
use ringlane_simulation::{Fault, Shape, Simulation};

use crate::commands::pick;
use crate::explore::{Case, Check, Random, Report, explore};

use clients::{Clients, PAUSE};

mod cases;
mod clients;
mod joins;

const SECOND: Duration = Duration::from_secs(1);
/// The longest time in which a client may get no request through.
const GAP_MAX: Duration = Duration::from_secs(5);
/// Longer than any case.
const FOR_GOOD: Duration = Duration::from_secs(3600);

struct Liveness;

#[derive(Debug)]
struct Setup {
    seed: u64,
    cores: usize,
    has_groups: bool,
    fault: Fault,
    /// The faulty node, counted from a leader on.
    victim: usize,
    /// How another node then restarts, if the faulty one is dead.
    restart: Fault,
    /// How long after the fault a further node joins, if one does.
    join_after: Option<Duration>,
    /// How often each client sends a request. A case with few requests takes less time.
    period: Duration,
}

/// An event of the cluster's past.
#[derive(Clone, Copy, Debug)]
enum Step {
    Join,
    Promote(usize),
    Finalize(usize),
    Restart(usize),
    Crash(usize),
    PowerCut,
}

/// Nodes whose disks and backlogs take only a few seconds of the clients' writes.
fn shape(nodes: usize, cores: usize, has_groups: bool) -> Shape {
    let mut shape = Shape::new(nodes, cores).with_disk().with_replicated_log();
    let cluster = shape.config.cluster.as_mut().unwrap();
    let defaults = ClusterConfig::new(cluster.listen);
    cluster.probe_period = defaults.probe_period;
    cluster.dead_after = defaults.dead_after;
    cluster.operation_timeout = defaults.operation_timeout;
    let limits = shape.replicated_log.as_mut().unwrap();
    limits.journal_bytes_max = 200_000;
    limits.replica.backlog_bytes_max = 400_000;
    if has_groups { shape.with_groups() } else { shape }
}

impl Step {
    /// Takes the step under load. An administrative one is repeated at the next node.
    fn take(self, clients: &mut Clients, simulation: &mut Simulation) -> Result<(), String> {
        let count = simulation.nodes.len();
        for turn in 0..2 {
            match self {
                Self::Promote(node) => simulation.promote((node + turn) % count),
                Self::Finalize(node) => simulation.finalize((node + turn) % count),
                _ if turn > 0 => {}
                Self::Join => _ = simulation.grow(),
                Self::Restart(node) => _ = simulation.inject(Fault::Restart, node % count, SECOND),
                Self::Crash(node) => _ = simulation.inject(Fault::Crash, node % count, SECOND),
                Self::PowerCut => {
                    (0..count).for_each(|node| _ = simulation.inject(Fault::Crash, node, SECOND));
                }
            }
            clients.run(SECOND, simulation);
        }
        simulation.wait_for(&format!("the cluster is whole after {self:?}"), Simulation::is_healthy)
    }
}

impl Check for Liveness {
    type Setup = Setup;
    type Step = Step;

    fn name(&self) -> String {
        "liveness".into()
    }

    fn case_count(&self) -> u64 {
        20
    }

    fn generate(&self, number: u64, random: &mut Random) -> Case<Setup, Step> {
        let other = random.random_range(1..3);
        let faults = [
            Fault::HungDisk,
            Fault::FullDisk,
            Fault::SlowDisk(random.random_range(50..500)),
            Fault::Stall,
            Fault::Pause,
            Fault::Partition,
            Fault::Cut(other),
            Fault::OneWay(other),
            Fault::ClockStep(pick(&[-600, -20, 20, 600], random)),
            Fault::Crash,
        ];
        let setup = Setup {
            seed: random.random(),
            cores: random.random_range(1..=2),
            has_groups: number as usize / faults.len() % 2 == 1,
            fault: faults[number as usize % faults.len()],
            victim: pick(&[0, 0, 1, 2], random),
            restart: pick(&[Fault::Crash, Fault::Restart], random),
            join_after: random.random_bool(0.25).then(|| SECOND * random.random_range(0..6)),
            period: if (number / 20).is_multiple_of(8) { PAUSE } else { 4 * PAUSE },
        };
        let steps = (0..random.random_range(0..3)).map(|_| {
            let node = random.random_range(0..5);
            let steps = [
                Step::Join,
                Step::Promote(node),
                Step::Finalize(node),
                Step::Restart(node),
                Step::Crash(node),
                Step::PowerCut,
            ];
            pick(&steps, random)
        });
        Case { setup, steps: steps.collect() }
    }

    fn run(&self, setup: &Setup, steps: &[Step], report: &mut Report) {
        let kind = format!("{:?}", setup.fault);
        let set_up = if setup.has_groups { "groups" } else { "store" };
        report.subject = format!("{}/{set_up}", kind.split('(').next().unwrap());
        let shape = shape(3, setup.cores, setup.has_groups);
        let mut simulation = crate::past::form(setup.seed, shape);
        let mut clients = Clients::with_period(setup.period, &[0, 1, 2], &simulation);
        if let Err(error) =
            steps.iter().try_for_each(|step| step.take(&mut clients, &mut simulation))
        {
            return report.fail("the cluster does not recover from its past", error);
        }
        clients.run(SECOND, &mut simulation);
        if let Some(loss) = clients.loss() {
            return report.fail("an acknowledged write is lost", loss);
        }
        (0..3).for_each(|node| clients.leave(node, &simulation));
        endure(setup, &mut simulation, report);
        report.count(&report.subject.clone());
    }
}

/// Begins the fault under load, and then stops or restarts a second node where that has to be harmless.
fn endure(setup: &Setup, simulation: &mut Simulation, report: &mut Report) {
    let count = simulation.nodes.len();
    let victim = (simulation.leaders()[0] + setup.victim) % count;
    let after = |distance: usize| (victim + distance) % count;
    let fault = match setup.fault {
        Fault::Cut(distance) => Fault::Cut(after(distance)),
        Fault::OneWay(distance) => Fault::OneWay(after(distance)),
        fault => fault,
    };
    let is_sound = |node: &usize| {
        *node != victim && fault != Fault::Cut(*node) && fault != Fault::OneWay(*node)
    };
    let sound = Vec::from_iter((0..count).filter(is_sound));
    // Both ends of a broken link still reach a majority.
    let is_link = matches!(fault, Fault::Cut(_) | Fault::OneWay(_));
    let served = Vec::from_iter((0..count).filter(|node| is_link || is_sound(node)));
    let mut clients = Clients::with_period(setup.period, &served, simulation);
    clients.run(SECOND, simulation);
    simulation.inject(fault, victim, FOR_GOOD);
    if let Some(delay) = setup.join_after {
        clients.run(delay, simulation);
        simulation.grow();
    }
    if let Some(gap) = clients.run(15 * SECOND, simulation).longer_than(GAP_MAX) {
        return report.fail("requests fail for more than five seconds", gap);
    }
    (0..count).filter(|node| !is_sound(node)).for_each(|node| clients.leave(node, simulation));
    let second = sound[setup.seed as usize % sound.len()];
    let is_safe = |node: &usize| simulation.nodes[*node].as_ref().unwrap().is_safe_to_stop();
    if sound.iter().any(is_safe) {
        report.count("safe to stop");
        simulation.inject(Fault::Restart, second, FOR_GOOD);
        clients.leave(second, simulation);
        if let Some(gap) = clients.run(10 * SECOND, simulation).longer_than(GAP_MAX) {
            report.fail("a stop that was reported as safe causes an outage", gap);
        }
    } else if simulation.node(second).summary().is_some_and(|it| it.starts_with("healthy")) {
        report.fail("the status is healthy although no node may stop", format!("at n{second}"));
    } else if fault == Fault::Crash {
        report.count("restart beside a dead node");
        simulation.inject(setup.restart, second, SECOND);
        // A node that the others still need stops only after ten minutes, unless its supervisor kills it.
        let mut kill_at = (setup.period > PAUSE).then(|| simulation.net.now() + 20 * SECOND);
        while simulation.nodes[second].as_ref().is_none_or(|it| it.state.clock.uptime() > SECOND) {
            clients.run(SECOND / 10, simulation);
            if kill_at.take_if(|at| *at <= simulation.net.now()).is_some() {
                simulation.crash(second);
            }
        }
        clients.forget_gaps(simulation);
        if let Some(gap) = clients.run(10 * SECOND, simulation).longer_than(GAP_MAX) {
            report.fail("a node that returns with its files does not end the outage", gap);
        }
    }
    if let Some(loss) = clients.loss() {
        report.fail("an acknowledged write is lost", loss);
    }
}

#[test]
fn a_majority_serves_through_any_single_fault() {
    cpu::take_slot();
    explore(&Liveness).assert_covers(["safe to stop", "restart beside a dead node"]);
}
