//! Replaces members that have been dead for a while: other nodes take over their keys and
//! re-replicate them.
//!
//! A replaced member stays in the membership, where it has a vote and is waited for, but has no
//! weight on the ring ([`RosterChange::Replace`]). When it returns, it requests its weight as any
//! node requests its membership. Rejected alternative: removing the member. The rest could then
//! take decisions without a node that is merely cut off, and that node could do so without them.
//!
//! Only the time during which this node reaches a majority counts. A node that is cut off sees all
//! others as dead, and would otherwise have them replaced as soon as it returns.

use super::ClusterManager;
use crate::roster::{RosterChange, RosterMember};
use ringlane_types::time::Instant;

impl ClusterManager {
    /// Returns the changes that replace long-dead members, provided that enough other members
    /// remain to hold their copies.
    pub(super) fn replacements(&self, now: Instant) -> Vec<RosterChange> {
        let (Some(replace_after), Some(roster)) = (self.settings.replace_after, self.roster())
        else {
            return Vec::new();
        };
        let replication = self.settings.replication;
        let me = self.identity().key;
        let is_dead = |member: &&RosterMember| {
            let known = self.known.get(&member.key);
            member.key != me && known.is_none_or(|known| !known.alive)
        };
        let placed = || roster.members().iter().filter(|member| !member.is_replaced());
        let alive = placed().count() - placed().filter(is_dead).count();
        if !replication.replaces_dead()
            || alive < replication.replicas() as usize
            || self.awaits_dead_holders()
        {
            return Vec::new();
        }
        let is_due = |member: &&RosterMember| {
            let known = self.known.get(&member.key);
            let since = known.map(|known| known.since.max(self.majority_since));
            since.is_some_and(|since| now.since(since) >= replace_after)
        };
        let replaced = placed().filter(is_dead).filter(is_due);
        replaced
            .map(|member| RosterChange::Replace { key: member.key, boot: member.boot })
            .collect()
    }
}
