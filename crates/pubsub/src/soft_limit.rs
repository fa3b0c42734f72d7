//! Disconnects subscribers that stay far behind: the soft limit of `client-output-buffer-limit`.

use std::time::Duration;

use crate::PubSub;
use ringlane_types::time::Instant;

/// A backlog that a subscriber may have only for some time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SoftLimit {
    /// The length of the backlog; 0 for no limit.
    pub bytes: usize,
    /// For how long it may last without a pause.
    pub duration: Duration,
}

impl PubSub {
    /// Disconnects the subscribers whose backlog has been at `limit` for too long. Call it regularly:
    /// the time counts from the first call that finds such a backlog.
    pub fn enforce_soft_limit(&mut self, limit: SoftLimit, now: Instant) {
        let bytes = if limit.bytes == 0 { usize::MAX } else { limit.bytes };
        let is_changed = std::mem::replace(&mut self.soft_bytes, bytes) != bytes;
        if bytes == usize::MAX {
            return;
        }
        let mut late = Vec::new();
        for (id, subscriber) in &mut self.subscribers {
            if is_changed || subscriber.waiting_bytes < bytes {
                subscriber.behind_since = None;
            }
            if subscriber.waiting_bytes >= bytes
                && subscriber.behind_since.get_or_insert(now).after(limit.duration) < now
            {
                late.push(id as u32);
            }
        }
        late.into_iter().for_each(|id| self.end(id));
    }
}
