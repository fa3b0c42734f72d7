//! The records of a core's [provisional writes](super::provisional), until their leaders have committed them.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::state::key_map::KeyMap;
use ringlane_cluster::message::{OperationId, write_record};
use ringlane_cluster_types::record::RecordBuf;
use ringlane_ring::Point;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::time::Instant;

/// Above the tickets of hints, and below those of a stopping node's sync.
const FIRST_TICKET: u64 = 1 << 62;
/// The memory of a record, besides its key and value.
const OVERHEAD_BYTES: usize = 256;
/// The bytes of the records that one tick offers, unless a single one has more.
const BYTES_PER_TICK: usize = 512 << 10;
/// A record is offered again after this long.
const OFFER_EVERY: Duration = Duration::from_millis(200);

pub(crate) fn is_provisional(ticket: u64) -> bool {
    (FIRST_TICKET..2 * FIRST_TICKET).contains(&ticket)
}

/// A change of the provisional records of a node that syncs every write.
#[derive(Debug)]
pub struct ProvisionalChange {
    /// The key.
    pub key: KeyBuf,
    /// Its encoded record, with the write that waits for the disk; `None` once its leader has committed it.
    pub record: Option<(Vec<u8>, OperationId)>,
}

#[derive(Debug)]
pub(crate) struct HeldRecord {
    pub(crate) key: KeyBuf,
    pub(crate) point: Point,
    pub(crate) record: RecordBuf,
    due_at: Instant,
}

impl HeldRecord {
    fn bytes(&self) -> usize {
        OVERHEAD_BYTES + 2 * self.key.bytes.len() + self.record.value_bytes()
    }
}

/// One record for each key. Unlike a hint, it is the only copy of its write, so none makes way for another.
#[derive(Debug)]
pub(crate) struct ProvisionalRecords {
    held: BTreeMap<u64, HeldRecord>,
    tickets: KeyMap<u64, ahash::RandomState>,
    next_ticket: u64,
    /// The ticket at which the next tick continues.
    cursor: u64,
    bytes: usize,
    bytes_max: usize,
    /// Those of the current turn.
    changes: Vec<ProvisionalChange>,
}

impl ProvisionalRecords {
    pub(crate) fn new(bytes_max: usize, hasher: ahash::RandomState) -> Self {
        Self {
            held: BTreeMap::new(),
            tickets: KeyMap::new(hasher),
            next_ticket: FIRST_TICKET,
            cursor: 0,
            bytes: 0,
            bytes_max,
            changes: Vec::new(),
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.held.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn ticket_of(&self, key: Key<'_>) -> Option<u64> {
        self.tickets.get(key).copied()
    }

    pub(crate) fn record_of(&self, key: Key<'_>) -> Option<&RecordBuf> {
        Some(&self.held[&self.ticket_of(key)?].record)
    }

    /// Replaces the record of `key`. False if it does not fit, which changes nothing.
    #[must_use = "the record may not have been stored"]
    pub(crate) fn keep(&mut self, key: Key<'_>, point: Point, record: RecordBuf) -> bool {
        let held = HeldRecord { key: key.into(), point, record, due_at: Instant::default() };
        let former = self.ticket_of(key);
        let bytes =
            self.bytes + held.bytes() - former.map_or(0, |ticket| self.held[&ticket].bytes());
        if bytes > self.bytes_max {
            return false;
        }
        former.and_then(|ticket| self.held.remove(&ticket));
        self.tickets.insert(key, self.next_ticket);
        self.held.insert(self.next_ticket, held);
        self.bytes = bytes;
        self.next_ticket += 1;
        true
    }

    /// Keeps a stored record, even beyond the limit.
    pub(crate) fn restore(&mut self, key: Key<'_>, point: Point, record: RecordBuf) {
        let bytes_max = std::mem::replace(&mut self.bytes_max, usize::MAX);
        assert!(self.keep(key, point, record), "there is no limit");
        self.bytes_max = bytes_max;
    }

    /// Has the node store the record of `key`, for which this `operation` waits.
    pub(crate) fn store(&mut self, key: Key<'_>, operation: OperationId) {
        let mut record = Vec::new();
        write_record(&self.record_of(key).expect("it has just been kept").get(), &mut record);
        self.changes.push(ProvisionalChange { key: key.into(), record: Some((record, operation)) });
    }

    #[inline]
    pub(crate) fn take_changes(&mut self) -> impl Iterator<Item = ProvisionalChange> {
        self.changes.drain(..)
    }

    /// Drops a record, unless a later write has replaced it.
    pub(crate) fn confirm(&mut self, ticket: u64) {
        if let Some(held) = self.held.remove(&ticket) {
            self.tickets.remove(held.key.get());
            self.bytes -= held.bytes();
            self.changes.push(ProvisionalChange { key: held.key, record: None });
        }
    }

    /// The tickets for one tick. Successive calls go round all records, so that no group delays another.
    pub(crate) fn next_tickets(&mut self) -> Vec<u64> {
        let mut tickets = Vec::new();
        let mut bytes = 0;
        for (&ticket, held) in self.held.range(std::mem::take(&mut self.cursor)..) {
            if bytes >= BYTES_PER_TICK {
                self.cursor = ticket;
                break;
            }
            bytes += held.bytes();
            tickets.push(ticket);
        }
        tickets
    }

    /// The record of a `ticket`, unless it has just been offered.
    pub(crate) fn due(&self, ticket: u64, now: Instant) -> Option<&HeldRecord> {
        self.held.get(&ticket).filter(|held| held.due_at <= now)
    }

    pub(crate) fn on_offered(&mut self, ticket: u64, now: Instant) {
        self.held.entry(ticket).and_modify(|held| held.due_at = now.after(OFFER_EVERY));
    }
}
