//! Import source for a running server that speaks the Redis protocol; the keys are found with SCAN.
//!
//! Each value is read with DUMP, together with its TTL in one transaction. If the server refuses
//! that, or its payload has an unknown encoding, the value is read in pages under WATCH, and skipped
//! if it changes meanwhile.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use super::{Fate, Item, Transfer, database, expansion_max, unreadable, wall_time};
use crate::client::resp::{self, Pipelined};
use crate::client::{Port, RedisReply, Wire};
use ringlane_rdb::{Field, RdbFault, Value, read_payload};
use ringlane_types::ValueType;
use ringlane_types::dump::{self, Dumped};
use ringlane_types::key::{Database, KeyBuf};
use ringlane_types::time::{Deadline, Instant};

/// Elements in a page of a long collection.
const PAGE: usize = 200;

pub(super) fn read(port: Port<'_>, transfer: &mut Transfer<'_>) -> Result<(), String> {
    let failed = |error| unreadable(port, &error);
    let mut wire = resp::open(port, 0).map_err(failed)?;
    let info = demand(&mut wire, &[b"INFO"]).map_err(failed)?.text();
    if info.contains("\nloading:1") {
        return Err(failed(io::Error::other("it is still loading")));
    }
    let libraries = resp::ask(&mut wire, &[b"FUNCTION", b"LIST", b"WITHCODE"]).map_err(failed)?;
    deliver_libraries(&libraries, transfer)?;
    let mut databases = BTreeMap::from_iter(info.lines().filter_map(keyspace_line));
    // INFO shows only the keys of one node, while SCAN covers its cluster.
    if info.contains("\nringlane_version:") {
        for number in 0..Database::COUNT_MAX as u64 {
            let reply = resp::ask(&mut wire, &[b"SELECT", number.to_string().as_bytes()])
                .map_err(failed)?;
            if number == 0 || !matches!(reply, RedisReply::Error(_)) {
                databases.entry(number).or_default();
            }
        }
    }
    transfer.expected += databases.values().sum::<u64>();
    for number in databases.into_keys() {
        let mut wire = resp::open(port, 0).map_err(failed)?;
        select(&mut wire, number).map_err(failed)?;
        let mut cursor = b"0".to_vec();
        loop {
            let names = scan(&mut wire, &mut cursor).map_err(failed)?;
            for names in names.chunks(transfer.batch()) {
                transfer.pace(names.len());
                let items = match database(number) {
                    Ok(database) => {
                        let key = |name: &Vec<u8>| KeyBuf { database, bytes: name.clone() };
                        items(&mut wire, names.iter().map(key).collect()).map_err(failed)?
                    }
                    Err(why) => names.iter().map(|_| Err(Fate::LeftOut(why.clone()))).collect(),
                };
                transfer.deliver_named(number, names.iter().map(Vec::as_slice).zip(items))?;
            }
            if cursor == b"0" {
                break;
            }
        }
    }
    Ok(())
}

/// Delivers the libraries in the reply to FUNCTION LIST.
fn deliver_libraries(reply: &RedisReply, transfer: &mut Transfer<'_>) -> Result<(), String> {
    // Other errors say that the server has no functions.
    if let RedisReply::Error(why) = reply
        && why.starts_with("NOPERM")
    {
        let why = "the user of --peer-login-file may not run FUNCTION LIST";
        transfer.tally.count_library("*", Fate::LeftOut(why.into()));
    }
    let pairs = reply.list().iter().flat_map(|library| library.list().chunks_exact(2));
    let mut codes = pairs.filter(|pair| pair[0].bytes() == b"library_code");
    codes.try_for_each(|pair| transfer.deliver_library(pair[1].bytes()))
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

/// Chooses the database of a new connection.
fn select(wire: &mut Wire, number: u64) -> io::Result<()> {
    if number != 0 {
        demand(wire, &[b"SELECT", number.to_string().as_bytes()])?;
    }
    Ok(())
}

/// Some keys; `cursor` moves on.
fn scan(wire: &mut Wire, cursor: &mut Vec<u8>) -> io::Result<Vec<Vec<u8>>> {
    let reply = demand(wire, &[b"SCAN", cursor, b"COUNT", b"500"])?;
    let [next, keys] = reply.list() else { return Err(ErrorKind::InvalidData.into()) };
    *cursor = next.bytes().into();
    Ok(keys.list().iter().map(|key| key.bytes().to_vec()).collect())
}

fn items(wire: &mut Wire, keys: Vec<KeyBuf>) -> io::Result<Vec<Result<Item, Fate>>> {
    let mut commands = Pipelined::default();
    for key in &keys {
        commands.push(&[b"MULTI"]);
        commands.push(&[b"DUMP", &key.bytes]);
        commands.push(&[b"PTTL", &key.bytes]);
        commands.push(&[b"EXEC"]);
    }
    // Before the question, so that no item lives longer here.
    let now = wall_time();
    let replies = commands.ask(wire)?;
    let item = |(key, replies): (KeyBuf, &[RedisReply])| match replies[3].list() {
        [RedisReply::Nothing, _] => Ok(Err(Fate::Gone)),
        [RedisReply::Bytes(payload), ttl] => match undumped(payload) {
            Ok(value) => Ok(item(key, value, (ttl, now))),
            Err(RdbFault::Unsupported(why)) => Ok(Err(Fate::LeftOut(why))),
            Err(fault) => paged(wire, key, &fault.to_string()),
        },
        inner => {
            let why = replies.iter().chain(inner).find_map(|reply| match reply {
                RedisReply::Error(why) => Some(why.as_str()),
                _ => None,
            });
            paged(wire, key, why.unwrap_or("the reply is malformed"))
        }
    };
    keys.into_iter().zip(replies.chunks(4)).map(item).collect()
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
        _ => return Err(Fate::Gone),
    };
    Ok(Item { key, value, flags, deadline })
}

/// Reads a key whose DUMP has failed for the reason `why`.
fn paged(wire: &mut Wire, key: KeyBuf, why: &str) -> io::Result<Result<Item, Fate>> {
    if let RedisReply::Error(why) = resp::ask(wire, &[b"WATCH", &key.bytes])? {
        return Ok(Err(Fate::LeftOut(why)));
    }
    let name = resp::ask(wire, &[b"TYPE", &key.bytes])?.text();
    let value = match ValueType::ALL.into_iter().find(|it| it.name() == name) {
        None if name == "none" => Err(Fate::Gone),
        None => Err(Fate::LeftOut(format!("the type {name} is not supported"))),
        Some(ValueType::Stream) if why.contains("--max-item-size") => {
            Err(Fate::LeftOut("the stream needs a higher --max-item-size on the peer".into()))
        }
        Some(ValueType::Stream) => Err(Fate::LeftOut(format!("a stream needs DUMP: {why}"))),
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
    Ok(match (value, commands.ask(wire)?[2].list()) {
        (Err(fate), _) => Err(fate),
        (Ok(value), [ttl]) => item(key, (value, 0), (ttl, now)),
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
        let pairs = page.chunks_exact(2).map(|pair| [pair[0].bytes(), pair[1].bytes()]);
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
fn add_fields(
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
