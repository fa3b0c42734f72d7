//! Delivers responses from other cores and nodes to this core's clients.

use super::{CoreState, Waiting};
use crate::connection_table::ConnectionTable;
use crate::core_message::{CensusMessage, CoreMessage, ReplyTo};
use crate::mesh::Mesh;
use crate::ready_lists::ReadyLists;
use ringlane_engine::Monitor;
use ringlane_engine::PartialReply;
use ringlane_protocol::command_stats::Failure;
use ringlane_protocol::pipeline::Completion;
use ringlane_protocol::pipeline::ReplyPart;
use ringlane_types::data::EncodedResp;
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

impl CoreState {
    /// Handles a response from another core.
    pub(crate) fn complete(&mut self, to: ReplyTo, response: &Response<'_>) {
        let Self { connections, spare_outputs, ready_lists, waiting, now, .. } = self;
        visit(self.engine.monitor(), connections, to, response);
        let failure =
            complete(connections, spare_outputs, (ready_lists, waiting), to, response, *now);
        self.engine.commands.end(failure);
    }

    /// Handles what a long command has brought home.
    pub(super) fn complete_continuation(&mut self, to: ReplyTo, reply: PartialReply<'_>) {
        let part = match reply {
            PartialReply::Whole(response) => return self.complete(to, response),
            PartialReply::Part(part) => *part,
            PartialReply::Broken => {
                ReplyPart { data: EncodedResp(b""), is_first: false, next: None }
            }
        };
        let Self { connections, spare_outputs, ready_lists, waiting, now, .. } = self;
        if part.is_first {
            visit(self.engine.monitor(), connections, to, &Response::Data(part.data));
        }
        let Some(connection) = connections.named(to.token) else { return };
        connection.out.ensure_buffer(spare_outputs);
        connection.session.pipeline.complete_part(&part, *now, &mut connection.out);
        if matches!(reply, PartialReply::Broken) {
            connection.abort();
        }
        waiting.list(connection);
        ready_lists.mark_dirty(connection);
    }

    /// Distributes responses from other nodes to the cores of the requesting clients. Returns an
    /// epoch if all data assigned to this core in that epoch has just arrived.
    pub(crate) fn distribute_replies(&mut self, mesh: &mut Mesh) -> Option<u64> {
        let Self { engine, connections, spare_outputs, ready_lists, waiting, now, .. } = self;
        let own = engine.config().core;
        let mut monitor = engine.response_hooks.monitor.take();
        // Kept between turns: misses are among them.
        let mut failures = std::mem::take(&mut self.late_failures);
        let settled = engine.take_replies(|requester, response| {
            let to = ReplyTo::of(&requester);
            if requester.core == own {
                visit(monitor.as_deref_mut(), connections, to, response);
                let lists = (&mut *ready_lists, &mut *waiting);
                let failure = complete(connections, spare_outputs, lists, to, response, *now);
                failures.extend((failure != Failure::default()).then_some(failure));
            } else {
                mesh.reply(requester.core, to, response);
            }
        });
        engine.response_hooks.monitor = monitor;
        for (requester, ack_count) in engine.take_ack_counts() {
            mesh.send(
                requester.core.into(),
                CoreMessage::Census(CensusMessage::Counted(requester, ack_count)),
            );
        }
        failures.drain(..).for_each(|failure| engine.commands.end(failure));
        self.late_failures = failures;
        settled
    }
}

/// Reports a response for one of `connections` to the watchers, if there are any.
#[inline]
fn visit(
    monitor: Option<&mut Monitor>,
    connections: &mut ConnectionTable,
    to: ReplyTo,
    response: &Response<'_>,
) {
    if let Some(monitor) = monitor
        && connections.named(to.token).is_some()
    {
        monitor.replied(to.token.index, to.sequence, response);
    }
}

/// Handles a response for one of `connections`, if the connection is still open. Returns the
/// response's failure, if any.
fn complete(
    connections: &mut ConnectionTable,
    spare_outputs: &mut Vec<Vec<u8>>,
    (ready_lists, waiting): (&mut ReadyLists, &mut Waiting),
    to: ReplyTo,
    response: &Response<'_>,
    now: Instant,
) -> Failure {
    let Some(connection) = connections.named(to.token) else { return Failure::default() };
    connection.out.ensure_buffer(spare_outputs);
    let completion = Completion::Response(response);
    let pipeline = &mut connection.session.pipeline;
    let failure = pipeline.complete(to.sequence, completion, now, &mut connection.out);
    waiting.list(connection);
    ready_lists.mark_dirty(connection);
    failure
}
