//! Graceful stop of one core: ensures that the range transfers (rebalancing) of other nodes can
//! finish without this core.
//!
//! A new replica copies a range from enough former replicas to intersect every write quorum. A node
//! that exits earlier could block that transfer, and with it every request for the range. Once the
//! node has left the membership, and so accepts no writes, each of its cores takes three steps:
//!
//! 1. The core asks all other cores for their oldest unfinished transfer.
//! 2. The core sends the remaining replicas of those ranges the records that they lack (`sync`).
//! 3. The core reports the sync, and repeats the report until every other core has released it.
//!
//! A membership change restarts the steps. No sync is possible while a node of the ring is dead.
//! Another core then releases this node only after it has finished copying the ranges that this
//! node held.

use std::collections::BTreeMap;
use std::time::Duration;

use super::RangeTransfers;
use crate::records::Records;
use crate::state::topology::Topology;
use crate::{Effects, Shared, Timer, Timers, Turn};
use ringlane_cluster::message::{LeaveMessage, NodeMessage};
use ringlane_cluster_types::link::Peer;
use ringlane_types::time::Instant;
use sync::FinalSync;

mod sync;

/// A request without a satisfying reply is repeated after this time.
const RETRY_AFTER: Duration = Duration::from_millis(250);

/// The progress of a stopping core under one view.
#[derive(Debug, Default)]
pub(super) struct Leaving {
    stamp: u64,
    /// The latest reply of each other core.
    replies: BTreeMap<Peer, Reply>,
    ask_at: Instant,
    can_sync: bool,
    sync: Option<FinalSync>,
    is_released: bool,
}

#[derive(Clone, Copy, Debug)]
struct Reply {
    settled: u64,
    is_synced: bool,
    is_released: bool,
}

impl RangeTransfers {
    /// The current epoch, if this node is stopping and no live node depends on this core.
    pub(crate) fn released_epoch(&self, topology: &Topology) -> Option<u64> {
        let leaving = self.leaving.as_ref()?;
        let view = topology.view()?;
        // A member may have returned since the last step.
        let is_released = leaving.is_released && leaving.is_released_by(&live_cores(topology));
        (is_released && leaving.stamp == view.stamp()).then(|| view.epoch())
    }

    /// Starts the steps, unless they are in progress.
    pub(crate) fn begin_leaving(&mut self, timers: &mut Timers, now: Instant) {
        self.leaving.get_or_insert_default();
        timers.bring_forward(Timer::Leaving, now);
    }

    /// Takes the next step if it is due, unless this core still `has_grants` of a former view.
    pub(crate) fn continue_leaving<S: Records, O: Effects>(
        &mut self,
        has_grants: bool,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        if !shared.timers.is_due(Timer::Leaving, turn.now) {
            return;
        }
        shared.timers.set(Timer::Leaving, Some(turn.now.after(RETRY_AFTER)));
        // New replicas do not know the leases that this core has granted.
        if shared.topology.is_member || has_grants {
            return;
        }
        let mut leaving = self.leaving.take().expect("only a stopping core sets the timer");
        leaving.advance(shared, turn);
        self.leaving = Some(leaving);
    }

    /// Handles the acknowledgement of a merge, which may belong to the sync.
    pub(crate) fn confirm_synced_record(
        &mut self,
        from: Peer,
        ticket: u64,
        timers: &mut Timers,
        now: Instant,
    ) {
        let sync = self.leaving.as_mut().and_then(|leaving| leaving.sync.as_mut());
        if sync.is_some_and(|sync| sync.confirm(from, ticket)) {
            timers.bring_forward(Timer::Leaving, now);
        }
    }

