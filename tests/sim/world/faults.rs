//! Injects faults into the simulated nodes: partitions, crashes, pauses, joins, leaves, weight
//! changes and lost links.

use std::time::Duration;

use rand::RngExt;
use ringlane_cluster::manager::ManagerEvent;
use ringlane_cluster::message::{Message, Messages, NodeMessage, OperationId};
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::record::Record;
use ringlane_cluster_types::version::Version;
use ringlane_types::key::{Database, Databases};

use super::World;
use crate::node::Node;
use crate::timeline::Happening;

impl World {
    /// Has a node ask for any quorums, possible or not.
    fn ask_for_quorums(&mut self, at: usize) {
        let known = self.nodes[at].manager.roster().map_or(0, |roster| roster.quorums.number);
        self.stats.quorum_changes = self.stats.quorum_changes.max(known);
        let replicas = self.options.replication.replicas();
        let [write, read] = [(); 2].map(|()| self.random.random_range(0..=replicas));
        self.trace(|| format!("n{at} asks for quorums of {write} and {read}"));
        self.report(at, ManagerEvent::SetQuorums(write, read));
    }

    fn crash_and_restart(&mut self, at: usize) {
        self.trace(|| format!("n{at} crashes"));
        self.stats.crashes += 1;
        self.stats.crashes_beyond += u64::from(!self.is_healthy());
        self.end(at);
        self.tear_journals(at);
        // Long enough to be replaced, if nodes are.
        let away_max = if self.options.replace_after.is_some() { 45_000 } else { 15_000 };
        let after = Duration::from_millis(self.random.random_range(100..away_max));
        self.schedule(at, after, Happening::Restart);
    }

    /// One fault, and when the next one is due.
    pub(super) fn fault(&mut self) {
        let pause = self.random.random_range(500..5000);
        self.fault_at = self.now.after(Duration::from_millis(pause));
        if !self.options.faults {
            return;
        }
        if self.options.stops_early {
            self.stop_any_node();
        }
        // An acknowledged write is on a write quorum; all but one of those nodes may be lost.
        let spare = self.options.replication.write_quorum() - 1;
        let (count, at) = (self.nodes.len(), self.random.random_range(0..self.nodes.len()));
        self.step_clock(at);
        if self.options.changes_quorums {
            self.ask_for_quorums(at);
        }
        match self.random.random_range(0..if self.options.keeps_data { 18 } else { 13 }) {
            0..3 => {
                self.cut_off(at);
            }
            3..6 => {
                self.trace(|| "the network is whole".into());
                self.network.heal();
            }
            13 if self.may_stop_all() => self.cut_power(),
            14 if self.may_stop_all() => self.restart_all(),
            6..8 | 15.. if spare > 0 && self.nodes[at].running && self.may_lose_one() => {
                self.crash_and_restart(at);
            }
            8 => {
                let millis = self.random.random_range(100..12_000);
                self.trace(|| format!("n{at} stops for {millis} ms"));
                self.stats.pauses += 1;
                self.nodes[at].stopped_until = self.now.after(Duration::from_millis(millis));
            }
            9 if count < self.options.nodes + 2 && self.is_healthy() => {
                self.stats.joins += 1;
                self.start_node(count);
            }
            10 if self.is_healthy() => {
                // At least as many nodes as there are copies stay.
                let stays = |it: &Node| it.running && !it.asked_to_leave && !it.manager.is_router();
                let staying = self.nodes.iter().filter(|node| stays(node)).count();
                if staying > self.options.replication.replicas().into() && stays(&self.nodes[at]) {
                    self.trace(|| format!("n{at} leaves"));
                    self.nodes[at].asked_to_leave = true;
                    self.report(at, ManagerEvent::Leave);
                }
            }
            11 if self.is_healthy() => match self.random.random_range(0..5) {
                weight @ 1..4 => self.report(at, ManagerEvent::SetWeight(weight)),
                _ => {
                    self.trace(|| format!("n{at} is promoted"));
                    self.stats.promotions += 1;
                    self.report(at, ManagerEvent::Promote);
                }
            },
            12 => {
                let other = self.random.random_range(0..count);
                self.trace(|| format!("n{at} and n{other} lose their links"));
                self.reset_links(at, other);
            }
            _ => {}
        }
        if self.options.databases > 1 {
            self.flush_another(at);
        }
        if self.options.forgets_early && self.nodes[at].running {
            self.report(at, ManagerEvent::TombstonesLost { before: self.now });
        }
        if self.options.lies {
            self.lie(at, (at + 1) % count);
        }
    }

    /// Whether nothing is lost with one more node. Where another one has been replaced, most of those that
    /// were there at first must stay: the others could found a new cluster if they were cut off.
    fn may_lose_one(&self) -> bool {
        let away = self.nodes.iter().filter(|node| !node.running && !node.leaving).count();
        let few = 2 * (away + 1) <= self.options.nodes;
        self.has_all_copies() && (away == 0 || few)
    }

