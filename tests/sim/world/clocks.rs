//! Scenarios with system clocks that differ and step: locks, clock corrections, and the order of
//! flushes and writes.

use std::time::Duration;

use rand::RngExt;
use ringlane_cluster::manager::ManagerEvent;
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::quorum::Replication;
use ringlane_coordinator::ClientRef;
use ringlane_types::key::Databases;
use ringlane_types::request::Operation;
use ringlane_types::time::Deadline;

use super::World;
use super::copies::{KEYS, SEEKER};
use crate::node::Reply;
use crate::options::Options;
use crate::workload::{Kind, Owned};

const SEEDS: u64 = if cfg!(debug_assertions) { 6 } else { 100 };
const LOCK_TTL: Duration = Duration::from_secs(4);
/// How much earlier a lock may expire: the lead of a joining node, slewing and latency.
const LOCK_TOLERANCE: Duration = Duration::from_millis(250);

/// Four nodes at 3-2-2 whose system clocks differ by up to 16 s.
fn skewed(seed: u64) -> Options {
    let replication = Replication::new(3, 2, 2).expect("valid");
    let calm = Options::without_faults(seed);
    Options { replication, nodes: 4, cores: 2, skew_max: 8000, cluster_time: true, ..calm }
}

impl World {
    /// Sets the system clock of node `at` to a random skew.
    pub(super) fn step_clock(&mut self, at: usize) {
        if let Some(clocks) = &mut self.nodes[at].clocks {
            let skew_max = self.options.skew_max;
            clocks.system_skew = self.random.random_range(-skew_max..=skew_max);
        }
    }

    /// Executes `SET NX PX` through node `at`.
    fn try_lock(&mut self, at: usize) -> Result<bool, String> {
        self.requests += 1;
        let requester =
            ClientRef { core: SEEKER, generation: self.requests, ..ClientRef::default() };
        let owned = Owned { key: "lock-0".into(), value: Vec::new(), kind: Kind::Add };
        let (key, secret) = (owned.place(1), self.nodes[at].hash_secret.clone());
        let mut request = owned.request(&key, &secret);
        let Operation::Store(store) = &mut request.operation else { unreachable!("it is an add") };
        store.deadline = Deadline::at(self.nodes[at].time(self.now).after(LOCK_TTL));
        self.sought = None;
        self.hand(at, requester, &request);
        self.wait_for("a reply", |world| world.sought.is_some())?;
        Ok(matches!(self.sought, Some((_, Reply::Stored))))
    }

    /// Clients of all nodes compete for a lock, while clocks step and nodes restart.
    fn compete_for_a_lock(seed: u64, cluster_time: bool) -> Result<(), String> {
        let mut world = Self::with_copies(seed, Options { cluster_time, ..skewed(seed) })?;
        let mut grants = Vec::new();
        let end = world.now.after(Duration::from_secs(60));
        while world.now < end {
            let at = world.random.random_range(0..world.nodes.len());
            match world.random.random_range(0..40) {
                0 if world.is_healthy() => {
                    world.end(at);
                    world.start_node(at);
                }
                1 | 2 => world.step_clock(at),
                _ => {}
            }
            let asked = world.now;
            if world.try_lock(at)? {
                let held = world.now.since(grants.last().copied().unwrap_or_default());
                if held + LOCK_TOLERANCE < LOCK_TTL {
                    return Err(format!("n{at} grants the lock again after {held:?}"));
                }
                grants.push(asked);
            }
            world.pass(Duration::from_millis(20))?;
        }
        if grants.len() < 3 { Err("the lock does not expire".into()) } else { Ok(()) }
    }

    /// The first `stepped` system clocks change by `millis`. Returns each node's offset later on.
    fn offsets_after_a_step(stepped: usize, millis: i64) -> Result<Vec<i64>, String> {
        let mut world = Self::with_copies(1, Options { skew_max: 0, ..skewed(1) })?;
        for clocks in world.nodes[..stepped].iter_mut().flat_map(|node| &mut node.clocks) {
            clocks.system_skew = millis;
        }
        world.pass(Duration::from_secs(120))?;
        world.all_are_found("after the step")?;
        Ok(world.nodes.iter().map(|node| node.time(world.now).millis_after(world.now)).collect())
    }

