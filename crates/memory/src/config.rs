//! The configuration of a shard.

/// Which item is evicted when memory is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Eviction {
    /// The item with the fewest reads per byte, as learned from traffic.
    #[default]
    Adaptive,
    /// The least recently used of its slab class.
    Lru,
    /// Nothing is evicted; writes that need memory fail with out-of-memory errors.
    None,
    /// The oldest stored item, used or not.
    Fifo,
    /// A random item.
    Random,
    /// The key that expires soonest. Keys without a TTL are never evicted.
    Ttl,
    /// The least frequently used, with old uses counting less.
    Lfu,
    /// An item not read soon after it was stored, else one not used recently (S3-FIFO).
    S3Fifo,
    /// The least recently used key with a TTL.
    VolatileLru,
    /// The least frequently used key with a TTL.
    VolatileLfu,
    /// Any key with a TTL.
    VolatileRandom,
}

impl Eviction {
    /// Every policy that exists, with its name.
    pub const NAMES: [(&str, Eviction); 11] = [
        ("adaptive", Eviction::Adaptive),
        ("lru", Eviction::Lru),
        ("none", Eviction::None),
        ("fifo", Eviction::Fifo),
        ("random", Eviction::Random),
        ("ttl", Eviction::Ttl),
        ("lfu", Eviction::Lfu),
        ("s3fifo", Eviction::S3Fifo),
        ("volatile-lru", Eviction::VolatileLru),
        ("volatile-lfu", Eviction::VolatileLfu),
        ("volatile-random", Eviction::VolatileRandom),
    ];

    /// Whether the policy evicts only keys with a TTL.
    pub fn is_volatile(self) -> bool {
        matches!(self, Self::Ttl | Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom)
    }

    /// Whether the policy also evicts keys without a TTL.
    pub fn evicts_any_key(self) -> bool {
        self != Self::None && !self.is_volatile()
    }

    /// The policy's name.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize].0
    }
}

/// The settings of [`Eviction::Lfu`], named as in Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LfuConfig {
    /// Each level of an item takes `1 + log_factor / 20` times as many uses as the one before.
    pub log_factor: u32,
    /// An item loses a level in about this many minutes: the nearest power of two times 65.5 s. 0 for never.
    pub decay_minutes: u32,
}

impl Default for LfuConfig {
    fn default() -> Self {
        Self { log_factor: 10, decay_minutes: 2 }
    }
}

/// Settings of one shard.
#[derive(Clone, Debug)]
pub struct ShardConfig {
    /// Memory for items and index together, in bytes. Only an overdraft exceeds it.
    pub memory_bytes: u64,
    /// Longest value, in bytes.
    pub item_bytes_max: u32,
    /// Which item is evicted when memory is full.
    pub eviction: Eviction,
}

impl ShardConfig {
    /// The smallest sensible shard: a few pages, so that tests soon hit every limit.
    pub fn tiny() -> Self {
        Self { memory_bytes: 1 << 20, item_bytes_max: 64 << 10, eviction: Eviction::default() }
    }
}
