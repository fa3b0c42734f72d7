//! All settings and limits, as values that are validated once and passed down.
//!
//! A [`Config`] is the complete configuration of one node. The server's command line merges flags,
//! the configuration file and host properties before it builds the `Config`, so no code that uses
//! it queries the host again or has defaults of its own. A `Config` is plain data;
//! [`Config::check`] states the relations between its fields. Rejected alternative: a struct with
//! private fields and a builder, since tests want `Config { port, ..Config::tiny() }` and all
//! fields are read everywhere.
//!
//! This crate is internal to Ringlane and has no stable API.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

mod added;
pub mod cluster;
pub mod describe;
#[doc(hidden)]
pub mod descriptors;
pub mod etcd;
mod followed;
mod io_back_end;
mod limits;
pub mod listener;
pub mod live;
mod logging;
pub mod node_address;
mod node_config;
pub mod notifications;
mod persistence;
mod pinning;
#[doc(hidden)]
pub mod reload;
mod scripts;
#[doc(hidden)]
pub mod settings;
pub mod size;
mod slow_log;
pub mod thresholds;
pub mod tls;
pub mod values;
#[doc(hidden)]
pub mod weak_settings;

pub use cluster::ClusterConfig;
pub use io_back_end::IoBackEnd;
pub use limits::address_limits::AddressLimits;
pub use limits::memory::ShardLayout;
pub use limits::redis_limits::RedisLimits;
pub use listener::{ListenerKind, ListenerReach, TransportKind};
pub use logging::{LogFormat, LogLevel};
#[doc(hidden)]
pub use node_config::{LaterSettings, NodeConfig};
use notifications::Notifications;
pub use persistence::journal::{Fsync, JournalConfig};
pub use persistence::snapshots::{SnapshotConfig, SnapshotSchedule};
pub use persistence::warm::{MemoryPlace, WarmConfig};
pub use pinning::Pinning;
use ringlane_cluster_types::mode::Mode;
use ringlane_protocol::Limits;
use ringlane_shard::{Eviction, LfuConfig, ShardConfig, Thresholds};
#[doc(inline)]
pub use ringlane_types::CORES_MAX;
use ringlane_types::backing::{BackedPrefix, PREFIXES_MAX};
use ringlane_types::key::{Database, Databases};
use ringlane_types::request::Consistency;
use ringlane_types::users::Users;
pub use scripts::ScriptConfig;
use size::Size;
pub use slow_log::SlowLogConfig;
use tls::TlsConfig;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;

/// memcached's port.
pub const PORT: u16 = 11211;
/// Default memory for items in bytes, on a host with at least four times as much.
pub const MEMORY_BYTES: u64 = GIB;
/// By default memory can be raised to this many times what a node begins with, for which its pages are sized.
pub const MEMORY_GROWTH: u64 = 16;
/// Minimum memory of one core in bytes: two slab pages.
pub const CORE_MEMORY_BYTES_MIN: u64 = 2 * MIB;
/// Maximum memory of one core in bytes: the reach of 32-bit chunk positions in units of 8 bytes.
pub const CORE_MEMORY_BYTES_MAX: u64 = 32 * GIB;
/// Smallest and largest item size limit in bytes.
pub const ITEM_BYTES_MAX_RANGE: (u64, u64) = (KIB, GIB);
/// Default maximum of concurrent connections, as far as the open file limit allows.
pub const CONNECTIONS_MAX: u32 = 10_000;
/// Default memory for keys whose values clients keep, in bytes.
pub const TRACKING_MEMORY_BYTES: u64 = 64 * MIB;
/// Default memory for connection buffers in bytes.
pub const CONNECTION_MEMORY_BYTES: u64 = 64 * MIB;
/// The highest limit for the memory of a script. With more, Lua's counters could overflow.
pub const SCRIPT_MEMORY_BYTES_MAX: u64 = 256 * MIB;
/// Minimum connection memory per core in bytes: one reply at the default item size limit.
pub const CORE_CONNECTION_MEMORY_BYTES_MIN: u64 = MIB;
/// Minimum default connection memory per core: space for several values of the default maximum
/// size.
pub const CORE_CONNECTION_MEMORY_BYTES: u64 = 4 * MIB;
/// Maximum connections of a node: half of the slots that the net ring's 24 bits can number; the
/// other half is for links to other nodes.
pub const CONNECTION_SLOTS: u32 = 1 << 23;

