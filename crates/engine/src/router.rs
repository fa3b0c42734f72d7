//! Maps a key to the core that owns it, and a client's database number to the shard's number for
//! that database. The two numbers differ after SWAPDB.
//!
//! The hash of the key or of its hash tag selects the core. A *pinned* database is kept whole on
//! one core: all its keys count as having one hash tag ([`Key::placed_as`]), so they get every
//! guarantee that keys of one tag have. The parser computes each request's owner without regard to
//! pinning, and only a node with pinned databases corrects that owner afterwards.
//!
//! A pinned database is never swapped, so clients and shards know it by the same number.

use std::time::Duration;

use crate::message_order::CoreMessageOrder;
use crate::{Batch, EngineConfig};
use ringlane_types::DatabaseMap;
use ringlane_types::hash::{KeyHash, core_of};
use ringlane_types::key::{Databases, Key};
use ringlane_types::program::ProgramContext;
use ringlane_types::request::Request;
use ringlane_types::time::Instant;

/// The placement of keys on this node, and the settings that it follows.
pub(crate) struct Router {
    config: EngineConfig,
    member_seed: u64,
    pinned: Databases,
    databases: DatabaseMap,
    /// See [`Engine::order_events`](crate::Engine::order_events).
    pub(crate) orders_events: bool,
    pub(crate) message_order: CoreMessageOrder,
}

impl Router {
    pub(crate) fn new(config: EngineConfig) -> Self {
        Self {
            member_seed: config.hash_secret.member_seed(),
            config,
            pinned: Databases::NONE,
            databases: DatabaseMap::default(),
            orders_events: false,
            message_order: CoreMessageOrder::default(),
        }
    }

    #[inline]
    pub(crate) fn config(&self) -> &EngineConfig {
        &self.config
    }

    /// The number of this core.
    #[inline]
    pub(crate) fn core(&self) -> u32 {
        self.config.core
    }

    #[inline]
    pub(crate) fn item_bytes_max(&self) -> usize {
        self.config.shard.item_bytes_max as usize
    }

    pub(crate) fn set_default_ttl(&mut self, ttl: Option<Duration>) {
        self.config.default_ttl = ttl;
    }

    /// The databases that are kept whole on one core.
    #[inline]
    pub(crate) fn pinned(&self) -> Databases {
        self.pinned
    }

    pub(crate) fn pin(&mut self, databases: Databases) {
        self.pinned = databases;
    }

    /// The database mapping that results from SWAPDB.
    #[inline]
    pub(crate) fn databases(&self) -> &DatabaseMap {
        &self.databases
    }

    pub(crate) fn set_databases(&mut self, databases: DatabaseMap) {
        self.databases = databases;
    }

    /// The core that owns a key.
    #[inline]
    pub(crate) fn core_of(&self, key: Key<'_>) -> u32 {
        core_of(key.placed_as(self.pinned), self.config.hash_seed, self.config.core_count)
    }

    /// The core that owns a request's key.
    #[inline]
    pub(crate) fn owner(&self, request: &Request<'_>) -> u32 {
        self.core_of(request.full_key())
    }

    /// The owner of a request's key if its database is not pinned.
    #[inline]
    pub(crate) fn usual_owner(&self, request: &Request<'_>) -> u32 {
        core_of(request.key, self.config.hash_seed, self.config.core_count)
    }

    /// The hash of a key under the client's database number.
    #[inline]
    pub(crate) fn hash(&self, key: Key<'_>) -> KeyHash {
        KeyHash::of_key(key, &self.config.hash_secret)
    }

    /// The hash under which the shard stores a client's key.
    #[inline]
    pub(crate) fn stored_hash(&self, key: Key<'_>) -> KeyHash {
        self.databases.stored_hash(self.hash(key))
    }

    /// A request with the client's database number instead of the shard's. Requests wait and travel
    /// in this form, because databases can be swapped meanwhile.
    pub(crate) fn unmapped<'r>(&self, request: &Request<'r>) -> Request<'r> {
        let stored = request.hash.database();
        let hash = request.hash.in_database(stored).in_database(self.databases.shown(stored));
        Request { hash, ..*request }
    }

    /// The inverse of [`Router::unmapped`].
    pub(crate) fn mapped<'r>(&self, request: &Request<'r>) -> Request<'r> {
        Request { hash: self.databases.stored_hash(request.hash), ..*request }
    }

    /// Whether parsed requests need [`Router::adjust`] or a corrected owner.
    pub(crate) fn has_adjustments(&self) -> bool {
        self.config.default_ttl.is_some()
            || self.has_unusual_owners()
            || !self.databases.is_identity()
    }

    fn has_unusual_owners(&self) -> bool {
        self.pinned != Databases::NONE && self.config.core_count > 1
    }

    /// Corrects the owners of the requests for pinned databases.
    pub(crate) fn pin_owners(&self, batch: &mut Batch<'_>) {
        if self.has_unusual_owners() {
            for asked in batch.iter_mut().filter(|it| self.pinned.contains(it.request.database())) {
                asked.owner = self.owner(&asked.request);
            }
        }
    }

    /// Applies the default TTL to a client's request, and maps its database through `databases`.
    pub(crate) fn adjust(&self, request: &mut Request<'_>, databases: &DatabaseMap, now: Instant) {
        request.hash = databases.stored_hash(request.hash);
        request.operation.apply_default_ttl(self.config.default_ttl, now);
    }

    /// The context of a program that runs on this node.
    pub(crate) fn program_context(
        &self,
        now: Instant,
        capacity: usize,
        capacity_max: usize,
    ) -> ProgramContext {
        ProgramContext {
            now,
            present: now,
            capacity,
            capacity_max,
            reply_bytes_max: self.item_bytes_max(),
            default_ttl: self.config.default_ttl,
            hash_seed: self.config.hash_seed,
            member_seed: self.member_seed,
            core_count: self.config.core_count,
            pinned: Some(self.pinned),
            is_in_group: false,
            orders_events: self.orders_events,
        }
    }
}
