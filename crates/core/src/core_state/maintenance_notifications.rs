//! CLIENT MAINT_NOTIFICATIONS: notifies clients of cluster changes before those changes cost them a
//! request.
//!
//! `MOVING` is pushed when this node leaves. On a Redis Cluster port, `SMIGRATED` is pushed when
//! slots move to another node. The compact protocol's TOPOLOGY is pushed when HELLO's reply changes.
//!
//! Notifications are rare and connections are many, so there is no list of listeners: a core scans
//! its connections, some in each event-loop iteration. A connection that cannot take a push at that
//! moment, because it is in the middle of a reply or its output is full, is retried at the core's
//! next periodic tick and gets the latest notification then.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use crate::clients::Clients;
use crate::connection::{Life, List};
use crate::context::CoreContext;
use crate::node::{SharedNode, topology};
use ringlane_cluster_types::link::ClientEndpoint;
use ringlane_metrics::stats::ClusterView;
use ringlane_metrics::stats::announcements::{moving, successors};
use ringlane_protocol::Decoder;
use ringlane_protocol::compact::push::encode_topology_change;
use ringlane_protocol::resp::MovingEndpoint;

/// Maximum connections scanned, and bytes written, per turn.
const SLOTS_PER_TURN: u32 = 512;
const BYTES_PER_TURN: usize = 256 << 10;

/// The notifications for this core's clients, and the progress of their delivery.
#[derive(Default)]
pub(crate) struct MaintenanceNotifications {
    /// The epoch of the latest move of slots, and its push.
    migrated: Option<(u64, Arc<[u8]>)>,
    /// Where clients can go, once this node leaves.
    successors: Option<Vec<ClientEndpoint>>,
    /// The members as of the last check, and the epoch and digest of the topology then.
    members: Option<Arc<ClusterView>>,
    topology: (u64, u64),
    /// The recipients of the current scan: compact clients, Redis Cluster clients, and other clients.
    is_for_compact: bool,
    is_for_cluster_mode: bool,
    is_for_others: bool,
    /// The slot at which the scan continues.
    next: Option<u32>,
    /// Slots of connections that are still to be notified.
    late: BTreeSet<u32>,
}

impl MaintenanceNotifications {
    /// Checks for new notifications and retries late ones. Called a few times a second.
    pub(crate) fn look_for_news(&mut self, cx: &mut CoreContext<'_>) {
        let node = cx.node;
        let migrated = node.slot_map().and_then(|map| map.migrated.clone());
        let epoch = |migrated: &Option<(u64, _)>| migrated.as_ref().map(|(epoch, _)| *epoch);
        if epoch(&migrated) > epoch(&self.migrated) {
            self.migrated = migrated;
            self.is_for_cluster_mode = true;
            self.next = Some(0);
        }
        let members = node.members();
        if members.as_ref().map(Arc::as_ptr) != self.members.as_ref().map(Arc::as_ptr) {
            self.members = members;
            let topology = topology::epoch_and_digest(node);
            if std::mem::replace(&mut self.topology, topology) != topology {
                self.is_for_compact = true;
                self.next = Some(0);
            }
        }
        if node.is_leaving()
            && let Some((view, cluster)) = node.members().zip(node.config.cluster.as_ref())
            // Recomputed each time: members may fail before the last client has connected.
            && self.successors.replace(successors(&view, &cluster.node_id)).is_none()
        {
            self.is_for_others = true;
            self.next = Some(0);
        }
        let mut late = std::mem::take(&mut self.late);
        let mut bytes = 0;
        late.retain(|&index| {
            bytes >= BYTES_PER_TURN
                || self.announce_to(cx, index).map(|sent| bytes += sent).is_none()
        });
        self.late = late;
    }

    /// Handles a client that has just enabled notifications: queues one if this node is already
    /// leaving.
    pub(crate) fn record_listener(&mut self, clients: &mut Clients, index: u32) {
        if self.successors.is_some() && !clients.at(index).shows_redis_cluster() {
            self.late.insert(index);
        }
    }