/// Longest busy-poll, so that a typo does not burn a CPU forever.
pub const BUSY_POLL_MAX: Duration = Duration::from_millis(10);
/// Longest wait for further requests.
pub const GATHER_MAX: Duration = Duration::from_millis(1);

/// The complete configuration of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Listen addresses for TCP clients, all with [`Config::port`]. May be empty if there is a
    /// [`Config::unix_socket`].
    pub listen: Vec<IpAddr>,
    /// TCP port of the listen addresses. Never 0.
    pub port: u16,
    /// Addresses with another port than that, which offer the same. The additional ports below are not opened there.
    pub further_addresses: Vec<SocketAddr>,
    /// A TCP port of the listen addresses that speaks Redis' protocol only.
    pub redis_port: Option<u16>,
    /// An additional port that serves items over HTTP.
    pub http_port: Option<u16>,
    /// Whether the Redis port emulates Redis Cluster, reporting to clients which node serves which
    /// slots. In a cluster the ring hash must be `slots`.
    pub redis_cluster: bool,
    /// First of one extra TCP port per core that reaches only that core: core `i` has this + `i`.
    pub shard_ports: Option<u16>,
    /// Unix socket for clients on the same host.
    pub unix_socket: Option<UnixSocket>,
    /// Connections waiting to be accepted on each listener; the kernel caps it at
    /// `net.core.somaxconn`.
    pub backlog: u32,
    /// The CPU of each core, in core order. A CPU listed twice runs two cores.
    pub cpus: Vec<usize>,
    /// Whether the cores are bound to those CPUs.
    pub pinning: Pinning,
    /// The kernel's interface for the cores' sockets. A running node has replaced `Auto`.
    pub io: IoBackEnd,
    /// Whether the cores share as few threads as the load needs.
    pub consolidate: bool,
    /// Memory in bytes for items and index, all cores together.
    pub memory_bytes: u64,
    /// To which that can be raised while the node runs; addresses are reserved for it. `None` for no more.
    pub memory_bytes_max: Option<u64>,
    /// A `maxmemory` of less than any node needs, while a client has set one: all that may take memory is refused.
    pub starved_bytes: Option<u64>,
    /// The zone that CONFIG SET has given to a standalone node, which only reports it; empty for
    /// none.
    pub told_zone: String,
    /// Most items, all cores together. `None` for as many as fit.
    pub items_max: Option<u32>,
    /// Allocate all of that memory at startup and lock it into RAM.
    pub lock_memory: bool,
    /// Size limit of a value in the Redis protocol. In the other protocols the limit covers key,
    /// value and about 50 bytes, as memcached counts. Storing a larger item fails with a too-large
    /// error.
    pub item_bytes_max: u32,
    /// Higher size limits for the Redis protocol.
    pub redis_limits: RedisLimits,
    /// The service names under which the node replies to Redis Sentinel's queries. Assigning to
    /// it also resets the settings that have methods instead of fields, such as
    /// [`Config::sentinel_port`]. [`Config::set_service_names`] keeps those.
    pub sentinel_names: Vec<String>,
    /// Which item is evicted when memory is full.
    pub eviction: Eviction,
    /// How `lfu` counts uses.
    pub lfu: LfuConfig,
    /// Up to which size collections stay packed.
    pub thresholds: Thresholds,
    /// Number of databases that clients can select, 1 to 16.
    pub databases: u8,
    /// Those that are kept whole on one core and one preference list. Never the first.
    pub pinned_databases: Databases,
    /// The prefixes of the keys that a database backs.
    pub backed: Vec<BackedPrefix>,
    /// Scripts and functions.
    pub scripts: ScriptConfig,
    /// TTL of items stored without one. `None` keeps them forever.
    pub default_ttl: Option<Duration>,
    /// Concurrent connections of the whole node. One more gets an error and is closed.
    pub connections_max: u32,
    /// How many of them may be to [`Config::redis_port`], so that its clients leave some to others. `None`
    /// is all.
    pub redis_connections_max: Option<u32>,
    /// What the clients at one address may use.
    pub per_address: AddressLimits,
    /// Memory in bytes for connection buffers: unsent replies, values in transit from other cores,
    /// values being received for other cores, and buffered input. Each core has an equal share.
    /// When the memory is used up, long replies wait, long values are refused, and connections that
    /// hold some of it but make no progress for a second are closed.
    pub connection_memory_bytes: u64,
    /// Memory in bytes for the keys tracked for client-side caching. Beyond this, clients are sent
    /// invalidations for some keys.
    pub tracking_memory_bytes: u64,
    /// A connection that has sent nothing for this long is closed. `None` disables it.
    pub idle_timeout: Option<Duration>,
    /// The users that may log in. `None` allows every client to do everything.
    pub auth_file: Option<AuthFile>,
    /// The system user that the `ringlane` program becomes if root starts it.
    pub user: Option<String>,
    /// `None` if no port is encrypted.
    pub tls: Option<TlsConfig>,
    /// Longest busy-poll of a core after its last work before it sleeps; zero sleeps at once. An
    /// upper bound: a core polls only while requests arrive often enough for it to pay off.
    pub busy_poll: Duration,
    /// How long a core with many connections and spare time may wait for further requests, to serve
    /// them as one batch; zero serves each request at once.
    pub gather: Duration,
    /// Address that serves statistics and health over HTTP.
    pub admin: Option<SocketAddr>,
    /// Names besides `localhost` under which an HTTP port on loopback without users is served.
    pub allowed_hosts: Vec<String>,
    /// Which calls are logged as slow, at first.
    pub slow_log: SlowLogConfig,
    /// Log level.
    pub log: LogLevel,
    /// The form of its lines.
    pub log_format: LogFormat,
    /// memcached's verbosity, 0 to 2, as `stats settings` shows it.
    pub verbosity: u8,
    /// What clients may do besides reading and writing items.
    pub permissions: Permissions,
    /// Requests are counted per key prefix, which ends at this byte, from startup. `None` counts
    /// them by `:` once a client enables it.
    pub prefix_delimiter: Option<u8>,
    /// The notifications that subscribers receive about changed keys.
    pub notifications: Notifications,
    /// File that holds the process id while the node runs.
    pub pid_file: Option<PathBuf>,
    /// Snapshots; `None` for a node that keeps nothing on disk.
    pub snapshots: Option<SnapshotConfig>,
    /// The write-ahead log; `None` for a node without one.
    pub journal: Option<JournalConfig>,
    /// Memory that outlives the process.
    pub warm: Option<WarmConfig>,
    /// Stored data that cannot be loaded whole is set aside instead of preventing the start.
    pub allows_partial_load: bool,
    /// Bounds of every queue and buffer.
    pub queues: Queues,
    /// Cluster settings. `None` for a standalone node.
    pub cluster: Option<ClusterConfig>,
}

