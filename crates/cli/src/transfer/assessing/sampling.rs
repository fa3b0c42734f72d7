//! Reads enough of a key to weigh it, without keeping the server busy for long.
//!
//! Of a string only the length is read. A small collection is read with DUMP. Of a large one, or if
//! DUMP fails, some elements stand for all.

use std::collections::BTreeMap;

use ringlane_rdb::Value;
use ringlane_types::ValueType;
use ringlane_types::key::KeyBuf;

use super::server::{Refusable, Server, checked};
use crate::client::RedisReply;
use crate::client::resp::Pipelined;
use crate::transfer::peer::{add_fields, item, undumped};
use crate::transfer::{Item, wall_time};

/// The most that is read of one key, by its size in Redis.
const READ_BYTES_MAX: u64 = 1 << 20;
/// The fewest and the most elements that stand for a collection.
const ELEMENTS_MIN: u64 = 2;
const ELEMENTS_MAX: u64 = 4096;
/// The places at which a list or a sorted set is read.
const PLACES: u64 = 16;
/// A longer string is weighed by this part of it.
const STRING_BYTES_MAX: u64 = 8 << 20;

/// A key that a scan has listed.
pub(super) struct Found {
    pub(super) key: KeyBuf,
    pub(super) value_type: ValueType,
    /// The reply to MEMORY USAGE.
    pub(super) redis_bytes: u64,
}

/// An item, or a part of one.
pub(super) struct Sample {
    pub(super) item: Item,
    /// How many times larger the whole is.
    pub(super) factor: f64,
    /// A stream's pending entries that `item` lacks.
    pub(super) pending: u64,
}

/// Returns early with the server's error.
macro_rules! granted {
    ($outcome:expr) => {
        match $outcome {
            Ok(value) => value,
            Err(why) => return Ok(Err(why)),
        }
    };
}

/// `None` if the key has gone.
pub(super) fn read(server: &mut Server<'_>, found: &Found) -> Refusable<Option<Sample>> {
    let key = &found.key.bytes[..];
    let counting = counting_command(found.value_type);
    let mut commands = Pipelined::default();
    commands.push(&[b"PTTL", key]);
    commands.push(&[counting, key]);
    if found.value_type != ValueType::String && found.redis_bytes <= READ_BYTES_MAX {
        commands.push(&[b"DUMP", key]);
    }
    let now = wall_time();
    let replies = commands.ask(server.wire()?)?;
    let ttl = granted!(checked(b"PTTL", &replies[0]));
    let Ok(item) = item(found.key.clone(), Default::default(), (ttl, now)) else {
        return Ok(Ok(None));
    };
    let mut sample = Sample { item, factor: 1.0, pending: 0 };
    if let Some(RedisReply::Bytes(payload)) = replies.get(2)
        && let Ok((value, _)) = undumped(payload)
    {
        sample.item.value = value;
        return Ok(Ok(Some(sample)));
    }
    let count = granted!(checked(counting, &replies[1]));
    let count = count.number().unwrap_or(0).unsigned_abs();
    let (value, taken) = granted!(part(server, found, count)?);
    if found.value_type == ValueType::Stream {
        sample.pending = granted!(pending_entries(server, key)?);
    }
    sample.item.value = value;
    sample.factor = count.max(1) as f64 / taken.max(1) as f64;
    Ok(Ok(Some(sample).filter(|it| !it.item.value.is_void())))
}

fn counting_command(value_type: ValueType) -> &'static [u8] {
    match value_type {
        ValueType::String => b"STRLEN",
        ValueType::List => b"LLEN",
        ValueType::Set => b"SCARD",
        ValueType::Hash => b"HLEN",
        ValueType::SortedSet => b"ZCARD",
        ValueType::Stream => b"XLEN",
        ValueType::Json | ValueType::Bloom => b"EXISTS",
    }
}

