//! The memory layout of an item in its slab chunk, and views of its key and value.
//!
//! ```text
//!  0        8          12      13      14             16
//!  +--------+----------+-------+-------+--------------+
//!  |version | accessed | key   | marks | epoch:4      |   always, 16 bytes, one u64 and two u32
//!  |  u64   |   u32    | len u8|  u8   | value len:12 |
//!  +--------+----------+-------+-------+--------------+
//!  | deadline u32 | previous u32 | next u32 |             HAS_TTL, 12 bytes: code and TTL wheel links
//!  +--------------+--------------+----------+
//!  | client flags u32 |                                   HAS_FLAGS, 4 bytes
//!  +------------------+---------------+
//!  | full value length u32 | chain u32 |                  LARGE, 8 bytes
//!  +-------------+------------+--------+-----------+
//!  | key len u16 | database:4 | type:4 | spare u8  |     EXTENDED, 4 bytes
//!  +-------------+------------+--------+-----------+
//!  | key ...               | value ...                    value elsewhere when `chain` names a record
//! ```
//!
//! A small item without TTL and flags has 16 bytes of overhead, and 28 with a TTL. Fields that most
//! items do not need are extensions. Four mark bits flag their presence, so the key's offset is one
//! table lookup. The TTL block comes first so that the wheel finds its links at a fixed offset.
//! Rejected alternatives: a fixed header (40 bytes for every item) and variable-length integers (a
//! branch per byte on the hit path).
//!
//! Strings in the first database with keys of 1 to 250 bytes have no EXTENDED block; all other
//! items do. No lookup compares databases: a key's tag differs between databases (see [`KeyHash`]),
//! so an item whose tag and key match is the right item. The type is a [`ValueType`]; the spare
//! byte is reserved for a change mark. Items of any type other than string also carry the
//! binary-key mark, so a lookup can recognise from two marks which items need a type check.
//!
//! `accessed` counts units of 8 ms and wraps after 397 days; an eviction policy that counts uses
//! owns its lowest bits (see `eviction`). The header's key length determines the kind of chunk: 1
//! to 250 an item, `KEY_LONG` an item whose key length is in its EXTENDED block, `KEY_FREE` a
//! free chunk, `KEY_STAGED` a staged item, `KEY_PIECE` a piece of a chained value. All numbers
//! are little-endian and need no alignment.

use ringlane_types::backing::is_followed_row;
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::key::{Database, Key, MEMCACHED_KEY_BYTES_MAX};
use ringlane_types::request::placeholder::is_placeholder;
use ringlane_types::request::{ItemRef, Marks};
use ringlane_types::time::Instant;
use ringlane_types::{Memory, ValueType};

mod label;

pub use label::{label, write_label};

/// Bytes of the part every item has.
pub const HEADER_BYTES: usize = 16;
/// Bytes of the TTL block.
pub const TTL_BYTES: usize = 12;
const FLAGS_BYTES: usize = 4;
const LARGE_BYTES: usize = 8;
const EXTENDED_BYTES: usize = 4;
/// Bytes before the key of an item with everything.
pub const HEAD_BYTES_MAX: usize =
    HEADER_BYTES + TTL_BYTES + FLAGS_BYTES + LARGE_BYTES + EXTENDED_BYTES;

/// The item has a TTL block. It is in the wheel unless its deadline is never.
pub const HAS_TTL: u8 = 1;
/// The item has client flags other than 0.
pub const HAS_FLAGS: u8 = 2;
/// The value is longer than [`SHORT_VALUE_MAX`] or chained.
pub const LARGE: u8 = 4;
/// The item has a block with its database, its type and the length of its key.
pub const EXTENDED: u8 = 8;
/// All marks that determine the offset of the key.
pub const EXTENSIONS: u8 = HAS_TTL | HAS_FLAGS | LARGE | EXTENDED;
/// Read since it was stored.
pub const FETCHED: u8 = Marks::FETCHED_BIT;
/// Invalidated, still served.
pub const STALE: u8 = Marks::STALE_BIT;
/// A reader has won the right to refresh it.
pub const WON: u8 = Marks::WON_BIT;
/// The key came base64-encoded; with [`EXTENDED`], the item may not be a string.
pub const BINARY_KEY: u8 = Marks::BINARY_KEY_BIT;
/// The marks of an item whose EXTENDED block may name another type than string.
const TYPED: u8 = EXTENDED | BINARY_KEY;

