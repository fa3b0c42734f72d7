//! Reads the index in bulk: the cursor walk behind SCAN, and prefetching for a batch of lookups.

use super::Items;
use super::occupancy::Groups;
use arrayvec::ArrayVec;
use ringlane_memory::index::{Lead, bucket_among};
use ringlane_memory::item::{self, Head};
use ringlane_memory::prefetch::{LINE_BYTES, prefetch};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, Databases, Key};
use ringlane_types::time::Instant;
use ringlane_types::{Memory, ValueType};

/// Maximum lookups per batch that are prefetched into their second line.
const FOLLOWED_MAX: usize = 16;
/// A scan follows bucket splits until the index has grown by this factor.
const SPLITS_FOLLOWED: u32 = 4;

/// Maximum buckets that a scan visits per requested record.
const BUCKETS_PER_RECORD: usize = 4;
/// A scan of one database skips buckets if the index has this many times its items.
const SPARSE_RATIO: u64 = 4;

/// The position of a scan: the next bucket, and the number of buckets at its start, rounded down to
/// a power of two. Its cursor is the sum of both.
#[derive(Clone, Copy, Debug)]
struct Walk {
    buckets: u32,
    bucket: u32,
}

impl Walk {
    fn from_cursor(cursor: u64, buckets_now: u32, buckets_most: u32) -> Self {
        let cursor = u32::try_from(cursor).unwrap_or(u32::MAX);
        let began = cursor.checked_ilog2().map_or(0, |bits| 1 << bits);
        // After too many splits, following them is too costly: switch to the current buckets, since
        // no remaining item is in an earlier one. An untrusted cursor cannot claim more buckets
        // than the index ever had.
        let followed = buckets_now / SPLITS_FOLLOWED < began && began <= buckets_most;
        let buckets = if followed { began } else { 1 << buckets_now.ilog2() };
        Self { buckets, bucket: cursor - began }
    }

    fn to_cursor(self) -> u64 {
        u64::from(self.buckets) + u64::from(self.bucket)
    }

    /// The current buckets of the items in the initial bucket.
    fn where_now(self, buckets_now: u32) -> impl Iterator<Item = u32> {
        let round = 1 << self.buckets.ilog2();
        let merged = (self.bucket >= buckets_now).then(|| bucket_among(buckets_now, self.bucket));
        (self.bucket..buckets_now)
            .step_by(round)
            .filter(move |&bucket| bucket_among(self.buckets, bucket) == self.bucket)
            .chain(merged)
    }
}

impl Items {
    /// Visits buckets from `cursor` on, prefetching their items, until the results of `visit` add
    /// up to `count` or a bucket limit is reached. Returns the next cursor. `visit` receives a
    /// bucket and a bucket count, for [`Items::visit_place`].
    pub(crate) fn scan_buckets(
        &self,
        cursor: u64,
        count: usize,
        visit: impl FnMut((u32, u32)) -> usize,
    ) -> Option<u64> {
        self.scan_groups(None, cursor, count, visit)
    }

    /// Like [`Items::scan_buckets`], for the keys of `database` that have a value. May skip buckets that have none.
    pub(crate) fn scan_keys(
        &self,
        database: Database,
        cursor: u64,
        count: usize,
        now: Instant,
        mut visit: impl FnMut(Key<'_>, ValueType),
    ) -> Option<u64> {
        let is_sparse = self.indexed_in(database) * SPARSE_RATIO < self.index.len();
        self.scan_groups(self.groups_of(database).filter(|_| is_sparse), cursor, count, |place| {
            let mut examined = 0;
            self.visit_place(place, |head| {
                if !self.is_alive(&head, now) {
                    return;
                }
                let key = head.full_key(self.memory());
                let is_placeholder = head.needs_second_look() && head.is_placeholder(self.memory());
                if key.database == database && !is_placeholder {
                    visit(key, self.type_of(&head));
                }
                examined += 1;
            });
            examined
        })
    }

    /// A database's items in the index, including flushed ones.
    fn indexed_in(&self, database: Database) -> u64 {
        self.flush.items[database.index()].iter().sum()
    }

    pub(super) fn groups_of(&self, database: Database) -> Option<Groups<'_>> {
        self.occupancy.of(database, self.indexed_in(database))
    }

