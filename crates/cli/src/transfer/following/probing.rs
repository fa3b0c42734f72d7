//! Surrounds a command with queries, which show whether it had the same effect as on the primary.
//!
//! A replica of Redis never expires a key by itself. The node does, so it may lack a key or field
//! that was alive when the primary executed the command. Some commands also have a [`Premise`].

use std::time::Duration;

use super::footprint::{Footprint, Premise};
use super::volatile::{Expiring, VolatileNames};
use crate::client::RedisReply;
use crate::client::resp::Pipelined;
use ringlane_types::key::Key;

/// Allows for the resolution of the node's clock, and for the differences within a cluster.
const CLOCK_MARGIN: Duration = Duration::from_millis(100);
/// What PTTL and HPTTL reply for something that exists and has no TTL.
const NO_TTL: RedisReply = RedisReply::Number(-1);

/// The queries around one command.
#[derive(Default)]
pub(super) struct Probes<'w> {
    premise: Option<Premise<'w>>,
    /// The number of keys that the command reads.
    key_count: usize,
    /// The number of TTL queries before the command.
    count_before: usize,
    /// The first query is repeated after the command: a hash loses its own TTL if its last field
    /// expires in between.
    is_repeated: bool,
}

impl<'w> Probes<'w> {
    /// Queues a command with its queries.
    pub(super) fn queue(
        words: &[&[u8]],
        footprint: Option<&Footprint<'w>>,
        volatile: &VolatileNames,
        commands: &mut Pipelined,
    ) -> Self {
        let (read, fields) = footprint.map(|it| (it.read(), &it.fields[..])).unwrap_or_default();
        let mut probes = Self {
            premise: footprint.and_then(|it| it.premise),
            key_count: read.len(),
            ..Self::default()
        };
        probes.premise.iter().for_each(|premise| queue_premise(*premise, read, commands));
        for key in read {
            let expiring = volatile.get(key.bytes);
            if expiring >= Expiring::Key {
                commands.push(&[b"PTTL", key.bytes]);
                probes.count_before += 1;
            }
            if expiring == Expiring::Fields && !fields.is_empty() {
                let count = fields.len().to_string();
                let head = [b"HPTTL", key.bytes, b"FIELDS", count.as_bytes()];
                commands.push(&[&head, fields].concat());
                probes.count_before += 1;
            }
            probes.is_repeated = expiring == Expiring::Fields && read.len() == 1;
        }
        commands.push(words);
        if probes.is_repeated {
            commands.push(&[b"PTTL", read[0].bytes]);
        }
        probes
    }

    /// Takes the replies, all of which the node produced within `elapsed`. Returns the command's own,
    /// and whether its effect may differ from that on the primary.
    pub(super) fn evaluate(
        &self,
        replies: &mut impl Iterator<Item = RedisReply>,
        elapsed: Duration,
    ) -> (RedisReply, bool) {
        let has_premise =
            self.premise.is_none_or(|premise| holds(premise, self.key_count, replies));
        let before: Vec<_> = replies.take(self.count_before).collect();
        let reply = replies.next().expect("each command has one");
        let has_lost_ttl =
            self.is_repeated && replies.next() == Some(NO_TTL) && before[0] != NO_TTL;
        let millis = (elapsed + CLOCK_MARGIN).as_millis() as i64;
        (reply, !has_premise || has_lost_ttl || !before.iter().all(|ttl| outlives(ttl, millis)))
    }
}

fn queue_premise(premise: Premise<'_>, read: &[Key<'_>], commands: &mut Pipelined) {
    match premise {
        Premise::EqualScores(key) => {
            commands.push(&[b"ZRANGE", key, b"0", b"0", b"WITHSCORES"]);
            commands.push(&[b"ZRANGE", key, b"-1", b"-1", b"WITHSCORES"]);
        }
        Premise::EntriesAdded { stream, .. } => commands.push(&[b"XINFO", b"STREAM", stream]),
        Premise::PlainStrings => {
            read.iter().for_each(|key| commands.push(&[b"GETRANGE", key.bytes, b"0", b"3"]))
        }
        Premise::Unattainable => {}
    }
}

/// Takes the replies to [`queue_premise`].
fn holds(
    premise: Premise<'_>,
    key_count: usize,
    replies: &mut impl Iterator<Item = RedisReply>,
) -> bool {
    let mut next = || replies.next().expect("each query has one");
    match premise {
        Premise::EqualScores(_) => match [next(), next()] {
            [RedisReply::List(lowest), RedisReply::List(highest)] => {
                lowest.last() == highest.last()
            }
            _ => false,
        },
        Premise::EntriesAdded { count, .. } => {
            next().list().as_chunks::<2>().0.iter().any(|field| {
                field[0].bytes() == b"entries-added"
                    && field[1].number().is_some_and(|added| added.cast_unsigned() >= count)
            })
        }
        Premise::PlainStrings => (0..key_count).filter(|_| next().bytes() == b"HYLL").count() == 0,
        Premise::Unattainable => false,
    }
}

fn outlives(ttl: &RedisReply, millis: i64) -> bool {
    match ttl {
        RedisReply::List(fields) => fields.iter().all(|ttl| outlives(ttl, millis)),
        _ => *ttl == NO_TTL || ttl.number() > Some(millis),
    }
}
