//! `FLUSHALL`, `FLUSHDB` and `flush_all` in a cluster.
//!
//! The core of the client picks one version (a hybrid clock timestamp) for the whole flush. That
//! version is newer than every acknowledged write, and the reply waits until all cores issue newer
//! versions. A flush runs to its end even if the client disconnects.

use super::{Gather, NodeCommands};
use crate::context::CoreContext;
use crate::core_message::{CoreMessage, CoreQuery, CoreReply};
use crate::mesh::Mesh;
use crate::node::manager_reports::ManagerReport;
use ringlane_cluster_types::flushed::{DelayedFlushes, Flushed};
use ringlane_cluster_types::version::Version;
use ringlane_engine::Engine;
use ringlane_types::key::{Database, Databases};
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

/// A flush in progress.
pub(crate) struct ClusterFlush {
    databases: Databases,
    delayed_until: Option<Instant>,
    stage: FlushStage,
    /// The barrier of this stage has missed the leader of a group.
    has_failed: bool,
}

/// What a flush waits for, in order.
#[derive(Clone, Copy)]
enum FlushStage {
    LocalVersions,
    RemoteVersions,
    LocalFlush(Version),
    /// With a delay, a sharded store waits for its disk instead.
    RemoteFlush,
    /// It has been refused, and the cores of this node end their pause.
    Cancelled,
}

impl ClusterFlush {
    /// The error of a flush that has ended, if any.
    pub(super) fn failure(&self) -> Option<Response<'static>> {
        self.has_failed.then_some(match self.stage {
            FlushStage::Cancelled => {
                Response::QuorumNotReached { needed: 1, reached: 0, is_unapplied: true }
            }
            _ => Response::Uncertain,
        })
    }

    /// A flush that waits for the replies to [`CoreQuery::NextVersion`].
    pub(super) fn new(databases: Databases, at: Instant, now: Instant) -> Self {
        Self {
            databases,
            delayed_until: (at > now).then_some(at),
            stage: FlushStage::LocalVersions,
            has_failed: false,
        }
    }
}

impl NodeCommands {
    /// Starts the next stage of command `number`. False if it is no flush, or is complete.
    pub(super) fn continue_flush(
        &mut self,
        cx: &mut CoreContext<'_>,
        number: u32,
        mesh: &mut Mesh,
    ) -> bool {
        let now = cx.now;
        let engine = &mut *cx.engine;
        let core = engine.config().core;
        let core_count = engine.config().core_count;
        let command = &mut self.pending[number as usize];
        let Gather::Flush(flush) = &mut command.kind else { return false };
        assert!(command.waiting == 0, "the previous stage is complete");
        let coordinator = engine.coordinator_mut().expect("the node is in a cluster");
        flush.has_failed |= coordinator.take_failed_barrier(number);
        // The queries of the first two stages find dirty records.
        command.collected.is_found &= flush.databases.contains(Database::FIRST);
        let mut query_all = |query: CoreQuery| {
            (0..core_count)
                .for_each(|core| mesh.send(core, CoreMessage::Query(number, query.clone())));
            core_count as usize
        };
        let (stage, waiting) = match flush.stage {
            FlushStage::RemoteFlush | FlushStage::Cancelled => return false,
            stage if flush.has_failed || command.collected.is_found => {
                if matches!(stage, FlushStage::RemoteVersions) {
                    coordinator.cancel_flush();
                }
                (
                    FlushStage::Cancelled,
                    query_all(CoreQuery::FlushUpTo(
                        Databases::NONE,
                        Instant::default(),
                        Version::NONE,
                    )),
                )
            }
            FlushStage::LocalVersions => {
                coordinator.pass_version(command.collected.newest);
                coordinator.begin_barrier(number, Flushed::NOTHING, now);
                (FlushStage::RemoteVersions, 1)
            }
            FlushStage::RemoteVersions => {
                let version = coordinator.next_version(now);
                (
                    FlushStage::LocalFlush(version),
                    query_all(CoreQuery::FlushUpTo(
                        flush.databases,
                        flush.delayed_until.unwrap_or_default(),
                        version,
                    )),
                )
            }
            FlushStage::LocalFlush(version) => {
                if let Some(at) = flush.delayed_until {
                    coordinator.cancel_flush();
                    let Some(log) = cx.node.running_log() else { return false };
                    let flushes = DelayedFlushes::of(flush.databases, version, at);
                    cx.node.report_to_manager(ManagerReport::DelayFlushes(flushes.clone()));
                    log.store_flushes(core, number, flushes, &cx.node.host);
                } else {
                    coordinator.begin_barrier(number, Flushed::of(flush.databases, version), now);
                }
                (FlushStage::RemoteFlush, 1)
            }
        };
        flush.stage = stage;
        command.waiting = waiting;
        true
    }

    /// Continues the flushes whose barrier has ended.
    pub(crate) fn end_barriers(&mut self, cx: &mut CoreContext<'_>, mesh: &mut Mesh) {
        while let Some(number) = cx.engine.coordinator_mut().and_then(|it| it.next_ended_barrier())
        {
            let is_dirty =
                cx.engine.coordinator_mut().is_some_and(|it| it.take_dirty_barrier(number));
            self.on_reply(cx, cx.engine.config().core, number, CoreReply::Found(is_dirty), mesh);
        }
    }
}

/// Issues a version that is newer than all writes of this core.
pub(crate) fn next_version(engine: &mut Engine, now: Instant) -> Version {
    let coordinator = engine.coordinator_mut().expect("the node is in a cluster");
    coordinator.begin_flush_pause(None, now);
    coordinator.next_version(now)
}

/// Flushes this core's keys at time `at`, and all of their writes up to `version`. The default time means at once.
pub(crate) fn flush_up_to(
    cx: &mut CoreContext<'_>,
    databases: Databases,
    at: Instant,
    version: Version,
) -> CoreReply {
    let coordinator = cx.engine.coordinator_mut().expect("the node is in a cluster");
    coordinator.end_flush_pause(None, cx.now);
    match at == Instant::default() {
        true => cx.engine.flush_everywhere(databases, version, cx.now),
        false => coordinator.schedule_flush(databases, version, at),
    }
    CoreReply::Done
}
