//! Applies changes to the settings of a running node, from any source.
//!
//! A change is a list of names and values, both as in the configuration file. It is applied to a
//! copy of the [`Config`], which must pass the same checks as at startup, so a change is atomic.

use super::settings::{Setting, TABLE};
use super::size::Size;
use super::values::{complaint, printable};
use super::{Config, ConfigError, require};

pub mod redis;
#[cfg(test)]
mod tests;

/// Characters of a name or value that a refusal repeats.
const SHOWN_MAX: usize = 64;

/// A setting that can change.
pub struct LiveSetting {
    /// Its key in the configuration file, and its flag without the dashes.
    pub name: &'static str,
    row: &'static Setting,
}

impl LiveSetting {
    /// The one with this name.
    pub fn named(name: &str) -> Option<&'static Self> {
        LIVE.iter().find(|setting| setting.name == name)
    }

    /// Its value in `config`, in its own syntax. `None` for a cluster setting on a standalone node.
    pub fn value(&self, config: &Config) -> Option<String> {
        self.row.value(config)
    }
}

/// All settings that can change, in the order of the table.
pub const LIVE: &[LiveSetting] = &{
    let mut all = [const { LiveSetting { name: "", row: &TABLE[0][0] } }; LIVE_COUNT];
    let mut index = 0;
    while let Some(row) = live_row(index) {
        all[index] = LiveSetting { name: row.name, row };
        index += 1;
    }
    all
};

const LIVE_COUNT: usize = {
    let mut count = 0;
    while live_row(count).is_some() {
        count += 1;
    }
    count
};

/// The live row that follows `skipped` other live rows. Constants cannot use iterators.
const fn live_row(mut skipped: usize) -> Option<&'static Setting> {
    let mut parts = TABLE.as_slice();
    while let [part, later_parts @ ..] = parts {
        let mut rows = *part;
        while let [row, later_rows @ ..] = rows {
            if row.is_live() {
                if skipped == 0 {
                    return Some(row);
                }
                skipped -= 1;
            }
            rows = later_rows;
        }
        parts = later_parts;
    }
    None
}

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
        setting
            .row
            .change(&mut config, value)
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

/// Whether the setting with this name decides what a client sees, so that all nodes of a store must have the same value.
#[doc(hidden)]
pub fn decides_results(name: &str) -> bool {
    let is_about_process =
        matches!(name, "busy-poll" | "log" | "max-connections" | "rebalance-rate");
    !(is_about_process || is_agreed(name) || name.starts_with("hot-key-"))
}

/// The name of the setting that an assignment sets.
#[doc(hidden)]
pub fn setting_of((name, _): &Assignment) -> &str {
    if name == crate::settings::redis::LITTLE_MEMORY { "memory" } else { name }
}

/// The names of all, separated by commas.
pub fn names() -> String {
    LIVE.iter().map(|setting| setting.name).collect::<Vec<_>>().join(", ")
}

fn shortened(text: &str) -> String {
    text.chars().take(SHOWN_MAX).collect()
}
