//! The table of a coordinator's operations (requests in progress).
//!
//! The table has a fixed number of slots. An operation reuses the memory of an earlier operation,
//! so a busy core allocates nothing for it. An id consists of a slot and that slot's use count, so
//! a reply to an operation that has ended matches nothing. Each incarnation of a node starts the
//! count at another number, because a peer may still reply to a request of the former process.
//!
//! While an operation is being processed it is *lent*: moved out of the table, so that the
//! coordinator can be borrowed at the same time. One function borrows operations
//! (`Coordinator::run`), and returns each together with whether it has ended. An assertion checks
//! that nothing is lent between turns, because a forgotten operation would leak its slot
//! permanently.

use super::operation::{BYTES_KEPT, Operation, Origin, Progress, RequestInfo};
use super::phase::Phase;
use super::settings::Settings;
use ringlane_cluster::message::OperationId;
use ringlane_cluster_types::identity::Boot;

/// Ended operations kept for the next ones, with up to four times
/// [`BYTES_KEPT`] each. More than this are rarely in progress.
const SPARE_MAX: usize = 4096;

/// All operations of one core.
#[derive(Debug, Default)]
pub(crate) struct Operations {
    slots: Vec<Slot>,
    free: Vec<u32>,
    #[expect(clippy::vec_box, reason = "boxes move between here and the slots as they are")]
    spare: Vec<Box<Operation>>,
    limit: usize,
    /// The use count of a new slot.
    first_use: u32,
    /// The number of operations that are out of their slots.
    lent: usize,
    /// Bytes of keys, requests, responses and former values that the operations hold.
    held_bytes: usize,
    /// The part of `held_bytes` for requests that other nodes forwarded.
    forwarded_bytes: usize,
}

#[derive(Debug, Default)]
struct Slot {
    times: u32,
    /// `None` while the slot is free or its operation is lent.
    operation: Option<Box<Operation>>,
    /// Bytes that the operation held when it was returned last.
    held_bytes: usize,
}

/// The slot of an operation.
fn slot_of(id: OperationId) -> usize {
    id.0 as usize % (1 << OperationId::SLOT_BITS)
}

/// How often the slot had been used when the operation began.
fn times_of(id: OperationId) -> u32 {
    (id.0 >> 32) as u32
}

fn id_of(slot: usize, times: u32) -> OperationId {
    OperationId(u64::from(times) << 32 | slot as u64)
}

impl Operations {
    /// A table for up to `limit` operations of the process that has started as `boot`.
    pub(crate) fn new(limit: usize, boot: Boot) -> Self {
        assert!(limit <= 1 << OperationId::SLOT_BITS, "an id has bits for each slot");
        // Fibonacci hashing spreads start times that are close together over all counts.
        let first_use = (boot.0.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) as u32;
        Self { limit, first_use, ..Self::default() }
    }

    /// Whether the limit is reached.
    pub(crate) fn is_full(&self) -> bool {
        self.free.is_empty() && self.slots.len() >= self.limit
    }

    /// The number of operations in progress.
    pub(crate) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// Bytes of keys, requests, responses and former values that the operations hold.
    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// The part of `held_bytes` for requests that other nodes forwarded.
    pub(crate) fn forwarded_bytes(&self) -> usize {
        self.forwarded_bytes
    }

    /// Whether the operations in progress hold too much memory to admit an operation of `origin`
    /// that holds `bytes`. Short operations are bounded by the number of operations. Requests
    /// forwarded by other nodes wait on those nodes while this core has no capacity; see
    /// `Coordinator::forward_capacity`.
    pub(crate) fn holds_too_much(&self, origin: Origin, bytes: usize, settings: &Settings) -> bool {
        let forwarded = self.forwarded_bytes();
        assert!(forwarded <= self.held_bytes(), "what others forwarded is held, too");
        let held = match origin {
            Origin::Node(..) => forwarded,
            _ => self.held_bytes() - forwarded,
        };
        bytes > BYTES_KEPT && held >= settings.operation_bytes_max
    }

    /// Begins an operation, and lends it. `None` when the table is full.
    pub(crate) fn begin(&mut self, asked: RequestInfo) -> Option<Box<Operation>> {
        if self.is_full() {
            return None;
        }
        let at = self.free.pop().map_or(self.slots.len(), |at| at as usize);
        if at == self.slots.len() {
            self.slots.push(Slot { times: self.first_use, ..Slot::default() });
        }
        let slot = &mut self.slots[at];
        assert!(slot.operation.is_none() && slot.held_bytes == 0, "a free slot is empty");
        slot.times = slot.times.wrapping_add(1);
        assert!(self.spare.len() <= SPARE_MAX && self.free.len() <= self.limit);
        let id = id_of(at, slot.times);
        self.lent += 1;
        Some(match self.spare.pop() {
            Some(mut operation) => {
                operation.renew(id, asked);
                operation
            }
            None => Box::new(Operation::new(id, asked)),
        })
    }

    /// Lends the operation `id`, if it is still in progress.
    pub(crate) fn lend(&mut self, id: OperationId) -> Option<Box<Operation>> {
        let slot = self.slots.get_mut(slot_of(id))?;
        if slot.times != times_of(id) {
            return None;
        }
        let operation = slot.operation.take()?;
        self.lent += 1;
        Some(operation)
    }

    /// The number of lent operations, which is 0 between turns.
    pub(crate) fn lent(&self) -> usize {
        self.lent
    }

    /// The operation `id`, if it is still in progress.
    pub(crate) fn get(&self, id: OperationId) -> Option<&Operation> {
        let slot = self.slots.get(slot_of(id))?;
        slot.operation.as_deref().filter(|_| slot.times == times_of(id))
    }

