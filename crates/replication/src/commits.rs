//! What a leader's core knows of how far the replicated log has taken its turns: which are committed,
//! and how many replicas hold them.

use std::mem;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use ringlane_ring::REPLICAS_MAX;

/// For each member, the index of the last entry that it has stored. Unused places are 0.
pub(crate) type StoredIndexes = [u64; REPLICAS_MAX];

/// All that the node had executed when this point was first [counted](Commits::replicas_with).
#[derive(Clone, Copy, Debug)]
pub enum LogPoint {
    /// It has yet to be counted.
    Now,
    /// The end of a turn that is not committed yet.
    Turn(u64),
    /// An entry that includes that turn.
    Entry(u64),
}

/// The progress of one core's turns.
#[derive(Debug, Default)]
pub struct Commits {
    /// The number of turns that have asked for a commit, and the last of them that has got it.
    ended: u64,
    committed: u64,
    /// An entry that includes all committed turns.
    index: u64,
    stored: StoredIndexes,
    /// The last turn that a point has named.
    last_point: Option<u64>,
    /// Whether replicas were counted in this turn, and in the one before.
    is_counting: bool,
    was_counting: bool,
}

impl Commits {
    /// The number of the current turn.
    #[inline]
    pub fn turn(&self) -> u64 {
        self.ended + 1
    }

    /// The number of the last committed turn.
    #[inline]
    pub fn committed(&self) -> u64 {
        self.committed
    }

    /// Ends the current turn, and returns its number.
    #[inline]
    pub fn end_turn(&mut self) -> u64 {
        self.ended += 1;
        self.ended
    }

    /// Records that the entries up to `index`, which include `turn`, are committed.
    #[inline]
    pub fn on_commit(&mut self, turn: u64, index: u64) {
        assert!(turn <= self.ended, "CommitAtQuorum: only a turn that has ended is committed");
        self.committed = self.committed.max(turn);
        self.index = index;
    }

    /// Records how far each member is.
    #[inline]
    pub fn on_stored(&mut self, stored: StoredIndexes) {
        self.stored = stored;
    }

    /// The number of replicas that hold `point`; `None` until it is committed. The caller asks again in
    /// every turn, for as long as it waits.
    #[inline]
    pub fn replicas_with(&mut self, point: &mut LogPoint) -> Option<u8> {
        self.is_counting = true;
        match *point {
            LogPoint::Now => *point = LogPoint::Turn(*self.last_point.insert(self.ended + 1)),
            LogPoint::Turn(turn) if turn <= self.committed => *point = LogPoint::Entry(self.index),
            LogPoint::Turn(_) | LogPoint::Entry(_) => {}
        }
        let LogPoint::Entry(index) = *point else { return None };
        Some(self.stored.iter().filter(|stored| **stored >= index).count() as u8)
    }

    /// Keeps this core among the `counting_cores` while it counts replicas. Returns the last turn that
    /// has to be committed for that.
    #[inline]
    pub fn report_counting(&mut self, counting_cores: &AtomicU32) -> Option<u64> {
        let is_counting = mem::take(&mut self.is_counting);
        match (mem::replace(&mut self.was_counting, is_counting), is_counting) {
            (false, true) => _ = counting_cores.fetch_add(1, SeqCst),
            (true, false) => _ = counting_cores.fetch_sub(1, SeqCst),
            _ => {}
        }
        self.last_point
    }
}
