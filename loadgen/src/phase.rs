//! Runs one phase of a load test, such as populating the keys or the timed measurement, on all load
//! threads and merges their results.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Barrier, Mutex, mpsc};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::error::Error;
use crate::errors::Faults;
use crate::histogram::{self, Recorder};
use crate::host::process::CpuUse;
use crate::plan::Plan;
use crate::workload::Workload;
use ringlane_client::discovery::Directory;
use state::{Note, SecondCounts, Shared, ThreadResult, Totals};

mod connections;
mod state;
mod worker;

/// The outcome of a phase.
#[derive(Default)]
pub(crate) struct PhaseOutcome {
    /// Latencies.
    pub recorder: Recorder,
    /// Counts.
    pub totals: Totals,
    /// Faults.
    pub faults: Faults,
    /// Length of the recording.
    pub window: Duration,
    /// CPU time of all generator threads.
    pub generator_cpu: CpuUse,
    /// Fraction of the window the busiest generator thread was busy, 0 to 1.
    pub generator_busy: f64,
    /// Fraction of the window in which other processes used the CPU of the most affected generator
    /// thread.
    pub generator_waited: f64,
    /// CPU time of the server.
    pub server_cpu: Option<CpuUse>,
    /// Fraction of the window the server's busiest thread was busy, 0 to 1.
    pub server_busiest: Option<f64>,
    /// Requests due that were never sent.
    pub unsent: u64,
    /// Whether the server was gone at the end: no connection was open or could be reopened.
    pub gone: bool,
    /// The phase second by second.
    pub timeline: Vec<Moment>,
}

/// One second of a phase, over all threads.
#[derive(Clone)]
pub(crate) struct Moment {
    /// Its number, from 1.
    pub second: u64,
    /// Number of replies received in this second.
    pub replies: u64,
    /// Their latencies.
    pub latency: Histogram<u64>,
    /// Faults in it, by kind.
    pub faults: Vec<(&'static str, u64)>,
    /// Keys requested in it.
    pub keys_asked: u64,
    /// Keys found among these.
    pub keys_hit: u64,
}

/// Runs a phase; `live` gets every complete second.
pub(crate) fn run(
    plan: Plan,
    workload: Workload,
    mut live: impl FnMut(&Moment),
) -> Result<PhaseOutcome, Error> {
    let threads = plan.cpus.len();
    let shared = Shared {
        plan,
        workload,
        epoch: Instant::now(),
        start_ns: AtomicU64::new(0),
        gate: Barrier::new(threads + 1),
        stop: AtomicBool::new(false),
        wrong: Mutex::new(None),
    };
    let mut timeline = Timeline::new(threads);
    let directory = shared.plan.directory.clone();
    let (down, results) = std::thread::scope(|scope| {
        scope.spawn(|| directory.watch());
        // However this closure ends, the scope waits for the watching thread.
        let _end = EndWatch(&directory);
        let (sender, notes) = mpsc::channel();
        let handles: Vec<_> = (0..threads)
            .map(|thread| {
                let shared = &shared;
                let sender = sender.clone();
                std::thread::Builder::new()
                    .name(format!("load {thread}"))
                    .spawn_scoped(scope, move || worker::run(shared, thread, &sender))
                    .expect("a few threads can be started")
            })
            .collect();
        drop(sender);
        let mut up = 0;
        let mut faults = Faults::default();
        for _ in 0..threads {
            if let Ok(Note::Ready(connected, seen)) = notes.recv() {
                up += connected;
                faults.merge(seen);
            }
        }
        if up == 0 {
            shared.stop.store(true, Ordering::Relaxed);
        }
        // Slightly in the future, so that all threads start together.
        let start = shared.epoch.elapsed() + Duration::from_millis(1);
        shared.start_ns.store(start.as_nanos() as u64, Ordering::Release);
        shared.gate.wait();
        for note in notes {
            if let Note::Second(second) = note {
                timeline.add(second, &mut live);
            }
        }
        let results: Vec<_> = handles
            .into_iter()
            .map(|handle| handle.join().expect("threads do not panic"))
            .collect();
        if up == 0 { (Some(faults), results) } else { (None, results) }
    });
    let results: Vec<ThreadResult> = results
        .into_iter()
        .collect::<Result<_, _>>()
        .map_err(|error| Error::Setup(format!("the generator's io_uring failed: {error}")))?;
    if let Some(faults) = down {
        let words = faults.reporting().unwrap_or("no connection").to_owned();
        return Err(Error::Setup(format!("cannot connect: {words}")));
    }
    if let Some(wrong) = shared.wrong.into_inner().expect("no thread panics with it") {
        return Err(Error::WrongReply(wrong));
    }
    let stopped = shared.stop.load(Ordering::Relaxed);
    let outcome = gather(results, timeline.moments);
    if outcome.totals.replies == 0 || (stopped && shared.plan.window.is_none()) {
        return Err(Error::Setup(failure(&outcome, stopped)));
    }
    Ok(outcome)
}

/// Why a phase has no result.
fn failure(outcome: &PhaseOutcome, stopped: bool) -> String {
    let what = if stopped { "gave up" } else { "no request was answered" };
    match outcome.faults.reporting() {
        Some(words) => format!("{what}: {words}"),
        // Some replies arrived before recording began.
        None if outcome.unsent > 0 => format!(
            "nothing was recorded: the server fell so far behind that none of the {} requests \
             due in that time was sent; lower the rate or raise the number of connections",
            outcome.unsent
        ),
        None => format!("{what}: no request was answered in time"),
    }
}

impl PhaseOutcome {
    /// Returns an error if the server died during the phase, so that the statistics do not cover
    /// all of it.
    pub(crate) fn failure(&self) -> Option<Error> {
        self.gone.then(|| {
            let words = self.faults.reporting().unwrap_or("no connection");
            Error::ServerGone(format!(
                "the server went away before the end; the figures cover its answers until then: \
                 {words}"
            ))
        })
    }
}

/// Ends the watch thread when dropped.
struct EndWatch<'d>(&'d Directory);

