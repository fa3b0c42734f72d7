//! Tracks which changes to the FUNCTION libraries are on disk. A background thread, the *library
//! writer*, saves all libraries at once, as a dump.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::task::Waker;

/// The persistence state of the libraries. Each change creates a new revision.
#[derive(Debug, Default)]
pub struct LibraryKeeping {
    library_writer: OnceLock<Waker>,
    latest: AtomicU64,
    /// The last revision that the library writer has tried to write, and the last revision that is
    /// on disk.
    tried: AtomicU64,
    written: AtomicU64,
}

impl LibraryKeeping {
    pub(crate) fn has_writer(&self) -> bool {
        self.library_writer.get().is_some()
    }

    /// Notifies the library writer of a completed change. Returns the change's revision, or `None`
    /// if there is no writer.
    pub(crate) fn record_change(&self) -> Option<u64> {
        let library_writer = self.library_writer.get()?;
        let revision = self.latest.fetch_add(1, SeqCst) + 1;
        library_writer.wake_by_ref();
        Some(revision)
    }

    /// The revision of the last change.
    pub fn latest(&self) -> u64 {
        self.latest.load(SeqCst)
    }

    /// Whether a revision is on disk; `None` until the library writer has tried to write it.
    pub fn outcome(&self, revision: u64) -> Option<bool> {
        (self.tried.load(SeqCst) >= revision).then(|| self.written.load(SeqCst) >= revision)
    }

    /// Registers the library writer. Each later change of the libraries wakes `library_writer`, and
    /// gets its reply only after [`LibraryKeeping::record_kept`].
    ///
    /// # Panics
    /// If a library writer is already registered.
    pub fn keep_by(&self, library_writer: Waker) {
        self.library_writer.set(library_writer).expect("a node has one keeper");
    }

    /// Returns the latest revision, unless the library writer has already tried it. Any later
    /// [dump](crate::Scripts::dump) includes that revision.
    pub fn unkept_revision(&self) -> Option<u64> {
        Some(self.latest.load(SeqCst)).filter(|latest| *latest > self.tried.load(SeqCst))
    }

    /// Records the outcome of an attempt to write a revision.
    pub fn record_kept(&self, revision: u64, is_written: bool) {
        if is_written {
            self.written.store(revision, SeqCst);
        }
        self.tried.store(revision, SeqCst);
    }
}
