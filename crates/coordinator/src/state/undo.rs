//! Undo data: keeps the records that an undecided transaction (an intent) has replaced, for a
//! rollback.
//!
//! A small record is copied. A large collection is kept as a copy-on-write export, which a rollback
//! imports again in slices. A transaction thus pays only for the blocks that it changes.

use crate::records::{Merged, Records};
use ringlane_cluster_types::record::{Record, RecordBuf};
use ringlane_cluster_types::version::Version;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// The part of a large collection that a rollback copies in one turn.
const PIECE_BYTES: usize = 64 << 10;
/// The bytes counted for an export: its tables and a few changed blocks.
const EXPORT_BYTES: usize = 4 << 10;

/// The former record of one key. It must end in [`UndoRecord::release`] or [`UndoRecord::restore`].
#[derive(Debug)]
pub(crate) struct UndoRecord {
    pub record: RecordBuf,
    /// The elements of a large collection that are not in `import` yet.
    export: Option<u64>,
    import: Option<u64>,
}

impl UndoRecord {
    /// Keeps the current record of `key`, which is about to change.
    pub(crate) fn keep(key: Key<'_>, store: &mut impl Records, now: Instant) -> Self {
        let record = store.read(key, now).map(|it| RecordBuf::copied(&it)).unwrap_or_default();
        let export =
            if record.get().is_large() { store.begin_pinned_export(key, now) } else { None };
        Self { record, export, import: None }
    }

    /// Undo data from a restart, in which a large collection has no elements.
    pub(crate) fn loaded(record: &Record<'_>) -> Self {
        Self { record: RecordBuf::copied(record), export: None, import: None }
    }

    /// The version that can be restored. `None` if the value is lost.
    pub(crate) fn version(&self) -> Option<Version> {
        let is_whole = !self.record.get().is_large() || self.export.or(self.import).is_some();
        is_whole.then(|| self.record.version())
    }

    pub(crate) fn bytes(&self) -> usize {
        if self.record.get().is_large() { EXPORT_BYTES } else { self.record.value_bytes() }
    }

    /// Copies the next piece of a large collection. False if no piece was left.
    pub(crate) fn prepare(&mut self, key: Key<'_>, store: &mut impl Records, now: Instant) -> bool {
        let Some(export) = self.export else { return false };
        let mut piece = Vec::new();
        let has_more = store.export(export, PIECE_BYTES, &mut piece);
        match has_more.and_then(|_| store.import(key, self.import, &piece, now)) {
            None => self.release(store),
            import => {
                self.import = import;
                self.export = self.export.filter(|_| has_more == Some(true));
            }
        }
        true
    }

    /// Stores the prepared record under `key`, whose aborted record has been removed.
    pub(crate) fn restore(
        &mut self,
        key: Key<'_>,
        store: &mut impl Records,
        now: Instant,
    ) -> Merged {
        assert!(self.export.is_none(), "a collection is restored whole");
        if let Some(import) = self.import.take() {
            store.merge_imported(key, import, &self.record.get(), now)
        } else if self.record.version() != Version::NONE {
            store.merge_beyond_limit(key, &self.record.get(), now)
        } else {
            Merged::Same
        }
    }

    /// Frees the export and the import in the store.
    pub(crate) fn release(&mut self, store: &mut impl Records) {
        self.export
            .take()
            .into_iter()
            .chain(self.import.take())
            .for_each(|handle| store.abandon(handle));
    }
}
