//! Reads keys from a running server that speaks the Redis protocol.
//!
//! Each value is read with DUMP, together with its TTL in one transaction. If the server refuses
//! that, or its payload has an unknown encoding, the value is read in pages under WATCH, and skipped
//! if it changes meanwhile.

use std::io::{self, ErrorKind};
use std::time::Duration;

use super::{Fate, Item, expansion_max, wall_time};
use crate::client::resp::{self, Pipelined};
use crate::client::{Port, RedisReply, Wire};
use ringlane_rdb::{BINARY_JSON, Field, RdbFault, Value, read_payload};
use ringlane_types::ValueType;
use ringlane_types::dump::{self, Dumped};
use ringlane_types::key::KeyBuf;
use ringlane_types::time::{Deadline, Instant};

/// Elements in a page of a long collection.
const PAGE: usize = 200;
/// The reply timeout, which allows for the largest values.
const PATIENCE: Duration = Duration::from_secs(60);

/// A connection to database 0, on which a replica in a Redis Cluster serves its primary's keys.
pub(super) fn open(port: Port<'_>) -> io::Result<Wire> {
    let mut wire = resp::open_with(port, 0, PATIENCE)?;
    // Other servers refuse it.
    resp::ask(&mut wire, &[b"READONLY"])?;
    Ok(wire)
}

