//! Reads [canonical](crate::canonical) text without validating it.
//!
//! The payload of a `RESTORE` can put any bytes into a row. Those give wrong results here, but no panic.

use std::borrow::Cow;

/// The number of bytes before the first quotation mark, backslash or control character.
#[inline(always)]
pub(crate) fn plain_bytes(text: &[u8]) -> usize {
    const ONES: u64 = u64::from_le_bytes([1; 8]);
    let (words, rest) = text.as_chunks();
    for (number, word) in words.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        // The lowest byte with its top bit set in the result is the first one below `limit`.
        let below = |word: u64, limit: u8| word.wrapping_sub(ONES * u64::from(limit)) & !word;
        let equal = |byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
        let found = (below(word, b' ') | equal(b'"') | equal(b'\\')) & ONES << 7;
        if found != 0 {
            return 8 * number + found.trailing_zeros() as usize / 8;
        }
    }
    let is_plain = |byte: &&u8| **byte >= b' ' && !matches!(byte, b'"' | b'\\');
    8 * words.len() + rest.iter().take_while(is_plain).count()
}

/// The length of the string with which `text` begins, with its quotation marks.
#[inline]
pub(crate) fn string_bytes(text: &[u8]) -> usize {
    let mut at = 1;
    while let Some(rest) = text.get(at..) {
        at += plain_bytes(rest);
        match text.get(at) {
            Some(b'"') => return at + 1,
            Some(b'\\') => at += 2,
            _ => at += 1,
        }
    }
    text.len()
}

/// The length of the value with which `text` begins.
#[inline]
pub(crate) fn value_bytes(text: &[u8]) -> usize {
    match text.first() {
        Some(b'"') => string_bytes(text),
        Some(b'[' | b'{') => container_bytes(text),
        _ => text.iter().take_while(|it| !matches!(it, b',' | b']' | b'}')).count(),
    }
}

fn container_bytes(text: &[u8]) -> usize {
    let mut open = 1;
    let mut at = 1;
    while let Some(byte) = text.get(at).filter(|_| open > 0) {
        match byte {
            b'"' => at += string_bytes(&text[at..]) - 1,
            b'[' | b'{' => open += 1,
            b']' | b'}' => open -= 1,
            _ => {}
        }
        at += 1;
    }
    at
}

/// The content of a string.
pub(crate) fn unquoted(string: &[u8]) -> Cow<'_, [u8]> {
    match string {
        [b'"', content @ .., b'"'] if !content.contains(&b'\\') => content.into(),
        _ => serde_json::from_slice::<String>(string).unwrap_or_default().into_bytes().into(),
    }
}

/// Splits a member of an object into its name, with the quotation marks, and all that follows the colon.
#[inline]
pub(crate) fn split_member(member: &[u8]) -> (&[u8], &[u8]) {
    let (name, rest) = member.split_at(string_bytes(member));
    (name, rest.get(1..).unwrap_or(rest))
}

/// An element of an array, or a member of an object.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'t> {
    /// A member's name with its quotation marks. An element's is empty.
    pub(crate) name: &'t [u8],
    pub(crate) value: &'t [u8],
    /// The offset of the value in the text of the container.
    pub(crate) value_at: usize,
}

/// The entries in the text of an array or object. Other values have none.
#[derive(Clone, Debug)]
pub(crate) struct Entries<'t> {
    text: &'t [u8],
    at: usize,
}

impl<'t> Entries<'t> {
    pub(crate) fn of(text: &'t [u8]) -> Self {
        match text {
            [b'[' | b'{', .., _] => Self { text: &text[..text.len() - 1], at: 1 },
            _ => Self { text: b"", at: 0 },
        }
    }
}

impl<'t> Iterator for Entries<'t> {
    type Item = Entry<'t>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'t>> {
        let rest = self.text.get(self.at..).filter(|rest| !rest.is_empty())?;
        let (name, rest) = if self.text[0] == b'{' { split_member(rest) } else { (&b""[..], rest) };
        let value_at = self.text.len() - rest.len();
        let value = &rest[..value_bytes(rest)];
        self.at = value_at + value.len() + 1;
        Some(Entry { name, value, value_at })
    }
}

/// The white space of `JSON.GET`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Spacing<'s> {
    /// Begins a line, once for each level of nesting.
    pub(crate) indent: &'s [u8],
    pub(crate) newline: &'s [u8],
    /// Follows a colon.
    pub(crate) space: &'s [u8],
}

impl Spacing<'_> {
    pub(crate) fn is_none(&self) -> bool {
        self.indent.is_empty() && self.newline.is_empty() && self.space.is_empty()
    }

    /// Returns `text` with this white space, unless that takes more than `bytes_max`.
    pub(crate) fn apply(&self, mut text: &[u8], bytes_max: usize) -> Option<Vec<u8>> {
        let mut out = Vec::with_capacity(2 * text.len());
        let mut depth = 0usize;
        let begin_line = |depth: usize, out: &mut Vec<u8>| {
            (out.len() + depth * self.indent.len() <= bytes_max).then_some(())?;
            out.extend_from_slice(self.newline);
            (0..depth).for_each(|_| out.extend_from_slice(self.indent));
            Some(())
        };
        while !text.is_empty() && out.len() <= bytes_max {
            let token_bytes = match text {
                [b'"', ..] => string_bytes(text),
                [b'[', b']', ..] | [b'{', b'}', ..] => 2,
                _ => 1,
            };
            let token = &text[..token_bytes];
            text = &text[token_bytes..];
            if let b"]" | b"}" = token {
                depth = depth.saturating_sub(1);
                begin_line(depth, &mut out)?;
            }
            out.extend_from_slice(token);
            depth += usize::from(matches!(token, b"[" | b"{"));
            match token {
                b"[" | b"{" | b"," => begin_line(depth, &mut out)?,
                b":" => out.extend_from_slice(self.space),
                _ => {}
            }
        }
        (out.len() <= bytes_max).then_some(out)
    }
}
