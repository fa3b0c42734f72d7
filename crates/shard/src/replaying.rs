//! Write-ahead log replay: applies the logged changes to the items loaded from a snapshot, before
//! the shard serves clients.
//!
//! The snapshot was taken while the earliest changes were being made, so it may already contain any
//! of those changes. An item or deletion record replaces the key's current state, and the last
//! record wins. A delta (a logged command) applies to one version of a collection or long string; a
//! newer version already includes the delta.
//!
//! A later delta may extend the deadline of an item that has already expired. Such an
//! item is *overdue*: it is kept without a deadline until replay ends.

use std::collections::HashMap;
use std::time::Duration;

use crate::Shard;
use crate::allocator::compaction::Overdraft;
use crate::keyspace::{keyspace, naming};
use crate::loading::LoadOutcome;
use crate::observers::journal::long_strings::LONG_BYTES;
use crate::versions::records::LiveRecord;
use ringlane_journal::{Delta, JournalItem, JournalRecord, JournalRecords, KeyState};
use ringlane_memory::item::{self, Head, STALE, WON};
use ringlane_ring::KeySet;
use ringlane_snapshot::{SavedItem, SavedRecord};
use ringlane_types::ValueType;
use ringlane_types::backing::{CONDITION, is_dirty};
use ringlane_types::key::{Databases, Key, KeyBuf};
use ringlane_types::request::{Delete, Operation, Request, Response, Value};
use ringlane_types::time::{Deadline, Instant};

mod renames;

/// A deadline that is nearer might pass before the replay ends.
const REPLAY_MAX: Duration = Duration::from_secs(3600);

/// The keys that one call of [`Shard::drop_keys`] looks at.
const KEYS_PER_DROP: usize = 512;

/// The version and deadline of each overdue item.
pub(super) type Overdue = HashMap<KeyBuf, (u64, Deadline)>;

/// Why a replica could not apply a record of its leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotApplied {
    /// Its item is too large, or there is no memory for it.
    NoSpace,
    /// It changes a value that the shard does not have.
    OtherBase,
}

impl Shard {
    /// Prepares to load a snapshot followed by a journal.
    pub fn expect_replay(&mut self) {
        self.overdue = Some(Box::default());
    }

    /// Applies a batch of replayed changes, and returns the number of changes that did not fit. The
    /// change feed reports none of them.
    pub fn replay_changes(&mut self, batch: &[u8], now: Instant) -> u64 {
        let left_out = self.replay_each(batch, false, now, |shard, it| shard.replay(it, now));
        self.drop_backed(now);
        left_out
    }

    /// Applies a leader's records at the `time` of its log, without logging them.
    ///
    /// # Errors
    /// If a key is now missing that the policy would not have evicted. While the shard `is_copying`, any may be missing.
    pub fn apply_replicated(
        &mut self,
        batch: &[u8],
        is_copying: bool,
        time: Instant,
    ) -> Result<(), NotApplied> {
        let journal = self.observers.suspend_journal(&mut self.items, &self.versions);
        // The leader enforces the item limit, and spreads the keys over its cores differently.
        let items_max = self.allocator.replace_items_max(u64::MAX);
        // In a cluster with a leader, the subscribers are all on that node.
        let is_announced = self.versions.has_tombstones() && !is_copying;
        let mut first_error = None;
        let left_out = self.replay_each(batch, is_announced, time, |shard, change| {
            let mut error = NotApplied::NoSpace;
            if let JournalRecord::Key(key, state) = change {
                shard.limit_save_before((!matches!(state, KeyState::Gone(_))).then_some(*key), 0);
            }
            shard.save_before(change, time);
            let (outcome, deadline) = match *change {
                // The delta of a backed key stands for its commit, which the caller tracks.
                JournalRecord::Key(key, KeyState::Amended(_)) if shard.is_backed(key) => {
                    return LoadOutcome::Done;
                }
                JournalRecord::Key(key, KeyState::Amended(delta)) => {
                    let outcome =
                        shard.amend_exactly(key, &delta, is_copying, time).unwrap_or_else(|| {
                            error = NotApplied::OtherBase;
                            shard.leave_out(&shard.look_up(key))
                        });
                    (outcome, delta.deadline)
                }
                // No policy evicts a write that the database lacks.
                JournalRecord::Key(key, KeyState::Item(item, _))
                    if !(is_dirty(item.marks) && shard.is_backed(key)) =>
                {
                    (shard.replay(change, time), item.deadline)
                }
                _ => return shard.replay(change, time),
            };
            let may_lack = deadline.is_past(time) || shard.allocator.may_evict_with(deadline);
            if outcome == LoadOutcome::NoSpace && !may_lack {
                first_error.get_or_insert(error);
            }
            if may_lack { LoadOutcome::Done } else { outcome }
        });
        self.allocator.replace_items_max(items_max);
        self.collections.replayed_versions().clear();
        self.observers.resume_journal(journal);
        self.limit_save(0);
        if left_out == 0 { Ok(()) } else { Err(first_error.unwrap_or(NotApplied::NoSpace)) }
    }

