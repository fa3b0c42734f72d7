//! The configuration of a cluster member.
//!
//! The fields have the `cluster` crate's own types (replication, ring hash, key), which are valid
//! by construction, so that nothing is translated or checked twice. [`ClusterConfig::terms`]
//! returns the settings that all nodes must share; the cluster refuses a node on which they differ.

use ringlane_types::backing::BackedPrefix;
use ringlane_types::hash::HashSecret;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use super::etcd::EtcdConfig;
use super::node_address::NodeAddress;
use super::{Config, ConfigError, MIB, require};
use ringlane_cluster_types::breaker::BreakerSettings;
use ringlane_cluster_types::fingerprint::ClusterFingerprint;
pub use ringlane_cluster_types::identity::Role;
use ringlane_cluster_types::keys::AuthKey;
use ringlane_cluster_types::link::ClientEndpoint;
use ringlane_cluster_types::mode::Mode;
use ringlane_cluster_types::quorum::Replication;
use ringlane_cluster_types::record::RetentionTimes;
use ringlane_cluster_types::settings::{
    CoordinatorSettings, HealthCheckSettings, HintSettings, HotKeySettings, LEASE_MAX,
    LeaseSettings, MembershipSettings,
};
use ringlane_ring::{
    NODE_ID_BYTES_MAX, NODES_MAX, POINTS_PER_WEIGHT, REPLICAS_MAX, RingHash, RingParameters,
    WEIGHT_MAX, ZONE_BYTES_MAX,
};
use ringlane_types::key::{Database, Databases};

/// The default of `--rebalance-rate`.
#[doc(hidden)]
pub const REBALANCE_BYTES_PER_SECOND: u64 = 32 * MIB;

/// Default name of a cluster.
pub const CLUSTER_NAME: &str = "ringlane";
/// Maximum points of a node per unit of weight, so that the rings of large clusters stay small.
pub const POINTS_PER_WEIGHT_MAX: u32 = 4096;
/// Shortest and longest probe period.
pub const PROBE_PERIOD_RANGE: (Duration, Duration) =
    (Duration::from_millis(50), Duration::from_secs(60));
/// Minimum and maximum timeout for replies from other nodes.
pub const OPERATION_TIMEOUT_RANGE: (Duration, Duration) =
    (Duration::from_millis(10), Duration::from_secs(60));
/// Longest wait of a leaving node for others to copy its items.
pub const LEAVE_TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3600);
/// Smallest queue of a link in bytes.
pub const LINK_QUEUE_BYTES_MIN: u64 = 64 << 10;
/// Largest queue of a link in bytes.
pub const LINK_QUEUE_BYTES_MAX: u64 = 1 << 30;
/// Longest age of a cached copy of a hot key.
pub const HOT_KEY_AGE_MAX: Duration = Duration::from_secs(1);

/// Shortest and longest times of health checks and circuit breakers.
const CHECK_TIME_RANGE: (Duration, Duration) =
    (Duration::from_millis(10), Duration::from_secs(3600));
/// Most extra readers of a hot key.
const HOT_KEY_REPLICAS_MAX: u32 = 64;
/// Tombstones get this part of the memory for items, on top of it, unless they are given their own.
const TOMBSTONE_SHARE: u64 = 32;

impl Config {
    /// The client address that this node announces: the one at which other nodes reach it if it
    /// listens there, else the first listen address. A standalone node that listens on all
    /// addresses announces none.
    pub fn client_endpoint(&self) -> ClientEndpoint {
        let advertised = self.cluster.as_ref().and_then(|cluster| cluster.advertise.ip());
        self.client_endpoint_at(advertised)
    }

    /// The same if other nodes reach this one at `advertised`.
    pub fn client_endpoint_at(&self, advertised: Option<SocketAddr>) -> ClientEndpoint {
        if self.listen.is_empty() {
            return ClientEndpoint::default();
        }
        let named = self.listen.iter().copied().find(|ip| !ip.is_unspecified());
        let listens = |wanted: IpAddr| {
            self.listen.iter().any(|&ip| {
                ip == wanted || (ip.is_unspecified() && (ip.is_ipv6() || wanted.is_ipv4()))
            })
        };
        let reached = advertised.map(|address| address.ip());
        let ip = reached.filter(|&ip| listens(ip)).or(named);
        ClientEndpoint {
            ip,
            port: self.port,
            shard_ports: self.shard_ports,
            redis_cluster_port: self.redis_port.filter(|_| self.redis_cluster),
        }
    }
}

