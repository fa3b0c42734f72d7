//! The public methods of a [`Shard`] that only delegate to one of its components, such as the
//! items, the allocator or the observers.
//!
//! Each method passes the component any other components that it needs. The methods are grouped by
//! component.

use std::ops::Range;
use std::sync::Arc;

use crate::allocator::compaction::Overdraft;
use crate::allocator::pages::ReassignOutcome;
use crate::allocator::staging::{StageRefusal, Staging, abandon};
use crate::collection::ready_keys::stock;
use crate::continuation::Continuation;
use crate::items::accounting::UsageByType;
use crate::items::sizes::SizedItem;
use crate::keyspace::{keyspace, naming};
use crate::observers::changes::ShardChange;
use crate::observers::evicted::EvictedItem;
use crate::observers::snapshot::{SaveBacklog, SnapshotLost};
use crate::undo::UndoLog;
use crate::versions::records::StoredRecord;
use crate::{PagePool, Shard, ShardConfig};
use ringlane_collections::Thresholds;
use ringlane_journal::RenameGate;
use ringlane_memory::config::{Eviction, LfuConfig};
use ringlane_memory::region::PinToken;
use ringlane_snapshot::CoreSummary;
use ringlane_types::hash::KeyHash;
use ringlane_types::key::{Database, Key, KeyBuf};
use ringlane_types::program::EventOverride;
use ringlane_types::request::{Get, ItemRef, Operation, Request, Span, Staged};
use ringlane_types::time::{Deadline, Instant};
use ringlane_types::{Budget, GrowthLimit, Memory, MemoryPressure, ValueType};

impl Shard {
    /// Reports to the consumer of the changes that those so far are wrong or incomplete.
    pub fn record_unknown_changes(&mut self) {
        self.observers.record_unknown_changes();
    }

    /// Starts or stops recording changes. The caller must take the changes after each call or turn.
    pub fn track_changes(&mut self, follow: bool) {
        self.observers.enable_feed(follow);
        self.has_work = true;
    }

    /// Starts journaling all changes. Set `records_misses` if the journal may hold items that the
    /// shard lacks: otherwise deleting such a key would leave no trace, and it could come back.
    pub fn begin_journal(&mut self, records_misses: bool) {
        self.observers.enable_journal(records_misses);
        self.journal_overdue();
        self.has_work = true;
    }

    /// Lets the journal record the renames that `gate` admits without their values.
    pub fn set_rename_gate(&mut self, gate: Arc<RenameGate>) {
        self.observers.rename_gate = Some(gate);
    }

    /// Passes the records and the next CAS token to `take`, and clears the records. They are held
    /// back while a checkpoint may undo some.
    pub fn take_journal_records(&mut self, take: impl FnOnce(&mut Vec<u8>, u64)) {
        self.observers.hand_over_records(
            self.checkpoints.holds_records(),
            &mut self.items,
            &self.versions,
            take,
        );
    }

    /// Keeps a key from being evicted until `log` is committed or rolled back.
    #[inline]
    pub fn use_key(&mut self, log: &mut UndoLog, hash: KeyHash) {
        self.items.keys_in_use.insert(hash, &mut log.last_used);
    }

    /// Removes no item in the background that was alive at `time`, the time of the oldest running
    /// transaction. `None` ends the hold.
    pub fn hold_expiry(&mut self, time: Option<Instant>) {
        self.items.hold_expiry(time);
    }

    /// The time up to which expired items are removed: `now`, unless expiry is held.
    pub fn expiry_time(&self, now: Instant) -> Instant {
        self.items.wheel().expiry_time(now)
    }

    /// Sets the time of the core, by which eviction judges the age of items while requests execute
    /// at the earlier time of their transaction.
    #[inline]
    pub fn set_present(&mut self, now: Instant) {
        self.items.present = now;
    }

    /// Saves the key of a write that is about to execute, unless `log` already has it or is final.
    pub fn save_for_undo(&mut self, log: &mut UndoLog, request: &Request<'_>, now: Instant) {
        debug_assert!(!self.versions.has_tombstones(), "a coordinator undoes its own transactions");
        if log.is_final || self.undo.contains(request.hash) {
            return;
        }
        self.observers.journal_last_change(&mut self.items, &self.versions);
        self.observers.resolve_changes(&self.items, &self.versions);
        // A write drops an item that is still being loaded, and a rollback must not expose it.
        self.conceals(request);
        // A read that takes leases also finds a placeholder, and leaves it in place.
        let operation = Operation::Get(Get { lease: true, ..Get::default() });
        let found = self.find_settled(&Request { operation, ..*request }, now);
        let head = found.ok().map(|(_, head)| head);
        self.undo.save_key(log, request, head, &mut keyspace!(self));
    }

