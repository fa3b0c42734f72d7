//! A core's side of cluster I/O: serves the core's TCP connections to other nodes (*links*), and
//! applies updates from the control executor, the thread that runs membership and gossip.
//!
//! In each event-loop iteration the core first applies those updates, then passes link events to
//! [`LinkTable::handle`] as they arrive, and ends with [`CoreCluster::flush`]. The core's
//! coordinator (its replication logic) receives the updates and the frames, and collects outgoing
//! messages in [`LinkTable::buffer_for`].

use crate::node::manager_reports::ManagerReport;
use script_sharing::ScriptSharing;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use log::Level;

use crate::context::CoreContext;
use crate::core_message::{CensusMessage, CoreCommand, CoreEvent, CoreMessage, ReplyTo};
use crate::links::{LinkSettings, LinkTable};
use crate::mesh::Mesh;
use crate::node::SharedNode;
use crate::node::node_view::NodeView;
use crate::pubsub::release_publishers;
use crate::setup::frame_bytes_max;
use hot_key_reports::HotKeyReports;
use ringlane_cluster::dialler::LinkId;
use ringlane_cluster::manager_notice::ManagerNotice;
use ringlane_cluster_types::link::{LinkEvent, Peer};
use ringlane_cluster_types::mode::Mode;
use ringlane_coordinator::peers::BreakerChange;
use ringlane_coordinator::records::Refusal;
use ringlane_coordinator::{ClientRef, NotStored};
use ringlane_engine::cluster::NoPeers;
use ringlane_engine::{Engine, LoadingState};
use ringlane_io::IoQueue;
use ringlane_metrics::faults::Fault;
use ringlane_protocol::command_stats::Failure;
use ringlane_types::log_limiter::LogKind;
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

pub(crate) mod hot_key_reports;
pub(crate) mod script_sharing;

/// A cluster update that a core applies between two turns.
#[derive(Clone, Debug)]
pub(crate) enum CoreUpdate {
    /// A link was established or lost.
    Link(LinkEvent),
    /// A notice from the cluster manager to all cores.
    Notice(ManagerNotice),
}

/// The cluster I/O of a core.
pub(crate) struct CoreCluster {
    core: u16,
    node: Arc<SharedNode>,
    /// The links.
    pub links: LinkTable,
    pub scripts: ScriptSharing,
    commands: VecDeque<CoreCommand>,
    hot_keys: HotKeyReports,
    /// When lost tombstones are next reported to the cluster manager.
    report_at: Instant,
    /// The tombstone horizon last reported to the cluster manager.
    horizon: Instant,
    /// The members that the core's recovery metadata names.
    members: Vec<Arc<str>>,
    /// Failures among the responses from other nodes, until they are counted. Misses are among
    /// them, so the buffer is kept between turns.
    failures: Vec<Failure>,
}

impl CoreCluster {
    /// The cluster I/O of core `core`; `None` if it has no coordinator.
    pub(crate) fn new(core: u16, node: &Arc<SharedNode>) -> Option<Self> {
        let links = links_of(core, node).filter(|_| node.config.mode().spreads_keys())?;
        let commands = VecDeque::new();
        let never = Instant::default();
        Some(Self {
            core,
            node: node.clone(),
            links,
            scripts: ScriptSharing::default(),
            commands,
            hot_keys: HotKeyReports::default(),
            report_at: never,
            members: Vec::new(),
            horizon: never,
            failures: Vec::new(),
        })
    }

    /// Queues a command, to be executed at the start of the turn.
    pub(crate) fn accept(&mut self, command: CoreCommand) {
        self.commands.push_back(command);
    }

    /// Returns the next update. Call until `None`, before handling the turn's frames.
    fn next_update(&mut self) -> Option<CoreUpdate> {
        loop {
            if let Some(event) = self.links.next_event() {
                return Some(CoreUpdate::Link(event));
            }
            if let Some(notice) = execute_command(self.commands.pop_front()?, &mut self.links) {
                return Some(CoreUpdate::Notice(notice));
            }
        }
    }

    /// Executes the control executor's commands and handles link events. Each is shown to `observe` too. True
    /// if there were any.
    pub(crate) fn handle_updates(
        &mut self,
        cx: &mut CoreContext<'_>,
        mut observe: impl FnMut(&CoreUpdate),
    ) -> bool {
        let engine = &mut *cx.engine;
        let now = cx.now;
        let mut any = false;
        let mut has_new_members = false;
        while let Some(update) = self.next_update() {
            any = true;
            observe(&update);
            log::debug!(kind = "members"; "core {}: {update:?}", self.core);
            // After a crash, data that lacks the new members would bootstrap a cluster without them.
            if let CoreUpdate::Notice(ManagerNotice::FreshnessWatermark(metadata)) = &update
                && metadata.members != self.members
            {
                self.members.clone_from(&metadata.members);
                has_new_members = true;
                engine.log_recovery_metadata_now();
                if let Some(snapshots) = cx.node.snapshots.as_ref().filter(|_| self.core == 0) {
                    snapshots.record_members(self.members.clone());
                }
            }
            engine.coordinate(now, &mut self.links, |coordinator, turn| match update {
                CoreUpdate::Link(event) => coordinator.link(event, turn),
                CoreUpdate::Notice(notice) => {
                    if coordinator.view().is_none() && cx.node.has_outdated_logins() {
                        coordinator.expire_waiting_writes();
                    }
                    coordinator.notice(notice, turn);
                }
            });
        }
        if has_new_members {
            engine.keep_recovery_metadata();
        }
        // Before the requests of this turn, whose versions are later.
        engine.flush_if_due(now, || cx.node.clock.uptime());
        any
    }

