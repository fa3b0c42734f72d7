//! Replaces the stored data of a stopped node with a backup.
//!
//! The backup is copied, and the old files are [set aside](crate::set_aside), before anything is removed. While
//! the directories then hold parts of both, the mark in the snapshot directory's lock file keeps a node
//! from starting. That mark also makes any warm-restart memory stale.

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
    let owner = Owner::of(home);
    let snapshots = SnapshotDirectory::locked_by(home, owner.lock(home, snapshot_directory::LOCK)?);
    let log = directories.log.as_deref().filter(|it| it.exists());
    let _log_lock = log.map(|it| owner.lock(it, log_directory::LOCK)).transpose()?;
    let memory = directories.memory.as_deref().filter(|it| it.exists());
    let _memory_lock = memory.map(lock_memory).transpose()?;
    let places = Vec::from_iter([home.as_path()].into_iter().chain(log).chain(memory));
    replace_data(&snapshots, &places, backup, libraries, owner).map_err(|error| {
        let _ = snapshots.discard();
        let shown = home.display();
        format!("cannot restore into {shown} ({error}): correct that, and repeat the command")
    })
}

/// Checks that a node with this `log` directory may start from `snapshots`, and records that it has.
///
/// # Errors
/// A sentence that says why the node does not start.
pub fn confirm(snapshots: &Path, log: Option<&Path>) -> Result<(), String> {
    let shown = snapshots.display();
    let mark = fs::read(snapshots.join(snapshot_directory::LOCK)).unwrap_or_default();
    match RunMark::decode(&mark) {
        Some(UNFINISHED) => Err(format!(
            "a restore into {shown} was interrupted: repeat `ringlane snapshot restore`"
        )),
        Some(FINISHED) => match log.filter(|it| has_log(it)) {
            Some(log) => Err(format!(
                "the write-ahead log in {} is from before the restore into {shown}: repeat \
                 `ringlane snapshot restore` with --log-dir",
                log.display()
            )),
            None => write_mark(snapshots, RunMark { lineage: random_seed(), run: 0 })
                .map_err(|error| format!("cannot write to {shown}: {error}")),
        },
        _ => Ok(()),
    }
}

fn replace_data(
    snapshots: &SnapshotDirectory,
    places: &[&Path],
    backup: &Generation,
    libraries: Option<&[u8]>,
    owner: Owner,
) -> io::Result<Restoration> {
    let home = snapshots.path();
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
    for place in places {
        let paths = data_in(place)?;
        // Two of the directories may be the same, and then have the same set.
        let set = set_aside::preserve(place, &paths, None, &reason);
        owner.take(&place.join(set_aside::ROOT))?;
        sets.extend(set?.filter(|it| !sets.contains(it)));
        old.extend(paths);
    }

    write_mark(home, UNFINISHED)?;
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
    write_mark(home, FINISHED)?;
    Ok(Restoration { snapshot, sets })
}

/// The files and snapshots in a directory that a node would load.
fn data_in(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        let name = path.file_name().and_then(|it| it.to_str()).unwrap_or_default();
        if snapshot_directory::is_data(name) || log_directory::is_data(name) || name == MEMORY_FILE
        {
            paths.push(path);
        }
    }
    Ok(paths)
}

/// Durably overwrites the mark, in the form that a node gives it while it runs.
fn write_mark(snapshots: &Path, mark: RunMark) -> io::Result<()> {
    let path = snapshots.join(snapshot_directory::LOCK);
    let mut file = OpenOptions::new().write(true).custom_flags(libc::O_NOFOLLOW).open(path)?;
    file.write_all(&[&mark.encode()[..], &[0]].concat())?;
    file.sync_all()?;
    File::open(snapshots)?.sync_all()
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
