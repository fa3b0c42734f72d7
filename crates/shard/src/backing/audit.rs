//! Lets a sidecar compare the copies of rows with the database.
//!
//! Each sample continues a scan of the index, so every row that stays cached has its turn. An audit
//! does not count as a use of an item, and loads nothing.

use super::tracking::digest_of;
use crate::Shard;
use ringlane_memory::item::Head;
use ringlane_types::backing::is_dirty;
use ringlane_types::key::Key;
use ringlane_types::time::Instant;

/// A sample ends after this many buckets of the index, even if it has no row.
const BUCKETS_MAX: usize = 256;
/// It also ends once its rows have this many bytes.
const BYTES_MAX: usize = 128 << 10;

impl Shard {
    /// Passes the key, the version and the digest of some copies under a followed prefix to `take`,
    /// which returns whether it wants the copy. It ends with the bucket in which `count` is reached.
    pub fn sample_copies(
        &mut self,
        prefix: &[u8],
        count: usize,
        now: Instant,
        mut take: impl FnMut(&[u8], u64, u64) -> bool,
    ) {
        self.review_followed(now);
        let Some(followed) = self.queue().prefixes.followed_mut(prefix) else { return };
        let mut cursor = Some(followed.audit_cursor);
        let mut taken = 0;
        let mut bytes = 0;
        let mut buckets = 0;
        while let Some(from) = cursor
            && taken < count
            && bytes < BYTES_MAX
            && buckets < BUCKETS_MAX
        {
            cursor = self.items.scan_buckets(from, 1, |place| {
                self.items.visit_place(place, |head| {
                    let key = head.key(self.items.memory());
                    if key.starts_with(prefix) && self.is_current_copy(&head, now) {
                        bytes += head.value_bytes(self.items.memory());
                        taken +=
                            usize::from(take(key, head.version, digest_of(&head, &self.items)));
                    }
                });
                buckets += 1;
                1
            });
        }
        self.counters.followed_audits += taken as u64;
        let followed = self.queue().prefixes.followed_mut(prefix).expect("it was found above");
        followed.audit_cursor = cursor.unwrap_or(0);
    }

    /// Whether reads still find a copy that has long differed from its row. It then counts as stale.
    pub fn convict_copy(&mut self, key: &[u8], version: u64, now: Instant) -> bool {
        self.review_followed(now);
        let database = self.queue().database;
        let found = self.items.find_any(key, self.items.hash_key(Key { database, bytes: key }));
        let is_stale =
            found.is_some_and(|(_, it)| it.version == version && self.is_current_copy(&it, now));
        self.counters.followed_stale_rows += u64::from(is_stale);
        is_stale
    }

    /// Whether an item is a clean copy of a row, and reads find it.
    fn is_current_copy(&self, head: &Head, now: Instant) -> bool {
        let memory = self.items.memory();
        self.loading_filter.is_none()
            && self.is_backed(head.full_key(memory))
            && self.items.is_alive(head, now)
            && !is_dirty(head.marks)
            && !head.is_placeholder(memory)
            && !self.is_outdated(head.key(memory), head)
    }
}