/// The file with the users of a node, and what it held at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthFile {
    /// Where it is read again. `None` for the one user of `--requirepass`.
    pub path: Option<PathBuf>,
    /// Its users.
    pub users: Users,
}

/// A unix domain socket to listen on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnixSocket {
    /// Path in the file system.
    pub path: PathBuf,
    /// Its permission bits: 0o700 admits only the server's user, as memcached does.
    pub mode: u32,
}

/// What clients may do besides reading and writing items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permissions {
    /// CAS tokens are returned and compared (memcached's `-C` disables it).
    pub cas: bool,
    /// `flush_all` (`-F` disables it).
    pub flush: bool,
    /// `shutdown` (`-A` enables it).
    pub shutdown: bool,
    /// Listing keys: `lru_crawler metadump`, `mgdump`, `stats cachedump`, KEYS, SCAN (`-X` disables it).
    pub dump: bool,
    /// `watch` and MONITOR (`-W` disables them, and so does `-X`).
    pub watch: bool,
}

impl Default for Permissions {
    fn default() -> Self {
        Self { cas: true, flush: true, shutdown: false, dump: true, watch: true }
    }
}

/// Bounds of every queue and buffer of one core, each with what happens when it is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queues {
    /// Bytes of the ring from one core to another, a power of two; there are cores x (cores - 1)
    /// of them. When it is full, the sender holds back the connection that wants to send.
    pub mesh_ring_bytes: u32,
    /// Receive buffers of a core, a power of two, at most 32,768. When all are in use, receiving
    /// pauses until one is returned.
    pub receive_buffers: u16,
    /// Bytes of one receive buffer. Longer bodies are received straight into their item.
    pub receive_buffer_bytes: u32,
    /// Limit on one connection's unsent reply bytes; beyond it, the connection is not read.
    pub output_bytes_max: u32,
    /// Limit on the bytes of one connection's replies that wait for earlier replies or are in
    /// transit from other cores; beyond it, no more input is parsed. The reply to the connection's
    /// oldest request is allowed in addition.
    pub pipeline_bytes_max: u32,
    /// Limit on one connection's requests that await a reply from other cores; beyond it, no more
    /// input is parsed.
    pub pipeline_depth_max: u32,
    /// Longest line in bytes; a longer one closes the connection.
    pub line_bytes_max: u32,
    /// Longest `get` or `gets` line, and command of Redis, in bytes; a longer one closes the connection.
    pub multiget_line_bytes_max: u32,
    /// Most words of a command of Redis; more close the connection.
    pub words_max: u32,
    /// Data blocks of at least this many bytes are received straight into their item.
    pub body_bytes_streamed: u32,
    /// Bytes of a core's table of channels and patterns with their subscribers, unless a quarter of
    /// the core's memory is more; beyond, a subscription is refused with an error.
    pub subscription_bytes_max: u32,
    /// Different patterns that connections of a core may subscribe to; a further one is refused with an
    /// error. Each message is compared with all of them.
    pub patterns_max: u32,
    /// Bytes of messages that may wait for one subscriber. One that falls further behind is closed. All
    /// of a core may have half of the node's connection memory wait; beyond, the slowest
    /// are closed.
    pub subscriber_bytes_max: u64,
}

