//! Scenarios in which nodes restart with their data: a single node, a rolling restart, and all
//! nodes at once.

use std::time::Duration;

use rand::RngExt;
use rand::seq::SliceRandom;
use ringlane_cluster::manager::ManagerEvent;
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::quorum::Replication;
use ringlane_cluster_types::record::RetentionTimes;
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_cluster_types::version::Version;
use ringlane_coordinator::records::Records;
use ringlane_types::key::Databases;

use super::World;
use super::copies::KEYS;
use crate::journal::{Entry, Journal};
use crate::node::Reply;
use crate::options::{Options, Sabotage};
use crate::timeline::Happening;
use crate::workload::Kind;

/// Nodes that keep their data in real shards, and do not find out by comparisons what they have missed.
fn keeping(seed: u64, (n, w, r): (u8, u8, u8), sabotage: Option<Sabotage>) -> Options {
    Options {
        replication: Replication::new(n, w, r).expect("valid"),
        nodes: 3 + seed as usize / 4 % 3,
        keeps_data: true,
        shards: true,
        keeps_hints: false,
        compare_every: Duration::from_secs(1 << 20),
        sabotage,
        ..Options::without_faults(seed)
    }
}

impl World {
    /// Of what node `at` has written, the end may never have reached the disk: a little, or minutes.
    pub(super) fn tear_journals(&mut self, at: usize) {
        if self.options.loses_cores {
            return self.lose_core(at);
        }
        for journal in self.nodes[at].cores.iter_mut().flat_map(|core| &mut core.store.journal) {
            let lost_max = [0, 5, journal.0.len()][self.random.random_range(0..3)];
            journal.tear(self.random.random_range(0..=lost_max));
        }
    }

    /// Simulates that node `at` died while one core was in the middle of a write. Only the recovery
    /// metadata of that core's memory remains.
    fn lose_core(&mut self, at: usize) {
        let core = self.random.random_range(0..self.nodes[at].cores.len());
        let Some(journal) = &mut self.nodes[at].cores[core].store.journal else { return };
        let mut recovery_metadata = journal.recovery_metadata();
        if self.options.sabotage != Some(Sabotage::HideLostCores) {
            let (newest, replication) = (journal.newest_tombstone(), self.options.replication);
            recovery_metadata.iter_mut().for_each(|it| it.lose_core(newest, replication));
        }
        journal.0 = recovery_metadata.into_iter().map(|it| Entry::Mark(Box::new(it))).collect();
    }

    /// Whether the cluster would come back whole. That takes most of the nodes that `--join` lists; and where tombstones
    /// are lost, the data of too many might have to be dropped.
    pub(super) fn may_stop_all(&self) -> bool {
        let listed = &self.nodes[..self.options.nodes];
        let staying = listed.iter().filter(|node| !node.asked_to_leave).count();
        2 * staying > listed.len() && !self.options.forgets_early && self.is_healthy()
    }

    /// Acts as the operator who reads that a restarted cluster waits for a node which has left. The
    /// other nodes may have lost power before they recorded that the node's data was handed over.
    pub(super) fn forget_departed_nodes(&mut self) {
        let departed = self.nodes.iter().filter(|node| node.leaving && !node.running);
        for (id, key) in Vec::from_iter(departed.map(|node| (node.id.clone(), node.key()))) {
            let advice = format!("waiting for {id}, which held data");
            for at in 0..self.nodes.len() {
                let node = &self.nodes[at];
                if node.running && node.manager.awaits().is_some_and(|it| it.starts_with(&advice)) {
                    self.report(at, ManagerEvent::Forget(key));
                }
            }
        }
    }

    /// All nodes end at once, and start again within seconds of each other, or much later.
    pub(super) fn cut_power(&mut self) {
        self.trace(|| "the power fails".into());
        self.stats.power_cuts += 1;
        for at in 0..self.nodes.len() {
            let away_max = [2000, 2000, 25_000][self.random.random_range(0..3)];
            self.restart(at, away_max);
            if self.options.sabotage == Some(Sabotage::SyncNothing) {
                self.tear_journals(at);
            }
        }
    }

