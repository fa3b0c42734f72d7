//! BITFIELD: integers of any width at any bit offset of a value.
//!
//! All operations are parsed before any executes, so that an invalid operation changes nothing. The
//! range of bytes that may change is copied, modified, and written back in one piece.

use std::ops::Range;

use super::bits::overwritten_if_other;
use super::{
    CallContext, Change, Item, NOT_AN_INTEGER, Outcome, Refusal, SYNTAX, TOO_LONG, bits, integer,
    slice,
};
use ringlane_types::call::Arguments;
use ringlane_types::data::DataWriter;

const TYPE: Refusal = "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported \
                       but i64 is.";

/// Maximum operations per command; a million arguments have no more.
const STEPS_MAX: usize = 1 << 19;

/// A number within a value.
#[derive(Clone, Copy, Debug)]
struct Field {
    is_signed: bool,
    /// The width, 1 to 64.
    bits: u32,
    /// The offset of the most significant bit.
    offset: usize,
}

/// How a result that does not fit its field is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Get,
    Set(i64),
    Add(i64),
}

#[derive(Clone, Copy, Debug)]
struct Step {
    field: Field,
    action: Action,
    overflow: Overflow,
}

/// A parser for the remaining operations of a command.
#[derive(Clone, Copy)]
struct Steps<'b> {
    words: Arguments<'b>,
    bits_max: i64,
    overflow: Overflow,
}

impl Steps<'_> {
    fn next(&mut self) -> Result<Option<Step>, Refusal> {
        while let Some(word) = self.words.next() {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            if is(b"OVERFLOW") {
                self.overflow = match &self.words.next().ok_or(SYNTAX)?.to_ascii_uppercase()[..] {
                    b"WRAP" => Overflow::Wrap,
                    b"SAT" => Overflow::Saturate,
                    b"FAIL" => Overflow::Fail,
                    _ => return Err("ERR Invalid OVERFLOW type specified"),
                };
                continue;
            }
            let changes = is(b"SET") || is(b"INCRBY");
            if !changes && !is(b"GET") {
                return Err(SYNTAX);
            }
            let (kind, offset) = (self.words.next(), self.words.next().ok_or(SYNTAX)?);
            let number = if changes { Some(self.words.next().ok_or(SYNTAX)?) } else { None };
            let field = Field::named(kind.ok_or(SYNTAX)?, offset, self.bits_max)?;
            let number = number.map(|number| integer(number).ok_or(NOT_AN_INTEGER)).transpose()?;
            let action = match number {
                None => Action::Get,
                Some(number) if is(b"SET") => Action::Set(number),
                Some(number) => Action::Add(number),
            };
            return Ok(Some(Step { field, action, overflow: self.overflow }));
        }
        Ok(None)
    }
}

impl Field {
    /// Parses a type such as `i16` or `u8` and a bit offset; `#3` means three times the width.
    fn named(kind: &[u8], offset: &[u8], offsets: i64) -> Result<Self, Refusal> {
        let (is_signed, width) = match kind {
            [b'i', width @ ..] => (true, width),
            [b'u', width @ ..] => (false, width),
            _ => return Err(TYPE),
        };
        let bits_max = if is_signed { 64 } else { 63 };
        let bits = integer(width).filter(|bits| (1..=bits_max).contains(bits)).ok_or(TYPE)?;
        let (unit, offset) = match offset {
            [b'#', index @ ..] => (bits, index),
            _ => (1, offset),
        };
        let offset = integer(offset).and_then(|offset| offset.checked_mul(unit));
        let offset = offset.filter(|offset| (0..offsets).contains(offset));
        let offset = offset.ok_or(bits::OFFSET)? as usize;
        Ok(Self { is_signed, bits: bits as u32, offset })
    }

    /// The range of bytes that hold the field: 9 at most.
    fn bytes(&self) -> Range<usize> {
        self.offset / 8..(self.offset + self.bits as usize).div_ceil(8)
    }

    /// The number of bits after the field in its last byte.
    fn shift(&self) -> usize {
        8 * self.bytes().end - self.offset - self.bits as usize
    }

    fn mask(&self) -> u128 {
        (1 << self.bits) - 1
    }

    /// Decodes the field from its bytes.
    fn read(&self, bytes: impl Iterator<Item = u8>) -> i128 {
        let all = bytes.fold(0, |all: u128, byte| all << 8 | u128::from(byte));
        self.signed((all >> self.shift() & self.mask()) as i128)
    }

