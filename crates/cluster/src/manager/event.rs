//! Input events and output effects of the cluster manager, a node's membership state machine.

use crate::roster::RosterChange;
use core::net::SocketAddr;

use super::super::manager_notice::{ManagerNotice, Replicated};
use super::super::timescale::ClockAdjustment;
use ringlane_cluster_types::flushed::{DelayedFlushes, Flushed};
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::node_condition::NodeCondition;
use ringlane_cluster_types::node_usage::NodeUsage;
use ringlane_ring::Point;
use ringlane_types::key::KeyBuf;
use ringlane_types::log_limiter::LogKind;
use ringlane_types::time::Instant;

/// An event for the cluster manager.
#[derive(Clone, Copy, Debug)]
pub enum ManagerEvent<'b> {
    /// Starts the manager. It occurs once, and only [`ManagerEvent::Discovered`] may precede it.
    Start,
    /// The next deadline has passed; harmless at any time.
    Tick,
    /// The current usage of this node.
    Usage(NodeUsage),
    /// The current condition of this node, once a second.
    Condition(NodeCondition),
    /// A gossip datagram.
    Datagram {
        /// The source address.
        from: SocketAddr,
        /// The payload.
        bytes: &'b [u8],
    },
    /// The body of a frame from another node's manager.
    Message {
        /// The sending node.
        from: NodeKey,
        /// The encoded messages.
        bytes: &'b [u8],
    },
    /// One of [`ClusterManager::join_names`](super::ClusterManager::join_names) was looked up.
    Resolved {
        /// The name.
        name: &'b str,
        /// All addresses found; none if the look-up failed.
        addresses: &'b [SocketAddr],
    },
    /// What a discovery service currently knows. To keep the node from bootstrapping at once, the
    /// first such event precedes [`ManagerEvent::Start`], and has no seeds.
    Discovered {
        /// The cluster addresses of data nodes.
        seeds: &'b [SocketAddr],
        /// Why the node must not bootstrap a cluster, although it may join one.
        obstacle: Option<&'b str>,
    },
    /// The link with another node's manager was lost.
    LinkLost {
        /// The node.
        node: NodeKey,
    },
    /// A node's host has refused a connection: no process listens at the node's address.
    ConnectionRefused {
        /// The node.
        node: NodeKey,
        /// The address.
        address: SocketAddr,
    },
    /// A core has copied everything it gained up to the roster of this epoch.
    Settled {
        /// The core.
        core: usize,
        /// The epoch.
        epoch: u64,
    },
    /// A client of this node has flushed the cluster up to these versions.
    Flush(Flushed),
    /// A client of this node has asked a sharded store to flush later.
    DelayFlushes(&'b DelayedFlushes),
    /// An operator requests these write and read quorums; see `ClusterManager::check_quorums`.
    SetQuorums(u8, u8),
    /// The replicated log wants this term. Repeated while it does.
    Propose(&'b RosterChange),
    /// The replicated log wants a health check of this node now, and a notice if it passes.
    CheckHealth(NodeKey),
    /// This node's weight has changed.
    SetWeight(u32),
    /// This node is to be the first replica of all its keys, until it is restarted or another one is promoted.
    Promote,
    /// The operator ends a rolling upgrade: the roster is to record the highest link version.
    Finalize,
    /// The key at this ring point is hot on a core. Repeated every second while it stays hot.
    Hot(Point),
    /// A core's most requested keys. Repeated every second while any key is hot.
    Asked {
        /// The core.
        core: usize,
        /// The keys with their requests per minute, the hottest first.
        rates: &'b [(KeyBuf, u32)],
    },
    /// A core has run out of memory for tombstones.
    TombstonesLost {
        /// Tombstones that arrived before this time may be missing.
        before: Instant,
    },
    /// A core reports, every second, in which time the writes that it coordinated have reached all replicas.
    Replicated(usize, Replicated),
    /// An operator requests the immediate removal of this dead node from the roster; see
    /// `ClusterManager::forgettable`.
    Forget(NodeKey),
    /// This node is about to [leave](Self::Leave) without being drained, so it will probably start again.
    WillReturn,
    /// Leave the roster. [`ManagerEffect::HandedOver`] follows when others have copied this node's
    /// data.
    Leave,
    /// This core of a stopping node has finished the writes that it had begun to coordinate.
    Drained(usize),
    /// A core has reached a stage of the migration under the roster with this digest.
    Migrated {
        /// The core.
        core: usize,
        /// The digest.
        stamp: u64,
        /// The stage.
        stage: crate::message::MigrationStage,
    },
    /// A core of a stopping node reports whether other nodes depend on it.
    Released {
        /// The core.
        core: usize,
        /// See `Coordinator::released_epoch`.
        epoch: Option<u64>,
    },
    /// This stopping node has ended its replicas of the log.
    ReplicasEnded,
    /// Announce the shutdown by gossip. Nothing is sent or accepted afterwards.
    Shutdown,
}

/// An effect of an event.
#[derive(Clone, Debug)]
pub enum ManagerEffect {
    /// Send a gossip datagram.
    Datagram {
        /// The destination.
        to: SocketAddr,
        /// The payload.
        bytes: Vec<u8>,
    },
    /// Send the body of a frame to another node's manager; it may be lost.
    Send {
        /// The destination node.
        to: NodeKey,
        /// The messages.
        bytes: Vec<u8>,
    },
    /// Try to connect to a node; if its host reports that no process listens there,
    /// [`ManagerEvent::ConnectionRefused`] must follow. Other outcomes need not be reported.
    ProbeListener {
        /// The node.
        node: NodeKey,
        /// The node's link address.
        address: SocketAddr,
    },
    /// Links with this boot of a node are wanted, or no longer wanted.
    Link {
        /// The node.
        node: NodeKey,
        /// The node's incarnation.
        boot: Boot,
        /// The node's link address.
        address: SocketAddr,
        /// Whether the links are wanted.
        wanted: bool,
    },
    /// Another node has sent this message, which the node handles itself.
    LiveChanges {
        /// The sending node.
        from: NodeKey,
        /// The message.
        message: crate::message::LiveChangesMessage,
    },
    /// Step or slew this node's time.
    AdjustClock(ClockAdjustment),
    /// Notify all cores of this node.
    Notice(ManagerNotice),
    /// This node was replaced by another process, or by a later boot: it must end.
    Superseded {
        /// The address of the superseding process.
        by: SocketAddr,
    },
    /// The system clock was set far back before this node had a cluster. Its own time cannot follow, so it
    /// must end and start again.
    ClockSetBack,
    /// This node has left the roster and others have copied what it held, or there is no other
    /// member.
    HandedOver,
    /// The cores are about to drop their data for this reason. The data files must be preserved
    /// before any later effect is executed.
    DataRejected(String),
    /// Write a line to the log.
    Log(LogLine),
}

/// A line for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    /// Whether the line is a warning.
    pub warning: bool,
    /// The category. Remote nodes can trigger lines, so each category is rate-limited.
    pub kind: LogKind,
    /// Identifies the node or host concerned; each source is also rate-limited.
    pub source: u64,
    /// The text.
    pub text: String,
}
