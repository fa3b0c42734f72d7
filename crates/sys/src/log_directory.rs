//! Manages the directory of the write-ahead log.
//!
//! ```text
//! log-lock                locked by the node that uses the directory
//! log-0000000007          a segment; the highest number is the newest
//! log-newest-0000000007   empty; shows that the newest segment is missing, should it be
//! log-flushed             exists while a flush deletes all segments and snapshots
//! ```
//!
//! No other file is touched, so the directory can hold the snapshots too.
//!
//! The whole pages of a long write bypass the page cache, which would cost more CPU than all the
//! rest of the log. The two ends of a long write, and short writes, go through the cache, so a
//! segment needs no padding.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, BufReader, Read, Seek};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::direct_io::{ALIGNMENT, Aligned, is_refusal, set_direct};
use crate::directory_lock::{lock, probe};
use crate::snapshot_directory::SnapshotDirectory;
use ringlane_journal::{JournalDisk, OPENING_BYTES, ends_at_snapshot};

/// The file that a node locks while it uses the directory.
pub const LOCK: &str = "log-lock";
const PREFIX: &str = "log-";
const NEWEST_PREFIX: &str = "log-newest-";
const FLUSHED: &str = "log-flushed";
const READ_BYTES: usize = 64 << 10;
/// Least and most bytes of a direct write.
const DIRECT_BYTES_MIN: usize = 128 << 10;
const DIRECT_BYTES_MAX: usize = 1 << 20;

/// Whether the file `name` is part of a log.
pub(crate) fn is_data(name: &str) -> bool {
    let number = name.strip_prefix(NEWEST_PREFIX).or(name.strip_prefix(PREFIX));
    name == FLUSHED || number.is_some_and(|it| it.parse::<u64>().is_ok())
}

/// Whether a directory holds a log.
pub fn has_log(path: &Path) -> bool {
    segments_in(path).is_ok_and(|segments| !segments.is_empty()) || path.join(FLUSHED).exists()
}

/// Whether a directory holds a log that may have changes from after the start of this `snapshot`.
pub fn has_log_beyond(path: &Path, snapshot: u64) -> bool {
    let ends = |last| ends_at_snapshot(File::open(path.join(name_of(last)))?, last, snapshot);
    let last = segments_in(path).ok().and_then(|mut segments| segments.pop());
    has_log(path) && !last.is_some_and(|last| ends(last).unwrap_or(false))
}

/// The segments in a directory, oldest first. A last one without records is omitted, because the
/// writer may reuse its file.
pub fn segment_files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let segments = segments_in(directory)?.into_iter();
    let mut files: Vec<_> = segments.map(|segment| directory.join(name_of(segment))).collect();
    files.pop_if(|last| fs::metadata(last).is_ok_and(|it| it.len() <= OPENING_BYTES));
    Ok(files)
}

/// The numbers of the segments in a directory, in ascending order.
fn segments_in(directory: &Path) -> io::Result<Vec<u64>> {
    numbers_in(directory, PREFIX)
}

/// The numbers of the files that are named by `prefix` and a number, in ascending order.
fn numbers_in(directory: &Path, prefix: &str) -> io::Result<Vec<u64>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|it| it.strip_prefix(prefix)?.parse::<u64>().ok());
        found.extend(number.filter(|number| name == *format!("{prefix}{number:010}")));
    }
    found.sort_unstable();
    Ok(found)
}

fn name_of(segment: u64) -> String {
    format!("{PREFIX}{segment:010}")
}

/// A directory of log segments, locked by this process.
#[derive(Debug)]
pub struct JournalDirectory {
    path: PathBuf,
    /// The segment that was written last.
    current: Option<(u64, File)>,
    /// The buffer for direct writes, while they are enabled and the file system accepts them.
    aligned: Option<Aligned>,
    _lock: Arc<File>,
}

