//! Plays plans on whole simulated nodes.

use std::os::fd::OwnedFd;
use std::time::Duration;

use rand::RngExt;
use ringlane_config::{ClusterConfig, Fsync};
use ringlane_seeded::cases;
use ringlane_simulation::{Fault, OPERATION_TIMEOUT, Shape, SimNode, Simulation};

use super::anomalies::may_follow_from_early_read;
use super::plan::{Deed, Disturbance, Planner, Step};
use super::player::{Player, Target};
use crate::commands::pick;
use crate::explore::{Case, Check, Random, Report};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Simulated {
    Node,
    Cluster,
    /// A cluster that runs the replicated log.
    Log,
    /// The same with few clients and always with faults, so that a long run tries many more of those.
    LogFaults,
    /// Like `Log` and `LogFaults`, with several groups.
    Groups,
    GroupFaults,
    /// Like `GroupFaults`, with [`RARE_QUORUMS`].
    RareQuorums,
}

const RARE_QUORUMS: [[u32; 3]; 9] = [
    [2, 1, 2],
    [2, 2, 2],
    [3, 1, 3],
    [3, 2, 3],
    [3, 3, 2],
    [3, 3, 3],
    [4, 2, 3],
    [4, 3, 2],
    [5, 3, 3],
];

impl Simulated {
    fn has_log(self) -> bool {
        !matches!(self, Self::Node | Self::Cluster)
    }

    fn has_groups(self) -> bool {
        matches!(self, Self::Groups | Self::GroupFaults | Self::RareQuorums)
    }

    fn has_few_clients(self) -> bool {
        matches!(self, Self::LogFaults | Self::GroupFaults | Self::RareQuorums)
    }

    fn planner(self, number: u64, nodes: usize, random: &mut Random) -> Planner {
        use Fault::*;
        let (is_cluster, has_log) = (self != Self::Node, self.has_log());
        let mut faults = vec![Stall, Crash];
        if is_cluster {
            faults.extend([Pause, Reset, Partition, Partition, Cut(0)]);
        }
        if has_log {
            faults.extend([Crash, Restart, ClockStep(0)]);
        }
        let planner = Planner {
            nodes,
            waves: 4,
            wave_time: if is_cluster { OPERATION_TIMEOUT } else { Duration::from_millis(20) },
            groups_per_wave: if is_cluster { 12 } else { 8 },
            has_long_values: matches!(self, Self::Node | Self::Log) && number.is_multiple_of(5),
            faults,
            changes_size: is_cluster,
            has_log,
        };
        if self.has_few_clients() {
            let wave_time = OPERATION_TIMEOUT / pick(&[1, 1, 2, 8], random);
            Planner { wave_time, groups_per_wave: 1, has_long_values: false, ..planner }
        } else if number.is_multiple_of(4) {
            Planner { faults: Vec::new(), ..planner }
        } else {
            planner
        }
    }
}

#[derive(Debug)]
pub struct Setup {
    seed: u64,
    nodes: usize,
    routers: usize,
    cores: usize,
    /// The replicas, the write quorum and the read quorum.
    quorums: [u32; 3],
    moves_cores: bool,
    turn_chance: f64,
    has_disk: bool,
}

impl Setup {
    /// Whether one node can hold the only copy of an acknowledged write.
    fn needs_fsync(&self) -> bool {
        self.quorums[1] == 1
    }
}

impl Check for Simulated {
    type Setup = Setup;
    type Step = Step;

    fn name(&self) -> String {
        format!("serializability: {self:?}")
    }

    fn case_count(&self) -> u64 {
        match self {
            Self::Node => 60,
            Self::LogFaults | Self::GroupFaults => cases(30, 60),
            Self::Cluster | Self::Log => 40,
            Self::Groups | Self::RareQuorums => 20,
        }
    }

    fn generate(&self, number: u64, random: &mut Random) -> Case<Setup, Step> {
        let (is_cluster, has_log) = (*self != Self::Node, self.has_log());
        let mut setup = Setup {
            seed: random.random(),
            nodes: if is_cluster {
                pick(if self.has_groups() { &[3, 4, 5] } else { &[3, 3, 4] }, random)
            } else {
                1
            },
            routers: usize::from(is_cluster && random.random_bool(0.15)),
            cores: random.random_range(if is_cluster {
                1..=2 + usize::from(has_log)
            } else {
                2..=4
            }),
            quorums: pick(
                &[[3, 2, 2], [3, 2, 2], [3, 2, 2], [3, 2, 2], [3, 3, 1], [2, 2, 1]],
                random,
            ),
            moves_cores: random.random_bool(0.3),
            turn_chance: pick(if is_cluster { &[0.9, 0.5] } else { &[0.9, 0.3, 0.2] }, random),
            has_disk: random.random(),
        };
        if *self == Self::GroupFaults {
            // Small clusters are much faster. `Groups` has more large ones.
            (setup.nodes, setup.cores) =
                (pick(&[3, 3, 3, 3, 4, 4, 5], random), pick(&[1, 1, 2], random));
        }
        if *self == Self::RareQuorums {
            setup.quorums = pick(&RARE_QUORUMS, random);
            setup.nodes = setup.quorums[0].max(3) as usize + pick(&[0, 0, 1], random);
            setup.cores = pick(&[1, 1, 2], random);
            setup.has_disk |= setup.needs_fsync();
        }
        let mut steps = self.planner(number, setup.nodes + setup.routers, random).plan(random);
        // Chance seldom deposes a leader that has uncommitted writes.
        if has_log
            && number % 4 == 1
            && let Some(Step(_, deed)) =
                steps.iter_mut().find(|it| matches!(it.1, Deed::Disturb(_)))
        {
            let length = 2 * OPERATION_TIMEOUT;
            *deed = Deed::Disturb(Disturbance::Fault { fault: Fault::Partition, node: 0, length });
        }
        Case { steps, setup }
    }

