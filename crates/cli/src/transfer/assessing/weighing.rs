//! Measures the memory of an item by loading it into a shard, as a node loads it from a snapshot.
//!
//! Rejected alternative: a formula for each type, which would have to follow every change of an
//! encoding.

use ringlane_rdb::Value;
use ringlane_shard::{Eviction, LoadOutcome, Shard, ShardConfig};
use ringlane_snapshot::SavedRecord;
use ringlane_types::ValueType;
use ringlane_types::hash::HashSecret;
use ringlane_types::time::Instant;

use super::sampling::Sample;
use crate::transfer::importing::visit_records;
use crate::transfer::wall_time;

/// The bounds of the shard's memory, which decides its slab classes. Larger shards have the same
/// classes. Only used pages take memory.
const SHARD_BYTES_MIN: u64 = 64 << 20;
const SHARD_BYTES_MAX: u64 = 256 << 20;
/// A key's share of the index.
const INDEX_BYTES: u64 = 10;
/// A pending entry of a stream, with short names of its group and consumer.
const PENDING_BYTES: u64 = 180;

pub(super) struct Scale {
    shard: Shard,
    /// The time stands still, so that no sample expires.
    now: Instant,
}

impl Scale {
    /// For a node with one core and about this much data. With more cores, long strings can take less.
    pub(super) fn new(data_bytes: u64) -> Self {
        let memory_bytes = data_bytes.clamp(SHARD_BYTES_MIN, SHARD_BYTES_MAX);
        let config = ShardConfig {
            memory_bytes,
            item_bytes_max: (memory_bytes / 2) as u32,
            eviction: Eviction::None,
        };
        Self { shard: Shard::new(&config, HashSecret::of_seed(0), 0, 1), now: wall_time() }
    }

    /// The bytes of the whole item in a node.
    pub(super) fn weigh(&mut self, sample: &Sample) -> Result<u64, String> {
        let Self { shard, now } = self;
        let before = shard.gauges().chunk_bytes;
        let mut fits = true;
        let Value { value_type, content } = &sample.item.value;
        visit_records(&sample.item, 1, |record| {
            let record = match record.item {
                // As from a client's SET. Appended parts would be packed more tightly.
                Some(item) if *value_type == ValueType::String && item.is_first => {
                    SavedRecord { content, ..*record }
                }
                _ if *value_type == ValueType::String => return Ok(()),
                _ => *record,
            };
            fits &= shard.load_record(&record, *now) == LoadOutcome::Done;
            Ok(())
        })?;
        let bytes = shard.gauges().chunk_bytes.saturating_sub(before);
        let key = sample.item.key.get();
        shard.remove_record(key.bytes, shard.hash_key(key));
        // A large collection is freed in steps, which would otherwise count for the next item.
        while shard.maintain(*now, 1024) {}
        if !fits {
            return Err("a value is too large to be weighed".into());
        }
        let others = sample.pending.saturating_mul(PENDING_BYTES).saturating_add(INDEX_BYTES);
        Ok(((bytes as f64 * sample.factor) as u64).saturating_add(others))
    }
}
