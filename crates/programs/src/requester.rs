//! The interface through which a multi-key command, written as a state machine, issues single-key
//! requests from its steps.
//!
//! [`Requester::call`] and similar methods are called twice per request: the first call records the
//! request and stops the step, and the second returns the reply. A step thus reads like blocking
//! code, provided that it changes nothing before it issues the request.

use std::borrow::Cow;
use std::fmt::Debug;

use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::codec;
use ringlane_types::data::{DataItem, DataWriter};
use ringlane_types::limit_errors;
use ringlane_types::program::{Ask, EventOverride, ProgramContext};
use ringlane_types::request::{Delete, Get, Operation, ReplyLimit, Response, Store};

const NO_SPACE: Stop = Stop::refused(
    "OOM the command needs more of --connection-memory: store its result, or ask for a part",
);
pub(crate) const LONG_REPLY: Stop = Stop::refused(limit_errors::LONG_RESULT);
/// The error for a reply that no shard would give. Another node may send anything.
pub(crate) const MALFORMED: Stop = Stop::refused("ERR a key has been answered for in a wrong form");

/// The first capacity of a buffer, which few keys, arguments and replies outgrow.
const FIRST_BYTES: usize = 128;

/// Elements that are read, looked up or stored by one request.
pub(crate) const BATCH: usize = 128;
/// The size in bytes at which a batch ends early.
pub(crate) const BATCH_BYTES: usize = 64 << 10;

/// The outcome of a step, or of a part of one.
pub(crate) type Step<T = ()> = Result<T, Stop>;

/// What a command does, in small steps.
pub(crate) trait Work: Debug + Send {
    /// Runs the next step. Called repeatedly until a step ends the command.
    fn step(&mut self, requester: &mut Requester) -> Step;

    /// Frees a batch of the command's data before it is dropped. False if nothing was left.
    fn shed(&mut self) -> bool {
        false
    }
}

/// Why a step ends early.
#[derive(Clone, Debug)]
pub(crate) enum Stop {
    /// The step waits for a reply.
    Asked,
    /// The command finishes with this reply.
    Reply(Vec<u8>),
    /// The command finishes with this error.
    Refused(Cow<'static, str>),
    /// The command finishes with this response, encoded by the codec.
    Failed(Vec<u8>),
    /// The command restarts with more capacity.
    NeedsCapacity,
    /// The command restarts, because a key expired or was evicted while it was being read.
    StartOver,
}

impl Stop {
    pub(crate) const fn refused(error: &'static str) -> Self {
        Self::Refused(Cow::Borrowed(error))
    }

    pub(crate) fn failed(response: &Response<'_>) -> Self {
        let mut bytes = vec![0; codec::encoded_response_bytes(response)];
        codec::encode_response(response, &mut bytes);
        Self::Failed(bytes)
    }

    pub(crate) fn reply(write: impl FnOnce(&mut DataWriter<'_>)) -> Self {
        let mut reply = Vec::with_capacity(FIRST_BYTES);
        write(&mut DataWriter(&mut reply));
        Self::Reply(reply)
    }

    pub(crate) fn count(count: usize) -> Self {
        Self::reply(|reply| reply.integer(count as i64))
    }
}

/// The result of a request that has not failed.
#[derive(Debug)]
pub(crate) enum Reply {
    /// The reply of a key command, or a value.
    Bytes(Vec<u8>),
    /// The reply of a key command that is a count.
    Count(usize),
    Missing,
    WrongType,
    TooLarge,
}

impl Reply {
    /// Returns the reply of a key command.
    pub(crate) fn data(self) -> Step<Vec<u8>> {
        match self {
            Self::Bytes(data) => Ok(data),
            Self::Count(count) => {
                let mut data = Vec::new();
                DataWriter(&mut data).integer(count as i64);
                Ok(data)
            }
            Self::WrongType => Err(Stop::failed(&Response::WrongType)),
            Self::TooLarge => Err(Stop::NeedsCapacity),
            Self::Missing => Err(MALFORMED),
        }
    }

