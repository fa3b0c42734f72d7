//! Saves the extra snapshot data: the tombstones and client-chosen CAS tokens of a replicated shard,
//! and the [conditions](ringlane_types::backing) of dirty items.
//!
//! None needs its own record kind. A tombstone is saved as an empty, expired value, and a token
//! as an empty additional part with a different version. A standalone node that loads these records
//! drops the tombstone and takes the token as the item's CAS token, which is their correct meaning
//! on such a node.

use crate::items::Items;
use crate::versions::Versions;
use ringlane_memory::item::Head;
use ringlane_snapshot::{CoreSummary, SavedItem, SavedRecord};
use ringlane_types::ValueType;
use ringlane_types::backing::{CONDITION, is_dirty};
use ringlane_types::key::Key;
use ringlane_types::time::{Deadline, Instant};

/// What a tombstone is saved as.
const fn tombstone(version: u64) -> SavedItem {
    SavedItem {
        is_first: true,
        is_last: true,
        value_type: ValueType::String,
        marks: 0,
        flags: 0,
        version,
        deadline: Deadline::PAST,
        idle_seconds: 0,
    }
}

fn put(key: Key<'_>, item: SavedItem, summary: &mut CoreSummary, out: &mut Vec<u8>) {
    SavedRecord { key, item: Some(item), content: &[] }.put(out);
    summary.records += 1;
}

/// Appends a tombstone of this `version`.
pub(super) fn put_tombstone(
    key: Key<'_>,
    version: u64,
    summary: &mut CoreSummary,
    out: &mut Vec<u8>,
) {
    put(key, tombstone(version), summary, out);
}

/// Appends the tombstones of a bucket that have arrived after `horizon`.
pub(super) fn save_tombstones(
    (bucket, horizon): (u32, Instant),
    summary: &mut CoreSummary,
    out: &mut Vec<u8>,
    now: Instant,
    items: &Items,
    versions: &Versions,
) {
    versions.visit_deletions(
        (bucket, items.index().bucket_count()),
        now,
        items,
        |key, deletion| {
            if deletion.used > horizon {
                put_tombstone(key, deletion.version, summary, out);
            }
        },
    );
}

/// Appends the tombstone of a key without a live item. False if it has none.
pub(super) fn save_tombstone(
    key: Key<'_>,
    summary: &mut CoreSummary,
    out: &mut Vec<u8>,
    now: Instant,
    items: &Items,
    versions: &Versions,
) -> bool {
    let record = versions
        .record(&key, items.hash_key(key), now, items)
        .filter(|_| versions.has_tombstones());
    let deletion = record.filter(|record| record.item.is_none());
    deletion.inspect(|it| put_tombstone(key, it.version, summary, out)).is_some()
}

/// Appends the `token` of an item whose last part was `saved`.
pub(super) fn put_token(
    key: Key<'_>,
    saved: SavedItem,
    token: u64,
    summary: &mut CoreSummary,
    out: &mut Vec<u8>,
) {
    put(key, SavedItem { is_first: false, is_last: false, version: token, ..saved }, summary, out);
}

