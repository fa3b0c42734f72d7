//! Decides whether a node that starts with the data of an earlier process may keep that data when
//! it rejoins.
//!
//! The node asks to join only after a member has sent it the cluster's lineage (cluster id) and
//! horizon (the time since which no tombstone was lost), and first drops its data if that is older
//! than the horizon. Its entry in the member list states the age of the data, and it copies its
//! ranges like any new member, so newer values and tombstones override the old data before the node
//! serves a key. Tombstones do not expire meanwhile. If they are lost anyway, the other nodes stop
//! sending to the node, and it restarts without data.
//!
//! If there is no cluster to join, see `full_restart`.

use std::collections::BTreeMap;

use super::log_lines::{log, send_consensus};
use super::outdated::UNNOTICED_MAX;
use super::{ClusterManager, ManagerEffect};
use crate::manager_notice::ManagerNotice;
use crate::message::NodeMessage;
use crate::roster::{MemberData, Roster, RosterMember};
use crate::roster_consensus::ConsensusMessage;
use late_rejoin::Brought;
use ringlane_cluster_types::fingerprint::GossipRefusal;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_types::time::Instant;

pub(crate) mod late_rejoin;

/// The manager's state about data from earlier processes.
#[derive(Debug, Default)]
pub(super) struct Returning {
    own: OldData,
    /// The data that this process started with, even if since discarded.
    pub brought: Option<Brought>,
    /// The other nodes that have data but no cluster.
    pub others: BTreeMap<NodeKey, (RosterMember, RecoveryMetadata)>,
    /// The sender of the report being read, if the report has described its data.
    reporter: Option<NodeKey>,
}

/// What has become of this node's old data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum OldData {
    /// There is no old data, or it has been reconciled.
    #[default]
    None,
    /// No member has been heard, so later flushes are unknown.
    Alone,
    /// The data awaits the horizon, or a roster that names this node as a founder.
    Unjudged,
    /// The data is kept, and must receive all deletions since this time.
    Comparing(Instant),
}

impl Returning {
    /// Whether this node has restored data that is not reconciled yet.
    pub(super) fn is_unconfirmed(&self) -> bool {
        self.own != OldData::None
    }

    /// Whether this node has restored data and does not know yet if it may keep it.
    pub(super) fn is_unjudged(&self) -> bool {
        matches!(self.own, OldData::Alone | OldData::Unjudged)
    }

    /// Whether this node has restored data, and must hear a member's status before serving.
    pub(super) fn is_alone(&self) -> bool {
        self.own == OldData::Alone
    }

    /// Whether another node is waiting with data.
    pub(super) fn has_met_any(&self) -> bool {
        !self.others.is_empty()
    }

    /// Forgets the data of `node` unless the report that ends with its status has described it.
    pub(super) fn end_report(&mut self, node: NodeKey) {
        if self.reporter.take() != Some(node) {
            self.others.remove(&node);
        }
    }

    /// Marks the restored data as reconciled, once all members hold their ranges.
    pub(super) fn confirm(&mut self) {
        self.own = OldData::None;
    }
}

impl ClusterManager {
    /// Records that the cores have loaded data with this recovery metadata. Must be called before
    /// [`super::ManagerEvent::Start`].
    pub fn restore(&mut self, recovery_metadata: RecoveryMetadata) {
        assert!(self.bootstrap.is_none() && self.view.is_none(), "data is loaded before the start");
        self.returning.own = OldData::Alone;
        self.has_left_quorums |= recovery_metadata.is_of_groups();
        self.returning.brought = Some(Brought::new(recovery_metadata.clone()));
        self.freshness.recovery_metadata = Some(recovery_metadata);
        self.freshness.holds_tombstones = true;
    }

    /// Describes this node's data for its roster entry.
    pub(super) fn own_data(&self) -> MemberData {
        match self.returning.own {
            OldData::Comparing(since) => MemberData::Restored(since),
            _ if self.settings.keeps_data => MemberData::Kept,
            _ => MemberData::Volatile,
        }
    }