impl JournalDirectory {
    /// Takes a directory, which is created if it is missing.
    ///
    /// # Errors
    /// A sentence that says why it cannot be used.
    pub fn take(path: &Path) -> Result<Self, String> {
        let lock = lock(path, LOCK).map_err(|error| lock_refusal(path, error))?;
        let directory =
            Self { path: path.to_owned(), current: None, aligned: None, _lock: Arc::new(lock) };
        // After a failed sync, the kernel may cache pages that it wrongly considers written.
        if let Some(last) = directory.segments().map_err(|it| unusable(path, &it))?.pop() {
            let file = File::open(directory.path_of(last)).map_err(|it| unusable(path, &it))?;
            forget_cached(&file);
            if file.metadata().is_ok_and(|it| it.len() < OPENING_BYTES) {
                log::warn!(kind = "log";
                    "the newest log segment {} has no header: unless the node crashed while it \
                     created that file, the file was truncated and its writes are lost",
                    directory.path_of(last).display()
                );
            }
        }
        Ok(directory)
    }

    /// Fails as [`Self::take`] would, but changes nothing.
    ///
    /// # Errors
    /// A sentence that says why the directory cannot be used.
    pub fn probe(path: &Path) -> Result<(), String> {
        probe(path, LOCK).map_err(|error| lock_refusal(path, error))
    }

    /// Returns another handle. A direct write waits for the disk, so it is of no use if a sync
    /// follows at once.
    pub fn share(&self, writes_directly: bool) -> Self {
        let aligned = writes_directly.then(|| Aligned::new(DIRECT_BYTES_MAX));
        Self { path: self.path.clone(), current: None, aligned, _lock: self._lock.clone() }
    }

    /// Formats the message for an error at startup.
    pub fn refusal(&self, error: &io::Error) -> String {
        unusable(&self.path, error)
    }

    /// Bytes of all segments.
    pub fn bytes(&self) -> u64 {
        let bytes = |segment| fs::metadata(self.path_of(segment)).map_or(0, |it| it.len());
        self.segments().unwrap_or_default().into_iter().map(bytes).sum()
    }

    /// Marks all segments and snapshots as flushed, in one step that needs no space. No segment
    /// can be created until [`Self::finish_flush`] has succeeded.
    pub fn begin_flush(&self) -> io::Result<()> {
        let marker = self.path.join(FLUSHED);
        match self.segments()?.first() {
            Some(&segment) => fs::rename(self.path_of(segment), marker),
            None => writing().create(true).open(marker).map(drop),
        }
    }

    /// Deletes all segments and snapshots if they are marked as flushed.
    pub fn finish_flush(&self, snapshots: &SnapshotDirectory) -> io::Result<()> {
        let marker = self.path.join(FLUSHED);
        if !marker.try_exists()? {
            return Ok(());
        }
        let directory = File::open(&self.path)?;
        directory.sync_all()?;
        self.segments()?.into_iter().try_for_each(|it| fs::remove_file(self.path_of(it)))?;
        for newest in numbers_in(&self.path, NEWEST_PREFIX)? {
            fs::remove_file(self.marker_of(newest))?;
        }
        snapshots.clear()?;
        directory.sync_all()?;
        fs::remove_file(marker)?;
        directory.sync_all()
    }

    fn path_of(&self, segment: u64) -> PathBuf {
        self.path.join(name_of(segment))
    }

    fn marker_of(&self, newest: u64) -> PathBuf {
        self.path.join(format!("{NEWEST_PREFIX}{newest:010}"))
    }

    fn file(&mut self, segment: u64) -> io::Result<&File> {
        if self.current.as_ref().is_none_or(|(number, _)| *number != segment) {
            self.current = Some((segment, writing().open(self.path_of(segment))?));
        }
        Ok(&self.current.as_ref().expect("it was just opened").1)
    }

