//! The mesh: the queues that carry requests to the core that owns a key, and responses back, in
//! batches.
//!
//! A core collects messages for each other core in a buffer and passes the whole buffer once per
//! turn (event-loop iteration). So each message is written once and read in place, and the cost of
//! atomics and cache line transfers is paid per turn. Buffers are returned and reused. Rejected
//! alternative: a byte ring, which copies each message twice more, and needs a special case for
//! messages larger than the ring.
//!
//! Requests and responses travel separately, so that two cores full of requests for each other can
//! still respond. Responses are always accepted; a request is accepted only if there is capacity
//! for its response.
//!
//! The requests of a turn take a ticket of each shard, and a shard serves its lanes in the order of
//! those tickets ([`Sequencer`]). A core also has lanes to itself, for requests that must keep
//! their place in that order.
//!
//! A turn visits only the cores that it has messages for or from, so its cost does not grow with
//! the number of cores.
//!
//! A core that publishes to a core of a sleeping thread wakes that thread with a message between
//! their io_urings, which is submitted with the turn's sends and costs no extra system call; a
//! running thread is never disturbed. The control executor (the thread for the admin port and
//! gossip) exchanges messages too, but has no such io_uring: it signals the thread's *doorbell*, an
//! eventfd that its io_uring watches, and is woken by a doorbell of its own.

use std::collections::VecDeque;
use std::os::fd::RawFd;
use std::sync::Arc;

use super::core_message::{CoreMessage, ReplyTo};
use ringlane_engine::Sequencer;
use ringlane_io::{CoreSet, Host, SharedCoreSet};
use ringlane_metrics::latency::LatencyHistogram;
use ringlane_pubsub::{ChangedKey, ChangedKeys};
use ringlane_types::channel::Publication;
use ringlane_types::codec;
use ringlane_types::request::{Consistency, Request, Response};

mod deprecated;
mod lane;
mod message_lane;
mod serving;

use lane::{Head, Receiver, RequestReceiver, RequestSender, Sender, lane, request_lane};
pub use message_lane::MessageLane;
use ringlane_pubsub::Interests;
use serving::DueTickets;

/// One core's ends of the queues between cores.
pub struct Mesh {
    /// Bytes collected for one core beyond which connections are held back.
    staged_bytes_max: usize,
    peers: Vec<Option<Peer>>,
    /// For messages to each other core, and last to the control executor.
    lanes: Vec<Option<MessageLane>>,
    host: Host,
    /// For each core, the cores that have published to it since it last checked.
    senders: Arc<[SharedCoreSet]>,
    /// The cores whose lanes to this one may hold messages.
    incoming: CoreSet,
    /// The cores for which messages may be collected.
    outgoing: CoreSet,
    pub(crate) sequencer: Sequencer,
    /// The cores whose collected requests have no ticket yet.
    unticketed: CoreSet,
    /// Whether the order among those requests matters.
    are_ordered: bool,
    due: DueTickets,
    pub(crate) interests: Arc<Interests>,
    /// Whether keyspace notifications are enabled in this turn.
    reports_events: bool,
    sleepers: Vec<RawFd>,
    /// How often this core has published messages to another core.
    pub(crate) batches_sent: u64,
    full: bool,
    /// Remaining byte budgets of this turn, which ends with [`Mesh::publish`]: for serving other
    /// cores, and for accepting their responses.
    serve_bytes_left: usize,
    take_bytes_left: usize,
    core: u32,
    /// Messages of this core to itself.
    own: VecDeque<CoreMessage>,
}

struct Peer {
    requests_out: RequestSender,
    replies_out: Sender,
    requests_in: RequestReceiver,
    replies_in: Receiver,
}

impl Peer {
    #[inline]
    fn has_arrivals(&self) -> bool {
        !self.requests_in.tickets.is_empty() || self.replies_in.has_more()
    }
}

