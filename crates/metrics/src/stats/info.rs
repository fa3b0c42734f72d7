//! INFO: the node's statistics under Redis' field names.
//!
//! Client software acts on some fields, so each field is either accurate for this server or
//! omitted. The version is the Redis release whose commands Ringlane follows; Ringlane's own
//! version is a separate field.

use ringlane_cluster_types::status::Health;
use ringlane_config::IoBackEnd;
use ringlane_types::channel::ChannelKind;
use std::fmt::Write;
use std::time::Duration;

#[doc(inline)]
pub use ringlane_config::settings::policy_name as eviction_name;

use super::{ConnectionCounters, Snapshot};
use ringlane_config::values::printable;
use ringlane_shard::counters::Counters;
use ringlane_types::key::Database;

/// The Redis release whose protocol and commands are followed. redis-py caches values only with 7.4
/// or later.
pub const REDIS_VERSION: &str = "7.4.0";

type Section = fn(&Snapshot<'_>, &mut String);

const SECTIONS: &[(&str, Section)] = &[
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", statistics),
    ("Replication", replication),
    ("CPU", cpu),
    ("Commandstats", commands),
    ("Errorstats", errors),
    ("Latencystats", latencies),
    ("Cluster", cluster),
    ("Keyspace", keyspace),
];

/// What the node is to the client that asks.
#[doc(hidden)]
#[derive(Debug)]
pub enum Appearance {
    /// A master.
    Master,
    /// A replica.
    Replica {
        /// The host of its master.
        host: String,
        /// The port of its master.
        port: u16,
        /// Whether that master is available.
        is_linked: bool,
    },
    /// A Redis Sentinel.
    Sentinel {
        /// A line for each service that has a master.
        services: Vec<String>,
    },
}

/// The text of the sections with these names, or of all.
pub fn render<'n>(names: impl Iterator<Item = &'n [u8]>, snapshot: &Snapshot<'_>) -> String {
    render_as(&Appearance::Master, None, names, snapshot)
}

/// Like [`render`], on any port, and with the value of `ringlane_key_outages`.
#[doc(hidden)]
pub fn render_as<'n>(
    appearance: &Appearance,
    key_outages: Option<u64>,
    names: impl Iterator<Item = &'n [u8]>,
    snapshot: &Snapshot<'_>,
) -> String {
    let names: Vec<_> = names.collect();
    let is_general = |name: &&[u8]| {
        ["all", "default", "everything"].iter().any(|all| name.eq_ignore_ascii_case(all.as_bytes()))
    };
    let all = names.is_empty() || names.iter().any(is_general);
    let everything = names.iter().any(|name| {
        ["all", "everything"].iter().any(|all| name.eq_ignore_ascii_case(all.as_bytes()))
    });
    let mut text = String::new();
    let mut write = |name: &str, section: &dyn Fn(&mut String)| {
        // As in Redis, the default sections omit the long ones.
        let is_usual = !["Commandstats", "Latencystats"].contains(&name);
        if all && (is_usual || everything)
            || names.iter().any(|wanted| wanted.eq_ignore_ascii_case(name.as_bytes()))
        {
            if !text.is_empty() {
                text += "\r\n";
            }
            let _ = write!(text, "# {name}\r\n");
            section(&mut text);
        }
    };
    if let Appearance::Sentinel { services } = appearance {
        let port = snapshot.config.sentinel_port().unwrap_or_default();
        write("Server", &|text| server_in_mode(snapshot, "sentinel", port, text));
        write("Clients", &|text| clients(snapshot, text));
        write("CPU", &|text| cpu(snapshot, text));
        write("Sentinel", &|text| sentinel(services, text));
        return text;
    }
    for &(name, section) in SECTIONS {
        match appearance {
            Appearance::Replica { host, port, is_linked } if name == "Replication" => {
                write(name, &|text| replica(host, *port, *is_linked, text));
            }
            _ if name == "Cluster" => write(name, &|text| {
                section(snapshot, text);
                weak_quorums(snapshot, key_outages, text);
            }),
            _ => write(name, &|text| section(snapshot, text)),
        }
    }
    text
}

/// Writes fixed names with their values.
macro_rules! lines {
    ($text:ident: $($name:ident = $value:expr,)*) => {
        $(let _ = write!($text, concat!(stringify!($name), ":{}\r\n"), $value);)*
    };
}

/// The `redis_mode` that a client sees.
pub fn mode_name(redis_cluster: bool) -> &'static str {
    if redis_cluster { "cluster" } else { "standalone" }
}

fn server(snapshot: &Snapshot<'_>, text: &mut String) {
    server_in_mode(snapshot, mode_name(snapshot.redis_cluster), snapshot.config.port, text);
}

