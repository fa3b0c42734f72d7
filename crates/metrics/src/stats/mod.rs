//! Collects a node's statistics from all cores and renders them under memcached's `stats` names.
//!
//! Cores count separately and share nothing, so a request for statistics gathers one [`CoreStats`]
//! from each core and sums them here. Rendering emits name and value pairs through a callback,
//! which the text protocol, the classic binary protocol and the admin port share. Names and their
//! order follow memcached, since dashboards depend on them; a statistic that does not apply to this
//! server is a constant. Ringlane's own statistics are under `stats cores`, so that they do not
//! break tools that count memcached's names.

use std::fmt::{Arguments, Write};
use std::time::Duration;

use crate::latency::{LatencyReport, LoopReport, SlowLog};
use ringlane_cluster_types::status::HotKey;
use ringlane_config::Config;
use ringlane_protocol::admin_command::MemcachedKnobs;
use ringlane_protocol::command_stats::CommandStats;
use ringlane_pubsub::MessageCounters;
use ringlane_shard::counters::Counters;
use ringlane_shard::{ClassStats, Gauges, UsageByType};
use ringlane_types::counters;
use ringlane_types::key::Database;
use ringlane_types::time::Instant;

pub mod announcements;
mod classes;
mod cluster;
mod commands;
mod connections;
mod cores;
pub mod distribution;
mod general;
pub mod health;
pub mod history;
mod hot_keys;
pub mod info;
pub mod json;
pub mod keyspace;
mod kind;
pub mod latency;
pub mod memory;
pub mod persistence;
pub mod prometheus;
pub mod rates;
mod settings;
pub mod slot_map;
pub mod slow_log;
pub mod stalls;
pub mod tree;

pub use cluster::cluster_stats::{CoreClusterStats, LinkCounters};
#[doc(hidden)]
pub use cluster::status;
pub use cluster::{ClusterView, GossipBytes, RingNodeView};
pub use connections::{ConnectionState, ConnectionStats, render as render_connections};
pub use hot_keys::url_encoded;
#[doc(inline)]
pub use ringlane_types::process::{ConnectionAddress, ProcessStats, Resident};

counters! {
    /// Connection events of one core since startup or since `stats reset`.
    pub struct ConnectionCounters {
        /// Bytes received from clients.
        bytes_read,
        /// Bytes sent to clients.
        bytes_written,
        /// Connections ever accepted.
        total_connections,
        /// Connections refused because the limit was reached.
        rejected_connections,
        /// Times a connection yielded to others after using up its share of a turn.
        conn_yields,
        /// Times receiving paused because all receive buffers were in use.
        read_buf_oom,
        /// flush_all commands, refused ones included.
        cmd_flush,
        /// Connections closed by the idle timeout.
        idle_kicks,
        /// Connections closed because they held memory that others waited for and made no progress.
        stalled_kicks,
        /// Long values refused, and connections closed in the middle of a very long line, because
        /// connection memory was used up.
        uploads_refused,
        /// Lines written for clients of watch and MONITOR.
        log_watcher_sent,
        /// Lines that such clients have missed because they read too slowly.
        log_watcher_skipped,
        /// Authentication attempts.
        auth_cmds,
        /// Failed authentication attempts.
        auth_errors,
        /// Requests refused because their user lacked a right.
        access_denials,
        /// Connections and logins that were refused, or closed, for the quota of their address or user.
        quota_refusals,
        /// Times that a connection had to wait because its user was above its rate.
        quota_waits,
        /// Connections closed because they did not finish their handshake and login in time, were
        /// displaced by other connections, or left too many replies unread.
        strangers_closed,
        /// Successful TLS handshakes of clients.
        tls_handshakes,
        /// TLS handshakes that resumed a session.
        tls_resumptions,
        /// Failed TLS handshakes of clients.
        tls_handshake_errors,
    }
}

