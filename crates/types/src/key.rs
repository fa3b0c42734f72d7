//! Keys, the databases that contain them, and hash tags.
//!
//! Databases are separate keyspaces of one node or cluster, numbered from 0; memcached's protocols
//! use only database 0. The same key in several databases is a separate item in each. Inside a
//! request the database is part of the [`KeyHash`](crate::hash::KeyHash), which costs database 0
//! nothing. A [`Key`] carries both the database and the bytes where no hash is available, or where
//! the hash is meaningless, as between nodes.
//!
//! Keys with the same *hash tag* are placed on the same core and nodes: see [`hash_tag`]. So are
//! all keys of a *pinned* database: see [`Key::placed_as`].

use std::ops::Deref;

/// Longest key in bytes.
pub const KEY_BYTES_MAX: usize = u16::MAX as usize;

/// Longest key in bytes in memcached's protocols. The layout of items and messages favours keys up
/// to this length.
pub const MEMCACHED_KEY_BYTES_MAX: usize = 250;

/// Returns the part of a key that decides its core and ring positions: the bytes between the first
/// `{` and the next `}`, if there are any; otherwise the whole key. Clients use this to keep keys
/// together: `{user:7}:cart` and `{user:7}:name`.
#[inline]
pub fn hash_tag(key: &[u8]) -> &[u8] {
    if has_brace(key) { tag_in_braces(key) } else { key }
}

/// The end of the reserved keys under which a cluster node stores its undecided transactions. They
/// begin with `{tag}` and 12 bytes that number them.
pub const INTENT_SUFFIX: &[u8] = b"\0ringlane-intent";

/// Whether `key` is a reserved intent key. Such keys are not listed, announced or replicated.
#[inline]
pub fn is_intent(key: &[u8]) -> bool {
    key.ends_with(INTENT_SUFFIX)
}

/// Whether a `{` is among the bytes. Nearly no key has one, and most are short.
#[inline]
fn has_brace(key: &[u8]) -> bool {
    match (key.first_chunk(), key.last_chunk()) {
        (Some(first), Some(last)) if key.len() <= 16 => braces(first) | braces(last) != 0,
        _ => has_brace_far(key),
    }
}

/// Like `has_brace`, for keys of any length. Not inlined, so that short keys need few registers.
#[inline(never)]
fn has_brace_far(key: &[u8]) -> bool {
    match key.last_chunk() {
        None => key.contains(&b'{'),
        Some(last) => {
            let (words, _) = key.as_chunks();
            words.iter().fold(braces(last), |found, word| found | braces(word)) != 0
        }
    }
}

/// Returns non-zero if a `{` is among the eight bytes. The byte after a `{` may be a false
/// positive, which is harmless.
#[inline]
fn braces(word: &[u8; 8]) -> u64 {
    const ONES: u64 = u64::MAX / 255;
    const BRACES: u64 = ONES * b'{' as u64;
    let differing = u64::from_le_bytes(*word) ^ BRACES;
    differing.wrapping_sub(ONES) & !differing & (ONES << 7)
}

#[cold]
fn tag_in_braces(key: &[u8]) -> &[u8] {
    // The tag of an intent may be a whole key, and so contain a `}` itself.
    if let Some((name, _)) =
        key.strip_suffix(INTENT_SUFFIX).and_then(<[u8]>::split_last_chunk::<12>)
        && let [b'{', tag @ .., b'}'] = name
    {
        return tag;
    }
    let position = |bytes: &[u8], brace| bytes.iter().position(|byte| *byte == brace);
    let tag = position(key, b'{').and_then(|open| {
        let rest = &key[open + 1..];
        Some(&rest[..position(rest, b'}')?])
    });
    tag.filter(|tag| !tag.is_empty()).unwrap_or(key)
}

/// The number of a database, below [`Database::COUNT_MAX`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Database(u8);

impl Database {
    /// Maximum number of databases.
    pub const COUNT_MAX: usize = 16;

    /// The database that every connection begins with, and the only one of memcached's protocols.
    pub const FIRST: Self = Self(0);

    /// Database `number`, if there can be one.
    #[inline]
    pub const fn new(number: u8) -> Option<Self> {
        if (number as usize) < Self::COUNT_MAX { Some(Self(number)) } else { None }
    }

    /// The database in the lower four bits of `bits`.
    #[inline]
    pub const fn from_bits(bits: u8) -> Self {
        Self(bits & 0xf)
    }

    /// Iterates over all databases in order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..Self::COUNT_MAX as u8).map(Self)
    }

    /// Its number.
    #[inline]
    pub const fn number(self) -> u8 {
        self.0
    }

    /// Its number, for tables with an entry per database.
    #[inline]
    pub const fn index(self) -> usize {
        (self.0 & 0xf) as usize
    }
}

/// A set of databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Databases(u16);

impl Databases {
    /// Every database.
    pub const ALL: Self = Self(u16::MAX);

    /// No database.
    pub const NONE: Self = Self(0);

    /// Only database 0.
    pub const FIRST: Self = Self(1);

    /// Creates a set from a bit mask, one bit per database.
    pub const fn from_bits(bits: u16) -> Self {
        Self(bits)
    }

    /// Returns the bit mask, one bit per database.
    pub const fn to_bits(self) -> u16 {
        self.0
    }