    /// Stops all nodes gracefully at once. The first nodes are back before the last have exited.
    pub(super) fn restart_all(&mut self) {
        self.trace(|| "all are restarted".into());
        self.stats.power_cuts += 1;
        for at in 0..self.nodes.len() {
            if self.nodes[at].running {
                (self.nodes[at].returns, self.nodes[at].asked_to_leave) = (true, true);
                self.report(at, ManagerEvent::Leave);
                let after = Duration::from_millis(self.random.random_range(1..3000));
                self.schedule(at, after, Happening::TimeUp);
            }
        }
    }

    /// Node `at` ends if it runs, and starts again within so many milliseconds unless it has left for good.
    pub(super) fn restart(&mut self, at: usize, away_max: u64) {
        if self.nodes[at].running {
            self.end(at);
        }
        let after = Duration::from_millis(self.random.random_range(100..away_max));
        self.schedule(at, after, Happening::Restart);
    }

    /// Node `at`, which is about to start, loads what its former process has left.
    pub(super) fn load(&mut self, at: usize, mut journals: Vec<Journal>) {
        let (sabotage, now) = (self.options.sabotage, self.nodes[at].time(self.now));
        let marks = journals.iter().map(Journal::recovery_metadata);
        let mut recovery_metadata = marks.reduce(|all, mark| all?.and(&mark?)).flatten();
        match (&mut recovery_metadata, sabotage) {
            (None, _) => journals.clear(),
            (Some(it), Some(Sabotage::TrustOldData)) => it.current_until = now,
            (Some(it), Some(Sabotage::ForgetMembers)) => it.members.clear(),
            _ => {}
        }
        journals.resize(self.nodes[at].cores.len(), Journal::default());
        self.trace(|| format!("n{at} loads {recovery_metadata:?}"));
        self.stats.restored += u64::from(recovery_metadata.is_some());
        let persistent = self.options.keeps_memory.then(|| self.options.shard_bytes());
        for (core, journal) in self.nodes[at].cores.iter_mut().zip(&journals) {
            let is_warm =
                self.options.collections && core.store.load_shard(journal, persistent, now);
            self.stats.warm_starts += u64::from(is_warm);
        }
        self.on(at, |node, world_time, linked, wants| {
            for (core, journal) in (0..).zip(journals) {
                node.on_core(core, world_time, linked, wants, |coordinator, turn| {
                    journal.replay(turn.store, now);
                    recovery_metadata
                        .iter()
                        .for_each(|recovery_metadata| coordinator.restore(recovery_metadata, turn));
                    turn.store.journal = Some(journal);
                });
            }
            recovery_metadata
                .into_iter()
                .for_each(|recovery_metadata| node.manager.restore(recovery_metadata));
        });
    }

    /// A node misses deletions or a flush, and comes back with the keys: soon, too late, or from another cluster.
    pub fn return_with_deleted_keys(seed: u64, sabotage: Option<Sabotage>) -> Result<(), String> {
        let quorums = if seed % 8 < 4 { (3, 2, 2) } else { (1, 1, 1) };
        let mut world = Self::with_copies(seed, keeping(seed, quorums, sabotage))?;
        if seed % 4 == 1 {
            // Tombstones are held for a while after bootstrap, as after any change of the roster.
            world.pass(Duration::from_secs(150))?;
        }
        world.stop(0, false)?;
        world.pass(Duration::from_secs(8))?;
        // Ranges move.
        if seed.is_multiple_of(3) {
            world.start_node(world.nodes.len());
            world.pass(Duration::from_secs(8))?;
        }
        match seed % 4 {
            0 => world.flush_all(1),
            _ => world.delete(0..KEYS)?,
        }
        match seed % 4 {
            1 => world.pass(RetentionTimes::default().tombstone + Duration::from_secs(60))?,
            2 => world.lose_tombstones(),
            3 if seed % 16 < 8 => {
                world.lose_tombstones();
                let later = world.now.after(Duration::from_secs(20));
                world.change_marks(0, |it| (it.lineage, it.current_until) = (0, later));
                // The node keeps another cluster's data, and joins once an operator has removed it.
                world.start_node(0);
                world.pass(Duration::from_secs(8))?;
                if world.nodes[0].view.is_some() {
                    return Err("n0 has joined with the data of another cluster".into());
                }
                world.end(0);
                world.nodes[0].cores.iter_mut().for_each(|core| core.store.clear());
            }
            _ => {}
        }
        world.start_node(0);
        world.agree_on(KEYS, "after the return")
    }

