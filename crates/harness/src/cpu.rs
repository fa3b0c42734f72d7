//! Locks that keep CPU-bound tests away from tests that measure time.
//!
//! Most tests mostly wait, so more tests run at once than the machine has cores, and they take no
//! lock. A test that keeps a core busy takes [`shared`]. A test whose result depends on getting the
//! CPU promptly takes [`exclusive`]. A test takes at most one lock, before it starts a process.

use std::fs::{File, TryLockError};
use std::num::NonZero;
use std::time::Duration;

use rustix::thread::{CpuSet, sched_getaffinity};

use crate::paths::shared_file;

/// Holds a lock until it is dropped or the process ends.
#[must_use = "the lock is released when the guard is dropped"]
pub struct CpuGuard {
    _slots: Vec<File>,
}

/// Waits until no exclusive test runs and fewer shared tests run than the machine has cores.
pub fn shared() -> CpuGuard {
    acquire("cpu", cores(), 1)
}

/// Waits until no other test holds a lock.
pub fn exclusive() -> CpuGuard {
    acquire("cpu", cores(), cores())
}

/// Gives server `number` one of the allowed CPUs, so that not all servers pin themselves to the
/// first. A server with `-t 1` is pinned to that CPU, and `{cpu}` in a flag stands for it.
pub(crate) fn spread(flags: &mut Vec<String>, number: usize) {
    let allowed = sched_getaffinity(None).expect("a thread can read its affinity");
    let cpus: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|cpu| allowed.is_set(*cpu)).collect();
    let cpu = cpus[number % cpus.len()].to_string();
    flags.iter_mut().for_each(|flag| *flag = flag.replace("{cpu}", &cpu));
    let has_one_core = flags.windows(2).rfind(|it| it[0] == "-t").is_some_and(|it| it[1] == "1");
    if has_one_core && !flags.iter().any(|flag| flag == "--cpus") {
        flags.extend(["--cpus".into(), cpu]);
    }
}

/// The flags that keep each core on its own thread, for about half of the tests. The light load of
/// a test would otherwise leave all cores on one thread. A test always gets the same flags.
pub(crate) fn thread_flags(flags: &[String]) -> &'static [&'static str] {
    let thread = std::thread::current();
    let is_odd = thread.name().is_some_and(|test| test.len() % 2 == 1);
    let has_chosen = flags.iter().any(|flag| flag == "--consolidate");
    if is_odd && !has_chosen { &["--consolidate", "off"] } else { &[] }
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, NonZero::get)
}

/// Locks `wanted` of the `count` slot files of the lock `name`.
fn acquire(name: &str, count: usize, wanted: usize) -> CpuGuard {
    // Only the holder of the queue lock collects slots, so two collectors cannot deadlock and
    // shared tests cannot block an exclusive test indefinitely.
    let queue = shared_file(&format!("{name}-queue"));
    queue.lock().expect("the file system supports flock");
    let mut others: Vec<File> = (0..count).map(|n| shared_file(&format!("{name}-{n}"))).collect();
    let mut held = Vec::new();
    while held.len() < wanted {
        match others.iter().position(try_lock) {
            Some(free) => held.push(others.swap_remove(free)),
            None => std::thread::sleep(Duration::from_millis(10)),
        }
    }
    CpuGuard { _slots: held }
}

fn try_lock(slot: &File) -> bool {
    match slot.try_lock() {
        Ok(()) => true,
        Err(TryLockError::WouldBlock) => false,
        Err(TryLockError::Error(error)) => panic!("flock: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::PATIENCE;

    #[test]
    fn an_exclusive_lock_waits_for_every_shared_lock() {
        let shared = [acquire("self-test", 2, 1), acquire("self-test", 2, 1)];
        let (sender, acquired) = mpsc::channel();
        std::thread::spawn(move || sender.send(acquire("self-test", 2, 2)).is_ok());
        for guard in shared {
            assert!(acquired.recv_timeout(Duration::from_millis(100)).is_err());
            drop(guard);
        }
        assert!(acquired.recv_timeout(PATIENCE).is_ok());
    }
}
