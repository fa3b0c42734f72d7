//! Manages the snapshot directory.
//!
//! ```text
//! lock                   locked by the node that uses the directory
//! seed                   seed of the hash that assigns keys to cores
//! limits                 the memory, item size and databases with which the data was written
//! members                the members of the node's cluster, and since when
//! snapshot-0000000007/   a complete snapshot: manifest, core-0, core-1, ...;
//!                        the highest number is the newest
//! unfinished/            a snapshot that is being written or removed
//! ```
//!
//! A snapshot gets its numbered name after all its files are on disk, and loses the name before the
//! first file is deleted. So a crash at any moment leaves only complete snapshots under such names.
//! Nothing else in the directory is touched.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::direct_file::DirectReader;
use crate::directory_lock::{lock, probe};
use ringlane_snapshot::{BatchReader, SavedRecord, SnapshotFault, SnapshotManifest};
use ringlane_types::time::Instant;

/// The name of the file that holds the hash seed.
pub const SEED: &str = "seed";
/// The file that a node locks while it uses the directory.
pub const LOCK: &str = "lock";
/// The file that holds the payload of FUNCTION DUMP.
pub const LIBRARIES: &str = "libraries";
/// The file beside it in which a cluster node records when each library has changed.
pub const HISTORY: &str = "library-history";
/// The file in which a node of a store records the limits that it has got at run time.
pub const LIVE_LIMITS: &str = "live-limits";
/// The file that holds the checkpoint of a replica's final snapshot, until the next process serves. Without it,
/// the node may have acknowledged entries that the snapshot lacks.
pub const STOPPED: &str = "stopped";
/// The file that says that a replica has run without the write-ahead log since that was last rewritten.
/// It may have acknowledged entries that the log lacks.
pub const UNLOGGED: &str = "unlogged";
/// An empty file in the final snapshot of a replica that was still copying some of its groups.
pub const INCOMPLETE: &str = "incomplete";
/// An empty file in a snapshot of a strict cluster's node that was not up to date with a leader.
pub const OUTDATED: &str = "outdated";
/// An empty file that a snapshot has in place of [`LIBRARIES`] if its node ran without scripts.
pub const NO_LIBRARIES: &str = "no-libraries";
const LIMITS: &str = "limits";
/// The first word of the limits file, with the version of its format.
const LIMITS_FORMAT: &str = "RLLIMITS-1 ";
const MEMBERS: &str = "members";
/// The first word of the members file. The time follows, and then a line for each member.
const MEMBERS_FORMAT: &str = "RLMEMBERS-1 ";
const MANIFEST: &str = "manifest";
const PREFIX: &str = "snapshot-";
pub(crate) const UNFINISHED: &str = "unfinished";
/// Far more than a manifest has with any number of cores.
const MANIFEST_BYTES_MAX: u64 = 16 << 20;

/// Whether `name` is a snapshot, or a file that a node loads with its snapshots.
pub(crate) fn is_data(name: &str) -> bool {
    [SEED, LIMITS, LIVE_LIMITS, MEMBERS, LIBRARIES, HISTORY, STOPPED, UNLOGGED].contains(&name)
        || Generation::at(name.into()).is_some()
}

/// The name of the file of a core.
pub fn core_file(core: usize) -> String {
    format!("core-{core}")
}

/// Creates a file that only this user can read: it holds what clients have stored.
pub fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

/// Writes and syncs a file in place of another, so that a crash leaves one of the two.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let unfinished = path.with_extension("new");
    let _ = fs::remove_file(&unfinished);
    let mut file = create(&unfinished)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(unfinished, path)?;
    path.parent().map_or(Ok(()), |directory| File::open(directory)?.sync_all())
}

/// Whether an error means that the disk or the user's quota is full.
pub fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Writes and syncs the manifest of the snapshot in the directory `snapshot`.
pub fn write_manifest(snapshot: &Path, manifest: &SnapshotManifest) -> io::Result<()> {
    let mut file = create(&snapshot.join(MANIFEST))?;
    file.write_all(&manifest.encode())?;
    file.sync_all()
}

/// One snapshot on the disk.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation {
    /// The sequence number; later snapshots have higher numbers.
    pub number: u64,
    /// The snapshot's directory.
    pub path: PathBuf,
}

/// The snapshots in a directory, the oldest first.
///
/// # Errors
/// A sentence that says why they cannot be listed.
pub fn generations(directory: &Path) -> Result<Vec<Generation>, String> {
    list(directory)
        .map_err(|error| format!("cannot list the snapshots in {}: {error}", directory.display()))
}

