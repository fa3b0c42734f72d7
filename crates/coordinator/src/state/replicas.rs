//! Tracks the replicas that a quorum read or write contacts, and the reply of each.

use arrayvec::ArrayVec;

use crate::Members;
use ringlane_cluster_types::identity::{Boot, NodeKey};
use ringlane_ring::REPLICAS_MAX;
use ringlane_types::time::Instant;

/// The state of one replica in the current phase; `A` is the type of its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State<A> {
    /// Not asked, or to be asked again.
    Unasked,
    /// Asked at this time.
    Asked(Instant),
    /// To be asked when its link has capacity.
    Congested,
    /// The replica has replied.
    Replied(A),
    /// The replica returned a version of a large collection. The reply counts once that version has
    /// been fetched.
    Arriving(A),
    /// The replica cannot take part: it is unreachable, or out of memory.
    Failed,
}

/// One replica and its state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replica<A> {
    pub node: NodeKey,
    pub boot: Boot,
    pub state: State<A>,
}

/// The replicas of one key under one view.
#[derive(Debug)]
pub(crate) struct Replicas<A> {
    list: ArrayVec<Replica<A>, REPLICAS_MAX>,
}

impl<A> FromIterator<Replica<A>> for Replicas<A> {
    fn from_iter<I: IntoIterator<Item = Replica<A>>>(replicas: I) -> Self {
        let list: ArrayVec<_, REPLICAS_MAX> = replicas.into_iter().collect();
        assert!(!list.is_empty(), "every key has a replica");
        debug_assert!(
            (1..list.len()).all(|at| list[..at].iter().all(|one| one.node != list[at].node)),
            "each node holds a key once"
        );
        Self { list }
    }
}

impl<A: Copy> Replicas<A> {
    /// The `members`, of which only `me` has replied so far, with `reply`.
    pub(crate) fn new(members: &Members, me: NodeKey, reply: A) -> Self {
        let state = |node| if node == me { State::Replied(reply) } else { State::Unasked };
        members.iter().map(|&(node, boot)| Replica { node, boot, state: state(node) }).collect()
    }

    /// Returns the nodes without their states.
    pub(crate) fn members(&self) -> impl Iterator<Item = (NodeKey, Boot)> {
        self.list.iter().map(|replica| (replica.node, replica.boot))
    }

    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    pub(crate) fn at(&self, at: usize) -> Replica<A> {
        self.list[at]
    }

    /// The bit that stands for `node` in a set of these replicas.
    pub(crate) fn bit_of(&self, node: NodeKey) -> u8 {
        const { assert!(REPLICAS_MAX <= u8::BITS as usize) };
        1 << self.list.iter().position(|replica| replica.node == node).expect("it is a replica")
    }

    /// Sets the state of a replica that has not replied.
    pub(crate) fn set(&mut self, at: usize, state: State<A>) {
        assert!(!matches!(self.list[at].state, State::Replied(_)), "an answer stands");
        self.list[at].state = state;
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Replica<A>> {
        self.list.iter()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Replica<A>> {
        self.list.iter_mut()
    }

    /// Counts the replicas whose state passes `is`.
    pub(crate) fn count(&self, is: impl Fn(&State<A>) -> bool) -> usize {
        self.list.iter().filter(|replica| is(&replica.state)).count()
    }

    /// Returns the number of replicas that have replied.
    pub(crate) fn replied(&self) -> usize {
        self.count(|state| matches!(state, State::Replied(_)))
    }

    /// Returns the reply of `node`.
    pub(crate) fn reply_of(&self, node: NodeKey) -> Option<A> {
        let replica = self.list.iter().find(|replica| replica.node == node)?;
        match replica.state {
            State::Replied(reply) => Some(reply),
            _ => None,
        }
    }

    /// Returns the number of replicas that have been asked and have not replied.
    pub(crate) fn asked(&self) -> usize {
        self.count(|state| matches!(state, State::Asked(_)))
    }

    /// Returns the first replica that has been asked and has not replied.
    pub(crate) fn first_asked(&self) -> Option<NodeKey> {
        let asked = self.list.iter().find(|replica| matches!(replica.state, State::Asked(_)));
        asked.map(|replica| replica.node)
    }

    /// Whether `node` has been asked and has not replied.
    pub(crate) fn has_asked(&self, node: NodeKey) -> bool {
        let asked = |replica: &Replica<A>| matches!(replica.state, State::Asked(_));
        self.list.iter().any(|replica| replica.node == node && asked(replica))
    }

    /// Records the reply of `node`, which must have been asked.
    pub(crate) fn on_reply(&mut self, node: NodeKey, state: State<A>) {
        let replica = self.list.iter_mut().find(|replica| replica.node == node);
        let replica = replica.expect("the caller has looked: it was asked");
        assert!(matches!(replica.state, State::Asked(_)), "an answer that nobody waits for");
        assert!(!matches!(state, State::Asked(_) | State::Congested), "an answer ends the wait");
        replica.state = state;
    }

    /// Resets every replica that was waiting for link capacity to unasked.
    pub(crate) fn end_congestions(&mut self) {
        let waited = self.list.iter_mut().filter(|it| matches!(it.state, State::Congested));
        waited.for_each(|replica| replica.state = State::Unasked);
    }

    /// Resets `node` to unasked if it was waiting for link capacity. Returns whether it was
    /// waiting.
    pub(crate) fn end_congestion(&mut self, node: NodeKey) -> bool {
        let waited = |replica: &&mut Replica<A>| {
            replica.node == node && matches!(replica.state, State::Congested)
        };
        let Some(replica) = self.list.iter_mut().find(waited) else { return false };
        replica.state = State::Unasked;
        debug_assert!(!self.has_asked(node), "it is asked once");
        true
    }
}
