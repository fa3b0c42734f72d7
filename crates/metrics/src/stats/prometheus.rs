//! Renders the statistics in Prometheus' text exposition format, version 0.0.4.
//!
//! Node-wide families are sums over the cores. Per-core values are in separate families,
//! `ringlane_core_*`, so that `sum()` over a family never counts anything twice. Counters take
//! their names and help texts from the structs that declare them, so a new counter appears here
//! automatically.

use std::fmt::{Display, Write};

use super::kind::Kind;
use super::status::{State, Status};
use super::{ConnectionCounters, CoreStats, MessageCounters, Snapshot, classes, hot_keys};
use ringlane_protocol::command_stats::CommandTotals;
use ringlane_shard::counters::Counters;
use ringlane_shard::{ClassStats, Gauges};
use ringlane_types::key::Database;

mod aliases;
mod cluster;
mod journal;
mod latency;
mod usage;

pub use aliases::Aliases;

/// The media type of [`render`]'s text.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Renders all families.
pub fn render(snapshot: &Snapshot<'_>, aliases: Aliases) -> String {
    let mut page = Page { text: String::with_capacity(32 << 10) };
    node(snapshot, &mut page);
    state(snapshot, &mut page);
    totals(snapshot, &mut page);
    per_command(snapshot, &mut page);
    latency::render(snapshot, &mut page);
    usage::render(snapshot, &mut page);
    journal::render(snapshot, &mut page);
    per_core(snapshot, &mut page);
    per_class(snapshot, &mut page);
    cluster::render(snapshot, &mut page);
    aliases::render(aliases, snapshot, &mut page);
    page.text
}

struct Page {
    text: String,
}

impl Page {
    /// Opens a family; its samples must follow.
    fn family(&mut self, name: &str, kind: Kind, help: &str) {
        let (kind, total) = match kind {
            Kind::Counter => ("counter", "_total"),
            Kind::Gauge => ("gauge", ""),
        };
        let help = help.replace('\\', "\\\\").replace('\n', " ");
        self.line(format_args!("# HELP ringlane_{name}{total} {help}"));
        self.line(format_args!("# TYPE ringlane_{name}{total} {kind}"));
    }

    /// A family with one sample and no labels.
    fn single(&mut self, name: &str, kind: Kind, help: &str, value: impl Display) {
        self.family(name, kind, help);
        let total = if kind == Kind::Counter { "_total" } else { "" };
        self.line(format_args!("ringlane_{name}{total} {value}"));
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        writeln!(self.text, "{line}").expect("a string takes everything");
    }
}

/// Facts about the whole node.
fn node(snapshot: &Snapshot<'_>, page: &mut Page) {
    let Snapshot { process, config, .. } = snapshot;
    page.family("info", Kind::Gauge, "Version and eviction policy.");
    page.line(format_args!(
        "ringlane_info{{version=\"{}\",eviction=\"{}\"}} 1",
        env!("CARGO_PKG_VERSION"),
        config.eviction.name()
    ));
    let mut gauge = |name: &str, help, value: u64| page.single(name, Kind::Gauge, help, value);
    gauge("cores", "Cores of this node.", snapshot.cores.len() as u64);
    gauge("connections", "Open connections.", snapshot.sum(|core| core.curr_connections));
    gauge(
        "subscribers",
        "Connections that have subscribed to channels.",
        snapshot.sum(|core| core.subscribers),
    );
    gauge(
        "tracking_clients",
        "Connections with client-side caching (tracking) enabled.",
        snapshot.sum(|core| core.trackers),
    );
    gauge(
        "tracked_keys",
        "Keys tracked for client-side caching.",
        snapshot.sum(|core| core.tracked_keys),
    );
    gauge(
        "connections_max",
        "Limit of concurrent connections.",
        u64::from(snapshot.connections_max()),
    );
    if let Some(expiry) = snapshot.certificate_expiry {
        let help = "When the first of the TLS certificates expires.";
        gauge("tls_certificate_expiry_timestamp_seconds", help, expiry);
    }
    page.single("uptime_seconds", Kind::Gauge, "Time since startup.", Seconds(process.uptime));
    let (hot_keys, hottest) = hot_keys::summary(snapshot);
    let help = "Hot keys among the requests of this node's clients.";
    page.single("hot_keys", Kind::Gauge, help, hot_keys);
    let help = "Requests per second for the hottest key.";
    page.single("hottest_key_requests_per_second", Kind::Gauge, help, format_args!("{hottest:.1}"));
    if let Some(view) = snapshot.cluster {
        let hottest =
            view.hot_keys.first().map_or(0.0, |(_, per_minute)| f64::from(*per_minute) / 60.0);
        let help = "Requests per second for the hottest key, across all nodes.";
        page.single(
            "cluster_hottest_key_requests_per_second",
            Kind::Gauge,
            help,
            format_args!("{hottest:.1}"),
        );
    }
    let user = Seconds(process.user);
    page.single("cpu_user_seconds", Kind::Counter, "CPU time in user mode.", user);
    let system = Seconds(process.system);
    page.single("cpu_system_seconds", Kind::Counter, "CPU time in the kernel.", system);
}

