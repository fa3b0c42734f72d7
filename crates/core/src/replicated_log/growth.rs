//! With several groups, measures how much a core has grown by writes that its followers may lack.

use std::time::Duration;

use crate::shared_replication::{GroupKey, PermitReport};
use ringlane_coordinator::Coordinator;
use ringlane_types::time::Instant;

/// A turn that logs less than the node's memory divided by this counts as committed at once.
const SMALL_DIVISOR: u64 = 1024;
/// So does one that has waited this long, because its group has probably stopped.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(5);
/// No key takes more memory than this multiple of its records.
const GROWTH_PER_LOGGED_BYTE: i64 = 8;

/// Finds how much memory was free before the writes of a core that the reports may lack.
#[derive(Debug, Default)]
pub(super) struct UncommittedGrowth {
    /// The free bytes at the start of this turn, or of the transaction that it continues.
    free_at_start: i64,
    turns: Vec<LoggedTurn>,
    permit: Permit,
}

/// How far a core is with the [permit](super::replica_space).
#[derive(Clone, Copy, Debug, Default)]
enum Permit {
    #[default]
    Unwanted,
    Wanted,
    /// It arrived when these bytes were free.
    Held {
        free: i64,
    },
    Committing,
}

#[derive(Debug)]
struct LoggedTurn {
    group: GroupKey,
    turn: u64,
    free_before: i64,
    logged_at: Instant,
    /// The core keeps the permit until this turn is committed.
    detains_permit: bool,
}

impl UncommittedGrowth {
    /// Returns the free bytes before all uncommitted writes. A transaction that goes on has logged `held_bytes` so far.
    pub(super) fn begin_turn(&mut self, free: i64, held_bytes: usize, now: Instant) -> i64 {
        // The bound forgets earlier transactions, if one follows the other.
        let before_held = free + GROWTH_PER_LOGGED_BYTE * held_bytes as i64;
        self.free_at_start = self.free_at_start.clamp(free, before_held);
        self.turns.retain(|turn| now.since(turn.logged_at) < COMMIT_TIME_MAX);
        match self.permit {
            Permit::Held { free } => free,
            _ => self.turns.iter().map(|turn| turn.free_before).fold(self.free_at_start, i64::max),
        }
    }

    /// Counts growth from these `free` bytes. Earlier writes have stayed within the core's share.
    pub(super) fn on_permit(&mut self, free: i64) {
        assert!(matches!(self.permit, Permit::Wanted), "a core gets the permit only on request");
        self.permit = Permit::Held { free };
    }

    /// Asks for the permit or returns it, after the changes of a turn have been logged.
    pub(super) fn end_turn(&mut self, coordinator: &mut Coordinator) -> Option<PermitReport> {
        match self.permit {
            Permit::Unwanted if coordinator.wants_permit() => {
                self.permit = Permit::Wanted;
                Some(PermitReport::Wanted)
            }
            Permit::Held { .. } if coordinator.held_point().is_none() => {
                coordinator.end_permit();
                self.turns.iter_mut().for_each(|turn| turn.detains_permit = true);
                self.permit = Permit::Committing;
                self.end_turn(coordinator)
            }
            Permit::Committing if self.turns.iter().all(|turn| !turn.detains_permit) => {
                self.permit = Permit::Unwanted;
                Some(PermitReport::Returned)
            }
            _ => None,
        }
    }

    /// Whether a turn that logs these `bytes` matters on a node with `memory_bytes`.
    pub(super) fn counts(bytes: usize, memory_bytes: u64) -> bool {
        bytes as u64 >= memory_bytes / SMALL_DIVISOR
    }

    pub(super) fn on_logged(&mut self, group: GroupKey, turn: u64, now: Instant) {
        self.turns.push(LoggedTurn {
            group,
            turn,
            free_before: self.free_at_start,
            logged_at: now,
            detains_permit: false,
        });
    }

    /// Forgets the turns of a `group` up to `committed`.
    pub(super) fn on_committed(&mut self, group: GroupKey, committed: u64) {
        self.turns.retain(|logged| logged.group != group || logged.turn > committed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_ring::Point;

    const NOW: Instant = Instant::from_millis(1_700_000_000_000);

    #[test]
    fn growth_counts_until_its_turn_is_committed_or_has_waited_too_long() {
        let mut growth = UncommittedGrowth::default();
        assert_eq!(growth.begin_turn(1000, 0, NOW), 1000);
        growth.on_logged(Point(1), 7, NOW);
        assert_eq!(growth.begin_turn(600, 0, NOW), 1000);
        growth.on_logged(Point(2), 3, NOW);
        growth.on_committed(Point(1), 6);
        assert_eq!(growth.begin_turn(500, 0, NOW), 1000);
        growth.on_committed(Point(1), 7);
        assert_eq!(growth.begin_turn(500, 0, NOW), 600);
        assert_eq!(growth.begin_turn(500, 0, NOW.after(COMMIT_TIME_MAX)), 500);
    }

    #[test]
    fn a_transaction_counts_from_its_start_and_not_from_that_of_an_earlier_one() {
        let mut growth = UncommittedGrowth::default();
        assert_eq!(growth.begin_turn(1000, 0, NOW), 1000);
        assert_eq!(growth.begin_turn(700, 200, NOW), 1000);
        assert_eq!(growth.begin_turn(500, 1, NOW), 500 + GROWTH_PER_LOGGED_BYTE);
    }
}
