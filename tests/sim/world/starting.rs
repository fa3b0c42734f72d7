//! Starts a simulated node with its settings.

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use rand::RngExt;
use ringlane_cluster::manager::{ManagerEvent, ManagerSettings};
use ringlane_cluster_types::fingerprint::ClusterFingerprint;
use ringlane_cluster_types::identity::{Boot, Role};
use ringlane_cluster_types::record::RetentionTimes;
use ringlane_cluster_types::settings::{
    CoordinatorSettings, LEASE_MAX, LeaseSettings, MembershipSettings,
};
use ringlane_ring::RingParameters;
use ringlane_types::hash::HashSecret;

use super::World;
use crate::clocks::Clocks;
use crate::node::{Node, Parts};
use crate::options::Sabotage;

/// Settings in which a scenario differs from one cluster at fixed addresses.
#[derive(Default)]
pub(super) struct Deployment {
    pub forget_after: Option<Duration>,
    /// The last byte of a node's address, by node.
    pub hosts: BTreeMap<usize, u8>,
    /// The hosts in a node's `--join`, by node.
    pub joins: BTreeMap<usize, Vec<u8>>,
    /// The first so many nodes are routers. With any, all nodes run health checks.
    pub routers: usize,
}

impl World {
    /// How far the clock of a new process is off.
    fn draw_skew(&mut self) -> i64 {
        let most = self.options.skew_max;
        if most == 0 { 0 } else { self.random.random_range(-most..=most) }
    }

    /// Starts a process as node `at`, which is a new one or has ended.
    pub(super) fn start_node(&mut self, at: usize) {
        let number = self.deployment.hosts.get(&at).copied().unwrap_or(at as u8 + 1);
        let address = |number: u8| SocketAddr::new([10, 0, 0, number].into(), 7946);
        let replication = self.options.replication;
        let ring = RingParameters {
            hash: self.options.ring_hash,
            points_per_weight: 8,
            replicas: replication.replicas(),
        };
        let mut membership =
            MembershipSettings::new(ClusterFingerprint::new("sim", ring, replication));
        membership.join = self.join_of(at).into_iter().map(address).collect();
        membership.forget_after = self.deployment.forget_after.unwrap_or(Duration::from_secs(3600));
        let is_router = at < self.deployment.routers;
        membership.role = if is_router { Role::Router } else { Role::Data };
        membership.health_checks = (self.deployment.routers > 0).then(Default::default);
        let skew = self.draw_skew();
        // A restart has a later boot even on a clock that is behind: see `Boot`.
        let least = self.nodes.get(at).map_or(0, |node| node.boot.0 + 1);
        let (boot, seed) = (Boot(self.now.as_millis().max(least)), self.random.random());
        // Memory that outlives a process has its secret.
        let former = self.nodes.get(at).filter(|_| self.options.keeps_data);
        let former = former.filter(|_| self.options.collections && self.options.keeps_memory);
        let secret = Rc::new(HashSecret::of_seed(former.map_or(seed, |it| it.hash_seed)));
        let mut node = Node::new(Parts {
            id: format!("n{at}"),
            boot,
            address: address(number),
            skew,
            core_count: self.options.cores,
            manager: ManagerSettings {
                membership,
                join_names: Vec::new(),
                ring,
                mode: ringlane_cluster_types::mode::Mode::of_quorums(replication),
                replication,
                replace_after: self.options.replace_after,
                hint_age: RetentionTimes::default().hint,
                keeps_data: self.options.keeps_data,
                is_join_only: false,
                weight: 1,
                zone: self.zone_of(at),
                core_count: self.options.cores as usize,
            },
            coordinator: CoordinatorSettings {
                router_zone: is_router.then(|| self.zone_of(at)),
                ..self.coordinator_settings(secret)
            },
            seed,
            sabotage: self.options.sabotage,
            shards: self.options.shards.then(|| self.options.shard_bytes()),
        });
        if let Some(former) = self.nodes.get(at).filter(|_| self.options.keeps_data) {
            // Keys stay with the journals of their cores.
            node.hash_seed = former.hash_seed;
        }
        node.clocks = self.options.cluster_time.then(|| Clocks::start(self.now, skew));
        let ended = self.nodes.get(at).map_or(self.now, |node| node.time(self.now));
        let former = self.nodes.get_mut(at).into_iter().flat_map(|node| &mut node.cores);
        let journals = former.filter_map(|core| core.store.take_journal(ended)).collect();
        if at == self.nodes.len() {
            self.nodes.push(node);
            self.links.push(HashSet::new());
            self.wake_at.push(None);
        } else {
            self.nodes[at] = node;
            self.links[at].clear();
            self.wake_at[at] = None;
        }
        self.trace(|| format!("n{at} starts as {boot:?}"));
        if self.options.keeps_data {
            self.load(at, journals);
        }
        self.report(at, ManagerEvent::Start);
    }

    fn join_of(&self, at: usize) -> Vec<u8> {
        // A node joins only through its own `--join`, so operators keep a member in that list.
        let stays = |other: &usize| {
            self.nodes.get(*other).is_none_or(|it| !it.asked_to_leave || it.returns)
        };
        let has_member = (0..self.options.nodes).any(|other| other != at && stays(&other));
        let listed = if has_member { self.options.nodes } else { self.nodes.len().max(1) };
        let all = || (1..=listed as u8).collect();
        self.deployment.joins.get(&at).cloned().unwrap_or_else(all)
    }

    fn zone_of(&self, at: usize) -> Box<str> {
        let is_reported = self.options.sabotage != Some(Sabotage::HideZones);
        let zone = at.checked_rem(self.options.zones).filter(|_| is_reported);
        zone.map_or_else(Box::default, |zone| format!("zone {zone}").into())
    }

    fn coordinator_settings(&self, secret: Rc<HashSecret>) -> CoordinatorSettings {
        let mut settings = CoordinatorSettings {
            compare_every: self.options.compare_every,
            ring_hash: self.options.ring_hash,
            pinned: self.options.pinned,
            long_bytes: self.options.long_bytes,
            ..CoordinatorSettings::new(self.options.replication, secret)
        };
        if self.options.leases && self.options.replication.is_strict() {
            settings.leases = LeaseSettings { duration: LEASE_MAX, reads_min: 1 };
            settings.hot_keys.threshold = 1;
        }
        if self.options.collections {
            settings.transaction_bytes_max = crate::workload::TRANSACTION_BYTES_MAX;
            settings.reply_bytes_max = settings.transaction_bytes_max;
            // A short history, so that replicas fall behind it.
            settings.operation_bytes_max = if self.options.lies { 128 << 10 } else { 64 << 20 };
        }
        settings.forget_after = self.deployment.forget_after.unwrap_or(settings.forget_after);
        settings.slice_work = self.options.slice_work.unwrap_or(settings.slice_work);
        if self.options.stops_early {
            settings.fill_bytes_per_second = super::stops::FILL_BYTES_PER_SECOND;
        }
        if !self.options.keeps_hints {
            settings.hints.bytes_max = 0;
        }
        settings
    }
}
