//! Statistics of a shard: gauges, statistics per slab class, and a scan over all items.

pub mod big_keys;

use crate::Shard;
use crate::items::accounting::class_number;
use ringlane_memory::eviction::ChunkState;
use ringlane_memory::index::BUCKET_BYTES;
use ringlane_types::counters;
use ringlane_types::key::{Database, Databases};
use ringlane_types::request::Hit;
use ringlane_types::time::Instant;

/// Number of items sampled to estimate a class's age.
const AGE_SAMPLES: usize = 64;

counters! {
    /// The state of a shard. All add up across cores, except those of followed prefixes.
    pub struct Gauges {
        /// Live items.
        items,
        /// Bytes of all items: headers, keys and values.
        item_bytes,
        /// The shard's share of the memory limit. It may borrow more.
        memory_bytes_max,
        /// Bytes of pages that belong to slab classes.
        slab_bytes,
        /// Bytes of chunks in use.
        chunk_bytes,
        /// Bytes of pages that belong to the index.
        index_bytes,
        /// Bytes of index buckets in use, overflow included.
        bucket_bytes,
        /// Index buckets, without overflow.
        buckets,
        /// Index buckets in use for overflow.
        overflow_buckets,
        /// The same in pages.
        pages_max,
        /// Pages that belong to a class or to the index.
        pages_used,
        /// Pages still available.
        pages_free,
        /// Bytes of the pages that the operating system has provided.
        touched_bytes,
        /// Bytes reserved for values still being received.
        staged_bytes,
        /// Items with a deadline.
        ttl_items,
        /// Items from before a flush that are still to be reclaimed or checked again.
        flushed_items,
        /// Tombstones: deletions retained for the other replicas of the key.
        tombstones,
        /// Records of backed keys whose write the database has not confirmed.
        dirty_items,
        /// Bytes of those records, with their bookkeeping.
        dirty_bytes,
        /// Prefixes whose changes a sidecar follows.
        followed_prefixes,
        /// The age of their oldest confirmation.
        followed_lag_millis,
        /// Bytes of write-ahead log that the database keeps for the sidecar.
        followed_retained_wal_bytes,
    }
}

counters! {
    /// Statistics of one slab class. All fields except the sizes add up across cores.
    pub struct ClassStats {
        /// Class number, from 1.
        class,
        /// Bytes of one chunk.
        chunk_size,
        /// Chunks in one page.
        chunks_per_page,
        /// Pages the class has.
        total_pages,
        /// Chunks the class has.
        total_chunks,
        /// Chunks in use.
        used_chunks,
        /// Chunks not in use.
        free_chunks,
        /// Items.
        number,
        /// Bytes of items: headers, keys and values.
        mem_requested,
        /// Seconds since the last use of the oldest among some items.
        age,
        /// Items evicted.
        evicted,
        /// Items evicted that had a deadline.
        evicted_nonzero,
        /// Seconds since its last use of the item evicted last.
        evicted_time,
        /// Items evicted that were never read.
        evicted_unfetched,
        /// Failed allocations.
        outofmemory,
        /// Expired items whose memory was reclaimed.
        reclaimed,
        /// Expired items that were never read.
        expired_unfetched,
        /// Reads that found an item.
        get_hits,
        /// Touches that found an item.
        touch_hits,
        /// Stores.
        cmd_set,
        /// Deletes that found an item.
        delete_hits,
        /// Increments that found an item.
        incr_hits,
        /// Decrements that found an item.
        decr_hits,
        /// Compare-and-swaps that stored.
        cas_hits,
        /// Compare-and-swaps whose token differed.
        cas_badval,
    }
}

impl Gauges {
    /// Redis' `used_memory`: the chunks of the items, and the index.
    pub fn used_bytes(&self) -> u64 {
        self.chunk_bytes + self.index_bytes
    }
}

/// The position of a walk over all items. `ScanCursor::default()` is the beginning.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScanCursor(u64);

impl Shard {
    /// The shard's gauges.
    pub fn gauges(&self) -> Gauges {
        let page_bytes = self.items.slab().page_bytes() as u64;
        let index_pages = self.items.index().page_count() as u64;
        let buckets = self.items.index().bucket_count() as u64;
        let following = self.following();
        Gauges {
            items: self.items.flush().live(Databases::ALL),
            item_bytes: self.items.item_bytes(),
            memory_bytes_max: self.items.slab().share_pages() as u64 * page_bytes,
            slab_bytes: (self.items.slab().pages_in_use() as u64 - index_pages) * page_bytes,
            chunk_bytes: self
                .items
                .slab()
                .classes
                .iter()
                .map(|class| class.used * class.chunk_bytes as u64)
                .sum(),
            index_bytes: index_pages * page_bytes,
            bucket_bytes: (buckets + self.items.index().overflow_used()) * BUCKET_BYTES as u64,
            buckets,
            overflow_buckets: self.items.index().overflow_used(),
            pages_max: self.items.slab().share_pages() as u64,
            pages_used: self.items.slab().pages_in_use() as u64,
            pages_free: self.items.slab().pages_unused() as u64,
            touched_bytes: self.items.slab().resident_bytes() as u64,
            staged_bytes: self.items.staged_bytes(),
            ttl_items: self.items.wheel().len(),
            flushed_items: self.items.flush().dead(),
            tombstones: self.versions.tombstone_count(),
            dirty_items: self.dirty_usage().0,
            dirty_bytes: self.dirty_usage().1,
            followed_prefixes: following.prefixes,
            followed_lag_millis: following.lag.as_millis() as u64,
            followed_retained_wal_bytes: following.retained_wal_bytes,
        }
    }

