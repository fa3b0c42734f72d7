//! Parses and formats human-readable durations.

use std::time::Duration;

/// A time with its unit: 500us, 20ms, 5s.
pub(crate) fn parse_span(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text)
        .map_err(|_| format!("{text:?} is not a time: use a unit, as in 500us, 20ms or 1m30s"))
}

/// Microseconds as a person reads them.
pub(crate) fn span(micros: f64) -> String {
    match micros {
        0.0..10.0 => format!("{micros:.2}µs"),
        10.0..1e3 => format!("{micros:.1}µs"),
        1e3..1e6 => format!("{:.2}ms", micros / 1e3),
        _ => format!("{:.2}s", micros / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_read_with_their_unit() {
        assert_eq!(parse_span("1.5ms").unwrap(), Duration::from_micros(1500));
        assert_eq!(parse_span("2s").unwrap(), Duration::from_secs(2));
        for text in ["5", "ms", "1x"] {
            assert!(parse_span(text).is_err(), "{text}");
        }
    }

    #[test]
    fn spans_have_three_digits_and_a_unit() {
        assert_eq!(span(1.234), "1.23µs");
        assert_eq!(span(999.94), "999.9µs");
        assert_eq!(span(1_500.0), "1.50ms");
        assert_eq!(span(2_500_000.0), "2.50s");
    }
}
