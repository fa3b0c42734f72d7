//! The snapshot manifest: lists a snapshot's files and the metadata that is known only when the
//! snapshot ends.
//!
//! ```text
//! "RLSNAP-M" | format u32 | length of the file u32 | the fields of SnapshotManifest, in order | XXH3 of all before
//! ```

use ringlane_types::key::Database;
use ringlane_types::time::{Deadline, Instant};
use ringlane_types::wire::{Reader, Writer};
use xxhash_rust::xxh3::xxh3_64;

use crate::{SavedItem, SnapshotFault, check_opening};

const MAGIC: &[u8; 8] = b"RLSNAP-M";
const LENGTH_AT: usize = 12;
const DATABASES: usize = Database::COUNT_MAX;
/// Classes of idle times: two for each doubling.
pub(crate) const IDLE_CLASSES: usize = 64;
/// The approximate memory overhead of an item, besides key and value.
const ITEM_OVERHEAD_BYTES: usize = 40;

/// The manifest of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotManifest {
    /// The version of the snapshot's format.
    pub format: u32,
    /// A random id that all files of the snapshot carry.
    pub id: u64,
    /// The release that wrote the snapshot.
    pub release: String,
    /// The node that wrote the snapshot.
    pub origin: SnapshotOrigin,
    /// When the writing process started.
    pub boot: Instant,
    /// When the snapshot began.
    pub begun: Instant,
    /// When the last record was written.
    pub ended: Instant,
    /// Whether the node had stopped serving, so that the snapshot holds every acknowledged write.
    pub is_final: bool,
    /// One entry per core; never empty.
    pub files: Vec<CoreFile>,
}

/// A snapshot's source, which loading does not need. Imports and merges have the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotOrigin {
    /// The id of the node in its cluster; empty for a standalone one.
    pub node: String,
    /// The epoch of that cluster's ring.
    pub ring: u64,
    /// The seed of the public hash that assigned keys to the files.
    pub hash_seed: u64,
}

/// The manifest's entry for one core's file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoreFile {
    /// The file's length.
    pub bytes: u64,
    /// The checksum of the file's end marker.
    pub checksum: u64,
    /// The core's summary of the file.
    pub summary: CoreSummary,
}

/// The totals and state of a core after its last record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CoreSummary {
    /// The number of records.
    pub records: u64,
    /// The number of items, including those that later records delete.
    pub items: u64,
    /// Bytes of the core's memory that items and index used.
    pub memory_bytes: u64,
    /// The next CAS token that the core would have issued.
    pub next_version: u64,
    /// By the records' database number: how many of the file's first records a flush has voided.
    pub flushed: [u64; DATABASES],
    /// Maps the database number in records to the number that clients see after `SWAPDB`.
    pub shown: [Database; DATABASES],
    /// When a delayed flush is due, by client-visible database.
    pub flush_due: [Deadline; DATABASES],
    /// The recovery metadata that a cluster checks before using the records; empty if standalone.
    pub recovery_metadata: Vec<u8>,
    /// Bytes of items, by how long they were idle.
    pub(crate) idle_bytes: [u64; IDLE_CLASSES],
}

impl Default for CoreSummary {
    /// The summary of a file without records.
    fn default() -> Self {
        Self {
            records: 0,
            items: 0,
            memory_bytes: 0,
            next_version: 0,
            flushed: [0; DATABASES],
            shown: std::array::from_fn(|number| Database::from_bits(number as u8)),
            flush_due: [Deadline::NEVER; DATABASES],
            recovery_metadata: Vec::new(),
            idle_bytes: [0; IDLE_CLASSES],
        }
    }
}

impl CoreSummary {
    /// Counts the record of an item, which has `bytes` bytes of key and content.
    #[inline]
    pub fn count(&mut self, item: &SavedItem, bytes: usize) {
        self.records += 1;
        self.items += u64::from(item.is_last);
        self.idle_bytes[idle_class(item.idle_seconds)] += (bytes + ITEM_OVERHEAD_BYTES) as u64;
    }

