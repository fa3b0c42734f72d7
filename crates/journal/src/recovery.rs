//! Crash recovery of the write-ahead log: checks the segment files at startup to find where replay
//! begins, and up to where each segment can be replayed without splitting a transaction.
//!
//! A tail that was never synced may be torn, and ends the segment. Any other gap means lost
//! changes, so older items might be stale: everything before the gap is dropped, including the
//! snapshot. The records after the gap are still valid, because a record that depends on an earlier
//! record names the version that it needs.

use std::io;

use ringlane_types::time::Instant;

use crate::segment::{Batches, OPENING_BYTES, Opening};
use crate::{JournalDisk, JournalFault, JournalRecord, JournalRecords};

/// The snapshot that was loaded.
#[derive(Clone, Copy, Debug)]
pub struct JournalBase {
    /// The snapshot's id.
    pub id: u64,
    /// When the snapshot began.
    pub begun: Instant,
}

/// The recovery plan that is made at startup.
#[derive(Debug, Default)]
pub struct JournalRecovery {
    /// If set, the snapshot must be dropped, and only what follows the fault is replayed.
    pub fault: Option<JournalFault>,
    /// The log is read as that of a replica, whose processes all use the same database numbers, and end
    /// each change with a mark. If another kind of node has written the last change, no mark is recovered.
    pub is_of_replica: bool,
    /// The segments to replay, each with the length up to which it is whole.
    pub(crate) segments: Vec<(Opening, u64)>,
    /// The newest segment's number, and the length that the next segment's header records for it.
    pub(crate) last: Option<u64>,
    pub(crate) last_bytes: u64,
    /// The id of a snapshot that is newer than all segments; else 0.
    pub(crate) unmarked_snapshot: u64,
}

type Openings = Vec<(u64, Result<Opening, JournalFault>)>;

impl JournalRecovery {
    /// Checks every byte that follows the snapshot, or all if there is none.
    pub fn plan(disk: &impl JournalDisk, base: Option<JournalBase>) -> io::Result<Self> {
        let openings = openings(disk)?;
        let mut plan = Self { last: openings.last().map(|(number, _)| *number), ..Self::default() };
        if let Some(newest) = missing_newest(disk)? {
            plan.last = Some(newest);
            plan.restart(JournalFault::Missing(newest));
            return Ok(plan);
        }
        let mut from = 0;
        if let Some(JournalBase { id, begun }) = base {
            let sound = || openings.iter().map(|(_, opening)| opening.ok());
            if let Some(at) = sound().position(|it| it.is_some_and(|it| it.snapshot == id)) {
                from = at;
            } else if sound().all(|it| it.is_some_and(|it| it.created < begun)) {
                // The snapshot was taken later, by a process without a journal.
                return Ok(Self { unmarked_snapshot: id, ..plan });
            } else {
                plan.fault = Some(JournalFault::Gap);
            }
        }
        for (at, &(number, opening)) in openings.iter().enumerate().skip(from) {
            if at > from && openings[at - 1].0 + 1 != number {
                plan.restart(JournalFault::Missing(number - 1));
            }
            // A process without a journal ran before this segment.
            if at > from && opening.is_ok_and(|it| it.is_start && it.snapshot != 0) {
                plan.restart(JournalFault::Gap);
            }
            let next = openings.get(at + 1).and_then(|(_, opening)| opening.ok());
            let next = next.filter(|next| next.number - 1 == number);
            let least = next.map_or(0, |next| next.previous_bytes);
            match opening.map(|opening| check(disk, opening, least)) {
                Ok(checked) => match checked? {
                    Ok(segment) => {
                        plan.last_bytes = segment.1;
                        plan.segments.push(segment);
                    }
                    Err(fault) => plan.restart(fault),
                },
                Err(fault) => plan.restart(fault),
            }
        }
        Ok(plan)
    }

    /// Plans no replay: the node has taken over all items from a process that synced its journal.
    pub fn without_replay(disk: &impl JournalDisk) -> io::Result<Self> {
        let last = missing_newest(disk)?.or(openings(disk)?.last().map(|(number, _)| *number));
        Ok(Self { last, ..Self::default() })
    }

