//! Switches a core from replaying the write-ahead log to appending to it.

use std::sync::{Arc, mpsc};

use ringlane_core::node::shared_journal::SharedJournal;
use ringlane_engine::Engine;
use ringlane_journal::{JournalLane, JournalReplay};
use ringlane_types::key::Databases;
use ringlane_types::time::Instant;

/// What a core needs to begin its journal.
#[derive(Clone)]
pub(in crate::server::snapshots) struct JournalStart {
    /// `None` if the replicator writes the log.
    pub journal: Option<Arc<SharedJournal>>,
    /// `None` if the items survived in memory (warm restart).
    pub replay: Option<Arc<JournalReplay>>,
    /// The files hold items that the cores did not load.
    pub has_left_out: bool,
    /// The databases to flush first, such as those whose delayed flush fell due during downtime.
    pub are_due: Databases,
    /// Dropped once the core has started logging.
    pub _waiting: mpsc::Sender<()>,
}

impl JournalStart {
    /// Ends the replay and starts logging changes.
    pub(super) fn obey(self, engine: &mut Engine, now: Instant) {
        let time = engine.shard().expiry_time(now);
        engine.shard_mut().end_replay(time);
        if let Some(replay) = &self.replay {
            engine.take_replayed_layout(replay);
            engine.shard_mut().end_loading(replay.next_version, now);
        }
        let Some(journal) = &self.journal else { return engine.cancel_delayed_flushes() };
        engine.begin_journal(self.has_left_out, self.are_due);
        // On a full disk, reads must not wait for this turn to be synced.
        engine.heed_journal(journal.is_failing(), false);
        engine.end_journal_turn(now, |turn| journal.append(&mut JournalLane::default(), turn));
    }
}
