//! Parses paths by recursive descent.

use ringlane_types::call::{integer, is_legacy_path};
use ringlane_types::limit_errors::COMPLEX_PATH;

use super::patterns::Dialect;
use super::{Condition, Operand, Path, Query, Segment, Selector, is_singular};
use crate::{Refusal, canonical, number};

const INVALID: Refusal = "ERR the path is not valid JSONPath";
const BYTES_MAX: usize = 64 << 10;
const NESTING_MAX: usize = 32;
/// The greatest index of RFC 9535.
const INDEX_MAX: u64 = (1 << 53) - 1;

type Parsed<T> = Result<T, Refusal>;

pub(crate) fn parse(text: &[u8]) -> Parsed<Path> {
    let is_legacy = is_legacy_path(text);
    let mut segments = Vec::new();
    if text.len() > BYTES_MAX {
        return Err(COMPLEX_PATH);
    }
    let mut parser = Parser { rest: std::str::from_utf8(text).map_err(|_| INVALID)?, nesting: 0 };
    match text {
        b"." => return Ok(Path { segments, is_legacy }),
        [b'.' | b'[', ..] => {}
        _ if is_legacy => segments.push(Segment::Child(parser.shorthand()?)),
        _ => parser.expect("$")?,
    }
    parser.segments(&mut segments)?;
    if parser.rest.is_empty() { Ok(Path { segments, is_legacy }) } else { Err(INVALID) }
}

struct Parser<'p> {
    rest: &'p str,
    nesting: usize,
}

/// What a filter has in a place where the next token decides between a test and a comparison.
enum Term {
    Query(Query),
    Operand(Operand),
    Condition(Condition),
}

impl<'p> Parser<'p> {
    fn skip_space(&mut self) {
        self.rest = self.rest.trim_start_matches([' ', '\t', '\n', '\r']);
    }

    /// Passes `token` if it follows at once.
    fn take(&mut self, token: &str) -> bool {
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    /// Passes white space, and then `token` if it follows.
    fn accept(&mut self, token: &str) -> bool {
        self.skip_space();
        self.take(token)
    }

    fn expect(&mut self, token: &str) -> Parsed<()> {
        if self.accept(token) { Ok(()) } else { Err(INVALID) }
    }

    fn take_bytes(&mut self, count: usize) -> &'p str {
        let (taken, rest) = self.rest.split_at(count);
        self.rest = rest;
        taken
    }

