//! Handles HTTP bodies that must arrive completely before execution (JSON or chunked), and discards
//! chunked bodies that are not needed.

use super::{DecodeStage, HttpDecoder};
use crate::http::batch::Batch;
use crate::http::chunked::{Arrival, CHUNKED_BYTES_MAX, Expected, Scan};
use crate::http::head::Head;
use crate::http::json_body::{Content, JSON_BYTES_MAX};
use crate::http::json_reply::NO_RESULTS;
use crate::http::{Framing, Persistence, Refusal};
use crate::{Context, ImmediateReply, ReplyContext, Step};
use ringlane_types::request::{Body, Consistency, Operation, Request};

const JSON_TOO_LONG: Refusal =
    Refusal::new("413 Content Too Large", "a body of JSON has at most 256 KiB");
const NEEDS_LENGTH: Refusal =
    Refusal::new("411 Length Required", "a body of more than 1 MiB needs a Content-Length");

/// What is left to do for a request.
#[derive(Debug)]
pub(super) enum Unfinished {
    /// The request's chunks are arriving, and none of its input is consumed yet.
    Arriving(Scan),
    /// The request already has its reply, and its chunks are dropped as they arrive.
    Dropped(Expected),
    /// A batch with operations left to issue.
    Batch(Batch),
}

/// The reason that a complete body is not available.
enum Lack<'b> {
    /// This step comes first, or ends the request.
    Step(Step<'b>),
    /// The body is too long: it has at least this many bytes.
    TooLong(u64),
}

impl HttpDecoder {
    /// The next step of a request whose head is consumed; `None` if there is no such request.
    #[cold]
    pub(super) fn go_on<'b>(&mut self, input: &[u8], context: &Context<'b>) -> Option<Step<'b>> {
        let (step, is_done) = match self.unfinished.as_deref_mut()? {
            Unfinished::Arriving(_) => return None,
            Unfinished::Batch(batch) => (batch.next(context), batch.is_empty()),
            Unfinished::Dropped(expected) => match expected.line(input) {
                Ok(None) => (Step::Incomplete, false),
                Ok(Some(line)) => {
                    *expected = line.next.unwrap_or_default();
                    let (consumed, skip) = (line.bytes, line.data_bytes.into());
                    (
                        Step::Reply { consumed, reply: ImmediateReply::Silence, skip },
                        line.next.is_none(),
                    )
                }
                Err(_) => {
                    self.stage = DecodeStage::Ended;
                    (Step::Close, true)
                }
            },
        };
        if is_done {
            self.unfinished = None;
        }
        Some(step)
    }

    /// Decodes a store with a JSON or chunked body. `input` begins after the headers.
    #[cold]
    pub(super) fn store_whole<'b>(
        &mut self,
        (mut request, reply_context): (Request<'b>, ReplyContext<'b>),
        head: &Head<'b>,
        input: &'b [u8],
        context: &Context<'b>,
    ) -> Step<'b> {
        let key_bytes = request.key.len();
        let fits = |bytes| context.limits.item_fits(key_bytes, 0, bytes);
        let raw_bytes_max = CHUNKED_BYTES_MAX.min(context.limits.item_bytes_max.into());
        let bytes_max = if head.has_json { JSON_BYTES_MAX } else { raw_bytes_max };
        let (body, body_bytes) = match self.whole_body(head, input, bytes_max, context) {
            Ok(whole) => whole,
            Err(Lack::Step(step)) => return step,
            Err(Lack::TooLong(_)) if head.has_json => {
                return self.refuse(head, JSON_TOO_LONG, context);
            }
            Err(Lack::TooLong(bytes)) if fits(bytes) => {
                return self.refuse(head, NEEDS_LENGTH, context);
            }
            Err(Lack::TooLong(bytes)) => {
                return self.refuse_value(request, reply_context, head, bytes);
            }
        };
        let Operation::Store(store) = &mut request.operation else { unreachable!("only stores") };
        if head.has_json {
            match Content::read(body) {
                Ok(content) => content.fill(store, key_bytes, context),
                Err(why) => return self.refuse_json(head, &why, context),
            }
        } else if fits(body.len() as u64) {
            store.value = Body::Bytes(body);
        } else {
            store.value = Body::Refused(body.len() as u64);
        }
        self.end_request(head.framing);
        Step::Request { consumed: head.bytes + body_bytes, request, reply_context, skip: 0 }
    }

    /// Returns the first step of a batch. `input` begins after the headers.
    #[cold]
    pub(super) fn begin_batch<'b>(
        &mut self,
        consistency: Consistency,
        head: &Head<'b>,
        input: &'b [u8],
        context: &Context<'b>,
    ) -> Step<'b> {
        let (body, body_bytes) = match self.whole_body(head, input, JSON_BYTES_MAX, context) {
            Ok(whole) => whole,
            Err(Lack::Step(step)) => return step,
            Err(Lack::TooLong(_)) => return self.refuse(head, JSON_TOO_LONG, context),
        };
        // HTTP/1.0 has no chunked coding, so closing the connection ends the results.
        let framing = match head.framing.persistence {
            Persistence::KeepAlive => Framing { persistence: Persistence::Close, ..head.framing },
            _ => head.framing,
        };
        let mut batch = match Batch::read(body, head.bytes + body_bytes, consistency, framing) {
            Ok(batch) if batch.is_empty() => return self.send_json(head, NO_RESULTS, context),
            Ok(batch) => batch,
            Err(why) => return self.refuse_json(head, &why, context),
        };
        self.end_request(framing);
        let step = batch.next(context);
        self.unfinished = (!batch.is_empty()).then(|| Box::new(Unfinished::Batch(batch)));
        step
    }

    /// Returns the body at the start of `input`, and its length in the input.
    #[expect(clippy::result_large_err, reason = "a step, which the caller returns as it is")]
    fn whole_body<'b>(
        &mut self,
        head: &Head<'b>,
        input: &'b [u8],
        bytes_max: u64,
        context: &Context<'b>,
    ) -> Result<(&'b [u8], usize), Lack<'b>> {
        if head.body_bytes > bytes_max {
            return Err(Lack::TooLong(head.body_bytes));
        } else if let Some(step) = self.invite_body(head) {
            return Err(Lack::Step(step));
        } else if !head.is_chunked {
            let body = input.get(..head.body_bytes as usize).ok_or(Lack::Step(Step::Incomplete))?;
            return Ok((body, body.len()));
        }
        let mut scan = match self.unfinished.take().as_deref() {
            Some(Unfinished::Arriving(scan)) => *scan,
            _ => Scan::default(),
        };
        match scan.advance(input, bytes_max, context.scratch) {
            Ok(Arrival::Whole(body, bytes)) => Ok((body, bytes)),
            Ok(Arrival::TooLong(bytes)) => Err(Lack::TooLong(bytes)),
            Ok(Arrival::Incomplete) => {
                self.unfinished = Some(Box::new(Unfinished::Arriving(scan)));
                Err(Lack::Step(Step::Incomplete))
            }
            Err(refusal) => {
                let framing = Framing { persistence: Persistence::Close, ..head.framing };
                let last = Head { bytes: head.bytes, framing, ..Head::default() };
                Err(Lack::Step(self.refuse(&last, refusal, context)))
            }
        }
    }
}
