//! Checks every reachable state of a migration, and that each rule is needed.

use stateright::{Checker, Model};

use super::Action::{self, *};
use super::{Bounds, Migration, Rule, State};
use crate::tests::{MAJORITIES, PAIR, WRITE_TO_ALL, check, violations};

const ONE_WRITE: Migration = scenario([1, 0, 0, 0]);
const LATE_WRITES: Migration = scenario([2, 0, 0, 0]);
const RESTART: Migration = scenario([1, 1, 1, 0]);
const DROPS: Migration = scenario([1, 0, 0, 2]);
const EVICTION: Migration = Migration { evicts: true, ..scenario([2, 0, 0, 1]) };

const fn scenario([writes, decisions, restarts, drops]: [u8; 4]) -> Migration {
    let bounds = Bounds { writes, decisions, restarts, drops };
    Migration { quorums: MAJORITIES, bounds, evicts: false, without: None }
}

/// Asserts the invariants, and that each case is reached which the scenario allows.
#[track_caller]
fn assert_holds(scenario: Migration) {
    for quorums in [MAJORITIES, WRITE_TO_ALL, PAIR] {
        let checker = check(Migration { quorums, ..scenario });
        assert_eq!(violations(&checker), [], "{quorums:?}");
        for (case, is_possible) in [
            ("a deletion passes the migration", true),
            ("a write that timed out is kept", true),
            ("a write that timed out is dropped", true),
            ("a late write blocks an attempt", true),
            ("a second attempt succeeds", scenario.bounds.decisions > 0),
            ("a restarted node copies", scenario.bounds.restarts > 0),
            ("a replica lacks a live key", scenario.evicts),
        ] {
            assert_eq!(checker.discovery(case).is_some(), is_possible, "{quorums:?}: {case}");
        }
    }
}

#[test]
fn a_migration_survives_late_and_undone_writes() {
    assert_holds(LATE_WRITES);
}

#[test]
fn a_migration_survives_a_cancellation_and_a_restart() {
    assert_holds(RESTART);
}

#[test]
#[ignore = "explores many states: .ci/run models"]
fn a_migration_survives_evictions_and_lost_tombstones() {
    assert_holds(DROPS);
    assert_holds(Migration { evicts: true, ..DROPS });
    assert_holds(EVICTION);
}

/// The whole protocol holds in each of these scenarios.
#[test]
fn an_invariant_fails_without_any_one_rule() {
    use Rule::*;
    let pair = |scenario| Migration { quorums: PAIR, ..scenario };
    for (rule, scenario) in [
        (ScanLiveKeys, ONE_WRITE),
        (TrackBeforeScan, ONE_WRITE),
        (TrackUndo, pair(LATE_WRITES)),
        (ReplyWhileTracking, ONE_WRITE),
        (CompareWithAll, ONE_WRITE),
        (DiscardEarlierReplies, ONE_WRITE),
        (EqualAwaitsRequests, ONE_WRITE),
        (EqualAwaitsKeys, ONE_WRITE),
        (StayPaused, ONE_WRITE),
        (FenceWrites, ONE_WRITE),
        (FenceMerges, pair(LATE_WRITES)),
        (ReportsNameRoster, pair(RESTART)),
        (UpgradeAwaitsAll, ONE_WRITE),
        (UpgradeNamesRoster, pair(RESTART)),
        (RosterListsProcess, pair(RESTART)),
        (InheritOnlySameProcess, pair(RESTART)),
        (InheritAcrossRosters, pair(RESTART)),
        (LogIgnoresCoordinators, ONE_WRITE),
    ] {
        let found = violations(&check(Migration { without: Some(rule), ..scenario }));
        assert!(!found.is_empty(), "{rule:?} is not needed");
    }
}

/// Asserts that node 2 reaches the origin with a stale key. All nodes report Equal between the two
/// lists of steps, when no request is left, so waiting for Compared and Quiet would not help.
#[track_caller]
fn assert_stale(model: Migration, exists: bool, before: &[Action], after: &[Action]) {
    let take = |state: State, step: &Action| {
        let next = model.next_steps(&state).into_iter().find(|it| it.0 == *step);
        next.unwrap_or_else(|| panic!("{step:?} is not possible")).1
    };
    let state = before.iter().fold(State::new(model.members(), model.bounds, exists), take);
    assert!(state.requests.iter().all(Option::is_none));
    let reports = [0, 1, 2].map(|node| ReportEqual { node });
    let upgrade = [Upgrade, Learn { node: 2, roster: 2 }];
    let state = [&reports, after, &upgrade].concat().iter().fold(state, take);
    assert!(!(model.property("fresh origin").condition)(&model, &state));
}

/// A write that is acknowledged, and that node 2 misses.
fn write(version: u8, is_live: bool) -> Vec<Action> {
    vec![
        Coordinate { node: 0, is_live },
        Deliver { node: 0, version },
        Deliver { node: 1, version },
    ]
}

fn start(node: usize) -> Vec<Action> {
    vec![Learn { node, roster: 1 }, Scan { node }]
}

fn round(node: usize) -> Vec<Action> {
    (0..3).filter(|it| *it != node).map(|other| Compare { node, other }).collect()
}

#[test]
fn a_merge_after_equal_would_bring_a_deleted_key_back() {
    let model = Migration { without: Some(Rule::FenceMerges), ..LATE_WRITES };
    let starts = [0, 1, 2].map(start).concat();
    let steps = [starts, write(1, true), round(0), write(2, false), round(0), round(1)];
    assert_stale(model, false, &steps.concat(), &[Merge { node: 2, version: 1 }]);
}

#[test]
fn a_merge_after_equal_would_give_an_evicted_key_an_old_value() {
    let model = Migration { without: Some(Rule::FenceMerges), ..EVICTION };
    let (starts, rounds) = ([0, 1, 2].map(start).concat(), [0, 1, 2].map(round).concat());
    let eviction = vec![DropRecord { node: 2 }];
    let steps = [starts, write(1, true), round(0), write(2, true), eviction, rounds];
    assert_stale(model, true, &steps.concat(), &[Merge { node: 2, version: 1 }]);
}

#[test]
fn a_reply_before_the_start_would_hide_a_deletion() {
    let model = Migration { without: Some(Rule::ReplyWhileTracking), ..ONE_WRITE };
    let steps = [start(2), round(2), write(1, false), start(0), start(1)];
    assert_stale(model, true, &steps.concat(), &[]);
}
