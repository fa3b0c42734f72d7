//! Accounts for the invalidations that the nodes have not confirmed, and so finds the time up to
//! which the cache has learned of every change. It does no I/O.
//!
//! A *mark* pairs a time with the position that the WAL had reached by then. Once all changes up to
//! that position are *covered*, by a confirmed invalidation or by a new generation of their prefix,
//! the time can be confirmed to the nodes.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::ops::Range;
use std::time::{Duration, Instant};

use crate::follow::changes::Batch;

/// The most bytes of waiting keys for each prefix. Beyond that, the prefix is dropped instead.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// What a waiting key costs besides its bytes.
const KEY_OVERHEAD_BYTES: usize = 64;
const SENT_KEYS_MAX: usize = 1024;
/// Beyond this, every second mark is forgotten, which only delays a confirmation.
const MARKS_MAX: usize = 64;
/// Beyond this many nodes that have missed invalidations, all prefixes are dropped instead.
const MISSES_MAX: usize = 1024;
/// The least time between two invalidations of a key, so that a load can finish between them.
pub const SPACING: Duration = Duration::from_millis(10);
/// A load takes about this many round trips to the nodes and to the database.
const ROUND_TRIPS_PER_LOAD: u32 = 6;

/// What is reported to the nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// By the position of the mapping. Empty while this sidecar neither streams nor is about to.
    pub prefixes: BTreeMap<usize, PrefixStatus>,
    /// Every change that was committed before this time is covered.
    pub confirmed: Option<Instant>,
    /// The timeline of the stream's server, or 0.
    pub timeline: u32,
    pub retained_wal_bytes: u64,
    /// By the id of a node, how often invalidations may not have reached it. It drops all prefixes
    /// when that changes.
    pub misses: BTreeMap<String, u64>,
}

impl Status {
    /// Makes the nodes drop these prefixes, and confirms nothing.
    pub fn dropping(prefixes: impl Iterator<Item = usize>) -> Self {
        let generation = RandomState::new().hash_one(0) | 1;
        let state = PrefixStatus { generation, is_complete: false };
        Self { prefixes: prefixes.map(|prefix| (prefix, state)).collect(), ..Self::default() }
    }

