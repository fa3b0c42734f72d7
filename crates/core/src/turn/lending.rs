//! What a core does to lend its parts to other threads, and to run a batch on theirs.

use super::{Core, outbound};
use crate::lendable::LentCore;
use crate::outbound::{Neighbours, Outbound};
use ringlane_engine::Sequencer;

impl Core {
    /// Gives up the parts that other threads can borrow, unless each request needs the rest of the core. In a
    /// store, only a core that admits requests does so. No core of that node can be sealed meanwhile.
    pub(crate) fn lend(&mut self) -> Option<LentCore> {
        let engine = self.engine();
        let may_lend =
            engine.allows_shortcut() && !engine.has_backed_keys() && !engine.is_follower();
        may_lend.then(|| LentCore {
            now: self.now(),
            settings_news: self.core.view().settings_news(),
            engine: self.core.lend_engine(),
            mesh: self.mesh.take(),
        })
    }

    /// Takes back the parts that it has lent.
    pub(crate) fn reclaim(&mut self, lent: LentCore) {
        self.core.reclaim_engine(lent.engine, lent.now);
        self.mesh.restore(lent.mesh);
    }

    /// The order of the node's tickets.
    pub(crate) fn sequencer(&self) -> Sequencer {
        self.mesh.sequencer.clone()
    }

    /// Resumes the connections that wait for a batch.
    pub(crate) fn resume_waiting(&mut self, neighbours: &mut dyn Neighbours) {
        let paths = outbound(&mut self.mesh, &mut self.cluster);
        self.core.resume_all(&mut Outbound { neighbours: Some(neighbours), ..paths });
    }
}
