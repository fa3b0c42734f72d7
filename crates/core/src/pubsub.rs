//! Carries pub/sub messages between cores, and delivers them to this core's subscribers.
//!
//! The engine tracks the subscriptions and each subscriber's backlog. This module moves the
//! messages, and disconnects subscribers that read too slowly.

use crate::links::LinkTable;
use ringlane_coordinator::PeerTicket;
use ringlane_io::Token;
use slab::Slab;
use std::collections::{BTreeMap, VecDeque};

use log::Level;

use crate::clients::Clients;
use crate::connection::{Life, List};
use crate::context::{CoreContext, encoded};
use crate::core_message::ReplyTo;
use crate::mesh::Mesh;
use crate::node_commands::sentinel::SentinelEvents;
use crate::tracking::redirects::send_redirected;
use crate::tracking::{KeyChanges, record_interests};
use ringlane_engine::{Engine, MESSAGES_PER_REQUEST};
use ringlane_pubsub::slot_of;
use ringlane_types::channel::Publication;
use ringlane_types::data::EncodedResp;
use ringlane_types::log_limiter::LogKind;
use ringlane_types::request::Response;

/// Messages queued for subscribers per turn because of publications of other cores. The rest of
/// those waits for the next turn.
const QUEUED_PER_TURN: u32 = 4096;
/// Connections per turn whose messages are written to their output, and bytes of those messages:
/// more could not be sent in a turn either.
const DELIVERIES_PER_TURN: usize = 2048;
const DELIVERED_BYTES: usize = 256 << 10;
/// Maximum queued publications. Local clients can have only a bounded number in flight. Publishers
/// on other nodes do not wait, so their excess is dropped.
const PUBLICATIONS_MAX: usize = 64 << 10;
/// Maximum bytes of queued publications. The cores share these bytes.
const PUBLICATION_BYTES_MAX: usize = 32 << 20;

/// Publications from other cores that are still to be queued for subscribers here, each with the
/// requester that gets the subscriber count, if any.
#[derive(Default)]
pub(crate) struct Publications {
    waiting: VecDeque<(Requester, Publication)>,
    bytes: usize,
    /// Those of a standalone node, by number. Each is a request in its client's pipeline.
    numbered: BTreeMap<u64, (Requester, Publication)>,
    /// The subscriber counts that other nodes wait for.
    counts: Slab<RemoteCount>,
    /// The complete counts, until they are sent.
    counted: Vec<RemoteCount>,
}

/// The subscribers of all cores to a message from another node.
struct RemoteCount {
    ticket: PeerTicket,
    /// The cores that have not reported yet.
    waiting: usize,
    receivers: u32,
}

/// Stands for the connection of a publisher on another node.
const REMOTE: Token = Token { index: u32::MAX, generation: 0 };

type Requester = Option<(u32, ReplyTo)>;

impl Publications {
    /// Whether a publication can be queued for the subscribers now.
    #[inline]
    fn has_due(&self, engine: &Engine) -> bool {
        let is_next = |(number, _): (&u64, _)| Some(*number) == engine.next_message_number();
        !self.waiting.is_empty() || self.numbered.first_key_value().is_some_and(is_next)
    }

    /// Queues a publication. False if it is dropped.
    fn push(&mut self, requester: Requester, publication: Publication) -> bool {
        if let Some(number) = publication.number {
            let former = self.numbered.insert(number, (requester, publication));
            assert!(former.is_none(), "a number is taken once");
            return true;
        }
        let has_capacity =
            self.waiting.len() < PUBLICATIONS_MAX && self.bytes < PUBLICATION_BYTES_MAX;
        let is_kept = has_capacity || requester.is_some();
        if is_kept {
            self.bytes += publication.bytes();
            self.waiting.push_back((requester, publication));
        }
        is_kept
    }

    fn pop(&mut self) -> Option<(Requester, Publication)> {
        self.waiting.pop_front().inspect(|(_, publication)| self.bytes -= publication.bytes())
    }

    fn pop_numbered(&mut self, engine: &Engine) -> Option<(Requester, Publication)> {
        let next = self.numbered.remove(&engine.next_message_number()?);
        next.inspect(|_| engine.record_queued_message())
    }

    /// Queues messages that other cores have published, and writes what waits for this core's
    /// subscribers to their outputs. True if there is more to do.
    #[inline]
    pub(crate) fn deliver_messages(
        &mut self,
        cx: &mut CoreContext<'_>,
        changes: &mut KeyChanges,
        sentinel: &mut SentinelEvents,
        mesh: &mut Mesh,
    ) -> bool {
        for (publication, ticket) in cx.engine.take_publications() {
            self.spread(cx.engine, publication, ticket, mesh);
        }
        if cx.engine.pubsub().is_idle() && !self.has_due(cx.engine) && changes.is_empty() {
            return false;
        }
        if cx.engine.pubsub_mut().take_sentinel_subscription() {
            sentinel.on_subscription(cx);
        }
        self.carry_messages(cx, changes, mesh)
    }

    /// Hands a message from another node to all cores that may have subscribers.
    fn spread(
        &mut self,
        engine: &mut Engine,
        publication: Publication,
        ticket: Option<PeerTicket>,
        mesh: &mut Mesh,
    ) {
        let (slot, here) = (slot_of(publication.channel()), engine.config().core);
        let ticket = ticket.filter(|_| self.counts.len() < PUBLICATIONS_MAX);
        let count = ticket
            .map(|ticket| self.counts.insert(RemoteCount { ticket, waiting: 1, receivers: 0 }));
        let to = count.map(|key| ReplyTo { token: REMOTE, sequence: key as u32 });
        for core in (0..engine.config().core_count).filter(|core| *core != here) {
            if mesh.may_subscribe(core, slot) {
                count.into_iter().for_each(|key| self.counts[key].waiting += 1);
                mesh.publish_to(core, to, publication.clone());
            }
        }
        self.receive(engine, to.map(|to| (here, to)), publication);
    }

