//! `ringlane cluster watch`: prints the cluster status periodically, with rates instead of totals.

use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use super::{Cluster, Target, quoted};
use crate::CliError;

/// Clears a terminal and goes to its top.
const CLEAR: &str = "\x1b[2J\x1b[H";

/// Counters shown per second, a line for each group.
const RATES: [&[&str]; 3] = [
    &["coordinated", "forwarded", "served", "hedged"],
    &["quorum_failures", "uncertain", "busy", "read_repairs"],
    &["link_bytes_sent", "link_bytes_received", "filled_bytes", "handed_bytes"],
];

/// Prints the status until standard output is closed. A node that stops responding is polled again.
pub(super) fn watch(target: &Target, every: Duration) -> Result<String, CliError> {
    let mut before = (Cluster::ask(target.port())?, Instant::now());
    let clear = if io::stdout().is_terminal() && !target.json { CLEAR } else { "" };
    let mut text = if target.json { json(&before.0, None) } else { before.0.members_table() };
    loop {
        if io::stdout().write_all(format!("{clear}{text}\n").as_bytes()).is_err() {
            return Ok(String::new());
        }
        std::thread::sleep(every);
        text = match Cluster::ask(target.port()) {
            Ok(cluster) => {
                let now = Instant::now();
                let (earlier, span) = (&before.0, now.duration_since(before.1));
                let text = match target.json {
                    true => json(&cluster, Some(&|name| rate(earlier, &cluster, span, name))),
                    false => {
                        let rates = rates(earlier, &cluster, span);
                        format!("{}\nper second: {rates}", cluster.members_table())
                    }
                };
                before = (cluster, now);
                text
            }
            Err(CliError(error)) if target.json => format!("{{\"error\":{}}}", quoted(&error)),
            Err(CliError(error)) => format!("{error}\n"),
        };
    }
}

/// The object of `cluster status --json`, with the rates as `per_second`. That is null at first.
fn json(cluster: &Cluster, rate: Option<&dyn Fn(&str) -> f64>) -> String {
    let rates = rate.map_or("null".into(), |rate| {
        let field = |name: &&str| format!("{}:{:.1}", quoted(name), rate(name));
        format!("{{{}}}", Vec::from_iter(RATES.into_iter().flatten().map(field)).join(","))
    });
    let status = cluster.json();
    let fields = status.trim_end().strip_suffix('}').expect("the status is an object");
    format!("{fields},\"per_second\":{rates}}}")
}

/// The growth of a counter per second. The counters of a restarted node start again from zero.
fn rate(before: &Cluster, now: &Cluster, span: Duration, name: &str) -> f64 {
    let stat = |cluster: &Cluster| cluster.stat(name).parse::<u64>().unwrap_or(0);
    stat(now).saturating_sub(stat(before)) as f64 / span.as_secs_f64()
}

/// Formats the rate of each counter.
fn rates(before: &Cluster, now: &Cluster, span: Duration) -> String {
    let mut text = String::new();
    for (line, names) in RATES.into_iter().enumerate() {
        let indent = if line == 0 { "" } else { "            " };
        let shown = |name: &&str| format!("{name} {:.0}", rate(before, now, span, name));
        let rates: Vec<String> = names.iter().map(shown).collect();
        let _ = writeln!(text, "{indent}{}", rates.join(", "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_differences_over_time() {
        let cluster = |forwarded: u64| Cluster {
            stats: vec![("forwarded".into(), forwarded.to_string())],
            members: Default::default(),
        };
        let text = rates(&cluster(100), &cluster(400), Duration::from_secs(2));
        assert!(text.starts_with("coordinated 0, forwarded 150, served 0, "), "{text}");
        let restarted = rates(&cluster(400), &cluster(10), Duration::from_secs(1));
        assert!(restarted.contains("forwarded 0,"), "{restarted}");
    }
}
