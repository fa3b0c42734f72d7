//! What a core leaves to other threads between its turns: its engine, and its ends of the mesh.

use std::ops::{Deref, DerefMut};

use super::{Core, outbound};
use crate::mesh::Mesh;
use crate::outbound::{Neighbours, Outbound};
use ringlane_engine::{Engine, Sequencer};
use ringlane_types::time::Instant;

/// A part of a core that is away while the core is lent.
pub(crate) struct Lendable<T>(Option<Box<T>>);

const LENT: &str = "a thread reclaims its cores before it uses them";

impl<T> Lendable<T> {
    pub(crate) fn new(part: T) -> Self {
        Self(Some(Box::new(part)))
    }

    pub(crate) fn take(&mut self) -> Box<T> {
        self.0.take().expect(LENT)
    }

    pub(crate) fn restore(&mut self, part: Box<T>) {
        assert!(self.0.replace(part).is_none(), "a part returns once");
    }
}

impl<T> Deref for Lendable<T> {
    type Target = T;

    #[inline(always)]
    fn deref(&self) -> &T {
        self.0.as_deref().expect(LENT)
    }
}

impl<T> DerefMut for Lendable<T> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_deref_mut().expect(LENT)
    }
}

/// The parts of a core that another thread can use.
pub(crate) struct LentCore {
    pub(crate) engine: Box<Engine>,
    pub(crate) mesh: Box<Mesh>,
    /// The latest time at which the shard has been used.
    pub(crate) now: Instant,
    /// The number of changes to the settings that the engine has applied.
    pub(crate) settings_news: u64,
}

impl Core {
    /// Gives up the parts that other threads can borrow, unless each request needs the rest of the core.
    pub(crate) fn lend(&mut self) -> Option<LentCore> {
        let engine = self.engine();
        (engine.allows_shortcut() && !engine.has_backed_keys()).then(|| LentCore {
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
