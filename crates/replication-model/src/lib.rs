//! A model of the replicated log for strict clusters, which `stateright` checks exhaustively.
//!
//! It has one replica group on nodes with two cores. `crates/replication/README.md` states the
//! protocol, its [rules](Rule) and its invariants. The tests show that the invariants hold, and that
//! one of them fails without any one rule.
//!
//! The network is implicit. A message can be lost, repeated or delayed for any time, because a replica
//! may at any moment receive whatever a leader has ever sent. A reply takes effect at once, and its
//! receiver remembers it although the sender changes, which is the same as a late reply.
//!
//! Two models build on this one: [`groups`] moves keys between several groups, and [`migration`] moves
//! them from coordinators to a group.
//!
//! This crate is internal to Ringlane and has no stable API.

#![deny(missing_docs, unreachable_pub)]

mod actions;
pub mod groups;
pub mod migration;
mod observer;
mod set;
mod state;
mod streams;
#[cfg(test)]
mod tests;

use stateright::{Model, Property};

pub use actions::Action;
pub use state::State;

/// Ends a step that is not possible.
fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}

/// The number of replicas, and the quorums of writes and reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Quorums {
    /// N.
    pub replicas: u32,
    /// W.
    pub write: u32,
    /// R.
    pub read: u32,
}

/// How often each kind of event can happen in one behaviour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Bounds {
    /// Writes of one key, and transactions over both cores.
    pub writes: u8,
    /// Reads, at a leader or at the replicas.
    pub reads: u8,
    /// Terms after the first.
    pub terms: u8,
    /// Those of the terms that replace a member.
    pub replacements: u8,
    /// Restarts, with or without the data.
    pub restarts: u8,
}

/// A rule of the protocol, which a test can remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// A write is acknowledged once W replicas have it.
    CommitAtQuorum,
    /// A replica applies a transaction on all its cores at once.
    WholeTransactions,
    /// A transaction is in the stream of each core that it has read, too.
    ReadCoresAreLogged,
    /// A replica refuses the entries of a term below one that it has promised.
    RefuseOlderTerms,
    /// A new leader collects the logs of N - W + 1 replicas.
    FenceQuorum,
    /// It adopts the logs of the highest term, however short they are.
    HighestTermWins,
    /// It takes the longest stream of each core from those logs.
    MergeStreams,
    /// What it has adopted is committed only when W replicas have it in the new term.
    CommitAdoptedEntries,
    /// A replica enters a term only with all that the term's leader has adopted.
    EnterTermComplete,
    /// A read waits until what it has seen is committed.
    ReadsAwaitCommit,
    /// R replicas confirm the leader's term after a read has begun.
    ConfirmReads,
    /// A read without the leader needs W equal logs, however small R is.
    ReplicaReadsNeedWriteQuorum,
    /// A replica that has promised a higher term takes no part in such a read.
    ReplicaReadsCheckPromise,
    /// A replica that has lost or dropped data counts for no quorum until it has caught up.
    IncompleteReplicasDoNotCount,
    /// It has caught up only at a position that the leader has named since the loss.
    CatchUpIsFresh,
    /// A node without its data promises the roster's current term when it starts.
    RestartLearnsTerm,
    /// Until a change of members has settled, a new leader fences the former members.
    FenceFormerMembers,
    /// It fences N - R + 1 of them, so that no former leader can confirm a read.
    FenceFormerReaders,
    /// New members serve only when the roster has recorded that W of them have the adopted log.
    SettleBeforeServing,
}

/// The protocol, with the bounds of one check.
#[derive(Clone, Copy, Debug)]
pub struct ReplicatedLog {
    /// The quorums.
    pub quorums: Quorums,
    /// The bounds.
    pub bounds: Bounds,
    /// The rule that is removed, if any.
    pub without: Option<Rule>,
}

impl ReplicatedLog {
    fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }
}

impl Model for ReplicatedLog {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::new(self)]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        self.list_actions(state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        self.apply(&mut next, action)?;
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always("one history", |_, state: &State| state.keeps_what_was_revealed()),
            Property::always("whole transactions", |_, state: &State| state.serves_whole_log()),
            Property::always("fresh reads", |_, state: &State| !state.observer.has_stale_read),
        ]
    }
}
