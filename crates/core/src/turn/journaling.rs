//! A core's side of the write-ahead log: hands over the records of each turn (event-loop iteration)
//! to the writer thread, and never waits for the disk.
//!
//! Under `--fsync always`, a turn's output to clients and other nodes is held until all changes so
//! far, from any core, are synced. The core continues with further requests meanwhile. Messages to
//! other cores are never held. They are sent after the records are handed over, so a reply that
//! another core builds from such a message also waits for the sync of those records.
//!
//! While the log's queue is full, all cores pause client requests and continue with the rest of
//! their turns. If the queue grows further, transactions and requests from other cores wait as
//! well: the writer can empty the queue without them.
//!
//! Rejected alternative: holding only the replies that reveal an unsynced change. Every read would
//! have to look up its key among those changes, and every message between cores would have to carry
//! a log position.

use std::sync::Arc;
use std::sync::atomic::Ordering::Acquire;
use std::time::Duration;

use super::Core;
use crate::clients::Clients;
use crate::context::CoreContext;
use crate::lendable::LentCore;
use crate::node::shared_journal::SharedJournal;
use ringlane_config::Fsync;
use ringlane_journal::JournalLane;
use ringlane_metrics::latency::StallCause;
use ringlane_types::key::Databases;
use ringlane_types::time::Instant;

/// One core's end of the journal.
pub(super) struct CoreJournal {
    shared: Arc<SharedJournal>,
    lane: JournalLane,
    /// Requests wait until this time. Each turn that finds the queue full extends the pause.
    paused_until: Instant,
    /// No remaining connection could get a reply that reveals an unsynced change up to this
    /// position.
    given_up: u64,
    /// The databases last published as holding items: all, while the log is writable.
    occupied: Databases,
    /// Sends are held for a flush on a full disk, although `--fsync` is not `always`.
    awaits_flush: bool,
    /// The log's backlog is so large that transactions and requests of other cores wait too.
    is_overrun: bool,
    /// The position from which the replicator writes the log. This stays until that is synced.
    closed_at: Option<u64>,
}

impl CoreJournal {
    pub(super) fn new(shared: Arc<SharedJournal>) -> Self {
        Self {
            shared,
            lane: JournalLane::default(),
            paused_until: Instant::default(),
            given_up: 0,
            occupied: Databases::ALL,
            awaits_flush: false,
            is_overrun: false,
            closed_at: None,
        }
    }

    /// Applies the journal's state to the core for this turn. A cluster node refuses no writes: it
    /// stops instead. Returns the time until which clients have to pause, if the queue is full.
    pub(super) fn instruct(&mut self, cx: &mut CoreContext<'_>) -> Option<Instant> {
        let refuses = self.shared.is_failing() && cx.node.config.cluster.is_none();
        cx.engine.heed_journal(refuses, self.shared.is_holding());
        // A node that stops does not wait for a disk to be mended.
        self.is_overrun =
            self.shared.is_overrun() && !(self.shared.is_failing() && cx.node.is_stopping());
        if self.shared.is_full() {
            self.paused_until = cx.now.after(Duration::from_millis(1));
            return Some(self.paused_until);
        }
        if self.paused_until.millis_after(cx.now) > 1 {
            // The time was set back.
            self.paused_until = cx.now;
        }
        None
    }

    #[inline(never)]
    fn append(&mut self, cx: &mut CoreContext<'_>) {
        let Self { shared, lane, occupied, closed_at: None, .. } = self else { return };
        let databases =
            if shared.is_failing() { cx.engine.occupied_databases() } else { Databases::ALL };
        if std::mem::replace(occupied, databases) != databases {
            shared.full_disk.set_occupied(cx.engine.config().core as usize, databases);
        }
        cx.engine.end_journal_turn(cx.now, |turn| shared.append(lane, turn));
    }
}

