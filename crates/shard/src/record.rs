//! The shard's replication interface: reads and writes *records*, the versioned state of a key on
//! one replica, including deletions.
//!
//! Client operations go through `execute` instead. In a replicated shard the caller chooses all
//! versions: each change has its own version, higher than that of the item that it changes. Clients
//! see the version as the CAS token, unless they have chosen a token themselves (`tokens`).

use super::index::bucket_among;
use super::item::{BINARY_KEY, Head, STALE, WON};
use super::removal::RemovalReason;
use super::store::{Content, Put};
use super::tombstone::Tombstone;
use super::{Shard, deadline, item};
use crate::prefetch::prefetch;
use ringlane_types::ValueType;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, Databases, Key};
use ringlane_types::request::{Get, Operation, Request, Response, Value};
use ringlane_types::time::{Deadline, Instant};
use std::borrow::Cow;

/// Marks that belong to the record. Whether an item was read here is not one of them.
const RECORD_MARKS: u8 = STALE | WON | BINARY_KEY;
/// A scan follows the splits of buckets until there are this many times as many.
const SPLITS_FOLLOWED: u32 = 4;
/// Maximum buckets that a scan visits per requested record.
const BUCKETS_PER_RECORD: usize = 4;

/// The record of a key.
#[derive(Clone, Copy, Debug)]
pub struct StoredRecord<'s> {
    /// Its position in the order of writes to the key.
    pub version: u64,
    /// The value; `None` for a deletion, and from the deadline on.
    pub item: Option<LiveRecord<'s>>,
    /// When it was last used, which is recorded only occasionally. For a deletion, when it arrived
    /// here, or was written if that was later.
    pub used: Instant,
    /// The kind of the value.
    pub value_type: ValueType,
}

/// The value of a record with its metadata.
#[derive(Clone, Copy, Debug)]
pub struct LiveRecord<'s> {
    /// When it expires.
    pub deadline: Deadline,
    /// Client flags.
    pub flags: u32,
    /// Stale and won marks, in the shard's encoding; others are ignored.
    pub marks: u8,
    /// The CAS token that a client has chosen, which clients see instead of the version.
    pub token: Option<u64>,
    /// The value.
    pub value: Value<'s>,
}

/// Why a record was not stored. Then nothing is stored under the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutRecordError {
    /// It exceeds the item size limit.
    TooLarge,
    /// No free memory, and nothing can be evicted.
    OutOfMemory,
}

/// A request that only names a key.
pub(super) fn naming((key, hash): (&[u8], KeyHash)) -> Request<'_> {
    Request { key, hash, operation: Operation::Get(Get::default()) }
}