    /// Panics with the broken relation unless: every live item is in the index
    /// once, in one wheel slot exactly if it has a deadline; every chunk in use holds an item, a
    /// piece of one, or something staged or pinned; every page has one owner; counts and bytes add
    /// up.
    pub fn check_invariants(&self) {
        let kept = self.observers.blocks_kept_for_undo();
        self.items.check_items(kept, |hash| self.versions.has_tombstone(hash));
        self.versions.check_tombstones();
    }

    /// The version up to which `database` is flushed.
    pub fn flushed_records(&self, database: Database) -> u64 {
        self.items.flush().upto(database)
    }

    /// Appends the deletions of a replicated shard's scanned keys. Call it after every turn.
    pub fn save_removals(&mut self, out: &mut Vec<u8>, now: Instant) -> Result<(), SnapshotLost> {
        self.observers.put_removals(out, self.expiry_time(now), &self.items, &self.versions)
    }

    /// Appends the records of the next slice. False once all keys are saved.
    pub fn save_slice(&mut self, out: &mut Vec<u8>, now: Instant) -> bool {
        // On a stopped core, nothing else does this.
        self.advance_backlogs(now);
        self.observers.put_slice(out, now, &mut self.items, &self.versions)
    }

    /// Checkpoints a key's large collection until [`Shard::end_checkpoints`].
    pub fn checkpoint(&mut self, key: &[u8], hash: KeyHash, now: Instant) {
        self.finish_backlog(key, hash, now);
        if let Some(head) = self.collection_of(&naming((key, hash)), now) {
            self.checkpoints.add_checkpoint(hash, head, &mut keyspace!(self));
        }
    }

    /// Bits of an access time, in units of 8 ms, used by the eviction policy: idle times are
    /// coarser by that much.
    pub fn frequency_mask(&self) -> u32 {
        self.items.frequency_mask()
    }

