//! Builds a snapshot outside a running node, for imports and merges.
//!
//! Such a snapshot has a single file of records.

use std::io;
use std::path::{Path, PathBuf};

use crate::direct_file::DirectWriter;
use crate::log_directory::has_log;
use crate::random::random_seed;
use crate::snapshot_directory::{self as directory, SnapshotDirectory};
use ringlane_snapshot::{
    BatchWriter, CoreSummary, SavedRecord, SnapshotCompression, SnapshotManifest, SnapshotOrigin,
};
use ringlane_types::time::Instant;

/// A batch is written once it has this many bytes.
const BATCH_BYTES: usize = 256 << 10;

/// Writes a new snapshot into a directory. Leaves no files if dropped unfinished.
#[derive(Debug)]
pub struct SnapshotBuilder {
    directory: SnapshotDirectory,
    unfinished: PathBuf,
    id: u64,
    writer: BatchWriter<DirectWriter>,
    batch: Vec<u8>,
    summary: CoreSummary,
}

impl SnapshotBuilder {
    /// Begins a snapshot in a directory that no node is using.
    ///
    /// # Errors
    /// Here and below, a sentence that says why the snapshot cannot be written.
    pub fn new(path: &Path) -> Result<Self, String> {
        let (directory, id) = (SnapshotDirectory::take(path)?, random_seed());
        if has_log(path) {
            let path = path.display();
            return Err(format!(
                "{path} has a write-ahead log that belongs to other data: remove its log-* files, \
                 or name another directory"
            ));
        }
        let unfinished = directory.begin().map_err(|error| unwritable(path, &error))?;
        let writer = directory::create(&unfinished.join(directory::core_file(0)))
            .and_then(|it| {
                BatchWriter::new(DirectWriter::new(it), id, 0, SnapshotCompression::None)
            })
            .map_err(|error| unwritable(path, &error))?;
        let (batch, summary) = (Vec::new(), CoreSummary::default());
        Ok(Self { directory, unfinished, id, writer, batch, summary })
    }

    /// Adds the record of an item, or of a part of one.
    pub fn put(&mut self, record: &SavedRecord<'_>) -> Result<(), String> {
        let (item, before) = (record.item.expect("nothing is deleted"), self.batch.len());
        record.put(&mut self.batch);
        let (summary, bytes) = (&mut self.summary, self.batch.len() - before);
        summary.count(&item, bytes);
        summary.next_version = summary.next_version.max(item.version.saturating_add(1));
        // A guess: a record's head is about as long as an item's, and chunks are a little longer than items.
        summary.memory_bytes += (bytes + bytes / 8 + 8) as u64;
        if self.batch.len() >= BATCH_BYTES {
            self.writer.write(&self.batch).map_err(|error| unwritable(&self.unfinished, &error))?;
            self.batch.clear();
        }
        Ok(())
    }

    /// Commits the snapshot, with items as of `begun` or later. Returns its path and item count.
    pub fn finish(mut self, begun: Instant, now: Instant) -> Result<(PathBuf, u64), String> {
        let path = self.commit(begun, now).map_err(|error| unwritable(&self.unfinished, &error))?;
        Ok((path, self.summary.items))
    }

    fn commit(&mut self, begun: Instant, now: Instant) -> io::Result<PathBuf> {
        self.writer.write(&self.batch)?;
        let file = self.writer.finish(self.summary.clone())?;
        self.writer.out_mut().finish()?;
        let manifest = SnapshotManifest {
            format: ringlane_snapshot::FORMAT_VERSION,
            id: self.id,
            release: env!("CARGO_PKG_VERSION").into(),
            origin: SnapshotOrigin::default(),
            boot: now,
            begun,
            ended: now,
            is_final: false,
            files: vec![file],
        };
        directory::write_manifest(&self.unfinished, &manifest)?;
        self.directory.commit()
    }
}

impl Drop for SnapshotBuilder {
    fn drop(&mut self) {
        let _ = self.directory.discard();
    }
}

fn unwritable(path: &Path, error: &io::Error) -> String {
    format!("cannot write a snapshot in {}: {error}", path.display())
}
