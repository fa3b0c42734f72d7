//! The steps that the replicated log adds to a core's turn.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use super::{Core, HEARTBEAT_MILLIS};
use crate::cluster_io::hot_key_reports::HotKeyReports;
use crate::cluster_io::{CoreCluster, CoreUpdate, execute_command, flush_links, links_of};
use crate::context::CoreContext;
use crate::core_message::CoreCommand;
use crate::links::LinkTable;
use crate::mesh::Mesh;
use crate::node::SharedNode;
use crate::outbound::{Neighbours, Outbound};
use crate::replication::log_core::LogCore;
use crate::replication::store::tunnel_driver::{TunnelDriver, wake_stranded};
use ringlane_engine::cluster::NoPeers;
use ringlane_engine::{Engine, Leadership, LoadingState};
use ringlane_io::IoEvent;
use ringlane_metrics::latency::StallCause;
use ringlane_replication::cores::Cores;
use ringlane_replication::replicator::Replicator;
use ringlane_replication::shared::{REPLICATOR_CORE, SharedReplication};
use ringlane_types::time::Instant;

/// A leader is never replaced for missing fewer heartbeats.
const SILENT_HEARTBEATS_MIN: u32 = 4;

/// A core's parts of the replicated log.
pub(super) struct Replicating {
    pub(super) shared: Arc<SharedReplication>,
    /// `None` while the coordinator copies the keys.
    pub(super) log: Option<LogCore>,
    pub(super) replicator: Option<Replicator>,
    /// `None` with several groups, whose links are those of the coordinator.
    pub(super) tunnels: Option<TunnelLinks>,
    /// The uptime around which the replicator counts its next heartbeat.
    heartbeat_at: Duration,
}

/// The links of a core in a store, which has no coordinator.
pub(super) struct TunnelLinks {
    pub(super) driver: TunnelDriver,
    pub(super) links: LinkTable,
    pub(super) hot_keys: HotKeyReports,
}

fn links_in<'l>(
    tunnels: &'l mut Option<TunnelLinks>,
    cluster: &'l mut Option<Box<CoreCluster>>,
) -> &'l mut LinkTable {
    let of_coordinator = cluster.as_mut().map(|it| &mut it.links);
    tunnels.as_mut().map(|it| &mut it.links).or(of_coordinator).expect("a cluster node has links")
}

impl Replicating {
    /// `None` unless the node runs the replicated log, and has loaded its data.
    pub(super) fn new(engine: &mut Engine, node: &SharedNode) -> Option<Self> {
        let shared = node.replication.clone()?;
        if node.config.mode().leads_all_keys() {
            engine.set_leadership(Leadership::Following);
        }
        if engine.service() != LoadingState::Full {
            return None;
        }
        let config = engine.config();
        let replicator = (config.core == REPLICATOR_CORE)
            .then(|| Replicator::new(node, &shared, config.hash_seed));
        let mut tunnels = None;
        if node.config.mode().leads_all_keys() {
            tunnels = Some(TunnelLinks {
                driver: TunnelDriver::default(),
                links: links_of(config.core as u16, node)?,
                hot_keys: HotKeyReports::default(),
            });
            engine.allow_stale_reads(node.config.cluster.as_ref()?.stale_reads);
            apply_timeout(engine, node);
        } else if shared.is_running() {
            engine.coordinate(node.clock.now(), &mut NoPeers, |it, turn| it.adopt_groups(turn));
        }
        Some(Self {
            log: shared.is_running().then(|| LogCore::new(engine, &shared)),
            shared,
            replicator,
            tunnels,
            heartbeat_at: Duration::ZERO,
        })
    }

    /// Passes a notice or the event of a link on to the replicator.
    pub(super) fn on_update(&mut self, update: &CoreUpdate, node: &SharedNode, mesh: &mut Mesh) {
        let Some(replicator) = &mut self.replicator else { return };
        match update {
            CoreUpdate::Notice(notice) => replicator.on_notice(notice, node),
            CoreUpdate::Link(event) => {
                replicator.on_link(*event, &mut Cores { shared: &self.shared, mesh })
            }
        }
    }

