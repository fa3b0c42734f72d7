//! Gives each dirty record that was computed from its row a [condition](RowCondition), and keeps that
//! with the record wherever it goes.
//!
//! A condition is complete when its record is written: from then on, sidecars get no earlier version
//! of the key. Reports only narrow it. So it is logged once, and a copy stays valid on any node.
//!
//! The records of coordinators only have a mark. The replica that executes a write sends the condition
//! in a message of its own, and one that gets the record in another way asks for it. Without a reply
//! the condition stays [unknown](RowCondition::UNKNOWN), and the write is rejected instead of stored.

use super::tracking::digest_of;
use crate::Shard;
use crate::items::conditions::stored_bytes;
use crate::items::inventory::CHAINED_BYTES_MIN;
use crate::items::linking::{Content, Put};
use crate::keyspace::{keyspace, naming};
use crate::observers::dirty::{Audience, DirtyEntry, PATIENCE};
use ringlane_memory::item::{EXTENSIONS, Head, Shape};
use ringlane_types::backing::{
    RowCondition, RowState, WorkOutcome, WorkReport, WriteMode, is_dirty,
};
use ringlane_types::hash::KeyHash;
use ringlane_types::request::{Request, Response};
use ringlane_types::time::Instant;

/// Up to this many states, a condition also admits versions that are rarely handed out. They must leave
/// some of the first half, which is never displaced, to the real deliveries.
const GUESSES_MAX: usize = RowCondition::STATES_MAX / 4;

/// A message to other replicas: the condition of a record, or the request for it.
pub struct ConditionNotice {
    /// The record's key.
    pub key: Vec<u8>,
    /// The encoded [`WorkReport`].
    pub report: Vec<u8>,
    /// Whether it also goes to the nodes that no longer hold the key, or not yet.
    pub is_for_all: bool,
}

