//! Decides from the load of a node's threads how many of them run its cores.
//!
//! The number doubles when a thread with several cores is saturated. That is a trial: more threads
//! can be slower, if other programs use the CPUs or all requests need the same core. Unless the
//! throughput rises, the number returns, and the next trial waits longer.
//!
//! The number falls after a calm second. Threads that wake each other use up to twice the CPU of
//! one thread, so it falls on trial too if the load might just fit, or if fewer threads have handled
//! more than the node handles now.

use std::time::Duration;

/// The time over which the load is judged.
const PERIOD: Duration = Duration::from_millis(100);
/// A saturated thread runs, or waits for a CPU, for at least this share of the time.
const SATURATED_SHARE: f64 = 0.85;
/// It also runs for this long between two sleeps, on average. A thread that sleeps more often can
/// take more load: its batches grow, and its requests get cheaper.
const SATURATED_STRETCH: Duration = Duration::from_micros(500);
/// More threads must multiply the throughput by this to stay.
const GAIN_MIN: f64 = 1.15;
/// A trial ends early if the throughput falls to this share.
const COLLAPSE_SHARE: f64 = 0.6;
/// Below this many received bytes a second the load is not requests, so no gain is expected.
const THROUGHPUT_MIN: f64 = 50_000.0;
/// The CPU share per thread up to which fewer threads certainly suffice, and might suffice.
const CERTAIN_SHARE: f64 = 0.5;
const TRIAL_SHARE: f64 = 1.1;
/// The time without saturation after which the number of threads may fall.
const CALM: Duration = Duration::from_secs(1);
/// The time that a move takes for each connection, whose receive is cancelled and started again.
const MOVE_TIME: Duration = Duration::from_micros(5);
/// Moves that are not urgent wait for this many times their duration.
const PAUSE_PER_MOVE: u32 = 400;
/// The longest waits after a failed trial of more threads, and of fewer.
const GROWTH_BACKOFF_MAX: Duration = Duration::from_secs(16);
const SHRINK_BACKOFF_MAX: Duration = Duration::from_secs(256);

/// What one thread has done during a time.
#[derive(Clone, Copy, Debug, Default)]
pub struct ThreadLoad {
    /// The length of that time.
    pub elapsed: Duration,
    /// The CPU time used, without polling.
    pub busy: Duration,
    /// The time spent waiting for a CPU.
    pub waited: Duration,
    /// How often the thread has slept.
    pub sleeps: u32,
    /// The bytes received.
    pub received_bytes: u64,
    /// The cores that the thread runs.
    pub cores: usize,
}

impl ThreadLoad {
    fn add(&mut self, more: &Self) {
        self.elapsed += more.elapsed;
        self.busy += more.busy;
        self.waited += more.waited;
        self.sleeps += more.sleeps;
        self.received_bytes += more.received_bytes;
        self.cores = more.cores;
    }

    fn per_second(&self, amount: f64) -> f64 {
        if self.elapsed.is_zero() { 0.0 } else { amount / self.elapsed.as_secs_f64() }
    }

    fn is_saturated(&self) -> bool {
        let demand = self.busy + self.waited;
        self.elapsed >= PERIOD / 2
            && self.per_second(demand.as_secs_f64()) >= SATURATED_SHARE
            && demand >= SATURATED_STRETCH * self.sleeps
    }
}

/// The wait before a trial, which doubles with each failure.
#[derive(Debug, Default)]
struct Backoff {
    wait: Duration,
    until: Duration,
}

impl Backoff {
    fn fail(&mut self, now: Duration, wait_max: Duration) {
        self.wait = (2 * self.wait).clamp(2 * CALM, wait_max);
        self.until = now + self.wait;
    }
}

/// The latest change, while its effect is not known.
#[derive(Clone, Copy, Debug)]
enum Trial {
    Growth(Baseline),
    Shrink,
}