    /// Writes whole pages to the current segment.
    fn write_pages(&mut self, offset: u64, pages: &[u8]) -> io::Result<()> {
        let (_, file) = self.current.as_ref().expect("it was just written to");
        if let Some(aligned) = self.aligned.as_mut().filter(|_| set_direct(file, true)) {
            let mut parts =
                pages.chunks(DIRECT_BYTES_MAX).zip((offset..).step_by(DIRECT_BYTES_MAX));
            let outcome = parts.try_for_each(|(part, offset)| {
                let copy = &mut aligned.all()[..part.len()];
                copy.copy_from_slice(part);
                file.write_all_at(copy, offset)
            });
            set_direct(file, false);
            if !outcome.as_ref().is_err_and(is_refusal) {
                return outcome;
            }
        }
        self.aligned = None;
        file.write_all_at(pages, offset)
    }
}

impl JournalDisk for JournalDirectory {
    fn segments(&self) -> io::Result<Vec<u64>> {
        segments_in(&self.path)
    }

    fn newest(&self) -> io::Result<Option<u64>> {
        Ok(numbers_in(&self.path, NEWEST_PREFIX)?.pop())
    }

    fn open(&self, segment: u64) -> io::Result<impl Read + Seek> {
        Ok(BufReader::with_capacity(READ_BYTES, File::open(self.path_of(segment))?))
    }

    fn create(&mut self, segment: u64) -> io::Result<()> {
        if self.path.join(FLUSHED).try_exists()? {
            return Err(io::Error::other("flushed files remain until the node is restarted"));
        }
        let file = writing().create(true).truncate(true).open(self.path_of(segment))?;
        self.current = Some((segment, file));
        let directory = File::open(&self.path)?;
        // The marker must not reach the disk before its segment.
        directory.sync_all()?;
        match self.newest()? {
            Some(newest) => fs::rename(self.marker_of(newest), self.marker_of(segment))?,
            None => drop(writing().create(true).open(self.marker_of(segment))?),
        }
        directory.sync_all()
    }

    fn write(&mut self, segment: u64, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if self.aligned.is_none() || bytes.len() < DIRECT_BYTES_MIN {
            return self.file(segment)?.write_all_at(bytes, offset);
        }
        let (head, rest) = bytes.split_at(offset.wrapping_neg() as usize % ALIGNMENT);
        let (pages, tail) = rest.split_at(rest.len() - rest.len() % ALIGNMENT);
        self.file(segment)?.write_all_at(head, offset)?;
        self.write_pages(offset + head.len() as u64, pages)?;
        self.file(segment)?.write_all_at(tail, offset + (head.len() + pages.len()) as u64)
    }

    fn sync(&mut self, segment: u64) -> io::Result<()> {
        let file = self.file(segment)?;
        file.sync_data()?;
        // The segment is not read before the next start, and the memory is better left to items.
        forget_cached(file);
        Ok(())
    }

    fn probe(&mut self, segment: u64) -> io::Result<()> {
        // Unlike a sync, even an empty write waits for a frozen file system.
        self.file(segment)?.write_at(&[], 0).map(drop)
    }

    fn remove(&mut self, segment: u64) -> io::Result<()> {
        fs::remove_file(self.path_of(segment))
    }
}

/// Only this user can read the files: they hold what clients have stored.
fn writing() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).mode(0o600).custom_flags(libc::O_NOFOLLOW);
    options
}

/// Advises the kernel to drop the clean cached pages of a file.
fn forget_cached(file: &File) {
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
}

fn lock_refusal(path: &Path, error: TryLockError) -> String {
    match error {
        TryLockError::Error(error) => unusable(path, &error),
        TryLockError::WouldBlock => format!(
            "another process keeps its write-ahead log in {}: wait until it exits, or give this \
             one another --log-dir",
            path.display()
        ),
    }
}

fn unusable(path: &Path, error: &io::Error) -> String {
    format!(
        "cannot keep the write-ahead log in {} ({error}): give --log-dir a directory with free \
         space that this user can write to",
        path.display()
    )
}
