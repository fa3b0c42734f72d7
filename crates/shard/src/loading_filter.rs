//! Lets a shard serve clients while it loads a snapshot: loaded keys read as misses until loading
//! ends, and client writes take precedence.
//!
//! Until the last byte of a snapshot is read, an item may be incomplete, a later record may delete
//! it, or its file may turn out to be corrupt. Only keys that clients have written are therefore
//! visible. The first request that may change a key, even if it then fails, drops the key's loaded
//! data and blocks the key's later records. A flush does the same for its databases.
//!
//! Requests reach the filter on the slow path that they take when work is due, so the filter costs
//! nothing at other times.

use std::collections::HashSet;

use super::Shard;
use ringlane_types::command::Access;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::Databases;
use ringlane_types::request::{Request, Response};
use ringlane_types::time::Instant;

/// The number of written keys at which [`Shard::hides_too_many`] becomes true. The table has spare
/// capacity for the requests that are in flight by then.
const WRITTEN_MAX: usize = 800_000;

/// What clients have done since the loading began.
pub(super) struct LoadingFilter {
    written: HashSet<KeyHash, ahash::RandomState>,
    flushed: Databases,
}

impl LoadingFilter {
    /// Whether a client has made the saved records of this key obsolete.
    pub(super) fn bars(&self, hash: KeyHash) -> bool {
        self.flushed.contains(hash.database()) || self.written.contains(&hash)
    }

    pub(super) fn record_flush(&mut self, databases: Databases) {
        self.flushed = databases.iter().fold(self.flushed, Databases::with);
    }
}

impl Shard {
    /// Hides what [`Shard::load_records`] loads from now on. The shard must be empty.
    pub fn hide_loaded(&mut self, now: Instant) {
        // Sized once: growing would hold a turn for milliseconds.
        let hasher = self.hash_secret.table_hasher();
        let written = HashSet::with_capacity_and_hasher(WRITTEN_MAX + WRITTEN_MAX / 8, hasher);
        self.loading_filter = Some(Box::new(LoadingFilter { written, flushed: Databases::NONE }));
        self.has_work = true;
        self.raise_versions(0, now);
    }

    /// Whether clients have written so many keys that they should be held off until the loading has ended.
    pub fn hides_too_many(&self) -> bool {
        self.loading_filter
            .as_ref()
            .is_some_and(|loading_filter| loading_filter.written.len() >= WRITTEN_MAX)
    }

    /// Shows what was loaded.
    pub fn reveal_loaded(&mut self) {
        if self.loading_filter.take().is_some() {
            // Clients may have cached that a key is missing.
            self.record_unknown_changes();
        }
    }

    /// Prepares for a request. True if it only reads, and must not find the item that is there.
    pub(super) fn conceals(&mut self, request: &Request<'_>) -> bool {
        let Some(loading_filter) = &mut self.loading_filter else { return false };
        if request.operation.access() == Access::Read {
            return !loading_filter.written.contains(&request.hash)
                && self.find_any(request.key, request.hash).is_some();
        }
        if loading_filter.written.insert(request.hash) {
            self.changing(|shard| shard.drop_record(request.key, request.hash));
        }
        false
    }

    /// Returns the read's response for a missing key, by executing it on the empty key, which never
    /// has an item.
    #[cold]
    #[inline(never)]
    pub(super) fn miss_concealed(&mut self, request: &Request<'_>, now: Instant) -> Response<'_> {
        self.execute(&Request { key: &[], ..*request }, now)
    }
}