/// The throughput of a number of saturated threads, from which the number has grown.
#[derive(Clone, Copy, Debug)]
struct Baseline {
    threads: usize,
    throughput: f64,
}

/// The policy for one node. Times are the node's uptime.
#[derive(Debug)]
pub struct Balancer {
    threads: usize,
    threads_max: usize,
    /// The load of each thread since `period_began`.
    loads: Box<[ThreadLoad]>,
    period_began: Duration,
    /// Loads from before this time predate the end of the latest move.
    moved_at: Duration,
    /// Since when no thread has been saturated, and the most CPUs that a period has used since.
    calm: (Duration, f64),
    /// Whether the load had begun before this period, whose throughput is then not too low.
    is_steady: bool,
    trial: Option<Trial>,
    /// The growths that have led to the current number, in order.
    baselines: Vec<Baseline>,
    /// When the throughput has last reached the latest baseline.
    gained_at: Duration,
    growth: Backoff,
    shrink: Backoff,
}

impl Balancer {
    /// The policy for `core_count` cores on one thread, which may use up to `threads_max` threads.
    pub fn new(core_count: usize, threads_max: usize) -> Self {
        Self {
            threads: 1,
            threads_max,
            loads: vec![ThreadLoad::default(); core_count].into(),
            period_began: Duration::ZERO,
            moved_at: Duration::ZERO,
            calm: (Duration::ZERO, 0.0),
            is_steady: false,
            trial: None,
            baselines: Vec::new(),
            gained_at: Duration::ZERO,
            growth: Backoff::default(),
            shrink: Backoff::default(),
        }
    }

    /// Records the load of `thread` up to `now`, on a node with this many connections. Returns the
    /// number of threads if it changes.
    pub fn record(
        &mut self,
        thread: usize,
        load: &ThreadLoad,
        now: Duration,
        connections: u32,
    ) -> Option<usize> {
        if now.saturating_sub(load.elapsed) < self.moved_at {
            return None;
        }
        self.loads[thread].add(load);
        if now < self.period_began + PERIOD && !self.has_collapsed() {
            return None;
        }
        let move_time = MOVE_TIME * connections;
        let threads = self.decide(now, move_time * PAUSE_PER_MOVE);
        self.loads.fill(ThreadLoad::default());
        self.period_began = now;
        (threads != self.threads).then(|| {
            self.moved_at = now + move_time + Duration::from_millis(2);
            self.threads = threads;
            self.period_began = self.moved_at;
            self.calm = (now, 0.0);
            self.is_steady = true;
            self.gained_at = now;
            self.baselines.retain(|baseline| baseline.threads < threads);
            threads
        })
    }

    /// The bytes a second that the node has received in this period.
    fn throughput(&self) -> f64 {
        self.loads.iter().map(|load| load.per_second(load.received_bytes as f64)).sum()
    }

    /// Whether more threads have lost much throughput for a fifth of a period.
    fn has_collapsed(&self) -> bool {
        let Some(Trial::Growth(Baseline { throughput: before, .. })) = self.trial else {
            return false;
        };
        before >= THROUGHPUT_MIN
            && self.loads.iter().filter(|load| load.elapsed >= PERIOD / 5).count() >= self.threads
            && self.throughput() < before * COLLAPSE_SHARE
    }

