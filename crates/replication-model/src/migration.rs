//! A model of the migration from coordinators to the replicated log.
//!
//! `docs/internals/migration.md` states the protocol. There is one key, and all nodes are its replicas.
//! Roster 0 has no migration. Each later one begins an attempt, until one is the upgrade.
//!
//! The network is implicit, as in [`ReplicatedLog`](crate::ReplicatedLog).
//!
//! The model allows more than the protocol. A node pauses, ends its requests and reports Equal in one
//! step, without waiting for its hints or for the reports Compared and Quiet. So safety does not
//! depend on those waits, which keep the pause short and let the comparisons finish.

mod comparison;
mod coordinators;
mod decisions;
mod invariants;
mod state;
#[cfg(test)]
mod tests;

use stateright::{Model, Property};

use crate::Quorums;
use crate::set::Set;
pub use state::State;

/// A rule of the protocol, which a test can remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A node compares all its live keys in each attempt.
    ScanLiveKeys,
    /// Each change makes its key pending, from before the scan.
    TrackBeforeScan,
    /// Undoing a write is such a change.
    TrackUndo,
    /// A node replies to a comparison only once it tracks changes under the same roster.
    ReplyWhileTracking,
    /// A key is pending until all other replicas agree.
    CompareWithAll,
    /// A reply counts only if it was asked for after the key's last change.
    DiscardEarlierReplies,
    /// A node reports Equal only when its requests have ended.
    EqualAwaitsRequests,
    /// It does so only with no key pending.
    EqualAwaitsKeys,
    /// It then begins no request until it hears of a later roster.
    StayPaused,
    /// Nor does it store or acknowledge writes and hints.
    FenceWrites,
    /// Nor does it store merges, not even those of a comparison.
    FenceMerges,
    /// A report counts only for the roster under which it was made.
    ReportsNameRoster,
    /// The upgrade is proposed only when all members have reported Equal.
    UpgradeAwaitsAll,
    /// The proposal is void under any other roster.
    UpgradeNamesRoster,
    /// A restarted node acts only on a roster that lists its process.
    RosterListsProcess,
    /// Only a process that has reported Equal is at the origin.
    InheritOnlySameProcess,
    /// It is there even if it hears of the upgrade through a later roster.
    InheritAcrossRosters,
    /// A node that has heard of the upgrade ignores the coordinators.
    LogIgnoresCoordinators,
}

/// How often each kind of event can happen in one behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Writes, at most two. Each sets or deletes the key.
    pub writes: u8,
    /// Decisions beyond the first attempt's roster and the upgrade.
    pub decisions: u8,
    /// Restarts, with or without the data.
    pub restarts: u8,
    /// Tombstones that a replica drops, and values that it evicts.
    pub drops: u8,
}

/// A step. Writes have the versions from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the method that takes each step describes it")]
pub enum Action {
    Coordinate { node: usize, is_live: bool },
    Deliver { node: usize, version: u8 },
    Undo { node: usize },
    DropRecord { node: usize },
    Scan { node: usize },
    Compare { node: usize, other: usize },
    Merge { node: usize, version: u8 },
    ReportEqual { node: usize },
    Decide,
    Upgrade,
    Learn { node: usize, roster: u8 },
    Restart { node: usize, keeps_data: bool },
}

/// The protocol, with the bounds of one check.
#[derive(Clone, Copy, Debug)]
pub struct Migration {
    /// The quorums, for at most three replicas.
    pub quorums: Quorums,
    /// The bounds.
    pub bounds: Bounds,
    /// Whether the policy may evict the key.
    pub evicts: bool,
    /// The rule that is removed, if any.
    pub without: Option<Rule>,
}

impl Migration {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    fn members(&self) -> Set {
        Set((1 << self.quorums.replicas) - 1)
    }
}

impl Model for Migration {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        [false, true].map(|exists| State::new(self.members(), self.bounds, exists)).into()
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        use Action::*;
        for node in self.members().iter() {
            let it = state.nodes[node];
            // The nodes are symmetric, so the first write needs only one.
            if state.left.writes > 0 && (node == 0 || state.last_version > 0) {
                actions.extend([false, true].map(|is_live| Coordinate { node, is_live }));
            }
            if state.left.restarts > 0 {
                actions.extend([false, true].map(|keeps_data| Restart { node, keeps_data }));
            }
            actions.extend((state.left.drops > 0).then_some(DropRecord { node }));
            actions.extend((0..=state.last_version).map(|version| Deliver { node, version }));
            actions.extend(it.merges.iter().map(|it| Merge { node, version: it as u8 }));
            actions.extend(it.awaited.iter().map(|other| Compare { node, other }));
            actions.extend((it.roster + 1..=state.roster).map(|roster| Learn { node, roster }));
            actions.extend([Undo { node }, Scan { node }, ReportEqual { node }]);
        }
        actions.extend((state.left.decisions > 0).then_some(Decide));
        actions.extend((state.is_proposed && state.upgrade.is_none()).then_some(Upgrade));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut after = state.clone();
        let next = &mut after;
        match action {
            Action::Coordinate { node, is_live } => self.coordinate(next, node, is_live)?,
            Action::Deliver { node, version } => self.deliver(next, node, version)?,
            Action::Undo { node } => self.undo(next, node)?,
            Action::DropRecord { node } => self.drop_record(next, node)?,
            Action::Scan { node } => self.scan(next, node)?,
            Action::Compare { node, other } => self.compare(next, node, other)?,
            Action::Merge { node, version } => self.merge(next, node, version)?,
            Action::ReportEqual { node } => self.report_equal(next, node)?,
            Action::Decide => self.decide(next),
            Action::Upgrade => next.decide_upgrade(),
            Action::Learn { node, roster } => self.learn(next, node, roster),
            Action::Restart { node, keeps_data } => self.restart(next, node, keeps_data),
        }
        (after != *state).then_some(after)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        invariants::properties()
    }
}
