//! Bitmap commands on strings: GETBIT, SETBIT, BITCOUNT, BITPOS and BITOP. Bit 0 is the most
//! significant bit of the first byte.

use super::strings::{clamped_range, overwritten, range};
use super::{
    CallContext, Change, Item, NOT_AN_INTEGER, Outcome, Refusal, SYNTAX, TOO_LONG, next_integer,
    slice,
};
use ringlane_types::call::{Arguments, BitOperation, Call, KeyCommand};
use ringlane_types::data::DataWriter;
use ringlane_types::request::Value;

pub(super) const OFFSET: Refusal = "ERR bit offset is not an integer or out of range";

/// The exclusive limit of bit offsets: Redis' default of 512 MiB, unless values may be longer.
pub(super) fn bits_max(context: &CallContext) -> i64 {
    8 * context.value_bytes_max.clamp(512 << 20, u32::MAX as usize) as i64
}

/// The byte and the mask of the bit that the next argument names.
fn next_bit(arguments: &mut Arguments<'_>, context: &CallContext) -> Result<(usize, u8), Refusal> {
    let offset = next_integer(arguments).map_err(|_| OFFSET)?;
    if !(0..bits_max(context)).contains(&offset) {
        return Err(OFFSET);
    }
    Ok((offset as usize / 8, 0x80 >> (offset % 8)))
}

fn byte(item: Option<&Item<'_>>, at: usize) -> u8 {
    let part = item.and_then(|item| slice(&item.value, at, at + 1).next());
    part.map_or(0, |part| part[0])
}

/// `OFFSET`: returns one bit; 0 past the end.
pub(super) fn get_bit(
    arguments: &mut Arguments<'_>,
    item: Option<&Item<'_>>,
    context: &CallContext,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    let (at, mask) = next_bit(arguments, context)?;
    reply.integer((byte(item, at) & mask != 0).into());
    Ok(Change::Nothing)
}

/// `OFFSET 0|1`: changes one bit and returns the old one.
pub(super) fn set_bit(
    arguments: &mut Arguments<'_>,
    item: Option<&Item<'_>>,
    context: &CallContext,
    new: &mut Vec<u8>,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    let (at, mask) = next_bit(arguments, context)?;
    let on = match arguments.next() {
        Some(b"0") => false,
        Some(b"1") => true,
        _ => return Err("ERR bit is not an integer or out of range"),
    };
    if at >= context.value_bytes_max {
        return Err(TOO_LONG);
    }
    let old = byte(item, at);
    reply.integer((old & mask != 0).into());
    let byte = if on { old | mask } else { old & !mask };
    Ok(overwritten_if_other(item, context, (at, &[byte]), new))
}

/// Like [`overwritten`], but writing identical bits is not a change: no client is notified, and no
/// write is counted.
pub(super) fn overwritten_if_other(
    item: Option<&Item<'_>>,
    context: &CallContext,
    (at, bytes): (usize, &[u8]),
    new: &mut Vec<u8>,
) -> Change {
    let end = at + bytes.len();
    let is_same = |item: &Item<'_>| {
        end <= item.value.len() && slice(&item.value, at, end).flatten().eq(bytes)
    };
    if item.is_some_and(is_same) {
        return Change::Nothing;
    }
    overwritten(item, context, (at, bytes), new)
}

/// Applies `operation` to `combined` and `value`; the first value initializes `combined`. The
/// shorter operand is padded with zeros.
pub fn combine_bits(operation: BitOperation, combined: &mut Option<Vec<u8>>, value: &[u8]) {
    let Some(combined) = combined else {
        let first = match operation {
            BitOperation::Not => value.iter().map(|byte| !byte).collect(),
            _ => value.to_vec(),
        };
        return *combined = Some(first);
    };
    combined.resize(combined.len().max(value.len()), 0);
    let (both, beyond) = combined.split_at_mut(value.len());
    let pairs = both.iter_mut().zip(value);
    match operation {
        BitOperation::And => {
            pairs.for_each(|(to, from)| *to &= from);
            beyond.fill(0);
        }
        BitOperation::Or => pairs.for_each(|(to, from)| *to |= from),
        BitOperation::Xor => pairs.for_each(|(to, from)| *to ^= from),
        BitOperation::Not => unreachable!("of one value"),
    }
}

/// Resolves a start and an end index against a length.
type ToRange = fn(i64, i64, usize) -> std::ops::Range<usize>;

/// `[START [END [BYTE|BIT]]]`
#[derive(Clone, Copy)]
struct Bounds {
    start: i64,
    end: Option<i64>,
    by_bits: bool,
}

/// Parses the remaining arguments. Errors are detected in the same order as in Valkey.
fn next_bounds(arguments: &mut Arguments<'_>) -> Result<Bounds, Refusal> {
    let number = |text| super::integer(text).ok_or(NOT_AN_INTEGER);
    let (start, end) = (arguments.next().map_or(Ok(0), number)?, arguments.next());
    let by_bits = match arguments.next() {
        None => false,
        Some(unit) if unit.eq_ignore_ascii_case(b"BYTE") => false,
        Some(unit) if unit.eq_ignore_ascii_case(b"BIT") => true,
        Some(_) => return Err(SYNTAX),
    };
    if arguments.next().is_some() {
        return Err(SYNTAX);
    }
    Ok(Bounds { start, end: end.map(number).transpose()?, by_bits })
}

