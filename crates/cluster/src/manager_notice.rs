//! The messages by which a node's cluster manager (its membership logic) notifies every core of
//! cluster events, such as a new key placement or a dead node.

use std::sync::Arc;

use super::message::ForgottenNode;
use super::view::View;
use ringlane_cluster_types::flushed::{DelayedFlushes, Flushed};
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_types::time::Instant;

/// A period in which no write has missed a replica, except writes still in progress at its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replicated {
    /// When a write last missed a replica.
    pub since: Instant,
    /// The end of the period.
    pub until: Instant,
}

impl Replicated {
    /// The intersection of two periods.
    pub(crate) fn and(self, other: Self) -> Self {
        Self { since: self.since.max(other.since), until: self.until.min(other.until) }
    }
}

/// How many members a node reaches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attendance {
    /// The live members, including this node.
    pub alive: usize,
    /// All members.
    pub members: usize,
}

/// A notice to all cores; their order matters.
#[derive(Clone, Debug)]
pub enum ManagerNotice {
    /// The placement of keys has changed.
    ViewChanged(Arc<View>),
    /// A node is alive, or dead.
    Liveness {
        /// The node.
        node: NodeKey,
        /// The node's incarnation.
        boot: Boot,
        /// Whether the node is alive.
        alive: bool,
    },
    /// A node fails its health checks, passes them again, or has passed one that a core has asked for.
    Excluded {
        /// The node.
        node: NodeKey,
        /// Whether the node gets no requests.
        is_excluded: bool,
    },
    /// Every live member holds all data assigned to it up to the roster of this epoch: data of
    /// other nodes may be dropped.
    Rebalanced(u64),
    /// All members have had time to drop other nodes' data, and no owner of a range was dead.
    Swept(u64),
    /// In this time all members were alive, and every write that ended has reached all of its replicas.
    Replicated(Replicated),
    /// The cores must drop their data: other nodes have taken it over, and may have deleted some of
    /// it since. [`ManagerNotice::Flushed`] follows.
    Redundant,
    /// All members have reached this stage of a migration. The next view ends it.
    Migration(crate::message::MigrationStage),
    /// A majority, or a write quorum of some keys, is dead; `None` when that has ended.
    Shortfall(Option<Attendance>),
    /// This node is stopping: its cores sync their records once it is off the roster.
    Leaving {
        /// No quorum of nodes stays, as when the whole cluster is restarted.
        is_cluster_stopping: bool,
    },
    /// The stopped member that is expected back with its data, if any. Its groups copy nothing meanwhile.
    Awaited(Option<NodeKey>),
    /// A node has stopped gracefully, and serves no further read.
    Stopped {
        /// The node.
        node: NodeKey,
        /// The incarnation that has stopped.
        boot: Boot,
    },
    /// Range transfers no longer wait for this node.
    Forgotten(ForgottenNode),
    /// The recovery metadata to save with the node's data.
    FreshnessWatermark(Arc<RecoveryMetadata>),
    /// Everything up to these versions is flushed.
    Flushed(Flushed),
    /// The leaders of a sharded store are to execute these flushes when they are due.
    DelayedFlushes(DelayedFlushes),
    /// This node begins a new boot without membership, because another history of the cluster wins.
    Restarted {
        /// The new boot.
        boot: Boot,
        /// The recovery metadata of the data that the cores keep; `None` if they drop the data.
        kept: Option<Arc<RecoveryMetadata>>,
    },
}
