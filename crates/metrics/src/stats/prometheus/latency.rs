//! Request latency as a Prometheus histogram with classic buckets.
//!
//! Only a fixed set of common commands have their own series. Rejected alternatives: series for
//! every command, since one client that tries all commands would create five thousand; and series
//! for the currently most called commands, since calls must never move from one counter to another.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Page, Seconds, label};
use crate::latency::LatencyHistogram;
use crate::stats::kind::Kind;
use crate::stats::latency::{by_command, loops};
use crate::stats::{CoreStats, Snapshot};

const NAME: &str = "ringlane_request_duration_seconds";
/// The commands that are not counted as `other`.
const COMMANDS: [&str; 8] = ["get", "gets", "mget", "mg", "set", "ms", "delete", "del"];
/// Upper bucket bounds in microseconds. They match the cores' buckets, so counts are exact.
const BOUNDS: [u64; 13] =
    [16, 32, 64, 128, 256, 512, 1024, 2048, 5120, 10_240, 25_600, 102_400, 1_048_576];

/// Upper bucket bounds for the event-loop histograms.
const LOOP_BOUNDS: [u64; 5] = [64, 256, 1024, 5120, 25_600];

/// Renders the histogram, and the counts of untimed and slow calls.
pub(super) fn render(snapshot: &Snapshot<'_>, page: &mut Page) {
    let mut series = BTreeMap::<_, LatencyHistogram>::new();
    for ((protocol, command), times) in by_command(snapshot.cores) {
        let command = COMMANDS.into_iter().find(|it| *it == command).unwrap_or("other");
        series.entry((protocol, command)).or_default().add(&times);
    }
    let help = "Time from the arrival of a request until its reply is passed to the kernel.";
    page.line(format_args!("# HELP {NAME} {help}"));
    page.line(format_args!("# TYPE {NAME} histogram"));
    for ((protocol, command), times) in series {
        let labels = format!("protocol=\"{protocol}\",command=\"{command}\"");
        histogram(NAME, &labels, &BOUNDS, &times, page);
    }
    let help = "Calls that were not timed because too many were in flight.";
    page.single("untimed_calls", Kind::Counter, help, snapshot.sum(|core| core.latency.untimed));
    let help = "Calls that reached the slow log threshold.";
    page.single("slow_calls", Kind::Counter, help, snapshot.sum(|core| core.latency.slow));
    render_loops(snapshot.cores, page);
}

/// Renders the times of the loops, of all cores together.
fn render_loops(cores: &[CoreStats], page: &mut Page) {
    for (name, help, times) in loops::histograms(cores) {
        let name = format!("ringlane_{name}_duration_seconds");
        page.line(format_args!("# HELP {name} {help}\n# TYPE {name} histogram"));
        histogram(&name, "", &LOOP_BOUNDS, &times, page);
    }
    let helps =
        ["Time that the cores were off their CPUs.", "Time that the cores polled for work."];
    for ((name, time), help) in loops::idle_times(cores).into_iter().zip(helps) {
        page.single(&format!("{name}_seconds"), Kind::Counter, help, Seconds(time));
    }
    let help = "Event-loop stalls: times that a core served no client for 2 ms or more.";
    let stalls = loops::stalls(cores).map(|(cause, count)| (label("cause", cause), count));
    page.family("stalls", Kind::Counter, help, stalls);
    if let Some((stall, _)) = loops::longest_stall(cores) {
        let time = Seconds(Duration::from_micros(stall.micros.into()));
        let help = "The longest stall, with its cause.";
        page.family(
            "longest_stall_seconds",
            Kind::Gauge,
            help,
            [(label("cause", stall.cause.name()), time)],
        );
    }
}

/// Renders the buckets, the sum and the count of one series, whose `labels` may be empty.
fn histogram(name: &str, labels: &str, bounds: &[u64], times: &LatencyHistogram, page: &mut Page) {
    let comma = if labels.is_empty() { "" } else { "," };
    for &bound in bounds {
        let seconds = bound as f64 / 1e6;
        let calls = times.calls_below(bound);
        page.line(format_args!("{name}_bucket{{{labels}{comma}le=\"{seconds}\"}} {calls}"));
    }
    let calls = times.calls();
    page.line(format_args!("{name}_bucket{{{labels}{comma}le=\"+Inf\"}} {calls}"));
    let labels = if labels.is_empty() { String::new() } else { format!("{{{labels}}}") };
    let sum = Seconds(Duration::from_micros(times.sum_micros()));
    page.line(format_args!("{name}_sum{labels} {sum}\n{name}_count{labels} {calls}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cores_tell_calls_on_both_sides_of_each_bound_apart() {
        for bound in BOUNDS {
            let mut times = LatencyHistogram::default();
            times.record(bound as u32 - 1, 1);
            times.record(bound as u32, 2);
            assert_eq!(times.calls_below(bound), 1, "{bound}");
        }
    }
}
