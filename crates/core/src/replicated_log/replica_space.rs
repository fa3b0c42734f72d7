//! With several groups, keeps a leader's uncommitted writes within the memory of their followers.
//!
//! A follower holds other keys than its leader, so it can be nearly full while the leader is empty. It would have to drop
//! the group's keys for an entry that does not fit. So each node reports how much it can still store, beside its
//! acknowledgements. A write runs out of memory on its leader if that has grown by more since its last commit.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::post::{Post, Topic};
use crate::shared_replication::GroupKey;
use ringlane_cluster::identity::NodeKey;
use ringlane_replication::NodeId;
use ringlane_types::time::Instant;

/// The space of a node that can evict, or has not reported.
pub(super) const UNLIMITED: u64 = u64::MAX;
/// A turn that logs less than the node's memory divided by this counts as committed at once.
const SMALL_DIVISOR: u64 = 1024;
/// So does one that has waited this long, because its group has probably stopped.
const COMMIT_TIME_MAX: Duration = Duration::from_secs(5);
/// No key takes more memory than this multiple of its records.
const GROWTH_PER_LOGGED_BYTE: i64 = 8;

/// The reports that a node has received and sent.
#[derive(Debug)]
pub(super) struct SpaceReports {
    received: BTreeMap<NodeId, u64>,
    own: u64,
    /// The nodes that have yet to get `own`.
    unsent: BTreeSet<NodeId>,
    /// What the cores know.
    scarce: BTreeMap<NodeKey, u64>,
    has_changed: bool,
}

impl Default for SpaceReports {
    fn default() -> Self {
        Self {
            received: BTreeMap::new(),
            own: UNLIMITED,
            unsent: BTreeSet::new(),
            scarce: BTreeMap::new(),
            has_changed: false,
        }
    }
}

impl SpaceReports {
    /// Forgets what has passed over a link that is new or lost.
    pub(super) fn on_link(&mut self, node: NodeId, is_up: bool) {
        self.has_changed |= self.received.remove(&node).is_some();
        if is_up && self.own != UNLIMITED {
            self.unsent.insert(node);
        } else {
            self.unsent.remove(&node);
        }
    }

    pub(super) fn on_message(&mut self, from: NodeId, body: &[u8]) {
        if let Some(bytes) = body.first_chunk() {
            self.received.insert(from, u64::from_le_bytes(*bytes));
            self.has_changed = true;
        }
    }

    /// Reports this node's `space` to the nodes that do not know it.
    pub(super) fn report(&mut self, space: u64, post: &mut Post) {
        if space != self.own {
            self.own = space;
            self.has_changed = true;
            self.unsent.extend(post.outboxes.keys());
        }
        self.unsent.retain(|node| !post.offer(*node, Topic::Space, &space.to_le_bytes()));
    }

    /// The reports of the nodes that have less space than this one, if those have changed since the last call.
    pub(super) fn take_scarce(&mut self) -> Option<BTreeMap<NodeKey, u64>> {
        if !std::mem::take(&mut self.has_changed) {
            return None;
        }
        let less = self.received.iter().filter(|(_, space)| **space < self.own);
        let scarce = BTreeMap::from_iter(less.map(|(node, space)| (NodeKey::from(*node), *space)));
        let before = std::mem::replace(&mut self.scarce, scarce);
        (before != self.scarce).then(|| self.scarce.clone())
    }
}

/// Finds how much memory was free before the writes of a core that the reports may lack.
#[derive(Debug, Default)]
pub(super) struct UncommittedGrowth {
    /// The free bytes at the start of this turn, or of the transaction that it continues.
    free_at_start: i64,
    turns: Vec<LoggedTurn>,
}

#[derive(Debug)]
struct LoggedTurn {
    group: GroupKey,
    turn: u64,
    free_before: i64,
    logged_at: Instant,
}

impl UncommittedGrowth {
    /// Returns the free bytes before all uncommitted writes. A transaction that goes on has logged `held_bytes` so far.
    pub(super) fn begin_turn(&mut self, free: i64, held_bytes: usize, now: Instant) -> i64 {
        // The bound forgets earlier transactions, if one follows the other.
        let before_held = free + GROWTH_PER_LOGGED_BYTE * held_bytes as i64;
        self.free_at_start = self.free_at_start.clamp(free, before_held);
        self.turns.retain(|turn| now.since(turn.logged_at) < COMMIT_TIME_MAX);
        self.turns.iter().map(|turn| turn.free_before).fold(self.free_at_start, i64::max)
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
