//! Lock-free queue that carries the write-ahead log records of all cores to the log's writer.
//!
//! A position counts the bytes that this process has queued. A core takes the position for the
//! records of one turn (event-loop iteration) from a shared counter and copies the records into a
//! ring buffer that it shares only with the writer. The writer merges the rings by position. A core
//! queues its records before any output of that turn leaves the core, so every consequence of a
//! change, on any core, is logged after that change.
//!
//! A core whose ring is full starts a new ring, so appending never blocks. The queue's owner must
//! bound the queue by admitting no more requests.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::atomic::Ordering::{AcqRel, Acquire};
use std::sync::atomic::{AtomicU64, fence};
use std::sync::mpsc::{self, Receiver, Sender};

use ringlane_types::wire::{CodecError, Reader, SliceWriter, Writer};
use rtrb::{Consumer, Producer, RingBuffer};

use crate::{JournalLayout, JournalRecord};

const TICKET_BYTES: usize = 8 + 8 + 4 + 1;

/// The records and metadata that a core queues after a turn.
#[derive(Clone, Copy, Debug, Default)]
pub struct JournalTurn<'b> {
    /// The core.
    pub core: u16,
    /// The next CAS token that the core would issue.
    pub next_version: u64,
    /// The encoded records.
    pub records: &'b [u8],
    /// The core's database layout; set in its first turn and after each change.
    pub layout: Option<&'b JournalLayout>,
    /// The transactions that logged their first record, minus the logged transactions that ended.
    pub opened: i32,
    /// Whether replies may reflect the turn's changes.
    pub is_promised: bool,
}

/// The queue's shared state. Every turn with records writes to it, so it has its own cache lines.
#[derive(Debug)]
#[repr(align(128))]
pub struct JournalQueue {
    handed: AtomicU64,
    promised: AtomicU64,
    ring_bytes: usize,
    new_rings: Sender<Consumer<u8>>,
}

/// One core's producer end of the queue.
#[derive(Debug, Default)]
pub struct JournalLane {
    ring: Option<Producer<u8>>,
    /// The buffer for the header that precedes a turn's records.
    opening: Vec<u8>,
}

/// The writer's end of all lanes.
#[derive(Debug)]
pub struct JournalIntake {
    new_rings: Receiver<Consumer<u8>>,
    rings: Vec<Ring>,
    position: u64,
}

#[derive(Debug)]
struct Ring {
    bytes: Consumer<u8>,
    /// The ticket of the next turn, once it has been read.
    next: Option<Ticket>,
}

/// The header of a queued turn, which the writer reads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    start: u64,
    bytes: u64,
    pub(crate) opened: i32,
    /// The turn's second record is the layout of the first core.
    pub(crate) has_layout: bool,
}

impl JournalQueue {
    /// Creates an empty queue with ring buffers of `ring_bytes`, and its consumer end.
    pub fn new(ring_bytes: usize) -> (Self, JournalIntake) {
        let ((new_rings, arriving), (handed, promised)) = (mpsc::channel(), Default::default());
        let intake = JournalIntake { new_rings: arriving, rings: Vec::new(), position: 0 };
        (Self { handed, promised, ring_bytes, new_rings }, intake)
    }

    /// Appends a turn. Returns the position of its end.
    pub fn append(&self, lane: &mut JournalLane, turn: &JournalTurn<'_>) -> u64 {
        let JournalTurn { core, next_version, records, layout, opened, is_promised } = *turn;
        let JournalLane { ring, opening } = lane;
        opening.resize(TICKET_BYTES, 0);
        JournalRecord::Turn { core, next_version }.put(opening);
        layout.into_iter().for_each(|layout| JournalRecord::Layout(*layout).put(opening));
        let ring = self.capacity(ring, opening.len() + records.len());
        let bytes = (opening.len() - TICKET_BYTES + records.len()) as u64;
        let start = self.handed.fetch_add(bytes, AcqRel);
        let has_layout = core == 0 && layout.is_some();
        Ticket { start, bytes, opened, has_layout }.write(&mut opening[..TICKET_BYTES]);
        for part in [&opening[..], records] {
            ring.push_entire_slice(part).expect("it has room");
        }
        if is_promised {
            self.promised.fetch_max(start + bytes, AcqRel);
        }
        start + bytes
    }

    /// The end position of all turns. The last turns may not have reached their lanes yet.
    pub fn handed(&self) -> u64 {
        self.handed.load(Acquire)
    }

    /// The position up to which replies may reflect changes.
    pub fn promised(&self) -> u64 {
        self.promised.load(Acquire)
    }

    /// Returns a ring with space for `bytes`. An oversized ring, allocated for a long turn, is not
    /// reused.
    fn capacity<'r>(
        &self,
        ring: &'r mut Option<Producer<u8>>,
        bytes: usize,
    ) -> &'r mut Producer<u8> {
        ring.take_if(|it| it.slots() < bytes || it.buffer().capacity() > self.ring_bytes);
        ring.get_or_insert_with(|| {
            let (producer, consumer) = RingBuffer::new(self.ring_bytes.max(bytes));
            // Without a writer the process is about to end.
            let _ = self.new_rings.send(consumer);
            producer
        })
    }
}

