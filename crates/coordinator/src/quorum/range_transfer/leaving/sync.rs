//! Final sync of a stopping core: sends the remaining replicas the records that they lack.
//!
//! ```text
//! Offer (keys and versions) -> OfferReply -> Merge (each needed record) -> Merged
//! ```
//!
//! One scan suffices, and values are sent only where replicas differ. Hints would not suffice: they
//! are bounded, and a write that this node merely acknowledged has its hint on another node.
//! Anti-entropy digests never match under load, and cost a scan for each pair of cores.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::RETRY_AFTER;
use crate::local_replica::unconfirmed_writes::UnconfirmedWrites;
use crate::records::Records;
use crate::state::not_stored::SYNC_TICKET;
use crate::state::topology::Topology;
use crate::{Effects, Shared, Timer, Turn};
use ringlane_cluster::message::{LeaveMessage, Message, NodeMessage};
use ringlane_cluster::roster::RosterMember;
use ringlane_cluster::view::View;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::version::Version;
use ringlane_types::key::{Key, KeyBuf, is_intent};
use ringlane_types::time::Instant;
use ringlane_types::wire::{CodecError, Reader, Writer};

/// Records scanned in one iteration of the event loop.
const SCAN_STEP: usize = 256;
/// The scan pauses while this many keys await a reply or an acknowledgement.
const PENDING_KEYS_MAX: usize = 4096;
/// Records in flight. Further ones wait.
const RECORDS_IN_FLIGHT_MAX: usize = 32;
/// Bytes of values sent in one iteration of the event loop.
const SEND_BYTES: usize = 256 << 10;

/// The state of the sync under one view.
#[derive(Debug)]
pub(super) struct FinalSync {
    /// The views whose ranges may still be copied, oldest first. The last is the current one.
    views: Vec<Arc<View>>,
    /// Where the scan continues; `None` after its end.
    cursor: Option<u64>,
    last_ticket: u64,
    offers: BTreeMap<u64, Pending<Offer>>,
    records: BTreeMap<u64, Pending<KeyBuf>>,
}

/// A message that is repeated until its receiver replies.
#[derive(Debug)]
struct Pending<T> {
    to: Peer,
    due: Instant,
    content: T,
}

#[derive(Debug, Default)]
struct Offer {
    entries: Vec<u8>,
    count: usize,
}

impl FinalSync {
    /// Starts a sync for all transfers after the epoch `settled`.
    pub(super) fn new(settled: u64, topology: &Topology) -> Self {
        let epoch = topology.view().expect("the caller has a view").epoch();
        let views = topology.views().filter(|view| view.epoch() >= settled.min(epoch));
        Self {
            views: views.cloned().collect(),
            cursor: (settled < epoch).then_some(0),
            // Distinct from the tickets of hints, and of the syncs under recent views.
            last_ticket: SYNC_TICKET | (epoch & 0xffff) << 40,
            offers: BTreeMap::new(),
            records: BTreeMap::new(),
        }
    }

    /// The first epoch that the sync covers, once it has finished.
    pub(super) fn synced_since(&self) -> Option<u64> {
        let is_finished = self.cursor.is_none() && self.pending_keys() == 0;
        is_finished.then(|| self.views[0].epoch())
    }

    fn pending_keys(&self) -> usize {
        self.records.len() + self.offers.values().map(|offer| offer.content.count).sum::<usize>()
    }

    /// Scans some records, and sends the messages that are due.
    pub(super) fn advance<S: Records, O: Effects>(
        &mut self,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let now = turn.now;
        let stamp = shared.topology.stamp();
        if let Some(cursor) = self.cursor.filter(|_| self.pending_keys() < PENDING_KEYS_MAX) {
            self.scan(cursor, shared.topology, turn);
            shared.timers.bring_forward(Timer::Leaving, now);
        }
        for (&ticket, offer) in self.offers.iter_mut().filter(|(_, offer)| offer.due <= now) {
            let entries = &offer.content.entries;
            if let Some(out) = turn.effects.request_buffer(offer.to, entries.len()).open() {
                NodeMessage::Leave(LeaveMessage::Offer { ticket, stamp, entries }).write(out);
                offer.due = now.after(RETRY_AFTER);
            }
        }
        let mut evicted = Vec::new();
        let mut sent_bytes = 0;
        for (&ticket, pending) in self.records.iter_mut().take(RECORDS_IN_FLIGHT_MAX) {
            if pending.due > now || sent_bytes >= SEND_BYTES {
                continue;
            }
            let key = pending.content.get();
            let Some(record) = shared.replica.attempts().disclose(key, turn.store, now) else {
                evicted.push(ticket);
                continue;
            };
            let record = shared.legacy.redact(key, record);
            let bytes = record.value_bytes();
            if let Some(out) = turn.effects.request_buffer(pending.to, bytes).open() {
                Message::Merge { ticket, key, record }.write(out);
                pending.due = now.after(RETRY_AFTER);
                sent_bytes += bytes;
            }
        }
        for ticket in evicted {
            self.records.remove(&ticket);
        }
    }

