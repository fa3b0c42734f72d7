//! `CoreContext`: the state that a command handler borrows in order to read data and reply, namely
//! the core's engine and clients, the node's shared state and the current time.

use crate::clients::Clients;
use crate::core_message::ReplyTo;
use crate::node::SharedNode;
use crate::node::node_view::NodeView;
use ringlane_engine::Engine;
use ringlane_protocol::command_stats::Failure;
use ringlane_protocol::resp::{encode_data, with_timeout};
use ringlane_protocol::{AdminReply, Output, ReplyContext, ReplyForm, encode_admin};
use ringlane_types::call::Arguments;
use ringlane_types::data::{DataWriter, EncodedResp};
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

/// A core's engine and clients, borrowed for one operation, with the node and the turn's time.
pub(crate) struct CoreContext<'c> {
    pub(crate) engine: &'c mut Engine,
    pub(crate) clients: &'c mut Clients,
    pub(crate) node: &'c SharedNode,
    pub(crate) now: Instant,
}

impl<'c> CoreContext<'c> {
    #[inline]
    pub(crate) fn new(
        engine: &'c mut Engine,
        clients: &'c mut Clients,
        view: &'c NodeView,
    ) -> Self {
        Self { engine, clients, node: view.node(), now: view.now() }
    }

    /// Completes a node command or a wait with the reply that `write` encodes.
    pub(crate) fn finish(
        &mut self,
        to: ReplyTo,
        write: &dyn Fn(&ReplyContext<'_>, &mut dyn Output),
    ) {
        self.clients.finish(to, self.now, write);
    }

    /// Ends a wait without a reply, and returns its command to the connection's input, with the rest of
    /// its timeout.
    pub(crate) fn restart_wait(
        &mut self,
        to: ReplyTo,
        arguments: Arguments<'_>,
        until: Option<Instant>,
    ) {
        let millis = until.map_or(0, |until| until.millis_after(self.now).max(1) as u64);
        self.clients.restart(to, self.now, |form| with_timeout(form, arguments, millis));
    }

    /// Completes a node command with a fixed reply.
    pub(crate) fn reply_admin(&mut self, to: ReplyTo, reply: AdminReply) {
        self.finish(to, &|reply_context, mut out| encode_admin(reply_context, reply, &mut out));
    }

    /// Completes a node command or a wait with RESP data, and counts its outcome.
    pub(crate) fn reply_data(&mut self, to: ReplyTo, data: &[u8]) {
        let failure = std::cell::Cell::new(Failure::default());
        self.finish(to, &|reply_context, mut out| {
            if let ReplyForm::Resp(form) = reply_context.form {
                failure.set(Failure::of(&reply_context.form, &Response::Data(EncodedResp(data))));
                encode_data(form, &EncodedResp(data), &mut out);
            }
        });
        self.engine.commands_mut().end(failure.get());
    }

    /// Completes a request with the response of another core.
    pub(crate) fn complete(&mut self, to: ReplyTo, response: &Response<'_>) {
        self.engine.record_response(|core| to.requester(core));
        let failure = self.clients.complete(to, response, self.engine.monitor(), self.now);
        self.engine.commands_mut().end(failure);
    }
}

/// The RESP data that `write` produces.
pub(crate) fn encoded(write: impl FnOnce(&mut DataWriter<'_>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut DataWriter(&mut bytes));
    bytes
}
