//! Divides what a node has executed into an entry for each group that it leads.

use super::group_state::HEADER_BYTES;
use super::store::Store;
use ringlane_cluster::flushed::Flushed;
use ringlane_cluster::version::Version;
use ringlane_journal::{JournalRecord, JournalRecords, KeyState};
use ringlane_ring::{ArcIndex, KeyPoints};

/// The next entries of the groups that a node leads.
#[derive(Debug)]
pub(super) struct Divider {
    points: KeyPoints,
    index: ArcIndex,
    entries: Vec<NextEntry>,
}

#[derive(Debug)]
struct NextEntry {
    records: Vec<u8>,
    /// The flushes that the group's log has.
    flushed: Flushed,
}

impl Divider {
    /// The divider for the groups of these `stores`, of which there is at least one.
    pub(super) fn new(stores: &[&Store]) -> Self {
        let entry =
            |store: &&Store| NextEntry { records: Vec::new(), flushed: store.state().flushed };
        Self {
            points: stores[0].keys().points,
            index: ArcIndex::new(stores.iter().map(|store| &store.keys().arcs)),
            entries: stores.iter().map(entry).collect(),
        }
    }

    /// Gives each record of the node's `entry` to its group, and a flush to all that lack it.
    pub(super) fn divide(&mut self, entry: &[u8]) {
        let Some((header, records)) = entry.split_at_checked(HEADER_BYTES) else { return };
        for (record, encoded) in JournalRecords::new(records).with_encoding() {
            match record.expect("a core has written it") {
                JournalRecord::Key(key, state) => match self.index.find(self.points.of(key)) {
                    Some(at) => self.entries[at].add(header, encoded),
                    // A shard also evicts and expires the keys that it follows.
                    None => assert!(matches!(state, KeyState::Gone(None)), "only a leader writes"),
                },
                JournalRecord::Flush(databases, version) => {
                    let version = Version(version.expect("a cluster flushes by version"));
                    for entry in &mut self.entries {
                        if entry.flushed.add(&Flushed::of(databases, version)) {
                            entry.add(header, encoded);
                        }
                    }
                }
                // The coordinators share the function libraries, and swap no databases.
                _ => {}
            }
        }
    }

    /// Takes the entry of the group at this position, which is empty without any record.
    pub(super) fn take(&mut self, at: usize) -> Vec<u8> {
        std::mem::take(&mut self.entries[at].records)
    }
}

impl NextEntry {
    fn add(&mut self, header: &[u8], record: &[u8]) {
        if self.records.is_empty() {
            self.records.extend_from_slice(header);
        }
        self.records.extend_from_slice(record);
    }
}
