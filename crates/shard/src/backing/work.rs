//! Hands a shard's dirty records and loads to a sidecar, and applies the sidecar's reports.

use std::time::Duration;

use super::tracking::digest_of;
use crate::Shard;
use crate::keyspace::{keyspace, naming};
use crate::observers::dirty::{Audience, DirtyEntry, Load, PATIENCE, first_due};
use crate::versions::tokens::item_of;
use ringlane_journal::{Delta, JournalRecord, KeyState};
use ringlane_memory::item::{self, Head};
use ringlane_types::backing::{
    Commit, DIRTY, RowCondition, WorkEntry, WorkKind, WorkOutcome, WorkReport, WriteMode, is_dirty,
    real_deadline,
};
use ringlane_types::hash::KeyHash;
use ringlane_types::key::KeyBuf;
use ringlane_types::request::Value;
use ringlane_types::time::{Deadline, Instant};

/// The most entries that one search for work skips, because their writes are undecided.
const SKIPPED_MAX: usize = 1024;
/// If more are due behind them, they are postponed by this time.
const SKIPPED_FOR: Duration = Duration::from_millis(100);
/// Records that one step of the scan after a warm restart visits.
const SCAN_STEP: usize = 4096;

impl Shard {
    /// The number of dirty records, and their bytes including bookkeeping.
    pub fn dirty_usage(&self) -> (u64, u64) {
        self.observers.dirty.as_ref().map_or((0, 0), |queue| (queue.len() as u64, queue.bytes()))
    }

    /// How long the oldest write has waited for the database.
    pub fn dirty_age(&self, now: Instant) -> Duration {
        let oldest = self.observers.dirty.as_ref().and_then(|queue| queue.oldest());
        oldest.map_or(Duration::ZERO, |(since, _)| now.since(since))
    }

    /// Whether a load or a write-through record is due. See [`Shard::take_work`].
    pub fn has_urgent_work(
        &mut self,
        now: Instant,
        is_decided: impl Fn(&[u8], u64) -> bool,
    ) -> bool {
        !self.due_loads(1, now, &is_decided).is_empty()
            || !self.due_records(WriteMode::Through, 1, now, &is_decided).is_empty()
    }

    /// Passes up to `count` entries to `take`, until that returns false: loads, write-through
    /// records and, unless the work `is_urgent`, write-behind records. An entry is skipped unless
    /// its key and version `is_decided`, and is due again if no report follows.
    pub fn take_work(
        &mut self,
        (mut count, is_urgent): (usize, bool),
        now: Instant,
        is_decided: impl Fn(&[u8], u64) -> bool,
        mut take: impl FnMut(&WorkEntry<'_>) -> bool,
    ) {
        let due = now.after(PATIENCE);
        for (load, head) in self.due_loads(count, now, &is_decided) {
            let loads = &mut self.queue().loads;
            loads.remove(&load);
            loads.insert((due, load.1, load.2));
            count -= 1;
            if !take(&self.entry_of(&head)) {
                return;
            }
        }
        for mode in [WriteMode::Through, WriteMode::Behind].into_iter().take(2 - is_urgent as usize)
        {
            for (hash, entry) in self.due_records(mode, count, now, &is_decided) {
                let unreported = entry.unreported.saturating_add(1);
                self.queue()
                    .insert(hash, DirtyEntry { due, may_be_stored: true, unreported, ..entry });
                count -= 1;
                let head = Head::read(self.items.memory(), entry.item);
                let (version, condition) = (entry.version, self.items.condition(&head));
                let is_repeated =
                    entry.may_be_stored || condition.is_some() && entry.unreported > 0;
                if condition == Some(RowCondition::UNKNOWN) {
                    self.queue().notify(hash, Audience::All);
                }
                if !take(&WorkEntry { version, condition, is_repeated, ..self.entry_of(&head) }) {
                    return;
                }
            }
        }
    }

    fn entry_of(&self, head: &Head) -> WorkEntry<'_> {
        let memory = self.items.memory();
        let (kind, flags, value) = match (head.is_placeholder(memory), is_dirty(head.marks)) {
            (false, _) => (WorkKind::Store, head.flags(memory), self.items.value_of(head)),
            (true, true) => (WorkKind::Delete, 0, Value::Whole(b"")),
            (true, false) => (WorkKind::Load, 0, Value::Whole(b"")),
        };
        let (key, version) = (head.key(memory), head.version);
        WorkEntry { kind, key, flags, version, value, condition: None, is_repeated: false }
    }