    /// Records that the present items were inherited, so that no scan skips their buckets.
    pub(crate) fn mark_uncounted(&mut self) {
        let used = Databases::ALL.iter().filter(|database| self.indexed_in(*database) > 0);
        self.occupancy.uncounted = used.fold(Databases::NONE, Databases::with);
    }

    #[inline]
    fn scan_groups(
        &self,
        groups: Option<Groups<'_>>,
        cursor: u64,
        count: usize,
        mut visit: impl FnMut((u32, u32)) -> usize,
    ) -> Option<u64> {
        let buckets = self.index.bucket_count();
        let mut walk = Walk::from_cursor(cursor, buckets, self.index.buckets_most());
        let is_merged = walk.buckets > buckets;
        let memory = self.slab.memory();
        let mut shown = 0;
        for _ in 0..count.max(1) * BUCKETS_PER_RECORD {
            if let Some(groups) = groups {
                walk.bucket = groups.next_bucket(walk.bucket, walk.buckets);
            }
            if shown >= count || walk.bucket >= walk.buckets {
                break;
            }
            for bucket in walk.where_now(buckets) {
                self.index.visit_bucket(memory, bucket, |item| {
                    prefetch(memory, item::offset(item));
                });
                shown +=
                    visit(if is_merged { (walk.bucket, walk.buckets) } else { (bucket, buckets) });
            }
            walk.bucket += 1;
        }
        (walk.bucket < walk.buckets).then(|| walk.to_cursor())
    }

    /// Whether a key with `hash` lies between the `cursor` of a scan and the `next` one.
    pub(crate) fn is_scanned(&self, hash: KeyHash, cursor: u64, next: Option<u64>) -> bool {
        let walk = Walk::from_cursor(cursor, self.index.bucket_count(), self.index.buckets_most());
        let place = Walk { bucket: bucket_among(walk.buckets, hash.bucket_bits()), ..walk };
        (walk.to_cursor()..next.unwrap_or(u64::MAX)).contains(&place.to_cursor())
    }

    /// Visits the items of `bucket` in an index of `buckets`, which is at least the current count.
    #[inline]
    pub(crate) fn visit_place(&self, (bucket, buckets): (u32, u32), mut visit: impl FnMut(Head)) {
        let (memory, now) = (self.slab.memory(), self.index.bucket_count());
        self.index.visit_bucket(memory, bucket_among(now, bucket), |item| {
            let head = Head::read(memory, item);
            if buckets == now || bucket_among(buckets, self.hash_of(&head).bucket_bits()) == bucket
            {
                visit(head);
            }
        });
    }

    pub(crate) fn scan_position(&self, share: u32) -> u64 {
        let buckets = 1u32 << self.index.bucket_count().ilog2();
        let bucket = ((u64::from(buckets) * u64::from(share)) >> 32) as u32;
        Walk { buckets, bucket }.to_cursor()
    }

    #[inline]
    pub(crate) fn prefetch_bucket(&self, hash: KeyHash) {
        prefetch(self.slab.memory(), self.index.bucket(hash));
    }

    #[inline]
    pub(crate) fn prefetch_items(&self, hashes: impl Iterator<Item = KeyHash>) {
        let memory = self.slab.memory();
        let mut further = ArrayVec::<(usize, u16), FOLLOWED_MAX>::new();
        for hash in hashes {
            if let Some(overflow) = self.prefetch_lead(memory, self.index.bucket(hash), hash.tag())
            {
                let _ = further.try_push((overflow, hash.tag()));
            }
        }
        for &(overflow, tag) in &further {
            self.prefetch_lead(memory, overflow, tag);
        }
    }

    /// Prefetches what a lookup reads after the line at `bucket`. Returns it if it is a line.
    #[inline(always)]
    fn prefetch_lead(&self, memory: &Memory, bucket: usize, tag: u16) -> Option<usize> {
        match self.index.lead(memory, bucket, tag) {
            Lead::None => None,
            Lead::Item(item) => {
                prefetch(memory, item::offset(item));
                prefetch(memory, item::offset(item) + LINE_BYTES);
                None
            }
            Lead::Overflow(overflow) => {
                prefetch(memory, overflow);
                Some(overflow)
            }
        }
    }
}
