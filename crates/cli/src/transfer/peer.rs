//! Import source for a running server that speaks the Redis protocol; the keys are found with SCAN.
//!
//! Each value is read together with its TTL in one transaction. A collection that is too large for
//! one reply is read in pages under WATCH, and skipped if it changes meanwhile.

use std::io::{self, ErrorKind};

use super::{EXPIRING_FIELDS, Fate, Item, Transfer, database, unreadable, wall_time};
use crate::client::resp::{self, Pipelined};
use crate::client::{Port, RedisReply, Wire};
use ringlane_protocol::resp::restored;
use ringlane_types::ValueType;
use ringlane_types::key::{Database, KeyBuf};
use ringlane_types::time::{Deadline, Instant};

/// Elements in a page of a long collection.
const PAGE: usize = 200;

/// One database of a server.
struct Peer {
    wire: Wire,
    database: Database,
    /// The server is Ringlane, whose strings have client flags that DUMP returns.
    is_ringlane: bool,
    /// Fields of some of its hashes have TTLs of their own.
    has_expiring_fields: bool,
}

pub(super) fn read(port: Port<'_>, transfer: &mut Transfer<'_>) -> Result<(), String> {
    let failed = |error| unreadable(port, &error);
    let info =
        resp::open(port, 0).and_then(|mut it| demand(&mut it, &[b"INFO"])).map_err(failed)?.text();
    if info.contains("\nloading:1") {
        return Err(failed(io::Error::other("it is still loading")));
    }
    let databases: Vec<_> = info.lines().filter_map(keyspace_line).collect();
    transfer.expected += databases.iter().map(|(_, keys)| keys).sum::<u64>();
    for (number, keys) in databases {
        let database = match database(number) {
            Ok(database) => database,
            Err(fate) => {
                (0..keys).for_each(|_| transfer.count(fate.clone()));
                continue;
            }
        };
        let wire = resp::open(port, database.number()).map_err(failed)?;
        let is_ringlane = info.contains("\nringlane_version:");
        let has_expiring_fields = info.split([',', '\r']).any(counts_expiring_fields);
        let mut peer = Peer { wire, database, is_ringlane, has_expiring_fields };
        let mut cursor = b"0".to_vec();
        loop {
            let keys = peer.scan(&mut cursor).map_err(failed)?;
            for keys in keys.chunks(transfer.batch()) {
                transfer.pace(keys.len());
                transfer.deliver(peer.items(keys).map_err(failed)?)?;
            }
            if cursor == b"0" {
                break;
            }
        }
    }
    Ok(())
}

/// The number and the keys of a database, from `db0:keys=7,...`.
fn keyspace_line(line: &str) -> Option<(u64, u64)> {
    let (number, rest) = line.strip_prefix("db")?.split_once(":keys=")?;
    Some((number.parse().ok()?, rest.split(',').next()?.parse().ok()?))
}

/// Whether this part of such a line says that there are hashes whose fields expire, as Redis or Valkey puts it.
fn counts_expiring_fields(part: &str) -> bool {
    matches!(part.split_once('='), Some(("subexpiry" | "keys_with_volatile_items", count)) if count != "0")
}

/// Sends a command and returns its reply; an error reply becomes an `Err`.
fn demand(wire: &mut Wire, words: &[&[u8]]) -> io::Result<RedisReply> {
    match resp::ask(wire, words)? {
        RedisReply::Error(why) => Err(io::Error::other(why)),
        reply => Ok(reply),
    }
}

fn strings(reply: &RedisReply) -> impl Iterator<Item = Vec<u8>> {
    reply.list().iter().map(|string| string.bytes().to_vec())
}

impl Peer {
    /// Some keys; `cursor` moves on.
    fn scan(&mut self, cursor: &mut Vec<u8>) -> io::Result<Vec<Vec<u8>>> {
        let reply = demand(&mut self.wire, &[b"SCAN", cursor, b"COUNT", b"500"])?;
        let [next, keys] = reply.list() else { return Err(ErrorKind::InvalidData.into()) };
        *cursor = next.bytes().into();
        Ok(strings(keys).collect())
    }

