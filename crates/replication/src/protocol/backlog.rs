//! The latest entries of a replica's log, in memory. Older ones exist only as the store's data.

use std::collections::VecDeque;

use bytes::Bytes;

use ringlane_cluster_types::position::Position;

/// What an entry is counted as, besides its records.
const ENTRY_BYTES: u64 = 48;

#[derive(Debug)]
struct Entry {
    term: u64,
    /// The counted bytes of all entries before this one.
    offset: u64,
    records: Bytes,
}

/// What the subscribers that are being served still need of a backlog.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Demand {
    /// The index of the last entry that all have been sent.
    pub(crate) sent: u64,
    /// The bytes of a copy that entries have had to wait for. As many may gather meanwhile.
    pub(crate) awaited_bytes: u64,
}

impl Demand {
    /// That of a replica without subscribers.
    pub(crate) const NONE: Self = Self { sent: u64::MAX, awaited_bytes: 0 };
}

/// The entries after a base position.
#[derive(Debug)]
pub(crate) struct Backlog {
    base: Position,
    entries: VecDeque<Entry>,
    end_offset: u64,
    /// The bytes of the longest entry since the backlog was last within its limit.
    longest: u64,
}

impl Backlog {
    /// An empty backlog of a log that ends at `base`.
    pub(crate) fn new(base: Position) -> Self {
        Self { base, entries: VecDeque::new(), end_offset: 0, longest: 0 }
    }

    pub(crate) fn check_invariants(&self) {
        if let Some(first) = self.entries.front() {
            assert!(self.base.term <= first.term, "TermsGrow: the entries continue the base");
            assert!(first.term <= self.end().term, "TermsGrow: the last entry has the highest");
        }
    }

    pub(crate) fn end(&self) -> Position {
        let term = self.entries.back().map_or(self.base.term, |entry| entry.term);
        Position { term, index: self.base.index + self.entries.len() as u64 }
    }

    /// Appends an entry, and returns its position.
    pub(crate) fn push(&mut self, term: u64, records: Bytes) -> Position {
        assert!(term >= self.end().term, "TermsGrow: the terms of a log only grow");
        let bytes = records.len() as u64;
        self.entries.push_back(Entry { term, offset: self.end_offset, records });
        self.end_offset += ENTRY_BYTES + bytes;
        self.longest = self.longest.max(bytes);
        self.end()
    }

    /// The position and the records of an entry, unless it is dropped or yet to come.
    pub(crate) fn get(&self, index: u64) -> Option<(Position, &Bytes)> {
        let at = usize::try_from(index.checked_sub(self.base.index + 1)?).ok()?;
        self.entries.get(at).map(|entry| (Position { term: entry.term, index }, &entry.records))
    }

    /// The last position whose term and index are both at most those of `limit`, unless the entries
    /// after it are dropped. Another log that ends at `limit` shares nothing beyond it.
    pub(crate) fn last_within(&self, limit: Position) -> Option<Position> {
        let most = limit.index.checked_sub(self.base.index)?;
        let count = self.entries.partition_point(|entry| entry.term <= limit.term) as u64;
        let last =
            self.get(self.base.index + count.min(most)).map_or(self.base, |(position, _)| position);
        (last.term <= limit.term).then_some(last)
    }

    /// The counted bytes of the entries after `index`.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        let first = self.entries.get(index.saturating_sub(self.base.index) as usize);
        first.map_or(0, |entry| self.end_offset - entry.offset)
    }

    /// Removes the entries after `index`.
    pub(crate) fn truncate(&mut self, index: u64) {
        assert!(index >= self.base.index, "TermsGrow: only entries of the backlog are taken back");
        self.end_offset -= self.bytes_after(index);
        self.entries.truncate((index - self.base.index) as usize);
    }

    /// The bytes by which entries in `demand` may exceed the limit. One long value can be larger than the
    /// whole limit, and would otherwise make clients wait for the slower of two healthy followers.
    pub(crate) fn margin(&self, demand: Demand) -> u64 {
        2 * self.longest + demand.awaited_bytes
    }

    /// Drops the oldest entries, up to `index` at most, until the rest has `bytes_max` and the margin
    /// for the `demand`.
    pub(crate) fn trim(&mut self, index: u64, bytes_max: u64, demand: Demand) {
        let excess = self.margin(demand);
        let limit = |base: Position| bytes_max + if base.index < demand.sent { 0 } else { excess };
        while self.base.index < index && self.bytes_after(0) > limit(self.base) {
            let entry = self.entries.pop_front().expect("only entries have bytes");
            self.base = Position { term: entry.term, index: self.base.index + 1 };
        }
        if self.entries.capacity() > 4 * self.entries.len().max(16) {
            self.entries.shrink_to(2 * self.entries.len());
        }
        if self.bytes_after(0) <= bytes_max {
            self.longest = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, index: u64) -> Position {
        Position { term, index }
    }

    /// Entries 11 to 14, of the terms 2, 2, 4 and 4.
    fn backlog() -> Backlog {
        let mut backlog = Backlog::new(at(2, 10));
        [2, 2, 4, 4].into_iter().for_each(|term| _ = backlog.push(term, "12".into()));
        backlog
    }

    #[test]
    fn the_last_position_that_another_log_can_share_is_found() {
        for (limit, last) in [
            (at(4, 13), Some(at(4, 13))),
            (at(4, 99), Some(at(4, 14))),
            (at(3, 99), Some(at(2, 12))),
            (at(5, 11), Some(at(2, 11))),
            (at(2, 10), Some(at(2, 10))),
            (at(2, 9), None),
            (at(1, 12), None),
        ] {
            assert_eq!(backlog().last_within(limit), last, "{limit:?}");
        }
    }

    #[test]
    fn trimming_keeps_the_limit_but_no_entry_after_the_given_one_is_dropped() {
        let mut backlog = backlog();
        backlog.trim(11, 0, Demand::NONE);
        assert_eq!((backlog.get(11), backlog.bytes_after(0)), (None, 150));
        backlog.trim(14, 100, Demand::NONE);
        assert_eq!((backlog.get(12), backlog.get(13)), (None, Some((at(4, 13), &"12".into()))));
        backlog.truncate(13);
        assert_eq!((backlog.end(), backlog.bytes_after(0)), (at(4, 13), 50));
    }

    #[test]
    fn entries_in_demand_exceed_the_limit_by_two_long_ones_and_the_awaited_bytes() {
        for (awaited_bytes, kept) in [(0, 2), (1000, 3)] {
            let mut backlog = backlog();
            (0..4).for_each(|_| _ = backlog.push(4, vec![0; 1000].into()));
            backlog.trim(18, 200, Demand { sent: 14, awaited_bytes });
            assert_eq!(backlog.entries.len(), kept);
            backlog.trim(18, 200, Demand { sent: 18, awaited_bytes });
            assert_eq!((backlog.entries.len(), backlog.longest), (0, 0));
        }
    }
}
