//! The ready lists: the connections on which a core has work to do, by kind of work.
//!
//! A turn never visits all connections. Each event lists its connection, once, and the end of the
//! turn processes the lists.

use std::collections::VecDeque;

use super::connection::{Connection, DEFERRALS_MAX, List};
use super::connection_table::ConnectionTable;

/// The lists of a core's turn.
#[derive(Default)]
pub(super) struct ReadyLists {
    /// Connections to send for, receive from or close at the end of the turn.
    pub(super) dirty: Vec<u32>,
    /// Those of them that must wait for the next turn.
    pub(super) postponed: Vec<u32>,
    /// Connections whose replies wait for the rest of their batch, which is still on other cores.
    pub(super) deferred: Vec<u32>,
    /// Those whose receive has ended, for lack of buffers or because it is time for the next one.
    pub(super) starved: Vec<u32>,
    /// Those that have sent much and wait for their turn to receive more.
    paced: VecDeque<u32>,
}

impl ReadyLists {
    /// Lists a connection for the end of the turn.
    #[inline]
    pub(super) fn mark_dirty(&mut self, connection: &mut Connection) {
        if connection.lists.enter(List::Dirty) {
            self.dirty.push(connection.token.index);
        }
    }

    /// Lists a connection whose receive has ended to start the next one: at the end of this turn, or when
    /// it is its turn if it has sent much.
    pub(super) fn receive_again(&mut self, connection: &mut Connection) {
        if !connection.is_paced() {
            self.starved.push(connection.token.index);
        } else if connection.lists.enter(List::Paced) {
            self.paced.push_back(connection.token.index);
        }
    }

    /// Has connections receive again: all that lack a receive, and those that have sent much up to this many
    /// bytes.
    pub(super) fn resume_receives(
        &mut self,
        connections: &mut ConnectionTable,
        mut bytes_left: usize,
    ) {
        while let Some(index) = self.starved.pop() {
            if let Some(connection) = connections.get_mut(index) {
                self.mark_dirty(connection);
            }
        }
        while bytes_left > 0
            && let Some(index) = self.paced.pop_front()
        {
            if let Some(connection) = connections.get_mut(index) {
                connection.lists.leave(List::Paced);
                bytes_left = bytes_left.saturating_sub(connection.next_receive_bytes());
                self.mark_dirty(connection);
            }
        }
    }

    /// Releases all output that waits for more of its batch.
    pub(super) fn end_deferrals(&self, connections: &mut ConnectionTable) {
        for &index in &self.deferred {
            if let Some(connection) = connections.get_mut(index) {
                connection.deferrals = DEFERRALS_MAX;
            }
        }
    }

    /// Whether there is something to do at once.
    #[inline]
    pub(super) fn has_ready(&self) -> bool {
        !self.dirty.is_empty() || !self.paced.is_empty()
    }
}
