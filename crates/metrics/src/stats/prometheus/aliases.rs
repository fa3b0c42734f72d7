//! Aliases under the metric names of memcached_exporter and redis_exporter, limited to the names
//! that their dashboards and alerts use.
//!
//! A scraper must request the aliases, so that other scrapers do not store each value twice. Like
//! the exporters, this module renames the output of `stats` and INFO, so the values always agree.

use std::collections::HashMap;
use std::fmt::Display;

use super::Page;
use crate::stats::{self, Snapshot, Topic, classes, info};
use ringlane_types::key::Database;

/// The exporters whose metric names are emitted in addition to Ringlane's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Aliases {
    memcached: bool,
    redis: bool,
}

impl Aliases {
    /// Reads `memcached`, `redis`, or both with a comma between them.
    pub fn parse(list: &[u8]) -> Option<Self> {
        list.split(|byte| *byte == b',').try_fold(Self::default(), |aliases, name| match name {
            b"memcached" => Some(Self { memcached: true, ..aliases }),
            b"redis" => Some(Self { redis: true, ..aliases }),
            _ => None,
        })
    }
}

/// Single-sample memcached aliases, each with its source name in `stats`.
const MEMCACHED: [(&str, &str); 15] = [
    ("memcached_uptime_seconds", "uptime"),
    ("memcached_process_user_cpu_seconds_total", "rusage_user"),
    ("memcached_process_system_cpu_seconds_total", "rusage_system"),
    ("memcached_current_connections", "curr_connections"),
    ("memcached_max_connections", "max_connections"),
    ("memcached_connections_total", "total_connections"),
    ("memcached_connections_rejected_total", "rejected_connections"),
    ("memcached_read_bytes_total", "bytes_read"),
    ("memcached_written_bytes_total", "bytes_written"),
    ("memcached_current_bytes", "bytes"),
    ("memcached_limit_bytes", "limit_maxbytes"),
    ("memcached_current_items", "curr_items"),
    ("memcached_items_total", "total_items"),
    ("memcached_items_evicted_total", "evictions"),
    ("memcached_items_reclaimed_total", "reclaimed"),
];

/// Single-sample Redis aliases, each with its source name in INFO.
const REDIS: [(&str, &str); 20] = [
    ("redis_uptime_in_seconds", "uptime_in_seconds"),
    ("redis_cpu_user_seconds_total", "used_cpu_user"),
    ("redis_cpu_sys_seconds_total", "used_cpu_sys"),
    ("redis_connected_clients", "connected_clients"),
    ("redis_blocked_clients", "blocked_clients"),
    ("redis_config_maxclients", "maxclients"),
    ("redis_connections_received_total", "total_connections_received"),
    ("redis_rejected_connections_total", "rejected_connections"),
    ("redis_net_input_bytes_total", "total_net_input_bytes"),
    ("redis_net_output_bytes_total", "total_net_output_bytes"),
    ("redis_memory_used_bytes", "used_memory"),
    ("redis_memory_max_bytes", "maxmemory"),
    ("redis_memory_used_rss_bytes", "used_memory_rss"),
    ("redis_mem_fragmentation_ratio", "mem_fragmentation_ratio"),
    ("redis_commands_processed_total", "total_commands_processed"),
    ("redis_keyspace_hits_total", "keyspace_hits"),
    ("redis_keyspace_misses_total", "keyspace_misses"),
    ("redis_expired_keys_total", "expired_keys"),
    ("redis_evicted_keys_total", "evicted_keys"),
    ("redis_connected_slaves", "connected_slaves"),
];

pub(super) fn render(aliases: Aliases, snapshot: &Snapshot<'_>, page: &mut Page) {
    if aliases.memcached {
        memcached(snapshot, page);
    }
    if aliases.redis {
        redis(snapshot, page);
    }
}

fn memcached(snapshot: &Snapshot<'_>, page: &mut Page) {
    let mut reported = HashMap::new();
    stats::render(Topic::General, snapshot, &mut |name, value| {
        reported.insert(name.to_string(), value.to_string());
    });
    family(page, "memcached_up", [("", 1)]);
    let version = format!("{{version=\"{}\"}}", reported["version"]);
    family(page, "memcached_version", [(version, 1)]);
    for (alias, name) in MEMCACHED {
        family(page, alias, reported.get(name).map(|value| ("", value)));
    }

    let count = |name: &str| reported[name].parse::<u64>().expect("a count");
    let mut commands = Vec::new();
    for command in ["get", "delete", "incr", "decr", "cas", "touch"] {
        commands.push((command, "hit", count(&format!("{command}_hits"))));
        commands.push((command, "miss", count(&format!("{command}_misses"))));
    }
    // `cmd_set` includes CAS commands.
    let swaps = count("cas_hits") + count("cas_misses") + count("cas_badval");
    commands.extend([
        ("cas", "badval", count("cas_badval")),
        ("set", "hit", count("cmd_set").saturating_sub(swaps)),
        ("flush", "hit", count("cmd_flush")),
    ]);
    let commands = commands.into_iter().map(|(command, status, calls)| {
        (format!("{{command=\"{command}\",status=\"{status}\"}}"), calls)
    });
    family(page, "memcached_commands_total", commands);

    let classes = classes::merged(snapshot).into_iter().filter(|class| class.total_pages > 0);
    let refused = classes.map(|class| (format!("{{slab=\"{}\"}}", class.class), class.outofmemory));
    family(page, "memcached_slab_items_outofmemory_total", refused);
}

fn redis(snapshot: &Snapshot<'_>, page: &mut Page) {
    let text = info::render(std::iter::empty(), snapshot);
    let reported: HashMap<_, _> = text.lines().filter_map(|line| line.split_once(':')).collect();
    family(page, "redis_up", [("", 1)]);
    for (alias, name) in REDIS {
        family(page, alias, reported.get(name).map(|value| ("", value)));
    }

    let commands = snapshot.commands().commands();
    let commands = commands.iter().filter(|command| command.protocol == "redis");
    let commands = commands.map(|it| (format!("{{cmd=\"{}\"}}", it.name.to_lowercase()), it));
    let calls = commands.clone().map(|(label, command)| (label, command.calls));
    family(page, "redis_commands_total", calls);
    let seconds = commands.map(|(label, command)| (label, command.micros / 1e6));
    family(page, "redis_commands_duration_seconds_total", seconds);

    let databases = || Database::all().take(snapshot.config.limits().databases.into());
    let label = |database: Database| format!("{{db=\"db{}\"}}", database.number());
    let keys = databases().map(|it| (label(it), snapshot.database_keys(it).all));
    family(page, "redis_db_keys", keys);
    let expiring = databases().map(|it| (label(it), snapshot.database_keys(it).expiring));
    family(page, "redis_db_keys_expiring", expiring);
}

/// Writes a family, whose type follows from its name, with samples that are labels and a value.
fn family(
    page: &mut Page,
    name: &str,
    samples: impl IntoIterator<Item = (impl Display, impl Display)>,
) {
    let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
    let exporter = name.split('_').next().unwrap_or_default();
    page.line(format_args!("# HELP {name} Alias of the {exporter}_exporter metric."));
    page.line(format_args!("# TYPE {name} {kind}"));
    for (labels, value) in samples {
        page.line(format_args!("{name}{labels} {value}"));
    }
}