    /// Writes the low bits of `number` into the field's bytes.
    fn write(&self, number: i128, bytes: &mut [u8]) {
        let all = bytes.iter().fold(0, |all: u128, byte| all << 8 | u128::from(*byte));
        let mask = self.mask() << self.shift();
        let all = all & !mask | (number as u128) << self.shift() & mask;
        bytes.copy_from_slice(&all.to_be_bytes()[16 - bytes.len()..]);
    }

    /// Sign-extends the raw bits if the field is signed.
    fn signed(&self, number: i128) -> i128 {
        let is_negative = self.is_signed && number >> (self.bits - 1) & 1 == 1;
        if is_negative { number - (1 << self.bits) } else { number }
    }

    /// Applies the overflow policy to `number`. Returns `None` if the operation fails.
    fn fitted(&self, number: i128, overflow: Overflow) -> Option<i128> {
        let range = match self.is_signed {
            true => -(1 << (self.bits - 1))..=(1 << (self.bits - 1)) - 1,
            false => 0..=(1 << self.bits) - 1,
        };
        match overflow {
            _ if range.contains(&number) => Some(number),
            Overflow::Wrap => Some(self.signed(number.rem_euclid(1 << self.bits))),
            Overflow::Saturate => Some(number.clamp(*range.start(), *range.end())),
            Overflow::Fail => None,
        }
    }
}

/// `[OVERFLOW WRAP|SAT|FAIL] [GET TYPE OFFSET] [SET TYPE OFFSET NUMBER] [INCRBY TYPE OFFSET NUMBER] ...`:
/// a list with a number for each step. Unless it `may_change`, only GET is allowed.
pub(super) fn bit_field(
    arguments: &Arguments<'_>,
    item: Option<&Item<'_>>,
    (context, may_change): (&CallContext, bool),
    new: &mut Vec<u8>,
    reply: &mut DataWriter<'_>,
) -> Outcome {
    let first =
        Steps { words: *arguments, bits_max: bits::bits_max(context), overflow: Overflow::Wrap };
    let (mut steps, mut count, mut changing) = (first, 0, 0..0);
    while let Some(Step { field, action, .. }) = steps.next()? {
        count += 1;
        if count > STEPS_MAX {
            return Err("ERR more than 524288 operations at once");
        }
        if !matches!(action, Action::Get) {
            let bytes = field.bytes();
            changing = match changing.is_empty() {
                true => bytes,
                false => changing.start.min(bytes.start)..changing.end.max(bytes.end),
            };
        }
    }
    if !changing.is_empty() {
        if !may_change {
            return Err("ERR BITFIELD_RO only supports the GET subcommand");
        }
        if changing.end > context.value_bytes_max {
            return Err(TOO_LONG);
        }
    }
    // Bits past the end of the value are 0.
    let stored = |Range { start, end }: Range<usize>| {
        let there = item.into_iter().flat_map(move |item| slice(&item.value, start, end));
        let rest = std::iter::repeat(0);
        there.flatten().copied().chain(rest).take(end.saturating_sub(start))
    };
    let mut part: Vec<u8> = stored(changing.clone()).collect();
    reply.list(count);
    steps = first;
    while let Some(Step { field, action, overflow }) = steps.next()? {
        let bytes = field.bytes();
        let at = |byte: usize| byte.wrapping_sub(changing.start);
        let old = field.read(
            stored(bytes.clone())
                .zip(bytes.clone())
                .map(|(byte, position)| part.get(at(position)).copied().unwrap_or(byte)),
        );
        let (number, is_old) = match action {
            Action::Get => {
                reply.integer(old as i64);
                continue;
            }
            // An unsigned field treats a negative number as a large one.
            Action::Set(number) if !field.is_signed => (i128::from(number as u64), true),
            Action::Set(number) => (number.into(), true),
            Action::Add(number) => (old + i128::from(number), false),
        };
        match field.fitted(number, overflow) {
            None => reply.null(),
            Some(fitted) => {
                field.write(fitted, &mut part[at(bytes.start)..at(bytes.end)]);
                reply.integer(if is_old { old } else { fitted } as i64);
            }
        }
    }
    Ok(match part.is_empty() {
        false => overwritten_if_other(item, context, (changing.start, &part), new),
        true => Change::Nothing,
    })
}
