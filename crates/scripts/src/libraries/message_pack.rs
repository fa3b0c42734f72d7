//! The Lua `cmsgpack` library: converts values to and from MessagePack, without extension types.

use super::Functions;
use super::arguments::bad;
use crate::lua::{Fallible, Lua, Slot, Type};
use crate::numbers;

pub(super) const FUNCTIONS: Functions = &[
    ("pack", pack),
    ("unpack", |lua| unpack(lua, None)),
    ("unpack_one", |lua| unpack(lua, Some((1, lua.integer_or(2, 0)?)))),
    ("unpack_limit", |lua| unpack(lua, Some((lua.integer(2)?, lua.integer_or(3, 0)?)))),
];

/// Tables nested deeper than this are packed as nil, which ends the recursion for cyclic tables.
const PACKED_DEPTH_MAX: usize = 16;
const UNPACKED_DEPTH_MAX: usize = 1000;

fn pack(lua: &mut Lua<'_>) -> Fallible<Slot> {
    if lua.arguments() == 0 {
        return Err(bad(0, "MessagePack pack needs input."));
    }
    let mut out = Vec::new();
    for slot in 1..=lua.arguments() {
        pack_value(lua, slot, 0, &mut out)?;
    }
    lua.give_bytes(&out)
}

/// Appends a marker and the lowest `bytes` bytes of a number.
fn put(out: &mut Vec<u8>, marker: u8, number: u64, bytes: usize) {
    out.push(marker);
    out.extend_from_slice(&number.to_be_bytes()[8 - bytes..]);
}

/// Appends an array or map header: the marker `short` up to 15 elements, else `long` or `long + 1`.
fn put_length(out: &mut Vec<u8>, (short, long): (u8, u8), length: usize) {
    match length {
        ..16 => out.push(short | length as u8),
        16..0x1_0000 => put(out, long, length as u64, 2),
        _ => put(out, long + 1, length as u64, 4),
    }
}

fn pack_value(lua: &mut Lua<'_>, slot: Slot, depth: usize, out: &mut Vec<u8>) -> Fallible {
    lua.admit(out.len())?;
    match lua.type_of(slot) {
        Type::Boolean => out.push(0xc2 + u8::from(lua.is_true(slot))),
        Type::Number => pack_number(lua.number(slot).unwrap_or_default(), out),
        Type::String => {
            let bytes = lua.bytes(slot).unwrap_or_default();
            match bytes.len() as u64 {
                length @ ..32 => out.push(0xa0 | length as u8),
                length @ 32..0x100 => put(out, 0xd9, length, 1),
                length @ 0x100..0x1_0000 => put(out, 0xda, length, 2),
                length => put(out, 0xdb, length, 4),
            }
            lua.append(out, bytes)?;
        }
        Type::Table if depth < PACKED_DEPTH_MAX => {
            let (count, last) = lua.shape(slot)?;
            if last != Some(count) {
                put_length(out, (0x80, 0xde), count);
                return lua.for_each(slot, |lua, key, value| {
                    pack_value(lua, key, depth + 1, out)?;
                    pack_value(lua, value, depth + 1, out)
                });
            }
            put_length(out, (0x90, 0xdc), count);
            for index in 1..=count as i32 {
                let element = lua.push_element(slot, index)?;
                pack_value(lua, element, depth + 1, out)?;
                lua.pop(1);
            }
        }
        _ => out.push(0xc0),
    }
    Ok(())
}

fn pack_number(number: f64, out: &mut Vec<u8>) {
    match numbers::whole(number) {
        Some(whole @ -32..128) => out.push(whole as u8),
        Some(whole) => {
            let (first, bits) = match whole < 0 {
                true => (0xd0, 65 - whole.leading_ones()),
                false => (0xcc, 64 - whole.leading_zeros()),
            };
            let bytes = bits.div_ceil(8).next_power_of_two();
            put(out, first + bytes.ilog2() as u8, whole as u64, bytes as usize);
        }
        None if f64::from(number as f32) == number => {
            put(out, 0xca, (number as f32).to_bits().into(), 4)
        }
        None => put(out, 0xcb, number.to_bits(), 8),
    }
}

