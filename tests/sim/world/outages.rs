//! Scripted outages that random faults would take too long to produce: the loss of a zone, a quorum
//! or tombstones, and a drain.

use std::time::Duration;

use rand::RngExt;
use ringlane_cluster::manager::ManagerEvent;
use ringlane_cluster_types::quorum::Replication;
use ringlane_cluster_types::record::RetentionTimes;
use ringlane_coordinator::records::Records;
use ringlane_types::request::Consistency;
use ringlane_types::time::Instant;

use super::World;
use super::copies::KEYS;
use crate::node::Reply;
use crate::options::{Options, Sabotage};
use crate::workload::Kind;

/// Three replicas with quorums of two on `nodes` nodes, none of which is ever replaced.
fn strict(seed: u64, nodes: usize, sabotage: Option<Sabotage>) -> Options {
    let replication = Replication::new(3, 2, 2).expect("valid");
    Options { replication, nodes, sabotage, replace_after: None, ..Options::without_faults(seed) }
}

impl World {
    /// All nodes of one of three zones die at once, and every key still has its quorum.
    pub fn lose_a_zone(seed: u64, sabotage: Option<Sabotage>) -> Result<(), String> {
        let mut world = Self::with_copies(seed, Options { zones: 3, ..strict(seed, 6, sabotage) })?;
        let zone = world.random.random_range(0..3);
        [zone, zone + 3].into_iter().for_each(|at| world.end(at));
        world.pass(Duration::from_secs(10))?;
        world.all_are_found("without a zone")
    }

    /// The only copies are on a node that is drained, and none is lost.
    pub fn drain(seed: u64, sabotage: Option<Sabotage>) -> Result<(), String> {
        let options = Options { replication: Replication::default(), ..strict(seed, 3, sabotage) };
        let mut world = Self::with_copies(seed, options)?;
        let drained = world.random.random_range(0..3);
        world.report(drained, ManagerEvent::Leave);
        world.wait_for("the drain", |world| !world.nodes[drained].running)?;
        world.all_are_found("after the drain")
    }

    /// A node that is cut off refuses reads, except those that accept a stale value, and then
    /// catches up.
    pub fn read_in_a_minority(seed: u64) -> Result<(), String> {
        let mut world = Self::with_copies(seed, strict(seed, 3, None))?;
        world.network.partition(&[0], 3, false);
        world.expect(1, Kind::Delete, "to the majority", |reply| *reply == Reply::Deleted)?;
        if world.seek(0, 0, Kind::Get)? != Reply::Unclear {
            return Err("the minority answers without a quorum".into());
        }
        world.consistency = Consistency::Stale;
        world.expect(0, Kind::Get, "in the minority", |reply| *reply == Reply::Stale)?;
        world.expect(1, Kind::Get, "in the majority", |reply| *reply == Reply::Miss)?;
        if world.seek(0, 0, Kind::Set)? != Reply::Unclear {
            return Err("the minority writes".into());
        }
        world.network.heal();
        world.wait_for("the reunion", |world| world.is_healthy())?;
        world.pass(Duration::from_secs(10))?;
        world.consistency = Consistency::One;
        world.expect(0, Kind::Get, "after the reunion", |reply| *reply == Reply::Miss)
    }

    /// A node misses deletions whose hints and tombstones are then lost: it does not bring the keys back.
    pub fn outlive_tombstones(seed: u64, sabotage: Option<Sabotage>) -> Result<(), String> {
        // Of some it is replaced by then.
        let replace_after = seed.is_multiple_of(2).then_some(Duration::from_secs(8));
        let nodes = 3 + seed as usize % 3;
        let options =
            Options { keeps_hints: false, replace_after, ..strict(seed, nodes, sabotage) };
        let mut world = Self::with_copies(seed, options)?;
        let count = world.nodes.len();
        world.network.partition(&[0], count, false);
        world.pass(Duration::from_secs(10))?;
        world.expect(1, Kind::Delete, "to the majority", |reply| *reply == Reply::Deleted)?;
        world.pass(Duration::from_secs(6))?;
        for at in 1..count {
            let now = world.nodes[at].time(world.now);
            world.nodes[at].cores.iter_mut().for_each(|core| core.store.clear());
            if sabotage != Some(Sabotage::HideLostTombstones) {
                world.report(at, ManagerEvent::TombstonesLost { before: now });
            }
        }
        world.pass(Duration::from_secs(10))?;
        // Where there are enough, it cannot hear from all members.
        let another = count > 4 && sabotage.is_none();
        if another {
            world.nodes[4].stopped_until = world.now.after(Duration::from_secs(40));
            world.pass(Duration::from_secs(8))?;
        }
        world.network.heal();
        world.wait_for("the reunion", |world| world.is_healthy())?;
        world.pass(Duration::from_secs(10))?;
        world.expect(0, Kind::Get, "after the reunion", |reply| *reply == Reply::Miss)
    }

    /// A node stops: sets through all others are acknowledged long before it is declared dead.
    pub fn write_past_a_stopped_node(seed: u64) -> Result<(), String> {
        let mut world = Self::with_copies(seed, strict(seed, 5, None))?;
        world.nodes[0].stopped_until = world.now.after(Duration::from_secs(60));
        for number in 0..KEYS {
            let (at, asked) = (world.random.random_range(1..5), world.now);
            let reply = world.seek(at, number, Kind::Set)?;
            let waited = world.now.since(asked);
            if reply != Reply::Stored || waited > Duration::from_secs(1) {
                return Err(format!("n{at} answers {reply:?} to {number} after {waited:?}"));
            }
        }
        Ok(())
    }