/// Returns advice on importing a Redis RDB file, if the directory has one but no snapshot.
pub fn rdb_advice(directory: &Path) -> Option<String> {
    let mut paths = fs::read_dir(directory).ok()?.flatten().map(|entry| entry.path());
    let rdb = paths.find(|path| path.extension().is_some_and(|it| it == "rdb"))?;
    let (rdb, shown) = (rdb.display(), directory.display());
    list(directory).ok()?.is_empty().then(|| {
        format!(
            "{rdb} is a snapshot of Redis, which is not loaded: to convert it, run `ringlane \
             snapshot import {shown} --rdb {rdb}` while no node uses the directory"
        )
    })
}

fn refusal(path: &Path, error: TryLockError) -> String {
    let shown = path.display();
    match error {
        TryLockError::Error(error) => format!(
            "cannot keep snapshots in {shown} ({error}): give --snapshot-dir a directory that this \
             user can write to"
        ),
        TryLockError::WouldBlock => format!(
            "another process keeps its snapshots in {shown}: wait until it exits, or give this one \
             another --snapshot-dir"
        ),
    }
}

fn list(directory: &Path) -> io::Result<Vec<Generation>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        found.extend(Generation::at(entry?.path()));
    }
    found.sort();
    Ok(found)
}

impl Generation {
    /// Returns the snapshot at `path`, if the path is named like a snapshot.
    pub fn at(path: PathBuf) -> Option<Self> {
        let number = path.file_name()?.to_str()?.strip_prefix(PREFIX)?.parse().ok()?;
        Some(Self { number, path })
    }

    /// Reads the snapshot's manifest.
    ///
    /// # Errors
    /// A sentence that names the file and its fault.
    pub fn manifest(&self) -> Result<SnapshotManifest, String> {
        self.with_file(MANIFEST, read_manifest)
    }

    /// Whether its manifest has a format that this release cannot read.
    pub fn has_other_format(&self) -> bool {
        let manifest = File::open(self.path.join(MANIFEST)).map(read_manifest);
        matches!(manifest, Ok(Err(SnapshotFault::OtherVersion(_))))
    }

    /// Calls `visit` with the index and content of each record in the file of `core`. After each
    /// batch, `goes_on` gets the batch's size in bytes and returns whether to continue.
    ///
    /// # Errors
    /// A message that names the file and its fault. The visited records must then be discarded.
    pub fn read(
        &self,
        manifest: &SnapshotManifest,
        core: usize,
        mut goes_on: impl FnMut(u64) -> bool,
        mut visit: impl FnMut(u64, SavedRecord<'_>),
    ) -> Result<(), String> {
        self.with_file(&core_file(core), |file| {
            let file = DirectReader::new(file)?;
            let mut reader =
                BatchReader::new(file, manifest.id, core as u32, &manifest.files[core])?;
            let (mut number, mut position) = (0, 0);
            while let Some(records) = reader.next_batch()? {
                for record in records {
                    visit(number, record?);
                    number += 1;
                }
                if !goes_on(reader.position() - position) {
                    break;
                }
                position = reader.position();
            }
            Ok(())
        })
    }

    fn with_file<T>(
        &self,
        name: &str,
        read: impl FnOnce(File) -> Result<T, SnapshotFault>,
    ) -> Result<T, String> {
        let path = self.path.join(name);
        let outcome = File::open(&path).map_err(SnapshotFault::from).and_then(read);
        outcome.map_err(|fault| format!("{} {fault}", path.display()))
    }
}

fn read_manifest(file: File) -> Result<SnapshotManifest, SnapshotFault> {
    let mut bytes = Vec::new();
    file.take(MANIFEST_BYTES_MAX).read_to_end(&mut bytes)?;
    SnapshotManifest::decode(&bytes)
}

/// The settings that decide whether stored data fits into a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DataLimits {
    /// `--memory`.
    pub memory_bytes: u64,
    /// `--max-item-size`.
    pub item_bytes: u64,
    /// `--databases`.
    pub databases: u64,
}

impl DataLimits {
    /// The higher value of each limit.
    pub fn max_each(self, other: Self) -> Self {
        Self {
            memory_bytes: self.memory_bytes.max(other.memory_bytes),
            item_bytes: self.item_bytes.max(other.item_bytes),
            databases: self.databases.max(other.databases),
        }
    }
}

/// A snapshot directory, locked by this process.
#[derive(Debug)]
pub struct SnapshotDirectory {
    path: PathBuf,
    _lock: File,
}

impl SnapshotDirectory {
    /// Takes a directory, which is created if it is missing, and removes what a crash has left of a snapshot.
    pub fn take(path: &Path) -> Result<Self, String> {
        let lock = lock(path, LOCK).map_err(|error| refusal(path, error))?;
        let directory = Self::locked_by(path, lock);
        // Check that the directory is writable now, rather than at shutdown.
        match directory.begin().and_then(|_| directory.discard()) {
            Err(error) if !is_out_of_space(&error) => {
                Err(refusal(path, TryLockError::Error(error)))
            }
            _ => Ok(directory),
        }
    }

