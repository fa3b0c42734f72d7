//! Queues and resumes connections that wait for their turn, for connection memory, or for shard
//! memory.
//!
//! Each turn resumes as many connections as it has time for; the others come first in the next
//! turn.
//!
//! A thousand clients may have sent a request and fallen silent, and each keeps its connection
//! memory for a second before it is closed. A new client must not queue after all of them. For long
//! replies see [`capacity_queue`]. Among uploads and long lines, the oldest and the newest waiter
//! alternate.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use super::{CoreState, LONG_LINE_BYTES, QUANTUM_MIN, TURN_REQUESTS};
use crate::connection::{Connection, Input, Life, List};
use crate::connection_memory::Waiters;
use crate::outbound::{ConnectionOutbox, Outbound};
use capacity_queue::{CapacityQueue, Standing};
use ringlane_engine::{Awaited, BoundedOutput, WORK_WEIGHT};
use ringlane_protocol::resp::ends_pause;
use ringlane_types::time::Instant;

mod capacity_queue;

/// A client that has sent and received this much in total is assumed to keep reading. The kernel
/// accepts less for a client that does not read.
const PROVEN_BYTES: u64 = 256 << 10;

/// The waiting connections of a core, by what they wait for.
#[derive(Default)]
pub(super) struct Waiting {
    /// Those that may be able to continue, because what they waited for is or may be available.
    ready: Vec<u32>,
    /// Ready connections that have requested little. They come first, since the others may have
    /// requested much.
    modest: Vec<u32>,
    /// Connections that wait for connection memory for a reply.
    for_capacity: CapacityQueue,
    /// Those waiting for shard memory for a long value, in order.
    for_items: VecDeque<u32>,
    /// Those whose upload or long line waits for connection memory, in order.
    for_upload_capacity: VecDeque<u32>,
    /// Whether uploads go first when memory is next freed: neither replies nor uploads always have
    /// priority.
    uploads_first: bool,
    /// Whether it is the turn of the last one among uploads and long lines, not of the first.
    last_upload_first: bool,
    /// Some of them could continue at once, but yielded to others.
    pub(super) has_backlog: bool,
}

impl Waiting {
    /// Lists a connection that may be able to continue, if it has waiting work.
    #[inline]
    pub(crate) fn list(&mut self, connection: &mut Connection) {
        if connection.wants_to_go_on() && connection.lists.enter(List::Ready) {
            self.ready.push(connection.token.index);
        }
    }

    /// Lists a connection that has asked for little, in a turn without time for it.
    pub(super) fn list_first(&mut self, connection: &mut Connection) {
        connection.input.hold_back();
        if connection.lists.enter(List::Ready) {
            self.modest.push(connection.token.index);
        }
    }

    /// Lists a connection whose upload or long line waits for connection memory.
    pub(super) fn await_upload_capacity(&mut self, connection: &mut Connection) {
        connection.input.hold_back();
        if connection.lists.enter(List::AwaitingUploadCapacity) {
            self.for_upload_capacity.push_back(connection.token.index);
        }
    }

    /// Returns which kinds of transfer wait for connection memory.
    #[inline]
    fn waiters(&self) -> Waiters {
        Waiters {
            replies: !self.for_capacity.is_empty(),
            uploads: !self.for_upload_capacity.is_empty(),
        }
    }

    /// Lists a connection that waits for shard memory.
    pub(super) fn await_item(&mut self, connection: &mut Connection) {
        if connection.lists.enter(List::AwaitingItem) {
            self.for_items.push_back(connection.token.index);
            self.has_backlog = true;
        }
    }
}

impl CoreState {
    /// Lists a connection among those to resume, if it has waiting work.
    pub(crate) fn list(&mut self, index: u32) {
        if let Some(connection) = self.connections.get_mut(index) {
            self.waiting.list(connection);
        }
    }