/// Key length of an item whose real length is in its EXTENDED block: a long key, or the empty key.
const KEY_LONG: u8 = 0;
/// Key length of a free chunk.
const KEY_FREE: u8 = 253;
/// Key length of a chunk that is being filled and not indexed.
pub const KEY_STAGED: u8 = 254;
/// Key length of a chunk that holds a part of a chained value.
const KEY_PIECE: u8 = 255;
/// Longest value whose length fits the header.
pub const SHORT_VALUE_MAX: usize = 0xfff;
/// Chain record number of a value that is not chained.
pub const NO_CHAIN: u32 = u32::MAX;

/// Offset of the key from the item's start, by the four extension bits.
const KEY_OFFSET: [u8; 16] = [16, 28, 20, 32, 24, 36, 28, 40, 20, 32, 24, 36, 28, 40, 32, 44];

const KEY_LEN_AT: usize = 12;
const MARKS_AT: usize = 13;

/// Byte offset of an item in memory.
#[inline(always)]
pub const fn offset(item: ItemRef) -> usize {
    (item.0 as usize) << 3
}

/// The item that starts at `offset`, a multiple of 8.
#[inline(always)]
pub const fn item_at(offset: usize) -> ItemRef {
    ItemRef((offset >> 3) as u32)
}

/// The access time for `now`.
#[inline(always)]
pub const fn stamp(now: Instant) -> u32 {
    (now.as_millis() >> 3) as u32
}

/// The access time of an item that has been idle for this long at `now`.
pub fn stamp_idle(now: Instant, seconds: u64) -> u32 {
    /// Half of what an access time can hold.
    const IDLE_SECONDS_MAX: u64 = 180 * 86_400;
    stamp(now).wrapping_sub(seconds.min(IDLE_SECONDS_MAX) as u32 * 125)
}

/// Whole seconds between two access times.
#[inline]
pub const fn seconds_between(earlier: u32, later: u32) -> u32 {
    later.wrapping_sub(earlier) / 125
}

/// Reads the number at the offset `at`.
#[inline(always)]
pub fn read_u32(memory: &Memory, at: usize) -> u32 {
    u32::from_le_bytes(memory[at..at + 4].try_into().expect("four bytes"))
}

/// Writes a number at the offset `at`.
#[inline(always)]
pub fn write_u32(memory: &mut Memory, at: usize, value: u32) {
    memory[at..at + 4].copy_from_slice(&value.to_le_bytes());
}

/// Compares two keys of equal length. Common lengths use two possibly overlapping words, which
/// avoids calling `memcmp`. `is_empty` decides for the length 0, which also marks long keys.
#[inline(always)]
fn are_same(one: &[u8], other: &[u8], is_empty: impl FnOnce() -> bool) -> bool {
    #[inline(always)]
    fn have_same_ends<const BYTES: usize>(one: &[u8], other: &[u8]) -> bool {
        one.first_chunk::<BYTES>() == other.first_chunk()
            && one.last_chunk::<BYTES>() == other.last_chunk()
    }
    match other.len() {
        8..=16 => have_same_ends::<8>(one, other),
        17..=32 => have_same_ends::<16>(one, other),
        4..8 => have_same_ends::<4>(one, other),
        0 => is_empty(),
        _ => one == other,
    }
}

/// The kind of a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Unused.
    Free,
    /// The start of an item.
    Item,
    /// An item whose value is still arriving.
    Staged,
    /// A further part of a long value.
    Piece,
}

/// The kind of the chunk at `item`.
#[inline]
pub fn kind(memory: &Memory, item: ItemRef) -> Kind {
    match memory[offset(item) + KEY_LEN_AT] {
        KEY_FREE => Kind::Free,
        KEY_STAGED => Kind::Staged,
        KEY_PIECE => Kind::Piece,
        _ => Kind::Item,
    }
}

/// The access time in a chunk's header, if the chunk is an item of this flush epoch.
#[inline(always)]
pub(crate) fn accessed_in(header: &[u8; HEADER_BYTES], epoch: u8) -> Option<u32> {
    let word = u64::from_le_bytes(header[8..].try_into().expect("eight bytes"));
    let is_usual = ((word >> 32) as u8) < KEY_FREE && (word >> 60) as u8 == epoch;
    is_usual.then_some(word as u32)
}

