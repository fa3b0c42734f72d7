//! Handles snapshots and write-ahead logs that the node cannot load: the node either refuses to
//! run, or preserves the files in `set-aside/` and reports them until the operator removes them.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, OnceLock};

use ringlane_config::{Config, MemoryPlace};
use ringlane_core::node::shared_journal::POISON;
use ringlane_sys::set_aside::{self, FileSet};
use ringlane_sys::{log_directory, snapshot_directory};

pub(crate) mod live_limits;
pub(crate) mod recovered;
pub(crate) mod standalone_data;

/// The alternative that a refusal offers after its remedy.
pub(super) const OVERRIDE: &str =
    "or start with --allow-partial-load to set the files aside and continue without that data";

/// The directories in which a node keeps data.
pub(super) fn directories(config: &Config) -> impl Iterator<Item = &PathBuf> {
    let memory = config.warm.iter().filter_map(|warm| match &warm.place {
        MemoryPlace::Directory(path) => Some(path),
        MemoryPlace::FdStore => None,
    });
    let snapshots = config.snapshots.iter().map(|it| &it.directory);
    snapshots.chain(config.journal.iter().map(|it| &it.directory)).chain(memory)
}

/// Sets `paths` in `directory` aside and logs where they are. See [`set_aside::preserve`].
///
/// # Errors
/// A sentence that says why the node cannot continue.
pub(super) fn preserve(
    directory: &Path,
    paths: &[PathBuf],
    growing: Option<&Path>,
    reason: &str,
) -> Result<(), String> {
    let set = set_aside::preserve(directory, paths, growing, reason);
    if let Some(set) = set.map_err(|error| unpreserved(directory, reason, &error))? {
        log::warn!(kind = "snapshot"; "{reason}: the files are set aside in {}", set.display());
    }
    Ok(())
}

fn unpreserved(directory: &Path, reason: &str, error: &io::Error) -> String {
    format!(
        "{reason}, and the files in {} cannot be set aside ({error}): free space there, or move \
         them elsewhere",
        directory.display()
    )
}

/// The state of a node's data directories that all threads share.
#[derive(Debug, Default)]
pub(super) struct StoredData {
    /// Held while files are set aside or deleted. Cores never take it.
    files: Mutex<()>,
    sets: Mutex<Vec<FileSet>>,
    /// The items came from warm-restart memory, and no snapshot or log holds them.
    pub(super) is_only_in_memory: AtomicBool,
    refusal: OnceLock<String>,
}

impl StoredData {
    /// Keeps other threads from setting files aside or deleting them.
    pub(super) fn lock_files(&self) -> MutexGuard<'_, ()> {
        self.files.lock().expect(POISON)
    }

    /// Scans the data directories for files that were set aside.
    pub(super) fn scan(&self, config: &Config) {
        let mut sets = Vec::from_iter(directories(config).flat_map(|it| set_aside::list(it)));
        sets.sort();
        sets.dedup();
        *self.sets.lock().expect(POISON) = sets;
    }

    /// Returns the set-aside files that still exist. Touches the disk only if there were any.
    pub(super) fn sets(&self) -> Vec<FileSet> {
        let mut sets = self.sets.lock().expect(POISON).clone();
        sets.retain(|set| set.path.exists());
        sets
    }

    /// Sets aside the write-ahead log and the snapshots from number `oldest` on, or only the
    /// newest snapshot if none has such a number.
    ///
    /// # Errors
    /// A sentence that says why the node cannot continue.
    pub(super) fn set_aside(
        &self,
        config: &Config,
        oldest: u64,
        is_log_open: bool,
        reason: &str,
    ) -> Result<(), String> {
        let Some(home) = config.snapshots.as_ref().map(|it| &it.directory) else { return Ok(()) };
        let _files = self.lock_files();
        let mut snapshots = snapshot_directory::generations(home)?;
        let oldest = oldest.min(snapshots.last().map_or(0, |newest| newest.number));
        snapshots.retain(|it| it.number >= oldest);
        let mut paths: Vec<_> = snapshots.into_iter().map(|it| it.path).collect();
        let log = config.journal.as_ref().map_or(home, |it| &it.directory);
        let mut segments =
            log_directory::segment_files(log).map_err(|it| unpreserved(log, reason, &it))?;
        if paths.is_empty() && segments.is_empty() {
            return Ok(());
        }
        let growing = segments.last().filter(|_| is_log_open).cloned();
        let companions =
            [snapshot_directory::SEED, super::scripts::LIBRARIES, super::scripts::HISTORY];
        paths.extend(companions.iter().map(|name| home.join(name)).filter(|it| it.exists()));
        if log == home {
            paths.append(&mut segments);
        }
        preserve(home, &paths, growing.as_deref(), reason)?;
        preserve(log, &segments, growing.as_deref(), reason)?;
        self.scan(config);
        Ok(())
    }

    /// Preserves data that the cluster has rejected, before the cores drop it. If that is
    /// impossible, [`Self::refusal`] says why the node has to stop instead.
    pub(super) fn preserve_rejected(&self, config: &Config, why: &str) {
        let reason = format!("the cluster rejects the stored data ({why})");
        let outcome = if self.is_only_in_memory.load(Relaxed) && !config.eviction.evicts_any_key() {
            Err(format!(
                "{reason}, which is in the warm-restart memory: check --join, or remove that \
                 memory to join without data"
            ))
        } else {
            self.set_aside(config, u64::MAX, true, &reason)
        };
        if let Err(refusal) = outcome {
            self.refuse(refusal);
        }
    }

    /// Records why the node stops rather than lose stored data.
    pub(super) fn refuse(&self, sentence: String) {
        let _ = self.refusal.set(sentence);
    }

    /// The first sentence given to [`Self::refuse`].
    pub(super) fn refusal(&self) -> Option<&String> {
        self.refusal.get()
    }
}
