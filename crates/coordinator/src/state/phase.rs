//! The state of a coordinated request in each phase (forwarding, fetching from former replicas,
//! quorum read, quorum write), and the decisions that depend only on that state.
//!
//! Each [`Phase`] owns the data that only it needs and is fully initialised when it begins, so no
//! state leaks in from an earlier phase or another request. The coordinator's actions in a phase
//! are in that phase's module.

use super::replicas::{Replicas, State};
use ringlane_cluster_types::identity::NodeKey;
use ringlane_cluster_types::link::Peer;
use ringlane_cluster_types::version::Version;
use ringlane_types::time::Instant;

/// What an operation is doing.
#[derive(Debug)]
pub(crate) enum Phase {
    /// To be started, or started again, at the next check.
    Waiting,
    /// Not started: the request waits for an earlier one for the same key, or for its batch.
    Queued,
    /// The link with the peer has no capacity for the request or the reply.
    Congested(Congested),
    /// Asks the former holders of the key for their records.
    Fetching(Fetch),
    /// Asks replicas for their records.
    Reading(Read),
    /// The operation is a transaction between two slices, and holds its tag.
    Executing,
    /// Has changed the key here and sends the write to the replicas.
    Writing(Write),
    /// Another node's core executes the request.
    Forwarded(Forwarded),
    /// The leader of its group has executed the request, and keeps the reply back.
    Committing(Commit),
    /// The log finds out whether this replica can serve the read without a leader.
    Inquiring,
}

/// What a leader's reply waits for.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Commit {
    /// The commit of its turn.
    Log,
    /// The disk of this node, for a write without a quorum.
    Disk,
    /// More replicas than the write quorum.
    Count,
    /// The holders of leases on its keys.
    Leases,
    /// The nodes that get its messages, or the earlier messages of its hash tag.
    Messages,
}

impl Phase {
    /// The view under which replicas are asked, if any are.
    pub(crate) fn stamp(&self) -> Option<u64> {
        match self {
            Self::Fetching(Fetch { stamp, .. })
            | Self::Reading(Read { stamp, .. })
            | Self::Writing(Write { stamp, .. }) => Some(*stamp),
            _ => None,
        }
    }
}

/// The state of an operation that waits for link capacity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Congested {
    /// The link's other end.
    pub with: Peer,
    /// The view under which the link was chosen.
    pub stamp: u64,
}

/// The state of a request that has been forwarded to another node's core.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Forwarded {
    pub to: Peer,
    /// When the request was sent.
    pub sent_at: Instant,
    /// A second node that was sent the request because the first is late.
    pub hedge: Option<Peer>,
    /// Whether the request has been hedged.
    pub is_hedged: bool,
    /// Whether the key was hot when the request was sent, so that the reply is worth caching.
    pub hot: bool,
}

impl Forwarded {
    /// The state of a request that has just been sent to `to`.
    pub(crate) fn to(to: Peer, hot: bool, now: Instant) -> Self {
        Self { to, sent_at: now, hedge: None, is_hedged: false, hot }
    }

    /// Whether a reply from `node` is awaited.
    pub(crate) fn is_asked(&self, node: NodeKey) -> bool {
        self.to.node == node || self.hedge.is_some_and(|hedge| hedge.node == node)
    }

    /// Stops waiting for `node`, which was asked but will not execute the request. Returns whether
    /// a second node may still execute it.
    pub(crate) fn do_without(&mut self, node: NodeKey) -> bool {
        assert!(self.is_asked(node), "whoever was not asked is not waited for");
        let Some(hedge) = self.hedge.take() else { return false };
        if self.to.node == node {
            self.to = hedge;
        }
        true
    }
}

/// The state of fetching a key from its former holders.
#[derive(Debug)]
pub(crate) struct Fetch {
    /// Digest of the view in effect when the fetch began.
    pub stamp: u64,
    /// The epoch of the range transfer that `holders` belong to.
    pub epoch: u64,
    /// The number of holders that must reply.
    pub needed: u8,
    /// The former holders. Each replies with the version that it holds.
    pub holders: Replicas<Version>,
}

impl Fetch {
    /// Returns the number of holders that must reply.
    pub(crate) fn needed(&self) -> u8 {
        self.needed
    }

    /// Whether the key is here. Without strictness, holders that are away are ignored.
    pub(crate) fn is_complete(&self, is_strict: bool) -> bool {
        let waits = |state: &State<Version>| {
            matches!(state, State::Asked(_) | State::Congested | State::Arriving(_))
        };
        self.holders.replied() >= self.needed as usize
            || !is_strict && self.holders.count(waits) == 0
    }
}

