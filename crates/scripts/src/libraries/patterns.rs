//! Lua pattern matching, by backtracking that counts its steps and has a bounded depth.

use std::ops::Range;

use crate::lua::{Fallible, Lua, Slot};

const CAPTURES_MAX: usize = 32;
/// Maximum recursion depth: the backtracking points and captures that are open at once.
const DEPTH_MAX: usize = 200;

/// A pattern capture.
#[derive(Clone, Copy)]
enum Capture {
    Open(usize),
    Closed(usize, usize),
    /// `()`.
    Position(usize),
}

/// A pattern and the text that it is matched against.
pub(super) struct Matcher<'a> {
    pub(super) text: &'a [u8],
    pattern: &'a [u8],
    captures: Vec<Capture>,
}

/// Where a match ends, if there is one.
type Matched = Fallible<Option<usize>>;

impl<'a> Matcher<'a> {
    pub(super) fn new(text: &'a [u8], pattern: &'a [u8]) -> Self {
        Self { text, pattern, captures: Vec::new() }
    }

    /// The first match that begins at `from`, or later unless it `is_anchored`.
    pub(super) fn search(
        &mut self,
        lua: &Lua<'_>,
        from: usize,
        is_anchored: bool,
    ) -> Fallible<Option<Range<usize>>> {
        for start in (from..=self.text.len()).take(if is_anchored { 1 } else { usize::MAX }) {
            self.captures.clear();
            if let Some(end) = self.rest(lua, start, 0, 0)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// Pushes the captures of the last match, or `whole` if it has none. Returns their number.
    pub(super) fn push_captures(
        &self,
        lua: &mut Lua<'_>,
        whole: Option<Range<usize>>,
    ) -> Fallible<Slot> {
        let count = self.captures.len().max(whole.is_some().into());
        for number in 0..count {
            self.push_capture(lua, number, whole.clone().unwrap_or_default())?;
        }
        Ok(count as Slot)
    }

    /// Pushes one capture. If the pattern has none, the first capture is the `whole` match.
    pub(super) fn push_capture(
        &self,
        lua: &mut Lua<'_>,
        number: usize,
        whole: Range<usize>,
    ) -> Fallible<Slot> {
        match self.captures.get(number) {
            Some(&Capture::Closed(start, end)) => lua.push_bytes(&self.text[start..end]),
            Some(&Capture::Position(at)) => lua.push_number(at as f64 + 1.0),
            Some(Capture::Open(_)) => Err("unfinished capture".into()),
            None if number == 0 => lua.push_bytes(&self.text[whole]),
            None => Err("invalid capture index".into()),
        }
    }

    /// Matches the text from `at` with the pattern from `item`.
    fn rest(&mut self, lua: &Lua<'_>, mut at: usize, mut item: usize, depth: usize) -> Matched {
        if depth > DEPTH_MAX {
            return Err("pattern too complex".into());
        }
        loop {
            lua.spend(2)?;
            let (end, next) = match self.pattern[item..] {
                [] => return Ok(Some(at)),
                [b'(', b')', ..] => {
                    return self.open(lua, Capture::Position(at), (at, item + 2), depth);
                }
                [b'(', ..] => return self.open(lua, Capture::Open(at), (at, item + 1), depth),
                [b')', ..] => return self.close(lua, at, item + 1, depth),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'%', b'b', open, close, ..] => (self.balanced(lua, at, open, close)?, item + 4),
                [b'%', b'b', ..] => return Err("unbalanced pattern".into()),
                [b'%', b'f', b'[', ..] => {
                    let set = self.class(lua, item + 2)?;
                    let before = at.checked_sub(1).map_or(0, |at| self.text[at]);
                    let here = self.text.get(at).copied().unwrap_or(0);
                    ((!has(set, before) && has(set, here)).then_some(at), item + 2 + set.len())
                }
                [b'%', b'f', ..] => return Err("missing '[' after '%f' in pattern".into()),
                [b'%', digit @ b'0'..=b'9', ..] => (self.repeated(lua, at, digit)?, item + 2),
                _ => {
                    let class = self.class(lua, item)?;
                    let next = item + class.len();
                    if let Some(&how @ (b'?' | b'*' | b'+' | b'-')) = self.pattern.get(next) {
                        return self.several(lua, (class, how), (at, next + 1), depth + 1);
                    }
                    (self.is_of(class, at).then_some(at + 1), next)
                }
            };
            let Some(end) = end else { return Ok(None) };
            (at, item) = (end, next);
        }
    }

    fn is_of(&self, class: &[u8], at: usize) -> bool {
        self.text.get(at).is_some_and(|&byte| has(class, byte))
    }

    /// Returns the character class at offset `item` of the pattern.
    fn class(&self, lua: &Lua<'_>, item: usize) -> Fallible<&'a [u8]> {
        let rest = &self.pattern[item..];
        match rest {
            [b'%'] => Err("malformed pattern (ends with '%')".into()),
            [b'%', ..] => Ok(&rest[..2]),
            [b'[', ..] => {
                let mut end = 1 + usize::from(rest.get(1) == Some(&b'^'));
                // The first member may be a bracket.
                loop {
                    lua.spend(1)?;
                    end += 1 + usize::from(rest.get(end) == Some(&b'%'));
                    if *rest.get(end).ok_or("malformed pattern (missing ']')")? == b']' {
                        return Ok(&rest[..=end]);
                    }
                }
            }
            _ => Ok(&rest[..1]),
        }
    }

    /// Matches a repeated class, with the quantifier `how`, and then the rest of the pattern.
    fn several(
        &mut self,
        lua: &Lua<'_>,
        (class, how): (&[u8], u8),
        (at, item): (usize, usize),
        depth: usize,
    ) -> Matched {
        let mut end = at;
        while how == b'-' || self.is_of(class, end) && (how != b'?' || end == at) {
            lua.spend(class.len())?;
            if how == b'-' {
                let matched = self.rest(lua, end, item, depth)?;
                if matched.is_some() || !self.is_of(class, end) {
                    return Ok(matched);
                }
            }
            end += 1;
        }
        for end in (at + usize::from(how == b'+')..=end).rev() {
            if let Some(matched) = self.rest(lua, end, item, depth)? {
                return Ok(Some(matched));
            }
        }
        Ok(None)
    }

    fn open(
        &mut self,
        lua: &Lua<'_>,
        capture: Capture,
        (at, item): (usize, usize),
        depth: usize,
    ) -> Matched {
        if self.captures.len() == CAPTURES_MAX {
            return Err("too many captures".into());
        }
        self.captures.push(capture);
        let matched = self.rest(lua, at, item, depth + 1)?;
        if matched.is_none() {
            self.captures.pop();
        }
        Ok(matched)
    }

    fn close(&mut self, lua: &Lua<'_>, at: usize, item: usize, depth: usize) -> Matched {
        let open =
            self.captures.iter().enumerate().rev().find_map(|(number, capture)| match capture {
                Capture::Open(start) => Some((number, *start)),
                _ => None,
            });
        let (number, start) = open.ok_or("invalid pattern capture")?;
        self.captures[number] = Capture::Closed(start, at);
        let matched = self.rest(lua, at, item, depth + 1)?;
        if matched.is_none() {
            self.captures[number] = Capture::Open(start);
        }
        Ok(matched)
    }

    /// `%b()`.
    fn balanced(&self, lua: &Lua<'_>, at: usize, open: u8, close: u8) -> Matched {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut unclosed = 1;
        for (end, &byte) in self.text.iter().enumerate().skip(at + 1) {
            lua.spend(1)?;
            unclosed += if byte == close { -1 } else { i64::from(byte == open) };
            if unclosed == 0 {
                return Ok(Some(end + 1));
            }
        }
        Ok(None)
    }

    /// `%1`.
    fn repeated(&self, lua: &Lua<'_>, at: usize, digit: u8) -> Matched {
        match self.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
            Some(&Capture::Closed(start, end)) => {
                lua.spend((end - start) / 16)?;
                Ok(self.text[at..].starts_with(&self.text[start..end]).then_some(at + end - start))
            }
            Some(Capture::Position(_)) => Ok(None),
            _ => Err("invalid capture index".into()),
        }
    }
}

/// Whether a byte belongs to a class.
fn has(class: &[u8], byte: u8) -> bool {
    match *class {
        [b'.'] => true,
        [b'%', letter] => is_named(letter, byte),
        [b'[', b'^', ref members @ .., b']'] => !is_among(members, byte),
        [b'[', ref members @ .., b']'] => is_among(members, byte),
        _ => class == [byte],
    }
}

fn is_among(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (is_it, length) = match *members {
            [] => return false,
            [b'%', letter, ..] => (is_named(letter, byte), 2),
            [first, b'-', last, ..] => ((first..=last).contains(&byte), 3),
            [member, ..] => (member == byte, 1),
        };
        if is_it {
            return true;
        }
        members = &members[length..];
    }
}

/// Whether a byte is in the class `%` + `letter`. An upper-case letter negates the class.
fn is_named(letter: u8, byte: u8) -> bool {
    let is_it = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_it != letter.is_ascii_uppercase()
}