/// One core's part of the statistics.
#[derive(Clone, Debug, Default)]
pub struct CoreStats {
    /// Counters of the core's shard.
    pub counters: Counters,
    /// Changes that clients have made to the core's items since startup; wraps.
    pub changes: u64,
    /// How long the oldest write to a backed key has waited for the database.
    pub dirty_age: Duration,
    /// Counters of the core's connections.
    pub connections: ConnectionCounters,
    /// Counts of commands.
    pub commands: CommandStats,
    /// Command latencies.
    pub latency: LatencyReport,
    /// Turn durations and stalls.
    pub loop_times: LoopReport,
    /// Pub/sub message counters.
    pub messages: MessageCounters,
    /// Connections that have subscribed to channels.
    pub subscribers: u64,
    /// Connections that run `watch` or MONITOR.
    pub watchers: u64,
    /// Connections with client tracking enabled.
    pub trackers: u64,
    /// Keys that tracking clients have read, and for which they will receive invalidations.
    pub tracked_keys: u64,
    /// Current state of the core's shard.
    pub gauges: Gauges,
    /// Item usage by type.
    pub types: UsageByType,
    /// Recent command outcomes.
    pub recent: rates::RecentOutcomes,
    /// Commands, bytes read and bytes written per second, over about the last second.
    pub per_second: [u64; 3],
    /// The channels, patterns and shard channels that have subscribers.
    pub subscribed: [info::SubscribedNames; 3],
    /// Live items per database.
    pub database_items: [u64; Database::COUNT_MAX],
    /// Items with a TTL per database, including flushed items that are not yet reclaimed.
    pub expiring_items: [u64; Database::COUNT_MAX],
    /// Peak bytes of items and index, sampled a few times a second.
    pub peak_bytes: u64,
    /// Connections that wait for an element or for replicas.
    pub blocked_clients: u64,
    /// The keys on which clients are blocked, and those of them on which a group's consumer is.
    pub blocking_keys: [u64; 2],
    /// The slab classes, at least those with pages.
    pub classes: Vec<ClassStats>,
    /// Open connections.
    pub curr_connections: u64,
    /// Connection memory in use, in bytes.
    pub connection_bytes: u64,
    /// Peak connection memory, in bytes.
    pub connection_bytes_peak: u64,
    /// Receive buffers of the core.
    pub receive_buffers: u64,
    /// Bytes of those buffers.
    pub receive_buffer_bytes: u64,
    /// Bytes of unused receive buffers.
    pub receive_buffer_bytes_free: u64,
    /// Requests from this core's connections that its own shard served.
    pub local_requests: u64,
    /// Requests handed to other cores.
    pub forwarded_requests: u64,
    /// Requests served for other cores.
    pub served_requests: u64,
    /// The thread that runs the core. Thread `n` is the home of core `n`.
    pub thread: u64,
    /// Time that the core's home thread has spent working, for any core.
    pub busy: Duration,
    /// CPU time of the longest turn since the counters were reset; measured only while the log
    /// level is debug or trace.
    pub longest_turn: Duration,
    /// Completions of the core's io_uring that matched no pending operation and were ignored. A
    /// nonzero count is a bug in the server or the kernel.
    pub stale_completions: u64,
    /// Time spent waiting for work, polling included.
    pub idle: Duration,
    /// Time spent polling.
    pub polled: Duration,
    /// The keys that the core's connections request most.
    pub asked_keys: Vec<HotKey>,
    /// The core's cluster statistics, on a cluster node.
    pub cluster: Option<Box<CoreClusterStats>>,
}

/// All statistics at one moment.
#[derive(Clone, Copy)]
pub struct Snapshot<'a> {
    /// When the statistics were collected.
    pub now: Instant,
    /// The process.
    pub process: &'a ProcessStats,
    /// The node's configuration.
    pub config: &'a Config,
    /// The memcached settings that clients can change at run time.
    pub knobs: &'a MemcachedKnobs,
    /// The latest slow calls.
    pub slow_log: &'a SlowLog,
    /// Log verbosity, 0 to 2.
    pub verbosity: u32,
    /// Time of the last flush_all, or zero: items written before it are invalid.
    pub flushed_at: Instant,
    /// Distinguishes this start of the node from other starts.
    pub boot: ringlane_cluster_types::identity::Boot,
    /// When the first of the TLS certificates expires, in Unix seconds.
    pub certificate_expiry: Option<u64>,
    /// The status of snapshots on disk, if the node takes any.
    pub persistence: Option<&'a persistence::SnapshotStatus>,
    /// All cores, in order.
    pub cores: &'a [CoreStats],
    /// The members, on a node of a cluster.
    pub cluster: Option<&'a ClusterView>,
    /// Listeners and connections; needed for [`Topic::Connections`] only.
    pub connections: &'a [ConnectionStats],
    /// The scripts and functions that the node knows.
    pub scripts: ringlane_scripts::ScriptCounts,
    /// Whether the requesting client sees Redis' cluster mode.
    pub redis_cluster: bool,
}

/// How many keys a database has.
struct DatabaseKeys {
    all: u64,
    /// Keys with a TTL.
    expiring: u64,
}

impl Snapshot<'_> {
    fn database_keys(&self, database: Database) -> DatabaseKeys {
        let at = database.index();
        DatabaseKeys {
            all: self.sum(|core| core.database_items[at]),
            expiring: self.sum(|core| core.expiring_items[at].min(core.database_items[at])),
        }
    }

    /// Current memory limit for items in bytes.
    fn memory_bytes(&self) -> u64 {
        self.config.memory_bytes
    }

    /// Current limit of connections.
    fn connections_max(&self) -> u32 {
        self.config.connections_max
    }

    /// Seconds after which idle connections are closed now, 0 for never.
    fn idle_timeout_seconds(&self) -> u64 {
        self.config.idle_timeout.map_or(0, |timeout| timeout.as_secs())
    }

    /// The commands of all cores.
    fn commands(&self) -> CommandStats {
        let mut commands = CommandStats::default();
        self.cores.iter().for_each(|core| commands.add(&core.commands));
        commands
    }

    /// Adds up one statistic of all cores.
    fn sum(&self, stat: impl Fn(&CoreStats) -> u64) -> u64 {
        self.cores.iter().map(stat).sum()
    }
}