    /// The destination of a staged value's bytes, in order.
    pub fn staged_spans(&self, staged: &Staged) -> impl Iterator<Item = Span> + '_ {
        self.items.staged_spans(staged)
    }

    /// All item memory, for reading spans.
    pub fn memory(&self) -> &Memory {
        self.items.memory()
    }

    /// A range of [`Shard::memory`] for writing, within one of the [`Shard::staged_spans`].
    ///
    /// # Panics
    /// If the range does not belong to a staged item. Other bytes may be in use by a send.
    pub fn staged_mut(&mut self, range: Range<usize>) -> &mut [u8] {
        self.items.staged_mut(range)
    }

    /// Length of the prefix of [`Shard::memory`] that was ever used.
    #[inline]
    pub fn touched_bytes(&self) -> usize {
        self.items.touched_bytes()
    }

    /// The memory after [`Shard::touched_bytes`]: zeroes, which may be returned to the operating
    /// system while this borrow lasts. The shard may use it later.
    pub fn untouched_mut(&mut self) -> &mut [u8] {
        self.items.untouched_mut()
    }

    /// Frees a staged item that will not be stored.
    pub fn discard(&mut self, staged: Staged) {
        self.items.discard(staged, &mut self.observers);
    }

    /// Whether an item may be pinned: values being sent have a bounded share of the memory, so that
    /// clients that do not read cannot occupy all of it. One item may exceed the limit.
    #[inline]
    pub fn may_pin(&self) -> bool {
        self.items.may_pin()
    }

    /// Pinned bytes to release, while no more may be pinned, until half of their share is free.
    pub fn pin_shortage(&self) -> usize {
        self.items.pin_shortage()
    }

    /// Keeps the memory of `item` until the matching [`Shard::unpin`], even if the item is deleted
    /// or replaced. Pins are counted.
    pub fn pin(&mut self, item: ItemRef) {
        self.items.pin(item);
    }

    /// Pins `item` for a send of the part of its value that lies at `addresses`.
    ///
    /// # Panics
    /// If the addresses do not belong to `item` in this shard.
    pub fn pin_value(&mut self, item: ItemRef, addresses: Range<usize>) -> PinToken {
        self.items.pin_value(item, addresses)
    }

    /// Ends a pin of [`Shard::pin_value`].
    ///
    /// # Panics
    /// If another shard has issued the token.
    pub fn release_pin(&mut self, token: PinToken) {
        self.items.release_pin(token, &mut self.observers);
    }

    /// Ends one [`Shard::pin`] of `item`.
    ///
    /// # Panics
    /// If the item is not pinned.
    pub fn unpin(&mut self, item: ItemRef) {
        self.items.unpin(item, &mut self.observers);
    }

    /// Whether a [`Shard::pin`] keeps the memory of `item`.
    #[inline]
    pub fn is_pinned(&self, item: ItemRef) -> bool {
        self.items.is_pinned(item)
    }

    /// The items of each type, including those that are flushed or expired and not reclaimed yet.
    pub fn usage_by_type(&self) -> UsageByType {
        self.items.usage_by_type()
    }

    /// Visits the live items among about `count` from `cursor` on, as [`Shard::scan_records`] does,
    /// and returns the next cursor. Does not count as a use.
    pub fn scan_sizes(
        &self,
        cursor: u64,
        count: usize,
        now: Instant,
        visit: impl FnMut(SizedItem<'_>),
    ) -> Option<u64> {
        self.items.scan_sizes(cursor, count, now, visit)
    }

    /// The hash of `key` under this process's secret.
    #[inline]
    pub fn hash_key<'k>(&self, key: impl Into<Key<'k>>) -> KeyHash {
        self.items.hash_key(key)
    }

    /// The cursor of [`Shard::scan_records`] after this share of the walk, in 2^32ths.
    pub fn scan_position(&self, share: u32) -> u64 {
        self.items.scan_position(share)
    }

    /// Length of the prefix of [`Shard::memory`] that the shard may soon use.
    #[inline]
    pub fn allowed_bytes(&self) -> usize {
        self.items.allowed_bytes()
    }

    /// Whether all of this range of the memory has been used, so that a huge page there wastes nothing.
    pub fn is_filled(&self, range: Range<usize>) -> bool {
        self.items.is_filled(range)
    }

    /// Whether [`Shard::take_surplus`] has memory.
    #[inline]
    pub fn has_surplus(&self) -> bool {
        self.items.has_surplus()
    }

    /// Takes about a page of unused memory, which may be returned to the operating
    /// system while this borrow lasts. [`Shard::touched_bytes`] may decrease.
    pub fn take_surplus(&mut self) -> Option<&mut [u8]> {
        self.items.take_surplus()
    }

    /// Prefetches the index bucket of `hash`.
    #[inline]
    pub fn prefetch_bucket(&self, hash: KeyHash) {
        self.items.prefetch_bucket(hash);
    }

    /// Prefetches the probable items of these hashes. Reads their buckets, which
    /// [`Shard::prefetch_bucket`] should have loaded by now.
    ///
    /// Between 5% and 20% of items are in an overflow line. Without prefetching, each of their
    /// lookups would miss the cache twice, which would cost more than all other lookups together.
    #[inline]
    pub fn prefetch_items(&self, hashes: impl Iterator<Item = KeyHash>) {
        self.items.prefetch_items(hashes);
    }

    /// Whether the memory survives a restart.
    #[inline]
    pub fn is_persistent(&self) -> bool {
        self.items.is_persistent()
    }

    /// Stores the cluster's recovery metadata, or none if it is too long.
    pub fn keep_recovery_metadata(&mut self, recovery_metadata: &[u8]) {
        self.items.keep_recovery_metadata(recovery_metadata);
    }

    /// A wrapping work counter, the unit of slices: items evicted and chunks emptied by any call,
    /// plus a charge for long values copied or read.
    #[inline]
    pub fn work(&self) -> u32 {
        self.items.work()
    }

    /// Whether any collection has a backlog.
    #[inline]
    pub fn has_backlogs(&self) -> bool {
        self.items.has_backlogs()
    }

    /// Whether this key's collection has a backlog.
    #[inline]
    pub fn is_busy(&self, key: &[u8], hash: KeyHash) -> bool {
        self.items.is_busy(key, hash)
    }

    /// Whether any record can be stored without evicting another: free pages remain beyond those
    /// reserved for the next class and the index.
    pub fn has_free_pages(&self) -> bool {
        self.items.slab().has_free_pages()
    }

    /// Changes the shard's share of the memory limit. A lower limit applies at once to new pages and gradually to pages
    /// in use. Returns false if the limit is below 1 MiB or above the shard's capacity.
    pub fn set_memory_limit(&mut self, bytes: u64) -> bool {
        self.allocator.set_memory_limit(bytes, &mut self.items)
    }

    /// Whether pages beyond a lowered memory limit may still be in use.
    #[inline]
    pub fn is_lowering(&self) -> bool {
        self.allocator.is_lowering()
    }

    /// Limits the number of items. At the limit, a new item evicts another or is refused.
    pub fn set_items_max(&mut self, items: Option<u64>) {
        self.allocator.set_items_max(items);
    }

    /// Changes the eviction policy. Items keep their access times, but not their use counts.
    pub fn set_eviction(&mut self, eviction: Eviction, lfu: LfuConfig) {
        self.allocator.set_eviction(eviction, lfu, &mut self.items, &self.versions);
    }

    /// Allocates memory for an item whose value is still to arrive. The value's bytes go to
    /// [`Shard::staged_spans`]; then the item is stored with `Body::Staged` under a key of
    /// `key_bytes` bytes, or discarded.
    pub fn stage(
        &mut self,
        key_bytes: usize,
        flags: u32,
        deadline: Deadline,
        value_bytes: u32,
        now: Instant,
    ) -> Result<Staged, StageRefusal> {
        self.allocator.stage(key_bytes, flags, deadline, value_bytes, now, &mut keyspace!(self))
    }

    /// Like [`Shard::stage`], but evicts and moves about `budget` items at most. `None` if that was
    /// not enough: call it again, or give up with [`Shard::abandon`]. A refused item keeps no
    /// memory.
    pub fn make_space(
        &mut self,
        staging: &mut Staging,
        budget: u32,
        now: Instant,
    ) -> Result<Option<Staged>, StageRefusal> {
        self.allocator.make_space(staging, budget, now, &mut keyspace!(self))
    }

    /// Sets the length of the prefix of the memory that is already faulted in. [`Shard::make_space`]
    /// waits for more rather than use memory beyond.
    #[inline]
    pub fn set_ready_bytes(&mut self, bytes: usize) {
        self.allocator.set_ready_bytes(bytes);
    }

    /// Whether [`Shard::make_space`] has waited for memory to become ready since the last call.
    #[inline]
    pub fn take_memory_request(&mut self) -> bool {
        self.allocator.take_memory_request()
    }

    /// Frees the memory of an item that will not be staged.
    pub fn abandon(&mut self, staging: &mut Staging) {
        abandon(staging, &mut self.items, &mut self.observers);
    }

    /// Requests that a page of class number `from` (-1 for any) be given to class number `to`. As
    /// in memcached, numbers start at 1 and 0 means free pages.
    pub fn reassign_page(&mut self, from: i32, to: i32) -> ReassignOutcome {
        self.allocator.reassign_page(from, to, &mut self.items)
    }

    /// Sets the overdraft of the following writes, and returns the previous setting.
    #[inline]
    pub fn allow_overdraft(&mut self, overdraft: Overdraft) -> Overdraft {
        self.allocator.allow_overdraft(overdraft)
    }

    /// How far the shard is beyond its limit, if eviction cannot bring it back.
    #[inline]
    pub fn memory_pressure(&self) -> MemoryPressure {
        self.allocator.memory_pressure(&self.items)
    }

    /// Whether a replica exceeds its limit so far that it can soon store no more of the log.
    pub fn is_overdrawn(&self) -> bool {
        self.allocator.is_overdrawn(&self.items)
    }

    /// The bytes that a replica can still store of the log, its overdraft included. `None` if it can evict instead.
    /// It counts on the [`evictable_share`](Self::evictable_share) of this shard's memory.
    pub fn replica_space(&self, evictable_share: f64) -> Option<u64> {
        let pages = self.allocator.replica_space(evictable_share, &self.items)?;
        Some(pages as u64 * self.items.slab().page_bytes() as u64)
    }

    /// Estimates the part of the memory in use that a `volatile-*` policy can evict. It reads some hundred items.
    pub fn evictable_share(&self) -> f64 {
        self.allocator.evictable_share(&self.items)
    }

    /// Makes the next write run out of memory at this `limit`.
    #[inline]
    pub fn limit_growth(&mut self, limit: GrowthLimit) {
        self.allocator.limit_growth(limit, &self.items);
    }

    /// Whether the write has met that limit, and has to be repeated.
    #[inline]
    pub fn is_write_put_off(&self) -> bool {
        self.allocator.is_write_put_off()
    }

    /// Lifts that limit. Returns the bytes that the write has taken, or a negative number if it has freed some.
    #[inline]
    pub fn end_growth_limit(&mut self) -> i64 {
        self.allocator.end_growth_limit(&self.items)
    }

    /// Reserves address space, so that this new shard's memory limit can rise to `bytes`. It costs
    /// no memory until it is used.
    ///
    /// # Panics
    /// If the shard has been used.
    pub fn make_space_for(&mut self, bytes: u64) {
        self.allocator.make_space_for(bytes, &mut self.items);
    }

    /// Draws pages from the node's `pool` from now on, as core `core`, within the addresses that it has
    /// [made space for](Shard::make_space_for). `config` is the one that it was created with.
    pub fn join_pool(&mut self, pool: Arc<PagePool>, core: usize, config: &ShardConfig) {
        let least_bytes = crate::memory_limit_min(config.memory_bytes) as usize;
        let least_pages = least_bytes / self.items.slab().page_bytes();
        self.items.slab_mut().join_pool(pool, core, least_pages as u32);
        self.items.fit_item_limit(config.item_bytes_max);
        self.allocator.size_reserve(&mut self.items);
    }

    /// Keeps the free pages within the limit resident, because the memory is locked or reserved.
    pub fn keep_free_pages(&mut self) {
        self.allocator.keep_free_pages();
    }

    /// Takes the last key that was evicted while it filled half of the memory, with its bytes.
    pub fn take_outgrown(&mut self) -> Option<(KeyBuf, usize)> {
        self.allocator.take_outgrown()
    }

    /// Visits and discards the changes since the last call, in order.
    pub fn take_changes(&mut self, now: Instant, visit: impl FnMut(ShardChange<'_>)) {
        self.observers.take_changes(now, &self.items, &self.versions, visit);
    }

    /// The number of recorded changes not yet taken.
    #[inline]
    pub fn changes_recorded(&self) -> usize {
        self.observers.changes_recorded()
    }

    /// Attributes the changes recorded after the first `from` to `client`. Evictions and
    /// expirations are attributed to no client.
    pub fn set_change_origin(&mut self, from: usize, client: u64) {
        self.observers.set_change_origin(from, client);
    }

    /// Whether the change feed is enabled.
    #[inline]
    pub fn is_followed(&self) -> bool {
        self.observers.is_followed()
    }

    /// Overrides how clients are notified of the changes recorded after the first `from`.
    pub fn notify_changes(&mut self, from: usize, reported: EventOverride) {
        self.observers.notify_changes(from, reported);
    }

    /// Reports the request after the first `from` changes as one more, if it has taken a version.
    /// All writes of a cluster's transaction have the same, so only the first shows in the record.
    pub fn confirm_change(&mut self, from: usize) {
        if self.versions.is_taken {
            self.observers.confirm_changes(from);
        }
    }

    /// Sets whether writes are rejected with
    /// [`Response::Unlogged`](ringlane_types::request::Response::Unlogged) instead of
    /// being executed.
    pub fn refuse_writes(&mut self, refuses: bool) {
        self.observers.refuse_writes(refuses);
    }

    /// The records since they were last cleared.
    pub fn journal_records(&mut self) -> &[u8] {
        self.observers.journal_records(&mut self.items, &self.versions)
    }

    /// Appends a [mark](ringlane_journal::JournalRecord::Mark) to the records.
    pub fn mark_journal(&mut self, mark: &[u8]) {
        self.observers.mark_journal(mark, &mut self.items, &self.versions);
    }

    /// Appends the node's [function libraries](ringlane_journal::JournalRecord::Libraries) to the records.
    pub fn journal_libraries(&mut self, edition: u64, dump: &[u8]) {
        self.observers
            .add_to_journal(&ringlane_journal::JournalRecord::Libraries { edition, dump });
    }

    /// Whether there has been a mark, and no flush since.
    pub fn is_journal_marked(&self) -> bool {
        self.observers.is_journal_marked()
    }

    /// Whether changes are recorded.
    #[inline]
    pub fn has_journal(&self) -> bool {
        self.observers.has_journal()
    }

    /// Starts or stops recording evicted items. The caller must take them after each turn.
    pub fn track_evictions(&mut self, follow: bool) {
        self.observers.track_evictions(follow);
    }

    /// Visits and discards the items evicted since the last call. Returns the number of items that
    /// did not fit in the buffer.
    pub fn take_evicted(&mut self, visit: impl FnMut(Key<'_>, &EvictedItem)) -> u64 {
        self.observers.take_evicted(visit)
    }

    /// Begins a snapshot, replacing any that is running. That of a standalone shard holds the items as
    /// they are now, so no transaction may be open.
    pub fn begin_save(&mut self, now: Instant) {
        match self.versions.has_tombstones() {
            true => self.observers.begin_rolling_save(&mut self.items, &self.versions),
            false => self.observers.begin_save_of_moment(now, &mut self.items, &self.versions),
        }
        self.has_work = true;
    }

    /// Like [`Shard::begin_save`], but a replicated shard too saves its items as they are now.
    pub fn begin_save_of_moment(&mut self, now: Instant) {
        self.observers.begin_save_of_moment(now, &mut self.items, &self.versions);
        self.has_work = true;
    }

    /// Leaves a key of a standalone shard out of the snapshot that has just begun.
    pub fn leave_unsaved(&mut self, key: &[u8], hash: KeyHash) {
        if let Some((_, head)) = self.items.find_any(key, hash) {
            self.items.mark_saved(head.item);
        }
    }

    /// The running snapshot has all deletions that arrived between this time and its start.
    pub fn saved_horizon(&self) -> Instant {
        self.observers.saved_horizon(&self.versions)
    }

    /// Ends the snapshot, if one is running, and returns a summary of what was written.
    pub fn end_save(&mut self) -> Option<CoreSummary> {
        self.observers.end_save(&mut self.items, &self.versions)
    }

    /// How much the running snapshot has saved ahead of its scan.
    pub fn save_backlog(&self) -> SaveBacklog {
        self.observers.save_backlog(self.allocator.evicts_any_key(), &self.items)
    }

    /// Counts the removals of a key that is missing now. Returns the count so far.
    pub fn watch_absence(&mut self, hash: KeyHash, now: Instant) -> u64 {
        self.observers.watch_absence(hash, now, &self.items)
    }

    /// Raises the counts of [`Shard::watch_absence`] in databases that are swapped.
    pub fn count_swap(&mut self, databases: impl Iterator<Item = Database>) {
        self.observers.count_swap(databases);
    }

    /// Reports the changes after the first `from` in other databases, so that a swap does not change the numbers that clients get.
    pub fn renumber_changes(&mut self, from: usize, renumbered: impl Fn(Database) -> Database) {
        self.observers.renumber_changes(from, renumbered);
    }

    /// The count started by [`Shard::watch_absence`]; 0 if it was dropped.
    pub fn removals_of(&self, hash: KeyHash) -> u64 {
        self.observers.removals_of(hash)
    }

    /// Appends the next piece of an export: at least one block, and more until it has `bytes`.
    /// Returns whether another follows; `None` if the collection is gone.
    pub fn export(&mut self, number: u64, bytes: usize, piece: &mut Vec<u8>) -> Option<bool> {
        self.observers.export(number, bytes, piece, &mut self.items)
    }

    /// A number that grows within a turn whenever a record is written, even a withheld one.
    pub fn journal_position(&mut self) -> usize {
        self.observers.journal_position(&mut self.items, &self.versions)
    }

    /// Whether tombstones are retained.
    #[inline]
    pub fn has_tombstones(&self) -> bool {
        self.versions.has_tombstones()
    }

    /// Lets [`Shard::maintain`] drop the tombstones that were written and arrived before `before`.
    pub fn release_tombstones(&mut self, before: Instant) {
        self.versions.release_tombstones(before);
    }

    /// Keeps tombstones that existed at `since` from expiry and release. `None` ends the hold.
    pub fn hold_tombstones(&mut self, since: Option<Instant>) {
        self.versions.hold_tombstones(since);
    }

    /// Declares that other nodes hold the same keys. From its first eviction on, the shard then
    /// [buries missing keys](Shard::bury_missing_keys).
    pub fn expect_replicas(&mut self) {
        self.versions.expect_replicas();
    }

    /// From now on a deletion leaves a tombstone even if it finds nothing.
    pub fn bury_missing_keys(&mut self) {
        self.versions.bury_missing_keys();
    }

    /// Returns the write time of the newest tombstone that did not fit while records were loaded.
    /// Those tombstones then stop counting for [`Shard::tombstone_horizon`], which would treat them
    /// as new.
    pub fn take_unloaded_tombstones(&mut self) -> Instant {
        self.versions.take_unloaded_tombstones()
    }

    /// Scans include all deletions that arrived after this time.
    pub fn tombstone_horizon(&self) -> Instant {
        self.versions.tombstone_horizon()
    }

    /// The number of tombstones, including expired ones.
    pub fn tombstone_count(&self) -> u64 {
        self.versions.tombstone_count()
    }

    /// The version stored under a key, even if flushed or due to be dropped.
    pub fn record_version(&self, key: &[u8], hash: KeyHash) -> Option<u64> {
        self.versions.record_version(key, hash, &self.items)
    }

    /// Items, dead or alive, and tombstones.
    pub fn record_count(&self) -> u64 {
        self.versions.record_count(&self.items)
    }

    /// The record of a key. Does not count as a use.
    pub fn record(&self, key: &[u8], hash: KeyHash, now: Instant) -> Option<StoredRecord<'_>> {
        self.versions.record(key, hash, now, &self.items)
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
        visit: impl FnMut(Key<'_>, StoredRecord<'_>),
    ) -> Option<u64> {
        self.versions.scan_records(cursor, count, now, &self.items, visit)
    }

    /// Like [`Shard::scan_records`], for the keys of one database that have a value. Those of other
    /// databases count towards `count`, but most of them are skipped if this one is small.
    pub fn scan_keys(
        &self,
        database: Database,
        cursor: u64,
        count: usize,
        now: Instant,
        visit: impl FnMut(Key<'_>, ValueType),
    ) -> Option<u64> {
        self.items.scan_keys(database, cursor, count, now, visit)
    }

    /// Whether a transaction of a standalone node has changed a key, and has not ended.
    pub fn has_uncommitted(&self) -> bool {
        !self.undo.is_empty()
    }

    /// Like [`Shard::has_uncommitted`], for one key.
    pub fn is_uncommitted(&self, key: Key<'_>) -> bool {
        self.has_uncommitted() && self.undo.contains(KeyHash::of_key(key, self.items.hash_secret()))
    }

    /// Visits the keys with uncommitted changes as they were before, as far as they lie between
    /// `cursor` and the `next` one of [`Shard::scan_records`].
    pub fn scan_uncommitted(
        &self,
        cursor: u64,
        next: Option<u64>,
        mut visit: impl FnMut(Key<'_>, ValueType),
    ) {
        for (hash, bytes, value_type) in self.undo.old_keys(&self.items) {
            if self.items.is_scanned(hash, cursor, next) {
                visit(Key { database: hash.database(), bytes }, value_type);
            }
        }
    }

    /// Changes since the shard was made or loaded.
    pub fn change_count(&self) -> u64 {
        self.versions.change_count(&self.counters)
    }

    /// Sets [`Shard::change_count`] to `count`, after its counters moved without a change.
    pub fn set_change_count(&mut self, count: u64) {
        self.versions.set_change_count(count, &self.counters);
    }

    /// Removes whatever is stored under a key, without a tombstone.
    pub fn remove_record(&mut self, key: &[u8], hash: KeyHash) {
        keyspace!(self).remove_record(key, hash);
    }

    /// Records whether any client is blocked waiting for elements of a key.
    pub fn await_elements(&mut self, hash: KeyHash, is_awaited: bool) {
        self.collections.await_elements(hash, is_awaited);
        self.items.removed_streams.get_or_insert_default();
    }

    /// Sets whether a blocked client is about to take a key's elements. An awaited key is also
    /// promised as soon as it gets elements.
    pub fn promise_elements(&mut self, hash: KeyHash, is_promised: bool) {
        self.collections.promise_elements(hash, is_promised);
    }

    /// Whether any key is [promised](Shard::promise_elements).
    #[inline]
    pub fn has_promises(&self) -> bool {
        self.collections.has_promises()
    }

    /// Whether a command must try again later because its key is [promised](Shard::promise_elements).
    /// `yields` says whether the command could see or take elements.
    #[inline]
    pub fn holds_back(&mut self, hash: KeyHash, yields: impl FnOnce() -> bool) -> bool {
        self.collections.has_promises() && yields() && self.collections.holds_back(hash)
    }

    /// A number that grows whenever a key with blocked clients gets elements.
    #[inline]
    pub fn fill_count(&self) -> u64 {
        self.collections.fill_count()
    }

    /// Whether a stream has been removed that blocked clients may be reading.
    pub fn has_removed_streams(&self) -> bool {
        self.items.removed_streams.as_ref().is_some_and(|keys| !keys.is_empty())
    }

    /// The [fill count](Shard::fill_count) at which the oldest promise began, if there is one.
    pub fn oldest_promise(&self) -> Option<u64> {
        self.collections.oldest_promise()
    }

    /// Records that no client is blocked on any key.
    pub fn await_no_elements(&mut self) {
        self.collections.await_no_elements();
    }

    /// Takes a key that has blocked clients and has since received elements. The caller must
    /// register the key again to keep waiting.
    #[inline]
    pub fn take_filled(&mut self) -> Option<KeyBuf> {
        self.collections.take_filled(&mut self.items)
    }

    /// Makes long collection commands that have a reply limit return unexecuted, marked with
    /// [`NEEDS_SLICES`](ringlane_types::request::NEEDS_SLICES). A replicated shard has its own
    /// rules: see `backlog`.
    pub fn put_off_long_calls(&mut self) {
        self.collections.put_off_long_calls(&self.versions);
    }

    /// Lets commands on collections reply with up to `bytes`, if that exceeds the usual limit.
    /// Zero restores the usual limit.
    pub fn raise_reply_limit(&mut self, bytes: usize) {
        self.collections.raise_reply_limit(bytes);
    }

    /// The [tag](ringlane_types::scan_cursor::KeyCursor::tag_of) in the cursors of scans; 0 unless the node
    /// has been a leader.
    pub fn scan_tag(&self) -> u16 {
        self.collections.scan_tag
    }

    /// Sets that tag. Scans with another one begin again.
    pub fn set_scan_tag(&mut self, tag: u16) {
        self.collections.scan_tag = tag;
    }

    /// Sets the size limits for packed collections. They apply when a collection next grows.
    pub fn set_thresholds(&mut self, thresholds: Thresholds) {
        self.collections.set_thresholds(thresholds);
    }

    /// Whether the eviction policy may drop any key.
    pub fn evicts_any_key(&self) -> bool {
        self.allocator.evicts_any_key()
    }

    /// The length of the longest value.
    pub fn item_bytes_max(&self) -> usize {
        self.items.item_bytes_max() as usize
    }

    /// Whether this many new strings, of `bytes` in all, certainly find memory.
    pub fn can_store(&self, count: usize, bytes: usize) -> bool {
        let slab = self.items.slab();
        // Each string may need a page of another class, and the index one more.
        let pages = count.min(slab.classes.len()) + 2 * bytes / slab.page_bytes() + 2;
        self.allocator.evicts_any_key() || slab.pages_free() as usize > pages
    }

    /// Whether a key of this length can be stored. In a small shard the longest keys cannot.
    pub fn can_store_key(&self, key_bytes: usize) -> bool {
        self.items.fits(key_bytes, 0)
    }

    /// Whether any chunk in use is larger than `bytes`. If not, no string is.
    pub fn has_chunks_above(&self, bytes: u32) -> bool {
        let classes = self.items.slab().classes.iter().rev();
        classes.take_while(|class| class.chunk_bytes > bytes).any(|class| class.used > 0)
    }

    /// Whether a key has a value of more than `bytes`, which may have expired.
    pub fn is_longer(&self, key: &[u8], hash: KeyHash, bytes: u32) -> bool {
        let found = self.items.find_any(key, hash);
        found.is_some_and(|(_, head)| head.value_bytes(self.items.memory()) > bytes as usize)
    }

    /// Sets a lower item size limit for appends in memcached's protocols.
    pub fn set_memcached_limit(&mut self, item_bytes_max: u32) {
        self.items.memcached_bytes_max = item_bytes_max;
    }

    /// Makes the next request, a collection command, resume `call`.
    pub fn lend_call(&mut self, call: Continuation) {
        self.collections.lend_call(call);
    }

    /// Takes back the lent command if it is unfinished. In that case the response to its request is
    /// meaningless.
    pub fn take_unfinished_call(&mut self) -> Option<Continuation> {
        self.collections.take_unfinished_call()
    }

    /// Sets whether reads of collections count. Those that a command such as `LMOVE` makes for
    /// itself do not.
    pub fn count_reads(&mut self, is_counted: bool) {
        self.collections.count_reads(is_counted);
    }

    /// Returns the type and element count of a key's collection. Does not count as a use.
    pub fn stock(&self, key: &[u8], hash: KeyHash, now: Instant) -> Option<(ValueType, usize)> {
        stock(key, hash, now, &self.items)
    }

    /// The number of turns in which the shard has had to evict, because its pool was in debt.
    pub fn repayments(&self) -> u64 {
        self.allocator.repayments()
    }

    /// Limits the undo data to `bytes`, so that tests reach the limit.
    pub fn limit_undo(&mut self, bytes: usize) {
        self.undo.bytes_max = Some(bytes);
    }

    /// Whether the undo data exceeds its limit. The transaction that writes must then roll back.
    pub fn is_undo_full(&self) -> bool {
        self.undo.is_undo_full(&self.items, &self.observers)
    }

    /// Makes the writes of `log` final. Each key costs one of `budget`; false if some are left.
    #[inline]
    pub fn commit(&mut self, log: &mut UndoLog, budget: &mut Budget) -> bool {
        let is_unused = log.is_empty() && log.last_used.is_none();
        is_unused || self.undo.commit(log, budget, &mut keyspace!(self))
    }

    /// Reverts the writes of `log`. Each key costs some of `budget`; false if some are left.
    pub fn roll_back(&mut self, log: &mut UndoLog, budget: &mut Budget, now: Instant) -> bool {
        self.undo.roll_back(
            log,
            budget,
            now,
            &mut self.allocator,
            &mut self.expiry,
            &mut keyspace!(self),
        )
    }

    /// Ends the transactions that a stopped core has left open.
    pub fn roll_back_all(&mut self, now: Instant) {
        self.undo.roll_back_all(now, &mut self.allocator, &mut self.expiry, &mut keyspace!(self));
    }

    /// Keeps a key from being evicted until the running cluster transaction has had its last slice.
    pub fn use_key_in_slices(&mut self, hash: KeyHash) {
        self.checkpoints.use_key(hash, &mut self.items);
    }

    /// Ends a transaction slice begun by [`Shard::hold_change`]; `pauses` if records are half
    /// changed.
    pub fn end_slice(&mut self, pauses: bool) {
        self.checkpoints.end_slice(pauses, &mut self.items);
    }

    /// Whether a transaction is paused: no record may be saved.
    #[inline]
    pub fn is_mid_transaction(&self) -> bool {
        self.checkpoints.is_mid_transaction()
    }

    /// Sets whether transactions may begin. They must not while a caller waits for a journal
    /// position at which no transaction is open.
    pub fn admit_transactions(&mut self, admits: bool) {
        self.checkpoints.admit_transactions(admits);
    }

    /// See [`Shard::admit_transactions`].
    pub fn admits_transactions(&self) -> bool {
        self.checkpoints.admits_transactions()
    }

    /// Bytes of the checkpoints, and of the journal's records that wait for their end.
    pub fn checkpoint_bytes(&self) -> usize {
        self.checkpoints.checkpoint_bytes(&self.observers)
    }

    /// Ends all checkpoints. If `restores` is set, their keys are rolled back.
    pub fn end_checkpoints(&mut self, restores: bool, now: Instant) {
        self.checkpoints.end_checkpoints(
            restores,
            now,
            &mut self.allocator,
            &mut self.collections,
            &mut keyspace!(self),
        );
    }
}
