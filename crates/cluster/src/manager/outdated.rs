//! Removes dead members that have missed deletions whose tombstones no longer exist.
//!
//! Tombstones have a memory budget. If tombstones from after a member's death are lost, its return
//! could restore deleted keys. The member is therefore forgotten early, provided that an operator
//! could forget it without force. A node that learns that it was forgotten drops its data once the
//! members are known to hold all records, and then copies its ranges again.
//!
//! Gossip may be wrong for seconds, so such a member is not treated like a long-dead member: its
//! removal needs the votes of a majority, and waits until the others have finished the range
//! transfers of the last membership change. The removal of an already replaced member does not
//! wait, since it moves no range.

use std::time::Duration;

use super::log_lines::log;
use super::{ClusterManager, Known, ManagerEffect};
use crate::roster::{RosterChange, RosterMember};
use ringlane_types::time::Instant;

/// A member may have missed deletions for this long before it was declared dead.
pub(super) const UNNOTICED_MAX: Duration = Duration::from_secs(10);
/// How long a forgotten node waits to hear from all members.
const PATIENCE: Duration = Duration::from_secs(3);

/// This boot's membership status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// The node holds no data that may be outdated.
    New,
    Member,
    /// The node learned at this time that it was removed from the roster.
    Forgotten(Instant),
}

impl ClusterManager {
    /// Returns a dead member that has missed now-lost tombstones, if it can be removed now.
    pub(super) fn outdated_member(&self) -> Option<&RosterMember> {
        let has_missed = |known: &Known| {
            // While this node was cut off, all other nodes looked dead.
            known.since > self.majority_since
                && known.since.before(UNNOTICED_MAX) < self.tombstone_horizon
        };
        let members = self.roster()?.members();
        let member = members.iter().find(|member| {
            self.known.get(&member.key).is_some_and(|known| !known.alive && has_missed(known))
                && self.forgettable(&member.id, false).is_ok()
        })?;
        let quorum = self.settings.replication.larger_quorum();
        let left = members.iter().filter(|it| self.is_alive(it) && !it.is_replaced()).count();
        let is_spare = self.needs_no_single_node() && left >= quorum.into() && !self.leaving;
        let is_due = self.gone.is_empty() && (member.is_replaced() || self.is_rebalanced());
        (is_spare && is_due).then_some(member)
    }

    /// Returns the request to remove the outdated member.
    pub(super) fn removal_of_outdated(
        &self,
        effects: &mut Vec<ManagerEffect>,
    ) -> Option<RosterChange> {
        let RosterMember { ref id, key, boot, .. } = *self.outdated_member()?;
        let text = format!(
            "forgetting node {id}: --tombstone-memory is too small to keep the deletions that it \
             missed"
        );
        log(effects, true, key.0, text);
        Some(RosterChange::Remove { key, boot })
    }

    /// Whether a node that is cut off can neither serve requests by itself nor hold the only copy
    /// of a write.
    fn needs_no_single_node(&self) -> bool {
        !self.settings.mode.prefers_availability() && self.settings.replication.replaces_dead()
    }

    /// Whether this node may request membership, which it must not do with outdated data.
    pub(super) fn is_fit_to_join(
        &mut self,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) -> bool {
        let since = match self.standing {
            _ if self.is_in_roster() => {
                self.standing = Standing::Member;
                return true;
            }
            Standing::New => return !self.returning.is_unjudged() && self.has_cluster_time(),
            Standing::Member => now,
            Standing::Forgotten(since) => since,
        };
        // Dead members cannot report, but the live members have copied all that a quorum had.
        let has_waited =
            self.is_rebalanced() && now.since(since.max(self.majority_since)) >= PATIENCE;
        let is_redundant = self.is_handed_over() || (has_waited && self.needs_no_single_node());
        if !is_redundant && !has_waited {
            self.standing = Standing::Forgotten(since);
            return false;
        }
        let how =
            if is_redundant { "without data" } else { "with data that a dead member may need" };
        let text = format!("the other members have forgotten this node: rejoining {how}");
        log(effects, true, self.identity().key.0, text);
        if is_redundant {
            self.drop_data(effects);
        }
        self.standing = Standing::New;
        true
    }
}
