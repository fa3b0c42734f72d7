//! The type of a key's value: a string or one of the collection types.

/// The kind of a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum ValueType {
    /// A byte string: the only kind that memcached's clients know.
    #[default]
    String = 0,
    /// A sequence of strings.
    List = 1,
    /// Unique strings.
    Set = 2,
    /// Fields with a string each.
    Hash = 3,
    /// Unique strings, ordered by score.
    SortedSet = 4,
    /// Entries of fields and values, in the order of their ids.
    Stream = 5,
    /// A JSON document.
    Json = 6,
    /// A Bloom filter.
    Bloom = 7,
}

impl ValueType {
    /// All types, in the order of their numbers.
    pub const ALL: [Self; 8] = [
        Self::String,
        Self::List,
        Self::Set,
        Self::Hash,
        Self::SortedSet,
        Self::Stream,
        Self::Json,
        Self::Bloom,
    ];

    /// Returns the type with this number, or `String` if there is none.
    pub const fn from_bits(bits: u8) -> Self {
        Self::ALL[if (bits as usize) < Self::ALL.len() { bits as usize } else { 0 }]
    }

    /// The type's name in Redis.
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::List => "list",
            Self::Set => "set",
            Self::Hash => "hash",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
            Self::Json => "ReJSON-RL",
            Self::Bloom => "MBbloom--",
        }
    }

    /// Whether a module provides this type in Redis.
    pub const fn is_of_module(self) -> bool {
        matches!(self, Self::Json | Self::Bloom)
    }

    /// Whether a value is stored as a list of byte strings, which keep their order and may repeat.
    pub const fn is_listed(self) -> bool {
        matches!(self, Self::List | Self::Stream) || self.is_of_module()
    }
}
