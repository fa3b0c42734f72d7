//! Switches a core from replaying the write-ahead log to appending to it.

use std::sync::{Arc, mpsc};

use ringlane_core::shared_journal::SharedJournal;
use ringlane_engine::Engine;
use ringlane_journal::{JournalLane, JournalReplay};
use ringlane_types::key::Databases;
use ringlane_types::time::Instant;

/// What a core needs to begin its journal.
#[derive(Clone)]
pub(in crate::server::snapshots) struct JournalStart {
    pub journal: Arc<SharedJournal>,
    /// `None` if its items have survived.
    pub replay: Option<Arc<JournalReplay>>,
    /// The files have items that the cores have not got.
    pub has_left_out: bool,
    /// A delayed flush of these has become due while no process ran.
    pub are_due: Databases,
    /// Dropped when it has begun.
    pub _waiting: mpsc::Sender<()>,
}

impl JournalStart {
    /// Ends the replay, and has all further changes recorded.
    pub(super) fn obey(self, engine: &mut Engine, now: Instant) {
        engine.shard_mut().end_replay(now);
        if let Some(replay) = &self.replay {
            engine.take_replayed_layout(replay);
            engine.shard_mut().end_loading(replay.next_version, now);
        }
        engine.begin_journal(self.has_left_out, self.are_due);
        // On a full disk, reads must not wait for this turn to be synced.
        engine.heed_journal(self.journal.is_failing(), false);
        engine.end_journal_turn(now, |turn| self.journal.append(&mut JournalLane::default(), turn));
    }
}