    /// Whether the requests of all clients wait.
    #[inline]
    pub(crate) fn is_paused(&self) -> bool {
        self.now < self.paused_until
    }

    /// Has them wait until then at least.
    pub(crate) fn pause_until(&mut self, end: Instant) {
        self.paused_until = self.paused_until.max(end);
    }

    /// The time since clients were last paused. A client may be closed for inactivity only if it
    /// has had that time to act.
    pub(super) fn awake_for(&self) -> Duration {
        self.now.since(self.paused_until)
    }

    /// Keeps what a client sends while all of them wait, unless it ends that.
    #[cold]
    pub(super) fn hold_input(&mut self, index: u32, bytes: &[u8], outbound: &mut Outbound<'_>) {
        let connection = self.connections.at(index);
        if connection.life >= Life::Draining {
            return;
        }
        let is_its_turn = connection.input != Input::AwaitingNode
            && connection.pending.is_empty()
            && !connection.lists.has_place_in_queue();
        if is_its_turn && ends_pause(bytes) {
            connection.input.release();
            let consumed = self.process(index, bytes, outbound);
            self.connections.at(index).pending.extend(&bytes[consumed..]);
            return self.mark_dirty(index);
        }
        if !self.admits_input(index, bytes.len()) {
            return self.close_for_memory(index);
        }
        let connection = self.connections.at(index);
        connection.pending.extend(bytes);
        if !connection.is_stalled() {
            connection.input.hold_back();
            self.list(index);
        }
        self.mark_dirty(index);
    }

    /// Resumes connections that can continue, up to the turn's limit; the others come first in the
    /// next one.
    pub(crate) fn resume_stalled(&mut self, outbound: &mut Outbound<'_>) {
        if self.is_paused() || self.is_held_back {
            return;
        }
        // These get their share even if others came first.
        self.turn_left = self.turn_left.max(TURN_REQUESTS / 4);
        if self.memory.is_wanted() {
            self.refuse_standing(None, self.memory.excess(), outbound);
        }
        self.memory.set_waiters(self.waiting.waiters());
        self.pass_on_exemption();
        if self.memory.take_freed() {
            self.waiting.uploads_first = !self.waiting.uploads_first;
            if self.waiting.uploads_first {
                self.admit_uploads(outbound);
            }
            self.admit_waiting(outbound);
            if !self.waiting.uploads_first {
                self.admit_uploads(outbound);
            }
            self.memory.set_waiters(self.waiting.waiters());
            // The connection that has just got the exemption may have no further input either.
            self.pass_on_exemption();
        }
        self.make_space(outbound);
        // At least one of these goes on in any case: those above may wait for it.
        self.turn_left = self.turn_left.max(QUANTUM_MIN);
        let mut ready = mem::take(&mut self.waiting.ready);
        ready.splice(0..0, self.waiting.modest.drain(..));
        let mut count = 0;
        while let Some(&index) = ready.get(count)
            && self.turn_left > 0
            && !outbound.mesh.is_full()
        {
            self.release(index, outbound);
            self.deliver_rest(index);
            count += 1;
        }
        self.waiting.has_backlog |= count < ready.len() && !outbound.mesh.is_full();
        // They are followed by those held back again.
        ready.drain(..count);
        ready.append(&mut self.waiting.ready);
        self.waiting.ready = ready;
    }

    /// Passes the exemption on while the exempt connection waits for its client. If too much memory
    /// is held for that, the connection's transaction is dropped instead: its watched keys, and the
    /// commands since MULTI.
    fn pass_on_exemption(&mut self) {
        if self.has_waiting()
            && let [Some(index), _] = self.memory.privileged()
            && let Some(connection) = self.connections.get_mut(index)
            && connection.waits_for_client()
            && !self.memory.pass_on_exemption()
            && connection.session.transaction_bytes() > 0
        {
            connection.session.drop_transaction();
            self.mark_dirty(index);
        }
    }