impl Default for Queues {
    fn default() -> Self {
        let limits = Limits::default();
        Self {
            mesh_ring_bytes: 256 << 10,
            receive_buffers: 256,
            receive_buffer_bytes: 16 << 10,
            output_bytes_max: 256 << 10,
            pipeline_bytes_max: 1 << 20,
            pipeline_depth_max: 1024,
            line_bytes_max: limits.line_bytes_max as u32,
            multiget_line_bytes_max: limits.multiget_line_bytes_max as u32,
            words_max: limits.words_max as u32,
            body_bytes_streamed: limits.body_bytes_streamed,
            subscription_bytes_max: 28 << 20,
            patterns_max: 65_536,
            subscriber_bytes_max: 32 << 20,
        }
    }
}

impl Queues {
    /// The default bounds for `core_count` cores: the number of rings between cores grows with the
    /// square of it, so each ring shrinks, down to 32 KiB, to keep their total below 64 MiB.
    pub fn for_cores(core_count: usize) -> Self {
        let pairs = (core_count * core_count.saturating_sub(1)).max(1) as u64;
        let fair = (64 * MIB / pairs).clamp(32 * KIB, 256 * KIB);
        let mesh_ring_bytes = 1 << fair.ilog2();
        Self { mesh_ring_bytes, ..Self::default() }
    }
}

