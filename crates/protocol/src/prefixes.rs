//! Implements memcached's `stats detail`: counts requests by key prefix, which ends at the first
//! `:` or another configured delimiter.

use ahash::HashMap;

/// Maximum prefixes tracked; requests for further ones are not counted.
pub const PREFIXES_MAX: usize = 1000;

/// The default delimiter between a prefix and the rest of a key.
pub const PREFIX_DELIMITER: u8 = b':';

/// Lengths in seconds of the sliding windows for recent reads. Each may cover up to 50% more.
pub const PREFIX_WINDOWS: [u64; 3] = [10, 60, 300];
/// Counter samples kept per window: one for each half, and one for the half in progress.
const MARKS: usize = 3;

/// One core's counts by prefix. Keys without a delimiter are not counted. Nothing is counted until
/// enabled; when disabled, the counts stay.
#[derive(Clone, Debug)]
pub struct PrefixCounters {
    on: bool,
    delimiter: u8,
    prefixes: HashMap<Box<[u8]>, PrefixCounts>,
    /// The Unix second to which the windows have advanced; `None` until the time is first supplied.
    second: Option<u64>,
}

/// Reads of the keys of one prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrefixReads {
    /// All reads.
    pub gets: u64,
    /// Reads that found an item.
    pub hits: u64,
}

impl PrefixReads {
    fn add(&mut self, other: &Self) {
        self.gets += other.gets;
        self.hits += other.hits;
    }
}

/// The requests for the keys of one prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrefixCounts {
    /// Reads since counting began.
    pub reads: PrefixReads,
    /// For each window, `reads` at the start of its latest half-windows, oldest first.
    marks: [[PrefixReads; MARKS]; PREFIX_WINDOWS.len()],
    sets: u64,
    deletes: u64,
}

impl PrefixCounts {
    /// The reads within each of [`PREFIX_WINDOWS`].
    pub fn recent(&self) -> [PrefixReads; PREFIX_WINDOWS.len()] {
        self.marks.map(|[oldest, ..]| {
            // A read in flight at the mark may since have been deferred, or have hit.
            let gets = self.reads.gets.saturating_sub(oldest.gets);
            PrefixReads { gets, hits: (self.reads.hits - oldest.hits).min(gets) }
        })
    }
}

impl Default for PrefixCounters {
    fn default() -> Self {
        Self::new(PREFIX_DELIMITER)
    }
}

impl PrefixCounters {
    /// Creates empty counters for prefixes that end at `delimiter`.
    pub fn new(delimiter: u8) -> Self {
        Self { on: false, delimiter, prefixes: HashMap::default(), second: None }
    }

    /// The byte at which a prefix ends.
    pub fn delimiter(&self) -> u8 {
        self.delimiter
    }

    /// All prefixes with their counts, in no order.
    pub fn all(&self) -> impl Iterator<Item = (&[u8], &PrefixCounts)> {
        self.prefixes.iter().map(|(prefix, counts)| (&**prefix, counts))
    }

    /// The counts of one prefix, if it has any.
    pub fn counts(&self, prefix: &[u8]) -> Option<&PrefixCounts> {
        self.prefixes.get(prefix)
    }

    /// Starts or stops counting.
    pub fn switch(&mut self, on: bool) {
        self.on = on;
    }

    /// Moves the windows on to this Unix second. Call it at least once a second.
    pub fn advance(&mut self, second: u64) {
        let before = self.second.replace(second).unwrap_or(second);
        for (window, length) in PREFIX_WINDOWS.into_iter().enumerate() {
            let halves = (second / (length / 2)).saturating_sub(before / (length / 2));
            for _ in 0..halves.min(MARKS as u64) {
                for PrefixCounts { reads, marks, .. } in self.prefixes.values_mut() {
                    marks[window].rotate_left(1);
                    marks[window][MARKS - 1] = *reads;
                }
            }
        }
    }

    /// Counts a read.
    pub fn get(&mut self, key: &[u8], hit: bool) {
        if let Some(counts) = self.of(key) {
            counts.reads.add(&PrefixReads { gets: 1, hits: hit.into() });
        }
    }

    /// Counts the hit of a read that was counted before its outcome was known.
    pub fn hit(&mut self, key: &[u8]) {
        if let Some(counts) = self.of(key) {
            counts.reads.hits += 1;
        }
    }

    /// Uncounts a deferred read, which is counted again when it is repeated.
    pub fn put_off(&mut self, key: &[u8]) {
        if let Some(counts) = self.of(key) {
            counts.reads.gets = counts.reads.gets.saturating_sub(1);
        }
    }

    /// Counts a store, regardless of its outcome.
    pub fn set(&mut self, key: &[u8]) {
        if let Some(counts) = self.of(key) {
            counts.sets += 1;
        }
    }

    /// Counts a delete, whether or not there was an item.
    pub fn delete(&mut self, key: &[u8]) {
        if let Some(counts) = self.of(key) {
            counts.deletes += 1;
        }
    }

