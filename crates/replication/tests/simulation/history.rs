//! The checks, which see every store and every reply.
//!
//! - A store that claims a position has exactly the keys, values and versions that the leader had there.
//! - All confirmed replies are of one chain of entries.
//! - A request sees every entry that a reply had revealed before the request began.
//!
//! A leader executes one transaction at a time, so these make the history strictly serializable.

use std::collections::BTreeMap;

use ringlane_cluster_types::position::Position;

use crate::store::Store;

/// An entry that some leader has appended.
struct Entry {
    previous: Position,
    digest: u64,
}

pub struct History {
    entries: BTreeMap<Position, Entry>,
    /// The last entry that a reply has revealed.
    pub revealed: Position,
    /// The last term that has reported a loss of data. Earlier replies promise nothing.
    pub lossy_term: u64,
    /// What the run has exercised.
    pub counts: BTreeMap<&'static str, u64>,
}

impl History {
    pub fn new() -> Self {
        let origin = Position::default();
        let entries = [(origin, Entry { previous: origin, digest: Store::new(0).digest() })].into();
        Self { entries, revealed: origin, lossy_term: 0, counts: BTreeMap::new() }
    }

    pub fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    pub fn count_of(&self, what: &str) -> u64 {
        self.counts.get(what).copied().unwrap_or(0)
    }

    pub fn record_entry(&mut self, position: Position, previous: Position, digest: u64) {
        assert_eq!(position.index, previous.index + 1);
        let known = self.entries.insert(position, Entry { previous, digest });
        assert!(known.is_none(), "two entries have {position:?}");
    }

    pub fn check_store(&self, position: Position, digest: u64) {
        assert_eq!(self.entries[&position].digest, digest, "a store differs at {position:?}");
    }

    fn includes(&self, mut position: Position, earlier: Position) -> bool {
        while position.index > earlier.index {
            position = self.entries[&position].previous;
        }
        position == earlier
    }

    /// Checks the reply to a request that has seen the log up to `seen`, and began when `expected` was revealed.
    pub fn check_reply(&mut self, seen: Position, expected: Position) {
        if seen.term < self.lossy_term {
            return;
        }
        let is_fresh = expected.term < self.lossy_term || self.includes(seen, expected);
        assert!(is_fresh, "a request at {seen:?} has missed {expected:?}");
        let (earlier, later) = (seen.min(self.revealed), seen.max(self.revealed));
        let is_one_chain = earlier.term < self.lossy_term || self.includes(later, earlier);
        assert!(is_one_chain, "replies have revealed both {earlier:?} and {later:?}");
        self.revealed = later;
    }
}
