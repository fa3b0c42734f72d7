//! Changes of the libraries on their way to the disk. The node's *keeper* writes them all at once, as a dump.
//!
//! Refused: records in the log of writes, which is replayed core by core, and cut at each snapshot.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::task::Waker;

/// Revisions of the libraries: each change makes the next one.
#[derive(Debug, Default)]
pub struct LibraryKeeping {
    library_writer: OnceLock<Waker>,
    latest: AtomicU64,
    /// The last one that the keeper has tried to write, and the last one that is on the disk.
    tried: AtomicU64,
    written: AtomicU64,
}

impl LibraryKeeping {
    /// Tells the keeper of a change that has been made. Returns its revision, unless there is no keeper.
    pub(crate) fn record_change(&self) -> Option<u64> {
        let library_writer = self.library_writer.get()?;
        let revision = self.latest.fetch_add(1, SeqCst) + 1;
        library_writer.wake_by_ref();
        Some(revision)
    }

    /// Whether a revision is on the disk, once the keeper has tried.
    pub(crate) fn outcome(&self, revision: u64) -> Option<bool> {
        (self.tried.load(SeqCst) >= revision).then(|| self.written.load(SeqCst) >= revision)
    }

    /// From now on a change of the libraries wakes `library_writer`, and is answered after [`LibraryKeeping::record_kept`].
    ///
    /// # Panics
    /// If there is a keeper already.
    pub fn keep_by(&self, library_writer: Waker) {
        self.library_writer.set(library_writer).expect("a node has one keeper");
    }

    /// The latest revision, unless the keeper has tried it. A later [dump](crate::Scripts::dump) has it.
    pub fn unkept_revision(&self) -> Option<u64> {
        Some(self.latest.load(SeqCst)).filter(|latest| *latest > self.tried.load(SeqCst))
    }

    /// Notes how the attempt to write a revision has ended.
    pub fn record_kept(&self, revision: u64, is_written: bool) {
        if is_written {
            self.written.store(revision, SeqCst);
        }
        self.tried.store(revision, SeqCst);
    }
}
