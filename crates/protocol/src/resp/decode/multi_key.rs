//! Splits commands on several keys or channel names (MGET, DEL, SUBSCRIBE and others) into one
//! request for each, so that a connection can pause between two of them.

use super::invocation::{Invocation, KEY_LENGTH, wrong_number};
use super::line::{first_word_end, take_from_line};
use super::{Decoded, Facts, RespDecoder, is_key, request, stored};
use crate::resp::{RespCommand, RespForm, TransactionCommand};
use crate::{Context, ReplyContext, ReplyForm, Step};
use ringlane_types::call::Arguments;
use ringlane_types::command::{Categories, Gather};
use ringlane_types::key::Key;
use ringlane_types::request::{Body, Delete, Get, Operation, Store};
use ringlane_types::transaction::STEPS_MAX;

/// The keys of a command that are still to be requested. Packed: a connection has no byte to spare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(Rust, packed)]
pub(super) struct KeysLeft {
    command: RespCommand,
    count: u32,
    left: u32,
    /// Whether the command is an inline command.
    on_line: bool,
}

impl KeysLeft {
    /// Whether the results of the keys go into an array that has begun.
    pub(super) fn are_listed(self) -> bool {
        self.command.spec().command.gather == Gather::List || { self.command } == RespCommand::Rm
    }
}

impl RespDecoder {
    /// Returns the next key of a non-inline MGET in progress, its reply form and its input length.
    #[inline(always)]
    pub(super) fn further_read<'b>(
        &mut self,
        input: &'b [u8],
    ) -> Option<(&'b [u8], RespForm, usize)> {
        let keys =
            self.keys.filter(|keys| { keys.command } == RespCommand::MGet && !keys.on_line)?;
        let mut words = Arguments(input);
        let key = words.next()?;
        let is_last = keys.left == 1;
        self.take_key(keys);
        let form = RespForm::new(RespCommand::MGet, self.is_version3()).among_keys(false, is_last);
        Some((key, form, input.len() - words.0.len()))
    }
}

impl RespCommand {
    /// What EXISTS, TOUCH, DEL or UNLINK does to each of its keys.
    #[inline]
    pub(super) fn on_each_key(self) -> Operation<'static> {
        match self {
            Self::Exists => Operation::Get(Get::INSPECT),
            Self::Touch => Operation::Get(Get { no_use: false, ..Get::INSPECT }),
            _ => Operation::Delete(Delete::default()),
        }
    }
}

impl RespDecoder {
    /// Makes the next step decode the last one's [`TransactionCommand::MultiKey`] again, as one
    /// request for each key.
    pub fn split_next(&mut self) {
        self.undo_step();
        self.facts.set(Facts::SPLIT, true);
    }

    /// Whether requests of a command from [`RespDecoder::split_next`] are still to be decoded.
    pub fn is_amid_split(&self) -> bool {
        self.facts.has(Facts::SPLIT)
    }

    #[inline]
    fn take_key(&mut self, keys: KeysLeft) {
        self.keys = (keys.left > 1).then_some(KeysLeft { left: keys.left - 1, ..keys });
        if self.keys.is_none() {
            self.facts.set(Facts::SPLIT, false);
        }
    }

    /// Has the next steps take `count` keys of a `command` from the input.
    pub(super) fn expect_keys(&mut self, command: RespCommand, count: u32) {
        self.keys = Some(KeysLeft { command, count, left: count, on_line: false });
    }

