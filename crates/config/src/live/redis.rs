//! CONFIG SET: Redis' names and units for the settings that can change, and its words for what is wrong.
//!
//! Settings that Redis lacks go by their own names.

use super::{Assignment, LiveSetting, shortened};
use crate::thresholds::OLD_NAMES;
use crate::values::{by_name, printable};
use crate::{Config, ConfigError, LogLevel, require};
use ringlane_protocol::resp::SLOW_LOG_ENTRIES_MAX;
use ringlane_types::call::{Arguments, integer};
use ringlane_types::key_event::KeyspaceEvents;

/// Redis' policies that one of ours stands for. The other `volatile-` ones promise to keep items without a TTL.
const POLICIES: [(&str, &str); 5] = [
    ("volatile-ttl", "ttl"),
    ("allkeys-lru", "lru"),
    ("allkeys-lfu", "lfu"),
    ("allkeys-random", "random"),
    ("noeviction", "none"),
];
const LOG_LEVELS: [(&str, LogLevel); 5] = [
    ("debug", LogLevel::Trace),
    ("verbose", LogLevel::Debug),
    ("notice", LogLevel::Info),
    ("warning", LogLevel::Warn),
    ("nothing", LogLevel::Off),
];
/// No name or value is longer; more of one is not looked at.
const WORD_BYTES_MAX: usize = 256;
/// Assignments that only CONFIG SET makes, for [`apply`].
const LITTLE_MEMORY: &str = "redis: maxmemory";
const SCHEDULE: &str = "redis: save";
const LONGEST_VALUE: &str = "redis: proto-max-bulk-len";
const ZONE: &str = "redis: availability-zone";
const NOTHING: &str = "redis: nothing";
const IMMUTABLE: &str = "can't set immutable config";

/// Reads `name value ...`.
///
/// # Errors
/// The error for the client.
pub fn read(mut arguments: Arguments<'_>) -> Result<Vec<Assignment>, String> {
    let mut wanted: Vec<Assignment> = Vec::new();
    while let Some(name) = arguments.next() {
        let value = arguments.next().ok_or("ERR syntax error")?;
        let assignment = match value.len() {
            ..=WORD_BYTES_MAX => translate(&text(name).to_ascii_lowercase(), &text(value)),
            _ => Err("argument is too long".into()),
        };
        match assignment.map_err(|why| refusal(name, &why))? {
            (own, _) if wanted.iter().any(|(earlier, _)| *earlier == own) => {
                return Err(refusal(name, "duplicate parameter"));
            }
            assignment => wanted.push(assignment),
        }
    }
    Ok(wanted)
}

/// The error for a change that is refused.
pub fn refusal(name: &[u8], why: &str) -> String {
    let name = printable(&shortened(&text(name)));
    format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}")
}

fn text(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(WORD_BYTES_MAX)]).into()
}

