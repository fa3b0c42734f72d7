//! Flattens a JSON report into `stats` lines, so that each report is defined only once.
//!
//! A line's name is the path to its value, joined by colons: `types:hash:bytes`. List rows are
//! numbered from 1, and rows of a list named `keys` omit the list's name: `1:key`. Null values
//! produce no line.

use serde_json::Value;

use super::Emit;

/// Emits the lines of a report.
pub fn render(report: &Value, emit: Emit<'_>) {
    render_at("", report, emit);
}

fn render_at(path: &str, value: &Value, emit: Emit<'_>) {
    let below = |name: &dyn std::fmt::Display| match path {
        "" | "keys" => name.to_string(),
        _ => format!("{path}:{name}"),
    };
    match value {
        Value::Null => {}
        Value::Object(fields) => {
            fields.iter().for_each(|(name, field)| render_at(&below(name), field, emit));
        }
        Value::Array(rows) => {
            rows.iter().zip(1..).for_each(|(row, rank)| render_at(&below(&rank), row, emit));
        }
        Value::String(text) => emit(format_args!("{path}"), format_args!("{text}")),
        Value::Bool(_) | Value::Number(_) => emit(format_args!("{path}"), format_args!("{value}")),
    }
}

/// Returns `part / whole` to four decimals; `None` if `whole` is 0.
pub(super) fn ratio(part: u64, whole: u64) -> Option<f64> {
    (whole > 0).then(|| (part as f64 / whole as f64 * 1e4).round() / 1e4)
}
