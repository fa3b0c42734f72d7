//! The coordinators' writes, and the other ways in which a record changes.

use super::state::{MigrationStage, Request, State};
use super::{Migration, Rule};
use crate::require;
use crate::set::Set;

impl Migration {
    /// Whether a node does the coordinators' work that the rule forbids from Equal on.
    pub(super) fn is_open(&self, state: &State, node: usize, rule: Rule) -> bool {
        match state.nodes[node].stage {
            MigrationStage::Unaware | MigrationStage::Scanning | MigrationStage::Compared => true,
            MigrationStage::Equal => !self.has(rule),
            MigrationStage::Unlisted | MigrationStage::AtOrigin | MigrationStage::Copying => false,
        }
    }

    /// A coordinator begins a write with a new version. Even its own replica may miss it.
    pub(super) fn coordinate(&self, state: &mut State, node: usize, is_live: bool) -> Option<()> {
        require(self.is_open(state, node, Rule::StayPaused))?;
        state.left.writes -= 1;
        state.last_version += 1;
        let version = usize::from(state.last_version);
        if is_live {
            state.live = state.live.with(version);
        }
        state.requests[version] =
            Some(Request { coordinator: node as u8, acknowledged_by: Set(0), undo: None });
        Some(())
    }

    /// A record reaches a replica as a write, a hint or a repair, even after its request has ended.
    pub(super) fn deliver(&self, state: &mut State, node: usize, version: u8) -> Option<()> {
        let before = state.nodes[node];
        let is_exposed =
            before.stage == MigrationStage::AtOrigin && !self.has(Rule::LogIgnoresCoordinators);
        require(self.is_open(state, node, Rule::FenceWrites) || is_exposed)?;
        require(before.record < Some(version) && (version > 0 || state.live.has(0)))?;
        self.change(state, node, Some(version));
        let slot = &mut state.requests[usize::from(version)];
        if let Some(request) = slot {
            let is_first = request.acknowledged_by.count() == 0;
            request.undo =
                (is_first && usize::from(request.coordinator) == node).then_some(before.record);
            request.acknowledged_by = request.acknowledged_by.with(node);
            if request.acknowledged_by.count() >= self.quorums.write {
                (*slot, state.acknowledged) = (None, state.acknowledged.max(version));
            }
        }
        Some(())
    }

    /// A coordinator takes back a write that only it holds, even if it has compared that version.
    pub(super) fn undo(&self, state: &mut State, node: usize) -> Option<()> {
        let request = state.requests[usize::from(state.nodes[node].record?)].take()?;
        require(usize::from(request.coordinator) == node)?;
        match self.has(Rule::TrackUndo) {
            true => self.change(state, node, request.undo?),
            false => state.nodes[node].record = request.undo?,
        }
        Some(())
    }

    /// A replica drops a tombstone or evicts a value, at any stage. The key does not become pending.
    pub(super) fn drop_record(&self, state: &mut State, node: usize) -> Option<()> {
        let version = state.nodes[node].record.take()?;
        state.left.drops -= 1;
        require(self.evicts || state.visible(Some(version)).is_none())
    }
}
