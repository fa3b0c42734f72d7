//! A core's part in the log of writes: it hands over the records of each turn, and under `--fsync always` lets nothing
//! leave the node before they are synced.
//!
//! Messages to other cores never wait. They leave after the hand-over, so the core that turns one into an answer
//! finds the change among those that it has to wait for.

use std::sync::Arc;

use super::Worker;
use crate::latency::StallCause;
use crate::server::core_state::CoreState;
use crate::server::shared_journal::{Clearance, SharedJournal};

/// One core's end of the journal.
pub(super) struct CoreJournal {
    shared: Arc<SharedJournal>,
    /// It waits for transactions to end.
    is_holding: bool,
    /// No connection is left that could be told of a change up to this position, which was not synced.
    given_up: u64,
}

impl CoreJournal {
    pub(super) fn new(shared: Arc<SharedJournal>) -> Self {
        Self { shared, is_holding: false, given_up: 0 }
    }

    /// Tells the engine what the journal demands of this turn. A node of a cluster refuses nothing: it stops.
    pub(super) fn instruct(&self, core: &mut CoreState) {
        let refuses = self.shared.is_failing() && core.node.config.cluster.is_none();
        core.engine.heed_journal(refuses, self.shared.is_holding());
    }
}

impl Drop for CoreJournal {
    fn drop(&mut self) {
        self.shared.hold(&mut self.is_holding, false);
    }
}

impl Worker {
    /// Hands over the records of this turn.
    #[inline]
    pub(super) fn end_journal_turn(&mut self) {
        if let Some(CoreJournal { shared, .. }) = &self.journal {
            self.core.engine.end_journal_turn(self.core.now, |turn| shared.append(turn));
            self.core.end_part(StallCause::Log);
        }
    }

    /// Whether answers may leave, if need be after a wait. If they never may, those who wait for any are closed.
    #[inline]
    pub(super) fn clearance(&mut self) -> Clearance {
        if self.journal.is_none() { Clearance::Now } else { self.await_clearance() }
    }

    #[inline(never)]
    fn await_clearance(&mut self) -> Clearance {
        let mut journal = self.journal.take().expect("it has one");
        let CoreJournal { shared, is_holding, given_up } = &mut journal;
        let mut clearance = Clearance::Now;
        if shared.owes_sync() && (shared.is_failing() || self.has_output()) {
            // Other cores are woken, and can add to the same sync.
            self.submit();
            clearance = shared.await_sync(is_holding);
            self.core.end_part(StallCause::Log);
        } else {
            shared.hold(is_holding, false);
        }
        if let Clearance::Failed(position) = clearance
            && std::mem::replace(given_up, position) != position
        {
            self.close_unanswered();
        }
        self.journal = Some(journal);
        clearance
    }

    /// Whether anything might leave the node in this turn.
    fn has_output(&self) -> bool {
        let (agenda, connections) = (&self.core.agenda, &self.core.connections);
        let mut listed = agenda.dirty.iter().chain(&agenda.deferred);
        self.cluster.is_some()
            || listed.any(|index| connections.get(*index).is_some_and(|it| it.has_output()))
    }

    /// Closes the connections that have answers to come: their clients cannot be told what has become of them.
    #[cold]
    fn close_unanswered(&mut self) {
        for index in 0..self.core.connections.slots() {
            if let Some(connection) = self.core.connections.get_mut(index)
                && (connection.has_output()
                    || !connection.session.pipeline.is_empty()
                    || connection.session.has_transaction())
            {
                connection.abort();
                self.core.mark_dirty(index);
            }
        }
    }
}
