//! The coordinator's part in [backed keys](ringlane_types::backing): decides which records may reach
//! the database, and spreads a sidecar's reports.
//!
//! A dirty record is replicated like any other. A report needs no quorum and no new version: a
//! replica that misses it hands the record out again, and the database ignores the repetition.

use std::collections::BTreeSet;

use crate::{Coordinator, Effects};
use ringlane_cluster::message::NodeMessage;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::mode::Mode;
use ringlane_cluster_types::version::Version;
use ringlane_types::backing::LINK_VERSION;
use ringlane_types::key::Key;
use ringlane_types::request::Consistency;

/// Notices when a link returns to a member that has kept running, and so may have taken writes alone.
#[derive(Debug, Default)]
pub(crate) struct Partings {
    /// The members to which a link has closed.
    parted: BTreeSet<NodeKey>,
    has_reunion: bool,
}

impl Partings {
    pub(crate) fn link_down(&mut self, node: NodeKey) {
        self.parted.insert(node);
    }

    pub(crate) fn link_up(&mut self, node: NodeKey, is_same_boot: bool) {
        self.has_reunion |= self.parted.remove(&node) && is_same_boot;
    }
}

impl Coordinator {
    /// Whether this core may have missed writes since the last call. A replicated log misses none.
    pub fn take_missed_writes(&mut self) -> bool {
        std::mem::take(&mut self.partings.has_reunion) && !self.mode().runs_log()
    }

    /// The consistency of a write that every later read must see.
    pub fn consistency_of_invalidations(&self) -> Consistency {
        match self.mode() {
            Mode::ShardedStore | Mode::Legacy => Consistency::Configured,
            Mode::Cache => Consistency::All,
            Mode::Single | Mode::Store => unreachable!("such a node has no coordinator"),
        }
    }

    /// Whether a read can return this node's record of `key`. A quorum of coordinators hides a
    /// replica that has missed a write, so none of its records counts.
    pub fn serves_own_record(&self, key: Key<'_>) -> bool {
        let needs_quorum = self.mode().relies_on_quorums();
        let is_me = |member: &(NodeKey, _)| member.0 == self.topology.me;
        !needs_quorum
            && self.view().is_some()
            && self.topology.members(self.point_of(key)).iter().any(is_me)
    }

    /// Whether the cluster is not known to allow a rollback to a release without backed keys.
    pub fn admits_backed_keys(&self) -> bool {
        self.view().is_none() || self.topology.has_link_version(LINK_VERSION)
    }

    /// Whether the record of `key` with `version` can no longer be undone, and is complete.
    pub fn is_decided(&self, key: Key<'_>, version: Version) -> bool {
        let point = self.point_of(key);
        if self.mode().runs_log() {
            let group = self.topology.leading.at(point);
            return group.is_some_and(|it| !it.has_uncommitted(point))
                && !self.tag_lock.holds(point);
        }
        !self.tag_lock.holds(point)
            && !self.legacy.is_undecided(point, version)
            && !self.replica.is_unconfirmed(key, version)
    }

    /// Sends a report to the other replicas of `key`, or to all nodes.
    pub fn spread_report(
        &self,
        key: Key<'_>,
        report: &[u8],
        is_for_all: bool,
        effects: &mut impl Effects,
    ) {
        if !self.topology.has_link_version(LINK_VERSION) {
            return;
        }
        let mut send = |node| {
            if let Some(to) = self.topology.peer(node, key)
                && let Some(out) = effects.request_buffer(to, 0).open()
            {
                NodeMessage::WorkReport { key, report }.write(out);
            }
        };
        match is_for_all {
            true => self.topology.linked().for_each(|(node, _)| send(node)),
            false => {
                self.topology.holders(self.point_of(key)).iter().for_each(|(node, _)| send(*node))
            }
        }
    }

    /// Whether another node had dirty records during the last barrier of `command`. Call this once
    /// for each [ended barrier](Coordinator::next_ended_barrier).
    pub fn take_dirty_barrier(&mut self, command: u32) -> bool {
        self.barriers.take_dirty(command)
    }
}
