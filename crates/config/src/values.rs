//! Parses the kinds of values that can also be given while the node runs, as flags and file do.
//!
//! An error is the rest of a sentence that begins with setting and value; [`complaint`] puts it together.

use std::str::FromStr;
use std::time::Duration;

use super::LogLevel;
use super::size::Size;
use ringlane_shard::Eviction;

/// The sentence that rejects `value` for `setting`.
pub fn complaint(setting: &str, value: &str, reason: &str) -> String {
    let value = if value.is_empty() { "\"\"".into() } else { printable(value) };
    format!("{setting} {value} {reason}")
}

/// `text` on one line and without control characters.
pub fn printable(text: &str) -> String {
    let shown = |c: char| if c.is_control() { c.escape_debug().to_string() } else { c.to_string() };
    text.chars().map(shown).collect()
}

/// Memory; a plain number counts MiB, as memcached's `-m` does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemorySize(pub u64);

impl FromStr for MemorySize {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match Size::parse(text, 1 << 20) {
            Some(Size(bytes)) if bytes > 0 => Ok(Self(bytes)),
            _ => Err("is not a size: use 64MiB, 1GiB or a number of MiB".into()),
        }
    }
}

/// A positive number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PositiveNumber(pub u32);

impl FromStr for PositiveNumber {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse() {
            Ok(number) if number > 0 => Ok(Self(number)),
            _ => Err("is out of range: use a number from 1 to 4294967295".into()),
        }
    }
}

/// A number that may be beyond 32 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LargeNumber(pub u64);

impl FromStr for LargeNumber {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        text.parse().map(Self).map_err(|_| "is out of range: use a whole number".into())
    }
}

/// A positive span in seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seconds(pub Duration);

impl FromStr for Seconds {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse::<u32>() {
            Ok(seconds) if seconds > 0 => Ok(Self(Duration::from_secs(seconds.into()))),
            _ => Err("is not a duration: use at least 1 second, or omit the flag".into()),
        }
    }
}

/// A span in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Micros(pub Duration);

impl FromStr for Micros {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let micros = text.parse::<u32>();
        micros
            .map(|micros| Self(Duration::from_micros(micros.into())))
            .map_err(|_| "is not a duration: use a number of microseconds, or 0 for none".into())
    }
}

/// A duration with its unit; a plain number counts seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnitDuration(pub Duration);

impl FromStr for UnitDuration {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
        let (number, unit) = text.split_at(digits);
        let millis = match unit {
            "ms" => 1,
            "" | "s" => 1000,
            "m" => 60_000,
            "h" => 3_600_000,
            _ => 0,
        };
        match number.parse::<u32>() {
            Ok(number) if millis > 0 => Ok(Self(Duration::from_millis(number as u64 * millis))),
            _ => Err("is not a duration: use one such as 500ms, 3s, 10m or 1h".into()),
        }
    }
}

/// An eviction policy by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvictionName(pub Eviction);

impl FromStr for EvictionName {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let reason = "is not an eviction policy: use one of";
        by_name(&Eviction::NAMES, text, reason).map(Self)
    }
}

/// `on` or `off`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OnOrOff(pub bool);

impl FromStr for OnOrOff {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        by_name(&[("on", true), ("off", false)], text, "is no switch: use one of").map(Self)
    }
}

/// A log level by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogName(pub LogLevel);

impl FromStr for LogName {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        by_name(&LogLevel::NAMES, text, "is not a log level: use one of").map(Self)
    }
}

/// The value with this name, in any case.
///
/// # Errors
/// `reason` with all names.
pub fn by_name<T: Copy>(names: &[(&str, T)], text: &str, reason: &str) -> Result<T, String> {
    let found = names.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
    found.map(|&(_, value)| value).ok_or_else(|| {
        let names: Vec<&str> = names.iter().map(|&(name, _)| name).collect();
        format!("{reason} {}", names.join(", "))
    })
}

/// Ascending numbers as people write them: `0-3,8`.
pub fn ranges(numbers: &[usize]) -> String {
    let mut text = String::new();
    let mut rest = numbers;
    while let Some(&first) = rest.first() {
        let run = rest.iter().zip(first..).take_while(|&(&number, next)| number == next).count();
        let separator = if text.is_empty() { "" } else { "," };
        text += &match run {
            1 => format!("{separator}{first}"),
            _ => format!("{separator}{first}-{}", first + run - 1),
        };
        rest = &rest[run..];
    }
    text
}

/// A size in MiB, with at most four decimals.
pub(crate) fn mebibytes(bytes: u64) -> String {
    format!("{:.4}", bytes as f64 / (1 << 20) as f64)
        .trim_end_matches('0')
        .trim_end_matches('.')
        .to_owned()
        + "MiB"
}
