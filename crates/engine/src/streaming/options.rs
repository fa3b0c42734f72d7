//! Applies the options that follow a long value, as in `SET key value EX 60`.
//!
//! Most options only set the expiry time or a condition, and leave the value where it was received.
//! Options that need the old item turn the write into a `KeyCommand`, which the shard executes by
//! name. That command gets a copy of the value and, since its reply may be long, waits like a read
//! until the connection can buffer the reply.

use super::{OWN, StreamingBody};
use crate::{BoundedOutput, Engine, Outbox, Session};
use ringlane_protocol::pipeline::Completion;
use ringlane_protocol::resp::ValueOptions;
use ringlane_types::call::{Arguments, Call};
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::request::{Operation, Request, Response};
use ringlane_types::time::Instant;

impl Engine {
    /// Executes the `operation` that results from the store's options, or replies with their error.
    pub(super) fn store_with_options(
        &mut self,
        session: &mut Session,
        mut arrived: Box<StreamingBody>,
        operation: Result<Operation<'_>, &[u8]>,
        now: Instant,
        out: &mut impl BoundedOutput,
        outbox: &mut impl Outbox,
    ) {
        let mut request = codec::decode_request(&arrived.request).expect(OWN);
        let message;
        let response = match operation {
            Ok(Operation::Store(chosen)) => {
                let Operation::Store(store) = &mut request.operation else { unreachable!("{OWN}") };
                store.mode = chosen.mode;
                // Without an expiry option, the store keeps the default TTL.
                if !chosen.deadline.is_never() {
                    (store.deadline, arrived.ttl_since) = (chosen.deadline, None);
                }
                arrived.request = codec::encoded_request(&request);
                return self.store_value(session, arrived, now, out, outbox);
            }
            Ok(Operation::Call(call)) => {
                let list = ValueOptions::with_value(call.arguments, arrived.target.value());
                let operation = Operation::Call(Call { arguments: Arguments(&list), ..call });
                let request = Request { operation, ..request };
                self.traffic.taken += 1;
                self.storage.hooks.record_awaited(arrived.sequence, &request);
                message = codec::encoded_request(&self.router.unmapped(&request));
                Response::ReplyTooLarge { value_bytes: 0, request: &message }
            }
            Ok(other) => unreachable!("{other:?} has no value"),
            Err(refusal) => Response::Data(EncodedResp(refusal)),
        };
        let failure =
            session.pipeline.complete(arrived.sequence, Completion::Response(&response), now, out);
        self.commands.end(failure);
        arrived.target.abandon(&mut self.storage.shard);
    }
}