/// The fixed part of an item, loaded at once.
#[derive(Clone, Copy, Debug)]
pub struct Head {
    /// Where the item is.
    pub item: ItemRef,
    /// Orders the writes of its key.
    pub version: u64,
    /// The eviction policy's record of its use.
    pub accessed: u32,
    key_len: u8,
    /// Its status bits.
    pub marks: u8,
    length_word: u16,
}

impl Head {
    /// A placeholder header.
    pub const NONE: Self = Self {
        item: ItemRef(0),
        version: 0,
        accessed: 0,
        key_len: KEY_FREE,
        marks: 0,
        length_word: 0,
    };

    /// Reads the header of the chunk at `item`.
    #[inline(always)]
    pub fn read(memory: &Memory, item: ItemRef) -> Self {
        let at = offset(item);
        let bytes: &[u8; 16] = memory[at..at + 16].try_into().expect("sixteen bytes");
        let low = u64::from_le_bytes(bytes[..8].try_into().expect("eight bytes"));
        let high = u64::from_le_bytes(bytes[8..].try_into().expect("eight bytes"));
        Self {
            item,
            version: low,
            accessed: high as u32,
            key_len: (high >> 32) as u8,
            marks: (high >> 40) as u8,
            length_word: (high >> 48) as u16,
        }
    }

    /// Flush epoch in which the item was stored.
    #[inline(always)]
    pub const fn epoch(&self) -> u8 {
        (self.length_word >> 12) as u8
    }

    /// Whether it has a status bit of `mark`.
    #[inline(always)]
    pub const fn has(&self, mark: u8) -> bool {
        self.marks & mark != 0
    }

    /// Whether the chunk is of [`Kind::Item`].
    #[inline(always)]
    pub const fn is_item(&self) -> bool {
        self.key_len < KEY_FREE
    }

    /// Whether this is an item with a valid key length.
    pub const fn is_possible(&self) -> bool {
        self.is_item() && (self.key_len != KEY_LONG || self.has(EXTENDED))
    }

    /// The key's offset in the memory.
    #[inline(always)]
    pub const fn key_offset(&self) -> usize {
        offset(self.item) + KEY_OFFSET[(self.marks & EXTENSIONS) as usize] as usize
    }

    /// Whether the item's key is `key`, which is not longer than [`MEMCACHED_KEY_BYTES_MAX`].
    #[inline(always)]
    pub fn has_short_key(&self, memory: &Memory, key: &[u8]) -> bool {
        let at = self.key_offset();
        self.key_len as usize == key.len()
            && are_same(&memory[at..at + key.len()], key, || self.key_bytes(memory) == 0)
    }

    /// Whether the item's key is `key`.
    #[inline(always)]
    pub fn has_key(&self, memory: &Memory, key: &[u8]) -> bool {
        let own = self.key(memory);
        own.len() == key.len() && are_same(own, key, || true)
    }

    /// Length of the key.
    #[inline(always)]
    pub fn key_bytes(&self, memory: &Memory) -> usize {
        match self.key_len {
            KEY_LONG => self.extended(memory).0,
            bytes => bytes as usize,
        }
    }