    /// Returns the message that describes this node's data to the other nodes, as long as this node
    /// has no cluster.
    pub(super) fn recollection(&self) -> Option<NodeMessage<'static>> {
        let recovery_metadata = self.freshness.recovery_metadata.as_ref()?;
        let brought =
            || NodeMessage::Brings(Box::new((self.own_entry(), recovery_metadata.clone())));
        self.roster().is_none().then(brought)
    }

    /// Records the data that another node has restored. Gossip may not have reported the node yet.
    pub(super) fn record_received(
        &mut self,
        from: NodeKey,
        member: RosterMember,
        data: RecoveryMetadata,
    ) {
        if member.key == from && !member.is_replaced() {
            self.returning.others.insert(from, (member, data));
            self.returning.reporter = Some(from);
        }
    }

    /// A member has sent its status, with the flushes that it knows of.
    pub(super) fn member_heard(&mut self, member: NodeKey, effects: &mut Vec<ManagerEffect>) {
        if self.returning.is_unjudged() {
            self.returning.own = OldData::Unjudged;
            // This node may be a founder of that member's cluster.
            send_consensus(member, ConsensusMessage::RequestChain { digest: 0 }, effects);
        }
    }

    /// Handles a member's report that cluster `lineage` may lack tombstones before `horizon`.
    pub(super) fn horizon_reported(
        &mut self,
        lineage: u64,
        horizon: Instant,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let is_ahead = horizon > now.after(self.settings.membership.clocks_differ_max);
        if is_ahead || self.roster().is_some_and(|roster| roster.lineage != lineage) {
            return;
        }
        if self.affiliation().id().is_some_and(|id| id != lineage) {
            // Only a node of link version 17 gets this far.
            let text = format!("not joining a node: {}", GossipRefusal::ClusterId.sentence());
            return log(effects, true, lineage, text);
        }
        if !self.has_left_quorums {
            self.freshness.horizon = self.freshness.horizon.max(horizon);
        }
        let unjudged =
            self.freshness.recovery_metadata.as_ref().filter(|_| self.returning.is_unjudged());
        let Some(recovery_metadata) = unjudged else { return };
        let since = recovery_metadata.current_until.before(UNNOTICED_MAX);
        if since < self.freshness.horizon {
            let age = now.since(recovery_metadata.current_until).as_secs();
            let why = format!(
                "it is {age} s old, and the other nodes lack tombstones for some later deletions"
            );
            self.refuse_data(&why, effects);
        } else {
            self.keep_data(since, effects);
        }
        self.round_at = now;
    }

    /// Applies `roster` to restored data: a new member keeps its data only if its entry allows it.
    pub(super) fn admit_data(&mut self, roster: &Roster, effects: &mut Vec<ManagerEffect>) {
        let before = self.view.as_ref().map(|view| &**view.roster());
        self.freshness.holds_tombstones |= roster.restored_after(before).next().is_some();
        let own = roster.member(self.identity().key).filter(|it| it.boot == self.identity().boot);
        match own.filter(|_| self.returning.is_unconfirmed()).map(|own| own.data) {
            Some(MemberData::Restored(since)) => self.keep_data(since, effects),
            Some(_) => self.refuse_data("the data of the other nodes has superseded it", effects),
            None => {}
        }
    }

    /// Restarts without data if tombstones needed to reconcile the restored data have been lost.
    pub(super) fn watch_horizon(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        let OldData::Comparing(since) = self.returning.own else { return };
        self.returning.brought.iter_mut().for_each(|it| it.record_comparing(now));
        let is_foreign = (self.roster().zip(self.freshness.recovery_metadata.as_ref()))
            .is_some_and(|(roster, recovery_metadata)| roster.lineage != recovery_metadata.lineage);
        if since < self.freshness.horizon || is_foreign {
            let why = "discarding the loaded data: the other nodes lack tombstones for some later \
                deletions";
            self.restart_empty(why, now, effects);
        }
    }

    fn keep_data(&mut self, since: Instant, effects: &mut Vec<ManagerEffect>) {
        let was_unjudged = self.returning.is_unjudged();
        self.returning.own = OldData::Comparing(since);
        let started = Instant::from_millis(self.identity().boot.0);
        let brought = self.returning.brought.as_mut().filter(|_| was_unjudged);
        brought.into_iter().for_each(|it| it.record_comparing(started));
        if !was_unjudged {
            return;
        }
        let flushed = self.freshness.recovery_metadata.as_ref().expect("it has data").flushed;
        self.flush(&flushed, effects);
        let text =
            "keeping the loaded data: it will be brought in sync with the other nodes".into();
        log(effects, false, self.identity().key.0, text);
    }

    fn refuse_data(&mut self, why: &str, effects: &mut Vec<ManagerEffect>) {
        let text = format!("discarding the loaded data: {why}");
        log(effects, true, self.identity().key.0, text);
        effects.push(ManagerEffect::DataRejected(why.into()));
        self.drop_data(effects);
    }

    /// Makes the cores drop all their records.
    pub(super) fn drop_data(&mut self, effects: &mut Vec<ManagerEffect>) {
        self.returning.own = OldData::None;
        self.freshness.recovery_metadata = None;
        effects.push(ManagerEffect::Notice(ManagerNotice::Redundant));
        effects.push(ManagerEffect::Notice(ManagerNotice::Flushed(self.flushed)));
    }
}
