//! Maps a key to the core that owns it: by hash tag, or by database if the database is pinned to
//! one core.
//!
//! All keys of a pinned database count as having one hash tag ([`Key::placed_as`]), so they get
//! every guarantee that keys of one tag have. Parsing ignores pinning, and the owner is corrected
//! along with the other request adjustments, so a node that pins nothing pays nothing.
//!
//! A pinned database is never swapped, so clients and shards know it by the same number.

use crate::{Batch, Engine};
use ringlane_types::hash::core_of;
use ringlane_types::key::{Databases, Key};
use ringlane_types::request::Request;

impl Engine {
    /// Keeps each of these databases whole on one core. The same on all cores, before any of them has an item.
    pub fn pin_databases(&mut self, databases: Databases) {
        self.pinned = databases;
        self.record_adjustments();
    }

    /// The databases that are kept whole on one core.
    #[inline]
    pub fn pinned_databases(&self) -> Databases {
        self.pinned
    }

    /// The core that owns a key.
    #[inline]
    pub fn core_of(&self, key: Key<'_>) -> u32 {
        core_of(key.placed_as(self.pinned), self.config.hash_seed, self.config.core_count)
    }

    /// The core that owns a request's key.
    #[inline]
    pub fn owner(&self, request: &Request<'_>) -> u32 {
        self.core_of(request.full_key())
    }

    /// The same, unless its database is pinned.
    #[inline]
    pub(crate) fn usual_owner(&self, request: &Request<'_>) -> u32 {
        core_of(request.key, self.config.hash_seed, self.config.core_count)
    }

    /// Whether [`Engine::usual_owner`] can be wrong.
    pub(crate) fn has_unusual_owners(&self) -> bool {
        self.pinned != Databases::NONE && self.config.core_count > 1
    }

    /// Corrects the owners of the requests for pinned databases.
    pub(crate) fn pin_owners(&self, batch: &mut Batch<'_>) {
        for asked in batch.iter_mut().filter(|it| self.pinned.contains(it.request.database())) {
            asked.owner = self.owner(&asked.request);
        }
    }
}
