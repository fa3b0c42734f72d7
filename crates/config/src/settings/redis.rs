//! Redis' names, units and error messages for the settings that Redis has too.

use std::time::Duration;

use ringlane_pubsub::SoftLimit;
use ringlane_shard::Eviction;
use ringlane_types::call::integer;

use crate::values::{REDIS_POLICIES, by_name};
use crate::{Config, LogLevel};

/// Assignments that only `CONFIG SET` makes. They stand for no live setting.
pub const LITTLE_MEMORY: &str = "redis: maxmemory";
pub const SCHEDULE: &str = "redis: save";
pub const LONGEST_VALUE: &str = "redis: proto-max-bulk-len";
pub const ZONE: &str = "redis: availability-zone";

const LOG_LEVELS: [(&str, LogLevel); 5] = [
    ("debug", LogLevel::Trace),
    ("verbose", LogLevel::Debug),
    ("notice", LogLevel::Info),
    ("warning", LogLevel::Warn),
    ("nothing", LogLevel::Off),
];
const ONE_OF: &str = "argument(s) must be one of the following:";

/// The largest value of most of Redis' integer parameters.
pub const INT_MAX: i64 = i32::MAX as i64;

/// A setting as a parameter of `CONFIG`.
#[derive(Clone, Copy)]
pub struct Parameter {
    /// Empty if the parameter has the setting's own name.
    pub names: &'static [&'static str],
    /// The value under those names.
    pub get: Option<fn(&Config) -> String>,
    pub set: Set,
}

/// The name and the value of an assignment, or the error for the client.
pub type Translation = Result<(&'static str, String), String>;

/// What `CONFIG SET` does with a value.
#[derive(Clone, Copy)]
pub enum Set {
    /// Refuses it.
    Immutable,
    /// Assigns an integer within these bounds, inclusive.
    Integer(i64, i64),
    /// Assigns the result of this function.
    Value(fn(&str) -> Result<String, String>),
    /// Makes the assignment that this function returns.
    Assignment(fn(&str) -> Translation),
}

pub fn integer_between(text: &str, least: i64, most: i64) -> Result<String, String> {
    match integer(text.as_bytes()) {
        None => Err("argument couldn't be parsed into an integer".to_owned()),
        Some(number) if (least..=most).contains(&number) => Ok(number.to_string()),
        Some(_) => Err(format!("argument must be between {least} and {most} inclusive")),
    }
}

/// A size as Redis reads it: a plain number counts bytes.
///
/// # Errors
/// Redis' message.
pub fn bytes(text: &str) -> Result<u64, String> {
    memory_size(text.as_bytes()).ok_or_else(|| "argument must be a memory value".into())
}

/// The name of the parameter with the limits of a subscriber's backlog.
pub const OUTPUT_LIMITS: &str = "client-output-buffer-limit";

/// The hard limit of class `pubsub` in a value of `client-output-buffer-limit`.
pub fn subscriber_limit(text: &str) -> Result<String, String> {
    subscriber_limits(text).map(|(hard, _)| format!("{hard}B"))
}

/// The hard and the soft limit of class `pubsub`. Other clients are paused instead of disconnected.
///
/// # Errors
/// Redis' message.
pub fn subscriber_limits(text: &str) -> Result<(u64, SoftLimit), String> {
    /// Stands for no limit. The connection memory is used up first.
    const UNLIMITED: u64 = 1 << 40;
    let (words, mut limits) = (Vec::from_iter(text.split_whitespace()), None);
    for class in words.chunks(4) {
        let [name, hard, soft, seconds] = class else {
            return Err("Wrong number of arguments in buffer limit configuration.".into());
        };
        let (hard, soft) = (bytes(hard)?, bytes(soft)?);
        let seconds = integer_between(seconds, 0, INT_MAX)?.parse().expect("it is a number");
        let soft = SoftLimit { bytes: soft as usize, duration: Duration::from_secs(seconds) };
        match name.to_ascii_lowercase().as_str() {
            "pubsub" => limits = Some((if hard == 0 { UNLIMITED } else { hard }, soft)),
            "normal" | "slave" | "replica" => {}
            _ => return Err("Invalid client class specified in buffer limit configuration.".into()),
        }
    }
    limits.ok_or("only the class pubsub has a limit: other clients are paused instead".into())
}

/// The value of `client-output-buffer-limit`.
pub fn output_limits(config: &Config, soft: SoftLimit) -> String {
    let (hard, seconds) = (config.queues.subscriber_bytes_max, soft.duration.as_secs());
    format!("normal 0 0 0 slave 0 0 0 pubsub {hard} {} {seconds}", soft.bytes)
}

/// Our name for one of Redis' eviction policies.
pub fn policy(text: &str) -> Result<String, String> {
    by_name(&REDIS_POLICIES, text, ONE_OF).map(|policy| policy.name().into())
}

/// Redis' name for an eviction policy, or `allkeys-lru` for one that Redis lacks.
pub fn policy_name(policy: Eviction) -> &'static str {
    REDIS_POLICIES.iter().find(|(_, it)| *it == policy).map_or("allkeys-lru", |(name, _)| name)
}

/// Our name for one of Redis' log levels.
pub fn log_level(text: &str) -> Result<String, String> {
    by_name(&LOG_LEVELS, text, ONE_OF).map(|level| level.name().into())
}

/// Redis' name for a log level, or for the next more verbose one.
pub fn log_level_name(level: LogLevel) -> &'static str {
    LOG_LEVELS.iter().rfind(|(_, it)| *it >= level).expect("trace is the highest level").0
}

/// The value of Redis' `save`.
pub fn schedule(config: &Config) -> String {
    config.snapshots.as_ref().map(|snapshots| snapshots.schedule.to_string()).unwrap_or_default()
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
