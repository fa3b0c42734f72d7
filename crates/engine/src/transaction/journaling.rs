//! Keeps transactions atomic in the write-ahead log (the journal): reports when a transaction is
//! only partly logged, and how flushes and SWAPDB have changed the databases.
//!
//! Replay ends at a position where no transaction is partly logged. To make such positions occur, a
//! caller that waits for one can hold back the transactions that have not claimed their keys, and
//! make pipelines send [one write at a time](crate::pipelined_writes). All other transactions finish.
//! A transaction never counts as partly logged on its way up. In that phase it can only cause the
//! expiry of a key, which is an independent change.
//!
//! While the log cannot be written, a writing transaction is rejected while it takes locks, before
//! any change. A transaction that is past that point executes to its end.

use super::Participant;
use super::messages::encoded;
use super::{Pause, Phase, Transaction, Verdict, decoded};
use ringlane_journal::{JournalLayout, JournalTurn};
use ringlane_shard::Shard;
use ringlane_types::Budget;
use ringlane_types::DatabaseMap;
use ringlane_types::request::Response;
use ringlane_types::time::{Deadline, Instant};

/// The state of a core that has a journal.
#[derive(Debug)]
pub(super) struct Journaling {
    /// Whether transactions are held back from claiming their keys.
    pub(super) is_holding: bool,
    pub(super) refuses: bool,
    /// The bytes that a transaction may log, and whether the one that is executing has exceeded them.
    pub(super) logged_bytes_max: usize,
    pub(super) has_logged_too_much: bool,
    layout: JournalLayout,
    /// When the next mark is due.
    pub(super) mark_at: Instant,
    /// Since the last hand-over: whether `layout` has changed, whether a transaction has logged
    /// anything, and [`JournalTurn::opened`].
    has_new_layout: bool,
    has_transacted: bool,
    pub(super) opened: i32,
    /// Whether a cluster transaction was between two slices at the last hand-over.
    was_mid_transaction: bool,
    /// The pipelines with overlapping writes at the last hand-over.
    open_pipelines: i32,
}

impl Journaling {
    /// The state of a journal whose first turn records `layout`.
    pub(super) fn new(layout: JournalLayout) -> Self {
        Self {
            is_holding: false,
            refuses: false,
            logged_bytes_max: usize::MAX,
            has_logged_too_much: false,
            layout,
            mark_at: Instant::default(),
            has_new_layout: true,
            has_transacted: false,
            opened: 0,
            was_mid_transaction: false,
            open_pipelines: 0,
        }
    }

    /// Hands over the changes of `shard` since the last call, if there are any.
    pub(super) fn end_turn(
        &mut self,
        shard: &mut Shard,
        core: u16,
        open_pipelines: i32,
        hand_over: impl FnOnce(&JournalTurn<'_>),
    ) {
        let is_mid = shard.is_mid_transaction();
        let was_mid = std::mem::replace(&mut self.was_mid_transaction, is_mid);
        self.opened += i32::from(is_mid) - i32::from(was_mid);
        self.has_transacted |= is_mid || was_mid;
        self.opened += open_pipelines - std::mem::replace(&mut self.open_pipelines, open_pipelines);
        shard.take_journal_records(|records, next_version| {
            let Journaling { has_new_layout, has_transacted, opened, .. } = *self;
            if !records.is_empty() || has_new_layout || has_transacted || opened != 0 {
                let layout = has_new_layout.then_some(&self.layout);
                let is_promised = !self.refuses || has_transacted;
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
        (self.has_new_layout, self.has_transacted, self.opened) = (false, false, 0);
    }
}

impl Participant<'_> {
    /// [`Participant::advance`], with the journal if there is one.
    pub(super) fn advance_in_journal(
        &mut self,
        transaction: &mut Transaction,
        now: Instant,
        budget: &mut Budget,
    ) -> Result<u32, Pause> {
        let Some(journaling) = &mut self.transactions.journaling else {
            return self.advance(transaction, now, budget);
        };
        journaling.has_logged_too_much = transaction.logged_bytes > journaling.logged_bytes_max;
        let refuses = journaling.refuses;
        let is_arriving = transaction.phase == Phase::Locking && transaction.position == 0;
        if refuses && is_arriving && transaction.writes_here() && !transaction.is_forced() {
            (transaction.verdict, transaction.failure) =
                (Verdict::Failed, encoded(&Response::Unlogged));
        }
        let before = self.storage.shard.journal_position();
        self.storage.shard.refuse_writes(false);
        let outcome = self.advance(transaction, now, budget);
        self.storage.shard.refuse_writes(refuses);
        let logged_bytes = self.storage.shard.journal_position().saturating_sub(before);
        transaction.logged_bytes += logged_bytes;
        let mut has_logged = logged_bytes > 0;
        if transaction.library_edition.is_some() {
            has_logged |= self.log_libraries(transaction);
        }
        let is_on_all_keys = transaction.has_all_keys() || transaction.is_exclusive();
        let is_descending = !matches!(transaction.phase, Phase::Locking | Phase::Estimating);
        let layout = (is_on_all_keys && is_descending).then(|| self.layout());
        let journaling = self.transactions.journaling.as_mut().expect("it was there before");
        journaling.has_logged_too_much = false;
        if let Some(layout) = layout.filter(|layout| *layout != journaling.layout) {
            (journaling.layout, journaling.has_new_layout, has_logged) = (layout, true, true);
        }
        let was_open = transaction.is_open;
        transaction.is_open =
            (was_open || has_logged && is_descending) && !transaction.has_unlocked();
        debug_assert!(is_descending || !transaction.is_open, "it could be held back for ever");
        journaling.opened += i32::from(transaction.is_open) - i32::from(was_open);
        journaling.has_transacted |= has_logged || was_open != transaction.is_open;
        outcome
    }

    /// Marks a transaction as partly logged, because its program wrote while it still ran inline.
    pub(super) fn mark_open(&mut self, transaction: &mut Transaction) {
        if let Some(journaling) = &mut self.transactions.journaling {
            (transaction.is_open, journaling.has_transacted) = (true, true);
            journaling.opened += 1;
        }
    }

    pub(super) fn layout(&self) -> JournalLayout {
        let mut layout = JournalLayout::default();
        layout.shown = layout.shown.map(|stored| self.router.databases().shown(stored));
        for (database, at) in &self.transactions.recorded_flushes {
            layout.flush_due[database.index()] = Deadline::at(*at);
        }
        layout
    }
}

impl Transaction {
    /// Whether the transaction has failed as a whole.
    pub fn has_failed(&self) -> bool {
        self.verdict == Verdict::Failed
    }

    /// The reason why the transaction has failed as a whole, if it has.
    pub(super) fn failure(&self) -> Option<Response<'_>> {
        self.has_failed()
            .then(|| ringlane_types::codec::decode_response(&self.failure).expect(super::OWN))
    }

    /// Whether the current part may make changes that a client requested.
    fn writes_here(&self) -> bool {
        let mut requests = self.parts[self.due].requests.iter();
        self.has_all_keys() && !self.is_unasked()
            || self.library_edition.is_some()
            || self.plan.as_ref().is_some_and(|plan| !plan.only_reads())
            || requests.any(|it| decoded(it, &DatabaseMap::default()).operation.may_change())
    }
}
