//! Commands on strings and numbers, such as SET with options, GETRANGE, SETRANGE, INCRBY and
//! INCRBYFLOAT.

use std::hash::Hasher;

use super::{
    CallContext, Change, Item, NOT_AN_INTEGER, Outcome, Refusal, SYNTAX, TOO_LONG, decimal,
    integer, next_integer, slice,
};
use ringlane_types::call::Arguments;
use ringlane_types::data::DataWriter;
use ringlane_types::dump::{self, Dumped};
use ringlane_types::request::Value;
use ringlane_types::time::Deadline;
use ringlane_types::{PackedForm, ValueType};
use twox_hash::XxHash3_64;

pub(super) const NO_FLOAT: Refusal = "ERR value is not a valid float";

/// `VALUE [NX|XX] [GET] [KEEPTTL | PXAT MILLIS] [IFEQ VALUE]`: stores a value under conditions.
pub(super) fn set(
    arguments: &mut Arguments<'_>,
    item: Option<&Item<'_>>,
    context: &CallContext,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    let value = arguments.next().ok_or(SYNTAX)?;
    let (mut allowed, mut returns_old) = (true, false);
    let mut deadline = context.default_deadline();
    while let Some(option) = arguments.next() {
        let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
        if is(b"NX") {
            allowed &= item.is_none();
        } else if is(b"XX") {
            allowed &= item.is_some();
        } else if let Some(comparison) = Comparison::named(option) {
            allowed &= comparison.holds(item, arguments.next().ok_or(SYNTAX)?)?;
        } else if is(b"GET") {
            returns_old = true;
        } else if is(b"KEEPTTL") {
            deadline = item.map_or(deadline, |item| item.deadline);
        } else if is(b"PXAT") {
            let millis = next_integer(arguments)?;
            deadline = Deadline::from_millis(u64::try_from(millis).map_err(|_| SYNTAX)?);
        } else {
            return Err(SYNTAX);
        }
    }
    if value.len() > context.value_bytes_max {
        return Err(TOO_LONG);
    }
    match item {
        Some(item) if returns_old => reply.bytes_of(item.value.len(), item.value.parts()),
        None if returns_old => reply.null(),
        _ if allowed => reply.word("OK"),
        _ => reply.null(),
    }
    if !allowed {
        return Ok(Change::Nothing);
    }
    Ok(Change::Replace { flags: 0, deadline })
}

fn equals(value: &Value<'_>, wanted: &[u8]) -> bool {
    let mut rest = wanted;
    value.len() == wanted.len()
        && value.parts().all(|part| {
            let (start, more) = rest.split_at(part.len());
            rest = more;
            part == start
        })
}

/// `[IFEQ|IFNE VALUE | IFDEQ|IFDNE DIGEST]`: removes an item that meets the condition.
pub(super) fn del_ex(
    arguments: &mut Arguments<'_>,
    item: Option<&Item<'_>>,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    let holds = match (arguments.next(), arguments.next(), arguments.next()) {
        (None, ..) => true,
        (Some(name), Some(operand), None) => Comparison::named(name)
            .ok_or("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")?
            .holds(item, operand)?,
        _ => return Err("ERR wrong number of arguments for 'delex' command"),
    };
    let removes = holds && item.is_some();
    reply.integer(removes.into());
    Ok(if removes { Change::Remove } else { Change::Nothing })
}

/// A condition of SET or DELEX on the current value.
#[derive(Clone, Copy)]
pub struct Comparison {
    is_by_digest: bool,
    wants_equal: bool,
}

impl Comparison {
    /// The comparison that an option names.
    pub fn named(option: &[u8]) -> Option<Self> {
        let names = [&b"IFEQ"[..], b"IFNE", b"IFDEQ", b"IFDNE"];
        let at = names.iter().position(|name| option.eq_ignore_ascii_case(name))?;
        Some(Self { is_by_digest: at >= 2, wants_equal: at % 2 == 0 })
    }