    fn scan<S: Records, O>(&mut self, cursor: u64, topology: &Topology, turn: &mut Turn<'_, S, O>) {
        let mut offers = BTreeMap::<Peer, Offer>::new();
        let mut nodes = Vec::new();
        self.cursor = turn.store.scan(cursor, SCAN_STEP, turn.now, &mut |scanned| {
            if is_intent(scanned.key.bytes) {
                return;
            }
            self.find_receivers(scanned.key, topology, &mut nodes);
            for node in nodes.drain(..) {
                let to = topology.peer(node, scanned.key).expect("the whole ring is linked");
                let offer = offers.entry(to).or_default();
                offer.entries.put_key(scanned.key);
                offer.entries.put_u64(scanned.record.version.0);
                offer.count += 1;
            }
        });
        for (to, content) in offers {
            self.last_ticket += 1;
            self.offers.insert(self.last_ticket, Pending { to, due: turn.now, content });
        }
    }

    /// Collects the nodes that must have `key`. Each view that placed it here contributes at least
    /// one replica that is still on the ring, if there is one. Replicas that are still copying the
    /// range lack most of it, so they are chosen only if no other remains.
    fn find_receivers(&self, key: Key<'_>, topology: &Topology, nodes: &mut Vec<NodeKey>) {
        let oldest = &self.views[0];
        let current = &self.views[self.views.len() - 1];
        let point = current.ring().point_of(topology.placed_as(key));
        let is_complete = |member: &RosterMember| oldest.holds(member.key, member.boot, point);
        for view in self.views.iter().filter(|view| view.holds(topology.me, topology.boot, point)) {
            let replicas = view.ring().replicas(point);
            let members = replicas.iter().map(|node| view.member(*node));
            let remaining = members.filter(|member| current.is_on_ring(member));
            let has_complete = remaining.clone().any(is_complete);
            for member in remaining.filter(|member| !has_complete || is_complete(member)) {
                if !nodes.contains(&member.key) {
                    nodes.push(member.key);
                }
            }
        }
    }

    /// Queues the records of an offer that its receiver needs.
    pub(super) fn on_reply(&mut self, from: Peer, ticket: u64, needed: &[u8]) {
        let matches =
            |offer: &Pending<Offer>| offer.to == from && offer.content.count == needed.len();
        if !self.offers.get(&ticket).is_some_and(matches) {
            return;
        }
        let offer = self.offers.remove(&ticket).expect("it was found above");
        let mut reader = Reader::new(&offer.content.entries);
        for is_needed in needed {
            let (key, _) = read_entry(&mut reader).expect("this core wrote it");
            if *is_needed != 0 {
                self.last_ticket += 1;
                let record = Pending { to: from, due: Instant::default(), content: key.into() };
                self.records.insert(self.last_ticket, record);
            }
        }
    }

    /// Handles an acknowledgement. Returns whether the sync was waiting for it.
    pub(super) fn confirm(&mut self, from: Peer, ticket: u64) -> bool {
        self.records.get(&ticket).is_some_and(|record| record.to == from)
            && self.records.remove(&ticket).is_some()
    }
}

/// The reply to an offer: for each entry, whether it is newer than this core's record.
pub(super) fn needed_entries<S: Records, O>(
    entries: &[u8],
    attempts: &mut UnconfirmedWrites,
    turn: &mut Turn<'_, S, O>,
) -> Result<Vec<u8>, CodecError> {
    let mut reader = Reader::new(entries);
    let mut needed = Vec::new();
    while reader.left() > 0 {
        let (key, version) = read_entry(&mut reader)?;
        // A newer record takes the place of the offered one, so it must not be rolled back.
        attempts.expose(key);
        needed.push(u8::from(turn.held_version(key) < version));
    }
    Ok(needed)
}

fn read_entry<'b>(reader: &mut Reader<'b>) -> Result<(Key<'b>, Version), CodecError> {
    Ok((reader.key()?, Version(reader.u64()?)))
}
