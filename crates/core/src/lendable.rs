//! What a core leaves to other threads between its turns: its engine, and its ends of the mesh.

use std::ops::{Deref, DerefMut};

use crate::mesh::Mesh;
use ringlane_engine::Engine;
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