/// A node's cluster settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterConfig {
    /// The cluster's name. Nodes with a different one are refused.
    pub name: String,
    /// This node's id, 1 to 64 bytes, unique in the cluster and stable across restarts: it
    /// determines the node's ring positions.
    pub node_id: String,
    /// Whether this node holds keys, or only forwards requests.
    pub role: Role,
    /// This node's share of the keys relative to other nodes, 1 to 100.
    pub weight: u32,
    /// What this node may fail together with, up to 32 bytes; empty for nothing. Replicas are spread over zones.
    pub zone: String,
    /// Address for gossip (UDP) and connections (TCP) from other nodes.
    pub listen: SocketAddr,
    /// Address announced to other nodes; it may differ from `listen`. The node waits for a name that
    /// has no address yet.
    pub advertise: NodeAddress,
    /// Cluster addresses of other nodes, whether members or not yet. Empty for the first node. A name
    /// may stand for several.
    pub join: Vec<NodeAddress>,
    /// Where the node registers, finds other nodes and publishes the cluster map.
    pub etcd: EtcdConfig,
    /// Static list of permitted members, including this node. Others are refused.
    pub members: Option<Vec<ListedMember>>,
    /// The secret shared by all nodes; `None` trusts any host that can reach the port.
    pub key: Option<AuthKey>,
    /// The file that held it at startup, from which a new one is read.
    pub key_file: Option<PathBuf>,
    /// Allows listening beyond loopback without a key.
    pub insecure: bool,
    /// Hash function of the ring. The same on all nodes.
    pub ring_hash: RingHash,
    /// Points of a node of weight 1. The same on all nodes.
    pub points_per_weight: u32,
    /// Number of replicas, write and read quorum. The same on all nodes.
    pub replication: Replication,
    /// Whether reads that name no consistency take a stale value when they find no quorum.
    pub stale_reads: bool,
    /// Whether a transaction on keys of several hash tags is executed tag by tag; otherwise it is
    /// refused.
    pub split_transactions: bool,
    /// The node's pinned databases. The same on all nodes.
    pub pinned_databases: Databases,
    /// A copy of [`Config::backed`](crate::Config::backed), which all members must share.
    pub backed: Vec<BackedPrefix>,
    /// Bytes for tombstones, all cores together; `None` for a share of the memory for items.
    pub tombstone_bytes_max: Option<u64>,
    /// Interval between probes of a member.
    pub probe_period: Duration,
    /// An unresponsive member is dead after this, at least two probe periods.
    pub dead_after: Duration,
    /// The copies of a member that has been dead for this long are made again on others until it
    /// returns; 0 for never.
    pub replace_after: Duration,
    /// A dead member is forgotten after this, and its ranges are reassigned.
    pub forget_after: Duration,
    /// When a node that does not reply over its links is excluded.
    pub health_checks: HealthCheckSettings,
    /// When requests to a failing node are paused.
    pub breaker: BreakerSettings,
    /// An operation fails if its replicas have not replied within this time.
    pub operation_timeout: Duration,
    /// Bytes of hints stored for other nodes, all cores together; beyond, the oldest are dropped.
    pub hint_bytes_max: u64,
    /// A hint older than this is dropped.
    pub hint_age_max: Duration,
    /// Limit on the bytes queued or in flight to one core of another node, separately for short
    /// requests, long requests and long replies. Further messages wait for space.
    pub link_queue_bytes_max: u64,
    /// Bytes of long messages queued on all links of the node together, besides one per link, and
    /// as many partly received, besides what may arrive unasked; beyond, they wait at their sender.
    pub link_bytes_max: u64,
    /// Bytes of requests for other nodes, in flight or waiting, all cores together; beyond, long
    /// ones are refused.
    pub operation_bytes_max: u64,
    /// The file descriptors that each core sets aside for links to cores of other nodes.
    pub links_per_core: u64,
    /// Bytes per second that the node receives for newly assigned ranges, all cores together.
    pub rebalance_bytes_per_second: u64,
    /// Longest wait of a stopping node for others to copy its items.
    pub leave_timeout: Duration,
    /// Hot key detection and caching.
    pub hot_keys: HotKeyConfig,
}

