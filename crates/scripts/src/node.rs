//! The Lua scripting state that all cores of a node share: the limits, the loaded scripts and
//! libraries, and the list of long-running scripts.
//!
//! A short script that its core has already cached reads only one shared counter.

mod sharing;

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crate::library_persistence::LibraryKeeping;
use crate::registry::{Registry, ScriptCounts};

/// The resource limits of scripts.
#[derive(Clone, Copy, Debug)]
pub struct ScriptSettings {
    /// The memory limit of one interpreter, including garbage. A script that exceeds it is halted.
    pub memory_bytes: usize,
    /// A script's instruction limit. Library calls and garbage collection count by equivalent time.
    pub instructions_max: u64,
    /// A script that runs longer is halted.
    pub time_limit: Duration,
    /// Returns the time since an arbitrary fixed moment. This clock ends time slices.
    pub clock: fn() -> Duration,
    /// The seed of `math.random`.
    pub seed: u64,
}

/// A script that has not ended within its first slice.
#[derive(Debug)]
pub(crate) struct LongScript {
    pub(crate) began: Duration,
    /// Identifies the thread on which it runs.
    pub(crate) thread: Option<usize>,
    /// The first words of its command, if it is a function.
    pub(crate) function: Option<Vec<Vec<u8>>>,
    /// The cores whose keys the script has locked: see [`Scripts::busy_cores`].
    pub(crate) cores: u64,
    /// Set by the first write or by a kill. Whichever comes first prevents the other.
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
    /// Incremented by each registry change that invalidates the cores' cached entries.
    edition: AtomicU64,
    /// Which changes of the libraries are on the disk.
    pub keeping: LibraryKeeping,
    pub(crate) sharing: sharing::Sharing,
    /// The approximate memory of all interpreters.
    pub(crate) interpreter_bytes: AtomicUsize,
    numbers: AtomicU64,
    long: Mutex<Vec<Arc<LongScript>>>,
    busy_after_millis: AtomicU64,
    busy_cores: AtomicU64,
    pub(crate) is_oom: AtomicBool,
}

const SOUND: &str = "a panic ends the process";

impl Scripts {
    /// Creates the state with no scripts or libraries.
    pub fn new(settings: ScriptSettings) -> Self {
        Self {
            settings,
            registry: Mutex::default(),
            edition: AtomicU64::new(0),
            keeping: LibraryKeeping::default(),
            sharing: sharing::Sharing::default(),
            interpreter_bytes: AtomicUsize::new(0),
            numbers: AtomicU64::new(0),
            long: Mutex::default(),
            busy_after_millis: AtomicU64::new(u64::MAX),
            busy_cores: AtomicU64::new(0),
            is_oom: AtomicBool::new(false),
        }
    }

    /// Returns the limits of scripts.
    pub fn settings(&self) -> &ScriptSettings {
        &self.settings
    }

    /// Sets the run time after which a script counts as busy.
    pub fn set_busy_after(&self, span: Duration) {
        self.busy_after_millis.store(span.as_millis() as u64, Relaxed);
    }

    /// Sets whether scripts are refused as they are by a Redis that exceeds its `maxmemory`.
    pub fn set_oom(&self, is_oom: bool) {
        self.is_oom.store(is_oom, Relaxed);
    }

    /// The cores whose keys a busy script holds, each as the bit of its number modulo 64.
    #[inline]
    pub fn busy_cores(&self) -> u64 {
        self.busy_cores.load(Relaxed)
    }

    /// Returns the numbers of scripts, libraries and functions.
    pub fn counts(&self) -> ScriptCounts {
        ScriptCounts {
            interpreter_bytes: self.interpreter_bytes.load(Relaxed),
            ..self.registry().counts()
        }
    }

    pub(crate) fn registry(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock().expect(SOUND)
    }

    /// Applies `change` to the registry, and invalidates the cores' cached entries.
    pub(crate) fn revise<T>(&self, change: impl FnOnce(&mut Registry) -> T) -> T {
        let outcome = change(&mut self.registry());
        self.edition.fetch_add(1, Release);
        outcome
    }

    /// A number that grows after each change to the scripts or libraries.
    pub fn edition(&self) -> u64 {
        self.edition.load(Acquire)
    }

    /// Returns a number that is unique on this node.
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

    /// A script's share of the `elapsed` time, since the scripts of a thread take turns.
    pub(crate) fn share_of(&self, script: &LongScript, elapsed: Duration) -> Duration {
        elapsed / self.long_scripts().iter().filter(|it| it.thread == script.thread).count() as u32
    }

    /// Marks a script as busy if its run time, `span`, has reached the threshold.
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