impl Default for Config {
    /// The documented defaults as far as they do not depend on the host: one core on CPU 0.
    fn default() -> Self {
        Self {
            listen: vec![IpAddr::V4(Ipv4Addr::LOCALHOST)],
            port: PORT,
            further_addresses: Vec::new(),
            redis_port: None,
            http_port: None,
            redis_cluster: false,
            shard_ports: None,
            unix_socket: None,
            backlog: 1024,
            cpus: vec![0],
            pinning: Pinning::Auto,
            io: IoBackEnd::Auto,
            consolidate: true,
            memory_bytes: MEMORY_BYTES,
            memory_bytes_max: None,
            starved_bytes: None,
            told_zone: String::new(),
            items_max: None,
            lock_memory: false,
            item_bytes_max: Limits::default().item_bytes_max,
            redis_limits: RedisLimits::default(),
            sentinel_names: vec!["mymaster".into()],
            eviction: Eviction::default(),
            lfu: LfuConfig::default(),
            thresholds: Thresholds::default(),
            databases: Database::COUNT_MAX as u8,
            pinned_databases: Databases::NONE,
            backed: Vec::new(),
            scripts: ScriptConfig::default(),
            default_ttl: None,
            connections_max: CONNECTIONS_MAX,
            redis_connections_max: None,
            per_address: AddressLimits::default(),
            connection_memory_bytes: CONNECTION_MEMORY_BYTES,
            tracking_memory_bytes: TRACKING_MEMORY_BYTES,
            idle_timeout: None,
            auth_file: None,
            user: None,
            tls: None,
            busy_poll: Duration::from_micros(50),
            gather: Duration::ZERO,
            admin: None,
            allowed_hosts: Vec::new(),
            slow_log: SlowLogConfig::default(),
            log: LogLevel::Info,
            log_format: LogFormat::Text,
            verbosity: 0,
            permissions: Permissions::default(),
            prefix_delimiter: None,
            notifications: Notifications::default(),
            pid_file: None,
            snapshots: None,
            journal: None,
            warm: None,
            allows_partial_load: false,
            queues: Queues::default(),
            cluster: None,
        }
    }
}

impl Config {
    /// The smallest sensible node, which reaches every limit soon.
    #[cfg(test)]
    pub fn tiny() -> Self {
        Self {
            memory_bytes: CORE_MEMORY_BYTES_MIN,
            item_bytes_max: 64 << 10,
            connections_max: 16,
            queues: Queues {
                mesh_ring_bytes: 4 << 10,
                receive_buffers: 4,
                receive_buffer_bytes: 512,
                output_bytes_max: 4 << 10,
                pipeline_bytes_max: 16 << 10,
                pipeline_depth_max: 8,
                multiget_line_bytes_max: 8 << 10,
                body_bytes_streamed: 1 << 10,
                ..Queues::default()
            },
            ..Self::default()
        }
    }

    /// Number of cores, at least one.
    pub fn core_count(&self) -> usize {
        self.cpus.len()
    }

    /// The number of different CPUs that the cores have.
    pub fn cpu_count(&self) -> usize {
        std::collections::BTreeSet::from_iter(&self.cpus).len()
    }

    /// The zone of the node, if it has one.
    pub fn zone(&self) -> Option<&str> {
        let zone = self.cluster.as_ref().map_or(&self.told_zone, |cluster| &cluster.zone);
        Some(&zone[..]).filter(|zone| !zone.is_empty())
    }

    /// The settings of each core's shard: an equal part of the memory.
    pub fn shard(&self) -> ShardConfig {
        ShardConfig {
            memory_bytes: self.memory_bytes / self.core_count() as u64,
            item_bytes_max: self.value_bytes_max(),
            eviction: self.eviction,
        }
    }