/// A node of a static list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedMember {
    /// Its id.
    pub id: String,
    /// Its cluster address.
    pub address: NodeAddress,
}

/// Hot keys: requested so often that a node that does not own them caches a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HotKeyConfig {
    /// Time window over which requests are counted.
    pub window: Duration,
    /// Requests to one core within the window that make a key hot.
    pub threshold: u32,
    /// Bytes of cached copies, all cores together; beyond, the coldest are evicted.
    pub cache_bytes_max: u64,
    /// Longest use of a copy; zero disables caching.
    pub cache_age_max: Duration,
    /// Duration of a read lease, which takes the place of a copy in a strict cluster; zero disables them.
    pub lease: Duration,
    /// Number of nodes, besides its replicas, to which clients are directed for reads of a key that
    /// stays hot.
    pub replicas: u32,
}

impl Default for HotKeyConfig {
    fn default() -> Self {
        Self {
            window: Duration::from_secs(60),
            threshold: 1000,
            cache_bytes_max: 4 * MIB,
            cache_age_max: HOT_KEY_AGE_MAX,
            lease: LeaseSettings::default().duration,
            replicas: 3,
        }
    }
}

impl ClusterConfig {
    /// The first node of a cluster with the documented defaults. Its id is its address, which is
    /// unique in the cluster.
    pub fn new(listen: SocketAddr) -> Self {
        Self {
            name: CLUSTER_NAME.into(),
            node_id: listen.to_string(),
            role: Role::Data,
            weight: 1,
            zone: String::new(),
            stale_reads: false,
            split_transactions: false,
            pinned_databases: Databases::NONE,
            backed: Vec::new(),
            tombstone_bytes_max: None,
            listen,
            advertise: listen.into(),
            join: Vec::new(),
            etcd: EtcdConfig::default(),
            members: None,
            key: None,
            key_file: None,
            insecure: false,
            ring_hash: RingHash::default(),
            points_per_weight: POINTS_PER_WEIGHT,
            replication: Replication::default(),
            probe_period: Duration::from_secs(1),
            dead_after: Duration::from_secs(3),
            replace_after: Duration::from_secs(60),
            forget_after: Duration::from_secs(600),
            health_checks: HealthCheckSettings::default(),
            breaker: BreakerSettings::default(),
            operation_timeout: Duration::from_secs(5),
            hint_bytes_max: 64 * MIB,
            hint_age_max: Duration::from_secs(600),
            link_queue_bytes_max: 8 * MIB,
            link_bytes_max: 64 * MIB,
            operation_bytes_max: 128 * MIB,
            links_per_core: crate::descriptors::LINKS_PER_CORE,
            rebalance_bytes_per_second: REBALANCE_BYTES_PER_SECOND,
            leave_timeout: Duration::from_secs(3),
            hot_keys: HotKeyConfig::default(),
        }
    }

    /// The given replica count and quorums.
    ///
    /// # Errors
    /// For an impossible combination: a sentence that names the setting and the fix.
    pub fn replication(replicas: u32, write: u32, read: u32) -> Result<Replication, ConfigError> {
        require((1..=REPLICAS_MAX as u32).contains(&replicas), || {
            format!("{replicas} replicas are not possible: use 1 to {REPLICAS_MAX}")
        })?;
        for (quorum, name) in [(write, "write"), (read, "read")] {
            require((1..=replicas).contains(&quorum), || {
                format!(
                    "a {name} quorum of {quorum} is not between 1 and the number of replicas \
                     ({replicas}): change it or raise --replicas"
                )
            })?;
        }
        let made = Replication::new(replicas as u8, write as u8, read as u8);
        Ok(made.expect("its preconditions were just checked"))
    }

