//! Inspects the simulated cluster: whether its members are healthy, where its replicas still
//! differ, and its statistics.

use ringlane_cluster_types::status::Health;
use ringlane_coordinator::records::Records;
use ringlane_types::key::KeyBuf;

use super::World;
use crate::node::Node;

use crate::workload::{Command, numbers_in};
use ringlane_cluster_types::version::Version;
use ringlane_types::codec;
use ringlane_types::request::Response;

impl World {
    /// Whether all members are here, agree, and have what is theirs.
    pub(super) fn is_healthy(&self) -> bool {
        self.nodes.iter().all(|node| node.running || node.leaving) && self.has_all_copies()
    }

    /// Whether all members that run agree, and have what is theirs; the others are replaced.
    pub(super) fn has_all_copies(&self) -> bool {
        let data_nodes = self.nodes.iter().skip(self.deployment.routers);
        let members: Vec<&Node> = data_nodes.filter(|node| !node.leaving).collect();
        members.iter().filter(|node| node.running).all(|node| {
            node.stopped_until <= self.now
                && !node.returns
                && node.manager.roster().is_some_and(|roster| {
                    let is_placed = |node: &&Node| {
                        let member = roster.member(node.key());
                        member.is_some_and(|member| member.boot == node.boot && member.weight > 0)
                    };
                    roster.members().len() == members.len()
                        && members.iter().all(|other| is_placed(other) == other.running)
                        && node
                            .manager
                            .members()
                            .iter()
                            .filter(|member| member.weight.is_some_and(|weight| weight > 0))
                            .all(|m| m.settled >= roster.epoch && m.health == Health::Alive)
                })
        })
    }

    /// What is not yet as it should be when nothing disturbs any more.
    pub(super) fn differences(&mut self) -> Option<String> {
        if !self.is_healthy() {
            let stand: Vec<String> = self
                .nodes
                .iter()
                .map(|node| {
                    let epoch = node.manager.roster().map_or(0, |roster| roster.epoch);
                    let settled: Vec<(u64, Health)> = node
                        .manager
                        .members()
                        .iter()
                        .map(|member| (member.settled, member.health))
                        .collect();
                    format!(
                        "{} running {} epoch {epoch} settled {settled:?}",
                        node.id, node.running
                    )
                })
                .collect();
            return Some(format!("the members do not agree: {}", stand.join("; ")));
        }
        let view = self.nodes.iter().find(|node| node.running)?.view.clone()?;
        for node in self.nodes.iter().filter(|node| node.running) {
            for core in &node.cores {
                let (_, count, _) = core.coordinator.hints();
                if count > 0 {
                    return Some(format!("{} keeps {count} hints", node.id));
                }
                if core.coordinator.operations() + core.coordinator.transactions_in_doubt() > 0 {
                    return Some(format!("{} has operations under way", node.id));
                }
            }
        }
        let mut keys: Vec<KeyBuf> = Vec::new();
        let now = self.now;
        for node in self.nodes.iter_mut().filter(|node| node.running) {
            for core in &mut node.cores {
                keys.extend(core.store.keys(now));
            }
        }
        keys.sort();
        keys.dedup();
        for key in keys {
            let replicas = view
                .ring()
                .replicas(view.ring().point_of(key.get().placed_as(self.options.pinned)));
            let mut held = Vec::new();
            for index in replicas.iter() {
                let member = view.member(*index).key;
                let node = self.nodes.iter_mut().find(|node| node.key() == member)?;
                let core =
                    usize::from(node.facts().core_of(key.get().placed_as(self.options.pinned)));
                let record = node.cores[core].store.read(key.get(), now);
                held.push(record.map_or(0, |record| record.version.0));
            }
            if held.iter().any(|version| *version != held[0]) {
                let (database, key) = (key.database, String::from_utf8_lossy(&key.bytes));
                return Some(format!(
                    "the replicas of {key} in {database:?} hold versions {held:?}"
                ));
            }
        }
        None
    }

    /// Whether replicas that hold one version of a collection hold the same elements, and the right ones.
    pub(super) fn check_collections(&mut self) -> Result<(), String> {
        let cores = self.nodes.iter_mut().flat_map(|node| &mut node.cores);
        cores.for_each(|core| core.store.finish_backlogs(self.now));
        let running = Vec::from_iter(self.nodes.iter().filter(|node| node.running));
        let Some(view) = running.iter().find_map(|node| node.view.clone()) else { return Ok(()) };
        if self.options.collections {
            running.iter().flat_map(|node| &node.cores).for_each(|it| it.store.check_invariants());
        }
        for name in Vec::from_iter(self.workload.collections.keys().cloned()) {
            let (visit, mut copies) = (Command::Show(name.clone()).owned(), Vec::new());
            let key = visit.place(self.options.databases);
            let placed = key.get().placed_as(self.options.pinned);
            for index in view.ring().replicas(view.ring().point_of(placed)).iter() {
                let member = view.member(*index).key;
                let node =
                    self.nodes.iter_mut().find(|node| node.key() == member).expect("a member");
                let (request, mut found) = (visit.request(&key, &node.hash_secret), Vec::new());
                let core = usize::from(node.facts().core_of(placed));
                node.cores[core].store.execute(&request, Version::NONE, self.now, &mut found);
                let Ok(Response::Data(data)) = codec::decode_response(&found) else {
                    return Err(format!("{name} is no collection"));
                };
                copies.push(numbers_in(data.0));
            }
            self.workload.check_copies(&name, &mut copies, self.now)?;
        }
        Ok(())
    }

    pub(super) fn count(&mut self, at: usize) {
        for core in &self.nodes[at].cores {
            let counters = core.coordinator.counters();
            self.stats.repairs += counters.read_repairs;
            self.stats.retries += counters.write_retries;
            self.stats.collections_copied += counters.collections_copied;
            self.stats.sliced += counters.sliced;
            self.stats.recovered += counters.transactions_recovered;
            self.stats.rolled_back += counters.transactions_rolled_back;
            self.stats.filled += counters.filled_records;
            self.stats.forwarded += counters.forwarded;
            self.stats.hedged += counters.hedged;
            self.stats.leased_reads += counters.leased_reads;
            self.stats.leases_revoked += counters.leases_revoked;
            self.stats.congested += counters.congested;
            self.stats.versions_refused += counters.versions_refused;
            self.stats.hints += core.coordinator.hints().0.handed_over;
        }
    }

    pub(super) fn gather(&mut self) {
        for at in 0..self.nodes.len() {
            if self.nodes[at].running {
                self.count(at);
            }
        }
        self.stats.acknowledged = self.workload.acknowledged;
        self.stats.transactions = self.workload.transactions;
        self.stats.unclear = self.workload.unclear;
        self.stats.undone = self.workload.undone;
        self.stats.lost = self.network.lost;
        self.stats.duplicated = self.network.duplicated;
    }
}
