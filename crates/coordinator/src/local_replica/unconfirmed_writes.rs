//! Tracks the read-modify-writes (*guarded* writes) that this core has applied and no other replica
//! has confirmed, to decide whether they can still be undone.
//!
//! A write that all other replicas refuse can be undone, and its request recomputed, only if the
//! write has not been observed by a client, another node or a write computed from it. Every path by
//! which a record leaves this core therefore goes through [`UnconfirmedWrites::disclose`], which
//! records the observation. For this core's own decisions, [`Turn::held`] returns a record's
//! version and length.

use std::collections::HashMap;
use std::sync::Arc;

use super::blind_writes::BlindWrites;
use crate::Turn;
use crate::records::Records;
use ringlane_cluster_types::record::{Content, Record};
use ringlane_cluster_types::version::Version;
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::key::Key;
use ringlane_types::request::Marks;
use ringlane_types::time::Instant;

/// A guarded write that only this core is known to hold.
#[derive(Clone, Copy, Debug)]
struct Attempt {
    version: Version,
    /// The first of the chain of unconfirmed writes from which it was computed.
    since: Version,
    /// The write has been observed, or another write has been computed from it.
    exposed: bool,
}

/// The attempts of one core, by the hash of their key.
#[derive(Debug)]
pub(crate) struct UnconfirmedWrites {
    secret: Arc<HashSecret>,
    by_hash: HashMap<u64, Attempt, ahash::RandomState>,
    /// The blind writes in progress, for which the same observations count.
    pub blind_writes: BlindWrites,
}

impl UnconfirmedWrites {
    /// No attempts.
    pub(crate) fn new(secret: Arc<HashSecret>) -> Self {
        let by_hash = HashMap::with_hasher(secret.table_hasher());
        Self { by_hash, blind_writes: BlindWrites::new(secret.table_hasher()), secret }
    }

    fn hash(&self, key: Key<'_>) -> u64 {
        KeyHash::of_key(key, &self.secret).to_bits()
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_hash.is_empty() && self.blind_writes.is_empty()
    }

    /// Records a guarded write of `key`, computed from `base`, that is now in progress.
    pub(crate) fn begin(&mut self, key: Key<'_>, base: Version, version: Version) {
        assert!(version > base, "what is computed is newer than what it was computed from");
        let hash = self.hash(key);
        let before = self.by_hash.get(&hash).filter(|before| before.version == base);
        assert!(before.is_none_or(|before| before.exposed), "it was read to compute from it");
        let since = before.map_or(version, |before| before.since);
        assert!(since <= version, "a chain begins with its oldest write");
        self.by_hash.insert(hash, Attempt { version, since, exposed: false });
        self.blind_writes.record_computed(hash, base, version);
    }

    /// Whether the record of `key` with version `held` includes the attempt `version`: it was
    /// computed here from it.
    pub(crate) fn follows(&self, key: Key<'_>, held: Version, version: Version) -> bool {
        assert!(version != Version::NONE, "a write has a version");
        let attempt = self.by_hash.get(&self.hash(key));
        attempt.is_some_and(|attempt| attempt.version == held && attempt.since <= version)
    }

    /// Returns the record of `key` for a client, another node or a computation. This is the only
    /// way to get a record for them, so that the observation is always recorded.
    pub(crate) fn disclose<'s, S: Records>(
        &mut self,
        key: Key<'_>,
        store: &'s mut S,
        now: Instant,
    ) -> Option<Record<'s>> {
        self.expose(key);
        store.read(key, now)
    }

    /// Returns the record of `key` for the replicas of the write that created it. Their replies
    /// decide that write's outcome, so this does not expose the record. The caller must expose a
    /// record that belongs to another write.
    pub(crate) fn replicate<'s, S: Records>(
        &self,
        key: Key<'_>,
        store: &'s mut S,
        now: Instant,
    ) -> Option<Record<'s>> {
        store.read(key, now)
    }

    /// Marks the record of `key` as observed.
    pub(crate) fn expose(&mut self, key: Key<'_>) {
        if self.is_empty() {
            return;
        }
        let hash = self.hash(key);
        if let Some(attempt) = self.by_hash.get_mut(&hash) {
            attempt.exposed = true;
        }
        self.blind_writes.expose(hash);
    }

    /// Marks all records as observed.
    pub(crate) fn expose_all(&mut self) {
        self.by_hash.values_mut().for_each(|attempt| attempt.exposed = true);
        self.blind_writes.expose_all();
    }

    /// Records that the write `version` of `key` is decided. Returns whether the write was an
    /// attempt that had not been observed.
    pub(crate) fn end(&mut self, key: Key<'_>, version: Version) -> bool {
        let hash = self.hash(key);
        let own = |attempt: &Attempt| attempt.version == version;
        if !self.by_hash.get(&hash).is_some_and(own) {
            return false;
        }
        let attempt = self.by_hash.remove(&hash).expect("just looked at");
        assert!(attempt.since <= attempt.version && attempt.version == version);
        !attempt.exposed
    }
}

/// The metadata of a stored record, which may be read without disclosing the record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Held {
    pub version: Version,
    pub value_bytes: usize,
    /// Whether the next meta get wins the item's lease: the item is stale, and no client has won
    /// the lease yet.
    pub offers_lease: bool,
    pub is_collection: bool,
    /// Whether the record is a large collection, for which `value_bytes` is meaningless.
    pub is_large: bool,
}

impl<S: Records, O> Turn<'_, S, O> {
    /// Returns the metadata of the record of `key`, for this core's own decisions.
    pub(crate) fn held(&mut self, key: Key<'_>) -> Option<Held> {
        let held = |record: Record<'_>| Held {
            version: record.version,
            value_bytes: record.value_bytes(),
            is_collection: record.is_collection(),
            is_large: record.is_large(),
            offers_lease: matches!(record.content, Content::Live(live)
                if live.marks & (Marks::STALE_BIT | Marks::WON_BIT) == Marks::STALE_BIT),
        };
        self.store.read(key, self.now).map(held)
    }

    /// The version held of `key`.
    pub(crate) fn held_version(&mut self, key: Key<'_>) -> Version {
        self.held(key).map_or(Version::NONE, |held| held.version)
    }
}
