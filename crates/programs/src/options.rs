//! Argument parsing that several commands share. The error texts are those of Redis.

use crate::requester::{Step, Stop};
use ringlane_types::call::{Arguments, integer};

pub(crate) const SYNTAX: Stop = Stop::refused("ERR syntax error");
pub(crate) const NOT_AN_INTEGER: Stop =
    Stop::refused("ERR value is not an integer or out of range");
pub(crate) const NO_KEYS: Stop = Stop::refused("ERR numkeys should be greater than 0");

/// Whether `word` is `option`, ignoring case.
pub(crate) fn is(word: &[u8], option: &str) -> bool {
    word.eq_ignore_ascii_case(option.as_bytes())
}

/// Returns the next argument, or a syntax error if there is none.
#[inline]
pub(crate) fn word<'b>(arguments: &mut Arguments<'b>) -> Step<&'b [u8]> {
    arguments.next().ok_or(SYNTAX)
}

/// Parses the next argument as an integer.
pub(crate) fn number(arguments: &mut Arguments<'_>) -> Step<i64> {
    integer(word(arguments)?).ok_or(NOT_AN_INTEGER)
}

/// Parses the next argument as an integer of at least `least`, or else fails with `refusal`.
pub(crate) fn at_least(arguments: &mut Arguments<'_>, least: i64, refusal: Stop) -> Step<usize> {
    let number = integer(word(arguments)?).filter(|number| *number >= least);
    number.map(|number| number as usize).ok_or(refusal)
}

/// Returns the value of the option that the next argument names.
pub(crate) fn choice<T: Copy>(arguments: &mut Arguments<'_>, options: &[(&str, T)]) -> Step<T> {
    let word = word(arguments)?;
    options.iter().find(|(name, _)| is(word, name)).map(|(_, chosen)| *chosen).ok_or(SYNTAX)
}

/// The next `count` arguments; `None` if there are fewer.
pub(crate) fn keys(arguments: &mut Arguments<'_>, count: usize) -> Option<Vec<Vec<u8>>> {
    let keys: Vec<_> = arguments.take(count).map(<[u8]>::to_vec).collect();
    (keys.len() == count).then_some(keys)
}