    /// The request for the first of the keys.
    pub(super) fn first_key<'b>(
        &mut self,
        call: &Invocation<'b, '_>,
        input: &'b [u8],
    ) -> Decoded<'b> {
        let Invocation { command, arguments, consumed, context, .. } = *call;
        let (step, places) = if command == RespCommand::MSet { (2, 0b10) } else { (1, 0b11) };
        // An error for a later key would appear among the elements of a reply that has already
        // begun. Channel names have other limits.
        if call.words.unfit & places != 0
            && !command.spec().command.categories.contain(Categories::PUBSUB)
        {
            return Err(KEY_LENGTH);
        }
        let words = call.words.count - 1;
        if !words.is_multiple_of(step) {
            return Err(wrong_number(command));
        }
        let count = (words / step) as u32;
        let is_of_one_tag = consumed <= context.limits.atomic_write_bytes_max
            && (2..STEPS_MAX).contains(&(count as usize))
            && !self.facts.has(Facts::NESTED)
            && call.has_one_tag(step);
        if is_of_one_tag && let Some(write) = call.as_atomic_write() {
            return Ok(call.transact(write));
        }
        if command == RespCommand::MSet
            && !context.limits.value_fits(consumed)
            && !{ arguments }.all(|word| context.limits.value_fits(word.len()))
        {
            return Err(ringlane_types::limit_errors::LONG_VALUE.into());
        }
        if (context.limits.isolates_multi_key || is_of_one_tag && !self.reads_one_replica())
            && count > 1
            && !self.facts.has(Facts::NESTED | Facts::SPLIT)
            && command.subscribes_to().is_none()
        {
            return Ok(call.transact(TransactionCommand::MultiKey(
                command,
                arguments,
                words as u32,
            )));
        }
        let on_line = input[0] != b'*';
        let from = if on_line { first_word_end(input) } else { consumed - arguments.0.len() };
        Ok(self.next_key(KeysLeft { command, count, left: count, on_line }, input, from, context))
    }

    /// Returns the request for a command's next key, which begins at or after offset `from`.
    pub(super) fn next_key<'b>(
        &mut self,
        keys: KeysLeft,
        input: &'b [u8],
        from: usize,
        context: &Context<'b>,
    ) -> Step<'b> {
        let KeysLeft { command, count, left, on_line } = keys;
        let has_value = command == RespCommand::MSet;
        let (key, value, rest) = if on_line {
            take_from_line(&input[from..], has_value, left == 1, context)
        } else {
            let mut words = Arguments(&input[from..]);
            let Some(key) = words.next() else { return Step::Incomplete };
            let value = if has_value { words.next() } else { Some(&b""[..]) };
            let Some(value) = value else { return Step::Incomplete };
            (key, value, words.0)
        };
        let consumed = input.len() - rest.len();
        self.take_key(keys);
        if let Some(command) = command.on_channel(key) {
            let reply_context = ReplyForm::Resp(RespForm::new(keys.command, self.is_version3()));
            let reply_context = ReplyContext { form: reply_context, key: &[], tail: &[] };
            return Step::Channel { consumed, command, reply_context };
        }
        debug_assert!(is_key(key), "looked at before the first request");
        let operation = match command {
            RespCommand::MGet => Operation::Get(Get::default()),
            RespCommand::MSet if context.limits.value_fits(value.len()) => {
                Operation::Store(stored(value))
            }
            RespCommand::MSet => {
                Operation::Store(Store { value: Body::Refused(value.len() as u64), ..stored(b"") })
            }
            _ => command.on_each_key(),
        };
        let list = if command == RespCommand::MGet && left == count { count } else { 0 };
        let form = RespForm { list, ..RespForm::new(command, self.is_version3()) };
        request(key, operation, form.among_keys(left == count, left == 1), consumed, context)
    }
}

impl<'b> Invocation<'b, '_> {
    /// Whether the keys, which are `step` arguments apart, have one hash tag and so the same replicas.
    fn has_one_tag(&self, step: usize) -> bool {
        let Self { arguments, database, context: Context { limits, .. }, .. } = *self;
        let mut tags =
            arguments.step_by(step).map(|bytes| Key { database, bytes }.tag(limits.pinned));
        tags.next().is_some_and(|first| tags.all(|tag| tag == first))
    }

    /// The transaction that replicates a write of several keys as a unit.
    fn as_atomic_write(&self) -> Option<TransactionCommand<'b>> {
        match self.command {
            RespCommand::MSet => Some(TransactionCommand::StoreAll(self.arguments)),
            RespCommand::Del | RespCommand::Unlink => {
                Some(TransactionCommand::DeleteAll(self.arguments))
            }
            _ => None,
        }
    }
}