    pub(super) fn execute(
        &mut self,
        command: CoreCommand,
        cx: &mut CoreContext<'_>,
        mesh: &mut Mesh,
    ) {
        let tunnels = self.tunnels.as_mut().expect("the core has no coordinator");
        if let Some(notice) = execute_command(command, &mut tunnels.links) {
            self.on_update(&CoreUpdate::Notice(notice), cx.node, mesh);
        }
        self.take_link_events(cx, mesh);
        mesh.notify(REPLICATOR_CORE);
    }

    pub(super) fn on_heartbeat(&mut self, cx: &mut CoreContext<'_>) {
        // A needless failover costs less than a node that is wrongly declared dead, so it comes sooner.
        let silence = cx.node.config.cluster.as_ref().expect("it replicates").dead_after / 2;
        let silent_max = (silence.as_millis() as u32 / HEARTBEAT_MILLIS).max(SILENT_HEARTBEATS_MIN);
        // A core with deadlines beats faster, and would take a leader without any for silent.
        let uptime = cx.node.clock.uptime();
        let period = Duration::from_millis(HEARTBEAT_MILLIS.into());
        if let Some(replicator) =
            self.replicator.as_mut().filter(|_| uptime + period / 2 >= self.heartbeat_at)
        {
            // Small delays do not add up.
            self.heartbeat_at = self.heartbeat_at.max(uptime.saturating_sub(period / 3)) + period;
            replicator.on_heartbeat(silent_max, cx.now, cx.node, &self.shared);
        }
        apply_timeout(cx.engine, cx.node);
        cx.engine.record_tunnels();
        wake_stranded(cx);
    }

    pub(super) fn due_in(&self, engine: &Engine, now: Instant) -> Option<Duration> {
        let is_migrating = engine.coordinator().is_some_and(|it| it.is_migrating());
        let polls = is_migrating || self.log.as_ref().is_some_and(LogCore::is_closing);
        polls
            .then_some(Duration::from_millis(1))
            .or_else(|| Some(self.replicator.as_ref()?.next_deadline()?.since(now)))
    }