/// Topic of a `stats` command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// No argument: general statistics.
    General,
    /// `settings`: the node's configuration.
    Settings,
    /// `items`: items by slab class.
    Items,
    /// `slabs`: memory by slab class.
    Slabs,
    /// `sizes`: items by size, which is not supported.
    Sizes,
    /// `conns`: listeners and connections.
    Connections,
    /// `cores`: Ringlane's own statistics, per core.
    Cores,
    /// `commands`: Ringlane's own statistics, per command.
    Commands,
    /// `latency`: how long calls took, lately and per command.
    Latency,
    /// `slowlog`: the latest calls that took long.
    SlowLog,
    /// `cluster`: members and the traffic between them.
    Cluster,
    /// `hotkeys`: keys that clients of this node ask for very often.
    HotKeys,
    /// `memory`: memory usage and advice.
    Memory,
    /// `rates`: hit ratio and errors, lately.
    Rates,
    /// `bigkeys`, `prefixes`: rendered from a walk over the keys, not from a snapshot.
    Keys(keyspace::KeysTopic),
    /// `reset`: nothing to render; resets counters to zero.
    Reset,
    /// `detail on`, `detail off`: nothing to render; counting by prefix starts or stops.
    Detail(bool),
    /// `detail dump`: see [`PrefixCounters::dump`](ringlane_protocol::prefixes::PrefixCounters::dump).
    DetailDump,
    /// `detail` with any other argument: an error.
    DetailUsage,
}

impl Topic {
    /// Parses the argument of a stats command; `None` if it is unknown.
    pub fn parse(argument: &[u8]) -> Option<Self> {
        let mut words = argument.split(|&byte| byte == b' ').filter(|word| !word.is_empty());
        let Some(word) = words.next() else { return Some(Topic::General) };
        Some(match word {
            b"settings" => Topic::Settings,
            b"items" => Topic::Items,
            b"slabs" => Topic::Slabs,
            b"sizes" => Topic::Sizes,
            b"conns" => Topic::Connections,
            b"cores" => Topic::Cores,
            b"commands" => Topic::Commands,
            b"latency" => Topic::Latency,
            b"slowlog" => Topic::SlowLog,
            b"cluster" => Topic::Cluster,
            b"hotkeys" => Topic::HotKeys,
            b"memory" => Topic::Memory,
            b"rates" => Topic::Rates,
            b"reset" => Topic::Reset,
            b"detail" => match words.next() {
                Some(b"on") => Topic::Detail(true),
                Some(b"off") => Topic::Detail(false),
                Some(b"dump") => Topic::DetailDump,
                _ => Topic::DetailUsage,
            },
            _ => Topic::Keys(keyspace::KeysTopic::named(word)?),
        })
    }

    /// Whether the topic renders anything from a `Snapshot`.
    pub fn is_shown(self) -> bool {
        !matches!(
            self,
            Topic::Keys(_)
                | Topic::Reset
                | Topic::Detail(_)
                | Topic::DetailDump
                | Topic::DetailUsage
        )
    }
}

/// Receives one name and its value.
pub type Emit<'e> = &'e mut dyn FnMut(Arguments<'_>, Arguments<'_>);

/// Renders a topic as names and values, in order. Topics that are commands render nothing.
pub fn render(topic: Topic, snapshot: &Snapshot<'_>, emit: Emit<'_>) {
    match topic {
        Topic::General => general::render(snapshot, emit),
        Topic::Settings => settings::render(snapshot, emit),
        Topic::Items => classes::items(snapshot, emit),
        Topic::Slabs => classes::slabs(snapshot, emit),
        Topic::Sizes => emit(format_args!("sizes_status"), format_args!("disabled")),
        Topic::Connections => connections::render(snapshot.connections, emit),
        Topic::Cores => cores::render(snapshot, emit),
        Topic::Commands => commands::render(snapshot, emit),
        Topic::Latency => latency::render(snapshot, emit),
        Topic::SlowLog => slow_log::render(snapshot, emit),
        Topic::Cluster => cluster::render(snapshot, emit),
        Topic::HotKeys => hot_keys::render(snapshot, emit),
        Topic::Memory => tree::render(&memory::report(snapshot), emit),
        Topic::Rates => tree::render(&rates::report(snapshot), emit),
        Topic::Keys(_)
        | Topic::Reset
        | Topic::Detail(_)
        | Topic::DetailDump
        | Topic::DetailUsage => {}
    }
}

/// Renders a topic as text, with one `name value` line per statistic.
pub fn lines(topic: Topic, snapshot: &Snapshot<'_>) -> String {
    let mut text = String::new();
    render(topic, snapshot, &mut |name, value| {
        writeln!(text, "{name} {value}").expect("a string takes everything");
    });
    text
}

/// Emits fixed names with their values.
macro_rules! emit {
    ($emit:ident: $($name:ident = $value:expr,)*) => {
        $($emit(format_args!("{}", stringify!($name)), format_args!("{}", $value));)*
    };
}
use emit;

#[cfg(test)]
mod tests;
