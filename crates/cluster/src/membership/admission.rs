//! Keeps clusters apart: accepts or rejects the sender of a gossip datagram by the cluster id and
//! protocol version in the datagram's trailer.
//!
//! A node without a cluster id follows one cluster at a time, so that it cannot bridge two. It
//! picks a cluster that it is configured to join, and not a cluster that merely probes its address.

use core::net::SocketAddr;
use std::time::Duration;

use super::Membership;
use super::envelope::Head;
use crate::affiliation::Affiliation;
use ringlane_cluster_types::fingerprint::GossipRefusal;
use ringlane_cluster_types::identity::{Identity, Role};
use ringlane_cluster_types::link::{VERSION_MIN, speaks};
use ringlane_types::time::Instant;

/// A joining node may pick another cluster after this many probe periods of silence.
const FOLLOW_PERIODS: u32 = 10;
/// The `--join` nodes have this long to reply before this node's former cluster may reclaim it.
const JOIN_GRACE: Duration = Duration::from_secs(2);

/// What decides admission besides this node's own trailer.
#[derive(Debug, Default)]
pub(super) struct Admission {
    /// The link version of this node's roster, if it has one.
    roster_version: Option<u16>,
    /// The cluster that this node is joining, and when that cluster was last heard.
    followed: Option<(Affiliation, Instant)>,
    /// When a cluster first addressed an earlier boot of this node.
    claimed_at: Option<Instant>,
}

/// Why a sender is rejected.
#[derive(Clone, Copy, Debug)]
pub(super) enum Rejection {
    /// This node has no cluster, and is not joining the sender's.
    Uninvited,
    Refused(GossipRefusal),
}

impl Membership {
    /// Sets this node's cluster, and the link version of its roster.
    pub(crate) fn affiliate(&mut self, affiliation: Affiliation, roster_version: Option<u16>) {
        self.datagrams.envelope.trailer.affiliation = affiliation;
        self.admission.roster_version = roster_version;
    }

    /// Restricts gossip to `cluster` while this node has no cluster id.
    pub(crate) fn follow(&mut self, cluster: Affiliation, now: Instant) {
        if cluster != Affiliation::None {
            self.admission.followed = Some((cluster, now));
        }
    }

    /// Whether this node is a router without a roster, whose suspicions must not spread. During an
    /// upgrade a starting node accepts routers, and ignores them once it has a roster of version 17.
    pub(super) fn may_be_refused(&self) -> bool {
        self.datagrams.envelope.trailer.role == Role::Router
            && self.admission.roster_version.is_none()
    }

    /// Whether the roster is too old for nodes of this `role`. A node of version 17 would take a router for a node
    /// that is about to join.
    pub(super) fn refuses(&self, role: Role) -> bool {
        role == Role::Router && self.admission.roster_version == Some(VERSION_MIN)
    }

    /// Whether `--join` or `--members` names the node that was reached at `address`.
    pub(super) fn names(&self, node: &Identity, address: SocketAddr) -> bool {
        self.join.contains(&address) || self.join.contains(&node.gossip)
    }

    /// Whether gossip to `addressee` comes from the cluster of an earlier boot of this node. That
    /// cluster is the fallback if the nodes of `--join` are gone.
    pub(super) fn is_reclaimed_as(&mut self, addressee: &Identity, now: Instant) -> bool {
        let me = self.foca.identity();
        // The default id is the address, so any other process at that address would match.
        let is_former_self = addressee.key == me.key
            && addressee.boot < me.boot
            && me.id.parse::<SocketAddr>().is_err();
        is_former_self
            && self.datagrams.envelope.trailer.affiliation == Affiliation::None
            && now.since(*self.admission.claimed_at.get_or_insert(now)) >= JOIN_GRACE
    }

    /// Checks a sender's cluster id and link version. `is_named` is true for a seed node.
    pub(super) fn check_sender(
        &self,
        head: Head,
        is_named: bool,
        now: Instant,
    ) -> Result<(), Rejection> {
        use Affiliation::{Disposable, Provisional};
        let Admission { roster_version, followed, .. } = self.admission;
        if roster_version.is_some_and(|version| !speaks(head.trailer.link_version, version)) {
            return Err(Rejection::Refused(GossipRefusal::Version));
        }
        let is_router = self.datagrams.envelope.trailer.role == Role::Router;
        if is_router && head.trailer.link_version == VERSION_MIN || self.refuses(head.trailer.role)
        {
            return Err(Rejection::Refused(GossipRefusal::Router));
        }
        let (ours, theirs) =
            (self.datagrams.envelope.trailer.affiliation, head.trailer.affiliation);
        let known = self.known.get(&head.sender);
        let is_admitted = match (ours, theirs) {
            _ if theirs.id().is_none() || theirs.id() == ours.id() => true,
            (Affiliation::None, _) => {
                let silence_max = self.probe_period * FOLLOW_PERIODS;
                let is_invited = match followed.filter(|(_, at)| now.since(*at) < silence_max) {
                    Some((cluster, _)) if cluster.id() == theirs.id() => true,
                    None | Some((Provisional(_), _)) => {
                        is_named || known.is_some_and(|known| known.identity.boot == head.boot)
                    }
                    Some(_) => false,
                };
                return if is_invited { Ok(()) } else { Err(Rejection::Uninvited) };
            }
            (Provisional(_), Provisional(_)) => is_named || known.is_some(),
            // The other side decides, by the next arm.
            (Provisional(_), _) => true,
            (_, Provisional(_)) => roster_version.is_some() && known.is_some(),
            (Disposable(_), Disposable(_)) => is_named,
            _ => false,
        };
        assert!(!(is_admitted && ours.excludes(theirs)), "gossip is as strict as the handshake");
        if is_admitted { Ok(()) } else { Err(Rejection::Refused(GossipRefusal::ClusterId)) }
    }
}
