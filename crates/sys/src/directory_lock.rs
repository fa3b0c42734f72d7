//! A directory that one process has to itself.

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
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
