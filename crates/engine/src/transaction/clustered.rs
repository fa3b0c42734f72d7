//! Transactions in a cluster: the core that owns the keys passes the transaction to its replication
//! coordinator as one request.
//!
//! The keys must share a hash tag, so that they have the same replicas. With
//! `--split-transactions`, a transaction on several tags is split: each tag's commands are atomic,
//! and run concurrently with those of the other tags. A multi-key command such as RENAME, or a
//! script, is one step of the transaction, and the coordinator runs that step.
//!
//! Rejected alternative: locks on other nodes, which may die while holding them.

use std::collections::{BTreeMap, HashMap, VecDeque};

use super::messages::{Messages, encoded};
use super::{OWN, Part, Participant, Phase, Planner, Transaction, Verdict};
use crate::cluster::{FOR_TRANSACTION, PeerOutbox, ReplicaRequest};
use crate::quantum;
use fan_out::Halt;
use ringlane_coordinator::ClientRef;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::data::EncodedResp;
use ringlane_types::key::{Databases, Key};
use ringlane_types::request::{Consistency, Operation, ReplyLimit, Request, Response};
use ringlane_types::time::Instant;
use ringlane_types::transaction::{
    Role, STEPS_MAX, TOO_LARGE, TOO_LONG, TransactionOutcome, TransactionStep, replies_in,
};
use ringlane_types::{Budget, codec};

pub(crate) mod cluster_continuation;
pub(crate) mod cluster_messages;
pub(crate) mod fan_out;

/// Maximum requests of a split transaction, because they are grouped by tag without yielding.
const SPLIT_REQUESTS_MAX: usize = 4 * STEPS_MAX;
/// Maximum bytes of a split transaction, as a multiple of the limit for one tag.
const SPLIT_TIMES: usize = 4;
/// Maximum tags of one transaction in flight to the coordinator.
const UNDER_WAY_MAX: usize = 64;
/// The cost, in requests, of sending one tag to the coordinator.
const REQUESTS_PER_TAG: u32 = 8;

/// Redis' error text, which clients match on, followed by a hint.
pub(super) const SEVERAL_SLOTS: &str = "CROSSSLOT Keys in request don't hash to the same slot: give \
                                        them one {tag}, or see --pinned-databases";
/// The error for a transaction that `--split-transactions` would allow.
const NOT_SPLIT: &str = "CROSSSLOT Keys in request don't hash to the same slot: give them one {tag}, \
                         or see --pinned-databases or --split-transactions";

/// The transactions that run through this core's coordinator.
#[derive(Default)]
pub(crate) struct Replicating {
    by_number: BTreeMap<u32, Box<Transaction>>,
    /// The numbers of the transactions that can continue.
    ready: VecDeque<u32>,
    last_number: u32,
}

/// A part's requests to its coordinator, and their results.
#[derive(Debug, Default)]
pub(super) struct Asking {
    tags: Vec<Tag>,
    /// For each request except the conditions, the index of the tag that has its response.
    order: Vec<usize>,
    /// The index of the next tag to consider on this visit to the core.
    next: usize,
    under_way: usize,
}

/// The requests on keys of one hash tag.
#[derive(Debug, Default)]
struct Tag {
    steps: Vec<u8>,
    /// The number of steps that are commands, which get a response, and the number of conditions and messages,
    /// which do not.
    commands: usize,
    conditions: usize,
    state: TagState,
}

#[derive(Debug, Default)]
enum TagState {
    #[default]
    Unasked,
    /// Not executed: the replies need this many bytes.
    NeedsCapacity(usize),
    /// Not executed: a condition does not hold.
    Changed,
    /// The encoded responses.
    Executed(Vec<u8>),
    /// The encoded response that explains the failure.
    Failed(Vec<u8>),
}

impl Asking {
    fn of<'r>(steps: impl Iterator<Item = TransactionStep<'r>>, pinned: Databases) -> Self {
        Self::grouped(steps, |key| key.tag(pinned))
    }

    /// One request to the coordinator for each group of keys.
    fn grouped<'r>(
        steps: impl Iterator<Item = TransactionStep<'r>>,
        group_of: impl Fn(Key<'r>) -> &'r [u8],
    ) -> Self {
        let (mut asking, mut numbers) = (Self::default(), HashMap::new());
        for step in steps {
            let number =
                *numbers.entry(group_of(step.request.full_key())).or_insert(asking.tags.len());
            if number == asking.tags.len() {
                asking.tags.push(Tag::default());
            }
            step.write(&mut asking.tags[number].steps);
            if let Role::Condition(_) | Role::Message = step.role {
                asking.tags[number].conditions += 1;
            } else {
                asking.tags[number].commands += 1;
                asking.order.push(number);
            }
        }
        asking
    }

    /// Bytes that it holds.
    pub(super) fn bytes(&self) -> usize {
        let replies = |tag: &Tag| match &tag.state {
            TagState::Executed(replies) => replies.len(),
            _ => 0,
        };
        self.tags.iter().map(|tag| tag.steps.len() + replies(tag)).sum()
    }
}

