//! The simulated write-ahead log of a core: all changes to its store, and periodic recovery
//! metadata (the cluster, members and times that are saved with the data).
//!
//! A test can truncate the log to model a restart from a snapshot of any age with a torn
//! write-ahead log.

use std::collections::BTreeMap;

use ringlane_cluster_types::record::{Content, RecordBuf};
use ringlane_cluster_types::recovery_metadata::RecoveryMetadata;
use ringlane_cluster_types::version::Version;
use ringlane_coordinator::records::Records;
use ringlane_types::key::{Databases, KeyBuf};
use ringlane_types::time::Instant;

#[derive(Clone, Debug)]
pub enum Entry {
    /// What a key has now.
    Record(KeyBuf, Option<RecordBuf>),
    Flush(Databases, Version),
    Clear,
    /// In the place of records, what a real shard has written.
    Saved(crate::disk::Saved),
    Mark(Box<RecoveryMetadata>),
}

/// The entries, and their number at the end of each turn.
#[derive(Clone, Debug, Default)]
pub struct Journal(pub Vec<Entry>, Vec<usize>);

impl Journal {
    /// The entries since the store was last cleared.
    fn valid(&self) -> &[Entry] {
        self.0.rsplit(|entry| matches!(entry, Entry::Clear)).next().expect("there is a last part")
    }

    pub fn end_turn(&mut self) {
        if self.1.last() != Some(&self.0.len()) {
            self.1.push(self.0.len());
        }
    }

    /// Drops at least the last `count` entries. As in the real log, a turn stays or goes as a whole.
    pub fn tear(&mut self, count: usize) {
        if count > 0 {
            self.1.retain(|end| end + count <= self.0.len());
            self.0.truncate(self.1.last().copied().unwrap_or(0));
        }
    }

    pub fn recovery_metadata(&self) -> Option<RecoveryMetadata> {
        self.valid().iter().rev().find_map(|entry| match entry {
            Entry::Mark(recovery_metadata) => Some(RecoveryMetadata::clone(recovery_metadata)),
            _ => None,
        })
    }

    pub fn saved(&self) -> Vec<&crate::disk::Saved> {
        let all = self.valid().iter();
        all.filter_map(|it| if let Entry::Saved(saved) = it { Some(saved) } else { None }).collect()
    }

    pub fn newest_tombstone(&self) -> Version {
        let records = self.valid().iter().filter_map(|entry| match entry {
            Entry::Record(_, record) => Some(record.as_ref()?.get()),
            _ => None,
        });
        let tombstones = records.filter(|it| matches!(it.content, Content::Deleted));
        tombstones.map(|it| it.version).max().unwrap_or(Version::NONE)
    }

    pub fn replay(&self, store: &mut dyn Records, now: Instant) {
        let mut records = BTreeMap::new();
        for entry in self.valid() {
            match entry {
                Entry::Record(key, record) => _ = records.insert(key, record),
                Entry::Flush(databases, version) => store.flush(*databases, *version),
                Entry::Clear | Entry::Mark(_) | Entry::Saved(_) => {}
            }
        }
        for (key, record) in records {
            record.iter().for_each(|record| _ = store.merge(key.get(), &record.get(), now));
        }
    }
}
