//! What answers a request that has waited.

use super::Pipeline;
use crate::command_stats::Failure;
use crate::gather::{Outcome, outcome};
use crate::resp::{encode_data, encode_further_part};
use crate::text::bad_data_chunk;
use crate::{ImmediateReply, Output, ReplyContext, ReplyForm, encode};
use ringlane_types::data::EncodedResp;
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

/// What answers a waiting request.
#[derive(Clone, Copy)]
pub enum Completion<'r> {
    /// The owner of the key.
    Response(&'r Response<'r>),
    /// Nobody: what followed its data block was not the end of a block.
    BadDataChunk,
    /// The node: this writes the answer.
    Custom(&'r dyn Fn(&ReplyContext<'_>, &mut dyn Output)),
}

/// A part of a long answer to a client of Redis.
#[derive(Clone, Copy, Debug)]
pub struct ReplyPart<'p> {
    /// Its items.
    pub data: EncodedResp<'p>,
    /// It begins the answer.
    pub is_first: bool,
    /// The request for the next part, as the codec writes it, and the length with which that is deferred.
    pub next: Option<(&'p [u8], u32)>,
}

impl Pipeline {
    /// Writes a part of the answer to the oldest request. Until the last one that stays, so that nothing comes between.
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
    /// Bytes of the answer, in so far as they can be many.
    pub(super) fn long_bytes(&self) -> usize {
        match self {
            Completion::Response(Response::Hit(hit)) => hit.value.len(),
            _ => 0,
        }
    }

    /// The failure that it is, if it is one.
    #[inline]
    pub(super) fn failure(&self, form: &ReplyForm) -> Failure {
        match self {
            Completion::Response(response) => Failure::of(form, response),
            Completion::BadDataChunk => Failure::malformed(form),
            Completion::Custom(_) => Failure::default(),
        }
    }

    /// What it adds to the answer of its command, if the request is a part of one.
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
