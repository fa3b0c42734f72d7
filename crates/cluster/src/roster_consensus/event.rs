//! Input events and output effects of the Paxos state machine that decides the cluster's
//! membership.

use std::sync::Arc;

use super::super::roster::{Roster, RosterChange};
use super::ConsensusMessage;
use ringlane_cluster_types::identity::{Boot, NodeKey};

/// An input of the consensus.
#[derive(Clone, Debug)]
pub enum ConsensusEvent {
    /// The next deadline is due; harmless at any time.
    Tick,
    /// A message from another node.
    Message {
        /// Its sender.
        from: NodeKey,
        /// The message.
        message: ConsensusMessage,
    },
    /// This node requests a change.
    RequestChange(RosterChange),
    /// This node bootstraps a cluster with this first roster.
    FoundCluster(Roster),
}

/// An effect of an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConsensusEffect {
    /// Send a message; it may be lost.
    Send {
        /// The receiver.
        to: NodeKey,
        /// The message.
        message: ConsensusMessage,
    },
    /// A roster was decided. Rosters come in order, each the parent of the next; the first ones may
    /// predate this node's membership.
    Decided(Arc<Roster>),
    /// Another history of this cluster supersedes ours: leave ours and join the other. Only loaded
    /// data of the same lineage that has not been served yet is kept.
    HistorySuperseded(Arc<Roster>),
}

/// Conditions for the proposer.
#[derive(Clone, Copy, Debug)]
pub struct Situation<'s> {
    /// The members that are long dead or superseded by a later boot. This node decides without them
    /// if the others are no majority.
    pub gone: &'s [(NodeKey, Boot)],
    /// Delay changes: the last one has not been rebalanced.
    pub hold: bool,
}
