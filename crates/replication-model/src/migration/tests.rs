//! Checks every reachable state of a migration, and that each rule is needed.

use stateright::Checker;

use super::{Bounds, Migration, Rule};
use crate::tests::{MAJORITIES, PAIR, WRITE_TO_ALL, check, violations};

const LATE_WRITES: Migration = scenario([2, 0, 0]);
const CRASH: Migration = scenario([1, 1, 1]);

const fn scenario([writes, failovers, restarts]: [u8; 3]) -> Migration {
    Migration { quorums: MAJORITIES, bounds: Bounds { writes, failovers, restarts }, without: None }
}

/// Asserts the invariants, and that each case is reached which the quorums and bounds allow.
#[track_caller]
fn assert_holds(scenario: Migration) {
    let Bounds { failovers, restarts, .. } = scenario.bounds;
    for quorums in [MAJORITIES, WRITE_TO_ALL, PAIR] {
        let checker = check(Migration { quorums, ..scenario });
        assert_eq!(violations(&checker), [], "{quorums:?}");
        let can_lag = quorums.write < quorums.replicas;
        for (case, is_possible) in [
            ("a deletion passes the migration", true),
            ("the group commits a write", true),
            ("a member misses a seal", can_lag),
            ("a node keeps a write that a seal lacks", can_lag && failovers > 0),
            ("a committed seal is repeated", failovers > 0),
            ("the collecting leader loses its data", can_lag && failovers.min(restarts) > 0),
        ] {
            assert!(!is_possible || checker.discovery(case).is_some(), "{quorums:?}: {case}");
        }
    }
}

#[test]
fn a_migration_survives_late_coordinators_and_the_crash_of_its_leader() {
    assert_holds(LATE_WRITES);
    assert_holds(CRASH);
}

#[test]
#[ignore = "visits many more states"]
fn two_writes_and_a_failover_can_come_together() {
    assert_holds(scenario([2, 1, 0]));
}

/// The whole protocol holds in each of these scenarios.
#[test]
fn an_invariant_fails_without_any_one_rule() {
    use Rule::*;
    for (rule, scenario) in [
        (SealStopsService, LATE_WRITES),
        (SealAtQuorum, LATE_WRITES),
        (InheritOnlySealed, LATE_WRITES),
        (FenceCoordinators, LATE_WRITES),
        (FenceSurvivesRestart, CRASH),
        (CollectReadQuorum, LATE_WRITES),
        (CollectCompleteReplicas, CRASH),
        (ReplaceInPlace, CRASH),
        (ReplaceNewerRecords, LATE_WRITES),
        (KeepTombstones, CRASH),
        (CollectOnce, CRASH),
    ] {
        let found = violations(&check(Migration { without: Some(rule), ..scenario }));
        assert!(!found.is_empty(), "{rule:?} is not needed");
    }
}
