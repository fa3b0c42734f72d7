//! Cluster-wide flushes (FLUSHALL, FLUSHDB, `flush_all`): applies a flush on one core and orders it
//! with the writes of all other cores.
//!
//! A flush removes every record up to one version, but each core has its own version clock. The
//! client's core therefore runs two *barriers*, each a round trip to all cores of the other
//! members. The first barrier collects their newest versions, so the flush covers all acknowledged
//! writes. The second delivers the flush, so every write after the client's reply has a newer
//! version.
//!
//! A member that does not reply cannot block a flush. With W + R > N and fewer than W silent
//! members, those cannot acknowledge a write alone, and the other replicas make them retry with a
//! newer version. With more silent members or weaker quorums, the barrier instead lasts until the
//! clocks have passed the flush's version.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::super::flushed::Flushed;
use super::super::link::Peer;
use super::super::message::NodeMessage;
use super::super::quorum::Replication;
use super::super::store::ReplicaStore;
use super::super::version::Version;
use super::{Coordinator, Effects, Timer, Turn};
use ringlane_types::time::Instant;

/// How long a barrier waits for replies.
const REPLY_TIMEOUT: Duration = Duration::from_millis(250);
/// How far the cluster time of an unreachable member is assumed to lag at most.
const CLOCK_UNCERTAINTY: Duration = Duration::from_millis(250);
/// The link version that introduced [`NodeMessage::FlushRequest`].
const BARRIER_LINK_VERSION: u16 = 18;

/// The barriers of one core. Each belongs to a command that blocks its connection, so the limit on
/// connections bounds their number.
#[derive(Debug, Default)]
pub(super) struct Barriers {
    /// The commands whose requests are sent at the next tick.
    unsent: Vec<(u32, Flushed)>,
    by_ticket: BTreeMap<u64, Barrier>,
    last_ticket: u64,
    /// The commands whose barrier has ended.
    ended: VecDeque<u32>,
}

#[derive(Debug)]
struct Barrier {
    command: u32,
    version: Version,
    sent_at: Instant,
    /// The cores whose reply is outstanding, grouped by node.
    awaited: Vec<Peer>,
    /// The number of members that could not be asked.
    unasked: usize,
}

impl Barrier {
    /// When the barrier ends if no further reply arrives.
    fn ends_at(&self, replication: Replication) -> Instant {
        let silent = self.awaited.chunk_by(|a, b| a.node == b.node).count();
        let timeout = self.sent_at.after(if silent > 0 { REPLY_TIMEOUT } else { Duration::ZERO });
        let tolerated = if replication.is_strict() { replication.copies_at_least() - 1 } else { 0 };
        if silent + self.unasked <= tolerated {
            return timeout;
        }
        timeout.max(self.version.instant().after(CLOCK_UNCERTAINTY))
    }
}

impl Coordinator {
    /// Starts a barrier that delivers `flushed` to the other members and observes their versions.
    /// [`Coordinator::next_ended_barrier`] returns `command` after a later tick.
    pub fn begin_barrier(&mut self, command: u32, flushed: Flushed, now: Instant) {
        self.barriers.unsent.push((command, flushed));
        self.timers.bring_forward(Timer::Barriers, now);
    }

    /// The next command whose barrier has ended.
    pub fn next_ended_barrier(&mut self) -> Option<u32> {
        self.barriers.ended.pop_front()
    }

    /// Makes this core's later versions newer than `version`, which another core of this node issued.
    pub fn pass_version(&mut self, version: Version) {
        self.clock.pass(version);
    }

    /// Sends the requests of new barriers, and ends the barriers that are due.
    pub(super) fn run_barriers(&mut self, now: Instant, effects: &mut impl Effects) {
        if !self.timers.is_due(Timer::Barriers, now) {
            return;
        }
        for (command, flushed) in std::mem::take(&mut self.barriers.unsent) {
            self.send_barrier(command, flushed, now, effects);
        }
        let replication = self.settings.replication;
        let Barriers { by_ticket, ended, .. } = &mut self.barriers;
        by_ticket.retain(|_, barrier| {
            let has_ended = barrier.ends_at(replication) <= now;
            ended.extend(has_ended.then_some(barrier.command));
            !has_ended
        });
        let next = by_ticket.values().map(|barrier| barrier.ends_at(replication)).min();
        self.timers.set(Timer::Barriers, next);
    }

