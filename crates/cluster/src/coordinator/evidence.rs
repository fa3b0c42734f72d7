//! Remembers evidence that a transaction has committed, for the recovery of its intent (an applied
//! but undecided multi-key write).
//!
//! A replica can apply a transaction, pass one of its keys on, and then lose its data. Once that
//! key is overwritten, no store shows that later writes depend on the transaction. A core therefore
//! remembers the versions that it has seen in messages other than the write that created them.

use std::collections::{BTreeMap, VecDeque};

use crate::identity::NodeKey;
use crate::message::Sighting;
use crate::version::Version;
use ringlane_types::hash::KeyHash;

/// The oldest sighting is dropped beyond this number.
const SIGHTINGS_MAX: usize = 16 << 10;
/// A report has only the latest sightings of its keys.
const REPORTED_MAX: usize = 1024;

/// The latest sightings of one core, each with the hash of its key.
#[derive(Debug, Default)]
pub(super) struct Evidence(VecDeque<(u64, Sighting)>);

impl Evidence {
    /// Notes that `holder` has `version` of a key; without a holder, that the version has committed.
    pub(super) fn record(&mut self, key: KeyHash, version: Version, holder: Option<NodeKey>) {
        if self.0.len() == SIGHTINGS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((key.to_bits(), Sighting { version, holder }));
    }

    /// The sightings of these keys, each up to its version.
    pub(super) fn about(&self, keys: impl Iterator<Item = (KeyHash, Version)>) -> Vec<Sighting> {
        let keys = BTreeMap::from_iter(keys.map(|(hash, newest)| (hash.to_bits(), newest)));
        let is_wanted = |(hash, sighting): &&(u64, Sighting)| {
            keys.get(hash).is_some_and(|newest| sighting.version <= *newest)
        };
        self.0.iter().rev().filter(is_wanted).map(|it| it.1).take(REPORTED_MAX).collect()
    }
}
