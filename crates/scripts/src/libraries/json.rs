//! The Lua `cjson` library: options and `cjson.encode`.
//!
//! Rejected alternative: `serde_json`, whose strings must be UTF-8, while Lua strings need not be.

use super::Functions;
use super::arguments::bad;
use crate::exchange::JsonOptions;
use crate::lua::{Fallible, Lua, Slot, Type};
use crate::numbers;

pub(super) const FUNCTIONS: Functions = &[
    ("encode", encode),
    ("decode", super::json_decoding::decode),
    ("encode_max_depth", |lua| count(lua, 1, |it| &mut it.encode_depth, (1, i32::MAX))),
    ("decode_max_depth", |lua| count(lua, 1, |it| &mut it.decode_depth, (1, i32::MAX))),
    ("encode_number_precision", |lua| count(lua, 1, |it| &mut it.precision, (1, 14))),
    ("encode_invalid_numbers", |lua| switch(lua, |it| &mut it.encodes_invalid)),
    ("decode_invalid_numbers", |lua| switch(lua, |it| &mut it.decodes_invalid)),
    ("encode_keep_buffer", |lua| lua.push_boolean(false).map(|_| 1)),
    ("encode_sparse_array", |lua| {
        switch(lua, |it| &mut it.sparse.0)?;
        count(lua, 2, |it| &mut it.sparse.1, (0, i32::MAX))?;
        count(lua, 3, |it| &mut it.sparse.2, (0, i32::MAX))?;
        Ok(3)
    }),
];

/// Sets a numeric option if the argument is given, and returns the option's value.
fn count(
    lua: &mut Lua<'_>,
    slot: Slot,
    option: fn(&mut JsonOptions) -> &mut i32,
    (least, most): (i32, i32),
) -> Fallible<Slot> {
    let mut options = lua.meter.exchange.json.get();
    let value = lua.integer_or(slot, *option(&mut options))?;
    if !(least..=most).contains(&value) {
        return Err(bad(slot, &format!("expected integer between {least} and {most}")));
    }
    *option(&mut options) = value;
    lua.meter.exchange.json.set(options);
    lua.give_number(value)
}

/// Sets a boolean option if the argument is given, and returns the option's value.
fn switch(lua: &mut Lua<'_>, option: fn(&mut JsonOptions) -> &mut bool) -> Fallible<Slot> {
    let mut options = lua.meter.exchange.json.get();
    if !lua.lacks(1) {
        *option(&mut options) = lua.is_true(1) && lua.bytes(1) != Some(b"off");
        lua.meter.exchange.json.set(options);
    }
    lua.push_boolean(*option(&mut options)).map(|_| 1)
}

fn encode(lua: &mut Lua<'_>) -> Fallible<Slot> {
    if lua.arguments() != 1 {
        return Err(bad(1, "expected 1 argument"));
    }
    let mut encoder = Encoder { out: Vec::new(), options: lua.meter.exchange.json.get() };
    encoder.value(lua, 1, 1)?;
    lua.give_bytes(&encoder.out)
}

struct Encoder {
    out: Vec<u8>,
    options: JsonOptions,
}

impl Encoder {
    fn value(&mut self, lua: &mut Lua<'_>, slot: Slot, depth: i32) -> Fallible {
        let word: &[u8] = match lua.type_of(slot) {
            Type::Nil | Type::Null => b"null",
            Type::Boolean if lua.is_true(slot) => b"true",
            Type::Boolean => b"false",
            Type::Number => return self.number(lua, slot),
            Type::String => return self.string(lua, slot),
            Type::Table => return self.table(lua, slot, depth),
            other => {
                return Err(format!("Cannot serialise {}: type not supported", other.name()).into());
            }
        };
        lua.append(&mut self.out, word)
    }

    fn number(&mut self, lua: &Lua<'_>, slot: Slot) -> Fallible {
        let number = lua.number(slot).unwrap_or_default();
        if !number.is_finite() && !self.options.encodes_invalid {
            return Err("Cannot serialise number: must not be NaN or Inf".into());
        }
        let limit = 10i64.pow(self.options.precision as u32);
        match numbers::whole(number).filter(|whole| (1..limit).contains(whole)) {
            Some(whole) => lua.append(&mut self.out, itoa::Buffer::new().format(whole).as_bytes()),
            None => {
                lua.spend(100)?;
                let text = numbers::general(number, self.options.precision as usize);
                lua.append(&mut self.out, text.as_bytes())
            }
        }
    }

    fn string(&mut self, lua: &Lua<'_>, slot: Slot) -> Fallible {
        self.out.push(b'"');
        for piece in lua.bytes(slot).unwrap_or_default().chunks(1024) {
            lua.spend(piece.len())?;
            lua.admit(self.out.len())?;
            for &byte in piece {
                match byte {
                    b'"' | b'\\' | b'/' => self.out.extend([b'\\', byte]),
                    8..=10 | 12 | 13 => self.out.extend([b'\\', b"btn_fr"[usize::from(byte - 8)]]),
                    ..b' ' | 0x7f => self.out.extend(format!("\\u{byte:04x}").bytes()),
                    _ => self.out.push(byte),
                }
            }
        }
        lua.append(&mut self.out, b"\"")
    }

    fn table(&mut self, lua: &mut Lua<'_>, table: Slot, depth: i32) -> Fallible {
        if depth > self.options.encode_depth.min(JsonOptions::DEPTH_MAX) {
            return Err(format!("Cannot serialise, excessive nesting ({depth})").into());
        }
        let (count, last) = lua.shape(table)?;
        let (converts, ratio, safe) = self.options.sparse;
        let is_sparse = |last| ratio > 0 && last > count * ratio as usize && last > safe as usize;
        match last.filter(|last| *last > 0) {
            Some(last) if !is_sparse(last) => self.array(lua, table, last as i32, depth),
            Some(_) if !converts => Err("Cannot serialise table: excessively sparse array".into()),
            _ => self.object(lua, table, depth),
        }
    }

    fn array(&mut self, lua: &mut Lua<'_>, table: Slot, last: i32, depth: i32) -> Fallible {
        for index in 1..=last {
            self.out.push(if index == 1 { b'[' } else { b',' });
            let element = lua.push_element(table, index)?;
            self.value(lua, element, depth + 1)?;
            lua.pop(1);
        }
        lua.append(&mut self.out, b"]")
    }

    fn object(&mut self, lua: &mut Lua<'_>, table: Slot, depth: i32) -> Fallible {
        self.out.push(b'{');
        let start = self.out.len();
        lua.for_each(table, |lua, key, value| {
            if self.out.len() > start {
                self.out.push(b',');
            }
            match lua.type_of(key) {
                Type::String => self.string(lua, key)?,
                Type::Number => {
                    self.out.push(b'"');
                    self.number(lua, key)?;
                    self.out.push(b'"');
                }
                other => {
                    let kind = other.name();
                    let text =
                        format!("Cannot serialise {kind}: table key must be a number or string");
                    return Err(text.into());
                }
            }
            self.out.push(b':');
            self.value(lua, value, depth + 1)
        })?;
        lua.append(&mut self.out, b"}")
    }
}
