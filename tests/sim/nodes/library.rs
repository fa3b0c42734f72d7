//! The client library among whole nodes. `applications.rs` lists the checks.

use std::time::Duration;

use super::applications::{Applications, Sabotage, Task};
use super::workload::Coverage;
use super::world::World;
use crate::{for_seeds, setting};

const MS: Duration = Duration::from_millis(1);
/// The near cache histories of one seed, which share the cost of starting nodes.
const HISTORIES: u64 = 100;

type Scenario = fn(&mut World, u64, Option<Sabotage>) -> Result<Coverage, String>;

impl World {
    fn applications(&mut self) -> &mut Applications {
        self.applications.as_mut().expect("they have started")
    }

    fn complete(&mut self, task: Task, calls: usize) -> Result<(), String> {
        self.applications().begin(task, calls);
        self.wait_for(&format!("{task:?} ends"), |it| it.applications.iter().all(|it| it.is_done()))
    }

    fn work_during(&mut self, fault: &'static str, at: usize) -> Result<(), String> {
        self.applications().will_reset = true;
        self.applications().begin(Task::Work(100 * MS), usize::MAX);
        self.pass_up_to(100)?;
        self.inject(fault, at)?;
        self.complete(Task::Work(MS), 12)
    }

    /// Waits until the first client knows that this many nodes take requests.
    fn wait_for_nodes(&mut self, count: usize) -> Result<(), String> {
        self.wait_for("the client learns the topology", |world| {
            let nodes = world.applications.iter().flat_map(|it| it.drivers[0].machine.nodes());
            nodes.filter(|node| node.address.is_some()).count() == count
        })
    }
}

fn faults(world: &mut World, seed: u64, sabotage: Option<Sabotage>) -> Result<Coverage, String> {
    // A client that knows only its seed cannot survive the loss of that node.
    world.wait_for("each node can describe the cluster", |world| {
        let mut views = world.nodes.iter().flatten().map(|node| node.state.members());
        views.all(|view| view.is_some_and(|it| it.ring_nodes.len() == world.nodes.len()))
    })?;
    Applications::start(world, seed, false, sabotage);
    world.applications().shares_partitions = seed % 4 == 2;
    world.complete(Task::Work(MS), 30)?;
    for (turn, fault) in ["partition", "pause", "reset", "crash"].into_iter().enumerate() {
        world.work_during(fault, (seed as usize / 4 + turn) % world.nodes.len())?;
    }
    world.complete(Task::Verify, 1)?;
    Ok(world.applications().coverage.clone())
}

fn near(world: &mut World, seed: u64, sabotage: Option<Sabotage>) -> Result<Coverage, String> {
    let mut coverage = Coverage::default();
    for history in 0..HISTORIES {
        Applications::start(world, seed * HISTORIES + history, true, sabotage);
        world.applications().will_reset = history % 4 == 0;
        world.applications().shares_partitions = seed % 4 == 2;
        world.complete(Task::Work(4 * MS), 30)?;
        if history == HISTORIES / 2 && world.nodes.len() > 1 {
            world
                .work_during(["crash", "partition", "pause", "reset"][seed as usize / 4 % 4], 1)?;
        }
        world.complete(Task::Verify, 1)?;
        coverage.add(&world.applications().coverage);
        coverage.count("history");
    }
    Ok(coverage)
}

/// The client sends no request after the crash, so only a push can inform it.
fn topology(world: &mut World, seed: u64, sabotage: Option<Sabotage>) -> Result<Coverage, String> {
    for history in 0.. {
        Applications::start(world, seed << 8 | history, false, sabotage);
        world.complete(Task::Work(MS), 30)?;
        let nodes = world.applications().drivers[0].machine.nodes();
        if nodes[1..].iter().any(|node| node.connections > 0) {
            break;
        }
    }
    let count = world.nodes.len();
    world.crash(0);
    world.wait_for_nodes(count - 1)?;
    world.start(0);
    world.wait_for_nodes(count).map(|()| Coverage::default())
}

fn load(world: &mut World, seed: u64, sabotage: Option<Sabotage>) -> Result<Coverage, String> {
    Applications::start(world, seed, seed % 4 < 2, sabotage);
    world.complete(Task::Load, 12)?;
    let Applications { drivers, loaded, .. } = world.applications();
    let loads: u64 = drivers.iter().map(|it| it.machine.counters().loads).sum();
    let is_right = loads == 1 && loaded.values().eq([&12]);
    is_right.then(Coverage::default).ok_or(format!("{loads} loads gave {loaded:?}"))
}

fn run(scenario: Scenario, seed: u64, sabotage: Option<Sabotage>) -> Result<Coverage, String> {
    let mut world = World::without_clients(seed)?;
    scenario(&mut world, seed, sabotage).map_err(|why| format!("at {:?}: {why}", world.net.now()))
}

/// Runs worlds. A `step` of 2 selects only clusters.
fn run_seeds(scenario: Scenario, step: u64, expected: &[&str]) {
    let count =
        setting("RINGLANE_SIM_SEEDS").unwrap_or(if cfg!(debug_assertions) { 2 } else { 40 });
    let (first, mut total) = (setting("RINGLANE_SIM_FIRST").unwrap_or(1), Coverage::default());
    for_seeds(first, count, |seed| run(scenario, seed * step, None), |it| total.add(&it));
    println!("{count} seeds: {total:?}");
    assert!(count < 2 || expected.iter().all(|what| total.has(what)), "{expected:?} in {total:?}");
}

fn assert_caught(scenario: Scenario, sabotage: Sabotage, complaint: &str) {
    let mut failures = (1..20).filter_map(|seed| run(scenario, 2 * seed, Some(sabotage)).err());
    assert!(failures.any(|why| why.contains(complaint)), "{sabotage:?} goes unnoticed");
}

#[test]
fn writes_apply_once_and_reads_survive_the_loss_of_a_node() {
    run_seeds(faults, 2, &["read", "unknown outcome"]);
}

#[test]
fn a_repeated_or_lost_write_is_caught() {
    assert_caught(faults, Sabotage::RepeatWrites, "applied twice");
    assert_caught(faults, Sabotage::SkipWrites, "is lost");
}

#[test]
fn no_near_value_outlives_its_invalidation() {
    run_seeds(near, 1, &["near hit", "unknown outcome"]);
}

#[test]
fn an_ignored_invalidation_is_caught() {
    assert_caught(near, Sabotage::DropPushes, "outlives");
}

#[test]
fn topology_pushes_are_followed() {
    run_seeds(topology, 2, &[]);
}

#[test]
fn an_ignored_topology_push_is_caught() {
    assert_caught(topology, Sabotage::DropPushes, "learns the topology");
}

#[test]
fn a_cold_key_loads_once() {
    run_seeds(load, 1, &[]);
}
