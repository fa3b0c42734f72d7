//! The Lua `struct` library: packs values into C structures and unpacks them, according to a format
//! string.

use super::Functions;
use super::arguments::bad;
use crate::lua::{Fallible, Lua, Slot, Type};

pub(super) const FUNCTIONS: Functions = &[("pack", pack), ("unpack", unpack), ("size", size)];

/// Widest integer in bytes.
const INTEGER_BYTES_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Integer {
        is_signed: bool,
    },
    Float,
    Padding,
    /// `c`: a fixed length. For 0, the whole string (pack) or the preceding number (unpack).
    Bytes,
    /// `s`: a zero-terminated string.
    Terminated,
}

/// The unread part of a format string, with the current options.
struct Format<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

impl<'a> Format<'a> {
    fn of(lua: &Lua<'a>) -> Fallible<Self> {
        Ok(Self { rest: lua.text(1)?, is_big_endian: cfg!(target_endian = "big"), alignment: 1 })
    }

    fn number_or(&mut self, lua: &Lua<'_>, default: usize) -> Fallible<usize> {
        let mut number = None;
        while let [digit @ b'0'..=b'9', rest @ ..] = self.rest {
            lua.spend(1)?;
            let longer = 10 * number.unwrap_or(0) + usize::from(digit - b'0');
            if longer > i32::MAX as usize {
                return Err("integral size overflow".into());
            }
            (number, self.rest) = (Some(longer), rest);
        }
        Ok(number.unwrap_or(default))
    }

    /// Returns the next field's kind, size and offset, given the `end` of the previous field.
    fn next(&mut self, lua: &Lua<'_>, end: usize) -> Fallible<Option<(Kind, usize, usize)>> {
        while let Some(&letter) = self.rest.split_off_first() {
            lua.spend(4)?;
            let integer = Kind::Integer { is_signed: letter.is_ascii_lowercase() };
            let (kind, bytes) = match letter {
                b'b' | b'B' => (integer, 1),
                b'h' | b'H' => (integer, 2),
                b'l' | b'L' | b'T' => (integer, 8),
                b'i' | b'I' => match self.number_or(lua, 4)? {
                    bytes @ 1..=INTEGER_BYTES_MAX => (integer, bytes),
                    bytes => {
                        return Err(format!("integral size {bytes} is not within 1 and 32").into());
                    }
                },
                b'f' => (Kind::Float, 4),
                b'd' => (Kind::Float, 8),
                b'x' => (Kind::Padding, 1),
                b's' => (Kind::Terminated, 0),
                b'c' => return Ok(Some((Kind::Bytes, self.number_or(lua, 1)?, end))),
                _ => {
                    self.option(lua, letter)?;
                    continue;
                }
            };
            return Ok(Some((kind, bytes, end.next_multiple_of(bytes.clamp(1, self.alignment)))));
        }
        Ok(None)
    }

    fn option(&mut self, lua: &Lua<'_>, letter: u8) -> Fallible {
        match letter {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = letter == b'>',
            b'!' => match self.number_or(lua, 8)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                other => return Err(format!("alignment {other} is not a power of 2").into()),
            },
            _ => return Err(bad(1, &format!("invalid format option '{}'", char::from(letter)))),
        }
        Ok(())
    }

    /// Turns the bytes of a number from little-endian to the format's order, or back.
    fn order(&self, bytes: &mut [u8]) {
        if self.is_big_endian {
            bytes.reverse();
        }
    }
}

fn pack(lua: &mut Lua<'_>) -> Fallible<Slot> {
    let (mut format, mut out, mut slot) = (Format::of(lua)?, Vec::new(), 1);
    while let Some((kind, bytes, start)) = format.next(lua, out.len())? {
        out.resize(start, 0);
        slot += Slot::from(kind != Kind::Padding);
        match kind {
            Kind::Padding => lua.append(&mut out, &[0])?,
            Kind::Bytes | Kind::Terminated => {
                let text = lua.text(slot)?;
                let text = if bytes == 0 { Some(text) } else { text.get(..bytes) };
                lua.append(&mut out, text.ok_or_else(|| bad(slot, "string too short"))?)?;
                out.extend((kind == Kind::Terminated).then_some(0));
            }
            Kind::Integer { .. } | Kind::Float => {
                let number = lua.float(slot)?;
                let bits = match (kind, bytes) {
                    (Kind::Float, 4) => (number as f32).to_bits().into(),
                    (Kind::Float, _) => number.to_bits(),
                    _ => number as i128 as u64,
                };
                out.extend(bits.to_le_bytes().into_iter().chain(std::iter::repeat(0)).take(bytes));
                format.order(&mut out[start..]);
            }
        }
    }
    lua.give_bytes(&out)
}

fn unpack(lua: &mut Lua<'_>) -> Fallible<Slot> {
    let (mut format, data) = (Format::of(lua)?, lua.text(2)?);
    let first = usize::try_from(lua.integer_or(3, 1)? - 1);
    let mut end = first.map_err(|_| bad(3, "offset must be 1 or greater"))?;
    while let Some((kind, mut bytes, start)) = format.next(lua, end)? {
        let short = || bad(2, "data string too short");
        let rest = data.get(start..).ok_or_else(short)?;
        if kind == Kind::Terminated {
            bytes = memchr::memchr(0, rest).ok_or("unfinished string in data")?;
        } else if bytes == 0 {
            if lua.top() == lua.arguments() || lua.type_of(lua.top()) != Type::Number {
                return Err("format 'c0' needs a previous size".into());
            }
            bytes = lua.number(lua.top()).unwrap_or_default() as usize;
            lua.pop(1);
        }
        let field = rest.get(..bytes).ok_or_else(short)?;
        end = start + bytes + usize::from(kind == Kind::Terminated);
        match kind {
            Kind::Padding => continue,
            Kind::Bytes | Kind::Terminated => lua.push_bytes(field)?,
            Kind::Integer { .. } | Kind::Float => {
                lua.push_number(number_of(&format, kind, field))?
            }
        };
    }
    lua.push_number(end as f64 + 1.0)?;
    Ok(lua.top() - lua.arguments())
}

fn number_of(format: &Format<'_>, kind: Kind, field: &[u8]) -> f64 {
    let mut bytes = [0; INTEGER_BYTES_MAX];
    bytes[..field.len()].copy_from_slice(field);
    format.order(&mut bytes[..field.len()]);
    let bits = u64::from_le_bytes(*bytes.first_chunk().expect("there are more"));
    let unused = 64 - 8 * field.len().min(8);
    match kind {
        Kind::Float if field.len() == 4 => f32::from_bits(bits as u32).into(),
        Kind::Float => f64::from_bits(bits),
        Kind::Integer { is_signed: true } => ((bits << unused) as i64 >> unused) as f64,
        _ => bits as f64,
    }
}

fn size(lua: &mut Lua<'_>) -> Fallible<Slot> {
    let (mut format, mut end) = (Format::of(lua)?, 0);
    while let Some((_, bytes, start)) = format.next(lua, end)? {
        if bytes == 0 {
            return Err(bad(1, "options 'c0' - 's' have undefined sizes"));
        }
        end = start + bytes;
    }
    lua.give_number(end as f64)
}
