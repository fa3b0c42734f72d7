//! Rolls back a transaction that hits a [limit](ringlane_types::limit_errors) on a standalone node.
//!
//! Each write first saves its key in the undo log of its core. No core unlocks before the last
//! command has executed, and each core commits or rolls back just before it unlocks. A flush cannot
//! be undone, so it commits the commands before it.

use super::Participant;
use super::messages::encoded;
use super::{OWN, Part, Pause, Transaction, Verdict};
use crate::storage::Storage;
use ringlane_shard::UndoLog;
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::limit_errors::LONG_REPLY;
use ringlane_types::request::{Operation, Response};
use ringlane_types::time::Instant;
use ringlane_types::{Budget, DatabaseMap};

pub(crate) const LONG_REPLIES: &[u8] =
    b"-OOM the answers would be too long: nothing was performed\r\n";
pub(super) const UNDO_FULL: &[u8] =
    b"-OOM the transaction or script changes too much for its undo log: nothing was performed\r\n";
pub(super) const ENTRY_FULL: &[u8] =
    b"-OOM the transaction or script writes too much for the replicated log: nothing was performed\r\n";
const AFTER_FLUSH: &[u8] =
    b"-OOM the transaction or script exceeded a limit: the commands after its last flush were rolled back\r\n";

/// What a rollback has to know of the swaps of databases on one core.
#[derive(Debug, Default)]
pub(super) struct Swaps {
    /// The swaps of scripts since the last flush. They apply at once, so a rollback undoes them.
    pub(super) by_scripts: DatabaseMap,
    /// The plan's swaps before the last flush, if there was one. A plan's swaps apply at its end,
    /// so a rollback still has to apply these.
    before_flush: Option<DatabaseMap>,
}

/// The only reply of a transaction that is rolled back because of `response`.
pub(super) fn reason_for_abort<'r>(response: &Response<'r>) -> Response<'r> {
    match response {
        Response::Data(EncodedResp([b'-', error @ ..]))
            if error.starts_with(LONG_REPLY.as_bytes()) =>
        {
            Response::Data(EncodedResp(LONG_REPLIES))
        }
        Response::ReplyTooLarge { .. } => Response::Data(EncodedResp(LONG_REPLIES)),
        other => *other,
    }
}

impl Transaction {
    /// Whether a limit aborts the transaction. A single command on one key fails on its own.
    pub(super) fn can_roll_back(&self) -> bool {
        !self.is_continuation && !self.is_watch && (self.wait.is_none() || self.plan.is_some())
    }

    /// Whether writes are saved for a rollback. A single command needs that if it can fail midway.
    pub(super) fn keeps_undo(&self) -> bool {
        let may_fail_midway = |message| {
            let request = codec::decode_request(message).expect(OWN);
            matches!(request.operation, Operation::Call(call) if call.may_fail_midway())
        };
        self.can_roll_back()
            || self.is_continuation && self.parts[0].requests.iter().any(may_fail_midway)
    }

    /// Aborts the transaction. The client gets `reason` as its only reply.
    pub(super) fn abort(&mut self, reason: &Response<'_>) {
        assert_eq!(self.verdict, Verdict::Executed, "only a running transaction is aborted");
        let mut swaps = self.parts.iter().filter_map(|part| part.swaps.as_deref());
        if swaps.any(|swaps| swaps.before_flush.is_some()) {
            return self.fail(AFTER_FLUSH);
        }
        self.verdict = Verdict::Failed;
        self.failure = encoded(&reason_for_abort(reason));
    }

    /// Accounts for a reply. No more than `estimate_max` bytes were reserved for it.
    pub(super) fn count_reply(&mut self, bytes: usize, estimate_max: usize) {
        self.capacity = self.capacity.saturating_sub(bytes.min(estimate_max));
        self.reply_capacity = self.reply_capacity.saturating_sub(bytes);
    }
}

impl Storage {
    /// Commits or rolls back a few writes at once.
    pub(super) fn commit_or_roll_back_now(
        &mut self,
        undo: &mut UndoLog,
        has_failed: bool,
        now: Instant,
    ) {
        let is_settled = match has_failed {
            true => self.shard.roll_back(undo, &mut { Budget::UNLIMITED }, now),
            false => self.shard.commit(undo, &mut { Budget::UNLIMITED }),
        };
        assert!(is_settled, "the budget has no limit");
    }
}

impl Participant<'_> {
    /// Commits what has executed on this core before a flush, and the `planned` swaps before it.
    pub(super) fn commit_for_flush(
        &mut self,
        part: &mut Part,
        planned: &DatabaseMap,
        budget: &mut Budget,
    ) -> Result<(), Pause> {
        self.storage.shard.commit(&mut part.undo, budget).then_some(()).ok_or(Pause)?;
        **part.swaps.get_or_insert_default() =
            Swaps { by_scripts: DatabaseMap::default(), before_flush: Some(*planned) };
        Ok(())
    }

    /// Arranges this core's databases as they were at the transaction's last flush, or its start.
    pub(super) fn roll_back_swaps(&mut self, part: &mut Part) {
        if let Some(swaps) = part.swaps.take() {
            let mut order = swaps.by_scripts.inverse();
            order.rearrange(&swaps.before_flush.unwrap_or_default());
            self.rearrange_databases(&order);
        }
    }

    /// Commits or rolls back the current part.
    pub(super) fn commit_or_roll_back_part(
        &mut self,
        transaction: &mut Transaction,
        now: Instant,
        budget: &mut Budget,
    ) -> Result<(), Pause> {
        // A short transaction has no locks, so it cannot pause.
        let budget = if transaction.is_short() { &mut { Budget::UNLIMITED } } else { budget };
        let now = transaction.times.at(now);
        let undo = &mut transaction.parts[transaction.due].undo;
        let is_settled = match transaction.verdict {
            Verdict::Failed => self.storage.shard.roll_back(undo, budget, now),
            _ => self.storage.shard.commit(undo, budget),
        };
        if is_settled { Ok(()) } else { Err(Pause) }
    }
}
