//! Implements `CONFIG GET` and `CONFIG SET` on top of the settings table.
//!
//! The settings table has Redis' names and units. A setting that can change at run time is also
//! accepted under its own name.

use ringlane_pubsub::SoftLimit;
use ringlane_types::call::Arguments;

use super::{Assignment, LiveSetting, shortened};
use crate::settings::Setting;
use crate::settings::redis::{
    INT_MAX, LITTLE_MEMORY, LONGEST_VALUE, SCHEDULE, Set, Translation, ZONE, integer_between,
    subscriber_limits,
};
#[doc(hidden)]
pub use crate::settings::redis::{OUTPUT_LIMITS, output_limits};
pub use crate::settings::redis::{log_level_name, schedule};
use crate::thresholds::OLD_NAMES;
use crate::values::printable;
use crate::{Config, ConfigError, require};

/// Parameters of Redis that tune mechanisms which this server lacks, with the values that describe
/// this server. `CONFIG SET` accepts and ignores a number or a switch.
const IGNORED: [(&str, &str); 14] = [
    ("list-compress-depth", "0"),
    ("stream-node-max-entries", "100"),
    ("stream-node-max-bytes", "4096"),
    ("latency-monitor-threshold", "1"),
    ("tcp-keepalive", "7200"),
    ("hz", "4"),
    ("dynamic-hz", "no"),
    ("activerehashing", "yes"),
    ("activedefrag", "yes"),
    ("lazyfree-lazy-eviction", "yes"),
    ("lazyfree-lazy-expire", "yes"),
    ("lazyfree-lazy-server-del", "yes"),
    ("lazyfree-lazy-user-del", "yes"),
    ("lazyfree-lazy-user-flush", "yes"),
];
/// The assignment of a parameter that cannot change, as `name value`. It is valid if the parameter
/// has that value.
const UNCHANGED: &str = "redis: unchanged";
/// No name or value is longer; more of one is not looked at.
const WORD_BYTES_MAX: usize = 256;
/// The assignment that changes nothing.
const NOTHING: &str = "redis: nothing";
const IMMUTABLE: &str = "can't set immutable config";

/// The names and values that `CONFIG GET` chooses from.
pub fn parameters(config: &Config) -> Vec<(&'static str, String)> {
    let mut all = Vec::new();
    for setting in Setting::all() {
        if let Some(get) = setting.redis.and_then(|parameter| parameter.get) {
            all.extend(setting.redis_names().iter().map(|&name| (name, get(config))));
        }
        if let Some(value) = setting.value(config).filter(|_| setting.is_live()) {
            all.push((setting.name, value.clone()));
            let old = OLD_NAMES.iter().find(|(_, new)| *new == setting.name);
            all.extend(old.map(|&(old, _)| (old, value)));
        }
    }
    all.extend(IGNORED.map(|(name, value)| (name, value.into())));
    all.extend(descriptions(config));
    all
}

/// Parameters of Redis that have no setting of the same meaning.
fn descriptions(config: &Config) -> [(&'static str, String); 7] {
    let directory = config.snapshots.as_ref().map(|it| it.directory.display().to_string());
    let addresses: Vec<_> = config.listen.iter().map(ToString::to_string).collect();
    [
        ("replica-read-only", "no".into()),
        ("slave-read-only", "no".into()),
        ("stop-writes-on-bgsave-error", "no".into()),
        ("dir", directory.unwrap_or_default()),
        // Snapshots are numbered, so no one file has the data.
        ("dbfilename", String::new()),
        ("bind", addresses.join(" ")),
        ("cluster-enabled", "no".into()),
    ]
}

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
            (NOTHING, _) => {}
            (own, _) if own != UNCHANGED && wanted.iter().any(|(earlier, _)| earlier == own) => {
                return Err(refusal(name, "duplicate parameter"));
            }
            (own, value) => wanted.push((own.into(), value)),
        }
    }
    Ok(wanted)
}

/// The soft limit for subscribers, if `name value ...` sets one.
#[doc(hidden)]
pub fn soft_limit(arguments: Arguments<'_>) -> Option<SoftLimit> {
    let mut pairs = arguments.zip(arguments.skip(1)).step_by(2);
    let (_, value) = pairs.find(|(name, _)| name.eq_ignore_ascii_case(OUTPUT_LIMITS.as_bytes()))?;
    subscriber_limits(&text(value)).ok().map(|(_, soft)| soft)
}

/// The error for a change that is refused.
pub fn refusal(name: &[u8], why: &str) -> String {
    let name = printable(&shortened(&text(name)));
    format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {why}")
}

fn text(word: &[u8]) -> String {
    String::from_utf8_lossy(&word[..word.len().min(WORD_BYTES_MAX)]).into()
}

fn translate(name: &str, value: &str) -> Translation {
    match IGNORED.iter().find(|(ignored, _)| *ignored == name) {
        Some((_, "yes" | "no")) if ["yes", "no"].contains(&&*value.to_lowercase()) => {
            return Ok((NOTHING, value.into()));
        }
        Some((_, "yes" | "no")) => return Err("argument must be 'yes' or 'no'".into()),
        Some(_) => return Ok((NOTHING, integer_between(value, 0, INT_MAX)?)),
        None => {}
    }
    let unchanged = || Ok((UNCHANGED, format!("{name} {value}")));
    let name = OLD_NAMES.iter().find(|(old, _)| *old == name).map_or(name, |(_, new)| new);
    let known_to_redis = Setting::all().find_map(|setting| {
        let parameter = setting.redis?;
        let is_meant = match parameter.names {
            [] => setting.name == name,
            names => names.contains(&name),
        };
        is_meant.then_some((setting.name, parameter.set))
    });
    match known_to_redis {
        None => LiveSetting::named(name).map_or_else(unchanged, |it| Ok((it.name, value.into()))),
        Some((_, Set::Immutable)) => unchanged(),
        Some((own, Set::Integer(least, most))) => Ok((own, integer_between(value, least, most)?)),
        Some((own, Set::Value(convert))) => Ok((own, convert(value)?)),
        Some((_, Set::Assignment(translate))) => translate(value),
    }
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
            let limits = [config.item_bytes_max, config.value_bytes_max()].map(u64::from);
            require(bytes.is_ok_and(|it| limits.contains(&it)), || IMMUTABLE.into())?;
        }
        // Replicas are placed by it.
        (ZONE, _) if config.cluster.is_some() => {
            require(value == config.zone().unwrap_or_default(), || IMMUTABLE.into())?;
        }
        (ZONE, _) => config.told_zone = value.into(),
        (NOTHING, _) => {}
        (UNCHANGED, _) => {
            let is_same =
                |(name, now): &(_, _)| value.eq_ignore_ascii_case(&format!("{name} {now}"));
            require(parameters(config).iter().any(is_same), || IMMUTABLE.into())?;
        }
        _ => return Ok(false),
    }
    Ok(true)
}
