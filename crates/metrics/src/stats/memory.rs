//! Memory usage reports: `stats memory`, the `/memory` endpoint, MEMORY STATS and MEMORY DOCTOR.
//!
//! All values derive from counters, so a report needs no scan. Redis' fields are included only
//! where they apply to Ringlane.

use serde_json::{Map, Value, json};

use super::keyspace::usage_of;
use super::tree::ratio;
use super::{Snapshot, classes};
use ringlane_shard::{ClassStats, Gauges, UsageByType};
use ringlane_types::ValueType;
use ringlane_types::data::DataWriter;
use ringlane_types::key::Database;

mod advice;

/// The memory of all cores. `items`, `slack`, `free_chunks`, `index` and `unassigned` make up the limit, except
/// while a lower one is being reached.
pub(super) struct MemoryUse {
    pub(super) limit: u64,
    /// Headers, keys and values.
    pub(super) items: u64,
    /// Unused bytes in allocated chunks: an item takes the smallest chunk that fits.
    slack: u64,
    /// Bytes of slab pages outside allocated chunks.
    free_chunks: u64,
    pub(super) index: u64,
    /// Pages that neither a class nor the index has.
    unassigned: u64,
    /// Pages that the operating system has provided.
    touched: u64,
    /// Connection memory, which is outside the limit.
    connections: u64,
    /// Receive buffers, also outside the limit.
    receive_buffers: u64,
    keys: u64,
    pub(super) types: UsageByType,
}

impl MemoryUse {
    pub(super) fn of(snapshot: &Snapshot<'_>) -> Self {
        let (mut gauges, mut types) = (Gauges::default(), UsageByType::default());
        for core in snapshot.cores {
            gauges.add(&core.gauges);
            types.iter_mut().zip(&core.types).for_each(|(sum, usage)| sum.add(usage));
        }
        let limit = snapshot.memory_bytes();
        Self {
            limit,
            items: gauges.item_bytes,
            slack: gauges.chunk_bytes.saturating_sub(gauges.item_bytes),
            free_chunks: gauges.slab_bytes.saturating_sub(gauges.chunk_bytes),
            index: gauges.index_bytes,
            unassigned: limit.saturating_sub(gauges.slab_bytes + gauges.index_bytes),
            touched: gauges.touched_bytes,
            connections: snapshot.sum(|core| core.connection_bytes),
            receive_buffers: snapshot.sum(|core| core.receive_buffer_bytes),
            keys: gauges.items,
            types,
        }
    }

    /// Redis' `used_memory`: the chunks of the items, and the index.
    pub(super) fn used(&self) -> u64 {
        self.items + self.slack + self.index
    }

    /// Bytes of pages assigned to a slab class or the index.
    fn assigned(&self) -> u64 {
        self.used() + self.free_chunks
    }

    /// The ratio of slab page bytes to item bytes.
    fn fragmentation(&self) -> Option<f64> {
        ratio(self.items + self.slack + self.free_chunks, self.items)
    }
}

/// `stats memory`. The classes are left to `stats slabs`.
pub(super) fn report(snapshot: &Snapshot<'_>) -> Value {
    let (memory, resident) = (MemoryUse::of(snapshot), snapshot.process.resident);
    let types = ValueType::ALL.iter().zip(&memory.types);
    let types: Map<_, _> = types.map(|(it, usage)| (it.name().into(), usage_of(usage))).collect();
    json!({
        "limit_bytes": memory.limit,
        "item_bytes": memory.items,
        "slack_bytes": memory.slack,
        "free_chunk_bytes": memory.free_chunks,
        "index_bytes": memory.index,
        "unassigned_bytes": memory.unassigned,
        "fragmentation": memory.fragmentation(),
        "touched_bytes": memory.touched,
        "connection_bytes": memory.connections,
        "receive_buffer_bytes": memory.receive_buffers,
        "resident_bytes": resident.map(|it| it.bytes),
        "resident_peak_bytes": resident.map(|it| it.peak_bytes),
        "swapped_bytes": resident.map(|it| it.swapped_bytes),
        "items": memory.keys,
        "types": types,
        "advice": advice::all(&memory, snapshot),
    })
}

/// Returns `stats memory` as JSON, plus the slab classes that have pages.
pub fn page(snapshot: &Snapshot<'_>) -> Value {
    let class = |class: &ClassStats| {
        json!({
            "class": class.class,
            "chunk_bytes": class.chunk_size,
            "pages": class.total_pages,
            "chunks": class.total_chunks,
            "used_chunks": class.used_chunks,
            "items": class.number,
            "evicted": class.evicted,
        })
    };
    let mut page = report(snapshot);
    let classes = classes::merged(snapshot);
    page["classes"] = classes.iter().filter(|class| class.total_pages > 0).map(class).collect();
    page
}

/// MEMORY STATS.
pub fn write_stats(snapshot: &Snapshot<'_>, reply: &mut DataWriter<'_>) {
    let memory = MemoryUse::of(snapshot);
    let total = memory.used() + memory.connections;
    let peak = snapshot.sum(|core| core.peak_bytes).max(total);
    let mut counts = vec![
        ("peak.allocated", peak),
        ("total.allocated", total),
        ("clients.normal", memory.connections),
        ("overhead.db.hashtable.lut", memory.index),
        ("overhead.total", total - memory.items),
        ("keys.count", memory.keys),
        ("keys.bytes-per-key", memory.used().checked_div(memory.keys).unwrap_or(0)),
        ("dataset.bytes", memory.items),
        ("allocator.allocated", memory.used()),
        ("allocator.active", memory.assigned()),
        ("allocator.resident", memory.touched),
        ("allocator-fragmentation.bytes", memory.assigned() - memory.used()),
    ];
    let mut ratios = vec![
        ("peak.percentage", ratio(100 * total, peak)),
        ("dataset.percentage", ratio(100 * memory.items, total)),
        ("allocator-fragmentation.ratio", ratio(memory.assigned(), memory.used())),
    ];
    if let Some(resident) = snapshot.process.resident {
        counts.push(("fragmentation.bytes", resident.bytes.saturating_sub(total)));
        ratios.push(("fragmentation", ratio(resident.bytes, total)));
    }
    let keys_of = |it: Database| (it, snapshot.sum(|core| core.database_items[it.index()]));
    let databases: Vec<_> = Database::all().map(keys_of).filter(|(_, keys)| *keys > 0).collect();
    reply.map(counts.len() + ratios.len() + databases.len());
    for (name, count) in counts {
        reply.bytes(name.as_bytes());
        reply.integer(count as i64);
    }
    for (name, ratio) in ratios {
        reply.bytes(name.as_bytes());
        reply.double(&ratio.unwrap_or(0.0).to_string());
    }
    for (database, keys) in databases {
        // All databases share one index, and expiry times are stored in the items.
        let share = u128::from(memory.index) * u128::from(keys) / u128::from(memory.keys.max(keys));
        reply.bytes(format!("db.{}", database.number()).as_bytes());
        reply.map(2);
        reply.bytes(b"overhead.hashtable.main");
        reply.integer(share as i64);
        reply.bytes(b"overhead.hashtable.expires");
        reply.integer(0);
    }
}

/// MEMORY DOCTOR.
pub fn write_advice(snapshot: &Snapshot<'_>, reply: &mut DataWriter<'_>) {
    let text = advice::letter(&MemoryUse::of(snapshot), snapshot);
    reply.bytes(text.as_bytes());
}
