//! What an operation knows in each of its phases, and what follows from that alone.
//!
//! Each [`Phase`] owns what only it needs and is built whole when it begins, so nothing of a former
//! phase, or of another operation, can be mistaken for its own. What the coordinator does in a phase
//! is in the file of that phase.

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
    /// Not started: its connection's previous request for the same key has not been answered.
    Queued,
    /// There is no room for the request, or for the answer, on the link with that core.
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

/// Waits for room on a link.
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
    /// Whether its key was hot then, so that the answer is worth a copy.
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

    /// One of those asked, `node`, will not perform it. Returns whether the other one may.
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
    /// How many holders must answer.
    pub needed: u8,
    /// They answer with the version that they hold.
    pub holders: Replicas<Version>,
}

impl Fetch {
    /// How many holders must answer.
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
    /// How many of them must answer.
    pub needed: u8,
    /// The version held here when it began, which the request names.
    pub known: Version,
    /// The version that they are asked to promise; [`Version::NONE`] if nothing is computed from
    /// what they answer.
    pub promise: Version,
    /// They answer with the version that they hold.
    pub replicas: Replicas<Version>,
    /// Since when replicas beyond the quorum are asked, because the quorum has no record.
    pub searches_since: Option<Instant>,
}

impl Read {
    /// How many replicas must answer before it can end.
    pub(super) fn needed(&self) -> u8 {
        match self.searches_since {
            Some(_) => self.needed.max(self.replicas.replied() as u8 + 1),
            None => self.needed,
        }
    }

    /// Whether enough replicas have answered.
    pub(super) fn is_complete(&self) -> bool {
        self.replicas.replied() >= self.needed as usize
    }

    /// Whether it has to be repeated although enough have answered, when version `held` is here.
    pub(super) fn is_outdated(&self, held: Version) -> bool {
        // A write was undone here, and replicas were asked only for anything newer than it; or one
        // of them has promised another node a newer version.
        let newer = |state: &State<Version>| matches!(state, State::Replied(v) if *v > held);
        // A record that arrived in between was not requested for this write.
        let passed = self.promise != Version::NONE && held >= self.promise;
        passed || self.replicas.count(newer) > 0
    }
}

/// How a replica has answered a write.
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

/// The request has been performed here, and the replicas are sent the result.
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
    /// All replicas have answered or are away, and nobody waits for the operation.
    Done,
    /// A blind write met a newer one: it is repeated under a newer version.
    Retry,
    /// A guarded write was refused by all others that were sent it: it is undone, if nobody has seen it.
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

    /// What follows from the answers so far; `replied`: nobody waits for it any more.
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
