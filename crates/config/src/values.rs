//! Parsers for the kinds of values that can be set at run time, with the same syntax as in flags
//! and the configuration file.
//!
//! A parser's error is a sentence fragment, to which [`complaint`] prepends the setting and the
//! value.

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

/// Parses `5m`, `1h30m`, `1.5d` or `15min` as a whole number of `unit`s. A plain number counts
/// `plain`. `None` if the text is no duration, or has a smaller part.
pub fn duration_in(text: &str, unit: Duration, plain: Duration) -> Option<u64> {
    let text = text.trim();
    let span = match text.parse::<u32>() {
        Ok(number) => plain * number,
        // The parser would take `5M` for five months.
        Err(_) if text.contains('M') => return None,
        Err(_) => humantime::parse_duration(text).ok()?,
    };
    let (nanos, unit) = (span.as_nanos(), unit.as_nanos());
    u64::try_from(nanos / unit).ok().filter(|_| nanos.is_multiple_of(unit))
}

const MICROSECOND: Duration = Duration::from_micros(1);
const SECOND: Duration = Duration::from_secs(1);

/// A positive span of whole seconds; a plain number counts seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seconds(pub Duration);

impl FromStr for Seconds {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        match duration_in(text, SECOND, SECOND).and_then(|it| u32::try_from(it).ok()) {
            Some(seconds @ 1..) => Ok(Self(SECOND * seconds)),
            _ => Err(
                "is not a duration of whole seconds: use at least 1 second, such as 30s, 5m or \
                      1d, or omit the flag"
                    .into(),
            ),
        }
    }
}

/// A span of whole microseconds; a plain number counts microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Micros(pub Duration);

impl FromStr for Micros {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let micros = duration_in(text, MICROSECOND, MICROSECOND);
        let micros = micros.and_then(|micros| u32::try_from(micros).ok());
        micros.map(|micros| Self(MICROSECOND * micros)).ok_or_else(|| {
            "is not a duration below 71 minutes: use a number of microseconds, a unit as in 1ms, \
             or 0 for none"
                .into()
        })
    }
}

/// A duration with its unit; a plain number counts seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnitDuration(pub Duration);

impl FromStr for UnitDuration {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        const MILLIS_MAX: u64 = u32::MAX as u64 * 3_600_000;
        match duration_in(text, Duration::from_millis(1), SECOND) {
            Some(millis @ ..=MILLIS_MAX) => Ok(Self(Duration::from_millis(millis))),
            _ => Err("is not a duration: use one such as 500ms, 3s, 10m, 1h30m or 1d".into()),
        }
    }
}

/// Redis' policies, each with ours that stands for it.
pub(crate) const REDIS_POLICIES: [(&str, Eviction); 8] = [
    ("volatile-lru", Eviction::VolatileLru),
    ("volatile-lfu", Eviction::VolatileLfu),
    ("volatile-random", Eviction::VolatileRandom),
    ("volatile-ttl", Eviction::Ttl),
    ("allkeys-lru", Eviction::Lru),
    ("allkeys-lfu", Eviction::Lfu),
    ("allkeys-random", Eviction::Random),
    ("noeviction", Eviction::None),
];

/// An eviction policy by our name or by Redis'.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvictionName(pub Eviction);

impl FromStr for EvictionName {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let reason = "is not an eviction policy: use one of";
        let in_redis = by_name(&REDIS_POLICIES, text, "");
        in_redis.or_else(|_| by_name(&Eviction::NAMES, text, reason)).map(Self)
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
