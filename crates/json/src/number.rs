//! JSON numbers: their syntax, order and arithmetic.

use std::cmp::Ordering;

use ringlane_types::data::DataWriter;

use crate::Refusal;

const NOT_FINITE: Refusal = "ERR result is not a number";
/// A number without an exponent is finite unless it is longer than this.
const FINITE_DIGITS: usize = 300;

/// The value of a number. It is an integer if it is spelled as one and fits into 64 bits, signed or not.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Number {
    Integer(i128),
    Float(f64),
}

/// The length of the number with which `text` begins. `None` if there is none, or it exceeds all doubles.
#[inline]
pub(crate) fn length(text: &[u8]) -> Option<usize> {
    let after_digits = |start: usize| {
        let count = text.get(start..)?.iter().take_while(|it| it.is_ascii_digit()).count();
        (count > 0).then_some(start + count)
    };
    let sign = usize::from(text.first() == Some(&b'-'));
    let mut end = if text.get(sign) == Some(&b'0') { sign + 1 } else { after_digits(sign)? };
    if text.get(end) == Some(&b'.') {
        end = after_digits(end + 1)?;
    }
    if let Some(b'e' | b'E') = text.get(end) {
        end = after_digits(end + 1 + usize::from(matches!(text.get(end + 1), Some(b'+' | b'-'))))?;
    } else if end <= FINITE_DIGITS {
        return Some(end);
    }
    Number::of(&text[..end]).map(|_| end)
}

impl Number {
    /// `None` unless `text` is a finite number.
    pub(crate) fn of(text: &[u8]) -> Option<Self> {
        if let Some(short) = ringlane_types::call::integer(text) {
            return Some(Self::Integer(short.into()));
        }
        let text = std::str::from_utf8(text).ok()?;
        let integer = text.parse().ok().and_then(Self::integer);
        integer.or_else(|| text.parse().ok().filter(|it: &f64| it.is_finite()).map(Self::Float))
    }

    fn integer(value: i128) -> Option<Self> {
        (i64::MIN.into()..=u64::MAX.into()).contains(&value).then_some(Self::Integer(value))
    }

    pub(crate) fn to_float(self) -> f64 {
        match self {
            Self::Integer(value) => value as f64,
            Self::Float(value) => value,
        }
    }

    pub(crate) fn compare(self, other: Self) -> Ordering {
        match (self, other) {
            (Self::Integer(one), Self::Integer(other)) => one.cmp(&other),
            _ => self.to_float().partial_cmp(&other.to_float()).expect("both are finite"),
        }
    }

    pub(crate) fn plus(self, other: Self) -> Result<Self, Refusal> {
        self.combine(other, i128::checked_add, |one, other| one + other)
    }

    pub(crate) fn times(self, other: Self) -> Result<Self, Refusal> {
        self.combine(other, i128::checked_mul, |one, other| one * other)
    }

    /// The `exact` result of two integers if that is an integer too, and otherwise the `rounded` one.
    fn combine(
        self,
        other: Self,
        exact: fn(i128, i128) -> Option<i128>,
        rounded: fn(f64, f64) -> f64,
    ) -> Result<Self, Refusal> {
        if let (Self::Integer(one), Self::Integer(other)) = (self, other)
            && let Some(result) = exact(one, other).and_then(Self::integer)
        {
            return Ok(result);
        }
        let result = rounded(self.to_float(), other.to_float());
        if result.is_finite() { Ok(Self::Float(result)) } else { Err(NOT_FINITE) }
    }

    /// Writes it as an integer of RESP if it is one, and otherwise as a double.
    pub(crate) fn reply(self, reply: &mut DataWriter<'_>) {
        match self {
            Self::Integer(value) if value <= i64::MAX.into() => reply.integer(value as i64),
            _ => reply.double(&String::from_utf8_lossy(&self.to_text())),
        }
    }

    /// The shortest text that is read as the same number. That of a float has a point or an exponent.
    pub(crate) fn to_text(self) -> Vec<u8> {
        match self {
            Self::Integer(value) if let Ok(short) = i64::try_from(value) => {
                itoa::Buffer::new().format(short).into()
            }
            Self::Integer(value) => itoa::Buffer::new().format(value).into(),
            Self::Float(value) => serde_json::to_vec(&value).expect("a number can be written"),
        }
    }
}
