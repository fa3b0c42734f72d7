//! Resumes connections that were suspended for fairness, or for lack of connection memory or item
//! memory.
//!
//! Each event-loop iteration resumes as many connections as it has time for; the others come first
//! in the next iteration. The [`Scheduler`](crate::scheduler::Scheduler) keeps the queues.

use super::CoreState;
use super::input::LONG_LINE_BYTES;
use crate::connection::{Input, List};
use crate::context::CoreContext;
use crate::outbound::Outbound;
use crate::pubsub::deliver_rest;
use crate::scheduler::{QUANTUM_MIN, TURN_INPUT_BYTES, TURN_REQUESTS};
use ringlane_engine::{Awaited, BoundedOutput, WORK_WEIGHT};

impl CoreState {
    /// Resumes stalled connections, streamed replies and receives.
    #[inline]
    pub(crate) fn resume_all(&mut self, outbound: &mut Outbound<'_>) {
        self.resume_stalled(outbound);
        let cx = &mut CoreContext::new(&mut self.engine, &mut self.clients, &self.view);
        self.node_commands.resume_replies(cx, outbound.mesh);
        self.clients.resume_receives(TURN_INPUT_BYTES);
    }

    /// Resumes connections that can continue, up to the turn's limit; the others come first in the
    /// next one.
    fn resume_stalled(&mut self, outbound: &mut Outbound<'_>) {
        if self.scheduler.is_paused(self.view.now()) || self.scheduler.is_held_back() {
            return;
        }
        // Waiting connections get a share of the turn even if new input has used it up.
        self.scheduler.guarantee(TURN_REQUESTS / 4);
        if self.clients.memory().is_wanted() {
            self.refuse_standing(None, self.clients.memory().excess(), outbound);
        }
        self.clients.memory().set_waiters(self.scheduler.waiters());
        self.pass_on_exemption();
        if self.clients.memory().take_freed() {
            let uploads_first = self.scheduler.alternate_priority();
            if uploads_first {
                self.admit_uploads(outbound);
            }
            self.admit_waiting(outbound);
            if !uploads_first {
                self.admit_uploads(outbound);
            }
            self.clients.memory().set_waiters(self.scheduler.waiters());
            // The connection that has just got the exemption may have no further input either.
            self.pass_on_exemption();
        }
        self.make_space(outbound);
        // Always resume at least one runnable connection: the waiters above may depend on it.
        self.scheduler.guarantee(QUANTUM_MIN);
        let mut ready = self.clients.take_runnable();
        let mut count = 0;
        while let Some(&index) = ready.get(count)
            && self.scheduler.has_time()
            && !outbound.mesh.is_full()
        {
            self.release(index, outbound);
            deliver_rest(&mut self.engine, &mut self.clients, index);
            count += 1;
        }
        if count < ready.len() && !outbound.mesh.is_full() {
            self.scheduler.record_backlog();
        }
        ready.drain(..count);
        self.clients.requeue(ready);
    }

    /// Passes the exemption on while the exempt connection waits for its client. If too much memory
    /// is held for that, the connection's transaction is dropped instead: its watched keys, and the
    /// commands since MULTI.
    fn pass_on_exemption(&mut self) {
        if self.scheduler.has_waiters()
            && let [Some(index), _] = self.clients.memory().privileged()
            && let Some(connection) = self.clients.table().get(index)
            && connection.waits_for_client()
            && !self.clients.memory().pass_on_exemption()
            && connection.session.transaction_bytes() > 0
        {
            self.clients.at(index).session.drop_transaction();
            self.clients.mark_dirty(index);
        }
    }

    /// Continues allocating shard memory for long values, up to the turn's budget, and resumes
    /// their connections.
    fn make_space(&mut self, outbound: &mut Outbound<'_>) {
        while let Some(index) = self.scheduler.next_item_waiter()
            && !self.engine.eviction_budget().is_spent()
        {
            if let Some(connection) = self.clients.get_mut(index)
                && connection.lists.contains(List::AwaitingItem)
            {
                connection.input.release();
                if !connection.is_stalled() {
                    self.process_pending(index, outbound);
                }
                let connection = self.clients.at(index);
                if connection.session.is_awaiting_item() && !connection.is_aborted() {
                    break;
                }
                connection.lists.leave(List::AwaitingItem);
            }
            self.scheduler.pop_item_waiter();
        }
        if self.scheduler.next_item_waiter().is_some() {
            self.scheduler.record_backlog();
        }
    }

