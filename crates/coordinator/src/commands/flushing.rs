//! Cluster-wide flushes (FLUSHALL, FLUSHDB, `flush_all`): orders a flush with the writes of all
//! other cores.
//!
//! A flush removes every record up to one version, but each core has its own version clock. The
//! client's core therefore runs two *barriers*, each a round trip to all cores of the other
//! members. The first barrier collects their newest versions, so the flush covers all acknowledged
//! writes. The second delivers the flush, so every write after the client's reply has a newer
//! version.
//!
//! A member that does not reply cannot block a flush. With W + R > N and fewer than W silent
//! members, the silent members cannot acknowledge a write alone, and the other replicas make them
//! retry with a newer version. With more silent members or weaker quorums, the barrier instead
//! lasts until the clocks have passed the flush's version.
//!
//! With several groups, a core *pauses* its requests between the two barriers. A write in between would keep a
//! collection alive on the leader that its followers have flushed. The core replies to the second barrier when its logs
//! have committed the flush, and only if the pause has lasted. A barrier that misses any leader fails.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use crate::state::topology::Topology;
use crate::{CHECK_EVERY, Effects, PeerTicket, Shared, Timer, Timers};
use ringlane_cluster::message::NodeMessage;
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::quorum::Replication;
use ringlane_cluster_types::version::Version;
use ringlane_types::time::Instant;

/// How long a barrier waits for replies.
const REPLY_TIMEOUT: Duration = Duration::from_millis(250);
/// How far the cluster time of an unreachable member is assumed to lag at most.
const CLOCK_UNCERTAINTY: Duration = Duration::from_millis(250);
/// How long the first barrier waits for the leaders of all groups, and how long they wait for the second.
const LEADER_TIMEOUT: Duration = Duration::from_millis(2500);
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// The link version that introduced [`NodeMessage::FlushRequest`].
const BARRIER_LINK_VERSION: u16 = 18;

/// The barriers of one core. Each belongs to a command that blocks its connection, so the limit on
/// connections bounds their number.
#[derive(Debug, Default)]
pub(crate) struct Barriers {
    /// The commands whose requests are sent at the next tick.
    unsent: Vec<(u32, Flushed)>,
    by_ticket: BTreeMap<u64, Barrier>,
    last_ticket: u64,
    /// The commands whose barrier has ended.
    ended: VecDeque<u32>,
    /// The commands whose barrier has met dirty records.
    dirty: BTreeSet<u32>,
    /// The commands whose barrier has missed the leader of a group.
    failed: BTreeSet<u32>,
    /// The flushes that have ended after their first barrier, until the other nodes have been notified.
    cancelled: usize,
    pauses: Vec<Pause>,
    /// How many pauses have ever begun.
    pauses_begun: u64,
    uncommitted: Vec<HeldReply>,
}

/// A core's wait for a flush whose version is being chosen.
#[derive(Debug)]
struct Pause {
    /// The core of its client; `None` for any core of this node.
    origin: Option<Peer>,
    until: Instant,
}

/// A reply to a second barrier that waits for the logs.
#[derive(Debug)]
struct HeldReply {
    to: PeerTicket,
    until: Instant,
}

#[derive(Debug)]
struct Barrier {
    command: u32,
    version: Version,
    sent_at: Instant,
    /// The nodes that were asked.
    asked: Vec<NodeKey>,
    /// The cores whose reply is outstanding, grouped by node.
    awaited: Vec<Peer>,
    /// The number of members that could not be asked.
    unasked: usize,
}

