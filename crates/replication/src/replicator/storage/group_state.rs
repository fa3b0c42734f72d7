//! What the log replicates besides the keys.
//!
//! Every entry and every part of a copy begins with a *header*: the next CAS token as a `Turn` record,
//! and the log's time as a `Mark`. No change from there on was executed before that time. Followers
//! expire keys by it and not by their clocks, so a late `PERSIST` still finds its key.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use crate::checkpoint::{Checkpoint, Definitions};
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::version::Version;
use ringlane_journal::{JournalLayout, JournalRecord, JournalReplay};
use ringlane_scripts::Scripts;
use ringlane_types::time::Instant;

/// The length of a header.
pub(crate) const HEADER_BYTES: usize = 24;
/// No leader issues this many CAS tokens, and counting on from here does not overflow.
const VERSION_MAX: u64 = u64::MAX / 2;

/// The state of a group apart from its keys.
#[derive(Clone, Debug, Default)]
pub(crate) struct GroupState {
    pub(crate) next_version: u64,
    pub(crate) time: Instant,
    pub(crate) layout: JournalLayout,
    /// The flushes by version that the log is known to have.
    pub(crate) flushed: Flushed,
    /// The payload of FUNCTION DUMP; empty if the log has none.
    libraries: Vec<u8>,
    /// 0 for an empty payload.
    library_digest: u64,
}

impl GroupState {
    /// The state that goes with loaded keys. If the loaded libraries are not those of the checkpoint,
    /// the keys become a fallback.
    pub(crate) fn restore(
        checkpoint: &mut Checkpoint,
        replay: JournalReplay,
        scripts: Option<&Scripts>,
    ) -> Self {
        let mut state = Self { time: checkpoint.time, ..Self::default() };
        let Some(stored) = checkpoint.definitions.take() else {
            state.layout = replay.layout;
            state.next_version = replay.next_version;
            state.set_libraries(replay.libraries.unwrap_or_default());
            return state;
        };
        state.layout = stored.layout;
        state.next_version = stored.next_version.min(VERSION_MAX);
        if stored.library_digest != 0 || checkpoint.has_keys() && !checkpoint.has_position() {
            state.set_libraries(scripts.map(Scripts::dump).unwrap_or_default());
        }
        if state.library_digest != stored.library_digest {
            checkpoint.change_progress(|it| it.as_fallback());
        }
        state
    }

    fn set_libraries(&mut self, dump: Vec<u8>) {
        self.library_digest = if dump.is_empty() { 0 } else { xxh3_64(&dump) };
        self.libraries = dump;
    }

    /// Replaces the node's libraries with those of the log.
    pub(crate) fn load_libraries(&self, scripts: Option<&Arc<Scripts>>) {
        if let Some(Err(why)) = scripts.map(|it| it.adopt(&self.libraries)) {
            log::error!(kind = "members"; "the replicated functions are not loaded: {why}");
        }
    }

    pub(crate) fn definitions(&self) -> Definitions {
        let Self { layout, next_version, library_digest, .. } = *self;
        Definitions { layout, next_version, library_digest }
    }

    /// Applies a record that is not about keys.
    pub(crate) fn apply(&mut self, record: &JournalRecord<'_>) {
        match *record {
            JournalRecord::Turn { next_version, .. } => {
                self.next_version = self.next_version.max(next_version.min(VERSION_MAX));
            }
            JournalRecord::Mark(time) => {
                let millis = time.try_into().map_or(0, u64::from_le_bytes);
                self.time = Instant::from_millis(millis);
            }
            JournalRecord::Layout(layout) => self.layout = layout,
            JournalRecord::Libraries { dump, .. } => self.set_libraries(dump.to_vec()),
            JournalRecord::Flush(databases, Some(version)) => {
                self.flushed.add(&Flushed::of(databases, Version(version)));
            }
            JournalRecord::Key(..)
            | JournalRecord::Flush(..)
            | JournalRecord::Clear
            | JournalRecord::Drop(_)
            | JournalRecord::Patch { .. } => {}
        }
    }

    /// Appends the records of what a header does not have.
    pub(crate) fn put_definitions(&self, out: &mut Vec<u8>) {
        JournalRecord::Layout(self.layout).put(out);
        JournalRecord::Libraries { edition: 0, dump: &self.libraries }.put(out);
    }
}

/// Appends the header of an entry or a part.
pub(crate) fn put_header(next_version: u64, time: Instant, out: &mut Vec<u8>) {
    JournalRecord::Turn { core: 0, next_version }.put(out);
    JournalRecord::Mark(&time.as_millis().to_le_bytes()).put(out);
}