/// Appends the condition of a dirty item, if the part that is `saved` next is its first.
#[inline]
pub(super) fn save_condition(
    head: &Head,
    saved: &SavedItem,
    summary: &mut CoreSummary,
    out: &mut Vec<u8>,
    items: &Items,
) {
    if is_dirty(saved.marks)
        && saved.is_first
        && let Some(content) = items.encoded_condition(head)
    {
        let item = Some(SavedItem { is_first: false, is_last: false, marks: CONDITION, ..*saved });
        SavedRecord { key: head.full_key(items.memory()), item, content }.put(out);
        summary.records += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;
    use std::time::Duration;

    use super::*;
    use crate::{LiveRecord, Shard, ShardConfig, TombstonePolicy};
    use ringlane_snapshot::SavedRecords;
    use ringlane_types::hash::HashSecret;
    use ringlane_types::key::Databases;
    use ringlane_types::request::Value;

    const NOW: Instant = Instant::from_millis(1_700_000_000_000);
    const LIFETIME: Duration = Duration::from_secs(600);
    const LATER: Instant = Instant::from_millis(1_800_000_000_000);

    /// The two kinds of snapshot.
    const BEGINNINGS: [fn(&mut Shard, Instant); 2] =
        [Shard::begin_save, Shard::begin_save_of_moment];

    /// A shard whose versions are their times.
    fn shard(seed: u64) -> Shard {
        let mut shard = Shard::new(&ShardConfig::tiny(), Rc::new(HashSecret::of_seed(seed)), 0, 1);
        let written = Instant::from_millis;
        shard.enable_tombstones(TombstonePolicy { lifetime: LIFETIME, bytes_max: 0, written });
        shard
    }

    fn store(shard: &mut Shard, key: &str, item: Option<(Deadline, Option<u64>)>, at: Instant) {
        let value = Value::Whole(b"x");
        let item =
            item.map(|(deadline, token)| LiveRecord { deadline, flags: 0, marks: 0, token, value });
        let hash = shard.hash_key(key.as_bytes());
        shard.put_record(key.as_bytes(), hash, at.as_millis(), item.as_ref(), at).unwrap();
    }

    /// The version of a key's record, and the token of its value if it has a value.
    fn held(shard: &Shard, key: &str, now: Instant) -> Option<(u64, Option<Option<u64>>)> {
        let record = shard.record(key.as_bytes(), shard.hash_key(key.as_bytes()), now)?;
        Some((record.version, record.item.map(|item| item.token)))
    }

    /// Another shard that has loaded its running snapshot much later, and the horizon of that snapshot.
    fn reloaded(saved: &mut Shard, now: Instant) -> (Shard, Instant) {
        let (mut out, mut loaded) = (Vec::new(), shard(2));
        while saved.save_slice(&mut out, now) {}
        let horizon = saved.saved_horizon();
        let records = SavedRecords::new(&out).map(|it| loaded.load_record(&it.unwrap(), LATER));
        assert_eq!(records.count() as u64, saved.end_save().unwrap().records);
        loaded.check_invariants();
        (loaded, horizon)
    }

    #[test]
    fn versions_tokens_and_deletions_outlast_any_pause() {
        for begin in BEGINNINGS {
            let (mut saved, version) = (shard(1), NOW.as_millis());
            store(&mut saved, "flushed", None, NOW.before(LIFETIME / 2));
            saved.flush_records(Databases::ALL, version - 1);
            store(&mut saved, "plain", Some((Deadline::NEVER, None)), NOW);
            store(&mut saved, "chosen", Some((Deadline::NEVER, Some(7))), NOW);
            store(&mut saved, "brief", Some((Deadline::at(NOW.after(LIFETIME)), None)), NOW);
            store(&mut saved, "deleted", None, NOW);
            begin(&mut saved, NOW);
            let (loaded, _) = reloaded(&mut saved, NOW);
            assert_eq!(held(&loaded, "plain", LATER), Some((version, Some(None))));
            assert_eq!(held(&loaded, "chosen", LATER), Some((version, Some(Some(7)))));
            assert_eq!(held(&loaded, "brief", LATER), Some((version, None)));
            assert_eq!(held(&loaded, "deleted", LATER), Some((version, None)));
            assert_eq!(held(&loaded, "flushed", LATER), None);
        }
    }

    #[test]
    fn of_a_full_table_all_tombstones_behind_the_horizon_are_loaded_again() {
        for begin in BEGINNINGS {
            let (mut saved, at) = (shard(1), |number| NOW.after(Duration::from_millis(number)));
            (0..20_000).for_each(|n| store(&mut saved, &format!("key {n}"), None, at(n)));
            begin(&mut saved, at(20_000));
            let (mut loaded, horizon) = reloaded(&mut saved, at(20_000));
            assert!(saved.tombstone_horizon() < horizon && horizon < at(18_000));
            let mut later = (0..20_000).filter(|n| at(*n) > horizon);
            assert!(later.all(|n| held(&loaded, &format!("key {n}"), LATER).is_some()));
            assert_eq!(loaded.take_unloaded_tombstones(), Instant::default());

            (0..20_000).for_each(|n| store(&mut loaded, &format!("more {n}"), None, at(n)));
            assert!(loaded.take_unloaded_tombstones() > at(10_000));
            assert_eq!(loaded.tombstone_horizon(), Instant::default());
        }
    }

    #[test]
    fn a_snapshot_of_one_moment_has_no_later_deletion_and_buries_what_expires() {
        let (mut saved, version) = (shard(1), NOW.as_millis());
        let soon = NOW.after(Duration::from_secs(5));
        store(&mut saved, "again", None, NOW.before(LIFETIME / 2));
        for key in ["again", "chosen"] {
            store(&mut saved, key, Some((Deadline::NEVER, Some(7))), NOW);
        }
        store(
            &mut saved,
            "brief",
            Some((Deadline::at(NOW.after(Duration::from_secs(1))), None)),
            NOW,
        );
        saved.begin_save_of_moment(NOW);
        store(&mut saved, "again", None, soon);
        store(&mut saved, "chosen", None, soon);
        while saved.maintain(soon, 64) {}
        let (loaded, _) = reloaded(&mut saved, soon);
        assert_eq!(held(&loaded, "again", LATER), Some((version, Some(Some(7)))));
        assert_eq!(held(&loaded, "chosen", LATER), Some((version, Some(Some(7)))));
        assert_eq!(held(&loaded, "brief", LATER), Some((version, None)));
    }

    #[test]
    fn a_snapshot_of_one_moment_keeps_the_tombstone_of_a_key_that_is_stored_again() {
        let mut saved = shard(1);
        let item = Some((Deadline::NEVER, None));
        let after = |seconds| NOW.after(Duration::from_secs(seconds));
        store(&mut saved, "deleted", None, NOW);
        store(&mut saved, "present", None, NOW.before(LIFETIME / 2));
        store(&mut saved, "present", item, NOW);
        saved.begin_save_of_moment(NOW);
        store(&mut saved, "deleted", item, after(1));
        for key in ["present", "new"] {
            store(&mut saved, key, None, after(1));
            store(&mut saved, key, item, after(2));
        }
        let (loaded, _) = reloaded(&mut saved, after(2));
        assert_eq!(held(&loaded, "deleted", LATER), Some((NOW.as_millis(), None)));
        assert_eq!(held(&loaded, "present", LATER), Some((NOW.as_millis(), Some(None))));
        assert_eq!(held(&loaded, "new", LATER), None);
    }

    #[test]
    fn a_snapshot_of_one_moment_buries_an_expired_key_that_is_written_again() {
        let mut saved = shard(1);
        let after = |seconds| NOW.after(Duration::from_secs(seconds));
        let later = [("stored", Some((Deadline::NEVER, None))), ("deleted", None)];
        for (key, _) in later {
            store(&mut saved, key, Some((Deadline::at(after(1)), None)), NOW);
        }
        saved.begin_save_of_moment(after(2));
        later.into_iter().for_each(|(key, item)| store(&mut saved, key, item, after(3)));
        let (loaded, _) = reloaded(&mut saved, after(3));
        for (key, _) in later {
            assert_eq!(held(&loaded, key, LATER), Some((NOW.as_millis(), None)), "{key}");
        }
    }

    #[test]
    fn a_later_flush_takes_no_tombstone_from_a_snapshot_of_one_moment() {
        let mut saved = shard(1);
        store(&mut saved, "deleted", None, NOW);
        saved.begin_save_of_moment(NOW);
        saved.flush_records(Databases::ALL, NOW.as_millis() + 1);
        let (loaded, _) = reloaded(&mut saved, NOW);
        assert_eq!(held(&loaded, "deleted", LATER), Some((NOW.as_millis(), None)));
    }

    #[test]
    fn tombstones_that_are_held_do_not_expire() {
        let mut shard = shard(1);
        store(&mut shard, "deleted", None, NOW);
        shard.hold_tombstones(Some(NOW));
        while shard.maintain(LATER, 64) {}
        assert!(held(&shard, "deleted", LATER).is_some());
        shard.hold_tombstones(None);
        assert!(held(&shard, "deleted", LATER).is_none());
    }
}