fn translate(name: &str, value: &str) -> Result<Assignment, String> {
    let number = |least: i64, most: i64| match integer(value.as_bytes()) {
        None => Err("argument couldn't be parsed into an integer".to_owned()),
        Some(number) if (least..=most).contains(&number) => Ok(number.to_string()),
        Some(_) => Err(format!("argument must be between {least} and {most} inclusive")),
    };
    let name = OLD_NAMES.iter().find(|(old, _)| *old == name).map_or(name, |(_, new)| new);
    let (name, value) = match name {
        "list-max-listpack-size" => (name, number(i32::MIN.into(), i32::MAX.into())?),
        "maxmemory" => {
            let bytes = memory_size(value.as_bytes()).ok_or("argument must be a memory value")?;
            match bytes {
                ..ringlane_shard::MEMORY_BYTES_MIN => (LITTLE_MEMORY, bytes.to_string()),
                _ => ("memory", format!("{bytes}B")),
            }
        }
        "save" => (SCHEDULE, value.into()),
        "availability-zone" if value.contains(char::is_control) => {
            return Err("argument must not contain control characters".into());
        }
        "availability-zone" => (ZONE, value.into()),
        "proto-max-bulk-len" => {
            let bytes = memory_size(value.as_bytes()).ok_or("argument must be a memory value")?;
            (LONGEST_VALUE, bytes.to_string())
        }
        // It chooses among encodings of which there is one here.
        "list-compress-depth" => (NOTHING, number(0, i32::MAX.into())?),
        "maxmemory-policy" => {
            let reason = "argument(s) must be one of the following:";
            ("eviction", by_name(&POLICIES, value, reason)?.into())
        }
        "maxclients" => ("max-connections", number(1, u32::MAX.into())?),
        "timeout" => ("idle-timeout", number(0, i32::MAX.into())?),
        "busy-reply-threshold" | "lua-time-limit" => {
            ("script-busy-after", format!("{}ms", number(0, u32::MAX.into())?))
        }
        "loglevel" => {
            let reason = "argument(s) must be one of the following:";
            ("log", by_name(&LOG_LEVELS, value, reason)?.name().into())
        }
        "lfu-log-factor" | "lfu-decay-time" => (name, number(0, i32::MAX.into())?),
        "notify-keyspace-events" => (name, value.parse::<KeyspaceEvents>()?.to_string()),
        "slowlog-log-slower-than" => (name, number(-1, i32::MAX.into())?),
        "slowlog-max-len" => (name, number(0, SLOW_LOG_ENTRIES_MAX.into())?),
        _ => (LiveSetting::named(name).ok_or(IMMUTABLE)?.name, value.into()),
    };
    Ok((name.into(), value))
}

/// Makes an assignment that stands for none of our settings, on a node that has begun with `start`. False for any other.
pub(super) fn apply(
    start: &Config,
    config: &mut Config,
    name: &str,
    value: &str,
) -> Result<bool, ConfigError> {
    match (name, value.parse()) {
        // There is always a limit.
        (LITTLE_MEMORY, Ok(0)) => {
            (config.memory_bytes, config.starved_bytes) = (start.memory_bytes, None)
        }
        (LITTLE_MEMORY, Ok(bytes)) => {
            require(config.cluster.is_none(), || {
                format!("{bytes} bytes are too little for a node that keeps copies for others")
            })?;
            config.starved_bytes = Some(bytes);
        }
        (SCHEDULE, _) => require(value == schedule(config), || IMMUTABLE.into())?,
        (LONGEST_VALUE, bytes) => {
            require(bytes == Ok(config.item_bytes_max.into()), || IMMUTABLE.into())?;
        }
        // Replicas are placed by it.
        (ZONE, _) if config.cluster.is_some() => {
            require(value == config.zone().unwrap_or_default(), || IMMUTABLE.into())?;
        }
        (ZONE, _) => config.told_zone = value.into(),
        (NOTHING, _) => {}
        _ => return Ok(false),
    }
    Ok(true)
}

/// What Redis calls `save`.
pub fn schedule(config: &Config) -> String {
    config.snapshots.as_ref().map(|snapshots| snapshots.schedule.to_string()).unwrap_or_default()
}

/// Redis' name for a log level, or for the next one that says more.
pub fn log_level_name(level: LogLevel) -> &'static str {
    LOG_LEVELS.iter().rfind(|(_, it)| *it >= level).expect("one of them says everything").0
}

/// `100`, `100kb`, `100m`: as Redis' configuration writes sizes.
fn memory_size(text: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(text).ok()?.to_ascii_lowercase();
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = match &text[digits.len()..] {
        "" | "b" => 1,
        "k" => 1000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(unit)
}

#[cfg(test)]
mod tests {
    use super::memory_size;

    #[test]
    fn sizes_are_read_as_redis_reads_them() {
        for (text, bytes) in [
            ("64", Some(64)),
            ("1k", Some(1000)),
            ("2KB", Some(2048)),
            ("100mb", Some(100 << 20)),
            ("1g", Some(1_000_000_000)),
            ("x", None),
            ("", None),
            ("1tb", None),
            ("99999999999999999999", None),
            ("99999999999gb", None),
        ] {
            assert_eq!(memory_size(text.as_bytes()), bytes, "{text}");
        }
    }
}