/// The number and the keys of a database, from `db0:keys=7,...`.
pub(super) fn keyspace_line(line: &str) -> Option<(u64, u64)> {
    let (number, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
    Some((number.parse().ok()?, rest.split(',').next()?.parse().ok()?))
}

/// Sends a command and returns its reply; an error reply becomes an `Err`.
pub(super) fn demand(wire: &mut Wire, words: &[&[u8]]) -> io::Result<RedisReply> {
    match resp::ask(wire, words)? {
        RedisReply::Error(why) => Err(io::Error::other(why)),
        reply => Ok(reply),
    }
}

/// Some keys; `cursor` moves on.
pub(super) fn scan(wire: &mut Wire, cursor: &mut Vec<u8>) -> io::Result<Vec<Vec<u8>>> {
    let reply = demand(wire, &[b"SCAN", cursor, b"COUNT", b"500"])?;
    let [next, keys] = reply.list() else { return Err(ErrorKind::InvalidData.into()) };
    *cursor = next.bytes().into();
    Ok(keys.list().iter().map(|key| key.bytes().to_vec()).collect())
}

/// Reads keys, and keeps what `reduce` makes of each item as soon as it has arrived.
pub(super) fn items<T>(
    wire: &mut Wire,
    keys: Vec<KeyBuf>,
    reduce: impl Fn(Result<Item, Fate>) -> T,
) -> io::Result<Vec<T>> {
    let mut commands = Pipelined::default();
    for key in &keys {
        commands.push(&[b"MULTI"]);
        commands.push(&[b"DUMP", &key.bytes]);
        commands.push(&[b"PTTL", &key.bytes]);
        commands.push(&[b"EXEC"]);
    }
    // Before the question, so that no item lives longer here.
    let now = wall_time();
    let (mut replies, mut outcomes) = (commands.replies(wire), Vec::new());
    for key in keys {
        let replies = replies.by_ref().take(4).collect::<io::Result<Vec<_>>>()?;
        outcomes.push(match replies[3].list() {
            [RedisReply::Nothing, _] => Ok(reduce(Err(Fate::Gone))),
            [RedisReply::Bytes(payload), ttl] => match undumped(payload) {
                Ok(value) => Ok(reduce(item(key, value, (ttl, now)))),
                Err(RdbFault::Unsupported(why)) if why == BINARY_JSON => Err((key, why)),
                Err(RdbFault::Unsupported(why)) => Ok(reduce(Err(Fate::LeftOut(why)))),
                Err(fault) => Err((key, fault.to_string())),
            },
            inner => {
                let why = replies.iter().chain(inner).find_map(|reply| match reply {
                    RedisReply::Error(why) => Some(why.as_str()),
                    _ => None,
                });
                Err((key, why.unwrap_or("the reply is malformed").into()))
            }
        });
    }
    drop(replies);
    let in_pages = |outcome: Result<T, (KeyBuf, String)>| {
        outcome.or_else(|(key, why)| paged(wire, key, &why).map(&reduce))
    };
    outcomes.into_iter().map(in_pages).collect()
}

/// The value and the client flags in a payload of Ringlane or of Redis.
pub(super) fn undumped(payload: &[u8]) -> Result<(Value, u32), RdbFault> {
    Ok(match dump::read(payload) {
        Some((bytes, Dumped::String(flags))) => (Value::string(bytes.into()), flags),
        Some((strings, Dumped::Collection(value_type))) => {
            (Value { value_type, content: strings.into() }, 0)
        }
        None => (read_payload(payload, expansion_max(payload.len() as u64))?, 0),
    })
}

/// Builds an item from a value with its client flags, and from a PTTL reply that was obtained some
/// time after `now`.
pub(super) fn item(
    key: KeyBuf,
    (value, flags): (Value, u32),
    (ttl, now): (&RedisReply, Instant),
) -> Result<Item, Fate> {
    let deadline = match *ttl {
        RedisReply::Number(-1) => Deadline::NEVER,
        RedisReply::Number(millis @ 1..) => Deadline::from_ttl_millis(millis as u64, now),
        RedisReply::Number(_) => return Err(Fate::Gone),
        RedisReply::Error(ref why) => return Err(Fate::LeftOut(why.clone())),
        _ => return Err(Fate::LeftOut("the reply to PTTL is malformed".into())),
    };
    Ok(Item { key, value, flags, deadline })
}

/// Reads a key whose DUMP has failed for the reason `why`.
fn paged(wire: &mut Wire, key: KeyBuf, why: &str) -> io::Result<Result<Item, Fate>> {
    if let RedisReply::Error(why) = resp::ask(wire, &[b"WATCH", &key.bytes])? {
        return Ok(Err(Fate::LeftOut(why)));
    }
    let name = match resp::ask(wire, &[b"TYPE", &key.bytes])? {
        RedisReply::Error(why) => {
            resp::ask(wire, &[b"UNWATCH"])?;
            return Ok(Err(Fate::LeftOut(why)));
        }
        name => name.text(),
    };
    let value = match ValueType::ALL.into_iter().find(|it| it.name() == name) {
        None if name == "none" => Err(Fate::Gone),
        None => Err(Fate::LeftOut(format!("the type {name} is not supported"))),
        Some(ValueType::Stream) if why.contains("--max-item-size") => {
            Err(Fate::LeftOut("the stream needs a higher --max-item-size on the peer".into()))
        }
        Some(ValueType::Stream) => Err(Fate::LeftOut(format!("a stream needs DUMP: {why}"))),
        Some(ValueType::Bloom) => Err(Fate::LeftOut(format!("a Bloom filter needs DUMP: {why}"))),
        Some(ValueType::Json) => match resp::ask(wire, &[b"JSON.GET", &key.bytes])? {
            RedisReply::Bytes(text) => Value::json(&text).map_err(Fate::LeftOut),
            RedisReply::Error(why) => Err(Fate::LeftOut(why)),
            _ => Err(Fate::Gone),
        },
        Some(ValueType::String) => match resp::ask(wire, &[b"GET", &key.bytes])? {
            RedisReply::Bytes(bytes) => Ok(Value::string(bytes)),
            RedisReply::Error(why) => Err(Fate::LeftOut(why)),
            _ => Err(Fate::Gone),
        },
        Some(value_type) => pages(wire, &key.bytes, value_type)?.map_err(Fate::LeftOut),
    };
    let (mut commands, now) = (Pipelined::default(), wall_time());
    commands.push(&[b"MULTI"]);
    commands.push(&[b"PTTL", &key.bytes]);
    commands.push(&[b"EXEC"]);
    Ok(match (value, &commands.ask(wire)?[..]) {
        (Err(Fate::LeftOut(why)), _) => Err(Fate::LeftOut(why)),
        (value, [_, _, RedisReply::List(ttl)]) if ttl.len() == 1 => {
            value.and_then(|value| item(key, (value, 0), (&ttl[0], now)))
        }
        (_, [RedisReply::Error(why), ..] | [_, RedisReply::Error(why), _]) => {
            Err(Fate::LeftOut(why.clone()))
        }
        (Err(fate), _) => Err(fate),
        _ => Err(Fate::LeftOut("it changed while it was read".into())),
    })
}

/// Reads a list, set, hash or sorted set. The inner error is the server's.
fn pages(wire: &mut Wire, key: &[u8], value_type: ValueType) -> io::Result<Result<Value, String>> {
    let (mut value, mut cursor, count) = (Value::new(value_type), b"0".to_vec(), PAGE.to_string());
    // A scan may repeat an element.
    let mut fields = std::collections::HashSet::new();
    for first in (0..).step_by(PAGE) {
        let [from, to] = [first, first + PAGE - 1].map(|at| at.to_string().into_bytes());
        let words: &[&[u8]] = match value_type {
            ValueType::List => &[b"LRANGE", key, &from, &to],
            ValueType::Set => &[b"SSCAN", key, &cursor, b"COUNT", count.as_bytes()],
            ValueType::Hash => &[b"HSCAN", key, &cursor, b"COUNT", count.as_bytes()],
            _ => &[b"ZSCAN", key, &cursor, b"COUNT", count.as_bytes()],
        };
        let reply = resp::ask(wire, words)?;
        let (page, is_last) = match (&reply, reply.list()) {
            (RedisReply::Error(why), _) => return Ok(Err(why.clone())),
            (_, page) if value_type == ValueType::List => (page, page.len() < PAGE),
            (_, [next, page]) => {
                cursor = next.bytes().into();
                (page.list(), cursor == b"0")
            }
            _ => return Err(ErrorKind::InvalidData.into()),
        };
        let pairs = page.as_chunks::<2>().0.iter().map(|pair| [pair[0].bytes(), pair[1].bytes()]);
        match value_type {
            ValueType::Hash => {
                let new: Vec<_> = pairs.filter(|[name, _]| fields.insert(name.to_vec())).collect();
                if let Err(why) = add_fields(wire, key, &new, &mut value)? {
                    return Ok(Err(why));
                }
            }
            ValueType::SortedSet => {
                pairs.flat_map(|[member, score]| [score, member]).for_each(|it| value.push(it));
            }
            _ => page.iter().for_each(|element| value.push(element.bytes())),
        }
        if is_last {
            break;
        }
    }
    Ok(Ok(value))
}

/// Adds the fields of one page to a hash, with their deadlines. The inner error is the server's.
pub(super) fn add_fields(
    wire: &mut Wire,
    key: &[u8],
    pairs: &[[&[u8]; 2]],
    hash: &mut Value,
) -> io::Result<Result<(), String>> {
    if pairs.is_empty() {
        return Ok(Ok(()));
    }
    let count = pairs.len().to_string();
    let head = [b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()];
    let words: Vec<_> = head.into_iter().chain(pairs.iter().map(|[name, _]| *name)).collect();
    let times = match resp::ask(wire, &words)? {
        RedisReply::Error(why) if !why.starts_with("ERR unknown command") => return Ok(Err(why)),
        times => times,
    };
    for (index, &[name, value]) in pairs.iter().enumerate() {
        // -1 is a field without a deadline, and -2 one that has expired since it was read.
        let time = times.list().get(index).and_then(RedisReply::number).unwrap_or(-1);
        if time != -2 {
            hash.push_field(Field { name, value, deadline: time.try_into().ok() });
        }
    }
    Ok(Ok(()))
}