    /// Whether a flush by version covers this state of a key, and so every earlier one. The flush can come
    /// first, from the log of another group.
    fn is_flushed_state(&self, key: Key<'_>, state: &KeyState<'_>) -> bool {
        let version = match state {
            KeyState::Item(item, _) => item.version,
            KeyState::Amended(delta) => delta.after,
            KeyState::Renamed(rename) => rename.after,
            KeyState::Gone(_) => return false,
        };
        // A coordinator, whose shard follows no log, can also restore an earlier version.
        self.items.wheel().is_held()
            && self.versions.has_tombstones()
            && version <= self.flushed_records(key.database)
    }

    /// Removes some of `keys`, without logging or announcing that. Begins at `cursor`, which is 0 at
    /// first, and returns the next one unless all are gone.
    pub fn drop_keys(&mut self, keys: &KeySet, cursor: u64, time: Instant) -> Option<u64> {
        let mut found = Vec::new();
        let next = self.scan_records(cursor, KEYS_PER_DROP, time, |key, _| {
            if keys.contains(key) {
                JournalRecord::Key(key, KeyState::Gone(None)).put(&mut found);
            }
        });
        self.apply_replicated(&found, true, time).expect("a removal needs no memory");
        next
    }

    /// Whether a database backs `key`.
    pub fn is_backed(&self, key: Key<'_>) -> bool {
        self.observers.dirty.is_some()
            && self.backing_mode(key.bytes, self.items.hash_key(key)).is_some()
    }

    /// Keeps a running snapshot at its moment, although a delta changes an item without a request.
    fn save_before(&mut self, change: &JournalRecord<'_>, now: Instant) {
        if let JournalRecord::Key(key, KeyState::Amended(_)) = *change
            && self.observers.is_saving()
        {
            let operation = Operation::Delete(Delete::default());
            let request = Request { operation, ..self.look_up(key) };
            self.observers.save_before_request(&request, now, &mut self.items, &self.versions);
        }
    }

    /// Unlike a snapshot, a follower has no later state of a key, so a delta must find its own base.
    /// Returns `None` if the key has another base.
    fn amend_exactly(
        &mut self,
        key: Key<'_>,
        delta: &Delta<'_>,
        is_copying: bool,
        now: Instant,
    ) -> Option<LoadOutcome> {
        let request = self.look_up(key);
        match delta.before.map(|before| (before, self.amended_item(&request, delta, now))) {
            Some((_, None)) if is_copying => Some(LoadOutcome::Done),
            Some((before, head)) if head.is_none_or(|it| it.version != before) => None,
            _ => {
                self.record_replayed(key, delta.after);
                Some(self.amend(key, delta, now))
            }
        }
    }

    /// Gives up a follower's snapshot if its old values keep any core of the node from storing `bytes` within the
    /// memory limit. A follower that waited for the disk would fall behind.
    #[inline]
    pub fn limit_save(&mut self, bytes: usize) {
        self.limit_save_before(None, bytes);
    }

    #[inline]
    fn limit_save_before(&mut self, changed: Option<Key<'_>>, added_bytes: usize) {
        if self.observers.is_saving() && !self.allocator.evicts_any_key() {
            self.observers.limit_save(changed, added_bytes, &mut self.items);
        }
    }

