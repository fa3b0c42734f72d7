//! Has the cores read the parts of a copy, while they go on executing requests.
//!
//! A part must show its keys as of the end of an entry, but a core reads it in the middle of one. So
//! the later records of that entry for the same keys are appended to the part.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::cores::Cores;
use crate::shared_replication::{Order, PartRequest};
use ringlane_engine::Engine;
use ringlane_journal::{JournalRecord, JournalRecords};
use ringlane_replication::{NodeId, PartOutcome, PartQuery};
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// A copy's cursor has the core above this many bits, and the core's own cursor below.
const CORE_SHIFT: u32 = 40;
/// Keys per step of a scan, and steps per part.
const KEYS_PER_STEP: usize = 4;
const STEPS_MAX: usize = 512;
/// The most delay that copies make up by running faster than their rate.
const BURST: Duration = Duration::from_millis(20);

/// The parts in preparation, at most one for each subscriber.
#[derive(Debug, Default)]
pub(super) struct Copies {
    parts: BTreeMap<NodeId, Part>,
    last_number: u64,
    /// The current uptime, and the bytes per second of all copies together, if they are limited.
    uptime: Duration,
    rate: Option<u64>,
    /// The uptime before which no further part is read.
    resume_at: Duration,
}

#[derive(Debug)]
struct Part {
    number: u64,
    session: u64,
    cursor: u64,
    content: Option<Content>,
}

#[derive(Debug)]
struct Content {
    records: Vec<u8>,
    next: Option<u64>,
    /// The bytes of the batch that precede the part. It can be sent once that is 0.
    offset: usize,
}

impl Copies {
    pub(super) fn set_pace(&mut self, uptime: Duration, rate: Option<u64>) {
        (self.uptime, self.rate) = (uptime, rate);
    }

    /// How long the copies have to pause to keep to their rate.
    pub(super) fn pause(&self) -> Option<Duration> {
        self.rate.and(self.resume_at.checked_sub(self.uptime))
    }

    /// Appends the records of a part to `out` if they are ready, and otherwise has them read.
    pub(super) fn read(
        &mut self,
        query: PartQuery<'_>,
        out: &mut Vec<u8>,
        cores: &mut Cores<'_>,
    ) -> PartOutcome {
        let PartQuery { subscriber, session, keys, cursor } = query;
        let (core, is_paused) = (cursor >> CORE_SHIFT, self.pause().is_some());
        let known = self.parts.get_mut(&subscriber);
        let Some(part) = known.filter(|it| (it.session, it.cursor) == (session, cursor)) else {
            if is_paused {
                return PartOutcome::Pending;
            }
            self.last_number += 1;
            let number = self.last_number;
            self.parts.insert(subscriber, Part { number, session, cursor, content: None });
            let (keys, cursor) = (keys.map(<[u8]>::to_vec), cursor % (1 << CORE_SHIFT));
            cores.order(core as u32, Order::ReadPart(PartRequest { number, keys, cursor }));
            return PartOutcome::Pending;
        };
        let Some(content) = part.content.take_if(|it| it.offset == 0) else {
            return PartOutcome::Pending;
        };
        self.parts.remove(&subscriber);
        out.extend_from_slice(&content.records);
        if let Some(rate) = self.rate {
            let time = Duration::from_secs_f64(content.records.len() as f64 / rate as f64);
            self.resume_at = self.resume_at.max(self.uptime.saturating_sub(BURST)) + time;
        }
        match content.next {
            Some(next) => PartOutcome::More(core << CORE_SHIFT | next),
            None if core + 1 < cores.count().into() => PartOutcome::More((core + 1) << CORE_SHIFT),
            None => PartOutcome::Last,
        }
    }

    /// Takes a part that a core has read after the first `offset` bytes of the batch.
    pub(super) fn on_part(
        &mut self,
        number: u64,
        records: Vec<u8>,
        next: Option<u64>,
        offset: usize,
    ) {
        if let Some(part) = self.parts.values_mut().find(|part| part.number == number) {
            part.content = Some(Content { records, next, offset });
        }
    }

    /// Brings the parts up to date with the records that are about to become an entry. A part that
    /// a flush has overtaken is read again.
    pub(super) fn on_entry(&mut self, entry: &[u8]) {
        self.parts.retain(|_, part| {
            let Some(Content { records, offset, .. }) = &mut part.content else { return true };
            let later = entry.get(*offset..).unwrap_or_default();
            *offset = offset.saturating_sub(entry.len());
            changes_to(records, later).map(|changes| records.extend(changes)).is_some()
        });
    }

    /// Drops the ready parts that no feed has taken, instead of keeping them up to date.
    pub(super) fn drop_unclaimed(&mut self) {
        self.parts.retain(|_, part| part.content.as_ref().is_none_or(|it| it.offset > 0));
    }

    pub(super) fn clear(&mut self) {
        self.parts.clear();
    }
}

/// The keys that `records` change, up to the first malformed record.
pub(super) fn keys_of(records: &[u8]) -> impl Iterator<Item = Key<'_>> {
    JournalRecords::new(records).filter_map(|record| match record {
        Ok(JournalRecord::Key(key, _)) => Some(key),
        _ => None,
    })
}

/// Those of the `later` records that change keys of `part`; `None` if there is a flush.
fn changes_to(part: &[u8], later: &[u8]) -> Option<Vec<u8>> {
    let (mut keys, mut changes) = (None, Vec::new());
    for (record, encoded) in JournalRecords::new(later).with_encoding() {
        let keys = keys.get_or_insert_with(|| BTreeSet::from_iter(keys_of(part)));
        match record.expect("a core has written it") {
            JournalRecord::Key(key, _) if keys.contains(&key) => changes.extend_from_slice(encoded),
            JournalRecord::Flush(..) => return None,
            _ => {}
        }
    }
    Some(changes)
}

/// Appends about `bytes` of a core's keys to `out`. Returns the next cursor, unless no key is left.
pub(super) fn read_on_core(
    engine: &Engine,
    request: &PartRequest,
    bytes: usize,
    now: Instant,
    out: &mut Vec<u8>,
) -> Option<u64> {
    let (shard, mut cursor) = (engine.shard(), request.cursor);
    let Some(keys) = &request.keys else {
        for _ in 0..STEPS_MAX {
            let copy = |key: Key<'_>, _: ringlane_shard::StoredRecord<'_>| {
                shard.copy_as_changes(key, now, out);
            };
            cursor = shard.scan_records(cursor, KEYS_PER_STEP, now, copy)?;
            if out.len() >= bytes {
                break;
            }
        }
        return Some(cursor);
    };
    let own = keys_of(keys).filter(|key| engine.core_of(*key) == engine.config().core);
    for key in BTreeSet::from_iter(own).into_iter().skip(cursor as usize) {
        if out.len() >= bytes {
            return Some(cursor);
        }
        shard.copy_as_changes(key, now, out);
        cursor += 1;
    }
    None
}
