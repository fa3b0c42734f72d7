//! The reports, the roster's decisions, and what a node does when it hears of them.

use super::state::{MigrationStage, Node, State};
use super::{Migration, Rule};
use crate::require;
use crate::set::Set;

impl Migration {
    /// A node pauses, lets its requests time out, and reports. The last report leads to the proposal.
    pub(super) fn report_equal(&self, state: &mut State, node: usize) -> Option<()> {
        let it = &mut state.nodes[node];
        require(it.stage == MigrationStage::Compared)?;
        require(it.awaited.count() == 0 || !self.has(Rule::EqualAwaitsKeys))?;
        it.stage = MigrationStage::Equal;
        if it.roster == state.roster || !self.has(Rule::ReportsNameRoster) {
            state.reports = state.reports.with(node);
        }
        if self.has(Rule::EqualAwaitsRequests) {
            state.end_requests(node);
        }
        let needed = match self.has(Rule::UpgradeAwaitsAll) {
            true => self.quorums.replicas,
            false => self.quorums.write,
        };
        state.is_proposed |= state.reports.count() >= needed;
        Some(())
    }

    /// The roster decides anything else, and lists all processes. That cancels an attempt.
    pub(super) fn decide(&self, state: &mut State) {
        state.left.decisions -= 1;
        state.roster += 1;
        state.is_proposed &= !self.has(Rule::UpgradeNamesRoster);
        if self.has(Rule::ReportsNameRoster) {
            state.reports = Set(0);
        }
    }

    /// A node hears of a decision, and misses those in between.
    pub(super) fn learn(&self, state: &mut State, node: usize, roster: u8) {
        let before = state.nodes[node];
        let is_successor = roster == before.roster + 1;
        let stage = match before.stage {
            _ if state.upgrade.is_none_or(|it| roster < it) => MigrationStage::Scanning,
            MigrationStage::Equal if is_successor || self.has(Rule::InheritAcrossRosters) => {
                MigrationStage::AtOrigin
            }
            MigrationStage::Unlisted if !self.has(Rule::InheritOnlySameProcess) => {
                MigrationStage::AtOrigin
            }
            MigrationStage::AtOrigin => MigrationStage::AtOrigin,
            _ => MigrationStage::Copying,
        };
        state.nodes[node] = Node { roster, stage, awaited: Set(0), ..before };
    }

    /// A node restarts. A report of its former process still counts.
    pub(super) fn restart(&self, state: &mut State, node: usize, keeps_data: bool) {
        state.left.restarts -= 1;
        state.end_requests(node);
        let it = &mut state.nodes[node];
        (it.record, it.awaited) = (it.record.filter(|_| keeps_data), Set(0));
        (it.roster, it.stage) = match self.has(Rule::RosterListsProcess) {
            true => (state.roster, MigrationStage::Unlisted),
            false => (0, MigrationStage::Unaware),
        };
    }
}

impl State {
    /// The roster accepts the proposal. No node knows that yet.
    pub(super) fn decide_upgrade(&mut self) {
        self.roster += 1;
        self.upgrade = Some(self.roster);
    }
}