    /// Nodes with the only copies are restarted in turn, while keys are deleted: all others stay.
    pub fn restart_in_turn(seed: u64, sabotage: Option<Sabotage>) -> Result<(), String> {
        let quorums = [(1, 1, 1), (1, 1, 1), (2, 1, 1)][seed as usize % 3];
        let mut world = Self::with_copies(seed, keeping(seed, quorums, sabotage))?;
        for at in 0..world.nodes.len() {
            world.stop(at, seed.is_multiple_of(2))?;
            world.pass(Duration::from_secs(8))?;
            let deleted = 4 * at as u32..4 * (at as u32 + 1);
            world.delete(deleted.clone())?;
            world.start_node(at);
            world.agree_on(deleted.end, "after a restart")?;
        }
        Ok(())
    }

    /// A cluster is stopped node by node while keys are deleted, and started a day later, a node every other minute.
    pub fn stop_and_start_all(seed: u64, sabotage: Option<Sabotage>) -> Result<(), String> {
        let quorums = [(3, 2, 2), (3, 2, 2), (1, 1, 1), (3, 1, 3)][seed as usize % 4];
        let mut world = Self::with_copies(seed, keeping(seed, quorums, sabotage))?;
        let is_strict = world.options.replication.is_strict();
        let mut order: Vec<usize> = (0..world.nodes.len()).collect();
        order.shuffle(&mut world.random);
        let (leaves, mut deleted) = (seed % 7 < 4, 0);
        for (stopped, &at) in (1..).zip(&order) {
            world.stop(at, leaves)?;
            world.pass(Duration::from_secs(8))?;
            let left = order.len() - stopped;
            if left > 0 && (!is_strict || quorums.1 == 2 && (stopped == 1 || leaves && left > 1)) {
                world.delete(deleted..deleted + 6)?;
                deleted += 6;
            }
        }
        world.pass(Duration::from_secs(86_400))?;
        if seed % 5 < 2 {
            order.shuffle(&mut world.random);
        }
        for at in order {
            world.start_node(at);
            world.pass(Duration::from_secs(100))?;
            let members = world.nodes[at].view.as_ref().map_or(0, |it| it.roster().members().len());
            if is_strict && members >= quorums.2.into() {
                world.expect_deleted(at, deleted, "while nodes are missing")?;
            }
        }
        world.agree_on(deleted, "after the start")
    }

    /// Two nodes have deletions, and one loses a core. It starts with the third, which has the keys.
    pub fn found_without_a_core(seed: u64, sabotage: Option<Sabotage>) -> Result<(), String> {
        let options = Options { nodes: 3, cores: 2, ..keeping(seed, (3, 2, 2), sabotage) };
        let mut world = Self::miss_deletions_and_lose_a_core(seed, options)?;
        for at in 0..3 {
            world.start_node(at);
            world.pass(Duration::from_secs(100))?;
            if world.nodes[at].view.is_some() {
                world.expect_deleted(at, KEYS / 2, "while nodes are missing")?;
            }
        }
        world.agree_on(KEYS / 2, "after the start")
    }

