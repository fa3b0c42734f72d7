//! Implements the single-key Redis commands that compute on a single value: strings, counters,
//! bitmaps, HyperLogLog, rate limits and expiry.
//!
//! A command receives the item under its key, if any, and returns the change to make and the reply.
//! Commands know nothing of memory or replicas: the shard applies the change, as do the naive model
//! stores that the shard is tested against. No command reads a clock or draws a random number, so
//! replicas that run a command on the same value agree.
//!
//! Semantics and error texts are those of Redis 7.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

use std::time::Duration;

use ringlane_types::ValueType;
use ringlane_types::call::{Call, KeyCommand, integer};
use ringlane_types::data::DataWriter;
use ringlane_types::limit_errors;
use ringlane_types::request::Value;
use ringlane_types::time::{Deadline, Instant};

mod bitfield;
mod bits;
mod decimal;
mod expiry;
mod hyperloglog;
mod incr_ex;
mod population;
mod row_fields;
mod strings;
mod subsequence;
mod throttle;

pub use bits::{combine_bits, fault_of_bounds};
pub use decimal::sum as sum_of_decimals;
pub use hyperloglog::HyperLogLog;
pub use row_fields::{read_row_fields, reads_row_fields};
pub use strings::Comparison;
pub use strings::range_reply_bytes;
pub use subsequence::{COMMON_STEPS_MAX, COMMON_TOO_LONG, common_steps, common_subsequence};

/// The item that a function works on.
#[derive(Clone, Copy, Debug)]
pub struct Item<'s> {
    /// The type of the value.
    pub value_type: ValueType,
    /// The value.
    pub value: Value<'s>,
    /// Client flags.
    pub flags: u32,
    /// The expiry time.
    pub deadline: Deadline,
    /// The recent access frequency, under an LFU eviction policy.
    pub frequency: Option<u32>,
}

/// The change that a command makes to the item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Leave the item unchanged.
    Nothing,
    /// Remove the item.
    Remove,
    /// Set the item's expiry time.
    Expire(Deadline),
    /// Store [`new_value`], creating the item if it is missing.
    Replace {
        /// Client flags.
        flags: u32,
        /// The expiry time.
        deadline: Deadline,
    },
    /// Overwrite a part of the value with [`Scratch::value`]; the length stays the same.
    Overwrite {
        /// Where the part begins, in bytes.
        at: usize,
    },
    /// Replace the end of the value with [`Scratch::value`], which is longer.
    Extend {
        /// The number of bytes that stay.
        at: usize,
    },
}

impl Change {
    /// The same change of `item`, with [`Change::Replace`] in place of [`Change::Extend`].
    pub fn without_extension(self, item: Option<&Item<'_>>, scratch: &mut Scratch) -> Self {
        let (Self::Extend { at }, Some(item)) = (self, item) else { return self };
        let added = scratch.value.len();
        scratch.value.resize(at + added, 0);
        scratch.value.copy_within(..added, at);
        let mut rest = &mut scratch.value[..at];
        for part in slice(&item.value, 0, at) {
            let (front, more) = rest.split_at_mut(part.len());
            front.copy_from_slice(part);
            rest = more;
        }
        Self::Replace { flags: item.flags, deadline: item.deadline }
    }
}

/// The output buffers of a command, reused from call to call.
#[derive(Debug, Default)]
pub struct Scratch {
    /// The reply, in the format of [`EncodedResp`](ringlane_types::data::EncodedResp).
    pub reply: Vec<u8>,
    /// The new value, or a part of it.
    pub value: Vec<u8>,
    /// The work spent on the old value, as an equivalent number of scanned bytes.
    pub read_bytes: usize,
    counts: hyperloglog::RecentCounts,
}

/// Returns the value for [`Change::Replace`]. SET's value is borrowed from the request, not copied.
#[inline]
pub fn new_value<'v>(call: &Call<'v>, scratch: &'v Scratch) -> &'v [u8] {
    match call.function {
        KeyCommand::Set => { call.arguments }.next().unwrap_or_default(),
        _ => &scratch.value,
    }
}

/// What a function may use besides the item.
#[derive(Clone, Copy, Debug)]
pub struct CallContext {
    /// The time.
    pub now: Instant,
    /// Longest value that a function may make, in bytes.
    pub value_bytes_max: usize,
    /// TTL of items created without one.
    pub default_ttl: Option<Duration>,
}

impl CallContext {
    /// The expiry time of an item that is created without a TTL.
    fn default_deadline(&self) -> Deadline {
        self.default_ttl.map_or(Deadline::NEVER, |ttl| Deadline::at(self.now.after(ttl)))
    }
}

/// The error message of a command that changed nothing.
type Refusal = &'static str;
type Outcome = Result<Change, Refusal>;

const NOT_AN_INTEGER: Refusal = "ERR value is not an integer or out of range";
const SYNTAX: Refusal = "ERR syntax error";
const TOO_LONG: Refusal = limit_errors::LONG_VALUE;

