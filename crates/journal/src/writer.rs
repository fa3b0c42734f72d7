//! The writer: turns groups of records into batches, and knows how far they are safe.
//!
//! It keeps what it has written until that is synced. A kernel that fails to write a page drops it and reports the
//! next sync as a success, so after any error the same bytes are written to the same place again.

use std::io;

use ringlane_types::time::Instant;

use crate::segment::{OPENING_BYTES, Opening};
use crate::{JournalDisk, JournalGroup, JournalRecovery};

/// Capacity that stays when there is little to write.
const KEPT_BYTES: usize = 1 << 20;

/// What a new segment is given.
#[derive(Clone, Copy, Debug)]
pub struct SegmentOrigin {
    /// A random number.
    pub salt: u64,
    /// The time.
    pub now: Instant,
}

/// Appends to the newest segment.
#[derive(Debug)]
pub struct JournalWriter<D> {
    disk: D,
    opening: Opening,
    /// The last batches, and how many of their bytes are written.
    kept: Vec<u8>,
    written: usize,
    /// Offsets in the segment: of those batches, of the last whole position, and up to which it is synced.
    kept_from: u64,
    whole_bytes: u64,
    synced_bytes: u64,
    /// The last whole position that was added, and that was synced.
    whole: u64,
    synced: u64,
}

impl<D: JournalDisk> JournalWriter<D> {
    /// Begins the first segment of a process, behind those that `recovery` has found.
    pub fn start(
        mut disk: D,
        recovery: &JournalRecovery,
        origin: SegmentOrigin,
    ) -> io::Result<Self> {
        if let Some(last) = recovery.last {
            // After a kill some of what was replayed is only in the kernel's cache.
            disk.sync(last)?;
        }
        let opening = Opening {
            number: recovery.last.map_or(1, |last| last.saturating_add(1)),
            salt: origin.salt,
            snapshot: recovery.unmarked_snapshot,
            created: origin.now,
            previous_bytes: recovery.last_bytes,
            is_start: true,
        };
        create(&mut disk, &opening)?;
        Ok(Self {
            disk,
            opening,
            kept: Vec::new(),
            written: 0,
            kept_from: OPENING_BYTES,
            whole_bytes: OPENING_BYTES,
            synced_bytes: OPENING_BYTES,
            whole: 0,
            synced: 0,
        })
    }

    /// Adds a group. Returns by how many bytes the segment will grow.
    pub fn add(&mut self, group: &JournalGroup) -> u64 {
        let before = self.kept.len();
        let (whole, rest) = group.bytes.split_at(group.whole.saturating_sub(group.start) as usize);
        for (records, is_whole) in [(whole, true), (rest, false)] {
            if !records.is_empty() {
                let offsets = (self.end(), self.synced_bytes);
                self.opening.put_batch(offsets, records, is_whole, &mut self.kept);
                self.whole_bytes = if is_whole { self.end() } else { self.whole_bytes };
            }
        }
        self.whole = group.whole;
        (self.kept.len() - before) as u64
    }

    /// Writes what was added. After an error it can be tried again.
    pub fn write(&mut self) -> io::Result<()> {
        if self.written < self.kept.len() {
            let offset = self.kept_from + self.written as u64;
            self.disk.write(self.opening.number, offset, &self.kept[self.written..])?;
            self.written = self.kept.len();
        }
        Ok(())
    }

    /// Writes and syncs what was added. After an error it can be tried again.
    pub fn sync(&mut self) -> io::Result<()> {
        self.write()?;
        if self.unsynced_bytes() > 0 {
            self.disk.sync(self.opening.number).inspect_err(|_| self.written = 0)?;
        }
        self.forget_written();
        (self.synced_bytes, self.synced) = (self.kept_from, self.whole);
        Ok(())
    }

    /// Leaves what is written to the kernel. If that loses it, the segment is damaged.
    pub fn forget_written(&mut self) {
        self.kept.drain(..self.written);
        self.kept.shrink_to(KEPT_BYTES.max(4 * self.written));
        self.kept_from += std::mem::take(&mut self.written) as u64;
    }

    /// Bytes that were added and are not synced.
    pub fn unsynced_bytes(&self) -> u64 {
        self.end() - self.synced_bytes
    }

    /// The position up to which a power cut loses nothing.
    pub fn synced(&self) -> u64 {
        self.synced
    }

    /// Syncs the segment and begins that of a snapshot, which is about to be taken. If the last group was not whole,
    /// what it had beyond its whole position is void. After an error the old segment goes on.
    pub fn rotate(&mut self, snapshot: u64, origin: SegmentOrigin) -> io::Result<()> {
        self.sync()?;
        let opening = Opening {
            number: self.opening.number.saturating_add(1),
            salt: origin.salt,
            snapshot,
            created: origin.now,
            previous_bytes: self.whole_bytes,
            is_start: false,
        };
        create(&mut self.disk, &opening)?;
        self.opening = opening;
        [self.kept_from, self.whole_bytes, self.synced_bytes] = [OPENING_BYTES; 3];
        Ok(())
    }

    /// The segments that none of these snapshots needs, the oldest first.
    pub fn unneeded(disk: &D, snapshots: &[u64]) -> io::Result<Vec<u64>> {
        let mut segments = disk.segments()?;
        for (at, &number) in segments.iter().enumerate() {
            let opening = Opening::read(&mut disk.open(number)?, number)?;
            if opening.is_ok_and(|opening| snapshots.contains(&opening.snapshot)) {
                segments.truncate(at);
                return Ok(segments);
            }
        }
        Ok(Vec::new())
    }

    fn end(&self) -> u64 {
        self.kept_from + self.kept.len() as u64
    }
}

fn create(disk: &mut impl JournalDisk, opening: &Opening) -> io::Result<()> {
    disk.create(opening.number)?;
    disk.write(opening.number, 0, &opening.encode())?;
    disk.sync(opening.number)
}