impl Shard {
    /// Executes a client's operation. If it changes the record, that gets `version`, which is newer
    /// than the record's and than every flush. For shards with records.
    #[inline]
    pub fn execute_as(
        &mut self,
        request: &Request<'_>,
        version: u64,
        now: Instant,
    ) -> Response<'_> {
        debug_assert!(self.has_tombstones());
        self.next_cas = version;
        if self.tokens.concern(&request.operation) {
            return self.execute_with_tokens(request, version, now);
        }
        self.execute(request, now)
    }

    /// A deadline rounded so that all replicas of a record of `version` store the same, if there
    /// are any.
    #[inline]
    pub(super) fn rounded_deadline(&self, deadline: Deadline, version: u64) -> Deadline {
        match &self.tombstones {
            Some(tombstones) => deadline::rounded(deadline, (tombstones.policy.written)(version)),
            None => deadline,
        }
    }

    /// The hash of `key` under this process's secret.
    #[inline]
    pub fn hash_key<'k>(&self, key: impl Into<Key<'k>>) -> KeyHash {
        KeyHash::of_key(key.into(), &self.hash_secret)
    }

    /// The version stored under a key, even if flushed or due to be dropped.
    pub fn record_version(&self, key: &[u8], hash: KeyHash) -> Option<u64> {
        let version = self.find_any(key, hash).map(|(_, head)| head.version);
        version.or_else(|| Some(self.tombstones.as_ref()?.table.get(hash)?.version))
    }

    /// Items, dead or alive, and tombstones.
    pub fn record_count(&self) -> u64 {
        self.index.len() + self.tombstone_count()
    }

    /// The record of a key. Does not count as a use.
    pub fn record(&self, key: &[u8], hash: KeyHash, now: Instant) -> Option<StoredRecord<'_>> {
        match self.find_any(key, hash) {
            Some((_, head)) => self.stored_record(&head, now),
            None => self.deletion(hash, self.tombstones.as_ref()?.table.get(hash)?, now),
        }
    }

    /// Stores a record under a key unconditionally: the value, or a deletion for `None` and for a
    /// value whose deadline has passed.
    pub fn put_record(
        &mut self,
        key: &[u8],
        hash: KeyHash,
        version: u64,
        item: Option<&LiveRecord<'_>>,
        now: Instant,
    ) -> Result<(), PutRecordError> {
        self.changing(|shard| shard.replace_record((key, hash), version, item, now))
    }

    #[inline]
    fn replace_record(
        &mut self,
        (key, hash): (&[u8], KeyHash),
        version: u64,
        item: Option<&LiveRecord<'_>>,
        now: Instant,
    ) -> Result<(), PutRecordError> {
        self.run_deferred_free();
        self.record_replica(key, hash, now);
        let Some(item) = item.filter(|item| !item.deadline.is_past(now)) else {
            self.put_tombstone(key, hash, version, now);
            return Ok(());
        };
        if !self.fits(key.len(), item.value.len() as u64) {
            self.drop_record(key, hash);
            return Err(PutRecordError::TooLarge);
        }
        if !self.set_token((key, hash), version, item.token, now)
            || !self.make_index_space(hash, now)
        {
            self.drop_record(key, hash);
            return Err(PutRecordError::OutOfMemory);
        }
        let value = match item.value {
            Value::Whole(value) => Cow::Borrowed(value),
            Value::Chained(_) => Cow::Owned(item.value.to_vec()),
        };
        let put = Put {
            database: hash.database(),
            flags: item.flags,
            deadline: self.rounded_deadline(item.deadline, version),
            marks: item.marks & RECORD_MARKS,
            version,
            content: Content::Bytes(&value),
        };
        let request = Request { key, hash, operation: Operation::Get(Get::default()) };
        let placed = self.put_over(&request, None, &put, true, now);
        self.drain_inline(now);
        if placed.is_none() {
            self.drop_record(key, hash);
            return Err(PutRecordError::OutOfMemory);
        }
        Ok(())
    }

    /// Removes whatever is stored under a key, without a tombstone.
    pub fn remove_record(&mut self, key: &[u8], hash: KeyHash) {
        self.record_dropped(key, hash);
        self.changing(|shard| shard.drop_record(key, hash));
    }

    pub(super) fn drop_record(&mut self, key: &[u8], hash: KeyHash) {
        if let Some((entry, head)) = self.find_any(key, hash) {
            self.index.remove(self.slab.memory_mut(), hash, entry);
            self.release(&head, RemovalReason::Removed);
        } else if let Some(tombstones) = &mut self.tombstones {
            if let Some(restart_metadata) = &mut self.slab.restart_metadata
                && tombstones.table.get(hash).is_some()
            {
                restart_metadata
                    .record_tombstone(Key { database: hash.database(), bytes: key }, None);
            }
            tombstones.table.remove(hash);
        }
    }

    /// Removes every record up to `version`, at once for readers, and gradually from memory.
    pub fn flush_records(&mut self, databases: Databases, version: u64) {
        let databases = self.flush.raise(databases, version);
        if databases != Databases::NONE {
            self.run_deferred_free();
            self.record_flush(databases, Some(version));
            self.start_flush(databases, false);
        }
    }

    /// Whether any record can be stored without evicting another: free pages remain beyond those
    /// reserved for the next class and the index.
    pub fn has_free_pages(&self) -> bool {
        self.slab.pages_free() > self.reserve_pages
    }

    /// Nothing in `database` up to this version is stored.
    pub fn flushed_records(&self, database: Database) -> u64 {
        self.flush.upto(database)
    }

    /// Drops every record and every flush, as after a restart.
    pub fn clear_records(&mut self) {
        self.run_deferred_free();
        self.abandon_moves();
        self.record_flush(Databases::ALL, None);
        self.start_flush(Databases::ALL, true);
        self.flush.forget_versions();
        if let Some(tombstones) = &mut self.tombstones {
            tombstones.table.clear();
            self.slab
                .restart_metadata
                .iter_mut()
                .for_each(|restart_metadata| restart_metadata.clear_records());
        }
    }

    /// Visits about `count` records from `cursor` on, 0 for the beginning, and returns the cursor
    /// to continue from; `None` at the end. Examines a bounded number of items.
    ///
    /// Walks the index in the order of its buckets at the beginning: an item that moves in memory
    /// stays in its bucket, and one whose bucket is split meanwhile is found in the resulting
    /// buckets; of a bucket that was merged, the part that it had is visited. So each record that stays is visited once; only if the index grows to more than
    /// four times its size within one scan, some are visited again.
    pub fn scan_records(
        &self,
        cursor: u64,
        count: usize,
        now: Instant,
        mut visit: impl FnMut(Key<'_>, StoredRecord<'_>),
    ) -> Option<u64> {
        let memory = self.slab.memory();
        self.scan_buckets(cursor, count, |place| {
            let mut shown = 0;
            self.visit_place(place, |head| {
                if let Some(kept) = self.stored_record(&head, now) {
                    visit(head.full_key(memory), kept);
                    shown += 1;
                }
            });
            let Some(tombstones) = &self.tombstones else { return shown };
            tombstones.table.visit_bucket(place, |bytes, hash, tombstone| {
                if let Some(kept) = self.deletion(hash, tombstone, now) {
                    visit(Key { database: hash.database(), bytes }, kept);
                    shown += 1;
                }
            });
            shown
        })
    }

    /// Visits buckets from `cursor` on, whose items are being loaded, until the visits have returned `count`
    /// together or have long found nothing. Returns where to go on. A bucket is named with the number of
    /// buckets among which it is one, for [`Shard::visit_place`].
    pub(super) fn scan_buckets(
        &self,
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

    /// Visits the items of `bucket` in an index of `buckets`, which are as many as it has now, or more.
    #[inline]
    pub(super) fn visit_place(&self, (bucket, buckets): (u32, u32), mut visit: impl FnMut(Head)) {
        let (memory, now) = (self.slab.memory(), self.index.bucket_count());
        self.index.visit_bucket(memory, bucket_among(now, bucket), |item| {
            let head = Head::read(memory, item);
            if buckets == now || bucket_among(buckets, self.hash_of(&head).bucket_bits()) == bucket
            {
                visit(head);
            }
        });
    }

    /// The cursor of [`Shard::scan_records`] after this share of the walk, in 2^32ths.
    pub fn scan_position(&self, share: u32) -> u64 {
        let buckets = self.index.bucket_count();
        let bucket = ((u64::from(buckets) * u64::from(share)) >> 32) as u32;
        Walk { buckets, bucket }.to_cursor()
    }

    /// A tombstone as a record; `None` if it is flushed or may be dropped.
    pub(super) fn deletion(
        &self,
        hash: KeyHash,
        Tombstone { version, until }: Tombstone,
        now: Instant,
    ) -> Option<StoredRecord<'_>> {
        let tombstones = self.tombstones.as_ref()?;
        let (used, now) = (until.before(tombstones.policy.lifetime), tombstones.time(now));
        let record = StoredRecord { version, item: None, used, value_type: ValueType::String };
        (until > now && version > self.flush.upto(hash.database())).then_some(record)
    }

    /// An item as a record; `None` if it is flushed or may be dropped.
    fn stored_record(&self, head: &Head, now: Instant) -> Option<StoredRecord<'_>> {
        if self.flush.is_flushed(head, self.slab.memory()) {
            return None;
        }
        let (version, deadline) = (head.version, self.deadline_of(head));
        let value_type = self.type_of(head);
        let used = self.last_used(head, now);
        if deadline.is_past(now) {
            // The tombstone that the wheel will turn it into.
            self.tombstones.as_ref()?.remains(version, used, now)?;
            return Some(StoredRecord { version, item: None, used, value_type });
        }
        let item = LiveRecord {
            deadline,
            flags: head.flags(self.slab.memory()),
            marks: head.marks & RECORD_MARKS,
            token: self.tokens.get(|| self.hash_of(head), version),
            value: self.value_of(head),
        };
        Some(StoredRecord { version, item: Some(item), used, value_type })
    }
}

/// The position of a scan: the next bucket, and the number of buckets at its start. As a number, 31
/// bits each.
#[derive(Clone, Copy, Debug)]
struct Walk {
    buckets: u32,
    bucket: u32,
}

impl Walk {
    fn from_cursor(cursor: u64, buckets_now: u32, buckets_most: u32) -> Self {
        let began = (cursor >> 31) as u32;
        // Buckets may have been split so often that following them is too much work. From here on
        // walk the current ones: the remaining items are in none before this. There were never
        // more than the index knows, whatever an untrusted cursor claims.
        let followed = buckets_now / SPLITS_FOLLOWED < began && began <= buckets_most;
        let buckets = if followed { began } else { buckets_now };
        Self { buckets, bucket: cursor as u32 & (u32::MAX >> 1) }
    }

    fn to_cursor(self) -> u64 {
        (self.buckets as u64) << 31 | self.bucket as u64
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
