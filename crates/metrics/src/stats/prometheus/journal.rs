//! The Prometheus families for persisted data and the write-ahead log, on a node that has them.

use super::{Page, Seconds};
use crate::stats::Snapshot;
use crate::stats::kind::Kind::{Counter, Gauge};
use crate::stats::persistence::SnapshotStatus;
use ringlane_types::time::Instant;

pub(super) fn render(snapshot: &Snapshot<'_>, page: &mut Page) {
    if snapshot.persistence.is_some() || snapshot.config.warm.is_some() {
        let help = "Size of the stored data that the node could not use and has set aside.";
        page.single("set_aside_bytes", Gauge, help, snapshot.process.set_aside_bytes);
    }
    if let Some(status) = snapshot.persistence {
        snapshots(status, snapshot.now, page);
    }
    let Some(log) = snapshot.persistence.and_then(|status| status.journal.as_ref()) else { return };
    for (name, kind, help, value) in [
        ("log_bytes", Gauge, "Size of the write-ahead log.", log.bytes),
        ("log_queued_bytes", Gauge, "Records queued for the write-ahead log.", log.queued_bytes),
        (
            "log_failing",
            Gauge,
            "1 while the write-ahead log cannot be written.",
            log.failure.is_some().into(),
        ),
        ("log_written_bytes", Counter, "Bytes appended to the write-ahead log.", log.written_bytes),
        ("log_syncs", Counter, "Syncs of the write-ahead log to disk.", log.syncs),
        (
            "log_delays",
            Counter,
            "Times that requests waited for room in the write-ahead log's queue.",
            log.delays,
        ),
        (
            "log_failures",
            Counter,
            "Times that the write-ahead log became unwritable.",
            log.failures,
        ),
    ] {
        page.single(name, kind, help, value);
    }
    page.single(
        "log_sync_seconds",
        Counter,
        "Time spent syncing the write-ahead log.",
        Seconds(log.sync_time),
    );
}

fn snapshots(status: &SnapshotStatus, now: Instant, page: &mut Page) {
    page.single("snapshots", Counter, "Snapshots that this process has saved.", status.saves);
    let is_failing = u8::from(status.failure.is_some());
    page.single("snapshot_failing", Gauge, "1 if the last snapshot has failed.", is_failing);
    let help = "When the newest snapshot that was saved or loaded was completed, or 0.";
    let saved_at = status.saved_at.map_or(0, |at| at.as_secs());
    page.single("snapshot_last_success_timestamp_seconds", Gauge, help, saved_at);
    let help = "How long the snapshot in progress has taken so far, or 0.";
    let running = status.saving_since.map(|since| now.since(since)).unwrap_or_default();
    page.single("snapshot_running_seconds", Gauge, help, Seconds(running));
}