    /// Continues allocating shard memory for long values, up to the turn's budget, and resumes
    /// their connections.
    fn make_space(&mut self, outbound: &mut Outbound<'_>) {
        while let Some(&index) = self.waiting.for_items.front()
            && self.engine.eviction_budget > 0
        {
            if let Some(connection) = self.connections.get_mut(index)
                && connection.lists.contains(List::AwaitingItem)
            {
                connection.input.release();
                if !connection.is_stalled() {
                    self.process_pending(index, outbound);
                }
                let connection = self.connection_at(index);
                if connection.session.is_awaiting_item() && !connection.is_aborted() {
                    break;
                }
                connection.lists.leave(List::AwaitingItem);
            }
            self.waiting.for_items.pop_front();
        }
        self.waiting.has_backlog |= !self.waiting.for_items.is_empty();
    }

    /// Whether a connection waits for connection memory.
    pub(super) fn has_waiting(&self) -> bool {
        self.waiting.waiters() != Waiters::default()
    }

    /// Whether some could continue at once.
    pub(crate) fn has_ready(&self) -> bool {
        if self.is_paused() {
            return self.ready_lists.has_ready();
        }
        self.waiting.has_backlog
            || !self.waiting.ready.is_empty()
            || !self.waiting.modest.is_empty()
            || self.ready_lists.has_ready()
            || self.has_capacity_for_element()
            || (self.memory.is_freed() && self.has_waiting())
    }

    /// Resumes connections waiting for connection memory, while there is some.
    fn admit_waiting(&mut self, outbound: &mut Outbound<'_>) {
        // Wherever they stand in the queue: what they have keeps the others waiting.
        for index in self.memory.privileged().into_iter().flatten() {
            if self.awaits_capacity(index) && self.admit(index, outbound) {
                self.waiting.for_capacity.remove(index);
            }
        }
        while let Some(index) = self.waiting.for_capacity.next() {
            let waits = self.awaits_capacity(index);
            if waits && !self.admit(index, outbound) {
                return;
            }
            self.waiting.for_capacity.pop(waits);
        }
    }

    fn awaits_capacity(&self, index: u32) -> bool {
        self.connections.get(index).is_some_and(|connection| {
            connection.lists.contains(List::AwaitingCapacity) && !connection.is_aborted()
        })
    }

    /// Resumes a connection that waits for connection memory. False if there is not enough.
    fn admit(&mut self, index: u32, outbound: &mut Outbound<'_>) -> bool {
        self.memory.set_turn(Some(index));
        let awaited = self.resume(index, outbound);
        self.memory.set_turn(None);
        if awaited == Awaited::Capacity {
            // Other requests of this connection may have got their replies.
            if self.connection_at(index).has_output() {
                self.mark_dirty(index);
            }
            return false;
        }
        self.connection_at(index).lists.leave(List::AwaitingCapacity);
        self.list(index);
        self.mark_dirty(index);
        true
    }

    /// Resumes uploads that wait for connection memory, while there is some.
    fn admit_uploads(&mut self, outbound: &mut Outbound<'_>) {
        for index in self.memory.privileged().into_iter().flatten() {
            let uploads = &mut self.waiting.for_upload_capacity;
            if let Some(at) = uploads.iter().position(|waiting| *waiting == index) {
                uploads.remove(at);
                uploads.push_front(index);
                self.waiting.last_upload_first = false;
            }
        }
        while !self.waiting.for_upload_capacity.is_empty() {
            if self.turn_left <= 0 {
                return self.memory.record_freed();
            }
            let is_last = self.waiting.last_upload_first;
            let uploads = &mut self.waiting.for_upload_capacity;
            let index = if is_last { uploads.pop_back() } else { uploads.pop_front() };
            let index = index.expect("there is one");
            let Some(connection) = self.connections.get_mut(index) else { continue };
            if !connection.lists.contains(List::AwaitingUploadCapacity) {
                continue;
            }
            connection.lists.leave(List::AwaitingUploadCapacity);
            connection.input.release();
            // That nothing has arrived meanwhile was not its client's choice.
            connection.last_active = self.now;
            let bytes = connection.pending.len();
            if !connection.is_stalled() {
                self.memory.set_turn(Some(index));
                self.process_pending(index, outbound);
                self.charge_input(index, bytes);
                self.hold_back_line(index);
                self.memory.set_turn(None);
            }
            if self.connection_at(index).lists.contains(List::AwaitingUploadCapacity) {
                // It keeps its place.
                if !is_last {
                    self.waiting.for_upload_capacity.rotate_right(1);
                }
                return;
            }
            self.waiting.last_upload_first = !is_last;
        }
    }

