//! The hash tags that a member must not read without its leader, because their last change is too recent.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::protocol::Replica;
use ringlane_cluster_types::position::Position;
use ringlane_journal::{JournalRecord, JournalRecords};
use ringlane_ring::{KeyPoints, Point};

/// If more settled entries than this have arrived since the last read, they count as a change of all keys.
const UNREAD_ENTRIES_MAX: u64 = 64;

/// The changes that may be uncommitted or unapplied, or whose former values a node may still serve as hot keys.
/// Only reads bring it up to date.
#[derive(Debug, Default)]
pub(super) struct RecentChanges {
    /// How far the log has been read.
    end: Option<Position>,
    changes: VecDeque<Change>,
    /// The index of the last change of each point.
    last: BTreeMap<Option<Point>, u64>,
}

#[derive(Clone, Copy, Debug)]
struct Change {
    index: u64,
    /// `None` for all keys.
    point: Option<Point>,
    /// The uptime at which a read has found it.
    seen_at: Duration,
}

impl RecentChanges {
    /// Reads the new entries of a `replica` whose log is committed and applied up to `settled`.
    pub(super) fn follow(
        &mut self,
        replica: &Replica,
        settled: Position,
        points: KeyPoints,
        seen_at: Duration,
    ) {
        let known = self.end.filter(|end| {
            replica.has_position(*end) && settled.index <= end.index + UNREAD_ENTRIES_MAX
        });
        if known.is_none() {
            *self = Self::default();
            self.add(Change { index: settled.index, point: None, seen_at });
        }
        let from = known.unwrap_or(settled);
        for (index, entry) in (from.index + 1..).zip(replica.entries_after(from)) {
            for record in JournalRecords::new(entry) {
                let point = match record {
                    Ok(JournalRecord::Turn { .. } | JournalRecord::Mark(_)) => continue,
                    Ok(JournalRecord::Key(key, _)) => Some(points.of(key)),
                    _ => None,
                };
                self.add(Change { index, point, seen_at });
            }
        }
        self.end = replica.progress().data;
    }

    fn add(&mut self, change: Change) {
        if self.last.insert(change.point, change.index) != Some(change.index) {
            self.changes.push_back(change);
        }
    }

    /// Forgets the changes up to `settled` that were seen `before` an uptime.
    pub(super) fn forget(&mut self, settled: Position, before: Duration) {
        let count =
            self.changes.partition_point(|it| it.index <= settled.index && it.seen_at < before);
        for Change { index, point, .. } in self.changes.drain(..count) {
            if self.last.get(&point) == Some(&index) {
                self.last.remove(&point);
            }
        }
    }

    /// Whether an entry after this `position` changes any key.
    pub(super) fn has_any_after(&self, position: Position) -> bool {
        self.changes.back().is_some_and(|change| change.index > position.index)
    }

    pub(super) fn concerns(&self, point: Point) -> bool {
        self.last.contains_key(&None) || self.last.contains_key(&Some(point))
    }
}