    /// The number of threads after a period. A move that is not urgent waits for `pause`.
    fn decide(&mut self, now: Duration, pause: Duration) -> usize {
        let loads = self.loads.iter();
        let throughput = self.throughput();
        let cpus: f64 = loads.clone().map(|it| it.per_second(it.busy.as_secs_f64())).sum();
        let saturated = loads.filter(|load| load.is_saturated()).map(|load| load.cores).max();
        match self.trial {
            Some(Trial::Growth(baseline @ Baseline { threads, throughput: before })) => {
                self.trial = None;
                if before >= THROUGHPUT_MIN && throughput < before * GAIN_MIN {
                    self.growth.fail(now + pause, GROWTH_BACKOFF_MAX);
                    return threads;
                }
                self.growth = Backoff::default();
                self.baselines.push(baseline);
            }
            Some(Trial::Shrink) if saturated.is_some() => {
                self.trial = None;
                self.shrink.fail(now, SHRINK_BACKOFF_MAX);
            }
            _ => {}
        }
        if let Some(threads) = self.regretted_growth(throughput, cpus, now, pause) {
            self.trial = Some(Trial::Shrink);
            return threads;
        }
        let is_steady = std::mem::replace(&mut self.is_steady, saturated.is_some());
        if let Some(cores) = saturated {
            self.calm = (now, 0.0);
            let may_grow = cores > 1 && self.threads < self.threads_max;
            if !may_grow || !is_steady || now < self.growth.until {
                return self.threads;
            }
            self.trial = Some(Trial::Growth(Baseline { threads: self.threads, throughput }));
            return (2 * self.threads).min(self.threads_max);
        }
        self.calm.1 = self.calm.1.max(cpus);
        if now < self.calm.0 + CALM + pause {
            return self.threads;
        }
        let (_, cpus) = std::mem::replace(&mut self.calm, (now, 0.0));
        self.shrink_for(cpus, now)
    }

    /// The former number of threads, if for some time the node has used more CPUs than those, and has
    /// handled less. The load may have changed to one that makes the threads wait for each other.
    fn regretted_growth(
        &mut self,
        throughput: f64,
        cpus: f64,
        now: Duration,
        pause: Duration,
    ) -> Option<usize> {
        let baseline = self.baselines.last()?;
        let is_worse = (THROUGHPUT_MIN..baseline.throughput).contains(&throughput)
            && cpus > baseline.threads as f64;
        if !is_worse {
            self.gained_at = now;
        }
        let is_due = now >= self.shrink.until.max(self.gained_at + CALM + pause);
        is_due.then_some(baseline.threads)
    }