/// Builds the meshes of all cores, and the control executor's lanes to them, in core order.
/// `ring_bytes` limits the bytes that each lane collects, and has in transit.
pub fn build(core_count: usize, ring_bytes: usize, host: &Host) -> (Vec<Mesh>, Vec<MessageLane>) {
    let interests = Arc::new(Interests::new(core_count));
    let senders: Arc<[_]> = (0..core_count).map(|_| SharedCoreSet::default()).collect();
    let sequencer = Sequencer::new(core_count);
    let mut meshes: Vec<Mesh> = (0..core_count)
        .map(|core| Mesh {
            staged_bytes_max: ring_bytes,
            peers: (0..core_count).map(|_| None).collect(),
            lanes: (0..=core_count).map(|_| None).collect(),
            host: host.clone(),
            senders: senders.clone(),
            incoming: CoreSet::default(),
            outgoing: CoreSet::default(),
            sequencer: sequencer.clone(),
            unticketed: CoreSet::default(),
            are_ordered: false,
            due: DueTickets::default(),
            interests: interests.clone(),
            reports_events: false,
            sleepers: Vec::new(),
            batches_sent: 0,
            full: false,
            serve_bytes_left: TURN_BYTES,
            take_bytes_left: TURN_BYTES,
            core: core as u32,
            own: VecDeque::new(),
        })
        .collect();
    for one in 0..core_count {
        let (requests_out, requests_in) = request_lane(ring_bytes, host);
        let (replies_out, replies_in) = lane(ring_bytes, host);
        meshes[one].peers[one] = Some(Peer { requests_out, replies_out, requests_in, replies_in });
        for other in one + 1..core_count {
            let (requests_there, requests_there_in) = request_lane(ring_bytes, host);
            let (requests_back, requests_back_in) = request_lane(ring_bytes, host);
            let (replies_there, replies_there_in) = lane(ring_bytes, host);
            let (replies_back, replies_back_in) = lane(ring_bytes, host);
            let (near, far) = MessageLane::pair_among(core_count);
            meshes[one].lanes[other] = Some(near);
            meshes[other].lanes[one] = Some(far);
            meshes[one].peers[other] = Some(Peer {
                requests_out: requests_there,
                replies_out: replies_there,
                requests_in: requests_back_in,
                replies_in: replies_back_in,
            });
            meshes[other].peers[one] = Some(Peer {
                requests_out: requests_back,
                replies_out: replies_back,
                requests_in: requests_there_in,
                replies_in: replies_there_in,
            });
        }
    }
    let of_control = meshes.iter_mut().map(|mesh| {
        let (near, far) = MessageLane::pair();
        mesh.lanes[core_count] = Some(near);
        far
    });
    let of_control = of_control.collect();
    (meshes, of_control)
}

/// Maximum bytes of requests and responses that a turn serves for other cores, and of responses
/// that it accepts: copying them takes a good part of a millisecond. The rest waits for the next
/// turn.
const TURN_BYTES: usize = 256 << 10;
/// A response counts as at least this many bytes: handling it takes as long as copying this many.
const REPLY_BYTES_MIN: usize = 128;

impl Mesh {
    /// Number of cores.
    pub fn core_count(&self) -> usize {
        self.peers.len()
    }

    /// The lanes to `core`, for collecting a message.
    #[inline]
    fn peer(&mut self, core: u32) -> &mut Peer {
        self.outgoing.insert(core as usize);
        self.peers[core as usize].as_mut().expect("all cores are connected")
    }

    /// Keeps all responses until [`Mesh::publish`], so that none leaves before its write is logged.
    pub(crate) fn hold_replies(&mut self) {
        self.peers.iter_mut().flatten().for_each(|peer| peer.replies_out.is_eager = false);
    }

    /// The cores whose messages may wait here.
    #[inline]
    fn poll_senders(&mut self) -> CoreSet {
        let mut senders = self.senders[self.core as usize].take();
        // A core's notification to itself has no message, and is used up by this exchange.
        senders.remove(self.core as usize);
        self.incoming |= &senders;
        self.incoming.clone()
    }

    /// Collects a request for the core that owns its key.
    #[inline]
    pub fn request(
        &mut self,
        core: u32,
        to: ReplyTo,
        consistency: Consistency,
        request: &Request<'_>,
    ) {
        let bytes = codec::encoded_request_bytes(request);
        let head = Head { to, consistency };
        self.stage_request(core, head, bytes, |place| codec::encode_request(request, place));
    }

    /// Collects a transaction's claim on keys of `core`.
    pub(crate) fn claim(&mut self, core: u32, claim: &[u8]) {
        let nobody = ReplyTo::of(&Default::default());
        let head = Head { to: nobody, consistency: Consistency::default() };
        self.stage_request(core, head, claim.len(), |place| place.copy_from_slice(claim));
        self.require_order();
    }

