//! Paths: JSONPath (RFC 9535), and the legacy syntax of RedisJSON, which lacks the leading `$`.
//!
//! As in RedisJSON, a name may have characters such as `-` without quotation marks, a dot may precede a bracket, and `=~`
//! searches for a regular expression. No crate for RFC 9535 accepts those, or can walk a document that is not a tree in memory.

mod filter;
mod parser;
mod patterns;
mod selection;

pub(crate) use parser::parse;

#[derive(Debug)]
pub(crate) struct Path {
    pub(crate) segments: Vec<Segment>,
    /// A command replies for one match, instead of listing a result for each.
    pub(crate) is_legacy: bool,
}

#[derive(Debug)]
pub(crate) enum Segment {
    /// Selects entries of a value.
    Child(Selector),
    /// Selects entries of a value and of all values in it.
    Descendants(Selector),
}

#[derive(Debug)]
pub(crate) enum Selector {
    /// In canonical form, with its quotation marks.
    Name(Vec<u8>),
    Wildcard,
    Index(i64),
    Slice {
        start: Option<i64>,
        end: Option<i64>,
        step: i64,
    },
    Filter(Box<Condition>),
    Union(Vec<Selector>),
}

/// A path in a filter.
#[derive(Debug)]
pub(crate) struct Query {
    /// It begins at the root, and not at the entry that is being tested.
    is_absolute: bool,
    segments: Vec<Segment>,
}

#[derive(Debug)]
pub(crate) enum Condition {
    Any(Vec<Condition>),
    All(Vec<Condition>),
    Not(Box<Condition>),
    Exists(Query),
    Equal(Operand, Operand),
    /// The first is less than the second, or else `or_equal` to it.
    Less {
        operands: [Operand; 2],
        or_equal: bool,
    },
    /// A regular expression matches a string, as a whole or in part.
    Matches {
        text: Operand,
        pattern: Operand,
        dialect: patterns::Dialect,
    },
}

#[derive(Debug)]
pub(crate) enum Operand {
    /// Canonical text.
    Literal(Vec<u8>),
    /// The only match.
    Value(Query),
    Length(Box<Operand>),
    Count(Query),
}

/// Whether a path can have at most one match.
pub(crate) fn is_singular(segments: &[Segment]) -> bool {
    segments.iter().all(|it| matches!(it, Segment::Child(Selector::Name(_) | Selector::Index(_))))
}