    /// Whether the plan skips changes that the snapshot may lack, because its writer, which
    /// started at `boot`, ran without the log.
    pub fn skips_changes(&self, disk: &impl JournalDisk, boot: Instant) -> io::Result<bool> {
        let Some(last) = self.last.filter(|_| self.unmarked_snapshot != 0) else {
            return Ok(false);
        };
        let Ok(opening) = Opening::read(&mut disk.open(last)?, last)? else { return Ok(true) };
        if opening.created >= boot {
            return Ok(false);
        }
        let mut batches = Batches::new(disk.open(last)?, opening)?;
        while let Some((records, _)) = batches.next_batch()? {
            if JournalRecords::new(records).any(|it| matches!(it, Ok(JournalRecord::Key(..)))) {
                return Ok(true);
            }
        }
        // After a graceful stop, the last segment is that of the final snapshot.
        Ok(opening.snapshot == 0)
    }

    /// Bytes that are to be replayed.
    pub fn bytes(&self) -> u64 {
        self.segments.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Whether the segments to replay begin with the first that was ever written.
    pub fn is_from_origin(&self) -> bool {
        let first = self.segments.first().map(|(opening, _)| opening);
        first.map_or(self.last.is_none(), |first| first.number == 1 && first.snapshot == 0)
    }

    /// When the first segment to replay was begun.
    pub fn since(&self) -> Option<Instant> {
        self.segments.first().map(|(opening, _)| opening.created)
    }

    fn restart(&mut self, fault: JournalFault) {
        self.segments.clear();
        // The next startup must find the same fault, even if it is at the very end.
        (self.fault, self.last_bytes) = (Some(fault), u64::MAX);
    }
}

/// Whether the segment with this `number` was begun for `snapshot`, and holds no change of keys since then.
pub fn ends_at_snapshot(
    mut segment: impl io::Read + io::Seek,
    number: u64,
    snapshot: u64,
) -> io::Result<bool> {
    let opening = Opening::read(&mut segment, number)?.ok().filter(|it| it.snapshot == snapshot);
    let Some(opening) = opening else { return Ok(false) };
    segment.rewind()?;
    let (mut batches, mut indexes) = (Batches::new(segment, opening)?, 0..);
    while let Some((records, _)) = batches.next_batch()? {
        let mut records = JournalRecords::new(records).zip(&mut indexes);
        if !records.all(|(record, index)| record.is_ok_and(|it| !opening.is_change(index, &it))) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The number of the newest segment, if that segment has disappeared.
fn missing_newest(disk: &impl JournalDisk) -> io::Result<Option<u64>> {
    let last = disk.segments()?.pop();
    Ok(disk.newest()?.filter(|newest| Some(*newest) > last))
}

/// Reads the headers of all segments, except a last segment that a crash left without a header.
fn openings(disk: &impl JournalDisk) -> io::Result<Openings> {
    let mut openings = Vec::new();
    for number in disk.segments()? {
        openings.push((number, Opening::read(&mut disk.open(number)?, number)?));
    }
    if let Some(&(number, Err(JournalFault::Damaged { .. }))) = openings.last()
        && io::Seek::seek(&mut disk.open(number)?, io::SeekFrom::End(0))? <= OPENING_BYTES
    {
        openings.pop();
    }
    Ok(openings)
}

/// Returns a segment's length up to its last whole position, which must be at least `least`.
fn check(
    disk: &impl JournalDisk,
    opening: Opening,
    least: u64,
) -> io::Result<Result<(Opening, u64), JournalFault>> {
    let mut batches = Batches::new(disk.open(opening.number)?, opening)?;
    let damaged = |at| Ok(Err(JournalFault::Damaged { segment: opening.number, at }));
    let mut whole = OPENING_BYTES;
    while let Some((records, is_whole)) = batches.next_batch()? {
        if JournalRecords::new(records).any(|record| record.is_err()) {
            return damaged(whole);
        }
        whole = if is_whole { batches.offset } else { whole };
    }
    if whole < least || batches.was_more_synced()? {
        return damaged(batches.offset);
    }
    Ok(Ok((opening, whole)))
}