    /// Adds another core's counts.
    pub fn add(&mut self, other: &PrefixCounters) {
        for (prefix, counts) in &other.prefixes {
            if let Some(sum) = self.entry(prefix) {
                sum.reads.add(&counts.reads);
                let marks = sum.marks.as_flattened_mut().iter_mut();
                marks.zip(counts.marks.as_flattened()).for_each(|(sum, mark)| sum.add(mark));
                sum.sets += counts.sets;
                sum.deletes += counts.deletes;
            }
        }
    }

    /// Resets all counts: `stats reset`.
    pub fn clear(&mut self) {
        self.prefixes.clear();
    }

    /// The reply to `stats detail dump`, including `END`, with prefixes in byte order.
    pub fn dump(&self) -> Vec<u8> {
        let mut prefixes: Vec<_> = self.prefixes.iter().collect();
        prefixes.sort_unstable_by_key(|(prefix, _)| *prefix);
        let mut text = Vec::new();
        for (prefix, PrefixCounts { reads: PrefixReads { gets, hits }, sets, deletes, .. }) in
            prefixes
        {
            text.extend_from_slice(b"PREFIX ");
            crate::text::append_word(prefix, &mut text);
            let counts = format!(" get {gets} hit {hits} set {sets} del {deletes}\r\n");
            text.extend_from_slice(counts.as_bytes());
        }
        text.extend_from_slice(b"END\r\n");
        text
    }

    fn of(&mut self, key: &[u8]) -> Option<&mut PrefixCounts> {
        if !self.on {
            return None;
        }
        let end = memchr::memchr(self.delimiter, key)?;
        self.entry(&key[..end])
    }

    fn entry(&mut self, prefix: &[u8]) -> Option<&mut PrefixCounts> {
        if !self.prefixes.contains_key(prefix) {
            if self.prefixes.len() >= PREFIXES_MAX {
                return None;
            }
            self.prefixes.insert(prefix.into(), PrefixCounts::default());
        }
        self.prefixes.get_mut(prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_kept_by_what_precedes_the_first_colon() {
        let mut counters = PrefixCounters { on: true, ..PrefixCounters::default() };
        counters.set(b"foo:1");
        counters.get(b"foo:1:2", true);
        counters.get(b"foo:", false);
        counters.delete(b"bar:x");
        counters.get(b"plain", true);
        assert_eq!(
            counters.dump(),
            b"PREFIX bar get 0 hit 0 set 0 del 1\r\nPREFIX foo get 2 hit 1 set 1 del 0\r\nEND\r\n"
        );
        counters.switch(false);
        counters.set(b"foo:2");
        let mut sum = counters.clone();
        sum.add(&counters);
        assert!(sum.dump().starts_with(b"PREFIX bar get 0 hit 0 set 0 del 2\r\nPREFIX foo get 4"));
        sum.clear();
        assert_eq!(sum.dump(), b"END\r\n");
    }

    #[test]
    fn a_window_has_the_reads_of_its_length_and_of_at_most_half_as_long_before() {
        let mut counters = PrefixCounters { on: true, ..PrefixCounters::default() };
        let recent = |counters: &PrefixCounters| counters.counts(b"a").expect("counted").recent();
        for second in 3000..4000 {
            counters.advance(second);
            counters.get(b"a:1", second < 3990);
            for (reads, length) in recent(&counters).into_iter().zip(PREFIX_WINDOWS) {
                assert!(
                    (length.min(second - 2999)..=length * 3 / 2).contains(&reads.gets),
                    "{second}"
                );
            }
        }
        let mut fresh = PrefixCounters { on: true, ..PrefixCounters::default() };
        fresh.get(b"a:1", true);
        fresh.advance(3000);
        assert_eq!(recent(&fresh)[0].gets, 1, "before the first look at the clock");
        let mut sum = counters.clone();
        sum.add(&counters);
        assert_eq!(recent(&sum)[0], PrefixReads { gets: 30, hits: 10 });
        counters.advance(4100);
        assert_eq!(recent(&counters).map(|reads| reads.gets), [0, 0, 250]);
    }

    #[test]
    fn prefixes_may_end_at_another_byte() {
        let mut counters = PrefixCounters::new(b'/');
        counters.switch(true);
        counters.set(b"a:b/c");
        assert_eq!(counters.dump(), b"PREFIX a:b get 0 hit 0 set 1 del 0\r\nEND\r\n");
    }

    #[test]
    fn a_prefix_is_one_word_whatever_its_bytes() {
        let mut counters = PrefixCounters::new(b':');
        counters.switch(true);
        counters.set(b"a \r\nEND:b");
        assert_eq!(counters.dump(), b"PREFIX a%20%0D%0AEND get 0 hit 0 set 1 del 0\r\nEND\r\n");
    }

    #[test]
    fn further_prefixes_are_not_counted() {
        let mut counters = PrefixCounters { on: true, ..PrefixCounters::default() };
        for i in 0..PREFIXES_MAX + 5 {
            counters.set(format!("{i}:").as_bytes());
        }
        assert_eq!(counters.prefixes.len(), PREFIXES_MAX);
        counters.set(b"0:");
        assert_eq!(counters.prefixes[&b"0"[..]].sets, 2);
    }
}
