//! Shared code of the fuzz targets: a connection that feeds a decoder in pieces and records the
//! decoder's output.
//!
//! Whole and split input must decode to the same requests, each step must consume input, and the
//! encoder must handle every possible response to a decoded request.

mod choices;
pub mod frames;
pub mod node;
pub mod peers;

use std::sync::LazyLock;

use bumpalo::Bump;
use ringlane_protocol::resp::encode_data;
use ringlane_protocol::{
    AdminReply, Context, Decoder, ImmediateReply, Limits, Output, ReplyContext, ReplyForm, Step,
    encode, encode_admin, encode_stat, encode_stats_end, text,
};
use ringlane_types::Memory;
use ringlane_types::data::EncodedResp;
use ringlane_types::hash::HashSecret;
use ringlane_types::request::{
    Body, Hit, ItemRef, Marks, Number, Operation, Request, Response, Span, Value,
};
use ringlane_types::time::{Deadline, Instant};

/// The moment at which everything happens.
pub const NOW: Instant = Instant::from_millis(1_700_000_000_000);

/// Limits small enough for short inputs to pass them. A text line is only refused for its length
/// when it arrives in pieces, so that its limit must be out of reach.
fn limits() -> Limits {
    Limits {
        item_bytes_max: 2048,
        line_bytes_max: 1 << 20,
        multiget_line_bytes_max: 1 << 20,
        body_bytes_streamed: 64,
        transaction_bytes_max: 1 << 20,
        ..Limits::default()
    }
}

/// Decodes `input` in one piece, byte by byte and in pieces of the first byte's choice, and
/// compares.
pub fn check(decoder: fn() -> Decoder, input: &[u8]) {
    let Some((&piece, input)) = input.split_first() else { return };
    let mut connection = Connection::new(decoder());
    connection.thorough = true;
    let whole = connection.feed(input, input.len().max(1));
    for piece in [1, 1 + usize::from(piece % 61)] {
        let pieces = Connection::new(decoder()).feed(input, piece);
        assert_eq!(whole, pieces, "in pieces of {piece}");
    }
}

/// One connection and what its client asked for so far.
struct Connection {
    decoder: Decoder,
    said: Vec<String>,
    out: Vec<u8>,
    /// Whether to also relay every request and encode every possible response to it.
    thorough: bool,
}

/// Makes the operation of a value that was received apart what it is if all arrives at once.
fn give_value<'b>(operation: &mut Operation<'b>, value: &'b [u8], scratch: &'b Bump) {
    match operation {
        Operation::Store(store) => store.value = Body::Bytes(value),
        Operation::Call(call) => {
            let list = ringlane_protocol::resp::ValueOptions::with_value(
                call.arguments,
                Value::Whole(value),
            );
            call.arguments.0 = scratch.alloc_slice_copy(&list);
        }
        other => panic!("a value for {other:?}"),
    }
}

impl Connection {
    fn new(decoder: Decoder) -> Self {
        Self { decoder, said: Vec::new(), out: Vec::new(), thorough: false }
    }