    /// Returns up to `count` loads that are due, with their leases. Drops those that have ended.
    fn due_loads(
        &mut self,
        count: usize,
        now: Instant,
        is_decided: &impl Fn(&[u8], u64) -> bool,
    ) -> Vec<(Load, Head)> {
        let Some(queue) = &mut self.observers.dirty else { return Vec::new() };
        let (mut found, mut ended, items) = (Vec::new(), Vec::new(), &self.items);
        let mut skipped = Vec::new();
        for &load in queue.loads.range(..=(now, u64::MAX, u64::MAX)).take(count + SKIPPED_MAX) {
            let lease = item_of((load.1, load.2), items);
            match lease.filter(|head| head.is_lease(items.memory()) && items.is_alive(head, now)) {
                None => ended.push(load),
                Some(_) if found.len() == count => break,
                Some(head) if is_decided(head.key(items.memory()), load.2) => {
                    found.push((load, head))
                }
                Some(_) => skipped.push(load),
            }
        }
        if skipped.len() >= SKIPPED_MAX {
            // The loads that other nodes hand out must not hide this node's own.
            for load in skipped {
                queue.loads.remove(&load);
                queue.loads.insert((now.after(SKIPPED_FOR), load.1, load.2));
            }
        }
        ended.iter().for_each(|load| _ = queue.loads.remove(load));
        found
    }

    fn due_records(
        &mut self,
        mode: WriteMode,
        count: usize,
        now: Instant,
        is_decided: &impl Fn(&[u8], u64) -> bool,
    ) -> Vec<(KeyHash, DirtyEntry)> {
        let Some(queue) = &self.observers.dirty else { return Vec::new() };
        let memory = self.items.memory();
        let is_final = |(hash, entry): &(KeyHash, DirtyEntry)| {
            let key = Head::read(memory, entry.item).key(memory);
            !self.undo.contains(*hash) && is_decided(key, entry.version)
        };
        let due = || queue.due(mode, now).filter_map(|hash| Some((hash, queue.get(hash)?)));
        let found = Vec::from_iter(due().take(count + SKIPPED_MAX).filter(is_final).take(count));
        if found.len() < count && due().nth(count + SKIPPED_MAX).is_some() {
            // The records that other nodes hand out must not hide this node's own.
            for (hash, entry) in Vec::from_iter(due().take(SKIPPED_MAX).filter(|it| !is_final(it)))
            {
                self.queue().insert(hash, DirtyEntry { due: now.after(SKIPPED_FOR), ..entry });
            }
        }
        found
    }

    /// Whether a sidecar that reports on a key has the only delivery that can store its writes.
    pub fn has_sole_delivery(&mut self, hash: KeyHash) -> bool {
        self.queue().get(hash).is_some_and(|entry| entry.is_own && entry.unreported <= 1)
    }

    /// Applies a sidecar's report on one version of a key. Returns false if a newer write of the
    /// key is dirty here.
    pub fn apply_report(
        &mut self,
        (key, hash): (&[u8], KeyHash),
        report: &WorkReport<'_>,
        now: Instant,
    ) -> bool {
        let WorkReport { outcome, version, .. } = *report;
        let is_committed = match outcome {
            _ if self.backing_mode(key, hash).is_none() => return true,
            WorkOutcome::Loaded => return true,
            outcome => outcome == WorkOutcome::Committed,
        };
        self.items.run_deferred_free(&mut self.observers);
        self.observers.journal_last_change(&mut self.items, &self.versions);
        self.observers.resolve_changes(&self.items, &self.versions);
        if outcome == WorkOutcome::Condition {
            self.receive_condition((key, hash), report, now);
            return true;
        }
        let entry = self.queue().get(hash);
        match entry {
            Some(entry) if entry.version > version => {
                // A plain write-through is handed out as soon as it is written.
                let is_waiting =
                    entry.mode == WriteMode::Behind || !entry.is_own || !entry.may_be_stored;
                let due = if is_waiting { first_due(entry.is_own, now) } else { entry.due };
                let entry = self.narrow_condition(entry, report);
                self.queue().insert(hash, DirtyEntry { since: now, due, ..entry });
                return false;
            }
            Some(entry) if is_committed || entry.version == version => {
                let is_conflict = outcome == WorkOutcome::Conflict;
                let is_repeated = is_conflict && entry.mode == WriteMode::Through;
                self.counters.dirty_conflicts += u64::from(is_conflict);
                self.counters.dirty_rejected += u64::from(!is_committed && !is_repeated);
                keyspace!(self).release_dirty(hash);
            }
            _ => {}
        }
        let Some((_, head)) = self.items.find_any(key, hash) else {
            // A replay, or a follower, would otherwise keep the orphan.
            if entry.is_some() && self.queue().get(hash).is_none() && !self.has_tombstones() {
                self.observers.journal_drop(key, hash, &mut self.items, &self.versions);
            }
            return true;
        };
        let is_dirty = is_dirty(head.marks);
        if is_committed && head.version == version {
            if is_dirty {
                self.mark_clean((key, hash), &head, report.commit(), now);
            }
        } else if head.version == version || is_committed && (head.version < version || !is_dirty) {
            // A newer clean record may have been loaded before this commit.
            self.drop_cached((key, hash), &head, now);
        }
        true
    }