    /// Without quorums, a node loses a core with the only tombstones of keys that another one brings.
    pub fn lose_the_only_tombstones(seed: u64, sabotage: Option<Sabotage>) -> Result<(), String> {
        let options =
            Options { nodes: 2, cores: 2, skew_max: 0, ..keeping(seed, (1, 1, 1), sabotage) };
        let mut world = Self::miss_deletions_and_lose_a_core(seed, options)?;
        for at in [seed as usize % 2, 1 - seed as usize % 2] {
            world.start_node(at);
            world.pass(Duration::from_secs([1, 100][seed as usize / 2 % 2]))?;
        }
        world.wait_for("the members", |world| world.is_healthy())?;
        world.pass(Duration::from_secs(5))?;
        for (at, number) in (0..2).flat_map(|at| (0..KEYS / 2).map(move |number| (at, number))) {
            if world.seek(at, number, Kind::Get)? != Reply::Miss {
                return Err(format!("n{at} does not miss {number}"));
            }
        }
        Ok(())
    }

    /// The first node misses the deletion of half of the keys; then all end, and the second loses a core.
    fn miss_deletions_and_lose_a_core(seed: u64, options: Options) -> Result<Self, String> {
        let mut world = Self::with_copies(seed, options)?;
        world.end(0);
        world.pass(Duration::from_secs(8))?;
        world.delete(0..KEYS / 2)?;
        // The node's recovery metadata may be older than its last tombstone.
        world.pass(Duration::from_millis(seed % 3 * 1000))?;
        (1..world.nodes.len()).for_each(|at| world.end(at));
        world.lose_core(1);
        Ok(world)
    }

    /// Node `at` ends with all of its data on the disk, after it has left or at once.
    fn stop(&mut self, at: usize, leaves: bool) -> Result<(), String> {
        if !leaves {
            self.end(at);
            return Ok(());
        }
        self.report(at, ManagerEvent::Leave);
        self.wait_for("a node to leave", |world| !world.nodes[at].running)
    }

    fn delete(&mut self, numbers: std::ops::Range<u32>) -> Result<(), String> {
        let at = self.nodes.iter().position(|node| node.running).expect("one is left");
        for number in numbers {
            match self.seek(at, number, Kind::Delete)? {
                Reply::Deleted | Reply::NotFound => {}
                reply => return Err(format!("n{at} answers {reply:?} to deleting {number}")),
            }
        }
        Ok(())
    }

    fn flush_all(&mut self, at: usize) {
        let version = Version::at(self.nodes[at].time(self.now));
        self.report(at, ManagerEvent::Flush(Flushed::of(Databases::ALL, version)));
    }

    /// The nodes that run, which hold nothing but tombstones, run out of memory for them.
    fn lose_tombstones(&mut self) {
        for at in 1..self.nodes.len() {
            let before = self.nodes[at].time(self.now);
            self.nodes[at].cores.iter_mut().for_each(|core| core.store.clear());
            self.report(at, ManagerEvent::TombstonesLost { before });
        }
    }

    fn change_marks(&mut self, at: usize, change: impl Fn(&mut RecoveryMetadata)) {
        let journals = self.nodes[at].cores.iter_mut().flat_map(|core| &mut core.store.journal);
        for entry in journals.flat_map(|journal| &mut journal.0) {
            if let Entry::Mark(recovery_metadata) = entry {
                change(recovery_metadata);
            }
        }
    }

    /// From now until the members have settled, and then, all nodes miss the first keys and find the others.
    fn agree_on(&mut self, deleted: u32, when: &str) -> Result<(), String> {
        let last = self.nodes.iter().enumerate().max_by_key(|(_, node)| node.boot);
        let last = last.expect("there are nodes").0;
        for number in 0..deleted {
            if let Reply::Hit(..) = self.seek(last, number, Kind::Get)? {
                return Err(format!("n{last} finds {number} at once {when}"));
            }
        }
        self.wait_for("the members", |world| world.is_healthy())?;
        self.pass(Duration::from_secs(2))?;
        (0..self.nodes.len()).try_for_each(|at| self.expect_deleted(at, deleted, when))
    }

    fn expect_deleted(&mut self, at: usize, deleted: u32, when: &str) -> Result<(), String> {
        for number in 0..KEYS {
            match self.seek(at, number, Kind::Get)? {
                Reply::Miss if number < deleted => {}
                Reply::Hit(..) if number >= deleted => {}
                reply => return Err(format!("n{at} answers {reply:?} to {number} {when}")),
            }
        }
        Ok(())
    }
}
