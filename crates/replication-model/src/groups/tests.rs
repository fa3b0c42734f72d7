//! Checks every reachable state of several scenarios, and that each rule is needed.

use stateright::Checker;

use super::Change::{ForgottenMerge, FullRestart, Merge, Move, Renew, Restart, Split};
use super::invariants::{AT_ENDS, DROPPED, EMPTY, EQUAL, INHERITS, LATE, LOSES, MIXED, SERVES};
use super::{Bounds, Change, Groups, Kept, Rule};
use crate::tests::{MAJORITIES, PAIR, WRITE_TO_ALL, check, violations};

type First = &'static [(u8, u8)];

const WHOLE: First = &[(0b11, 1)];
/// Two groups with the same positions, as after a split.
const SIBLINGS: First = &[(0b01, 1), (0b10, 1)];
const UNEQUAL: First = &[(0b01, 1), (0b10, 2)];
const THREE_ARCS: First = &[(0b001, 1), (0b110, 2)];

const FAILOVER: Groups = scenario(WHOLE, &[], [1, 1, 1]);
const SPLIT: Groups = scenario(WHOLE, &[Split(1)], [1, 1, 0]);
const MERGE: Groups = scenario(UNEQUAL, &[Merge], [1, 1, 0]);
const BACKUP: Groups = Groups { kept: &[Kept::Backup], ..scenario(SIBLINGS, &[Merge], [1, 1, 1]) };
const AGAIN: Groups = scenario(SIBLINGS, &[Merge, Split(1), Merge], [1, 0, 0]);
const OTHER_BORDER: Groups = scenario(THREE_ARCS, &[Merge, Split(2)], [0, 0, 0]);
const AWAY: Groups = scenario(SIBLINGS, &[Move(0), Move(1), Merge], [0, 0, 0]);
const FORGOTTEN: Groups = scenario(SIBLINGS, &[ForgottenMerge, Renew], [1, 0, 0]);
const AMID_SPLIT: Groups = scenario(WHOLE, &[Split(1), FullRestart(1)], [1, 0, 0]);
const AMID_MERGE: Groups = scenario(SIBLINGS, &[Merge, FullRestart(1)], [1, 0, 0]);
const AMID_MOVE: Groups = scenario(WHOLE, &[Move(0), FullRestart(1)], [1, 0, 0]);
const AMID_COPY: Groups =
    scenario(WHOLE, &[Split(1), Restart(0, Kept::Bounds), FullRestart(1)], [1, 0, 0]);

const fn scenario(first: First, changes: &'static [Change], counts: [u8; 3]) -> Groups {
    let [writes, failovers, restarts] = counts;
    let bounds = Bounds { writes, failovers, restarts };
    let kept = &[Kept::All, Kept::Bounds, Kept::Nothing];
    Groups { quorums: MAJORITIES, first, changes, bounds, kept, without: None }
}

/// Asserts the invariants, and that `cases` are reached. `lagging` are reached if W is below N.
#[track_caller]
fn assert_holds(scenario: Groups, cases: &[&'static str], lagging: &[&'static str]) {
    for quorums in [MAJORITIES, WRITE_TO_ALL, PAIR] {
        let checker = check(Groups { quorums, ..scenario });
        assert_eq!(violations(&checker), [], "{quorums:?}");
        let reached = checker.discoveries();
        let lagging = lagging.iter().filter(|_| quorums.write < quorums.replicas);
        let inherits = (scenario.bounds.writes > 0).then_some(&INHERITS);
        for case in cases.iter().chain(lagging).chain(inherits).chain([&SERVES]) {
            assert!(reached.contains_key(case), "{quorums:?}: {case}");
        }
    }
}

