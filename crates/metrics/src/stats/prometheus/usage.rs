//! The Prometheus families for memory by data type, process memory, and reads by protocol.
//!
//! Keys and prefixes have no series, because clients choose them.

use super::{Page, label};
use crate::stats::Snapshot;
use crate::stats::kind::Kind;
use crate::stats::memory::MemoryUse;
use ringlane_protocol::command_stats::PROTOCOLS;
use ringlane_types::ValueType;

/// Renders the families.
pub(super) fn render(snapshot: &Snapshot<'_>, page: &mut Page) {
    if let Some(resident) = snapshot.process.resident {
        page.single(
            "resident_bytes",
            Kind::Gauge,
            "Resident memory of the process.",
            resident.bytes,
        );
        let help = "Memory of the process that is in swap.";
        page.single("swapped_bytes", Kind::Gauge, help, resident.swapped_bytes);
    }
    let types = MemoryUse::of(snapshot).types;
    let types = ValueType::ALL.map(|it| label("type", it.name())).into_iter().zip(&types);
    let items = types.clone().map(|(label, usage)| (label, usage.items));
    page.family("type_items", Kind::Gauge, "Items of the type.", items);
    let bytes = types.map(|(label, usage)| (label, usage.bytes));
    page.family("type_item_bytes", Kind::Gauge, "Bytes of the type's items.", bytes);

    // Export misses: a hit counter (reads minus misses) would fall when a pending read misses.
    let reads = snapshot.commands().outcomes().reads;
    let reads = PROTOCOLS.map(|protocol| label("protocol", protocol)).into_iter().zip(reads);
    let keys = reads.clone().map(|(label, reads)| (label, reads.keys));
    page.family("protocol_reads", Kind::Counter, "Key reads by clients.", keys);
    let misses = reads.map(|(label, reads)| (label, reads.misses));
    page.family("protocol_misses", Kind::Counter, "Key reads by clients that missed.", misses);
}