fn server_in_mode(snapshot: &Snapshot<'_>, mode: &str, port: u16, text: &mut String) {
    let uptime = snapshot.process.uptime.as_secs();
    lines! { text:
        redis_version = REDIS_VERSION,
        ringlane_version = env!("CARGO_PKG_VERSION"),
        redis_mode = mode,
        os = std::env::consts::OS,
        arch_bits = usize::BITS,
        multiplexing_api = if snapshot.config.io == IoBackEnd::Epoll { "epoll" } else { "uring" },
        process_id = snapshot.process.pid,
        run_id = super::slot_map::redis_id(&format!("run {}", snapshot.boot.0)),
        tcp_port = port,
        pinned_databases = snapshot.config.pinned_databases,
        server_time_usec = snapshot.now.as_millis() * 1000,
        uptime_in_seconds = uptime,
        uptime_in_days = uptime / 86_400,
        config_file = printable(snapshot.process.settings_file.as_deref().unwrap_or_default()),
        io_threads_active = snapshot.cores.len(),
        availability_zone = printable(snapshot.config.zone().unwrap_or_default()),
    }
}

fn clients(snapshot: &Snapshot<'_>, text: &mut String) {
    lines! { text:
        connected_clients = snapshot.sum(|core| core.curr_connections),
        maxclients = snapshot.connections_max(),
        blocked_clients = snapshot.sum(|core| core.blocked_clients),
        total_blocking_keys = snapshot.sum(|core| core.blocking_keys[0]),
        total_blocking_keys_on_nokey = snapshot.sum(|core| core.blocking_keys[1]),
        pubsub_clients = snapshot.sum(|core| core.subscribers),
        tracking_clients = snapshot.sum(|core| core.trackers),
    }
}

fn memory(snapshot: &Snapshot<'_>, text: &mut String) {
    let used = snapshot.sum(|core| core.gauges.used_bytes());
    let peak = snapshot.sum(|core| core.peak_bytes).max(used);
    lines! { text:
        used_memory = used,
        used_memory_human = Human(used),
        used_memory_peak = peak,
        used_memory_peak_human = Human(peak),
        maxmemory = snapshot.config.starved_bytes.unwrap_or(snapshot.memory_bytes()),
        maxmemory_human = Human(snapshot.config.starved_bytes.unwrap_or(snapshot.memory_bytes())),
        maxmemory_policy = eviction_name(snapshot.config.eviction),
        used_memory_dataset = snapshot.sum(|core| core.gauges.chunk_bytes),
        used_memory_overhead = snapshot.sum(|core| core.gauges.index_bytes),
        total_system_memory = snapshot.process.system_bytes,
        total_system_memory_human = Human(snapshot.process.system_bytes),
        used_memory_lua = snapshot.scripts.interpreter_bytes,
        used_memory_lua_human = Human(snapshot.scripts.interpreter_bytes as u64),
        used_memory_scripts = snapshot.scripts.bytes,
        number_of_cached_scripts = snapshot.scripts.scripts,
        number_of_functions = snapshot.scripts.functions,
        number_of_libraries = snapshot.scripts.libraries,
    }
    if let Some(resident) = snapshot.process.resident {
        lines! { text:
            used_memory_rss = resident.bytes,
            used_memory_rss_human = Human(resident.bytes),
            mem_fragmentation_ratio = format!("{:.2}", resident.bytes as f64 / used.max(1) as f64),
        }
    }
}

/// A byte count in Redis' human-readable format.
struct Human(u64);

impl std::fmt::Display for Human {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (mut amount, mut units) = (self.0 as f64, ["K", "M", "G", "T"].iter());
        let mut unit = "B";
        while amount >= 1024.0
            && let Some(larger) = units.next()
        {
            (amount, unit) = (amount / 1024.0, larger);
        }
        if unit == "B" { write!(f, "{}B", self.0) } else { write!(f, "{amount:.2}{unit}") }
    }
}

