//! Settings of warm restart, in which a new process takes over the items in its predecessor's
//! memory: where that memory is kept between the processes, and for how long it stays usable.

use std::path::PathBuf;
use std::time::Duration;

/// Where the persistent memory is held between two processes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemoryPlace {
    /// A file in this directory, on tmpfs or hugetlbfs.
    Directory(PathBuf),
    /// The file descriptor store of systemd.
    FdStore,
}

/// Settings of a node whose memory outlives its process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WarmConfig {
    /// Where it is.
    pub place: MemoryPlace,
    /// Persistent memory that has been unused for longer than this is discarded.
    pub age_max: Duration,
}

impl WarmConfig {
    /// The default of `age_max`: enough for an upgrade, and little for what others may have changed meanwhile.
    pub const AGE_MAX: Duration = Duration::from_secs(600);

    /// In words.
    pub(crate) fn describe(&self) -> String {
        let place = match &self.place {
            MemoryPlace::Directory(path) => path.display().to_string(),
            MemoryPlace::FdStore => "systemd's file descriptor store".into(),
        };
        format!("in {place}, for {} s", self.age_max.as_secs())
    }
}

impl crate::Config {
    /// Whether the items outlive the process: in snapshots, a write-ahead log or warm-restart memory.
    pub fn is_persistent(&self) -> bool {
        self.snapshots.is_some() || self.warm.is_some()
    }
}
