//! Implements `CONFIG GET` and `CONFIG SET` on top of the settings table.
//!
//! The settings table has Redis' names and units. A setting that can change at run time is also
//! accepted under its own name.

use ringlane_types::call::Arguments;

use super::{Assignment, LiveSetting, shortened};
use crate::settings::Setting;
use crate::settings::redis::{
    INT_MAX, LITTLE_MEMORY, LONGEST_VALUE, SCHEDULE, Set, Translation, ZONE, integer_between,
};
pub use crate::settings::redis::{log_level_name, schedule};
use crate::thresholds::OLD_NAMES;
use crate::values::printable;
use crate::{Config, ConfigError, require};

/// Parameters of Redis that have no setting here, with the values that describe this server.
const CONSTANTS: [(&str, &str); 3] =
    [("replica-read-only", "no"), ("slave-read-only", "no"), (COMPRESS_DEPTH, "0")];
/// `CONFIG SET` accepts and ignores it, since lists have only one encoding here.
const COMPRESS_DEPTH: &str = "list-compress-depth";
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
    all.extend(CONSTANTS.map(|(name, value)| (name, value.into())));
    all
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
            (own, _) if wanted.iter().any(|(earlier, _)| earlier == own) => {
                return Err(refusal(name, "duplicate parameter"));
            }
            (own, value) => wanted.push((own.into(), value)),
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

fn translate(name: &str, value: &str) -> Translation {
    if name == COMPRESS_DEPTH {
        return Ok((NOTHING, integer_between(value, 0, INT_MAX)?));
    }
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
        None => Ok((LiveSetting::named(name).ok_or(IMMUTABLE)?.name, value.into())),
        Some((_, Set::Immutable)) => Err(IMMUTABLE.into()),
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