    /// Each core's part of the connection memory, in bytes.
    fn core_connection_memory(&self) -> usize {
        (self.connection_memory_bytes / self.core_count() as u64) as usize
    }

    /// The limits of the protocol decoders.
    pub fn limits(&self) -> Limits {
        let replication =
            self.cluster.as_ref().map(|cluster| cluster.replication).unwrap_or_default();
        let quorums = std::array::from_fn(|code| {
            let consistency = Consistency::from_code(code as u8).expect("codes count from 0");
            (replication.reads_for(consistency), replication.writes_for(consistency))
        });
        let strict = self.cluster.as_ref().filter(|_| self.mode().routes_by_group());
        Limits {
            quorums,
            hosts: self.hosts_at(&self.listen),
            atomic_write_bytes_max: strict
                .map_or(0, |it| it.transaction_bytes_max(self.value_bytes_max())),
            isolates_multi_key: !self.mode().spreads_keys(),
            item_bytes_max: self.item_bytes_max,
            redis_value_bytes_max: self.redis_limits.value_bytes_max,
            redis_command_bytes_max: self.redis_limits.command_bytes_max as usize,
            line_bytes_max: self.queues.line_bytes_max as usize,
            multiget_line_bytes_max: self.queues.multiget_line_bytes_max as usize,
            words_max: self.queues.words_max as usize,
            body_bytes_streamed: self.queues.body_bytes_streamed,
            transaction_bytes_max: (self.core_connection_memory() / 4)
                .max(self.redis_limits.transaction_bytes_max as usize),
            databases: self.databases,
            pinned: self.databases_on_one_core(),
            has_older_nodes: None,
        }
    }

    /// Whether the node belongs to a [cluster with a leader](ClusterConfig::has_leader).
    pub fn has_leader(&self) -> bool {
        self.mode().leads_all_keys()
    }

    /// The set-up that these settings describe.
    #[doc(hidden)]
    #[inline]
    pub fn mode(&self) -> Mode {
        self.cluster.as_ref().map_or(Mode::Single, ClusterConfig::mode)
    }

    /// The databases whose keys all belong to one core. A leader spreads all keys over its cores.
    pub fn databases_on_one_core(&self) -> Databases {
        if self.mode().leads_all_keys() { Databases::NONE } else { self.pinned_databases }
    }

    /// Bytes of the keys for whose elements clients of a core may wait. Beyond, a wait for many is refused.
    pub fn wait_bytes_max(&self) -> usize {
        self.core_connection_memory() / 4
    }

    /// Connections of a core that may have yet to log in. When there are more, the oldest is closed.
    pub fn strangers_max(&self) -> usize {
        (self.connections_max as usize / 2 / self.core_count()).max(1)
    }

    /// Whether the node knows passwords or keys.
    pub fn has_secrets(&self) -> bool {
        let has_cluster_key = self.cluster.as_ref().is_some_and(|cluster| cluster.key.is_some());
        self.auth_file.is_some() || self.tls.is_some() || has_cluster_key
    }

    /// The port that reaches only core `core`, if shard ports are configured.
    pub fn shard_port(&self, core: usize) -> Option<u16> {
        self.shard_ports.map(|base| base + core as u16)
    }