impl Drop for EndWatch<'_> {
    fn drop(&mut self) {
        self.0.end_watch();
    }
}

fn gather(results: Vec<ThreadResult>, timeline: Vec<Moment>) -> PhaseOutcome {
    let mut outcome = PhaseOutcome { gone: true, timeline, ..PhaseOutcome::default() };
    for result in results {
        outcome.recorder.merge(result.recorder);
        outcome.totals.add(result.totals);
        outcome.faults.merge(result.faults);
        outcome.window = outcome.window.max(Duration::from_nanos(result.window_ns));
        outcome.generator_cpu += result.cpu;
        outcome.generator_busy = outcome.generator_busy.max(result.busy);
        outcome.generator_waited = outcome.generator_waited.max(result.waited);
        outcome.server_cpu = outcome.server_cpu.or(result.server_cpu);
        outcome.unsent += result.unsent;
        outcome.gone &= result.gone;
    }
    outcome.server_busiest =
        outcome.server_cpu.map(|cpu| cpu.busiest_ns / outcome.window.as_nanos().max(1) as f64);
    outcome
}

/// Merges the threads' seconds, which they may report at different times.
#[derive(Default)]
struct Timeline {
    threads: usize,
    moments: Vec<Moment>,
    /// Seconds reported by some threads but not all: how many threads, and the sum.
    open: Vec<(usize, Moment, Totals, Faults)>,
    totals: Totals,
    faults: Faults,
    /// The last second, if nothing happened in it.
    silent: Option<Moment>,
}

impl Timeline {
    fn new(threads: usize) -> Self {
        Self { threads, ..Self::default() }
    }

    fn add(&mut self, second: SecondCounts, live: &mut impl FnMut(&Moment)) {
        let at = self.open.iter().position(|(_, moment, ..)| moment.second == second.number);
        let at = at.unwrap_or_else(|| {
            let moment = Moment {
                second: second.number,
                replies: 0,
                latency: histogram::spans(),
                faults: Vec::new(),
                keys_asked: 0,
                keys_hit: 0,
            };
            self.open.push((0, moment, Totals::default(), Faults::default()));
            self.open.len() - 1
        });
        let (reported, moment, totals, faults) = &mut self.open[at];
        *reported += 1;
        histogram::add(&mut moment.latency, &second.latency);
        totals.add(second.totals);
        faults.merge(second.faults);
        if *reported == self.threads {
            let (_, mut moment, totals, faults) = self.open.remove(at);
            moment.replies = totals.replies - self.totals.replies;
            moment.keys_asked = totals.keys_asked - self.totals.keys_asked;
            moment.keys_hit = totals.keys_hit - self.totals.keys_hit;
            moment.faults = faults.since(&self.faults);
            self.totals = totals;
            self.faults = faults;
            // An empty second is shown only if another one follows: the remainder after the last
            // whole second is mostly empty.
            let nothing = moment.replies == 0 && moment.faults.is_empty();
            for moment in self.silent.take().into_iter().chain((!nothing).then(|| moment.clone())) {
                live(&moment);
                self.moments.push(moment);
            }
            self.silent = nothing.then_some(moment);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::errors::Fault;

    /// Builds a thread's report for one second: the totals and faults so far, and one latency.
    fn second(number: u64, replies: u64, faults: u64, latency_ns: u64) -> SecondCounts {
        let mut latency = histogram::spans();
        latency.record(latency_ns).expect("in range");
        let mut counted = Faults::default();
        counted.count(Fault::Reset, faults, String::new);
        let totals = Totals { replies, ..Totals::default() };
        SecondCounts { number, latency, totals, faults: counted }
    }

    #[test]
    fn a_second_is_shown_when_every_thread_has_told_of_it() {
        let mut timeline = Timeline::new(2);
        let mut shown = Vec::new();
        let mut live = |moment: &Moment| shown.push((moment.second, moment.replies));
        timeline.add(second(1, 10, 0, 5), &mut live);
        timeline.add(second(2, 30, 0, 5), &mut live);
        timeline.add(second(1, 7, 1, 9), &mut live);
        timeline.add(second(2, 8, 3, 9), &mut live);
        assert_eq!(shown, [(1, 17), (2, 21)]);
        let faults: Vec<_> = timeline.moments.iter().map(|moment| moment.faults.clone()).collect();
        assert_eq!(faults, [[("connection reset", 1)], [("connection reset", 2)]]);
        assert_eq!(timeline.moments[0].latency.max(), 9);
        assert_eq!(timeline.moments[0].latency.len(), 2);
    }

    #[test]
    fn a_second_in_which_nothing_happens_is_no_gap() {
        let mut timeline = Timeline::new(1);
        for (number, replies) in [(1, 10), (2, 10), (3, 10), (4, 12)] {
            timeline.add(second(number, replies, 0, 5), &mut |_| {});
        }
        let seen: Vec<_> = timeline.moments.iter().map(|m| (m.second, m.replies)).collect();
        assert_eq!(seen, [(1, 10), (2, 0), (3, 0), (4, 2)]);
    }

    #[test]
    fn a_last_second_without_anything_is_left_out() {
        let mut timeline = Timeline::new(1);
        timeline.add(second(1, 10, 0, 5), &mut |_| {});
        timeline.add(second(2, 10, 0, 5), &mut |_| {});
        assert_eq!(timeline.moments.len(), 1);
    }
}