    /// Whether one node executes all commands and replicates its log: the cluster is strict, and
    /// database 0 is pinned.
    pub fn has_leader(&self) -> bool {
        self.mode().leads_all_keys()
    }

    /// The set-up that these settings describe.
    #[doc(hidden)]
    pub fn mode(&self) -> Mode {
        if !self.replication.is_strict() {
            Mode::Cache
        } else if self.pinned_databases.contains(Database::FIRST) {
            Mode::Store
        } else {
            Mode::ShardedStore
        }
    }

    /// Whether this node only forwards requests.
    pub fn is_router(&self) -> bool {
        self.role == Role::Router
    }

    /// What all nodes must share to map keys to the same nodes.
    pub fn ring(&self) -> RingParameters {
        RingParameters {
            hash: self.ring_hash,
            points_per_weight: self.points_per_weight,
            replicas: self.replication.replicas(),
        }
    }

    /// How long traces of a write may arrive.
    pub fn retention(&self) -> RetentionTimes {
        let drift = RetentionTimes::default().drift;
        let operation = self.operation_timeout;
        let hint = self.hint_age_max;
        RetentionTimes { operation, hint, drift, tombstone: hint + operation + 4 * drift }
    }

    /// Bytes for the tombstones of one of `core_count` cores, on a node with `memory_bytes` for items.
    pub fn core_tombstone_bytes(&self, memory_bytes: u64, core_count: usize) -> u64 {
        self.tombstone_bytes_max.unwrap_or(memory_bytes / TOMBSTONE_SHARE) / core_count as u64
    }

    /// Maximum bytes of a transaction on one hash tag: the largest item, plus as much space for
    /// other items as any link can carry with it.
    pub fn transaction_bytes_max(&self, item_bytes_max: u32) -> usize {
        (u64::from(item_bytes_max) + (self.link_queue_bytes_max / 4).min(MIB / 4)) as usize
    }

    /// Maximum bytes sent to replicas for one transaction: the largest item plus half of a link's
    /// queue, which leaves space for other messages.
    pub fn effect_bytes_max(&self, item_bytes_max: u32) -> usize {
        let bytes = u64::from(item_bytes_max) + self.link_queue_bytes_max / 2;
        bytes.min(ringlane_cluster_types::link::BODY_BYTES_MAX as u64 - MIB / 2) as usize
    }

    /// Over how many nodes clients may spread the reads of a hot key; `None` where they could see a stale value.
    pub fn hot_key_readers(&self) -> Option<u8> {
        let is_safe = self.replication.is_strict() && !self.hot_keys.lease.is_zero();
        is_safe.then(|| self.replication.replicas() + self.hot_keys.replicas as u8)
    }

    /// Settings of the coordinator of one of `core_count` cores.
    pub fn coordinator(
        &self,
        core: usize,
        core_count: usize,
        hash_secret: Rc<HashSecret>,
    ) -> CoordinatorSettings {
        let cores = core_count as u64;
        CoordinatorSettings {
            retention: self.retention(),
            hints: HintSettings {
                bytes_max: (self.hint_bytes_max / cores) as usize,
                age_max: self.hint_age_max,
                ..HintSettings::default()
            },
            hot_keys: HotKeySettings {
                window: self.hot_keys.window,
                threshold: self.hot_keys.threshold,
                cache_bytes_max: (self.hot_keys.cache_bytes_max / cores) as usize,
                cache_age_max: self.hot_keys.cache_age_max,
            },
            leases: LeaseSettings { duration: self.hot_keys.lease, ..LeaseSettings::default() },
            stale_reads: self.stale_reads,
            breaker: self.breaker,
            router_zone: self.is_router().then(|| self.zone.as_str().into()),
            forget_after: self.forget_after,
            operation_bytes_max: (self.operation_bytes_max / cores) as usize,
            fill_bytes_per_second: (self.rebalance_bytes_per_second / cores).max(1),
            core: core as u16,
            ring_hash: self.ring_hash,
            pinned: self.pinned_databases,
            ..CoordinatorSettings::new(self.replication, hash_secret)
        }
    }