    /// Live items of each database.
    pub fn database_items(&self) -> [u64; Database::COUNT_MAX] {
        let mut databases = Database::all();
        std::array::from_fn(|_| databases.next().map_or(0, |one| self.items.flush().live_in(one)))
    }

    /// One of the [`Shard::database_items`].
    pub fn items_in(&self, database: Database) -> u64 {
        self.items.flush().live_in(database)
    }

    /// Items with a deadline of each database, including flushed ones whose memory is still to be reclaimed.
    pub fn expiring_items(&self) -> [u64; Database::COUNT_MAX] {
        self.items.wheel().by_database()
    }

    /// Returns the statistics of all slab classes, including classes without pages.
    pub fn class_stats(&self, now: Instant) -> Vec<ClassStats> {
        (0..self.items.slab().classes.len() as u8).map(|class| self.stats_of(class, now)).collect()
    }

    fn stats_of(&self, class: u8, now: Instant) -> ClassStats {
        let counted = self.items.class(class);
        let age = self.oldest_age(class, now);
        let owner = &self.items.slab().classes[class as usize];
        let pages =
            owner.pages.len() as u64 + u64::from(self.allocator.drains_from(class, &self.items));
        let chunks = pages * owner.chunks_per_page as u64;
        ClassStats {
            class: class_number(class).into(),
            chunk_size: owner.chunk_bytes as u64,
            chunks_per_page: owner.chunks_per_page as u64,
            total_pages: pages,
            total_chunks: chunks,
            used_chunks: owner.used,
            free_chunks: chunks - owner.used,
            number: counted.items,
            mem_requested: counted.item_bytes,
            age,
            evicted: counted.evicted,
            evicted_nonzero: counted.evicted_nonzero,
            evicted_time: counted.evicted_seconds,
            evicted_unfetched: counted.evicted_unfetched,
            outofmemory: counted.outofmemory,
            reclaimed: counted.reclaimed,
            expired_unfetched: counted.expired_unfetched,
            get_hits: counted.get_hits,
            touch_hits: counted.touch_hits,
            cmd_set: counted.cmd_set,
            delete_hits: counted.delete_hits,
            incr_hits: counted.incr_hits,
            decr_hits: counted.decr_hits,
            cas_hits: counted.cas_hits,
            cas_badval: counted.cas_badval,
        }
    }

    /// Seconds since the last use of the oldest of [`AGE_SAMPLES`] items of `class`.
    fn oldest_age(&self, class: u8, now: Instant) -> u64 {
        let owner = &self.items.slab().classes[class as usize];
        let view = self.items.view(now);
        let ages = (0..AGE_SAMPLES).filter_map(|sample| {
            let page = *owner.pages.get(sample % owner.pages.len().max(1))?;
            let fresh = self.items.slab().page(page).fresh;
            if fresh == 0 {
                return None;
            }
            let chunk = (sample as u64 * fresh as u64 / AGE_SAMPLES as u64) as u32;
            match view.chunk_state(self.items.slab().chunk(page, chunk)) {
                ChunkState::Live(head) => Some(view.age(&head) as u64 / 125),
                _ => None,
            }
        });
        ages.max().unwrap_or(0)
    }

    /// Visits the live items of `database` among about `limit` items after `cursor`; true unless
    /// the walk is done. The walk follows the index, as [`Shard::scan_records`] does, so it does
    /// not miss items that move. It does not count as a use.
    pub fn scan(
        &self,
        database: Database,
        cursor: &mut ScanCursor,
        limit: u32,
        now: Instant,
        mut visit: impl FnMut(&Hit<'_>),
    ) -> bool {
        let next = self.items.scan_buckets(cursor.0, limit.max(1) as usize, |place| {
            let mut examined = 0;
            self.items.visit_place(place, |head| {
                examined += 1;
                if head.database(self.items.memory()) == database && self.items.is_alive(&head, now)
                {
                    visit(&self.items.hit(&head, now));
                }
            });
            examined
        });
        next.map(|next| cursor.0 = next).is_some()
    }
}
