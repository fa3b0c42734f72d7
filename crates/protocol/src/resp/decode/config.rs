//! CONFIG SET: the settings that can change while the node runs.

use crate::resp::options::{Refusal, SYNTAX, shown};
use crate::resp::{ConfigChange, SLOW_LOG_ENTRIES_MAX};
use ringlane_types::call::{Arguments, integer};
use ringlane_types::key_event::KeyspaceEvents;

/// `name value ...`: new values of settings. One that cannot be refuses all.
pub(super) fn read_change(mut arguments: Arguments<'_>) -> Result<ConfigChange, Refusal> {
    let mut change = ConfigChange::default();
    while let Some(name) = arguments.next() {
        let value = arguments.next().ok_or(SYNTAX)?;
        let refused = |why: &str| {
            let name = shown(name);
            let failed = "ERR CONFIG SET failed (possibly related to argument";
            Refusal::Owned(format!("{failed} '{name}') - {why}"))
        };
        let number = |least: i64, most: i64| match integer(value) {
            None => Err(refused("argument couldn't be parsed into an integer")),
            Some(number) if (least..=most).contains(&number) => Ok(number),
            Some(_) => {
                Err(refused(&format!("argument must be between {least} and {most} inclusive")))
            }
        };
        let is_repeated = match &name.to_ascii_lowercase()[..] {
            b"maxmemory" => {
                let bytes = memory_size(value);
                let bytes = bytes.ok_or_else(|| refused("argument must be a memory value"))?;
                change.memory_bytes.replace(bytes).is_some()
            }
            b"maxclients" => {
                change.connections_max.replace(number(1, u32::MAX.into())? as u32).is_some()
            }
            b"timeout" => {
                change.idle_timeout_seconds.replace(number(0, i32::MAX.into())? as u32).is_some()
            }
            b"notify-keyspace-events" => {
                let events = String::from_utf8_lossy(value).parse::<KeyspaceEvents>();
                change.keyspace_events.replace(events.map_err(refused)?).is_some()
            }
            b"slowlog-log-slower-than" => {
                change.slow_micros.replace(number(-1, i32::MAX.into())? as i32).is_some()
            }
            b"slowlog-max-len" => {
                let entries = number(0, SLOW_LOG_ENTRIES_MAX.into())?;
                change.slow_entries_max.replace(entries as u16).is_some()
            }
            _ => return Err(refused("can't set immutable config")),
        };
        if is_repeated {
            return Err(refused("duplicate parameter"));
        }
    }
    Ok(change)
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
