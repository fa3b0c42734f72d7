//! The Lua scripting state that all cores of a node share: the limits, the loaded scripts and
//! libraries, and the list of long-running scripts.
//!
//! A short script that its core has already cached reads only one shared counter.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crate::library_persistence::LibraryKeeping;
use crate::registry::{Registry, ScriptCounts};

/// What scripts may take.
#[derive(Clone, Copy, Debug)]
pub struct ScriptSettings {
    /// Bytes of one interpreter, garbage included. A script that wants more is ended.
    pub memory_bytes: usize,
    /// A script that does more is ended. Libraries and the collector count as the instructions of their time.
    pub instructions_max: u64,
    /// A script that runs longer is ended.
    pub time_limit: Duration,
    /// Returns the time since an arbitrary fixed moment. This clock ends time slices.
    pub clock: fn() -> Duration,
    /// Of `math.random`.
    pub seed: u64,
}

/// A script that has not ended within its first slice.
#[derive(Debug)]
pub(crate) struct LongScript {
    pub(crate) began: Duration,
    /// The first words of its command, if it is a function.
    pub(crate) function: Option<Vec<Vec<u8>>>,
    /// The cores whose keys it holds: see [`Scripts::busy_cores`].
    pub(crate) cores: u64,
    /// Whichever happens first keeps the other from happening: it writes, or it is killed.
    pub(crate) fate: std::sync::OnceLock<Fate>,
    pub(crate) is_busy: AtomicBool,
}

/// See [`LongScript::fate`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    HasWritten,
    Killed,
}

/// The scripts and libraries of a node.
#[derive(Debug)]
pub struct Scripts {
    pub(crate) settings: ScriptSettings,
    registry: Mutex<Registry>,
    /// Rises when something is taken out of the registry that cores must forget.
    edition: AtomicU64,
    /// Which changes of the libraries are on the disk.
    pub keeping: LibraryKeeping,
    numbers: AtomicU64,
    long: Mutex<Vec<Arc<LongScript>>>,
    busy_after_millis: AtomicU64,
    busy_cores: AtomicU64,
    pub(crate) is_oom: AtomicBool,
}

const SOUND: &str = "a panic ends the process";

impl Scripts {
    /// None yet.
    pub fn new(settings: ScriptSettings) -> Self {
        Self {
            settings,
            registry: Mutex::default(),
            edition: AtomicU64::new(0),
            keeping: LibraryKeeping::default(),
            numbers: AtomicU64::new(0),
            long: Mutex::default(),
            busy_after_millis: AtomicU64::new(u64::MAX),
            busy_cores: AtomicU64::new(0),
            is_oom: AtomicBool::new(false),
        }
    }

    /// Its settings.
    pub fn settings(&self) -> &ScriptSettings {
        &self.settings
    }

    /// Has scripts count as busy once they have run for this long.
    pub fn set_busy_after(&self, span: Duration) {
        self.busy_after_millis.store(span.as_millis() as u64, Relaxed);
    }

    /// Has scripts be refused as by a Redis that has more than its `maxmemory`, or no longer.
    pub fn set_oom(&self, is_oom: bool) {
        self.is_oom.store(is_oom, Relaxed);
    }

    /// The cores whose keys a busy script holds, each as the bit of its number modulo 64.
    #[inline]
    pub fn busy_cores(&self) -> u64 {
        self.busy_cores.load(Relaxed)
    }

    /// How much it knows.
    pub fn counts(&self) -> ScriptCounts {
        self.registry().counts()
    }

    pub(crate) fn registry(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock().expect(SOUND)
    }

    /// Changes the registry so that what cores remember of it is out of date.
    pub(crate) fn revise<T>(&self, change: impl FnOnce(&mut Registry) -> T) -> T {
        let outcome = change(&mut self.registry());
        self.edition.fetch_add(1, Release);
        outcome
    }

    pub(crate) fn edition(&self) -> u64 {
        self.edition.load(Acquire)
    }

    /// One that nothing else has.
    pub(crate) fn next_number(&self) -> u64 {
        self.numbers.fetch_add(1, Relaxed)
    }

    /// A seed for `math.random`, far from all others.
    pub fn next_seed(&self) -> u64 {
        self.settings.seed.wrapping_add(self.next_number().wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    pub(crate) fn long_scripts(&self) -> MutexGuard<'_, Vec<Arc<LongScript>>> {
        self.long.lock().expect(SOUND)
    }

    /// Notes that a script has run for this long.
    pub(crate) fn record_running(&self, script: &LongScript, span: Duration) {
        let is_due = span.as_millis() as u64 >= self.busy_after_millis.load(Relaxed);
        if is_due && !script.is_busy.swap(true, Relaxed) {
            self.record_busy(&self.long_scripts());
        }
    }

    pub(crate) fn record_ended(&self, script: &Arc<LongScript>) {
        let mut long = self.long_scripts();
        long.retain(|other| !Arc::ptr_eq(other, script));
        self.record_busy(&long);
    }

    fn record_busy(&self, long: &[Arc<LongScript>]) {
        let busy = long.iter().filter(|script| script.is_busy.load(Relaxed));
        self.busy_cores.store(busy.fold(0, |cores, script| cores | script.cores), Relaxed);
    }
}
