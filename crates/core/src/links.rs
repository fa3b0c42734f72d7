//! A core's links: TCP connections to the cores of other nodes, on the same back end as its
//! clients.
//!
//! The messages of one event-loop iteration for a peer are collected in one buffer and sent as one
//! frame; the next frame is collected while that send is in flight. Long messages are sent in
//! pieces alongside, as scheduled by [`flow`](ringlane_cluster::flow). Frames that arrive whole in
//! a receive buffer are decoded in place; others are reassembled first. After warm-up, short
//! messages cause no allocation: two buffers are swapped.
//!
//! The bytes queued for a peer are bounded. At the limit the link accepts no requests, and the
//! caller holds them until [`LinkTable::next_nonfull`] returns the peer. A failed link is reported
//! and dropped; the thread that dials peers re-establishes it.

use std::collections::{HashMap, VecDeque};
use std::mem;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};

use crate::connection::held_sends::HeldSends;
use crate::node::clock::Clock;
use ringlane_cluster::flow::{Arrivals, Class, Gathering, Sending};
use ringlane_cluster::frame::Opener;
use ringlane_cluster::handshake::LinkSession;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_cluster_types::link::{LinkEvent, Peer, PeerBuffer};
use ringlane_io::{
    Host, IoEvent, IoQueue, IoRequest, ReceiveEnd, SendBuffer, SendOutcome, Token, loans,
};
use ringlane_metrics::latency::LatencyHistogram;
use ringlane_metrics::stats::LinkCounters;

mod arriving;
mod holding;
mod peer_outbox;
#[cfg(test)]
mod tests;

/// Token slots from this one on are links, those below are clients.
const LINKS_FROM: u32 = ringlane_config::CONNECTION_SLOTS;
const _: () = assert!(LINKS_FROM < ringlane_io::SLOTS_MAX, "tokens name links, too");
/// Capacity that an idle link's buffers may retain.
const BYTES_KEPT: usize = 64 << 10;
/// One of this many sends of a link is timed, since that takes two readings of the clock.
const TIMED_EVERY: u32 = 32;

/// The owner and the bounds of a core's links.
#[derive(Clone, Copy, Debug)]
pub(super) struct LinkSettings {
    /// The core that has the links.
    pub core: u32,
    /// Maximum bytes queued or in flight to one peer, separately for short requests, long requests
    /// and long responses.
    pub queue_bytes_max: usize,
    /// Longest accepted message; the start of a longer one closes the link.
    pub message_bytes_max: usize,
    /// Maximum bytes of long messages queued on all links together, plus one message per link. The
    /// same limit applies to incoming long messages, besides those that need no credit.
    pub bytes_max: usize,
}

/// A connection after a successful handshake.
#[derive(Debug)]
pub struct NewLink {
    /// The connection.
    pub socket: OwnedFd,
    /// The result of the handshake.
    pub session: Box<LinkSession>,
    /// The serial number of the dial that created the link; 0 if the peer dialled.
    pub serial: u64,
}

/// A lost link, for the dialler.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LostLink {
    /// The link's peer.
    pub peer: Peer,
    /// The serial number of the dial that created the link; 0 if the peer dialled.
    pub serial: u64,
}

/// The links of one core.
#[derive(Debug)]
pub(super) struct LinkTable {
    settings: LinkSettings,
    /// For uses where the turn's cached time is not precise enough.
    clock: Clock,
    host: Host,
    slots: Vec<Slot>,
    free: Vec<u32>,
    by_peer: HashMap<Peer, u32, ahash::RandomState>,
    /// The peer requested last, since the next message is often for the same one. Also in
    /// `by_peer`.
    last: Option<(Peer, u32)>,
    /// Links with work at the end of the turn.
    due: Vec<u32>,
    /// Bytes of long messages queued on all links.
    long_bytes: usize,
    arrivals: Arrivals<u32>,
    events: VecDeque<LinkEvent>,
    /// Links that have refused a caller because they were full.
    refused: Vec<u32>,
    /// Peers that have capacity again.
    nonfull: VecDeque<Peer>,
    lost: Vec<LostLink>,
    /// Peers that sent forged, replayed or oversized frames, to be reported.
    bad: Vec<Peer>,
    /// Where a frame is decrypted.
    scratch: Vec<u8>,
    counters: LinkCounters,
    /// How long the timed sends have taken, with their wait for earlier ones.
    queue_times: LatencyHistogram,
    held: HeldSends,
    /// No receive is armed.
    is_paused: bool,
}

