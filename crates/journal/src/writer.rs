//! The writer of the write-ahead log: batches the records of all cores and tracks the position up
//! to which they are durable.
//!
//! The writer keeps written bytes in memory until they are synced. A kernel that fails to write a
//! page drops the page and reports the next sync as successful, so after any error the same bytes
//! are rewritten at the same offset.

use std::io;
use std::ops::Range;

use ringlane_types::time::Instant;

use crate::segment::{HEAD_BYTES, OPENING_BYTES, Opening};
use crate::{
    JournalDisk, JournalIntake, JournalLayout, JournalRecord, JournalRecords, JournalRecovery,
};

/// The buffer capacity that is retained when there is little to write.
const KEPT_BYTES: usize = 1 << 20;

/// The external inputs of a new segment's header.
#[derive(Clone, Copy, Debug)]
pub struct SegmentOrigin {
    /// A random number.
    pub salt: u64,
    /// The creation time.
    pub now: Instant,
    /// The version of the format.
    pub format: u32,
}

/// Appends to the newest segment.
#[derive(Debug)]
pub struct JournalWriter<D> {
    disk: D,
    opening: Opening,
    /// Whether the segment exists on the disk.
    is_created: bool,
    /// The last batches, and how many of their bytes are written.
    kept: Vec<u8>,
    written: usize,
    /// Segment offsets: the start of `kept`, the last whole position, and the end of synced data.
    kept_from: u64,
    whole_bytes: u64,
    synced_bytes: u64,
    /// The last whole position that was added, and that was synced.
    whole: u64,
    synced: u64,
    /// The number of partly logged transactions.
    open: i32,
    /// The layout of the first core.
    layout: Option<JournalLayout>,
}

impl<D: JournalDisk> JournalWriter<D> {
    /// Like [`Self::new`], but creates the segment at once.
    pub fn start(disk: D, recovery: &JournalRecovery, origin: SegmentOrigin) -> io::Result<Self> {
        let mut writer = Self::new(disk, recovery, origin);
        writer.write().map(|()| writer)
    }

    /// Creates a writer for the first segment of a process, after the segments that `recovery` has
    /// found. The first successful write creates the segment.
    pub fn new(disk: D, recovery: &JournalRecovery, origin: SegmentOrigin) -> Self {
        let opening = Opening {
            format: origin.format,
            number: recovery.last.map_or(1, |last| last.saturating_add(1)),
            salt: origin.salt,
            snapshot: recovery.unmarked_snapshot,
            created: origin.now,
            previous_bytes: recovery.last_bytes,
            is_start: true,
        };
        Self {
            disk,
            opening,
            is_created: false,
            kept: Vec::new(),
            written: 0,
            kept_from: OPENING_BYTES,
            whole_bytes: OPENING_BYTES,
            synced_bytes: OPENING_BYTES,
            whole: 0,
            synced: 0,
            open: 0,
            layout: None,
        }
    }

    /// Drops all that was added and starts a new log on `disk`, whose segments a flush has made
    /// obsolete. They must be deleted before the next write.
    pub fn restart(&mut self, disk: D, origin: SegmentOrigin) {
        assert!(self.is_whole(), "the new log must not begin within a transaction");
        let Self { whole, synced, layout, .. } = *self;
        *self =
            Self { whole, synced, layout, ..Self::new(disk, &JournalRecovery::default(), origin) };
        self.repeat_layout();
    }