    fn put(&self, out: &mut Vec<u8>) {
        let totals = [self.records, self.items, self.memory_bytes, self.next_version];
        let due = self.flush_due.map(Deadline::as_millis);
        for number in [&totals[..], &self.flushed, &due, &self.idle_bytes].concat() {
            out.put_u64(number);
        }
        out.put(&self.shown.map(Database::number));
        out.put_long(&self.recovery_metadata);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, SnapshotFault> {
        let [records, items, memory_bytes, next_version] = numbers(reader)?;
        let (flushed, due, idle_bytes) = (numbers(reader)?, numbers(reader)?, numbers(reader)?);
        let shown: [u8; DATABASES] = reader.array()?;
        if !Database::all().all(|database| shown.contains(&database.number())) {
            return Err(SnapshotFault::Malformed);
        }
        let (shown, flush_due) = (shown.map(Database::from_bits), due.map(Deadline::from_millis));
        Ok(Self {
            records,
            items,
            memory_bytes,
            next_version,
            flushed,
            shown,
            flush_due,
            recovery_metadata: reader.long()?.to_vec(),
            idle_bytes,
        })
    }
}

/// The class of an idle time.
#[inline]
pub(crate) fn idle_class(seconds: u32) -> usize {
    match seconds.checked_ilog2() {
        None | Some(0) => seconds as usize,
        Some(log) => (2 * log + (seconds >> (log - 1) & 1)) as usize,
    }
}

fn numbers<const N: usize>(reader: &mut Reader<'_>) -> Result<[u64; N], SnapshotFault> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = reader.u64()?;
    }
    Ok(numbers)
}

impl SnapshotManifest {
    /// Encodes the manifest file.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.put_u32(self.format);
        out.put_u32(0);
        out.put_u64(self.id);
        out.put_short(self.release.as_bytes());
        out.put_short(self.origin.node.as_bytes());
        out.put_u64(self.origin.ring);
        out.put_u64(self.origin.hash_seed);
        for time in [self.boot, self.begun, self.ended] {
            out.put_u64(time.as_millis());
        }
        out.put_u8(self.is_final.into());
        out.put_u32(self.files.len() as u32);
        for file in &self.files {
            out.put_u64(file.bytes);
            out.put_u64(file.checksum);
            file.summary.put(&mut out);
        }
        let length = (out.len() + 8) as u32;
        out[LENGTH_AT..][..4].copy_from_slice(&length.to_le_bytes());
        out.put_u64(xxh3_64(&out));
        out
    }

    /// Decodes and verifies a manifest file.
    pub fn decode(bytes: &[u8]) -> Result<Self, SnapshotFault> {
        let mut reader = Reader::new(bytes);
        let format = check_opening(&mut reader, MAGIC)?;
        if !reader.u32().is_ok_and(|length| length as usize <= bytes.len()) {
            return Err(SnapshotFault::Truncated);
        }
        let (covered, checksum) = bytes.split_last_chunk().expect("it has an opening");
        if xxh3_64(covered) != u64::from_le_bytes(*checksum) {
            return Err(SnapshotFault::Damaged(0));
        }
        let (id, release) = (reader.u64()?, reader.text()?.to_owned());
        let node = String::from_utf8_lossy(reader.short()?).into();
        let origin = SnapshotOrigin { node, ring: reader.u64()?, hash_seed: reader.u64()? };
        let [boot, begun, ended] = numbers(&mut reader)?.map(Instant::from_millis);
        let is_final = reader.u8()? != 0;
        let mut files = Vec::new();
        for _ in 0..reader.u32()? {
            let [bytes, checksum] = numbers(&mut reader)?;
            files.push(CoreFile { bytes, checksum, summary: CoreSummary::read(&mut reader)? });
        }
        if files.is_empty() || reader.left() != checksum.len() {
            return Err(SnapshotFault::Malformed);
        }
        Ok(Self { format, id, release, origin, boot, begun, ended, is_final, files })
    }

    /// Sums `of` over the snapshot's files.
    pub fn total(&self, of: impl Fn(&CoreFile) -> u64) -> u64 {
        self.files.iter().map(of).fold(0, u64::saturating_add)
    }
}
