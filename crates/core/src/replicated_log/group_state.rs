//! What the log replicates besides the keys.
//!
//! Every entry and every part of a copy begins with a *header*: the next CAS token as a `Turn` record,
//! and the log's time as a `Mark`. No change from there on was executed before that time. Followers
//! expire keys by it and not by their clocks, so a late `PERSIST` still finds its key.

use ringlane_journal::{JournalLayout, JournalRecord};
use ringlane_types::time::Instant;

/// No leader issues this many CAS tokens, and counting on from here does not overflow.
const VERSION_MAX: u64 = u64::MAX / 2;

/// The state of a group apart from its keys.
#[derive(Debug, Default)]
pub(super) struct GroupState {
    pub(super) next_version: u64,
    pub(super) time: Instant,
    pub(super) layout: JournalLayout,
    /// The payload of FUNCTION DUMP; empty if the log has none.
    pub(super) libraries: Vec<u8>,
}

impl GroupState {
    /// Applies a record that is not about keys.
    pub(super) fn apply(&mut self, record: &JournalRecord<'_>) {
        match *record {
            JournalRecord::Turn { next_version, .. } => {
                self.next_version = self.next_version.max(next_version.min(VERSION_MAX));
            }
            JournalRecord::Mark(time) => {
                let millis = time.try_into().map_or(0, u64::from_le_bytes);
                self.time = Instant::from_millis(millis);
            }
            JournalRecord::Layout(layout) => self.layout = layout,
            JournalRecord::Libraries { dump, .. } => dump.clone_into(&mut self.libraries),
            JournalRecord::Key(..) | JournalRecord::Flush(..) | JournalRecord::Clear => {}
        }
    }

    /// Appends the records of what a header does not have.
    pub(super) fn put_definitions(&self, out: &mut Vec<u8>) {
        JournalRecord::Layout(self.layout).put(out);
        JournalRecord::Libraries { edition: 0, dump: &self.libraries }.put(out);
    }
}

/// Appends the header of an entry or a part.
pub(super) fn put_header(next_version: u64, time: Instant, out: &mut Vec<u8>) {
    JournalRecord::Turn { core: 0, next_version }.put(out);
    JournalRecord::Mark(&time.as_millis().to_le_bytes()).put(out);
}
