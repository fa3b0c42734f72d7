//! File format of a write-ahead log segment: a header (the *opening*), followed by batches of
//! complete records.
//!
//! ```text
//! "RLJOURNL" | format u32 | number u64 | salt u64 | snapshot u64 | created u64 | previous bytes u64 | is start u8 | XXH3
//! for each batch: "RLJB" | is whole u32 | length u64 | synced u64 | XXH3 of the records | XXH3 of these | records
//! ```
//!
//! The checksum of a batch header is seeded with the salt and the file offset, so a batch is valid
//! only at its own position. Neither stale blocks of an older file nor a value that looks like a
//! batch can be mistaken for a batch. `synced` is the length of the file that was on disk when the
//! batch was built. Recovery uses it to distinguish corruption from the torn tail that a crash
//! leaves.

use std::io::{self, Read, Seek, SeekFrom};

use ringlane_types::time::Instant;
use ringlane_types::wire::{CodecError, Reader, SliceWriter, Writer};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{FORMAT_VERSION, FORMAT_VERSION_MIN, JournalFault, JournalRecord};

const MAGIC: &[u8; 8] = b"RLJOURNL";
const BATCH_MAGIC: &[u8; 4] = b"RLJB";
/// The length of a segment without records.
pub const OPENING_BYTES: u64 = 61;
pub(crate) const HEAD_BYTES: usize = 40;
/// The chunk size when searching for a batch header.
const SEARCHED_BYTES: u64 = 1 << 20;

/// A segment's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Opening {
    pub(crate) format: u32,
    pub(crate) number: u64,
    pub(crate) salt: u64,
    /// The snapshot that covers all earlier segments; 0 for none.
    pub(crate) snapshot: u64,
    pub(crate) created: Instant,
    /// The previous segment is whole up to at least this length.
    pub(crate) previous_bytes: u64,
    /// This is the first segment of a process.
    pub(crate) is_start: bool,
}

/// The head of a batch.
#[derive(Clone, Copy, Debug)]
struct Head {
    is_whole: bool,
    length: u64,
    synced: u64,
    checksum: u64,
}

impl Opening {
    /// Whether the segment's record with this `index` can change the keys that clients see. After a
    /// rotation, the writer begins with a turn that only repeats the layout.
    pub(crate) fn is_change(self, index: u64, record: &JournalRecord<'_>) -> bool {
        use JournalRecord::{Clear, Drop, Flush, Key, Layout, Libraries, Mark, Patch, Turn};
        match record {
            Key(..) | Flush(..) | Clear | Drop(_) => true,
            Layout(_) => self.is_start || index > 1,
            Turn { .. } | Mark(_) | Patch { .. } | Libraries { .. } => false,
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = MAGIC.to_vec();
        out.put_u32(self.format);
        let created = self.created.as_millis();
        for field in [self.number, self.salt, self.snapshot, created, self.previous_bytes] {
            out.put_u64(field);
        }
        out.put_u8(self.is_start.into());
        out.put_u64(xxh3_64(&out));
        out
    }

    /// Reads the opening of the segment `number`. Later formats keep its first two fields and its last one.
    pub(crate) fn read(
        input: &mut impl Read,
        number: u64,
    ) -> io::Result<Result<Self, JournalFault>> {
        let mut bytes = Vec::new();
        input.take(OPENING_BYTES).read_to_end(&mut bytes)?;
        let damaged = JournalFault::Damaged { segment: number, at: 0 };
        Ok(match Self::decode(&bytes) {
            Ok(Self { format, .. }) if !(FORMAT_VERSION_MIN..=FORMAT_VERSION).contains(&format) => {
                Err(JournalFault::OtherFormat { segment: number, format })
            }
            Ok(opening) if opening.number == number => Ok(opening),
            _ => Err(damaged),
        })
    }

    fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(bytes);
        let (magic, format) = (reader.array()?, reader.u32()?);
        let opening = Self {
            format,
            number: reader.u64()?,
            salt: reader.u64()?,
            snapshot: reader.u64()?,
            created: Instant::from_millis(reader.u64()?),
            previous_bytes: reader.u64()?,
            is_start: reader.u8()? != 0,
        };
        let is_sound = reader.u64()? == xxh3_64(&bytes[..bytes.len() - 8]) && magic == *MAGIC;
        if is_sound { Ok(opening) } else { Err(CodecError::Unknown) }
    }

