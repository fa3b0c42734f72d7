//! Decodes Redis writes whose long value is received separately, directly into the item.
//!
//! `SETEX`, `APPEND` and similar commands end with their value. `SET` may have options after the
//! value, so it begins as a plain `SET`, and [`RespDecoder::options_of_value`] applies the options
//! once the value has arrived. If the write is rejected earlier, that method is never called and
//! the options are dropped.

use super::arrival::{Words, is_set_value, word_end};
use super::channels::only_for_subscribers;
use super::invocation::{KEY_LENGTH, error, error_line};
use super::{Facts, Mode, RespDecoder, is_key, stored, with_reply};
use crate::resp::RespCommand;
use crate::resp::options::Refusal;
use crate::{Context, ImmediateReply, Step};
use ringlane_types::call::{Arguments, bulk_length};
use ringlane_types::data::DataWriter;
use ringlane_types::request::{Body, Operation, Store, Value};

/// An empty bulk string, the placeholder for the value.
const NO_VALUE: &[u8] = b"$0\r\n\r\n";
/// Longest expiry argument before a value, with its framing. It is copied whenever bytes arrive,
/// until the command is accepted.
const TIME_BYTES_MAX: usize = 40;
/// Length of the CRLF after a value.
const TRAILER_BYTES: u8 = 2;

/// The decoded options that follow a streamed value.
#[derive(Debug)]
pub struct ValueOptions<'b> {
    /// The options' length in the input.
    pub consumed: usize,
    /// The operation with an empty value (for a key command, as its first argument), or the error
    /// reply.
    pub operation: Result<Operation<'b>, &'b [u8]>,
}

impl ValueOptions<'_> {
    /// Returns the key command's `arguments` with the empty placeholder replaced by `value`.
    pub fn with_value(arguments: Arguments<'_>, value: Value<'_>) -> Vec<u8> {
        let options = arguments.0.strip_prefix(NO_VALUE).expect("the value comes first");
        let mut list = Vec::with_capacity(value.len() + options.len() + 16);
        DataWriter(&mut list).bytes_of(value.len(), value.parts());
        list.extend_from_slice(options);
        list
    }
}

