//! The steps that the replicated log adds to a core's turn.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::{Core, HEARTBEAT_MILLIS};
use crate::cluster_io::{execute_command, flush_links, links_of};
use crate::context::CoreContext;
use crate::core_message::CoreCommand;
use crate::hot_key_reports::HotKeyReports;
use crate::links::LinkTable;
use crate::mesh::Mesh;
use crate::node::SharedNode;
use crate::outbound::{Neighbours, Outbound};
use crate::replicated_log::{Cores, Forwarder, LogCore, Replicator, wake_stranded};
use crate::shared_replication::{REPLICATOR_CORE, SharedReplication};
use ringlane_engine::{Engine, Leadership, LoadingState};
use ringlane_io::IoEvent;
use ringlane_metrics::latency::StallCause;
use ringlane_types::time::Instant;

/// A leader is never replaced for missing fewer heartbeats.
const SILENT_HEARTBEATS_MIN: u32 = 4;

/// A core's parts of the replicated log.
pub(super) struct Replicating {
    pub(super) shared: Arc<SharedReplication>,
    pub(super) log: LogCore,
    pub(super) forwarder: Forwarder,
    pub(super) links: LinkTable,
    pub(super) replicator: Option<Replicator>,
    pub(super) hot_keys: HotKeyReports,
}

impl Replicating {
    /// `None` unless the node runs the replicated log, and has loaded its data.
    pub(super) fn new(engine: &mut Engine, node: &SharedNode) -> Option<Self> {
        let shared = node.replication.clone()?;
        engine.set_leadership(Leadership::Following);
        if engine.service() != LoadingState::Full {
            return None;
        }
        let config = engine.config();
        let replicator = (config.core == REPLICATOR_CORE)
            .then(|| Replicator::new(node, &shared, config.hash_seed));
        let links = links_of(config.core as u16, node)?;
        engine.allow_stale_reads(node.config.cluster.as_ref()?.stale_reads);
        apply_timeout(engine, node);
        let (log, forwarder) = (LogCore::new(engine, &shared), Forwarder::default());
        Some(Self { log, forwarder, shared, links, replicator, hot_keys: HotKeyReports::default() })
    }

    pub(super) fn execute(
        &mut self,
        command: CoreCommand,
        cx: &mut CoreContext<'_>,
        mesh: &mut Mesh,
    ) {
        let notice = execute_command(command, &mut self.links);
        if let Some((replicator, notice)) = self.replicator.as_mut().zip(notice) {
            replicator.on_notice(&notice, cx.node);
        }
        self.take_link_events(cx, mesh);
        mesh.notify(REPLICATOR_CORE);
    }

    pub(super) fn on_heartbeat(&mut self, cx: &mut CoreContext<'_>) {
        // A needless failover costs less than a node that is wrongly declared dead, so it comes sooner.
        let silence = cx.node.config.cluster.as_ref().expect("it replicates").dead_after / 2;
        let silent_max = (silence.as_millis() as u32 / HEARTBEAT_MILLIS).max(SILENT_HEARTBEATS_MIN);
        if let Some(replicator) = &mut self.replicator {
            replicator.on_heartbeat(silent_max, cx, &self.shared, &mut self.links);
        }
        apply_timeout(cx.engine, cx.node);
        cx.engine.record_tunnels();
        wake_stranded(cx);
    }

    pub(super) fn due_in(&self, now: Instant) -> Option<Duration> {
        Some(self.replicator.as_ref()?.next_deadline()?.since(now))
    }

    fn take_link_events(&mut self, cx: &mut CoreContext<'_>, mesh: &mut Mesh) {
        let cores = &mut Cores { shared: &self.shared, mesh };
        while let Some(event) = self.links.next_event() {
            self.replicator.iter_mut().for_each(|it| it.on_link(event, cores));
            self.forwarder.on_link(event, cx);
            self.forwarder.route_to(self.log.leader(), cx);
        }
    }
}

