//! Format of one core's snapshot file: batches of complete records, followed by an end marker.
//!
//! ```text
//! "RLSNAP-C" | format u32 | id of the snapshot u64 | core u32
//! for each batch: stored bytes u64 | bytes of its records u64 | XXH3 of what is stored | XXH3 of these three | stored
//! a batch of no bytes
//! ```
//!
//! A batch whose two lengths differ is an LZ4 block. The checksum of each batch header is seeded
//! with the checksum of the previous header, so batches cannot be omitted or swapped. The last
//! checksum, which the manifest repeats, covers the whole file. A length is trusted only after its
//! checksum has been verified.

use std::io::{self, Read, Write};

use ringlane_types::wire::{Reader, Writer};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{CoreFile, CoreSummary, FORMAT_VERSION, SavedRecords, SnapshotFault, check_opening};

const MAGIC: &[u8; 8] = b"RLSNAP-C";
const OPENING_BYTES: usize = 24;
const HEAD_BYTES: usize = 32;
/// The maximum expansion factor of an LZ4 block.
const EXPANSION_MAX: u64 = 255;

/// How batches are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SnapshotCompression {
    /// Uncompressed.
    #[default]
    None,
    /// Compressed with LZ4, where that makes a batch shorter.
    Lz4,
}

impl SnapshotCompression {
    /// The name of the compression method.
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Lz4 => "lz4",
        }
    }
}

fn opening(format: u32, id: u64, core: u32) -> Vec<u8> {
    let mut bytes = MAGIC.to_vec();
    bytes.put_u32(format);
    bytes.put_u64(id);
    bytes.put_u32(core);
    bytes
}

/// Writes the file of a core.
#[derive(Debug)]
pub struct BatchWriter<W> {
    out: W,
    compression: SnapshotCompression,
    compressed: Vec<u8>,
    checksum: u64,
    bytes: u64,
}

impl<W: Write> BatchWriter<W> {
    /// Begins the file of `core` in the snapshot `id`.
    pub fn new(out: W, id: u64, core: u32, compression: SnapshotCompression) -> io::Result<Self> {
        Self::with_format(FORMAT_VERSION, out, id, core, compression)
    }

    /// Like [`Self::new`], for records that are valid in this version of the format.
    pub fn with_format(
        format: u32,
        mut out: W,
        id: u64,
        core: u32,
        compression: SnapshotCompression,
    ) -> io::Result<Self> {
        let opening = opening(format, id, core);
        out.write_all(&opening)?;
        let (checksum, bytes) = (xxh3_64(&opening), OPENING_BYTES as u64);
        Ok(Self { out, compression, compressed: Vec::new(), checksum, bytes })
    }

    /// Adds whole records. Returns by how many bytes the file has grown.
    pub fn write(&mut self, records: &[u8]) -> io::Result<u64> {
        if records.is_empty() { Ok(0) } else { self.write_batch(records) }
    }

    /// The underlying writer.
    pub fn out(&self) -> &W {
        &self.out
    }

    /// The underlying writer, mutably.
    pub fn out_mut(&mut self) -> &mut W {
        &mut self.out
    }

    /// Adds the end marker. Returns the file's manifest entry.
    pub fn finish(&mut self, summary: CoreSummary) -> io::Result<CoreFile> {
        self.write_batch(&[])?;
        Ok(CoreFile { bytes: self.bytes, checksum: self.checksum, summary })
    }

    fn write_batch(&mut self, records: &[u8]) -> io::Result<u64> {
        let mut stored = records;
        if self.compression == SnapshotCompression::Lz4 {
            self.compressed.resize(lz4_flex::block::get_maximum_output_size(records.len()), 0);
            match lz4_flex::block::compress_into(records, &mut self.compressed) {
                Ok(bytes) if bytes < records.len() => stored = &self.compressed[..bytes],
                _ => {}
            }
        }
        let mut head = Vec::with_capacity(HEAD_BYTES);
        head.put_u64(stored.len() as u64);
        head.put_u64(records.len() as u64);
        head.put_u64(xxh3_64(stored));
        self.checksum = xxh3_64_with_seed(&head, self.checksum);
        head.put_u64(self.checksum);
        self.out.write_all(&head)?;
        self.out.write_all(stored)?;
        let grown = (HEAD_BYTES + stored.len()) as u64;
        self.bytes += grown;
        Ok(grown)
    }
}

/// Reads a core's file. Each batch is verified, but completeness is known only at the end.
#[derive(Debug)]
pub struct BatchReader<R> {
    input: R,
    /// Length and last checksum, by the manifest.
    expected: (u64, u64),
    stored: Vec<u8>,
    expanded: Vec<u8>,
    checksum: u64,
    position: u64,
}

impl<R: Read> BatchReader<R> {
    /// Opens the file of `core` in the snapshot `id`, to be checked against the entry `file`.
    pub fn new(mut input: R, id: u64, core: u32, file: &CoreFile) -> Result<Self, SnapshotFault> {
        let mut found = [0; OPENING_BYTES];
        input.read_exact(&mut found)?;
        let format = check_opening(&mut Reader::new(&found), MAGIC)?;
        if found[..] != opening(format, id, core) {
            return Err(SnapshotFault::Misplaced);
        }
        Ok(Self {
            input,
            expected: (file.bytes, file.checksum),
            stored: Vec::new(),
            expanded: Vec::new(),
            checksum: xxh3_64(&found),
            position: OPENING_BYTES as u64,
        })
    }

    /// Bytes of the file that have been read.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// The records of the next batch; `None` at the end of a whole file.
    pub fn next_batch(&mut self) -> Result<Option<SavedRecords<'_>>, SnapshotFault> {
        let damaged = SnapshotFault::Damaged(self.position);
        let mut head = [0; HEAD_BYTES];
        self.input.read_exact(&mut head)?;
        let mut fields = Reader::new(&head);
        let (stored, expanded, checksum) = (fields.u64()?, fields.u64()?, fields.u64()?);
        self.checksum = xxh3_64_with_seed(&head[..HEAD_BYTES - 8], self.checksum);
        if fields.u64()? != self.checksum {
            return Err(damaged);
        }
        self.position += HEAD_BYTES as u64;
        if expanded == 0 {
            return self.check_end().map(|()| None);
        }
        // The buffer grows only with data read, so a false length is harmless.
        self.stored.clear();
        if (self.input.by_ref().take(stored).read_to_end(&mut self.stored)? as u64) < stored {
            return Err(SnapshotFault::Truncated);
        }
        self.position += stored;
        if xxh3_64(&self.stored) != checksum {
            return Err(damaged);
        }
        if stored == expanded {
            return Ok(Some(SavedRecords::new(&self.stored)));
        }
        if expanded > stored * EXPANSION_MAX {
            return Err(SnapshotFault::Malformed);
        }
        self.expanded.resize(expanded as usize, 0);
        match lz4_flex::block::decompress_into(&self.stored, &mut self.expanded) {
            Ok(bytes) if bytes as u64 == expanded => Ok(Some(SavedRecords::new(&self.expanded))),
            _ => Err(SnapshotFault::Malformed),
        }
    }

    fn check_end(&mut self) -> Result<(), SnapshotFault> {
        let has_more = self.input.by_ref().take(1).read_to_end(&mut Vec::new())? > 0;
        if has_more || (self.position, self.checksum) != self.expected {
            return Err(SnapshotFault::Misplaced);
        }
        Ok(())
    }
}
