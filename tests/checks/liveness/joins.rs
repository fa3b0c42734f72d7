//! A sharded store serves while several nodes join at once, also on hosts that are short of CPU time.

use std::time::Duration;

use rand::RngExt;
use ringlane_config::ClusterConfig;
use ringlane_harness::cpu;
use ringlane_replication::shared::LogLimits;
use ringlane_simulation::{Fault, Simulation};

use super::clients::Clients;
use super::{FOR_GOOD, GAP_MAX, SECOND, shape};
use crate::commands::{pick, words};
use crate::explore::{Case, Check, Random, Report, explore};
use crate::replicas::group::Group;

/// The data takes twelve seconds to copy.
const KEYS: usize = 400;
const SMALL_KEYS_PER_TAG: usize = 30;
const VALUE_BYTES: usize = 30_000;
const COPIED_BYTES_PER_SECOND: u64 = 1 << 20;

struct Joins;

#[derive(Debug)]
struct Setup {
    seed: u64,
    /// How long the first three nodes have run. A new cluster has only one group.
    age: Duration,
    /// The `--vnodes`.
    points: u32,
    /// On overloaded hosts, the milliseconds for which each node may wait for a CPU after a turn, and for its disk.
    waits: Option<[u64; 7]>,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Join,
    Wait(Duration),
    /// The nodes with these bits get no CPU for this long, and the next step waits for that.
    Pause(u8, Duration),
}

impl Check for Joins {
    type Setup = Setup;
    type Step = Step;

    fn name(&self) -> String {
        "liveness: joins".into()
    }

    fn case_count(&self) -> u64 {
        3
    }

    fn generate(&self, case: u64, random: &mut Random) -> Case<Setup, Step> {
        let is_overloaded = case % 3 == 2;
        let setup = Setup {
            seed: random.random(),
            age: SECOND * random.random_range(0..15),
            // The default makes hundreds of groups, so only long runs draw it.
            points: match case % 6 {
                2 => 20,
                5 => ClusterConfig::new(([127, 0, 0, 1], 0).into()).points_per_weight,
                _ => 8,
            },
            waits: is_overloaded.then(|| {
                [40, 40, 40, 0, 0, 0, 0].map(|least| pick(&[1, 5, 20, 40], random).max(least))
            }),
        };
        let mut steps = Vec::new();
        for number in 0..12 {
            steps.extend((number < 4).then_some(Step::Join));
            let length = SECOND.mul_f64(random.random_range(0.1..2.0));
            let nodes = 3 + (number + 1).min(4);
            let pause = match case % 3 {
                0 => Step::Pause(1 << random.random_range(0..nodes), length),
                1 => Step::Pause(random.random(), length + SECOND),
                _ => Step::Wait(length),
            };
            steps.push(pause);
        }
        Case { setup, steps }
    }

    fn run(&self, setup: &Setup, steps: &[Step], report: &mut Report) {
        let mut shape = shape(3, 1, true).with_memory(64 << 20);
        let regroup_after = LogLimits::of(&shape.config).regroup_after;
        shape.replicated_log.as_mut().unwrap().regroup_after = regroup_after;
        let cluster = shape.config.cluster.as_mut().unwrap();
        cluster.rebalance_bytes_per_second = COPIED_BYTES_PER_SECOND;
        // Waiting for a CPU matters with many groups, and with keys that take many turns to search.
        let small_keys = if setup.waits.is_some() { SMALL_KEYS_PER_TAG } else { 1 };
        cluster.points_per_weight = setup.points;
        let mut group = Group::form(setup.seed, shape);
        for key in 0..KEYS {
            let small = (0..small_keys).map(|it| format!(" {{{key}}}{it} x"));
            let commands = [
                format!("SETRANGE {key} {VALUE_BYTES} x"),
                format!("MSET{}", String::from_iter(small)),
            ];
            group.call_at(0, &commands.map(|it| words(&it))).unwrap();
        }
        let simulation = &mut group.simulation;
        simulation.pass(setup.age);
        let overload = |node: usize, simulation: &mut Simulation| {
            if let Some(waits) = setup.waits {
                simulation.inject(Fault::Overload(waits[node]), node, FOR_GOOD);
                simulation.inject(Fault::SlowDisk(waits[node]), node, FOR_GOOD);
            }
        };
        (0..3).for_each(|node| overload(node, simulation));
        let mut clients = Clients::at(&[0, 1, 2], simulation);
        let mut gaps = Vec::new();
        for step in steps {
            match *step {
                Step::Join => overload(simulation.grow(), simulation),
                Step::Wait(length) => gaps.push(clients.run(length, simulation)),
                Step::Pause(bits, length) if bits.count_ones() > 1 => {
                    for node in (0..simulation.nodes.len()).filter(|node| bits >> node & 1 == 1) {
                        simulation.inject(Fault::Pause, node, length);
                    }
                    // That is more than a single fault, so only the time after it counts.
                    clients.run(length, simulation);
                    clients.forget_gaps(simulation);
                    clients.run(SECOND / 2, simulation);
                }
                Step::Pause(bits, length) => {
                    let node = bits.trailing_zeros() as usize % simulation.nodes.len();
                    simulation.inject(Fault::Pause, node, length);
                    gaps.push(clients.run(length + SECOND / 2, simulation));
                }
            }
        }
        // The groups follow the ring ten seconds after the last join.
        gaps.push(clients.run(regroup_after + SECOND, simulation));
        if let Some(gap) = gaps.into_iter().filter_map(|gap| gap.longer_than(GAP_MAX)).next_back() {
            let status = simulation.node(0).summary().unwrap_or_default();
            report.fail("requests fail for more than five seconds", format!("{gap}; {status}"));
        }
        if let Some(loss) = clients.loss() {
            report.fail("an acknowledged write is lost", loss);
        }
    }
}

#[test]
fn a_sharded_store_serves_while_four_nodes_join() {
    cpu::take_slot();
    explore(&Joins);
}
