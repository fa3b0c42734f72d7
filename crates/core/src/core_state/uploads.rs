//! Limits the memory of uploads: long values that a connection buffers for another core or node.
//!
//! An upload counts against connection memory in full from its start. When that memory is
//! exhausted, a stalled upload is refused, as if its core were out of memory, in favour of an
//! upload that makes progress. If no upload is stalled, the new upload waits. One upload at a time
//! may exceed the limit, so that even the longest value gets through.

use std::time::Duration;

use super::CoreState;
use crate::connection::{Connection, List};
use crate::connection_memory::UNCOUNTED_BYTES;
use crate::outbound::{ConnectionOutbox, Outbound};
use ringlane_io::Token;

/// An upload without progress for this long is refused in favour of others.
const STANDING_AFTER: Duration = Duration::from_secs(1);
/// Maximum uploads examined to find a stalled one.
const LOOKS_MAX: usize = 16;

impl Connection {
    /// Whether it holds so much of an upload that refusing that releases memory.
    fn holds_upload(&self) -> bool {
        self.session.buffered_bytes() > UNCOUNTED_BYTES && !self.is_aborted()
    }
}

impl CoreState {
    /// Lists a connection that has become the holder of an upload.
    pub(super) fn record_upload(&mut self, index: u32) {
        let connection = self.connection_at(index);
        if !connection.holds_upload() || !connection.lists.enter(List::Uploading) {
            return;
        }
        let token = connection.token;
        // More are removed than added, so that the list stays as short as the active uploads.
        for _ in 0..2 {
            let Some(other) = self.uploads.pop_front() else { break };
            if self.is_uploading(other) {
                self.uploads.push_back(other);
            }
        }
        self.uploads.push_back(token);
    }

    /// Whether a listed connection still holds an upload. If not, it is no longer listed.
    fn is_uploading(&mut self, token: Token) -> bool {
        let Some(connection) = self.connection(token) else { return false };
        let is_uploading = connection.holds_upload();
        if !is_uploading {
            connection.lists.leave(List::Uploading);
        }
        is_uploading
    }

    /// Ensures that a connection may hold an upload of `bytes` bytes. If not, it waits.
    pub(super) fn find_upload_memory(
        &mut self,
        index: u32,
        bytes: usize,
        outbound: &mut Outbound<'_>,
    ) -> bool {
        let is_freed = self.refuse_standing(Some(index), bytes, outbound) >= bytes;
        let connection = self.connections.at(index);
        let has_found = is_freed && self.memory.admits_upload(index, &mut connection.charge, bytes);
        if !has_found {
            self.waiting.await_upload_capacity(connection);
        }
        has_found
    }

    /// Refuses stalled uploads until they have released `bytes` bytes, as far as one check reaches.
    /// Returns the number of released bytes.
    pub(super) fn refuse_standing(
        &mut self,
        but: Option<u32>,
        bytes: usize,
        outbound: &mut Outbound<'_>,
    ) -> usize {
        let mut freed = 0;
        if self.awake_for() < STANDING_AFTER {
            return freed;
        }
        for _ in 0..self.uploads.len().min(LOOKS_MAX) {
            if freed >= bytes {
                break;
            }
            let token = self.uploads.pop_front().expect("counted above");
            if !self.is_uploading(token) {
                continue;
            }
            let (index, now) = (token.index, self.now);
            let connection = self.connection_at(index);
            let stands = now.since(connection.last_active) >= STANDING_AFTER
                && !connection.lists.contains(List::AwaitingUploadCapacity);
            if stands && but != Some(index) {
                connection.lists.leave(List::Uploading);
                let held = connection.charge.total();
                self.refuse_upload(index, outbound);
                freed += held - self.connection_at(index).charge.total();
                continue;
            }
            self.uploads.push_back(token);
        }
        freed
    }

    /// Refuses the upload of a connection if it waits for memory. False if there is none.
    pub(super) fn refuse_waiting_upload(
        &mut self,
        index: u32,
        outbound: &mut Outbound<'_>,
    ) -> bool {
        let connection = self.connections.at(index);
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
        self.attribute_to(Some(index));
        let Self { engine, connections, counters, memory, now, .. } = self;
        let connection = connections.at(index);
        counters.uploads_refused += 1;
        connection.out.ensure_buffer(&mut self.spare_outputs);
        let (token, core) = (connection.token, engine.config().core);
        let Connection { session, out, charge, .. } = connection;
        let stopwatch = &mut self.stopwatch;
        let mut outbox = ConnectionOutbox { outbound, token, core, memory, charge, stopwatch };
        engine.refuse_value(session, *now, out, &mut outbox);
        let holding = connection.holding();
        memory.reconcile(index, &mut connection.charge, holding);
        self.attribute_to(None);
        self.mark_dirty(index);
    }
}
