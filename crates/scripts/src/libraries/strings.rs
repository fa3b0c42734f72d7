//! Replacements for the Lua `string` functions whose originals can run indefinitely without
//! reaching the debug hook that enforces limits.

use std::ops::Range;

use super::arguments::bad;
use super::patterns::Matcher;
use super::{Functions, kept};
use crate::lua::{Fallible, Lua, Slot, Type};

pub(super) const FUNCTIONS: Functions = &[
    ("find", |lua| find(lua, true)),
    ("match", |lua| find(lua, false)),
    ("gsub", substitute),
    ("rep", repeat),
    ("step", step),
];

/// Bytes that are copied between two clock checks.
const PIECE_BYTES: usize = 64 << 10;

fn repeat(lua: &mut Lua<'_>) -> Fallible<Slot> {
    let text = lua.text(1)?;
    let bytes = text.len().saturating_mul(lua.float(2)? as usize);
    lua.admit(bytes)?;
    let mut out = Vec::with_capacity(bytes);
    out.extend_from_slice(&text[..text.len().min(bytes)]);
    while out.len() < bytes {
        let start = out.len() % text.len();
        let more = (out.len() - start).min(bytes - out.len()).min(PIECE_BYTES);
        lua.spend(more / 16)?;
        out.extend_from_within(start..start + more);
    }
    lua.give_bytes(&out)
}

fn anchored(pattern: &[u8]) -> (bool, &[u8]) {
    pattern.strip_prefix(b"^").map_or((false, pattern), |rest| (true, rest))
}

/// Implements `string.find` (with `reports_place`) and `string.match`.
fn find(lua: &mut Lua<'_>, reports_place: bool) -> Fallible<Slot> {
    let (text, pattern) = (lua.text(1)?, lua.text(2)?);
    let (first, length) = (i64::from(lua.integer_or(3, 1)?), text.len() as i64);
    let from = if first < 0 { length + first } else { first - 1 }.clamp(0, length) as usize;
    let (is_anchored, unanchored) = anchored(pattern);
    let mut matcher = Matcher::new(text, unanchored);
    let is_special = |byte| b"^$*+?.([%-".contains(byte);
    lua.spend(pattern.len())?;
    let found = if reports_place && (lua.is_true(4) || !pattern.iter().any(is_special)) {
        let start = memchr::memmem::find(&text[from..], pattern);
        lua.spend(start.unwrap_or(text.len() - from) / 16)?;
        start.map(|start| from + start..from + start + pattern.len())
    } else {
        matcher.search(lua, from, is_anchored)?
    };
    let Some(found) = found else { return lua.push_nil().map(|_| 1) };
    if !reports_place {
        return matcher.push_captures(lua, Some(found));
    }
    lua.push_number(found.start as f64 + 1.0)?;
    lua.push_number(found.end as f64)?;
    Ok(2 + matcher.push_captures(lua, None)?)
}

/// One iteration of `gmatch`: returns the next search position, and the captures of the first match
/// from the given position. Without a position, returns the initial one.
fn step(lua: &mut Lua<'_>) -> Fallible<Slot> {
    let mut matcher = Matcher::new(lua.text(1)?, lua.text(2)?);
    if lua.lacks(3) {
        return lua.give_number(0);
    }
    let Some(found) = matcher.search(lua, lua.float(3)? as usize, false)? else { return Ok(0) };
    lua.push_number((found.end + usize::from(found.is_empty())) as f64)?;
    Ok(1 + matcher.push_captures(lua, Some(found))?)
}

fn substitute(lua: &mut Lua<'_>) -> Fallible<Slot> {
    let (text, (is_anchored, pattern)) = (lua.text(1)?, anchored(lua.text(2)?));
    if !matches!(lua.type_of(3), Type::String | Type::Number | Type::Table | Type::Function) {
        return Err(bad(3, "string/function/table expected"));
    }
    let most = lua.integer_or(4, i32::MAX)?.min(if is_anchored { 1 } else { i32::MAX });
    let mut matcher = Matcher::new(text, pattern);
    let (mut out, mut copied, mut from, mut count) = (Vec::new(), 0, 0, 0);
    // Calls can nest, and a buffer counts only in its own call, so full pieces are stored in Lua.
    let (pieces, mut piece_count) = (lua.push_table(0)?, 0);
    while count < most
        && let Some(found) = matcher.search(lua, from, is_anchored)?
    {
        lua.append(&mut out, &text[copied..found.start])?;
        if out.len() > PIECE_BYTES {
            lua.push_bytes(&std::mem::take(&mut out))?;
            piece_count += 1;
            lua.set_element(pieces, piece_count);
        }
        (copied, from, count) = (found.end, found.end + usize::from(found.is_empty()), count + 1);
        replace(lua, &matcher, found, &mut out)?;
        lua.pop(lua.top() - pieces);
    }
    let mut whole = Vec::new();
    for index in 1..=piece_count {
        let piece = lua.push_element(pieces, index)?;
        lua.append(&mut whole, lua.bytes(piece).unwrap_or_default())?;
        lua.pop(1);
    }
    lua.append(&mut whole, &out)?;
    lua.append(&mut whole, &text[copied..])?;
    lua.push_bytes(&whole)?;
    lua.push_number(count.into())?;
    Ok(2)
}

/// Appends the replacement for a match.
fn replace(
    lua: &mut Lua<'_>,
    matcher: &Matcher<'_>,
    found: Range<usize>,
    out: &mut Vec<u8>,
) -> Fallible {
    let arguments = match lua.type_of(3) {
        Type::Function => {
            lua.push_copy(3)?;
            matcher.push_captures(lua, Some(found.clone()))?
        }
        Type::Table => {
            lua.push_kept(kept::INDEX)?;
            lua.push_copy(3)?;
            matcher.push_capture(lua, 0, found.clone())?;
            2
        }
        _ => return fill_in(lua, matcher, found, out),
    };
    lua.call(arguments, 1, None)?;
    match lua.printed(lua.top()) {
        Some(text) => lua.append(out, &text),
        None if !lua.is_true(lua.top()) => lua.append(out, &matcher.text[found]),
        None => {
            Err(format!("invalid replacement value (a {})", lua.type_of(lua.top()).name()).into())
        }
    }
}

/// Appends the replacement string, expanding `%0` to `%9`.
fn fill_in(
    lua: &mut Lua<'_>,
    matcher: &Matcher<'_>,
    found: Range<usize>,
    out: &mut Vec<u8>,
) -> Fallible {
    let mut bytes = lua.text(3)?.iter().copied();
    while let Some(byte) = bytes.next() {
        match (byte == b'%').then(|| bytes.next().unwrap_or(0)) {
            Some(b'0') => lua.append(out, &matcher.text[found.clone()])?,
            Some(digit @ b'1'..=b'9') => {
                let capture =
                    matcher.push_capture(lua, usize::from(digit - b'1'), found.clone())?;
                lua.append(out, &lua.printed(capture).unwrap_or_default())?;
                lua.pop(1);
            }
            escaped => lua.append(out, &[escaped.unwrap_or(byte)])?,
        }
    }
    Ok(())
}
