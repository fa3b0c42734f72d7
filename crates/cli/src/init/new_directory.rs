//! A private directory that appears with all its files or not at all.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// A directory under a temporary name, which is removed unless it is committed.
pub(super) struct NewDirectory {
    unfinished: PathBuf,
    path: PathBuf,
}

impl NewDirectory {
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let name = path.file_name().ok_or(io::ErrorKind::InvalidFilename)?;
        let unfinished = path.with_file_name(format!(".ringlane-init.{}", std::process::id()));
        DirBuilder::new().mode(0o700).create(&unfinished)?;
        Ok(Self { unfinished, path: path.with_file_name(name) })
    }

    /// Where the directory is until it is committed.
    pub(super) fn unfinished(&self) -> &Path {
        &self.unfinished
    }

    /// Adds a file with mode 600.
    pub(super) fn write(&self, name: &str, contents: &[u8]) -> io::Result<()> {
        let path = self.unfinished.join(name);
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all(contents)?;
        file.sync_all()
    }

    /// Gives the directory its name, durably. The kernel refuses to replace a file, or a directory
    /// that is not empty.
    pub(super) fn commit(self) -> io::Result<()> {
        File::open(&self.unfinished)?.sync_all()?;
        fs::rename(&self.unfinished, &self.path)?;
        File::open(self.path.join(".."))?.sync_all()
    }
}

impl Drop for NewDirectory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.unfinished);
    }
}
