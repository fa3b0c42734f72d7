//! Replicates the short writes that queue up for one key, such as INCR or LPUSH, as one transaction.
//!
//! A write that depends on its record takes two round trips, and three if it is forwarded. A
//! connection's writes of one key would take them one after the other. Instead, the writes that
//! arrive while a key has one in progress wait, and then start together as a *batch*: the first
//! write of each connection, each followed by the writes that its connection has pipelined. The
//! client's node forms the batch, so it is also forwarded as one request.
//!
//! All requests of a batch were sent before it begins and get their replies after it ends, so
//! executing them at once is a valid order. They share its outcome if that is a failed quorum or is
//! unknown. If the batch is refused as a whole, as when one request meets a limit, each request
//! runs alone. Writes wait for a slow leader only until its first check.
//!
//! A replica sees only a batch's last value, so a node that reports keyspace events forms none.
//!
//! Rejected alternative: a standing promise for the first replica, as in Multi-Paxos. It would save
//! a round trip per batch, but a write's version would no longer show when the write began.

use crate::records::Records;
use crate::state::clients::batches::{Member, Members};
use crate::state::operation::{Ending, Origin, Progress, RequestInfo, Step, Task};
use crate::{ClientRef, Coordinator, Effects, Turn};
use ringlane_cluster::message::OperationId;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::codec;
use ringlane_types::key::KeyBuf;
use ringlane_types::request::{Consistency, Operation as Command, Request, Response};
use ringlane_types::time::Instant;
use ringlane_types::transaction::{TransactionOutcome, TransactionStep, encoded_replies_in};

/// Maximum requests of a batch: few enough for one slice of a transaction.
const REQUESTS_MAX: usize = 100;
/// A batch takes no further request beyond this length, so that it remains a short message.
const BYTES_MAX: usize = 6 << 10;
/// The longest request that joins a batch.
const REQUEST_BYTES_MAX: usize = 2 << 10;
/// The first link version whose coordinators undo a transaction that meets a limit.
const LINK_VERSION: u16 = 18;

/// A batch that is being formed.
struct Draft {
    key: KeyBuf,
    /// That of the first request, with the earliest deadline.
    asked: RequestInfo,
    members: Members,
    steps: Vec<u8>,
}

impl Draft {
    fn of(task: &Task) -> Self {
        let key = task.key.get().into();
        Self { key, asked: task.asked, members: Vec::new(), steps: Vec::new() }
    }

    fn is_full(&self) -> bool {
        self.members.len() >= REQUESTS_MAX || self.steps.len() >= BYTES_MAX
    }

    /// Adds a request, unless it cannot join or its deadline is before `until_min`.
    fn add(&mut self, task: &Task, is_first: bool, until_min: Instant) -> bool {
        let joins = task.is_batchable && task.asked.until >= until_min && task.key == self.key;
        if joins {
            self.members.push(Member { id: task.id, is_first });
            self.asked.until = self.asked.until.min(task.asked.until);
            TransactionStep::write_command(&task.request, &mut self.steps);
        }
        joins
    }
}

fn requester_of(task: &Task) -> ClientRef {
    let Origin::Client(requester) = task.asked.origin else {
        unreachable!("only requests of clients are batched");
    };
    requester
}

impl Coordinator {
    /// Whether a client's request of `bytes` may join a batch.
    #[inline]
    pub(crate) fn is_batchable(
        &mut self,
        request: &Request<'_>,
        bytes: usize,
        consistency: Consistency,
    ) -> bool {
        request.operation.is_short_write()
            && bytes <= REQUEST_BYTES_MAX
            && consistency.is_configured()
            && !self.clients.batches().is_disabled
            && self.settings.copies().replicas() > 1
            && self.topology.has_link_version(LINK_VERSION)
    }

