//! Executes a transaction's requests on one core, as many as the work budget of one event-loop
//! iteration allows.

use std::mem;

use super::Participant;
use super::keyspace::{Access, CoreKeys, Halt};
use super::messages::encoded;
use super::rollback::{ENTRY_FULL, UNDO_FULL};
use super::time::encode_postponed;
use super::{OWN, Part, Pause, Phase, Transaction, Verdict};
use ringlane_programs::{CommandQueue, Finish};
use ringlane_shard::Continuation;
use ringlane_types::data::EncodedResp;
use ringlane_types::program::ProgramContext;
use ringlane_types::request::{ReplyLimit, Request, Response};
use ringlane_types::time::Instant;
use ringlane_types::{Budget, DatabaseMap, codec};

/// The current part's requests, up to but excluding number `end`.
#[derive(Debug)]
struct PartQueue<'t> {
    transaction: &'t mut Transaction,
    end: usize,
    item_bytes_max: usize,
    /// The next request, if its time has been postponed.
    postponed: Vec<u8>,
}

impl PartQueue<'_> {
    /// Skips the requests that only check or lock a key.
    fn skip_to_command(&mut self) {
        let Transaction { parts, due, position, number, times, .. } = &mut *self.transaction;
        let Part { watched, requests, planned, relative, .. } = &parts[*due];
        while *number < self.end
            && (*number < watched.len() || planned.claims.binary_search(number).is_ok())
        {
            *position = requests.at(*position).expect("a check or claim is a request").1;
            *number += 1;
        }
        self.postponed.clear();
        if times.delay() != 0 && relative.binary_search(number).is_ok() {
            let (message, _) = requests.at(*position).expect("the request has been recorded");
            let request = codec::decode_request(message).expect(OWN);
            encode_postponed(request, times.delay(), &mut self.postponed);
        }
    }
}

impl CommandQueue for PartQueue<'_> {
    fn front(&self) -> Option<Request<'_>> {
        let Transaction { parts, due, position, number, capacity, reply_capacity, .. } =
            &*self.transaction;
        let (message, _) = parts[*due].requests.at(*position).filter(|_| *number < self.end)?;
        let message = if self.postponed.is_empty() { message } else { &self.postponed };
        let limit = ReplyLimit::of(if self.can_roll_back() { *reply_capacity } else { *capacity });
        Some(codec::decode_request(message).expect(OWN).with_reply_limit(limit))
    }

    fn pop(&mut self, response: &Response<'_>) {
        let transaction = &mut *self.transaction;
        let Part { requests, replies, .. } = &mut transaction.parts[transaction.due];
        let before = replies.bytes();
        match response {
            Response::ReplyTooLarge { value_bytes, .. } if transaction.is_continuation => {
                transaction.verdict = Verdict::NeedsCapacity(*value_bytes as usize);
            }
            Response::OutOfMemory | Response::Data(EncodedResp([b'-', b'O', b'O', b'M', ..]))
                if transaction.is_continuation =>
            {
                (transaction.verdict, transaction.failure) = (Verdict::Failed, encoded(response));
            }
            response => replies.push_reply(response),
        }
        let reply_bytes = replies.bytes() - before;
        transaction.position = requests.at(transaction.position).expect("a request was due").1;
        transaction.number += 1;
        transaction.count_reply(reply_bytes, self.item_bytes_max);
        self.skip_to_command();
    }

    fn can_roll_back(&self) -> bool {
        self.transaction.can_roll_back()
    }
}

impl Participant<'_> {
    /// Executes and unlocks the current part. Returns the next core.
    pub(super) fn finish_part(
        &mut self,
        transaction: &mut Transaction,
        now: Instant,
        budget: &mut Budget,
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
        budget: &mut Budget,
    ) -> Result<(), Pause> {
        transaction.pause_if_long(budget)?;
        let recorded = self.storage.shard.changes_recorded();
        let mut outcome = Ok(());
        match (transaction.verdict, transaction.on_all_keys) {
            (Verdict::Executed, Some(what)) => self.execute_on_all_keys(what, now),
            (Verdict::Executed, None) => match &transaction.plan {
                Some(plan) => self.rearrange_databases(&plan.databases),
                None => outcome = self.execute_until(transaction, usize::MAX, now, budget),
            },
            _ => self.roll_back_swaps(&mut transaction.parts[transaction.due]),
        }
        self.storage.shard.set_change_origin(recorded, transaction.client.number());
        outcome
    }

    /// Prefetches the items of the part's next requests before number `end`.
    fn prefetch_requests(&self, transaction: &Transaction, end: usize) {
        let Transaction { parts, due, position, number, .. } = transaction;
        let (requests, shard) = (&parts[*due].requests, &self.storage.shard);
        let count = end.min(requests.count()).saturating_sub(*number).min(super::SLICE);
        if count > 1 {
            let messages = std::iter::successors(requests.at(*position), |it| requests.at(it.1));
            let hashes = messages.take(count).map(|(message, _)| {
                self.router.databases().stored_hash(codec::decode_hash(message).expect(OWN))
            });
            hashes.clone().for_each(|hash| shard.prefetch_bucket(hash));
            shard.prefetch_items(hashes);
        }
    }

    /// Executes the part's requests up to, but excluding, number `end`.
    pub(super) fn execute_until(
        &mut self,
        transaction: &mut Transaction,
        end: usize,
        now: Instant,
        budget: &mut Budget,
    ) -> Result<(), Pause> {
        if transaction.has_failed() {
            return Ok(());
        }
        let (due, is_short) = (transaction.due, transaction.is_short());
        self.prefetch_requests(transaction, end);
        let mut executor = mem::take(&mut transaction.executor);
        let mut undo = mem::take(&mut transaction.parts[due].undo);
        let mut continuation = transaction.unfinished.take();
        let access = match transaction.is_watch {
            true => Access::Inspect { can_pause: !is_short },
            false => Access::Part {
                undo: transaction.keeps_undo().then_some(&mut undo),
                continuation: &mut continuation,
                // A short transaction has no locks, so it cannot pause.
                can_pause: !is_short,
                begin: match (is_short, transaction.takes_parts) {
                    (true, _) => Continuation::default,
                    (false, true) => Continuation::in_parts,
                    (false, false) => Continuation::sliced,
                },
            },
        };
        // The requests got the default TTL and their databases when they were planned.
        let context = self.router.program_context(now, 0, 0);
        let context =
            ProgramContext { default_ttl: None, now: transaction.times.at(now), ..context };
        let (client, databases) = (transaction.client, &DatabaseMap::default());
        let (item_bytes_max, postponed) = (context.reply_bytes_max, Vec::new());
        let queue = &mut PartQueue { transaction, end, item_bytes_max, postponed };
        queue.skip_to_command();
        let keys = &mut CoreKeys { participant: self, client, context, databases, access, budget };
        let outcome = executor.run_queue(queue, keys);
        match outcome {
            Ok(Finish::Aborted) => transaction.abort(&executor.reply()),
            Err(Halt::UndoFull) => transaction.abort(&Response::Data(EncodedResp(UNDO_FULL))),
            Err(Halt::EntryFull) => transaction.abort(&Response::Data(EncodedResp(ENTRY_FULL))),
            Ok(Finish::Replied) | Err(Halt::Turn) => {}
            other => unreachable!("{other:?} ends only a program with working memory or a home"),
        }
        (transaction.parts[due].undo, transaction.unfinished) = (undo, continuation);
        transaction.executor = executor;
        if outcome == Err(Halt::Turn) { Err(Pause) } else { Ok(()) }
    }
}