impl TagState {
    /// Parses a coordinator's possibly malformed response to at least `commands` commands.
    fn of(response: &Response<'_>, commands: usize) -> Self {
        let is_whole = |replies| {
            let is_reply = |reply: &Result<Response<'_>, _>| reply.is_ok();
            replies_in(replies).take_while(is_reply).count() >= commands
        };
        match TransactionOutcome::of(response) {
            Some(TransactionOutcome::Executed(replies)) if is_whole(replies) => {
                Self::Executed(replies.to_vec())
            }
            Some(TransactionOutcome::Executed(_)) => Self::failed(&Response::Uncertain),
            Some(TransactionOutcome::Changed) => Self::Changed,
            Some(TransactionOutcome::NeedsCapacity(bytes)) => Self::NeedsCapacity(bytes as usize),
            None if response.is_executed() => Self::failed(response),
            None => Self::failed(&Response::Uncertain),
        }
    }

    /// Whether the transaction was refused for its size, and had no effect.
    fn is_too_large(&self) -> bool {
        let Self::Failed(failure) = self else { return false };
        let failure = codec::decode_response(failure).expect(OWN);
        matches!(failure, Response::Data(EncodedResp(TOO_LARGE | TOO_LONG)))
    }

    fn failed(response: &Response<'_>) -> Self {
        Self::Failed(encoded(response))
    }
}

impl Part {
    pub(super) fn steps(&self) -> impl Iterator<Item = TransactionStep<'_>> {
        self.requests.iter().enumerate().map(|(number, message)| TransactionStep {
            role: self.role(number),
            request: codec::decode_request(message).expect(OWN),
        })
    }
}

impl Replicating {
    /// Whether any transaction can continue.
    #[inline]
    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes over a transaction whose current part belongs to this core.
    pub(super) fn accept(&mut self, mut transaction: Box<Transaction>, pinned: Databases) {
        let due = transaction.due;
        let has_steps = !transaction.fans_out() && !transaction.is_continuation;
        if transaction.parts[due].asking.tags.is_empty() && has_steps {
            let is_watch = transaction.is_watch;
            let steps = transaction.parts[due].steps().map(|step| TransactionStep {
                role: if is_watch { Role::Watch } else { step.role },
                ..step
            });
            let asking = match &transaction.messages {
                Some(messages) => Asking::of(messages.among(steps).into_iter(), pinned),
                None => Asking::of(steps, pinned),
            };
            transaction.parts[due].asking = asking;
        }
        transaction.parts[due].asking.next = 0;
        while self.by_number.contains_key(&self.last_number) {
            self.last_number = self.last_number.wrapping_add(1);
        }
        self.by_number.insert(self.last_number, transaction);
        self.ready.push_back(self.last_number);
    }

    /// Handles the coordinator's response to the request that was sent under `requester`.
    pub(crate) fn replied(&mut self, requester: ClientRef, response: &Response<'_>) {
        let transaction = self.by_number.get_mut(&requester.connection).expect("it waits for this");
        if transaction.is_continuation {
            transaction.take_partial_reply(response);
            return self.ready.push_back(requester.connection);
        }
        if transaction.fans_out() {
            let (program, executor) = transaction.programs().running(0);
            executor.complete(program, response);
            return self.ready.push_back(requester.connection);
        }
        let asking = &mut transaction.parts[transaction.due].asking;
        let tag = &mut asking.tags[requester.sequence as usize];
        tag.state = TagState::of(response, tag.commands);
        asking.under_way -= 1;
        if asking.under_way == 0 {
            self.ready.push_back(requester.connection);
        }
    }
}

