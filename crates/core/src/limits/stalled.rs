//! Selects the connections to close when connection memory is exhausted and other connections need
//! some.
//!
//! A slow client holds the data being sent to it for an unknown time, which is harmless while there
//! is memory for all. Otherwise, connections that hold memory but make hardly any progress are
//! closed, longest stalled first, until a little memory is free again. Progress is too slow if the
//! pace of one second would not finish the transfer within ten.
//!
//! The same policy applies when values that are being sent directly from their items have pinned as
//! much item memory as they may.

use std::collections::HashMap;
use std::time::Duration;

use crate::clients::Clients;
use crate::connection::{Connection, List};
use crate::context::CoreContext;
use ringlane_types::time::Instant;

/// A connection without progress for this long while others wait is closed.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// Maximum connections checked for progress at a time: each costs a system call.
const LOOKS_MAX: usize = 512;
/// Maximum connections closed at a time.
const CLOSED_MAX: usize = 256;
/// In how many seconds a connection must be able to finish at its pace.
const SECONDS_MAX: u64 = 10;
/// How long after a denied memory request stalled connections may still be closed: some requests
/// are refused and retried instead of waiting.
const WANTED_FOR: Duration = Duration::from_secs(3);
/// Minimum interval between log lines.
const LOGGED_EVERY: Duration = Duration::from_secs(10);

/// Observed progress of the connections that hold memory, while others need some.
#[derive(Default)]
pub(crate) struct SlowClientTracker {
    seen: HashMap<u32, LastProgress>,
    /// When another connection last needed memory.
    wanted: Instant,
    /// Where the next check starts.
    from: u32,
    /// Connections closed since the last log line, and its time.
    unlogged: u64,
    logged: Instant,
}

/// A connection's progress, and since when.
#[derive(Clone, Copy, Debug)]
struct LastProgress {
    generation: u32,
    progress: Progress,
    since: Instant,
}

/// Counters that change whenever a connection makes progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Progress {
    /// Completed sends.
    sends: u8,
    /// Bytes that have moved, as counted by the kernel.
    moved: u64,
}

impl SlowClientTracker {
    /// Forgets the observed progress, for example while clients are paused.
    pub(crate) fn reset(&mut self) {
        self.seen.clear();
    }

    /// Closes connections that hold memory and have stalled, if others need some.
    /// `has_waiters` is true if a connection is queued for memory.
    pub(crate) fn close_stalled(&mut self, cx: &mut CoreContext<'_>, has_waiters: bool) {
        let is_wanted = cx.clients.memory().take_wanted() || has_waiters;
        if is_wanted {
            self.wanted = cx.now;
        } else if cx.now.since(self.wanted) > WANTED_FOR {
            return self.reset();
        }
        let lacks_pins = is_wanted && cx.engine.shard().pin_shortage() > 0;
        if has_waiters && !lacks_pins {
            // Other cores' connections release their pins without notice.
            cx.clients.memory().record_freed();
        }
        let mut stalled = self.look_for_stalled(cx.clients, cx.now, lacks_pins);
        // Exempt connections are closed first, since all others wait for them.
        let privileged = cx.clients.memory().privileged();
        stalled.sort_unstable_by_key(|&(since, index)| {
            (!privileged.contains(&Some(index)), since, index)
        });
        // While any connection waits for memory, the shortage is at least one byte.
        let mut shortage =
            cx.clients.memory().shortage().max(usize::from(is_wanted && !lacks_pins));
        let mut closed = 0;
        for (_, index) in stalled {
            let connection = cx.clients.at(index);
            let freed = connection.charge.total().min(shortage);
            // Close all that hold pins: a value is unpinned only when its last reader has gone.
            let holds_pins = lacks_pins && connection.bytes_pinned() > 0;
            if (freed == 0 && !holds_pins) || closed == CLOSED_MAX {
                continue;
            }
            cx.clients.abort(index);
            shortage -= freed;
            closed += 1;
            self.seen.remove(&index);
            cx.clients.counters.stalled_kicks += 1;
            self.unlogged += 1;
        }
        let Self { unlogged, logged, .. } = self;
        if *unlogged > 0 && cx.now.since(*logged) >= LOGGED_EVERY {
            log::warn!(kind = "stalled", count = *unlogged;
                "out of connection memory, or unread replies hold half of --memory: closed \
                 {unlogged} stalled connections (see --connection-memory)"
            );
            (*unlogged, *logged) = (0, cx.now);
        }
    }

    /// Checks one batch of connections. Returns the stalled ones, each with the stall's start time.
    fn look_for_stalled(
        &mut self,
        clients: &Clients,
        now: Instant,
        counts_pins: bool,
    ) -> Vec<(Instant, u32)> {
        let connections = clients.table();
        let mut stalled = Vec::new();
        let held =
            |it: &Connection| it.charge.total() + if counts_pins { it.bytes_pinned() } else { 0 };
        let slots = connections.slots();
        let (mut looks, mut next) = (0, self.from.min(slots));
        for _ in 0..slots {
            let index = if next < slots { next } else { 0 };
            next = index + 1;
            let connection = connections.get(index).filter(|it| held(it) > 0);
            let Some((connection, progress)) = connection.and_then(|it| Some((it, progress(it)?)))
            else {
                self.seen.remove(&index);
                continue;
            };
            let generation = connection.token.generation;
            let fresh = LastProgress { generation, progress, since: now };
            let seen = self.seen.entry(index).or_insert(fresh);
            let elapsed = now.since(seen.since);
            let moved = progress.moved.saturating_sub(seen.progress.moved);
            let least = held(connection) as u64 * elapsed.as_secs() / SECONDS_MAX;
            if (seen.generation, seen.progress.sends) != (generation, progress.sends) {
                *seen = fresh;
            } else if elapsed >= STALLED_AFTER {
                if moved > least {
                    *seen = fresh;
                } else {
                    stalled.push((seen.since, index));
                }
            }
            looks += 1;
            if looks == LOOKS_MAX {
                break;
            }
        }
        self.from = next;
        stalled
    }
}

/// The client's progress, if the client has to act next.
fn progress(connection: &Connection) -> Option<Progress> {
    let is_incomplete = !connection.pending.is_empty()
        || connection.session.transaction_bytes() > 0
        || connection.transport.unread_bytes() > 0;
    // A client that exceeds its rate limit, or sends more after a blocking command, has chosen to
    // wait.
    let has_chosen =
        [List::Throttled, List::Blocked].into_iter().any(|list| connection.lists.contains(list));
    let is_free = !connection.is_stalled() || has_chosen;
    let receives = connection.session.is_receiving_value() || (is_incomplete && is_free);
    let waits_for_us = connection.lists.contains(List::AwaitingUploadCapacity)
        || connection.lists.contains(List::AwaitingSync);
    if waits_for_us || connection.is_aborted() || !(connection.out.is_sending() || receives) {
        return None;
    }
    let moved = connection.bytes_moved();
    let is_sending = connection.out.is_sending();
    // A client may still be sending a long pipeline, before it reads.
    let moved = moved.map(|it| it.received.wrapping_add(if is_sending { it.acked } else { 0 }));
    Some(Progress { sends: connection.out.sends(), moved: moved.unwrap_or(0) })
}