    /// The settings that all nodes of the cluster must share.
    pub fn terms(&self) -> ClusterFingerprint {
        ClusterFingerprint::new(&self.name, self.ring(), self.replication)
            .pinning(if self.mode().leads_all_keys() {
                Databases::ALL
            } else {
                self.pinned_databases
            })
            .leading(self.mode().leads_all_keys())
            .backing(&self.backed)
    }

    /// Settings of failure detection.
    pub fn membership(&self) -> MembershipSettings {
        let periods = self.dead_after.as_millis().div_ceil(self.probe_period.as_millis());
        let join = self.known_addresses().filter_map(NodeAddress::ip).collect();
        MembershipSettings {
            key: self.key.clone().map(Into::into),
            probe_period: self.probe_period,
            missed_max: (periods as u32).max(2),
            forget_after: self.forget_after,
            listed: self.listed(),
            role: self.role,
            health_checks: Some(self.health_checks),
            join,
            ..MembershipSettings::new(self.terms())
        }
    }

    /// Names to resolve that other nodes may be behind.
    pub fn join_names(&self) -> Vec<String> {
        self.known_addresses().filter_map(NodeAddress::name).map(str::to_owned).collect()
    }

    /// Where other nodes, and perhaps this one, can be.
    fn known_addresses(&self) -> impl Iterator<Item = &NodeAddress> {
        let listed = self.members.iter().flatten().map(|member| &member.address);
        self.join.iter().chain(listed)
    }

    /// The ids that may join; `None` admits any.
    pub fn listed(&self) -> Option<std::sync::Arc<[Box<str>]>> {
        let members = self.members.as_ref()?;
        Some(members.iter().map(|member| member.id.as_str().into()).collect())
    }

