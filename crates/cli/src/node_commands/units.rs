//! Formats numbers for people: three digits and a unit, or a dash for NaN.

/// `number` in the first of `units` in which it is below 1000; each is `step` times the one before.
fn scaled(mut number: f64, step: f64, units: &[&str]) -> String {
    if !number.is_finite() {
        return "-".into();
    }
    let mut unit = 0;
    while number >= 999.5 && unit + 1 < units.len() {
        (number, unit) = (number / step, unit + 1);
    }
    let decimals = match number {
        _ if unit == 0 && number.fract() == 0.0 => 0,
        ..9.995 if unit > 0 => 2,
        ..99.95 => 1,
        _ => 0,
    };
    format!("{number:.decimals$}{}", units[unit])
}

pub(super) fn count(number: f64) -> String {
    scaled(number, 1000.0, &["", "k", "M", "G", "T"])
}

pub(super) fn bytes(number: f64) -> String {
    scaled(number.round(), 1024.0, &[" B", " KiB", " MiB", " GiB", " TiB"])
}

pub(super) fn micros(number: f64) -> String {
    scaled(number, 1000.0, &[" µs", " ms", " s"])
}

pub(super) fn percent(share: f64) -> String {
    if share.is_finite() { format!("{:.1}%", share * 100.0) } else { "-".into() }
}

pub(super) fn span(seconds: f64) -> String {
    match seconds as u64 {
        _ if !seconds.is_finite() => "-".into(),
        whole @ ..60 => format!("{whole}s"),
        whole @ ..3600 => format!("{}m {}s", whole / 60, whole % 60),
        whole @ ..86_400 => format!("{}h {}m", whole / 3600, whole / 60 % 60),
        whole => format!("{}d {}h", whole / 86_400, whole / 3600 % 24),
    }
}

/// The time of day in UTC, as in the log, of Unix seconds.
pub(super) fn time(seconds: f64) -> String {
    let time = jiff::Timestamp::from_second(seconds as i64).unwrap_or_default();
    time.strftime("%H:%M:%S").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_three_digits_and_a_unit() {
        let counts = [0.0, 0.25, 42.0, 999.4, 999.6, 12_345.0, 999_999.0, f64::NAN].map(count);
        assert_eq!(counts, ["0", "0.2", "42", "999", "1.00k", "12.3k", "1.00M", "-"]);
        assert_eq!([512.3, 1536.0, 67_108_864.0].map(bytes), ["512 B", "1.50 KiB", "64.0 MiB"]);
        assert_eq!([17.0, 4e9].map(micros), ["17 µs", "4000 s"]);
        assert_eq!([59.0, 61.0, 3700.0, 90_000.0].map(span), ["59s", "1m 1s", "1h 1m", "1d 1h"]);
        assert_eq!(time(1_700_000_000.0), "22:13:20");
    }
}