impl RespDecoder {
    /// Begins a store whose value is still arriving, if the value is long or the store is refused.
    pub(super) fn begin_value<'b>(
        &mut self,
        input: &'b [u8],
        context: &Context<'b>,
    ) -> Option<Step<'b>> {
        let (at, left) = (self.arrival.scanned as usize, self.arrival.words_left() as usize);
        let [b'*', count @ b'3'..=b'9', b'\r', b'\n', before @ ..] = &input[..at] else {
            return None;
        };
        let (value_bytes, line) = bulk_length(&input[at..])?;
        let (count, consumed, mut words) =
            (usize::from(count - b'0'), at + line, Arguments(before));
        let (command, key) = (RespCommand::named(words.next()?)?, words.next()?);
        let is_plain = is_set_value(input, left);
        if is_plain && let Some(refusal) = self.refuse_set(key, value_bytes, consumed, context) {
            return Some(refusal);
        }
        let place_of_value = match command {
            RespCommand::Set | RespCommand::SetNx | RespCommand::Append => 2,
            RespCommand::SetEx | RespCommand::PSetEx => 3,
            _ => return None,
        };
        // A command that may be refused is decoded whole. The engine checks a plain SET's ACL.
        let is_sound = command.spec().accepts(count)
            && is_key(key)
            && words.0.len() <= TIME_BYTES_MAX
            && context.limits.value_fits(value_bytes)
            && self.mode <= Mode::Pushes
            && (is_plain || self.limited_rights().is_none());
        let is_long = value_bytes >= context.limits.body_bytes_streamed as usize;
        if count - left != place_of_value || !is_long || !is_sound {
            return None;
        }
        let operation = self.operation_of(command, [words.0, NO_VALUE], context).ok()?;
        let (request, reply_context) = with_reply(key, operation, self.begin(command), context);
        self.facts.set_words_behind(left - 1);
        let value_bytes = value_bytes as u32;
        Some(Step::StoreHeader {
            consumed,
            request,
            reply_context,
            value_bytes,
            trailer_bytes: TRAILER_BYTES,
        })
    }

    /// Refuses a plain SET that fails whatever its value holds. The value is skipped, however long.
    fn refuse_set<'b>(
        &mut self,
        key: &'b [u8],
        value_bytes: usize,
        consumed: usize,
        context: &Context<'b>,
    ) -> Option<Step<'b>> {
        let skip = value_bytes as u64 + u64::from(TRAILER_BYTES);
        let refusal = match self.mode {
            Mode::Subscriptions => Some(only_for_subscribers(RespCommand::Set)),
            _ => (!is_key(key)).then_some(KEY_LENGTH),
        };
        if let Some(refusal) = refusal {
            self.begin(RespCommand::Set);
            return Some(Step::Reply { consumed, reply: error(&refusal, context), skip });
        }
        if context.limits.value_fits(value_bytes) {
            return None;
        }
        let operation =
            Operation::Store(Store { value: Body::Refused(value_bytes as u64), ..stored(b"") });
        let (request, reply_context) =
            with_reply(key, operation, self.begin(RespCommand::Set), context);
        Some(Step::Request { consumed, request, reply_context, skip })
    }

    /// Returns the operation of `command`. The arguments after the key are given in two parts.
    fn operation_of<'b>(
        &self,
        command: RespCommand,
        [first, second]: [&[u8]; 2],
        context: &Context<'b>,
    ) -> Result<Operation<'b>, Refusal> {
        let list = context.scratch.alloc_slice_fill_copy(first.len() + second.len(), 0);
        list[..first.len()].copy_from_slice(first);
        list[first.len()..].copy_from_slice(second);
        self.invocation(command, Words::default(), Arguments(list), 0, context).on_string()
    }

    /// Whether options follow the long value that is arriving.
    pub fn has_options_of_value(&self) -> bool {
        self.facts.has(Facts::WORDS_BEHIND)
    }

    /// Parses the options in `input`, which begins after the value. `None` until they are complete.
    pub fn options_of_value<'b>(
        &mut self,
        input: &[u8],
        context: &Context<'b>,
    ) -> Option<ValueOptions<'b>> {
        let (consumed, operation) = match self.take_words_behind(input, context).transpose()? {
            Ok(end) => {
                (end, self.operation_of(RespCommand::Set, [NO_VALUE, &input[..end]], context))
            }
            Err(refusal) => {
                // Leaves the input, so that the caller calls again and gets the close.
                self.mode = Mode::Closing;
                (0, Err(refusal))
            }
        };
        let operation = operation.map_err(|refusal| error_line(&refusal, context));
        Some(ValueOptions { consumed, operation })
    }

    /// Drops the options of a store that has been refused.
    #[cold]
    pub(super) fn drop_options<'b>(&mut self, input: &[u8], context: &Context<'b>) -> Step<'b> {
        match self.take_words_behind(input, context) {
            Ok(None) => Step::Incomplete,
            Ok(Some(consumed)) => Step::Reply { consumed, reply: ImmediateReply::Silence, skip: 0 },
            Err(refusal) => self.close_after(&refusal, context),
        }
    }

    /// Returns the end of the words that follow a value, once they are complete.
    fn take_words_behind(
        &mut self,
        input: &[u8],
        context: &Context<'_>,
    ) -> Result<Option<usize>, Refusal> {
        let bytes_max = context.limits.query_bytes_max();
        let mut end = Ok(Some(0));
        for _ in 0..self.facts.words_behind() {
            let Ok(Some(at)) = end else { break };
            end = word_end(input, at, bytes_max).map(|word| word.map(|(_, end)| end));
        }
        if !matches!(end, Ok(None)) {
            self.facts.set_words_behind(0);
        }
        end
    }
}
