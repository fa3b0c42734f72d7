//! The results, such as responses from other cores or nodes, that complete a waiting request in a
//! connection's pipeline, including the parts of a long reply.

use super::Pipeline;
use crate::command_stats::Failure;
use crate::gather::{Outcome, outcome};
use crate::resp::{encode_data, encode_further_part};
use crate::text::bad_data_chunk;
use crate::{ImmediateReply, Output, ReplyContext, ReplyForm, encode};
use ringlane_types::data::EncodedResp;
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

/// The result that completes a waiting request.
#[derive(Clone, Copy)]
pub enum Completion<'r> {
    /// The response from the key's owner.
    Response(&'r Response<'r>),
    /// The request did not execute: its data block lacked a valid terminator.
    BadDataChunk,
    /// A result from the node: this callback writes the reply.
    Custom(&'r dyn Fn(&ReplyContext<'_>, &mut dyn Output)),
}

/// One part of a long reply to a Redis client.
#[derive(Clone, Copy, Debug)]
pub struct ReplyPart<'p> {
    /// The encoded elements of this part.
    pub data: EncodedResp<'p>,
    /// Whether this part begins the reply.
    pub is_first: bool,
    /// The serialized request for the next part, and the value length to defer it with.
    pub next: Option<(&'p [u8], u32)>,
}

impl Pipeline {
    /// Writes one part of the reply to the oldest request. The request keeps its slot until the
    /// last part, so that no other reply is interleaved.
    #[cold]
    pub fn complete_part(&mut self, part: &ReplyPart<'_>, now: Instant, out: &mut impl Output) {
        let ReplyForm::Resp(form) =
            self.slots[0].reply_context(&self.bytes[self.start as usize..]).form
        else {
            unreachable!("only Redis has answers in parts");
        };
        match part.is_first {
            true => encode_data(form, &part.data, out),
            false => encode_further_part(form, part.data, out),
        }
        match part.next {
            Some((request, value_bytes)) => self.put_off(0, value_bytes, request),
            None => _ = self.complete_first(Completion::Custom(&|_, _| ()), now, out),
        }
    }
}

impl Completion<'_> {
    /// Length of the reply's value for a hit; 0 for other replies.
    pub(super) fn long_bytes(&self) -> usize {
        match self {
            Completion::Response(Response::Hit(hit)) => hit.value.len(),
            _ => 0,
        }
    }

    /// Classifies the result for the command statistics.
    #[inline]
    pub(super) fn failure(&self, form: &ReplyForm) -> Failure {
        match self {
            Completion::Response(response) => Failure::of(form, response),
            Completion::BadDataChunk => Failure::malformed(form),
            Completion::Custom(_) => Failure::default(),
        }
    }

    /// The contribution to the command's reply, if the request is one part of a multi-key command.
    #[inline]
    pub(super) fn part(&self, form: &ReplyForm) -> Option<Outcome> {
        match self {
            Completion::Response(response) if form.is_part() => Some(outcome(response)),
            _ => None,
        }
    }

    #[inline]
    pub(super) fn encode(
        self,
        reply_context: &ReplyContext<'_>,
        now: Instant,
        out: &mut impl Output,
    ) {
        match self {
            Completion::Response(response) => encode(reply_context, response, now, out),
            Completion::BadDataChunk => {
                if let ImmediateReply::Bytes(bytes) = bad_data_chunk(reply_context) {
                    out.bytes(bytes);
                }
            }
            Completion::Custom(write) => write(reply_context, out),
        }
    }
}