    #[inline]
    fn stage_request(
        &mut self,
        core: u32,
        head: Head,
        bytes: usize,
        encode: impl FnOnce(&mut [u8]),
    ) {
        self.unticketed.insert(core as usize);
        let peer = self.peers[core as usize].as_mut().expect("all cores are connected");
        peer.requests_out.stage(head, bytes, encode);
        self.full |= peer.requests_out.messages.staged_bytes() > self.staged_bytes_max;
    }

    /// See [`Outbox::require_order`](ringlane_engine::Outbox::require_order).
    #[inline]
    pub(crate) fn require_order(&mut self) {
        self.are_ordered = true;
    }

    /// The mesh index of the control executor.
    pub fn control(&self) -> u32 {
        self.peers.len() as u32
    }

    /// Collects a message for core `to`, which may be this one, or for the control executor.
    pub fn send(&mut self, to: u32, message: CoreMessage) {
        self.waiting_messages(to).push_back(message);
    }

    /// The mutable queue of unsent messages for core `to`.
    pub(super) fn waiting_messages(&mut self, to: u32) -> &mut VecDeque<CoreMessage> {
        if to != self.core && to != self.control() {
            self.outgoing.insert(to as usize);
        }
        match &mut self.lanes[to as usize] {
            Some(lane) => lane.waiting(),
            None => &mut self.own,
        }
    }

    /// Records whether this core wants the messages of a channel slot.
    pub fn record_interest(&self, slot: usize, is_wanted: bool) {
        self.interests.set(self.core, slot, is_wanted);
    }

    /// Whether core `core` may have subscribers to a channel of this slot.
    #[inline]
    pub fn may_subscribe(&self, core: u32, slot: usize) -> bool {
        self.interests.of(core).wants(slot)
    }

    /// Whether core `core` has clients that are notified of key changes. Subscribers count only if
    /// `events` are enabled.
    pub fn wants_changes(&self, core: u32, events: bool) -> bool {
        self.interests.of(core).wants_changes(events)
    }

    /// Whether any core has clients that are notified of key changes.
    #[inline]
    pub fn want_changes(&self, events: bool) -> bool {
        self.interests.want_changes(events)
    }

    /// Whether keyspace notifications are enabled in this turn.
    #[inline]
    pub(crate) fn reports_events(&self) -> bool {
        self.reports_events
    }

    #[inline]
    pub(crate) fn set_reports_events(&mut self, is_enabled: bool) {
        self.reports_events = is_enabled;
    }

    /// Whether some core cannot keep up with its keyspace notifications.
    pub fn is_behind(&self) -> bool {
        self.interests.is_any_behind()
    }

    /// Moves the sampled queue latencies of buffers from other cores to `times`.
    pub fn take_queue_times(&mut self, times: &mut LatencyHistogram) {
        for peer in self.peers.iter_mut().flatten() {
            times.take_from(&mut peer.requests_in.messages.queue_times);
            times.take_from(&mut peer.replies_in.queue_times);
        }
    }

