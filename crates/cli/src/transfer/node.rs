//! A running node as the destination of a transfer. It is written to as by an ordinary client, and
//! no existing key is overwritten.

use std::io;
use std::time::Duration;

use super::{Destination, Fate, Item, libraries, wall_time};
use crate::client::resp::{self, Pipelined};
use crate::client::{Port, RedisReply, Wire};
use ringlane_types::ValueType;
use ringlane_types::data::DataWriter;
use ringlane_types::dump::{self, Dumped};
use ringlane_types::key::{Database, KeyBuf};

/// Elements that one command adds to a collection, and the size at which it ends sooner.
const ELEMENTS_AT_ONCE: usize = 500;
const BYTES_AT_ONCE: usize = 256 << 10;
/// A longer item travels alone, since the node may refuse it and close the connection.
const SHORT_BYTES: usize = 64 << 10;
/// The reply timeout, which allows for the largest values.
const PATIENCE: Duration = Duration::from_secs(60);

/// A node, and the connections to it.
pub(super) struct Node<'a> {
    pub(super) port: Port<'a>,
    /// A connection to each database that was needed so far.
    wires: [Option<Wire>; Database::COUNT_MAX],
    /// For each database that was checked, why it cannot be used.
    checked: [Option<Result<(), String>>; Database::COUNT_MAX],
}

impl<'a> Node<'a> {
    pub(super) fn new(port: Port<'a>) -> Self {
        Self { port, wires: Default::default(), checked: Default::default() }
    }

    /// Asks over the connection to a database. One that the node has closed as idle is opened again: no request does
    /// harm if it is made twice.
    pub(super) fn with<T>(
        &mut self,
        database: Database,
        ask: impl Fn(&mut Wire) -> io::Result<T>,
    ) -> Result<T, String> {
        let (port, kept) = (self.port, &mut self.wires[database.index()]);
        let open = || resp::open_with(port, database.number(), PATIENCE);
        crate::client::exchange(port, kept, open, ask).map_err(|error| error.0)
    }

    /// Says so if the node would give a TTL to keys without one. `None` if this user may not ask.
    pub(super) fn default_ttl_warning(&mut self) -> Result<Option<String>, String> {
        let ask = |wire: &mut Wire| resp::ask(wire, &[b"CONFIG", b"GET", b"default-ttl"]);
        let seconds = self.with(Database::FIRST, ask)?.list().get(1).map(RedisReply::text);
        let seconds = seconds.and_then(|it| it.parse::<u64>().ok()).filter(|it| *it > 0);
        Ok(seconds.map(|seconds| {
            format!(
                "{} has --default-ttl, so keys without a TTL expire after {seconds} s",
                self.port
            )
        }))
    }

    /// Sends commands that must not be repeated.
    pub(super) fn execute_once(
        &mut self,
        database: Database,
        commands: &mut Pipelined,
    ) -> Result<Vec<RedisReply>, String> {
        self.with(database, |wire| resp::ask(wire, &[b"PING"]))?;
        let wire = self.wires[database.index()].as_mut().expect("it has just replied");
        commands.ask(wire).map_err(|error| {
            let limits =
                "it may have stopped, or a command exceeds --max-item-size or --query-buffer";
            format!("the connection to {} is lost ({error}): {limits}", self.port)
        })
    }

    /// The inner error says why the node refuses a database.
    pub(super) fn check(&mut self, database: Database) -> Result<Result<(), String>, String> {
        if database == Database::FIRST {
            return Ok(Ok(()));
        }
        if let Some(outcome) = &self.checked[database.index()] {
            return Ok(outcome.clone());
        }
        let replies = self.with(Database::FIRST, |wire| {
            let mut commands = Pipelined::default();
            commands.push(&[b"SELECT", database.number().to_string().as_bytes()]);
            commands.push(&[b"SELECT", b"0"]);
            commands.ask(wire)
        })?;
        let outcome =
            if let RedisReply::Error(why) = &replies[0] { Err(advised(why)) } else { Ok(()) };
        Ok(self.checked[database.index()].insert(outcome).clone())
    }
}

