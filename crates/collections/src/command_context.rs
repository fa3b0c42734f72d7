//! The execution context of one collection command: its arguments, the collection and the reply.

use crate::layout::{push_string, text};
use crate::memory::{Memory, NoMemory};
use crate::progress::{Pace, SLICE_BYTES, SliceProgress};
use crate::{Collection, CollectionContext};
use ringlane_types::call::{Arguments, Call, KeyCommand, integer};
use ringlane_types::data::DataWriter;
use ringlane_types::hash::split_mix;
use ringlane_types::limit_errors;
use ringlane_types::time::Instant;

/// The error message with which a command stops.
pub(crate) type Refusal = &'static str;
pub(crate) type Outcome = Result<(), Refusal>;

pub(crate) const SYNTAX: Refusal = "ERR syntax error";
pub(crate) const NOT_AN_INTEGER: Refusal = "ERR value is not an integer or out of range";
pub(crate) const OUT_OF_RANGE: Refusal =
    "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807";
const TOO_LONG: Refusal = limit_errors::LONG_VALUE;
const NOT_POSITIVE: Refusal = "ERR value is out of range, must be positive";

/// Capacity that the buffer for an element may retain.
const ELEMENT_BYTES_KEPT: usize = 4 << 10;

impl From<NoMemory> for Refusal {
    fn from(_: NoMemory) -> Self {
        "OOM command not allowed when used memory > 'maxmemory'."
    }
}

/// The state of an executing command.
pub(crate) struct CommandContext<'a, 'b, M> {
    pub(crate) collection: &'a mut Collection,
    pub(crate) memory: &'a mut M,
    pub(crate) context: &'a CollectionContext,
    pub(crate) arguments: Arguments<'b>,
    pub(crate) reply: DataWriter<'a>,
    /// The size in bytes of the largest reply that the client can take now.
    pub(crate) reply_limit: usize,
    pub(crate) has_changed: bool,
    /// The time at which the command executes.
    pub(crate) now: Instant,
    /// Scratch buffer for the element being inserted.
    pub(crate) element: Vec<u8>,
    pub(crate) progress: &'a mut SliceProgress,
    /// The remaining work budget of the slice, in bytes.
    pub(crate) time_left: usize,
    random: u64,
}

impl<'a, 'b, M: Memory> CommandContext<'a, 'b, M> {
    pub(crate) fn new(
        call: &Call<'b>,
        collection: &'a mut Collection,
        memory: &'a mut M,
        context: &'a CollectionContext,
        reply: DataWriter<'a>,
        progress: &'a mut SliceProgress,
    ) -> Self {
        let element = memory.swap_buffer(Vec::new());
        collection.elements.is_replicated = context.is_replicated;
        let (arguments, reply_limit) = (call.arguments, call.reply_limit.0 as usize);
        Self {
            reply_limit,
            collection,
            memory,
            context,
            arguments,
            reply,
            has_changed: false,
            now: context.now,
            element,
            progress,
            time_left: if context.pace == Pace::Whole { usize::MAX } else { SLICE_BYTES },
            random: context.random,
        }
    }

    /// Leaves the collection ready for the next command.
    pub(crate) fn end(mut self) {
        self.element.clear();
        self.element.shrink_to(ELEMENT_BYTES_KEPT);
        self.memory.swap_buffer(self.element);
        if !self.collection.is_packed() {
            self.collection.even = Vec::new();
        }
    }

    /// Returns the next argument, which is required.
    #[inline]
    pub(crate) fn argument(&mut self) -> Result<&'b [u8], Refusal> {
        self.arguments.next().ok_or(SYNTAX)
    }

    /// Parses the next argument as an integer.
    pub(crate) fn integer(&mut self) -> Result<i64, Refusal> {
        self.arguments.next().and_then(integer).ok_or(NOT_AN_INTEGER)
    }

    /// Parses the optional count argument.
    pub(crate) fn wanted(&mut self) -> Result<Option<usize>, Refusal> {
        let Some(text) = self.arguments.next() else { return Ok(None) };
        let number = integer(text).and_then(|number| usize::try_from(number).ok());
        number.map(Some).ok_or(NOT_POSITIVE)
    }

    /// The next argument as the name of an option, in capitals. `None` at the end.
    pub(crate) fn option(&mut self) -> Option<Vec<u8>> {
        self.arguments.next().map(<[u8]>::to_ascii_uppercase)
    }

    /// Refuses an element that is too long.
    pub(crate) fn check(&self, part: &[u8]) -> Outcome {
        self.check_length(part.len())
    }

    pub(crate) fn check_length(&self, bytes: usize) -> Outcome {
        if bytes > self.context.element_bytes_max { Err(TOO_LONG) } else { Ok(()) }
    }

    /// Encodes `parts` as one element in the scratch buffer.
    pub(crate) fn prepare(&mut self, parts: &[&[u8]]) -> Outcome {
        self.element.clear();
        for part in parts {
            self.check(part)?;
            push_string(&mut self.element, part);
        }
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.collection.count() == 0
    }

    /// LLEN, HLEN, SCARD, ZCARD.
    pub(crate) fn count(&mut self) -> Outcome {
        self.reply.integer(self.collection.live_count(self.now, self.memory) as i64);
        Ok(())
    }

    /// SISMEMBER.
    pub(crate) fn has_member(&mut self) -> Outcome {
        let name = self.argument()?;
        let found = self.collection.elements.find(name, self.context.seed, self.memory);
        self.reply.integer(found.is_some().into());
        Ok(())
    }

    /// SMISMEMBER, HMGET, ZMSCORE: replies with an array whose items `one` writes, one per
    /// argument.
    pub(crate) fn list_each(&mut self, one: impl Fn(&mut Self) -> Outcome) -> Outcome {
        if !self.is_resumed() {
            self.reply.list(self.arguments.count());
        }
        self.for_arguments(|run| one(run).map(|()| true)).map(drop)
    }

    /// SREM.
    pub(crate) fn remove_members(&mut self) -> Outcome {
        let removed = self.for_arguments(|run| {
            let name = run.argument()?;
            let elements = &mut run.collection.elements;
            let Some(found) = elements.find(name, run.context.seed, run.memory) else {
                return Ok(false);
            };
            elements.remove(&found, run.memory);
            run.has_changed = true;
            Ok(true)
        })?;
        self.reply.integer(removed);
        Ok(())
    }

    /// Returns a random number below `bound`, which must not be 0.
    pub(crate) fn random(&mut self, bound: usize) -> usize {
        ((u128::from(split_mix(&mut self.random)) * bound as u128) >> 64) as usize
    }
}

/// Returns the error for a pop with an invalid count, which Redis reports even if the key has
/// another type.
#[cold]
pub fn fault_of_count(call: &Call<'_>) -> Option<&'static [u8]> {
    use KeyCommand::*;
    let is_pop = matches!(call.function, LPop | RPop | SPop | ZPopMin | ZPopMax);
    let count = { call.arguments }.next().filter(|_| is_pop)?;
    let fault = b"-ERR value is out of range, must be positive\r\n";
    integer(count).is_none_or(|count| count < 0).then_some(fault)
}

/// Appends an element's first string to a reply.
pub(crate) fn reply_text(reply: &mut DataWriter<'_>, element: &[u8]) {
    reply.bytes(text(element));
}
