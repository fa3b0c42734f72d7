//! The families of the log of writes, on a node that has one.

use super::{Page, Seconds};
use crate::stats::Snapshot;
use crate::stats::kind::Kind::{Counter, Gauge};

pub(super) fn render(snapshot: &Snapshot<'_>, page: &mut Page) {
    let Some(log) = snapshot.persistence.and_then(|status| status.journal.as_ref()) else { return };
    for (name, kind, help, value) in [
        ("log_bytes", Gauge, "Size of the log of writes.", log.bytes),
        ("log_queued_bytes", Gauge, "Records that wait to be written.", log.queued_bytes),
        ("log_failing", Gauge, "1 while the log cannot be written.", log.failure.is_some().into()),
        ("log_written_bytes", Counter, "Bytes appended to the log.", log.written_bytes),
        ("log_syncs", Counter, "Syncs of the log.", log.syncs),
        (
            "log_delays",
            Counter,
            "Times that requests have waited for room in its queue.",
            log.delays,
        ),
        ("log_failures", Counter, "Times that its disk has begun to fail.", log.failures),
    ] {
        page.single(name, kind, help, value);
    }
    page.single("log_sync_seconds", Counter, "Time in those syncs.", Seconds(log.sync_time));
}