    /// Runs the coordinator's due work. False if none was due.
    #[inline]
    pub(crate) fn tick(&mut self, cx: &mut CoreContext<'_>, mesh: &mut Mesh) -> bool {
        let is_due = cx.engine.next_deadline().is_some_and(|at| at <= cx.now);
        if is_due {
            if let Some(flushed) = cx.engine.announce_flushes(cx.now, &mut self.links) {
                report(CoreEvent::Flush(flushed), mesh);
            }
            cx.engine
                .coordinate(cx.now, &mut self.links, |coordinator, turn| coordinator.tick(turn));
        }
        is_due
    }

    /// Resumes the work that waited for a link, and distributes responses from other nodes. True if
    /// there were any.
    pub(crate) fn coordinate(&mut self, cx: &mut CoreContext<'_>, mesh: &mut Mesh) -> bool {
        let now = cx.now;
        while let Some(peer) = self.links.next_nonfull() {
            cx.engine.coordinate(now, &mut self.links, |coordinator, turn| {
                coordinator.on_buffer_available(peer, turn);
            });
            release_publishers(cx);
        }
        if cx.engine.coordinator_mut().is_some_and(|it| it.take_drained()) {
            self.node.report_to_manager(ManagerReport::Drained(self.core.into()));
        }
        if let Some(coordinator) = cx.engine.coordinator_mut()
            && let Some(stage) = coordinator.take_migration_stage()
        {
            let stamp = coordinator.view().expect("a migration has a roster").stamp();
            self.node.report_to_manager(ManagerReport::Migrated {
                core: self.core.into(),
                stamp,
                stage,
            });
        }
        if !cx.engine.has_replies() {
            return false;
        }
        let settled = distribute_replies::<false>(cx, mesh, &mut self.failures);
        for (requester, ack_count) in cx.engine.take_ack_counts() {
            mesh.send(
                requester.core.into(),
                CoreMessage::Census(CensusMessage::Counted(requester, ack_count)),
            );
        }
        // With groups, only the replicator knows which keys have arrived.
        if let Some(epoch) =
            settled.filter(|_| !cx.engine.coordinator_mode().is_some_and(Mode::runs_log))
        {
            report(CoreEvent::Settled { core: self.core, epoch }, mesh);
        }
        true
    }

    /// Logs the nodes whose circuit breaker has changed.
    pub(crate) fn log_breaker_changes(&self, engine: &mut Engine, now: Instant) {
        engine.coordinate(now, &mut NoPeers, |coordinator, _| {
            while let Some(change) = coordinator.next_breaker_change() {
                self.log_breaker_change(change);
            }
        });
    }

    /// Logs the records that replication could not store. Returns the faults among them.
    pub(crate) fn log_not_stored(&self, engine: &mut Engine, now: Instant) -> Vec<Fault> {
        let mut faults = Vec::new();
        let cause = |refusal| match refusal {
            Refusal::NoMemory => "it does not fit into --memory",
            Refusal::TooLarge => "it exceeds this node's --max-item-size",
        };
        let waits = "rebalancing waits and retries";
        for what in engine.take_not_stored(now) {
            let is_lost = matches!(what, NotStored::Outdated);
            faults.push(if is_lost { Fault::DataLoss } else { Fault::NotStored });
            let (cause, effect) = match what {
                NotStored::Transfer(refusal) => (cause(refusal), waits),
                NotStored::TransferAheadOfClock => ("it is newer than this node's clock", waits),
                NotStored::Dropped(refusal) => (cause(refusal), "this replica lacks it"),
                NotStored::Provisional => (
                    "too few replicas are reachable",
                    "writes with the consistency one wait for them, and survive a stop of this node only with --fsync always",
                ),
                NotStored::Outdated => (
                    "it is older than the tombstones, and may have been deleted since",
                    "a write with the consistency one is lost",
                ),
            };
            log::warn!(kind = "not-stored";
                "core {} cannot store a record, because {cause}: {effect}", self.core);
        }
        faults
    }