    /// Logs what a follower needs beyond a replay.
    ///
    /// Under a policy that evicts only keys with a TTL, that is the whole key when it loses its TTL. A follower
    /// may have evicted the key, and must have it from then on. With one leader, it is also every expiry: the
    /// time of a follower lags, so it would lack the memory that the leader reuses. With several groups, each
    /// replica expires short strings itself, for its own subscribers.
    pub fn log_for_replicas(&mut self) {
        self.observers.repeat_persisted(self.allocator.evicts_only_volatile());
        self.observers.record_expiries(!self.versions.has_tombstones());
    }

    /// Prepares to log the keys of a further group, which another node has logged so far.
    pub fn begin_leading(&mut self) {
        self.observers.begin_leading();
    }

    /// Issues CAS tokens from `next_version` on, and above all that any node has issued by `now`.
    pub fn raise_versions(&mut self, next_version: u64, now: Instant) {
        self.versions.raise_versions(next_version, now, &self.counters);
    }

    fn replay_each(
        &mut self,
        batch: &[u8],
        is_announced: bool,
        now: Instant,
        mut apply: impl FnMut(&mut Self, &JournalRecord<'_>) -> LoadOutcome,
    ) -> u64 {
        self.observers.resolve_changes(&self.items, &self.versions);
        let mut feed = self.observers.suspend_feed();
        let mut left_out = 0;
        let overdraft = self.allocator.allow_overdraft(Overdraft::Restore);
        for change in JournalRecords::new(batch) {
            self.items.run_deferred_free(&mut self.observers);
            self.items.begin_change();
            let change = change.expect("the replay has written it");
            if matches!(&change, JournalRecord::Key(key, state) if self.is_flushed_state(*key, state))
            {
                continue;
            }
            if is_announced
                && feed.is_some()
                && let JournalRecord::Key(key, state) = change
            {
                self.observers.resume_feed(feed);
                self.observers.resolve_changes(&self.items, &self.versions);
                if let KeyState::Renamed(rename) = state {
                    self.observers.record_renamed_away(rename.source, &self.items);
                }
                // Such a removal is an eviction, which only its own node reports.
                let is_eviction = matches!(state, KeyState::Gone(None));
                if !is_eviction && !matches!(state, KeyState::Item(it, _) if it.marks == CONDITION)
                {
                    self.observers.record_replica(
                        key.bytes,
                        self.items.hash_key(key),
                        now,
                        &mut self.items,
                        &self.versions,
                    );
                }
                feed = self.observers.suspend_feed();
            }
            let mut apply = |shard: &mut Self, change: &JournalRecord<'_>| {
                let outcome = apply(shard, change);
                shard.track_replayed(change, now);
                left_out += u64::from(outcome == LoadOutcome::NoSpace);
            };
            if let JournalRecord::Key(key, KeyState::Renamed(rename)) = change {
                self.replay_rename(key, &rename, now, &mut apply);
            } else {
                apply(self, &change);
            }
        }
        if is_announced {
            self.observers.resume_feed(feed);
            self.observers.resolve_changes(&self.items, &self.versions);
            self.maintain(now, 1024);
        } else {
            self.maintain(now, 1024);
            self.observers.resume_feed(feed);
        }
        self.allocator.allow_overdraft(overdraft);
        self.has_work = true;
        left_out
    }

    fn replay(&mut self, change: &JournalRecord<'_>, now: Instant) -> LoadOutcome {
        match *change {
            JournalRecord::Key(key, KeyState::Item(item, content)) => {
                return self.replay_item(key, &item, content, now);
            }
            JournalRecord::Key(key, KeyState::Amended(delta)) => {
                return self.amend(key, &delta, now);
            }
            JournalRecord::Key(key, KeyState::Gone(Some(version)))
                if self.versions.has_tombstones() =>
            {
                let hash = self.items.hash_key(key);
                keyspace!(self).put_tombstone(key.bytes, hash, version, now);
            }
            JournalRecord::Key(key, KeyState::Gone(_)) => {
                self.overdue.iter_mut().for_each(|overdue| forget(overdue, key));
                let hash = self.items.hash_key(key);
                keyspace!(self).remove_record(key.bytes, hash);
            }
            JournalRecord::Flush(databases, version) => {
                match (self.versions.has_tombstones(), version) {
                    (true, Some(version)) => self.flush_records(databases, version),
                    (true, None) => self.clear_records(),
                    (false, _) => self.flush(databases),
                }
            }
            JournalRecord::Clear if self.versions.has_tombstones() => self.clear_records(),
            // A copy begins. Writes that the leader lacks must not reach the database as orphans.
            JournalRecord::Clear => {
                self.release_queue();
                self.flush(Databases::ALL);
            }
            JournalRecord::Drop(keys) => {
                let keys = KeySet::decode(keys).expect("the record has been decoded");
                let mut next = Some(0);
                while let Some(cursor) = next {
                    next = self.drop_keys(&keys, cursor, now);
                }
            }
            JournalRecord::Key(_, KeyState::Renamed(_)) => {
                unreachable!("it is repeated or replaced")
            }
            JournalRecord::Turn { .. }
            | JournalRecord::Layout(_)
            | JournalRecord::Mark(_)
            | JournalRecord::Patch { .. }
            | JournalRecord::Libraries { .. } => {}
        }
        LoadOutcome::Done
    }