impl JournalIntake {
    /// The position up to which all turns have been consumed.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Whether the next turn has arrived.
    pub fn has_next(&mut self) -> bool {
        self.renew_rings();
        self.rings.iter_mut().any(|ring| ring.arrived().is_some_and(|it| it.start == self.position))
    }

    /// Visits the turns that begin before `end` in order, each as two slices, up to the first gap.
    pub(crate) fn take(&mut self, end: u64, mut visit: impl FnMut(Ticket, [&[u8]; 2])) {
        self.renew_rings();
        let rank = |(at, ring): (usize, &mut Ring)| Some(Reverse((ring.arrived()?.start, at)));
        let mut ranks: BinaryHeap<_> = self.rings.iter_mut().enumerate().filter_map(rank).collect();
        while let Some(Reverse((start, at))) = ranks.pop()
            && start == self.position
            && start < end
        {
            let ring = &mut self.rings[at];
            let ticket = ring.next.take().expect("it has arrived");
            let chunk = ring.bytes.read_chunk(ticket.bytes as usize).expect("it has arrived");
            visit(ticket, chunk.as_slices().into());
            chunk.commit_all();
            self.position += ticket.bytes;
            ranks.extend(rank((at, ring)));
        }
    }

    fn renew_rings(&mut self) {
        self.rings.retain(|ring| !ring.has_ended());
        self.rings.extend(self.new_rings.try_iter().map(|bytes| Ring { bytes, next: None }));
    }
}

impl Ring {
    /// Returns the ticket of the next turn, if the whole turn has arrived.
    fn arrived(&mut self) -> Option<Ticket> {
        if self.next.is_none() {
            let mut bytes = [0; TICKET_BYTES];
            self.bytes.pop_entire_slice(&mut bytes).ok()?;
            self.next = Some(Ticket::read(&bytes).expect("it has its length"));
        }
        self.next.filter(|ticket| ticket.bytes <= self.bytes.slots() as u64)
    }

    fn has_ended(&self) -> bool {
        let is_abandoned = self.bytes.is_abandoned();
        // Makes the producer's last writes visible before the ring is checked for data.
        fence(Acquire);
        is_abandoned && self.bytes.is_empty()
    }
}

impl Ticket {
    fn write(&self, bytes: &mut [u8]) {
        let mut out = SliceWriter::new(bytes);
        out.put_u64(self.start);
        out.put_u64(self.bytes);
        out.put_u32(self.opened as u32);
        out.put_u8(self.has_layout.into());
        out.finish();
    }

    fn read(bytes: &[u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(bytes);
        let (start, bytes) = (reader.u64()?, reader.u64()?);
        Ok(Self { start, bytes, opened: reader.u32()? as i32, has_layout: reader.u8()? != 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The last byte of each turn that is taken.
    fn take(intake: &mut JournalIntake, end: u64) -> Vec<u8> {
        let mut taken = Vec::new();
        intake.take(end, |_, parts| taken.extend(parts.concat().last()));
        taken
    }

    fn turn(records: &[u8]) -> JournalTurn<'_> {
        JournalTurn { records, ..JournalTurn::default() }
    }

    #[test]
    fn turns_come_in_their_order_from_any_lanes_and_full_rings_are_left_behind() {
        let (queue, mut intake) = JournalQueue::new(200);
        let (mut lanes, mut taken) = (<[JournalLane; 3]>::default(), Vec::new());
        for number in 0..=255 {
            let (lane, bytes) =
                (usize::from(number) * 5 / 7 % 3, 1 + usize::from(number) * 37 % 230);
            queue.append(&mut lanes[lane], &turn(&vec![number; bytes]));
            if number % 23 > 9 {
                taken.extend(take(&mut intake, queue.handed()));
            }
        }
        taken.extend(take(&mut intake, queue.handed()));
        assert_eq!(taken, (0..=255).collect::<Vec<u8>>());
        assert!(!intake.has_next() && intake.rings.len() == lanes.len());
    }

    #[test]
    fn nothing_overtakes_a_turn_that_has_its_position_and_has_not_arrived() {
        let ((queue, mut intake), mut lane) = (JournalQueue::new(200), JournalLane::default());
        queue.append(&mut lane, &turn(&[1]));
        let start = queue.handed.fetch_add(2, AcqRel);
        queue.append(&mut lane, &turn(&[3]));
        let (mut slow, mut ticket) = (None, [0; TICKET_BYTES]);
        Ticket { start, bytes: 2, opened: 0, has_layout: false }.write(&mut ticket);
        assert_eq!(take(&mut intake, u64::MAX), [1]);
        for part in [&ticket[..], &[2], &[2]] {
            assert!(!intake.has_next() && take(&mut intake, u64::MAX).is_empty());
            queue.capacity(&mut slow, part.len()).push_entire_slice(part).unwrap();
        }
        assert!(intake.has_next());
        assert_eq!(take(&mut intake, start + 2), [2]);
        assert_eq!(take(&mut intake, u64::MAX), [3]);
    }
}
