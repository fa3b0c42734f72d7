//! Renders command latency for `stats latency`, the `/latency` endpoint and LATENCY HISTOGRAM.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

use super::{CoreStats, Emit, Snapshot};
use crate::latency::{LatencyHistogram, WINDOWS};
use ringlane_types::call::Arguments;
use ringlane_types::data::DataWriter;

pub(crate) mod loops;

/// The times of each command on all cores, by protocol and name in lower case.
pub(super) fn by_command(
    cores: &[CoreStats],
) -> BTreeMap<(&'static str, String), LatencyHistogram> {
    let mut by_id = BTreeMap::<_, LatencyHistogram>::new();
    for (command, times) in cores.iter().flat_map(|core| &core.latency.commands) {
        by_id.entry(command).or_default().add(times);
    }
    // Merge by name, because the quiet variants of a command have their own ids.
    let mut by_name = BTreeMap::<_, LatencyHistogram>::new();
    for (command, times) in by_id {
        by_name.entry((command.protocol(), command.name().to_lowercase())).or_default().add(&times);
    }
    by_name
}

/// The name of each window and its times on all cores.
fn by_window(cores: &[CoreStats]) -> impl Iterator<Item = (&'static str, LatencyHistogram)> {
    WINDOWS.into_iter().enumerate().map(|(window, (name, _))| {
        let mut sum = LatencyHistogram::default();
        cores.iter().for_each(|core| sum.add(&core.latency.windows[window]));
        (name, sum)
    })
}

/// The summary statistics of a histogram.
pub(super) fn stats(times: &LatencyHistogram) -> [(&'static str, u64); 7] {
    let calls = times.calls();
    [
        ("calls", calls),
        ("mean_us", times.sum_micros() / calls.max(1)),
        ("p50_us", times.percentile(500).into()),
        ("p90_us", times.percentile(900).into()),
        ("p99_us", times.percentile(990).into()),
        ("p999_us", times.percentile(999).into()),
        ("max_us", times.max_micros().into()),
    ]
}

/// Renders `stats latency`: `WINDOW:STATISTIC`, then `PROTOCOL:COMMAND:STATISTIC`.
pub(super) fn render(snapshot: &Snapshot<'_>, emit: Emit<'_>) {
    for (window, times) in by_window(snapshot.cores) {
        for (name, value) in stats(&times) {
            emit(format_args!("{window}:{name}"), format_args!("{value}"));
        }
    }
    for ((protocol, command), times) in by_command(snapshot.cores) {
        for (name, value) in stats(&times) {
            emit(format_args!("{protocol}:{command}:{name}"), format_args!("{value}"));
        }
    }
    let untimed = snapshot.sum(|core| core.latency.untimed);
    emit(format_args!("untimed_calls"), format_args!("{untimed}"));
    loops::render(snapshot.cores, emit);
}

/// The statistics of the last ten seconds, as JSON.
pub(super) fn shortest_window(snapshot: &Snapshot<'_>) -> Value {
    by_window(snapshot.cores).take(1).flat_map(|(_, times)| stats(&times)).collect()
}

/// Returns the contents of `stats latency` as JSON.
pub fn page(snapshot: &Snapshot<'_>) -> Value {
    let object = |times: &LatencyHistogram| -> Map<String, Value> {
        stats(times).into_iter().map(|(name, value)| (name.into(), value.into())).collect()
    };
    let windows =
        by_window(snapshot.cores).map(|(name, times)| (name.into(), object(&times).into()));
    let commands = by_command(snapshot.cores).into_iter().map(|((protocol, command), times)| {
        let mut fields = object(&times);
        fields.insert("protocol".into(), protocol.into());
        fields.insert("command".into(), command.into());
        fields
    });
    let mut page = json!({
        "windows": windows.collect::<Map<String, Value>>(),
        "commands": commands.collect::<Vec<_>>(),
        "untimed_calls": snapshot.sum(|core| core.latency.untimed),
    });
    page.as_object_mut().expect("made above").extend(loops::fields(snapshot.cores));
    page
}

/// The reply to LATENCY HISTOGRAM for the named Redis commands, or for all. As in Redis, a command
/// name includes its subcommands, and the buckets are the powers of two at which the count grows.
pub fn histograms(names: Arguments<'_>, cores: &[CoreStats]) -> Vec<u8> {
    let mut commands = by_command(cores);
    commands.retain(|(protocol, command), _| {
        let above = command.split('|').next().unwrap_or(command);
        let is_it = |name: &[u8]| {
            [command, above].iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes()))
        };
        *protocol == "redis" && (names.0.is_empty() || { names }.any(is_it))
    });
    let mut bytes = Vec::new();
    let mut reply = DataWriter(&mut bytes);
    reply.map(commands.len());
    for ((_, command), times) in commands {
        let bounds = (0..=u32::BITS).map(|power| 1u64 << power);
        let mut buckets: Vec<_> = bounds.map(|bound| (bound, times.calls_below(bound))).collect();
        buckets.dedup_by_key(|(_, calls)| *calls);
        buckets.retain(|(_, calls)| *calls > 0);
        reply.bytes(command.as_bytes());
        reply.map(2);
        reply.bytes(b"calls");
        reply.integer(times.calls() as i64);
        reply.bytes(b"histogram_usec");
        reply.map(buckets.len());
        for (bound, calls) in buckets {
            reply.integer(bound as i64);
            reply.integer(calls as i64);
        }
    }
    bytes
}
