//! The space-saving sketch behind hot-key detection: a small table with one slot per counted key.
//!
//! Nearly every request is for a key without a slot, so the slots' partial key hashes (*tags*),
//! which reveal a miss, are contiguous and compared all at once. The counts are contiguous too, for
//! the search for the minimum. A key that takes over a slot reuses the previous key's memory, so
//! nothing is allocated.

use super::COUNTED_MAX;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::time::Instant;

const _: () = assert!(COUNTED_MAX.is_multiple_of(16), "tags are compared as whole vectors");

/// Keys and their counts.
#[derive(Debug)]
pub(super) struct Sketch {
    hasher: ahash::RandomState,
    /// Per slot: part of its key's hash.
    tags: [u32; COUNTED_MAX],
    /// Per slot: the greater of its counts of this window and the previous one.
    busiest: [u32; COUNTED_MAX],
    counters: Vec<Counter>,
}

/// One slot.
#[derive(Debug, Default)]
pub(super) struct Counter {
    /// The key.
    pub key: KeyBuf,
    /// Requests served from a copy.
    pub copied: u64,
    /// When a write through this core was last acknowledged.
    pub written: Instant,
    /// Requests in this window, including possible ones of previous keys.
    now: u32,
    /// The part of `now` that may belong to the slot's previous keys.
    inherited: u32,
    /// Requests in the previous window.
    before: u32,
}

impl Counter {
    /// Lower bound of the requests in the busier of both windows.
    pub(super) fn requests(&self) -> u32 {
        debug_assert!(self.inherited <= self.now, "what was taken over is counted too");
        (self.now - self.inherited).max(self.before)
    }
}

impl Sketch {
    /// Creates an empty sketch.
    pub(super) fn new(hasher: ahash::RandomState) -> Self {
        Self {
            hasher,
            tags: [0; COUNTED_MAX],
            busiest: [0; COUNTED_MAX],
            counters: Vec::with_capacity(COUNTED_MAX),
        }
    }

    /// Returns the partial hash of `key`, for [`Sketch::find_tagged`].
    #[inline]
    pub(super) fn tag(&self, key: Key<'_>) -> u32 {
        self.hasher.hash_one(key.bytes) as u32
    }

    /// Returns the slot of `key`.
    #[inline]
    pub(super) fn find(&self, key: Key<'_>) -> Option<usize> {
        self.find_tagged(self.tag(key), key)
    }

    /// Returns the slot of `key`, whose tag is known.
    #[inline]
    pub(super) fn find_tagged(&self, tag: u32, key: Key<'_>) -> Option<usize> {
        // Without an early exit, the loop compiles to a few vector instructions.
        let is_there = self.tags.iter().fold(false, |found, there| found | (*there == tag));
        if !is_there {
            return None;
        }
        let mut places = self.counters.iter().zip(&self.tags);
        places.position(|(counter, there)| *there == tag && counter.key.get() == key)
    }

    /// Counts a request for a slot's key. Returns a lower bound of its requests.
    pub(super) fn count(&mut self, index: usize) -> u32 {
        let counter = &mut self.counters[index];
        counter.now = counter.now.saturating_add(1);
        self.busiest[index] = counter.now.max(counter.before);
        counter.requests()
    }

