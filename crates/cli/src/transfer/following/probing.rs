//! Surrounds a command with TTL queries, which show whether the node still had what it reads.
//!
//! A replica of Redis never expires a key by itself. The node does, so it may lack a key or field
//! that was alive when the primary executed the command.

use std::time::Duration;

use super::footprint::Footprint;
use super::volatile::{Expiring, VolatileNames};
use crate::client::RedisReply;
use crate::client::resp::Pipelined;

/// Allows for the resolution of the node's clock, and for the differences within a cluster.
const CLOCK_MARGIN: Duration = Duration::from_millis(100);
/// What PTTL and HPTTL reply for something that exists and has no TTL.
const NO_TTL: RedisReply = RedisReply::Number(-1);

/// The queries around one command.
#[derive(Default)]
pub(super) struct Probes {
    count_before: usize,
    /// The first query is repeated after the command: a hash loses its own TTL if its last field
    /// expires in between.
    is_repeated: bool,
}

impl Probes {
    /// Queues a command with its queries.
    pub(super) fn queue(
        words: &[Vec<u8>],
        footprint: Option<&Footprint<'_>>,
        volatile: &VolatileNames,
        commands: &mut Pipelined,
    ) -> Self {
        let (read, fields) = footprint.map(|it| (&it.read[..], &it.fields[..])).unwrap_or_default();
        let mut probes = Self::default();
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
        commands.push(&words.iter().map(Vec::as_slice).collect::<Vec<_>>());
        if probes.is_repeated {
            commands.push(&[b"PTTL", read[0].bytes]);
        }
        probes
    }

    /// Takes the replies, all of which the node produced within `elapsed`. Returns the command's own,
    /// and whether something that it reads may have expired.
    pub(super) fn evaluate(
        &self,
        replies: &mut impl Iterator<Item = RedisReply>,
        elapsed: Duration,
    ) -> (RedisReply, bool) {
        let before: Vec<_> = replies.take(self.count_before).collect();
        let reply = replies.next().expect("each command has one");
        let has_lost_ttl =
            self.is_repeated && replies.next() == Some(NO_TTL) && before[0] != NO_TTL;
        let millis = (elapsed + CLOCK_MARGIN).as_millis() as i64;
        (reply, has_lost_ttl || !before.iter().all(|ttl| outlives(ttl, millis)))
    }
}

fn outlives(ttl: &RedisReply, millis: i64) -> bool {
    match ttl {
        RedisReply::List(fields) => fields.iter().all(|ttl| outlives(ttl, millis)),
        _ => *ttl == NO_TTL || ttl.number() > Some(millis),
    }
}