impl Planner<'_> {
    /// Fails a transaction that a cluster cannot execute, and returns whether it did. `may_split`
    /// means that the commands are independent.
    pub(super) fn is_refused_by_cluster(
        &self,
        transaction: &mut Transaction,
        may_split: bool,
    ) -> bool {
        let Some(error) = self.refusal_of_cluster(transaction, may_split) else { return false };
        transaction.fail(&error);
        transaction.enter(Phase::Done);
        true
    }

    fn refusal_of_cluster(&self, transaction: &Transaction, may_split: bool) -> Option<Vec<u8>> {
        let reply = |error: &str| format!("-{error}\r\n").into_bytes();
        let bytes_max = self.coordinator?.transaction_bytes_max();
        if transaction.fans_out() {
            return None;
        }
        if transaction.plan.as_ref().is_some_and(|plan| plan.programs.need_locks()) {
            return Some(reply(SEVERAL_SLOTS));
        }
        let parts = &transaction.parts;
        let may_split = may_split && parts.iter().all(|part| part.watched.is_empty());
        let refusal = if may_split { NOT_SPLIT } else { SEVERAL_SLOTS };
        let may_split = may_split && self.rules.splits_by_tag;
        if parts.len() > 1 && !may_split {
            return Some(reply(refusal));
        }
        let count: usize = parts.iter().map(|part| part.requests.count()).sum();
        let bytes: usize = parts.iter().map(|part| part.requests.bytes()).sum();
        if count > SPLIT_REQUESTS_MAX || bytes > SPLIT_TIMES * bytes_max {
            return Some(TOO_LONG.to_vec());
        }
        let messages = parts.iter().flat_map(|part| part.requests.iter());
        let mut tags = messages.map(|message| {
            codec::decode_request(message).expect(OWN).full_key().tag(self.router.pinned())
        });
        let first = tags.next();
        (!may_split && tags.any(|tag| Some(tag) != first)).then(|| reply(refusal))
    }
}

impl Participant<'_> {
    /// Works on the transactions of a cluster, for about `budget` requests.
    pub(super) fn replicate_transactions(
        &mut self,
        now: Instant,
        budget: &mut Budget,
        links: &mut (impl PeerOutbox + ?Sized),
        mut pass_on: impl FnMut(u32, Box<Transaction>),
    ) {
        while !budget.is_spent()
            && let Some(number) = self.transactions.replicating.ready.pop_front()
        {
            let taken = self.transactions.replicating.by_number.remove(&number);
            let mut transaction = taken.expect("what is ready is there");
            if transaction.fans_out() || transaction.is_continuation {
                let halt = match transaction.is_continuation {
                    true => self.ask_for_continuation(number, &transaction, now, budget, links),
                    false => self.fan_out(number, &mut transaction, now, budget, links),
                };
                match halt {
                    Halt::Core(core) => pass_on(core, transaction),
                    Halt::Turn => {
                        self.transactions.replicating.accept(transaction, self.router.pinned())
                    }
                    Halt::Asked => {
                        self.transactions.replicating.by_number.insert(number, transaction);
                    }
                }
                continue;
            }
            let spent = self.ask_coordinator(number, &mut transaction, now, links);
            budget.spend(spent);
            if transaction.parts[transaction.due].asking.under_way > 0 {
                self.transactions.replicating.by_number.insert(number, transaction);
                continue;
            }
            let next = self.end_part(&mut transaction);
            budget.spend(quantum::of_input(transaction.bytes()));
            match next {
                Some(core) => pass_on(core, transaction),
                None => self.transactions.replicating.accept(transaction, self.router.pinned()),
            }
        }
    }

    /// Sends the next unexecuted tags to the coordinator. Returns the cost in requests.
    fn ask_coordinator(
        &mut self,
        number: u32,
        transaction: &mut Transaction,
        now: Instant,
        links: &mut (impl PeerOutbox + ?Sized),
    ) -> u32 {
        let requests: usize = transaction.parts.iter().map(|part| part.requests.count()).sum();
        let is_split = transaction.is_split();
        let (granted, asking) =
            (transaction.granted, &mut transaction.parts[transaction.due].asking);
        let bytes_max =
            self.storage.coordinator().expect("there is a ring").transaction_bytes_max();
        let mut spent = 0;
        while asking.under_way < UNDER_WAY_MAX
            && let Some(tag) = asking.tags.get_mut(asking.next)
        {
            let sequence = asking.next as u32;
            asking.next += 1;
            let reply_limit = ReplyLimit::of(match tag.state {
                TagState::Unasked if is_split => granted / requests * tag.commands,
                TagState::Unasked => granted,
                TagState::NeedsCapacity(bytes) => bytes,
                _ => continue,
            });
            if tag.commands + tag.conditions > STEPS_MAX || tag.steps.len() > bytes_max {
                tag.state = TagState::failed(&Response::Data(EncodedResp(TOO_LONG)));
                continue;
            }
            let first = TransactionStep::read_all(&tag.steps).flatten().next().expect(OWN).request;
            let (function, arguments) = (KeyCommand::Transaction, Arguments(&tag.steps));
            let operation = Operation::Call(Call { function, arguments, reply_limit });
            let hash = self.storage.shard.hash_key(first.full_key());
            let request = &Request { key: first.key, hash, operation };
            let point = self.storage.point(first.full_key()).expect("there is a ring");
            let requester =
                ClientRef { core: FOR_TRANSACTION, connection: number, generation: 0, sequence };
            let demand = ReplicaRequest { request, consistency: Consistency::Configured, point };
            self.storage.ask_replicas(requester, demand, now, links);
            asking.under_way += 1;
            spent += REQUESTS_PER_TAG + tag.commands as u32 + quantum::of_input(tag.steps.len());
        }
        spent
    }

    /// Finishes the current part once all its tags have responses. Returns the transaction's next
    /// core, or `None` if there is more to request here.
    fn end_part(&mut self, transaction: &mut Transaction) -> Option<u32> {
        let part = &mut transaction.parts[0];
        if transaction.may_split_by_key && part.asking.tags[0].state.is_too_large() {
            transaction.may_split_by_key = false;
            part.asking = Asking::grouped(part.steps(), |key| key.bytes);
            return None;
        }
        transaction.judge_part();
        if transaction.verdict == Verdict::Executed {
            self.take_replies_of_part(transaction);
        }
        if transaction.due + 1 < transaction.parts.len() {
            transaction.due += 1;
            return Some(transaction.parts[transaction.due].core);
        }
        if let Verdict::NeedsCapacity(_) = transaction.verdict {
            transaction.verdict = Verdict::NeedsCapacity(transaction.expected_bytes);
        }
        transaction.enter(Phase::Done);
        Some(transaction.client.core)
    }

    /// Merges the responses of all tags into request order.
    fn take_replies_of_part(&mut self, transaction: &mut Transaction) {
        let part = &mut transaction.parts[transaction.due];
        let mut lists: Vec<Box<dyn Iterator<Item = Response<'_>>>> = Vec::new();
        for tag in &part.asking.tags {
            lists.push(match &tag.state {
                TagState::Executed(replies) => Box::new(replies_in(replies).flatten()),
                TagState::Failed(failure) => {
                    Box::new(std::iter::repeat(codec::decode_response(failure).expect(OWN)))
                }
                state => unreachable!("{state:?} has no answers"),
            });
        }
        let mut replies = Messages::default();
        let requests = part.requests.iter().skip(part.watched.len());
        for (message, &tag) in requests.zip(&part.asking.order) {
            let mut response = lists[tag].next().expect("they were counted");
            if !transaction.is_watch {
                self.storage
                    .hooks
                    .finish(&codec::decode_request(message).expect(OWN), &mut response);
            }
            replies.push_reply(&response);
        }
        for (mut list, tag) in lists.into_iter().zip(&part.asking.tags) {
            if let (TagState::Executed(_), Some(counts)) = (&tag.state, list.next()) {
                let count = transaction.messages.get_or_insert_default().set_counts(&counts);
                self.pubsub.counters.messages_published += count as u64;
            }
        }
        self.traffic.count(transaction.client.core == self.router.core(), replies.count() as u64);
        part.replies = replies;
    }
}

