//! Settings of snapshots: their directory, their schedule, and the conditions for loading one at
//! startup.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use crate::size::Size;
use crate::values::UnitDuration;
use crate::{ConfigError, require};
use ringlane_snapshot::SnapshotCompression;

/// The least rate: below it a batch would take seconds.
const RATE_MIN: u64 = 1 << 20;

/// Settings of a node that takes snapshots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotConfig {
    /// Holds a directory for each snapshot.
    pub directory: PathBuf,
    /// When they are taken, besides by command and at shutdown.
    pub schedule: SnapshotSchedule,
    /// How many are kept.
    pub keep: u32,
    /// Bytes that are written in a second while the node serves.
    pub bytes_per_second: u64,
    /// How records are stored.
    pub compression: SnapshotCompression,
    /// One that was begun longer ago is not loaded.
    pub age_max: Option<Duration>,
    /// The node does not start if the newest one is faulty, too old or too large.
    pub is_strict: bool,
    /// While one is loaded, its items are misses, and clients may write. Otherwise they get errors.
    pub serves_while_loading: bool,
}

/// Pairs of a time and a number of changes. A snapshot is due when both of any pair have gone by since the last one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotSchedule(Vec<(Duration, u64)>);

impl SnapshotSchedule {
    /// Whether one is due, so long after the last attempt and with so many changes that are in none.
    pub fn is_due(&self, elapsed: Duration, unsaved: u64) -> bool {
        self.0.iter().any(|&(time, changes)| elapsed >= time && unsaved >= changes)
    }
}

impl FromStr for SnapshotSchedule {
    type Err = String;

    /// `15m`, or as Redis' `save`: `900 1 300 100`.
    fn from_str(text: &str) -> Result<Self, String> {
        let words: Vec<_> = text.split_whitespace().collect();
        let pair = |pair: &[&str]| match pair {
            [time, changes] => Some((time.parse::<UnitDuration>().ok()?.0, changes.parse().ok()?)),
            _ => None,
        };
        let period = || Some(vec![(text.parse::<UnitDuration>().ok()?.0, 0)]);
        words.chunks(2).map(pair).collect::<Option<_>>().or_else(period).map(Self).ok_or_else(|| {
            "is not a duration: use one such as 15m, or pairs of a duration and a number of changes such as \
             \"900 1 300 100\""
                .into()
        })
    }
}

impl fmt::Display for SnapshotSchedule {
    /// As Redis' `save`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs = self.0.iter().map(|(time, changes)| format!("{} {changes}", time.as_secs()));
        f.write_str(&pairs.collect::<Vec<_>>().join(" "))
    }
}

impl SnapshotConfig {
    /// The defaults, in this directory.
    pub fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            schedule: SnapshotSchedule::default(),
            keep: 2,
            bytes_per_second: 512 << 20,
            compression: SnapshotCompression::None,
            age_max: None,
            is_strict: false,
            serves_while_loading: false,
        }
    }

    pub(crate) fn check(&self, is_in_cluster: bool) -> Result<(), ConfigError> {
        require(self.schedule.0.iter().all(|(time, _)| time.as_secs() >= 1), || {
            "--snapshot-every is too short: use at least 1s".into()
        })?;
        require(!(is_in_cluster && self.serves_while_loading), || {
            "a node of a cluster cannot use --serve-while-loading: leave it out, the others serve meanwhile".into()
        })?;
        require(self.bytes_per_second >= RATE_MIN, || {
            format!("--snapshot-rate is too low: use at least {}", Size(RATE_MIN))
        })
    }

    /// In words.
    pub(crate) fn describe(&self) -> String {
        let every = self.schedule.0.iter().map(|(time, changes)| match changes {
            0 => format!(" and every {} s", time.as_secs()),
            _ => format!(" and after {} s with {changes} changes", time.as_secs()),
        });
        let age = self.age_max.map(|age| format!(", none older than {} s loaded", age.as_secs()));
        format!(
            "{} in {}, at shutdown{}, {} a second, compression {}{}{}{}",
            self.keep,
            self.directory.display(),
            every.collect::<String>(),
            Size(self.bytes_per_second),
            self.compression.name(),
            age.unwrap_or_default(),
            if self.is_strict { ", strict" } else { "" },
            if self.serves_while_loading { ", misses while loading" } else { "" },
        )
    }
}