impl Barrier {
    /// Whether the leaders of all groups have replied.
    fn has_all_leaders(&self, topology: &Topology) -> bool {
        let has_replied = |node: NodeKey| {
            node == topology.me
                && (self.version == Version::NONE || has_committed_flushes(topology))
                || self.asked.contains(&node) && self.awaited.iter().all(|peer| peer.node != node)
        };
        let groups = topology.groups();
        !groups.is_empty() && groups.iter().all(|group| has_replied(group.term.leader.into()))
    }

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

/// Whether this node reaches a write quorum of every group.
fn can_commit(topology: &Topology, quorums: Replication) -> bool {
    topology.groups().iter().all(|group| {
        topology.present_in_group(group.arcs.first()).len() >= quorums.write_quorum().into()
    })
}

/// Whether each group that the roster has this node lead has committed this core's flushes.
fn has_committed_flushes(topology: &Topology) -> bool {
    let mut own = topology.groups().iter().filter(|group| group.term.leader == topology.me.into());
    own.all(|group| {
        topology.leading.at(group.arcs.first()).is_some_and(|led| led.has_committed_flushes())
    })
}

impl Barriers {
    pub(crate) fn pause(&mut self, origin: Option<Peer>, now: Instant) {
        self.pauses.retain(|pause| now < pause.until);
        self.pauses.push(Pause { origin, until: now.after(PAUSE_MAX) });
        self.pauses_begun += 1;
    }

    /// The number of pauses that have ever begun, if exactly one is in progress.
    pub(crate) fn sole_pause(&self, now: Instant) -> Option<u64> {
        let in_progress = self.pauses.iter().filter(|pause| now < pause.until);
        (in_progress.count() == 1).then_some(self.pauses_begun)
    }

    /// Ends the pause for a flush of `origin`. False if it has not lasted until now.
    pub(crate) fn end_pause(&mut self, origin: Option<Peer>, now: Instant) -> bool {
        let at = self.pauses.iter().position(|pause| pause.origin == origin && now < pause.until);
        at.map(|at| self.pauses.remove(at)).is_some()
    }

    #[inline]
    pub(crate) fn pauses_requests(&self, now: Instant) -> bool {
        self.pauses.iter().any(|pause| now < pause.until)
    }

    /// Has the next tick end the pauses of the other nodes, for a flush that gets no second barrier.
    pub(crate) fn cancel(&mut self, timers: &mut Timers) {
        self.cancelled += 1;
        timers.bring_forward(Timer::Barriers, Instant::default());
    }

    /// Sends the reply `to` a second barrier once the flush is committed, if that is before `until`.
    pub(crate) fn reply_after_commit(&mut self, to: PeerTicket, until: Instant) {
        self.uncommitted.push(HeldReply { to, until });
    }

    /// Has the next tick continue what waits for the commit of a flush.
    pub(crate) fn on_commit(&self, timers: &mut Timers) {
        if !self.uncommitted.is_empty() || !self.by_ticket.is_empty() {
            timers.bring_forward(Timer::Barriers, Instant::default());
        }
    }

    /// Sends the cancellations, and the replies whose flush is committed.
    fn send_held(&mut self, shared: &Shared<'_>, now: Instant, effects: &mut impl Effects) {
        let mut send = |to, message: NodeMessage<'_>| effects.send(to, |out| message.write(out));
        for _ in 0..std::mem::take(&mut self.cancelled) {
            for to in shared.topology.linked_cores() {
                send(to, NodeMessage::Flush { flushed: Flushed::NOTHING });
            }
        }
        self.uncommitted.retain(|reply| now < reply.until);
        if !self.uncommitted.is_empty() && has_committed_flushes(shared.topology) {
            for HeldReply { to, .. } in self.uncommitted.drain(..) {
                send(
                    to.peer,
                    NodeMessage::FlushReply { ticket: to.ticket, newest: shared.clock.newest() },
                );
            }
        }
    }

    /// Starts a barrier for `command`. Its requests are sent at the next tick.
    pub(crate) fn begin(
        &mut self,
        command: u32,
        flushed: Flushed,
        timers: &mut Timers,
        now: Instant,
    ) {
        self.unsent.push((command, flushed));
        timers.bring_forward(Timer::Barriers, now);
    }

    /// Has the next tick continue a `command` that has waited for something other than replies.
    pub(crate) fn end(&mut self, command: u32, has_failed: bool, timers: &mut Timers) {
        self.ended.push_back(command);
        self.failed.extend(has_failed.then_some(command));
        timers.bring_forward(Timer::Barriers, Instant::default());
    }

    /// Records that the sender of a reply to the barrier `ticket` has dirty records.
    pub(crate) fn record_dirty(&mut self, ticket: u64) {
        self.dirty.extend(self.by_ticket.get(&ticket).map(|barrier| barrier.command));
    }

    pub(crate) fn take_dirty(&mut self, command: u32) -> bool {
        self.dirty.remove(&command)
    }