#[derive(Debug, Default)]
struct Slot {
    generation: u32,
    link: Option<Box<Link>>,
}

#[derive(Debug)]
struct Link {
    socket: OwnedFd,
    peer: Peer,
    boot: Boot,
    serial: u64,
    opener: Opener,
    sending: Sending,
    gathering: Gathering,
    /// This link's share of [`LinkTable::long_bytes`].
    long_bytes: usize,
    /// An incomplete frame.
    gathered: Vec<u8>,
    /// A caller was refused because the link was full.
    refused: bool,
    receiving: bool,
    in_flight: bool,
    broken: bool,
    /// Listed in `due`.
    due: bool,
    /// Sends that have begun; wraps.
    sends: u32,
    /// The number of the timed send, and the end of the first turn that queued data for it.
    timed: Option<(u32, u32)>,
}

impl LinkTable {
    /// Creates an empty set of links.
    pub(super) fn new(settings: LinkSettings, clock: Clock, host: Host) -> Self {
        let hasher = ahash::RandomState::with_seeds(host.random(), 0, 0, 0);
        Self {
            host,
            clock,
            settings,
            slots: Vec::new(),
            free: Vec::new(),
            by_peer: HashMap::with_hasher(hasher),
            last: None,
            due: Vec::new(),
            long_bytes: 0,
            arrivals: Arrivals::new(settings.bytes_max),
            events: VecDeque::new(),
            refused: Vec::new(),
            nonfull: VecDeque::new(),
            lost: Vec::new(),
            bad: Vec::new(),
            scratch: Vec::new(),
            counters: LinkCounters::default(),
            queue_times: LatencyHistogram::default(),
            held: HeldSends::default(),
            is_paused: false,
        }
    }

    /// Whether `event` belongs to a link rather than a client.
    #[inline]
    pub(super) fn own(event: &IoEvent<'_>) -> bool {
        event.token().is_some_and(|token| token.index >= LINKS_FROM)
    }