/// Some of the `count` bytes or elements of a key, and their number.
fn part(server: &mut Server<'_>, found: &Found, count: u64) -> Refusable<(Value, u64)> {
    let key = &found.key.bytes[..];
    let wanted = count.saturating_mul(READ_BYTES_MAX) / found.redis_bytes;
    let wanted = wanted.clamp(ELEMENTS_MIN, ELEMENTS_MAX);
    let number = wanted.to_string().into_bytes();
    let mut value = Value::new(found.value_type);
    let taken = match found.value_type {
        ValueType::String => {
            value.content = vec![0; count.min(STRING_BYTES_MAX) as usize];
            value.content.len()
        }
        ValueType::List => {
            for [from, to] in runs(count, wanted) {
                let page = granted!(server.ask(&[b"LRANGE", key, &from, &to])?);
                page.list().iter().for_each(|element| value.push(element.bytes()));
            }
            value.strings().count()
        }
        ValueType::Set => {
            let members = granted!(server.ask(&[b"SRANDMEMBER", key, &number])?);
            members.list().iter().for_each(|member| value.push(member.bytes()));
            members.list().len()
        }
        ValueType::Hash => {
            let reply = granted!(server.ask(&[b"HRANDFIELD", key, &number, b"WITHVALUES"])?);
            let pairs = Vec::from_iter(pairs(&reply));
            granted!(add_fields(server.wire()?, key, &pairs, &mut value)?);
            pairs.len()
        }
        ValueType::SortedSet => {
            // Members that share a score take more memory, and only neighbours show how many do.
            let mut pages = Vec::new();
            for [from, to] in runs(count, wanted) {
                pages.push(granted!(server.ask(&[b"ZRANGE", key, &from, &to, b"WITHSCORES"])?));
            }
            // A copy gets the highest score first, which decides how well its blocks are filled.
            let mut pairs = Vec::from_iter(pages.iter().flat_map(pairs));
            pairs.reverse();
            pairs.iter().flat_map(|[member, score]| [score, member]).for_each(|it| value.push(it));
            pairs.len()
        }
        ValueType::Stream => return both_ends(server, key, wanted),
        ValueType::Json | ValueType::Bloom => {
            let text = granted!(server.ask(&[b"JSON.GET", key])?);
            value = granted!(Value::json(text.bytes()));
            1
        }
    };
    Ok(Ok((value, taken as u64)))
}

/// The first and last positions of evenly spread runs, which hold about `wanted` of `count` elements.
fn runs(count: u64, wanted: u64) -> impl Iterator<Item = [Vec<u8>; 2]> {
    let places = if wanted >= count { 1 } else { wanted.min(PLACES) };
    (0..places).map(move |place| {
        let first = count / places * place;
        [first, first + wanted / places - 1].map(|it| it.to_string().into_bytes())
    })
}

fn pairs(reply: &RedisReply) -> impl Iterator<Item = [&[u8]; 2]> {
    reply.list().as_chunks::<2>().0.iter().map(|pair| [pair[0].bytes(), pair[1].bytes()])
}

/// A stream of the oldest and the newest entries, and their number.
fn both_ends(server: &mut Server<'_>, key: &[u8], wanted: u64) -> Refusable<(Value, u64)> {
    let half = wanted.div_ceil(2).to_string().into_bytes();
    let oldest = granted!(server.ask(&[b"XRANGE", key, b"-", b"+", b"COUNT", &half])?);
    let newest = granted!(server.ask(&[b"XREVRANGE", key, b"+", b"-", b"COUNT", &half])?);
    let entries = oldest.list().iter().chain(newest.list()).filter_map(|entry| {
        let [id, strings] = entry.list() else { return None };
        let id = id.text();
        let (millis, sequence) = id.split_once('-')?;
        let strings = Vec::from_iter(strings.list().iter().map(RedisReply::bytes));
        Some(([millis.parse().ok()?, sequence.parse().ok()?], strings))
    });
    let entries = BTreeMap::from_iter(entries);
    Ok(Ok((ringlane_rdb::stream_of(&entries), entries.len() as u64)))
}

fn pending_entries(server: &mut Server<'_>, key: &[u8]) -> Refusable<u64> {
    let groups = granted!(server.ask(&[b"XINFO", b"GROUPS", key])?);
    let fields = groups.list().iter().flat_map(|group| group.list().as_chunks::<2>().0.iter());
    let counts = fields.filter(|it| it[0].bytes() == b"pending").filter_map(|it| it[1].number());
    Ok(Ok(counts.fold(0, |all, it| all.saturating_add(it.unsigned_abs()))))
}
