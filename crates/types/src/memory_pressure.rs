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

/// How many bytes a leader may store that its followers lack.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum GrowthLimit {
    /// Any number.
    #[default]
    None,
    /// A part of the followers' space. A request that needs more is repeated later.
    Share(u64),
    /// All that the followers can store. A request that needs more is refused.
    Space(u64),
}