    /// Takes back a lent operation, and frees its slot if it has ended.
    pub(crate) fn give_back(&mut self, mut operation: Box<Operation>, progress: Progress) {
        assert!(self.lent > 0 && self.lent <= self.len(), "nothing comes back that was not lent");
        self.lent -= 1;
        let id = operation.task.id;
        let slot = &mut self.slots[slot_of(id)];
        assert!(slot.operation.is_none() && slot.times == times_of(id), "it was lent from here");
        let bytes = match progress {
            Progress::Waits => operation.task.held_bytes(),
            Progress::Ended => 0,
        };
        let before = std::mem::replace(&mut slot.held_bytes, bytes);
        self.held_bytes = self.held_bytes - before + bytes;
        if let Origin::Node(..) = operation.task.asked.origin {
            self.forwarded_bytes = self.forwarded_bytes - before + bytes;
        }
        assert!(self.forwarded_bytes <= self.held_bytes, "a part of the whole");
        match progress {
            Progress::Waits => slot.operation = Some(operation),
            Progress::Ended => {
                assert!(operation.task.replied, "nobody is left waiting");
                operation.task.clear();
                if self.spare.len() < SPARE_MAX {
                    self.spare.push(operation);
                }
                self.free.push(slot_of(id) as u32);
                assert!(self.free.len() <= self.slots.len());
            }
        }
    }

    /// Whether the byte counters match what the operations hold. Scans all operations.
    pub(crate) fn is_counted_right(&self) -> bool {
        let operations = || self.slots.iter().filter_map(|slot| slot.operation.as_deref());
        let is_forwarded =
            |operation: &&Operation| matches!(operation.task.asked.origin, Origin::Node(..));
        let held = |operation: &Operation| operation.task.held_bytes();
        self.lent == 0
            && self.held_bytes == operations().map(held).sum::<usize>()
            && self.forwarded_bytes == operations().filter(is_forwarded).map(held).sum::<usize>()
    }

    /// Like [`Operations::get`], for a change that holds no more and no fewer bytes.
    pub(crate) fn get_mut(&mut self, id: OperationId) -> Option<&mut Operation> {
        let slot = self.slots.get_mut(slot_of(id))?;
        slot.operation.as_deref_mut().filter(|_| slot.times == times_of(id))
    }

    /// Prevents caching the replies to reads in progress, because their values may be gone.
    pub(crate) fn keep_no_copies(&mut self) {
        for operation in self.slots.iter_mut().filter_map(|slot| slot.operation.as_deref_mut()) {
            if let Phase::Forwarded(forwarded) = &mut operation.phase {
                forwarded.hot = false;
            }
        }
    }

    /// The ids of the operations that `wanted` selects.
    pub(crate) fn ids(&self, wanted: impl Fn(&Operation) -> bool) -> Vec<OperationId> {
        let lies_here = |slot: &Slot| slot.operation.as_deref().is_some_and(&wanted);
        let picked = self.slots.iter().enumerate().filter(|(_, slot)| lies_here(slot));
        picked.map(|(at, slot)| id_of(at, slot.times)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::operation::Kind;
    use ringlane_cluster_types::identity::NodeKey;
    use ringlane_cluster_types::link::Peer;
    use ringlane_cluster_types::version::Version;
    use ringlane_ring::Point;
    use ringlane_types::key::{Database, Key};
    use ringlane_types::request::Consistency;
    use ringlane_types::time::Instant;

    const ASKED: RequestInfo = RequestInfo {
        origin: Origin::Message(Peer { node: NodeKey(0), core: 0 }),
        kind: Kind::Read,
        consistency: Consistency::Configured,
        point: Point(0),
        until: Instant::from_millis(1),
    };

    #[test]
    fn an_answer_to_an_operation_that_is_over_finds_nobody() {
        let mut operations = Operations::new(1, Boot(1));
        let operation = operations.begin(ASKED).unwrap();
        let first = operation.task.id;
        assert!(operations.begin(ASKED).is_none(), "the table is full");
        operations.give_back(operation, Progress::Waits);
        let mut operation = operations.lend(first).unwrap();
        assert!(operations.lend(first).is_none(), "it is lent once");
        operation.task.set_replied();
        operations.give_back(operation, Progress::Ended);
        let operation = operations.begin(ASKED).unwrap();
        let second = operation.task.id;
        operations.give_back(operation, Progress::Waits);
        assert!(operations.lend(first).is_none());
        assert!(operations.get(second).is_some());
    }

    #[test]
    fn a_slot_given_out_again_shows_nothing_of_its_former_operation() {
        let new = format!("{:?}", Operation::new(id_of(0, 2), ASKED));
        let mut operations = Operations::new(4, Boot(0));
        let mut operation = operations.begin(ASKED).unwrap();
        let task = &mut operation.task;
        task.key.set(Key { database: Database::from_bits(5), bytes: b"former" });
        for buffer in [&mut task.request, &mut task.response] {
            buffer.extend_from_slice(b"former");
        }
        (task.replied, task.version, task.fetched_epoch) = (true, Version(7), 3);
        task.prior.set(&ringlane_cluster_types::record::Record::deleted(Version(6)));
        operation.phase = Phase::Queued;
        operations.give_back(operation, Progress::Ended);
        let operation = operations.begin(ASKED).unwrap();
        assert_eq!(format!("{operation:?}"), new);
        operations.give_back(operation, Progress::Waits);
    }

    #[test]
    fn a_reply_to_the_former_process_matches_no_operation() {
        let ids = [0, 1, 157].map(|millis| {
            let mut operations = Operations::new(1, Boot(1_700_000_000_000 + millis));
            times_of(operations.begin(ASKED).unwrap().task.id)
        });
        assert!(ids[1..].iter().all(|later| later.abs_diff(ids[0]) > 1 << 20), "{ids:?}");
    }
}
