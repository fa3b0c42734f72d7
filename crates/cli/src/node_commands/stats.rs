//! `ringlane stats`: fetches one statistics topic, and turns names such as `core:3:items` into
//! table rows.

use ringlane_metrics::stats::Topic;
use ringlane_metrics::stats::json::is_number;
use serde_json::{Value, json};

use super::{NodeArguments, Outcome};
use crate::CliError;
use crate::client::NodeClient;
use ringlane_config::values::{complaint, printable};

/// Fields that stay strings even if their value consists of digits.
const TEXT_FIELDS: [&str; 7] =
    ["key", "name", "user", "client_name", "zone", "node_id", "cluster_name"];

/// Names and values, in the node's order.
#[derive(Clone, Debug, Default)]
pub(super) struct Stats(pub Vec<(String, String)>);

impl Stats {
    pub(super) fn ask(node_client: &mut NodeClient<'_>, topic: &str) -> Result<Self, CliError> {
        node_client.stats(topic).map(Self)
    }

    /// The value of a name, or nothing.
    pub(super) fn text(&self, name: &str) -> &str {
        self.0.iter().find(|(known, _)| known == name).map_or("", |(_, value)| value)
    }

    /// The same as a number, or not a number.
    pub(super) fn number(&self, name: &str) -> f64 {
        self.text(name).parse().unwrap_or(f64::NAN)
    }

    /// An object for each `ROW` of the names `PREFIX ROW:FIELD`, with `ROW` as its field `label` if there is one.
    pub(super) fn rows(&self, prefix: &str, label: Option<&str>) -> Vec<Value> {
        let mut rows = Vec::<(&str, Value)>::new();
        for (name, value) in &self.0 {
            let cell = name.strip_prefix(prefix).and_then(|rest| rest.rsplit_once(':'));
            let Some((row, field)) = cell else { continue };
            if rows.last().is_none_or(|(last, _)| *last != row) {
                rows.push((
                    row,
                    label.map_or(json!({}), |label| json!({ label: typed(label, row) })),
                ));
            }
            rows.last_mut().expect("it has been added").1[field] = typed(field, value);
        }
        rows.into_iter().map(|(_, row)| row).collect()
    }
}

/// The value of a name as JSON: a number if it is one.
pub(super) fn typed(name: &str, value: &str) -> Value {
    let field = name.rsplit(':').next().unwrap_or(name);
    let is_number =
        !TEXT_FIELDS.contains(&field) && is_number(value.strip_prefix('-').unwrap_or(value));
    value.parse().ok().filter(|_| is_number).map_or_else(|| value.into(), Value::Number)
}

/// An object of a line of words `NAME=VALUE`.
pub(super) fn object_of_words(line: &str) -> Value {
    let words = line.split(' ').filter_map(|word| word.split_once('='));
    words.map(|(name, value)| (name, typed(name, value))).collect()
}

/// `ringlane stats`
pub(super) fn print(node: &NodeArguments, topic: &str) -> Outcome {
    // Some arguments of `stats`, such as `reset`, are commands.
    let is_topic = topic == "general"
        || topic.bytes().all(|byte| byte.is_ascii_alphabetic())
            && Topic::parse(topic.as_bytes())
                .is_some_and(|it| !matches!(it, Topic::Reset | Topic::DetailUsage));
    if !is_topic {
        let reason = "is not known: `ringlane stats --help` names some";
        return Err(CliError(complaint("the topic", topic, reason)).into());
    }
    let Stats(pairs) = Stats::ask(&mut node.node_client(), topic)?;
    let widest = pairs.iter().map(|(name, _)| name.len()).max().unwrap_or(0).min(64);
    let line = |(name, value): &(String, String)| printable(&format!("{name:widest$}  {value}"));
    let json = pairs.iter().map(|(name, value)| (name, typed(name, value))).collect();
    node.print(&json, &pairs.iter().map(line).collect::<Vec<_>>().join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_with_a_prefix_become_rows_and_a_key_of_digits_stays_text() {
        let pairs =
            [("hot:7:key", "12"), ("hot:7:rate", "0.5"), ("x:hot:1:key", "no"), ("hot:3:key", "b")];
        let stats = Stats(pairs.map(|(name, value)| (name.into(), value.into())).into());
        let rows = [json!({ "id": 7, "key": "12", "rate": 0.5 }), json!({ "id": 3, "key": "b" })];
        assert_eq!(stats.rows("hot:", Some("id")), rows);
        assert_eq!(
            object_of_words("a=-1 b name=7 c=x=y"),
            json!({ "a": -1, "name": "7", "c": "x=y" })
        );
    }
}