    /// Adds a link. It replaces the one to the same peer, unless that reaches a later boot.
    pub(super) fn add(&mut self, new: NewLink) {
        let NewLink { socket, session, serial } = new;
        let (peer, facts) = (session.peer, session.facts);
        if let Some(&index) = self.by_peer.get(&peer) {
            if self.link(index).boot > facts.boot {
                self.lost.push(LostLink { peer, serial });
                return self.host.close(socket, b"");
            }
            self.end(index);
        }
        let index = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot::default());
            self.slots.len() as u32 - 1
        });
        let slot = &mut self.slots[index as usize];
        slot.generation = Token::next_generation(slot.generation, self.settings.core);
        slot.link = Some(Box::new(Link {
            socket,
            peer,
            boot: facts.boot,
            serial,
            opener: session.opener,
            sending: Sending::new(
                session.sealer,
                self.settings.queue_bytes_max,
                session.frame_bytes_max as usize,
            ),
            gathering: Gathering::new(self.settings.message_bytes_max),
            long_bytes: 0,
            gathered: Vec::new(),
            refused: false,
            receiving: false,
            in_flight: false,
            broken: false,
            due: false,
            sends: 0,
            timed: None,
        }));
        self.by_peer.insert(peer, index);
        self.events.push_back(LinkEvent::Up { peer, facts });
        self.counters.made += 1;
        self.counters.up += 1;
        self.list(index);
    }

    /// Closes all links to `node` with boot `boot` or an earlier one.
    pub(super) fn end_node(&mut self, node: NodeKey, boot: Boot) {
        let of_node = self.by_peer.iter().filter(|(peer, _)| peer.node == node);
        let indices: Vec<u32> = of_node.map(|(_, &index)| index).collect();
        for index in indices {
            if self.link(index).boot <= boot {
                self.end(index);
            }
        }
    }

    /// Closes the link to `peer`, if there is one.
    pub(super) fn end_peer(&mut self, peer: Peer) {
        self.find(peer).into_iter().for_each(|index| self.end(index));
    }

    /// Closes every link; the dialler re-establishes those still needed.
    pub(super) fn end_all(&mut self) {
        let indices: Vec<u32> = self.by_peer.values().copied().collect();
        indices.into_iter().for_each(|index| self.end(index));
    }

    /// The next link event, oldest first. Call it before handling frames of the next turn.
    pub(super) fn next_event(&mut self) -> Option<LinkEvent> {
        self.events.pop_front()
    }

    /// Whether there are link events.
    pub(super) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Takes the lost links, for the dialler.
    pub(super) fn take_lost(&mut self) -> impl Iterator<Item = LostLink> {
        self.lost.drain(..)
    }

    /// Takes the peers whose links were closed because of a forged, replayed or oversized frame.
    pub(super) fn take_bad(&mut self) -> impl Iterator<Item = Peer> {
        self.bad.drain(..)
    }

    /// Moves the sampled send queue latencies of frames to `times`.
    pub(super) fn take_queue_times(&mut self, times: &mut LatencyHistogram) {
        times.take_from(&mut self.queue_times);
    }

    /// The counters so far.
    pub(super) fn counters(&self) -> LinkCounters {
        self.counters
    }

    /// The buffer that collects messages for `peer`; they leave at the end of the turn. `None`
    /// without a link.
    #[inline]
    pub(super) fn buffer_for(&mut self, peer: Peer) -> Option<&mut Vec<u8>> {
        let index = self.find(peer)?;
        let link = self.slots[index as usize].link.as_deref_mut().expect("listed links exist");
        if !link.due {
            link.due = true;
            self.due.push(index);
        }
        Some(link.sending.capacity())
    }

    /// Like [`LinkTable::buffer_for`], for a request of about `bytes`, which must wait if too much
    /// is queued before it.
    #[inline]
    pub(super) fn request_buffer(
        &mut self,
        peer: Peer,
        class: Class,
        bytes: usize,
    ) -> PeerBuffer<'_> {
        let Some(index) = self.find(peer) else { return PeerBuffer::Unlinked };
        let left = self.bytes_left();
        let link = self.slots[index as usize].link.as_deref_mut().expect("listed links exist");
        if link.sending.is_full(class, bytes, left) {
            if !mem::replace(&mut link.refused, true) {
                self.refused.push(index);
            }
            self.counters.waited += 1;
            return PeerBuffer::Full;
        }
        if !link.due {
            link.due = true;
            self.due.push(index);
        }
        PeerBuffer::Open(link.sending.capacity())
    }

    /// Whether a long response to `peer` can be built now. If not, [`LinkTable::next_nonfull`] will
    /// return the peer later.
    pub(super) fn takes_long_reply(&mut self, peer: Peer) -> bool {
        // Without a link the response is lost and need not wait.
        let Some(index) = self.find(peer) else { return true };
        let left = self.bytes_left();
        let link = self.slots[index as usize].link.as_deref_mut().expect("listed links exist");
        let takes = !link.sending.is_full(Class::Reply, usize::MAX, left);
        if !takes && !mem::replace(&mut link.refused, true) {
            self.refused.push(index);
        }
        takes
    }

    /// Sets how many bytes of requests other nodes may now forward for this core to coordinate.
    pub(super) fn set_forward_capacity(&mut self, bytes: usize) {
        let refused = self.arrivals.refuses_forwards();
        self.arrivals.set_forward_capacity(bytes);
        if refused && bytes > 0 {
            let linked: Vec<u32> = self.by_peer.values().copied().collect();
            linked.into_iter().for_each(|index| self.give_credit(index, Class::Forward));
        }
    }

    /// Bytes of long messages that can still be queued.
    fn bytes_left(&self) -> usize {
        self.settings.bytes_max.saturating_sub(self.long_bytes)
    }

    /// Returns a peer whose link refused a caller and has capacity again.
    pub(super) fn next_nonfull(&mut self) -> Option<Peer> {
        self.nonfull.pop_front()
    }

    /// Whether `next_nonfull` would return a peer.
    pub(super) fn has_nonfull(&self) -> bool {
        !self.nonfull.is_empty()
    }

    /// Bytes queued for peers or partly received from them.
    pub(super) fn held_bytes(&self) -> usize {
        let links = self.slots.iter().filter_map(|slot| slot.link.as_deref());
        let held = |link: &Link| {
            link.sending.waiting_bytes() + link.gathering.held_bytes() + link.gathered.len()
        };
        links.map(held).sum()
    }

    #[inline]
    fn find(&mut self, peer: Peer) -> Option<u32> {
        let index = match self.last {
            Some((last, index)) if last == peer => index,
            _ => *self.by_peer.get(&peer)?,
        };
        self.last = Some((peer, index));
        Some(index)
    }

    /// Handles a link's completion. Passes each complete frame's messages to `deliver`, which
    /// may collect messages for any peer meanwhile.
    pub(super) fn handle(
        &mut self,
        event: IoEvent<'_>,
        io: &mut IoQueue,
        mut deliver: impl FnMut(&mut LinkTable, Peer, &[u8]),
    ) {
        match event {
            IoEvent::Received { token, bytes, is_last } => {
                if let Some(index) = self.index(token) {
                    self.counters.bytes_received += bytes.len() as u64;
                    if is_last {
                        self.link(index).receiving = false;
                        self.list(index);
                    }
                    if self.receive(index, bytes, &mut deliver).is_err() {
                        self.counters.bad_frames += 1;
                        let peer = self.link(index).peer;
                        self.bad.push(peer);
                        self.end(index);
                    }
                }
            }
            IoEvent::ReceiveEnded { token, end } => {
                let Some(index) = self.index(token) else { return };
                self.link(index).receiving = false;
                self.list(index);
                // The receive is rearmed at the end of the turn if buffers ran out, or when the
                // pause ends if it was cancelled.
                if !matches!(end, ReceiveEnd::NoBuffers | ReceiveEnd::Cancelled) {
                    self.end(index);
                }
            }
            IoEvent::Sent { token, output, outcome } => self.sent(token, output, outcome, io),
            _ => {}
        }
    }

    /// Ends the turn: sends collected messages, arms receives, closes lost links.
    pub(super) fn flush(&mut self, io: &mut IoQueue) {
        while let Some((index, class)) = self.arrivals.next_admitted() {
            self.link(index).gathering.admit(class, true);
            self.give_credit(index, class);
        }
        while let Some(index) = self.due.pop() {
            let slot = &mut self.slots[index as usize];
            let token = Token { index: LINKS_FROM + index, generation: slot.generation };
            let link = slot.link.as_deref_mut().expect("listed links exist");
            link.due = false;
            if link.broken {
                if !link.receiving && !link.in_flight {
                    self.host.close(slot.link.take().expect("the link is listed").socket, b"");
                    self.free.push(index);
                }
                continue;
            }
            if !link.receiving && !self.is_paused {
                link.receiving = true;
                io.push_back(IoRequest::Receive(link.socket.as_raw_fd(), token));
            }
            self.counters.too_long += link.sending.separate();
            if link.sends.is_multiple_of(TIMED_EVERY) && link.sending.has_work() {
                link.timed.get_or_insert_with(|| (link.sends + 1, self.clock.micros()));
            }
            if !link.in_flight && link.sending.has_work() {
                let buffer = link.sending.take();
                if !buffer.is_empty() {
                    link.in_flight = true;
                    link.sends = link.sends.wrapping_add(1);
                    let output = SendBuffer { buffer, ..SendBuffer::default() };
                    match self.held.until {
                        None => {
                            io.push_back(IoRequest::Send(link.socket.as_raw_fd(), token, output, 0))
                        }
                        Some(_) => self.held.push(token, output),
                    }
                }
            }
            let long_bytes = link.sending.long_bytes();
            self.long_bytes =
                self.long_bytes - mem::replace(&mut link.long_bytes, long_bytes) + long_bytes;
        }
        self.report_writable_peers();
    }

    /// Requests the end of all receives and sends. The links start them again.
    pub(super) fn cancel_io(&self, io: &mut IoQueue) {
        for (slot, index) in self.slots.iter().zip(LINKS_FROM..) {
            let Some(link) = &slot.link else { continue };
            let token = Token { index, generation: slot.generation };
            io.extend(link.receiving.then_some(IoRequest::CancelReceive(token)));
            io.extend(link.in_flight.then_some(IoRequest::CancelSend(token)));
        }
    }

    /// Lists the peers whose links were full and have capacity again.
    fn report_writable_peers(&mut self) {
        if self.refused.is_empty() {
            return;
        }
        let (left, slots, nonfull) = (self.bytes_left(), &mut self.slots, &mut self.nonfull);
        self.refused.retain(|index| {
            let Some(link) = slots[*index as usize].link.as_deref_mut() else { return false };
            if link.refused && link.sending.is_nonfull(left) {
                link.refused = false;
                nonfull.push_back(link.peer);
            }
            link.refused
        });
    }

    /// Grants the peer credit to send messages of `class`, if a grant is due.
    fn give_credit(&mut self, index: u32, class: Class) {
        let refused = class == Class::Forward && self.arrivals.refuses_forwards();
        let link = self.link(index);
        if let Some(up_to) = link.gathering.due_credit(class, refused) {
            link.sending.grant_credit(class, up_to);
            self.list(index);
        }
    }

    fn sent(&mut self, token: Token, output: SendBuffer, outcome: SendOutcome, io: &mut IoQueue) {
        let index = self.index(token).expect("a link outlives its sends");
        let link = self.slots[index as usize].link.as_deref_mut().expect("looked up above");
        let fd = link.socket.as_raw_fd();
        match outcome {
            SendOutcome::Rest(from) if !link.broken => {
                return io.push_back(IoRequest::Send(fd, token, output, from));
            }
            SendOutcome::Rest(_) | SendOutcome::Whole => {}
            SendOutcome::Failed(_) => self.end(index),
        }
        self.counters.frames_sent += 1;
        self.counters.bytes_sent += output.len() as u64;
        let link = self.link(index);
        link.in_flight = false;
        let buffer = output.buffer;
        loans::assert_free(buffer.as_ptr(), buffer.capacity(), "a link's buffer is used again");
        link.sending.sent(buffer);
        if let Some((_, since)) = link.timed.take_if(|(send, _)| *send == link.sends) {
            self.queue_times.record(self.clock.micros().wrapping_sub(since), 1);
        }
        self.list(index);
    }

    /// Drops a link and lets the kernel release what it holds.
    fn end(&mut self, index: u32) {
        let link = self.slots[index as usize].link.as_deref_mut().expect("ended links exist");
        if mem::replace(&mut link.broken, true) {
            return;
        }
        self.host.shut_down(link.socket.as_fd());
        link.sending.clear();
        link.gathering.clear(|class, total| self.arrivals.ends(class, total));
        self.arrivals.forget(index);
        self.long_bytes -= mem::take(&mut link.long_bytes);
        link.gathered = Vec::new();
        let (peer, boot, serial) = (link.peer, link.boot, link.serial);
        self.by_peer.remove(&peer);
        self.last = None;
        self.events.push_back(LinkEvent::Down { peer, boot });
        self.lost.push(LostLink { peer, serial });
        self.counters.up -= 1;
        self.list(index);
    }

    fn list(&mut self, index: u32) {
        let link = self.slots[index as usize].link.as_deref_mut().expect("listed links exist");
        if !mem::replace(&mut link.due, true) {
            self.due.push(index);
        }
    }

    fn index(&self, token: Token) -> Option<u32> {
        let index = token.index.checked_sub(LINKS_FROM)?;
        let slot = self.slots.get(index as usize)?;
        (slot.generation == token.generation && slot.link.is_some()).then_some(index)
    }

    fn link(&mut self, index: u32) -> &mut Link {
        self.slots[index as usize].link.as_deref_mut().expect("indices of links that exist")
    }
}
