//! The Prometheus families for memory by data type, process memory, and reads by protocol.
//!
//! Keys and prefixes have no series, because clients choose them.

use super::Page;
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
    let (types, names) = (MemoryUse::of(snapshot).types, ValueType::ALL.map(ValueType::name));
    let family = ("type_items", Kind::Gauge, "Items of the type.");
    labelled(page, family, ("type", names), types.each_ref().map(|usage| usage.items));
    let family = ("type_item_bytes", Kind::Gauge, "Bytes of the type's items.");
    labelled(page, family, ("type", names), types.map(|usage| usage.bytes));
    // Export misses: a hit counter (reads minus misses) would fall when a pending read misses.
    let reads = snapshot.commands().outcomes().reads;
    let family = ("protocol_reads", Kind::Counter, "Key reads by clients.");
    labelled(page, family, ("protocol", PROTOCOLS), reads.map(|reads| reads.keys));
    let family = ("protocol_misses", Kind::Counter, "Key reads by clients that missed.");
    labelled(page, family, ("protocol", PROTOCOLS), reads.map(|reads| reads.misses));
}

fn labelled<const N: usize>(
    page: &mut Page,
    (name, kind, help): (&str, Kind, &str),
    (label, texts): (&str, [&str; N]),
    values: [u64; N],
) {
    page.family(name, kind, help);
    let total = if kind == Kind::Counter { "_total" } else { "" };
    for (text, value) in texts.into_iter().zip(values) {
        page.line(format_args!("ringlane_{name}{total}{{{label}=\"{text}\"}} {value}"));
    }
}
