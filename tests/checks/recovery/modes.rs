//! The persistence modes of `docs/persistence.md`, each with a way in which its processes end.

use Ending::{Restore, Stop};
use Snapshots::{Never, UnderWrites, WhileIdle};

/// How the last processes of a history end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// By SIGKILL.
    Crash,
    /// By SIGTERM.
    Stop,
    /// They are stopped, and their files are replaced with a backup.
    Restore,
}

/// When the client requests snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Snapshots {
    Never,
    /// No write overlaps a snapshot.
    WhileIdle,
    /// Writes overlap a slow snapshot.
    UnderWrites,
}

#[derive(Clone, Copy, Debug)]
pub struct Mode {
    /// The subject in `known_failures.txt`.
    pub name: &'static str,
    /// `DATA`, `LOG` and `MEMORY` stand for a node's directories.
    pub flags: &'static str,
    pub nodes: usize,
    /// Whether the nodes run the replicated log with one leader, or with several groups.
    pub has_leader: bool,
    pub has_groups: bool,
    pub snapshots: Snapshots,
    pub ending: Ending,
    /// Whether every acknowledged write must survive a crash.
    pub keeps_every_write: bool,
}

impl Mode {
    const fn new(name: &'static str, flags: &'static str, snapshots: Snapshots) -> Self {
        Self {
            name,
            flags,
            nodes: 1,
            has_leader: false,
            has_groups: false,
            snapshots,
            ending: Ending::Crash,
            keeps_every_write: false,
        }
    }

    const fn ended_by(self, ending: Ending) -> Self {
        Self { ending, ..self }
    }

    const fn keeping_every_write(self) -> Self {
        Self { keeps_every_write: true, ..self }
    }

    const fn on_three_nodes(self) -> Self {
        Self { nodes: 3, ..self }
    }

    const fn with_leader(self) -> Self {
        Self { has_leader: true, ..self.on_three_nodes() }
    }

    const fn with_groups(self) -> Self {
        Self { has_groups: true, ..self.on_three_nodes() }
    }

    /// Whether one node executes all commands, as a standalone node does.
    pub fn has_one_executor(&self) -> bool {
        self.nodes == 1 || self.has_leader
    }

    pub fn has_log(&self) -> bool {
        self.flags.contains("--log-dir")
    }

    pub fn has_warm_memory(&self) -> bool {
        self.flags.contains("--memory-dir")
    }

    /// Whether only a snapshot that overlaps writes survives the end.
    pub fn relies_on_slow_snapshot(&self) -> bool {
        self.snapshots == UnderWrites && self.ending == Ending::Crash && !self.has_log()
    }

    /// Whether `WAITAOF` waits for the log.
    pub fn can_await_sync(&self) -> bool {
        self.flags.contains("--fsync everysec") && self.nodes == 1
    }

    /// Whether recovery uses memory that a killed process has left.
    pub fn may_discard_shards(&self) -> bool {
        self.ending == Ending::Crash && self.has_warm_memory() && !self.has_log()
    }
}

#[rustfmt::skip]
pub const SNAPSHOTS: &[Mode] = &[
    Mode::new("snapshot-under-writes", "--snapshot-dir DATA --snapshot-rate 4MiB", UnderWrites),
    Mode::new("snapshot-while-idle", "--snapshot-dir DATA --snapshot-compression lz4", WhileIdle),
    Mode::new("snapshot-at-stop", "--snapshot-dir DATA --snapshot-rate 8MiB", UnderWrites).ended_by(Stop),
];

#[rustfmt::skip]
pub const LOG: &[Mode] = &[
    Mode::new("always", "--log-dir LOG --fsync always", Never).keeping_every_write(),
    Mode::new("everysec", "--log-dir LOG --fsync everysec", Never),
    Mode::new("no", "--log-dir LOG --fsync no --snapshot-dir DATA --snapshot-rate 8MiB", UnderWrites),
    Mode::new("always-with-rewrites",
        "--log-dir LOG --fsync always --log-rewrite-size 1MiB --snapshot-rate 8MiB", UnderWrites).keeping_every_write(),
    Mode::new("everysec-with-rewrites",
        "--log-dir LOG --fsync everysec --log-rewrite-size 1MiB --snapshot-rate 8MiB", UnderWrites),
    Mode::new("log-at-stop", "--log-dir LOG --fsync no", Never).ended_by(Stop),
    Mode::new("log-of-cluster", "--log-dir LOG --fsync always", Never).keeping_every_write().on_three_nodes(),
];

#[rustfmt::skip]
pub const WARM: &[Mode] = &[
    Mode::new("warm", "--memory-dir MEMORY", Never).keeping_every_write(),
    Mode::new("warm-at-stop", "--memory-dir MEMORY", Never).ended_by(Stop),
    Mode::new("warm-with-snapshots", "--memory-dir MEMORY --snapshot-dir DATA", WhileIdle).keeping_every_write(),
    Mode::new("warm-of-cluster", "--memory-dir MEMORY", Never).ended_by(Stop).on_three_nodes(),
    Mode::new("warm-with-log", "--memory-dir MEMORY --log-dir LOG --fsync always", WhileIdle).keeping_every_write(),
];

#[rustfmt::skip]
pub const BACKUP: &[Mode] = &[
    Mode::new("backup", "--snapshot-dir DATA", WhileIdle).ended_by(Restore),
    Mode::new("backup-with-log-and-memory",
        "--snapshot-dir DATA --log-dir LOG --memory-dir MEMORY", Never).ended_by(Restore),
    Mode::new("backup-of-cluster", "--snapshot-dir DATA", Never).ended_by(Restore).on_three_nodes(),
];

#[rustfmt::skip]
pub const REPLICATED_LOG: &[Mode] = &[
    Mode::new("replicated-with-rewrites", "--log-dir LOG --fsync always --log-rewrite-size 1MiB --snapshot-rate 8MiB", UnderWrites).keeping_every_write().with_leader(),
    Mode::new("replicated-at-stop", "--log-dir LOG --fsync everysec", WhileIdle).ended_by(Stop).with_leader(),
    Mode::new("replicated-snapshot", "--snapshot-dir DATA --snapshot-rate 4MiB", UnderWrites).with_leader(),
    Mode::new("replicated-snapshot-at-stop", "--snapshot-dir DATA", Never).ended_by(Stop).with_leader(),
    Mode::new("replicated-backup", "--snapshot-dir DATA --log-dir LOG", Never).ended_by(Restore).with_leader(),
    Mode::new("replicated-warm", "--memory-dir MEMORY", Never).keeping_every_write().with_leader(),
];

#[rustfmt::skip]
pub const GROUPS: &[Mode] = &[
    Mode::new("groups-with-rewrites", "--log-dir LOG --fsync always --log-rewrite-size 1MiB --snapshot-rate 8MiB", UnderWrites).keeping_every_write().with_groups(),
    Mode::new("groups-at-stop", "--log-dir LOG --fsync everysec", WhileIdle).ended_by(Stop).with_groups(),
    Mode::new("groups-snapshot-at-stop", "--snapshot-dir DATA", Never).ended_by(Stop).with_groups(),
    Mode::new("groups-warm", "--memory-dir MEMORY", Never).keeping_every_write().with_groups(),
];