/// Runs a key command, and leaves the reply, which may be an error, in `scratch`.
///
/// # Panics
/// For [`KeyCommand::GetDel`]: its reply is the item itself, which a shard sends in place.
#[inline(always)]
pub fn run(
    call: &Call<'_>,
    item: Option<&Item<'_>>,
    context: &CallContext,
    scratch: &mut Scratch,
) -> Change {
    scratch.reply.clear();
    scratch.value.clear();
    scratch.read_bytes = item.map_or(0, |item| item.value.len()) * passes(call.function);
    let Scratch { reply, value, read_bytes, counts } = scratch;
    let mut reply = DataWriter(reply);
    let mut arguments = call.arguments;
    let outcome = match call.function {
        KeyCommand::GetDel => unreachable!("the item itself is the answer"),
        KeyCommand::Set => strings::set(&mut arguments, item, context, &mut reply),
        KeyCommand::GetRange => strings::get_range(&mut arguments, item, &mut reply),
        KeyCommand::SetRange => {
            strings::set_range(&mut arguments, item, context, value, &mut reply)
        }
        KeyCommand::IncrBy => strings::incr_by(&mut arguments, item, context, value, &mut reply),
        KeyCommand::IncrByFloat => {
            strings::incr_by_float(&mut arguments, item, context, value, &mut reply)
        }
        KeyCommand::IncrEx => incr_ex::incr_ex(&mut arguments, item, context, value, &mut reply),
        KeyCommand::Throttle => throttle::throttle(arguments, item, context, value, &mut reply),
        KeyCommand::DelIfEq => strings::del_if_eq(&mut arguments, item, &mut reply),
        KeyCommand::DelEx => strings::del_ex(&mut arguments, item, &mut reply),
        KeyCommand::Expire => expiry::expire(&mut arguments, item, context, &mut reply),
        KeyCommand::Persist => expiry::persist(item, &mut reply),
        KeyCommand::GetBit => bits::get_bit(&mut arguments, item, context, &mut reply),
        KeyCommand::SetBit => bits::set_bit(&mut arguments, item, context, value, &mut reply),
        KeyCommand::BitCount => bits::bit_count(&mut arguments, item, &mut reply),
        KeyCommand::BitPos => bits::bit_pos(&mut arguments, item, &mut reply),
        KeyCommand::BitField => {
            bitfield::bit_field(&arguments, item, (context, true), value, &mut reply)
        }
        KeyCommand::BitFieldRead => {
            bitfield::bit_field(&arguments, item, (context, false), value, &mut reply)
        }
        KeyCommand::Object => strings::object(&mut arguments, item, &mut reply),
        KeyCommand::Digest => strings::digest(item, &mut reply),
        KeyCommand::StrLen => strings::length(item, &mut reply),
        KeyCommand::Dump => strings::dump(item, &mut reply),
        KeyCommand::ContinueReply => Err("ERR only a shard has long answers"),
        KeyCommand::ElementBytesMax => Err("ERR only a shard has collections"),
        KeyCommand::PfAdd => hyperloglog::add(arguments, item, context, value, &mut reply),
        KeyCommand::PfCount => hyperloglog::count(item, counts, read_bytes, &mut reply),
        KeyCommand::CopyOut | KeyCommand::CopyIn => unreachable!("only a shard has collections"),
        KeyCommand::PrepareRename | KeyCommand::RenameFrom | KeyCommand::RenameTo => {
            Err("ERR only a standalone shard renames items")
        }
        KeyCommand::Lease | KeyCommand::Fill | KeyCommand::Report => {
            Err("ERR no prefix of --backed applies")
        }
        KeyCommand::AckCount => Err("ERR only a coordinator counts replicas"),
        KeyCommand::Transaction | KeyCommand::Program | KeyCommand::Script => {
            Err("ERR only a coordinator performs transactions")
        }
        collection => unreachable!("{collection:?} works on no string"),
    };
    outcome.unwrap_or_else(|refusal| {
        scratch.reply.clear();
        DataWriter(&mut scratch.reply).error(refusal);
        Change::Nothing
    })
}

/// The cost of a command, in scans of its value.
#[inline]
fn passes(function: KeyCommand) -> usize {
    match function {
        KeyCommand::BitCount | KeyCommand::BitPos | KeyCommand::Digest => 1,
        KeyCommand::DelIfEq | KeyCommand::DelEx | KeyCommand::PfCount => 1,
        _ => 0,
    }
}

/// The next argument as a whole number.
#[inline(always)]
fn next_integer<'b>(arguments: &mut impl Iterator<Item = &'b [u8]>) -> Result<i64, Refusal> {
    arguments.next().and_then(integer).ok_or(NOT_AN_INTEGER)
}

/// Iterates over the parts of the byte range `from..to` of a value.
fn slice<'s>(
    value: &Value<'s>,
    from: usize,
    to: usize,
) -> impl Iterator<Item = &'s [u8]> + use<'s> {
    let mut at = 0;
    value.parts().filter_map(move |part| {
        let begin = at;
        at += part.len();
        let (first, last) = (from.max(begin), to.min(at));
        (first < last).then(|| &part[first - begin..last - begin])
    })
}

#[cfg(test)]
mod tests;