/// The state of a quorum read.
#[derive(Debug)]
pub(crate) struct Read {
    /// Digest of the view of `replicas`.
    pub stamp: u64,
    /// The number of replicas that must reply.
    pub needed: u8,
    /// The local version when the read began, which the request carries.
    pub known: Version,
    /// The version that the replicas are asked to promise; [`Version::NONE`] if no write is
    /// computed from their replies.
    pub promise: Version,
    /// Each replica replies with the version that it holds.
    pub replicas: Replicas<Version>,
    /// Since when replicas beyond the quorum are asked, because the quorum has no record.
    pub searches_since: Option<Instant>,
    /// The [bits](Replicas::bit_of) of the replicas that have been sent the records that they lacked.
    pub repaired: u8,
    /// The request has been executed, and a replica counts only if it has what that has seen.
    pub is_write_back: bool,
}

impl Read {
    /// Returns the number of replicas that must reply before the read can end.
    pub(crate) fn needed(&self) -> u8 {
        match self.searches_since {
            Some(_) => self.needed.max(self.replicas.replied() as u8 + 1),
            None => self.needed,
        }
    }

    /// Whether enough replicas have replied.
    pub(crate) fn is_complete(&self) -> bool {
        self.replicas.replied() >= self.needed as usize
    }

    /// Whether the read must be repeated although enough replicas have replied. `held` is the local
    /// version.
    pub(crate) fn is_outdated(&self, held: Version) -> bool {
        // A write was undone here, and replicas were asked only for newer records; or a replica has
        // promised another node a newer version.
        let newer = |state: &State<Version>| matches!(state, State::Replied(v) if *v > held);
        // A record that arrived in between was not requested for this write.
        let passed = self.promise != Version::NONE && held >= self.promise;
        passed || self.replicas.count(newer) > 0
    }
}

/// A replica's reply to a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ack {
    /// The replica holds the write, or a record computed from it.
    Applied,
    /// The replica holds a newer write that was not computed from this one.
    Superseded,
    /// The replica holds a write that this one was not computed from.
    Conflict,
    /// The replica was unreachable. It gets a hint unless the write is undone or repeated.
    Unreached,
}

/// The state of a write that has been executed locally and whose result is being sent to the
/// replicas.
#[derive(Debug)]
pub(crate) struct Write {
    /// Digest of the view of `replicas`.
    pub stamp: u64,
    pub version: Version,
    /// The write's base version: replicas must not hold anything newer. `None` for a blind write.
    pub base: Option<Version>,
    /// How many replicas must apply the write.
    pub needed: u8,
    pub replicas: Replicas<Ack>,
    /// Whether a replica was sent the write more than once. Its current record then says nothing
    /// about what it held in between.
    pub sent_again: bool,
}

/// The conclusion from the acknowledgements of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// More replicas may still acknowledge the write.
    Wait,
    /// All replicas have replied or are unreachable, and the requester already has its reply.
    Done,
    /// A blind write met a newer one. It is repeated under a newer version if that is safe.
    Retry,
    /// Every other replica that was sent the guarded write refused it. The write is undone if it
    /// has not been observed.
    Undo,
    /// Too few replicas will acknowledge the write.
    Short,
}

impl Write {
    /// The number of replicas that have applied the write.
    pub(crate) fn applied(&self) -> usize {
        self.count(Ack::Applied)
    }

    /// Whether a replica has refused the write because of a conflicting one.
    pub(crate) fn has_conflicts(&self) -> bool {
        self.count(Ack::Conflict) > 0
    }

    /// The number of replicas that may still reply.
    pub(crate) fn open(&self) -> usize {
        self.replicas.count(|state| !matches!(state, State::Replied(_) | State::Failed))
    }

    /// Whether it is certain that no other replica has stored the write.
    pub(crate) fn is_only_here(&self) -> bool {
        self.replicas.replied() == self.replicas.len() && self.applied() == 1 && !self.sent_again
    }

    fn count(&self, ack: Ack) -> usize {
        self.replicas.count(|state| *state == State::Replied(ack))
    }

    /// Returns the verdict from the replies so far. `replied` means that the requester is no longer
    /// waiting.
    pub(crate) fn verdict(&self, replied: bool) -> Verdict {
        let applied = self.applied();
        let needed = self.needed as usize;
        let open = self.open();
        if open > 0 && (replied || applied + open >= needed) {
            return Verdict::Wait;
        }
        if replied {
            return Verdict::Done;
        }
        assert!(applied < needed, "an acknowledged write has been answered");
        let superseded = self.count(Ack::Superseded);
        if superseded > 0 && self.base.is_none() {
            return Verdict::Retry;
        }
        if superseded + self.count(Ack::Conflict) > 0 && self.is_only_here() {
            Verdict::Undo
        } else if open > 0 {
            // Some replicas may still apply the write; the requester should not wait for that.
            Verdict::Wait
        } else {
            Verdict::Short
        }
    }
}
