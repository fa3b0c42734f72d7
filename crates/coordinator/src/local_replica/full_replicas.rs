//! Backpressure from replicas that are out of memory and cannot evict.
//!
//! A replica cannot refuse a write for lack of memory, because the coordinator has already executed
//! the write. The replica exceeds its limit instead and notifies all coordinators, which then
//! refuse writes that would grow its keys.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::state::topology::Topology;
use crate::{Effects, Timer, Timers};
use ringlane_cluster::message::NodeMessage;
use ringlane_cluster_types::link::Peer;
use ringlane_types::MemoryPressure;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// The first link version with [`NodeMessage::Memory`].
const LINK_VERSION: u16 = 18;
/// How often a full core checks its memory and repeats its notice.
const NOTICE_INTERVAL: Duration = Duration::from_millis(100);
/// A notice expires, so that a dead replica blocks no writes.
const NOTICE_LIFETIME: Duration = Duration::from_secs(2);

/// The memory pressure of this core and of the cores of other nodes.
#[derive(Debug, Default)]
pub(super) struct FullReplicas {
    announced: MemoryPressure,
    /// The pressure of each full core, and when its notice expires.
    peers: BTreeMap<Peer, (MemoryPressure, Instant)>,
}

impl FullReplicas {
    /// Reports this core's `pressure` to all cores of the other nodes, if a report is due.
    #[inline]
    pub(super) fn announce(
        &mut self,
        pressure: MemoryPressure,
        topology: &Topology,
        timers: &mut Timers,
        now: Instant,
        effects: &mut impl Effects,
    ) {
        let is_full = pressure != MemoryPressure::Normal;
        if pressure != self.announced || is_full && timers.is_due(Timer::Memory, now) {
            self.announced = pressure;
            timers.set(Timer::Memory, is_full.then(|| now.after(NOTICE_INTERVAL)));
            broadcast(pressure, topology, effects);
        }
    }

    /// Handles the notice of another node's core.
    pub(super) fn on_notice(&mut self, from: Peer, pressure: MemoryPressure, now: Instant) {
        self.peers.retain(|peer, (_, until)| *peer != from && *until > now);
        if pressure != MemoryPressure::Normal {
            self.peers.insert(from, (pressure, now.after(NOTICE_LIFETIME)));
        }
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    /// The highest pressure among the other replicas of `key`.
    #[cold]
    pub(super) fn pressure_on(
        &self,
        key: Key<'_>,
        topology: &Topology,
        now: Instant,
    ) -> MemoryPressure {
        let notice_of = |(node, _)| self.peers.get(&topology.peer(node, key)?);
        let notices = topology.holders(topology.point_of(key)).into_iter().filter_map(notice_of);
        notices
            .filter(|(_, until)| *until > now)
            .map(|(pressure, _)| *pressure)
            .max()
            .unwrap_or_default()
    }
}

#[cold]
fn broadcast(pressure: MemoryPressure, topology: &Topology, effects: &mut impl Effects) {
    if !topology.has_link_version(LINK_VERSION) {
        return;
    }
    for peer in topology.linked_cores() {
        if let Some(out) = effects.request_buffer(peer, 0).open() {
            NodeMessage::Memory(pressure).write(out);
        }
    }
}