    /// A client of node `at` flushes a database that no other client uses. The flush must not
    /// affect any other client.
    fn flush_another(&mut self, at: usize) {
        if !self.nodes[at].running || self.nodes[at].stopped_until > self.now {
            return;
        }
        self.trace(|| format!("n{at} flushes a database"));
        self.stats.flushes += 1;
        let last = Databases::only(Database::all().last().expect("there are 16"));
        let mut flushed = Flushed::NOTHING;
        self.on(at, |node, now, linked, wants| {
            for core in 0..node.cores.len() as u16 {
                node.on_core(core, now, linked, wants, |coordinator, turn| {
                    flushed = Flushed::of(last, coordinator.next_version(turn.now));
                    coordinator.flush(&flushed, turn);
                    coordinator.announce_flush(flushed, turn);
                });
                node.on_manager(ManagerEvent::Flush(flushed), now, linked, wants);
            }
        });
    }

    /// Node `from` sends node `to` a flush, a write, a promise and a deletion with a version from
    /// the future.
    fn lie(&mut self, from: usize, to: usize) {
        let liar = &self.nodes[from];
        let Some(roster) = liar.manager.roster() else { return };
        let (stamp, epoch) = (roster.digest(), roster.epoch);
        if from == to || !self.nodes[to].running || self.nodes[to].stopped_until > self.now {
            return;
        }
        let version = match self.now.as_millis() % 2 {
            0 => Version(u64::MAX),
            _ => Version::at(self.now.after(Duration::from_secs(60))),
        };
        self.trace(|| format!("n{from} speaks of {version:?} to n{to}"));
        let (key, record) = (b"key-0".into(), Record::deleted(version));
        let operation = OperationId::default();
        let mut body = Vec::new();
        let flushed = Flushed::of(Databases::ALL, version);
        NodeMessage::Flush { flushed }.write(&mut body);
        Message::Write { operation, stamp, guard: None, key, record }.write(&mut body);
        let known = Version::NONE;
        Message::Read { operation, stamp, known, promise: version, key }.write(&mut body);
        Message::Merge { ticket: 0, key, record }.write(&mut body);
        let mut status = Vec::new();
        NodeMessage::Status { stamp, epoch, settled: 0, flushed, hot: &[] }.write(&mut status);
        let liar = Peer { node: liar.key(), core: 0 };
        self.on(to, |node, now, linked, wants| {
            let event = ManagerEvent::Message { from: liar.node, bytes: &status };
            node.on_manager(event, now, linked, wants);
            for core in 0..node.cores.len() as u16 {
                node.on_core(core, now, linked, wants, |coordinator, turn| {
                    for message in Messages::new(&body).flatten() {
                        coordinator.message(liar, message, turn);
                    }
                });
            }
        });
    }

    /// Cuts node `at` and some of the next ones off from the others.
    fn cut_off(&mut self, at: usize) {
        let count = self.nodes.len();
        let inside = self.random.random_range(1..=count.div_ceil(2));
        let apart: Vec<usize> = (0..inside).map(|step| (at + step) % count).collect();
        let one_way = self.random.random_range(0..3) == 0;
        self.trace(|| format!("{apart:?} are cut off, one way: {one_way}"));
        self.network.partition(&apart, count, one_way);
        self.stats.partitions += 1;
        self.network.refusing = self.random.random_range(0..4) == 0;
        if self.network.refusing {
            self.trace(|| "connections across the cut are refused".into());
            for one in 0..count {
                for other in 0..one {
                    if apart.contains(&one) != apart.contains(&other) {
                        self.reset_links(one, other);
                    }
                }
            }
        }
    }

    /// Ends a node's process. Other nodes notice either at once or only when the node fails to
    /// respond.
    pub(super) fn end(&mut self, at: usize) {
        self.count(at);
        self.nodes[at].running = false;
        let gone = (self.nodes[at].key(), self.nodes[at].boot);
        for other in 0..self.nodes.len() {
            let hears = self.random.random_range(0..2) == 0 && self.network.reaches(at, other);
            if hears && self.links[other].remove(&gone) {
                self.schedule(
                    other,
                    Duration::from_millis(1),
                    Happening::LinkDown { node: gone.0, boot: gone.1, lost: true },
                );
            }
        }
    }

    /// The links of two nodes with each other are lost. They are made again when that can be.
    fn reset_links(&mut self, one: usize, other: usize) {
        for (at, to) in [(one, other), (other, one)] {
            let (node, boot) = (self.nodes[to].key(), self.nodes[to].boot);
            if self.nodes[at].running && self.links[at].remove(&(node, boot)) {
                let delay = Duration::from_millis(self.random.random_range(1..20));
                self.schedule(at, delay, Happening::LinkDown { node, boot, lost: true });
                let delay = Duration::from_millis(self.random.random_range(50..1000));
                self.schedule(at, delay, Happening::LinkUp { node, boot });
                self.stats.resets += 1;
            }
        }
    }
}
