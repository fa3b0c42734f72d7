//! The state of a coordinated request in each phase (forwarding, fetching from former replicas,
//! quorum read, quorum write), and the decisions that depend only on that state.
//!
//! Each [`Phase`] owns the data that only it needs and is fully initialised when it begins, so no
//! state leaks in from an earlier phase or another request. The coordinator's actions in a phase
//! are in that phase's module.

use super::super::identity::NodeKey;
use super::super::link::Peer;
use super::super::version::Version;
use super::replicas::{Replicas, State};
use ringlane_types::time::Instant;

/// What an operation is doing.
#[derive(Debug)]
pub(super) enum Phase {
    /// To be started, or started again, at the next check.
    Waiting,
    /// Not started: the connection's previous request for the same key has no reply yet.
    Queued,
    /// The link with the peer has no capacity for the request or the reply.
    Congested(Congested),
    /// Asks the former holders of the key for their records.
    Fetching(Fetch),
    /// Asks replicas what they know.
    Reading(Read),
    /// It is a transaction between two slices of its steps, and holds its tag.
    Executing,
    /// Has changed the key here and sends the write to the replicas.
    Writing(Write),
    /// Another node's core works on it.
    Forwarded(Forwarded),
}

impl Phase {
    /// The view under which replicas are asked, if any are.
    pub(super) fn stamp(&self) -> Option<u64> {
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
pub(super) struct Congested {
    /// The link's other end.
    pub with: Peer,
    /// The view under which the link was chosen.
    pub stamp: u64,
}

/// Another node's core works on the request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Forwarded {
    pub to: Peer,
    /// When it was sent there.
    pub sent_at: Instant,
    /// Another node that works on it, too, since the first one is late.
    pub hedge: Option<Peer>,
    /// Whether there has been one.
    pub is_hedged: bool,
    /// Whether the key was hot when the request was sent, so that the reply is worth caching.
    pub hot: bool,
}

impl Forwarded {
    /// It has just been sent to `to`.
    pub(super) fn to(to: Peer, hot: bool, now: Instant) -> Self {
        Self { to, sent_at: now, hedge: None, is_hedged: false, hot }
    }

    /// Whether `node` works on it.
    pub(super) fn is_asked(&self, node: NodeKey) -> bool {
        self.to.node == node || self.hedge.is_some_and(|hedge| hedge.node == node)
    }

    /// Stops waiting for `node`, which was asked but will not execute the request. Returns whether
    /// a second node may still execute it.
    pub(super) fn do_without(&mut self, node: NodeKey) -> bool {
        assert!(self.is_asked(node), "whoever was not asked is not waited for");
        let Some(hedge) = self.hedge.take() else { return false };
        if self.to.node == node {
            self.to = hedge;
        }
        true
    }
}

/// The former holders of a key are asked for their records.
#[derive(Debug)]
pub(super) struct Fetch {
    /// Digest of the view in effect when it began.
    pub stamp: u64,
    /// The transfer whose holders they are.
    pub epoch: u64,
    /// The number of holders that must reply.
    pub needed: u8,
    /// The former holders. Each replies with the version that it holds.
    pub holders: Replicas<Version>,
}

impl Fetch {
    /// Returns the number of holders that must reply.
    pub(super) fn needed(&self) -> u8 {
        self.needed
    }