    /// Gives overdue items their deadlines, or removes them.
    pub fn end_replay(&mut self, now: Instant) {
        *self.collections.replayed_versions() = HashMap::new();
        for (key, (version, deadline)) in *self.overdue.take().unwrap_or_default() {
            self.end_overdue(key, version, deadline, now);
        }
    }

    fn end_overdue(&mut self, key: KeyBuf, version: u64, deadline: Deadline, now: Instant) {
        let request = self.look_up(key.get());
        if let Ok((_, head)) = self.find_settled(&request, now)
            && head.version == version
            && (deadline.is_past(now) || !self.give_deadline(&request, &head, deadline, now))
        {
            let idle = item::seconds_between(self.items.used_at(&head), item::stamp(now));
            keyspace!(self).remove_record(request.key, request.hash);
            if deadline.is_past(now)
                && version != 0
                && self.versions.buries_expired(request.key.len(), Duration::from_secs(idle.into()))
            {
                keyspace!(self).put_tombstone(request.key, request.hash, version, now);
            }
            self.unlogged_removals.push(key);
        }
    }

    /// Logs the removals of [`Shard::end_replay`]. Each later replay would otherwise hold those items
    /// beside the data that has taken their memory.
    pub(crate) fn journal_overdue(&mut self) {
        for key in std::mem::take(&mut self.unlogged_removals) {
            let hash = self.items.hash_key(key.get());
            self.observers.journal_drop(&key.bytes, hash, &mut self.items, &self.versions);
            if self.items.find_any(&key.bytes, hash).is_none()
                && let Some(version) = self.versions.record_version(&key.bytes, hash, &self.items)
            {
                self.observers
                    .add_to_journal(&JournalRecord::Key(key.get(), KeyState::Gone(Some(version))));
            }
        }
    }

    /// The deadline with which an item is loaded.
    pub(super) fn reprieve(
        &mut self,
        record: &SavedRecord<'_>,
        saved: &SavedItem,
        now: Instant,
    ) -> Deadline {
        // A leader does not log a long string again after the snapshots of its followers.
        let is_long = !(saved.is_first && saved.is_last) || record.content.len() >= LONG_BYTES;
        let key = record.key;
        let may_be_postponed = is_long && self.items.wheel().is_held();
        match saved.value_type {
            ValueType::String if !may_be_postponed => {
                self.overdue.iter_mut().for_each(|overdue| forget(overdue, key));
                saved.deadline
            }
            _ => self.deadline_meanwhile(key, saved.version, saved.deadline, now),
        }
    }

    fn deadline_meanwhile(
        &mut self,
        key: Key<'_>,
        version: u64,
        deadline: Deadline,
        now: Instant,
    ) -> Deadline {
        let Some(overdue) = &mut self.overdue else { return deadline };
        if deadline.is_past(now.after(REPLAY_MAX)) {
            overdue.insert(key.into(), (version, deadline));
            return Deadline::NEVER;
        }
        forget(overdue, key);
        deadline
    }