    /// Starts the writes of a key, each of which is the first of its connection, in batches.
    pub(crate) fn begin_batches<S: Records, O: Effects>(
        &mut self,
        hash: u64,
        firsts: &[OperationId],
        turn: &mut Turn<'_, S, O>,
    ) {
        // A request that has waited long runs alone, so that it shortens no other's time.
        let until_min = turn.now.after(self.settings.retention.operation / 2);
        let mut draft: Option<Draft> = None;
        for &id in firsts {
            let task = &self.operations.get(id).expect("it waits for its batch").task;
            let forming = draft.get_or_insert_with(|| Draft::of(task));
            if !forming.add(task, true, until_min) {
                draft.take_if(|draft| draft.members.is_empty());
                self.begin_waiting(id, turn);
                continue;
            }
            for id in self.clients.queued_behind(requester_of(task), hash) {
                let task = &self.operations.get(id).expect("it waits in its queue").task;
                if forming.is_full() || !forming.add(task, false, until_min) {
                    break;
                }
            }
            if let Some(full) = draft.take_if(|draft| draft.is_full()) {
                self.begin_batch(hash, full, turn);
            }
        }
        draft.into_iter().for_each(|draft| self.begin_batch(hash, draft, turn));
    }

    fn begin_batch<S: Records, O: Effects>(
        &mut self,
        hash: u64,
        Draft { key, asked, members, steps }: Draft,
        turn: &mut Turn<'_, S, O>,
    ) {
        if let [Member { id, .. }] = members[..] {
            let task = &self.operations.get(id).expect("it waits for its batch").task;
            self.clients.batches().lead(hash, requester_of(task));
            return self.begin_waiting(id, turn);
        }
        if self.operations.is_full() {
            return self.dissolve(&members);
        }
        self.counters.batched += members.len() as u64;
        let requester = self.clients.batches().begin(members);
        self.clients.batches().lead(hash, requester);
        let operation = Command::Call(Call::new(KeyCommand::Transaction, Arguments(&steps)));
        let request = &Request { key: &key.bytes, hash: self.settings.hash(key.get()), operation };
        let asked = RequestInfo { origin: Origin::Client(requester), ..asked };
        if let Some(mut operation) = self.open_operation(requester, asked, request, turn) {
            operation.task.is_batchable = true;
            self.start(operation, turn, Self::begin);
        }
    }

    /// Makes the requests of a batch that was not executed run one by one.
    fn dissolve(&mut self, members: &[Member]) {
        for &Member { id, is_first } in members {
            self.operations.get_mut(id).expect("it waits for its batch").task.is_batchable = false;
            if is_first {
                self.clients.make_ready(id);
            }
        }
    }

    /// Replies to the requests of a batch that has ended with the encoded `response`.
    pub(crate) fn end_batch<S: Records, O: Effects>(
        &mut self,
        members: &[Member],
        response: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        let is_reply = |reply: &[u8]| {
            !matches!(codec::decode_response(reply), Err(_) | Ok(Response::ReplyTooLarge { .. }))
        };
        let response = codec::decode_response(response).expect("encoded or checked by this core");
        let ending = match (response, TransactionOutcome::of(&response)) {
            (_, Some(TransactionOutcome::Executed(replies))) => {
                let replies = || encoded_replies_in(replies).map_while(Result::ok);
                if replies().take_while(|reply| is_reply(reply)).count() == members.len() {
                    members
                        .iter()
                        .zip(replies())
                        .for_each(|(it, reply)| self.pass_on(it.id, reply, turn));
                    return;
                }
                self.counters.malformed += 1;
                Ending::Uncertain
            }
            (
                Response::Data(_) | Response::OutOfMemory | Response::Busy | Response::Backing(_),
                _,
            ) => {
                return self.dissolve(members);
            }
            (Response::QuorumNotReached { needed, reached, .. }, _) => {
                Ending::Short { needed, reached }
            }
            _ => Ending::Uncertain,
        };
        let is_unapplied =
            matches!(response, Response::QuorumNotReached { is_unapplied: true, .. });
        for member in members {
            self.with(member.id, turn, |_, operation, _| {
                operation.task.attempts += u32::from(!is_unapplied);
                Step::End(ending)
            });
        }
    }

    /// Ends a request of a batch with its encoded response.
    fn pass_on<S: Records, O: Effects>(
        &mut self,
        id: OperationId,
        response: &[u8],
        turn: &mut Turn<'_, S, O>,
    ) {
        let mut operation = self.operations.lend(id).expect("it waits for its batch");
        let task = &mut operation.task;
        task.set_replied();
        self.clients.pass_on(requester_of(task), task.key.get(), response, turn);
        self.operations.give_back(operation, Progress::Ended);
    }
}
