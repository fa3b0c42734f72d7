//! The steps that the replicated log adds to a core's turn.

use std::sync::Arc;
use std::time::Duration;

use super::Core;
use crate::cluster_io::{execute_command, flush_links, links_of};
use crate::core_message::CoreCommand;
use crate::links::LinkTable;
use crate::mesh::Mesh;
use crate::node::SharedNode;
use crate::replicated_log::{Cores, LogCore, Replicator};
use crate::shared_replication::{REPLICATOR_CORE, SharedReplication};
use ringlane_engine::Engine;
use ringlane_io::{IoEvent, IoQueue};
use ringlane_metrics::latency::StallCause;
use ringlane_types::time::Instant;

/// A core's parts of the replicated log.
pub(super) struct Replicating {
    pub(super) shared: Arc<SharedReplication>,
    pub(super) log: LogCore,
    pub(super) links: LinkTable,
    pub(super) replicator: Option<Replicator>,
}

impl Replicating {
    /// `None` unless the node runs the replicated log.
    pub(super) fn new(engine: &mut Engine, node: &SharedNode) -> Option<Self> {
        let (shared, config) = (node.replication.clone()?, engine.config());
        let replicator = (config.core == REPLICATOR_CORE)
            .then(|| Replicator::new(node, &shared, config.hash_seed));
        let links = links_of(config.core as u16, node)?;
        Some(Self { log: LogCore::new(engine, &shared), shared, links, replicator })
    }

    pub(super) fn execute(&mut self, command: CoreCommand, mesh: &mut Mesh) {
        let notice = execute_command(command, &mut self.links);
        if let Some((replicator, notice)) = self.replicator.as_mut().zip(notice) {
            replicator.on_notice(&notice);
        }
        self.take_link_events(mesh);
        mesh.notify(REPLICATOR_CORE);
    }

    /// Handles a completion of a link.
    #[inline(never)]
    pub(super) fn handle(&mut self, event: IoEvent<'_>, io: &mut IoQueue) {
        self.links.handle(event, io, |_, from, frame| {
            self.replicator.iter_mut().for_each(|it| it.on_frame(from, frame));
        });
    }

    pub(super) fn due_in(&self, now: Instant) -> Option<Duration> {
        Some(self.replicator.as_ref()?.next_deadline()?.since(now))
    }

    fn take_link_events(&mut self, mesh: &mut Mesh) {
        let cores = &mut Cores { shared: &self.shared, mesh };
        while let Some(event) = self.links.next_event() {
            self.replicator.iter_mut().for_each(|it| it.on_link(event, cores));
        }
    }
}

impl Core {
    /// Runs the replicator and carries out its orders. True if work is left.
    pub(super) fn replicate(&mut self) -> bool {
        let Some(replicating) = &mut self.replicating else { return false };
        replicating.take_link_events(&mut self.mesh);
        let Replicating { shared, log, replicator, .. } = &mut **replicating;
        let cores = &mut Cores { shared, mesh: &mut self.mesh };
        replicator.iter_mut().for_each(|it| it.advance(self.core.view(), cores));
        let more = log.obey(&mut self.core.context(), &mut self.sending, cores);
        self.core.end_part(StallCause::Cluster);
        more
    }

    /// Asks for the commit of this turn, and sends to the other nodes. True if work is left.
    #[inline(never)]
    pub(super) fn end_replicating(&mut self) -> bool {
        let Some(replicating) = &mut self.replicating else { return false };
        let Replicating { shared, log, links, replicator } = &mut **replicating;
        let cores = &mut Cores { shared, mesh: &mut self.mesh };
        let mut more = log.end_turn(&mut self.core.context(), &self.sending, cores);
        more |= replicator.as_mut().is_some_and(|it| it.flush(links));
        let (core, node) = (self.number as u16, self.core.view().node());
        more |= flush_links(core, node, links, &mut self.io, &mut self.mesh);
        more | self.publish()
    }
}