impl Shard {
    /// Executes a read of a transaction whose result its client does not see. Any other one makes a
    /// later write of a backed key depend on the row.
    #[inline]
    pub fn execute_unseen(&mut self, request: &Request<'_>, now: Instant) -> Response<'_> {
        self.observers.dirty.iter_mut().for_each(|queue| queue.is_unseen = true);
        self.execute(request, now)
    }

    /// Whether every replica hands out its dirty records, and not only a leader.
    pub(super) fn uses_quorums(&self) -> bool {
        self.versions.has_tombstones() && !self.items.wheel().is_held()
    }

    /// The condition of the record with `version`, which was computed from the pinned item `old`.
    pub(super) fn condition_after(
        &mut self,
        hash: KeyHash,
        old: &Head,
        version: u64,
        now: Instant,
    ) -> Option<RowCondition> {
        if !is_dirty(old.marks) {
            return Some(RowCondition::of_row(digest_of(old, &self.items)));
        }
        let mut condition = self.items.condition(old);
        if old.version == version {
            return condition;
        }
        let states = condition.map_or(0, |it| it.states().len());
        let uses_quorums = self.uses_quorums();
        let may_be_stored = self.queue().get(hash).is_none_or(|entry| {
            // Another replica hands out a version that has waited, or the last one that it has got.
            let is_likely = now.since(entry.written_at) >= PATIENCE / 2
                || entry.mode == WriteMode::Behind && states < GUESSES_MAX;
            entry.may_be_stored || uses_quorums && is_likely
        });
        if may_be_stored {
            let state = RowState { version: old.version, digest: digest_of(old, &self.items) };
            condition.get_or_insert(RowCondition::of_row(RowState::ANY)).admit(state);
        } else if let Some(condition) = &mut condition {
            condition.skip(old.version);
        }
        condition
    }

    /// Keeps the condition of a dirty item that is replaced. A cluster rolls a write back by storing the
    /// former record again.
    pub(super) fn keep_for_rollback(&mut self, hash: KeyHash, old: &Head) {
        if self.versions.has_tombstones()
            && old.version != self.versions.next_version()
            && let Some(queue) = &mut self.observers.dirty
            && let Some(condition) = self.items.encoded_condition(old)
        {
            queue.expect_condition(hash, old.version, condition);
        }
    }

    /// Sets the condition of a key's item, if that is dirty. The item may move.
    #[must_use = "without memory, the item is left as it was"]
    pub(crate) fn set_condition(
        &mut self,
        (key, hash): (&[u8], KeyHash),
        condition: Option<&RowCondition>,
        now: Instant,
    ) -> bool {
        let found = self.items.find_any(key, hash).map(|(_, head)| head);
        let Some(head) = found.filter(|head| is_dirty(head.marks)) else { return true };
        let Some(condition) = condition else {
            self.items.erase_condition(&head);
            return true;
        };
        let head = match self.items.fits_condition(&head, condition) {
            true => Some(head),
            false => {
                self.move_to_wider_chunk(&naming((key, hash)), &head, stored_bytes(condition), now)
            }
        };
        head.inspect(|head| self.items.write_condition(head, condition)).is_some()
    }

    /// Replaces an item with a copy whose chunk has `spare` bytes left.
    fn move_to_wider_chunk(
        &mut self,
        request: &Request<'_>,
        old: &Head,
        spare: usize,
        now: Instant,
    ) -> Option<Head> {
        let bytes_max = self.items.slab().chunk_bytes_max();
        let whole = old.shape(self.items.memory());
        let chained = Shape { chained: whole.value_bytes >= CHAINED_BYTES_MIN, ..whole.with_ttl() };
        let shape =
            [whole, chained].into_iter().find(|it| it.chunk_bytes() + spare <= bytes_max)?;
        let padded = Shape { key_bytes: shape.key_bytes + spare, ..shape };
        let (item, chain) = self.allocate_successor(old, &padded, now)?;
        let put = Put {
            database: request.database(),
            flags: old.flags(self.items.memory()),
            deadline: self.items.deadline_of(old),
            marks: old.marks & !EXTENSIONS,
            version: old.version,
            content: Content::Bytes(b""),
        };
        self.write_item(item, &shape, request, &put, chain, now);
        self.allocator.inherit_frequency(item, old, now, &mut self.items);
        self.items.copy_value(&self.items.value_list(old), item, 0);
        let entry = self.items.find_again(request.hash, old.item);
        self.items.remove_found(request.hash, entry, old, &mut self.observers);
        self.items.link(request, item, &shape, put.deadline, &mut self.counters);
        // No client has stored the copy.
        self.counters.total_items -= 1;
        Some(Head::read(self.items.memory(), item))
    }

    /// Narrows the condition of a record by the report on an earlier version. Returns its new entry.
    pub(super) fn narrow_condition(
        &mut self,
        mut entry: DirtyEntry,
        report: &WorkReport<'_>,
    ) -> DirtyEntry {
        entry.unreported = entry.unreported.saturating_sub(1).max(entry.may_be_stored.into());
        let head = Head::read(self.items.memory(), entry.item);
        let Some(mut condition) = self.items.condition(&head) else { return entry };
        if report.outcome == WorkOutcome::Committed {
            condition.commit(report.version, report.commit().digest);
            entry.is_refuted = false;
            // The row's version now stops all earlier deliveries.
            if !entry.may_be_stored
                && matches!(condition.states(), [it] if it.version == report.version)
            {
                entry.unreported = 0;
            }
        } else if report.outcome == WorkOutcome::Conflict {
            entry.is_refuted |= condition.refute(report.version, report.row_version().is_none());
        }
        self.items.write_condition(&head, &condition);
        entry
    }

    /// Whether a write that builds on this item would be rejected.
    pub(super) fn is_unfounded(&mut self, hash: KeyHash, head: &Head) -> bool {
        let is_refuted = self.queue().get(hash).is_some_and(|entry| entry.is_refuted);
        is_dirty(head.marks)
            && self.items.encoded_condition(head).is_some_and(|it| it.is_empty() || is_refuted)
    }

    /// Takes the condition that another replica has sent, or replies to its request.
    pub(super) fn receive_condition(
        &mut self,
        (key, hash): (&[u8], KeyHash),
        &WorkReport { version, reason, .. }: &WorkReport<'_>,
        now: Instant,
    ) {
        let entry = self.queue().get(hash).filter(|entry| entry.version == version);
        let held = entry.map(|entry| Head::read(self.items.memory(), entry.item));
        let is_known = held.and_then(|head| Some(!self.items.encoded_condition(&head)?.is_empty()));
        let is_indexed = self.versions.record_version(key, hash, &self.items) == Some(version);
        match (is_known, RowCondition::decode(reason).filter(|_| !reason.is_empty())) {
            (Some(true), None) => self.queue().notify(hash, Audience::All),
            (Some(false), Some(condition)) if is_indexed => self.changing(|shard| {
                if shard.uses_quorums() {
                    shard.observers.journal_replica(
                        key,
                        hash,
                        now,
                        &mut shard.items,
                        &shard.versions,
                    );
                }
                // Without memory, it stays unknown and is asked for again.
                if shard.set_condition((key, hash), Some(&condition), now) {
                    shard.queue().cancel_notice(hash);
                    keyspace!(shard).track_backed(key, hash, false, now);
                }
            }),
            (None, Some(_)) => self.queue().expect_condition(hash, version, reason),
            _ => {}
        }
    }

    /// Takes the next message for other replicas.
    pub fn next_condition_notice(&mut self) -> Option<ConditionNotice> {
        loop {
            let (entry, audience) = self.queue().next_notice()?;
            let head = Head::read(self.items.memory(), entry.item);
            let Some(reason) = self.items.encoded_condition(&head) else { continue };
            let (outcome, mut report) = (WorkOutcome::Condition, Vec::new());
            WorkReport { outcome, version: entry.version, reason }.write(&mut report);
            let key = head.key(self.items.memory()).to_vec();
            return Some(ConditionNotice { key, report, is_for_all: audience == Audience::All });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;
    use std::time::Duration;

    use super::*;
    use crate::{Eviction, LiveRecord, ShardConfig, TombstonePolicy};
    use ringlane_types::backing::{CONDITION, ConditionBuffer, DIRTY};
    use ringlane_types::hash::HashSecret;
    use ringlane_types::request::{Operation, Store, StoreMode, Value};
    use ringlane_types::time::Deadline;

    const NOW: Instant = Instant::from_millis(1_700_000_000_000);
    const KEY: &[u8] = b"b:1";

    /// A replica that has received a record with these marks, as version 1.
    fn replica(marks: u8) -> Shard {
        let config = ShardConfig { eviction: Eviction::None, ..ShardConfig::tiny() };
        let mut shard = Shard::new(&config, Rc::new(HashSecret::of_seed(7)), 0, 1);
        let (lifetime, written) = (Duration::from_secs(1), Instant::from_millis);
        shard.enable_tombstones(TombstonePolicy { lifetime, bytes_max: 0, written });
        shard.back_keys(vec!["b:=behind".parse().unwrap()]);
        let (deadline, value) = (Deadline::NEVER, Value::Whole(b"5"));
        let record = LiveRecord { deadline, flags: 0, marks, token: None, value };
        shard.put_record(KEY, shard.hash_key(KEY), 1, Some(&record), NOW).unwrap();
        shard
    }

    fn store<'s>(shard: &'s mut Shard, key: &[u8], mode: StoreMode, version: u64) -> Response<'s> {
        let operation = Operation::Store(Store { mode, ..Store::set(b"6") });
        shard.execute_as(&Request { key, hash: shard.hash_key(key), operation }, version, NOW)
    }

    /// The conditions of the work that is due after this many seconds.
    fn conditions(shard: &mut Shard, seconds: u64) -> Vec<Option<RowCondition>> {
        let (mut taken, now) = (Vec::new(), NOW.after(Duration::from_secs(seconds)));
        shard.take_work(
            (9, false),
            now,
            |_, _| true,
            |work| {
                taken.push(work.condition);
                true
            },
        );
        taken
    }

    #[test]
    fn a_record_admits_no_row_and_no_write_until_its_condition_arrives() {
        let shard = &mut replica(DIRTY | CONDITION);
        let question = shard.next_condition_notice().unwrap();
        let question = WorkReport::read(&question.report).unwrap();
        assert!(question.reason.is_empty());
        assert_eq!(conditions(shard, 3), [Some(RowCondition::UNKNOWN)]);
        assert!(matches!(store(shard, KEY, StoreMode::Replace, 2), Response::Backing(_)));

        let (condition, buffer) = (RowCondition::of_row(9), &mut ConditionBuffer::default());
        let reply = WorkReport { reason: condition.encode(buffer), ..question };
        shard.apply_report((KEY, shard.hash_key(KEY)), &reply, NOW);
        assert_eq!(conditions(shard, 6), [Some(condition)]);
        assert!(matches!(store(shard, KEY, StoreMode::Replace, 2), Response::Stored { .. }));
        shard.check_invariants();
    }

    #[test]
    fn a_version_that_was_handed_out_stays_admitted_among_many_others() {
        let shard = &mut replica(0);
        (2..=20).for_each(|version| _ = store(shard, KEY, StoreMode::Append, version));
        assert_eq!(conditions(shard, 0).len(), 1);
        for version in 21..60 {
            store(shard, KEY, StoreMode::Append, version);
            conditions(shard, 3 * version);
        }
        let states = conditions(shard, 900)[0].unwrap().states().to_vec();
        assert!(
            states.len() == RowCondition::STATES_MAX && states.iter().any(|it| it.version == 20)
        );
    }

    #[test]
    fn a_write_without_memory_for_its_condition_changes_nothing() {
        for marks in [0, DIRTY] {
            let shard = &mut replica(marks);
            // A clean item would give way to the other keys.
            let (_, head) = shard.items.find_any(KEY, shard.hash_key(KEY)).unwrap();
            shard.items.pin_exempt(head.item);
            let filler = |number: u32| number.to_le_bytes()[..KEY.len()].to_vec();
            let mut fill = |key| {
                matches!(store(shard, &filler(key), StoreMode::Set, 2), Response::Stored { .. })
            };
            // A key with this second byte could be backed.
            let count =
                (0..).filter(|it| filler(*it)[1] != b':').take_while(|it| fill(*it)).count();
            assert!(count > 1000);
            shard.changing(|shard| shard.items.unpin(head.item, &mut shard.observers));
            // That leaves a chunk for the value alone.
            shard.remove_record(&filler(0), shard.hash_key(&filler(0)[..]));
            assert!(matches!(store(shard, KEY, StoreMode::Replace, 3), Response::OutOfMemory));
            let record = shard.record(KEY, shard.hash_key(KEY), NOW).unwrap();
            assert_eq!((record.version, record.item.unwrap().marks), (1, marks));
            assert_eq!(conditions(shard, 3), Vec::from_iter((marks == DIRTY).then_some(None)));
            assert!(matches!(store(shard, KEY, StoreMode::Set, 4), Response::Stored { .. }));
            shard.check_invariants();
        }
    }
}