    fn run_barrier(&mut self, at: usize, flushed: Flushed) -> Result<(), String> {
        self.on(at, |node, now, linked, wants| {
            node.on_core(0, now, linked, wants, |it, turn| it.begin_barrier(0, flushed, turn.now));
        });
        while self.nodes[at].cores[0].coordinator.next_ended_barrier().is_none() {
            self.pass(Duration::from_millis(1))?;
        }
        Ok(())
    }

    /// Flushes through node `at` in the stages of a server.
    fn flush_through(&mut self, at: usize, has_barriers: bool) -> Result<(), String> {
        if has_barriers {
            self.run_barrier(at, Flushed::NOTHING)?;
        }
        let now = self.nodes[at].time(self.now);
        let versions = self.nodes[at].cores.iter_mut().map(|it| it.coordinator.next_version(now));
        let flushed = Flushed::of(Databases::ALL, versions.max().expect("a node has cores"));
        self.report(at, ManagerEvent::Flush(flushed));
        if has_barriers { self.run_barrier(at, flushed) } else { Ok(()) }
    }

    /// Writes precede and follow flushes through other nodes. With cluster time, the flushing node
    /// is cut off meanwhile.
    fn write_around_flushes(seed: u64, has_barriers: bool) -> Result<(), String> {
        let (is_cut_off, mut options) = (seed.is_multiple_of(3), skewed(seed));
        options.cluster_time = is_cut_off;
        if seed % 3 == 1 {
            options.replication = Replication::new(1, 1, 1).expect("valid");
        }
        let mut world = Self::with_copies(seed, options)?;
        for old in (0..KEYS / 2).step_by(2) {
            let flusher = world.random.random_range(0..4);
            let writer = (flusher + world.random.random_range(1..4)) % 4;
            world.seek(writer, old, Kind::Set)?;
            if is_cut_off {
                world.network.partition(&[flusher], 4, false);
            }
            world.flush_through(flusher, has_barriers)?;
            let stored = world.seek(writer, old + 1, Kind::Set)?;
            world.network.heal();
            world.pass(Duration::from_secs(5))?;
            let found =
                [world.seek(writer, old, Kind::Get)?, world.seek(writer, old + 1, Kind::Get)?];
            if stored != Reply::Stored || !matches!(found, [Reply::Miss, Reply::Hit(..)]) {
                return Err(format!("the writes before and after a flush read {found:?}"));
            }
        }
        Ok(())
    }
}

#[test]
fn a_lock_is_granted_once_whatever_the_system_clocks_do() {
    for seed in 0..SEEDS {
        World::compete_for_a_lock(seed, true).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}

#[test]
fn without_cluster_time_a_lock_is_granted_twice() {
    let mut failures = (0..10).filter_map(|seed| World::compete_for_a_lock(seed, false).err());
    assert!(failures.any(|why| why.contains("grants the lock again")));
}

#[test]
fn the_cluster_time_follows_a_majority_of_the_system_clocks() {
    const HOUR: i64 = 3_600_000;
    let cases = [(1, HOUR, 0), (2, -HOUR, 0), (3, HOUR, HOUR), (3, -5000, -5000), (4, 1000, 1000)];
    for (stepped, millis, expected) in cases {
        let offsets = World::offsets_after_a_step(stepped, millis).unwrap();
        assert!(offsets.iter().all(|it| it.abs_diff(expected) < 100), "{offsets:?} for {expected}");
    }
}

#[test]
fn the_fastest_clock_does_not_set_the_time_of_a_new_cluster() {
    for seed in 0..4 * SEEDS {
        let world = World::with_copies(seed, Options { nodes: 3, ..skewed(seed) }).unwrap();
        let clocks = world.nodes.iter().flat_map(|node| &node.clocks);
        let mut skews = Vec::from_iter(clocks.map(|it| it.system_skew));
        skews.sort_unstable();
        let offset = world.nodes[0].time(world.now).millis_after(world.now);
        assert!(offset < skews[1] + 1500, "seed {seed}: {offset} ms with {skews:?}");
    }
}

#[test]
fn a_flush_removes_all_earlier_writes_and_no_later_one() {
    for seed in 0..SEEDS {
        World::write_around_flushes(seed, true).unwrap_or_else(|why| panic!("seed {seed}: {why}"));
    }
}

#[test]
fn without_barriers_a_flush_is_not_ordered_with_writes() {
    let mut failures = (1..10).filter_map(|seed| World::write_around_flushes(seed, false).err());
    assert!(failures.any(|why| why.contains("after a flush")));
}
