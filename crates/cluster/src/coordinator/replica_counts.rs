//! With several groups, keeps a reply back until the log has counted the replicas that hold it. That serves
//! `WAIT`, and the requests whose consistency asks for more than the write quorum.

use std::collections::BTreeMap;

use super::operation::{Kind, Origin, Task};
use super::serving::reply_forward;
use super::{AckCount, CHECK_EVERY, Coordinator, Effects, Turn};
use crate::message::ForwardOutcome;
use crate::store::ReplicaStore;
use crate::version::Version;
use ringlane_ring::Point;
use ringlane_types::codec;
use ringlane_types::data::EncodedResp;
use ringlane_types::key::KeyBuf;
use ringlane_types::request::Response;
use ringlane_types::time::Instant;

/// Asks how many replicas hold all that a core has executed in a group.
#[derive(Clone, Copy, Debug)]
pub struct CountRequest {
    /// Names the request in [`Coordinator::on_counted`].
    pub ticket: u64,
    /// A point of the group.
    pub point: Point,
    /// The count is wanted as soon as it reaches this number.
    pub replicas: u8,
    /// Otherwise it is wanted at this time.
    pub until: Instant,
}

/// The replies that wait. Each has a deadline, and holds a place in its client's pipeline, which bounds
/// their number and their bytes.
#[derive(Debug, Default)]
pub(super) struct ReplicaCounts {
    unsent: Vec<CountRequest>,
    by_ticket: BTreeMap<u64, HeldReply>,
    last_ticket: u64,
}

#[derive(Debug)]
struct HeldReply {
    origin: Origin,
    key: KeyBuf,
    needed: u8,
    is_read: bool,
    /// `None` if the count is the response.
    response: Option<Vec<u8>>,
}

impl Coordinator {
    /// Takes over the reply of `task`, which needs this many `replicas`.
    pub(super) fn await_count(&mut self, task: &mut Task, replicas: u8, now: Instant) {
        let (counts, asked) = (&mut self.replica_counts, task.asked);
        // `WAIT` asks again. Any other reply has to arrive before the client's node gives up.
        let (response, until) = match asked.kind {
            Kind::AckCount => (None, now.after(CHECK_EVERY)),
            _ => (Some(task.response.clone()), asked.until.before(CHECK_EVERY)),
        };
        task.set_replied();
        counts.last_ticket += 1;
        let (ticket, key, is_read) =
            (counts.last_ticket, task.key.get().into(), task.is_read_only());
        counts.by_ticket.insert(
            ticket,
            HeldReply { origin: asked.origin, key, needed: replicas, is_read, response },
        );
        counts.unsent.push(CountRequest { ticket, point: asked.point, replicas, until });
    }

    /// Takes the requests for the log. Each needs one call of [`Self::on_counted`].
    pub fn take_count_requests(&mut self) -> impl Iterator<Item = CountRequest> {
        self.replica_counts.unsent.drain(..)
    }

    /// Sends the reply that has waited for a count, or an error if that has `reached` too few replicas.
    pub fn on_counted<S: ReplicaStore, O: Effects>(
        &mut self,
        ticket: u64,
        reached: u8,
        turn: &mut Turn<'_, S, O>,
    ) {
        let held =
            self.replica_counts.by_ticket.remove(&ticket).expect("a request is counted once");
        let HeldReply { origin, key, needed, is_read, response } = held;
        let encoded = |response: &Response<'_>| {
            let mut bytes = Vec::new();
            codec::append_response(response, &mut bytes);
            bytes
        };
        let count = AckCount { floor: Version::NONE, replicas: reached }.to_bytes();
        let response = match response {
            Some(response) if reached >= needed => response,
            Some(_) => {
                encoded(&Response::QuorumNotReached { needed, reached, is_unapplied: is_read })
            }
            None => encoded(&Response::Data(EncodedResp(&count))),
        };
        match origin {
            Origin::Client(requester) => {
                self.clients.pass_on(requester, key.get(), &response, turn)
            }
            Origin::Node(peer, id) => {
                reply_forward(peer, id, ForwardOutcome::Replied, Version::NONE, &response, turn)
            }
            Origin::Message(_) => unreachable!("only a request is counted"),
        }
        self.begin_queued(turn);
    }
}
