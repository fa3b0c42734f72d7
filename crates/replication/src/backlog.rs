//! The latest entries of a replica's log, in memory. Older ones exist only as the store's data.

use std::collections::VecDeque;

use crate::Position;

/// What an entry is counted as, besides its records.
const ENTRY_BYTES: u64 = 48;

#[derive(Debug)]
struct Entry {
    term: u64,
    /// The counted bytes of all entries before this one.
    offset: u64,
    records: Box<[u8]>,
}

/// The entries after a base position.
#[derive(Debug)]
pub(crate) struct Backlog {
    base: Position,
    entries: VecDeque<Entry>,
    end_offset: u64,
}

impl Backlog {
    /// An empty backlog of a log that ends at `base`.
    pub(crate) fn new(base: Position) -> Self {
        Self { base, entries: VecDeque::new(), end_offset: 0 }
    }

    pub(crate) fn end(&self) -> Position {
        let term = self.entries.back().map_or(self.base.term, |entry| entry.term);
        Position { term, index: self.base.index + self.entries.len() as u64 }
    }

    /// Appends an entry, and returns its position.
    pub(crate) fn push(&mut self, term: u64, records: &[u8]) -> Position {
        assert!(term >= self.end().term, "the terms of a log only grow");
        self.entries.push_back(Entry { term, offset: self.end_offset, records: records.into() });
        self.end_offset += ENTRY_BYTES + records.len() as u64;
        self.end()
    }

    /// The position and the records of an entry, unless it is dropped or yet to come.
    pub(crate) fn get(&self, index: u64) -> Option<(Position, &[u8])> {
        let at = usize::try_from(index.checked_sub(self.base.index + 1)?).ok()?;
        self.entries.get(at).map(|entry| (Position { term: entry.term, index }, &*entry.records))
    }

    /// The last position whose term and index are both at most those of `limit`, unless the entries
    /// after it are dropped. Another log that ends at `limit` shares nothing beyond it.
    pub(crate) fn last_within(&self, limit: Position) -> Option<Position> {
        let most = limit.index.checked_sub(self.base.index)?;
        let count = self.entries.partition_point(|entry| entry.term <= limit.term) as u64;
        let last = self.get(self.base.index + count.min(most)).map_or(self.base, |entry| entry.0);
        (last.term <= limit.term).then_some(last)
    }

    /// The counted bytes of the entries after `index`.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        let first = self.entries.get(index.saturating_sub(self.base.index) as usize);
        first.map_or(0, |entry| self.end_offset - entry.offset)
    }

    /// Removes the entries after `index`.
    pub(crate) fn truncate(&mut self, index: u64) {
        self.end_offset -= self.bytes_after(index);
        self.entries.truncate((index - self.base.index) as usize);
    }

    /// Drops the oldest entries, up to `index` at most, until the rest has `bytes_max`.
    pub(crate) fn trim(&mut self, index: u64, bytes_max: u64) {
        while self.base.index < index && self.bytes_after(0) > bytes_max {
            let entry = self.entries.pop_front().expect("only entries have bytes");
            self.base = Position { term: entry.term, index: self.base.index + 1 };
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
        [2, 2, 4, 4].into_iter().for_each(|term| _ = backlog.push(term, b"12"));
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
        backlog.trim(11, 0);
        assert_eq!((backlog.get(11), backlog.bytes_after(0)), (None, 150));
        backlog.trim(14, 100);
        assert_eq!((backlog.get(12), backlog.get(13)), (None, Some((at(4, 13), &b"12"[..]))));
        backlog.truncate(13);
        assert_eq!((backlog.end(), backlog.bytes_after(0)), (at(4, 13), 50));
    }
}
