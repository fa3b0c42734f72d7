//! Checks every reachable state within several bounds, and that each rule is needed.

use std::hash::Hash;

use stateright::{Checker, Expectation, HasDiscoveries, Model};

use super::*;

pub(crate) const MAJORITIES: Quorums = Quorums { replicas: 3, write: 2, read: 2 };
pub(crate) const WRITE_TO_ALL: Quorums = Quorums { replicas: 3, write: 3, read: 1 };
pub(crate) const PAIR: Quorums = Quorums { replicas: 2, write: 2, read: 1 };

/// One write and one change of leader. The other bounds add to these.
const FAILOVER: Bounds = Bounds { writes: 1, reads: 0, terms: 1, replacements: 0, restarts: 0 };
const READS: Bounds = Bounds { writes: 2, reads: 1, ..FAILOVER };
const TWO_FAILOVERS: Bounds = Bounds { writes: 2, terms: 2, ..FAILOVER };
const RESTART: Bounds = Bounds { writes: 2, restarts: 1, ..FAILOVER };
const RESTART_AMID_FAILOVERS: Bounds = Bounds { terms: 2, restarts: 1, ..FAILOVER };
const READ_AMID_REPLACEMENT: Bounds = Bounds { reads: 1, replacements: 1, ..FAILOVER };
const FAILOVER_AMID_REPLACEMENT: Bounds = Bounds { terms: 2, replacements: 1, ..FAILOVER };

#[track_caller]
fn assert_holds(bounds: Bounds) {
    for quorums in [MAJORITIES, WRITE_TO_ALL, PAIR] {
        assert_eq!(
            violations(&check(ReplicatedLog { quorums, bounds, without: None })),
            [],
            "{quorums:?}"
        );
    }
}

/// Visits the states of a model, until an invariant fails.
pub(crate) fn check<M>(model: M) -> impl Checker<M>
where
    M: Model<State: Hash + Clone + PartialEq + Send + Sync, Action: Clone + PartialEq>
        + Send
        + Sync
        + 'static,
{
    model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_dfs().join()
}

/// The invariants that fail, each with the steps that lead there.
pub(crate) fn violations<M>(checker: &impl Checker<M>) -> Vec<(&'static str, Vec<M::Action>)>
where
    M: Model<State: Clone + PartialEq, Action: Clone + PartialEq>,
{
    let mut found = checker.discoveries();
    found.retain(|name, _| checker.model().property(name).expectation == Expectation::Always);
    found.into_iter().map(|(name, path)| (name, path.into_actions())).collect()
}

#[test]
#[ignore = "explores many states: .ci/run models"]
fn reads_are_fresh_and_stay_true_across_a_failover() {
    assert_holds(READS);
}

#[test]
#[ignore = "explores many states: .ci/run models"]
fn writes_and_transactions_survive_two_failovers() {
    assert_holds(TWO_FAILOVERS);
}

#[test]
#[ignore = "explores many states: .ci/run models"]
fn a_restart_with_or_without_data_loses_nothing() {
    assert_holds(RESTART);
    assert_holds(RESTART_AMID_FAILOVERS);
}

#[test]
#[ignore = "explores many states: .ci/run models"]
fn a_member_is_replaced_without_a_lost_write_or_a_stale_read() {
    assert_holds(READ_AMID_REPLACEMENT);
    assert_holds(FAILOVER_AMID_REPLACEMENT);
}

#[test]
#[ignore = "takes a minute"]
fn all_kinds_of_events_can_come_together() {
    assert_holds(Bounds { writes: 1, reads: 1, terms: 1, replacements: 1, restarts: 1 });
}

/// Each of these bounds is one within which the whole protocol holds.
#[test]
fn an_invariant_fails_without_any_one_rule() {
    use Rule::*;
    for (rule, quorums, bounds) in [
        (CommitAtQuorum, MAJORITIES, RESTART),
        (WholeTransactions, MAJORITIES, RESTART),
        (ReadCoresAreLogged, MAJORITIES, RESTART),
        (RefuseOlderTerms, MAJORITIES, RESTART),
        (FenceQuorum, MAJORITIES, RESTART),
        (HighestTermWins, MAJORITIES, TWO_FAILOVERS),
        (MergeStreams, MAJORITIES, RESTART),
        (CommitAdoptedEntries, MAJORITIES, TWO_FAILOVERS),
        (EnterTermComplete, MAJORITIES, TWO_FAILOVERS),
        (ReadsAwaitCommit, MAJORITIES, READS),
        (ConfirmReads, MAJORITIES, READS),
        (ReplicaReadsNeedWriteQuorum, WRITE_TO_ALL, READS),
        (ReplicaReadsCheckPromise, MAJORITIES, READ_AMID_REPLACEMENT),
        (IncompleteReplicasDoNotCount, MAJORITIES, RESTART),
        (CatchUpIsFresh, MAJORITIES, RESTART),
        (RestartLearnsTerm, MAJORITIES, RESTART),
        (FenceFormerMembers, WRITE_TO_ALL, READ_AMID_REPLACEMENT),
        (FenceFormerReaders, WRITE_TO_ALL, READ_AMID_REPLACEMENT),
        (SettleBeforeServing, MAJORITIES, FAILOVER_AMID_REPLACEMENT),
    ] {
        let found = violations(&check(ReplicatedLog { quorums, bounds, without: Some(rule) }));
        assert!(!found.is_empty(), "{rule:?} is not needed");
    }
}
