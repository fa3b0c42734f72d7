//! Divides the changes of one core among the logs of the groups that its node leads.

use std::mem;

use crate::shared::GroupKey;
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::version::Version;
use ringlane_journal::{JournalRecord, JournalRecords, KeyState};
use ringlane_ring::{ArcIndex, Arcs, Point};
use ringlane_types::key::{Databases, Key};

/// The changes that a core has yet to report.
#[derive(Debug, Default)]
pub struct Divider {
    logs: Vec<GroupLog>,
    index: ArcIndex,
    /// The tag of the transaction that is between two slices, and the records of that tag since it began.
    held: Option<(Point, Vec<u8>)>,
}

#[derive(Debug)]
struct GroupLog {
    arcs: Arcs,
    records: Vec<u8>,
    /// The flushes that the log has.
    flushed: Flushed,
}

impl Divider {
    /// Begins the log of a group that has these `arcs`, and has logged the flushes up to `flushed`.
    pub fn add(&mut self, arcs: Arcs, flushed: Flushed) {
        self.logs.push(GroupLog { arcs, records: Vec::new(), flushed });
        self.index = ArcIndex::new(self.logs.iter().map(|log| &log.arcs));
    }

    /// Drops the log of a group that the node no longer leads.
    pub fn remove(&mut self, group: GroupKey) {
        let log = self.logs.remove(self.index.find(group).expect("the group has been added"));
        assert!(log.records.is_empty(), "RecordsReachLog: its last changes have been reported");
        self.index = ArcIndex::new(self.logs.iter().map(|log| &log.arcs));
    }

    /// Gives each of the `records` to its group. Those of the `held` tag wait, so that an entry has whole transactions.
    pub fn divide(
        &mut self,
        records: &[u8],
        held: Option<Point>,
        point_of: impl Fn(Key<'_>) -> Point,
    ) {
        if let Some((point, records)) = self.held.take_if(|(point, _)| Some(*point) != held) {
            let at = self.index.find(point).expect("no transaction outlasts its leader");
            self.logs[at].records.extend(records);
        }
        for (record, encoded) in JournalRecords::new(records).with_encoding() {
            match record.expect("the shard has written it") {
                JournalRecord::Key(key, state) => {
                    let point = point_of(key);
                    if held == Some(point) {
                        self.held.get_or_insert((point, Vec::new())).1.extend_from_slice(encoded);
                    } else if let Some(at) = self.index.find(point) {
                        self.logs[at].records.extend_from_slice(encoded);
                    } else {
                        // A shard also evicts and expires the keys that it follows, and takes a sidecar's reports about them.
                        debug_assert!(
                            matches!(state, KeyState::Gone(_) | KeyState::Amended(_)),
                            "OnlyLeadersAppend: only a leader writes"
                        );
                    }
                }
                JournalRecord::Flush(databases, version) => {
                    self.add_flush(
                        databases,
                        Version(version.expect("a cluster flushes by version")),
                    );
                }
                // The coordinators share the function libraries, and swap no databases.
                _ => {}
            }
        }
    }

    /// Bytes that the transaction which is between two slices has logged.
    pub fn held_bytes(&self) -> usize {
        self.held.as_ref().map_or(0, |(_, records)| records.len())
    }

    /// Gives a flush to all logs that lack it.
    pub fn add_flush(&mut self, databases: Databases, version: Version) {
        for log in &mut self.logs {
            if log.flushed.add(&Flushed::of(databases, version)) {
                JournalRecord::Flush(databases, Some(version.0)).put(&mut log.records);
            }
        }
    }

    /// Takes the records of each group, even if there are none.
    pub fn take_all(&mut self) -> impl Iterator<Item = (GroupKey, Vec<u8>)> {
        self.logs.iter_mut().map(|log| (log.arcs.first(), mem::take(&mut log.records)))
    }
}
