//! Replaces the stored data of a stopped node with a backup.
//!
//! The backup is copied, and the old files are [set aside](crate::set_aside), before anything is removed. While
//! the directories then hold parts of both, the mark in the snapshot directory's lock file keeps a node
//! from starting. That mark also makes any warm-restart memory stale. The log's lock file gets a mark too, so
//! that the node does not start with the emptied log and other snapshots.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, lchown};
use std::path::{Path, PathBuf};

use crate::directory_lock::lock;
use crate::log_directory::{self, has_log};
use crate::random::random_seed;
use crate::set_aside;
use crate::snapshot_directory::{self, Generation, LIBRARIES, SnapshotDirectory};
use ringlane_snapshot::RunMark;

/// The name of the file in the directory of the warm-restart memory.
pub const MEMORY_FILE: &str = "memory";
/// The marks of a restore that is replacing files, and of one after which no node has started.
const UNFINISHED: RunMark = RunMark { lineage: u64::from_le_bytes(*b"RESTORED"), run: 0 };
const FINISHED: RunMark = RunMark { run: 1, ..UNFINISHED };

/// Where a node stores its data.
#[derive(Debug)]
pub struct DataDirectories {
    /// `--snapshot-dir`.
    pub snapshots: PathBuf,
    /// `--log-dir`.
    pub log: Option<PathBuf>,
    /// `--memory-dir`.
    pub memory: Option<PathBuf>,
}

/// What a restore has written.
#[derive(Debug)]
pub struct Restoration {
    /// The copy of the backup.
    pub snapshot: PathBuf,
    /// The directories that hold the old files.
    pub sets: Vec<PathBuf>,
}

/// Makes `backup` the only data in `directories`. The file `libraries` goes beside it.
///
/// # Errors
/// A sentence that says what has failed. The node then has its old data, or does not start.
pub fn restore(
    directories: &DataDirectories,
    backup: &Generation,
    libraries: Option<&[u8]>,
) -> Result<Restoration, String> {
    let home = &directories.snapshots;
    check_directories(directories, backup)?;
    let owner = Owner::of(home);
    let snapshots = SnapshotDirectory::locked_by(home, owner.lock(home, snapshot_directory::LOCK)?);
    let log = directories.log.as_deref().filter(|it| it.exists());
    let _log_lock = log.map(|it| owner.lock(it, log_directory::LOCK)).transpose()?;
    let memory = directories.memory.as_deref().filter(|it| it.exists());
    let _memory_lock = memory.map(lock_memory).transpose()?;
    let places = Vec::from_iter([home.as_path()].into_iter().chain(log).chain(memory));
    replace_data(&snapshots, &places, log, backup, libraries, owner).map_err(|error| {
        let _ = snapshots.discard();
        let shown = home.display();
        format!("cannot restore into {shown} ({error}): correct that, and repeat the command")
    })
}

/// Refuses directories that cannot be those of one node, before anything is created in them.
fn check_directories(directories: &DataDirectories, backup: &Generation) -> Result<(), String> {
    let home = &directories.snapshots;
    let is_used = home.join(snapshot_directory::LOCK).exists()
        || data_in(home).is_ok_and(|paths| !paths.is_empty());
    if let Some(log) = directories.log.as_deref().filter(|it| !is_used && has_log(it)) {
        return Err(format!(
            "{} has a write-ahead log, but no node has used {}: correct --snapshot-dir, or move \
             the log away if its snapshots are lost",
            log.display(),
            home.display()
        ));
    }
    let Ok(scratch) = home.join(snapshot_directory::UNFINISHED).canonicalize() else {
        return Ok(());
    };
    let mut paths = [&backup.path].into_iter().chain(&directories.log).chain(&directories.memory);
    match paths.find(|it| it.canonicalize().is_ok_and(|it| it.starts_with(&scratch))) {
        Some(path) => Err(format!("a restore would delete {}: move it elsewhere", path.display())),
        None => Ok(()),
    }
}

