//! Test helper that feeds a decoder its input in pieces.
//!
//! Every split of a connection's bytes must yield the same requests, and every step must consume
//! some input. A step that the engine may hold back must be the same when it is decoded again.

use bumpalo::Bump;

use super::resp::ValueOptions;
use super::{Context, Decoder, ImmediateReply, Limits, Step};
use ringlane_types::call::{Arguments, Call};
use ringlane_types::hash::HashSecret;
use ringlane_types::request::{Body, Operation, Request, Store, Value};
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
        let before = start;
        let arrived = input.get(start..end).filter(|it| !it.is_empty());
        match arrived.map_or(Step::Incomplete, |it| next_twice(&mut decoder, it, &context)) {
            Step::Incomplete if end == input.len() => return seen,
            Step::Incomplete => {
                end = (end + piece).min(input.len());
                continue;
            }
            Step::Close => return [seen, vec!["close".to_string()]].concat(),
            Step::Request { consumed, request, reply_context, skip } => {
                seen.push(format!("{} {reply_context:?}", described(&request)));
                start += consumed + usize::try_from(skip).expect("64 bits");
            }
            Step::StoreHeader {
                consumed,
                mut request,
                reply_context,
                value_bytes,
                trailer_bytes,
            } => {
                start += consumed;
                let block =
                    input.get(start..start + value_bytes as usize + usize::from(trailer_bytes));
                let Some(block) = block else { return seen };
                let (value, trailer) = block.split_at(value_bytes as usize);
                if !decoder.trailer_is_valid(trailer) {
                    return [seen, vec!["a bad trailer".to_string()]].concat();
                }
                start += block.len();
                if let Some(decoder) = decoder.with_options_of_value() {
                    let Some(options) = decoder.options_of_value(&input[start..], &context) else {
                        return seen;
                    };
                    start += options.consumed;
                    match options.operation {
                        Ok(operation) => request.operation = operation,
                        Err(line) => {
                            seen.push(format!("{:?}", ImmediateReply::Bytes(line)));
                            continue;
                        }
                    }
                }
                seen.push(format!("{} {reply_context:?}", described_with(request, value)));
            }
            Step::Transaction { consumed, command, reply_context } => {
                seen.push(format!("{command:?} {reply_context:?}"));
                start += consumed;
            }
            Step::Reply { consumed, reply, skip } => {
                seen.push(format!("{reply:?}"));
                start += consumed + usize::try_from(skip).expect("64 bits");
            }
            Step::Channel { consumed, command, reply_context } => {
                seen.push(format!("{command:?} {reply_context:?}"));
                start += consumed;
            }
            // Once per connection, and without input.
            Step::Admin { command: crate::AdminCommand::BeginTracking, .. } => continue,
            Step::Admin { consumed, command, reply_context } => {
                seen.push(format!("{command:?} {reply_context:?}"));
                start += consumed;
            }
        }
        assert!(start > before, "no progress at {start} of {end}");
    }
}

/// The next step. If it is one that may have to wait, it is undone and decoded again.
fn next_twice<'b>(decoder: &mut Decoder, input: &'b [u8], context: &Context<'b>) -> Step<'b> {
    let first = decoder.next(input, context);
    match first {
        Step::Admin { command: crate::AdminCommand::Denied(_), .. } => first,
        Step::Incomplete | Step::Close | Step::Request { .. } | Step::Reply { .. } => first,
        _ => {
            decoder.undo_step();
            let again = decoder.next(input, context);
            assert_eq!(format!("{again:?}"), format!("{first:?}"), "the step is not undone");
            again
        }
    }
}

/// A value that is split off and one that arrived whole make the same request.
fn described_with(request: Request<'_>, value: &[u8]) -> String {
    let list;
    let operation = match request.operation {
        Operation::Store(store) => Operation::Store(Store { value: Body::Bytes(value), ..store }),
        Operation::Call(call) => {
            list = ValueOptions::with_value(call.arguments, Value::Whole(value));
            Operation::Call(Call { arguments: Arguments(&list), ..call })
        }
        other => panic!("a value for {other:?}"),
    };
    described(&Request { operation, ..request })
}

fn described(request: &Request<'_>) -> String {
    format!("{} {:?}", request.key.escape_ascii(), request.operation)
}

#[test]
fn each_long_value_of_a_compact_mset_can_wait() {
    use crate::compact::Opcode;
    use crate::compact::client::{EntryWriter, Frame};

    let (limits, mut input) = (Limits::default(), Vec::new());
    let value = vec![b'x'; 2 * limits.body_bytes_streamed as usize];
    let mut entries = EntryWriter::new(&Frame::new(Opcode::Mset, 1), &mut input);
    [b"a", b"b", b"c"].iter().for_each(|key| entries.set(&Frame::set(*key, &value, 0)));
    entries.finish();
    Frame::new(Opcode::Noop, 2).encode(&mut input);
    let [in_pieces, whole] =
        [1000, input.len()].map(|it| asked(Decoder::default(), &limits, &input, it));
    assert!(in_pieces == whole && whole.len() == 4);
}

#[test]
fn each_channel_of_a_first_subscription_can_wait() {
    let input = b"*3\r\n$9\r\nSUBSCRIBE\r\n$1\r\na\r\n$1\r\nb\r\n";
    assert_eq!(asked(Decoder::default(), &Limits::default(), input, input.len()).len(), 2);
}