    fn take_link_events(&mut self, cx: &mut CoreContext<'_>, mesh: &mut Mesh) {
        let cores = &mut Cores { shared: &self.shared, mesh };
        let Some(TunnelLinks { driver, links, .. }) = &mut self.tunnels else { return };
        while let Some(event) = links.next_event() {
            self.replicator.iter_mut().for_each(|it| it.on_link(event, cores));
            driver.on_link(event, cx);
            driver.route_to(self.log.as_mut().and_then(|it| it.single()?.leader()), cx);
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
        self.journal.take_if(|_| node.running_log().is_some());
    }

    /// Checks the rules of the replicated log between two turns, if this core runs the replicator.
    ///
    /// # Panics
    /// If one is broken.
    pub fn check_invariants(&self) {
        if let Some(Replicating { replicator: Some(replicator), .. }) = self.replicating.as_deref()
        {
            replicator.check_invariants();
        }
    }

    /// Whether the replicated log copies this core's keys.
    #[inline]
    pub(super) fn runs_log(&self) -> bool {
        self.replicating.as_ref().is_some_and(|it| it.log.is_some())
    }

    /// Leaves the keys and the journal to the replicator, once the coordinator has adopted the groups.
    #[cold]
    pub(super) fn end_migration(&mut self) {
        self.close_journal();
        let CoreContext { engine, now, .. } = self.core.context();
        let replicating =
            self.replicating.as_mut().expect("a node without the log joins no such cluster");

        replicating.shared.count_migrated(now);
        replicating.log = Some(LogCore::new(engine, &replicating.shared));
        self.mesh.notify(REPLICATOR_CORE);
    }

    /// Whether a stopping core has to wait until its shard holds a position of the log.
    pub(super) fn awaits_replica(&self) -> bool {
        self.replicating
            .as_ref()
            .is_some_and(|it| it.log.is_some() && !it.shared.has_ended.load(SeqCst))
    }

    /// Handles a completion of a link. False unless the node runs the replicated log.
    #[inline(never)]
    pub(super) fn handle_log_link(
        &mut self,
        event: IoEvent<'_>,
        neighbours: &mut dyn Neighbours,
    ) -> bool {
        let Some(Replicating { tunnels: Some(tunnels), replicator, .. }) =
            self.replicating.as_deref_mut()
        else {
            return false;
        };
        let TunnelLinks { driver, links, .. } = tunnels;
        let outbound =
            &mut Outbound { mesh: &mut self.mesh, links: None, neighbours: Some(neighbours) };
        links.handle(event, &mut self.io, |links, from, frame| {
            replicator.iter_mut().for_each(|it| it.on_frame(from, frame));
            driver.on_frame(from, frame, &mut self.core, links, outbound);
        });
        true
    }

    /// Runs the replicator and carries out its orders. True if work is left.
    pub(super) fn replicate(&mut self) -> bool {
        let Some(replicating) = &mut self.replicating else { return false };
        replicating.take_link_events(&mut self.core.context(), &mut self.mesh);
        let Replicating { shared, log: Some(log), tunnels, replicator, .. } = &mut **replicating
        else {
            return false;
        };
        let cores = &mut Cores { shared, mesh: &mut *self.mesh };
        if let Some(replicator) = replicator {
            let view = self.core.view();
            replicator.advance(view.node(), view.settings(), view.now(), cores);
            let CoreContext { engine, node, now, .. } = self.core.context();
            replicator.dispatch(node, engine.shard_mut(), now, cores);
        }
        let links = links_in(tunnels, &mut self.cluster);
        let more = log.obey(&mut self.core.context(), &mut self.sending, links, cores)
            | self.core.announce();
        if let Some(TunnelLinks { driver, .. }) = tunnels {
            let leader = log.single().and_then(|single| single.leader());
            driver.route_to(leader, &mut self.core.context());
        }
        self.core.end_part(StallCause::Cluster);
        more
    }

    /// In a store, reports this turn's changes, and holds or releases sends accordingly.
    #[inline(never)]
    pub(super) fn release_committed(&mut self) {
        let Some(Replicating { shared, log: Some(log), tunnels, .. }) =
            self.replicating.as_deref_mut()
        else {
            return;
        };
        let Some((log, TunnelLinks { driver, links, .. })) = log.single().zip(tunnels.as_mut())
        else {
            return;
        };
        let CoreContext { engine, now, .. } = self.core.context();
        log.hand_over(engine, now, shared);
        self.core.count_replicas(log.commits());
        if self.core.engine().is_follower() {
            self.core.restart_waits(&mut self.mesh);
        }
        driver.review(&mut self.core.context(), links);
        log.release(&mut self.sending, &mut self.core.send_context(), shared, &mut self.io);
    }

    /// Asks for the commit of this turn, and sends to the other nodes. True if work is left.
    #[inline(never)]
    pub(super) fn end_replicating(&mut self) -> bool {
        let Some(replicating) = &mut self.replicating else { return false };
        let Replicating { shared, log: Some(log), tunnels, replicator, .. } = &mut **replicating
        else {
            return false;
        };
        let cores = &mut Cores { shared, mesh: &mut *self.mesh };
        let links = links_in(tunnels, &mut self.cluster);
        let mut more = log.end_turn(&mut self.core.context(), &mut self.sending, links, cores);
        if let Some(TunnelLinks { driver, links, .. }) = tunnels {
            driver.flush(&mut self.core.context(), &mut self.sending, links, &mut self.io);
        }
        let links = links_in(tunnels, &mut self.cluster);
        more |=
            replicator.as_mut().is_some_and(|it| it.flush(self.core.view().now(), shared, links));
        let core = self.number as u16;
        let node = self.core.view().node();
        more |= flush_links(core, node, links, &mut self.io, &mut self.mesh);
        more | self.publish()
    }
}