/// Checks that a node with this `log` directory may start from `snapshots`, and records that it has.
///
/// # Errors
/// A sentence that says why the node does not start.
pub fn confirm(snapshots: &Path, log: Option<&Path>) -> Result<(), String> {
    let shown = snapshots.display();
    let lock = snapshots.join(snapshot_directory::LOCK);
    let log_lock = log.filter(|it| !has_log(it)).map(|it| it.join(log_directory::LOCK));
    let emptied_log = log_lock.filter(|it| read_mark(it) == Some(FINISHED));
    let record_start = |lock: &PathBuf| {
        write_mark(lock, RunMark { lineage: random_seed(), run: 0 })
            .map_err(|error| format!("cannot write to {}: {error}", lock.display()))
    };
    match read_mark(&lock) {
        Some(UNFINISHED) => Err(format!(
            "a restore into {shown} was interrupted: repeat `ringlane snapshot restore`"
        )),
        Some(FINISHED) => match log.filter(|it| has_log(it)) {
            Some(log) => Err(format!(
                "the write-ahead log in {} is from before the restore into {shown}: repeat \
                 `ringlane snapshot restore` with --log-dir",
                log.display()
            )),
            None => emptied_log.iter().chain([&lock]).try_for_each(record_start),
        },
        _ => match emptied_log {
            Some(log_lock) => Err(format!(
                "a restore into another directory than {shown} has set the write-ahead log aside: \
                 repeat `ringlane snapshot restore` with this --snapshot-dir, or remove {} to \
                 start without that log",
                log_lock.display()
            )),
            None => Ok(()),
        },
    }
}

fn replace_data(
    snapshots: &SnapshotDirectory,
    places: &[&Path],
    log: Option<&Path>,
    backup: &Generation,
    libraries: Option<&[u8]>,
    owner: Owner,
) -> io::Result<Restoration> {
    let home = snapshots.path();
    let found = places.iter().map(|it| data_in(it)).collect::<io::Result<Vec<_>>>()?;
    found.iter().flatten().try_for_each(|it| check_removable(it))?;
    let source = backup.path.canonicalize()?;
    let unfinished = snapshots.begin()?;
    owner.take(&unfinished)?;
    for entry in fs::read_dir(&backup.path)? {
        let name = entry?.file_name();
        if backup.path.join(&name).is_file() {
            set_aside::copy(&backup.path.join(&name), &unfinished.join(&name))?;
            owner.take(&unfinished.join(&name))?;
        }
    }
    let reason = format!("replaced by a restore of {}", backup.path.display());
    let mut old = Vec::new();
    let mut sets = Vec::new();
    for (place, paths) in places.iter().zip(found) {
        // Two of the directories may be the same, and then have the same set.
        let set = set_aside::preserve(place, &paths, None, &reason);
        owner.take(&place.join(set_aside::ROOT))?;
        sets.extend(set?.filter(|it| !sets.contains(it)));
        old.extend(paths);
    }
    // A backup among the node's own files stays, so that the command can be repeated.
    old.retain(|it| !it.canonicalize().is_ok_and(|it| it == source));
    old.retain(|it| libraries.is_none() || *it != home.join(LIBRARIES));

    let lock = home.join(snapshot_directory::LOCK);
    write_mark(&lock, UNFINISHED)?;
    if let Some(log) = log {
        write_mark(&log.join(log_directory::LOCK), FINISHED)?;
    }
    // The numbers go on rising, so that later backups follow this one.
    let snapshot = snapshots.commit_above(backup.number)?;
    for path in old.iter().filter(|it| it.symlink_metadata().is_ok()) {
        match Generation::at(path.clone()) {
            Some(generation) => snapshots.remove(&generation)?,
            None => fs::remove_file(path)?,
        }
    }
    if let Some(libraries) = libraries {
        snapshot_directory::replace(&home.join(LIBRARIES), libraries)?;
        owner.take(&home.join(LIBRARIES))?;
    }
    places.iter().try_for_each(|place| File::open(place)?.sync_all())?;
    write_mark(&lock, FINISHED)?;
    Ok(Restoration { snapshot, sets })
}

