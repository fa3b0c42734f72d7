//! Checks a transaction's keys on one core once they are locked, and unlocks them after execution.

use super::Participant;
use super::continuation::reads_on;
use super::{OWN, Pause, Transaction, Verdict, decoded};
use crate::storage::Storage;
use ringlane_types::data::EncodedResp;
use ringlane_types::request::{Get, Operation, Request, Response};
use ringlane_types::time::Instant;
use ringlane_types::transaction::{SHORT_REPLY_BYTES, WatchedState, absence};
use ringlane_types::{Budget, codec};

/// Whether a request waits for a blocked client. One that only adds elements need not.
fn yields(request: &Request<'_>) -> bool {
    !(request.operation.is_short_write() && request.operation.may_grow() || reads_on(request))
}

impl Participant<'_> {
    /// Checks the watched keys of a part, and estimates the maximum size of the replies.
    pub(super) fn check_part(
        &mut self,
        transaction: &mut Transaction,
        now: Instant,
        budget: &mut Budget,
    ) -> Result<(), Pause> {
        if transaction.verdict != Verdict::Executed {
            return Ok(());
        }
        let is_long = !transaction.is_short();
        let is_woken = transaction.is_woken;
        transaction.times.record_locking(now);
        let part = &mut transaction.parts[transaction.due];
        if is_long {
            self.hold_expiry(&mut part.locked_at, now);
        }
        while let Some((message, next)) = part.requests.at(transaction.position) {
            if is_long && budget.is_spent() {
                return Err(Pause);
            }
            budget.spend(1);
            let request = decoded(message, self.router.databases());
            if self.storage.shard.holds_back(request.hash, || !is_woken && yields(&request)) {
                // It starts again, after the blocked client.
                transaction.verdict = Verdict::NeedsCapacity(transaction.granted);
                return Ok(());
            }
            if is_long || part.writes {
                self.storage.shard.use_key(&mut part.undo, request.hash);
            }
            if transaction.plan.as_ref().is_some_and(|plan| !plan.programs.is_alone()) {
                let (_, held) = self.storage.look_at(&request, now);
                part.planned.held.push(held as u32);
            }
            if let Some(watched) = part.watched.get(transaction.number) {
                let Some(found) = self.storage.check_watched(&request, *watched, now) else {
                    transaction.verdict = Verdict::Changed;
                    return Ok(());
                };
                if let WatchedState::Item(_, deadline) = found {
                    transaction.times.record_watched(deadline);
                }
            } else if !transaction.is_continuation && transaction.plan.is_none() {
                let most = self.router.item_bytes_max();
                let held = || self.storage.look_at(&request, now).1;
                let value_bytes =
                    transaction.expected.value_bytes((&request, message.len()), most, held);
                transaction.expected_bytes += SHORT_REPLY_BYTES + request.key.len() + value_bytes;
            }
            transaction.position = next;
            transaction.number += 1;
        }
        Ok(())
    }

    /// Unlocks the keys of a part, as far as they are locked.
    pub(super) fn unlock_part(
        &mut self,
        transaction: &mut Transaction,
        budget: &mut Budget,
    ) -> Result<(), Pause> {
        let is_unlocked = std::mem::take(&mut transaction.parts[transaction.due].is_unlocked);
        if transaction.is_exclusive() && !is_unlocked {
            self.transactions.locks.give_back_all();
        }
        let part = &mut transaction.parts[transaction.due];
        self.release_expiry(&mut part.locked_at);
        while transaction.position < part.locked {
            if budget.is_spent() {
                return Err(Pause);
            }
            budget.spend(1);
            let (message, next) = part.requests.at(transaction.position).expect("it was locked");
            let hash = self.router.databases().stored_hash(codec::decode_hash(message).expect(OWN));
            self.transactions.locks.give_back(hash, transaction.client);
            transaction.position = next;
        }
        Ok(())
    }
}

impl Storage {
    /// Passes on the response from which WATCH learns the state of a key.
    pub(super) fn inspect_to_watch(
        &mut self,
        request: &Request<'_>,
        now: Instant,
        reply: impl FnOnce(&Response<'_>),
    ) {
        let found = match self.shard.execute(request, now) {
            Response::Backing(backing) => backing.uncommitted().unwrap_or(Response::Miss),
            found => found,
        };
        if let Response::Miss = found {
            let state = absence(self.shard.watch_absence(request.hash, now));
            return reply(&Response::Data(EncodedResp(&state)));
        }
        reply(&found);
    }

    /// Returns the state of a watched key, or `None` if it has changed. Changes to a stream's consumer
    /// groups do not count.
    pub(super) fn check_watched(
        &mut self,
        request: &Request<'_>,
        watched: WatchedState,
        now: Instant,
    ) -> Option<WatchedState> {
        let found = match (watched, self.look_at(request, now).0) {
            (WatchedState::Item(old, _), WatchedState::Item(current, deadline))
                if self.shard.has_only_group_changes(request.hash, old, current) =>
            {
                WatchedState::Item(old, deadline)
            }
            (_, found) => found,
        };
        if !watched.holds(found, || self.shard.removals_of(request.hash)) {
            return None;
        }
        if self.shard.backing_mode(request.key, request.hash).is_some() {
            // The client has read the key, and may have computed its writes from it.
            let operation = Operation::Get(Get::INSPECT);
            self.shard.execute(&Request { operation, ..*request }, now);
        }
        Some(found)
    }

    /// Returns the state of a request's key, and the length of its value.
    pub(super) fn look_at(&mut self, request: &Request<'_>, now: Instant) -> (WatchedState, usize) {
        let request = Request { operation: Operation::Get(Get::INSPECT), ..*request };
        match self.shard.execute_unseen(&request, now) {
            Response::Hit(hit) => {
                (WatchedState::Item(hit.cas, hit.deadline), hit.value_bytes as usize)
            }
            Response::Backing(backing) => match backing.uncommitted() {
                Some(Response::Hit(hit)) => {
                    (WatchedState::Item(hit.cas, hit.deadline), hit.value_bytes as usize)
                }
                _ => (WatchedState::Nothing, 0),
            },
            _ => (WatchedState::Nothing, 0),
        }
    }
}