    /// The key.
    #[inline(always)]
    pub fn key<'m>(&self, memory: &'m Memory) -> &'m [u8] {
        let at = self.key_offset();
        &memory[at..at + self.key_bytes(memory)]
    }

    /// Where the value starts, unless it is chained.
    #[inline(always)]
    pub fn value_offset(&self, memory: &Memory) -> usize {
        self.key_offset() + self.key_bytes(memory)
    }

    /// The value, unless it is chained.
    #[inline(always)]
    pub fn unchained_value<'m>(&self, memory: &'m Memory) -> &'m [u8] {
        let at = self.value_offset(memory);
        &memory[at..at + self.value_bytes(memory)]
    }

    /// The key with its database.
    #[inline]
    pub fn full_key<'m>(&self, memory: &'m Memory) -> Key<'m> {
        Key { database: self.database(memory), bytes: self.key(memory) }
    }

    /// The database of the key.
    #[inline]
    pub fn database(&self, memory: &Memory) -> Database {
        if self.has(EXTENDED) { self.extended(memory).1 } else { Database::FIRST }
    }

    /// Whether the value may be of a type other than string.
    #[inline(always)]
    pub const fn is_typed(&self) -> bool {
        self.marks & TYPED == TYPED
    }

    /// Whether the item may be a collection or a lease's placeholder. One comparison clears most.
    #[inline(always)]
    pub const fn needs_second_look(&self) -> bool {
        const _: () = assert!(EXTENSIONS + FETCHED < STALE && STALE < WON && WON < BINARY_KEY);
        self.marks >= STALE && self.has(EXTENDED | STALE | WON)
    }

    /// Whether the item is a lease's [placeholder](ringlane_types::request::placeholder).
    pub fn is_placeholder(&self, memory: &Memory) -> bool {
        is_placeholder(self.marks, self.flags(memory), self.value_bytes(memory))
    }

    /// Whether the item is a placeholder for a value that someone is fetching.
    pub fn is_lease(&self, memory: &Memory) -> bool {
        !self.has(STALE) && self.is_placeholder(memory)
    }

    /// Whether the item is a row of the mode `follow`.
    pub fn is_followed_row(&self, memory: &Memory) -> bool {
        is_followed_row(self.marks, self.flags(memory))
    }

    /// The type of its value.
    pub fn value_type(&self, memory: &Memory) -> ValueType {
        if !self.is_typed() {
            return ValueType::String;
        }
        ValueType::from_bits(
            (read_u32(memory, self.key_offset() - EXTENDED_BYTES) >> 20) as u8 & 0xf,
        )
    }

    /// Recomputes the hash of the key.
    #[inline(always)]
    pub fn hash(&self, memory: &Memory, secret: &HashSecret) -> KeyHash {
        if self.has(EXTENDED) {
            return KeyHash::of_key(self.full_key(memory), secret);
        }
        let at = self.key_offset();
        KeyHash::of(&memory[at..at + self.key_len as usize], secret)
    }

    /// Key length and database from the EXTENDED block.
    #[inline(always)]
    fn extended(&self, memory: &Memory) -> (usize, Database) {
        debug_assert!(self.has(EXTENDED));
        let word = read_u32(memory, self.key_offset() - EXTENDED_BYTES);
        (word as u16 as usize, Database::from_bits((word >> 16) as u8))
    }

    const fn large_at(&self) -> usize {
        offset(self.item) + KEY_OFFSET[(self.marks & 3) as usize] as usize
    }

    /// Length of the whole value.
    #[inline(always)]
    pub fn value_bytes(&self, memory: &Memory) -> usize {
        if self.has(LARGE) {
            read_u32(memory, self.large_at()) as usize
        } else {
            self.length_word as usize & SHORT_VALUE_MAX
        }
    }

    /// Number of the record that lists a chained value's pieces.
    #[inline(always)]
    pub fn chain(&self, memory: &Memory) -> Option<u32> {
        if !self.has(LARGE) {
            return None;
        }
        let chain = read_u32(memory, self.large_at() + 4);
        (chain != NO_CHAIN).then_some(chain)
    }

    /// Client flags.
    #[inline(always)]
    pub fn flags(&self, memory: &Memory) -> u32 {
        if !self.has(HAS_FLAGS) {
            return 0;
        }
        let ttl = if self.has(HAS_TTL) { TTL_BYTES } else { 0 };
        read_u32(memory, offset(self.item) + HEADER_BYTES + ttl)
    }

    /// The deadline's code; only with [`HAS_TTL`].
    #[inline(always)]
    pub fn deadline_code(&self, memory: &Memory) -> u32 {
        read_u32(memory, offset(self.item) + HEADER_BYTES)
    }

    /// Which extensions the item has and how long its parts are.
    #[inline(always)]
    pub fn shape(&self, memory: &Memory) -> Shape {
        self.shape_of(self.key_bytes(memory), memory)
    }

    /// Like `shape`, with a known key length.
    #[inline(always)]
    pub fn shape_of(&self, key_bytes: usize, memory: &Memory) -> Shape {
        Shape {
            key_bytes,
            value_bytes: self.value_bytes(memory),
            extensions: self.marks & (HAS_TTL | HAS_FLAGS | EXTENDED),
            chained: self.chain(memory).is_some(),
        }
    }
}

/// The extensions of an item and the lengths of its parts: enough to compute all offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shape {
    /// The key's length.
    pub key_bytes: usize,
    /// The value's length.
    pub value_bytes: usize,
    /// [`HAS_TTL`], [`HAS_FLAGS`] and [`EXTENDED`].
    pub extensions: u8,
    /// Whether the value lies in pieces.
    pub chained: bool,
}

impl Shape {
    /// Whether the item has this optional field.
    #[inline(always)]
    pub const fn has(&self, extension: u8) -> bool {
        self.extensions & extension != 0
    }