/// The files and snapshots in a directory that a node would load.
fn data_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|it| it.to_str()).unwrap_or_default();
        let is_memory = name == MEMORY_FILE && !path.is_dir();
        if snapshot_directory::is_data(name) || log_directory::is_data(name) || is_memory {
            paths.push(path);
        }
    }
    Ok(paths)
}

/// Fails for a directory under the name of a file, and for a file under that of a snapshot.
fn check_removable(path: &Path) -> io::Result<()> {
    let kind = path.symlink_metadata()?.file_type();
    let is_snapshot = Generation::at(path.to_owned()).is_some();
    if kind.is_symlink() || kind.is_dir() == is_snapshot {
        return Ok(());
    }
    Err(io::Error::other(format!("{} is in the way", path.display())))
}

fn read_mark(lock: &Path) -> Option<RunMark> {
    RunMark::decode(&fs::read(lock).ok()?)
}

/// Durably overwrites the mark, in the form that a node gives it while it runs.
fn write_mark(lock: &Path, mark: RunMark) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).custom_flags(libc::O_NOFOLLOW).open(lock)?;
    file.write_all(&[&mark.encode()[..], &[0]].concat())?;
    file.sync_all()?;
    File::open(lock.with_file_name("."))?.sync_all()
}

fn lock_memory(directory: &Path) -> Result<File, String> {
    let file = File::open(directory).map_err(TryLockError::Error);
    file.and_then(|it| it.try_lock().map(|()| it)).map_err(|error| refusal(directory, error))
}

fn refusal(directory: &Path, error: TryLockError) -> String {
    let shown = directory.display();
    match error {
        TryLockError::WouldBlock => format!("a running node uses {shown}: stop it first"),
        TryLockError::Error(error) => {
            format!("cannot write to {shown} ({error}): run this as root, or as the node's user")
        }
    }
}

/// The user and group of the node, if root restores for it.
#[derive(Clone, Copy)]
struct Owner(Option<(u32, u32)>);

impl Owner {
    /// Who has created the lock file in `snapshots`, or else owns that directory or its nearest ancestor.
    fn of(snapshots: &Path) -> Self {
        let lock = fs::symlink_metadata(snapshots.join(snapshot_directory::LOCK)).ok();
        let nearest = snapshots.ancestors().find_map(|it| fs::metadata(it).ok());
        let owned = lock.into_iter().chain(nearest).find(|it| it.uid() != 0);
        let is_root = rustix::process::geteuid().is_root();
        Self(owned.filter(|_| is_root).map(|it| (it.uid(), it.gid())))
    }

    /// Locks a directory, which is created if it is missing.
    fn lock(self, directory: &Path, name: &str) -> Result<File, String> {
        let path = directory.join(name);
        let outermost_new = path.ancestors().take_while(|it| !it.exists()).last().unwrap_or(&path);
        let file = lock(directory, name).map_err(|error| refusal(directory, error))?;
        self.take(outermost_new).map_err(|error| refusal(directory, TryLockError::Error(error)))?;
        Ok(file)
    }

    /// Gives the node what root has created at and below `path`. Links to older files keep their owner.
    fn take(self, path: &Path) -> io::Result<()> {
        let Some((user, group)) = self.0 else { return Ok(()) };
        let Ok(facts) = fs::symlink_metadata(path) else { return Ok(()) };
        if facts.is_dir() {
            fs::read_dir(path)?.try_for_each(|entry| self.take(&entry?.path()))?;
        }
        if facts.uid() == 0 && (facts.is_dir() || facts.nlink() == 1) {
            lchown(path, Some(user), Some(group))?;
        }
        Ok(())
    }
}