    /// Returns this set with `database` added.
    #[must_use]
    pub const fn with(self, database: Database) -> Self {
        Self(self.0 | 1 << database.index())
    }

    /// `database` alone.
    #[inline]
    pub const fn only(database: Database) -> Self {
        Self(1 << database.index())
    }

    /// Whether the set contains `database`.
    #[inline]
    pub const fn contains(self, database: Database) -> bool {
        self.0 >> database.index() & 1 != 0
    }

    /// All databases but these.
    pub const fn others(self) -> Self {
        Self(!self.0)
    }

    /// The databases, in order.
    pub fn iter(self) -> impl Iterator<Item = Database> {
        Database::all().filter(move |database| self.contains(*database))
    }
}

/// The empty set.
impl Default for Databases {
    fn default() -> Self {
        Self::NONE
    }
}

/// Formats the database numbers, separated by commas.
impl std::fmt::Display for Databases {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let numbers: Vec<String> = self.iter().map(|it| it.number().to_string()).collect();
        f.write_str(&numbers.join(","))
    }
}

/// A key with its database. Dereferences to the key's bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key<'b> {
    /// The key's database.
    pub database: Database,
    /// The key itself.
    pub bytes: &'b [u8],
}

/// The hash tag that all keys of a pinned database share, by database.
const PINNED_TAGS: [&[u8; 4]; Database::COUNT_MAX] = [
    b"db00", b"db01", b"db02", b"db03", b"db04", b"db05", b"db06", b"db07", b"db08", b"db09",
    b"db10", b"db11", b"db12", b"db13", b"db14", b"db15",
];

impl<'b> Key<'b> {
    /// Returns the bytes that determine the key's core and ring position: the key itself, or one
    /// fixed tag per database if its database is `pinned`.
    #[inline]
    pub fn placed_as(self, pinned: Databases) -> &'b [u8] {
        if pinned.contains(self.database) { PINNED_TAGS[self.database.index()] } else { self.bytes }
    }

    /// The [`hash_tag`] of these bytes. Keys with one tag share a core and nodes.
    #[inline]
    pub fn tag(self, pinned: Databases) -> &'b [u8] {
        hash_tag(self.placed_as(pinned))
    }
}

impl Deref for Key<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.bytes
    }
}

/// A key of the first database.
impl<'b> From<&'b [u8]> for Key<'b> {
    #[inline]
    fn from(bytes: &'b [u8]) -> Self {
        Self { database: Database::FIRST, bytes }
    }
}

/// A key of the first database.
impl<'b, const N: usize> From<&'b [u8; N]> for Key<'b> {
    #[inline]
    fn from(bytes: &'b [u8; N]) -> Self {
        Self::from(&bytes[..])
    }
}

/// An owned [`Key`].
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct KeyBuf {
    /// The key's database.
    pub database: Database,
    /// The key itself.
    pub bytes: Vec<u8>,
}

impl KeyBuf {
    /// The key, borrowed.
    #[inline]
    pub fn get(&self) -> Key<'_> {
        Key { database: self.database, bytes: &self.bytes }
    }

    /// Becomes a copy of `key`; allocated memory is reused.
    #[inline]
    pub fn set(&mut self, key: Key<'_>) {
        self.database = key.database;
        self.bytes.clear();
        self.bytes.extend_from_slice(key.bytes);
    }
}

impl From<Key<'_>> for KeyBuf {
    fn from(key: Key<'_>) -> Self {
        Self { database: key.database, bytes: key.bytes.to_vec() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_non_empty_braces_decide_and_otherwise_the_whole_key() {
        for (key, tag) in [
            ("{a}", "a"),
            ("{user:1000}.following", "user:1000"),
            ("left{user:1000}right", "user:1000"),
            ("a-long-prefix-of-a-key-before{t}", "t"),
            ("foo{}{bar}", "foo{}{bar}"),
            ("foo{{bar}}zap", "{bar"),
            ("foo{bar}{zap}", "bar"),
            ("open{only", "open{only"),
            ("closed}{", "closed}{"),
            ("}a{b}", "b"),
            ("no braces at all", "no braces at all"),
            ("", ""),
        ] {
            assert_eq!(hash_tag(key.as_bytes()), tag.as_bytes(), "{key}");
        }
    }

    #[test]
    fn the_keys_of_a_pinned_database_have_one_tag() {
        let pinned = Databases::from_bits(0b110);
        let tag = |number, bytes| Key { database: Database::from_bits(number), bytes }.tag(pinned);
        assert_eq!([tag(1, b"a"), tag(1, b"{b}c"), tag(2, b"a")], [b"db01", b"db01", b"db02"]);
        assert_eq!([tag(0, b"a"), tag(3, b"{b}c")], [b"a", b"b"]);
        assert_eq!(pinned.to_string(), "1,2");
    }

    #[test]
    fn a_brace_is_found_wherever_it_is_and_whatever_is_around_it() {
        for length in 1..40 {
            for neighbour in [0, b'z', b'{' + 1, b'{' ^ 0x80, 0xff] {
                let mut key = vec![neighbour; length];
                assert!(!has_brace(&key), "{length} times {neighbour}");
                for at in 0..length {
                    key[at] = b'{';
                    assert!(has_brace(&key), "{at} of {length} beside {neighbour}");
                    key[at] = neighbour;
                }
            }
        }
    }
}