    /// This shape with a TTL block.
    #[inline(always)]
    pub const fn with_ttl(self) -> Self {
        Self { extensions: self.extensions | HAS_TTL, ..self }
    }

    const fn large(&self) -> bool {
        self.chained || self.value_bytes > SHORT_VALUE_MAX
    }

    const fn extension_marks(&self) -> u8 {
        self.extensions | if self.large() { LARGE } else { 0 }
    }

    /// Offset of the key from the item's start.
    pub const fn key_offset(&self) -> usize {
        KEY_OFFSET[self.extension_marks() as usize] as usize
    }

    /// Bytes of the item in its own chunk: all of it, or for a chained item all except the value.
    pub const fn chunk_bytes(&self) -> usize {
        self.key_offset() + self.key_bytes + if self.chained { 0 } else { self.value_bytes }
    }

    /// Bytes of the whole item.
    pub const fn item_bytes(&self) -> usize {
        self.key_offset() + self.key_bytes + self.value_bytes
    }

    /// The key length in the header.
    #[inline]
    pub const fn key_len(&self) -> u8 {
        let is_long = self.has(EXTENDED) && self.key_bytes > MEMCACHED_KEY_BYTES_MAX;
        if is_long { KEY_LONG } else { self.key_bytes as u8 }
    }

    /// Writes everything except key, value and EXTENDED block ([`write_extended`]) into the chunk at
    /// `item`. The TTL block starts unlinked with `code`.
    #[allow(clippy::too_many_arguments)]
    #[inline(always)]
    pub fn write(
        &self,
        memory: &mut Memory,
        item: ItemRef,
        version: u64,
        accessed: u32,
        key_len: u8,
        marks: u8,
        epoch: u8,
        flags: u32,
        code: u32,
        chain: u32,
    ) {
        let at = offset(item);
        let marks = marks & !EXTENSIONS | self.extension_marks();
        let short = if self.large() { 0 } else { self.value_bytes as u64 };
        let high = accessed as u64
            | (key_len as u64) << 32
            | (marks as u64) << 40
            | (short | (epoch as u64) << 12) << 48;
        memory[at..at + 8].copy_from_slice(&version.to_le_bytes());
        memory[at + 8..at + 16].copy_from_slice(&high.to_le_bytes());
        let mut next = at + HEADER_BYTES;
        if self.has(HAS_TTL) {
            write_u32(memory, next, code);
            write_u32(memory, next + 4, 0);
            write_u32(memory, next + 8, 0);
            next += TTL_BYTES;
        }
        if self.has(HAS_FLAGS) {
            write_u32(memory, next, flags);
            next += FLAGS_BYTES;
        }
        if self.large() {
            write_u32(memory, next, self.value_bytes as u32);
            write_u32(memory, next + 4, chain);
            next += LARGE_BYTES;
        }
        let extended = if self.has(EXTENDED) { EXTENDED_BYTES } else { 0 };
        debug_assert_eq!(next + extended - at, self.key_offset());
    }
}

/// [`EXTENDED`] if an item under such a key has that block.
#[inline]
pub const fn extended_mark(database: Database, key_bytes: usize) -> u8 {
    let is_extended =
        database.number() != 0 || key_bytes.wrapping_sub(1) >= MEMCACHED_KEY_BYTES_MAX;
    if is_extended { EXTENDED } else { 0 }
}

/// Writes the EXTENDED block, which ends at `key_at`, of a string under `key`.
#[cold]
pub fn write_extended(memory: &mut Memory, key_at: usize, key: Key<'_>) {
    let word = key.len() as u32 | u32::from(key.database.number()) << 16;
    write_u32(memory, key_at - EXTENDED_BYTES, word);
}

/// Writes the EXTENDED block, which ends at `key_at`, of a value of any type under `key`.
pub fn write_typed(memory: &mut Memory, key_at: usize, key: Key<'_>, value_type: ValueType) {
    let database = u32::from(key.database.number());
    let word = key.len() as u32 | database << 16 | (value_type as u32) << 20;
    write_u32(memory, key_at - EXTENDED_BYTES, word);
}

/// Changes the length of a chained value.
pub fn set_large_bytes(memory: &mut Memory, head: &Head, value_bytes: u32) {
    write_u32(memory, head.large_at(), value_bytes);
}

