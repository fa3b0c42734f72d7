//! The ready lists: the connections on which a core has work to do, by kind of work.
//!
//! An event-loop iteration never visits all connections. Each event adds its connection to a list,
//! at most once, and the lists are processed at the end of the iteration.

use std::collections::VecDeque;
use std::mem;

use super::Clients;
use crate::connection::{Connection, List};

/// The slots of the connections that need work.
#[derive(Default)]
pub(super) struct ReadyLists {
    /// Connections to send for, receive from or close at the end of the turn.
    dirty: Vec<u32>,
    /// Connections whose stalled input or deferred requests may be able to continue.
    runnable: Vec<u32>,
    /// Runnable connections that have requested little. They run first.
    modest: Vec<u32>,
    /// Connections whose receive has ended, for lack of buffers or because the next one is due.
    starved: Vec<u32>,
    /// Connections that have sent much and wait for their turn to receive more.
    paced: VecDeque<u32>,
}

impl ReadyLists {
    #[inline]
    pub(super) fn mark_dirty(&mut self, connection: &mut Connection) {
        if connection.lists.enter(List::Dirty) {
            self.dirty.push(connection.token.index);
        }
    }

    #[inline]
    pub(super) fn wake(&mut self, connection: &mut Connection) {
        if connection.wants_to_go_on() && connection.lists.enter(List::Ready) {
            self.runnable.push(connection.token.index);
        }
    }
}

impl Clients {
    /// Lists a connection for the end of the turn: to send, receive or close.
    pub(crate) fn mark_dirty(&mut self, index: u32) {
        if let Some(connection) = self.table.get_mut(index) {
            self.ready.mark_dirty(connection);
        }
    }

    /// The connections that are listed for the end of the turn.
    pub(crate) fn dirty(&self) -> &[u32] {
        &self.ready.dirty
    }

    /// Replaces the [`Self::dirty`] list, and returns the old list.
    #[inline]
    pub(crate) fn replace_dirty(&mut self, dirty: Vec<u32>) -> Vec<u32> {
        mem::replace(&mut self.ready.dirty, dirty)
    }

    /// Makes a connection runnable, if it has waiting work.
    pub(crate) fn wake(&mut self, index: u32) {
        if let Some(connection) = self.table.get_mut(index) {
            self.ready.wake(connection);
        }
    }

    /// Defers a connection with little input, and schedules it ahead of the others.
    pub(crate) fn run_first(&mut self, index: u32) {
        let connection = self.table.at(index);
        connection.input.hold_back();
        if connection.lists.enter(List::Ready) {
            self.ready.modest.push(index);
        }
    }

    /// Takes the runnable connections, in order.
    #[inline]
    pub(crate) fn take_runnable(&mut self) -> Vec<u32> {
        let mut runnable = mem::take(&mut self.ready.runnable);
        runnable.splice(0..0, self.ready.modest.drain(..));
        runnable
    }

    /// Puts back the connections that have not run, ahead of those woken meanwhile.
    #[inline]
    pub(crate) fn requeue(&mut self, mut rest: Vec<u32>) {
        rest.append(&mut self.ready.runnable);
        self.ready.runnable = rest;
    }

    #[inline]
    pub(crate) fn has_runnable(&self) -> bool {
        !self.ready.runnable.is_empty() || !self.ready.modest.is_empty()
    }

    /// Whether a connection has to send, receive or close.
    #[inline]
    pub(crate) fn has_due_io(&self) -> bool {
        !self.ready.dirty.is_empty() || !self.ready.paced.is_empty()
    }

    /// Lists a connection whose receive has ended for lack of buffers.
    pub(crate) fn record_starved(&mut self, index: u32) {
        self.counters.read_buf_oom += 1;
        self.ready.starved.push(index);
    }

    /// Schedules a connection's next receive: at the end of this turn, or round-robin if the
    /// connection is paced.
    pub(crate) fn receive_again(&mut self, index: u32) {
        let connection = self.table.at(index);
        if !connection.is_paced() {
            self.ready.starved.push(index);
        } else if connection.lists.enter(List::Paced) {
            self.ready.paced.push_back(index);
        }
    }

    /// Restarts the receives of all starved connections, and of paced ones for `bytes_left` bytes.
    pub(crate) fn resume_receives(&mut self, mut bytes_left: usize) {
        while let Some(index) = self.ready.starved.pop() {
            self.mark_dirty(index);
        }
        while bytes_left > 0
            && let Some(index) = self.ready.paced.pop_front()
        {
            if let Some(connection) = self.table.get_mut(index) {
                connection.lists.leave(List::Paced);
                bytes_left = bytes_left.saturating_sub(connection.next_receive_bytes());
                self.ready.mark_dirty(connection);
            }
        }
    }
}
