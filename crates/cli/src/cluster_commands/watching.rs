//! `ringlane cluster watch`: prints the cluster status periodically, with rates instead of totals.

use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use super::{Cluster, Target};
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
    let clear = if io::stdout().is_terminal() { CLEAR } else { "" };
    let mut text = before.0.members_table();
    loop {
        if io::stdout().write_all(format!("{clear}{text}\n").as_bytes()).is_err() {
            return Ok(String::new());
        }
        std::thread::sleep(every);
        text = match Cluster::ask(target.port()) {
            Ok(cluster) => {
                let now = Instant::now();
                let rates = rates(&before.0, &cluster, now.duration_since(before.1));
                before = (cluster, now);
                format!("{}\nper second: {rates}", before.0.members_table())
            }
            Err(CliError(error)) => format!("{error}\n"),
        };
    }
}

/// Formats the growth of each counter per second. The counters of a restarted node start again from
/// zero.
fn rates(before: &Cluster, now: &Cluster, span: Duration) -> String {
    let stat = |cluster: &Cluster, name: &str| cluster.stat(name).parse::<u64>().unwrap_or(0);
    let mut text = String::new();
    for (line, names) in RATES.into_iter().enumerate() {
        let indent = if line == 0 { "" } else { "            " };
        let rate = |name: &&str| {
            let grown = stat(now, name).saturating_sub(stat(before, name));
            format!("{name} {:.0}", grown as f64 / span.as_secs_f64())
        };
        let rates: Vec<String> = names.iter().map(rate).collect();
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