    /// Rejects the first unusable setting.
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        require(!self.name.is_empty(), || {
            "an empty cluster name could match any cluster: give it a name".into()
        })?;
        require(is_node_id(&self.node_id), || {
            format!(
                "{:?} is not a node id: use 1 to {NODE_ID_BYTES_MAX} bytes without spaces",
                self.node_id
            )
        })?;
        require((1..=WEIGHT_MAX).contains(&self.weight), || {
            format!("a weight of {} is not possible: use 1 to {WEIGHT_MAX}", self.weight)
        })?;
        require((1..=POINTS_PER_WEIGHT_MAX).contains(&self.points_per_weight), || {
            format!(
                "{} vnodes are not possible: use 1 to {POINTS_PER_WEIGHT_MAX}",
                self.points_per_weight
            )
        })?;
        let advertised = self.advertise.ip();
        let has_port = |address: SocketAddr| address.port() != 0;
        require(has_port(self.listen) && advertised.is_none_or(has_port), || {
            "other nodes cannot reach cluster port 0: use one from 1 to 65535".into()
        })?;
        require(!advertised.is_some_and(|address| address.ip().is_unspecified()), || {
            format!(
                "other nodes cannot reach {}: give a reachable address with --cluster-advertise",
                self.advertise
            )
        })?;
        require(self.key.is_some() || self.insecure || is_loopback(self.listen), || {
            format!(
                "without a key anyone who reaches {} could join the cluster and change its items: \
                 give --cluster-key-file FILE, or --cluster-insecure on a trusted network",
                self.listen
            )
        })?;
        let joined = self.join.len();
        require(joined <= NODES_MAX, || {
            format!(
                "{joined} addresses to join are too many: give at most {NODES_MAX}; a few suffice"
            )
        })?;
        self.check_members()?;
        self.check_spans()?;
        self.check_placement()?;
        let queue = self.link_queue_bytes_max;
        require((LINK_QUEUE_BYTES_MIN..=LINK_QUEUE_BYTES_MAX).contains(&queue), || {
            format!("a link queue of {queue} bytes is not possible: use 64KiB to 1GiB")
        })?;
        require(self.link_bytes_max >= MIB, || {
            "a link memory below 1MiB has no room for values in flight: use 1MiB or more".into()
        })?;
        require(self.operation_bytes_max >= MIB, || {
            "an operation memory below 1MiB has no room for values in flight: use 1MiB or more"
                .into()
        })?;
        require(self.rebalance_bytes_per_second >= MIB, || {
            "rebalancing below 1MiB per second might never finish: use 1MiB or more".into()
        })
    }

    fn check_placement(&self) -> Result<(), ConfigError> {
        let zone = &self.zone;
        require(zone.is_empty() || (is_node_id(zone) && zone.len() <= ZONE_BYTES_MAX), || {
            format!("{zone:?} is not a zone: use 1 to {ZONE_BYTES_MAX} bytes without spaces")
        })?;
        let replicas = self.hot_keys.replicas;
        require(replicas <= HOT_KEY_REPLICAS_MAX, || {
            format!(
                "{replicas} replicas of a hot key are not possible: use 0 to {HOT_KEY_REPLICAS_MAX}"
            )
        })
    }

    fn check_members(&self) -> Result<(), ConfigError> {
        let Some(members) = &self.members else { return Ok(()) };
        require(members.len() <= NODES_MAX, || {
            format!("{} members are too many: a cluster has at most {NODES_MAX}", members.len())
        })?;
        for (number, member) in members.iter().enumerate() {
            let twice = members[..number]
                .iter()
                .any(|other| other.id == member.id || other.address == member.address);
            require(!twice, || {
                format!(
                    "the member {}={} is listed twice: ids and addresses must be unique",
                    member.id, member.address
                )
            })?;
        }
        require(members.iter().any(|member| member.id == self.node_id), || {
            format!(
                "this node, {}, is not among the listed members: add it, or use a --node-id from \
                 the list",
                self.node_id
            )
        })
    }

    fn check_spans(&self) -> Result<(), ConfigError> {
        let within = |span: Duration, (least, most): (Duration, Duration), name: &str| {
            require((least..=most).contains(&span), || {
                let span = shown(span);
                let least = shown(least);
                format!("{name} of {span} is not possible: use {least} to {most:?}")
            })
        };
        within(self.probe_period, PROBE_PERIOD_RANGE, "a probe period")?;
        within(self.operation_timeout, OPERATION_TIMEOUT_RANGE, "an operation timeout")?;
        within(self.leave_timeout, (Duration::ZERO, LEAVE_TIMEOUT_MAX), "a leave timeout")?;
        within(self.hot_keys.lease, (Duration::ZERO, LEASE_MAX), "a lease")?;
        within(self.health_checks.interval, CHECK_TIME_RANGE, "a health check interval")?;
        within(self.health_checks.timeout, CHECK_TIME_RANGE, "a health check timeout")?;
        within(self.breaker.window, CHECK_TIME_RANGE, "a breaker window")?;
        within(self.breaker.open_for, CHECK_TIME_RANGE, "a breaker pause")?;
        let percent = self.breaker.failures_percent;
        require((1..=100).contains(&percent), || {
            format!("a breaker threshold of {percent} % is not possible: use 1 to 100")
        })?;
        require(self.dead_after >= self.probe_period * 2, || {
            format!(
                "--dead-after {} is too short for probes every {:?}: allow at least two probes",
                shown(self.dead_after),
                self.probe_period
            )
        })?;
        require(self.forget_after > self.dead_after, || {
            format!(
                "a member cannot be forgotten after {} if it is dead only after {:?}: raise \
                 --forget-after",
                shown(self.forget_after),
                self.dead_after
            )
        })?;
        require(self.hot_keys.cache_age_max <= HOT_KEY_AGE_MAX, || {
            format!(
                "copies of hot keys older than {HOT_KEY_AGE_MAX:?} are too stale: lower \
                 --hot-key-age"
            )
        })
    }
}

/// Whether `address` is reachable only from this host.
fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}

/// Whether `text` can be a node's id, which appears in lists and log lines.
pub fn is_node_id(text: &str) -> bool {
    (1..=NODE_ID_BYTES_MAX).contains(&text.len())
        && !text.contains(|c: char| c.is_whitespace() || c.is_control() || matches!(c, '=' | ','))
}

/// A duration as people write it; `Debug` would print zero as 0ns.
fn shown(span: Duration) -> String {
    if span.is_zero() { "0s".into() } else { format!("{span:?}") }
}

#[cfg(test)]
mod tests;