    /// Whether it says no more than [`Self::dropping`].
    pub fn only_drops(&self) -> bool {
        self.confirmed.is_none()
            && self.retained_wal_bytes == 0
            && self.prefixes.values().all(|prefix| !prefix.is_complete)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrefixStatus {
    /// A node drops the prefix when this changes.
    pub generation: u64,
    /// Whether the stream has all changes of the table, so that confirmations apply.
    pub is_complete: bool,
}

/// Keys of one prefix, each with a position before its first waiting change.
#[derive(Default)]
struct Waiting {
    keys: HashMap<Vec<u8>, u64>,
    bytes: usize,
}

/// Invalidations on their way to the nodes.
#[must_use]
pub struct Request(pub Vec<(usize, Vec<u8>)>);

#[derive(Default)]
pub struct Backlog {
    pub status: Status,
    last_generation: u64,
    waiting: BTreeMap<usize, Waiting>,
    /// A position before the changes of the request that is on its way.
    sent_since: Option<u64>,
    /// The last round trip to the database.
    pub database_delay: Duration,
    spacing_max: Duration,
    /// When the keys that were just invalidated can be invalidated again.
    recent: HashMap<Vec<u8>, Instant>,
    /// The end of the last batch.
    received: u64,
    marks: VecDeque<(Instant, u64)>,
}

impl Backlog {
    /// `seed` must be random, so that no other stream has the same generations.
    pub fn new(seed: u64, spacing_max: Duration) -> Self {
        Self { last_generation: seed >> 1, spacing_max, ..Self::default() }
    }

    /// Covers all changes of a prefix so far, by making the nodes drop it.
    pub fn drop_prefix(&mut self, prefix: usize) -> &mut PrefixStatus {
        self.waiting.remove(&prefix);
        self.last_generation += 1;
        let state = self.status.prefixes.entry(prefix).or_default();
        state.generation = self.last_generation;
        state
    }

    /// Covers all changes so far on one node, by making it drop all prefixes.
    pub fn record_miss(&mut self, node: String) {
        if self.status.misses.len() == MISSES_MAX {
            self.status.misses.clear();
            for prefix in Vec::from_iter(self.status.prefixes.keys().copied()) {
                self.drop_prefix(prefix);
            }
        }
        *self.status.misses.entry(node).or_default() += 1;
    }

    /// Takes changes that loads can see. Returns a prefix that had too many of them.
    pub fn admit(&mut self, batch: Batch) -> Option<usize> {
        let mut overflowed = None;
        for (prefix, key) in batch.keys {
            let waiting = self.waiting.entry(prefix).or_default();
            if !waiting.keys.contains_key(&key) {
                waiting.bytes += key.len() + KEY_OVERHEAD_BYTES;
                waiting.keys.insert(key, self.received);
            }
            if waiting.bytes > WAITING_BYTES_MAX {
                self.drop_prefix(prefix);
                overflowed = Some(prefix);
            }
        }
        for prefix in batch.drops {
            self.drop_prefix(prefix);
        }
        self.received = self.received.max(batch.end);
        self.pass_marks();
        overflowed
    }

    pub fn mark(&mut self, time: Instant, position: u64) {
        if self.marks.len() == MARKS_MAX {
            self.marks = self.marks.iter().copied().step_by(2).collect();
        }
        self.marks.push_back((time, position));
        self.pass_marks();
    }

    pub fn received(&self) -> u64 {
        self.received
    }

    /// The position up to which all changes are covered.
    pub fn covered(&self) -> u64 {
        let waiting = self.waiting.values().flat_map(|it| it.keys.values().copied());
        waiting.chain(self.sent_since).fold(self.received, u64::min)
    }

    pub fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    /// The next keys to invalidate. [`Self::finish`] must follow before the next call.
    pub fn take(&mut self, now: Instant) -> Option<Request> {
        assert!(self.sent_since.is_none(), "one request is sent at a time");
        self.recent.retain(|_, due| now < *due);
        let mut keys = Vec::new();
        for (&prefix, waiting) in &mut self.waiting {
            let due = waiting.keys.extract_if(|key, _| !self.recent.contains_key(key));
            for (key, since) in due.take(SENT_KEYS_MAX) {
                waiting.bytes -= key.len() + KEY_OVERHEAD_BYTES;
                self.sent_since = Some(self.sent_since.map_or(since, |it| it.min(since)));
                keys.push((prefix, key));
            }
        }
        self.waiting.retain(|_, waiting| !waiting.keys.is_empty());
        self.sent_since.map(|_| Request(keys))
    }

    /// Ends a request. `confirmed` is the time from its start to its confirmation, if it had one.
    ///
    /// Each invalidation voids a load in progress, so a row that changes all the time could never
    /// be read. Its invalidations are therefore spaced by as long as a load takes at present.
    pub fn finish(&mut self, request: Request, confirmed: Option<Range<Instant>>) {
        let due = confirmed.map(|Range { start, end }| {
            let load = ROUND_TRIPS_PER_LOAD * (end - start + self.database_delay);
            end + load.min(self.spacing_max).max(SPACING)
        });
        for (prefix, key) in request.0 {
            match due {
                Some(time) => _ = self.recent.insert(key, time),
                None => _ = self.drop_prefix(prefix),
            }
        }
        self.sent_since = None;
        self.pass_marks();
    }

    fn pass_marks(&mut self) {
        if self.marks.front().is_none_or(|&(_, position)| position > self.received) {
            return;
        }
        let covered = self.covered();
        while let Some(&(time, _)) = self.marks.front().filter(|mark| mark.1 <= covered) {
            self.status.confirmed = Some(time);
            self.marks.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(keys: impl IntoIterator<Item = u32>, end: u64) -> Batch {
        let keys = keys.into_iter().map(|key| (0, key.to_be_bytes().into())).collect();
        Batch { keys, end, ..Batch::default() }
    }

    #[test]
    fn a_time_is_confirmed_only_after_the_invalidations_before_it() {
        let (mut backlog, start) = (Backlog::new(0, Duration::from_secs(1)), Instant::now());
        backlog.mark(start, 10);
        backlog.admit(batch([1], 10));
        let first = backlog.take(start).unwrap();
        backlog.admit(batch([1], 20));
        backlog.mark(start + SPACING, 20);
        assert_eq!((backlog.status.confirmed, backlog.covered()), (None, 0));
        backlog.finish(first, Some(start..start));
        assert_eq!((backlog.status.confirmed, backlog.covered()), (Some(start), 10));
        assert!(backlog.take(start).is_none(), "the same key must wait");
        let second = backlog.take(start + SPACING).unwrap();
        assert!(backlog.status.prefixes.is_empty());
        backlog.finish(second, None);
        assert_eq!(
            backlog.status.prefixes[&0].generation, 1,
            "a lost invalidation drops its prefix"
        );
        assert_eq!((backlog.status.confirmed, backlog.covered()), (Some(start + SPACING), 20));
    }

    #[test]
    fn slow_nodes_get_more_time_to_load_a_row_that_keeps_changing() {
        let (mut backlog, start) = (Backlog::new(0, 100 * SPACING), Instant::now());
        backlog.admit(batch([1], 10));
        let request = backlog.take(start).unwrap();
        backlog.finish(request, Some(start..start + SPACING));
        backlog.admit(batch([1], 20));
        assert!(backlog.take(start + 6 * SPACING).is_none());
        assert!(backlog.take(start + 7 * SPACING).is_some());
    }

    #[test]
    fn too_many_keys_drop_their_prefix_and_too_many_marks_are_thinned() {
        let (mut backlog, start) = (Backlog::new(0, Duration::from_secs(1)), Instant::now());
        let fitting = (WAITING_BYTES_MAX / (4 + KEY_OVERHEAD_BYTES)) as u32;
        assert_eq!(backlog.admit(batch(0..fitting, 1)), None);
        assert_eq!(backlog.admit(batch([fitting], 2)), Some(0));
        assert!(backlog.is_idle() && backlog.status.prefixes[&0].generation == 1);
        (3..1000).for_each(|position| backlog.mark(start + SPACING * position, position.into()));
        assert!(backlog.marks.len() <= MARKS_MAX);
        backlog.admit(batch([], 999));
        assert_eq!(backlog.status.confirmed, Some(start + SPACING * 999));
    }
}
