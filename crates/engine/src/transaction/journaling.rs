//! Reports to the journal (the write-ahead log) when a transaction is only partly logged, and how
//! flushes and SWAPDB have changed the databases.
//!
//! Replay ends at a position where no transaction is partly logged. To make such positions occur, a
//! caller that waits for one can hold back the transactions that are taking locks; all other
//! transactions wait for nothing and finish. A transaction therefore never counts as partly logged
//! on its way up, where it can only cause the expiry of a key, which is an independent change.
//!
//! While the journal cannot be written, a writing transaction is rejected on its way up, before any
//! change. A transaction that is past that point executes to its end.

use std::time::Duration;

use super::messages::encoded;
use super::{Pause, Phase, Transaction, Verdict, decoded};
use crate::Engine;
use ringlane_journal::{JournalLayout, JournalReplay, JournalTurn};
use ringlane_types::DatabaseMap;
use ringlane_types::key::{Database, Databases};
use ringlane_types::request::Response;
use ringlane_types::time::{Deadline, Instant};

/// Shorter than the time after its writing for which recovery metadata covers newer versions.
const MARK_EVERY: Duration = Duration::from_secs(1);

/// The state of a core that has a journal.
#[derive(Debug, Default)]
pub(super) struct Journaling {
    /// No transaction takes locks.
    pub(super) is_holding: bool,
    refuses: bool,
    layout: JournalLayout,
    /// When the next mark is due.
    mark_at: Instant,
    /// Since the last hand-over: whether that has changed, whether a transaction has logged anything, and
    /// [`JournalTurn::opened`].
    has_new_layout: bool,
    has_transacted: bool,
    opened: i32,
    /// Whether a transaction of the cluster was between two slices then.
    was_mid_transaction: bool,
}

impl Engine {
    /// Takes the databases as a replay has left them.
    pub fn take_replayed_layout(&mut self, replay: &JournalReplay) {
        let mut databases = DatabaseMap::default();
        for (stored, shown) in Database::all().zip(replay.layout.shown) {
            databases.swap([shown, databases.shown(stored)]);
        }
        self.transactions.databases = databases;
        self.record_adjustments();
        self.transactions.recorded_flushes.clear();
        for (database, due) in Database::all().zip(replay.layout.flush_due) {
            if self.config.core == 0 && !due.is_never() {
                let at = Instant::from_millis(due.as_millis());
                self.transactions.recorded_flushes.insert(database, at);
            }
        }
    }

    /// Records all changes from now on: see [`Shard::begin_journal`](ringlane_shard::Shard::begin_journal). The
    /// first is a flush of the databases that `are_due`, the same on all cores. Its first turn is to be handed over
    /// before it serves.
    pub fn begin_journal(&mut self, records_misses: bool, are_due: Databases) {
        self.shard.begin_journal(records_misses);
        if are_due != Databases::NONE {
            self.flush_now(are_due);
        }
        if self.cluster_part.is_none() {
            // Marks from an earlier run in a cluster must not apply to the records that follow.
            self.shard.mark_journal(&[]);
        }
        let (layout, has_new_layout) = (self.layout(), true);
        let journaling = Journaling { layout, has_new_layout, ..Journaling::default() };
        self.transactions.journaling = Some(Box::new(journaling));
    }

    /// Says whether writes are refused, and whether transactions wait before they take locks.
    pub fn heed_journal(&mut self, refuses: bool, is_holding: bool) {
        if let Some(journaling) = &mut self.transactions.journaling {
            (journaling.refuses, journaling.is_holding) = (refuses, is_holding);
            self.shard.refuse_writes(refuses);
            self.shard.admit_transactions(!is_holding);
        }
    }

    /// The databases, as clients know them, in which this core holds items.
    pub fn occupied_databases(&self) -> Databases {
        let items = self.shard.database_items();
        let stored = Database::all().filter(|it| items[it.index()] > 0);
        stored.map(|it| self.databases().shown(it)).fold(Databases::NONE, Databases::with)
    }