    /// The digest of the topology that the client in slot `index` knows of; `None` if a push is due.
    pub(crate) fn topology_known_to(&mut self, index: u32) -> Option<u64> {
        (!self.late.remove(&index) && !self.is_for_compact).then_some(self.topology.1)
    }

    /// Queues a push for a client that has come from another core, unless it knows the topology.
    pub(crate) fn catch_up(&mut self, index: u32, known: Option<u64>) {
        if known != Some(self.topology.1) {
            self.late.insert(index);
        }
    }

    /// Notifies some more clients. Returns whether others are left.
    #[inline]
    pub(crate) fn announce(&mut self, cx: &mut CoreContext<'_>) -> bool {
        self.next.is_some_and(|from| self.announce_from(cx, from))
    }

    #[cold]
    fn announce_from(&mut self, cx: &mut CoreContext<'_>, from: u32) -> bool {
        let end = cx.clients.table().slots().min(from + SLOTS_PER_TURN);
        let mut index = from;
        let mut bytes = 0;
        while index < end && bytes < BYTES_PER_TURN {
            if self.is_concerned(cx.clients, index) {
                match self.announce_to(cx, index) {
                    Some(sent) => bytes += sent,
                    None => _ = self.late.insert(index),
                }
            }
            index += 1;
        }

        self.next = (index < cx.clients.table().slots()).then_some(index);
        if self.next.is_none() {
            self.is_for_compact = false;
            self.is_for_cluster_mode = false;
            self.is_for_others = false;
        }
        self.next.is_some()
    }

    fn is_concerned(&self, clients: &Clients, index: u32) -> bool {
        clients.table().get(index).is_some_and(|connection| {
            match connection.shows_redis_cluster() {
                _ if matches!(connection.session.decoder, Decoder::Compact(_)) => {
                    self.is_for_compact
                }
                true => self.is_for_cluster_mode,
                false => self.is_for_others,
            }
        })
    }

    /// Pushes the latest notification to a connection that has enabled them. Returns the bytes
    /// written, or `None` if the push has to wait.
    fn announce_to(&mut self, cx: &mut CoreContext<'_>, index: u32) -> Option<usize> {
        let Some(push) = self.news_for(cx.clients, cx.node, index) else { return Some(0) };
        let connection = cx.clients.writable(index);
        let is_blocked = connection.lists.contains(List::Blocked);
        let is_written =
            cx.engine.push(&mut connection.session, is_blocked, &push, &mut connection.out);
        cx.clients.mark_dirty(index);
        is_written.then_some(push.len())
    }

    fn news_for(&self, clients: &Clients, node: &SharedNode, index: u32) -> Option<Arc<[u8]>> {
        let connection = clients.table().get(index).filter(|it| it.life == Life::Open)?;
        let decoder = match &connection.session.decoder {
            Decoder::Resp(decoder) => decoder,
            Decoder::Compact(decoder) if decoder.wants_topology() => {
                let mut push = Vec::new();
                encode_topology_change(self.topology.0, &mut push);
                return Some(push.into());
            }
            _ => return None,
        };
        let wanted = decoder.moving_endpoint()?;
        let config = &node.config;
        if connection.shows_redis_cluster() {
            let migrated = self.migrated.as_ref();
            return migrated.filter(|_| decoder.bears_migrations()).map(|(_, push)| push.clone());
        }
        let successors = self.successors.as_ref()?;
        let successor = successors.get(index as usize % successors.len().max(1));
        // The certificates of nodes that announce names need not be valid for their addresses.
        let takes_address =
            wanted == MovingEndpoint::Address && config.later.announce_host.is_none();
        let address = successor.filter(|_| takes_address).and_then(|to| {
            // Only the main port of another node is known; other ports are assumed to match.
            let here = connection.local_tcp_address()?;
            let port = if here.port() == config.port { to.port } else { here.port() };
            Some(SocketAddr::new(to.ip?, port)).filter(|there| *there != here)
        });
        let within = config.cluster.as_ref()?.leave_timeout;
        Some(moving(node.boot, within, address).into())
    }
}
