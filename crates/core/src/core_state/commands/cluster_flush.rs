//! `FLUSHALL`, `FLUSHDB` and `flush_all` in a cluster.
//!
//! The core of the client picks one version for the whole flush. That version is newer than every
//! acknowledged write, and the reply waits until all cores issue newer versions. A flush runs to
//! its end even if the client disconnects.

use super::{CoreState, Gather};
use crate::core_message::{CoreMessage, CoreQuery, CoreReply};
use crate::mesh::Mesh;
use ringlane_cluster::flushed::Flushed;
use ringlane_cluster::version::Version;
use ringlane_types::key::Databases;
use ringlane_types::time::Instant;

/// A flush in progress.
pub(super) struct ClusterFlush {
    databases: Databases,
    delayed_until: Option<Instant>,
    stage: Stage,
}

/// What a flush waits for, in order.
#[derive(Clone, Copy)]
enum Stage {
    LocalVersions,
    RemoteVersions,
    LocalFlush(Version),
    RemoteFlush,
}

impl ClusterFlush {
    /// A flush that waits for the replies to [`CoreQuery::NextVersion`].
    pub(super) fn new(databases: Databases, at: Instant, now: Instant) -> Self {
        Self { databases, delayed_until: (at > now).then_some(at), stage: Stage::LocalVersions }
    }
}

impl CoreState {
    /// Starts the next stage of command `number`. False if it is no flush, or is complete.
    pub(super) fn continue_flush(&mut self, number: u32, mesh: &mut Mesh) -> bool {
        let core_count = self.core_count();
        let command = &mut self.node_commands.pending[number as usize];
        let Gather::Flush(flush) = &mut command.kind else { return false };
        assert!(command.waiting == 0, "the previous stage is complete");
        let coordinator = self.engine.coordinator_mut().expect("the node is in a cluster");
        (flush.stage, command.waiting) = match flush.stage {
            Stage::LocalVersions => {
                coordinator.pass_version(command.collected.newest);
                coordinator.begin_barrier(number, Flushed::NOTHING, self.now);
                (Stage::RemoteVersions, 1)
            }
            Stage::RemoteVersions => {
                let version = coordinator.next_version(self.now);
                // Not the present time: the turn of another core may have begun before it.
                let at = flush.delayed_until.unwrap_or_default();
                let query = CoreQuery::FlushUpTo(flush.databases, at, version);
                for core in 0..core_count {
                    mesh.send(core, CoreMessage::Query(number, query.clone()));
                }
                (Stage::LocalFlush(version), core_count as usize)
            }
            Stage::LocalFlush(version) => {
                let is_due = flush.delayed_until.is_none_or(|at| at <= self.now);
                if !is_due {
                    return false;
                }
                coordinator.begin_barrier(number, Flushed::of(flush.databases, version), self.now);
                (Stage::RemoteFlush, 1)
            }
            Stage::RemoteFlush => return false,
        };
        true
    }

    /// Continues the flushes whose barrier has ended.
    pub(crate) fn end_barriers(&mut self, mesh: &mut Mesh) {
        while let Some(number) =
            self.engine.coordinator_mut().and_then(|it| it.next_ended_barrier())
        {
            self.on_reply(self.engine.config().core, number, CoreReply::Done, mesh);
        }
    }

    pub(super) fn next_version(&mut self) -> Version {
        self.engine.coordinator_mut().expect("the node is in a cluster").next_version(self.now)
    }

    pub(super) fn flush_up_to(
        &mut self,
        databases: Databases,
        at: Instant,
        version: Version,
    ) -> CoreReply {
        self.engine.flush_everywhere_at(databases, at, version, self.now);
        CoreReply::Done
    }
}