    /// Hands over what has changed since the last call, if anything has. Due before anything leaves the core.
    pub fn end_journal_turn(&mut self, now: Instant, hand_over: impl FnOnce(&JournalTurn<'_>)) {
        if self.cluster_part.is_some() {
            self.mark_recovery_metadata(now);
        }
        let Some(journaling) = &mut self.transactions.journaling else { return };
        let core = self.config.core as u16;
        let is_mid = self.shard.is_mid_transaction();
        let was_mid = std::mem::replace(&mut journaling.was_mid_transaction, is_mid);
        journaling.opened += i32::from(is_mid) - i32::from(was_mid);
        journaling.has_transacted |= is_mid || was_mid;
        self.shard.take_journal_records(|records, next_version| {
            let Journaling { has_new_layout, has_transacted, opened, .. } = **journaling;
            if !records.is_empty() || has_new_layout || has_transacted {
                let layout = has_new_layout.then_some(&journaling.layout);
                let is_promised = !journaling.refuses || has_transacted;
                hand_over(&JournalTurn {
                    core,
                    next_version,
                    records,
                    layout,
                    opened,
                    is_promised,
                });
            }
        });
        (journaling.has_new_layout, journaling.has_transacted, journaling.opened) =
            (false, false, 0);
    }

    /// [`Engine::advance`], with the journal if there is one.
    pub(super) fn advance_in_journal(
        &mut self,
        transaction: &mut Transaction,
        now: Instant,
        budget: &mut u32,
    ) -> Result<u32, Pause> {
        let Some(refuses) = self.transactions.journaling.as_ref().map(|it| it.refuses) else {
            return self.advance(transaction, now, budget);
        };
        let is_arriving = transaction.phase == Phase::Locking && transaction.position == 0;
        if refuses && is_arriving && transaction.writes_here() && !transaction.is_forced() {
            (transaction.verdict, transaction.failure) =
                (Verdict::Failed, encoded(&Response::Unlogged));
        }
        let before = self.shard.journal_position();
        self.shard.refuse_writes(false);
        let outcome = self.advance(transaction, now, budget);
        self.shard.refuse_writes(refuses);
        let mut has_logged = self.shard.journal_position() > before;
        let is_on_all_keys = transaction.has_all_keys() || transaction.is_exclusive();
        let is_descending = !matches!(transaction.phase, Phase::Locking | Phase::Estimating);
        let layout = (is_on_all_keys && is_descending).then(|| self.layout());
        let journaling = self.transactions.journaling.as_mut().expect("it was there before");
        if let Some(layout) = layout.filter(|layout| *layout != journaling.layout) {
            (journaling.layout, journaling.has_new_layout, has_logged) = (layout, true, true);
        }
        let was_open = transaction.is_open;
        transaction.is_open = (was_open || has_logged && is_descending) && !transaction.is_done();
        debug_assert!(is_descending || !transaction.is_open, "it could be held back for ever");
        journaling.opened += i32::from(transaction.is_open) - i32::from(was_open);
        journaling.has_transacted |= has_logged || was_open != transaction.is_open;
        outcome
    }

    /// Whether a transaction that writes could begin now.
    pub(super) fn journal_admits(&self) -> bool {
        self.transactions.journaling.as_ref().is_none_or(|it| !it.refuses && !it.is_holding)
    }

    /// Notes that what a transaction has begun with was logged before it was one.
    pub(super) fn open_in_journal(&mut self, transaction: &mut Transaction) {
        if let Some(journaling) = &mut self.transactions.journaling {
            (transaction.is_open, journaling.has_transacted) = (true, true);
            journaling.opened += 1;
        }
    }

    /// Logs where the data of a cluster's node comes from, as soon as that is known and then once a second.
    fn mark_recovery_metadata(&mut self, now: Instant) {
        let Some(journaling) = &self.transactions.journaling else { return };
        if now < journaling.mark_at && self.shard.is_journal_marked() {
            return;
        }
        let recovery_metadata = self.recovery_metadata();
        if let Some(journaling) =
            self.transactions.journaling.as_mut().filter(|_| !recovery_metadata.is_empty())
        {
            journaling.mark_at = now.after(MARK_EVERY);
            self.shard.mark_journal(&recovery_metadata);
        }
    }

    fn layout(&self) -> JournalLayout {
        let mut layout = JournalLayout::default();
        layout.shown = layout.shown.map(|stored| self.databases().shown(stored));
        for (database, at) in &self.transactions.recorded_flushes {
            layout.flush_due[database.index()] = Deadline::at(*at);
        }
        layout
    }
}

impl Transaction {
    /// Whether it has failed as a whole.
    pub fn has_failed(&self) -> bool {
        self.verdict == Verdict::Failed
    }

    /// Whether a client has asked for changes by the part that is due.
    fn writes_here(&self) -> bool {
        let mut requests = self.parts[self.due].requests.iter();
        self.has_all_keys() && !self.is_unasked()
            || self.plan.as_ref().is_some_and(|plan| !plan.only_reads())
            || requests.any(|it| decoded(it, &DatabaseMap::default()).operation.may_change())
    }
}