impl Bounds {
    /// Returns the selected bit positions in a value of `length` bytes.
    fn bits(self, range: ToRange, length: usize) -> std::ops::Range<usize> {
        let (start, end) = (self.start, self.end.unwrap_or(-1));
        if self.by_bits {
            return range(start, end, 8 * length);
        }
        let bytes = range(start, end, length);
        8 * bytes.start..8 * bytes.end
    }
}

/// Returns the error in the arguments of BITCOUNT or BITPOS, if any. This error takes precedence
/// over WRONGTYPE.
pub fn fault_of_bounds(call: &Call<'_>) -> Option<&'static str> {
    let (arguments, reply) = (&mut { call.arguments }, &mut DataWriter(&mut Vec::new()));
    match call.function {
        KeyCommand::BitCount => bit_count(arguments, None, reply).err(),
        KeyCommand::BitPos => bit_pos(arguments, None, reply).err(),
        _ => None,
    }
}

/// The bytes that hold these bits, each with the mask of those selected.
fn masked<'s>(
    value: &Value<'s>,
    bits: std::ops::Range<usize>,
) -> impl Iterator<Item = (u8, u8)> + use<'s> {
    let (first, last) = (bits.start / 8, bits.end.div_ceil(8));
    let bytes = slice(value, first, last).flatten();
    bytes.zip(first..).map(move |(&byte, at)| {
        let head = if at == first { 0xff >> (bits.start % 8) } else { 0xff };
        let tail = if at + 1 == last { 0xffu8 << ((8 - bits.end % 8) % 8) } else { 0xff };
        (byte, head & tail)
    })
}

/// `[START [END [BYTE|BIT]]]`: how many bits are set.
pub(super) fn bit_count(
    arguments: &mut Arguments<'_>,
    item: Option<&Item<'_>>,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    let value = item.map_or(Value::Whole(b""), |item| item.value);
    let bits = next_bounds(arguments)?.bits(range, value.len());
    reply.integer(ones(&value, bits));
    Ok(Change::Nothing)
}

/// Counts the set bits in `bits`: those of whole bytes, less the unselected bits.
fn ones(value: &Value<'_>, bits: std::ops::Range<usize>) -> i64 {
    if bits.is_empty() {
        return 0;
    }
    let (first, last) = (bits.start / 8, bits.end.div_ceil(8) - 1);
    let all = slice(value, first, last + 1).map(|part| crate::population::count_ones(part) as i64);
    let unselected = [8 * first..bits.start, bits.end..8 * (last + 1)];
    let unselected = unselected.into_iter().flat_map(|bits| masked(value, bits));
    all.sum::<i64>()
        - unselected.map(|(byte, mask)| i64::from((byte & mask).count_ones())).sum::<i64>()
}

/// The index of the first byte in `from..to` that differs from `usual`.
fn unusual(value: &Value<'_>, from: usize, to: usize, usual: u8) -> Option<usize> {
    let mut at = from;
    for part in slice(value, from, to) {
        let (words, _) = part.as_chunks::<8>();
        let same = words.iter().take_while(|word| **word == [usual; 8]).count() * 8;
        if let Some(found) = part[same..].iter().position(|byte| *byte != usual) {
            return Some(at + same + found);
        }
        at += part.len();
    }
    None
}

/// `0|1 [START [END [BYTE|BIT]]]`: returns the position of the first such bit, or -1. Without END,
/// bits past the end of the value count as 0.
pub(super) fn bit_pos(
    arguments: &mut Arguments<'_>,
    item: Option<&Item<'_>>,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    let wants_one = match next_integer(arguments)? {
        0 => false,
        1 => true,
        _ => return Err("ERR The bit argument must be 1 or 0."),
    };
    let bounds = next_bounds(arguments)?;
    let Some(item) = item else {
        reply.integer(if wants_one { -1 } else { 0 });
        return Ok(Change::Nothing);
    };
    let bits = bounds.bits(clamped_range, item.value.len());
    let is_empty = bits.is_empty();
    let behind = 8 * item.value.len() as i64;
    // The first byte and the last one may be selected in part.
    let (first, last) = (bits.start / 8, bits.end.div_ceil(8).saturating_sub(1));
    let usual = if wants_one { 0 } else { 0xff };
    let between = unusual(&item.value, first + 1, last, usual);
    let found = [Some(first), between, Some(last)].into_iter().flatten().find_map(|at| {
        let part = bits.start.max(8 * at)..bits.end.min(8 * at + 8);
        let (byte, mask) = if part.is_empty() { None } else { masked(&item.value, part).next() }?;
        let wanted = if wants_one { byte & mask } else { !byte & mask };
        (wanted != 0).then(|| 8 * at as i64 + i64::from(wanted.leading_zeros()))
    });
    reply.integer(match found {
        Some(position) => position,
        None if !wants_one && bounds.end.is_none() && !is_empty => behind,
        None => -1,
    });
    Ok(Change::Nothing)
}