    /// Adds the turns that have arrived and begin before the position `end`. Returns by how many bytes the segment
    /// will grow.
    pub fn add(&mut self, intake: &mut JournalIntake, end: u64) -> u64 {
        let (before, mut position) = (self.kept.len(), intake.position());
        // Start of the records after the last whole position, including the space for their batch
        // header.
        let mut rest = before;
        self.kept.resize(before + HEAD_BYTES, 0);
        intake.take(end, |ticket, parts| {
            let start = self.kept.len();
            parts.iter().for_each(|part| self.kept.extend_from_slice(part));
            if ticket.has_layout
                && let Some(Ok(JournalRecord::Layout(layout))) =
                    JournalRecords::new(&self.kept[start..]).nth(1)
            {
                self.layout = Some(layout);
            }
            position += (self.kept.len() - start) as u64;
            self.open += ticket.opened;
            assert!(
                self.open >= 0,
                "a transaction is handed over before it goes on to another core"
            );
            if self.open == 0 {
                (self.whole, rest) = (position, self.kept.len());
            }
        });
        if rest > before {
            self.seal(before..rest, true);
            self.kept.splice(rest..rest, [0; HEAD_BYTES]);
        }
        if self.kept.len() > rest + HEAD_BYTES {
            self.seal(rest..self.kept.len(), false);
        } else {
            self.kept.truncate(rest);
        }
        (self.kept.len() - before) as u64
    }

    /// The last position that was added at which no transaction was half logged.
    pub fn whole(&self) -> u64 {
        self.whole
    }

    /// The format version of the newest segment.
    pub fn format(&self) -> u32 {
        self.opening.format
    }

    /// Whether the added records end outside any transaction.
    pub fn is_whole(&self) -> bool {
        self.open == 0
    }

    /// Writes the added records. May be retried after an error.
    pub fn write(&mut self) -> io::Result<()> {
        if !self.is_created {
            if self.disk.segments()?.contains(&(self.opening.number - 1)) {
                // After a kill, some replayed data may be only in the page cache.
                self.disk.sync(self.opening.number - 1)?;
            }
            create(&mut self.disk, &self.opening)?;
            self.is_created = true;
        }
        if self.written < self.kept.len() {
            let offset = self.kept_from + self.written as u64;
            self.disk.write(self.opening.number, offset, &self.kept[self.written..])?;
            self.written = self.kept.len();
        }
        Ok(())
    }

    /// Writes and syncs the added records. May be retried after an error.
    pub fn sync(&mut self) -> io::Result<()> {
        self.write()?;
        if self.unsynced_bytes() > 0 {
            self.disk.sync(self.opening.number).inspect_err(|_| self.written = 0)?;
        }
        self.forget_written();
        (self.synced_bytes, self.synced) = (self.kept_from, self.whole);
        Ok(())
    }

    /// Waits for the disk as a write would, and as a sync if the log `is_synced` at all. It leaves the sync out while
    /// bytes are unsynced, because the kernel reports the failure of their sync only once.
    pub fn probe(&mut self, is_synced: bool) -> io::Result<()> {
        if !self.is_created {
            return Ok(());
        }
        self.disk.probe(self.opening.number)?;
        if is_synced && self.unsynced_bytes() == 0 {
            self.disk.sync(self.opening.number)?;
        }
        Ok(())
    }

    /// Drops the copy of the written bytes. If the kernel loses them, the segment is damaged.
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

    /// Syncs the segment and starts a new one for an imminent snapshot, or for none if
    /// `snapshot` is 0. Records after the old segment's last whole position are void. After an
    /// error the old segment stays in use.
    pub fn rotate(&mut self, snapshot: u64, origin: SegmentOrigin) -> io::Result<()> {
        self.sync()?;
        let opening = Opening {
            format: origin.format,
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
        self.repeat_layout();
        Ok(())
    }

    /// Begins a segment with the layout, since the segment may outlast those before it.
    fn repeat_layout(&mut self) {
        if let Some(layout) = self.layout {
            self.kept.resize(HEAD_BYTES, 0);
            JournalRecord::Turn { core: 0, next_version: 0 }.put(&mut self.kept);
            JournalRecord::Layout(layout).put(&mut self.kept);
            self.seal(0..self.kept.len(), self.is_whole());
        }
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

    /// Seals this range of `kept` as a batch.
    fn seal(&mut self, batch: Range<usize>, is_whole: bool) {
        let offsets = (self.kept_from + batch.start as u64, self.synced_bytes);
        if is_whole {
            self.whole_bytes = self.kept_from + batch.end as u64;
        }
        self.opening.seal_batch(offsets, is_whole, &mut self.kept[batch]);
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
