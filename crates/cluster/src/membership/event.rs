//! Settings, input events and output effects of the gossip state machine.

use core::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroUsize};

use foca::PeriodicParams;

use ringlane_cluster_types::fingerprint::{ClusterFingerprint, GossipRefusal};
use ringlane_cluster_types::identity::{Boot, Identity, NodeKey};
use ringlane_cluster_types::settings::MembershipSettings;

/// Longest datagram of foca.
pub(super) const GOSSIP_BYTES_MAX: usize = 1130;

/// An event for the membership.
#[derive(Clone, Copy, Debug)]
pub enum MembershipEvent<'b> {
    /// Starts gossip. Must be the first event, and occur once.
    Start,
    /// The next deadline has passed; harmless at any time.
    Tick,
    /// A datagram.
    Datagram {
        /// The source address.
        from: SocketAddr,
        /// The payload.
        bytes: &'b [u8],
    },
    /// Other nodes are at these addresses, which replace those of `join`.
    Join(&'b [SocketAddr]),
    /// No process listens any more where this boot of a member accepted connections, so its process
    /// is gone. A host on the path could have forged the refusal, so the member is only suspected
    /// at first, and declared dead a probe period later unless it refutes.
    ListenerGone {
        /// The member.
        node: NodeKey,
        /// The member's incarnation.
        boot: Boot,
    },
    /// Announce the departure. Nothing is sent or accepted afterwards.
    Leave,
}

/// An effect of an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipEffect {
    /// Send a datagram.
    Send {
        /// The destination.
        to: SocketAddr,
        /// The payload.
        bytes: Vec<u8>,
    },
    /// A member is alive: new, back, or under a new boot or address.
    Alive(Identity),
    /// A member is dead, or left.
    Dead(Identity),
    /// The others had declared this node dead; it has returned under a new renewal.
    Rejoined,
    /// This node refused another node. The caller should log it.
    Refused {
        /// The address of the refused node.
        from: SocketAddr,
        /// The reason.
        reason: GossipRefusal,
    },
    /// Another node refused this node. The caller should log it; it may be forged if keys differ.
    RefusedBy {
        /// The address of the refusing node.
        from: SocketAddr,
        /// The reason.
        reason: GossipRefusal,
        /// The refusing node's cluster fingerprint.
        terms: ClusterFingerprint,
    },
    /// This node was replaced, and its membership has ended. Either another process runs under its
    /// id and has replied directly, or the cluster knows a later boot of this node, because this
    /// boot started with its clock set back or was away while another boot was present.
    Superseded {
        /// The address of the superseding process.
        by: SocketAddr,
    },
}

/// Builds foca's SWIM configuration.
pub(super) fn swim(settings: &MembershipSettings) -> foca::Config {
    let count = |count| NonZeroUsize::new(count).expect("a constant above zero");
    let periodic =
        |frequency, members| Some(PeriodicParams { frequency, num_members: count(members) });
    foca::Config {
        probe_period: settings.probe_period,
        probe_rtt: settings.probe_period * 2 / 5,
        num_indirect_probes: count(3),
        max_transmissions: NonZeroU8::new(10).expect("a constant above zero"),
        suspect_to_down_after: settings.probe_period * settings.missed_max.saturating_sub(1).max(1),
        remove_down_after: Some(settings.forget_after),
        max_packet_size: count(GOSSIP_BYTES_MAX),
        notify_down_members: true,
        periodic_announce: periodic(settings.probe_period * 10, 1),
        periodic_announce_to_down_members: periodic(settings.probe_period * 3, 2),
        periodic_gossip: periodic(settings.probe_period / 5, 3),
    }
}
