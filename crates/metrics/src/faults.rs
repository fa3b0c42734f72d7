//! Counts the rare failures of persistence and replication that otherwise leave only a log line.
//!
//! Some happen at start-up, before the first scrape, where a counter shows no increase. So each kind
//! also has the time of its last occurrence.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use ringlane_types::time::Instant;

/// A kind of failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A snapshot was not saved.
    Snapshot,
    /// An old snapshot or log segment could not be removed, or a file beside them could not be written.
    DataDirectory,
    /// Function libraries could not be loaded or saved.
    Functions,
    /// The memory of the last process was not taken over, or only in part.
    WarmRestart,
    /// A replica could not store what it was sent, or a leader could not replicate a transaction.
    NotStored,
    /// The cluster has gone on without writes that it may have acknowledged.
    DataLoss,
}

const KINDS: [(Fault, &str); 6] = [
    (Fault::Snapshot, "snapshot"),
    (Fault::DataDirectory, "data-directory"),
    (Fault::Functions, "functions"),
    (Fault::WarmRestart, "warm-restart"),
    (Fault::NotStored, "not-stored"),
    (Fault::DataLoss, "data-loss"),
];

/// The faults of a node since its start. Any thread can record one.
#[derive(Debug, Default)]
pub struct Faults {
    counts: [AtomicU64; KINDS.len()],
    last_seconds: [AtomicU64; KINDS.len()],
}

impl Faults {
    /// Counts a fault.
    pub fn record(&self, fault: Fault, now: Instant) {
        self.counts[fault as usize].fetch_add(1, Relaxed);
        self.last_seconds[fault as usize].store(now.as_secs(), Relaxed);
    }

    /// The families of the faults, in Prometheus' text format.
    pub fn prometheus(&self) -> String {
        let family = |name: &str, kind: &str, help: &str, values: &[AtomicU64]| {
            let samples = KINDS.map(|(fault, label)| {
                format!("{name}{{kind=\"{label}\"}} {}\n", values[fault as usize].load(Relaxed))
            });
            format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{}", samples.concat())
        };
        let help = "Failures of persistence and replication.";
        let counts = family("ringlane_faults_total", "counter", help, &self.counts);
        let (name, help) =
            ("ringlane_last_fault_timestamp_seconds", "Time of the last such failure, or 0.");
        counts + &family(name, "gauge", help, &self.last_seconds)
    }
}