    /// Shows `input` in pieces, always with what is left of earlier ones before it.
    fn feed(mut self, input: &[u8], piece: usize) -> Vec<String> {
        let limits = limits();
        let (mut start, mut end, mut interim) = (0, 0, None);
        loop {
            let scratch = Bump::new();
            let context = Context {
                limits: &limits,
                now: NOW,
                hash_secret: &HashSecret::of_seed(7),
                scratch: &scratch,
            };
            let step = if start < end {
                self.decoder.next(&input[start..end], &context)
            } else {
                Step::Incomplete
            };
            let before = start;
            match step {
                Step::Incomplete => {
                    if end >= input.len() {
                        return self.said;
                    }
                    end = end.max(start).saturating_add(piece).min(input.len());
                    start = start.min(input.len());
                    continue;
                }
                Step::Close => {
                    self.said.push("close".to_string());
                    return self.said;
                }
                Step::Request { consumed, request, reply_context, skip } => {
                    self.request(&request, &reply_context);
                    start = (start + consumed).saturating_add(skip as usize);
                }
                Step::StoreHeader {
                    consumed,
                    request,
                    reply_context,
                    value_bytes,
                    trailer_bytes,
                } => {
                    start += consumed;
                    let value_end = start + value_bytes as usize;
                    let block_end = value_end + trailer_bytes as usize;
                    // In one piece the decoder sees that the block is not all there; here it is
                    // the input's end that cuts it.
                    let Some(trailer) = input.get(value_end..block_end) else {
                        return self.said;
                    };
                    let value = &input[start..value_end];
                    start = block_end;
                    let mut operation = Ok(request.operation);
                    if let Some(decoder) = self.decoder.with_options_of_value() {
                        let Some(options) = decoder.options_of_value(&input[start..], &context)
                        else {
                            return self.said;
                        };
                        start += options.consumed;
                        operation = options.operation;
                    }
                    match operation {
                        _ if !self.decoder.trailer_is_valid(trailer) => {
                            self.reply(text::bad_data_chunk(&reply_context))
                        }
                        Err(line) => self.reply(ImmediateReply::Bytes(line)),
                        Ok(mut operation) => {
                            give_value(&mut operation, value, &scratch);
                            self.request(&Request { operation, ..request }, &reply_context);
                        }
                    }
                }
                Step::Transaction { consumed, command, reply_context } => {
                    self.said.push(format!("{command:?} {reply_context:?}"));
                    start += consumed;
                }
                // An interim HTTP response, which is sent once per request.
                Step::Reply { consumed: 0, reply, .. } if interim.replace(start) != Some(start) => {
                    self.reply(reply);
                    continue;
                }
                Step::Reply { consumed, reply, skip } => {
                    self.reply(reply);
                    start = (start + consumed).saturating_add(skip as usize);
                }
                Step::Channel { consumed, command, reply_context } => {
                    self.said.push(format!("{command:?} {reply_context:?}"));
                    start += consumed;
                }
                // Once per connection, and without input.
                Step::Admin { command: ringlane_protocol::AdminCommand::BeginTracking, .. } => {
                    continue;
                }
                Step::Admin { consumed, command, reply_context } => {
                    self.said.push(format!("{command:?} {reply_context:?}"));
                    if let ReplyForm::Resp(form) = reply_context.form {
                        encode_data(form, &EncodedResp(b"*1\r\n_\r\n"), &mut self.out);
                    } else if !matches!(reply_context.form, ReplyForm::Http(_)) {
                        encode_stat(&reply_context, b"name", b"value", &mut self.out);
                        encode_stats_end(&reply_context, &mut self.out);
                    }
                    encode_admin(&reply_context, AdminReply::Done, &mut self.out);
                    encode_admin(&reply_context, AdminReply::Unknown, &mut self.out);
                    start += consumed;
                }
            }
            assert!(start > before, "no progress at {start} of {end}");
        }
    }

    fn reply(&mut self, reply: ImmediateReply<'_>) {
        self.said.push(format!("{reply:?}"));
        if let (ImmediateReply::Bytes(bytes), Decoder::Compact(_)) = (reply, &self.decoder) {
            assert!(!bytes.is_empty());
        }
    }

    /// Takes note of a request.
    fn request(&mut self, request: &Request<'_>, reply_context: &ReplyContext<'_>) {
        self.said.push(format!("{request:?} {reply_context:?}"));
        if !self.thorough {
            return;
        }
        // What crosses to another core must come back the same.
        assert_eq!(relay_request(request), format!("{request:?}"));
        for response in responses(request.key) {
            self.out.clear();
            encode(reply_context, &response, NOW, &mut Checked { out: &mut self.out });
            check_reply(reply_context, &self.out);
        }
    }
}

fn relay_request(request: &Request<'_>) -> String {
    use ringlane_types::codec::{decode_request, encode_request, encoded_request_bytes};
    let mut message = vec![0; encoded_request_bytes(request)];
    encode_request(request, &mut message);
    format!("{:?}", decode_request(&message).expect("own encoding"))
}

/// A writer that also takes chained values.
struct Checked<'o> {
    out: &'o mut Vec<u8>,
}

