//! Scenarios in which nodes shut down gracefully while key ranges move between nodes, or are
//! removed with `ringlane cluster forget`. Every key must stay readable.

use std::time::Duration;

use rand::RngExt;
use ringlane_cluster::manager::ManagerEvent;
use ringlane_cluster_types::quorum::Replication;
use ringlane_cluster_types::status::Health;

use super::World;
use crate::node::{Node, Reply};
use crate::options::Options;
use crate::workload::Kind;

/// At this rate a transfer of a few dozen keys takes longer than a stop.
pub(super) const FILL_BYTES_PER_SECOND: u64 = 50;
/// Transfers at that rate end within this time, which is below `--forget-after`.
pub(super) const TRANSFER_TIME: Duration = Duration::from_secs(400);

/// The numbers of keys that the workload does not use.
const KEYS: std::ops::Range<u32> = 100..180;

impl World {
    /// Whether node `at` is stopping and may exit before the transfers have finished.
    pub(super) fn is_released(&mut self, at: usize) -> bool {
        let node = &mut self.nodes[at];
        if !(self.options.stops_early && node.running && node.asked_to_leave) {
            return false;
        }
        let mut is_released = true;
        for core in 0..node.cores.len() {
            let (epoch, now) = (node.cores[core].coordinator.released_epoch(), node.time(self.now));
            node.manager.handle(ManagerEvent::Released { core, epoch }, now, &mut Vec::new());
            is_released &= epoch.is_some();
        }
        if !is_released || node.manager.is_needed() {
            return false;
        }
        // An exit that another node does not hear of is a crash for that node.
        let members = node.manager.members();
        let is_heard = |key| members.iter().any(|it| it.key == key && it.health == Health::Alive);
        let roster = node.manager.roster().cloned().expect("a released node has a roster");
        let running = self.nodes.iter().filter(|other| other.running).map(Node::key);
        running.chain(roster.members().iter().map(|member| member.key)).all(is_heard)
    }

    fn begin_stop(&mut self, at: usize) {
        self.trace(|| format!("n{at} is stopped"));
        self.nodes[at].asked_to_leave = true;
        self.report(at, ManagerEvent::Leave);
    }

    /// Stops a node in any state of the cluster, if enough others stay.
    pub(super) fn stop_any_node(&mut self) {
        let at = self.random.random_range(0..self.nodes.len());
        let stays = |node: &Node| node.running && !node.asked_to_leave && node.view.is_some();
        let staying = self.nodes.iter().filter(|node| stays(node)).count();
        if staying > self.options.replication.replicas().into() && stays(&self.nodes[at]) {
            self.begin_stop(at);
        }
    }

    /// Stops `count` nodes, and starts them again. Returns whether transfers outlasted the stops.
    fn scale_in_and_out(seed: u64, count: usize) -> Result<bool, String> {
        let (n, w, r) = [(3, 2, 2), (3, 2, 2), (3, 1, 3), (2, 2, 1), (3, 3, 1)][seed as usize % 5];
        let options = Options {
            replication: Replication::new(n, w, r).expect("valid"),
            nodes: 3 + count,
            stops_early: true,
            keeps_hints: false,
            compare_every: Duration::from_secs(1 << 20),
            ..Options::without_faults(seed)
        };
        let mut world = Self::new(seed, options);
        world.workload.active = false;
        (0..3 + count).for_each(|at| world.start_node(at));
        world.wait_for("the members", Self::is_healthy)?;
        // Node 0 misses writes, and neither hints nor anti-entropy repair that.
        world.nodes[0].is_deaf = w == 2 && n == 3;
        for number in KEYS {
            assert_eq!(world.seek(3, number, Kind::Set)?, Reply::Stored);
        }
        world.pass(Duration::from_secs(6))?;
        world.nodes[0].is_deaf = false;
        world.workload.active = true;
        for at in 3..3 + count {
            world.begin_stop(at);
            if !seed.is_multiple_of(3) {
                world.wait_for_transfers(|world| !world.nodes[at].running)?;
            }
        }
        world.wait_for_transfers(|world| world.nodes[3..].iter().all(|node| !node.running))?;
        let is_copying = !world.is_healthy();
        // Reads copy keys, so half of the runs leave that to the transfers.
        if seed.is_multiple_of(2) {
            world.read_every_key()?;
        }
        world.workload.active = false;
        world.wait_for_transfers(Self::is_healthy)?;
        world.read_every_key()?;
        (3..3 + count).for_each(|at| world.start_node(at));
        world.wait_for_transfers(Self::is_healthy)?;
        world.read_every_key()?;
        Ok(is_copying)
    }

    /// Waits for a condition that may depend on transfers at the low rate.
    fn wait_for_transfers(&mut self, holds: impl Fn(&Self) -> bool) -> Result<(), String> {
        for _ in 0..TRANSFER_TIME.as_secs() {
            if holds(self) {
                return Ok(());
            }
            self.pass(Duration::from_secs(1))?;
        }
        Err(self.differences().unwrap_or_default())
    }

    /// Every key has its value, and no read waits for a timeout.
    fn read_every_key(&mut self) -> Result<(), String> {
        for number in KEYS {
            let asked = self.now;
            let reply = self.seek(1 + number as usize % 2, number, Kind::Get)?;
            let waited = self.now.since(asked);
            let is_right =
                matches!(&reply, Reply::Hit(it, _) if *it == number.to_string().as_bytes());
            if !is_right || waited >= Duration::from_secs(5) {
                return Err(format!("key {number} is {reply:?} after {waited:?}"));
            }
        }
        Ok(())
    }
}

fn seed_count() -> u64 {
    crate::setting("RINGLANE_SIM_SEEDS").unwrap_or(100).div_ceil(20).max(5)
}

fn scale_in_and_out(count: usize) -> usize {
    let run = |seed: &u64| {
        World::scale_in_and_out(*seed, count).unwrap_or_else(|why| panic!("seed {seed}: {why}"))
    };
    (1..=seed_count()).filter(run).count()
}

#[test]
fn two_stops_leave_every_key_readable() {
    assert!(scale_in_and_out(2) > 0, "no transfer outlasted the stops");
}

#[test]
#[ignore = "takes long: .ci/run sim"]
fn the_last_replica_of_a_range_waits_until_it_is_copied() {
    scale_in_and_out(3);
}

#[test]
fn stops_during_faults_lose_no_acknowledged_write() {
    let options = |seed| {
        let usual = Options::of_seed(seed);
        let nodes = usize::from(usual.replication.replicas()) + 2;
        let trace = crate::setting("RINGLANE_SIM_TRACE").is_some();
        Options { stops_early: true, nodes, trace, ..usual }
    };
    let first = crate::setting("RINGLANE_SIM_FIRST").unwrap_or(1);
    assert!(crate::run_seeds(first, seed_count(), options).0.leaves > 0);
}

#[test]
fn reads_work_after_forget_with_a_read_quorum_of_one() -> Result<(), String> {
    for replicas in [2, 3] {
        let replication = Replication::new(replicas, replicas, 1).expect("valid");
        let options = Options { replication, nodes: 4, ..Options::without_faults(1) };
        let mut world = World::with_copies(1, options)?;
        let (key, boot) = (world.nodes[3].key(), world.nodes[3].boot);
        world.end(3);
        world.nodes[3].leaving = true;
        world.wait_for("the death", |world| world.is_dead(key, boot))?;
        world.report(0, ManagerEvent::Forget(key));
        world.wait_for("the transfers", World::is_healthy)?;
        world.all_are_found("after forget")?;
    }
    Ok(())
}
