//! Tracks the seed nodes that `--join` gives by host name, and those of a discovery service.
//!
//! A name may resolve to several addresses or to none yet, and its addresses may change.

use core::net::SocketAddr;
use std::collections::BTreeMap;

use super::{ClusterManager, ManagerEffect};
use crate::membership::MembershipEvent;
use ringlane_types::time::Instant;

/// The addresses last found for each name; none until it has been resolved.
pub(super) type JoinNames = BTreeMap<String, Vec<SocketAddr>>;

/// The last report of a discovery service.
#[derive(Debug, Default)]
pub(super) struct Discovery {
    seeds: Vec<SocketAddr>,
    /// Why the seeds may not show an existing cluster.
    pub obstacle: Option<String>,
}

impl ClusterManager {
    /// The names to resolve periodically.
    pub fn join_names(&self) -> impl Iterator<Item = &str> {
        self.join_names.keys().map(String::as_str)
    }

    /// Whether `--join` names no other node.
    pub(super) fn names_nobody(&self) -> bool {
        self.join_addresses().iter().all(|address| *address == self.identity().gossip)
            && self.unresolved_names().next().is_none()
    }

    /// Names without an address.
    pub(super) fn unresolved_names(&self) -> impl Iterator<Item = String> {
        let unresolved = self.join_names.iter().filter(|(_, addresses)| addresses.is_empty());
        unresolved.map(|(name, _)| name.clone())
    }

    /// Where to look for other nodes.
    pub(super) fn join_addresses(&self) -> Vec<SocketAddr> {
        let named = self.join_names.values().flatten();
        let discovered = self.discovery.iter().flat_map(|discovery| &discovery.seeds);
        self.settings.membership.join.iter().chain(named).chain(discovered).copied().collect()
    }

    /// Records the report of a discovery service.
    pub(super) fn discovered(
        &mut self,
        seeds: &[SocketAddr],
        obstacle: Option<&str>,
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let seeds = &seeds[..seeds.len().min(ringlane_ring::NODES_MAX)];
        let discovery = self.discovery.get_or_insert_default();
        discovery.obstacle = obstacle.map(Into::into);
        if discovery.seeds != seeds {
            discovery.seeds = seeds.to_vec();
            let join = self.join_addresses();
            self.gossip(MembershipEvent::Join(&join), now, effects);
        }
    }

    /// Records a name's addresses. A failed look-up keeps the previous addresses.
    pub(super) fn resolved(
        &mut self,
        name: &str,
        addresses: &[SocketAddr],
        now: Instant,
        effects: &mut Vec<ManagerEffect>,
    ) {
        let Some(known) = self.join_names.get_mut(name) else { return };
        let mut addresses = addresses.to_vec();
        addresses.sort_unstable();
        addresses.dedup();
        addresses.truncate(ringlane_ring::NODES_MAX);
        if addresses.is_empty() || *known == addresses {
            return;
        }
        *known = addresses;
        let join = self.join_addresses();
        self.gossip(MembershipEvent::Join(&join), now, effects);
    }
}
