//! Executes the requests that arrive through the mesh, in the order of their tickets.

use std::collections::VecDeque;

use super::lane::{HEAD_BYTES, Head, LaneMessages, Ticket};
use super::{Mesh, Peer, stage};
use crate::core_message::ReplyTo;
use ringlane_engine::cluster::PeerOutbox;
use ringlane_engine::{CoreRequest, Engine, WORK_WEIGHT};
use ringlane_types::time::Instant;

/// Maximum requests of other cores per turn, including the work of their evictions and moves.
const REQUESTS_PER_TURN: usize = 2048;

/// The tickets that have arrived at a core and are not fully served.
#[derive(Default)]
pub(super) struct DueTickets {
    /// The number of the first entry of `tickets`.
    next: u64,
    /// By number; `None` for a ticket that has not arrived. Each stands for requests in a lane, which
    /// are bounded.
    tickets: VecDeque<Option<Due>>,
    /// Whether some messages of the first entry have been served.
    is_amid: bool,
    /// Whether the next message waits for a transaction, so that the thread may sleep.
    pub(super) is_blocked: bool,
}

#[derive(Clone, Copy)]
struct Due {
    sender: usize,
    /// Bytes of the ticket's messages that are left.
    bytes: usize,
}

impl DueTickets {
    /// Whether the next ticket has arrived.
    #[inline]
    pub(super) fn has_next(&self) -> bool {
        matches!(self.tickets.front(), Some(Some(_)))
    }

    fn insert(&mut self, Ticket { number, bytes }: Ticket, sender: usize) {
        let place = (number - self.next) as usize;
        if place >= self.tickets.len() {
            self.tickets.resize(place + 1, None);
        }
        let former = self.tickets[place].replace(Due { sender, bytes });
        assert!(former.is_none(), "a ticket is issued once");
    }

    /// Records that `bytes` bytes of the next ticket's messages have been served.
    fn advance(&mut self, bytes: usize) {
        let due = self.tickets[0].as_mut().expect("the ticket has arrived");
        due.bytes -= bytes;
        self.is_amid = due.bytes > 0 && (self.is_amid || bytes > 0);
        if due.bytes == 0 {
            self.tickets.pop_front();
            self.next += 1;
        }
    }
}

impl Mesh {
    /// Executes requests of other cores, while there is capacity for the responses, up to the
    /// turn's limit. Responses from other nodes follow later, through [`Mesh::reply`]. Returns the
    /// number of requests.
    pub fn serve(
        &mut self,
        engine: &mut Engine,
        now: Instant,
        links: &mut impl PeerOutbox,
    ) -> usize {
        for sender in self.poll_senders() {
            let Some(peer) = &mut self.peers[sender] else { continue };
            while let Ok(ticket) = peer.requests_in.tickets.pop() {
                self.due.insert(ticket, sender);
            }
        }
        let (mut served, work) = (0, engine.shard().work());
        while (self.due.has_next() || engine.has_unblocked())
            && self.serve_bytes_left > 0
            && is_turn_short(served, engine, work)
            && !engine.is_saturated()
        {
            // The requester may have enabled change notifications just before.
            if !engine.shard().is_followed() && self.interests.want_changes(self.reports_events) {
                engine.shard_mut().track_changes(true);
            }
            if engine.has_unblocked() && self.serve_queued(engine, now, links) {
                served += 1;
            } else if !self.serve_batch(engine, now, links, &mut served) {
                break;
            }
        }
        // The core takes the responses to its own requests in the same exchange.
        let here = self.core as usize;
        if served > 0 && self.peers[here].as_mut().is_some_and(|own| own.replies_out.publish()) {
            self.incoming.insert(here);
        }
        served
    }

    /// Lets the next ticket count as work again, unless a transaction still has all keys of the shard.
    #[inline]
    pub(crate) fn review_blocked(&mut self, engine: &Engine) {
        self.due.is_blocked = self.due.is_blocked && engine.is_locked_whole();
    }

    /// Executes a request that has waited for a lock. False if there is none.
    #[inline(never)]
    fn serve_queued(
        &mut self,
        engine: &mut Engine,
        now: Instant,
        links: &mut impl PeerOutbox,
    ) -> bool {
        engine.serve_queued(now, links, &mut |CoreRequest { requester, message, .. }, response| {
            let replies_out = &mut self.peer(requester.core).replies_out;
            let bytes = response.map_or(0, |it| stage(replies_out, ReplyTo::of(requester), it));
            self.serve_bytes_left = self.serve_bytes_left.saturating_sub(message.len() + bytes);
        })
    }

    /// Executes a batch of the next ticket's requests, and adds their number to `served`. False if
    /// the next request has to wait.
    #[inline]
    fn serve_batch(
        &mut self,
        engine: &mut Engine,
        now: Instant,
        links: &mut impl PeerOutbox,
        served: &mut usize,
    ) -> bool {
        let due = self.due.tickets.front().filter(|_| !engine.is_due_for_batch());
        let Some(&Some(Due { sender, bytes })) = due else { return false };
        let Peer { requests_in, replies_out, .. } =
            self.peers[sender].as_mut().expect("all cores are connected");
        if replies_out.staged_bytes() > self.staged_bytes_max || !requests_in.messages.take() {
            return false;
        }
        self.outgoing.insert(sender);
        let LaneMessages(arrived) = requests_in.messages.messages();
        let requests = LaneMessages(&arrived[..bytes.min(arrived.len())]).map(
            |(Head { to, consistency }, message)| CoreRequest {
                requester: to.requester(sender as u32),
                consistency,
                message,
            },
        );
        let (left, mut handled_bytes) = (&mut self.serve_bytes_left, 0);
        let outcome = engine.serve(
            requests,
            now,
            links,
            #[inline(always)]
            |asked, response| {
                *served += 1;
                handled_bytes += HEAD_BYTES + asked.message.len();
                let reply_bytes = response.map_or(0, |response| {
                    stage(replies_out, ReplyTo::of(&asked.requester), response)
                });
                *left = left.saturating_sub(asked.message.len() + reply_bytes);
                *left > 0
            },
        );
        *served += outcome.claimed_keys;
        requests_in.messages.advance(handled_bytes);
        self.due.advance(handled_bytes);
        engine.record_served_tickets(self.due.next, self.due.is_amid);
        self.due.is_blocked = outcome.is_blocked;
        !outcome.is_blocked
    }
}

/// Whether more requests of other cores may be executed in a turn that has executed this many,
/// given the shard's `work` at its start.
fn is_turn_short(served: usize, engine: &Engine, work: u32) -> bool {
    let work = engine.shard().work().wrapping_sub(work);
    served + (WORK_WEIGHT * work) as usize <= REQUESTS_PER_TURN
}
