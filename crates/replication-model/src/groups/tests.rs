//! Checks every reachable state of several scenarios, and that each rule is needed.

use stateright::{Checker, Expectation, HasDiscoveries, Model};

use super::Change::{Merge, Migrate, Move, Split};
use super::{Action, Bounds, Change, Groups, Rule};
use crate::tests::{MAJORITIES, PAIR, WRITE_TO_ALL};

const SPLIT: Groups = scenario(&[Split], [2, 1, 0]);
const MERGE: Groups = scenario(&[Split, Merge], [0, 1, 0]);
const RESTART: Groups = scenario(&[Split, Merge], [1, 0, 1]);
const SPLIT_AGAIN: Groups = scenario(&[Split, Merge, Split], [1, 0, 0]);
const AWAY: Groups = scenario(&[Split, Move(1), Move(0), Merge], [0, 0, 0]);
const BACK: Groups = scenario(&[Split, Move(1), Move(1), Merge], [1, 0, 0]);
const MIGRATION: Groups = scenario(&[Migrate], [2, 0, 0]);
const CRASH_AMID_MIGRATION: Groups = scenario(&[Migrate], [1, 1, 1]);

const fn scenario(changes: &'static [Change], [writes, failovers, restarts]: [u8; 3]) -> Groups {
    let bounds = Bounds { writes, failovers, restarts };
    Groups { quorums: MAJORITIES, changes, bounds, without: None }
}

fn check(model: Groups) -> impl Checker<Groups> {
    model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_dfs().join()
}

/// The invariants that fail, each with the steps that lead there.
fn violations(checker: &impl Checker<Groups>) -> Vec<(&'static str, Vec<Action>)> {
    let mut found = checker.discoveries();
    found.retain(|name, _| checker.model().property(name).expectation == Expectation::Always);
    found.into_iter().map(|(name, path)| (name, path.into_actions())).collect()
}

/// Asserts the invariants, and that each case is reached which the quorums and bounds allow.
#[track_caller]
fn assert_holds(scenario: Groups) {
    let Bounds { writes, failovers, restarts } = scenario.bounds;
    for quorums in [MAJORITIES, WRITE_TO_ALL, PAIR] {
        let checker = check(Groups { quorums, ..scenario });
        assert_eq!(violations(&checker), [], "{quorums:?}");
        let can_lag = quorums.write < quorums.replicas;
        let can_crash = can_lag && scenario.has_coordinators(0) && failovers.min(restarts) > 0;
        for (case, is_possible) in [
            ("a deletion passes all changes", writes > 0),
            ("the last group commits a write", writes > 0),
            ("a member misses a seal", can_lag),
            ("a node keeps a write that a seal lacks", can_lag && writes.min(failovers) > 0),
            ("a committed seal is repeated", failovers > 0),
            ("the collecting leader loses its data", can_crash),
        ] {
            assert!(!is_possible || checker.discovery(case).is_some(), "{quorums:?}: {case}");
        }
    }
}

#[test]
fn groups_split_and_merge_across_a_failover_or_a_restart() {
    assert_holds(SPLIT);
    assert_holds(MERGE);
    assert_holds(RESTART);
}

#[test]
fn an_arc_moves_away_and_back_and_changes_its_group_again() {
    assert_holds(AWAY);
    assert_holds(BACK);
    assert_holds(SPLIT_AGAIN);
}

#[test]
fn a_migration_survives_late_coordinators_and_the_crash_of_its_leader() {
    assert_holds(MIGRATION);
    assert_holds(CRASH_AMID_MIGRATION);
}

#[test]
#[ignore = "takes half a minute"]
fn more_kinds_of_events_can_come_together() {
    assert_holds(scenario(MERGE.changes, [1, 1, 0]));
    assert_holds(scenario(AWAY.changes, [1, 0, 0]));
    assert_holds(scenario(BACK.changes, [0, 1, 0]));
    assert_holds(scenario(MIGRATION.changes, [2, 1, 0]));
}

/// The whole protocol holds in each of these scenarios.
#[test]
fn an_invariant_fails_without_any_one_rule() {
    use Rule::*;
    for (rule, scenario) in [
        (ServeOwnArcs, SPLIT),
        (DropOwnArcs, AWAY),
        (SealStopsService, SPLIT),
        (SealAtQuorum, SPLIT),
        (CommonQuorum, MERGE),
        (SealIsLatest, SPLIT),
        (InheritOnlySealed, SPLIT),
        (RetireSources, BACK),
        (FenceCoordinators, MIGRATION),
        (FenceSurvivesRestart, CRASH_AMID_MIGRATION),
        (CollectReadQuorum, MIGRATION),
        (CollectCompleteReplicas, CRASH_AMID_MIGRATION),
        (ReplaceInPlace, CRASH_AMID_MIGRATION),
        (ReplaceNewerRecords, MIGRATION),
        (KeepTombstones, CRASH_AMID_MIGRATION),
        (CollectOnce, CRASH_AMID_MIGRATION),
    ] {
        let found = violations(&check(Groups { without: Some(rule), ..scenario }));
        assert!(!found.is_empty(), "{rule:?} is not needed");
    }
}
