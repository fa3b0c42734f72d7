//! Feeds a decoder in pieces, for tests: however a connection's bytes are split, they must yield
//! the same requests, and every step must consume some of them.

use bumpalo::Bump;

use super::resp::ValueOptions;
use super::{Answer, Context, Decoder, Limits, Step};
use ringlane_types::hash::HashSecret;
use ringlane_types::request::{Body, Operation, Request, Value};
use ringlane_types::time::Instant;

/// The time at which tests of decoders run.
pub(crate) const NOW: Instant = Instant::from_millis(1_700_000_000_000);

/// A description of all steps of `decoder` for `input`. `piece` is the number of bytes that arrive
/// at a time; bytes to be skipped or streamed into an item arrive too. Ends with the input, or with
/// a step that closes.
pub(crate) fn asked(
    mut decoder: Decoder,
    limits: &Limits,
    input: &[u8],
    piece: usize,
) -> Vec<String> {
    let scratch = Bump::new();
    let context =
        Context { limits, now: NOW, hash_secret: &HashSecret::of_seed(1), scratch: &scratch };
    let (mut seen, mut start, mut end) = (Vec::new(), 0, 0);
    loop {
        if start >= end {
            if end == input.len() {
                return seen;
            }
            end = (end + piece).min(input.len());
            continue;
        }
        let before = start;
        match decoder.next(&input[start..end], &context) {
            Step::Incomplete => {
                if end == input.len() {
                    return seen;
                }
                end = (end + piece).min(input.len());
                continue;
            }
            Step::Close => {
                seen.push("close".to_string());
                return seen;
            }
            Step::Request { consumed, request, reply, skip } => {
                seen.push(format!("{} {reply:?}", described(&request)));
                start += consumed + usize::try_from(skip).expect("64 bits");
            }
            Step::StoreHeader { consumed, mut request, reply, value_bytes, trailer_bytes } => {
                start += consumed;
                let Some(value) = input.get(start..start + value_bytes as usize) else {
                    return seen;
                };
                let trailer = input
                    .get(start + value.len()..)
                    .and_then(|rest| rest.get(..trailer_bytes as usize));
                let Some(trailer) = trailer else { return seen };
                if !decoder.trailer_is_valid(trailer) {
                    seen.push("a bad trailer".to_string());
                    return seen;
                }
                start += trailer.len();
                start += value.len();
                if let Some(decoder) = decoder.with_options_of_value() {
                    let Some(options) = decoder.options_of_value(&input[start..], &context) else {
                        return seen;
                    };
                    start += options.consumed;
                    match options.operation {
                        Ok(operation) => request.operation = operation,
                        Err(line) => {
                            seen.push(format!("{:?}", Answer::Bytes(line)));
                            continue;
                        }
                    }
                }
                // A value that is split off and one that arrived whole are the same store.
                match &mut request.operation {
                    Operation::Store(store) => store.value = Body::Bytes(value),
                    Operation::Call(call) => {
                        call.arguments.0 = scratch.alloc_slice_copy(&ValueOptions::with_value(
                            call.arguments,
                            Value::Whole(value),
                        ));
                    }
                    other => panic!("a value for {other:?}"),
                }
                seen.push(format!("{} {reply:?}", described(&request)));
            }
            Step::Transaction { consumed, command, reply } => {
                seen.push(format!("{command:?} {reply:?}"));
                start += consumed;
            }
            Step::Answer { consumed, answer, skip } => {
                seen.push(format!("{answer:?}"));
                start += consumed + usize::try_from(skip).expect("64 bits");
            }
            Step::Channel { consumed, command, reply } => {
                seen.push(format!("{command:?} {reply:?}"));
                start += consumed;
            }
            Step::Admin { consumed, command, reply } => {
                seen.push(format!("{command:?} {reply:?}"));
                start += consumed;
            }
        }
        assert!(start > before, "no progress at {start} of {end}");
    }
}

fn described(request: &Request<'_>) -> String {
    format!("{} {:?}", request.key.escape_ascii(), request.operation)
}
