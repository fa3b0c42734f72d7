//! Parses and formats sorted-set scores.

use ringlane_types::call::integer;
use ringlane_types::data::DataWriter;

/// Whole numbers up to this are written without an exponent.
const WHOLE_MAX: f64 = (1u64 << 62) as f64;

/// Formats a score as Redis does: the shortest text that parses to the same number.
pub fn written(score: f64) -> String {
    if score.is_infinite() {
        return if score > 0.0 { "inf" } else { "-inf" }.to_owned();
    }
    if score == 0.0 && score.is_sign_negative() {
        return "-0".to_owned();
    }
    if score.fract() == 0.0 && score.abs() <= WHOLE_MAX {
        return itoa::Buffer::new().format(score as i64).to_owned();
    }
    let text = format!("{:e}", score.abs());
    let (mantissa, exponent) = text.split_once('e').expect("it has an exponent");
    let exponent: i32 = exponent.parse().expect("a number");
    let digits = mantissa.replace('.', "");
    let count = digits.len() as i32;
    // How many places the last digit is to the left of the point.
    let behind = exponent - count + 1;
    let sign = if score < 0.0 { "-" } else { "" };
    if behind >= 0 && exponent.abs() < count + 7 {
        return format!("{sign}{digits}{}", "0".repeat(behind as usize));
    }
    if behind < 0 && (behind > -7 || exponent.abs() < 4) {
        return match usize::try_from(exponent) {
            Ok(whole) => format!("{sign}{}.{}", &digits[..whole + 1], &digits[whole + 1..]),
            Err(_) => format!("{sign}0.{}{digits}", "0".repeat((-exponent - 1) as usize)),
        };
    }
    let (first, rest) = digits.split_at(1);
    let point = if rest.is_empty() { "" } else { "." };
    let direction = if exponent < 0 { '-' } else { '+' };
    format!("{sign}{first}{point}{rest}e{direction}{}", exponent.abs())
}

/// Passes a score to `write` as it is [`written`]. Most scores are integers, which need no allocation.
#[inline]
pub fn write(score: f64, write: impl FnOnce(&str)) {
    if score != 0.0 && score.abs() <= WHOLE_MAX && score == (score as i64) as f64 {
        write(itoa::Buffer::new().format(score as i64));
    } else {
        write(&written(score));
    }
}

/// Replies with a score.
#[inline]
pub(crate) fn reply_score(reply: &mut DataWriter<'_>, score: f64) {
    write(score, |text| reply.double(text));
}

/// Parses a score. Returns `None` if the text is not a number.
#[inline]
pub fn read(text: &[u8]) -> Option<f64> {
    integer(text).map(|whole| whole as f64).or_else(|| read_decimal(text))
}

#[inline(never)]
fn read_decimal(text: &[u8]) -> Option<f64> {
    let is_number = text.first().is_some_and(|first| !first.is_ascii_whitespace());
    let score: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    // As with strtod, a number that overflows or underflows is out of range.
    let digits = text.split(|byte| byte.eq_ignore_ascii_case(&b'e')).next().unwrap_or_default();
    let is_rounded_away =
        (score.is_infinite() || score == 0.0) && digits.iter().any(|it| (b'1'..=b'9').contains(it));
    (is_number && !score.is_nan() && !is_rounded_away).then_some(score)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_are_written_as_redis_does() {
        for (score, text) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (3.0, "3"),
            (-17.0, "-17"),
            (1.5, "1.5"),
            (0.1, "0.1"),
            (0.1 + 0.2, "0.30000000000000004"),
            (1e8, "100000000"),
            (1e15, "1000000000000000"),
            (4611686018427387904.0, "4611686018427387904"),
            (1e20, "1e+20"),
            (1.25e21, "1.25e+21"),
            (1.7e-5, "0.000017"),
            (1e-7, "1e-7"),
            (1.2345e-10, "1.2345e-10"),
            (-1.7976931348623157e308, "-1.7976931348623157e+308"),
            (f64::INFINITY, "inf"),
            (f64::NEG_INFINITY, "-inf"),
        ] {
            assert_eq!(written(score), text);
            assert_eq!(read(text.as_bytes()), Some(score));
        }
        assert!(["", " 1", "nan", "x", "1 "].iter().all(|text| read(text.as_bytes()).is_none()));
    }
}