impl Output for Checked<'_> {
    fn bytes(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    fn value(&mut self, value: &Value<'_>, item: Option<ItemRef>) {
        // Only the number that an arithmetic command returns is a value without an item.
        assert!(item == Some(ItemRef(5)) || value.len() == 8, "the item of a hit is known");
        self.out.extend_from_slice(&value.to_vec());
    }
}

/// Returns one response of each kind, and several kinds of hit.
fn responses(key: &[u8]) -> Vec<Response<'_>> {
    const SPANS: &[Span] = &[Span { offset: 2, bytes: 3 }, Span { offset: 0, bytes: 1 }];
    static MEMORY: LazyLock<&Memory> =
        LazyLock::new(|| Memory::from_mut(b"chained value".to_vec().leak()));
    let chained = ringlane_types::request::Chained { memory: &MEMORY, spans: SPANS };
    let hit = Hit {
        item: Some(ItemRef(5)),
        key,
        value: Value::Whole(b"value\r\n"),
        value_bytes: 7,
        flags: u32::MAX,
        cas: u64::MAX,
        deadline: Deadline::from_millis(NOW.as_millis() + 1),
        deadline_before: Deadline::NEVER,
        idle_seconds: u32::MAX,
        marks: Marks::ALL,
        class: 63,
        item_bytes: u32::MAX,
    };
    let number = Number {
        value: u64::MAX,
        key,
        cas: u64::MAX,
        deadline: Deadline::PAST,
        deadline_before: Deadline::NEVER,
        created: true,
        binary_key: true,
    };
    vec![
        Response::Hit(hit),
        Response::Hit(Hit {
            value: Value::Chained(chained),
            value_bytes: 4,
            flags: 0,
            marks: Marks::default(),
            deadline: Deadline::NEVER,
            ..hit
        }),
        Response::Miss,
        Response::Stored { cas: u64::MAX, value_bytes: u32::MAX },
        Response::NotStored,
        Response::Exists,
        Response::NotFound,
        Response::Deleted,
        Response::Number(number),
        Response::NonNumeric,
        Response::TooLarge,
        Response::OutOfMemory,
        Response::NotCreated,
    ]
}

/// Checks that a reply consists of complete frames or complete lines.
fn check_reply(reply_context: &ReplyContext<'_>, reply: &[u8]) {
    match reply_context.form {
        ReplyForm::Compact(form) => {
            let mut rest = reply;
            while !rest.is_empty() {
                use ringlane_protocol::compact::client::ResponseFrame as Received;
                let (received, bytes) =
                    Received::decode(rest).expect("known codes").expect("a whole frame");
                assert_eq!((received.opcode, received.opaque), (form.opcode, form.opaque));
                rest = &rest[bytes..];
            }
        }
        ReplyForm::MemcachedBinary(_) => {
            let mut rest = reply;
            while !rest.is_empty() {
                assert_eq!(rest[0], 0x81);
                let body = u32::from_be_bytes(*rest[8..].first_chunk().expect("a header"));
                rest = &rest[24 + body as usize..];
            }
        }
        ReplyForm::Resp(_) => {
            let mut rest = EncodedResp(reply);
            while !rest.0.is_empty() {
                // Version 2 has another null.
                match rest.0.strip_prefix(b"$-1\r\n") {
                    Some(behind) => rest = EncodedResp(behind),
                    None => assert!(rest.next().is_some(), "whole values"),
                }
            }
        }
        ReplyForm::Http(_) => check_http_reply(reply),
        ReplyForm::Text(_) | ReplyForm::Meta(_) => {
            assert!(reply.is_empty() || reply.ends_with(b"\r\n"));
        }
    }
}

/// Checks that an HTTP reply matches its `Content-Length`, or is a piece of a batch reply with one
/// result.
fn check_http_reply(reply: &[u8]) {
    let text = String::from_utf8_lossy(reply);
    let result = text.lines().find(|line| line.starts_with("{\"key\":"));
    if let Some(json) = result.or(text.lines().find(|line| line.starts_with('{'))) {
        serde_json::from_str::<serde_json::Value>(json).expect("an object in one line");
    }
    if result.is_none() {
        let (head, body) = text.split_once("\r\n\r\n").expect("a whole head");
        assert!(body.is_empty() || head.ends_with(&format!("Content-Length: {}", body.len())));
    }
}