    fn mark_clean(&mut self, key: (&[u8], KeyHash), head: &Head, commit: Commit, now: Instant) {
        // The invalidation of a later change may have found the item dirty.
        let is_followed = self.queue().prefixes.of(key.0).is_some_and(|it| it.is_followed());
        if is_followed
            || head.is_placeholder(self.items.memory())
            || commit.digest.is_some_and(|digest| digest != digest_of(head, &self.items))
        {
            return self.drop_cached(key, head, now);
        }
        let latest = commit.deadline.max(Deadline::from_millis(now.as_millis() + 1));
        let deadline = real_deadline(self.items.deadline_of(head), now).min(latest);
        let head = &self.changing(|shard| {
            item::set_marks(shard.items.memory_mut(), head.item, head.marks & !DIRTY);
            let head = Head::read(shard.items.memory(), head.item);
            if deadline.is_never() {
                return head;
            }
            shard.allocator.set_deadline(key.1, &head, deadline, now, &mut keyspace!(shard))
        });
        if self.items.deadline_of(head).is_never() && !deadline.is_never() {
            // There is no memory for a deadline.
            return self.drop_cached(key, head, now);
        }
        self.items.list_row(head.item);
        self.observers.journal_delta(&naming(key), None, Some(head.version), &self.items);
    }

    /// Drops an item as if it had expired: in a cluster its tombstone hides older records.
    fn drop_cached(&mut self, (key, hash): (&[u8], KeyHash), head: &Head, now: Instant) {
        keyspace!(self).remove_record(key, hash);
        if self.versions.has_tombstones() {
            let feed = self.observers.suspend_feed();
            self.put_record(key, hash, head.version, None, now)
                .expect("a deletion needs no memory");
            self.observers.resume_feed(feed);
        }
    }

    /// Keeps a dirty record of this version from the database, because its write is undone.
    pub fn withdraw_write(&mut self, hash: KeyHash, version: u64) {
        keyspace!(self).withdraw_dirty(hash, version);
    }

    /// Applies a replayed change to the queue. A delta without a command stands for a commit.
    pub(crate) fn track_replayed(&mut self, change: &JournalRecord<'_>, now: Instant) {
        let (JournalRecord::Key(key, state), Some(_)) = (change, &self.observers.dirty) else {
            return;
        };
        let hash = self.items.hash_key(*key);
        match *state {
            KeyState::Gone(None) => keyspace!(self).release_dirty(hash),
            KeyState::Gone(Some(version)) => self.withdraw_write(hash, version),
            KeyState::Amended(Delta { before, after, deadline, call: None, .. })
                if before == Some(after) =>
            {
                let reason = &Commit { deadline, digest: None, first_write: 0 }.to_bytes();
                let report = WorkReport { outcome: WorkOutcome::Committed, version: after, reason };
                self.apply_report((key.bytes, hash), &report, now);
            }
            KeyState::Item(..) | KeyState::Amended(_) | KeyState::Renamed(_) => {}
        }
    }

    /// Queues the dirty records of inherited memory, and drops its clean ones.
    pub(crate) fn track_inherited(&mut self, now: Instant) {
        let mut cursor = self.observers.dirty.is_some().then_some(0);
        while let Some(from) = cursor {
            let (mut keys, mut versions) = (Vec::new(), Vec::new());
            cursor = self.scan_records(from, SCAN_STEP, now, |key, record| {
                versions.push(record.version);
                keys.extend(record.item.filter(|it| is_dirty(it.marks)).map(|_| KeyBuf::from(key)));
            });
            versions.into_iter().for_each(|version| self.queue().observe(version));
            for key in keys {
                let (hash, is_own) = (self.items.hash_key(key.get()), !self.has_tombstones());
                keyspace!(self).track_backed(&key.bytes, hash, is_own, now);
            }
        }
        if self.observers.dirty.is_some() {
            self.items.sweep_all_pages();
        }
        self.drop_backed(now);
    }

    /// Empties the queue of a shard that closes, or begins a copy. The records stay dirty.
    pub(crate) fn release_queue(&mut self) {
        while let Some((_, hash)) = self.observers.dirty.as_ref().and_then(|queue| queue.oldest()) {
            keyspace!(self).release_dirty(hash);
        }
    }
}