    /// Rejects the first unusable setting. A configuration that passes needs no further checks,
    /// except against the host.
    pub fn check(&self) -> Result<(), ConfigError> {
        let core_count = self.core_count();
        require(core_count > 0, || "no cores: name at least one CPU or one core".into())?;
        require(core_count <= CORES_MAX, || {
            format!("{core_count} cores are too many: a node has at most {CORES_MAX}")
        })?;
        self.check_addresses()?;
        self.check_memory()?;
        self.scripts.check()?;
        self.journal.iter().try_for_each(|it| it.check(self.snapshots.as_ref()))?;
        self.snapshots.iter().try_for_each(|it| it.check(self.cluster.is_some()))?;
        require(self.connections_max > 0, || {
            "0 connections would serve no client: allow at least 1".into()
        })?;
        require(self.connections_max <= CONNECTION_SLOTS, || {
            format!(
                "{} connections are too many: a node has at most {CONNECTION_SLOTS}",
                self.connections_max
            )
        })?;
        let least = CORE_CONNECTION_MEMORY_BYTES_MIN * self.core_count() as u64;
        require(self.connection_memory_bytes >= least, || {
            format!(
                "{} of connection memory is too little: give at least {} per core, {} in total",
                Size(self.connection_memory_bytes),
                Size(CORE_CONNECTION_MEMORY_BYTES_MIN),
                Size(least)
            )
        })?;
        let least = 2 * u64::from(self.item_bytes_max);
        require(self.per_address.memory_bytes.is_none_or(|bytes| bytes >= least), || {
            format!("--address-memory must hold two items: give at least {}", Size(least))
        })?;
        require(self.backlog > 0, || "a backlog of 0 accepts no client: use at least 1".into())?;
        require(self.busy_poll <= BUSY_POLL_MAX, || {
            format!(
                "busy polling for {} µs wastes CPU time: use at most {} µs",
                self.busy_poll.as_micros(),
                BUSY_POLL_MAX.as_micros()
            )
        })?;
        require(self.gather <= GATHER_MAX, || {
            format!("--gather delays requests too long: use at most {}", GATHER_MAX.as_micros())
        })?;
        self.check_databases()?;
        let prefixes =
            std::collections::BTreeSet::from_iter(self.backed.iter().map(|it| &it.prefix));
        require(prefixes.len() == self.backed.len() && prefixes.len() <= PREFIXES_MAX, || {
            format!("--backed takes up to {PREFIXES_MAX} prefixes, each of them once")
        })?;
        self.check_followed_prefixes()?;
        require(self.default_ttl != Some(Duration::ZERO), || {
            "a default TTL of 0 would expire every item at once: omit it for no TTL".into()
        })?;
        require(self.idle_timeout != Some(Duration::ZERO), || {
            "an idle timeout of 0 would close every connection at once: omit it for none".into()
        })?;
        self.slow_log.check()?;
        if let Some(cluster) = &self.cluster {
            self.check_cluster(cluster)?;
        }
        self.queues.check()
    }

    fn check_databases(&self) -> Result<(), ConfigError> {
        require((1..=Database::COUNT_MAX as u8).contains(&self.databases), || {
            format!(
                "{} databases are out of range: use 1 to {}",
                self.databases,
                Database::COUNT_MAX
            )
        })?;
        let pinned = self.pinned_databases;
        require(
            pinned == Databases::ALL || pinned.iter().all(|it| it.number() < self.databases),
            || format!("--pinned-databases: use numbers below {}, or all", self.databases),
        )?;
        let has_slots = self.redis_cluster && self.mode().spreads_keys();
        require(!(has_slots && pinned.contains(Database::FIRST)), || {
            "--pinned-databases cannot include 0 with --redis-cluster, whose clients expect each \
             slot on its own node, unless the cluster is strict"
                .into()
        })
    }

    fn check_cluster(&self, cluster: &ClusterConfig) -> Result<(), ConfigError> {
        cluster.check()?;
        require(!cluster.is_router() || self.snapshots.is_none() && self.warm.is_none(), || {
            "a router has no data to keep: omit the settings of persistence".into()
        })?;
        let port = cluster.listen.port();
        require(!self.is_client_address(cluster.listen), || {
            format!("cluster port {port} is also a client port: use another")
        })
    }
}

/// Why a configuration cannot be used: one sentence that names the value and the fix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError(String);

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ConfigError {}

fn require(holds: bool, sentence: impl FnOnce() -> String) -> Result<(), ConfigError> {
    if holds { Ok(()) } else { Err(ConfigError(sentence())) }
}

#[cfg(test)]
mod tests;
