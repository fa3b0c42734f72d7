//! Event-loop timings, aggregated over all cores, for `stats latency` and the `/latency` endpoint.

use std::time::Duration;

use serde_json::{Map, Value, json};

use super::stats;
use crate::latency::{LatencyHistogram, LoopReport, Stall, StallCause};
use crate::stats::{CoreStats, Emit};

type Times = fn(&LoopReport) -> &LatencyHistogram;

/// Name, help text and getter of each histogram.
const HISTOGRAMS: [(&str, &str, Times); 4] = [
    ("turn", "Duration of event-loop iterations.", |it| &it.turns),
    ("loop_lag", "Delay between a timer's due time and its execution.", |it| &it.lag),
    ("mesh_queue", "Time that a sample of messages waited for another core.", |it| &it.mesh_queue),
    ("link_queue", "Time that a sample of frames waited to be sent to another node.", |it| {
        &it.link_queue
    }),
];

/// Returns each histogram's name, help text and sum over all cores.
pub(crate) fn histograms(
    cores: &[CoreStats],
) -> impl Iterator<Item = (&'static str, &'static str, LatencyHistogram)> {
    HISTOGRAMS.into_iter().map(|(name, meaning, times)| {
        let mut sum = LatencyHistogram::default();
        cores.iter().for_each(|core| sum.add(times(&core.loop_times)));
        (name, meaning, sum)
    })
}

/// Time off the CPU, and time spent polling for work.
pub(crate) fn idle_times(cores: &[CoreStats]) -> [(&'static str, Duration); 2] {
    let asleep = cores.iter().map(|core| core.idle.saturating_sub(core.polled)).sum();
    [("asleep", asleep), ("polling", cores.iter().map(|core| core.polled).sum())]
}

/// The name of each cause, and the number of its stalls.
pub(crate) fn stalls(cores: &[CoreStats]) -> impl Iterator<Item = (&'static str, u64)> {
    let count = move |cause: StallCause| {
        cores.iter().map(|core| core.loop_times.stalls[cause as usize]).sum()
    };
    StallCause::ALL.into_iter().map(move |cause| (cause.name(), count(cause)))
}

/// The longest stall, and its core.
pub(crate) fn longest_stall(cores: &[CoreStats]) -> Option<(Stall, usize)> {
    let longest =
        cores.iter().zip(0..).filter_map(|(it, core)| Some((it.loop_times.longest?, core)));
    longest.max_by_key(|(stall, _)| stall.micros)
}

/// All event-loop statistics by name. Each is a number or an object of numbers.
pub(crate) fn fields(cores: &[CoreStats]) -> Map<String, Value> {
    let mut fields = Map::new();
    for (name, _, times) in histograms(cores) {
        let stats = stats(&times).map(|(name, value)| (name.replace("calls", "count"), value));
        fields.insert(name.into(), stats.into_iter().collect());
    }
    for (name, time) in idle_times(cores) {
        fields.insert(format!("{name}_us"), (time.as_micros() as u64).into());
    }
    fields.insert("stalls".into(), stalls(cores).collect());
    let longest = longest_stall(cores).map(|(Stall { micros, cause, at }, core)| {
        json!({ "us": micros, "cause": cause.name(), "core": core, "time": at.as_secs() })
    });
    fields.insert("longest_stall".into(), longest.into());
    fields
}

/// Renders `fields` as `NAME` and `NAME:STATISTIC` lines.
pub(crate) fn render(cores: &[CoreStats], emit: Emit<'_>) {
    for (name, field) in fields(cores) {
        if field.is_number() {
            emit(format_args!("{name}"), format_args!("{field}"));
        }
        for (stat, value) in field.as_object().into_iter().flatten() {
            let value = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
            emit(format_args!("{name}:{stat}"), format_args!("{value}"));
        }
    }
}
