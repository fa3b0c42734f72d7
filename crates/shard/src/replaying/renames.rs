//! Applies logged renames, and gives up the [strays](ringlane_journal::Placement) that they leave.

use crate::Shard;
use crate::keyspace::keyspace;
use ringlane_journal::{Delta, JournalItem, JournalRecord, JournalRecords, KeyState, Rename};
use ringlane_memory::item::{STALE, WON};
use ringlane_types::Budget;
use ringlane_types::backing::CONDITION;
use ringlane_types::key::{Key, KeyBuf};
use ringlane_types::time::Instant;

impl Shard {
    /// Renames a value in place, or else has `apply` take other records to the same effect.
    #[cold]
    pub(super) fn replay_rename(
        &mut self,
        key: Key<'_>,
        rename: &Rename<'_>,
        now: Instant,
        apply: &mut dyn FnMut(&mut Self, &JournalRecord<'_>),
    ) {
        let &Rename { before, after, deadline, .. } = rename;
        let source = self.look_up(rename.source);
        let mut value = Vec::new();
        apply(self, &JournalRecord::Key(key, KeyState::Gone(None)));
        if self.find_settled(&source, now).is_ok_and(|(_, head)| head.version == before) {
            let deadline = self.deadline_meanwhile(key, after, deadline, now);
            let rename = Rename { deadline, ..*rename };
            if !deadline.is_past(now)
                && self.repeat_rename(&source, &self.look_up(key), &rename, now)
            {
                return self.record_replayed(key, after);
            }
            self.copy_as_changes(rename.source, now, &mut value);
        }
        apply(self, &JournalRecord::Key(rename.source, KeyState::Gone(None)));
        for record in JournalRecords::new(&value) {
            if let Ok(JournalRecord::Key(_, KeyState::Item(item, content))) = record
                && item.marks != CONDITION
            {
                let marks = item.marks & !(STALE | WON);
                let item = JournalItem { version: after, deadline, marks, ..item };
                self.items.run_deferred_free(&mut self.observers);
                apply(self, &JournalRecord::Key(key, KeyState::Item(item, content)));
            }
        }
        // Like any delta without its base, this fails on a follower that should have had the source.
        let delta = Delta { before: Some(after), after, deadline, marks: 0, call: None };
        if self.find_settled(&self.look_up(key), now).is_err() {
            apply(self, &JournalRecord::Key(key, KeyState::Amended(delta)));
        }
    }

    /// Removes a stray after a replay. Returns the records that rebuild it.
    pub fn take_stray(&mut self, key: &KeyBuf, now: Instant) -> Vec<u8> {
        if let Some((version, deadline)) = self.overdue.as_mut().and_then(|it| it.remove(key)) {
            self.end_overdue(key.clone(), version, deadline, now);
            self.unlogged_removals.pop_if(|removed| removed == key);
        }
        let mut records = Vec::new();
        self.copy_as_changes(key.get(), now, &mut records);
        self.drop_stray(key.get(), records.len(), now);
        records
    }

    /// Removes a stray that has been copied, and frees its memory at once for the core that gets its `bytes`. Its
    /// pages may be shared with other items, which then move.
    pub(crate) fn drop_stray(&mut self, key: Key<'_>, bytes: usize, now: Instant) {
        self.observers.resolve_changes(&self.items, &self.versions);
        let feed = self.observers.suspend_feed();
        let journal = self.observers.suspend_journal(&mut self.items, &self.versions);
        let hash = self.items.hash_key(key);
        self.items.run_deferred_free(&mut self.observers);
        keyspace!(self).remove_record(key.bytes, hash);
        self.changing(|shard| shard.items.free_removed(&mut { Budget::UNLIMITED }));
        let pages = 2 * bytes.div_ceil(self.items.slab().page_bytes());
        self.allocator.compact_for_pool(pages, now, &mut keyspace!(self));
        self.observers.resume_journal(journal);
        self.observers.resume_feed(feed);
        self.has_work = true;
    }
}
