//! The roster, the nodes, and what clients have learnt.

use super::Bounds;
use crate::set::Set;

const NODES_MAX: usize = 3;
const VERSIONS_MAX: usize = 3;

/// The version of the value or tombstone that a node holds, if any.
pub(super) type Record = Option<u8>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum MigrationStage {
    /// It has heard of no migration.
    #[default]
    Unaware,
    /// Its scan has not reached the key.
    Scanning,
    Compared,
    Equal,
    /// It has restarted, and waits for a decision.
    Unlisted,
    /// It runs the log, with its keys.
    AtOrigin,
    /// It runs the log, without data.
    Copying,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Node {
    pub(super) record: Record,
    /// The latest roster of which it has heard.
    pub(super) roster: u8,
    pub(super) stage: MigrationStage,
    /// The replicas that have yet to agree. The key is pending while there is one.
    pub(super) awaited: Set,
    /// The versions that comparisons have sent to it.
    pub(super) merges: Set,
}

/// A write whose client still waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Request {
    pub(super) coordinator: u8,
    pub(super) acknowledged_by: Set,
    /// What the write has replaced on its coordinator, while no other replica has taken it.
    pub(super) undo: Option<Record>,
}

/// The state of the cluster and its clients.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    pub(super) nodes: [Node; NODES_MAX],
    /// The latest decision, and the one that was the upgrade.
    pub(super) roster: u8,
    pub(super) upgrade: Option<u8>,
    /// The members whose report of Equal counts.
    pub(super) reports: Set,
    pub(super) is_proposed: bool,
    /// By their versions.
    pub(super) requests: [Option<Request>; VERSIONS_MAX],
    pub(super) last_version: u8,
    /// The versions that are values. The others are tombstones.
    pub(super) live: Set,
    /// The newest version that a client knows to be stored.
    pub(super) acknowledged: u8,
    pub(super) left: Bounds,
}

impl State {
    /// The key has version 0 on all members, or a record on none.
    pub(super) fn new(members: Set, left: Bounds, exists: bool) -> Self {
        let mut nodes = [Node::default(); NODES_MAX];
        members.iter().for_each(|node| nodes[node].record = exists.then_some(0));
        Self {
            nodes,
            roster: 1,
            upgrade: None,
            reports: Set(0),
            is_proposed: false,
            requests: [None; VERSIONS_MAX],
            last_version: 0,
            live: Set(exists.into()),
            acknowledged: 0,
            left,
        }
    }

    /// The version that a client would read from a record.
    pub(super) fn visible(&self, record: Record) -> Option<u8> {
        record.filter(|it| self.live.has(usize::from(*it)))
    }

    /// Ends a coordinator's requests without an outcome. Their messages stay in the network.
    pub(super) fn end_requests(&mut self, node: usize) {
        for request in &mut self.requests {
            request.take_if(|it| usize::from(it.coordinator) == node);
        }
    }
}