    /// Whether the condition holds. A missing key differs from every value.
    fn holds(self, item: Option<&Item<'_>>, operand: &[u8]) -> Result<bool, &'static str> {
        if self.is_by_digest && operand.len() != 16 {
            return Err("ERR must be exactly 16 hexadecimal characters");
        }
        let is_equal = item.is_some_and(|item| match self.is_by_digest {
            true => operand.eq_ignore_ascii_case(digest_of(&item.value).as_bytes()),
            false => equals(&item.value, operand),
        });
        Ok(is_equal == self.wants_equal)
    }
}

fn digest_of(value: &Value<'_>) -> String {
    let mut hash = XxHash3_64::new();
    value.parts().for_each(|part| hash.write(part));
    format!("{:016x}", hash.finish())
}

/// `VALUE`: removes an item that has this value.
pub(super) fn del_if_eq(
    arguments: &mut Arguments<'_>,
    item: Option<&Item<'_>>,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    let wanted = arguments.next().ok_or(SYNTAX)?;
    let removes = item.is_some_and(|item| equals(&item.value, wanted));
    reply.integer(removes.into());
    Ok(if removes { Change::Remove } else { Change::Nothing })
}

/// `START END`: a part of a value, both ends included; negative positions count from the end.
pub(super) fn get_range(
    arguments: &mut Arguments<'_>,
    item: Option<&Item<'_>>,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    let (start, end) = (next_integer(arguments)?, next_integer(arguments)?);
    let value = item.map_or(Value::Whole(b""), |item| item.value);
    let range = range(start, end, value.len());
    reply.bytes_of(range.len(), slice(&value, range.start, range.end));
    Ok(Change::Nothing)
}

/// Returns the maximum size of the reply to GETRANGE with these arguments, for a value of this
/// length.
pub fn range_reply_bytes(mut arguments: Arguments<'_>, length: usize) -> usize {
    /// The reply's length prefix and terminator.
    const AROUND_BYTES: usize = 16;
    let bounds = (next_integer(&mut arguments), next_integer(&mut arguments));
    let (Ok(start), Ok(end)) = bounds else { return 0 };
    AROUND_BYTES + range(start, end, length).len()
}

/// Resolves the indexes `start` and `end`, which may be negative, against `length`. The range is
/// empty if `end` comes first, even if both lie before the beginning.
pub(super) fn range(start: i64, end: i64, length: usize) -> std::ops::Range<usize> {
    if start < 0 && end < 0 && start > end { 0..0 } else { clamped_range(start, end, length) }
}

/// Like `range`, but two indexes before the beginning select the first position.
pub(super) fn clamped_range(start: i64, end: i64, length: usize) -> std::ops::Range<usize> {
    let absolute = |position: i64| match usize::try_from(position) {
        Ok(position) => position,
        Err(_) => length.saturating_sub(position.unsigned_abs() as usize),
    };
    let (start, end) = (absolute(start), absolute(end).saturating_add(1).min(length));
    if start < end { start..end } else { 0..0 }
}

/// `OFFSET BYTES`: overwrites a part of a value, which grows as needed.
pub(super) fn set_range(
    arguments: &mut Arguments<'_>,
    item: Option<&Item<'_>>,
    context: &CallContext,
    new: &mut Vec<u8>,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    let offset = next_integer(arguments)?;
    let bytes = arguments.next().ok_or(SYNTAX)?;
    let at = usize::try_from(offset).map_err(|_| "ERR offset is out of range")?;
    let length = item.map_or(0, |item| item.value.len());
    if bytes.is_empty() {
        reply.integer(length as i64);
        return Ok(Change::Nothing);
    }
    let end = at.saturating_add(bytes.len());
    if end > context.value_bytes_max {
        return Err(TOO_LONG);
    }
    reply.integer(length.max(end) as i64);
    Ok(overwritten(item, context, (at, bytes), new))
}

/// Overwrites the value from `at` on.
pub(super) fn overwritten(
    item: Option<&Item<'_>>,
    context: &CallContext,
    (at, bytes): (usize, &[u8]),
    new: &mut Vec<u8>,
) -> Change {
    let length = item.map_or(0, |item| item.value.len());
    let end = at + bytes.len();
    if end <= length {
        new.extend_from_slice(bytes);
        return Change::Overwrite { at };
    }
    new.resize(at.saturating_sub(length), 0);
    new.extend_from_slice(bytes);
    if item.is_some() { Change::Extend { at: at.min(length) } } else { kept(None, context) }
}

/// The new value with the metadata of the old one.
pub(super) fn kept(item: Option<&Item<'_>>, context: &CallContext) -> Change {
    match item {
        Some(item) => Change::Replace { flags: item.flags, deadline: item.deadline },
        None => Change::Replace { flags: 0, deadline: context.default_deadline() },
    }
}

/// Returns a value that is short enough to be a number.
pub(super) fn text<'s>(item: &Item<'s>) -> Option<&'s [u8]> {
    match item.value {
        Value::Whole(text) if text.len() <= 64 => Some(text),
        _ => None,
    }
}

