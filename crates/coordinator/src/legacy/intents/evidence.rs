//! Remembers evidence that a transaction has committed, for the recovery of its intent (an applied
//! but undecided multi-key write).
//!
//! A replica can apply a transaction, pass one of its keys on, and then lose its data. Once that
//! key is overwritten, no store shows that later writes depend on the transaction. A core therefore
//! remembers the versions that it has seen in messages other than the write that created them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ringlane_cluster::message::{Entry, Sighting};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::version::Version;
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::key::Key;

/// The oldest sighting is dropped beyond this number.
const SIGHTINGS_MAX: usize = 16 << 10;
/// A report has only the latest sightings of its keys.
const REPORTED_MAX: usize = 1024;

/// The latest sightings of one core, each with the hash of its key.
#[derive(Debug)]
pub(super) struct Evidence {
    secret: Arc<HashSecret>,
    sightings: VecDeque<(u64, Sighting)>,
}

impl Evidence {
    pub(super) fn new(secret: Arc<HashSecret>) -> Self {
        Self { secret, sightings: VecDeque::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.sightings.is_empty()
    }

    fn hash(&self, key: Key<'_>) -> u64 {
        KeyHash::of_key(key, &self.secret).to_bits()
    }

    /// Records that `holder` has `version` of a key or, with no holder, that it has committed.
    pub(super) fn record(&mut self, key: Key<'_>, version: Version, holder: Option<NodeKey>) {
        if self.sightings.len() == SIGHTINGS_MAX {
            self.sightings.pop_front();
        }
        self.sightings.push_back((self.hash(key), Sighting { version, holder }));
    }

    /// The sightings of the keys of an inquiry, each up to its version.
    pub(super) fn about(&self, entries: &[u8]) -> Vec<Sighting> {
        let keys = BTreeMap::from_iter(
            Entry::all(entries).map(|entry| (self.hash(entry.key), entry.known)),
        );
        let is_wanted = |(hash, sighting): &&(u64, Sighting)| {
            keys.get(hash).is_some_and(|newest| sighting.version <= *newest)
        };
        self.sightings
            .iter()
            .rev()
            .filter(is_wanted)
            .map(|(_, sighting)| *sighting)
            .take(REPORTED_MAX)
            .collect()
    }
}