    fn send_barrier(
        &mut self,
        command: u32,
        flushed: Flushed,
        now: Instant,
        effects: &mut impl Effects,
    ) {
        self.barriers.last_ticket += 1;
        let (ticket, topology) = (self.barriers.last_ticket, &self.topology);
        let roster = topology.view().map(|view| view.roster());
        let may_ask = roster.is_some_and(|roster| roster.link_version() >= BARRIER_LINK_VERSION);
        // A node that has not joined yet does not know how many members there are.
        let mut unasked = if roster.is_none() { ringlane_ring::NODES_MAX } else { 0 };
        let mut awaited = Vec::new();
        let members = roster.iter().flat_map(|roster| roster.members());
        for member in members.filter(|member| member.key != topology.me) {
            let is_asked = may_ask && topology.is_present(member.key, member.boot);
            let Some(facts) = topology.facts(member.key).filter(|_| is_asked) else {
                unasked += 1;
                continue;
            };
            for peer in (0..facts.core_count).map(|core| Peer { node: member.key, core }) {
                if let Some(out) = effects.buffer_for(peer) {
                    NodeMessage::FlushRequest { ticket, flushed }.write(out);
                }
                awaited.push(peer);
            }
        }
        let barrier =
            Barrier { command, version: flushed.newest(), sent_at: now, awaited, unasked };
        self.barriers.by_ticket.insert(ticket, barrier);
    }

    /// Applies the flush of another node, and replies if it has a `ticket`.
    pub(super) fn flush_requested<S: ReplicaStore, O: Effects>(
        &mut self,
        from: Peer,
        ticket: Option<u64>,
        flushed: &Flushed,
        turn: &mut Turn<'_, S, O>,
    ) {
        if self.clock.observe(flushed.newest(), turn.now).is_err() {
            return;
        }
        if *flushed != Flushed::NOTHING {
            self.flush(flushed, turn);
        }
        if let Some(ticket) = ticket
            && let Some(out) = turn.effects.buffer_for(from)
        {
            NodeMessage::FlushReply { ticket, newest: self.clock.newest() }.write(out);
        }
    }

    /// Counts the reply of another node's core to a barrier.
    pub(super) fn flush_replied(&mut self, from: Peer, ticket: u64, newest: Version, now: Instant) {
        let Some(barrier) = self.barriers.by_ticket.get_mut(&ticket) else { return };
        if self.clock.observe(newest, now).is_ok() {
            barrier.awaited.retain(|peer| *peer != from);
            self.timers.bring_forward(Timer::Barriers, barrier.ends_at(self.settings.replication));
        }
    }

    /// Everything up to `flushed` is gone, by the word of this node or one that it believes.
    pub fn flush<S: ReplicaStore, O: Effects>(
        &mut self,
        flushed: &Flushed,
        turn: &mut Turn<'_, S, O>,
    ) {
        if { self.watermark.flushed }.add(flushed) {
            self.resolve_tag_lock(turn);
        }
        self.clock.pass(flushed.newest());
        for (databases, version) in flushed.iter() {
            turn.store.flush(databases, version);
        }
        self.flushed = self.flushed.max(flushed.newest());
        self.watermark.flushed.add(flushed);
        self.forget_copies();
    }

    /// Invalidates all hot-key copies and leases, so that no read is served from earlier replies of
    /// other nodes.
    pub(super) fn forget_copies(&mut self) {
        self.hot_keys.forget_all();
        self.leases.end_all();
        self.operations.keep_no_copies();
    }

    /// Notifies every linked core that all records up to `flushed` are gone. This core's later
    /// requests arrive after the notice, so a client that knows of the flush never reads older
    /// data.
    pub fn announce_flush<S: ReplicaStore, O: Effects>(
        &mut self,
        flushed: Flushed,
        turn: &mut Turn<'_, S, O>,
    ) {
        for (node, facts) in self.topology.linked() {
            for core in 0..facts.core_count {
                if let Some(out) = turn.effects.buffer_for(Peer { node, core }) {
                    NodeMessage::Flush { flushed }.write(out);
                }
            }
        }
    }
}
