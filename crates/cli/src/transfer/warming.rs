//! `ringlane warm`: writes imported items to a running node as an ordinary client, without
//! overwriting existing keys.

use std::io;

use clap::Args;

use super::{Destination, Fate, Item, SourceArguments, wall_time};
use crate::client::resp::{self, Pipelined};
use crate::client::{Port, RedisReply, Wire};
use crate::dialling::Dialling;
use ringlane_protocol::resp::dumped;
use ringlane_types::ValueType;
use ringlane_types::key::{Database, KeyBuf};

/// Keys in a second, unless another rate is given.
const RATE: u32 = 10_000;
/// Elements that one command adds to a collection.
const ELEMENTS_AT_ONCE: usize = 500;

/// Which node is warmed, and with what.
#[derive(Args, Debug)]
pub(crate) struct WarmArguments {
    /// Client address of the node, or the path of its unix socket
    #[arg(long, value_name = "ADDR:PORT", default_value = "127.0.0.1:11211")]
    address: String,
    #[command(flatten)]
    dialling: Dialling,
    #[command(flatten)]
    source: SourceArguments,
}

struct Warming<'a> {
    port: Port<'a>,
    /// A connection to each database that was needed so far.
    wires: [Option<Wire>; Database::COUNT_MAX],
}

/// Runs the command and returns its output.
pub(crate) fn warm(arguments: &WarmArguments) -> Result<String, String> {
    let port = Port::Client(&arguments.address, &arguments.dialling);
    let mut warming = Warming { port, wires: Default::default() };
    // Better found out before the source is troubled.
    if let RedisReply::Error(why) = warming.with(Database::FIRST, |it| resp::ask(it, &[b"PING"]))?
        && why.starts_with("LOADING")
    {
        return Err(format!("{port} is loading a snapshot: try again when /health says ok"));
    }
    Ok(arguments.source.transfer(&mut warming, Some(RATE))?.0 + "\n")
}

impl Warming<'_> {
    /// Asks over the connection to a database. One that the node has closed as idle is opened again: no request does
    /// harm if it is made twice.
    fn with<T>(
        &mut self,
        database: Database,
        ask: impl Fn(&mut Wire) -> io::Result<T>,
    ) -> Result<T, String> {
        let (port, kept) = (self.port, &mut self.wires[database.index()]);
        let open = || resp::open(port, database.number());
        crate::client::exchange(port, kept, open, ask).map_err(|error| error.0)
    }
}

impl Destination for Warming<'_> {
    fn store(&mut self, items: &[Item]) -> Result<Vec<Fate>, String> {
        let is_string = |item: &Item| item.value_type == ValueType::String;
        let mut fates = Vec::new();
        for run in
            items.chunk_by(|a, b| is_string(a) && is_string(b) && a.key.database == b.key.database)
        {
            fates.extend(self.with(run[0].key.database, |wire| match is_string(&run[0]) {
                true => add_strings(wire, run),
                false => add_collection(wire, &run[0]).map(|fate| vec![fate]),
            })?);
        }
        Ok(fates)
    }

    fn has(&mut self, key: &KeyBuf) -> Result<bool, String> {
        let reply = self.with(key.database, |wire| resp::ask(wire, &[b"EXISTS", &key.bytes]))?;
        Ok(reply == RedisReply::Number(1))
    }
}

/// The milliseconds that an item has left: the node's clock may differ from this one.
fn millis_left(item: &Item) -> Option<String> {
    let left = item.deadline.as_millis().saturating_sub(wall_time().as_millis());
    (!item.deadline.is_never()).then(|| left.max(1).to_string())
}

fn add_strings(wire: &mut Wire, items: &[Item]) -> io::Result<Vec<Fate>> {
    let mut commands = Pipelined::default();
    for item in items {
        let (key, value) = (&item.key.bytes[..], &item.strings[0][..]);
        match (item.flags, millis_left(item)) {
            (0, None) => commands.push(&[b"SET", key, value, b"NX"]),
            (0, Some(left)) => commands.push(&[b"SET", key, value, b"NX", b"PX", left.as_bytes()]),
            // The only command of this protocol that takes client flags.
            (flags, left) => {
                let left = left.unwrap_or("0".into());
                commands.push(&[b"RESTORE", key, left.as_bytes(), &dumped(value, flags)]);
            }
        }
    }
    Ok(commands.ask(wire)?.into_iter().map(fate_of).collect())
}

/// Stores a collection in one transaction, which fails if a client writes its key first.
fn add_collection(wire: &mut Wire, item: &Item) -> io::Result<Fate> {
    let (key, mut commands) = (&item.key.bytes[..], Pipelined::default());
    commands.push(&[b"UNWATCH"]);
    commands.push(&[b"WATCH", key]);
    commands.push(&[b"EXISTS", key]);
    match commands.ask(wire)?.as_slice() {
        [_, RedisReply::Error(why), _] | [_, _, RedisReply::Error(why)] => {
            return Ok(Fate::LeftOut(why.clone()));
        }
        [_, _, RedisReply::Number(0)] => {}
        _ => return Ok(Fate::Present),
    }
    let name: &[u8] = match item.value_type {
        ValueType::List => b"RPUSH",
        ValueType::Stream => return Ok(Fate::LeftOut("the type stream is not transferred".into())),
        ValueType::Set => b"SADD",
        ValueType::Hash => b"HSET",
        _ => b"ZADD",
    };
    let score = |bytes: &[u8]| f64::from_le_bytes(bytes.try_into().expect("a score"));
    commands.push(&[b"MULTI"]);
    for part in item.strings.chunks(ELEMENTS_AT_ONCE * item.width()) {
        let mut part = part.to_vec();
        for string in part.iter_mut().step_by(2).filter(|_| item.value_type == ValueType::SortedSet)
        {
            *string = format!("{:e}", score(string)).into();
        }
        commands.push(
            &[name, key].into_iter().chain(part.iter().map(Vec::as_slice)).collect::<Vec<_>>(),
        );
    }
    millis_left(item).iter().for_each(|left| commands.push(&[b"PEXPIRE", key, left.as_bytes()]));
    commands.push(&[b"EXEC"]);
    let mut replies = commands.ask(wire)?;
    let last = replies.pop().expect("that to EXEC");
    let is_error = |reply: &&RedisReply| matches!(reply, RedisReply::Error(_));
    let Some(RedisReply::Error(why)) = replies.iter().chain(last.list()).find(is_error) else {
        return Ok(fate_of(last));
    };
    if !last.list().is_empty() {
        // Better a miss than a part of it.
        resp::ask(wire, &[b"DEL", key])?;
    }
    Ok(Fate::LeftOut(why.clone()))
}

fn fate_of(reply: RedisReply) -> Fate {
    match reply {
        RedisReply::Nothing => Fate::Present,
        RedisReply::Error(why) if why.starts_with("BUSYKEY") => Fate::Present,
        RedisReply::Error(why) => Fate::LeftOut(why),
        _ => Fate::Stored,
    }
}
