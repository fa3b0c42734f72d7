//! Import source for a running memcached: `lru_crawler metadump` lists the keys, and `mg` reads
//! each item without counting as an access.
//!
//! All keys are listed first. The crawler holds locks while it waits for its reader, so it must not
//! be delayed by the rate limit, and least of all by an `mg` that needs one of those locks.

use std::io::{self, ErrorKind};
use std::time::Duration;

use base64ct::{Base64, Encoding};
use percent_encoding::percent_decode_str;

use super::tally::STALE;
use super::{Fate, Item, Transfer, unreadable, wall_time};
use crate::client::{Port, Wire, read_bytes, read_line, send, text};
use ringlane_rdb::Value;
use ringlane_types::key::{Database, KeyBuf};
use ringlane_types::time::{Deadline, Instant};

/// Longest wait for the next line: the crawler may pass many empty buckets.
const PATIENCE: Duration = Duration::from_secs(60);
/// How often, and how far apart, a crawler is asked that has other work.
const ATTEMPTS: u32 = 300;
const ATTEMPT_EVERY: Duration = Duration::from_millis(200);

pub(super) fn read(port: Port<'_>, transfer: &mut Transfer<'_>) -> Result<(), String> {
    let failed = |error| unreadable(port, &error);
    let keys = text::open(port, PATIENCE).and_then(|mut wire| list(&mut wire)).map_err(failed)?;
    transfer.expected += keys.len() as u64;
    let mut wire = text::open(port, PATIENCE).map_err(failed)?;
    for keys in keys.chunks(transfer.batch()) {
        transfer.pace(keys.len());
        let items = items(&mut wire, keys).map_err(failed)?;
        transfer.deliver_named(0, keys.iter().map(Vec::as_slice).zip(items))?;
    }
    Ok(())
}

/// All keys, each once.
fn list(wire: &mut Wire) -> io::Result<Vec<Vec<u8>>> {
    // A walk of the hash table misses no key that is used meanwhile; older releases only walk their lists.
    let (mut classes, mut line) = ("hash", String::new());
    for _ in 0..ATTEMPTS {
        send(wire, format!("lru_crawler metadump {classes}\r\n").as_bytes())?;
        line = read_line(wire)?;
        match line.split(' ').next() {
            Some("BADCLASS") if classes == "hash" => classes = "all",
            Some("BUSY") => std::thread::sleep(ATTEMPT_EVERY),
            _ => break,
        }
    }
    let mut keys = Vec::new();
    while line != "END" {
        match line.split(' ').next().and_then(|word| word.strip_prefix("key=")) {
            Some(key) => keys.push(percent_decode_str(key).collect()),
            None if line == "OK" => {}
            None if line.starts_with('-') => return Err(ErrorKind::InvalidData.into()),
            None => {
                return Err(io::Error::other(format!(
                    "it replied to lru_crawler metadump with {line}"
                )));
            }
        }
        line = read_line(wire)?;
    }
    keys.sort_unstable();
    keys.dedup();
    Ok(keys)
}

fn items(wire: &mut Wire, keys: &[Vec<u8>]) -> io::Result<Vec<Result<Item, Fate>>> {
    let request = |key: &Vec<u8>| match str::from_utf8(key) {
        Ok(key) if key.bytes().all(|byte| byte > b' ') => format!("mg {key} v f t u\r\n"),
        _ => format!("mg {} b v f t u\r\n", Base64::encode_string(key)),
    };
    let now = wall_time();
    send(wire, keys.iter().map(request).collect::<String>().as_bytes())?;
    keys.iter().map(|key| item(wire, key, now)).collect()
}

/// Reads the reply to `mg`.
fn item(wire: &mut Wire, key: &[u8], now: Instant) -> io::Result<Result<Item, Fate>> {
    let line = read_line(wire)?;
    let words: Vec<_> = line.split(' ').collect();
    let number =
        |letter| words.iter().find_map(|word| word.strip_prefix(letter)?.parse::<i64>().ok());
    let (bytes, flags, ttl) = match (&words[..], number('f'), number('t')) {
        (["VA", bytes, ..], Some(flags), Some(ttl)) => (bytes.parse(), flags as u32, ttl),
        (["EN", ..], ..) => return Ok(Err(Fate::Gone)),
        (["CLIENT_ERROR" | "SERVER_ERROR", ..], ..) => return Ok(Err(Fate::LeftOut(line.clone()))),
        _ => {
            return Err(io::Error::other("it has no meta commands, which came with memcached 1.6"));
        }
    };
    let value = read_bytes(wire, bytes.map_err(|_| ErrorKind::InvalidData)?)?;
    read_line(wire)?;
    if words.iter().any(|word| matches!(*word, "X" | "W" | "Z")) {
        return Ok(Err(Fate::LeftOut(STALE.into())));
    }
    Ok(Ok(Item {
        key: KeyBuf { database: Database::FIRST, bytes: key.into() },
        value: Value::string(value),
        flags,
        deadline: match u64::try_from(ttl) {
            // Its clock counts whole seconds, of which one has begun.
            Ok(seconds) => Deadline::at(now.after(Duration::from_secs(seconds.saturating_sub(1)))),
            Err(_) => Deadline::NEVER,
        },
    }))
}
