//! Frees connection memory for a new *upload*, a long value that is buffered for another core or
//! node, by refusing uploads whose clients have stalled.
//!
//! [`crate::limits::uploads`] describes the policy.

use super::CoreState;
use crate::connection::List;
use crate::outbound::Outbound;

impl CoreState {
    /// Ensures that a connection may hold an upload of `bytes` bytes. If not, it waits.
    pub(super) fn find_upload_memory(
        &mut self,
        index: u32,
        bytes: usize,
        outbound: &mut Outbound<'_>,
    ) -> bool {
        let is_freed = self.refuse_standing(Some(index), bytes, outbound) >= bytes;
        let (connection, memory) = self.clients.with_memory(index);
        let has_found = is_freed && memory.admits_upload(index, &mut connection.charge, bytes);
        if !has_found {
            self.scheduler.await_upload_capacity(connection);
        }
        has_found
    }

    /// Refuses stalled uploads until `bytes` bytes are released or the search limit is reached.
    /// Returns the number of released bytes.
    pub(super) fn refuse_standing(
        &mut self,
        but: Option<u32>,
        bytes: usize,
        outbound: &mut Outbound<'_>,
    ) -> usize {
        let (mut freed, now) = (0, self.view.now());
        for _ in 0..self.uploads.search_length(self.scheduler.awake_for(now)) {
            if freed >= bytes {
                break;
            }
            if let Some(index) = self.uploads.take_if_stalled(&mut self.clients, but, now) {
                let held = self.clients.at(index).charge.total();
                self.refuse_upload(index, outbound);
                freed += held - self.clients.at(index).charge.total();
            }
        }
        freed
    }

    /// Refuses the upload of a connection if it waits for memory. False if there is none.
    pub(super) fn refuse_waiting_upload(
        &mut self,
        index: u32,
        outbound: &mut Outbound<'_>,
    ) -> bool {
        let connection = self.clients.at(index);
        let waits = connection.lists.contains(List::AwaitingUploadCapacity)
            && connection.session.buffered_value_bytes() > 0;
        if waits {
            connection.lists.leave(List::AwaitingUploadCapacity);
            connection.input.release();
            self.refuse_upload(index, outbound);
        }
        waits
    }

    /// Refuses an upload for lack of memory.
    fn refuse_upload(&mut self, index: u32, outbound: &mut Outbound<'_>) {
        let now = self.view.now();
        self.clients.counters.uploads_refused += 1;
        self.with_session(index, outbound, |engine, session, out, outbox| {
            engine.refuse_value(session, now, out, outbox);
        });
        self.clients.reconcile(index);
        self.clients.mark_dirty(index);
    }
}
