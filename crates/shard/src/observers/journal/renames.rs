//! Logs that a value has been [renamed in place](crate::commands::renaming): as a rename if the node's gate admits one,
//! and otherwise with the value.

use crate::items::Items;
use crate::observers::Observers;
use crate::versions::Versions;
use ringlane_journal::{JournalRecord, KeyState, Rename};
use ringlane_types::request::Request;

impl Observers {
    /// Whether renaming a value of this size would put it into the journal.
    pub(crate) fn logs_renamed_value(&self, value_bytes: usize) -> bool {
        self.has_journal() && self.rename_gate.as_ref().is_none_or(|it| !it.admits(value_bytes))
    }

    /// Records that the key of the present request, the `target`, has taken the value of another.
    pub(crate) fn journal_rename(
        &mut self,
        target: &Request<'_>,
        rename: Rename<'_>,
        items: &mut Items,
        versions: &Versions,
    ) {
        let Some(pending) = self.journal.as_mut().map(|journal| journal.pending.take()) else {
            return;
        };
        let source_hash = items.hash_key(rename.source);
        // The earlier records of both keys must come first.
        self.release_records(source_hash, items, versions);
        self.release_records(target.hash, items, versions);
        let guard = self.rename_gate.as_ref().and_then(|it| it.enter(rename.value_bytes as usize));
        let journal = self.journal.as_mut().expect("it was there before");
        journal.long_strings.forget(source_hash);
        journal.long_strings.forget(target.hash);
        if guard.is_some() {
            journal.renamed = guard;
            let state = KeyState::Renamed(rename);
            JournalRecord::Key(target.full_key(), state).put(&mut journal.records);
        } else {
            journal.pending = pending;
            self.journal_whole();
        }
        let tombstone = versions.has_tombstones().then_some(rename.after);
        self.add_to_journal(&JournalRecord::Key(rename.source, KeyState::Gone(tombstone)));
    }
}
