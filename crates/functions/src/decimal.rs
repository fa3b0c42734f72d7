//! Decimal addition for INCRBYFLOAT that gives the results people expect: 0.1 plus 0.2 is 0.3.
//!
//! Redis adds long doubles and prints 17 decimal places. Here both operands are represented as
//! integer multiples of 10^-17 where possible, which makes the sum exact; other numbers are added
//! as doubles.

use std::cmp::Ordering;

/// Digits after the point.
const PLACES: i32 = 17;
/// Numbers below this, in multiples of 10^-17, are added exactly.
const EXACT_MAX: i128 = 10i128.pow(37);

/// Adds two decimal strings. `None` if either is no number; `Some(None)` for a non-finite sum.
pub fn sum(one: &[u8], other: &[u8]) -> Option<Option<String>> {
    let (one, other) = (std::str::from_utf8(one).ok()?, std::str::from_utf8(other).ok()?);
    if let (Some(one), Some(other)) = (exact(one), exact(other)) {
        return Some(Some(written(one + other)));
    }
    let sum = float(one)? + float(other)?;
    Some(sum.is_finite().then(|| sum.to_string()))
}

/// Compares two decimal strings. `None` if either is not a number.
pub(super) fn compare(one: &[u8], other: &[u8]) -> Option<Ordering> {
    let (one, other) = (std::str::from_utf8(one).ok()?, std::str::from_utf8(other).ok()?);
    match (exact(one), exact(other)) {
        (Some(one), Some(other)) => Some(one.cmp(&other)),
        _ => float(one)?.partial_cmp(&float(other)?),
    }
}

/// Negates a decimal string.
pub(super) fn negative(text: &[u8]) -> Vec<u8> {
    match text {
        [b'-', digits @ ..] => digits.to_vec(),
        [b'+', digits @ ..] | digits => [b"-", digits].concat(),
    }
}

fn float(text: &str) -> Option<f64> {
    let is_number = text.starts_with(|first: char| !first.is_whitespace());
    text.parse().ok().filter(|number: &f64| is_number && !number.is_nan())
}

/// Parses `text` as a multiple of 10^-17; `None` if that is inexact or too large.
fn exact(text: &str) -> Option<i128> {
    let (mantissa, exponent) = match text.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, exponent.parse::<i32>().ok()?),
        None => (text, 0),
    };
    let digits = mantissa.strip_prefix(['-', '+']).unwrap_or(mantissa);
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    let mut number = 0i128;
    for digit in whole.bytes().chain(fraction.bytes()) {
        let digit = digit.is_ascii_digit().then(|| i128::from(digit - b'0'))?;
        number = number.checked_mul(10)?.checked_add(digit)?;
    }
    let places = exponent.checked_sub(fraction.len() as i32)?.checked_add(PLACES)?;
    let scale = 10i128.checked_pow(places.unsigned_abs())?;
    let number = match places {
        0.. => number.checked_mul(scale)?,
        _ if number % scale == 0 => number / scale,
        _ => return None,
    };
    let signed = if mantissa.starts_with('-') { -number } else { number };
    (number < EXACT_MAX).then_some(signed)
}

/// Formats `number` times 10^-17, without trailing zeros.
fn written(number: i128) -> String {
    let one = 10i128.pow(PLACES as u32);
    let (whole, fraction) = (number.abs() / one, number.abs() % one);
    let sign = if number < 0 { "-" } else { "" };
    let text = format!("{sign}{whole}.{fraction:017}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_exact_where_they_can_be() {
        for (one, other, expected) in [
            ("0.1", "0.2", "0.3"),
            ("10.50", "0.1", "10.6"),
            ("5.0e3", "2.0e2", "5200"),
            ("3", "-3", "0"),
            ("-0.5", "0.25", "-0.25"),
            ("1e-17", "0", "0.00000000000000001"),
            (".5", "5.", "5.5"),
            ("17179869184", "1.5", "17179869185.5"),
        ] {
            assert_eq!(sum(one.as_bytes(), other.as_bytes()), Some(Some(expected.into())), "{one}");
        }
        assert_eq!(sum(b"1e300", b"1e300").flatten().map(|sum| sum.len()), Some(301));
    }

    #[test]
    fn what_is_no_number_or_no_finite_one_is_told_apart() {
        for bad in ["", " 1", "abc", "1 ", "nan", ".", "-", "1e", "\u{ff}"] {
            assert_eq!(sum(bad.as_bytes(), b"1"), None, "{bad:?}");
        }
        assert_eq!(sum(b"1e308", b"1.7e308"), Some(None));
        assert_eq!(sum(b"1", b"inf"), Some(None));
    }
}