    /// A node pauses briefly. A delete that this node was to coordinate must execute promptly, and
    /// must not remove the key's next value.
    pub fn delete_past_a_stopped_node(seed: u64, sabotage: Option<Sabotage>) -> Result<(), String> {
        let mut world = Self::with_copies(seed, strict(seed, 3 + seed as usize % 3, sabotage))?;
        for number in 0..8 {
            let (stopped, asked) = (number as usize % 3, world.now);
            let at = (stopped + 1) % world.nodes.len();
            world.nodes[stopped].stopped_until = asked.after(Duration::from_secs(2));
            let reply = world.seek(at, number, Kind::Delete)?;
            let waited = world.now.since(asked);
            if reply != Reply::Deleted || waited > Duration::from_secs(1) {
                return Err(format!("n{at} answers {reply:?} to {number} after {waited:?}"));
            }
            world.seek(at, number, Kind::Set)?;
            world.pass(Duration::from_secs(5))?;
        }
        world.all_are_found("after the stopped nodes have woken")
    }

    /// In a calm cluster tombstones go early; but not after a replica has missed deletions, and their hints are lost.
    pub fn release_tombstones(seed: u64, sabotage: Option<Sabotage>) -> Result<(), String> {
        let RetentionTimes { tombstone, hint, .. } = RetentionTimes::default();
        let (minute, compare_every) = (Duration::from_secs(60), 100 * tombstone);
        let options = Options {
            shards: true,
            keeps_hints: false,
            compare_every,
            ..strict(seed, 3, sabotage)
        };
        let mut world = Self::with_copies(seed, options)?;
        world.pass_reporting(tombstone + minute)?;
        // As for locks: a replica may hear of the deletion first.
        for number in 0..KEYS {
            world.seek(1, number, Kind::Set)?;
            world.seek(1, number, Kind::Delete)?;
        }
        world.pass_reporting(tombstone - hint + minute)?;
        if world.record_count() > 0 {
            return Err("tombstones stay that all replicas have".into());
        }
        world.expect(1, Kind::Set, "to all", |reply| *reply == Reply::Stored)?;
        world.pass(Duration::from_secs(1))?;
        // Nothing reaches its cores, which gossip does not notice.
        world.nodes[0].is_deaf = true;
        world.expect(1, Kind::Delete, "to two", |reply| *reply == Reply::Deleted)?;
        world.pass_reporting(Duration::from_secs(10))?;
        world.nodes[0].is_deaf = false;
        world.pass_reporting(tombstone - hint + minute)?;
        world.expect(0, Kind::Get, "after missing deletions", |reply| *reply == Reply::Miss)
    }

    /// Nodes learn at different moments that the cluster has been calm for long enough. Those that still have a
    /// tombstone then do not send it back to the others.
    pub fn release_tombstones_for_good(seed: u64) -> Result<(), String> {
        let RetentionTimes { tombstone, hint, .. } = RetentionTimes::default();
        let minute = Duration::from_secs(60);
        let mut world = Self::with_copies(seed, Options { shards: true, ..strict(seed, 3, None) })?;
        // The first node reports between the others from now on.
        let now = world.nodes[0].time(world.now);
        for core in 0..world.nodes[0].cores.len() {
            let replicated = world.nodes[0].cores[core].coordinator.replicated(now);
            world.report(0, ManagerEvent::Replicated(core, replicated));
        }
        world.pass(Duration::from_secs(5))?;
        world.pass_reporting(hint - minute)?;
        world.expect(1, Kind::Delete, "to all", |reply| *reply == Reply::Deleted)?;
        world.pass_reporting(tombstone - hint + 4 * minute)?;
        match world.record_count() {
            0 => Ok(()),
            left => Err(format!("{left} tombstones have come back")),
        }
    }

    /// Advances time while the cores report to their cluster managers how far their writes are
    /// replicated.
    fn pass_reporting(&mut self, time: Duration) -> Result<(), String> {
        for _ in 0..time.as_secs() {
            for at in 0..self.nodes.len() {
                for core in 0..self.nodes[at].cores.len() {
                    let node = &self.nodes[at];
                    let mut replicated =
                        node.cores[core].coordinator.replicated(node.time(self.now));
                    if self.options.sabotage == Some(Sabotage::HideMissedReplicas) {
                        replicated.since = Instant::default();
                    }
                    self.report(at, ManagerEvent::Replicated(core, replicated));
                }
            }
            self.pass(Duration::from_secs(1))?;
        }
        Ok(())
    }

    /// Asks node `at` the same of every key.
    fn expect(
        &mut self,
        at: usize,
        kind: Kind,
        when: &str,
        is_right: impl Fn(&Reply) -> bool,
    ) -> Result<(), String> {
        for number in 0..KEYS {
            let reply = self.seek(at, number, kind)?;
            if !is_right(&reply) {
                return Err(format!("n{at} answers {reply:?} to {kind:?} {number} {when}"));
            }
        }
        Ok(())
    }
}