fn state(snapshot: &Snapshot<'_>, page: &mut Page) {
    let current = Status::of(snapshot).state;
    page.family("state", Kind::Gauge, "1 for the current state of the node or its cluster.");
    for state in State::ALL {
        let (name, is_current) = (state.name(), u8::from(state == current));
        page.line(format_args!("ringlane_state{{state=\"{name}\"}} {is_current}"));
    }
}

/// Totals of all cores.
fn totals(snapshot: &Snapshot<'_>, page: &mut Page) {
    let mut counters = Counters::default();
    let mut connections = ConnectionCounters::default();
    let mut messages = MessageCounters::default();
    let mut gauges = Gauges::default();
    for core in snapshot.cores {
        counters.add(&core.counters);
        connections.add(&core.connections);
        messages.add(&core.messages);
        gauges.add(&core.gauges);
    }
    let mut counter = |name: &'static str, help: &'static str, value| {
        page.single(counter_name(name), Kind::Counter, help, value);
    };
    counters.each(&mut counter);
    connections.each(&mut counter);
    messages.each(&mut counter);
    let most = |of: fn(&Gauges) -> u64| {
        snapshot.cores.iter().map(|core| of(&core.gauges)).max().unwrap_or(0)
    };
    gauges.followed_prefixes = most(|it| it.followed_prefixes);
    gauges.followed_retained_wal_bytes = most(|it| it.followed_retained_wal_bytes);
    let lag = std::time::Duration::from_millis(most(|it| it.followed_lag_millis));
    gauges.each(|name, help, value| {
        if name != "followed_lag_millis" {
            page.single(name, Kind::Gauge, help, value);
        }
    });
    let help = "Time since a sidecar was last known to be up to date with a followed prefix.";
    page.single("followed_lag_seconds", Kind::Gauge, help, Seconds(lag));
    let age = snapshot.cores.iter().map(|core| core.dirty_age).max().unwrap_or_default();
    let help = "Time that the oldest write to a backed key has waited for the database.";
    page.single("dirty_age_seconds", Kind::Gauge, help, Seconds(age));
    page.family("database_items", Kind::Gauge, "Live items of the database.");
    for database in Database::all().take(snapshot.config.limits().databases.into()) {
        let items = snapshot.database_keys(database).all;
        let number = database.number();
        page.line(format_args!("ringlane_database_items{{database=\"{number}\"}} {items}"));
    }
}