    /// Handles a request of a stopping core, or a reply to this one.
    #[cold]
    pub(crate) fn leave_message<S: Records, O: Effects>(
        &mut self,
        from: Peer,
        message: LeaveMessage<'_>,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        match message {
            LeaveMessage::Offer { stamp, .. } | LeaveMessage::Release { stamp, .. }
                if stamp != shared.topology.stamp() => {}
            LeaveMessage::Offer { ticket, entries, .. } => {
                // Restored data that is older than the tombstones could undo deletions.
                let horizon = turn.store.tombstone_horizon();
                let is_outdated = shared.topology.views().any(|view| {
                    view.epoch() > self.rebalanced
                        && shared.topology.has_outlived(view.epoch(), from.node, horizon)
                });
                match sync::needed_entries(entries, shared.replica.attempts(), turn) {
                    Ok(_) if is_outdated => {}
                    Ok(needed) => {
                        let reply = LeaveMessage::OfferReply { ticket, needed: &needed };
                        send(from, reply, turn.effects);
                    }
                    Err(_) => shared.counters.malformed += 1,
                }
            }
            LeaveMessage::Release { stamp, synced_since } => {
                let is_released = self.release(from, synced_since, shared, turn);
                let settled = self.settled;
                let is_synced = synced_since.is_some();
                let reply = LeaveMessage::ReleaseReply { stamp, settled, is_synced, is_released };
                send(from, reply, turn.effects);
            }
            LeaveMessage::OfferReply { ticket, needed } => {
                if let Some(sync) = self.leaving.as_mut().and_then(|it| it.sync.as_mut()) {
                    sync.on_reply(from, ticket, needed);
                    shared.timers.bring_forward(Timer::Leaving, turn.now);
                }
            }
            LeaveMessage::ReleaseReply { stamp, settled, is_synced, is_released } => {
                if let Some(leaving) = self.leaving.as_mut().filter(|it| it.stamp == stamp) {
                    leaving.replies.insert(from, Reply { settled, is_synced, is_released });
                    shared.timers.bring_forward(Timer::Leaving, turn.now);
                }
            }
            LeaveMessage::Stopping(_)
            | LeaveMessage::Forgotten(_)
            | LeaveMessage::Stopped { .. }
            | LeaveMessage::WillReturn(_) => shared.counters.malformed += 1,
        }
    }
}

impl Leaving {
    fn advance<S: Records, O: Effects>(
        &mut self,
        shared: &mut Shared<'_>,
        turn: &mut Turn<'_, S, O>,
    ) {
        let Some(view) = shared.topology.view().cloned() else { return };
        if self.stamp != view.stamp() {
            *self = Self { stamp: view.stamp(), ..Self::default() };
        }
        let peers = live_cores(shared.topology);
        // This check visits the whole ring, which is too slow for every step of the scan.
        if self.ask_at <= turn.now {
            self.can_sync = can_sync(shared.topology);
        }
        let can_sync = self.can_sync;
        // `None` is the minimum, so every core must have replied.
        let settled = peers.iter().map(|peer| Some(self.replies.get(peer)?.settled)).min();
        let mut ring = view.roster().members().iter().filter(|member| !member.is_replaced());
        let is_linked = ring.all(|member| shared.topology.is_present(member.key, member.boot));
        if let Some(settled) = settled.flatten().filter(|_| can_sync && is_linked) {
            let sync = self.sync.get_or_insert_with(|| FinalSync::new(settled, shared.topology));
            sync.advance(shared, turn);
        }
        let synced_since = self.sync.as_ref().and_then(FinalSync::synced_since);
        if self.ask_at <= turn.now {
            self.ask_at = turn.now.after(RETRY_AFTER);
            let request = LeaveMessage::Release { stamp: self.stamp, synced_since };
            for peer in &peers {
                let reply = self.replies.get(peer);
                if !reply.is_some_and(|reply| reply.is_synced && reply.is_released) {
                    send(*peer, request, turn.effects);
                }
            }
        }
        self.is_released = self.is_released_by(&peers);
    }

    fn is_released_by(&self, peers: &[Peer]) -> bool {
        let is_final = |reply: &Reply| reply.is_released && (reply.is_synced || !self.can_sync);
        peers.iter().all(|peer| self.replies.get(peer).is_some_and(is_final))
    }
}

/// The cores that may copy from this node: those of members, and of other nodes that are leaving.
fn live_cores(topology: &Topology) -> Vec<Peer> {
    let members = topology.views().flat_map(|view| view.roster().members());
    let alive = members.filter(|member| topology.peers.is_alive(member.key, member.boot));
    let mut nodes: Vec<_> = alive.map(|member| member.key).collect();
    nodes.sort_unstable();
    nodes.dedup();
    let cores = |node| {
        let count = topology.facts(node).map_or(1, |facts| facts.core_count);
        (0..count).map(move |core| Peer { node, core })
    };
    nodes.into_iter().flat_map(cores).collect()
}

/// Whether all nodes of the ring are alive, and no write can reach them only through a transfer
/// that this core has not finished.
fn can_sync(topology: &Topology) -> bool {
    let Topology { me, boot, copies, placement: Some(ref placement), .. } = *topology else {
        return false;
    };
    let mut members = placement.view.roster().members().iter();
    members.all(|member| member.is_replaced() || topology.peers.is_alive(member.key, member.boot))
        && placement.transfers.iter().all(|transfer| transfer.can_be_abandoned(me, boot, copies))
}

fn send(to: Peer, message: LeaveMessage<'_>, effects: &mut impl Effects) {
    effects.send(to, |out| NodeMessage::Leave(message).write(out));
}
