//! Decides how long a leader's clients wait for a follower that is about to fall behind the backlog.
//!
//! Such a follower would have to give up its keys, only because clients write faster than it applies. So
//! they wait while it takes the entries at the rate that a commit expects, and briefly if it takes none.

use std::time::Duration;

use super::service::{BYTES_PER_SECOND_MIN, Service, grace_of};
use super::{Group, GroupContext};
use ringlane_replication::Replica;

/// A time during which the backlog exceeds its limit.
#[derive(Clone, Copy, Debug)]
pub(super) struct Overrun {
    /// The uptime from which the follower has to take entries.
    due_at: Duration,
    /// The most bytes beyond the limit so far.
    peak_bytes: u64,
    /// The uptime at which the leader stops waiting.
    ends_at: Duration,
}

impl Group {
    /// Stops waiting for a follower that is too slow.
    pub(super) fn review_overrun(&mut self, cx: &mut GroupContext<'_, '_>) {
        let bytes = self.replica().map_or(0, Replica::overrun_bytes);
        let Some(replica) = self.replica.as_mut().filter(|_| bytes > 0) else {
            self.overrun = None;
            return;
        };
        let overrun = self.overrun.get_or_insert_with(|| {
            // The follower may still be busy with a long entry.
            let timeout = cx.config().operation_timeout;
            let commit_by = self.service.as_deref().map(Service::commit_by).unwrap_or_default();
            let due_at = commit_by.saturating_sub(timeout).max(cx.uptime) + grace_of(timeout);
            Overrun { due_at, peak_bytes: bytes, ends_at: due_at }
        });
        overrun.peak_bytes = overrun.peak_bytes.max(bytes);
        let earned = (overrun.peak_bytes - bytes) as f64 / BYTES_PER_SECOND_MIN as f64;
        overrun.ends_at = overrun.due_at + Duration::from_secs_f64(earned);
        if cx.uptime > overrun.ends_at {
            replica.end_overrun(&mut self.around.with(cx.post, cx.cores));
            if replica.overrun_bytes() < bytes {
                self.overrun = None;
                log::warn!(kind = "members";
                    "a follower does not keep up with the writes, and has to copy the keys again: check \
                     its CPU, disk and network");
            }
        }
    }
}

/// Sends the entries of the `groups` whose clients wait, the most urgent first. Groups share their streams, so a
/// busy one would otherwise take all capacity.
pub(crate) fn feed_overrun<'g>(
    groups: impl Iterator<Item = &'g mut Group>,
    cx: &mut GroupContext<'_, '_>,
) {
    let mut waiting = Vec::from_iter(groups.filter(|group| group.overrun.is_some()));
    waiting.sort_by_key(|group| group.overrun.map(|it| it.ends_at));
    for Group { replica, around, .. } in waiting {
        replica.iter_mut().for_each(|it| it.on_capacity(&mut around.with(cx.post, cx.cores)));
    }
}