    /// Reports the state of this core's keys to the cluster manager, once a second.
    pub(crate) fn report_keys(&mut self, engine: &Engine, view: &NodeView, mesh: &mut Mesh) {
        self.hot_keys.send(engine, view, mesh);
        let now = view.now();
        // Tombstones that do not fit during loading are old: the recovery metadata accounts for
        // them.
        if now < self.report_at || engine.service() != LoadingState::Full {
            return;
        }
        self.report_at = now.after(Duration::from_secs(1));
        let coordinator = engine.coordinator().expect("the node is in a cluster");
        if !coordinator.mode().runs_log() {
            let before = engine.shard().tombstone_horizon();
            if std::mem::replace(&mut self.horizon, before) != before {
                report(CoreEvent::TombstonesLost(before), mesh);
            }
            report(CoreEvent::Replicated(self.core, coordinator.replicated(now)), mesh);
        }
        if self.node.is_leaving() {
            let epoch = self
                .node
                .running_log()
                .map_or_else(|| coordinator.released_epoch(), |it| it.status().released_epoch);
            report(CoreEvent::Released { core: self.core, epoch }, mesh);
        }
    }

    /// Ends the turn: one send per link with output. True if events are already pending, so the
    /// core must not sleep.
    pub(crate) fn flush(&mut self, io: &mut IoQueue, mesh: &mut Mesh) -> bool {
        flush_links(self.core, &self.node, &mut self.links, io, mesh)
    }

    /// Logs that a circuit breaker has opened or closed.
    fn log_breaker_change(&self, change: BreakerChange) {
        let core = self.core;
        let of = change.node;
        let (level, what) = match change.opened {
            true => (Level::Warn, "opened the circuit breaker and pauses requests to unresponsive"),
            false => (Level::Info, "closed the circuit breaker and resumes requests to"),
        };
        let line = format_args!("core {core} {what} node {:016x}", of.0);
        self.node.log(level, LogKind::Breaker, of, line);
    }
}

/// The links of core `core`; `None` on a standalone node.
pub(crate) fn links_of(core: u16, node: &SharedNode) -> Option<LinkTable> {
    let cluster = node.config.cluster.as_ref()?;
    let links = LinkTable::new(
        LinkSettings {
            core: core.into(),
            queue_bytes_max: cluster.link_queue_bytes_max as usize,
            message_bytes_max: frame_bytes_max(&node.config, cluster) as usize,
            bytes_max: (cluster.link_bytes_max / node.config.core_count() as u64) as usize,
        },
        node.clock.clone(),
        node.host.clone(),
    );
    Some(links)
}

/// Applies a command of the control executor to the links. Returns its notice, if it is one.
pub(crate) fn execute_command(
    command: CoreCommand,
    links: &mut LinkTable,
) -> Option<ManagerNotice> {
    match command {
        CoreCommand::Link(link) => links.add(link),
        CoreCommand::Unlink(node, boot) => links.end_node(node, boot),
        CoreCommand::Notice(notice) => {
            if let ManagerNotice::Restarted { .. } = notice {
                links.end_all();
            }
            return Some(notice);
        }
    }
    None
}

/// Sends the output of the links, and reports those that are lost. True if events are pending.
pub(crate) fn flush_links(
    core: u16,
    node: &SharedNode,
    links: &mut LinkTable,
    io: &mut IoQueue,
    mesh: &mut Mesh,
) -> bool {
    links.flush(io);
    for Peer { node: of, core } in links.take_bad() {
        let text = "received a forged, replayed or oversized frame";
        node.log(
            Level::Warn,
            LogKind::BadFrame,
            of,
            format_args!("closing the link to core {core} of node {:016x}: {text}", of.0),
        );
    }
    let mut has_lost = false;
    for lost in links.take_lost() {
        let link = LinkId { core, peer: lost.peer };
        report(CoreEvent::Lost { link, serial: lost.serial }, mesh);
        has_lost = true;
    }
    has_lost || links.has_events() || links.has_nonfull()
}

/// Distributes the responses from other nodes, or those for backed keys, to the cores of the
/// requesting clients. Returns an epoch if all data assigned to this core in that epoch has just
/// arrived. `failures` is a buffer, and is left empty.
#[inline]
pub(crate) fn distribute_replies<const ARE_BACKED: bool>(
    cx: &mut CoreContext<'_>,
    mesh: &mut Mesh,
    failures: &mut Vec<Failure>,
) -> Option<u64> {
    let CoreContext { engine, clients, now, .. } = cx;
    let own = engine.config().core;
    let mut monitor = engine.response_hooks_mut().monitor.take();
    let give = |requester: ClientRef, response: &Response<'_>| {
        let to = ReplyTo::of(&requester);
        if requester.core == own {
            let failure = clients.complete(to, response, monitor.as_deref_mut(), *now);
            failures.extend((failure != Failure::default()).then_some(failure));
        } else {
            mesh.reply(requester.core, to, response);
        }
    };
    let settled = if ARE_BACKED {
        engine.take_backed_replies(give);
        None
    } else {
        engine.take_replies(give)
    };
    engine.response_hooks_mut().monitor = monitor;
    failures.drain(..).for_each(|failure| engine.commands_mut().end(failure));
    settled
}

/// Reports to the control executor.
fn report(event: CoreEvent, mesh: &mut Mesh) {
    mesh.send(mesh.control(), CoreMessage::Event(event));
}