    /// Returns the reply of a key command as a count.
    pub(crate) fn count(self) -> Step<usize> {
        match self {
            Self::Count(count) => Ok(count),
            other => other.data().and(Err(MALFORMED)),
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Wish {
    Call(KeyCommand, ReplyLimit),
    Get(Get),
    Set,
    Delete,
}

/// The request in progress, and the resources that a command may use.
#[derive(Debug)]
pub(crate) struct Requester {
    pub(crate) context: ProgramContext,
    key: Vec<u8>,
    wish: Wish,
    arguments: Vec<u8>,
    reported: EventOverride,
    reply: Option<Step<Reply>>,
    /// Something has been changed, so the keys must stay locked.
    pub(crate) has_changed: bool,
    /// Whether further requests count as one change with the previous write.
    pub(crate) completes_change: bool,
    /// Keys that hold an incomplete result, and are removed when the command ends.
    pub(crate) unfinished: Vec<Vec<u8>>,
    /// The work since the last report to the executor, in requests.
    pub(crate) work: usize,
}

/// The arguments of a request, as they are written.
pub(crate) struct Words<'a>(&'a mut Vec<u8>);

impl Words<'_> {
    pub(crate) fn push(&mut self, word: impl AsRef<[u8]>) -> &mut Self {
        Arguments::push(self.0, word.as_ref());
        self
    }

    /// Appends words that are encoded already.
    pub(crate) fn push_encoded(&mut self, words: &[u8]) {
        self.0.extend_from_slice(words);
    }

    pub(crate) fn number(&mut self, number: usize) -> &mut Self {
        self.push(itoa::Buffer::new().format(number))
    }
}

impl Requester {
    pub(crate) fn new(context: ProgramContext) -> Self {
        Self {
            context,
            key: Vec::with_capacity(FIRST_BYTES),
            wish: Wish::Delete,
            arguments: Vec::with_capacity(FIRST_BYTES),
            reported: EventOverride::AsUsual,
            reply: None,
            has_changed: false,
            completes_change: false,
            unfinished: Vec::new(),
            work: 0,
        }
    }

    /// Whether the command can restart with more capacity.
    pub(crate) fn may_grow(&self) -> bool {
        !self.has_changed && self.context.capacity < self.context.capacity_max
    }

    /// Whether `bytes` fit the capacity. If they do not and the capacity can grow, stops the step
    /// to request more.
    pub(crate) fn fits(&self, bytes: usize) -> Step<bool> {
        let fits = bytes <= self.context.capacity;
        if !fits && self.may_grow() { Err(Stop::NeedsCapacity) } else { Ok(fits) }
    }

    /// Like `fits`, but fails with an error if `bytes` cannot fit.
    pub(crate) fn hold(&self, bytes: usize) -> Step {
        if self.fits(bytes)? { Ok(()) } else { Err(NO_SPACE) }
    }

    /// Like `hold`, for a reply of this length plus `other` bytes.
    pub(crate) fn hold_reply(&self, bytes: usize, other: usize) -> Step {
        if bytes > self.context.reply_bytes_max {
            Err(LONG_REPLY)
        } else {
            self.hold(bytes + other)
        }
    }

    /// Returns the reply limit for a request. If the capacity cannot grow, one response of any
    /// length is accepted.
    pub(crate) fn reply_limit(&self) -> ReplyLimit {
        if self.may_grow() { ReplyLimit::of(self.context.capacity) } else { ReplyLimit::FULL }
    }

    /// Calls a function on a key.
    pub(crate) fn call(
        &mut self,
        key: &[u8],
        function: KeyCommand,
        words: &[&[u8]],
    ) -> Step<Reply> {
        self.call_with(key, function, |list| words.iter().for_each(|word| _ = list.push(word)))
    }