impl Transaction {
    /// Fails the transaction with this error reply.
    pub(super) fn fail(&mut self, error: &[u8]) {
        (self.verdict, self.failure) =
            (Verdict::Failed, encoded(&Response::Data(EncodedResp(error))));
    }

    /// Returns the keys that the transaction may change.
    pub(super) fn written_keys(&self) -> impl Iterator<Item = Key<'_>> {
        let requests = self.parts.iter().flat_map(Part::steps).map(|step| step.request);
        let writes = requests.filter(|it| it.operation.may_change());
        writes.map(|request| request.full_key())
    }

    fn is_split(&self) -> bool {
        self.parts.len() > 1 || self.parts[0].asking.tags.len() > 1
    }

    /// Derives the verdict from the results of the current part's tags. In a split transaction
    /// other tags may have executed, so a failure affects only the commands of its own tag.
    fn judge_part(&mut self) {
        let is_split = self.is_split();
        for tag in &mut self.parts[self.due].asking.tags {
            match &tag.state {
                TagState::Executed(replies) => self.expected_bytes += replies.len(),
                TagState::NeedsCapacity(bytes)
                    if !is_split || self.expected_bytes + bytes <= self.capacity_max / 2 =>
                {
                    self.expected_bytes += bytes;
                    self.verdict = Verdict::NeedsCapacity(self.expected_bytes);
                }
                TagState::NeedsCapacity(_) => {
                    let too_long = Response::ReplyTooLarge { value_bytes: 0, request: &[] };
                    tag.state = TagState::failed(&too_long);
                }
                TagState::Failed(_) if is_split => {}
                TagState::Failed(failure) => {
                    (self.verdict, self.failure) = (Verdict::Failed, failure.clone());
                }
                TagState::Changed if is_split => tag.state = TagState::failed(&Response::Uncertain),
                TagState::Changed => self.verdict = Verdict::Changed,
                TagState::Unasked => unreachable!("all were asked"),
            }
        }
        if is_split {
            // Commands that have executed must get their replies.
            self.expected_bytes = self.expected_bytes.min(self.capacity_max);
        }
    }
}
