//! Lets a node that restarts with all its data restore the majority beside a dead member.
//!
//! A restarted node has no vote, so the members that have kept running may be no majority. They may
//! decide without the dead one if the restarted node *vouches* for them: it has every entry that it has
//! ever acknowledged, and so also those of a leader that they have not heard of. The log then elects a
//! leader as after any crash. The dead member joins again like one that had stopped.
//!
//! That member may only be cut off, and would do the same. So the restarted node names all members that
//! it has heard, and nobody decides without one of those.

use std::collections::{BTreeMap, BTreeSet};

use super::{ClusterManager, ManagerEffect};
use crate::message::NodeMessage;
use crate::roster::Roster;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_types::time::Instant;

/// What this node has vouched for, and what others have.
#[derive(Debug, Default)]
pub(super) struct Vouching {
    /// The members that this node has heard; `None` if it may have lost entries.
    met: Option<BTreeSet<NodeKey>>,
    /// The same for each restarted node.
    vouchers: BTreeMap<NodeKey, (Boot, BTreeSet<NodeKey>)>,
}

impl ClusterManager {
    /// Records that the loaded data has every entry that this node has ever acknowledged.
    pub fn set_complete(&mut self) {
        self.vouching.met = Some(BTreeSet::new());
    }

    /// Replies to the status of a `member`, if this node is complete and has no cluster.
    pub(super) fn vouch_for(&mut self, member: NodeKey, effects: &mut Vec<ManagerEffect>) {
        let has_roster = self.roster().is_some();
        let Some(met) = self.vouching.met.as_mut().filter(|_| !has_roster) else { return };
        met.insert(member);
        let met = &Vec::from_iter(met.iter().flat_map(|node| node.0.to_le_bytes()));
        let mut bytes = Vec::new();
        NodeMessage::Complete { met }.write(&mut bytes);
        effects.push(ManagerEffect::Send { to: member, bytes });
    }

    /// Handles [`NodeMessage::Complete`].
    pub(super) fn on_vouched(&mut self, from: NodeKey, met: &[u8], now: Instant) {
        let is_known = |node: &NodeKey, _: &mut _| self.known.contains_key(node);
        self.vouching.vouchers.retain(is_known);
        let Some(known) = self.known.get(&from) else { return };
        let met = met.as_chunks().0.iter().map(|bytes| NodeKey(u64::from_le_bytes(*bytes)));
        let voucher = (known.identity.boot, met.collect());
        if self.vouching.vouchers.insert(from, voucher.clone()) != Some(voucher) {
            self.round_at = now;
        }
    }

    /// Whether the dead members of `roster` are too few to commit a write, and all nodes that wait to
    /// join vouch for the others.
    pub(super) fn is_vouched_for(&self, roster: &Roster) -> bool {
        let members = roster.members().iter().map(|member| member.key);
        let dead = BTreeSet::from_iter(members.filter(|node| self.is_missing(*node)));
        let vouches = |node: &NodeKey| {
            let boot = self.known.get(node).map(|known| known.identity.boot);
            let voucher = self.vouching.vouchers.get(node);
            voucher.is_some_and(|(since, met)| Some(*since) == boot && met.is_disjoint(&dead))
        };
        let mut waiting =
            self.returning.others.keys().filter(|node| self.waits_with_data(**node)).peekable();
        dead.len() < self.settings.replication.copies_at_least()
            && waiting.peek().is_some()
            && waiting.all(vouches)
    }
}
