//! The directory of snapshots.
//!
//! ```text
//! lock                          locked by the node that uses the directory
//! seed                          of the hash that gives keys their cores
//! snapshot-0000000007/          a whole one: manifest, core-0, core-1, ...; the highest number is the newest
//! unfinished/                   one that is being written or removed
//! ```
//!
//! A snapshot gets its name after all its files are on the disk, and loses it before the first one goes, so a crash
//! at any moment leaves only whole ones under such names. Nothing else in the directory is touched.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::direct_file::DirectReader;
use crate::directory_lock::lock;
use ringlane_snapshot::{BatchReader, SavedRecord, SnapshotFault, SnapshotManifest};

const MANIFEST: &str = "manifest";
const PREFIX: &str = "snapshot-";
const UNFINISHED: &str = "unfinished";
/// Far more than a manifest has with any number of cores.
const MANIFEST_BYTES_MAX: u64 = 16 << 20;

/// The name of the file of a core.
pub fn core_file(core: usize) -> String {
    format!("core-{core}")
}

/// Creates a file that only this user can read: it holds what clients have stored.
pub fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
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
    /// Later ones have higher numbers.
    pub number: u64,
    /// Its directory.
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

fn list(directory: &Path) -> io::Result<Vec<Generation>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        found.extend(Generation::at(entry?.path()));
    }
    found.sort();
    Ok(found)
}

impl Generation {
    /// The one at `path`, if that has the name of one.
    pub fn at(path: PathBuf) -> Option<Self> {
        let number = path.file_name()?.to_str()?.strip_prefix(PREFIX)?.parse().ok()?;
        Some(Self { number, path })
    }

    /// Its manifest.
    ///
    /// # Errors
    /// A sentence that names the file and its fault.
    pub fn manifest(&self) -> Result<SnapshotManifest, String> {
        self.with_file(MANIFEST, |file| {
            let mut bytes = Vec::new();
            file.take(MANIFEST_BYTES_MAX).read_to_end(&mut bytes)?;
            SnapshotManifest::decode(&bytes)
        })
    }

    /// Shows each record in the file of `core` with the number of those before it, while `goes_on`, which is told
    /// the bytes of each batch.
    ///
    /// # Errors
    /// A sentence that names the file and its fault. What was shown must then not be used.
    pub fn read(
        &self,
        manifest: &SnapshotManifest,
        core: usize,
        mut goes_on: impl FnMut(u64) -> bool,
        mut show: impl FnMut(u64, SavedRecord<'_>),
    ) -> Result<(), String> {
        self.with_file(&core_file(core), |file| {
            let file = DirectReader::new(file)?;
            let mut reader =
                BatchReader::new(file, manifest.id, core as u32, &manifest.files[core])?;
            let (mut number, mut position) = (0, 0);
            while let Some(records) = reader.next_batch()? {
                for record in records {
                    show(number, record?);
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

/// A directory of snapshots that this process has to itself.
#[derive(Debug)]
pub struct SnapshotDirectory {
    path: PathBuf,
    _lock: File,
}

impl SnapshotDirectory {
    /// Takes a directory, which is created if it is missing, and removes what a crash has left of a snapshot.
    pub fn take(path: &Path) -> Result<Self, String> {
        let shown = path.display();
        let unusable = |error: io::Error| {
            format!(
                "cannot keep snapshots in {shown} ({error}): give --snapshot-dir a directory that this user can write to"
            )
        };
        let lock = lock(path, "lock").map_err(|error| match error {
            TryLockError::Error(error) => unusable(error),
            TryLockError::WouldBlock => format!(
                "another process keeps its snapshots in {shown}: wait until it exits, or give \
                 this one another --snapshot-dir"
            ),
        })?;
        let directory = Self { path: path.to_owned(), _lock: lock };
        // Better found out now than at shutdown.
        directory.begin().and_then(|_| directory.discard()).map_err(unusable)?;
        Ok(directory)
    }

    /// The seed that is noted here; if there is none, `fresh` is from now on. Nothing depends on its being kept.
    pub fn lasting_seed(&self, fresh: u64) -> u64 {
        let path = self.path.join("seed");
        let noted = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
        noted.unwrap_or_else(|| {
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

    /// Removes what was begun.
    pub fn discard(&self) -> io::Result<()> {
        match fs::remove_dir_all(self.path.join(UNFINISHED)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            outcome => outcome,
        }
    }

    /// Makes what was begun, whose files are on the disk, the newest snapshot. Returns its path.
    pub fn commit(&self) -> io::Result<PathBuf> {
        let number = list(&self.path)?.last().map_or(1, |newest| newest.number.saturating_add(1));
        let (begun, path) =
            (self.path.join(UNFINISHED), self.path.join(format!("{PREFIX}{number:010}")));
        File::open(&begun)?.sync_all()?;
        fs::rename(begun, &path)?;
        File::open(&self.path)?.sync_all()?;
        Ok(path)
    }

    /// Removes all but the newest `keep` snapshots.
    pub fn prune(&self, keep: usize) -> io::Result<()> {
        for old in list(&self.path)?.iter().rev().skip(keep) {
            fs::rename(&old.path, self.path.join(UNFINISHED))?;
            self.discard()?;
        }
        Ok(())
    }
}
