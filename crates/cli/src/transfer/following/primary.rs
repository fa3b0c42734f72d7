//! Questions to the primary, on an ordinary connection beside the feed.

use std::io::{self, ErrorKind};
use std::time::Duration;

use crate::client::resp::{self, Pipelined};
use crate::client::{Port, RedisReply, Wire};
use crate::transfer::peer::{self, demand};
use crate::transfer::{Fate, Item, wall_time};
use ringlane_types::key::KeyBuf;

/// The reply timeout, which allows for the largest values.
const PATIENCE: Duration = Duration::from_secs(60);

/// A harmless use of each command that is needed besides PSYNC.
const TRIALS: [&str; 8] = [
    "INFO replication",
    "REPLCONF",
    "SELECT 0",
    "DUMP ringlane-warm",
    "PTTL ringlane-warm",
    "COMMAND GETKEYS DUMP ringlane-warm",
    "MULTI",
    "EXEC",
];
/// The ACL rules that allow all of it.
pub(super) const ACL_RULES: &str =
    "~* +psync +replconf +info +select +multi +exec +dump +pttl +command|getkeys";

/// What the primary refuses.
#[derive(Default)]
pub(super) struct Refusals {
    pub(super) commands: Vec<&'static str>,
    /// The user is limited to some keys, which may be all that exist.
    pub(super) has_key_limits: bool,
}

/// How a primary differs from others.
#[derive(Clone, Copy)]
pub(super) struct PrimaryKind {
    /// It is one of a cluster, so the node may have the keys of others too.
    pub(super) is_shard: bool,
    /// It lowers the ENTRIESREAD of XGROUP to the number of entries ever added, as Redis 8 does.
    pub(super) caps_entries_read: bool,
}

impl PrimaryKind {
    pub(super) fn of(info: &str) -> Self {
        let major = |line: &str| {
            line.strip_prefix("redis_version:")?.split('.').next()?.parse::<u32>().ok()
        };
        Self {
            is_shard: info.contains("\ncluster_enabled:1"),
            caps_entries_read: info.lines().find_map(major) >= Some(8),
        }
    }
}

pub(super) struct Primary<'a> {
    pub(super) port: Port<'a>,
    wire: Option<Wire>,
}

/// Some keys as they were at one offset of the feed.
pub(super) struct Copies {
    pub(super) offset: u64,
    pub(super) items: Vec<(KeyBuf, Result<Item, Fate>)>,
}

/// The offset in the text of INFO.
pub(super) fn offset_in(info: &str) -> io::Result<u64> {
    let offset =
        info.lines().find_map(|line| line.strip_prefix("master_repl_offset:")?.parse().ok());
    offset.ok_or(ErrorKind::InvalidData.into())
}

impl<'a> Primary<'a> {
    pub(super) fn new(port: Port<'a>) -> Self {
        Self { port, wire: None }
    }

    /// Asks over the kept connection, or if that fails over a new one.
    fn with<T>(&mut self, ask: impl Fn(&mut Wire) -> io::Result<T>) -> io::Result<T> {
        let over = |mut wire| ask(&mut wire).map(|reply| (wire, reply));
        let (wire, reply) = match self.wire.take().map(over) {
            Some(Ok(outcome)) => outcome,
            _ => over(resp::open_with(self.port, 0, PATIENCE)?)?,
        };
        self.wire = Some(wire);
        Ok(reply)
    }

    pub(super) fn info(&mut self) -> io::Result<String> {
        Ok(self.with(|wire| demand(wire, &[b"INFO"]))?.text())
    }

    /// Tries the commands that are needed later.
    pub(super) fn refusals(&mut self) -> io::Result<Refusals> {
        let mut refusals = Refusals::default();
        for trial in TRIALS {
            let words: Vec<_> = trial.split(' ').map(str::as_bytes).collect();
            let RedisReply::Error(why) = self.with(|wire| resp::ask(wire, &words))? else {
                continue;
            };
            // Other errors, such as MOVED, come after the check of the permissions.
            if why.contains("permissions to access") {
                refusals.has_key_limits = true;
            } else if why.contains("NOPERM") || why.contains("unknown command") {
                refusals.commands.extend(trial.split(' ').next());
            }
        }
        // Without EXEC, the transaction may still be open.
        self.wire.take_if(|_| refusals.commands.contains(&"EXEC"));
        Ok(refusals)
    }

    /// The end of the writes so far.
    pub(super) fn offset(&mut self) -> io::Result<u64> {
        offset_in(&self.with(|wire| demand(wire, &[b"INFO", b"replication"]))?.text())
    }

    /// The keys of a command.
    pub(super) fn keys_of(&mut self, words: &[&[u8]]) -> io::Result<Vec<Vec<u8>>> {
        let words = [&[&b"COMMAND"[..], b"GETKEYS"][..], words].concat();
        let keys = self.with(|wire| resp::ask(wire, &words))?;
        Ok(keys.list().iter().map(|key| key.bytes().to_vec()).collect())
    }

    /// Reads keys of one database, `at_once` of them and the offset in each transaction.
    pub(super) fn copy(&mut self, keys: &[KeyBuf], at_once: usize) -> io::Result<Vec<Copies>> {
        let now = wall_time();
        let replies = self.with(|wire| {
            let mut commands = Pipelined::default();
            commands.push(&[b"SELECT", keys[0].database.number().to_string().as_bytes()]);
            for keys in keys.chunks(at_once) {
                commands.push(&[b"MULTI"]);
                commands.push(&[b"INFO", b"replication"]);
                for key in keys {
                    commands.push(&[b"DUMP", &key.bytes]);
                    commands.push(&[b"PTTL", &key.bytes]);
                }
                commands.push(&[b"EXEC"]);
            }
            commands.ask(wire)
        })?;
        if let Some(RedisReply::Error(why)) =
            replies.iter().find(|reply| matches!(reply, RedisReply::Error(_)))
        {
            return Err(io::Error::other(why.clone()));
        }
        let item = |key: &KeyBuf, pair: &[RedisReply]| match &pair[0] {
            RedisReply::Bytes(payload) => {
                let value = peer::undumped(payload).map_err(|it| Fate::LeftOut(it.to_string()))?;
                peer::item(key.clone(), value, (&pair[1], now))
            }
            RedisReply::Error(why) => Err(Fate::LeftOut(why.clone())),
            _ => Err(Fate::Gone),
        };
        let copies = |(keys, (info, pairs)): (&[KeyBuf], (&RedisReply, &[RedisReply]))| {
            let items = keys.iter().zip(pairs.as_chunks::<2>().0.iter());
            let items = items.map(|(key, pair)| (key.clone(), item(key, pair))).collect();
            Ok(Copies { offset: offset_in(&info.text())?, items })
        };
        // Only EXEC replies with an array.
        let executed = replies.iter().filter_map(|reply| reply.list().split_first());
        keys.chunks(at_once).zip(executed).map(copies).collect()
    }
}
