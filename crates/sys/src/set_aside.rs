//! Preserves snapshots and write-ahead logs that a node could not load, in numbered *sets* of files
//! for the operator to inspect.
//!
//! ```text
//! set-aside/0000000001/    the files under their original names, and `reason`
//! set-aside/unfinished/    a set that is being built
//! ```
//!
//! A set consists of hard links, so it takes no space until the originals are pruned, and a crash
//! leaves the data directory unchanged. The server never removes a finished set.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use crate::snapshot_directory::create;

pub(crate) const ROOT: &str = "set-aside";

/// Files that were set aside together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileSet {
    number: u64,
    /// The directory that holds the files.
    pub path: PathBuf,
    /// The space that the files occupy.
    pub bytes: u64,
}

/// The sets of a data directory, oldest first.
pub fn list(directory: &Path) -> Vec<FileSet> {
    let read = |entry: fs::DirEntry| {
        let (number, path) = (entry.file_name().to_str()?.parse().ok()?, entry.path());
        let files = files_below(&path).unwrap_or_default();
        let blocks = files.iter().flat_map(fs::symlink_metadata).map(|it| it.blocks());
        Some(FileSet { number, path, bytes: blocks.sum::<u64>() * 512 })
    };
    let entries = fs::read_dir(directory.join(ROOT)).into_iter().flatten().flatten();
    let mut sets: Vec<_> = entries.filter_map(read).collect();
    sets.sort();
    sets
}

/// Durably preserves `paths`, which are files or directories in `directory`. The file `growing` is
/// still written to, so it is copied. Returns the set, which is an earlier one if that holds the
/// same files, or `None` if there are no files.
pub fn preserve(
    directory: &Path,
    paths: &[PathBuf],
    growing: Option<&Path>,
    reason: &str,
) -> io::Result<Option<PathBuf>> {
    let files = paths.iter().map(|it| files_below(it)).collect::<io::Result<Vec<_>>>()?.concat();
    if files.is_empty() {
        return Ok(None);
    }
    let within = |set: &Path, file: &Path| {
        set.join(file.strip_prefix(directory).expect("the file is in the directory"))
    };
    let sets = list(directory);
    let has_all = |set: &&FileSet| files.iter().all(|it| is_same(it, &within(&set.path, it)));
    if let Some(set) = sets.iter().find(has_all) {
        return Ok(Some(set.path.clone()));
    }
    let root = directory.join(ROOT);
    let unfinished = root.join("unfinished");
    if unfinished.exists() {
        fs::remove_dir_all(&unfinished)?;
    }
    let mut parents = Vec::new();
    for file in &files {
        let target = within(&unfinished, file);
        let parent = target.parent().expect("the target is in the set");
        DirBuilder::new().recursive(true).mode(0o700).create(parent)?;
        parents.push(parent.to_owned());
        // Some file systems have no hard links.
        if growing == Some(file) || fs::hard_link(file, &target).is_err() {
            copy(file, &target)?;
        }
    }
    // A full disk may have space only for the links. The reason is also logged.
    let _ = create(&unfinished.join("reason")).and_then(|mut file| writeln!(file, "{reason}"));
    parents.push(unfinished.clone());
    parents.dedup();
    parents.iter().try_for_each(|parent| File::open(parent)?.sync_all())?;
    let number = sets.last().map_or(1, |last| last.number.saturating_add(1));
    let set = root.join(format!("{number:010}"));
    fs::rename(unfinished, &set)?;
    File::open(root)?.sync_all()?;
    File::open(directory)?.sync_all()?;
    Ok(Some(set))
}

/// The file `path`, or all files below that directory. Symbolic links count as files.
fn files_below(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !fs::symlink_metadata(path)?.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let files = fs::read_dir(path)?.map(|entry| files_below(&entry?.path()));
    Ok(files.collect::<io::Result<Vec<_>>>()?.concat())
}

fn is_same(one: &Path, other: &Path) -> bool {
    let identity = |path| fs::symlink_metadata(path).ok().map(|it| (it.dev(), it.ino()));
    identity(one).is_some_and(|it| Some(it) == identity(other))
}

pub(crate) fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let (source, mut target) = (File::open(from)?, create(to)?);
    let bytes = source.metadata()?.len();
    io::copy(&mut source.take(bytes), &mut target)?;
    target.sync_all()
}