    fn take_while(&mut self, holds: impl Fn(u8) -> bool) -> &'p str {
        self.take_bytes(self.rest.bytes().take_while(|byte| holds(*byte)).count())
    }

    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Parsed<T>) -> Parsed<T> {
        if self.nesting == NESTING_MAX {
            return Err(COMPLEX_PATH);
        }
        self.nesting += 1;
        let parsed = parse(self);
        self.nesting -= 1;
        parsed
    }

    fn segments(&mut self, segments: &mut Vec<Segment>) -> Parsed<()> {
        loop {
            let before = self.rest;
            segments.push(if self.accept("..") {
                Segment::Descendants(self.shorthand()?)
            } else if self.take(".") || self.rest.starts_with('[') {
                Segment::Child(self.shorthand()?)
            } else {
                self.rest = before;
                return Ok(());
            });
        }
    }

    /// What follows a dot.
    fn shorthand(&mut self) -> Parsed<Selector> {
        if self.take("[") {
            return self.selectors();
        }
        if self.take("*") {
            return Ok(Selector::Wildcard);
        }
        let is_special = |byte| br#".[]()<>=!'"|&,*?\"#.contains(&byte);
        match self
            .take_while(|byte| byte.is_ascii_alphanumeric() || byte > b' ' && !is_special(byte))
        {
            "" => Err(INVALID),
            name => Ok(Selector::Name([b"\"", name.as_bytes(), b"\""].concat())),
        }
    }

    /// What follows an opening bracket.
    fn selectors(&mut self) -> Parsed<Selector> {
        let first = self.selector()?;
        if self.accept("]") {
            return Ok(first);
        }
        let mut all = vec![first];
        while self.accept(",") {
            all.push(self.selector()?);
        }
        self.expect("]").map(|()| Selector::Union(all))
    }

    fn selector(&mut self) -> Parsed<Selector> {
        if self.accept("*") {
            return Ok(Selector::Wildcard);
        }
        if self.take("?") {
            return Ok(Selector::Filter(Box::new(self.condition()?)));
        }
        if self.rest.starts_with(['"', '\'']) {
            return Ok(Selector::Name(self.string()?));
        }
        let start = self.index()?;
        if !self.accept(":") {
            return start.map(Selector::Index).ok_or(INVALID);
        }
        let end = self.index()?;
        let step = if self.accept(":") { self.index()? } else { None };
        Ok(Selector::Slice { start, end, step: step.unwrap_or(1) })
    }

    fn index(&mut self) -> Parsed<Option<i64>> {
        self.skip_space();
        let text = self.take_while(|byte| byte == b'-' || byte.is_ascii_digit());
        let index = integer(text.as_bytes());
        match index.filter(|it| it.unsigned_abs() <= INDEX_MAX) {
            None if !text.is_empty() => Err(INVALID),
            index => Ok(index),
        }
    }

    /// A string in single or double quotation marks, in canonical form.
    fn string(&mut self) -> Parsed<Vec<u8>> {
        let mut bytes = self.rest.bytes();
        let quote = bytes.next();
        let mut json = vec![b'"'];
        loop {
            match bytes.next().ok_or(INVALID)? {
                byte if Some(byte) == quote => break,
                b'"' => json.extend(b"\\\""),
                b'\\' => match (bytes.next().ok_or(INVALID)?, quote) {
                    (b'\'', Some(b'\'')) => json.push(b'\''),
                    (b'"', Some(b'\'')) => return Err(INVALID),
                    (escaped, _) => json.extend([b'\\', escaped]),
                },
                byte => json.push(byte),
            }
        }
        json.push(b'"');
        self.take_bytes(self.rest.len() - bytes.len());
        canonical::parse(&json).map(|it| it.text).map_err(|_| INVALID)
    }

    fn condition(&mut self) -> Parsed<Condition> {
        let all = |parser: &mut Self| parser.list("&&", Self::basic, Condition::All);
        self.nested(|parser| parser.list("||", all, Condition::Any))
    }

    fn list(
        &mut self,
        operator: &str,
        parse: impl Fn(&mut Self) -> Parsed<Condition>,
        combine: fn(Vec<Condition>) -> Condition,
    ) -> Parsed<Condition> {
        let mut list = vec![parse(self)?];
        while self.accept(operator) {
            list.push(parse(self)?);
        }
        Ok(if list.len() == 1 { list.remove(0) } else { combine(list) })
    }

    /// A condition in parentheses, a test or a comparison.
    fn basic(&mut self) -> Parsed<Condition> {
        let is_negated = self.accept("!");
        let condition = if self.accept("(") {
            let inner = self.condition()?;
            self.expect(")").map(|()| inner)?
        } else {
            let term = self.term()?;
            let operators = ["==", "!=", "<=", ">=", "<", ">", "=~"];
            match (operators.into_iter().find(|it| !is_negated && self.accept(it)), term) {
                (Some(operator), left) => comparison(operand(left)?, operator, self.operand()?),
                (None, Term::Query(query)) => Condition::Exists(query),
                (None, Term::Condition(condition)) => condition,
                (None, Term::Operand(_)) => return Err(INVALID),
            }
        };
        Ok(if is_negated { Condition::Not(Box::new(condition)) } else { condition })
    }

    fn operand(&mut self) -> Parsed<Operand> {
        operand(self.term()?)
    }

    fn query(&mut self) -> Parsed<Query> {
        let is_absolute = self.accept("$");
        if !is_absolute {
            self.expect("@")?;
        }
        let mut segments = Vec::new();
        self.segments(&mut segments)?;
        Ok(Query { is_absolute, segments })
    }

    fn term(&mut self) -> Parsed<Term> {
        self.skip_space();
        let literal = |text: &str| Ok(Term::Operand(Operand::Literal(text.into())));
        match self.rest.bytes().next().ok_or(INVALID)? {
            b'$' | b'@' => self.query().map(Term::Query),
            b'"' | b'\'' => Ok(Term::Operand(Operand::Literal(self.string()?))),
            b'a'..=b'z' => match self.take_while(|byte| byte.is_ascii_lowercase()) {
                word @ ("true" | "false" | "null") => literal(word),
                name => self.nested(|parser| parser.function(name)),
            },
            _ => literal(self.take_bytes(number::length(self.rest.as_bytes()).ok_or(INVALID)?)),
        }
    }

    fn function(&mut self, name: &str) -> Parsed<Term> {
        self.take("(").then_some(()).ok_or(INVALID)?;
        let term = match name {
            "length" => Term::Operand(Operand::Length(Box::new(self.operand()?))),
            "count" => Term::Operand(Operand::Count(self.query()?)),
            "value" => Term::Operand(Operand::Value(self.query()?)),
            "match" | "search" => {
                let text = self.operand()?;
                self.expect(",")?;
                let pattern = self.operand()?;
                let dialect = if name == "match" { Dialect::Match } else { Dialect::Search };
                Term::Condition(Condition::Matches { text, pattern, dialect })
            }
            _ => return Err(INVALID),
        };
        self.expect(")").map(|()| term)
    }
}

fn operand(term: Term) -> Parsed<Operand> {
    match term {
        Term::Query(query) if is_singular(&query.segments) => Ok(Operand::Value(query)),
        Term::Operand(operand) => Ok(operand),
        Term::Query(_) | Term::Condition(_) => Err(INVALID),
    }
}

fn comparison(left: Operand, operator: &str, right: Operand) -> Condition {
    let or_equal = operator.ends_with('=');
    match operator {
        "==" => Condition::Equal(left, right),
        "!=" => Condition::Not(Box::new(Condition::Equal(left, right))),
        "<" | "<=" => Condition::Less { operands: [left, right], or_equal },
        ">" | ">=" => Condition::Less { operands: [right, left], or_equal },
        _ => Condition::Matches { text: left, pattern: right, dialect: Dialect::Operator },
    }
}
