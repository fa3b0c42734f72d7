//! Tracks whether a node of a store has stored the limits that decide which keys it keeps. A change of those is
//! confirmed only then, because a restart under the former ones could evict keys.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::{LiveChanges, SETTING};
use crate::node::SharedNode;
use crate::node::manager_reports::ManagerReport;
use ringlane_shared::register::Subject;
use ringlane_types::time::Instant;

/// The names of those settings.
pub const STORED_LIMITS: [&str; 3] = ["eviction", "max-entries", "memory"];

/// How long confirmations wait for the disk. Later changes, such as those of users, wait behind them.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of the file.
#[derive(Debug, Default)]
pub(super) struct StoredLimits {
    /// The last revision of a limit for which a write has ended.
    revision: u64,
    failure: Option<String>,
    /// Since when a later revision has been waiting.
    awaited_since: Option<Instant>,
}

pub(super) fn subjects() -> impl Iterator<Item = Subject> {
    STORED_LIMITS.into_iter().map(|name| Subject::new(SETTING, name.as_bytes()))
}

impl LiveChanges {
    fn limits_revisions(&self) -> impl Iterator<Item = u64> {
        subjects().filter_map(|subject| Some(self.register.get(&subject)?.revision))
    }

    pub(super) fn changes_limits(&self, revisions: &RangeInclusive<u64>) -> bool {
        self.limits_revisions().any(|revision| revisions.contains(&revision))
    }

    /// Whether the file has the latest limits; `None` while that is open. The error says what the node cannot do.
    pub(super) fn limits_outcome(&mut self, now: Instant) -> Option<Result<(), String>> {
        let latest = self.limits_revisions().max().unwrap_or(0);
        let Some(stored) = &mut self.limits else { return Some(Ok(())) };
        if stored.revision < latest {
            if now.distance(*stored.awaited_since.get_or_insert(now)) < WRITE_TIMEOUT {
                return None;
            }
            let failure = Some("its disk does not respond".into());
            *stored = StoredLimits { revision: latest, failure, awaited_since: None };
        }
        let describe = |why| format!("store it, so a restart of that node may evict keys: {why}");
        Some(stored.failure.as_ref().map(describe).map_or(Ok(()), Err))
    }
}

impl SharedNode {
    /// The revision of the last change of a limit, for [`Self::record_stored_limits`].
    pub fn limits_revision(&self) -> u64 {
        self.live_changes().limits_revisions().max().unwrap_or(0)
    }

    /// Records the outcome of storing the limits as of `revision`. From the first call on, changes wait for this.
    pub fn record_stored_limits(&self, revision: u64, outcome: Result<(), String>) {
        let stored = StoredLimits { revision, failure: outcome.err(), awaited_since: None };
        self.live_changes().limits = Some(stored);
        self.report_to_manager(ManagerReport::LiveChanges);
        self.announce_user_news();
    }
}
