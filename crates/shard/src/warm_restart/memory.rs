//! The handle to a shard's memory-mapped region before a warm restart, and the format and layout
//! checks that decide whether the new process can read the items in that region.

use std::fmt;

use crate::MEMORY_BYTES_MAX;
use crate::versions::tombstone::TABLE_BYTES_RANGE;
use ringlane_memory::classes::ClassTable;
use ringlane_memory::region::Region;
use ringlane_memory::restart_metadata::{RestartMetadata, Word};
use ringlane_memory::slab::Slab;
use ringlane_types::DatabaseMap;
use ringlane_types::hash::{HashSecret, KeyHash, core_of};
use ringlane_types::key::Database;
use ringlane_types::time::{Deadline, Instant};

/// The format version of everything needed to read the items in persistent memory: restart
/// metadata, buckets, headers, labels, deadline codes and collection elements. A release that
/// changes any of these must raise the version; a test detects such changes.
///
/// Memory of an earlier version is valid as a later one. Version 3 adds the contents of snapshot
/// format 3, version 4 the compact forms of collections and streams, and the [annex](PersistentMemory::set_annex), and
/// version 5 the contents of snapshot format 4.
pub const MEMORY_FORMAT: u32 = 5;
/// The version of the further state needed to reuse items in place: the summary, the slots of the
/// TTL wheel, the hashes of elements, the bits of eviction policies.
const STATE_VERSION: u64 = 1;
/// Consecutive processes that may fail before verifying inherited memory.
const DOUBTS_MAX: u64 = 3;

/// A number that differs between releases that would place the same items differently. It covers
/// slab classes and key hashes automatically.
pub fn memory_layout() -> u64 {
    let secret = HashSecret::of_seed(STATE_VERSION);
    let mut facts = Vec::new();
    for (shift, is_coarse) in (16..=20).flat_map(|shift| [(shift, false), (shift, true)]) {
        let table = ClassTable::new(1 << shift, is_coarse);
        facts.extend((0..table.count()).map(|class| table.chunk_bytes(class as u8) as u64));
    }
    let key: Vec<u8> = (0..600).map(|at| (at % 251) as u8).collect();
    for key in [3, 7, 16, 40, 130, 600].map(|bytes| &key[..bytes]) {
        let hash = KeyHash::of(key, &secret).in_database(Database::from_bits(5));
        facts.extend(
            [hash.tag().into(), hash.bucket_bits(), core_of(key, 1, u32::MAX)].map(u64::from),
        );
    }
    let bytes: Vec<u8> = facts.iter().flat_map(|fact| fact.to_le_bytes()).collect();
    KeyHash::of(&bytes, &secret).to_bits()
}

/// Why the items in a memory are not taken over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryLoss {
    /// The process died in the middle of a change.
    Caught,
    /// The memory is inconsistent.
    Damaged,
    /// Several processes failed before verifying it.
    Doubted,
    /// The memory is sound, but another shard's is not, and all were needed.
    Forsaken,
}

impl fmt::Display for MemoryLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Caught => write!(f, "was in the middle of a write when the process died"),
            Self::Damaged => write!(f, "is damaged"),
            Self::Forsaken => write!(f, "is unusable without the other shards"),
            Self::Doubted => {
                write!(f, "was still unverified after {DOUBTS_MAX} processes failed")
            }
        }
    }
}

/// A node's database state, besides the items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseNotes {
    /// Which databases are swapped.
    pub places: DatabaseMap,
    /// When a flush is due in each.
    pub flush_due: [Option<Instant>; Database::COUNT_MAX],
}

impl DatabaseNotes {
    /// Zeroes stand for the default, and each word makes sense on its own.
    pub(super) fn write(&self, restart_metadata: &mut RestartMetadata) {
        let moved = |it: Database| u64::from(self.places.stored(it).number() ^ it.number());
        restart_metadata
            .set(Word::Databases, Database::all().map(|it| moved(it) << (4 * it.index())).sum());
        for (number, due) in self.flush_due.iter().enumerate() {
            restart_metadata.set_nth(
                Word::FlushDue,
                number,
                !due.map_or(Deadline::NEVER, Deadline::at).as_millis(),
            );
        }
    }

