//! Executes a transaction's requests on one core, as many as the turn's budget allows.

use super::Participant;
use super::messages::encoded;
use super::{OWN, Part, Pause, Phase, Transaction, Verdict, decoded};
use crate::quantum;
use ringlane_shard::Continuation;
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::limit_errors::abort_reason;
use ringlane_types::request::{NEEDS_SLICES, ReplyLimit, Response};
use ringlane_types::time::Instant;
use ringlane_types::transaction::absence;

impl Participant<'_> {
    /// Executes and unlocks the part that is due. Returns the next core.
    pub(super) fn finish_part(
        &mut self,
        transaction: &mut Transaction,
        now: Instant,
        budget: &mut u32,
    ) -> Result<u32, Pause> {
        let due = transaction.due;
        if transaction.phase == Phase::Executing {
            self.apply_part(transaction, now, budget)?;
            // With a plan all commands have executed by now. Otherwise a lower core may abort.
            if transaction.plan.is_none() && !transaction.parts[due].undo.is_empty() {
                transaction.held_until.get_or_insert(due);
            }
            if transaction.held_until.is_some() && due > 0 {
                return Ok(transaction.go_to(due - 1, Phase::Executing));
            }
            transaction.enter(Phase::Unlocking);
        }
        self.commit_or_roll_back_part(transaction, now, budget)?;
        self.unlock_part(transaction, budget)?;
        Ok(match transaction.held_until {
            Some(last) if due < last => transaction.go_to(due + 1, Phase::Unlocking),
            None if due != transaction.last => {
                let next = due.checked_sub(1).unwrap_or(transaction.parts.len() - 1);
                transaction.go_to(next, Phase::Executing)
            }
            _ => {
                transaction.enter(Phase::Done);
                transaction.client.core
            }
        })
    }

    fn apply_part(
        &mut self,
        transaction: &mut Transaction,
        now: Instant,
        budget: &mut u32,
    ) -> Result<(), Pause> {
        transaction.pause_if_long(budget)?;
        let recorded = self.storage.shard.changes_recorded();
        let mut outcome = Ok(());
        match (transaction.verdict, transaction.on_all_keys) {
            (Verdict::Executed, Some(what)) => self.execute_on_all_keys(what),
            (Verdict::Executed, None) => match &transaction.plan {
                Some(plan) => self.rearrange_databases(&plan.databases),
                None => outcome = self.execute_until(transaction, usize::MAX, now, budget),
            },
            (_, Some(_)) => self.transactions.locks.reopen(),
            _ => {
                if let Some(databases) = transaction.databases_at_last_flush() {
                    self.rearrange_databases(&databases);
                }
            }
        }
        self.storage.shard.set_change_origin(recorded, transaction.client.number());
        outcome
    }

    /// Executes the part's requests up to, but excluding, number `end`.
    pub(super) fn execute_until(
        &mut self,
        transaction: &mut Transaction,
        end: usize,
        now: Instant,
        budget: &mut u32,
    ) -> Result<(), Pause> {
        while transaction.number < end
            && !transaction.has_failed()
            && let Part { watched, requests, planned, .. } = &transaction.parts[transaction.due]
            && let Some((_, next)) = requests.at(transaction.position)
        {
            transaction.pause_if_long(budget)?;
            let number = transaction.number;
            if number >= watched.len() && planned.claims.binary_search(&number).is_err() {
                *budget = budget.saturating_sub(self.execute_due(transaction, now)?);
            }
            (transaction.position, transaction.number) = (next, number + 1);
        }
        Ok(())
    }

    /// Executes the request that is due, or a slice of it. Returns its cost in requests.
    fn execute_due(&mut self, transaction: &mut Transaction, now: Instant) -> Result<u32, Pause> {
        let (is_short, is_watch) = (transaction.is_short(), transaction.is_watch);
        let can_roll_back = transaction.can_roll_back();
        let capacity =
            if can_roll_back { transaction.reply_capacity } else { transaction.capacity };
        let Part { requests, replies, undo, .. } = &mut transaction.parts[transaction.due];
        let (message, _) = requests.at(transaction.position).expect("it is due");
        let request =
            decoded(message, self.router.databases()).with_reply_limit(ReplyLimit::of(capacity));
        let (work, before, mut limit_error) = (self.storage.shard.work(), replies.bytes(), None);
        let mut reply = |response: &Response<'_>| match response {
            Response::ReplyTooLarge { value_bytes: NEEDS_SLICES.., .. } => {}
            Response::ReplyTooLarge { value_bytes, .. } if transaction.is_continuation => {
                transaction.verdict = Verdict::NeedsCapacity(*value_bytes as usize);
            }
            response => match abort_reason(&request.operation, response) {
                Some(reason) if can_roll_back => limit_error = Some(encoded(&reason)),
                _ => replies.push_reply(response),
            },
        };
        if request.operation.is_on_collection() {
            // A short transaction has no locks, so it cannot pause.
            let new = match (is_short, transaction.takes_parts) {
                (true, _) => Continuation::default,
                (false, true) => Continuation::in_parts,
                (false, false) => Continuation::sliced,
            };
            self.storage.shard.lend_call(transaction.unfinished.take().unwrap_or_else(new));
        }
        if is_watch {
            match self.storage.shard.execute(&request, now) {
                Response::Miss => {
                    let removals = self.storage.shard.watch_absence(request.hash, now);
                    reply(&Response::Data(EncodedResp(&absence(removals))));
                }
                response => reply(&response),
            }
        } else if can_roll_back {
            self.storage.execute_undoably(undo, &request, now, reply);
        } else {
            self.storage.execute_standalone(&request, now, reply);
        }
        transaction.unfinished = self.storage.shard.take_unfinished_call();
        if transaction.unfinished.is_some() {
            return Err(Pause::Turn);
        }
        let reply_bytes = replies.bytes() - before;
        let spent = 1 + quantum::of_input(message.len() + reply_bytes);
        if let Some(error) = limit_error {
            transaction.abort(&codec::decode_response(&error).expect(OWN));
        } else if can_roll_back && request.operation.may_change() {
            self.check_undo_limit(transaction);
        }
        transaction.count_reply(reply_bytes, self.router.item_bytes_max());
        self.traffic.count(transaction.client.core == self.router.core(), 1);
        Ok(spent + quantum::WORK_WEIGHT * self.storage.shard.work().wrapping_sub(work))
    }
}
