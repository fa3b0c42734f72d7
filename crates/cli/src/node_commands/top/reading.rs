//! Polls a node for `ringlane top`, and computes rates between two polls.

use serde::Serialize;

use crate::CliError;
use crate::client::NodeClient;
use crate::node_commands::reports;
use crate::node_commands::stats::Stats;
use crate::node_commands::table::Table;
use crate::node_commands::units::{bytes, count, percent};

/// A view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tab {
    Overview,
    Latency,
    SlowLog,
    Memory,
    HotKeys,
    BigKeys,
    Clients,
    Cluster,
}

/// The views in their order, with names that fit 80 columns together.
pub(super) const TABS: [(Tab, &str); 8] = [
    (Tab::Overview, "Overview"),
    (Tab::Latency, "Latency"),
    (Tab::SlowLog, "Slow"),
    (Tab::Memory, "Memory"),
    (Tab::HotKeys, "Hot"),
    (Tab::BigKeys, "Big"),
    (Tab::Clients, "Clients"),
    (Tab::Cluster, "Cluster"),
];

/// What a view other than the overview shows: some sentences above a table.
#[derive(Clone, Debug)]
pub(super) struct Sheet {
    pub about: Vec<String>,
    /// The table, with its headings first.
    pub lines: Vec<String>,
}

/// The results of one poll.
pub(super) struct Reading {
    /// None between the usual times, so that the plots keep their pace.
    pub counters: Option<Counters>,
    pub tab: Tab,
    /// None if what is shown stays. A user may have the right to some views only.
    pub sheet: Option<Result<Sheet, CliError>>,
}

impl Reading {
    pub(super) fn ask(
        node_client: &mut NodeClient<'_>,
        tab: Tab,
        is_due: bool,
    ) -> Result<Self, CliError> {
        let counters = is_due.then(|| Counters::ask(node_client)).transpose()?;
        // The node walks over all its keys for them: only when the view is chosen.
        let is_kept = is_due && tab == Tab::BigKeys;
        Ok(Self {
            counters,
            tab,
            sheet: if is_kept { None } else { sheet(node_client, tab).transpose() },
        })
    }
}

fn sheet(node_client: &mut NodeClient<'_>, tab: Tab) -> Result<Option<Sheet>, CliError> {
    let plain = |about: &str, table: Table| (vec![about.to_owned()], table);
    let (about, table) = match tab {
        Tab::Overview => return Ok(None),
        Tab::Latency => plain(
            "Time from request arrival to reply: recent windows, then totals by command.",
            reports::latency(node_client)?,
        ),
        Tab::SlowLog => plain("Slow calls, newest first.", reports::slow_log(node_client)?),
        Tab::Memory => {
            (memory(&Stats::ask(node_client, "memory")?), reports::classes(node_client)?)
        }
        Tab::HotKeys => plain(
            "The keys that this node's clients request most.",
            reports::hot_keys(node_client)?,
        ),
        Tab::BigKeys => plain(
            "The largest keys of each type when this view was opened; press 6 to rescan.",
            reports::big_keys(node_client)?,
        ),
        Tab::Clients => {
            plain("Connections, most recently active first.", reports::clients(node_client)?)
        }
        Tab::Cluster => {
            Stats::ask(node_client, "cluster").map(|it| (cluster(&it), reports::members(&it)))?
        }
    };
    Ok(Some(Sheet { about, lines: table.lines() }))
}

fn memory(stats: &Stats) -> Vec<String> {
    let [limit, items, slack, chunks, index, unassigned, resident, connections] =
        ["limit", "item", "slack", "free_chunk", "index", "unassigned", "resident", "connection"]
            .map(|name| bytes(stats.number(&format!("{name}_bytes"))));
    let types = stats.rows("types:", Some("type"));
    let types = types.iter().filter(|it| it["items"] != 0).filter_map(|it| {
        Some(format!("{} {}", it["type"].as_str()?, bytes(it["bytes"].as_f64()?)))
    });
    let types = types.collect::<Vec<_>>().join(", ");
    let mut lines = vec![
        format!(
            "Of {limit}: items {items}, slack in chunks {slack}, free chunks {chunks}, index {index}, unassigned {unassigned}."
        ),
        format!("The process has {resident} of RAM; connections hold {connections}."),
    ];
    lines.extend((!types.is_empty()).then(|| format!("By type: {types}.")));
    let advice = stats.0.iter().filter(|(name, _)| name.starts_with("advice:"));
    lines.extend(advice.map(|(_, sentence)| sentence.clone()));
    lines
}

/// Sentences about the set-up, each after a space. Earlier releases do not name it.
fn set_up(stats: &Stats) -> String {
    let mut text = String::new();
    for (name, label) in [("set_up", "Set-up"), ("leader", "Leader"), ("keys", "Keys")] {
        if !stats.text(name).is_empty() {
            text += &format!(" {label}: {}.", stats.text(name));
        }
    }
    text
}