impl Core {
    /// Whether transactions and requests of other cores wait for the log in this turn.
    #[inline]
    pub(super) fn is_log_overrun(&self) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.is_overrun)
    }

    /// Hands this turn's records to the log, and holds or releases sends accordingly.
    #[inline]
    pub(super) fn end_journal_turn(&mut self) {
        if self.journal.is_some() {
            self.append_to_journal();
            self.hold_or_release();
        } else if self.replicating.is_some() {
            self.release_committed();
        }
    }

    /// Hands the records so far to the log.
    #[inline]
    pub(crate) fn append_to_journal(&mut self) {
        if let Some(journal) = &mut self.journal {
            journal.append(&mut self.core.context());
            self.core.end_part(StallCause::Log);
        } else if let Some(it) = &mut self.replicating
            && let Some(log) = it.log.as_mut().and_then(|it| it.single())
        {
            let CoreContext { engine, now, .. } = self.core.context();
            log.hand_over(engine, now, &it.shared);
        }
    }

    /// Hands the records of a borrowed core to the log.
    pub(crate) fn append_for(&mut self, LentCore { engine, now, .. }: &mut LentCore) {
        if let Some(CoreJournal { shared, lane, .. }) = &mut self.journal {
            engine.end_journal_turn(*now, |turn| shared.append(lane, turn));
        } else if let Some(it) = &mut self.replicating {
            let log = it.log.as_mut().and_then(|it| it.single());
            log.expect("all cores lead before one is lent").hand_over(engine, *now, &it.shared);
        }
    }

    /// Hands over the last records that this core logs by itself.
    pub(super) fn close_journal(&mut self) {
        self.append_to_journal();
        self.journal
            .iter_mut()
            .for_each(|journal| journal.closed_at = Some(journal.shared.queue.promised()));
    }

    /// Requests a wake-up for when held sends or transactions may go on. True if they may now.
    #[inline]
    pub(super) fn await_journal(&mut self) -> bool {
        self.replicating.is_some() && self.end_replicating()
            || self.journal.as_ref().is_some_and(|journal| self.can_go_on(journal))
    }

    #[inline(never)]
    fn hold_or_release(&mut self) {
        let Self { journal, core, cluster, sending, io, .. } = self;
        let CoreJournal { shared, paused_until, given_up, awaits_flush, closed_at, .. } =
            journal.as_mut().expect("the node has a log");
        let cx = &mut core.send_context();
        cluster.iter_mut().for_each(|it| it.links.pause(cx.core.now < *paused_until, io));
        let may_end = closed_at.is_some() && *paused_until <= cx.core.now;
        if shared.config.fsync != Fsync::Always {
            // A flush on a full disk is acknowledged when its files are gone.
            if shared.full_disk.pending_flush().is_some() {
                *awaits_flush = true;
                sending.release(0, Some(shared.synced.load(Acquire) + 1), cx, io);
            } else if *awaits_flush {
                sending.release(u64::MAX, None, cx, io);
                *awaits_flush = sending.awaited().is_some();
            }
            let may_end = may_end && !*awaits_flush;
            return drop(journal.take_if(|_| may_end));
        }
        // Read in this order, so that a failure is never attributed to records synced since, or to
        // a flush that is about to free the disk.
        let promised = shared.queue.promised().min(closed_at.unwrap_or(u64::MAX));
        let is_failing = shared.full_disk.pending_flush().is_none() && shared.is_failing();
        let synced = shared.synced.load(Acquire);
        let mut until = Some(promised).filter(|promised| *promised > synced);
        cluster.iter_mut().for_each(|it| it.links.release(synced, until, io));
        if let Some(position) = until.take_if(|_| is_failing) {
            sending.give_up(synced, &mut cx.core);
            if std::mem::replace(given_up, position) != position {
                close_without_reply(cx.core.clients);
            }
        }
        sending.release(synced, until, cx, io);
        journal.take_if(|_| may_end && promised <= synced && sending.awaited().is_none());
    }

    #[inline(never)]
    fn can_go_on(&self, journal: &CoreJournal) -> bool {
        let of_links = self.cluster.as_ref().and_then(|it| it.links.awaited());
        let awaited = self.sending.awaited().into_iter().chain(of_links).min();
        awaited.is_some_and(|position| position <= journal.shared.await_sync(self.number))
            || self.now() < journal.paused_until && !journal.shared.is_full()
            || !self.core.engine().shard().admits_transactions()
                && journal.shared.await_admission(self.number)
    }
}

/// Closes the connections with outstanding replies, since the outcome of their requests cannot be
/// reported.
#[cold]
fn close_without_reply(clients: &mut Clients) {
    clients.abort_where(|connection| {
        connection.has_output()
            || !connection.session.pipeline.is_empty()
            || connection.session.has_transaction()
    });
}