    fn read(restart_metadata: &RestartMetadata) -> Self {
        let mut places = DatabaseMap::default();
        for database in Database::all() {
            let moved =
                (restart_metadata.get(Word::Databases) >> (4 * database.index())) as u8 & 0xf;
            places.swap([database, places.shown(Database::from_bits(database.number() ^ moved))]);
        }
        let due = |number| {
            Some(restart_metadata.get_nth(Word::FlushDue, number)).filter(|word| *word != 0)
        };
        let flush_due = std::array::from_fn(|number| Some(Instant::from_millis(!due(number)?)));
        Self { places, flush_due }
    }
}

/// The memory of one shard: zeroes, or what another process has left.
pub struct PersistentMemory {
    pub(super) items: Region,
    pub(super) restart_metadata: Box<RestartMetadata>,
    pub(super) is_forsaken: bool,
}

impl PersistentMemory {
    /// Returns the lengths of the two regions for a shard that has a limit of `memory_bytes`, can
    /// grow to `capacity_bytes`, and optionally has tombstones.
    pub fn sizes(
        memory_bytes: u64,
        capacity_bytes: u64,
        tombstone_bytes: Option<u64>,
    ) -> [usize; 2] {
        let (pages, bytes) = Slab::extent(memory_bytes, capacity_bytes.min(MEMORY_BYTES_MAX));
        let (least, most) = TABLE_BYTES_RANGE;
        let tombstone_bytes = tombstone_bytes.map_or(0, |bytes| bytes.clamp(least, most));
        [bytes, RestartMetadata::bytes_for(pages, tombstone_bytes as usize)]
    }

    /// Wraps regions of those lengths. `None` if they are too short for any shard.
    pub fn new([items, restart_metadata]: [Region; 2]) -> Option<Self> {
        let fits = restart_metadata.len() >= RestartMetadata::bytes_for(0, 0);
        fits.then(|| Self {
            items,
            restart_metadata: Box::new(RestartMetadata::new(restart_metadata)),
            is_forsaken: false,
        })
    }

    /// Adds a region for recovery metadata that is too long for its usual place.
    pub fn set_annex(&mut self, annex: Region) {
        self.restart_metadata.annex = Some(annex);
    }

    /// Checks the metadata, without reading any item.
    ///
    /// # Errors
    /// Why the items cannot be taken over.
    pub fn check(&self) -> Result<(), MemoryLoss> {
        match self.restart_metadata.get(Word::Settled) {
            0 => Err(MemoryLoss::Caught),
            _ if self.restart_metadata.get(Word::Doubts) >= DOUBTS_MAX => Err(MemoryLoss::Doubted),
            1 if self.is_forsaken => Err(MemoryLoss::Forsaken),
            1 if self.restart_metadata.describes(self.items.len()) => Ok(()),
            _ => Err(MemoryLoss::Damaged),
        }
    }

    /// Whether its process died [amid a pipeline](crate::Shard::set_amid_pipeline).
    pub fn was_amid_pipeline(&self) -> bool {
        self.restart_metadata.get(Word::AmidPipeline) != 0
    }

    /// Whether the items may have distant expiry times that the memory holds only approximately.
    pub fn has_inexact_expiry(&self) -> bool {
        self.restart_metadata.get(Word::HasInexactExpiry) != 0
    }

    /// Marks the memory as caught in a change that also involved other shards.
    pub fn condemn(&mut self) {
        self.restart_metadata.unsettle();
    }

    /// Marks the items to be dropped even if sound.
    pub fn forsake(&mut self) {
        self.is_forsaken = true;
    }

    /// Whether its process has stopped gracefully.
    pub fn was_closed(&self) -> bool {
        self.check().is_ok() && self.restart_metadata.get(Word::Closed) == 1
    }

    /// The time of its last turn.
    pub fn seen(&self) -> Instant {
        Instant::from_millis(self.restart_metadata.get(Word::Seen))
    }

    /// The data saved by [`Shard::keep_notes`](crate::Shard::keep_notes), even if items are lost.
    pub fn notes(&self) -> DatabaseNotes {
        DatabaseNotes::read(&self.restart_metadata)
    }

    /// The highest tombstone version ever stored, even if the items are lost; 0 if there was none.
    pub fn newest_tombstone(&self) -> u64 {
        let newest = |half| self.restart_metadata.get_nth(Word::TombstonesNewest, half);
        newest(0).max(newest(1))
    }

    /// The data saved by [`Shard::keep_recovery_metadata`](crate::Shard::keep_recovery_metadata).
    pub fn recovery_metadata(&self) -> &[u8] {
        self.restart_metadata.recovery_metadata()
    }
}
