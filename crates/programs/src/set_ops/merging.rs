//! Puts the members of a large stored set into the order of their hashes, in which the target can append them.
//!
//! A scan yields the members of a set in about that order. So the sources are merged as sorted lists are, and only a
//! batch of each has to wait. If they come in another order, as from another node, the result is the same.

use crate::name::Name;
use crate::reader::Element;
use crate::requester::{BATCH, BATCH_BYTES};
use ringlane_collections::member_hash;

/// The least growth, in bytes, for which the members are sorted again.
const STEP_BYTES: usize = 8 << 10;

/// Members that wait for those with lower hashes.
#[derive(Debug, Default)]
pub(crate) struct Merge {
    /// The members and their hashes. After sorting, the highest hash is first.
    waiting: Vec<(u64, Name)>,
    /// The memory that the members use, now and as it was left by the last sorting.
    bytes: usize,
    sorted_bytes: usize,
    /// How many of the last members are released.
    released: usize,
}

fn bytes_of(name: &Name) -> usize {
    size_of::<(u64, Name)>() + name.len()
}

impl Merge {
    /// Adds members, and returns their highest hash.
    pub(crate) fn add(&mut self, batch: Vec<Element>, seed: u64) -> u64 {
        assert_eq!(self.released, 0, "released members are stored first");
        let mut highest = 0;
        self.waiting.extend(batch.into_iter().map(|Element { name, .. }| {
            let hash = member_hash(&name, seed);
            highest = highest.max(hash);
            self.bytes += bytes_of(&name);
            (hash, name)
        }));
        highest
    }

    /// The memory that the members may use before they are due for sorting.
    pub(crate) fn bytes_max(&self) -> usize {
        self.sorted_bytes + self.sorted_bytes.max(STEP_BYTES)
    }

    /// Whether enough members have arrived to pay for sorting all of them.
    pub(crate) fn is_due(&self) -> bool {
        self.bytes >= self.bytes_max()
    }

    /// Sorts the members and drops the repeated ones. Returns how many there were.
    pub(crate) fn sort(&mut self) -> usize {
        let count = self.waiting.len();
        // The members of the last sorting are one run, which a stable sort merges.
        self.waiting.sort_by(|one, other| other.cmp(one));
        self.waiting.dedup();
        if self.waiting.len() < count {
            self.bytes = self.waiting.iter().map(|(_, name)| bytes_of(name)).sum();
        }
        self.sorted_bytes = self.bytes;
        count
    }

    /// Releases the sorted members whose hashes are at most `limit`.
    pub(crate) fn release(&mut self, limit: u64) {
        self.released = self.waiting.len() - self.waiting.partition_point(|it| it.0 > limit);
    }

    pub(crate) fn has_released(&self) -> bool {
        self.released > 0
    }

    /// Removes a batch of the released members, lowest hash first.
    pub(crate) fn take(&mut self) -> Vec<Element> {
        let mut batch = Vec::with_capacity(self.released.min(BATCH));
        let before = self.bytes;
        while self.released > 0 && batch.len() < BATCH && before - self.bytes < BATCH_BYTES {
            let (_, name) = self.waiting.pop().expect("released members are waiting");
            self.released -= 1;
            self.bytes -= bytes_of(&name);
            batch.push(Element { name, score: 1.0 });
        }
        self.sorted_bytes = self.bytes;
        batch
    }
}
