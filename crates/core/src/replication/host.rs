//! Gives the replicator its node, its mesh and its links.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::core_message::{CoreEvent, CoreMessage};
use crate::links::LinkTable;
use crate::mesh::Mesh;
use crate::node::SharedNode;
use crate::node::manager_reports::ManagerReport;
use ringlane_cluster::flow::Class;
use ringlane_cluster::roster::RosterChange;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::link::{Peer, PeerBuffer};
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_config::Config;
use ringlane_metrics::faults::Fault;
use ringlane_replication::host::{self, EventSetting, Host, Journal, Links};
use ringlane_scripts::Scripts;

impl Host for SharedNode {
    fn config(&self) -> &Config {
        &self.config
    }

    fn boot(&self) -> Boot {
        self.boot
    }

    fn journal(&self) -> Option<Arc<dyn Journal>> {
        Some(self.journal.clone()?)
    }

    fn scripts(&self) -> Option<Arc<Scripts>> {
        self.scripts.clone()
    }

    fn uptime(&self) -> Duration {
        self.clock.uptime()
    }

    fn oldest_heartbeat(&self) -> Duration {
        let heartbeats = self.cores.iter().map(|core| core.heartbeat_millis.load(Relaxed));
        Duration::from_millis(heartbeats.min().unwrap_or(0))
    }

    fn is_leaving(&self) -> bool {
        Self::is_leaving(self)
    }

    fn is_stopping(&self) -> bool {
        Self::is_stopping(self)
    }

    fn drained_cores(&self) -> u32 {
        Self::drained_cores(self)
    }

    fn record_fault(&self, fault: Fault) {
        Self::record_fault(self, fault);
    }

    fn propose(&self, change: RosterChange) {
        self.report_to_manager(ManagerReport::Proposal(change));
    }

    fn check_health(&self, leader: NodeKey) {
        self.report_to_manager(ManagerReport::Silent(leader));
    }

    fn request_snapshot(&self) {
        self.snapshots.iter().for_each(|snapshots| snapshots.request());
    }

    fn is_saving(&self) -> bool {
        self.snapshots.iter().any(|snapshots| snapshots.is_busy())
    }

    fn record_members(&self, metadata: &RecoveryMetadata) {
        if let Some(snapshots) = &self.snapshots {
            snapshots.record_members(metadata.members.clone());
        }
    }

    fn copy_rate_of(&self, node: NodeKey) -> Option<u64> {
        Self::copy_rate_of(self, node)
    }

    fn event_setting(&self) -> EventSetting {
        Self::event_setting(self)
    }

    fn adopt_event_setting(&self, other: EventSetting) {
        Self::adopt_event_setting(self, other);
    }
}

impl host::Mesh for Mesh {
    fn notify(&mut self, core: u32) {
        Self::notify(self, core);
    }

    fn report_settled(&mut self, core: u16, epoch: u64) {
        self.send(self.control(), CoreMessage::Event(CoreEvent::Settled { core, epoch }));
    }
}

impl Links for LinkTable {
    fn buffer_for(&mut self, to: Peer) -> Option<&mut Vec<u8>> {
        Self::buffer_for(self, to)
    }

    fn request_buffer(&mut self, to: Peer) -> PeerBuffer<'_> {
        Self::request_buffer(self, to, Class::Request, 0)
    }

    fn close(&mut self, peer: Peer) {
        self.end_peer(peer);
    }
}
