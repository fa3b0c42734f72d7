//! The requests of a transaction at one core, as many as a turn has time for.

use super::{Part, Pause, Transaction, Verdict, decoded};
use crate::{Engine, quantum};
use ringlane_shard::LongCall;
use ringlane_types::data::Data;
use ringlane_types::request::{Allowance, NEEDS_SLICES, Response};
use ringlane_types::time::Instant;
use ringlane_types::transaction::absence;

impl Engine {
    /// Performs the requests of a part.
    pub(super) fn perform_part(
        &mut self,
        transaction: &mut Transaction,
        now: Instant,
        budget: &mut u32,
    ) -> Result<(), Pause> {
        self.perform_until(transaction, usize::MAX, now, budget)
    }

    /// Performs those before the one with the number `end`.
    pub(super) fn perform_until(
        &mut self,
        transaction: &mut Transaction,
        end: usize,
        now: Instant,
        budget: &mut u32,
    ) -> Result<(), Pause> {
        let (is_short, is_watch) = (transaction.is_short(), transaction.is_watch());
        let is_own = transaction.client.core == self.config.core;
        let Transaction { parts, position, number, room, is_inspection, unfinished, .. } =
            transaction;
        let Part { watched, requests, answers, scripted, .. } = &mut parts[transaction.due];
        while let Some((message, next)) = requests.at(*position).filter(|_| *number < end) {
            if !is_short && *budget == 0 {
                return Err(Pause::Turn);
            }
            if *number >= watched.len() && scripted.claims.binary_search(number).is_err() {
                let work = self.shard.work();
                let allowance = Allowance::of(*room);
                let request = decoded(message, &self.transactions.databases);
                let request = request.with_allowance(allowance);
                let before = answers.bytes();
                let mut answer = |response: &Response<'_>| match response {
                    Response::OverAllowance { value_bytes: NEEDS_SLICES.., .. } => {}
                    Response::OverAllowance { value_bytes, .. } if transaction.is_lone => {
                        transaction.verdict = Verdict::NeedsRoom(*value_bytes as usize);
                    }
                    response => answers.push_answer(response),
                };
                let link =
                    transaction.script.as_mut().and_then(|it| Some((it, scripted.link(*number)?)));
                if link.is_none() && request.operation.is_on_collection() {
                    // A short transaction has no locks, so it cannot pause.
                    let new = match (is_short, transaction.takes_parts) {
                        (true, _) => LongCall::default,
                        (false, true) => LongCall::in_parts,
                        (false, false) => LongCall::sliced,
                    };
                    self.shard.lend_call(unfinished.take().unwrap_or_else(new));
                }
                if let Some((script, link)) = link {
                    let moved = self.perform_link(script, link, &request, now, answers);
                    *budget = budget.saturating_sub(moved);
                } else if *is_inspection {
                    match self.shard.execute(&request, now) {
                        Response::Miss if is_watch => {
                            let removals = self.shard.watch_absence(request.hash, now);
                            answer(&Response::Data(Data(&absence(removals))));
                        }
                        response => answer(&response),
                    }
                } else {
                    self.perform_alone(&request, now, answer);
                }
                *unfinished = self.shard.take_unfinished_call();
                if unfinished.is_some() {
                    return Err(Pause::Turn);
                }
                *room = room.saturating_sub(answers.bytes() - before);
                let traffic = &mut self.traffic;
                *if is_own { &mut traffic.taken } else { &mut traffic.served } += 1;
                let work = self.shard.work().wrapping_sub(work);
                let copied = quantum::of_input(message.len() + answers.bytes() - before);
                *budget = budget.saturating_sub(1 + quantum::WORK_WEIGHT * work + copied);
            }
            (*position, *number) = (next, *number + 1);
        }
        Ok(())
    }
}
