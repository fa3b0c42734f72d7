//! Lets a shard serve clients while it loads a snapshot: loaded keys read as misses until loading
//! ends, and client writes take precedence.
//!
//! Until the last byte of a snapshot is read, an item may be incomplete, a later record may delete
//! it, or its file may turn out to be corrupt. Only keys that clients have written are therefore
//! visible. The first request that may change a key, even if it then fails, drops the key's loaded
//! data and blocks the key's later records. A flush does the same for its databases.
//!
//! The filter is checked only on the shard's slow path for requests, so it costs nothing once
//! loading has ended.

use std::collections::HashSet;

use ringlane_types::hash::KeyHash;
use ringlane_types::key::Databases;

/// The number of written keys at which `Shard::hides_too_many` becomes true. The table has spare
/// capacity for the requests that are in flight by then.
const WRITTEN_MAX: usize = 800_000;

/// What clients have done since the loading began.
pub(crate) struct LoadingFilter {
    written: HashSet<KeyHash, ahash::RandomState>,
    flushed: Databases,
}

impl LoadingFilter {
    pub(crate) fn new(hasher: ahash::RandomState) -> Self {
        // Sized once: growing would hold a turn for milliseconds.
        let written = HashSet::with_capacity_and_hasher(WRITTEN_MAX + WRITTEN_MAX / 8, hasher);
        Self { written, flushed: Databases::NONE }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.written.len() >= WRITTEN_MAX
    }

    pub(crate) fn is_written(&self, hash: KeyHash) -> bool {
        self.written.contains(&hash)
    }

    /// Records a client's write. Returns true for the first write to the key.
    pub(crate) fn record_write(&mut self, hash: KeyHash) -> bool {
        self.written.insert(hash)
    }

    /// Whether a client has made the saved records of this key obsolete.
    pub(crate) fn bars(&self, hash: KeyHash) -> bool {
        self.flushed.contains(hash.database()) || self.written.contains(&hash)
    }

    pub(crate) fn record_flush(&mut self, databases: Databases) {
        self.flushed = databases.iter().fold(self.flushed, Databases::with);
    }
}