/// Returns all values or, if `part` is `(limit, offset)`, the next offset and up to `limit` values.
fn unpack(lua: &mut Lua<'_>, part: Option<(i32, i32)>) -> Fallible<Slot> {
    let (all, (most, offset)) = (lua.text(1)?, part.unwrap_or((i32::MAX, 0)));
    if most < 0 || offset < 0 {
        return Err(format!(
            "Invalid request to unpack with offset of {offset} and limit of {most}."
        )
        .into());
    }
    let beyond = || format!("Start offset {offset} greater than input length {}.", all.len());
    let mut rest = all.get(offset as usize..).ok_or_else(beyond)?;
    let (first, mut count) = (lua.top() + 1, 0);
    while count < most && !rest.is_empty() {
        unpack_value(lua, &mut rest, 0)?;
        count += 1;
    }
    if part.is_none() {
        return Ok(count);
    }
    lua.push_number(if rest.is_empty() { -1.0 } else { (all.len() - rest.len()) as f64 })?;
    for slot in first..first + count {
        lua.push_copy(slot)?;
    }
    Ok(1 + count)
}

fn take<'a>(rest: &mut &'a [u8], bytes: u64) -> Fallible<&'a [u8]> {
    rest.split_off(..bytes as usize).ok_or_else(|| "Missing bytes in input.".into())
}

/// Takes a big-endian number of `1 << exponent` bytes.
fn take_number(rest: &mut &[u8], exponent: u8) -> Fallible<u64> {
    Ok(take(rest, 1 << exponent)?.iter().fold(0, |number, &byte| number << 8 | u64::from(byte)))
}

fn unpack_value(lua: &mut Lua<'_>, rest: &mut &[u8], depth: usize) -> Fallible<Slot> {
    let marker = take_number(rest, 0)? as u8;
    let length = match marker {
        0x80..=0x9f => u64::from(marker & 15),
        0xa0..=0xbf => u64::from(marker & 31),
        0xc4..=0xc6 => take_number(rest, marker - 0xc4)?,
        0xd9..=0xdb => take_number(rest, marker - 0xd9)?,
        0xdc..=0xdf => take_number(rest, 1 + marker % 2)?,
        _ => 0,
    };
    match marker {
        ..=0x7f | 0xe0.. => lua.push_number((marker as i8).into()),
        0xc0 => lua.push_nil(),
        0xc2 | 0xc3 => lua.push_boolean(marker == 0xc3),
        0xca => lua.push_number(f32::from_bits(take_number(rest, 2)? as u32).into()),
        0xcb => lua.push_number(f64::from_bits(take_number(rest, 3)?)),
        0xcc..=0xcf => lua.push_number(take_number(rest, marker - 0xcc)? as f64),
        0xd0..=0xd3 => {
            let unused = 64 - (8 << (marker - 0xd0));
            let number = take_number(rest, marker - 0xd0)?;
            lua.push_number(((number << unused) as i64 >> unused) as f64)
        }
        0xa0..=0xbf | 0xc4..=0xc6 | 0xd9..=0xdb => lua.push_bytes(take(rest, length)?),
        0x80..=0x9f | 0xdc..=0xdf if depth < UNPACKED_DEPTH_MAX => {
            let is_map = matches!(marker, 0x80..=0x8f | 0xde | 0xdf);
            let table = lua.push_table(if is_map { 0 } else { rest.len().min(length as usize) })?;
            for index in 1..=length {
                unpack_value(lua, rest, depth + 1)?;
                if is_map {
                    unpack_value(lua, rest, depth + 1)?;
                    lua.set(table)?;
                } else {
                    lua.set_element(table, index as i32);
                }
            }
            Ok(table)
        }
        _ => Err("Bad data format in input.".into()),
    }
}