    /// Issues a connection's deferred requests that need not wait any longer.
    fn resume(&mut self, index: u32, outbound: &mut Outbound<'_>) -> Awaited {
        self.attribute_to(Some(index));
        let connection = self.connections.at(index);
        connection.out.ensure_buffer(&mut self.spare_outputs);
        let (token, core, memory) = (connection.token, self.engine.config().core, &self.memory);
        let Connection { session, out, charge, .. } = connection;
        let stopwatch = &mut self.stopwatch;
        let mut outbox = ConnectionOutbox { outbound, token, core, memory, charge, stopwatch };
        let before = self.engine.shard.work();
        let awaited = self.engine.resume(session, self.now, out, &mut outbox);
        self.attribute_to(None);
        let work = self.engine.shard.work().wrapping_sub(before);
        self.turn_left = self.turn_left.saturating_sub_unsigned(WORK_WEIGHT * work);
        awaited
    }

    /// The same, and lists the connection for what the rest waits for.
    fn resume_or_wait(&mut self, index: u32, outbound: &mut Outbound<'_>) {
        let awaited = self.resume(index, outbound);
        let memory = self.memory.clone();
        let connection = self.connection_at(index);
        match awaited {
            Awaited::Connection => {}
            Awaited::Capacity => {
                if connection.lists.enter(List::AwaitingCapacity) {
                    // Releases the reservation of a reply that turned out to be longer.
                    let holding = connection.holding();
                    memory.reconcile(index, &mut connection.charge, holding);
                    let standing = standing(connection);
                    self.waiting.for_capacity.push(index, standing);
                }
            }
            Awaited::Others => self.list(index),
        }
        self.mark_dirty(index);
    }

    /// Resumes a connection.
    fn release(&mut self, index: u32, outbound: &mut Outbound<'_>) {
        let Some(connection) = self.connections.get_mut(index) else {
            return;
        };
        connection.lists.leave(List::Ready);
        if connection.is_aborted() {
            return;
        }
        if (connection.session.pipeline.has_deferred() || connection.session.awaits_capacity())
            && !connection.lists.contains(List::AwaitingCapacity)
        {
            self.resume_or_wait(index, outbound);
        }
        let connection = self.connection_at(index);
        let waits_for_send = connection.out.is_sending() && connection.out.is_full();
        let waits = waits_for_send
            || connection.session.awaits_capacity()
            || connection.lists.has_place_in_queue();
        if connection.input != Input::HeldBack || waits {
            return;
        }
        connection.input.release();
        if !connection.is_stalled() {
            let bytes = connection.pending.len().min(LONG_LINE_BYTES);
            self.process_pending(index, outbound);
            self.charge_input(index, bytes);
            self.hold_back_line(index);
        }
    }
}

/// What a connection that begins to wait for connection memory has shown so far.
fn standing(connection: &Connection) -> Standing {
    let moved = connection.bytes_moved();
    // Only local clients have sockets that do not count.
    if moved.is_none_or(|moved| moved.acked + moved.received >= PROVEN_BYTES) {
        Standing::Proven
    } else if connection.charge.total() == 0 {
        Standing::New
    } else {
        Standing::Holding
    }
}
