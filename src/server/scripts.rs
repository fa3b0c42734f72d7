//! Provides Lua scripts with a clock and a seed, and persists the FUNCTION libraries.
//!
//! Each snapshot holds the libraries of its moment. A second file beside the snapshots holds the
//! newest, for a warm restart and for a write-ahead log without a record of them. That file is written
//! with each snapshot, and on a node with a log or persistent memory also after each change. Without
//! snapshots, it is in the directory of that memory.

use std::path::Path;
use std::sync::{Arc, LazyLock, Mutex, OnceLock};
use std::time::Instant;
use std::{fs, io, thread};

use ringlane_config::{Config, MemoryPlace};
use ringlane_core::SharedNode;
use ringlane_metrics::faults::Fault;
use ringlane_scripts::{ScriptSettings, Scripts};
use ringlane_sys::snapshot_directory;
pub(super) use ringlane_sys::snapshot_directory::{HISTORY, LIBRARIES};

/// Syncs what the cores have handed to the write-ahead log; false if that fails. Set once the log is open.
pub(super) type LogSync = Arc<OnceLock<Box<dyn Fn() -> bool + Send + Sync>>>;

/// The directory of the file with the newest libraries, if the node has one.
fn home(config: &Config) -> Option<&Path> {
    match (&config.snapshots, config.warm.as_ref().map(|warm| &warm.place)) {
        (Some(snapshots), _) => Some(&snapshots.directory),
        (None, Some(MemoryPlace::Directory(directory))) => Some(directory),
        (None, Some(MemoryPlace::FdStore) | None) => None,
    }
}

/// Creates the node's script state; `None` if scripting is off.
pub(super) fn of(config: &Config, seed: u64) -> Option<Arc<Scripts>> {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    let settings = ScriptSettings {
        memory_bytes: config.scripts.memory_bytes as usize,
        instructions_max: config.scripts.instructions_max,
        time_limit: config.scripts.time_limit,
        clock: || START.elapsed(),
        seed,
    };
    let scripts = config.scripts.are_on.then(|| Scripts::new(settings))?;
    scripts.set_busy_after(config.scripts.busy_after);
    Some(Arc::new(scripts))
}

/// Loads the libraries that an earlier process has saved.
pub(super) fn load(node: &SharedNode) {
    if let (Some(scripts), Some(home)) = (&node.scripts, home(&node.config)) {
        let path = home.join(LIBRARIES);
        let outcome = match fs::read(&path) {
            Ok(dump) => scripts.restore(&dump),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error.to_string()),
        };
        if let Err(why) = outcome {
            // Keep a copy: the next snapshot or change overwrites the file.
            let aside = path.with_extension("refused");
            let fate = match fs::copy(&path, &aside) {
                Ok(_) => format!("a copy stays in {}", aside.display()),
                Err(error) => format!("no copy could be made ({error})"),
            };
            node.record_fault(Fault::Functions);
            log::warn!(kind = "snapshot"; "the functions in {} are not loaded: {why}; {fate}", path.display());
        }
        load_history(node, scripts, &path.with_file_name(HISTORY));
    }
}

fn load_history(node: &SharedNode, scripts: &Scripts, path: &Path) {
    let why = match fs::read(path) {
        Ok(history) if scripts.restore_history(&history).is_ok() => return,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        Ok(_) => "it is damaged".to_owned(),
        Err(error) => error.to_string(),
    };
    node.record_fault(Fault::Functions);
    log::warn!(kind = "snapshot"; "{} is not loaded ({why}): deleted or replaced functions may return from another node", path.display());
}

/// Replaces the libraries with those in the directory `snapshot`, if it has any, and stores them as
/// the newest in `home`.
pub(super) fn load_from_snapshot(
    node: &SharedNode,
    scripts: &Arc<Scripts>,
    snapshot: &Path,
    home: &Path,
) {
    let path = snapshot.join(LIBRARIES);
    let outcome = match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error.to_string()),
        Ok(dump) => replace(scripts, &dump, home),
    };
    if let Err(why) = outcome {
        node.record_fault(Fault::Functions);
        log::warn!(kind = "snapshot"; "the functions in {} are not restored: {why}", path.display());
    }
}

/// Like [`load_from_snapshot`], for libraries that the write-ahead log has recorded.
pub(super) fn load_from_log(node: &SharedNode, scripts: &Arc<Scripts>, dump: &[u8], home: &Path) {
    if let Err(why) = replace(scripts, dump, home) {
        node.record_fault(Fault::Functions);
        log::warn!(kind = "log"; "the functions in the write-ahead log are not restored: {why}");
    }
}

fn replace(scripts: &Arc<Scripts>, dump: &[u8], home: &Path) -> Result<(), String> {
    if dump == scripts.dump() {
        return Ok(());
    }
    scripts.replace(dump)?;
    scripts.apply_history();
    save(scripts, home, None).map_err(|error| error.to_string())
}

/// Starts the thread that writes changed libraries, if a crash keeps the node's latest writes.
///
/// # Errors
/// A sentence that says why the node does not start.
pub(super) fn keep(
    node: &Arc<SharedNode>,
    scripts: &Arc<Scripts>,
    log_sync: &LogSync,
) -> Result<(), String> {
    let config = &node.config;
    let has_log = config.journal.is_some();
    let directory = home(config).filter(|_| has_log || config.warm.is_some());
    let Some(directory) = directory.map(Path::to_owned) else { return Ok(()) };
    let (kept, log_sync) = (Arc::clone(scripts), Arc::clone(log_sync));
    // This thread never ends.
    let node = Arc::downgrade(node);
    let keeping = move || {
        loop {
            thread::park();
            let Some(revision) = kept.keeping.unkept_revision() else { continue };
            let outcome = save(&kept, &directory, Some(&log_sync)).inspect_err(|error| {
                node.upgrade().inspect(|node| node.record_fault(Fault::Functions));
                log::error!(kind = "log"; "the functions cannot be written to {} ({error})", directory.display());
            });
            // Only a log promises durability, and hugetlbfs takes no ordinary file.
            kept.keeping.record_kept(revision, outcome.is_ok() || !has_log);
        }
    };
    let started = thread::Builder::new().name("libraries".into()).spawn(keeping);
    let started =
        started.map_err(|error| format!("cannot start the thread for functions: {error}"))?;
    scripts.keeping.keep_by(super::threads::executor::thread_waker(started.thread().clone()));
    Ok(())
}

/// Writes the libraries to `directory`, in place of those that are there. With `log_sync` they are
/// never newer than the keys in the log.
pub(super) fn save(
    scripts: &Scripts,
    directory: &Path,
    log_sync: Option<&LogSync>,
) -> io::Result<()> {
    // The last thread to write must be the last to have dumped.
    static WRITING: Mutex<()> = Mutex::new(());
    let _alone = WRITING.lock().expect("a panic ends the process");
    let (dump, history) = (scripts.dump(), scripts.history());
    if log_sync.and_then(|it| it.get()).is_some_and(|sync| !sync()) {
        return Err(io::Error::other("the write-ahead log could not be synced"));
    }
    history.map_or(Ok(()), |it| snapshot_directory::replace(&directory.join(HISTORY), &it))?;
    snapshot_directory::replace(&directory.join(LIBRARIES), &dump)
}
