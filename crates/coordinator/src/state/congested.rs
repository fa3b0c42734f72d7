//! Backpressure on links between nodes: decides when a long reply waits for link capacity, and
//! detects silent peers. `scheduler` holds the waiting operations.
//!
//! A link reports when its queue is full, and again when it has capacity. Until then an operation
//! (a request in progress) keeps its message and its deadline. Operations waiting for the same peer
//! resume in arrival order. Congestion is local and says nothing about the peer's health: the
//! circuit breaker counts only lost links, and requests that were sent and got no reply.
//!
//! The bytes held by requests in progress are bounded (`CoordinatorSettings::operation_bytes_max`).
//! A long request beyond that bound is refused as busy.

use std::time::Duration;

use super::settings::Settings;
use crate::records::Records;
use crate::{Effects, Turn};
use ringlane_cluster_types::link::Peer;
use ringlane_types::key::Key;
use ringlane_types::request::{Operation as Command, ReplyLimit, Request};

/// A peer that owes a reply and is silent for this long, or for this fraction of the operation
/// timeout if that is longer, counts as a failure for its circuit breaker.
pub(crate) const SILENT_AFTER: Duration = Duration::from_secs(1);
const SILENT_PART: u32 = 5;

const _: () = assert!(SILENT_PART > 1, "a peer is silent before the operation is given up");

/// The outcome of sending.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sent {
    /// Sent.
    Yes,
    /// The operation waits, and retries when the link has capacity.
    Later,
    /// The message cannot be sent.
    No,
}

/// Whether `request` may have a long reply and must wait until the link with `peer` has
/// capacity for that reply.
pub(crate) fn reply_must_wait<S: Records, O: Effects>(
    peer: Peer,
    request: &Request<'_>,
    settings: &Settings,
    turn: &mut Turn<'_, S, O>,
) -> bool {
    let reply_limit = match &request.operation {
        Command::Get(get) if get.omits_value => return false,
        Command::Get(get) => get.reply_limit,
        Command::Call(call) if call.reply_limit.has_time() => {
            return !turn.effects.takes_long_reply(peer);
        }
        _ => ReplyLimit::FULL,
    };
    reply_limit.0 as usize > settings.long_bytes
        && !turn.effects.takes_long_reply(peer)
        && turn.held(request.full_key()).is_some_and(|held| {
            let bytes = held.value_bytes;
            bytes > settings.long_bytes && bytes <= reply_limit.0 as usize
        })
}

pub(crate) fn is_long_here<S: Records, O: Effects>(
    key: Key<'_>,
    settings: &Settings,
    turn: &mut Turn<'_, S, O>,
) -> bool {
    let held = turn.held(key);
    held.is_some_and(|held| held.value_bytes > settings.long_bytes)
}

/// How long a peer may be silent before that counts as a failure.
pub(crate) fn silent_after(settings: &Settings) -> Duration {
    SILENT_AFTER.max(settings.retention.operation / SILENT_PART)
}