    /// Fills in the header of a batch at `offset`, when the segment is synced up to `synced`.
    pub(crate) fn seal_batch(
        &self,
        (offset, synced): (u64, u64),
        is_whole: bool,
        batch: &mut [u8],
    ) {
        let (head, records) = batch.split_at_mut(HEAD_BYTES);
        let (fields, seal) = head.split_at_mut(HEAD_BYTES - 8);
        let mut out = SliceWriter::new(fields);
        out.put(BATCH_MAGIC);
        out.put_u32(is_whole.into());
        for field in [records.len() as u64, synced, xxh3_64(records)] {
            out.put_u64(field);
        }
        out.finish();
        let mut out = SliceWriter::new(seal);
        out.put_u64(xxh3_64_with_seed(fields, self.salt ^ offset));
        out.finish();
    }

    fn head(&self, bytes: &[u8], offset: u64) -> Option<Head> {
        let mut reader = Reader::new(bytes.strip_prefix(BATCH_MAGIC)?);
        let is_whole = reader.u32().ok()? != 0;
        let mut field = || reader.u64().ok();
        let head = Head { is_whole, length: field()?, synced: field()?, checksum: field()? };
        let seal = field()?;
        (seal == xxh3_64_with_seed(&bytes[..HEAD_BYTES - 8], self.salt ^ offset)).then_some(head)
    }
}

/// Reads the batches of a segment, up to the first invalid batch.
pub(crate) struct Batches<R> {
    input: R,
    opening: Opening,
    /// The end of the last valid batch.
    pub(crate) offset: u64,
    records: Vec<u8>,
}

impl<R: Read + Seek> Batches<R> {
    pub(crate) fn new(mut input: R, opening: Opening) -> io::Result<Self> {
        input.seek(SeekFrom::Start(OPENING_BYTES))?;
        Ok(Self { input, opening, offset: OPENING_BYTES, records: Vec::new() })
    }

    /// Returns the next batch's records, and whether the batch ends at a whole position.
    pub(crate) fn next_batch(&mut self) -> io::Result<Option<(&[u8], bool)>> {
        self.fill(HEAD_BYTES as u64)?;
        let Some(head) = self.opening.head(&self.records, self.offset) else { return Ok(None) };
        self.fill(head.length)?;
        if self.records.len() as u64 != head.length || xxh3_64(&self.records) != head.checksum {
            return Ok(None);
        }
        self.offset += HEAD_BYTES as u64 + head.length;
        Ok(Some((&self.records, head.is_whole)))
    }

    /// Whether a later batch header proves that data beyond the last valid batch was synced.
    pub(crate) fn was_more_synced(&mut self) -> io::Result<bool> {
        for from in (self.offset..).step_by(SEARCHED_BYTES as usize) {
            self.input.seek(SeekFrom::Start(from))?;
            self.fill(SEARCHED_BYTES + HEAD_BYTES as u64)?;
            let places = self.records.windows(HEAD_BYTES).zip(from..);
            let mut heads = places.filter_map(|(bytes, offset)| self.opening.head(bytes, offset));
            if heads.any(|head| head.synced > self.offset) {
                return Ok(true);
            }
            if self.records.len() as u64 <= SEARCHED_BYTES {
                break;
            }
        }
        Ok(false)
    }

    /// Reads up to `bytes`. The buffer grows only with data read, so a false length is harmless.
    fn fill(&mut self, bytes: u64) -> io::Result<()> {
        self.records.clear();
        self.input.by_ref().take(bytes).read_to_end(&mut self.records).map(drop)
    }
}