fn persistence(snapshot: &Snapshot<'_>, text: &mut String) {
    let loading = snapshot.persistence.and_then(|status| status.loading_percent);
    let saved = snapshot.persistence.map_or(0, |status| status.changes_saved);
    lines! { text:
        loading = u8::from(loading.is_some()),
        async_loading = 0,
        rdb_changes_since_last_save = snapshot.sum(|core| core.changes).saturating_sub(saved),
    }
    let started = snapshot.now.before(snapshot.process.uptime);
    let Some(status) = snapshot.persistence else {
        lines! { text:
            rdb_bgsave_in_progress = 0,
            rdb_last_save_time = started.as_secs(),
            rdb_last_bgsave_status = "ok",
            aof_enabled = 0,
            aof_rewrite_in_progress = 0,
        }
        return;
    };
    if let Some(percent) = loading {
        let (read, all) = status.loading_bytes;
        let elapsed = snapshot.process.uptime.as_secs_f64();
        lines! { text:
            loading_start_time = started.as_secs(),
            loading_total_bytes = all,
            loading_loaded_bytes = read,
            loading_loaded_perc = format!("{percent}.00"),
            loading_eta_seconds = match read {
                0 => 1,
                _ => (elapsed * all.saturating_sub(read) as f64 / read as f64) as u64,
            },
        }
    }
    let seconds = |time: Option<Duration>| time.map_or(-1, |time| time.as_secs() as i64);
    // Backup scripts poll this right after BGSAVE, when the writer may not have begun yet.
    let is_saving = status.saving_since.is_some() || status.is_scheduled;
    lines! { text:
        rdb_bgsave_in_progress = u8::from(is_saving),
        rdb_last_save_time = status.saved_at.unwrap_or(started).as_secs(),
        rdb_last_bgsave_status = if status.failure.is_some() { "err" } else { "ok" },
        rdb_last_bgsave_time_sec = seconds(status.last_duration),
        rdb_current_bgsave_time_sec = seconds(status.saving_since.map(|at| snapshot.now.since(at))),
        rdb_saves = status.saves,
        rdb_last_load_keys_expired = status.loaded.expired,
        rdb_last_load_keys_loaded = status.loaded.items,
        aof_enabled = u8::from(status.journal.is_some()),
    }
    let Some(journal) = &status.journal else { return };
    // Each snapshot is a rewrite.
    lines! { text:
        aof_rewrite_in_progress = u8::from(status.saving_since.is_some()),
        aof_rewrite_scheduled = u8::from(status.is_scheduled),
        aof_last_rewrite_time_sec = seconds(status.last_duration),
        aof_current_rewrite_time_sec = seconds(status.saving_since.map(|at| snapshot.now.since(at))),
        aof_last_bgrewrite_status = if status.failure.is_some() { "err" } else { "ok" },
        aof_rewrites = status.saves,
        aof_last_write_status = if journal.failure.is_some() { "err" } else { "ok" },
        aof_current_size = journal.base_bytes + journal.bytes,
        aof_base_size = journal.base_bytes,
        aof_buffer_length = journal.queued_bytes,
        aof_delayed_fsync = journal.delays,
        aof_fsyncs = journal.syncs,
    }
}

/// A core's names of one kind that have subscribers.
#[derive(Clone, Debug, Default)]
pub struct SubscribedNames {
    /// The number of names.
    pub count: usize,
    /// Hashes of the first names, by which a name with subscribers on several cores counts once.
    pub hashes: Vec<u64>,
}

fn statistics(snapshot: &Snapshot<'_>, text: &mut String) {
    let mut count = Counters::default();
    let mut connections = ConnectionCounters::default();
    for core in snapshot.cores {
        count.add(&core.counters);
        connections.add(&core.connections);
    }
    let commands = snapshot.commands();
    let kilobytes = |bytes| format!("{:.2}", bytes as f64 / 1024.0);
    let subscribed = |kind: ChannelKind| {
        let all = snapshot.cores.iter().map(|core| &core.subscribed[kind as usize]);
        let mut distinct: Vec<u64> = all.clone().flat_map(|names| &names.hashes).copied().collect();
        distinct.sort_unstable();
        distinct.dedup();
        distinct.len() + all.map(|names| names.count - names.hashes.len()).sum::<usize>()
    };
    lines! { text:
        total_connections_received = connections.total_connections,
        total_commands_processed = commands.outcomes().commands,
        instantaneous_ops_per_sec = snapshot.sum(|core| core.per_second[0]),
        instantaneous_input_kbps = kilobytes(snapshot.sum(|core| core.per_second[1])),
        instantaneous_output_kbps = kilobytes(snapshot.sum(|core| core.per_second[2])),
        total_net_input_bytes = connections.bytes_read,
        total_net_output_bytes = connections.bytes_written,
        rejected_connections = connections.rejected_connections,
        expired_keys = count.reclaimed,
        evicted_keys = count.evictions,
        keyspace_hits = count.get_hits,
        keyspace_misses = count.get_misses,
        pubsub_channels = subscribed(ChannelKind::Channel),
        pubsub_patterns = subscribed(ChannelKind::Pattern),
        pubsubshard_channels = subscribed(ChannelKind::Shard),
        total_error_replies = commands.errors_by_own_codes().map(|it| it.1).sum::<u64>(),
        tracking_total_keys = snapshot.sum(|core| core.tracked_keys),
        client_output_buffer_limit_disconnections =
            snapshot.sum(|core| core.messages.subscribers_ended),
    }
}

