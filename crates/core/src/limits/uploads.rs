//! Limits the memory of uploads: long values that a connection buffers for another core or node.
//!
//! An upload counts against connection memory in full from its start. When that memory is
//! exhausted, a stalled upload is refused, with an out-of-memory error, in favour of an upload that
//! makes progress. If no upload is stalled, the new upload waits. One upload at a time may exceed
//! the limit, so that even the longest value gets through.

use std::collections::VecDeque;
use std::time::Duration;

use crate::clients::Clients;
use crate::connection::{Connection, List};
use ringlane_io::Token;
use ringlane_io::connection_memory::UNCOUNTED_BYTES;
use ringlane_types::time::Instant;

/// An upload without progress for this long is refused in favour of others.
const STANDING_AFTER: Duration = Duration::from_secs(1);
/// Maximum uploads examined to find a stalled one.
const LOOKS_MAX: usize = 16;

impl Connection {
    /// Whether the connection has buffered enough of an upload that refusing it frees memory.
    fn holds_upload(&self) -> bool {
        self.session.buffered_bytes() > UNCOUNTED_BYTES && !self.is_aborted()
    }
}

/// The connections that hold an upload, in the order in which they were last examined. Some entries
/// are stale.
#[derive(Default)]
pub(crate) struct Uploads(VecDeque<Token>);

impl Uploads {
    /// Lists a connection that has become the holder of an upload.
    pub(crate) fn record(&mut self, clients: &mut Clients, index: u32) {
        let connection = clients.at(index);
        if !connection.holds_upload() || !connection.lists.enter(List::Uploading) {
            return;
        }
        let token = connection.token;
        // More are removed than added, so that the list stays as short as the active uploads.
        for _ in 0..2 {
            let Some(other) = self.0.pop_front() else { break };
            if is_uploading(clients, other) {
                self.0.push_back(other);
            }
        }
        self.0.push_back(token);
    }

    /// How many uploads one search for stalled ones may examine, after clients were unpaused for
    /// `awake_for`.
    pub(crate) fn search_length(&self, awake_for: Duration) -> usize {
        if awake_for < STANDING_AFTER { 0 } else { self.0.len().min(LOOKS_MAX) }
    }

    /// Examines the next upload. If it is stalled and not that of slot `but`, removes it from the
    /// list and returns its slot.
    pub(crate) fn take_if_stalled(
        &mut self,
        clients: &mut Clients,
        but: Option<u32>,
        now: Instant,
    ) -> Option<u32> {
        let token = self.0.pop_front().filter(|token| is_uploading(clients, *token))?;
        let connection = clients.at(token.index);
        let stands = now.since(connection.last_active) >= STANDING_AFTER
            && !connection.lists.contains(List::AwaitingUploadCapacity);
        if stands && but != Some(token.index) {
            connection.lists.leave(List::Uploading);
            return Some(token.index);
        }
        self.0.push_back(token);
        None
    }
}

/// Whether a listed connection still holds an upload. If not, it is no longer listed.
fn is_uploading(clients: &mut Clients, token: Token) -> bool {
    let Some(connection) = clients.named(token) else { return false };
    let is_uploading = connection.holds_upload();
    if !is_uploading {
        connection.lists.leave(List::Uploading);
    }
    is_uploading
}
