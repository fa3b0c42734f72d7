//! Settings, input events and output effects of the gossip state machine.

use core::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use foca::PeriodicParams;

use super::super::identity::{Boot, Identity, NodeKey, Role};
use super::super::keys::Keyring;
use super::super::link::VERSION;
use super::super::version::CLOCKS_DIFFER_MAX;
use super::{ClusterFingerprint, GossipRefusal};

/// Longest datagram of foca.
pub(super) const GOSSIP_BYTES_MAX: usize = 1130;

/// The default of `--forget-after`.
pub(crate) const FORGET_AFTER: Duration = Duration::from_secs(600);

/// Settings of failure detection.
#[derive(Clone, Debug)]
pub struct MembershipSettings {
    /// Settings that all members must have in common.
    pub terms: ClusterFingerprint,
    /// The cluster's key; `None` accepts every node.
    pub key: Option<Keyring>,
    /// How often a member is probed.
    pub probe_period: Duration,
    /// A member is dead after this many periods without a sign of life, at least 2: one to suspect
    /// it, the others to refute.
    pub missed_max: u32,
    /// A dead member is forgotten after this.
    pub forget_after: Duration,
    /// With a static list: the ids that may join. `None` admits any.
    pub listed: Option<Arc<[Box<str>]>>,
    /// Gossip addresses of some members.
    pub join: Vec<SocketAddr>,
    /// Maximum clock skew: a boot or flush further in the future is refused. With a key, a datagram
    /// whose clock is further off is refused as a replay.
    pub clocks_differ_max: Duration,
    /// The highest link version that this node speaks.
    pub link_version: u16,
    /// This node's role.
    pub role: Role,
    /// The health checks over the links; `None` leaves failure detection to gossip.
    pub health_checks: Option<HealthCheckSettings>,
}

/// How often a node checks the others, and when it excludes one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HealthCheckSettings {
    /// The interval between two checks of a node.
    pub interval: Duration,
    /// A check fails without a reply within this time.
    pub timeout: Duration,
    /// This many failures in a row exclude the node.
    pub failures_max: u32,
}

impl Default for HealthCheckSettings {
    fn default() -> Self {
        Self { interval: Duration::from_secs(5), timeout: Duration::from_secs(2), failures_max: 3 }
    }
}

impl MembershipSettings {
    /// The defaults for a cluster with these settings.
    pub fn new(terms: ClusterFingerprint) -> Self {
        Self {
            terms,
            key: None,
            probe_period: Duration::from_secs(1),
            missed_max: 3,
            forget_after: FORGET_AFTER,
            listed: None,
            join: Vec::new(),
            clocks_differ_max: CLOCKS_DIFFER_MAX,
            link_version: VERSION,
            role: Role::Data,
            health_checks: None,
        }
    }
}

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

/// A member's liveness as seen from here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// Replies to probes.
    Alive,
    /// Missed a probe and may still refute.
    Suspect,
    /// Declared dead, or gone.
    Dead,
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
