//! Decides when a replica serves the reads that accept its value: while it hears no leader.
//!
//! The cores apply no records meanwhile, so a read never sees a part of a transaction or of a copy.

use std::time::Duration;

use crate::cores::Cores;
use crate::shared::Order;

/// The heartbeats without a leader after which the reads begin. A leader sends a frame in each of its
/// own, so fewer could pass without any failure.
const SILENT_HEARTBEATS: u32 = 3;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Off,
    On,
    Ending {
        cores_left: u32,
    },
}

/// Whether the cores read the replica.
#[derive(Debug, Default)]
pub(crate) struct ReplicaReads {
    phase: Phase,
    silent_heartbeats: u32,
}

impl ReplicaReads {
    /// Whether the shards must stay as they are.
    pub(crate) fn may_be_running(&self) -> bool {
        self.phase != Phase::Off
    }

    pub(crate) fn on_heartbeat(&mut self) {
        self.silent_heartbeats = self.silent_heartbeats.saturating_add(1);
    }

    /// Records that this node leads, or has heard the leader.
    pub(crate) fn on_leader(&mut self) {
        self.silent_heartbeats = 0;
    }

    /// Records that a core has ended its reads.
    pub(crate) fn on_ended(&mut self) {
        self.phase = match self.phase {
            Phase::Ending { cores_left: 1 } => Phase::Off,
            Phase::Ending { cores_left } => Phase::Ending { cores_left: cores_left - 1 },
            Phase::Off | Phase::On => unreachable!("reads end on an order"),
        };
    }

    /// Begins or ends the reads. The shards `are_readable` if they hold one moment of all keys, and
    /// nothing waits to change them.
    pub(crate) fn advance(&mut self, are_readable: bool, grace: Duration, cores: &mut Cores<'_>) {
        match (self.phase, are_readable && self.silent_heartbeats >= SILENT_HEARTBEATS) {
            (Phase::Off, true) => {
                cores.order_all(&Order::BeginReads);
                self.phase = Phase::On;
            }
            (Phase::On, false) => {
                cores.order_all(&Order::EndReads { grace });
                self.phase = Phase::Ending { cores_left: cores.count() };
            }
            _ => {}
        }
    }
}
