//! The work that a core hands out, and what becomes of it.

use std::time::{Duration, Instant};

use ringlane_cluster_types::version::Version;
use ringlane_types::backing::RowCondition;

/// The nodes' clocks differ by at most 30 s, and a client waits for at most 5 s.
const SKEW_MAX: Duration = Duration::from_secs(60);

/// How long a node lets a client wait for the database.
pub const CLIENT_WAIT: Duration = Duration::from_secs(5);

/// For this long after a request for work, no other sidecar has the same entries. A node hands an
/// entry out again after twice this time.
pub const SOLE_DELIVERY: Duration = Duration::from_secs(1);

/// The kind of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    Batch,
    WriteThrough,
    Load,
}

/// What the database must do with a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Store(Vec<u8>),
    Delete,
    Load,
}

/// One version of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub key: Vec<u8>,
    pub version: u64,
    pub flags: u32,
    pub action: Action,
    /// The position of its prefix in the configuration.
    pub mapping: usize,
    /// The states of the row that the write may replace, if it was computed from the old value.
    pub condition: Option<RowCondition>,
    /// Until when this is the write's only delivery; `None` if it has had another.
    pub sole_until: Option<Instant>,
}

impl Record {
    /// Whether another delivery of this write may have been committed.
    pub fn may_be_stored(&self) -> bool {
        self.sole_until.is_none_or(|end| Instant::now() >= end)
    }

    /// The value of its row; `None` for a deletion.
    pub fn value(&self) -> Option<&[u8]> {
        match &self.action {
            Action::Store(value) => Some(value),
            Action::Delete | Action::Load => None,
        }
    }
}

/// The result for one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The record stays dirty, and the node hands it out again.
    Pending,
    /// The same, because another transaction holds a lock.
    Locked,
    /// The row has this version: the record's or a newer one. Nodes drop older items.
    Written {
        version: u64,
        /// The digest of the value that the write has left, if that may differ from the record's.
        digest: Option<u64>,
    },
    /// The write was computed from an older row, and has been left out. The row has this version;
    /// `None` if it cannot show whether an earlier delivery was committed.
    Changed(Option<u64>),
    /// The write or the load has failed with this message. Nodes drop the item.
    Rejected(String),
    /// The row's value and client flags, if it exists.
    Loaded(Option<(Vec<u8>, u32)>),
}

/// What the version of a row says about a write to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The row holds the write, or one that may have followed it at once.
    Current,
    /// The row is much newer. Either the write is late, and no client waits for it any more, or
    /// the clock of its node is behind.
    Outdated,
    /// The row's version lies in the future, so no later write can have set it.
    Blocked,
}

impl Verdict {
    /// Judges a write with the version `written` at the Unix time `now`.
    pub fn of(written: u64, row: u64, now: Duration) -> Self {
        let time = |version: u64| Duration::from_millis(Version(version).millis());
        if time(row) <= time(written) + SKEW_MAX {
            Self::Current
        } else if time(row) <= now + SKEW_MAX {
            Self::Outdated
        } else {
            Self::Blocked
        }
    }
}

/// Sorts writes by key, and keeps the newest of each. Sidecars lock their rows in this order, which
/// avoids deadlocks.
pub fn sort_writes(records: &mut Vec<Record>) {
    records.sort_unstable_by(|a, b| a.key.cmp(&b.key).then(b.version.cmp(&a.version)));
    records.dedup_by(|later, first| later.key == first.key);
}

/// The start of a key, as one line for the log.
pub fn printable(key: &[u8]) -> String {
    const BYTES_MAX: usize = 80;
    let cut = if key.len() > BYTES_MAX { "..." } else { "" };
    format!("\"{}{cut}\"", key[..key.len().min(BYTES_MAX)].escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_row_from_the_future_blocks_a_write() {
        let version = |seconds: u64| (seconds * 1000) << 20;
        for (written, row, verdict) in [
            (1000, 1000, Verdict::Current),
            (1000, 1060, Verdict::Current),
            (1000, 1061, Verdict::Blocked),
            (100, 1060, Verdict::Outdated),
            (100, 1061, Verdict::Blocked),
            // The sidecar's own clock is behind.
            (5000, 5030, Verdict::Current),
        ] {
            let now = Duration::from_secs(1000);
            assert_eq!(
                Verdict::of(version(written), version(row), now),
                verdict,
                "{written} {row}"
            );
        }
    }

    #[test]
    fn writes_are_sorted_and_only_the_newest_of_a_key_stays() {
        let record = |(key, version): (&str, u64)| Record {
            key: key.into(),
            version,
            flags: 0,
            action: Action::Delete,
            mapping: 0,
            condition: None,
            sole_until: None,
        };
        let mut records = [("b", 1), ("a", 2), ("b", 4), ("b", 3)].map(record).to_vec();
        sort_writes(&mut records);
        assert_eq!(records, [("a", 2), ("b", 4)].map(record));
    }
}
