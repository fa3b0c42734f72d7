//! Formats Lua numbers as text, matching C's `%g`.

/// What `%.{digits}g` prints.
pub(crate) fn general(number: f64, digits: usize) -> String {
    if !number.is_finite() {
        return number.to_string().to_lowercase();
    }
    let scientific = format!("{number:.*e}", digits - 1);
    let (mantissa, exponent) = scientific.split_once('e').expect("it is finite");
    let exponent: i32 = exponent.parse().expect("it was just printed");
    let trimmed = |text: &str| match text.contains('.') {
        true => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        false => text.to_owned(),
    };
    if (-4..digits as i32).contains(&exponent) {
        trimmed(&format!("{number:.*}", (digits as i32 - 1 - exponent) as usize))
    } else {
        format!("{}e{exponent:+03}", trimmed(mantissa))
    }
}

/// Formats a number as Lua's conversion to a string does.
pub(crate) fn as_lua(number: f64) -> String {
    general(number, 14)
}

/// Converts a number to `i64`, if it is an integer within range.
pub(crate) fn whole(number: f64) -> Option<i64> {
    (number as i64 as f64 == number && number < i64::MAX as f64).then_some(number as i64)
}

/// Formats a number as Redis formats a double: the shortest text that parses to the same number.
pub(crate) fn exact(number: f64) -> String {
    if number.is_nan() { "nan".to_owned() } else { ringlane_collections::written_score(number) }
}
