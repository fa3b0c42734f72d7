//! Replication backlog of a core's large collections: keeps their latest deltas (the commands of
//! each write) for replicas that have missed some.
//!
//! The deltas of one key form a chain, each based on the version that the previous delta produced.
//! The log has a size limit, beyond which the oldest deltas are dropped; a replica that lags
//! further copies the whole collection.

use std::collections::VecDeque;

use crate::delta::SentDelta;
use crate::state::key_map::KeyMap;
use ringlane_cluster_types::record::{Record, RecordBuf};
use ringlane_cluster_types::version::Version;
use ringlane_types::key::{Key, KeyBuf};

/// Memory overhead of a delta, besides its bytes and its key.
const OVERHEAD_BYTES: usize = 160;
/// Maximum deltas dropped per insertion, so that lowering the limit does not stall the core.
const DROPPED_MAX: usize = 1024;

/// The deltas of one core.
#[derive(Debug)]
pub(crate) struct DeltaLog {
    chains: KeyMap<VecDeque<RecordBuf>>,
    /// The deltas that count towards the limit, oldest first, with their sizes.
    order: VecDeque<(KeyBuf, Version, usize)>,
    bytes: usize,
}

fn base_of(delta: &RecordBuf) -> Version {
    SentDelta::of(&delta.get()).expect("only these are kept").base
}

impl DeltaLog {
    /// Creates an empty log.
    pub(crate) fn new(hasher: ahash::RandomState) -> Self {
        Self { chains: KeyMap::new(hasher), order: VecDeque::new(), bytes: 0 }
    }

    /// Adds `record` if it is a delta, and drops the oldest deltas while the log exceeds
    /// `bytes_max`.
    pub(crate) fn add(&mut self, key: Key<'_>, record: &Record<'_>, bytes_max: usize) {
        let Some(SentDelta { base, .. }) = SentDelta::of(record) else { return };
        for _ in 0..DROPPED_MAX {
            if self.bytes <= bytes_max {
                break;
            }
            self.drop_oldest();
        }
        let follows = |chain: &&mut VecDeque<RecordBuf>| {
            base < record.version && chain.back().is_some_and(|last| last.version() == base)
        };
        match self.chains.get_mut(key).filter(follows) {
            Some(chain) => chain.push_back(RecordBuf::copied(record)),
            None => drop(self.chains.insert(key, [RecordBuf::copied(record)].into())),
        }
        let bytes = OVERHEAD_BYTES + 2 * key.len() + record.value_bytes();
        self.order.push_back((key.into(), record.version, bytes));
        self.bytes += bytes;
    }

    fn drop_oldest(&mut self) {
        let (key, version, bytes) = self.order.pop_front().expect("they have bytes");
        self.bytes -= bytes;
        let Some(chain) = self.chains.get_mut(key.get()) else { return };
        if chain.front().is_some_and(|first| first.version() == version) {
            chain.pop_front();
        }
        if chain.is_empty() {
            self.chains.remove(key.get());
        } else if chain.len() < chain.capacity() / 4 {
            chain.shrink_to(2 * chain.len());
        }
    }

    /// Returns the delta that produced `version` of a key.
    pub(crate) fn get(&self, key: Key<'_>, version: Version) -> Option<Record<'_>> {
        let chain = self.chains.get(key)?;
        Some(chain[chain.binary_search_by_key(&version, RecordBuf::version).ok()?].get())
    }

    /// Whether the log's deltas lead from version `earlier` of a key through `later` to `held`.
    pub(crate) fn leads(&self, key: Key<'_>, [earlier, later, held]: [Version; 3]) -> bool {
        let is_between = earlier < later && self.get(key, later).is_some();
        is_between && self.between(key, earlier, held).is_some()
    }

    /// Returns the deltas that lead from version `from` of a key to its latest version, `held`, if
    /// the log has them all.
    pub(crate) fn between(
        &self,
        key: Key<'_>,
        from: Version,
        held: Version,
    ) -> Option<impl Iterator<Item = Record<'_>>> {
        let chain = self.chains.get(key)?;
        let first = chain.binary_search_by_key(&from, base_of).ok()?;
        (chain.back()?.version() == held).then(|| chain.range(first..).map(RecordBuf::get))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delta::Draft;
    use ringlane_cluster_types::record::{Content, Form};
    use ringlane_types::time::Deadline;

    fn add(history: &mut DeltaLog, key: &[u8], base: u64, version: u64, bytes_max: usize) {
        let mut large = Record::live(Version(version), b"", Deadline::NEVER);
        if let Content::Live(live) = &mut large.content {
            live.form = Form::Large;
        }
        history.add(key.into(), &Draft::new(Version(base)).in_place_of(large), bytes_max);
    }

    fn versions(history: &DeltaLog, from: u64, held: u64) -> Option<Vec<u64>> {
        let found = history.between(b"k".into(), Version(from), Version(held))?;
        Some(found.map(|record| record.version.0).collect())
    }

    #[test]
    fn only_an_unbroken_chain_up_to_what_is_held_is_shown() {
        let mut history = DeltaLog::new(ahash::RandomState::new());
        for (base, version) in [(1, 3), (3, 4), (4, 9)] {
            add(&mut history, b"k", base, version, 1 << 20);
        }
        assert_eq!(versions(&history, 3, 9), Some(vec![4, 9]));
        assert_eq!(versions(&history, 2, 9), None, "a version of another line");
        assert_eq!(versions(&history, 3, 10), None, "something else has come since");
        add(&mut history, b"k", 10, 11, 1 << 20);
        assert_eq!((versions(&history, 4, 11), versions(&history, 10, 11)), (None, Some(vec![11])));
    }

    #[test]
    fn the_oldest_go_whatever_their_key() {
        let mut history = DeltaLog::new(ahash::RandomState::new());
        add(&mut history, b"other", 1, 2, 1000);
        (1..100).for_each(|base| add(&mut history, b"k", base, base + 1, 1000));
        assert!(history.bytes < 1200 && history.chains.len() == 1);
        assert_eq!(versions(&history, 98, 100), Some(vec![99, 100]));
        assert_eq!(versions(&history, 50, 100), None);
    }
}
