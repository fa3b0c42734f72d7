//! How a node finds that the other replicas agree with it.
//!
//! A reply that agrees counts until the key changes on the node that has asked. That includes all
//! behaviours in which the replies must come from one round.

use super::state::{MigrationStage, Record, State};
use super::{Migration, Rule};
use crate::require;
use crate::set::Set;

impl Migration {
    fn others(&self, node: usize) -> Set {
        self.members().filter(|it| it != node)
    }

    /// Stores a record, which makes the key pending during a migration.
    pub(super) fn change(&self, state: &mut State, node: usize, record: Record) {
        let it = &mut state.nodes[node];
        it.record = record;
        let is_tracked = match it.stage {
            MigrationStage::Scanning => self.has(Rule::TrackBeforeScan),
            stage => matches!(stage, MigrationStage::Compared | MigrationStage::Equal),
        };
        if is_tracked && (it.awaited.count() == 0 || self.has(Rule::DiscardEarlierReplies)) {
            it.awaited = self.others(node);
            // A scan need not find a key that has changed meanwhile.
            if it.stage == MigrationStage::Scanning {
                it.stage = MigrationStage::Compared;
            }
        }
    }

    /// The scan reaches the key, and skips a tombstone.
    pub(super) fn scan(&self, state: &mut State, node: usize) -> Option<()> {
        require(state.nodes[node].stage == MigrationStage::Scanning)?;
        state.nodes[node].stage = MigrationStage::Compared;
        if state.visible(state.nodes[node].record).is_some() && self.has(Rule::ScanLiveKeys) {
            state.nodes[node].awaited = self.others(node);
        }
        Some(())
    }

    /// Another replica replies about the pending key. If they differ, the newer record is sent.
    pub(super) fn compare(&self, state: &mut State, node: usize, other: usize) -> Option<()> {
        let (own, theirs) = (state.nodes[node], state.nodes[other]);
        require(!matches!(
            theirs.stage,
            MigrationStage::Unlisted | MigrationStage::AtOrigin | MigrationStage::Copying
        ))?;
        require(own.roster == theirs.roster || !self.has(Rule::ReplyWhileTracking))?;
        let is_left_out = self.evicts && own.record.and(theirs.record).is_none();
        if is_left_out || state.visible(own.record) == state.visible(theirs.record) {
            state.nodes[node].awaited =
                own.awaited.filter(|it| it != other && self.has(Rule::CompareWithAll));
        } else if !self.has(Rule::FenceMerges) {
            // With that rule a merge is like a late write, which `deliver` allows at any time.
            let behind = &mut state.nodes[if own.record < theirs.record { node } else { other }];
            behind.merges = behind.merges.with(own.record.max(theirs.record)?.into());
        }
        Some(())
    }

    /// A record that a comparison has sent arrives.
    pub(super) fn merge(&self, state: &mut State, node: usize, version: u8) -> Option<()> {
        require(self.is_open(state, node, Rule::FenceMerges))?;
        require(state.nodes[node].record < Some(version))?;
        if let Some(request) = &mut state.requests[usize::from(version)] {
            request.undo = None;
        }
        self.change(state, node, Some(version));
        Some(())
    }
}
