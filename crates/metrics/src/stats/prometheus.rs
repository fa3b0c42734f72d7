//! Renders the statistics in Prometheus' text exposition format, version 0.0.4.
//!
//! Node-wide families are sums over the cores. Per-core values are in separate families,
//! `ringlane_core_*`, so that `sum()` over a family never counts anything twice. Counters take
//! their names and help texts from the structs that declare them, so a new counter appears here
//! automatically.

use std::fmt::{Display, Write};

use super::general::Seconds;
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
    /// Opens a family, and returns the full name of its samples, which must follow.
    fn open_family(&mut self, name: &str, kind: Kind, help: &str) -> String {
        let (name, kind) = match kind {
            Kind::Counter => (format!("ringlane_{name}_total"), "counter"),
            Kind::Gauge => (format!("ringlane_{name}"), "gauge"),
        };
        let help = help.replace('\\', "\\\\").replace('\n', " ");
        self.line(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}"));
        name
    }

    /// A family with one sample and no labels.
    fn single(&mut self, name: &str, kind: Kind, help: &str, value: impl Display) {
        let name = self.open_family(name, kind, help);
        self.line(format_args!("{name} {value}"));
    }

    /// A family whose samples are labels and a value.
    fn family(
        &mut self,
        name: &str,
        kind: Kind,
        help: &str,
        samples: impl IntoIterator<Item = (String, impl Display)>,
    ) {
        let name = self.open_family(name, kind, help);
        for (labels, value) in samples {
            self.line(format_args!("{name}{{{labels}}} {value}"));
        }
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        writeln!(self.text, "{line}").expect("a string takes everything");
    }
}

/// One label of a sample, with its value escaped.
fn label(name: &str, value: impl Display) -> String {
    format!("{name}=\"{}\"", value.to_string().replace('\\', "\\\\").replace('"', "\\\""))
}

/// Facts about the whole node.
fn node(snapshot: &Snapshot<'_>, page: &mut Page) {
    let Snapshot { process, config, .. } = snapshot;
    let labels = format!(
        "version=\"{}\",eviction=\"{}\"",
        env!("CARGO_PKG_VERSION"),
        config.eviction.name()
    );
    page.family("info", Kind::Gauge, "Version and eviction policy.", [(labels, 1)]);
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
    let states = State::ALL.map(|state| (label("state", state.name()), u8::from(state == current)));
    page.family(
        "state",
        Kind::Gauge,
        "1 for the current state of the node or its cluster.",
        states,
    );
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
    let databases = Database::all().take(snapshot.config.limits().databases.into());
    let items =
        databases.map(|it| (label("database", it.number()), snapshot.database_keys(it).all));
    page.family("database_items", Kind::Gauge, "Live items of the database.", items);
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
    let labels = |command: &CommandTotals| {
        format!("protocol=\"{}\",command=\"{}\"", command.protocol, command.name.to_lowercase())
    };
    for (name, help, stat) in STATS {
        let samples = stats.iter().map(|command| (labels(command), stat(command)));
        page.family(&format!("command_{name}"), Kind::Counter, help, samples);
    }
    commands.refusals.each(|name, help, value| page.single(name, Kind::Counter, help, value));
    let errors = commands.errors().map(|(code, count)| (label("code", code), count));
    page.family("errors", Kind::Counter, "Error replies by error code.", errors);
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
    let cores = snapshot.cores.iter().enumerate().map(|(number, core)| {
        let cpu = snapshot.config.cpus.get(number).copied().unwrap_or_default();
        (format!("core=\"{number}\",cpu=\"{cpu}\""), core)
    });
    for (name, kind, help, stat) in STATS {
        let samples = cores.clone().map(|(labels, core)| (labels, stat(core)));
        page.family(&format!("core_{name}"), kind, help, samples);
    }
    let busy = cores.clone().map(|(labels, core)| (labels, Seconds(core.busy)));
    page.family("core_busy_seconds", Counter, "Time the core's thread spent working.", busy);
    let idle = cores.map(|(labels, core)| (labels, Seconds(core.idle)));
    let help = "Time the core's thread waited, polling included.";
    page.family("core_idle_seconds", Counter, help, idle);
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
    let mut classes = classes::merged(snapshot);
    classes.retain(|class| class.total_pages > 0);
    let labels = |class: &ClassStats| {
        format!("class=\"{}\",chunk_bytes=\"{}\"", class.class, class.chunk_size)
    };
    for (name, kind, help, stat) in STATS {
        let samples = classes.iter().map(|class| (labels(class), stat(class)));
        page.family(&format!("class_{name}"), kind, help, samples);
    }
}
