//! Lock files that give one process exclusive use of a directory.

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

/// Locks the file `name` in a directory. Both are created if they are missing.
pub(crate) fn lock(directory: &Path, name: &str) -> Result<File, TryLockError> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(TryLockError::Error)?;
    let mut options = OpenOptions::new();
    let options = options.write(true).create(true).mode(0o600).custom_flags(libc::O_NOFOLLOW);
    let lock = options.open(directory.join(name)).map_err(TryLockError::Error)?;
    lock.try_lock().map(|()| lock)
}

/// Fails as [`lock`] would, but creates nothing.
pub(crate) fn probe(directory: &Path, name: &str) -> Result<(), TryLockError> {
    nearest_writable(directory).map_err(TryLockError::Error)?;
    let mut options = OpenOptions::new();
    match options.write(true).custom_flags(libc::O_NOFOLLOW).open(directory.join(name)) {
        Ok(lock) => lock.try_lock(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(TryLockError::Error(error)),
    }
}

/// `directory`, or the ancestor in which it would be created.
///
/// # Errors
/// If this user cannot create files there.
pub fn nearest_writable(directory: &Path) -> io::Result<&Path> {
    let existing = directory.ancestors().find(|it| it.symlink_metadata().is_ok());
    let existing = existing.unwrap_or(Path::new("."));
    // Unlike `access`, this also finds file systems that refuse root, such as /proc.
    let probe = existing.join(format!(".ringlane-check-{}", std::process::id()));
    match DirBuilder::new().create(&probe) {
        Ok(()) => std::fs::remove_dir(&probe).map(|()| existing),
        Err(error) if error.kind() == io::ErrorKind::StorageFull && existing == directory => {
            Ok(existing)
        }
        Err(error) => Err(error),
    }
}
