//! Memory pressure levels, which say which writes a shard must refuse when it is full and cannot
//! evict.

/// Which writes a shard has no memory for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum MemoryPressure {
    /// The shard is within its limit, or evicts.
    #[default]
    Normal,
    /// Data may grow only in a transaction whose first write frees memory.
    Full,
    /// No data may grow.
    Critical,
}

impl MemoryPressure {
    /// All levels, in the order of their codes.
    pub const ALL: [Self; 3] = [Self::Normal, Self::Full, Self::Critical];
}

/// How much a leader's write may add to what its followers lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GrowthLimit {
    /// The bytes for this write and earlier ones.
    pub bytes_max: u64,
    /// What the earlier ones have taken.
    pub used_bytes: u64,
    /// Whether a write that needs more is refused. Otherwise it is put off, and repeated later.
    pub is_final: bool,
}