/// `DELTA`: adds to a whole number; a missing one is 0.
#[inline(always)]
pub(super) fn incr_by(
    arguments: &mut Arguments<'_>,
    item: Option<&Item<'_>>,
    context: &CallContext,
    new: &mut Vec<u8>,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    let delta = next_integer(arguments)?;
    let number = match item {
        None => 0,
        Some(item) => text(item).and_then(integer).ok_or(NOT_AN_INTEGER)?,
    };
    let number = number.checked_add(delta).ok_or("ERR increment or decrement would overflow")?;
    let start = reply.0.len();
    reply.integer(number);
    // The reply has the digits between its type and its line break.
    new.extend_from_slice(&reply.0[start + 1..reply.0.len() - 2]);
    // A counter's length rarely changes, so it is usually overwritten in place.
    let has_same_length = item.is_some_and(|item| item.value.len() == new.len());
    Ok(if has_same_length { Change::Overwrite { at: 0 } } else { kept(item, context) })
}

/// `DELTA`: adds to a decimal number; a missing one is 0.
pub(super) fn incr_by_float(
    arguments: &mut Arguments<'_>,
    item: Option<&Item<'_>>,
    context: &CallContext,
    new: &mut Vec<u8>,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    let delta = arguments.next().ok_or(SYNTAX)?;
    let number = match item {
        None => &b"0"[..],
        Some(item) => text(item).ok_or(NO_FLOAT)?,
    };
    match decimal::sum(number, delta).ok_or(NO_FLOAT)? {
        Some(sum) => {
            reply.bytes(sum.as_bytes());
            new.extend_from_slice(sum.as_bytes());
            Ok(kept(item, context))
        }
        None => Err("ERR increment would produce NaN or Infinity"),
    }
}

/// The length of a value.
pub(super) fn length(item: Option<&Item<'_>>, reply: &mut DataWriter<'_>) -> Outcome {
    reply.integer(item.map_or(0, |item| item.value.len()) as i64);
    Ok(Change::Nothing)
}

/// DUMP: serializes a string for RESTORE.
pub(super) fn dump(item: Option<&Item<'_>>, reply: &mut DataWriter<'_>) -> Outcome {
    match item {
        None => reply.null(),
        Some(item) => dump::write(item.value.parts(), Dumped::String(item.flags), reply),
    }
    Ok(Change::Nothing)
}

/// Redis' name for a collection's encoding.
fn collection_encoding(item: &Item<'_>) -> &'static [u8] {
    // A collection that is stored in blocks has no packed value.
    let form = item.value.parts().next().and_then(PackedForm::of).map(|(form, _)| form);
    match item.value_type {
        ValueType::Stream => b"stream",
        ValueType::Json | ValueType::Bloom => b"raw",
        _ if matches!(form, Some(PackedForm::Integers(_))) => b"intset",
        _ if form == Some(PackedForm::Timed) => b"listpackex",
        _ if form.is_some() => b"listpack",
        ValueType::List => b"quicklist",
        ValueType::SortedSet => b"skiplist",
        _ => b"hashtable",
    }
}

/// `TYPE|ENCODING|FREQ|REFCOUNT`: replies as Redis' TYPE and OBJECT would. If the arguments are a
/// [`Usage`](ringlane_types::dump::Usage), the shard has applied it, and the reply means nothing.
pub(super) fn object(
    arguments: &mut Arguments<'_>,
    item: Option<&Item<'_>>,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    /// Longest value that Redis encodes as `embstr`.
    const EMBEDDED_BYTES_MAX: usize = 44;
    let asked = arguments.next().ok_or(SYNTAX)?;
    match item {
        _ if asked.eq_ignore_ascii_case(b"TYPE") => {
            reply.word(item.map_or("none", |item| item.value_type.name()));
        }
        None => reply.null(),
        Some(_) if asked.eq_ignore_ascii_case(b"REFCOUNT") => reply.integer(1),
        Some(item) if asked.eq_ignore_ascii_case(b"FREQ") => {
            let frequency = item.frequency.ok_or(
                "ERR An LFU maxmemory policy is not selected, access frequency not tracked. \
                        Please note that when switching between policies at runtime LRU and LFU data \
                        will take some time to adjust.",
            )?;
            reply.integer(frequency.into());
        }
        Some(item) if item.value_type != ValueType::String => {
            reply.bytes(collection_encoding(item));
        }
        Some(item) => reply.bytes(match text(item).and_then(integer) {
            Some(_) => b"int",
            None if item.value.len() <= EMBEDDED_BYTES_MAX => b"embstr",
            None => b"raw",
        }),
    }
    Ok(Change::Nothing)
}

/// Replies with the XXH3 hash of a value, which lets clients check whether their copy is current.
pub(super) fn digest(item: Option<&Item<'_>>, reply: &mut DataWriter<'_>) -> Outcome {
    match item {
        None => reply.null(),
        Some(item) => reply.bytes(digest_of(&item.value).as_bytes()),
    }
    Ok(Change::Nothing)
}
