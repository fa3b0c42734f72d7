//! Replacements for Lua standard functions whose originals overflow, loop without reaching the
//! debug hook that enforces limits, or share state between scripts.

use std::ffi::CString;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::arguments::bad;
use super::{Functions, kept};
use crate::lua::{Fallible, Lua, Raised, Slot};

pub(super) const BASE: Functions = &[
    ("unpack", unpack),
    ("loadstring", load_string),
    ("collectgarbage", collect_garbage),
    ("weigh", weigh),
    ("hasten", |lua| {
        lua.hasten_hook();
        Ok(0)
    }),
];
pub(super) const TABLE: Functions = &[("insert", insert), ("remove", remove), ("concat", concat)];
pub(super) const MATH: Functions = &[
    ("random", random),
    ("randomseed", random_seed),
    ("max", |lua| extreme(lua, f64::gt)),
    ("min", |lua| extreme(lua, f64::lt)),
];
pub(super) const OS: Functions =
    &[("clock", |lua| lua.give_number((lua.meter.clock)().as_secs_f64()))];

fn unpack(lua: &mut Lua<'_>) -> Fallible<Slot> {
    let table = lua.table(1)?;
    let (first, last) = (lua.integer_or(2, 1)?, lua.integer_or(3, lua.length(table))?);
    let count = (i64::from(last) - i64::from(first) + 1).clamp(0, Slot::MAX.into()) as Slot;
    lua.reserve(count).map_err(|_| "too many results to unpack")?;
    for index in first..=last {
        lua.push_element(table, index)?;
    }
    Ok(count)
}

fn load_string(lua: &mut Lua<'_>) -> Fallible<Slot> {
    let source = lua.text(1)?;
    let name = if lua.lacks(2) { source } else { lua.text(2)? };
    let name: Vec<u8> = name.iter().copied().take_while(|byte| *byte != 0).take(80).collect();
    lua.push_nil()?;
    lua.spend(source.len())?;
    match lua.compile(source, &CString::new(name).expect("it ends before a zero")) {
        Ok(()) => Ok(1),
        Err(Raised::Value) => Ok(2),
        Err(other) => Err(other),
    }
}

/// The collector cannot be stopped or tuned: the next script would inherit that.
fn collect_garbage(lua: &mut Lua<'_>) -> Fallible<Slot> {
    match if lua.lacks(1) { b"collect" } else { lua.text(1)? } {
        b"collect" => lua.collect_all()?,
        b"count" => return lua.give_number(lua.meter.bytes() as f64 / 1024.0),
        b"step" => {
            let has_ended = lua.collect()?;
            return lua.push_boolean(has_ended).map(|_| 1);
        }
        b"stop" | b"restart" | b"setpause" | b"setstepmul" => {}
        _ => return Err(bad(1, "invalid option")),
    }
    lua.give_number(0)
}

impl Lua<'_> {
    /// Collects all garbage, in steps. Runs two cycles: the current one may have marked some of it.
    pub(crate) fn collect_all(&mut self) -> Fallible {
        for _ in 0..2 {
            while !self.collect()? {}
        }
        Ok(())
    }
}

fn insert(lua: &mut Lua<'_>) -> Fallible<Slot> {
    let table = lua.table(1)?;
    let end = lua.length(table) + 1;
    let place = match lua.arguments() {
        2 => end,
        3 => lua.integer(2)?,
        _ => return Err("wrong number of arguments to 'insert'".into()),
    };
    // A sealed table is an empty proxy, so only empty tables need this check.
    if end == 1 && lua.push_metatable(table)?.is_some() {
        let contents = lua.push_kept(kept::CONTENTS)?;
        lua.push_copy(table)?;
        let real = lua.look_up(contents);
        if lua.is_true(real) {
            return Err("Attempt to modify a readonly table".into());
        }
    }
    for index in (place..end).rev() {
        lua.push_element(table, index)?;
        lua.set_element(table, index + 1);
    }
    lua.push_copy(lua.arguments())?;
    lua.set_element(table, place);
    Ok(0)
}

fn remove(lua: &mut Lua<'_>) -> Fallible<Slot> {
    let table = lua.table(1)?;
    let last = lua.length(table);
    let place = lua.integer_or(2, last)?;
    if !(1..=last).contains(&place) {
        return Ok(0);
    }
    lua.push_element(table, place)?;
    for index in place..last {
        lua.push_element(table, index + 1)?;
        lua.set_element(table, index);
    }
    lua.push_nil()?;
    lua.set_element(table, last);
    Ok(1)
}

fn concat(lua: &mut Lua<'_>) -> Fallible<Slot> {
    let table = lua.table(1)?;
    let between = if lua.lacks(2) { b"" } else { lua.text(2)? };
    let (first, last) = (lua.integer_or(3, 1)?, lua.integer_or(4, lua.length(table))?);
    let mut out = Vec::new();
    for index in first..=last {
        let element = lua.push_element(table, index)?;
        let Some(text) = lua.printed(element) else {
            let kind = lua.type_of(element).name();
            return Err(
                format!("invalid value ({kind}) at index {index} in table for 'concat'").into()
            );
        };
        lua.append(&mut out, &text)?;
        lua.append(&mut out, if index < last { between } else { b"" })?;
        lua.pop(1);
    }
    lua.give_bytes(&out)
}

/// Halts a script whose arguments exceed its memory limit in total: C may parse each as a number.
fn weigh(lua: &mut Lua<'_>) -> Fallible<Slot> {
    let lengths = (1..=lua.arguments()).filter_map(|slot| lua.bytes(slot)).map(<[u8]>::len);
    let bytes = lengths.sum();
    lua.admit(bytes)?;
    lua.spend(bytes / 16).map(|()| 0)
}

/// Implements `math.max` and `math.min`: returns the first argument that no other `beats`.
fn extreme(lua: &mut Lua<'_>, beats: fn(&f64, &f64) -> bool) -> Fallible<Slot> {
    let mut best = lua.float(1)?;
    for slot in 2..=lua.arguments() {
        let other = lua.float(slot)?;
        if beats(&other, &best) {
            best = other;
        }
    }
    lua.give_number(best)
}

fn random(lua: &mut Lua<'_>) -> Fallible<Slot> {
    let range = match lua.arguments() {
        0 => None,
        1 => Some(1..=lua.integer(1)?),
        2 => Some(lua.integer(1)?..=lua.integer(2)?),
        _ => return Err("wrong number of arguments".into()),
    };
    if range.as_ref().is_some_and(|range| range.is_empty()) {
        return Err(bad(lua.arguments(), "interval is empty"));
    }
    let mut generator = lua.meter.exchange.take_random();
    let number: f64 = match range {
        Some(range) => generator.random_range::<i32, _>(range).into(),
        None => generator.random(),
    };
    lua.meter.exchange.random.set(Some(generator));
    lua.give_number(number)
}

fn random_seed(lua: &mut Lua<'_>) -> Fallible<Slot> {
    let seed = lua.float(1)? as i64 as u64;
    lua.meter.exchange.random.set(Some(SmallRng::seed_from_u64(seed)));
    Ok(0)
}