/// Changes the length of a value that stays on its side of [`SHORT_VALUE_MAX`].
pub fn set_value_bytes(memory: &mut Memory, item: ItemRef, value_bytes: usize) {
    let head = Head::read(memory, item);
    debug_assert_eq!(head.has(LARGE), value_bytes > SHORT_VALUE_MAX);
    if head.has(LARGE) {
        write_u32(memory, head.large_at(), value_bytes as u32);
    } else {
        let word = head.length_word & !(SHORT_VALUE_MAX as u16) | value_bytes as u16;
        let at = offset(item) + 14;
        memory[at..at + 2].copy_from_slice(&word.to_le_bytes());
    }
}

/// Changes the flush epoch.
pub fn set_epoch(memory: &mut Memory, item: ItemRef, epoch: u8) {
    let at = offset(item) + 15;
    memory[at] = memory[at] & 0x0f | epoch << 4;
}

/// Sets [`Head::version`].
pub fn set_version(memory: &mut Memory, item: ItemRef, version: u64) {
    let at = offset(item);
    memory[at..at + 8].copy_from_slice(&version.to_le_bytes());
}

/// Sets [`Head::accessed`].
#[inline(always)]
pub fn set_accessed(memory: &mut Memory, item: ItemRef, accessed: u32) {
    write_u32(memory, offset(item) + 8, accessed);
}

/// Writes what a use of an item changes.
#[inline(always)]
pub fn set_used(memory: &mut Memory, item: ItemRef, accessed: u32, marks: u8) {
    let at = offset(item) + 8;
    let bytes: &mut [u8; 6] = (&mut memory[at..at + 6]).try_into().expect("six bytes");
    bytes[..4].copy_from_slice(&accessed.to_le_bytes());
    bytes[MARKS_AT - 8] = marks;
}

/// Sets [`Head::marks`].
#[inline(always)]
pub fn set_marks(memory: &mut Memory, item: ItemRef, marks: u8) {
    memory[offset(item) + MARKS_AT] = marks;
}

/// Marks a chunk as being filled, which nothing may touch.
pub fn write_staged(memory: &mut Memory, chunk: ItemRef) {
    memory[offset(chunk) + KEY_LEN_AT] = KEY_STAGED;
}

/// The deadline's code; only with [`HAS_TTL`].
pub fn deadline_code(memory: &Memory, item: ItemRef) -> u32 {
    read_u32(memory, offset(item) + HEADER_BYTES)
}

/// Sets the encoded expiry time.
pub fn set_deadline_code(memory: &mut Memory, item: ItemRef, code: u32) {
    write_u32(memory, offset(item) + HEADER_BYTES, code);
}

/// The wheel link before the item; only with [`HAS_TTL`].
pub fn previous(memory: &Memory, item: ItemRef) -> u32 {
    read_u32(memory, offset(item) + HEADER_BYTES + 4)
}

/// The wheel link after the item; only with [`HAS_TTL`].
pub fn next(memory: &Memory, item: ItemRef) -> u32 {
    read_u32(memory, offset(item) + HEADER_BYTES + 8)
}

/// Sets the link to the previous item of the wheel's slot.
pub fn set_previous(memory: &mut Memory, item: ItemRef, link: u32) {
    write_u32(memory, offset(item) + HEADER_BYTES + 4, link);
}

/// Sets the link to the next item of the wheel's slot.
pub fn set_next(memory: &mut Memory, item: ItemRef, link: u32) {
    write_u32(memory, offset(item) + HEADER_BYTES + 8, link);
}

/// Marks a chunk as free and links it to the next free one of its page.
pub fn write_free(memory: &mut Memory, chunk: ItemRef, next_free: u32) {
    write_u32(memory, offset(chunk), next_free);
    memory[offset(chunk) + KEY_LEN_AT] = KEY_FREE;
}

/// The next free chunk after a free one; 0 for none.
pub fn next_free(memory: &Memory, chunk: ItemRef) -> u32 {
    read_u32(memory, offset(chunk))
}

/// Marks a chunk as part of the value of the item at `head`; `ItemRef(0)` while that item is under
/// construction.
pub fn write_piece(memory: &mut Memory, chunk: ItemRef, head: ItemRef) {
    write_u32(memory, offset(chunk), head.0);
    memory[offset(chunk) + KEY_LEN_AT] = KEY_PIECE;
}

/// The item a piece belongs to.
pub fn piece_head(memory: &Memory, chunk: ItemRef) -> ItemRef {
    ItemRef(read_u32(memory, offset(chunk)))
}

/// Bytes before the value part in a piece of a chained value.
pub const PIECE_HEADER_BYTES: usize = 16;

#[cfg(test)]
mod tests;
