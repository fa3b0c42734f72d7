//! `stats rates` and the `/rates` endpoint: hit ratio by protocol and errors by code, both recent
//! and in total.
//!
//! Each core records its counters once a second, and a window is the difference from an earlier
//! record. The windows therefore add no cost to requests.

use std::collections::VecDeque;

use serde_json::{Map, Value, json};

use super::Snapshot;
use super::tree::ratio;
use crate::latency::WINDOWS;
use ringlane_protocol::command_stats::{CommandStats, ERROR_CODES, Outcomes, PROTOCOLS, Reads};

/// The outcomes of each of [`WINDOWS`], with the seconds that it covers: fewer, if counting began later.
pub type RecentOutcomes = [(Outcomes, u64); WINDOWS.len()];

/// A core's outcome counters over the last minutes.
#[derive(Debug)]
pub struct OutcomeHistory {
    /// When counting began, in Unix seconds.
    begun: u64,
    /// The last second that was sampled.
    looked: u64,
    /// The counters at the start of each second that followed a change, covering the longest window
    /// plus one sample.
    notes: VecDeque<(u64, Outcomes)>,
}

impl OutcomeHistory {
    /// Creates a history whose counters are zero at `second`.
    pub fn new(second: u64) -> Self {
        Self { begun: second, looked: second, notes: VecDeque::new() }
    }

    /// Samples the counters if a new second has begun.
    pub fn record(&mut self, second: u64, commands: &CommandStats) {
        if second <= self.looked {
            return;
        }
        self.looked = second;
        let outcomes = commands.outcomes();
        if self.notes.back().is_none_or(|(_, last)| *last != outcomes) {
            self.notes.push_back((second, outcomes));
        }
        let longest = WINDOWS[WINDOWS.len() - 1].1;
        while self.notes.get(1).is_some_and(|(recorded, _)| recorded + longest <= second) {
            self.notes.pop_front();
        }
    }

    /// The former name of [`Self::record`].
    #[deprecated = "use `record`"]
    pub fn note(&mut self, second: u64, commands: &CommandStats) {
        self.record(second, commands);
    }

    /// Moves the history back with a clock that was set back by `seconds`.
    pub fn rewind(&mut self, seconds: u64) {
        let recorded = self.notes.iter_mut().map(|(second, _)| second);
        for second in recorded.chain([&mut self.begun, &mut self.looked]) {
            *second = second.saturating_sub(seconds);
        }
    }

    /// The windows that end now.
    pub fn recent(&self, second: u64, commands: &CommandStats) -> RecentOutcomes {
        let now = commands.outcomes();
        WINDOWS.map(|(_, length)| {
            let older = self.notes.partition_point(|(recorded, _)| recorded + length <= second);
            let then = older.checked_sub(1).map(|last| self.notes[last].1).unwrap_or_default();
            (now.since(&then), second.saturating_sub(self.begun).clamp(1, length))
        })
    }
}

/// The report: each window, and `total` for all since the statistics were reset.
pub fn report(snapshot: &Snapshot<'_>) -> Value {
    let mut report = json!({ "total": window(&snapshot.commands().outcomes(), None) });
    for (number, (name, _)) in WINDOWS.into_iter().enumerate() {
        let (mut sum, mut seconds) = (Outcomes::default(), 0);
        for (outcomes, covered) in snapshot.cores.iter().map(|core| &core.recent[number]) {
            sum.add(outcomes);
            seconds = seconds.max(*covered);
        }
        report[name] = window(&sum, Some(seconds));
    }
    report
}

fn window(outcomes: &Outcomes, seconds: Option<u64>) -> Value {
    let errors = |count: u64| json!({ "count": count, "per_second": seconds.and_then(|seconds| ratio(count, seconds)) });
    let reads = |Reads { keys, misses }: Reads| {
        // A read that was pending at the window's start contributes only its miss.
        json!({ "reads": keys, "misses": misses, "hit_ratio": ratio(keys.saturating_sub(misses), keys) })
    };
    let protocols = PROTOCOLS.into_iter().zip(outcomes.reads).filter(|(_, it)| it.keys > 0);
    let codes = ERROR_CODES.into_iter().zip(outcomes.errors).filter(|(_, count)| *count > 0);
    let mut window = reads(Reads {
        keys: outcomes.reads.iter().map(|it| it.keys).sum(),
        misses: outcomes.reads.iter().map(|it| it.misses).sum(),
    });
    window["seconds"] = seconds.into();
    window["commands"] = outcomes.commands.into();
    window["errors"] = errors(outcomes.errors.iter().sum());
    window["protocols"] =
        Map::from_iter(protocols.map(|(name, it)| (name.into(), reads(it)))).into();
    window["codes"] =
        Map::from_iter(codes.map(|(code, count)| (code.into(), errors(count)))).into();
    window
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_protocol::Decoder;

    #[test]
    fn a_window_has_what_happened_within_its_length_and_the_history_is_bounded() {
        let (mut history, mut commands) = (OutcomeHistory::new(1000), CommandStats::default());
        let errors = |history: &OutcomeHistory, second, commands: &CommandStats| {
            let recent = history.recent(second, commands);
            recent.map(|(outcomes, seconds)| (outcomes.errors.iter().sum::<u64>(), seconds))
        };
        for second in 1000..2000 {
            history.record(second, &commands);
            if second == 1030 {
                assert_eq!(errors(&history, second, &commands), [(10, 10), (30, 30), (30, 30)]);
            }
            commands.replied(&Decoder::Undecided, b"what\r\n", b"ERROR\r\n");
        }
        assert_eq!(history.notes.len(), 301);
        (2000..=2020).for_each(|second| history.record(second, &commands));
        assert_eq!(errors(&history, 2020, &commands), [(0, 10), (40, 60), (280, 300)]);
        (2021..3000).for_each(|second| history.record(second, &commands));
        assert_eq!(errors(&history, 3000, &commands), [(0, 10), (0, 60), (0, 300)]);
        assert_eq!(history.notes.len(), 1);
    }
}