impl Destination for Node<'_> {
    fn store(&mut self, items: &[Item]) -> Result<Vec<Fate>, String> {
        let is_short = |item: &Item| item.value.content.len() <= SHORT_BYTES;
        let mut fates = Vec::new();
        for run in
            items.chunk_by(|a, b| is_short(a) && is_short(b) && a.key.database == b.key.database)
        {
            let database = run[0].key.database;
            if let Err(why) = self.check(database)? {
                fates.extend(run.iter().map(|_| Fate::LeftOut(why.clone())));
            } else if !is_short(&run[0]) && adding_command(&run[0]).is_some() {
                fates.push(self.with(database, |wire| add_elements(wire, &run[0]))?);
            } else {
                for (item, fate) in run.iter().zip(self.with(database, |it| add_whole(it, run))?) {
                    // The user may lack RESTORE, or the limit of a value may be very low.
                    let has_other_way =
                        matches!(fate, Fate::LeftOut(_)) && adding_command(item).is_some();
                    fates.push(match has_other_way {
                        true => self.with(database, |wire| add_elements(wire, item))?,
                        false => fate,
                    });
                }
            }
        }
        Ok(fates)
    }

    fn store_library(&mut self, code: &[u8]) -> Result<Fate, String> {
        let load = |wire: &mut Wire| resp::ask(wire, &[b"FUNCTION", b"LOAD", code]);
        Ok(match self.with(Database::FIRST, load)? {
            RedisReply::Error(why) if why.starts_with("ERR Library") && why.ends_with("exists") => {
                let list = |wire: &mut Wire| resp::ask(wire, &[b"FUNCTION", b"LIST", b"WITHCODE"]);
                match self.with(Database::FIRST, list)? {
                    RedisReply::Error(refusal) => Fate::LeftOut(format!("{why}, and {refusal}")),
                    all if libraries::listed_codes(&all).any(|it| it == code) => Fate::Present,
                    _ => Fate::LeftOut("the node has other code under this name".into()),
                }
            }
            reply => fate_of(reply),
        })
    }

    fn has(&mut self, key: &KeyBuf) -> Result<bool, String> {
        let reply = self.with(key.database, |wire| resp::ask(wire, &[b"EXISTS", &key.bytes]))?;
        Ok(reply == RedisReply::Number(1))
    }
}

/// The milliseconds until a deadline: the node's clock may differ from this one.
fn millis_until(deadline: u64) -> String {
    deadline.saturating_sub(wall_time().as_millis()).max(1).to_string()
}

fn millis_left(item: &Item) -> Option<String> {
    (!item.deadline.is_never()).then(|| millis_until(item.deadline.as_millis()))
}

/// Stores each item with one command.
fn add_whole(wire: &mut Wire, items: &[Item]) -> io::Result<Vec<Fate>> {
    let mut commands = Pipelined::default();
    for item in items {
        let (key, value) = (&item.key.bytes[..], &item.value.content[..]);
        let kind = match item.value.value_type {
            ValueType::String => Dumped::String(item.flags),
            value_type => Dumped::Collection(value_type),
        };
        match (kind, millis_left(item)) {
            (Dumped::String(0), None) => commands.push(&[b"SET", key, value, b"NX"]),
            (Dumped::String(0), Some(left)) => {
                commands.push(&[b"SET", key, value, b"NX", b"PX", left.as_bytes()]);
            }
            // The only command of this protocol that takes client flags, or a stream's groups.
            (kind, left) => {
                let (left, mut reply) = (left.unwrap_or("0".into()), Vec::new());
                dump::write([value].into_iter(), kind, &mut DataWriter(&mut reply));
                let payload = ringlane_types::call::Arguments(&reply).next().expect("a string");
                commands.push(&[b"RESTORE", key, left.as_bytes(), payload]);
            }
        }
    }
    Ok(commands.ask(wire)?.into_iter().map(fate_of).collect())
}

/// The command that adds elements to the item, if it has one.
fn adding_command(item: &Item) -> Option<&'static [u8]> {
    match item.value.value_type {
        ValueType::List => Some(b"RPUSH"),
        ValueType::Set => Some(b"SADD"),
        ValueType::Hash => Some(b"HSET"),
        ValueType::SortedSet => Some(b"ZADD"),
        ValueType::String | ValueType::Stream | ValueType::Json | ValueType::Bloom => None,
    }
}

