//! The temporary file with the records of a backup. It has no name, so not even a crash leaves it behind.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Seek};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use super::Failure;
use crate::server::node::Node;
use ringlane_cli::exact_rdb::Visitor;
use ringlane_snapshot::{
    BatchReader, BatchWriter, CoreFile, CoreSummary, SnapshotCompression, SnapshotFault,
};
use ringlane_sys::random::random_seed;
use ringlane_types::time::Instant;

/// A spool leaves this share of its file system free, or at most this much: the write-ahead log may need it.
const RESERVE_DIVISOR: u64 = 20;
const RESERVE_BYTES_MAX: u64 = 1 << 30;

/// A spool that is being written.
pub(super) struct SpoolWriter {
    batches: BatchWriter<File>,
    directory: PathBuf,
}

/// A complete spool.
pub(super) struct Spool {
    file: File,
    entry: CoreFile,
}

impl SpoolWriter {
    /// Creates a spool in the snapshot directory, or else in one for temporary files.
    pub(super) fn create(node: &Node) -> Result<Self, Failure> {
        let chosen = node.config.snapshots.as_ref().map(|it| it.directory.clone());
        match chosen.or_else(|| std::env::var_os("TMPDIR").map(PathBuf::from)) {
            Some(directory) => Self::create_in(&directory),
            // `/tmp` often takes memory.
            None => {
                Self::create_in("/var/tmp".as_ref()).or_else(|_| Self::create_in("/tmp".as_ref()))
            }
        }
    }

    fn create_in(directory: &Path) -> Result<Self, Failure> {
        let path = directory.join(format!("ringlane-backup-{:016x}", random_seed()));
        let file =
            OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(&path);
        let file = file.and_then(|file| fs::remove_file(&path).map(|()| file));
        match file.and_then(|file| BatchWriter::new(file, 0, 0, SnapshotCompression::Lz4)) {
            Ok(batches) => Ok(Self { batches, directory: directory.into() }),
            Err(error) => Err(Failure::Permanent(format!(
                "cannot create a temporary file in {} ({error}): give the node a writable \
                 --snapshot-dir or TMPDIR",
                directory.display()
            ))),
        }
    }

    /// Adds whole records.
    pub(super) fn write(&mut self, records: &[u8]) -> io::Result<()> {
        let space = rustix::fs::fstatvfs(self.batches.out())?;
        let reserve = (space.f_blocks * space.f_frsize / RESERVE_DIVISOR).min(RESERVE_BYTES_MAX);
        // Some file systems report no size.
        let fits =
            reserve == 0 || space.f_bavail * space.f_frsize >= reserve + records.len() as u64;
        let written =
            if fits { self.batches.write(records) } else { Err(io::ErrorKind::StorageFull.into()) };
        written.map(drop).map_err(|error| self.refusal(&error))
    }

    /// Ends the spool, whose databases are as in `summary`.
    pub(super) fn finish(mut self, summary: CoreSummary) -> Result<Spool, Failure> {
        let entry = self.batches.finish(summary);
        let spool =
            entry.and_then(|entry| Ok(Spool { file: self.batches.out().try_clone()?, entry }));
        spool.map_err(|error| Failure::Transient(self.refusal(&error).to_string()))
    }

    fn refusal(&self, error: &io::Error) -> io::Error {
        let directory = self.directory.display();
        io::Error::other(format!("cannot write a temporary file in {directory}: {error}"))
    }
}

impl Spool {
    /// Visits the records of the keys that are alive at the `moment`, in the databases where clients find them.
    /// `check` can end that between two batches.
    pub(super) fn read(
        &self,
        moment: Instant,
        check: impl Fn() -> Result<(), String>,
        visit: &mut Visitor<'_>,
    ) -> Result<(), String> {
        let unreadable = |fault: SnapshotFault| format!("the temporary file {fault}");
        let (mut file, summary) = (&self.file, &self.entry.summary);
        file.rewind().map_err(|error| unreadable(error.into()))?;
        let mut batches =
            BatchReader::new(BufReader::new(file), 0, 0, &self.entry).map_err(unreadable)?;
        while let Some(records) = batches.next_batch().map_err(unreadable)? {
            check()?;
            for record in records {
                let mut record = record.map_err(unreadable)?;
                record.key.database = summary.shown[record.key.database.index()];
                let Some(item) = &mut record.item else { continue };
                item.deadline = item.deadline.min(summary.flush_due[record.key.database.index()]);
                if !item.deadline.is_past(moment) {
                    visit(&record)?;
                }
            }
        }
        Ok(())
    }
}