fn replication(snapshot: &Snapshot<'_>, text: &mut String) {
    // Every node serves reads and writes for every key.
    lines! { text:
        role = "master",
        connected_slaves = 0,
        master_replid = super::slot_map::redis_id(&format!("replication {}", snapshot.boot.0)),
        master_repl_offset = 0,
    }
}

/// The section `Replication` on the replica port, which also accepts writes.
fn replica(host: &str, port: u16, is_linked: bool, text: &mut String) {
    lines! { text:
        role = "slave",
        master_host = host,
        master_port = port,
        master_link_status = if is_linked { "up" } else { "down" },
        master_sync_in_progress = 0,
        slave_repl_offset = 0,
        slave_read_only = 0,
        connected_slaves = 0,
        master_repl_offset = 0,
    }
}

fn sentinel(services: &[String], text: &mut String) {
    lines! { text: sentinel_masters = services.len(), sentinel_tilt = 0, }
    for (number, service) in services.iter().enumerate() {
        let _ = write!(text, "master{number}:{}\r\n", printable(service));
    }
}

fn cpu(snapshot: &Snapshot<'_>, text: &mut String) {
    lines! { text:
        used_cpu_sys = snapshot.process.system.as_secs_f64(),
        used_cpu_user = snapshot.process.user.as_secs_f64(),
    }
}

fn commands(snapshot: &Snapshot<'_>, text: &mut String) {
    for command in snapshot.commands().commands() {
        if command.protocol != "redis" {
            continue;
        }
        let _ = write!(
            text,
            "cmdstat_{}:calls={},usec={:.0},usec_per_call={:.2},rejected_calls={},failed_calls={}\r\n",
            command.name.to_lowercase(),
            command.calls,
            command.micros,
            command.micros / command.calls.max(1) as f64,
            command.rejected,
            command.failed,
        );
    }
}

fn errors(snapshot: &Snapshot<'_>, text: &mut String) {
    for (code, count) in snapshot.commands().errors_by_own_codes() {
        let _ = write!(text, "errorstat_{code}:count={count}\r\n");
    }
}

fn latencies(snapshot: &Snapshot<'_>, text: &mut String) {
    for ((protocol, command), times) in super::latency::by_command(snapshot.cores) {
        if protocol == "redis" {
            let [p50, p99, p999] = [500, 990, 999].map(|share| times.percentile(share));
            let _ = write!(
                text,
                "latency_percentiles_usec_{command}:p50={p50}.000,p99={p99}.000,p99.9={p999}.000\r\n"
            );
        }
    }
}

fn cluster(snapshot: &Snapshot<'_>, text: &mut String) {
    lines! { text: cluster_enabled = u8::from(snapshot.redis_cluster), }
    let Some((view, config)) = snapshot.cluster.zip(snapshot.config.cluster.as_ref()) else {
        return;
    };
    let Some(first) = view.ring_nodes.first() else { return };
    // A strict cluster refuses a listing instead.
    let dead =
        view.ring_nodes.iter().filter(|it| it.health == Health::Dead && it.weight > 0).count();
    let lacks_keys =
        !config.replication.is_strict() && dead >= config.replication.replicas().into();
    let others = view.members.iter().filter(|it| *it.id != *config.node_id);
    lines! { text:
        ringlane_first_member = super::slot_map::redis_id(&format!("{} {}", first.id, first.boot.0)),
        ringlane_keys_missing = u8::from(lacks_keys),
        ringlane_evicted_elsewhere = others.map(|it| it.condition.evictions).fold(0, u64::saturating_add),
    }
}

/// The fields that only a cluster without strict quorums has.
fn weak_quorums(snapshot: &Snapshot<'_>, key_outages: Option<u64>, text: &mut String) {
    let replication = snapshot.config.cluster.as_ref().map(|it| it.replication);
    let Some(replication) = replication.filter(|it| !it.is_strict()) else { return };
    lines! { text: ringlane_replicas_may_differ = u8::from(replication.replicas() > 1), }
    if let Some(count) = key_outages {
        lines! { text: ringlane_key_outages = count, }
    }
}

fn keyspace(snapshot: &Snapshot<'_>, text: &mut String) {
    for database in Database::all() {
        let super::DatabaseKeys { all, expiring } = snapshot.database_keys(database);
        if all > 0 {
            // Programs expect all three; as in Redis, an average of 0 means that it is not known.
            let number = database.number();
            let _ = write!(text, "db{number}:keys={all},expires={expiring},avg_ttl=0\r\n");
        }
    }
}