fn cluster(stats: &Stats) -> Vec<String> {
    if stats.text("cluster_enabled") != "1" {
        return vec![set_up(stats).trim_start().into()];
    }
    let [name, node, epoch, replicas, write, read, awaits] =
        ["cluster_name", "node_id", "epoch", "replicas", "write_quorum", "read_quorum", "awaits"]
            .map(|name| stats.text(name));
    let [failures, hints, repairs] =
        ["quorum_failures", "hints", "read_repairs"].map(|name| count(stats.number(name)));
    let [filled, handed] = ["filled_bytes", "handed_bytes"].map(|name| bytes(stats.number(name)));
    let arriving = percent(stats.number("arriving_share"));
    let mut lines = vec![
        format!("Cluster {name} at epoch {epoch}, as {node} sees it.{}", set_up(stats)),
        format!("{replicas} replicas, write quorum {write}, read quorum {read}."),
        format!("{failures} quorum failures, {hints} hints waiting, {repairs} read repairs."),
        format!(
            "{filled} copied here, {handed} handed over, {arriving} of the ring still arriving."
        ),
    ];
    lines.extend((!awaits.is_empty()).then(|| format!("Unavailable: {awaits}.")));
    lines
}

/// What a node has counted up to one moment.
#[derive(Clone, Debug, Default)]
pub(super) struct Counters {
    pub general: Stats,
    pub cores: Stats,
    pub latency: Stats,
    pub cluster: Stats,
}

/// What a node has done between two moments. What cannot be known is not a number, and null in JSON.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Sample {
    pub time: u64,
    /// The state of the node or its cluster, and its line in `cluster status`.
    pub state: String,
    pub summary: String,
    pub requests_per_second: f64,
    pub gets_per_second: f64,
    pub sets_per_second: f64,
    pub evictions_per_second: f64,
    pub received_bytes_per_second: f64,
    pub sent_bytes_per_second: f64,
    pub hit_ratio: f64,
    /// These three are of the last ten seconds.
    pub p50_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
    /// The share of the time that each core has worked.
    pub busy: Vec<f64>,
    pub items: u64,
    pub bytes: u64,
    pub limit_bytes: u64,
    pub connections: u64,
}

impl Counters {
    pub(super) fn ask(node_client: &mut NodeClient<'_>) -> Result<Self, CliError> {
        let mut ask = |topic| Stats::ask(node_client, topic);
        Ok(Self {
            general: ask("general")?,
            cores: ask("cores")?,
            latency: ask("latency")?,
            cluster: ask("cluster")?,
        })
    }

    pub(super) fn of_cores(&self, name: &str) -> Vec<f64> {
        let of_core =
            self.cores.0.iter().filter(|(known, _)| known.rsplit(':').next() == Some(name));
        of_core.map(|(_, value)| value.parse().unwrap_or(f64::NAN)).collect()
    }

    /// The node's own clock, which the network's delays do not disturb.
    fn seconds(&self) -> f64 {
        (self.cores.number("core:0:busy_us") + self.cores.number("core:0:idle_us")) / 1e6
    }

    /// Counters that have fallen, by a restart or a reset, give no rate.
    pub(super) fn since(&self, before: &Self) -> Sample {
        let seconds = self.seconds() - before.seconds();
        let between = |earlier: f64, later: f64| match seconds > 0.0 && later >= earlier {
            true => (later - earlier) / seconds,
            false => f64::NAN,
        };
        let rate = |name| between(before.general.number(name), self.general.number(name));
        let [earlier, later] = [before, self].map(|it| it.of_cores("requests").iter().sum());
        let busy = before.of_cores("busy_us").into_iter().zip(self.of_cores("busy_us"));
        let has_calls = self.latency.number("10s:calls") > 0.0;
        let micros = |name| if has_calls { self.latency.number(name) } else { f64::NAN };
        let whole = |name| self.general.number(name) as u64;
        Sample {
            time: whole("time"),
            state: self.cluster.text("state").into(),
            summary: self.cluster.text("summary").into(),
            requests_per_second: between(earlier, later),
            gets_per_second: rate("cmd_get"),
            sets_per_second: rate("cmd_set"),
            evictions_per_second: rate("evictions"),
            received_bytes_per_second: rate("bytes_read"),
            sent_bytes_per_second: rate("bytes_written"),
            hit_ratio: rate("get_hits") / (rate("get_hits") + rate("get_misses")),
            p50_us: micros("10s:p50_us"),
            p99_us: micros("10s:p99_us"),
            p999_us: micros("10s:p999_us"),
            busy: busy
                .map(|(earlier, later)| (between(earlier, later) / 1e6).clamp(0.0, 1.0))
                .collect(),
            items: whole("curr_items"),
            bytes: whole("bytes"),
            limit_bytes: whole("limit_maxbytes"),
            connections: whole("curr_connections"),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A node of two cores that has had 300 hits and 100 misses in each of so many seconds.
    pub(in super::super) fn after(seconds: u64) -> Counters {
        let grown = |pairs: &[(&str, u64)]| {
            Stats(
                pairs
                    .iter()
                    .map(|(name, rate)| ((*name).into(), (rate * seconds).to_string()))
                    .collect(),
            )
        };
        let general = grown(&[("cmd_get", 400), ("get_hits", 300), ("get_misses", 100)]);
        let cores = grown(&[
            ("core:0:requests", 150),
            ("core:0:busy_us", 250_000),
            ("core:0:idle_us", 750_000),
            ("core:1:requests", 250),
            ("core:1:busy_us", 500_000),
        ]);
        Counters { general, cores, ..Counters::default() }
    }

    #[test]
    fn rates_are_differences_over_the_nodes_time_and_a_restart_gives_none() {
        let sample = after(12).since(&after(10));
        assert_eq!((sample.requests_per_second, sample.gets_per_second), (400.0, 400.0));
        assert_eq!((sample.hit_ratio, sample.busy), (0.75, vec![0.25, 0.5]));
        let restarted = after(1).since(&after(10));
        assert!(restarted.requests_per_second.is_nan() && restarted.busy[0].is_nan());
    }
}
