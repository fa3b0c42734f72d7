//! Probes nodes whose link was lost although gossip considers them alive, to detect a dead process
//! quickly.
//!
//! When a process ends, its host closes its links at once and refuses new connections. That
//! distinguishes a dead process from a hung process and from a partition, which are both silent,
//! long before gossip does. After a link is lost, this node tries to connect a few times, because
//! the host may close the listener a moment after the links.

use core::net::SocketAddr;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::manager::{ClusterManager, Known, ManagerEffect};
use crate::membership::MembershipEvent;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_types::time::Instant;

/// Pauses before the first and each further probe; after the last one, gossip decides.
const PAUSES: [Duration; 6] = [
    Duration::ZERO,
    Duration::from_millis(50),
    Duration::from_millis(100),
    Duration::from_millis(200),
    Duration::from_millis(400),
    Duration::from_millis(800),
];

const _: () = assert!(PAUSES[0].is_zero(), "a process that ended is noticed at once");

/// Nodes to probe, and when.
#[derive(Debug, Default)]
pub(crate) struct LinkLossProbes {
    probes: BTreeMap<NodeKey, Probe>,
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    at: Instant,
    made: usize,
}

impl LinkLossProbes {
    /// The link with `node` was lost.
    pub(crate) fn begin(&mut self, node: NodeKey, now: Instant) {
        self.probes.insert(node, Probe { at: now.after(PAUSES[0]), made: 0 });
    }

    /// Stops probing `node`, whose state is now known.
    pub(crate) fn end(&mut self, node: NodeKey) {
        self.probes.remove(&node);
    }

    /// When the next probe is due; see [`LinkLossProbes::next`].
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.probes.values().map(|probe| probe.at).min()
    }

    /// The next node to probe, if one is due; to be called until there is none.
    pub(crate) fn next(&mut self, now: Instant) -> Option<NodeKey> {
        let (&node, probe) = self.probes.iter_mut().find(|(_, probe)| probe.at <= now)?;
        probe.made += 1;
        assert!(probe.made <= PAUSES.len(), "after the last one gossip decides");
        match PAUSES.get(probe.made) {
            Some(pause) => probe.at = now.after(*pause),
            None => self.end(node),
        }
        Some(node)
    }
}

impl ClusterManager {
    /// Starts the probes that are due.
    pub(crate) fn probe_after_link_loss(&mut self, now: Instant, effects: &mut Vec<ManagerEffect>) {
        while let Some(node) = self.link_loss_probes.next(now) {
            let known = self.node(node).filter(|known| known.alive);
            if let Some(address) = known.map(|known| known.identity.link) {
                effects.push(ManagerEffect::ProbeListener { node, address });
            }
        }
    }

    /// Handles a refused connection. A process listens until it exits, so the known boot is dead.
    pub(crate) fn refused(
        &mut self,
        node: NodeKey,
        address: SocketAddr,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let there = |known: &&Known| known.alive && known.identity.link == address;
        if let Some(known) = self.node(node).filter(there) {
            let boot = known.identity.boot;
            self.link_loss_probes.end(node);
            self.gossip(MembershipEvent::ListenerGone { node, boot }, now, effects);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_called_a_few_times_and_not_any_more_once_it_is_known_how_it_is() {
        let (one, other) = (NodeKey(1), NodeKey(2));
        let start = Instant::from_millis(1000);
        let mut link_loss_probes = LinkLossProbes::default();
        link_loss_probes.begin(one, start);
        link_loss_probes.begin(other, start);
        assert_eq!(
            (link_loss_probes.next(start), link_loss_probes.next(start)),
            (Some(one), Some(other))
        );
        assert_eq!(link_loss_probes.next(start), None);
        link_loss_probes.end(other);
        let mut called = Vec::new();
        while let Some(at) = link_loss_probes.next_deadline() {
            assert_eq!(link_loss_probes.next(at), Some(one));
            called.push(at.since(start).as_millis());
        }
        assert_eq!(called, [50, 150, 350, 750, 1550]);
    }
}