    fn replay_item(
        &mut self,
        key: Key<'_>,
        &JournalItem { is_first, value_type, marks, flags, version, deadline, token }: &JournalItem,
        content: &[u8],
        now: Instant,
    ) -> LoadOutcome {
        if self.versions.has_tombstones() && value_type == ValueType::String && marks != CONDITION {
            // An earlier step of the same transaction has had the same version.
            self.overdue.iter_mut().for_each(|overdue| forget(overdue, key));
            let live = LiveRecord { deadline, flags, marks, token, value: Value::Whole(content) };
            let stored =
                self.put_record(key.bytes, self.items.hash_key(key), version, Some(&live), now);
            return if stored.is_ok() { LoadOutcome::Done } else { LoadOutcome::NoSpace };
        }
        self.record_replayed(key, version);
        let is_last = true;
        let idle_seconds = 0;
        let item = SavedItem {
            is_first,
            is_last,
            value_type,
            marks,
            flags,
            version,
            deadline,
            idle_seconds,
        };
        self.load_record(&SavedRecord { key, item: Some(item), content }, now)
    }

    /// In a replicated shard, records that the journal, not the snapshot, sets this `version`.
    fn record_replayed(&mut self, key: Key<'_>, version: u64) {
        if self.versions.has_tombstones() {
            self.versions.set_next_version(version);
            let hash = self.items.hash_key(key);
            self.collections.replayed_versions().insert(hash, version);
        }
    }

    fn amend(&mut self, key: Key<'_>, delta: &Delta<'_>, now: Instant) -> LoadOutcome {
        let request = self.look_up(key);
        // A later step of a cluster transaction. A snapshot with that version has all its steps.
        let is_further = delta.call.is_some() && delta.before == Some(delta.after);
        let replayed = self.collections.replayed_versions().get(&request.hash);
        if is_further && self.versions.has_tombstones() && replayed != Some(&delta.after) {
            return LoadOutcome::Done;
        }
        match delta.before.map(|before| (before, self.amended_item(&request, delta, now))) {
            None => keyspace!(self).remove_record(request.key, request.hash),
            Some((before, Some(head))) if head.version == before => {}
            // The item has missed a change.
            Some((before, Some(head))) if head.version < before => return self.leave_out(&request),
            Some(_) => return LoadOutcome::Done,
        }
        self.record_replayed(key, delta.after);
        if let Some(call) = delta.call {
            let request = Request { operation: Operation::Call(call), ..request };
            // A pop in a transaction may have had a long reply.
            self.collections.raise_reply_limit(u32::MAX as usize);
            let is_done =
                matches!(self.execute(&request, now), Response::Data(it) if !it.is_error());
            self.collections.raise_reply_limit(0);
            // The command may fail if limits have been lowered.
            if !is_done {
                return self.leave_out(&request);
            }
        }
        let Some(head) = self.amended_item(&request, delta, now) else {
            // A command of a backlog is recorded before it is known whether it leaves any elements.
            let is_emptied = self.versions.record_version(request.key, request.hash, &self.items)
                == Some(delta.after);
            return if is_emptied { LoadOutcome::Done } else { LoadOutcome::NoSpace };
        };
        item::set_version(self.items.memory_mut(), head.item, delta.after);
        let marks = head.marks & !(STALE | WON) | delta.marks & (STALE | WON);
        item::set_used(self.items.memory_mut(), head.item, head.accessed, marks);
        let head = Head::read(self.items.memory(), head.item);
        let deadline = self.deadline_meanwhile(key, delta.after, delta.deadline, now);
        if self.give_deadline(&request, &head, deadline, now) {
            LoadOutcome::Done
        } else {
            self.leave_out(&request)
        }
    }

    /// The key's item, if it is of a kind to which `delta` can apply.
    fn amended_item(
        &mut self,
        request: &Request<'_>,
        delta: &Delta<'_>,
        now: Instant,
    ) -> Option<Head> {
        let (_, head) = self.find_settled(request, now).ok()?;
        let is_string = self.items.type_of(&head) == ValueType::String;
        let applies = match delta.call {
            Some(call) => is_string == (call.function.value_type() == ValueType::String),
            None if is_string => {
                let is_commit = self.observers.dirty.is_some()
                    && is_dirty(head.marks)
                    && delta.before == Some(delta.after);
                // Only the replicated log, whose time holds the wheel, gives a replica such deltas.
                !is_commit && (!self.versions.has_tombstones() || self.items.wheel().is_held())
            }
            None => true,
        };
        applies.then_some(head)
    }

