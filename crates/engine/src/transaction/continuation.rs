//! Runs a long command on a collection as a *continuation*: a transaction of its own that locks the
//! key, so that the command can execute over several event-loop iterations and still be atomic.
//!
//! Only the shard can detect that a command is long, and it hands the request back. The request
//! then waits until it is the oldest of its connection, so a connection has at most one
//! continuation in flight. Unlike EXEC, a continuation keeps its slot in the pipeline.
//!
//! A long reply comes back in parts. Each part leaves a request for the next part in that slot,
//! which is dispatched in the same way once the client has read enough.

use super::{OWN, Transaction, Verdict, decoded};
use crate::router::Router;
use crate::{Outbox, ResponseHooks, Session};
use ringlane_protocol::ReplyForm;
use ringlane_protocol::pipeline::{Allowed, Claim, ReplyPart};
use ringlane_types::DatabaseMap;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::codec;
use ringlane_types::request::{NEEDS_SLICES, Operation, Request, Response};

/// Bytes reserved for one part of a reply.
const PART_BYTES: u32 = 64 << 10;

/// The result that a continuation brings back to its connection.
#[derive(Clone, Copy, Debug)]
pub enum PartialReply<'a> {
    /// The complete response, handled like one from another core.
    Whole(&'a Response<'a>),
    /// One part of the response.
    Part(&'a ReplyPart<'a>),
    /// The rest of the reply is lost, so the connection cannot continue.
    Broken,
}

pub(super) fn reads_on(request: &Request<'_>) -> bool {
    matches!(request.operation, Operation::Call(call) if call.function == KeyCommand::ContinueReply)
}

impl Transaction {
    /// Dispatches a connection's oldest request as a continuation. Returns false if there is not
    /// enough connection memory yet.
    #[cold]
    pub(crate) fn dispatch_continuation(
        router: &Router,
        hooks: &mut ResponseHooks,
        session: &mut Session,
        outbox: &mut impl Outbox,
    ) -> bool {
        let deferred = session.pipeline.deferred(0);
        let bytes = deferred.value_bytes.expect("it was handed back") & !NEEDS_SLICES;
        // The request's bytes are already held, and stay charged to the connection in transit.
        let reserved = bytes.saturating_add(deferred.request.len() as u32);
        if !outbox.reserve(bytes as usize, Claim::Known) {
            return false;
        }
        let (sequence, deferred) =
            session.pipeline.undefer(0, Allowed { bytes, reserved, alone: true }, true);
        let mut request = codec::decode_request(&deferred.request).expect(OWN);
        if router.owner(&request) == router.core() && !reads_on(&request) {
            hooks.record_awaited(sequence, &router.mapped(&request));
        }
        // A reply that has begun goes on with its collection, even after SWAPDB.
        if reads_on(&request) {
            request = router.unmapped(&request);
        }
        let mut transaction = Box::new(Transaction::new(outbox.requester(sequence)));
        transaction.is_continuation = true;
        transaction.in_cluster.consistency =
            deferred.form().consistency(session.pipeline.consistency);
        transaction.takes_parts =
            matches!(deferred.form(), ReplyForm::Resp(form) if form.has_reply());
        transaction.push(router.owner(&request), &request);
        transaction.start(bytes as usize);
        assert!(!std::mem::replace(&mut session.is_continuation_away, true), "one at a time");
        outbox.transact(router.owner(&request), transaction);
        true
    }

    /// Whether the transaction is a single request, whose reply comes from
    /// [`Transaction::reply_continuation`].
    pub fn is_continuation(&self) -> bool {
        self.is_continuation
    }

    /// Passes the result of a finished continuation to `reply`.
    pub fn reply_continuation(
        &mut self,
        databases: DatabaseMap,
        reply: impl FnOnce(PartialReply<'_>),
    ) {
        assert!(self.is_continuation && self.is_done());
        let (message, _) = self.parts[0].requests.at(0).expect("its only request");
        let request = decoded(message, &databases);
        let is_first = !reads_on(&request);
        let Verdict::NeedsCapacity(bytes) = self.verdict else {
            let message = match self.has_failed() {
                true => &self.failure,
                false => self.parts[0].replies.at(0).expect("it was performed").0,
            };
            let response = codec::decode_response(message).expect(OWN);
            let part = if let Response::Data(data) = response { data.part() } else { None };
            let Some((data, next)) = part else {
                return reply(if is_first {
                    PartialReply::Whole(&response)
                } else {
                    PartialReply::Broken
                });
            };
            let next = next.map(|next| {
                let list = next.arguments();
                let operation =
                    Operation::Call(Call::new(KeyCommand::ContinueReply, Arguments(&list)));
                codec::encoded_request(&Request { operation, ..request })
            });
            let next = next.as_deref().map(|request| (request, PART_BYTES | NEEDS_SLICES));
            return reply(PartialReply::Part(&ReplyPart { data, is_first, next }));
        };
        // Add a margin: the collection may grow meanwhile, or other random elements may be drawn.
        // A request that has yielded to a blocked client needs no more than before.
        let margin = if bytes > self.granted { bytes / 8 } else { 0 };
        let value_bytes = (bytes + margin) as u32 | NEEDS_SLICES;
        let request = if is_first { message } else { &codec::encoded_request(&request) };
        reply(PartialReply::Whole(&Response::ReplyTooLarge { value_bytes, request }));
    }
}
