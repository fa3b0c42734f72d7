//! `ringlane cluster distribution`: shows how evenly keys, replicas and items are spread over the
//! nodes.
//!
//! Imbalance has three sources: the points on the ring, the keys that clients choose, and the items
//! that nodes have evicted or not yet copied. The report therefore shows each node's share of the
//! ring next to the data that the node holds.

use std::collections::BTreeMap;
use std::fmt::Write;

use ringlane_metrics::stats::distribution::{self, RingShare};
use ringlane_ring::{Ring, RingNode};

use super::all_nodes::{self, Stats};
use super::{Target, quoted};
use crate::CliError;

/// What a node holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Held {
    items: u64,
    bytes: u64,
}

impl Held {
    fn of(stats: &Stats) -> Self {
        let stat = |name| stats.get(name).and_then(|value| value.parse().ok()).unwrap_or(0);
        Self { items: stat("curr_items"), bytes: stat("bytes") }
    }
}

/// One node's part.
#[derive(Debug)]
struct Part {
    id: String,
    weight: u32,
    /// Its share of the weight.
    fair: f64,
    /// The share of the keys of which it is the first replica.
    first: f64,
    /// The share of all copies that it is to hold.
    copies: f64,
    /// `None` if it did not say.
    held: Option<Held>,
}

/// Asks all nodes and returns the text to print.
pub(super) fn inquire(target: &Target) -> Result<String, CliError> {
    let (cluster, reported) = all_nodes::ask(target, "general")?;
    let ring = cluster.ring()?;
    let held = reported.iter().map(|(id, stats)| (id.clone(), Held::of(stats))).collect();
    let parts = parts(&ring, &held);
    Ok(if target.json { json(&parts) } else { table(&parts) })
}

fn parts(ring: &Ring, held: &BTreeMap<String, Held>) -> Vec<Part> {
    let part = |(node, RingShare { fair, first, copies }): (&RingNode, _)| Part {
        id: node.id.to_string(),
        weight: node.weight,
        fair,
        first,
        copies,
        held: held.get(&*node.id).copied(),
    };
    ring.nodes().iter().zip(distribution::shares(ring)).map(part).collect()
}

/// The share of all items that `part` holds, if all nodes have said what they hold.
fn items_share(part: &Part, parts: &[Part]) -> Option<f64> {
    let all: Option<u64> = parts.iter().map(|part| Some(part.held?.items)).sum();
    let all = all.filter(|items| *items > 0)?;
    Some(part.held?.items as f64 / all as f64)
}

/// By how much shares deviate from what was expected, in percent: the standard deviation of their ratio.
fn deviation(pairs: impl Iterator<Item = (f64, f64)>) -> f64 {
    let squares: Vec<f64> = pairs.map(|(share, fair)| (share / fair - 1.0).powi(2)).collect();
    100.0 * (squares.iter().sum::<f64>() / squares.len() as f64).sqrt()
}

fn table(parts: &[Part]) -> String {
    let widest = parts.iter().map(|part| part.id.len()).max().unwrap_or(0).max(4);
    let mut text = String::new();
    let _ = writeln!(
        text,
        "{:widest$}  {:>6}  {:>6}  {:>6}  {:>6}  {:>12}  {:>6}  {:>11}",
        "node", "weight", "fair", "keys", "copies", "items", "held", "MiB"
    );
    for part in parts {
        let percent = |share: f64| format!("{:.1}%", 100.0 * share);
        let (items, mebibytes) = match part.held {
            Some(held) => {
                (held.items.to_string(), format!("{:.1}", held.bytes as f64 / f64::from(1 << 20)))
            }
            None => ("unknown".into(), "-".into()),
        };
        let held = items_share(part, parts).map_or("-".into(), percent);
        let _ = writeln!(
            text,
            "{:widest$}  {:>6}  {:>6}  {:>6}  {:>6}  {items:>12}  {held:>6}  {mebibytes:>11}",
            part.id,
            part.weight,
            percent(part.fair),
            percent(part.first),
            percent(part.copies),
        );
    }
    let keys = deviation(parts.iter().map(|part| (part.first, part.fair)));
    let _ = writeln!(text, "\nkeys deviate from fair shares by {keys:.1} % (standard deviation)");
    let items: Option<Vec<_>> =
        parts.iter().map(|part| Some((items_share(part, parts)?, part.copies))).collect();
    if let Some(items) = items {
        let items = deviation(items.into_iter());
        let _ = writeln!(text, "items deviate from the expected replica shares by {items:.1} %");
    }
    text
}

fn json(parts: &[Part]) -> String {
    let row = |part: &Part| {
        let Part { id, weight, fair, first, copies, held } = part;
        let held =
            held.map(|Held { items, bytes }| format!(",\"items\":{items},\"bytes\":{bytes}"));
        format!(
            "{{\"id\":{},\"weight\":{weight},\"fair\":{fair:.4},\"keys\":{first:.4},\"copies\":{copies:.4}{}}}",
            quoted(id),
            held.unwrap_or_default()
        )
    };
    format!("[{}]\n", parts.iter().map(row).collect::<Vec<_>>().join(",\n"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_ring::RingParameters;

    fn spread(replicas: u8, items: &[u64]) -> Vec<Part> {
        let parameters = RingParameters { replicas, ..RingParameters::default() };
        let node = |(id, weight): (&str, u32)| RingNode::new(id, weight);
        let nodes = [("a", 1), ("b", 1), ("c", 2)].map(node);
        let held = |(id, items): (&str, &u64)| (id.to_owned(), Held { items: *items, bytes: 0 });
        let held = ["a", "b", "c"].into_iter().zip(items).map(held).collect();
        parts(&Ring::new(1, parameters, nodes).expect("a ring"), &held)
    }

    #[test]
    fn shares_follow_the_weights_and_copies_are_on_nodes_of_their_own() {
        let one = spread(1, &[]);
        assert!(one.iter().all(|part| (part.first / part.fair - 1.0).abs() < 0.3), "{one:?}");
        assert!(one.iter().all(|part| part.first.to_bits() == part.copies.to_bits()), "{one:?}");
        let all = spread(3, &[]);
        assert!(all.iter().all(|part| (part.copies - 1.0 / 3.0).abs() < 1e-9), "{all:?}");
        assert_eq!(all.iter().map(|part| part.fair).collect::<Vec<_>>(), [0.25, 0.25, 0.5]);
    }

    #[test]
    fn what_nodes_hold_is_compared_when_all_have_said_it() {
        let known = spread(3, &[100, 100, 400]);
        assert_eq!(items_share(&known[2], &known), Some(400.0 / 600.0));
        // Half, half and twice of what it should be.
        assert!(table(&known).contains("replica shares by 70.7 %\n"), "{}", table(&known));
        assert!(json(&known).contains("\"copies\":0.3333,\"items\":400,\"bytes\":0}]\n"));
        let unknown = table(&spread(3, &[100, 100]));
        assert!(unknown.contains(" unknown ") && !unknown.contains("replica shares"), "{unknown}");
        assert!(!table(&spread(3, &[0, 0, 0])).contains("NaN"));
    }

    #[test]
    fn a_deviation_is_relative() {
        assert_eq!(deviation([(0.55, 0.5), (0.45, 0.5)].into_iter()).round(), 10.0);
    }
}
