//! Drops the copies of rows that may have changed, and reads followed rows as hashes.

use std::borrow::Cow;

use super::RESPONSE_BYTES_KEPT;
use crate::Shard;
use crate::items::linking::RemovalReason;
use crate::items::row_pages::RowStep;
use crate::keyspace::keyspace;
use crate::observers::prefixes::FollowingStats;
use crate::versions::VERSIONS_PER_MILLISECOND;
use ringlane_functions::read_row_fields;
use ringlane_memory::eviction::ChunkState;
use ringlane_memory::item::Head;
use ringlane_types::backing::{BackingMode, FollowedPrefix, is_dirty};
use ringlane_types::call::Call;
use ringlane_types::data::{DataWriter, EncodedResp};
use ringlane_types::key::Key;
use ringlane_types::request::{Request, Response, Value};
use ringlane_types::time::Instant;
use ringlane_types::{Budget, ValueType};

/// The bytes of JSON whose reading costs as much as moving an item.
const BYTES_PER_WORK: usize = 256;

impl Shard {
    /// Follows a prefix before any sidecar has declared it. Call [`Shard::back_keys`] first.
    pub fn expect_followed(&mut self, prefix: &str) {
        self.queue().prefixes.expect(prefix);
    }

    /// Applies a sidecar's declarations, or none of them if one does not fit the backed prefixes.
    #[must_use = "the declarations may have been refused"]
    pub fn follow(
        &mut self,
        declared: &[FollowedPrefix<'_>],
        is_clustered: bool,
        now: Instant,
    ) -> bool {
        let known = self.observers.dirty.as_ref().map(|queue| queue.prefixes.clone());
        let mut prefixes = known.unwrap_or_default();
        if !declared.iter().all(|it| prefixes.declare(it, is_clustered, now)) {
            return false;
        }
        if self.observers.dirty.is_none() {
            self.back_keys(Vec::new());
        }
        let queue = self.queue();
        // Clients may have cached the keys that a new prefix hides.
        let is_new = declared.iter().any(|it| queue.mode_of(it.prefix.as_bytes()).is_none());
        queue.has_copies |= is_new;
        queue.prefixes = prefixes;
        if is_new {
            self.items.sweep_all_pages();
        }
        self.review_followed(now);
        true
    }

    /// Drops the followed prefixes for which that is due.
    pub fn review_followed(&mut self, now: Instant) {
        self.queue().reviewed_at = now;
        if self.queue().prefixes.is_due(now) {
            let floor = self.next_floor(now);
            let drops = self.queue().prefixes.review(floor, now);
            if drops.count > 0 {
                self.record_drop();
            }
            self.counters.followed_drops += drops.count;
            self.counters.followed_lapses += drops.lapses;
        }
    }

    /// Drops the clean items of all backed prefixes, because this shard may have missed changes.
    pub fn drop_backed(&mut self, now: Instant) {
        if self.observers.dirty.is_some() {
            let floor = self.next_floor(now);
            self.queue().prefixes.drop_all(floor);
            self.record_drop();
        }
    }

    fn record_drop(&mut self) {
        self.queue().has_dropped = true;
        self.items.row_pages.begin_sweep();
    }

    /// Frees the followed rows of dropped prefixes. Each chunk costs one of `budget`. Returns whether some
    /// may be left.
    #[cold]
    pub(crate) fn sweep_rows(&mut self, now: Instant, budget: &mut Budget) -> bool {
        while self.items.row_pages.is_sweeping() && budget.take_one() {
            self.items.row_pages.enter();
            let RowStep::Row(head) = self.items.row_step() else { continue };
            let is_used = matches!(self.items.view(now).classify(head), ChunkState::Unevictable);
            let memory = self.items.memory();
            // In the other modes it may be a key that was written before its prefix was backed.
            let is_dropped =
                head.is_followed_row(memory) && self.is_outdated(head.key(memory), &head);
            if is_used || !is_dropped {
                self.items.list_row(head.item);
                continue;
            }
            let reason = match self.items.is_flushed(&head) {
                true => RemovalReason::Flushed,
                false => RemovalReason::Evicted,
            };
            self.changing(|shard| shard.items.remove(&head, reason, &mut shard.observers));
        }
        self.items.row_pages.is_sweeping()
    }

    /// Whether a drop since the last call requires that clients invalidate their own copies. In a
    /// cluster, they also read rows that this shard never holds.
    pub fn take_dropped(&mut self, is_clustered: bool) -> bool {
        let queue = self.queue();
        std::mem::take(&mut queue.has_dropped)
            && (std::mem::take(&mut queue.has_copies) || is_clustered)
    }

    /// A version that separates the backed items so far from later ones.
    fn next_floor(&mut self, now: Instant) -> u64 {
        let newest = self.queue().newest;
        if self.versions.has_tombstones() {
            return newest.max((now.as_millis() * VERSIONS_PER_MILLISECOND).saturating_sub(1));
        }
        self.versions.raise_versions(newest + 1, now, &self.counters);
        self.versions.next_version() - 1
    }

    /// Whether the item or lease of a backed key counts as missing.
    pub(super) fn is_outdated(&self, key: &[u8], head: &Head) -> bool {
        let prefix = self.observers.dirty.as_ref().and_then(|queue| queue.prefixes.of(key));
        let (Some(prefix), memory) = (prefix, self.items.memory()) else { return false };
        let is_read_only = prefix.mode == BackingMode::Follow;
        if is_dirty(head.marks) {
            return is_read_only;
        }
        head.version <= prefix.floor
            || self.items.type_of(head) != ValueType::String
            || !head.is_placeholder(memory) && head.is_followed_row(memory) != is_read_only
    }

    /// Whether a followed key holds no copy of a row, but data that only a client may remove.
    pub(super) fn is_occupied(&self, mode: BackingMode, found: Option<Head>) -> bool {
        let memory = self.items.memory();
        let is_copy = |head: &Head| head.is_placeholder(memory) || head.is_followed_row(memory);
        mode == BackingMode::Follow && found.is_some_and(|it| is_dirty(it.marks) || !is_copy(&it))
    }

    /// Whether a cached reply or a read lease could outlive the drop of a backed key.
    pub fn forbids_copies(&self, key: Key<'_>) -> bool {
        let Some(queue) = self.observers.dirty.as_ref().filter(|_| self.is_backed(key)) else {
            return false;
        };
        let held = self.items.find_any(key.bytes, self.items.hash_key(key));
        queue.prefixes.of(key.bytes).is_some_and(|prefix| prefix.is_followed())
            || held.is_some_and(|(_, head)| self.is_outdated(key.bytes, &head))
    }

    pub(crate) fn following(&self) -> FollowingStats {
        let queue = self.observers.dirty.as_ref();
        queue.map(|queue| queue.prefixes.stats(queue.reviewed_at)).unwrap_or_default()
    }

    /// Removes the clean item or the lease of a key. In a cluster, a tombstone also hides those that
    /// only other replicas have.
    pub(super) fn evict_copy(&mut self, request: &Request<'_>, now: Instant) {
        let found = self.find_backed(request, now);
        self.changing(|shard| keyspace!(shard).remove_or_bury(request, found, now));
        self.versions.count_changes(found.is_some().into());
    }

    /// Executes a hash command on a followed row, or on the placeholder of a missing one.
    pub(super) fn read_fields(
        &mut self,
        call: &Call<'_>,
        head: &Head,
        now: Instant,
    ) -> Response<'_> {
        let mut reply = std::mem::take(&mut self.queue().response);
        reply.clear();
        reply.shrink_to(RESPONSE_BYTES_KEPT);
        let value = self.items.value_of(head);
        let row = match value {
            _ if head.is_placeholder(self.items.memory()) => None,
            Value::Whole(row) => Some(Cow::Borrowed(row)),
            Value::Chained(_) => Some(Cow::Owned(value.to_vec())),
        };
        let bytes_max = self.items.item_bytes_max() as usize;
        read_row_fields(call, row.as_deref(), bytes_max, &mut DataWriter(&mut reply));
        let work = (value.len() / BYTES_PER_WORK) as u32;
        self.items.add_work(work);
        self.allocator.use_item(head, now, &mut self.items);
        let queue = self.queue();
        queue.response = reply;
        match queue.response.len() {
            bytes if bytes > call.reply_limit.0 as usize => {
                Response::ReplyTooLarge { value_bytes: bytes as u32, request: &[] }
            }
            _ => Response::Data(EncodedResp(&queue.response)),
        }
    }
}
