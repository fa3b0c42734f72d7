//! Keeps the warm-restart memory file between two processes, either in a directory or with systemd.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use socket2::{Domain, MsgHdr, SockAddr, Socket, Type};

use crate::server::control::service_manager;
use ringlane_config::MemoryPlace;
use ringlane_sys::directory_lock::nearest_writable;
use ringlane_sys::mapping::{self, MappedFile, MemoryFile};
use ringlane_sys::restoration::MEMORY_FILE;

/// The name of the file in systemd's store.
pub(super) const DESCRIPTOR_NAME: &str = "ringlane-memory";
/// The extension of a file that has not replaced the previous one yet.
const UNPUBLISHED: &str = "new";
/// How long a start waits for the last process to end: the kernel takes a while to unmap much memory.
const PATIENCE: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// The place that keeps the memory file, for this process's exclusive use.
pub(super) enum Holder {
    Directory {
        file: PathBuf,
        _lock: File,
    },
    /// The address of systemd's notification socket.
    Systemd(SockAddr),
}

impl Holder {
    /// Acquires `place` for this process.
    ///
    /// # Errors
    /// A sentence that says why it cannot be used.
    pub(super) fn take(place: &MemoryPlace) -> Result<Self, String> {
        let MemoryPlace::Directory(path) = place else {
            return service_manager::address().map(Self::Systemd).ok_or_else(|| {
                "--memory-fd-store needs systemd: set FileDescriptorStoreMax=1 in the unit, or use --memory-dir".into()
            });
        };
        let holder = Self::Directory { _lock: lock(path)?, file: path.join(MEMORY_FILE) };
        holder.discard_unpublished();
        Ok(holder)
    }

    /// Fails as [`Self::take`] would, but creates no directory. The returned holder serves only to
    /// query the free space. A directory that `is_held` by a running node is not locked.
    pub(super) fn probe(place: &MemoryPlace, is_held: bool) -> Result<Self, String> {
        let MemoryPlace::Directory(path) = place else { return Self::take(place) };
        let existing = nearest_writable(path).map_err(|error| unusable(path, &error))?;
        let directory = match existing == path && !is_held {
            true => lock(path)?,
            false => File::open(existing).map_err(|error| unusable(path, &error))?,
        };
        check_file_system(path, &directory)?;
        Ok(Self::Directory { _lock: directory, file: path.join(MEMORY_FILE) })
    }

    /// The memory's name in log messages.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Directory { file, .. } => file.display().to_string(),
            Self::Systemd(_) => "the memory in systemd's store".into(),
        }
    }

    /// The file that the last process has left.
    pub(super) fn open(&self) -> io::Result<Option<MemoryFile>> {
        let Self::Directory { file, .. } = self else {
            return Ok(mapping::passed_descriptor(DESCRIPTOR_NAME));
        };
        match MemoryFile::open(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some),
        }
    }

    /// Creates a file of at least this length. The old one stays until [`Self::publish`].
    pub(super) fn create(&self, bytes: u64) -> io::Result<MemoryFile> {
        self.discard_unpublished();
        match self {
            Self::Directory { file, .. } => {
                MemoryFile::create(&file.with_extension(UNPUBLISHED), bytes)
            }
            Self::Systemd(_) => MemoryFile::create_anonymous(DESCRIPTOR_NAME, bytes),
        }
    }

    /// Replaces the old file with `created`. The old file persists while it is open.
    pub(super) fn publish(&self, created: &MappedFile) -> io::Result<()> {
        match self {
            Self::Directory { file, .. } => fs::rename(file.with_extension(UNPUBLISHED), file),
            Self::Systemd(address) => {
                notify(address, "FDSTOREREMOVE=1", None)?;
                notify(address, "FDSTORE=1", Some(created))
            }
        }
    }

    /// Removes a file that was created and not published.
    pub(super) fn discard_unpublished(&self) {
        if let Self::Directory { file, .. } = self {
            let _ = fs::remove_file(file.with_extension(UNPUBLISHED));
        }
    }

    /// Whether the file is on hugetlbfs, where a page that is returned may not be available again.
    pub(super) fn has_huge_pages(&self) -> bool {
        let Self::Directory { _lock: directory, .. } = self else { return false };
        rustix::fs::fstatfs(directory)
            .is_ok_and(|facts| facts.f_type as u32 == libc::HUGETLBFS_MAGIC as u32)
    }

    /// The space that an unpublished file occupies in the directory.
    pub(super) fn unpublished_bytes(&self) -> u64 {
        let Self::Directory { file, .. } = self else { return 0 };
        fs::metadata(file.with_extension(UNPUBLISHED)).map_or(0, |it| it.blocks() * 512)
    }

    /// The free space of the file system; `None` if it has no limit.
    pub(super) fn free_bytes(&self) -> Option<u64> {
        let Self::Directory { _lock: directory, .. } = self else { return None };
        let facts = rustix::fs::fstatfs(directory).ok().filter(|facts| facts.f_blocks > 0)?;
        Some(facts.f_bavail * facts.f_bsize as u64)
    }
}