#[test]
fn groups_split_and_merge_across_a_failover_or_a_restart() {
    assert_holds(FAILOVER, &[], &[LOSES]);
    assert_holds(SPLIT, &[], &[LOSES]);
    assert_holds(scenario(WHOLE, SPLIT.changes, [1, 0, 1]), &[], &[]);
    assert_holds(MERGE, &[AT_ENDS], &[LOSES]);
    assert_holds(
        scenario(SIBLINGS, MERGE.changes, [1, 0, 1]),
        &[AT_ENDS, EMPTY, MIXED],
        &[DROPPED],
    );
    assert_holds(BACKUP, &[AT_ENDS, EQUAL], &[]);
}

#[test]
fn arcs_move_and_regroup_while_nodes_miss_decisions() {
    assert_holds(AWAY, &[AT_ENDS], &[]);
    assert_holds(AGAIN, &[AT_ENDS, LATE], &[]);
    assert_holds(OTHER_BORDER, &[AT_ENDS, MIXED], &[DROPPED]);
}

#[test]
fn a_roster_that_forgets_loses_no_write() {
    assert_holds(FORGOTTEN, &[], &[]);
    assert_holds(AMID_SPLIT, &[EQUAL, MIXED], &[DROPPED, LOSES]);
    assert_holds(AMID_MERGE, &[AT_ENDS, EQUAL, MIXED], &[DROPPED, LOSES]);
    assert_holds(AMID_MOVE, &[], &[LOSES]);
    assert_holds(AMID_COPY, &[EMPTY], &[MIXED]);
}

#[test]
#[ignore = "visits millions of states"]
fn more_kinds_of_events_can_come_together() {
    for scenario in [
        scenario(WHOLE, SPLIT.changes, [2, 1, 0]),
        scenario(WHOLE, SPLIT.changes, [1, 1, 1]),
        scenario(SIBLINGS, &[Merge, Split(1)], [1, 1, 0]),
        scenario(THREE_ARCS, OTHER_BORDER.changes, [1, 0, 0]),
        scenario(WHOLE, &[Move(0), Split(1)], [1, 0, 0]),
        scenario(SIBLINGS, &[Move(1), Move(1), Merge], [1, 0, 0]),
        scenario(SIBLINGS, FORGOTTEN.changes, [1, 1, 1]),
        scenario(WHOLE, AMID_SPLIT.changes, [1, 1, 0]),
        scenario(WHOLE, &[Split(1), FullRestart(0), Merge], [1, 0, 0]),
        scenario(WHOLE, &[Split(1), Move(1), FullRestart(1)], [1, 0, 0]),
        scenario(WHOLE, &[Split(1), FullRestart(1), FullRestart(0)], [1, 0, 0]),
        scenario(THREE_ARCS, &[Merge, FullRestart(1)], [1, 0, 0]),
    ] {
        assert_holds(scenario, &[], &[]);
    }
}

/// The whole protocol holds in each of these scenarios.
#[test]
fn an_invariant_fails_without_any_one_rule() {
    use Rule::*;
    for (rule, scenario) in [
        (ServeOwnArcs, SPLIT),
        (DropOwnArcs, AWAY),
        (NameTheGroup, SPLIT),
        (SplitKeepsFormer, OTHER_BORDER),
        (MergeStopsService, MERGE),
        (MergeNamesRoster, MERGE),
        (ResumeAboveOrigin, FORGOTTEN),
        (MergeIsUnsettled, OTHER_BORDER),
        (OriginCoversEnds, BACKUP),
        (SkipOlderRosters, AGAIN),
        (RetireSources, SPLIT),
        (MatchOwnEnd, BACKUP),
        (InheritOnlyEqual, AMID_SPLIT),
        (DropOnlyIfSettled, OTHER_BORDER),
        (KeepHighestBound, AMID_COPY),
        (KeepUnknownBound, BACKUP),
        (RosterListsProcess, FAILOVER),
        (FirstTermsAreHighest, AMID_MERGE),
        (FirstTermsFenceAll, AMID_MOVE),
    ] {
        let found = violations(&check(Groups { without: Some(rule), ..scenario }));
        assert!(!found.is_empty(), "{rule:?} is not needed");
    }
}
