//! The settings that can change while a node runs: one table, whoever asks.
//!
//! A change is a list of names and values, both as in the configuration file. It is made on a copy of the
//! [`Config`], which must pass the same checks as at the start; so all of it takes effect, or nothing.

use std::time::Duration;

use super::size::Size;
use super::values::{
    EvictionName, LogName, MemorySize, Micros, PositiveNumber, Seconds, UnitDuration, complaint,
    printable,
};
use super::{ClusterConfig, Config, ConfigError, require};
use ringlane_cluster::quorum::Replication;

pub mod redis;
#[cfg(test)]
mod tests;

/// Characters of a name or value that a refusal repeats.
const SHOWN_MAX: usize = 64;
/// The value of a limit that is not set.
const NONE: &str = "none";

/// A setting that can change.
pub struct LiveSetting {
    /// Its key in the configuration file, and its flag without the dashes.
    pub name: &'static str,
    show: fn(&Config) -> Option<String>,
    set: fn(&mut Config, &str) -> Result<(), String>,
}

impl LiveSetting {
    /// The one with this name.
    pub fn named(name: &str) -> Option<&'static Self> {
        LIVE.iter().find(|setting| setting.name == name)
    }

    /// Its value in `config`, as it can be given again. `None` for one of clusters on a standalone node.
    pub fn value(&self, config: &Config) -> Option<String> {
        (self.show)(config)
    }
}

/// A row of [`LIVE`]: the name, the field, how that is shown, and how it is read.
macro_rules! live {
    ($name:literal, cluster.$($field:ident).+, $show:expr, $read:expr) => {
        LiveSetting {
            name: $name,
            show: |config| Some($show(config.cluster.as_ref()?.$($field).+)),
            set: |config, text| $read(text).map(|value| cluster(config).$($field).+ = value),
        }
    };
    ($name:literal, $($field:ident).+, $show:expr, $read:expr) => {
        LiveSetting {
            name: $name,
            show: |config| Some($show(config.$($field).+)),
            set: |config, text| $read(text).map(|value| config.$($field).+ = value),
        }
    };
}

/// All settings that can change.
pub const LIVE: &[LiveSetting] = &[
    LiveSetting {
        name: "memory",
        show: |config| Some(show_size(config.starved_bytes.unwrap_or(config.memory_bytes))),
        set: |config, text| {
            size(text).map(|bytes| (config.memory_bytes, config.starved_bytes) = (bytes, None))
        },
    },
    live!("max-entries", items_max, show_count, |text| or_none(text, count)),
    live!("eviction", eviction, |it: ringlane_shard::Eviction| it.name().into(), eviction),
    live!("lfu-log-factor", lfu.log_factor, show, number),
    live!("lfu-decay-time", lfu.decay_minutes, show, number),
    live!("list-max-listpack-size", thresholds.list_size, show, number),
    live!("hash-max-listpack-entries", thresholds.hash_entries, show, number),
    live!("hash-max-listpack-value", thresholds.hash_value, show, number),
    live!("set-max-intset-entries", thresholds.intset_entries, show, number),
    live!("set-max-listpack-entries", thresholds.set_entries, show, number),
    live!("set-max-listpack-value", thresholds.set_value, show, number),
    live!("zset-max-listpack-entries", thresholds.zset_entries, show, number),
    live!("zset-max-listpack-value", thresholds.zset_value, show, number),
    live!("default-ttl", default_ttl, show_seconds, |text| or_none(text, seconds)),
    live!("max-connections", connections_max, show, count),
    live!("idle-timeout", idle_timeout, show_seconds, |text| or_none(text, seconds)),
    live!("busy-poll", busy_poll, |it: Duration| show(it.as_micros()), micros),
    live!("notify-keyspace-events", notifications.keyspace_events, show, events),
    live!("log", log, |it: super::LogLevel| it.name().into(), level),
    live!("slowlog-log-slower-than", slow_log.threshold_micros, show, number),
    live!("slowlog-max-len", slow_log.entries_max, show, number),
    live!("script-busy-after", scripts.busy_after, show_duration, duration),
    live!("rebalance-rate", cluster.rebalance_bytes_per_second, show_size, size),
    live!("hot-key-window", cluster.hot_keys.window, show_duration, duration),
    live!("hot-key-threshold", cluster.hot_keys.threshold, show, count),
    live!("hot-key-memory", cluster.hot_keys.cache_bytes_max, show_size, size),
    live!("hot-key-age", cluster.hot_keys.cache_age_max, show_duration, duration),
    LiveSetting {
        name: "write-quorum",
        show: |config| Some(show(config.cluster.as_ref()?.replication.write_quorum())),
        set: |config, text| {
            quorum(
                config,
                text,
                |old, write| old.with_quorums(write, old.read_quorum()),
                Replication::write_quorum,
            )
        },
    },
    LiveSetting {
        name: "read-quorum",
        show: |config| Some(show(config.cluster.as_ref()?.replication.read_quorum())),
        set: |config, text| {
            quorum(
                config,
                text,
                |old, read| old.with_quorums(old.write_quorum(), read),
                Replication::read_quorum,
            )
        },
    },
];

/// A name and its new value.
pub type Assignment = (String, String);