    pub(crate) fn take_failed(&mut self, command: u32) -> bool {
        self.failed.remove(&command)
    }

    pub(crate) fn next_ended(&mut self) -> Option<u32> {
        self.ended.pop_front()
    }

    /// Sends the requests of new barriers, and ends the barriers that are due.
    pub(crate) fn tick(
        &mut self,
        shared: &mut Shared<'_>,
        now: Instant,
        effects: &mut impl Effects,
    ) {
        if !shared.timers.is_due(Timer::Barriers, now) {
            return;
        }
        for (command, flushed) in std::mem::take(&mut self.unsent) {
            self.send(command, flushed, shared.topology, now, effects);
        }
        self.send_held(shared, now, effects);
        let settings = shared.settings;
        let soon = now.after(CHECK_EVERY);
        let mut next = (!self.uncommitted.is_empty()).then_some(soon);
        let Self { by_ticket, ended, failed, .. } = self;
        by_ticket.retain(|_, barrier| {
            let lacks_leader = settings.mode().routes_by_group()
                && (!barrier.has_all_leaders(shared.topology)
                    || barrier.version == Version::NONE
                        && !can_commit(shared.topology, settings.quorums()));
            let timeout = if barrier.version == Version::NONE {
                // Only a hung leader is worth waiting for, until another has taken over.
                if can_commit(shared.topology, settings.quorums()) {
                    LEADER_TIMEOUT.min(settings.retention.operation / 2)
                } else {
                    REPLY_TIMEOUT
                }
            } else {
                settings.retention.operation
            };
            let due = if lacks_leader {
                barrier.sent_at.after(timeout).min(soon)
            } else {
                barrier.ends_at(settings.quorums())
            };
            if due <= now {
                ended.push_back(barrier.command);
                failed.extend(lacks_leader.then_some(barrier.command));
            } else {
                next = Some(next.map_or(due, |next| next.min(due)));
            }
            due > now
        });
        shared.timers.set(Timer::Barriers, next);
    }

    fn send(
        &mut self,
        command: u32,
        flushed: Flushed,
        topology: &Topology,
        now: Instant,
        effects: &mut impl Effects,
    ) {
        self.last_ticket += 1;
        let ticket = self.last_ticket;
        let roster = topology.view().map(|view| view.roster());
        let may_ask = topology.has_link_version(BARRIER_LINK_VERSION);
        // A node that has not joined yet does not know how many members there are.
        let mut unasked = if roster.is_none() { ringlane_ring::NODES_MAX } else { 0 };
        // Routers must drop their copies of hot keys.
        let mut asked = if may_ask { topology.outsiders() } else { Vec::new() };
        let members = roster.iter().flat_map(|roster| roster.members());
        for member in members.filter(|member| member.key != topology.me) {
            let is_asked = may_ask && topology.is_present(member.key, member.boot);
            match topology.facts(member.key).filter(|_| is_asked) {
                Some(facts) => asked.push((member.key, facts.core_count)),
                None => unasked += 1,
            }
        }
        let mut awaited = Vec::new();
        for &(node, core_count) in &asked {
            for peer in (0..core_count).map(|core| Peer { node, core }) {
                effects.send(peer, |out| NodeMessage::FlushRequest { ticket, flushed }.write(out));
                awaited.push(peer);
            }
        }
        let asked = asked.into_iter().map(|(node, _)| node).collect();
        let barrier =
            Barrier { command, asked, version: flushed.newest(), sent_at: now, awaited, unasked };
        self.by_ticket.insert(ticket, barrier);
    }

    /// Counts the reply of another node's core to a barrier.
    pub(crate) fn on_reply(
        &mut self,
        from: Peer,
        ticket: u64,
        newest: Version,
        shared: &mut Shared<'_>,
        now: Instant,
    ) {
        let Some(barrier) = self.by_ticket.get_mut(&ticket) else { return };
        if shared.clock.observe(newest, now).is_ok() {
            barrier.awaited.retain(|peer| *peer != from);
            let ends_at = barrier.ends_at(shared.settings.quorums());
            shared.timers.bring_forward(Timer::Barriers, ends_at);
        }
    }
}
