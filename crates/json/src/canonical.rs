//! Validates JSON text (RFC 8259), and converts it to the *canonical* form in which it is stored.
//!
//! That form has no white space, and no name twice in one object. Its strings escape only what they must, so equal
//! strings have equal bytes. Members keep their order, and numbers their spelling.
//!
//! Rejected alternative: `serde_json::Value`, which allocates for every value and respells numbers.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::text::{plain_bytes, string_bytes};
use crate::{DEPTH_MAX, Refusal, TOO_DEEP, number};

const INVALID: Refusal = "ERR the value is not valid JSON";
/// Up to this many names of an object are compared in pairs.
const FEW_MEMBERS: usize = 16;

/// A value in canonical form.
#[derive(Debug)]
pub(crate) struct Canonical {
    pub(crate) text: Vec<u8>,
    /// The most arrays and objects in it that enclose each other.
    pub(crate) depth: usize,
}

pub(crate) fn parse(input: &[u8]) -> Result<Canonical, Refusal> {
    std::str::from_utf8(input).map_err(|_| INVALID)?;
    let out = Vec::with_capacity(input.len());
    let mut parser = Parser { input, at: 0, copied: 0, out, names: Vec::new(), depth_max: 0 };
    parser.value(0)?;
    if parser.token().is_some() {
        return Err(INVALID);
    }
    parser.flush();
    Ok(Canonical { text: parser.out, depth: parser.depth_max })
}

/// Returns the canonical form of a string.
pub(crate) fn quoted(string: &str) -> Vec<u8> {
    serde_json::to_vec(string).expect("a string can be written")
}

struct Parser<'i> {
    input: &'i [u8],
    at: usize,
    /// The input from here to `at` is canonical, and has yet to be copied.
    copied: usize,
    out: Vec<u8>,
    /// The places in the output of the names of all open objects.
    names: Vec<Range<usize>>,
    depth_max: usize,
}

impl Parser<'_> {
    fn flush(&mut self) {
        self.out.extend_from_slice(&self.input[self.copied..self.at]);
        self.copied = self.at;
    }

    /// The place in the output that the next byte will have.
    fn position(&self) -> usize {
        self.out.len() + self.at - self.copied
    }

    /// Drops white space, and returns the next byte.
    #[inline(always)]
    fn token(&mut self) -> Option<u8> {
        match self.input.get(self.at) {
            Some(&byte) if byte <= b' ' => self.token_after_space(),
            next => next.copied(),
        }
    }

    fn token_after_space(&mut self) -> Option<u8> {
        self.flush();
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.input.get(self.at) {
            self.at += 1;
        }
        self.copied = self.at;
        self.input.get(self.at).copied()
    }

    /// Passes the next token if it is `byte`.
    #[inline(always)]
    fn accept(&mut self, byte: u8) -> bool {
        let is_next = self.token() == Some(byte);
        self.at += usize::from(is_next);
        is_next
    }

    #[inline(always)]
    fn expect(&mut self, byte: u8) -> Result<(), Refusal> {
        if self.accept(byte) { Ok(()) } else { Err(INVALID) }
    }

    #[inline(always)]
    fn value(&mut self, depth: usize) -> Result<(), Refusal> {
        let first = self.token().ok_or(INVALID)?;
        let rest = &self.input[self.at..];
        self.at += match first {
            b'"' => return self.string(),
            b'[' | b'{' => return self.container(first, depth + 1),
            b't' if rest.starts_with(b"true") => 4,
            b'f' if rest.starts_with(b"false") => 5,
            b'n' if rest.starts_with(b"null") => 4,
            _ => number::length(rest).ok_or(INVALID)?,
        };
        Ok(())
    }

    fn container(&mut self, bracket: u8, depth: usize) -> Result<(), Refusal> {
        if depth > DEPTH_MAX {
            return Err(TOO_DEEP);
        }
        self.depth_max = self.depth_max.max(depth);
        self.at += 1;
        if bracket == b'[' { self.elements(depth) } else { self.members(depth) }
    }

    fn elements(&mut self, depth: usize) -> Result<(), Refusal> {
        if self.accept(b']') {
            return Ok(());
        }
        loop {
            self.value(depth)?;
            if !self.accept(b',') {
                return self.expect(b']');
            }
        }
    }

    fn members(&mut self, depth: usize) -> Result<(), Refusal> {
        if self.accept(b'}') {
            return Ok(());
        }
        let first = self.names.len();
        loop {
            self.token().filter(|it| *it == b'"').ok_or(INVALID)?;
            let start = self.position();
            self.string()?;
            self.names.push(start..self.position());
            self.expect(b':')?;
            self.value(depth)?;
            if !self.accept(b',') {
                break;
            }
        }
        self.flush();
        if self.has_duplicates(first) {
            self.drop_duplicates(first);
        }
        self.names.truncate(first);
        self.expect(b'}')
    }

    /// Whether any of the names from the `first` on are equal.
    fn has_duplicates(&self, first: usize) -> bool {
        let names = &self.names[first..];
        let text = |name: &Range<usize>| &self.out[name.clone()];
        if names.len() <= FEW_MEMBERS {
            let is_repeated = |at: usize| names[..at].iter().any(|it| text(it) == text(&names[at]));
            return (1..names.len()).any(is_repeated);
        }
        let mut sorted = Vec::from_iter(names.iter().map(text));
        sorted.sort_unstable();
        sorted.array_windows().any(|[one, next]| one == next)
    }

    /// Keeps the last member of each name, in the place of the first.
    #[cold]
    fn drop_duplicates(&mut self, first: usize) {
        let names = &self.names[first..];
        let ends = names[1..].iter().map(|next| next.start - 1).chain([self.out.len()]);
        let mut members = Vec::new();
        let mut places = BTreeMap::new();
        for (name, end) in names.iter().zip(ends) {
            let place = *places.entry(&self.out[name.clone()]).or_insert(members.len());
            members.resize(members.len().max(place + 1), &b""[..]);
            members[place] = &self.out[name.start..end];
        }
        let members = members.join(&b',');
        self.out.truncate(names[0].start);
        self.out.extend_from_slice(&members);
    }

    #[inline(always)]
    fn string(&mut self) -> Result<(), Refusal> {
        let rest = &self.input[self.at..];
        let plain = 1 + plain_bytes(&rest[1..]);
        if rest.get(plain) != Some(&b'"') {
            return self.escaped_string();
        }
        self.at += plain + 1;
        Ok(())
    }

    fn escaped_string(&mut self) -> Result<(), Refusal> {
        self.flush();
        let rest = &self.input[self.at..];
        let text = &rest[..string_bytes(rest)];
        let string: String = serde_json::from_slice(text).map_err(|_| INVALID)?;
        self.out.extend_from_slice(&quoted(&string));
        self.at += text.len();
        self.copied = self.at;
        Ok(())
    }
}