    /// Adds a core's subscriber count to the reply of a `PUBLISH`.
    pub(crate) fn count_receivers(
        &mut self,
        cx: &mut CoreContext<'_>,
        to: ReplyTo,
        receivers: u32,
    ) {
        if to.token != REMOTE {
            let count = encoded(|data| data.integer(receivers.into()));
            return cx.complete(to, &Response::Data(EncodedResp(&count)));
        }
        let count = &mut self.counts[to.sequence as usize];
        (count.receivers, count.waiting) = (count.receivers + receivers, count.waiting - 1);
        if count.waiting == 0 {
            self.counted.push(self.counts.remove(to.sequence as usize));
        }
    }

    /// Sends the complete subscriber counts to the nodes that wait for them.
    pub(crate) fn send_counts(&mut self, cx: &mut CoreContext<'_>, links: &mut LinkTable) {
        for RemoteCount { ticket, receivers, .. } in self.counted.drain(..) {
            cx.engine.coordinate(cx.now, links, |it, turn| {
                it.report_receivers(ticket, receivers, turn.effects)
            });
        }
    }

    /// Queues a publication for the subscribers here, or drops it if too many are queued.
    pub(crate) fn receive(
        &mut self,
        engine: &mut Engine,
        requester: Requester,
        publication: Publication,
    ) {
        if !self.push(requester, publication) {
            engine.pubsub_mut().counters.messages_dropped += 1;
        }
    }

    #[cold]
    fn carry_messages(
        &mut self,
        cx: &mut CoreContext<'_>,
        changes: &mut KeyChanges,
        mesh: &mut Mesh,
    ) -> bool {
        // Publish the interest before a subscription is confirmed.
        record_interests(cx.engine, mesh);
        let mut queued = 0;
        while queued < QUEUED_PER_TURN
            && let Some((requester, publication)) =
                self.pop_numbered(cx.engine).or_else(|| self.pop())
        {
            let Publication { kind, .. } = publication;
            let (channel, message) = (publication.channel(), publication.message());
            let receivers = cx.engine.pubsub_mut().publish(kind, channel, message);
            queued += 1 + receivers + MESSAGES_PER_REQUEST * cx.engine.pubsub().pattern_requests();
            match requester {
                Some((from, to)) if from == cx.engine.config().core => {
                    self.count_receivers(cx, to, receivers);
                }
                Some((from, to)) => mesh.report_receivers(from, to, receivers),
                None => {}
            }
        }
        changes.notify_keys(cx, QUEUED_PER_TURN.saturating_sub(queued), mesh);
        cx.engine.pubsub_mut().bound_waiting();
        let (mut deliveries, mut bytes) = (0, 0);
        while deliveries < DELIVERIES_PER_TURN
            && bytes < DELIVERED_BYTES
            && let Some(index) = cx.engine.pubsub_mut().next_due()
        {
            deliveries += 1;
            bytes += deliver(cx.engine, cx.clients, index);
        }
        send_redirected(cx.engine, cx.clients, mesh);
        while let Some(index) = cx.engine.pubsub_mut().next_ended() {
            cx.clients.abort(index);
            let line = format_args!("disconnected a subscriber that read its messages too slowly");
            cx.node.log(Level::Warn, LogKind::Subscriber, index, line);
        }
        let more = cx.engine.pubsub_mut().maintain();
        more || cx.engine.pubsub().has_due() || self.has_due(cx.engine) || !changes.is_empty()
    }
}

/// Retries the publishers that wait for capacity on a link.
pub(crate) fn release_publishers(cx: &mut CoreContext<'_>) {
    for index in cx.engine.take_held_publishers() {
        if let Some(connection) = cx.clients.get_mut(index) {
            // The publisher was waiting for the server, so it is not idle.
            connection.last_active = cx.now;
            cx.clients.wake(index);
        }
    }
}

/// Writes a connection's queued messages to its output, as far as they fit. Returns the bytes
/// written.
fn deliver(engine: &mut Engine, clients: &mut Clients, index: u32) -> usize {
    // A closing connection must be able to finish its output.
    if clients.at(index).life != Life::Open {
        return 0;
    }
    let connection = clients.writable(index);
    let before = connection.out.bytes_to_send();
    let is_blocked = connection.lists.contains(List::Blocked);
    engine.deliver_pushes(&mut connection.session, is_blocked, &mut connection.out);
    let bytes = connection.out.bytes_to_send() - before;
    clients.mark_dirty(index);
    bytes
}

/// Delivers more of a connection's queued messages, after a send or a reply has freed capacity.
#[inline]
pub(crate) fn deliver_rest(engine: &mut Engine, clients: &mut Clients, index: u32) {
    if clients.table().get(index).is_some_and(|connection| connection.session.has_messages) {
        deliver(engine, clients, index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_types::channel::ChannelKind;

    #[test]
    fn what_other_nodes_publish_waits_only_up_to_a_number_of_bytes() {
        let long = Publication::new(ChannelKind::Channel, b"", &vec![0; 1 << 20]);
        let mut publications = Publications::default();
        let kept = (0..100).filter(|_| publications.push(None, long.clone())).count();
        assert_eq!(kept, PUBLICATION_BYTES_MAX >> 20);
        assert!(publications.pop().is_some() && publications.push(None, long));
    }
}