    /// Whether the key is here. Without strictness, holders that are away are ignored.
    pub(super) fn is_complete(&self, is_strict: bool) -> bool {
        let waits = |state: &State<Version>| {
            matches!(state, State::Asked(_) | State::Congested | State::Arriving(_))
        };
        self.holders.replied() >= self.needed as usize
            || !is_strict && self.holders.count(waits) == 0
    }
}

/// Replicas are asked what they hold.
#[derive(Debug)]
pub(super) struct Read {
    /// Digest of the view of `replicas`.
    pub stamp: u64,
    /// The number of replicas that must reply.
    pub needed: u8,
    /// The version held here when it began, which the request names.
    pub known: Version,
    /// The version that the replicas are asked to promise; [`Version::NONE`] if no write is
    /// computed from their replies.
    pub promise: Version,
    /// Each replica replies with the version that it holds.
    pub replicas: Replicas<Version>,
    /// Since when replicas beyond the quorum are asked, because the quorum has no record.
    pub searches_since: Option<Instant>,
}

impl Read {
    /// Returns the number of replicas that must reply before the read can end.
    pub(super) fn needed(&self) -> u8 {
        match self.searches_since {
            Some(_) => self.needed.max(self.replicas.replied() as u8 + 1),
            None => self.needed,
        }
    }

    /// Whether enough replicas have replied.
    pub(super) fn is_complete(&self) -> bool {
        self.replicas.replied() >= self.needed as usize
    }

    /// Whether the read must be repeated although enough replicas have replied. `held` is the local
    /// version.
    pub(super) fn is_outdated(&self, held: Version) -> bool {
        // A write was undone here, and replicas were asked only for anything newer than it; or one
        // of them has promised another node a newer version.
        let newer = |state: &State<Version>| matches!(state, State::Replied(v) if *v > held);
        // A record that arrived in between was not requested for this write.
        let passed = self.promise != Version::NONE && held >= self.promise;
        passed || self.replicas.count(newer) > 0
    }
}

/// A replica's reply to a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ack {
    /// It holds the write, or something computed from it.
    Applied,
    /// It holds a newer write that was not computed from this one.
    Superseded,
    /// It holds a write that this one was not computed from.
    Conflict,
    /// It is away and was not sent a guarded write. It gets a hint unless that is undone.
    Unreached,
}

/// The state of a write that has been executed locally and whose result is being sent to the
/// replicas.
#[derive(Debug)]
pub(super) struct Write {
    /// Digest of the view of `replicas`.
    pub stamp: u64,
    pub version: Version,
    /// What it was computed from: replicas must not hold anything newer. `None` for a blind write.
    pub base: Option<Version>,
    /// How many replicas must have applied it.
    pub needed: u8,
    pub replicas: Replicas<Ack>,
    /// It was sent to a replica more than once, so what that holds now says nothing about what it
    /// held in between.
    pub sent_again: bool,
}

/// What follows from the acknowledgements of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Others may still acknowledge it.
    Wait,
    /// All replicas have replied or are unreachable, and the requester already has its reply.
    Done,
    /// A blind write met a newer one: it is repeated under a newer version.
    Retry,
    /// Every other replica that was sent the guarded write refused it. The write is undone if it
    /// has not been observed.
    Undo,
    /// Too few will acknowledge it.
    Short,
}

impl Write {
    /// How many replicas hold it.
    pub(super) fn applied(&self) -> usize {
        self.count(Ack::Applied)
    }

    /// Whether a replica has refused it for another write.
    pub(super) fn has_conflicts(&self) -> bool {
        self.count(Ack::Conflict) > 0
    }

    fn count(&self, ack: Ack) -> usize {
        self.replicas.count(|state| *state == State::Replied(ack))
    }

    /// Returns the verdict from the replies so far. `replied` means that the requester is no longer
    /// waiting.
    pub(super) fn verdict(&self, replied: bool) -> Verdict {
        let (applied, needed) = (self.applied(), self.needed as usize);
        let open = |state: &State<Ack>| !matches!(state, State::Replied(_) | State::Failed);
        let open = self.replicas.count(open);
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
        let conflicts = superseded + self.count(Ack::Conflict);
        let alone =
            conflicts + self.count(Ack::Unreached) + 1 == self.replicas.len() && applied == 1;
        if conflicts > 0 && alone && !self.sent_again {
            Verdict::Undo
        } else if open > 0 {
            // Some may still apply it; the requester should not wait for that.
            Verdict::Wait
        } else {
            Verdict::Short
        }
    }
}
