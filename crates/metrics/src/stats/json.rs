//! Renders the statistics as JSON: one object per `stats` topic, keyed by memcached's names.
//!
//! The names match the text protocol (`items:3:number`), so that users of `stats` recognise them. A
//! value is a JSON number only if every parser reads it as the same number; all other values are
//! strings.

use serde_json::{Map, Value};

use super::{Snapshot, Topic, render as render_topic};

/// The version of the admin port's JSON responses, reported as `schema`. It rises when a field is
/// removed or changes its meaning, not when one is added.
pub const SCHEMA: u32 = 1;

/// Topics of the object with their names. Sizes are omitted, since counting them means visiting
/// every item.
pub const TOPICS: [(&str, Topic); 7] = [
    ("general", Topic::General),
    ("settings", Topic::Settings),
    ("items", Topic::Items),
    ("slabs", Topic::Slabs),
    ("conns", Topic::Connections),
    ("cores", Topic::Cores),
    ("cluster", Topic::Cluster),
];

/// Renders some of [`TOPICS`].
pub fn render(topics: &[(&str, Topic)], snapshot: &Snapshot<'_>) -> Value {
    let object = |topic| {
        let mut fields = Map::new();
        render_topic(topic, snapshot, &mut |name, value| {
            let text = value.to_string();
            let number = text.parse().ok().filter(|_| is_number(&text));
            fields.insert(name.to_string(), number.map_or(Value::String(text), Value::Number));
        });
        fields
    };
    topics.iter().map(|&(name, topic)| (name, object(topic))).collect()
}

/// Whether `text` is a JSON number: digits, optionally a fraction, no leading zeros.
pub fn is_number(text: &str) -> bool {
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    digits(whole) && digits(fraction) && (whole == "0" || !whole.starts_with('0'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_json_reads_as_the_same_number_goes_unquoted() {
        for number in ["0", "7", "1700000000", "0.80", "12.000005"] {
            assert!(is_number(number), "{number}");
        }
        for other in ["", "-1", "007", "0.1.0", ".5", "5.", "1e9", "yes", "NULL", "0x7"] {
            assert!(!is_number(other), "{other}");
        }
    }
}