    /// Whether connections should be held back until some core has accepted requests.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.full
    }

    /// Publishes the messages collected since the last call; [`Mesh::next_sleeper`] lists the cores
    /// to wake. Returns whether some messages remain because a queue was full.
    pub fn publish(&mut self) -> bool {
        let mut behind = false;
        self.full = false;
        self.serve_bytes_left = TURN_BYTES;
        self.take_bytes_left = TURN_BYTES;
        // A lane from which messages were taken may owe its sender a notification.
        let mut cores = std::mem::take(&mut self.outgoing);
        cores |= &self.incoming;
        if !self.unticketed.is_empty() {
            cores |= &self.unticketed;
            self.take_tickets();
        }
        for core in cores {
            let peer = self.peers[core].as_mut().expect("all cores are connected");
            let mut lane = self.lanes[core].as_mut();
            let mut published = peer.requests_out.publish();
            published |= peer.replies_out.publish();
            published |= lane.as_mut().is_some_and(|lane| lane.publish());
            if core == self.core as usize {
                self.incoming.insert(core);
            } else if published {
                self.batches_sent += 1;
                if self.senders[core].insert(self.core as usize) {
                    self.sleepers.extend(self.host.notify(core));
                }
            }
            if peer.requests_out.is_behind()
                || peer.replies_out.staged_bytes() > 0
                || lane.as_ref().is_some_and(|lane| lane.is_behind())
            {
                behind = true;
                self.outgoing.insert(core);
            }
            if !peer.has_arrivals() && !lane.is_some_and(|lane| lane.has_arrivals()) {
                self.incoming.remove(core);
            }
            self.full |= peer.requests_out.messages.staged_bytes() > self.staged_bytes_max;
        }
        // Messages that do not fit wait without keeping this core awake: the control executor
        // signals when it has consumed some.
        if self.control_lane().publish() {
            self.host.wake(self.peers.len());
        }
        behind
    }

    /// Gives `core`, which may be this one, an exchange for something outside the mesh.
    pub(crate) fn notify(&mut self, core: u32) {
        if self.senders[core as usize].insert(self.core as usize) {
            self.sleepers.extend(self.host.notify(core as usize));
        }
    }

    /// Gives the collected requests their place in the node's order.
    fn take_tickets(&mut self) {
        let Self { sequencer, unticketed, are_ordered, peers, .. } = self;
        sequencer.issue(std::mem::take(unticketed), std::mem::take(are_ordered), |core, number| {
            let peer = peers[core].as_mut().expect("all cores are connected");
            peer.requests_out.attach_ticket(number);
        });
    }

    /// The net ring of a core that was asleep when something was published for it, to wake it by a
    /// message.
    pub fn next_sleeper(&mut self) -> Option<RawFd> {
        self.sleepers.pop()
    }

    /// Whether messages of other cores wait here.
    #[inline]
    pub fn has_arrivals(&self) -> bool {
        let has_sent = |core: usize| {
            self.peers[core].as_ref().is_some_and(Peer::has_arrivals)
                || self.lanes[core].as_ref().is_some_and(MessageLane::has_arrivals)
        };
        !self.senders[self.core as usize].is_empty()
            || self.incoming.clone().any(has_sent)
            || self.lanes.last().into_iter().flatten().any(MessageLane::has_arrivals)
            || self.has_own()
    }

    /// Whether messages for other cores, or for this one, have been collected.
    #[inline]
    pub(crate) fn has_collected(&self) -> bool {
        !self.outgoing.is_empty() || !self.unticketed.is_empty() || !self.own.is_empty()
    }

    /// Whether this core has collected requests for itself.
    #[inline]
    pub(crate) fn has_collected_own(&self) -> bool {
        self.unticketed.contains(self.core as usize)
    }

    /// Whether there is work of which no other core notifies this one: its messages to itself, and
    /// requests that are due.
    #[inline]
    pub(crate) fn has_own(&self) -> bool {
        !self.own.is_empty()
            || self.due.has_next() && !self.due.is_blocked
            || self.incoming.contains(self.core as usize)
    }

    /// Queues a response for a core whose request did not complete at once.
    pub fn reply(&mut self, core: u32, to: ReplyTo, response: &Response<'_>) {
        stage(&mut self.peer(core).replies_out, to, response);
    }

    /// Delivers the responses from other cores, up to the turn's limit. Returns their number.
    pub fn replies(&mut self, mut take: impl FnMut(ReplyTo, &Response<'_>)) -> usize {
        let mut taken = 0;
        for core in self.poll_senders() {
            let left = &mut self.take_bytes_left;
            let Some(peer) = &mut self.peers[core] else { continue };
            while *left > 0 && peer.replies_in.take() {
                let mut messages = peer.replies_in.messages();
                let bytes = messages.0.len();
                while *left > 0
                    && let Some((head, body)) = messages.next()
                {
                    taken += 1;
                    *left = left.saturating_sub(body.len().max(REPLY_BYTES_MIN));
                    match &codec::decode_response(body) {
                        Ok(response) => take(head.to, response),
                        Err(error) => panic!("cores of one process encode alike: {error:?}"),
                    }
                }
                let handled_bytes = bytes - messages.0.len();
                peer.replies_in.advance(handled_bytes);
            }
        }
        taken
    }

    /// Delivers one message of a core, with the core it came from.
    pub fn next_message(&mut self) -> Option<(u32, CoreMessage)> {
        if let Some(message) = self.own.pop_front() {
            return Some((self.core, message));
        }
        self.poll_senders().find_map(|core| Some((core as u32, self.lanes[core].as_mut()?.take()?)))
    }

    /// Delivers one message of the control executor.
    #[inline]
    pub fn next_control_message(&mut self) -> Option<CoreMessage> {
        self.control_lane().take()
    }

    fn control_lane(&mut self) -> &mut MessageLane {
        let lane = self.lanes.last_mut().expect("one for each executor");
        lane.as_mut().expect("the control executor is no core")
    }

    /// Sends a message to the subscribers of core `core`, which reports their number to `to`.
    pub fn publish_to(&mut self, core: u32, to: Option<ReplyTo>, publication: Publication) {
        let staged = self.waiting_messages(core);
        match staged.back_mut() {
            Some(CoreMessage::Publications(publications)) => publications.push((to, publication)),
            _ => staged.push_back(CoreMessage::Publications(vec![(to, publication)])),
        }
    }

    /// Notifies the clients of core `core` of a change. Too many changes collapse into "all keys
    /// have changed", unless that core has subscribers, which must receive every change.
    pub fn notify_change(&mut self, core: u32, changed: &ChangedKey<'_>) {
        let has_listeners = self.interests.of(core).has_listeners();
        let staged = self.waiting_messages(core);
        match staged.back_mut() {
            Some(CoreMessage::Changes(keys))
                if !has_listeners
                    || keys.number().is_none() && keys.has_capacity(changed.key.bytes) =>
            {
                keys.push(changed);
            }
            _ => {
                let mut keys = ChangedKeys::default();
                keys.push(changed);
                staged.push_back(CoreMessage::Changes(keys));
            }
        }
    }

    /// Numbers the latest lists of changes for those of the `cores` that have subscribers. Each
    /// announces the lists of all cores in the order of their numbers.
    pub(crate) fn number_changes(&mut self, cores: &[u32]) {
        if !self.interests.have_listeners() {
            return;
        }
        let (interests, mut numbering) = (self.interests.clone(), None);
        for &core in cores.iter().filter(|core| interests.of(**core).has_listeners()) {
            let latest = self.waiting_messages(core).iter_mut().rev().map_while(|it| match it {
                CoreMessage::Changes(keys) if keys.number().is_none() => Some(keys),
                _ => None,
            });
            for keys in Vec::from_iter(latest).into_iter().rev() {
                numbering.get_or_insert_with(|| interests.begin_numbering());
                keys.set_number(interests.next_list(core));
            }
        }
    }

    /// Notifies the clients of core `core` that any key may have changed.
    pub fn notify_all_changed(&mut self, core: u32) {
        let mut keys = ChangedKeys::default();
        keys.push_all();
        self.waiting_messages(core).push_back(CoreMessage::Changes(keys));
    }

    /// Reports to a connection of core `core` how many subscribers its message has reached here.
    pub fn report_receivers(&mut self, core: u32, to: ReplyTo, receivers: u32) {
        let staged = self.waiting_messages(core);
        match staged.back_mut() {
            Some(CoreMessage::Receivers(counts)) => counts.push((to, receivers)),
            _ => staged.push_back(CoreMessage::Receivers(vec![(to, receivers)])),
        }
    }
}

/// Queues a response and returns its length in bytes.
#[inline]
fn stage(replies_out: &mut Sender, to: ReplyTo, response: &Response<'_>) -> usize {
    let bytes = codec::encoded_response_bytes(response);
    let head = Head { to, consistency: Consistency::default() };
    replies_out.stage(head, bytes, |place| codec::encode_response(response, place));
    bytes
}

#[cfg(test)]
mod tests {

    use ringlane_testing::network::MemoryNet;

    use super::*;

    #[test]
    fn a_core_that_notifies_itself_gets_one_exchange() {
        let host = MemoryNet::new(1).host_with(2, Arc::default(), Arc::default());
        let (mut meshes, _lanes) = build(2, 4096, &host);
        meshes[0].notify(0);
        assert!(meshes[0].has_arrivals());
        assert!(meshes[0].next_message().is_none());
        assert!(!meshes[0].has_arrivals());
    }
}
