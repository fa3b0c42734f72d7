//! Decides how many replicas a command needs on the leader of the replicated log.
//!
//! A command that needs more than are reachable is refused before it has an effect. One that asks for
//! more than the write quorum leaves a [`ReplicaDemand`], for which the core holds its reply back.

use crate::{Batch, Session};
use ringlane_cluster::quorum::Replication;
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
}

/// A connection's replies must wait until this many replicas hold what they reveal.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaDemand {
    /// The connection's slot.
    pub connection: u32,
    /// A number above the write quorum.
    pub replicas: u8,
}

impl Quorums {
    /// Whether a command that needs this many replicas is refused. Without a read quorum, not even
    /// an error can leave the leader, so the command waits for the members instead.
    pub(super) fn lacks(self, needed: u8) -> bool {
        (self.replication.read_quorum()..needed).contains(&self.reachable)
    }

    pub(super) fn needed_by_request(
        self,
        session: &Session,
        request: &Request<'_>,
        form: ReplyForm,
    ) -> u8 {
        let consistency = form.consistency(session.pipeline.consistency);
        match request.operation.is_read() {
            true => self.replication.reads_for(consistency),
            false => self.replication.writes_for(consistency).max(self.replication.write_quorum()),
        }
    }

    pub(super) fn needed_by_step(self, session: &Session, step: &Step<'_>) -> u8 {
        let may_write = match step {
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
        if may_write { self.replication.write_quorum() } else { 0 }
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
        needs
            .filter(|needed| *needed > self.replication.write_quorum() && !self.lacks(*needed))
            .max()
    }
}
