//! Request latency as a Prometheus histogram with classic buckets.
//!
//! Only a fixed set of common commands have their own series. Rejected alternatives: series for
//! every command, since one client that tries all commands would create five thousand; and series
//! for the currently most called commands, since calls must never move from one counter to another.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Page, Seconds};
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
        for bound in BOUNDS {
            let (seconds, calls) = (bound as f64 / 1e6, times.calls_below(bound));
            page.line(format_args!("{NAME}_bucket{{{labels},le=\"{seconds}\"}} {calls}"));
        }
        let (calls, sum) = (times.calls(), Seconds(Duration::from_micros(times.sum_micros())));
        page.line(format_args!("{NAME}_bucket{{{labels},le=\"+Inf\"}} {calls}"));
        page.line(format_args!("{NAME}_sum{{{labels}}} {sum}"));
        page.line(format_args!("{NAME}_count{{{labels}}} {calls}"));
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
        for bound in LOOP_BOUNDS {
            let (seconds, count) = (bound as f64 / 1e6, times.calls_below(bound));
            page.line(format_args!("{name}_bucket{{le=\"{seconds}\"}} {count}"));
        }
        let (count, sum) = (times.calls(), Seconds(Duration::from_micros(times.sum_micros())));
        page.line(format_args!("{name}_bucket{{le=\"+Inf\"}} {count}"));
        page.line(format_args!("{name}_sum {sum}\n{name}_count {count}"));
    }
    let helps =
        ["Time that the cores were off their CPUs.", "Time that the cores polled for work."];
    for ((name, time), help) in loops::idle_times(cores).into_iter().zip(helps) {
        page.single(&format!("{name}_seconds"), Kind::Counter, help, Seconds(time));
    }
    page.family(
        "stalls",
        Kind::Counter,
        "Event-loop stalls: times that a core served no client for 2 ms or more.",
    );
    for (cause, count) in loops::stalls(cores) {
        page.line(format_args!("ringlane_stalls_total{{cause=\"{cause}\"}} {count}"));
    }
    if let Some((stall, _)) = loops::longest_stall(cores) {
        page.family("longest_stall_seconds", Kind::Gauge, "The longest stall, with its cause.");
        let (cause, time) = (stall.cause.name(), Duration::from_micros(stall.micros.into()));
        page.line(format_args!(
            "ringlane_longest_stall_seconds{{cause=\"{cause}\"}} {}",
            Seconds(time)
        ));
    }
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