/// The error message for a `--memory-dir` that cannot be used.
fn unusable(path: &Path, error: &io::Error) -> String {
    format!(
        "cannot keep memory in {} ({error}): give --memory-dir a directory that this user can write to",
        path.display()
    )
}

/// Rejects `path` unless `directory` (the path or an ancestor) is on tmpfs or hugetlbfs.
fn check_file_system(path: &Path, directory: &File) -> Result<(), String> {
    let shown = path.display();
    let kind =
        rustix::fs::fstatfs(directory).map_err(|error| unusable(path, &error.into()))?.f_type;
    // A file on disk would survive a power cut with some stale pages.
    if ![libc::TMPFS_MAGIC as u32, libc::HUGETLBFS_MAGIC as u32].contains(&(kind as u32)) {
        return Err(format!(
            "{shown} is not in memory: give --memory-dir a directory on tmpfs or hugetlbfs, such as /dev/shm/ringlane"
        ));
    }
    Ok(())
}

fn lock(path: &Path) -> Result<File, String> {
    let (shown, unusable) = (path.display(), |error| unusable(path, &error));
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(unusable)?;
    let directory = File::open(path).map_err(unusable)?;
    check_file_system(path, &directory)?;
    let facts = directory.metadata().map_err(unusable)?;
    if facts.uid() != rustix::process::geteuid().as_raw() || facts.mode() & 0o022 != 0 {
        return Err(format!(
            "other users could put items into {shown}: give --memory-dir a directory that belongs \
             to this user and that only it can write to"
        ));
    }
    let begun = Instant::now();
    loop {
        match directory.try_lock() {
            Ok(()) => return Ok(directory),
            Err(TryLockError::Error(error)) => return Err(unusable(error)),
            Err(TryLockError::WouldBlock) if begun.elapsed() < PATIENCE => {
                std::thread::sleep(LOOK_EVERY)
            }
            Err(TryLockError::WouldBlock) => {
                return Err(format!(
                    "another process keeps its memory in {shown}: stop it, or give this one another --memory-dir"
                ));
            }
        }
    }
}

/// Sends systemd a notification about the descriptor, as `sd_pid_notify_with_fds` does.
fn notify(address: &SockAddr, order: &str, file: Option<&MappedFile>) -> io::Result<()> {
    let (text, mut control) = (format!("{order}\nFDNAME={DESCRIPTOR_NAME}"), Vec::new());
    if let Some(file) = file {
        // A `cmsghdr`, followed by the descriptor.
        let numbers = [libc::SOL_SOCKET, libc::SCM_RIGHTS, file.as_raw_fd()];
        control.extend((size_of::<usize>() + size_of_val(&numbers)).to_ne_bytes());
        control.extend(numbers.into_iter().flat_map(i32::to_ne_bytes));
    }
    let buffers = [IoSlice::new(text.as_bytes())];
    let message = MsgHdr::new().with_addr(address).with_buffers(&buffers).with_control(&control);
    Socket::new(Domain::UNIX, Type::DGRAM, None)?.sendmsg(&message, 0).map(drop)
}