    /// Sets a deadline; false without memory.
    fn give_deadline(
        &mut self,
        request: &Request<'_>,
        head: &Head,
        deadline: Deadline,
        now: Instant,
    ) -> bool {
        if self.items.deadline_of(head) == deadline {
            return true;
        }
        let head = self.changing(|shard| {
            shard.allocator.set_deadline(request.hash, head, deadline, now, &mut keyspace!(shard))
        });
        self.items.deadline_of(&head) <= deadline
    }

    fn leave_out(&mut self, request: &Request<'_>) -> LoadOutcome {
        keyspace!(self).remove_record(request.key, request.hash);
        LoadOutcome::NoSpace
    }

    fn look_up<'k>(&self, key: Key<'k>) -> Request<'k> {
        naming((key.bytes, self.items.hash_key(key)))
    }

    pub(super) fn collection_of(&mut self, request: &Request<'_>, now: Instant) -> Option<Head> {
        let (_, head) = self.find_settled(request, now).ok()?;
        (self.items.type_of(&head) != ValueType::String).then_some(head)
    }
}

fn forget(overdue: &mut Overdue, key: Key<'_>) {
    if !overdue.is_empty() {
        overdue.remove(&KeyBuf::from(key));
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use super::*;
    use crate::{Eviction, ShardConfig};
    use ringlane_types::call::{Arguments, Call, KeyCommand};
    use ringlane_types::hash::HashSecret;
    use ringlane_types::request::{Get, Store};

    #[test]
    fn scattered_changes_to_a_long_string_are_logged_apart_and_replayed() {
        let config = ShardConfig {
            memory_bytes: 4 << 20,
            item_bytes_max: 1 << 20,
            eviction: Eviction::None,
        };
        let [mut leader, mut follower] =
            [1, 2].map(|seed| Shard::new(&config, Rc::new(HashSecret::of_seed(seed)), 0, 1));
        leader.begin_journal(true);
        let now = Instant::from_millis(1_700_000_000_000);
        let mut add = |elements: std::ops::Range<u32>| {
            let mut words = Vec::new();
            elements.for_each(|number| Arguments::push(&mut words, &number.to_le_bytes()));
            let operation = Operation::Call(Call::new(KeyCommand::PfAdd, Arguments(&words)));
            let hash = leader.hash_key(&b"key"[..]);
            leader.execute(&Request { key: b"key", hash, operation }, now);
            let mut logged_bytes = 0;
            leader.take_journal_records(|records, _| {
                logged_bytes = records.len();
                assert_eq!(follower.apply_replicated(records, false, now), Ok(()));
            });
            logged_bytes
        };
        assert!(add(0..3000) > 12_000, "the value is dense");
        for first in (3000..3100).step_by(5) {
            assert!((1..1200).contains(&add(first..first + 5)));
        }
        let [expected, replayed] = [leader, follower].map(|mut shard| {
            let hash = shard.hash_key(&b"key"[..]);
            let operation = Operation::Get(Get::default());
            match shard.execute(&Request { key: b"key", hash, operation }, now) {
                Response::Hit(hit) => (hit.cas, hit.value.to_vec()),
                other => panic!("{other:?}"),
            }
        });
        assert_eq!(replayed, expected);
    }

    #[test]
    fn a_follower_whose_time_lags_has_the_memory_of_the_keys_that_have_expired_on_the_leader() {
        let config = ShardConfig {
            memory_bytes: 4 << 20,
            item_bytes_max: 1 << 20,
            eviction: Eviction::None,
        };
        let [mut leader, mut follower] =
            [1, 2].map(|seed| Shard::new(&config, Rc::new(HashSecret::of_seed(seed)), 0, 1));
        leader.begin_journal(true);
        leader.log_for_replicas();
        let log_time = Instant::from_millis(1_700_000_000_000);
        for round in 0..2 {
            let now = log_time.after(Duration::from_secs(2 * round));
            let deadline = Deadline::at(now.after(Duration::from_secs(1)));
            while leader.maintain(now, 1024) {}
            for number in 0..800 {
                let key = format!("{round} {number}").into_bytes();
                let operation = Operation::Store(Store { deadline, ..Store::set(&[1; 3900]) });
                let request = Request { key: &key, hash: leader.hash_key(&key[..]), operation };
                assert!(matches!(leader.execute(&request, now), Response::Stored { .. }));
            }
            leader.take_journal_records(|records, _| {
                assert_eq!(follower.apply_replicated(records, false, log_time), Ok(()));
            });
        }
    }
}
