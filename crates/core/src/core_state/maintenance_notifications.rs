//! CLIENT MAINT_NOTIFICATIONS: notifies clients of cluster changes before those changes cost them a
//! request.
//!
//! `MOVING` is pushed when this node leaves. On a Redis Cluster port, `SMIGRATED` is pushed when
//! slots move to another node.
//!
//! Notifications are rare and connections are many, so there is no list of listeners: a core scans
//! its connections, some in each turn. A connection that cannot take a push at that moment, because
//! it is in the middle of a reply or its output is full, is retried at the next heartbeat and gets
//! the latest notification then.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use super::CoreState;
use super::commands::redis_cluster::local_address;
use crate::connection::{Life, List};
use ringlane_cluster::link::ClientEndpoint;
use ringlane_metrics::stats::announcements::{moving, successors};
use ringlane_protocol::Decoder;
use ringlane_protocol::resp::MovingEndpoint;

/// Connections that a turn looks at, and bytes that it writes for them.
const SLOTS_PER_TURN: u32 = 512;
const BYTES_PER_TURN: usize = 256 << 10;

/// The notifications for this core's clients, and the progress of their delivery.
#[derive(Default)]
pub(super) struct MaintenanceNotifications {
    /// The epoch of the latest move of slots, and its push.
    migrated: Option<(u64, Arc<[u8]>)>,
    /// Where clients can go, once this node leaves.
    successors: Option<Vec<ClientEndpoint>>,
    /// For whom the present walk is: clients of the cluster mode, and others.
    is_for_cluster_mode: bool,
    is_for_others: bool,
    /// The slot at which it goes on.
    next: Option<u32>,
    /// Slots of connections that are still to be notified.
    late: BTreeSet<u32>,
}

impl CoreState {
    /// Looks for news, a few times a second.
    pub(crate) fn look_for_news(&mut self) {
        let (node, news) = (&self.node, &mut self.maintenance_notifications);
        let migrated = node.slot_map().and_then(|map| map.migrated.clone());
        let epoch = |migrated: &Option<(u64, _)>| migrated.as_ref().map(|(epoch, _)| *epoch);
        if epoch(&migrated) > epoch(&news.migrated) {
            (news.migrated, news.is_for_cluster_mode, news.next) = (migrated, true, Some(0));
        }
        if node.is_leaving()
            && let Some((view, cluster)) = node.members().zip(node.config.cluster.as_ref())
            // Recomputed each time: members may fail before the last client has connected.
            && news.successors.replace(successors(&view, &cluster.node_id)).is_none()
        {
            (news.is_for_others, news.next) = (true, Some(0));
        }
        let (mut late, mut bytes) = (std::mem::take(&mut news.late), 0);
        late.retain(|&index| {
            bytes >= BYTES_PER_TURN || self.announce_to(index).map(|sent| bytes += sent).is_none()
        });
        self.maintenance_notifications.late = late;
    }

    /// Handles a client that has just enabled notifications: queues one if this node is already
    /// leaving.
    pub(super) fn record_listener(&mut self, index: u32) {
        if self.maintenance_notifications.successors.is_some() && !self.shows_redis_cluster(index) {
            self.maintenance_notifications.late.insert(index);
        }
    }

    /// Notifies some more clients. Returns whether others are left.
    #[inline]
    pub(crate) fn announce(&mut self) -> bool {
        self.maintenance_notifications.next.is_some_and(|from| self.announce_from(from))
    }

    #[cold]
    fn announce_from(&mut self, from: u32) -> bool {
        let end = self.connections.slots().min(from + SLOTS_PER_TURN);
        let (mut index, mut bytes) = (from, 0);
        while index < end && bytes < BYTES_PER_TURN {
            if self.is_concerned(index) {
                match self.announce_to(index) {
                    Some(sent) => bytes += sent,
                    None => _ = self.maintenance_notifications.late.insert(index),
                }
            }
            index += 1;
        }
        let news = &mut self.maintenance_notifications;
        news.next = (index < self.connections.slots()).then_some(index);
        if news.next.is_none() {
            (news.is_for_cluster_mode, news.is_for_others) = (false, false);
        }
        news.next.is_some()
    }

    fn is_concerned(&self, index: u32) -> bool {
        self.connections.get(index).is_some_and(|connection| {
            match self.node.config.shows_redis_cluster(connection.listener) {
                true => self.maintenance_notifications.is_for_cluster_mode,
                false => self.maintenance_notifications.is_for_others,
            }
        })
    }

    /// Pushes the latest notification to a connection that has enabled them. Returns the bytes
    /// written, or `None` if the push has to wait.
    fn announce_to(&mut self, index: u32) -> Option<usize> {
        let Some(push) = self.news_for(index) else { return Some(0) };
        let connection = self.connections.at(index);
        connection.out.ensure_buffer(&mut self.spare_outputs);
        let is_blocked = connection.lists.contains(List::Blocked);
        let is_written =
            self.engine.push(&mut connection.session, is_blocked, &push, &mut connection.out);
        self.mark_dirty(index);
        is_written.then_some(push.len())
    }

    fn news_for(&self, index: u32) -> Option<Arc<[u8]>> {
        let connection = self.connections.get(index).filter(|it| it.life == Life::Open)?;
        let Decoder::Resp(decoder) = &connection.session.decoder else { return None };
        let (wanted, config) = (decoder.moving_endpoint()?, &self.node.config);
        if config.shows_redis_cluster(connection.listener) {
            let migrated = self.maintenance_notifications.migrated.as_ref();
            return migrated.filter(|_| decoder.bears_migrations()).map(|(_, push)| push.clone());
        }
        let successors = self.maintenance_notifications.successors.as_ref()?;
        let successor = successors.get(index as usize % successors.len().max(1));
        let address = successor.filter(|_| wanted == MovingEndpoint::Address).and_then(|to| {
            // Of the ports of other nodes only the main one is known. Others are taken to be the same everywhere.
            let here = local_address(connection)?;
            let port = if here.port() == config.port { to.port } else { here.port() };
            Some(SocketAddr::new(to.ip?, port)).filter(|there| *there != here)
        });
        let within = config.cluster.as_ref()?.leave_timeout;
        Some(moving(self.node.boot, within, address).into())
    }
}