    fn items(&mut self, keys: &[Vec<u8>]) -> io::Result<Vec<Result<Item, Fate>>> {
        let (mut commands, mut items, mut asked) = (Pipelined::default(), Vec::new(), Vec::new());
        keys.iter().for_each(|key| commands.push(&[b"TYPE", key]));
        for (key, reply) in keys.iter().zip(commands.ask(&mut self.wire)?) {
            let mut types = ValueType::ALL.iter().filter(|it| **it != ValueType::Stream);
            let Some(&value_type) = types.find(|it| it.name() == reply.text()) else {
                items.push(Err(match reply {
                    RedisReply::Error(why) => Fate::LeftOut(why),
                    _ if reply.bytes() == b"none" => Fate::Gone,
                    _ => Fate::LeftOut(format!("the type {} is not transferred", reply.text())),
                }));
                continue;
            };
            commands.push(&[b"MULTI"]);
            match value_type {
                ValueType::String if self.is_ringlane => commands.push(&[b"DUMP", key]),
                ValueType::String => commands.push(&[b"GET", key]),
                ValueType::List => commands.push(&[b"LRANGE", key, b"0", b"-1"]),
                ValueType::Stream => unreachable!("it is left out"),
                ValueType::Set => commands.push(&[b"SMEMBERS", key]),
                ValueType::Hash => commands.push(&[b"HGETALL", key]),
                ValueType::SortedSet => {
                    commands.push(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"])
                }
            }
            commands.push(&[b"PTTL", key]);
            commands.push(&[b"EXEC"]);
            asked.push((key, value_type));
        }
        // Before the question, so that no item lives longer here.
        let now = wall_time();
        for ((key, value_type), replies) in
            asked.into_iter().zip(commands.ask(&mut self.wire)?.chunks(4))
        {
            let (value, ttl) = match replies[3].list() {
                [value, ttl] => (value, ttl),
                _ => (&replies[3], &RedisReply::Nothing),
            };
            items.push(match value {
                RedisReply::Error(_) if value_type != ValueType::String => {
                    self.paged(key, value_type)?
                }
                RedisReply::Error(why) => Err(Fate::LeftOut(why.clone())),
                RedisReply::Bytes(value) => {
                    self.item(key, value_type, vec![value.clone()], (ttl, now))
                }
                _ => self.item(key, value_type, strings(value).collect(), (ttl, now)),
            });
        }
        for item in &mut items {
            if let Ok(hash @ Item { value_type: ValueType::Hash, .. }) = item
                && self.has_expiring_fields
                && self.loses_fields(hash)?
            {
                *item = Err(Fate::LeftOut(EXPIRING_FIELDS.into()));
            }
        }
        Ok(items)
    }

    /// Whether a field of a hash has a TTL, or has gone already.
    fn loses_fields(&mut self, hash: &Item) -> io::Result<bool> {
        let count = (hash.strings.len() / 2).to_string();
        let head = [b"HPTTL", &hash.key.bytes[..], b"FIELDS", count.as_bytes()];
        let fields = hash.strings.iter().step_by(2).map(Vec::as_slice);
        let ttls = resp::ask(&mut self.wire, &head.into_iter().chain(fields).collect::<Vec<_>>())?;
        Ok(ttls.list().is_empty() || ttls.list().iter().any(|ttl| *ttl != RedisReply::Number(-1)))
    }

    fn paged(&mut self, key: &[u8], value_type: ValueType) -> io::Result<Result<Item, Fate>> {
        demand(&mut self.wire, &[b"WATCH", key])?;
        let (mut all, mut cursor, count) = (Vec::new(), b"0".to_vec(), PAGE.to_string());
        let failure = loop {
            let [from, to] =
                [all.len(), all.len() + PAGE - 1].map(|at| at.to_string().into_bytes());
            let words: &[&[u8]] = match value_type {
                ValueType::List => &[b"LRANGE", key, &from, &to],
                ValueType::Set => &[b"SSCAN", key, &cursor, b"COUNT", count.as_bytes()],
                ValueType::Hash => &[b"HSCAN", key, &cursor, b"COUNT", count.as_bytes()],
                _ => &[b"ZSCAN", key, &cursor, b"COUNT", count.as_bytes()],
            };
            let reply = resp::ask(&mut self.wire, words)?;
            let (page, is_last) = match (&reply, reply.list()) {
                (RedisReply::Error(why), _) => break Some(why.clone()),
                (_, page) if value_type == ValueType::List => (&reply, page.len() < PAGE),
                (_, [next, page]) => {
                    cursor = next.bytes().into();
                    (page, cursor == b"0")
                }
                _ => return Err(ErrorKind::InvalidData.into()),
            };
            all.extend(strings(page));
            if is_last {
                break None;
            }
        };
        let (mut commands, now) = (Pipelined::default(), wall_time());
        commands.push(&[b"MULTI"]);
        commands.push(&[b"PTTL", key]);
        commands.push(&[b"EXEC"]);
        Ok(match (failure, commands.ask(&mut self.wire)?[2].list()) {
            (Some(why), _) => Err(Fate::LeftOut(why)),
            (None, [ttl]) => self.item(key, value_type, all, (ttl, now)),
            _ => Err(Fate::LeftOut("it changed while it was read".into())),
        })
    }

    /// Builds an item from the strings that the server sent and from its PTTL reply, obtained some
    /// time after `now`.
    fn item(
        &self,
        key: &[u8],
        value_type: ValueType,
        mut strings: Vec<Vec<u8>>,
        (ttl, now): (&RedisReply, Instant),
    ) -> Result<Item, Fate> {
        let senseless = || Fate::LeftOut("the reply is malformed".into());
        let deadline = match *ttl {
            RedisReply::Number(-1) => Deadline::NEVER,
            RedisReply::Number(millis @ 1..) => Deadline::from_ttl_millis(millis as u64, now),
            _ => return Err(Fate::Gone),
        };
        let mut flags = 0;
        if let (ValueType::String, true, [dump]) = (value_type, self.is_ringlane, &mut strings[..])
        {
            let (value, found) = restored(dump).ok_or_else(senseless)?;
            (*dump, flags) = (value.into(), found);
        }
        for pair in strings.chunks_exact_mut(2).filter(|_| value_type == ValueType::SortedSet) {
            let score: f64 = String::from_utf8_lossy(&pair[1]).parse().map_err(|_| senseless())?;
            pair[1] = score.to_le_bytes().into();
            pair.swap(0, 1);
        }
        let key = KeyBuf { database: self.database, bytes: key.into() };
        let item = Item { key, value_type, strings, flags, deadline };
        item.strings.len().is_multiple_of(item.width()).then_some(item).ok_or_else(senseless)
    }
}