/// Queues the commands that build a collection.
fn queue_elements(item: &Item, commands: &mut Pipelined) {
    let (key, value) = (&item.key.bytes[..], &item.value);
    let fields = || value.fields().filter(|_| value.value_type == ValueType::Hash);
    let (strings, width): (Vec<_>, _) = match value.value_type {
        ValueType::Hash => (fields().flat_map(|field| [field.name, field.value]).collect(), 2),
        other => (value.strings().collect(), 1 + usize::from(other == ValueType::SortedSet)),
    };
    let (mut words, mut bytes) = (vec![adding_command(item).expect("it has one"), key], 0);
    for (index, element) in strings.chunks(width).enumerate() {
        words.extend(element);
        bytes += element.iter().map(|string| string.len()).sum::<usize>();
        let is_last = (index + 1) * width >= strings.len();
        if is_last || bytes >= BYTES_AT_ONCE || words.len() - 2 >= ELEMENTS_AT_ONCE * width {
            commands.push(&words);
            words.truncate(2);
            bytes = 0;
        }
    }
    for (name, deadline) in fields().filter_map(|it| Some((it.name, it.deadline?.to_string()))) {
        commands.push(&[b"HPEXPIREAT", key, deadline.as_bytes(), b"FIELDS", b"1", name]);
    }
    millis_left(item).iter().for_each(|left| commands.push(&[b"PEXPIRE", key, left.as_bytes()]));
}

/// Stores a collection in one transaction, which fails if a client writes its key first.
fn add_elements(wire: &mut Wire, item: &Item) -> io::Result<Fate> {
    let (key, mut commands) = (&item.key.bytes[..], Pipelined::default());
    commands.push(&[b"UNWATCH"]);
    commands.push(&[b"WATCH", key]);
    commands.push(&[b"EXISTS", key]);
    match commands.ask(wire)?.as_slice() {
        [_, RedisReply::Error(why), _] | [_, _, RedisReply::Error(why)] => {
            return Ok(Fate::LeftOut(advised(why)));
        }
        [_, _, RedisReply::Number(0)] => {}
        _ => return Ok(Fate::Present),
    }
    commands.push(&[b"MULTI"]);
    queue_elements(item, &mut commands);
    commands.push(&[b"EXEC"]);
    let mut replies = commands.ask_until_refused(wire)?;
    let last = replies.last().expect("at least an error");
    let is_error = |reply: &&RedisReply| matches!(reply, RedisReply::Error(_));
    let Some(RedisReply::Error(why)) = replies.iter().chain(last.list()).find(is_error) else {
        return Ok(fate_of(replies.pop().expect("that to EXEC")));
    };
    if !last.list().is_empty() {
        // Better a miss than a part of it.
        resp::ask(wire, &[b"DEL", key])?;
    }
    Ok(Fate::LeftOut(advised(why)))
}

fn fate_of(reply: RedisReply) -> Fate {
    match reply {
        RedisReply::Nothing => Fate::Present,
        RedisReply::Error(why) if why.starts_with("BUSYKEY") => Fate::Present,
        RedisReply::Error(why) => Fate::LeftOut(advised(&why)),
        _ => Fate::Stored,
    }
}

/// A node's error, with the flag that lifts the limit if the error does not name one.
pub(super) fn advised(why: &str) -> String {
    const FLAGS: [(&str, &str); 7] = [
        ("OOM", "--memory"),
        ("DB index", "--databases"),
        ("query buffer", "--query-buffer"),
        ("bulk", "--max-item-size"),
        ("too long", "--max-item-size"),
        ("too large", "--max-item-size"),
        ("too big", "--max-item-size"),
    ];
    match FLAGS.iter().find(|(sign, _)| why.contains(sign) && !why.contains(" --")) {
        Some((_, flag)) => format!("{}: raise the node's {flag}", why.trim_end_matches('.')),
        None => why.into(),
    }
}