    /// Whether every slot is in use.
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.counters.len() >= COUNTED_MAX
    }

    /// Assigns a free slot, which must exist, to `key` with a count of one.
    pub(super) fn add(&mut self, tag: u32, key: Key<'_>) {
        let index = self.counters.len();
        assert!(index < COUNTED_MAX, "the caller has looked: there is a free place");
        self.tags[index] = tag;
        self.busiest[index] = 1;
        self.counters.push(Counter { key: key.into(), now: 1, ..Counter::default() });
    }

    /// Returns the slot with the smallest count. The sketch must be full.
    pub(super) fn smallest(&self) -> usize {
        assert!(self.is_full(), "a free place is taken first");
        let least = self.busiest.iter().fold(u32::MAX, |least, count| least.min(*count));
        self.busiest.iter().position(|count| *count == least).expect("the least is among them")
    }

    /// Reassigns a slot to `key`, which inherits the previous count plus one.
    pub(super) fn take_over(&mut self, index: usize, tag: u32, key: Key<'_>) {
        let counter = &mut self.counters[index];
        counter.key.set(key);
        counter.inherited = counter.now;
        counter.before = 0;
        counter.copied = 0;
        counter.now = counter.now.saturating_add(1);
        self.tags[index] = tag;
        self.busiest[index] = counter.now;
    }

    /// Begins a window. Keys without a request in the previous window lose their slots.
    pub(super) fn begin_window(&mut self) {
        self.counters.retain(|counter| counter.now > 0);
        for index in 0..self.counters.len() {
            let counter = &mut self.counters[index];
            counter.before = counter.now - counter.inherited;
            counter.now = 0;
            counter.inherited = 0;
            self.busiest[index] = counter.before;
            self.tags[index] = self.tag(self.counters[index].key.get());
        }
        assert!(self.counters.len() <= COUNTED_MAX);
    }

    /// The counter of a slot.
    pub(super) fn counter(&self, index: usize) -> &Counter {
        &self.counters[index]
    }

    /// The counter of a slot, for updating fields other than the request counts.
    pub(super) fn counter_mut(&mut self, index: usize) -> &mut Counter {
        &mut self.counters[index]
    }

    /// The counters in use.
    pub(super) fn counters(&self) -> impl Iterator<Item = &Counter> {
        self.counters.iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringlane_types::hash::HashSecret;

    fn add(sketch: &mut Sketch, key: &[u8]) {
        sketch.add(sketch.tag(key.into()), key.into());
    }

    #[test]
    fn keys_with_one_tag_have_places_of_their_own() {
        let mut sketch = Sketch::new(HashSecret::of_seed(1).table_hasher());
        sketch.add(7, b"a".into());
        sketch.add(7, b"b".into());
        assert_eq!(
            (sketch.find_tagged(7, b"a".into()), sketch.find_tagged(7, b"b".into())),
            (Some(0), Some(1))
        );
        assert_eq!(
            (sketch.find_tagged(7, b"c".into()), sketch.find_tagged(0, b"".into())),
            (None, None)
        );
    }

    #[test]
    fn the_smallest_place_is_taken_over_with_its_count() {
        let mut sketch = Sketch::new(HashSecret::of_seed(1).table_hasher());
        for number in 0..COUNTED_MAX as u8 {
            add(&mut sketch, &[number]);
            (0..9 + u32::from(number != 40)).for_each(|_| {
                sketch.count(usize::from(number));
            });
        }
        assert!(sketch.is_full());
        let smallest = sketch.smallest();
        assert_eq!(smallest, 40);
        sketch.take_over(smallest, sketch.tag(b"new".into()), b"new".into());
        assert_eq!((sketch.find((&[40]).into()), sketch.find(b"new".into())), (None, Some(40)));
        assert_eq!(sketch.count(40), 2, "what was inherited is not its own");
        assert_ne!(sketch.smallest(), 40);
    }

    #[test]
    fn a_window_later_only_keys_with_requests_keep_their_places() {
        let mut sketch = Sketch::new(HashSecret::of_seed(1).table_hasher());
        for key in [b"a", b"b", b"c"] {
            add(&mut sketch, key);
        }
        sketch.begin_window();
        sketch.count(sketch.find(b"a".into()).unwrap());
        sketch.count(sketch.find(b"c".into()).unwrap());
        sketch.begin_window();
        assert_eq!(sketch.find(b"b".into()), None);
        assert_eq!((sketch.find(b"a".into()), sketch.find(b"c".into())), (Some(0), Some(1)));
        assert_eq!(sketch.counters().count(), 2);
    }
}