/// A setting that has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingChange {
    /// Its name.
    pub name: &'static str,
    /// Its value before.
    pub old: String,
    /// Its value now.
    pub new: String,
}

/// The settings `now` with `wanted`, on a node that has begun with `start`.
///
/// # Errors
/// If any of them cannot be used, alone or with the others.
pub fn changed(start: &Config, now: &Config, wanted: &[Assignment]) -> Result<Config, ConfigError> {
    let mut config = now.clone();
    config.memory_bytes_max = start.memory_bytes_max.or(Some(start.memory_bytes));
    for (name, value) in wanted {
        if redis::apply(start, &mut config, name, value)? {
            continue;
        }
        let setting = LiveSetting::named(name).ok_or_else(|| {
            let name = printable(&shortened(name));
            ConfigError(format!("{name} cannot change while the node runs: these can: {}", names()))
        })?;
        require(setting.value(now).is_some(), || {
            format!("{name} has no effect on a standalone node: omit it")
        })?;
        (setting.set)(&mut config, value)
            .map_err(|reason| ConfigError(complaint(name, &shortened(value), &reason)))?;
    }
    config.check()?;
    let least = ringlane_shard::memory_limit_min(start.shard().memory_bytes);
    require(config.shard().memory_bytes >= least, || {
        format!(
            "{} of memory is too little for pages that were sized for {}: give at least {}",
            Size(config.memory_bytes),
            Size(start.memory_bytes),
            Size(least * config.core_count() as u64)
        )
    })?;
    Ok(config)
}

/// The settings that can change and differ.
pub fn differences(old: &Config, new: &Config) -> Vec<SettingChange> {
    let change = |setting: &LiveSetting| {
        Some(SettingChange {
            name: setting.name,
            old: setting.value(old)?,
            new: setting.value(new)?,
        })
    };
    LIVE.iter().filter_map(change).filter(|change| change.old != change.new).collect()
}

/// Whether the setting with this name is one of the whole cluster, on which the members agree.
pub fn is_agreed(name: &str) -> bool {
    matches!(name, "write-quorum" | "read-quorum")
}

/// The names of all, separated by commas.
pub fn names() -> String {
    LIVE.iter().map(|setting| setting.name).collect::<Vec<_>>().join(", ")
}

fn shortened(text: &str) -> String {
    text.chars().take(SHOWN_MAX).collect()
}

fn cluster(config: &mut Config) -> &mut ClusterConfig {
    config.cluster.as_mut().expect("the setting has a value")
}

/// Sets one of the quorums by `with`, if `of` then finds it unchanged.
fn quorum(
    config: &mut Config,
    text: &str,
    with: fn(Replication, u8) -> Replication,
    of: fn(Replication) -> u8,
) -> Result<(), String> {
    let replication = &mut cluster(config).replication;
    let allowed = of(with(*replication, 0))..=replication.replicas();
    let wanted = text.parse().ok().filter(|wanted| allowed.contains(wanted)).ok_or_else(|| {
        let (least, most) = allowed.into_inner();
        format!("is out of range: use {least}, with which the cluster was started, to {most}, its replicas")
    })?;
    *replication = with(*replication, wanted);
    Ok(())
}

/// What a flag says by its absence needs a word here.
fn or_none<T>(text: &str, read: fn(&str) -> Result<T, String>) -> Result<Option<T>, String> {
    if matches!(text, NONE | "0") {
        return Ok(None);
    }
    read(text).map(Some).map_err(|_| "is out of range: use 1 to 4294967295, or none".into())
}

fn number<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    text.parse().map_err(|_| "is out of range: use a whole number".into())
}

fn count(text: &str) -> Result<u32, String> {
    text.parse().map(|PositiveNumber(count)| count)
}

fn size(text: &str) -> Result<u64, String> {
    text.parse().map(|MemorySize(bytes)| bytes)
}

fn seconds(text: &str) -> Result<Duration, String> {
    text.parse().map(|Seconds(span)| span)
}

fn micros(text: &str) -> Result<Duration, String> {
    text.parse().map(|Micros(span)| span)
}

fn duration(text: &str) -> Result<Duration, String> {
    text.parse().map(|UnitDuration(span)| span)
}

fn eviction(text: &str) -> Result<ringlane_shard::Eviction, String> {
    text.parse().map(|EvictionName(policy)| policy)
}

fn level(text: &str) -> Result<super::LogLevel, String> {
    text.parse().map(|LogName(level)| level)
}

fn events(text: &str) -> Result<ringlane_types::key_event::KeyspaceEvents, String> {
    text.parse().map_err(|_| "is not a set of events: use Redis' letters, such as KEA".into())
}

fn show(value: impl ToString) -> String {
    value.to_string()
}

fn show_size(bytes: u64) -> String {
    Size(bytes).to_string()
}

fn show_count(count: Option<u32>) -> String {
    count.map_or(NONE.into(), show)
}

fn show_seconds(span: Option<Duration>) -> String {
    span.map_or(NONE.into(), |span| show(span.as_secs()))
}

fn show_duration(span: Duration) -> String {
    match span.subsec_millis() {
        0 => format!("{}s", span.as_secs()),
        _ => format!("{}ms", span.as_millis()),
    }
}