fn apply_timeout(engine: &mut Engine, node: &SharedNode) {
    let timeout = node.settings().cluster.as_ref().expect("it replicates").operation_timeout;
    engine.tunnels().set_timeout(timeout);
}

impl Core {
    /// Starts what has waited for the core to load its data.
    pub fn end_loading(&mut self) {
        let CoreContext { engine, node, .. } = self.core.context();
        assert!(self.replicating.is_none(), "a core loads its data once");
        self.replicating = Replicating::new(engine, node).map(Box::new);
    }

    /// Whether a stopping core has to wait until its shard holds a position of the log.
    pub(super) fn awaits_replica(&self) -> bool {
        self.replicating.as_ref().is_some_and(|it| !it.shared.has_ended.load(SeqCst))
    }

    /// Handles a completion of a link. False unless the node runs the replicated log.
    #[inline(never)]
    pub(super) fn handle_log_link(
        &mut self,
        event: IoEvent<'_>,
        neighbours: &mut dyn Neighbours,
    ) -> bool {
        let Some(replicating) = &mut self.replicating else { return false };
        let Replicating { forwarder, links, replicator, .. } = &mut **replicating;
        let outbound =
            &mut Outbound { mesh: &mut self.mesh, links: None, neighbours: Some(neighbours) };
        links.handle(event, &mut self.io, |links, from, frame| {
            replicator.iter_mut().for_each(|it| it.on_frame(from, frame));
            forwarder.on_frame(from, frame, &mut self.core, links, outbound);
        });
        true
    }

    /// Runs the replicator and carries out its orders. True if work is left.
    pub(super) fn replicate(&mut self) -> bool {
        let Some(replicating) = &mut self.replicating else { return false };
        replicating.take_link_events(&mut self.core.context(), &mut self.mesh);
        let Replicating { shared, log, forwarder, replicator, .. } = &mut **replicating;
        let cores = &mut Cores { shared, mesh: &mut self.mesh };
        if let Some(replicator) = replicator {
            replicator.advance(self.core.view(), cores);
            replicator.dispatch(&mut self.core.context(), cores);
        }
        let more =
            log.obey(&mut self.core.context(), &mut self.sending, cores) | self.core.announce();
        forwarder.route_to(log.leader(), &mut self.core.context());
        self.core.end_part(StallCause::Cluster);
        more
    }

    /// Reports this turn's changes, and holds or releases sends accordingly.
    #[inline(never)]
    pub(super) fn release_committed(&mut self) {
        let Some(replicating) = &mut self.replicating else { return };
        let Replicating { shared, log, forwarder, links, .. } = &mut **replicating;
        log.hand_over(&mut self.core.context(), shared);
        self.core.count_replicas(log.commits());
        if self.core.engine().is_follower() {
            self.core.restart_waits(&mut self.mesh);
        }
        forwarder.review(&mut self.core.context(), links);
        log.release(&mut self.sending, &mut self.core.send_context(), shared, &mut self.io);
    }

    /// Asks for the commit of this turn, and sends to the other nodes. True if work is left.
    #[inline(never)]
    pub(super) fn end_replicating(&mut self) -> bool {
        let Some(replicating) = &mut self.replicating else { return false };
        let Replicating { shared, log, forwarder, links, replicator, .. } = &mut **replicating;
        let cores = &mut Cores { shared, mesh: &mut self.mesh };
        let mut more = log.end_turn(&mut self.core.context(), &mut self.sending, cores);
        forwarder.flush(&mut self.core.context(), &mut self.sending, links, &mut self.io);
        more |=
            replicator.as_mut().is_some_and(|it| it.flush(self.core.view().now(), shared, links));
        let (core, node) = (self.number as u16, self.core.view().node());
        more |= flush_links(core, node, links, &mut self.io, &mut self.mesh);
        more | self.publish()
    }
}
