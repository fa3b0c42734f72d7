//! With several groups, passes the PUBLISH commands of a transaction to the leader of its keys, which publishes
//! them after the commit. A transaction without keys goes to the leader of its first channel's hash tag.
//!
//! The client's node publishes by itself if there is no such leader, or the messages do not fit into one request.

use std::collections::VecDeque;

use crate::channels::has_hash_tag;
use crate::transaction::{Planner, Transaction};
use ringlane_types::data::EncodedResp;
use ringlane_types::key::{Database, Key};
use ringlane_types::request::{Get, Operation, Request, Response};
use ringlane_types::transaction::{STEPS_MAX, StepMessage, TransactionStep};

/// The most bytes that a step has beside its key, and beside its request or message.
const STEP_BYTES: usize = 96;

/// The messages of a transaction.
#[derive(Debug, Default)]
pub(crate) struct ClusterMessages {
    /// Each encoded message, with the number of requests before it.
    planned: Vec<(usize, Vec<u8>)>,
    /// The first message's channel, if that has a hash tag.
    channel: Option<Vec<u8>>,
    /// Once a leader has published, the receivers of the commands that have no reply yet.
    counts: Option<VecDeque<u32>>,
}

impl ClusterMessages {
    /// Puts the messages between the other `steps`.
    pub(crate) fn among<'s>(
        &'s self,
        steps: impl Iterator<Item = TransactionStep<'s>>,
    ) -> Vec<TransactionStep<'s>> {
        let mut all = Vec::from_iter(steps.enumerate());
        let first = all[0].1.request;
        all.splice(
            ..0,
            self.planned.iter().map(|(at, message)| (*at, StepMessage::step(message, first))),
        );
        all.sort_by_key(|(at, _)| *at);
        all.into_iter().map(|(_, step)| step).collect()
    }

    /// Takes the reply that a leader adds to those of the commands. Returns the number of its counts.
    pub(crate) fn set_counts(&mut self, reply: &Response<'_>) -> usize {
        let counts = if let Response::Data(EncodedResp(counts)) = reply { *counts } else { &[] };
        self.counts
            .insert(counts.as_chunks().0.iter().map(|it| u32::from_le_bytes(*it)).collect())
            .len()
    }

    /// The receivers of the next PUBLISH command, if a leader has published it.
    pub(crate) fn next_receivers(&mut self) -> Option<u32> {
        self.counts.as_mut()?.pop_front()
    }
}

impl Transaction {
    /// Adds a message after all commands so far.
    pub(crate) fn push_message(&mut self, message: &StepMessage) {
        let messages = self.messages.get_or_insert_default();
        let channel = message.publication.channel();
        if messages.planned.is_empty() && has_hash_tag(channel) {
            messages.channel = Some(channel.into());
        }
        messages
            .planned
            .push((self.parts.first().map_or(0, |it| it.requests.count()), message.encode()));
    }

    /// Whether a leader has published the messages of its scripts.
    pub(crate) fn is_published(&self) -> bool {
        self.messages.as_ref().is_some_and(|it| it.counts.is_some())
    }
}

impl Planner<'_> {
    /// Decides who publishes the messages of a transaction that is planned, and began in this `database`.
    pub(crate) fn place_messages(&self, transaction: &mut Transaction, database: Database) {
        let Some((messages, coordinator)) = transaction.messages.take().zip(self.coordinator)
        else {
            return;
        };
        if let Some(bytes) = messages.channel.as_ref().filter(|_| transaction.parts.is_empty()) {
            let hash = self.router.hash(Key { database, bytes });
            let request = Request { key: bytes, hash, operation: Operation::Get(Get::INSPECT) };
            transaction.push(self.router.owner(&request), &request);
        }
        let [part] = &transaction.parts[..] else { return };
        let Some(first) = part.steps().next().map(|step| step.request.full_key()) else { return };
        let count = part.requests.count() + messages.planned.len();
        let bytes =
            messages.planned.iter().map(|(_, message)| first.len() + message.len()).sum::<usize>();
        let pinned = self.router.pinned();
        if count <= STEPS_MAX
            && part.requests.bytes() + bytes + count * STEP_BYTES
                <= coordinator.transaction_bytes_max()
            && part.steps().all(|step| step.request.full_key().tag(pinned) == first.tag(pinned))
        {
            transaction.messages = Some(messages);
        }
    }
}
