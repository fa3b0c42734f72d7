//! Shares the machine's CPUs among the tests that start processes.
//!
//! A test takes a *slot* when it starts its first process, and keeps it until its thread ends. Two
//! tests for each CPU always get one. Most tests mostly wait, so more are admitted while
//! a CPU is idle, as with `make --load-average`. A slow or busy machine thus runs fewer tests at
//! once, instead of starving their servers.
//!
//! A test never waits for a slot while it holds one, so it can start any number of servers and
//! clusters without a deadlock. The threads that a test spawns never wait: they use its slot.

use std::cell::RefCell;
use std::fs::{File, TryLockError};
use std::marker::PhantomData;
use std::num::NonZero;
use std::time::{Duration, Instant};

use rustix::thread::{CpuSet, sched_getaffinity};

use crate::paths::shared_file;

/// The limit on tests that run at once, however idle the machine is.
const SLOTS_PER_CPU: usize = 6;
/// How long the CPUs are watched before a further test is admitted.
const SAMPLE: Duration = Duration::from_millis(60);
/// The unit of the times in `/proc/stat`.
const TICK: Duration = Duration::from_millis(10);

thread_local! {
    /// The locked slot files of this thread's test.
    static HELD: RefCell<Vec<File>> = const { RefCell::new(Vec::new()) };
}

/// Waits for a slot, unless the test has one. The harness calls this before it starts a process.
/// A test calls it only if it computes for long without one, or starts all on other threads.
pub fn take_slot() {
    Slots::of_machine().take_one();
}

/// Waits until every other test that has started a process has ended, and keeps further tests from
/// starting one. For a test whose subject is the use of idle CPUs.
pub fn exclusive() -> Exclusive {
    Slots::of_machine().take_all()
}

/// Holds all slots. When it is dropped, the test keeps one.
#[must_use = "other tests run again when the guard is dropped"]
pub struct Exclusive {
    /// The slots belong to the thread.
    _not_send: PhantomData<*const ()>,
}

impl Drop for Exclusive {
    fn drop(&mut self) {
        HELD.with_borrow_mut(|held| held.truncate(1));
    }
}

/// A set of lock files, which all test processes share.
#[derive(Clone, Copy)]
struct Slots {
    name: &'static str,
    count: usize,
    /// How many tests are admitted even if no CPU is idle.
    guaranteed: usize,
    /// The time for which the CPUs have been idle.
    idle_time: fn() -> Duration,
}

impl Slots {
    fn of_machine() -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, NonZero::get);
        Self { name: "slot", count: SLOTS_PER_CPU * cpus, guaranteed: 2 * cpus, idle_time }
    }

    fn take_one(self) {
        if !is_test_thread() || HELD.with_borrow(|held| !held.is_empty()) {
            return;
        }
        let _queue = self.enter_queue();
        let (mut since, mut idle) = (Instant::now(), (self.idle_time)());
        loop {
            let mut has_idle_cpu = false;
            if since.elapsed() >= SAMPLE {
                let (span, before) = (since.elapsed(), idle);
                (since, idle) = (Instant::now(), (self.idle_time)());
                has_idle_cpu = idle.saturating_sub(before) >= span / 2;
            }
            let mut free = Vec::from_iter(self.files().filter(try_lock));
            if (has_idle_cpu || self.count - free.len() < self.guaranteed) && !free.is_empty() {
                // A child that another thread has just forked shares the files until it executes.
                free.drain(1..).for_each(|slot| slot.unlock().expect("flock"));
                return HELD.set(free);
            }
            free.into_iter().for_each(|slot| slot.unlock().expect("flock"));
            std::thread::sleep(TICK);
        }
    }

    fn take_all(self) -> Exclusive {
        assert!(is_test_thread(), "only a test's own thread waits for slots");
        // Two tests that kept their slots here would wait for each other.
        drop(HELD.take());
        let _queue = self.enter_queue();
        HELD.set(self.files().inspect(|slot| slot.lock().expect("flock")).collect());
        Exclusive { _not_send: PhantomData }
    }

    /// Only the holder of this lock takes slots, so no test overtakes one that waits for all.
    fn enter_queue(self) -> File {
        let queue = shared_file(&format!("{}-queue", self.name));
        queue.lock().expect("the file system supports flock");
        queue
    }

    fn files(self) -> impl Iterator<Item = File> {
        (0..self.count).map(move |number| shared_file(&format!("{}-{number}", self.name)))
    }
}

/// The test runner names a test's thread by the test's path. Other threads have no name, or one
/// such as `tokio-runtime-worker`.
fn is_test_thread() -> bool {
    let is_path = |name: &str| name.chars().all(|it| it.is_alphanumeric() || "_:".contains(it));
    std::thread::current().name().is_some_and(is_path)
}

fn try_lock(slot: &File) -> bool {
    match slot.try_lock() {
        Ok(()) => true,
        Err(TryLockError::WouldBlock) => false,
        Err(TryLockError::Error(error)) => panic!("flock: {error}"),
    }
}

fn allowed_cpus() -> Vec<usize> {
    let allowed = sched_getaffinity(None).expect("a thread can read its affinity");
    (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)).collect()
}