    /// Like `call`, with the arguments that `write` appends.
    pub(crate) fn call_with(
        &mut self,
        key: &[u8],
        function: KeyCommand,
        write: impl FnOnce(&mut Words<'_>),
    ) -> Step<Reply> {
        self.call_within(key, function, self.reply_limit(), EventOverride::AsUsual, write)
    }

    /// Like `call_with`, with an explicit reply limit and keyspace event.
    pub(crate) fn call_within(
        &mut self,
        key: &[u8],
        function: KeyCommand,
        reply_limit: ReplyLimit,
        reported: EventOverride,
        write: impl FnOnce(&mut Words<'_>),
    ) -> Step<Reply> {
        self.ask(key, Wish::Call(function, reply_limit), reported, write)
    }

    /// Reads a string.
    pub(crate) fn get(&mut self, key: &[u8]) -> Step<Reply> {
        self.get_within(key, self.reply_limit())
    }

    /// Reads a string, unless it exceeds `reply_limit`.
    pub(crate) fn get_within(&mut self, key: &[u8], reply_limit: ReplyLimit) -> Step<Reply> {
        let get = Get { reply_limit, ..Get::default() };
        self.ask(key, Wish::Get(get), EventOverride::AsUsual, |_| {})
    }

    /// Stores a string. `value` is called once.
    pub(crate) fn set(&mut self, key: &[u8], value: impl FnOnce() -> Vec<u8>) -> Step {
        self.has_changed = true;
        self.ask(key, Wish::Set, EventOverride::AsUsual, |words| *words.0 = value()).map(drop)
    }

    /// Whether a key has a value of any type.
    pub(crate) fn exists(&mut self, key: &[u8]) -> Step<bool> {
        let reply = self.ask(key, Wish::Get(Get::INSPECT), EventOverride::AsUsual, |_| {})?;
        Ok(!matches!(reply, Reply::Missing))
    }

    /// Removes a key.
    pub(crate) fn delete(&mut self, key: &[u8], reported: EventOverride) -> Step<bool> {
        self.has_changed = true;
        let reply = self.ask(key, Wish::Delete, reported, |_| {})?;
        Ok(!matches!(reply, Reply::Missing))
    }

    fn ask(
        &mut self,
        key: &[u8],
        wish: Wish,
        reported: EventOverride,
        write: impl FnOnce(&mut Words<'_>),
    ) -> Step<Reply> {
        if let Some(reply) = self.reply.take() {
            debug_assert_eq!(key, self.key, "a step asks again for what it has asked for");
            return reply;
        }
        key.clone_into(&mut self.key);
        self.arguments.clear();
        write(&mut Words(&mut self.arguments));
        self.wish = wish;
        self.reported = reported;
        Err(Stop::Asked)
    }

    /// Returns the pending request.
    pub(crate) fn request(&self) -> Ask<'_> {
        let operation = match self.wish {
            Wish::Call(function, reply_limit) => Operation::Call(Call {
                function,
                arguments: Arguments(&self.arguments),
                reply_limit,
            }),
            Wish::Get(get) => Operation::Get(get),
            Wish::Set => {
                Operation::Store(Store { refusal_removes: false, ..Store::set(&self.arguments) })
            }
            Wish::Delete => Operation::Delete(Delete::default()),
        };
        let Self { reported, completes_change, .. } = *self;
        Ask { key: &self.key, database: None, operation, reported, completes_change }
    }

    /// Stores the response to the pending request.
    pub(crate) fn take(&mut self, response: &Response<'_>) {
        self.reply = Some(match response {
            Response::Data(data) if !data.is_error() => Ok(match { *data }.next() {
                Some(DataItem::Integer(count @ 0..)) => Reply::Count(count as usize),
                _ => Reply::Bytes(data.0.to_vec()),
            }),
            Response::Hit(hit) => Ok(Reply::Bytes(hit.value.to_vec())),
            Response::Deleted => Ok(Reply::Count(1)),
            Response::Miss | Response::NotFound | Response::Stored { .. } => Ok(Reply::Missing),
            Response::WrongType => Ok(Reply::WrongType),
            Response::ReplyTooLarge { .. } => Ok(Reply::TooLarge),
            failure => Err(Stop::failed(failure)),
        });
    }
}
