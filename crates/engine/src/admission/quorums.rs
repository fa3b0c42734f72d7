//! Decides how many replicas a command needs on the leader of the replicated log.
//!
//! A command that needs more than are reachable is refused before it has an effect. One that asks for
//! more than the write quorum leaves a [`ReplicaDemand`], for which the core holds its reply back.

use crate::{Batch, Session};
use ringlane_cluster_types::quorum::Replication;
use ringlane_protocol::resp::{RespDecoder, TransactionCommand};
use ringlane_protocol::{ReplyForm, Step};
use ringlane_types::request::Request;

/// The quorums of a leader's group, and how many of its members the leader can reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorums {
    /// The quorums in effect.
    pub replication: Replication,
    /// The reachable members, including the leader.
    pub reachable: u8,
    /// Those of them that have not failed to store the log. The others still confirm reads.
    pub storing: u8,
}

/// A connection's replies must wait until this many replicas hold what they reveal.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaDemand {
    /// The connection's slot.
    pub connection: u32,
    /// A number above the write quorum.
    pub replicas: u8,
}

/// What a command asks of the members.
#[derive(Clone, Copy, Debug)]
pub(super) struct Need {
    pub(super) replicas: u8,
    pub(super) is_write: bool,
}

impl Quorums {
    /// How many members a command would reach, if those are too few. Without a read quorum, not even an
    /// error can leave the leader, so the command waits for the members instead.
    pub(super) fn shortfall(self, need: Need) -> Option<u8> {
        let read_quorum = self.replication.read_quorum();
        let only_confirms = !need.is_write && need.replicas <= read_quorum;
        let reached = if only_confirms { self.reachable } else { self.storing };
        (self.reachable >= read_quorum && reached < need.replicas).then_some(reached)
    }

    /// Whether any command can be refused.
    pub(super) fn are_short(self) -> bool {
        self.shortfall(Need { replicas: self.replication.replicas(), is_write: true }).is_some()
    }

    pub(super) fn needed_by_request(
        self,
        session: &Session,
        request: &Request<'_>,
        form: ReplyForm,
    ) -> Need {
        let (consistency, is_write) =
            (form.consistency(session.pipeline.consistency), !request.operation.is_read());
        let replicas = match is_write {
            true => self.replication.writes_for(consistency).max(self.replication.write_quorum()),
            false => self.replication.reads_for(consistency),
        };
        Need { replicas, is_write }
    }

    pub(super) fn needed_by_step(self, session: &Session, step: &Step<'_>) -> Need {
        let is_write = match step {
            Step::StoreHeader { request, reply_context, .. } => {
                return self.needed_by_request(session, request, reply_context.form);
            }
            Step::Transaction { command: TransactionCommand::Execute, .. } => {
                session.redis_decoder().is_some_and(RespDecoder::collected_may_write)
            }
            Step::Transaction { reply_context, .. } => reply_context.form.may_write(),
            Step::Admin { command, reply_context, .. } => {
                command.changes_items() && reply_context.form.may_write()
            }
            _ => false,
        };
        Need { replicas: if is_write { self.replication.write_quorum() } else { 0 }, is_write }
    }

    /// The most replicas that an admitted command needs, if that exceeds the write quorum.
    pub(super) fn demand_of(
        self,
        session: &Session,
        batch: &Batch<'_>,
        beyond: Option<&Step<'_>>,
    ) -> Option<u8> {
        let of_requests = batch
            .iter()
            .map(|it| self.needed_by_request(session, &it.request, it.reply_context.form));
        let needs = of_requests.chain(beyond.map(|step| self.needed_by_step(session, step)));
        let admitted = needs.filter(|need| self.shortfall(*need).is_none());
        admitted.map(|need| need.replicas).filter(|it| *it > self.replication.write_quorum()).max()
    }
}
