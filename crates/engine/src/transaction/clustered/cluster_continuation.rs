//! Runs a *continuation*, a command on a large collection that spans several event-loop iterations,
//! in a cluster.
//!
//! Nothing is locked: the request is sent to the replication coordinator again, marked as allowed
//! to execute incrementally. An empty partial reply means that the command is still running. This
//! module then polls again, so the connection receives nothing until there is a reply.

use super::fan_out::Halt;
use crate::cluster::{FOR_TRANSACTION, PeerOutbox, ReplicaRequest};
use crate::transaction::messages::Messages;
use crate::transaction::{OWN, Participant, Phase, Transaction};
use ringlane_coordinator::ClientRef;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::data::{EncodedResp, NextPart};
use ringlane_types::request::{Consistency, Operation, ReplyLimit, Request, Response};
use ringlane_types::time::Instant;
use ringlane_types::{Budget, codec};

/// The cost, in requests, of one continuation request: the work of producing one reply part.
const ASKED_REQUESTS: u32 = 256;

/// The state of a continuation in a cluster.
#[derive(Debug, Default)]
pub(crate) struct ClusterContinuation {
    pub(crate) consistency: Consistency,
    /// The ticket for fetching the reply, once the command has taken effect without returning one.
    later: Option<NextPart>,
}

impl Transaction {
    /// Handles the coordinator's response to a continuation.
    pub(crate) fn take_partial_reply(&mut self, response: &Response<'_>) {
        let part = if let Response::Data(data) = response { data.part() } else { None };
        if let Some((EncodedResp([]), Some(next))) = part {
            self.in_cluster.later = Some(next);
            return;
        }
        let is_lost = self.in_cluster.later.is_some() && !matches!(response, Response::Data(_));
        let lost = match self.continuation_request().operation.may_change() {
            true => Response::Uncertain,
            false => Response::QuorumNotReached { needed: 1, reached: 0, is_unapplied: true },
        };
        self.parts[0].replies = Messages::default();
        self.parts[0].replies.push_reply(if is_lost { &lost } else { response });
        self.enter(Phase::Done);
    }

    fn continuation_request(&self) -> Request<'_> {
        let (message, _) = self.parts[0].requests.at(0).expect("its only request");
        codec::decode_request(message).expect(OWN)
    }
}

impl Participant<'_> {
    /// Sends the continuation with this `number` to the coordinator, unless it already has its
    /// response.
    pub(crate) fn ask_for_continuation(
        &mut self,
        number: u32,
        transaction: &Transaction,
        now: Instant,
        budget: &mut Budget,
        links: &mut (impl PeerOutbox + ?Sized),
    ) -> Halt {
        if transaction.is_done() {
            return Halt::Core(transaction.client.core);
        }
        let ClusterContinuation { consistency, later } = transaction.in_cluster;
        let mut request = transaction.continuation_request();
        let ticket = later.map(NextPart::arguments);
        if let Some(ticket) = &ticket {
            request.operation =
                Operation::Call(Call::new(KeyCommand::ContinueReply, Arguments(ticket)));
        }
        let time =
            if transaction.takes_parts { ReplyLimit::IN_PARTS } else { ReplyLimit::IN_SLICES };
        let request = &request.with_reply_limit(time);
        let point = self.storage.point(request.full_key()).expect("there is a ring");
        let requester =
            ClientRef { core: FOR_TRANSACTION, connection: number, generation: 0, sequence: 0 };
        self.storage.ask_replicas(
            requester,
            ReplicaRequest { request, consistency, point },
            now,
            links,
        );
        budget.spend(ASKED_REQUESTS);
        Halt::Asked
    }
}