/// memcached's name, unless it would read badly before `_total`.
fn counter_name(name: &'static str) -> &'static str {
    match name {
        "total_items" => "items_stored",
        "total_connections" => "connections_accepted",
        name => name,
    }
}

/// Per-command metrics.
fn per_command(snapshot: &Snapshot<'_>, page: &mut Page) {
    type Stat = (&'static str, &'static str, fn(&CommandTotals) -> f64);
    const STATS: [Stat; 4] = [
        ("calls", "Calls of the command.", |command| command.calls as f64),
        ("rejected", "Calls rejected as malformed.", |command| command.rejected as f64),
        ("failed", "Calls that returned an error.", |command| command.failed as f64),
        ("seconds", "Estimated time spent executing the command.", |command| command.micros / 1e6),
    ];
    let commands = snapshot.commands();
    let stats = commands.commands();
    for (name, help, stat) in STATS {
        page.family(&format!("command_{name}"), Kind::Counter, help);
        for command in &stats {
            let (protocol, value) = (command.protocol, stat(command));
            let command = command.name.to_lowercase();
            page.line(format_args!(
                "ringlane_command_{name}_total{{protocol=\"{protocol}\",command=\"{command}\"}} \
                 {value}"
            ));
        }
    }
    commands.refusals.each(|name, help, value| page.single(name, Kind::Counter, help, value));
    page.family("errors", Kind::Counter, "Error replies by error code.");
    for (code, count) in commands.errors() {
        page.line(format_args!("ringlane_errors_total{{code=\"{code}\"}} {count}"));
    }
}

/// Per-core metrics.
fn per_core(snapshot: &Snapshot<'_>, page: &mut Page) {
    use Kind::{Counter, Gauge};
    type Stat = (&'static str, Kind, &'static str, fn(&CoreStats) -> u64);
    const STATS: [Stat; 8] = [
        ("thread", Gauge, "The thread that runs the core.", |core| core.thread),
        ("items", Gauge, "Live items in the core's shard.", |core| core.gauges.items),
        ("item_bytes", Gauge, "Bytes of the core's items.", |core| core.gauges.item_bytes),
        ("connections", Gauge, "Open connections of the core.", |core| core.curr_connections),
        ("evictions", Counter, "Items the core evicted.", |core| core.counters.evictions),
        (
            "local_requests",
            Counter,
            "Requests that the core executed for its own clients.",
            |core| core.local_requests,
        ),
        (
            "forwarded_requests",
            Counter,
            "Requests that the core forwarded to other cores.",
            |core| core.forwarded_requests,
        ),
        ("served_requests", Counter, "Requests that the core executed for other cores.", |core| {
            core.served_requests
        }),
    ];
    for (name, kind, help, stat) in STATS {
        core_family(snapshot, page, (name, kind, help), stat);
    }
    let busy = ("busy_seconds", Counter, "Time the core's thread spent working.");
    core_family(snapshot, page, busy, |core| Seconds(core.busy));
    let idle = ("idle_seconds", Counter, "Time the core's thread waited, polling included.");
    core_family(snapshot, page, idle, |core| Seconds(core.idle));
}

fn core_family<V: Display>(
    snapshot: &Snapshot<'_>,
    page: &mut Page,
    (name, kind, help): (&str, Kind, &str),
    stat: impl Fn(&CoreStats) -> V,
) {
    page.family(&format!("core_{name}"), kind, help);
    let total = if kind == Kind::Counter { "_total" } else { "" };
    for (number, core) in snapshot.cores.iter().enumerate() {
        let cpu = snapshot.config.cpus.get(number).copied().unwrap_or_default();
        let value = stat(core);
        page.line(format_args!(
            "ringlane_core_{name}{total}{{core=\"{number}\",cpu=\"{cpu}\"}} {value}"
        ));
    }
}

/// Metrics for each slab class that has pages.
fn per_class(snapshot: &Snapshot<'_>, page: &mut Page) {
    use Kind::{Counter, Gauge};
    type Stat = (&'static str, Kind, &'static str, fn(&ClassStats) -> u64);
    const STATS: [Stat; 9] = [
        ("pages", Gauge, "Pages of the slab class.", |class| class.total_pages),
        ("chunks", Gauge, "Chunks of the slab class.", |class| class.total_chunks),
        ("chunks_used", Gauge, "Chunks of the slab class in use.", |class| class.used_chunks),
        ("items", Gauge, "Items of the slab class.", |class| class.number),
        ("item_bytes", Gauge, "Bytes of the slab class's items.", |class| class.mem_requested),
        (
            "oldest_seconds",
            Gauge,
            "Time since the slab class's oldest item was last used.",
            |class| class.age,
        ),
        ("evictions", Counter, "Items of the slab class evicted.", |class| class.evicted),
        ("out_of_memory", Counter, "Writes refused for lack of memory.", |class| class.outofmemory),
        ("reclaimed", Counter, "Expired items whose memory was reclaimed.", |class| {
            class.reclaimed
        }),
    ];
    let classes = classes::merged(snapshot);
    for (name, kind, help, stat) in STATS {
        page.family(&format!("class_{name}"), kind, help);
        let total = if kind == Counter { "_total" } else { "" };
        for class in classes.iter().filter(|class| class.total_pages > 0) {
            let (number, chunk_bytes, value) = (class.class, class.chunk_size, stat(class));
            page.line(format_args!(
                "ringlane_class_{name}{total}{{class=\"{number}\",chunk_bytes=\"{chunk_bytes}\"}} \
                 {value}"
            ));
        }
    }
}

/// A duration in seconds, Prometheus' unit.
struct Seconds(std::time::Duration);

impl Display for Seconds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{:06}", self.0.as_secs(), self.0.subsec_micros())
    }
}
