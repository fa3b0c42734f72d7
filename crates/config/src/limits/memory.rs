//! Memory and item limits: computes each core's share and checks that the limits are consistent.

use crate::size::Size;
use crate::{
    CORE_MEMORY_BYTES_MAX, CORE_MEMORY_BYTES_MIN, Config, ConfigError, ITEM_BYTES_MAX_RANGE,
    require,
};

/// What each shard has addresses for, beyond its share of the memory.
#[derive(Clone, Copy, Debug, Default)]
#[doc(hidden)]
pub struct ShardLayout {
    /// The memory of the whole node.
    pub is_pooled: bool,
    /// The overdraft of a follower of the replicated log.
    pub has_overdraft: bool,
}

impl Config {
    /// The bytes to which the memory of a core can be raised, if that is more than it has.
    pub fn core_memory_bytes_max(&self) -> Option<u64> {
        let most = self.memory_bytes_max.filter(|&most| most > self.memory_bytes)?;
        Some(most / self.core_count() as u64)
    }

    /// Whether the settings let a shard use the memory that the others do not need.
    #[doc(hidden)]
    pub fn can_pool_memory(&self) -> bool {
        self.core_count() > 1 && !self.lock_memory
    }

    /// The memory that each shard needs addresses for.
    #[doc(hidden)]
    pub fn shard_capacity_bytes(
        &self,
        ShardLayout { is_pooled, has_overdraft }: ShardLayout,
    ) -> u64 {
        let most = self.memory_bytes_max.unwrap_or(0).max(self.memory_bytes);
        let parts = if is_pooled && self.can_pool_memory() { 1 } else { self.core_count() as u64 };
        // A follower must store whatever fits on its leader, although its pages are used differently.
        let overdraft = if has_overdraft && self.memory_bytes_max.is_none() && !self.lock_memory {
            most / 4
        } else {
            0
        };
        ((most + overdraft) / parts).min(CORE_MEMORY_BYTES_MAX).max(most / parts)
    }

    /// The number of parts of the memory, of which a value may take half of one. In a cluster without
    /// a leader, each link between two cores needs space for a value, so the limit stays that of a core's share.
    pub(crate) fn value_divisor(&self) -> u64 {
        let is_whole = self.can_pool_memory() && (!self.mode().spreads_keys());
        if is_whole { 1 } else { self.core_count() as u64 }
    }

    /// The most items of core `core`. The parts of all cores add up to the limit.
    pub fn core_items_max(&self, core: usize) -> Option<u64> {
        if self.starved_bytes.is_some() && self.eviction != ringlane_shard::Eviction::None {
            return Some(0);
        }
        let cores = self.core_count() as u64;
        self.items_max.map(|items| (u64::from(items) + core as u64) / cores)
    }

    pub(crate) fn check_memory(&self) -> Result<(), ConfigError> {
        let (least, most) = ITEM_BYTES_MAX_RANGE;
        let item = self.item_bytes_max as u64;
        require((least..=most).contains(&item), || {
            format!(
                "an item size limit of {} is out of range: use {} to {}",
                Size(item),
                Size(least),
                Size(most)
            )
        })?;
        let core_count = self.core_count() as u64;
        let cores = if core_count == 1 { "1 core".into() } else { format!("{core_count} cores") };
        let per_core = self.memory_bytes / core_count;
        require(per_core >= CORE_MEMORY_BYTES_MIN, || {
            format!(
                "{} of memory is too little for {cores}: give at least {} or use fewer cores",
                Size(self.memory_bytes),
                Size(CORE_MEMORY_BYTES_MIN * core_count)
            )
        })?;
        require(per_core <= CORE_MEMORY_BYTES_MAX, || {
            format!(
                "{} of memory is too much for {cores}: give at most {} or use more cores",
                Size(self.memory_bytes),
                Size(CORE_MEMORY_BYTES_MAX * core_count)
            )
        })?;
        let most = self.memory_bytes_max.unwrap_or(self.memory_bytes);
        require(self.memory_bytes <= most, || {
            format!(
                "{} of memory exceeds --memory-max, which is {}: give less, or start with a higher one",
                Size(self.memory_bytes),
                Size(most)
            )
        })?;
        require(self.items_max.is_none_or(|items| u64::from(items) >= core_count), || {
            format!("--max-entries leaves a core no item: give at least {core_count}")
        })?;
        require(item <= self.memory_bytes / self.value_divisor() / 2, || {
            let least = Size(item * 2 * self.value_divisor());
            let item = Size(item);
            match self.value_divisor() {
                1 => format!(
                    "an item size limit of {item} needs twice that memory: give at least {least}"
                ),
                _ => format!(
                    "an item size limit of {item} needs twice that memory per core: give at least \
                     {least} of memory for {cores}, or use fewer cores"
                ),
            }
        })
    }
}
