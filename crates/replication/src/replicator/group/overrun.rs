//! Decides how long a leader's clients wait for a follower that is about to fall behind the backlog.
//!
//! Such a follower would have to give up its keys, only because clients write faster than it applies. So
//! they wait while it takes the entries at the rate that a commit expects, and briefly if it takes none.
//! Short waits add up, or a follower behind a slow link would set the pace of the whole group.

use std::time::Duration;

use super::service::{BYTES_PER_SECOND_MIN, Service, grace_of};
use super::{Group, GroupContext};

/// Clients regain one second of patience in this many seconds without a wait.
const RECOVERY_TIMES: u32 = 10;

/// A time during which the backlog exceeds its limit, or does so again and again.
#[derive(Clone, Copy, Debug)]
pub(super) struct Overrun {
    /// The uptime at which the leader stops waiting, if the follower takes nothing more.
    ends_at: Duration,
    /// The uptime of the last review.
    reviewed_at: Duration,
    /// The bytes beyond the limit at that review.
    excess_bytes: u64,
    /// [`Replica::appended_bytes`](crate::protocol::Replica::appended_bytes) at that review.
    appended_bytes: u64,
}

impl Overrun {
    /// Whether clients are waiting.
    pub(super) fn is_pausing(&self) -> bool {
        self.excess_bytes > 0
    }

    /// Postpones the end for what the follower has taken since the last review, and for a time without a wait.
    fn review(&mut self, excess_bytes: u64, appended_bytes: u64, now: Duration) {
        let appended = appended_bytes.saturating_sub(self.appended_bytes);
        let taken = (self.excess_bytes + appended).saturating_sub(excess_bytes);
        self.ends_at += Duration::from_secs_f64(taken as f64 / BYTES_PER_SECOND_MIN as f64);
        if !self.is_pausing() {
            let elapsed = now.saturating_sub(self.reviewed_at);
            self.ends_at += elapsed + elapsed / RECOVERY_TIMES;
        }
        self.reviewed_at = now;
        self.excess_bytes = excess_bytes;
        self.appended_bytes = appended_bytes;
    }
}

impl Group {
    /// Stops waiting for a follower that is too slow.
    pub(super) fn review_overrun(&mut self, cx: &mut GroupContext<'_, '_>) {
        let Some(replica) = self.replica.as_mut() else {
            self.overrun = None;
            return;
        };
        let bytes = replica.overrun_bytes();
        if bytes == 0 && self.overrun.is_none() {
            return;
        }
        let timeout = cx.config().operation_timeout;
        if let Some(overrun) = &mut self.overrun {
            let is_same_wait = overrun.is_pausing() && bytes > 0;
            overrun.review(bytes, replica.appended_bytes(), cx.uptime);
            // A follower that has made up for all waits starts afresh.
            let has_made_up = overrun.ends_at >= cx.uptime + grace_of(timeout);
            if has_made_up && !is_same_wait {
                self.overrun = None;
            }
        }
        if bytes == 0 {
            return;
        }
        let overrun = self.overrun.get_or_insert_with(|| {
            // The follower may still be busy with a long entry.
            let commit_by = self.service.as_deref().map(Service::commit_by).unwrap_or_default();
            Overrun {
                ends_at: commit_by.saturating_sub(timeout).max(cx.uptime) + grace_of(timeout),
                reviewed_at: cx.uptime,
                excess_bytes: bytes,
                appended_bytes: replica.appended_bytes(),
            }
        });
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

    /// Whether this leader's clients wait for a follower.
    pub(super) fn is_overrun(&self) -> bool {
        self.overrun.as_ref().is_some_and(Overrun::is_pausing)
    }
}

/// Sends the entries of the `groups` whose clients wait, the most urgent first. Groups share their streams, so a
/// busy one would otherwise take all capacity.
pub(crate) fn feed_overrun<'g>(
    groups: impl Iterator<Item = &'g mut Group>,
    cx: &mut GroupContext<'_, '_>,
) {
    let mut waiting = Vec::from_iter(groups.filter(|group| group.is_overrun()));
    waiting.sort_by_key(|group| group.overrun.map(|it| it.ends_at));
    for Group { replica, around, .. } in waiting {
        replica.iter_mut().for_each(|it| it.on_capacity(&mut around.with(cx.post, cx.cores)));
    }
}
