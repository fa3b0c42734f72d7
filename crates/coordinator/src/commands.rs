//! Entry points for the commands that involve other nodes without being a request for one key:
//! WAIT, BLPOP, PUBLISH, FLUSHALL and CLIENT TRACKING.

use crate::records::Records;
use crate::state::ack_count::AckCount;
use crate::state::leading::Waiter;
use crate::{ClientRef, Coordinator, Effects, Turn};
use ringlane_cluster::message::NodeMessage;
use ringlane_cluster_types::flushed::Flushed;
use ringlane_cluster_types::link::{Peer, PeerBuffer};
use ringlane_cluster_types::version::Version;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::key::Key;
use ringlane_types::request::{Consistency, Operation as Command, Request};
use ringlane_types::time::Instant;

pub(crate) mod backing;
pub(crate) mod delayed_flushes;
pub(crate) mod flushing;
pub(crate) mod key_events;
pub(crate) mod listers;
pub(crate) mod queries;

impl Coordinator {
    /// Counts the replicas that hold the latest acknowledged write of `key`. The response is
    /// delivered through `turn.effects` and decoded by [`AckCount::replied_by`].
    pub fn take_ack_count<S: Records, O: Effects>(
        &mut self,
        requester: ClientRef,
        key: Key<'_>,
        mut ack_count: AckCount,
        turn: &mut Turn<'_, S, O>,
    ) {
        let hash = self.settings.hash(key);
        if ack_count.floor == Version::NONE {
            ack_count.floor = self.clients.latest_write(key);
        }
        let arguments = ack_count.to_bytes();
        let operation = Command::Call(Call::new(KeyCommand::AckCount, Arguments(&arguments)));
        let request = Request { key: key.bytes, hash, operation };
        self.request(requester, Consistency::One, self.point_of(key), &request, turn);
    }

    /// The core on which a client that blocks on `key` is registered: that of the first reachable
    /// replica, which coordinates the key's writes. `None` if that is this node or there is none.
    pub fn lister_of(&self, key: Key<'_>) -> Option<Peer> {
        let topology = &self.topology;
        let members = topology.members(self.point_of(key));
        let (node, _) = members.iter().find(|(node, boot)| {
            (*node, *boot) == (topology.me, topology.boot) || topology.is_present(*node, *boot)
        })?;
        topology.peer(*node, key)
    }

    /// Whether a published message of `bytes` bytes would be dropped for a reachable node, because
    /// its link queue is full.
    pub fn would_drop(&self, channel: &[u8], bytes: usize, effects: &mut impl Effects) -> bool {
        self.topology.linked().any(|(node, facts)| {
            let to = self.recipient_of_messages(node, facts);
            self.topology.is_present(node, facts.boot)
                && matches!(effects.request_buffer(to, channel.len() + bytes), PeerBuffer::Full)
        })
    }

    /// Makes this core's later versions newer than `version`, which another core of this node
    /// issued.
    pub fn pass_version(&mut self, version: Version) {
        self.clock.pass(version);
    }

    /// Removes all records up to `flushed`, for a flush by this node or by a node that it trusts.
    pub fn flush<S: Records, O: Effects>(&mut self, flushed: &Flushed, turn: &mut Turn<'_, S, O>) {
        if self.replica.flushes().add(flushed) {
            self.resolve_tag_lock(turn);
            self.topology.leading.iter_mut().for_each(|group| group.push(None, Waiter::Flush));
        }
        self.clock.pass(flushed.newest());
        self.replica.flush(flushed, turn.store);
        self.read_cache.forget_copies(&mut self.operations);
    }

    /// Notifies every linked core that all records up to `flushed` are gone. This core's later
    /// requests arrive after the notice, so a client that knows of the flush never reads older
    /// data.
    pub fn announce_flush<S: Records, O: Effects>(
        &mut self,
        flushed: Flushed,
        turn: &mut Turn<'_, S, O>,
    ) {
        for peer in self.topology.linked_cores() {
            turn.effects.send(peer, |out| NodeMessage::Flush { flushed }.write(out));
        }
    }

    /// Starts a barrier that delivers `flushed` to the other members and observes their versions.
    /// [`Coordinator::next_ended_barrier`] returns `command` after a later tick.
    pub fn begin_barrier(&mut self, command: u32, flushed: Flushed, now: Instant) {
        self.barriers.begin(command, flushed, &mut self.timers, now);
    }

    /// With several groups, holds requests back for a flush of `origin`, or with `None` of this node.
    pub fn begin_flush_pause(&mut self, origin: Option<Peer>, now: Instant) {
        if self.mode().routes_by_group() {
            self.barriers.pause(origin, now);
        }
    }

    /// A number that stays the same for as long as one pause lasts and no other overlaps it.
    pub fn sole_flush_pause(&self, now: Instant) -> Option<u64> {
        self.barriers.sole_pause(now)
    }

    /// Ends that pause. False if there was none, or it has not lasted.
    pub fn end_flush_pause(&mut self, origin: Option<Peer>, now: Instant) -> bool {
        let has_lasted = self.barriers.end_pause(origin, now);
        if has_lasted {
            self.wake_waiting();
        }
        has_lasted
    }

    /// Lets the other nodes go on after a first barrier that no second one follows.
    pub fn cancel_flush(&mut self) {
        if self.mode().routes_by_group() {
            self.barriers.cancel(&mut self.timers);
        }
    }

    /// Whether the barrier of a flush `command` has missed the leader of a group. True once.
    pub fn take_failed_barrier(&mut self, command: u32) -> bool {
        self.barriers.take_failed(command)
    }

    /// The next command whose barrier has ended.
    pub fn next_ended_barrier(&mut self) -> Option<u32> {
        self.barriers.next_ended()
    }

    /// Subscribes to changes on the other nodes, if a renewal is due. Must be called often while
    /// clients cache values.
    pub fn ask_for_changes(&mut self, now: Instant, effects: &mut impl Effects) {
        self.read_cache.ask_for_changes(&self.topology, now, effects);
    }
}
