//! `ringlane cluster hotkeys`: lists the most requested keys across all nodes.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::all_nodes::{self, Stats};
use super::{Target, quoted};
use crate::CliError;

/// A key as nodes show it, with its database.
type HotKey = (String, String);

/// Requests per second for one key by the node that clients asked.
type Rates = BTreeMap<String, f64>;

/// Asks all nodes and returns the text to print.
pub(super) fn inquire(target: &Target) -> Result<String, CliError> {
    let (cluster, reported) = all_nodes::ask(target, "hotkeys")?;
    let keys = merged(&reported);
    if target.json {
        return Ok(json(&keys));
    }
    let mut text = table(&keys);
    let alive = cluster.members.iter().filter(|(_, member)| member["state"] == "alive");
    let missing = alive.map(|(id, _)| id.as_str()).filter(|id| !reported.contains_key(*id));
    if let missing @ [_, ..] = &Vec::from_iter(missing)[..] {
        let _ = writeln!(
            text,
            "warning: the requests of {} are not counted: list the addresses of all nodes in --admin",
            missing.join(", ")
        );
    }
    Ok(text)
}

/// The hot keys of all nodes, the hottest first.
fn merged(reported: &BTreeMap<String, Stats>) -> Vec<(HotKey, Rates)> {
    let mut keys = BTreeMap::<HotKey, Rates>::new();
    for (node, stats) in reported {
        for number in 0.. {
            let value = |name| stats.get(&format!("hotkey:{number}:{name}"));
            let (Some(key), Some(database), Some(rate)) =
                (value("key"), value("database"), value("per_second"))
            else {
                break;
            };
            let rates = keys.entry((key.clone(), database.clone())).or_default();
            rates.insert(node.clone(), rate.parse().unwrap_or(0.0));
        }
    }
    let mut keys: Vec<_> = keys.into_iter().collect();
    keys.sort_by(|(_, a), (_, b)| total(b).total_cmp(&total(a)));
    keys
}

fn total(rates: &Rates) -> f64 {
    rates.values().sum()
}

fn table(keys: &[(HotKey, Rates)]) -> String {
    if keys.is_empty() {
        return "no key is hot\n".into();
    }
    let widest = keys.iter().map(|((key, _), _)| key.len()).max().unwrap_or(0).max(3);
    let mut text = format!("{:widest$}  database  per second  through\n", "key");
    for ((key, database), rates) in keys {
        let by_node: Vec<String> =
            rates.iter().map(|(node, rate)| format!("{node} {rate:.0}")).collect();
        let (total, by_node) = (total(rates), by_node.join(", "));
        let _ = writeln!(text, "{key:widest$}  {database:>8}  {total:>10.0}  {by_node}");
    }
    text
}

fn json(keys: &[(HotKey, Rates)]) -> String {
    let row = |((key, database), rates): &(HotKey, Rates)| {
        let by_node: Vec<String> =
            rates.iter().map(|(node, rate)| format!("{}:{rate:.1}", quoted(node))).collect();
        format!(
            "{{\"key\":{},\"database\":{database},\"per_second\":{:.1},\"through\":{{{}}}}}",
            quoted(key),
            total(rates),
            by_node.join(",")
        )
    };
    format!("[{}]\n", keys.iter().map(row).collect::<Vec<_>>().join(",\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(keys: &[(&str, &str)]) -> Stats {
        let lines = keys.iter().enumerate().flat_map(|(number, (key, rate))| {
            [("key", *key), ("database", "0"), ("per_second", *rate)]
                .map(|(name, value)| (format!("hotkey:{number}:{name}"), value.to_owned()))
        });
        lines.collect()
    }

    #[test]
    fn rates_of_all_nodes_add_up_and_the_hottest_comes_first() {
        let reported = BTreeMap::from([
            ("n1".to_owned(), node(&[("a", "70.0"), ("b", "50.5")])),
            ("n2".to_owned(), node(&[("b", "30.0")])),
            ("n3".to_owned(), node(&[])),
        ]);
        let keys = merged(&reported);
        let text = table(&keys);
        let lines: Vec<&str> = text.lines().skip(1).collect();
        assert!(lines[0].starts_with("b ") && lines[0].ends_with(" n1 50, n2 30"), "{text}");
        assert!(lines[1].starts_with("a ") && lines[1].ends_with(" 70  n1 70"), "{text}");
        let first = "[{\"key\":\"b\",\"database\":0,\"per_second\":80.5,";
        assert!(json(&keys).starts_with(first), "{}", json(&keys));
        assert_eq!((&*table(&[]), &*json(&[])), ("no key is hot\n", "[]\n"));
    }
}
