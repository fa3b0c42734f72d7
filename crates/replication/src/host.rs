//! What the replicator needs of the node that runs it. `ringlane-core` implements these traits.
//!
//! They are called for each turn or entry, and never for each request.

use std::sync::Arc;
use std::time::Duration;

use ringlane_cluster::roster::RosterChange;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::link::{Peer, PeerBuffer};
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_config::Config;
use ringlane_journal::JournalLane;
use ringlane_metrics::faults::Fault;
use ringlane_scripts::Scripts;

/// The state that the threads of a node share.
pub trait Host {
    /// The settings with which the node has started.
    fn config(&self) -> &Config;

    /// Names this process.
    fn boot(&self) -> Boot;

    /// `None` unless the node keeps a journal.
    fn journal(&self) -> Option<Arc<dyn Journal>>;

    /// `None` unless the node runs scripts.
    fn scripts(&self) -> Option<Arc<Scripts>>;

    /// The time since the node has started.
    fn uptime(&self) -> Duration;

    /// The uptime of the last heartbeat of the core that has gone longest without one.
    fn oldest_heartbeat(&self) -> Duration;

    /// Whether the node is to leave its cluster.
    fn is_leaving(&self) -> bool;

    /// Whether the node is shutting down.
    fn is_stopping(&self) -> bool;

    /// The cores of a stopping node that have no clients left.
    fn drained_cores(&self) -> u32;

    /// Counts a failure for the metrics.
    fn record_fault(&self, fault: Fault);

    /// Proposes a change of the roster, instead of any earlier one.
    fn propose(&self, change: RosterChange);

    /// Has the health of a silent leader checked.
    fn check_health(&self, leader: NodeKey);

    /// The `--rebalance-rate` of another node, unless that is the default.
    fn copy_rate_of(&self, node: NodeKey) -> Option<u64>;

    /// Asks for a snapshot, if the node takes any.
    fn request_snapshot(&self);

    /// Whether a snapshot is being taken.
    fn is_saving(&self) -> bool;

    /// Records for its snapshots that the cluster has the members of this `metadata`.
    fn record_members(&self, metadata: &RecoveryMetadata);

    /// The setting `notify-keyspace-events`.
    fn event_setting(&self) -> EventSetting;

    /// Takes over another node's setting, unless this node has a later one or the letters are invalid.
    fn adopt_event_setting(&self, other: EventSetting);
}

/// The mesh, as one core reaches the other threads through it.
pub trait Mesh {
    /// Gives `core`, which may be this one, a turn.
    fn notify(&mut self, core: u32);

    /// Reports to the cluster manager that `core` has the keys that it should have in this `epoch`.
    fn report_settled(&mut self, core: u16, epoch: u64);
}

/// The links of the replicator's core.
pub trait Links {
    /// The outgoing buffer for `to`, however long its queue is; `None` without a link.
    fn buffer_for(&mut self, to: Peer) -> Option<&mut Vec<u8>>;

    /// The same for a short request, which a full link does not take.
    fn request_buffer(&mut self, to: Peer) -> PeerBuffer<'_>;

    /// Closes the link to `peer`.
    fn close(&mut self, peer: Peer);
}

/// The queue of the journal's writer.
pub trait Journal: Send + Sync {
    /// Queues whole transactions. Returns the position that an acknowledgement has to wait for, or 0.
    fn append(&self, lane: &mut JournalLane, records: &[u8]) -> u64;

    /// Whether acknowledgements wait for a sync.
    fn syncs_always(&self) -> bool;

    /// Whether the disk does not keep up.
    fn is_full(&self) -> bool;

    /// The position that is synced. `core` is woken after the next sync.
    fn await_sync(&self, core: usize) -> u64;
}

/// A value of `notify-keyspace-events`. Of two that differ, the greater one wins on all nodes.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventSetting {
    /// See [`events_version`](crate::shared::SharedReplication::events_version).
    pub version: u64,
    /// The classes of events.
    pub letters: String,
}
