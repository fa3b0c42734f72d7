//! The Lua `bit` library: operations on the low 32 bits of numbers, with signed results.

use super::Functions;
use crate::lua::{Fallible, Lua, Slot};

pub(super) const FUNCTIONS: Functions = &[
    ("tobit", |lua| lua.give_number(bits(lua, 1)?)),
    ("bnot", |lua| lua.give_number(!bits(lua, 1)?)),
    ("bswap", |lua| lua.give_number(bits(lua, 1)?.swap_bytes())),
    ("band", |lua| fold(lua, |one, other| one & other)),
    ("bor", |lua| fold(lua, |one, other| one | other)),
    ("bxor", |lua| fold(lua, |one, other| one ^ other)),
    ("lshift", |lua| shift(lua, |bits, by| bits << by)),
    ("rshift", |lua| shift(lua, |bits, by| (bits as u32 >> by) as i32)),
    ("arshift", |lua| shift(lua, |bits, by| bits >> by)),
    ("rol", |lua| shift(lua, i32::rotate_left)),
    ("ror", |lua| shift(lua, i32::rotate_right)),
    ("tohex", to_hex),
];

fn bits(lua: &Lua<'_>, slot: Slot) -> Fallible<i32> {
    Ok(lua.float(slot)?.round_ties_even() as i64 as i32)
}

fn fold(lua: &mut Lua<'_>, combine: fn(i32, i32) -> i32) -> Fallible<Slot> {
    lua.spend(lua.arguments() as usize)?;
    let mut all = bits(lua, 1)?;
    for slot in 2..=lua.arguments() {
        all = combine(all, bits(lua, slot)?);
    }
    lua.give_number(all)
}

fn shift(lua: &mut Lua<'_>, apply: fn(i32, u32) -> i32) -> Fallible<Slot> {
    lua.give_number(apply(bits(lua, 1)?, bits(lua, 2)? as u32 % 32))
}

/// `bit.tohex`. A negative number of digits selects upper case.
fn to_hex(lua: &mut Lua<'_>) -> Fallible<Slot> {
    let (number, digits) = (bits(lua, 1)?, if lua.lacks(2) { 8 } else { bits(lua, 2)? });
    let text = if digits < 0 { format!("{number:08X}") } else { format!("{number:08x}") };
    lua.give_bytes(&text.as_bytes()[8 - digits.unsigned_abs().min(8) as usize..])
}