    /// The number of threads after a calm time in which the node has used at most `cpus`.
    fn shrink_for(&mut self, cpus: f64, now: Duration) -> usize {
        if self.trial.take().is_some() {
            self.shrink = Backoff::default();
        }
        if cpus <= CERTAIN_SHARE {
            // The next saturation comes from another load, for which more threads may help.
            self.growth = Backoff::default();
        }
        let needed = ((cpus / CERTAIN_SHARE).ceil() as usize).next_power_of_two();
        let fewer = self.threads.next_power_of_two() / 2;
        if needed < self.threads {
            needed
        } else if fewer > 0 && cpus <= TRIAL_SHARE * fewer as f64 && now >= self.shrink.until {
            self.trial = Some(Trial::Shrink);
            fewer
        } else {
            self.threads
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CORES: usize = 8;
    const NO_CHANGE: [usize; 0] = [];

    /// A node whose threads report every 10 ms.
    struct Node {
        balancer: Balancer,
        now: Duration,
    }

    impl Node {
        fn new() -> Self {
            Self { balancer: Balancer::new(CORES, CORES), now: Duration::ZERO }
        }

        /// Runs for `seconds`, and returns each new number of threads. For a number of threads,
        /// `load` gives the CPUs that the clients ask for, and the megabytes that one CPU handles.
        fn run(&mut self, seconds: u32, load: impl Fn(usize) -> (f64, f64)) -> Vec<usize> {
            let (elapsed, mut changes) = (Duration::from_millis(10), Vec::new());
            for _ in 0..100 * seconds {
                self.now += elapsed;
                let threads = self.balancer.threads;
                let (cpus, megabytes) = load(threads);
                let share = (cpus / threads as f64).min(1.0);
                let load = ThreadLoad {
                    elapsed,
                    busy: elapsed.mul_f64(share),
                    waited: Duration::ZERO,
                    sleeps: if share < 1.0 { 100 } else { 0 },
                    received_bytes: (share * megabytes * 10_000.0) as u64,
                    cores: CORES / threads,
                };
                for thread in (0..CORES).step_by(CORES / threads) {
                    changes.extend(self.balancer.record(thread, &load, self.now, 50));
                }
            }
            changes
        }
    }

    #[test]
    fn threads_follow_the_load_up_and_down() {
        let mut node = Node::new();
        assert_eq!(
            node.run(5, |_| (0.95, 10.0)),
            NO_CHANGE,
            "a thread that still sleeps has reserves"
        );
        assert_eq!(node.run(1, |_| (6.0, 10.0)), [2, 4, 8]);
        assert_eq!(node.run(30, |_| (6.0, 10.0)), NO_CHANGE);
        assert_eq!(node.run(3, |_| (0.0, 10.0)), [1]);
    }

    #[test]
    fn threads_that_gain_nothing_are_tried_ever_more_rarely() {
        let (mut node, contended) = (Node::new(), |threads| (8.0, 10.0 / threads as f64));
        assert_eq!(node.run(1, contended), [2, 1]);
        assert_eq!(node.run(29, contended), [2, 1].repeat(3));
        assert_eq!(node.run(32, contended), [2, 1].repeat(2));
        assert_eq!(node.run(17, |_| (8.0, 10.0)), [2, 4, 8]);
    }

    #[test]
    fn a_trial_that_loses_much_throughput_ends_early() {
        let slow_ticks = std::cell::Cell::new(0);
        let load = |threads| {
            slow_ticks.set(slow_ticks.get() + u32::from(threads > 1));
            (8.0, if threads > 1 { 1.0 } else { 10.0 })
        };
        assert_eq!(Node::new().run(1, load), [2, 1]);
        assert!(slow_ticks.get() <= 4);
    }

    #[test]
    fn a_load_that_begins_slowly_is_no_gain_of_more_threads() {
        let tick = std::cell::Cell::new(0);
        let load = |threads| match (tick.replace(tick.get() + 1), threads) {
            (..10, _) => (8.0, 2.0),
            (_, 1) => (8.0, 10.0),
            _ => (8.0, 4.0),
        };
        assert_eq!(Node::new().run(1, load), [2, 1]);
    }

    #[test]
    fn threads_are_merged_when_the_load_changes_to_one_that_they_slow_down() {
        let mut node = Node::new();
        assert_eq!(node.run(1, |_| (1.9, 10.0)), [2]);
        let scripts = |threads| if threads == 1 { (1.0, 8.0) } else { (1.6, 1.0) };
        assert_eq!(node.run(2, scripts), [1, 2, 1]);
    }

    #[test]
    fn background_work_keeps_its_threads() {
        assert_eq!(Node::new().run(5, |_| (8.0, 0.0)), [2, 4, 8]);
    }

    #[test]
    fn threads_that_mostly_wake_each_other_are_merged() {
        let mut node = Node::new();
        assert_eq!(node.run(1, |_| (1.9, 10.0)), [2]);
        assert_eq!(node.run(30, |threads| (if threads == 1 { 0.7 } else { 1.05 }, 10.0)), [1]);
    }

    #[test]
    fn a_merge_that_saturates_is_tried_ever_more_rarely() {
        let mut node = Node::new();
        let load = |threads| (1.05, if threads == 1 { 8.0 } else { 10.0 });
        assert_eq!(node.run(70, load), [vec![2], [1, 2].repeat(6)].concat());
        assert_eq!(node.run(50, load), NO_CHANGE);
    }

    #[test]
    fn a_short_pause_of_the_clients_changes_nothing() {
        let mut node = Node::new();
        node.run(1, |_| (6.0, 10.0));
        let tick = std::cell::Cell::new(0);
        let pausing = |_| (if tick.replace(tick.get() + 1) % 100 < 30 { 0.0 } else { 6.0 }, 10.0);
        assert_eq!(node.run(20, pausing), NO_CHANGE);
    }
}
