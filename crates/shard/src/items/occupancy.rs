//! Knows in which buckets of the index a database may have keys, so that SCAN of a small database
//! skips those of the others.
//!
//! The low bits of a key's hash choose its bucket at every size of the index. They also put it into one
//! of a fixed number of *groups*, and each database counts its items by group.
//!
//! Rejected alternative: an index for each database. Every lookup would first have to find its index.

use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, Databases};

const GROUPS: usize = 4096;
/// The counts that are compared with zero at once.
const RUN: usize = 32;

/// The indexed items of each database, by group.
pub(super) struct Occupancy {
    /// They wrap, so they are exact only for a database with few items.
    counts: Box<[[u16; GROUPS]; Database::COUNT_MAX]>,
    /// The databases whose items a warm restart has inherited without counting them.
    pub(super) uncounted: Databases,
}

impl Default for Occupancy {
    fn default() -> Self {
        // Zeroed by the allocator, so that an unused database takes no memory.
        let counts = vec![[0; GROUPS]; Database::COUNT_MAX].try_into();
        Self { counts: counts.expect("one for each database"), uncounted: Databases::NONE }
    }
}

impl Occupancy {
    /// Counts an item that enters the index, or one that leaves it.
    #[inline(always)]
    pub(super) fn count(&mut self, hash: KeyHash, change: i16) {
        let count = &mut self.counts[hash.database().index()][hash.bucket_bits() as usize % GROUPS];
        *count = count.wrapping_add_signed(change);
    }

    /// The counts of a database that has `items` in the index, if they are exact.
    pub(super) fn of(&self, database: Database, items: u64) -> Option<Groups<'_>> {
        let is_exact = items <= u16::MAX.into() && !self.uncounted.contains(database);
        is_exact.then(|| Groups(&self.counts[database.index()]))
    }
}

/// The items of one database, by group.
#[derive(Clone, Copy)]
pub(super) struct Groups<'o>(&'o [u16; GROUPS]);

impl Groups<'_> {
    /// The first bucket from `bucket` on that may have items, in an index of `buckets`, which is a power of
    /// two. It is `buckets` if there is none.
    pub(super) fn next_bucket(self, bucket: u32, buckets: u32) -> u32 {
        if (buckets as usize) < GROUPS {
            let groups_of =
                |bucket: u32| self.0[bucket as usize..].iter().step_by(buckets as usize);
            return (bucket..buckets)
                .find(|it| groups_of(*it).any(|it| *it > 0))
                .unwrap_or(buckets);
        }
        let (earlier, later) = self.0.split_at(bucket as usize % GROUPS);
        let distance = first_used(later).or_else(|| Some(later.len() + first_used(earlier)?));
        distance.map_or(buckets, |it| bucket.saturating_add(it as u32).min(buckets))
    }
}

fn first_used(counts: &[u16]) -> Option<usize> {
    let unused = counts.as_chunks().0.iter().take_while(|run| **run == [0; RUN]).count() * RUN;
    Some(unused + counts[unused..].iter().position(|count| *count > 0)?)
}
