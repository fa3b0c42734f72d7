//! `cjson.decode`: parses JSON into Lua values.

use super::arguments::bad;
use crate::exchange::JsonOptions;
use crate::lua::{Fallible, Lua, Raised, Slot};

pub(super) fn decode(lua: &mut Lua<'_>) -> Fallible<Slot> {
    if lua.arguments() != 1 {
        return Err(bad(1, "expected 1 argument"));
    }
    let options = lua.meter.exchange.json.get();
    let mut parser = Parser { text: lua.text(1)?, at: 0, options, string: Vec::new() };
    parser.value(lua, 1)?;
    match parser.peek(lua)? {
        None => Ok(1),
        Some(_) => Err(parser.expected("the end")),
    }
}

struct Parser<'a> {
    text: &'a [u8],
    at: usize,
    options: JsonOptions,
    /// The string that is being read.
    string: Vec<u8>,
}

impl Parser<'_> {
    /// Skips white space and returns the next byte.
    fn peek(&mut self, lua: &Lua<'_>) -> Fallible<Option<u8>> {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.text.get(self.at) {
            lua.spend(1)?;
            self.at += 1;
        }
        Ok(self.text.get(self.at).copied())
    }

    /// Takes this byte if it comes next.
    fn takes(&mut self, lua: &Lua<'_>, byte: u8) -> Fallible<bool> {
        let comes = self.peek(lua)? == Some(byte);
        self.at += usize::from(comes);
        Ok(comes)
    }

    fn expected(&self, what: &str) -> Raised {
        let found = if self.at < self.text.len() { "invalid token" } else { "T_END" };
        format!("Expected {what} but found {found} at character {}", self.at + 1).into()
    }

    fn value(&mut self, lua: &mut Lua<'_>, depth: i32) -> Fallible<Slot> {
        match self.peek(lua)? {
            Some(b'"') => self.string(lua),
            Some(b'[' | b'{') if depth > self.options.decode_depth.min(JsonOptions::DEPTH_MAX) => {
                let at = self.at + 1;
                Err(format!("Found too many nested data structures ({depth}) at character {at}")
                    .into())
            }
            Some(b'[') => self.array(lua, depth),
            Some(b'{') => self.object(lua, depth),
            _ => self.word(lua),
        }
    }

    fn word(&mut self, lua: &mut Lua<'_>) -> Fallible<Slot> {
        let rest = &self.text[self.at..];
        let is_part = |byte: &&u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
        let word = &rest[..rest.iter().take(1024).take_while(is_part).count()];
        lua.spend(word.len())?;
        let slot = match word {
            b"null" => lua.push_null(),
            b"true" | b"false" => lua.push_boolean(word == b"true"),
            _ => {
                let digits = word.strip_prefix(b"-").unwrap_or(word);
                let is_valid =
                    matches!(digits, [b'0'] | [b'0', b'.' | b'e' | b'E', ..] | [b'1'..=b'9', ..]);
                let number = str::from_utf8(word).ok().and_then(|word| word.parse().ok());
                let number =
                    number.filter(|_| is_valid || self.options.decodes_invalid && word[0] != b'.');
                lua.push_number(number.ok_or_else(|| self.expected("value"))?)
            }
        };
        self.at += word.len();
        slot
    }

    fn array(&mut self, lua: &mut Lua<'_>, depth: i32) -> Fallible<Slot> {
        let (table, mut count) = (lua.push_table(0)?, 0);
        self.at += 1;
        while !self.takes(lua, b']')? {
            if count > 0 && !self.takes(lua, b',')? {
                return Err(self.expected("comma or array end"));
            }
            self.value(lua, depth + 1)?;
            count += 1;
            lua.set_element(table, count);
        }
        Ok(table)
    }

    fn object(&mut self, lua: &mut Lua<'_>, depth: i32) -> Fallible<Slot> {
        let (table, mut is_first) = (lua.push_table(0)?, true);
        self.at += 1;
        while !self.takes(lua, b'}')? {
            if !std::mem::take(&mut is_first) && !self.takes(lua, b',')? {
                return Err(self.expected("comma or object end"));
            }
            if self.peek(lua)? != Some(b'"') {
                return Err(self.expected("object key string"));
            }
            self.string(lua)?;
            if !self.takes(lua, b':')? {
                return Err(self.expected("colon"));
            }
            self.value(lua, depth + 1)?;
            lua.set(table)?;
        }
        Ok(table)
    }

    fn string(&mut self, lua: &mut Lua<'_>) -> Fallible<Slot> {
        self.string.clear();
        self.at += 1;
        loop {
            let rest = &self.text[self.at..];
            let plain = memchr::memchr2(b'"', b'\\', rest).unwrap_or(rest.len());
            lua.append(&mut self.string, &rest[..plain])?;
            self.at += plain;
            let (character, length) = match rest[plain..] {
                [b'"', ..] => break,
                [_, b'u', ..] => escaped(&rest[plain..]).ok_or_else(|| self.expected("value"))?,
                [_, byte @ (b'"' | b'\\' | b'/'), ..] => (byte.into(), 2),
                [_, b'b', ..] => ('\x08', 2),
                [_, b't', ..] => ('\t', 2),
                [_, b'n', ..] => ('\n', 2),
                [_, b'f', ..] => ('\x0c', 2),
                [_, b'r', ..] => ('\r', 2),
                _ => return Err(self.expected("value")),
            };
            self.string.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            self.at += length;
        }
        self.at += 1;
        lua.push_bytes(&self.string)
    }
}

/// The character that one or two `\uXXXX` stand for, and their length.
fn escaped(text: &[u8]) -> Option<(char, usize)> {
    let units = text.as_chunks::<6>().0.iter().take(2).map_while(|escape| {
        let mut digits = escape.strip_prefix(b"\\u")?.iter();
        digits.try_fold(0, |unit, &digit| Some(unit << 4 | char::from(digit).to_digit(16)? as u16))
    });
    let character = char::decode_utf16(units).next()?.ok()?;
    Some((character, 6 * character.len_utf16()))
}