/// The sum of the times for which the allowed CPUs have been idle, have waited for a disk, or have run
/// processes of low priority, which yield to the tests.
fn idle_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/stat").expect("/proc is mounted");
    let allowed = allowed_cpus();
    let ticks = stat.lines().filter_map(|line| {
        let mut fields = line.strip_prefix("cpu")?.split(' ');
        allowed.contains(&fields.next()?.parse().ok()?).then_some(())?;
        // The fields are user, nice, system, idle and iowait.
        let unused = [fields.nth(1)?, fields.nth(1)?, fields.next()?];
        unused.iter().map(|ticks| ticks.parse::<u64>().ok()).sum::<Option<u64>>()
    });
    TICK.mul_f64(ticks.sum::<u64>() as f64)
}

/// Gives server `number` one of the allowed CPUs, so that not all servers pin themselves to the
/// first. A server with `-t 1` is pinned to that CPU, and `{cpu}` in a flag stands for it.
pub(crate) fn spread(flags: &mut Vec<String>, number: usize) {
    let cpus = allowed_cpus();
    let cpu = cpus[number % cpus.len()].to_string();
    flags.iter_mut().for_each(|flag| *flag = flag.replace("{cpu}", &cpu));
    let has_one_core = flags.windows(2).rfind(|it| it[0] == "-t").is_some_and(|it| it[1] == "1");
    if has_one_core && !flags.iter().any(|flag| flag == "--cpus") {
        flags.extend(["--cpus".into(), cpu]);
    }
}

/// The flags that keep each core on its own thread, so that tests meet the races between threads.
/// The light load of a test would otherwise leave all cores on one thread. There are none if the
/// test has chosen, or with `RINGLANE_TEST_THREADS=consolidated`.
pub(crate) fn thread_flags(flags: &[String]) -> &'static [&'static str] {
    let is_consolidated = match std::env::var("RINGLANE_TEST_THREADS").as_deref() {
        Ok("consolidated") => true,
        Ok("separate") | Err(_) => false,
        Ok(other) => panic!("RINGLANE_TEST_THREADS is `separate` or `consolidated`, not `{other}`"),
    };
    let has_chosen = flags.iter().any(|flag| flag.starts_with("--consolidate"));
    if is_consolidated || has_chosen { &[] } else { &["--consolidate", "off"] }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, Sender, channel};
    use std::sync::{Arc, Barrier, LazyLock};

    use super::*;
    use crate::PATIENCE;

    fn busy_machine(name: &'static str) -> Slots {
        Slots { name, count: 3, guaranteed: 2, idle_time: || Duration::ZERO }
    }

    /// A thread that is named like a test, and keeps its slots until this is dropped.
    struct Test {
        admitted: Receiver<()>,
        _end: Sender<()>,
    }

    impl Test {
        fn start<G>(take: impl FnOnce() -> G + Send + 'static) -> Self {
            let ((admit, admitted), (_end, ended)) = (channel(), channel());
            let run = move || {
                let _guard = take();
                _ = admit.send(());
                _ = ended.recv();
            };
            std::thread::Builder::new().name("module::test".into()).spawn(run).unwrap();
            Self { admitted, _end }
        }

        #[track_caller]
        fn admitted(self) -> Self {
            self.admitted.recv_timeout(PATIENCE).expect("the test is admitted");
            self
        }

        #[track_caller]
        fn waiting(self) -> Self {
            assert!(self.admitted.recv_timeout(4 * SAMPLE).is_err(), "the test is admitted");
            self
        }
    }

    #[test]
    fn a_busy_machine_admits_only_the_guaranteed_tests() {
        let slots = busy_machine("self-test-busy");
        let [first, _second] = [(); 2].map(|()| Test::start(move || slots.take_one()).admitted());
        let third = Test::start(move || slots.take_one()).waiting();
        drop(first);
        third.admitted();
    }

    #[test]
    fn an_idle_machine_admits_a_test_for_each_slot() {
        static BOOT: LazyLock<Instant> = LazyLock::new(Instant::now);
        let slots = Slots { idle_time: || BOOT.elapsed(), ..busy_machine("self-test-idle") };
        let _running = [(); 3].map(|()| Test::start(move || slots.take_one()).admitted());
        Test::start(move || slots.take_one()).waiting();
    }

    #[test]
    fn a_test_and_its_threads_use_one_slot() {
        let slots = Slots { guaranteed: 1, ..busy_machine("self-test-reentry") };
        let test = Test::start(move || {
            slots.take_one();
            slots.take_one();
            std::thread::spawn(move || slots.take_one()).join().unwrap();
        });
        test.admitted();
    }

    #[test]
    fn an_exclusive_test_runs_after_and_before_all_others() {
        let slots = busy_machine("self-test-exclusive");
        let earlier = Test::start(move || slots.take_one()).admitted();
        let exclusive = Test::start(move || slots.take_all()).waiting();
        drop(earlier);
        let exclusive = exclusive.admitted();
        let later = Test::start(move || slots.take_one()).waiting();
        drop(exclusive);
        later.admitted();
    }

    #[test]
    fn two_tests_that_hold_slots_both_become_exclusive() {
        let (slots, both_hold) = (busy_machine("self-test-upgrade"), Arc::new(Barrier::new(2)));
        let (done, finished) = channel();
        for (both_hold, done) in [(both_hold.clone(), done.clone()), (both_hold, done)] {
            Test::start(move || {
                slots.take_one();
                both_hold.wait();
                let _all = slots.take_all();
                done.send(()).unwrap();
            });
        }
        (0..2).for_each(|_| finished.recv_timeout(PATIENCE).expect("no deadlock"));
    }
}
