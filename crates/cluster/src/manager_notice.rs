//! The messages by which a node's cluster manager (its membership logic) notifies every core of
//! cluster events, such as a new key placement or a dead node.

use std::sync::Arc;

use super::flushed::Flushed;
use super::identity::{Boot, NodeKey};
use super::message::ForgottenNode;
use super::recovery_metadata::RecoveryMetadata;
use super::view::View;
use ringlane_types::time::Instant;

/// A time in which no write has missed a replica, apart from those still in progress at its end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Replicated {
    /// When one last did.
    pub since: Instant,
    /// Up to when that is known.
    pub until: Instant,
}

impl Replicated {
    /// The time that both have in common.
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
        /// Which start of its process.
        boot: Boot,
        /// Whether it is alive.
        alive: bool,
    },
    /// Every live member holds all data assigned to it up to the roster of this epoch: data of
    /// other nodes may be dropped.
    Rebalanced(u64),
    /// All members have had the time to drop that, since none that has ranges was dead.
    Swept(u64),
    /// In this time all members were alive, and every write that ended has reached all of its replicas.
    Replicated(Replicated),
    /// Others have taken this node's place and have all that it holds, which may have been deleted since: it is to
    /// be dropped. [`ManagerNotice::Flushed`] follows.
    Redundant,
    /// A majority, or a write quorum of some keys, is dead; `None` when that has ended.
    Shortfall(Option<Attendance>),
    /// This node is stopping: its cores sync their records once it is off the roster.
    Leaving {
        /// No quorum of nodes stays, as when the whole cluster is restarted.
        is_cluster_stopping: bool,
    },
    /// Range transfers no longer wait for this node.
    Forgotten(ForgottenNode),
    /// This is to be saved with the node's data.
    FreshnessWatermark(Arc<RecoveryMetadata>),
    /// Everything up to this is flushed.
    Flushed(Flushed),
    /// This node begins a new boot without membership, because another history of the cluster wins.
    Restarted {
        /// The new boot.
        boot: Boot,
        /// The recovery metadata of the data that the cores keep; `None` if they drop the data.
        kept: Option<Arc<RecoveryMetadata>>,
    },
}