    /// Resumes connections waiting for connection memory, while there is some.
    fn admit_waiting(&mut self, outbound: &mut Outbound<'_>) {
        // These go first regardless of queue position: their exemption blocks the others.
        for index in self.clients.memory().privileged().into_iter().flatten() {
            if self.awaits_capacity(index) && self.admit(index, outbound) {
                self.scheduler.reply_queue().remove(index);
            }
        }
        while let Some(index) = self.scheduler.reply_queue().next() {
            let waits = self.awaits_capacity(index);
            if waits && !self.admit(index, outbound) {
                return;
            }
            self.scheduler.reply_queue().pop(waits);
        }
    }

    fn awaits_capacity(&self, index: u32) -> bool {
        self.clients.table().get(index).is_some_and(|connection| {
            connection.lists.contains(List::AwaitingCapacity) && !connection.is_aborted()
        })
    }

    /// Resumes a connection that waits for connection memory. False if there is not enough.
    fn admit(&mut self, index: u32, outbound: &mut Outbound<'_>) -> bool {
        self.clients.memory().set_turn(Some(index));
        let awaited = self.resume(index, outbound);
        self.clients.memory().set_turn(None);
        if awaited == Awaited::Capacity {
            // Other requests of this connection may have got their replies.
            if self.clients.at(index).has_output() {
                self.clients.mark_dirty(index);
            }
            return false;
        }
        self.clients.at(index).lists.leave(List::AwaitingCapacity);
        self.clients.wake(index);
        self.clients.mark_dirty(index);
        true
    }

    /// Resumes uploads that wait for connection memory, while there is some.
    fn admit_uploads(&mut self, outbound: &mut Outbound<'_>) {
        for index in self.clients.memory().privileged().into_iter().flatten() {
            self.scheduler.upload_queue().promote(index);
        }
        while self.scheduler.waiters().uploads {
            if !self.scheduler.has_time() {
                return self.clients.memory().record_freed();
            }
            let index = self.scheduler.upload_queue().pop().expect("the queue is not empty");
            let Some(connection) = self.clients.get_mut(index) else { continue };
            if !connection.lists.contains(List::AwaitingUploadCapacity) {
                continue;
            }
            connection.lists.leave(List::AwaitingUploadCapacity);
            connection.input.release();
            // The connection was held back, so the silence does not count as idleness.
            connection.last_active = self.view.now();
            let bytes = connection.pending.len();
            if !connection.is_stalled() {
                self.clients.memory().set_turn(Some(index));
                self.process_pending(index, outbound);
                self.charge_input(index, bytes);
                self.hold_back_line(index);
                self.clients.memory().set_turn(None);
            }
            if self.clients.at(index).lists.contains(List::AwaitingUploadCapacity) {
                return self.scheduler.upload_queue().keep_turn();
            }
            self.scheduler.upload_queue().alternate();
        }
    }

    /// Issues a connection's deferred requests that need not wait any longer.
    fn resume(&mut self, index: u32, outbound: &mut Outbound<'_>) -> Awaited {
        let (before, now) = (self.engine.shard().work(), self.view.now());
        let awaited = self.with_session(index, outbound, |engine, session, out, outbox| {
            engine.resume(session, now, out, outbox)
        });
        let work = self.engine.shard().work().wrapping_sub(before);
        self.scheduler.charge(WORK_WEIGHT * work);
        awaited
    }

    /// Like `resume`, and queues the connection for whatever its remaining requests wait for.
    fn resume_or_wait(&mut self, index: u32, outbound: &mut Outbound<'_>) {
        match self.resume(index, outbound) {
            Awaited::Connection => {}
            Awaited::Capacity => {
                if self.clients.at(index).lists.enter(List::AwaitingCapacity) {
                    // Releases the reservation of a reply that turned out to be longer.
                    self.clients.reconcile(index);
                    self.scheduler.await_reply_capacity(self.clients.at(index));
                }
            }
            Awaited::Others => self.clients.wake(index),
        }
        self.clients.mark_dirty(index);
    }

    /// Resumes a connection.
    fn release(&mut self, index: u32, outbound: &mut Outbound<'_>) {
        let Some(connection) = self.clients.get_mut(index) else {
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
        let connection = self.clients.at(index);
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
