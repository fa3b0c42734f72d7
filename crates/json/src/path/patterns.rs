//! Compiles the regular expressions of filters.

use std::collections::BTreeMap;

use regex::{Regex, RegexBuilder};
use ringlane_types::limit_errors::COMPLEX_PATH;

use crate::Refusal;

const PATTERN_BYTES_MAX: usize = 1 << 10;
const COMPILED_BYTES_MAX: usize = 256 << 10;
/// The steps that compiling a regular expression costs.
pub(super) const COMPILING_STEPS: usize = 10_000;

/// How a regular expression is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Dialect {
    /// By `match()`: as in RFC 9485, for a whole string.
    Match,
    /// By `search()`: the same, for any part of a string.
    Search,
    /// By `=~`: for any part, and `^` and `$` are anchors.
    Operator,
}

/// The regular expressions of one path by their text. An invalid one matches nothing.
pub(super) type Patterns = BTreeMap<(Vec<u8>, Dialect), Option<Regex>>;

/// Escapes `^` and `$`, which are ordinary characters in RFC 9485, except for a `^` that negates a class.
fn without_anchors(pattern: &str) -> String {
    let mut escaped = String::new();
    let mut characters = pattern.chars().peekable();
    while let Some(character) = characters.next() {
        if matches!(character, '^' | '$') {
            escaped.push('\\');
        }
        escaped.push(character);
        escaped.extend(
            characters.next_if(|next| character == '\\' || [character, *next] == ['[', '^']),
        );
    }
    escaped
}

pub(super) fn compile(pattern: &[u8], dialect: Dialect) -> Result<Option<Regex>, Refusal> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(COMPLEX_PATH);
    }
    let pattern = String::from_utf8_lossy(pattern);
    let pattern = match dialect {
        Dialect::Match => format!("^(?:{})$", without_anchors(&pattern)),
        Dialect::Search => without_anchors(&pattern),
        Dialect::Operator => pattern.into(),
    };
    // As in RFC 9485, a dot matches neither a line feed nor a carriage return.
    match RegexBuilder::new(&pattern).crlf(true).size_limit(COMPILED_BYTES_MAX).build() {
        Err(regex::Error::CompiledTooBig(_)) => Err(COMPLEX_PATH),
        compiled => Ok(compiled.ok()),
    }
}