    pub(crate) fn locked_by(path: &Path, lock: File) -> Self {
        Self { path: path.to_owned(), _lock: lock }
    }

    /// Fails as [`Self::take`] would, but changes nothing. Returns the newest snapshot.
    ///
    /// # Errors
    /// A sentence that says why the directory cannot be used.
    pub fn probe(path: &Path) -> Result<Option<Generation>, String> {
        probe(path, LOCK).map_err(|error| refusal(path, error))?;
        if path.exists() { Ok(generations(path)?.pop()) } else { Ok(None) }
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The limits that were last recorded.
    pub fn limits(&self) -> Option<DataLimits> {
        let text = fs::read_to_string(self.path.join(LIMITS)).ok()?;
        let mut numbers = text.strip_prefix(LIMITS_FORMAT)?.split_whitespace();
        let mut next = || numbers.next()?.parse().ok();
        Some(DataLimits { memory_bytes: next()?, item_bytes: next()?, databases: next()? })
    }

    /// Records the limits. The file has a fixed length, so a full disk can overwrite it.
    pub fn record_limits(&self, limits: DataLimits) -> io::Result<()> {
        if self.limits() == Some(limits) {
            return Ok(());
        }
        let DataLimits { memory_bytes, item_bytes, databases } = limits;
        let mut options = OpenOptions::new();
        options.write(true).create(true).mode(0o600).custom_flags(libc::O_NOFOLLOW);
        let mut file = options.open(self.path.join(LIMITS))?;
        let text = format!("{LIMITS_FORMAT}{memory_bytes:20} {item_bytes:10} {databases:3}\n");
        file.write_all(text.as_bytes())?;
        file.sync_all()
    }

    /// The ids of the members, if they were recorded at `time` or later.
    pub fn members_since(&self, time: Instant) -> Option<Vec<Arc<str>>> {
        let text = fs::read_to_string(self.path.join(MEMBERS)).ok()?;
        let mut lines = text.strip_prefix(MEMBERS_FORMAT)?.lines();
        let recorded = Instant::from_millis(lines.next()?.parse().ok()?);
        (recorded >= time).then(|| lines.map(Arc::from).collect())
    }

    /// Records the ids of the members.
    pub fn record_members(&self, members: &[Arc<str>], now: Instant) -> io::Result<()> {
        let text = format!("{MEMBERS_FORMAT}{}\n{}\n", now.as_millis(), members.join("\n"));
        replace(&self.path.join(MEMBERS), text.as_bytes())
    }

    /// Returns the stored seed, or else stores and returns `fresh`. A failure to store is harmless.
    pub fn persistent_seed(&self, fresh: u64) -> u64 {
        let path = self.path.join(SEED);
        let recorded = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
        recorded.unwrap_or_else(|| {
            let _ = fs::remove_file(&path);
            let _ = create(&path).and_then(|mut file| writeln!(file, "{fresh}"));
            fresh
        })
    }

    /// An empty directory for the files of a new snapshot.
    pub fn begin(&self) -> io::Result<PathBuf> {
        self.discard()?;
        let path = self.path.join(UNFINISHED);
        DirBuilder::new().mode(0o700).create(&path)?;
        Ok(path)
    }

    /// Removes the unfinished snapshot.
    pub fn discard(&self) -> io::Result<()> {
        match fs::remove_dir_all(self.path.join(UNFINISHED)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            outcome => outcome,
        }
    }

    /// Makes the unfinished snapshot, whose files must be synced, the newest. Returns its path.
    pub fn commit(&self) -> io::Result<PathBuf> {
        self.commit_above(0)
    }

    /// Like [`Self::commit`], with a number above `other` too.
    pub(crate) fn commit_above(&self, other: u64) -> io::Result<PathBuf> {
        let newest = list(&self.path)?.last().map_or(0, |newest| newest.number);
        let number = newest.max(other).saturating_add(1);
        let (begun, path) =
            (self.path.join(UNFINISHED), self.path.join(format!("{PREFIX}{number:010}")));
        File::open(&begun)?.sync_all()?;
        fs::rename(begun, &path)?;
        File::open(&self.path)?.sync_all()?;
        Ok(path)
    }

    /// Removes a snapshot.
    pub fn remove(&self, snapshot: &Generation) -> io::Result<()> {
        fs::rename(&snapshot.path, self.path.join(UNFINISHED))?;
        self.discard()
    }

    /// Durably removes all snapshots.
    pub(crate) fn clear(&self) -> io::Result<()> {
        list(&self.path)?.iter().try_for_each(|snapshot| self.remove(snapshot))?;
        File::open(&self.path)?.sync_all()
    }
}
