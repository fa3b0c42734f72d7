//! Completes pipelined requests whose results arrive later, such as those from another core or
//! node: writes each reply into the place that its connection has reserved for it.

use std::cell::Cell;

use super::Clients;
use crate::connection::Connection;
use crate::core_message::ReplyTo;
use ringlane_engine::Monitor;
use ringlane_io::connection_memory::UNCOUNTED_BYTES;
use ringlane_protocol::command_stats::Failure;
use ringlane_protocol::pipeline::{Completion, ReplyPart};
use ringlane_protocol::{Output, ReplyContext, ReplyForm};
use ringlane_types::data::EncodedResp;
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

/// The reply to a read that had no reply limit, if its value cannot be buffered.
const NO_MEMORY: &[u8] = b"-OOM connection memory is used up: read the earlier replies first\r\n";

impl Clients {
    /// Completes a request with a response from another core or node, if the connection is still
    /// open. Returns the response's failure, if any.
    pub(crate) fn complete(
        &mut self,
        to: ReplyTo,
        response: &Response<'_>,
        monitor: Option<&mut Monitor>,
        now: Instant,
    ) -> Failure {
        let Some(connection) = self.table.named(to.token) else { return Failure::default() };
        let response = match response {
            Response::Hit(hit)
                if hit.value_bytes as usize > UNCOUNTED_BYTES
                    && !hit.value.is_empty()
                    && connection
                        .session
                        .pipeline
                        .exceeds_reservation(to.sequence, hit.value_bytes)
                    && !self.memory.admits(to.token.index, hit.value.len()) =>
            {
                &Response::Data(EncodedResp(NO_MEMORY))
            }
            response => response,
        };
        if let Some(monitor) = monitor {
            monitor.replied(to.token.index, to.sequence, response);
        }
        connection.out.ensure_buffer(&mut self.spare_outputs);
        let completion = Completion::Response(response);
        let pipeline = &mut connection.session.pipeline;
        let failure = pipeline.complete(to.sequence, completion, now, &mut connection.out);
        self.ready.wake(connection);
        self.ready.mark_dirty(connection);
        failure
    }

    /// Writes a part of a long command's reply. `None` means that the rest is lost, which closes
    /// the connection.
    pub(crate) fn complete_part(
        &mut self,
        to: ReplyTo,
        part: Option<&ReplyPart<'_>>,
        monitor: Option<&mut Monitor>,
        now: Instant,
    ) {
        let Some(connection) = self.table.named(to.token) else { return };
        if let (Some(monitor), Some(part @ ReplyPart { is_first: true, .. })) = (monitor, part) {
            monitor.replied(to.token.index, to.sequence, &Response::Data(part.data));
        }
        connection.out.ensure_buffer(&mut self.spare_outputs);
        let end = ReplyPart { data: EncodedResp(b""), is_first: false, next: None };
        connection.session.pipeline.complete_part(part.unwrap_or(&end), now, &mut connection.out);
        if part.is_none() {
            connection.abort();
        }
        self.ready.wake(connection);
        self.ready.mark_dirty(connection);
    }

    /// Writes the reply of a node command and resumes the connection.
    pub(crate) fn finish(
        &mut self,
        to: ReplyTo,
        now: Instant,
        write: &dyn Fn(&ReplyContext<'_>, &mut dyn Output),
    ) {
        let write = |reply_context: &ReplyContext<'_>, out: &mut dyn Output| {
            if reply_context.form.has_reply() {
                write(reply_context, out);
            }
        };
        self.end_command(to, now, &write);
    }

    /// Ends a node command without a reply, and puts what `encode` makes of it before the later input.
    pub(crate) fn restart(
        &mut self,
        to: ReplyTo,
        now: Instant,
        encode: impl FnOnce(ReplyForm) -> Vec<u8>,
    ) {
        let form = Cell::new(None);
        self.end_command(to, now, &|reply_context, _| form.set(Some(reply_context.form)));
        if let Some(connection) = self.table.named(to.token) {
            let form = form.get().expect("the command was the oldest");
            connection.pending.prepend(&encode(form));
            if !form.has_reply() {
                connection.pending.prepend(b"CLIENT REPLY SKIP\r\n");
            }
        }
    }

    fn end_command(
        &mut self,
        to: ReplyTo,
        now: Instant,
        write: &dyn Fn(&ReplyContext<'_>, &mut dyn Output),
    ) {
        let Some(connection) = self.table.named(to.token) else { return };
        let Connection { session, out, .. } = connection;
        session.pipeline.complete(to.sequence, Completion::Custom(write), now, out);
        if connection.input.end_command() {
            // Its later input is processed in this turn, like that of other stalled connections.
            self.ready.wake(connection);
        }
        self.ready.mark_dirty(connection);
    }
}