    fn run(&self, setup: &Setup, steps: &[Step], report: &mut Report) {
        let mut shape = Shape::new(setup.nodes, setup.cores);
        (shape.routers, shape.moves_cores) = (setup.routers, setup.moves_cores);
        shape.turn_chance = setup.turn_chance;
        if self.has_groups() && setup.quorums[2] == 1 && setup.seed % 5 < 3 {
            // Followers then serve the reads of their zones.
            shape.zones = setup.quorums[0] as usize;
        }
        if let Some(cluster) = &mut shape.config.cluster {
            let [replicas, write, read] = setup.quorums;
            cluster.replication = ClusterConfig::replication(replicas, write, read).expect("valid");
            if self.has_groups() && self.has_few_clients() {
                cluster.points_per_weight = 2;
            }
        }
        if self.has_few_clients() {
            shape = shape.with_memory(setup.cores as u64 * (2 << 20));
        }
        if self.has_log() {
            shape = if setup.seed.is_multiple_of(2) {
                shape.with_small_log()
            } else {
                shape.with_replicated_log()
            };
        }
        let shape = if self.has_groups() { shape.with_groups() } else { shape };
        let mut shape = if setup.has_disk { shape.with_disk() } else { shape };
        if self.has_log() && setup.seed.is_multiple_of(3) && !setup.needs_fsync() {
            shape.config.journal.iter_mut().for_each(|it| it.fsync = Fsync::EverySecond);
        }
        let mut simulation = crate::past::form(setup.seed, shape);
        if simulation.shape.has_leader() {
            // It leads if the ring has made it a member.
            simulation.promote(0);
            // The handover would close the subscribers of the case.
            simulation.pass(2 * OPERATION_TIMEOUT);
        }
        Player::play(simulation, steps, report);
        if setup.quorums[2] == 1 {
            let early =
                report.failures.iter_mut().filter(|it| may_follow_from_early_read(&it.kind));
            early.for_each(|failure| failure.kind += ", with a read quorum of 1");
        }
    }
}

impl Target for Simulation {
    type Socket = OwnedFd;

    const REPLY_TIME_MAX: Duration = OPERATION_TIMEOUT.saturating_mul(3);

    fn now(&self) -> Duration {
        self.net.now()
    }

    fn nodes(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|at| self.nodes[*at].is_some()).collect()
    }

    fn needs_hash_tags(&self) -> bool {
        self.shape.is_cluster() && !self.shape.has_leader()
    }

    fn connect(&mut self, node: usize) -> Option<OwnedFd> {
        self.connect_client(node)
    }

    fn write(&mut self, socket: &OwnedFd, bytes: &[u8]) {
        self.net.write(socket, bytes);
    }

    fn read(&mut self, socket: &OwnedFd) -> Option<Vec<u8>> {
        self.net.read(socket)
    }

    fn close(&mut self, socket: OwnedFd) {
        self.net.close(socket);
    }

    fn wait(&mut self, until: Duration, sockets: &[&OwnedFd]) {
        let arrivals = sockets.iter().filter_map(|socket| self.net.readable_at(socket));
        self.step(arrivals.chain([until]).min());
    }

    fn disturb(&mut self, disturbance: &Disturbance) -> bool {
        match *disturbance {
            // A node that starts with a wrong clock waits until the cluster has reached its time.
            Disturbance::Fault { fault: Fault::ClockStep(_), node, .. }
                if self.nodes[node].as_ref().and_then(SimNode::summary).is_none() =>
            {
                false
            }
            Disturbance::Fault { fault, node, length } => {
                // A node may lose data only while the others have all of theirs.
                let fsync = self.shape.config.journal.as_ref().map(|it| it.fsync);
                let keeps_data =
                    fsync == Some(Fsync::Always) || self.shape.is_cluster() && self.is_healthy();
                (!matches!(fault, Fault::Crash | Fault::Restart) || keeps_data)
                    && self.inject(fault, node, length)
            }
            Disturbance::Join => {
                self.grow();
                true
            }
            Disturbance::Leave { node } => self.member_count() > 3 && self.leave(node),
            Disturbance::Promote { node }
                if self.nodes[node].is_some() && node < self.shape.nodes =>
            {
                self.promote(node);
                true
            }
            // The check `limits` fills simulated nodes.
            Disturbance::Promote { .. } | Disturbance::FillMemory => false,
        }
    }

    fn recover(&mut self, report: &mut Report) -> Result<(), String> {
        await_health(self, report)?;
        // A timeout for links, circuit breakers and undecided transactions.
        self.pass(if self.shape.is_cluster() {
            3 * OPERATION_TIMEOUT
        } else {
            Duration::from_millis(5)
        });
        await_health(self, report)
    }

    fn inspect(&self, report: &mut Report) {
        crate::replicas::report_log(self, report);
    }

    fn lacks_majority(&self) -> bool {
        Simulation::lacks_majority(self)
    }
}

fn await_health(simulation: &mut Simulation, report: &mut Report) -> Result<(), String> {
    // The cluster rightly waits for a member that could not leave, since it may be only cut off.
    if simulation.shape.replicated_log.is_some()
        && simulation.wait_for("", Simulation::is_healthy).is_err()
    {
        simulation.recall_undrained();
        report.count("recall");
    }
    simulation.wait_for("the cluster is whole", Simulation::is_healthy).map_err(|why| {
        let summaries = simulation.nodes.iter().map(|node| node.as_ref().map(SimNode::summary));
        summaries.enumerate().fold(why, |text, (at, it)| format!("{text}\n  n{at}: {it:?}"))
    })
}
