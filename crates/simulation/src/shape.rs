//! The size of a simulated system, and the settings of its nodes.

use std::net::SocketAddr;
use std::time::Duration;

use ringlane_cluster_types::identity::Role;
use ringlane_config::{ClusterConfig, Config, Fsync, JournalConfig, RedisLimits, SnapshotConfig};
use ringlane_replication::shared::LogLimits;
use ringlane_types::key::Databases;

/// The time after which a cluster gives up on a request.
pub const OPERATION_TIMEOUT: Duration = Duration::from_millis(800);
/// The client port of the first node. Each further node has the next one.
pub const FIRST_PORT: u16 = 11211;

/// What a simulation starts with.
#[derive(Clone, Debug)]
pub struct Shape {
    /// The number of nodes that hold keys. One is a standalone node.
    pub nodes: usize,
    /// The number of routers. Their numbers follow those of the other nodes.
    pub routers: usize,
    /// The number of zones, to which the nodes belong in turn; 0 for none.
    pub zones: usize,
    /// The cores of each node but the first, if they are fewer than `config` gives that one.
    pub other_cores: Option<usize>,
    /// The size of a receive buffer. Small buffers split requests anywhere.
    pub buffer_bytes: usize,
    /// Whether the nodes keep changing their number of threads. Otherwise each core has its own.
    pub moves_cores: bool,
    /// The chance that a thread with work runs in a given tick. A low one reorders more.
    pub turn_chance: f64,
    /// The chance that a thread's cores can be borrowed during another thread's turn.
    pub lending_chance: f64,
    /// The limits of the replicated log, if the cluster runs that.
    pub replicated_log: Option<LogLimits>,
    /// Whether that log has a group for each part of the ring, instead of one leader.
    pub has_groups: bool,
    /// The settings of every node, apart from its name, role and addresses.
    pub config: Config,
    /// The settings that `config` has no place for.
    pub later: ringlane_config::LaterSettings,
}

impl Shape {
    /// Nodes with 16 MiB per core. Several form a 3-2-2 cluster that detects failures quickly.
    pub fn new(nodes: usize, cores: usize) -> Self {
        let cluster = ClusterConfig {
            join: (0..nodes).map(|node| address(node).into()).collect(),
            replication: ClusterConfig::replication(3, 2, 2).expect("3-2-2 is valid"),
            points_per_weight: 8,
            probe_period: Duration::from_millis(200),
            dead_after: Duration::from_millis(600),
            operation_timeout: OPERATION_TIMEOUT,
            ..ClusterConfig::new(address(0))
        };
        let cluster = (nodes > 1).then_some(cluster);
        let config = Config { cpus: vec![0; cores], cluster, ..Config::default() };
        Self {
            nodes,
            routers: 0,
            zones: 0,
            other_cores: None,
            buffer_bytes: 16 << 10,
            moves_cores: false,
            turn_chance: 0.9,
            lending_chance: 0.7,
            replicated_log: None,
            has_groups: false,
            config,
            later: Default::default(),
        }
        .with_memory(cores as u64 * (16 << 20))
    }

    /// Sets `--memory`, and the limits that the server derives from it.
    pub fn with_memory(mut self, bytes: u64) -> Self {
        self.config.memory_bytes = bytes;
        self.config.redis_limits = RedisLimits::for_memory(&self.config, false, false);
        self
    }

    /// Gives each node a disk with a write-ahead log under `--fsync always`.
    pub fn with_disk(mut self) -> Self {
        self.config.snapshots = Some(SnapshotConfig::new("data".into()));
        self.config.journal =
            Some(JournalConfig { fsync: Fsync::Always, ..JournalConfig::new("data".into()) });
        self
    }

    /// Makes the cluster run the replicated log, with the limits that the server would choose.
    pub fn with_replicated_log(self) -> Self {
        Self { replicated_log: Some(LogLimits::of(&self.config)), ..self }
    }

    /// Like [`Self::with_replicated_log`], but a few requests fill each queue, a short absence needs a
    /// copy, a copy has many parts, and a lease outlasts a failover.
    pub fn with_small_log(self) -> Self {
        let mut limits = LogLimits {
            queued_bytes_max: 1000,
            slice_bytes: 100,
            lease: Duration::from_millis(300),
            ..LogLimits::of(&self.config)
        };
        (limits.replica.backlog_bytes_max, limits.replica.uncommitted_bytes_max) = (2000, 2000);
        Self { replicated_log: Some(limits), ..self }
    }

    /// Makes the replicated log spread the keys over several groups, which soon follow the ring.
    pub fn with_groups(self) -> Self {
        let limits = self.replicated_log.unwrap_or_else(|| LogLimits::of(&self.config));
        let limits = LogLimits { regroup_after: OPERATION_TIMEOUT / 2, ..limits };
        Self { replicated_log: Some(limits), has_groups: true, ..self }
    }

    /// Whether one node executes all commands.
    pub fn has_leader(&self) -> bool {
        self.replicated_log.is_some() && !self.has_groups
    }

    /// The number of cores of each node, unless there are [`other_cores`](Self::other_cores).
    pub fn cores(&self) -> usize {
        self.config.core_count()
    }

    pub(crate) fn cores_of(&self, node: usize) -> usize {
        self.other_cores.filter(|_| node > 0).unwrap_or(self.cores())
    }

    /// Whether the nodes form a cluster.
    pub fn is_cluster(&self) -> bool {
        self.config.cluster.is_some()
    }

    /// Whether a node keeps its data when it crashes.
    pub fn has_disk(&self) -> bool {
        self.config.journal.is_some()
    }

    pub(crate) fn is_router(&self, node: usize) -> bool {
        (self.nodes..self.nodes + self.routers).contains(&node)
    }

    pub(crate) fn config_of(&self, node: usize) -> Config {
        let mut config = Config { port: FIRST_PORT + node as u16, ..self.config.clone() };
        config.cpus.truncate(self.cores_of(node));
        if let Some(cluster) = &mut config.cluster {
            cluster.node_id = format!("n{node}");
            (cluster.listen, cluster.advertise) = (address(node), address(node).into());
            cluster.zone =
                node.checked_rem(self.zones).map(|it| format!("z{it}")).unwrap_or_default();
            cluster.backed.clone_from(&config.backed);
            if self.has_leader() {
                (config.pinned_databases, cluster.pinned_databases) =
                    (Databases::ALL, Databases::ALL);
            }
            if self.is_router(node) {
                cluster.role = Role::Router;
            }
        }
        config
    }
}

/// The address at which other nodes reach `node`.
pub(crate) fn address(node: usize) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, node as u8 + 1], 7946))
}
