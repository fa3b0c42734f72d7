//! Tests that copies of rows give way to other keys.

use super::*;
use crate::{LiveRecord, TombstonePolicy};
use ringlane_types::backing::{BackingMode, FollowedPrefix, LoadedRow, WorkOutcome, WorkReport};
use ringlane_types::key::{Database, Key};
use ringlane_types::request::{StoreMode, Value};

impl Bench {
    fn backed(eviction: Eviction) -> Self {
        let mut bench = Self::new(eviction, 4 * MIB, 1);
        let prefixes = ["t:=through", "b:=behind"].map(|it| it.parse().unwrap());
        bench.shard.back_keys(prefixes.into());
        bench
    }

    /// Takes the writes that are due, as a sidecar does. Returns their keys, versions and values.
    fn take_writes(&mut self) -> Vec<(Vec<u8>, u64, Vec<u8>)> {
        let mut writes = Vec::new();
        self.shard.take_work(
            (100, false),
            self.now,
            |_, _| true,
            |work| {
                writes.push((work.key.to_vec(), work.version, work.value.to_vec()));
                true
            },
        );
        writes
    }

    fn commit_writes(&mut self) {
        for (key, version, _) in self.take_writes() {
            let report = WorkReport { outcome: WorkOutcome::Committed, version, reason: &[] };
            let hash = self.shard.hash_key(&key[..]);
            self.shard.apply_report((&key, hash), &report, self.now);
        }
    }

    #[track_caller]
    fn replicate_to(&mut self, follower: &mut Self) {
        self.shard.take_journal_records(|records, _| {
            assert_eq!(follower.shard.apply_replicated(records, false, follower.now), Ok(()));
        });
    }

    /// Fills the memory with other keys, and deletes them.
    fn squeeze(&mut self) {
        for number in 0..self.fill("filler", 3000) {
            self.delete(&format!("filler{number}"));
        }
    }

    fn declare(&mut self, prefix: &str, generation: u64) {
        let declared = FollowedPrefix {
            prefix,
            mode: BackingMode::Follow,
            lag_max_millis: u32::MAX,
            generation,
            confirmed_at: 0,
            retained_wal_bytes: 0,
        };
        assert!(self.shard.follow(&[declared], false, self.now));
    }

    /// Loads a row that has no TTL. Returns false if there is no memory for it.
    fn load_row(&mut self, key: &str, bytes: usize) -> bool {
        self.lease_row(key).is_some_and(|version| self.fill_row(key, version, bytes))
    }

    fn lease_row(&mut self, key: &str) -> Option<u64> {
        let lease = Operation::Call(Call::new(KeyCommand::Lease, Arguments(&[])));
        let Response::Backing(leased) = self.execute(key, lease) else { return None };
        Some(leased.version)
    }

    fn fill_row(&mut self, key: &str, version: u64, bytes: usize) -> bool {
        let value = value_of(key, bytes);
        let mut row = Vec::new();
        LoadedRow { version, flags: 0, ttl_millis: Some(0), value: Some(&value) }.write(&mut row);
        let fill = Operation::Call(Call::new(KeyCommand::Fill, Arguments(&row)));
        matches!(self.execute(key, fill), Response::Stored { .. })
    }
}

#[test]
fn rows_give_way_to_other_keys_under_every_policy_that_keeps_keys() {
    for (name, eviction) in Eviction::NAMES.into_iter().filter(|(_, it)| !it.evicts_any_key()) {
        let capacity = Bench::new(eviction, 4 * MIB, 1).fill("kept", 3000);
        let mut bench = Bench::new(eviction, 4 * MIB, 1);
        bench.declare("row:", 1);
        for number in 0..1500 {
            let bytes = if number % 100 == 0 { 100_000 } else { bench.any_size(13) };
            assert!(bench.load_row(&format!("row:{number}"), bytes), "{name} {number}");
            assert!(bench.has(&format!("row:{number}")), "{name} {number}");
            if number % 10 == 0 {
                assert!(bench.set(&format!("early{number}"), 3000), "{name} {number}");
            }
            bench.shard.maintain(bench.now, 16);
        }
        assert!(bench.shard.counters().evictions > 0, "{name}");
        let kept = 150 + bench.fill("kept", 3000);
        assert!(kept >= capacity * 95 / 100, "{name}: {kept} of {capacity}");
        assert_eq!(bench.shard.gauges().items, kept as u64, "{name}: only rows were evicted");
        assert!((0..150).all(|it| bench.has(&format!("early{}", 10 * it))), "{name}");
        bench.shard.check_invariants();
    }
}

#[test]
fn a_full_shard_evicts_rows_before_the_leases_of_other_loads() {
    for (name, eviction) in Eviction::NAMES.into_iter().filter(|(_, it)| !it.evicts_any_key()) {
        let mut bench = Bench::new(eviction, 4 * MIB, 1);
        bench.declare("row:", 1);
        for batch in 0..40 {
            let keys = Vec::from_iter((0..25).map(|number| format!("row:{batch}.{number}")));
            let versions = Vec::from_iter(keys.iter().map(|key| bench.lease_row(key).unwrap()));
            for (key, version) in keys.iter().zip(versions) {
                assert!(bench.fill_row(key, version, 8000), "{name} {key}");
                bench.shard.maintain(bench.now, 16);
            }
        }
        assert!(bench.shard.counters().evictions > 0, "{name}");
    }
}

#[test]
fn a_dropped_prefix_frees_its_rows_and_no_others() {
    for (name, eviction) in Eviction::NAMES {
        let mut bench = Bench::new(eviction, 8 * MIB, 1);
        bench.declare("dropped:", 1);
        bench.declare("other:", 1);
        for number in 0..100 {
            let bytes = bench.any_size(10);
            assert!(bench.load_row(&format!("dropped:{number}"), bytes));
            assert!(bench.load_row(&format!("other:{number}"), bytes));
            assert!(bench.set(&format!("plain{number}"), bytes));
        }
        bench.settle();
        assert_eq!(bench.shard.gauges().items, 300, "{name}");
        bench.declare("dropped:", 2);
        assert!(bench.load_row("dropped:0", 100));
        bench.settle();
        assert_eq!(bench.shard.gauges().items, 201, "{name}");
        bench.declare("other:", 2);
        bench.settle();
        assert_eq!(bench.shard.gauges().items, 101, "{name}");
        assert_eq!(bench.shard.counters().evictions, 0, "{name}");
        bench.shard.check_invariants();
    }
}

#[test]
fn loaded_and_committed_items_give_way_but_dirty_ones_and_leases_stay() {
    for (name, eviction) in Eviction::NAMES.into_iter().filter(|(_, it)| !it.evicts_any_key()) {
        let capacity = Bench::new(eviction, 4 * MIB, 1).fill("kept", 3000);
        for is_written in [false, true] {
            let mut bench = Bench::backed(eviction);
            assert!(bench.set("b:dirty", 3000));
            assert_eq!(bench.take_writes().len(), 1);
            let lease = bench.lease_row("t:leased").unwrap();
            for number in 0..1500 {
                let key = format!("{}:{number}", ["t", "b"][number % 2]);
                let bytes = 3000 + bench.any_size(12);
                if is_written {
                    // A write-through has no reply yet.
                    bench.set(&key, bytes);
                    bench.commit_writes();
                } else {
                    bench.load_row(&key, bytes);
                }
                assert!(bench.has(&key), "{name} {key}");
                bench.shard.maintain(bench.now, 16);
            }
            assert!(bench.fill_row("t:leased", lease, 100), "{name}");
            let kept = bench.fill("kept", 3000);
            assert!(kept >= capacity * 95 / 100, "{name}: {kept} of {capacity}");
            assert_eq!(bench.shard.gauges().items, kept as u64 + 1, "{name}");
            assert!(bench.has("b:dirty"), "{name}");
            bench.shard.check_invariants();
        }
    }
}

#[test]
fn without_eviction_a_lease_outlasts_the_last_row() {
    let mut bench = Bench::backed(Eviction::None);
    assert!(bench.load_row("t:loaded", 100));
    let lease = bench.lease_row("t:leased").unwrap();
    bench.squeeze();
    assert!(!bench.has("t:loaded"));
    assert!(bench.fill_row("t:leased", lease, 100));
}

#[test]
fn keys_that_are_not_backed_stay_despite_their_prefix() {
    let mut bench = Bench::backed(Eviction::None);
    assert!(bench.load_row("t:loaded", 3000));
    let key = Key { database: Database::new(1).unwrap(), bytes: b"t:other" };
    let hash = bench.shard.hash_key(key);
    let operation = Operation::Store(Store::set(&[7; 3000]));
    bench.shard.execute(&Request { key: key.bytes, hash, operation }, bench.now);
    // After a rollback to an earlier release, it is an ordinary key.
    bench.shard.set_finalized(false);
    bench.squeeze();
    assert_eq!(bench.shard.gauges().items, 2);

    bench.shard.set_finalized(true);
    bench.squeeze();
    assert!(!bench.has("t:loaded"));
    assert_eq!(bench.shard.gauges().items, 1);
}

#[test]
fn a_follower_applies_the_changes_of_an_item_that_it_has_evicted() {
    for bytes in [100, 8000, 100_000] {
        let mut leader = Bench::backed(Eviction::None);
        let mut follower = Bench::backed(Eviction::None);
        leader.shard.begin_journal(true);
        leader.shard.log_for_replicas();
        assert!(leader.load_row("b:1", bytes));
        leader.replicate_to(&mut follower);
        follower.squeeze();
        assert_eq!(follower.shard.gauges().items, 0);

        let touch = Some(Deadline::at(leader.now.after(Duration::from_secs(60))));
        leader.execute("b:1", Operation::Get(Get { touch, ..Get::default() }));
        leader.replicate_to(&mut follower);
        follower.squeeze();
        let append = Store { mode: StoreMode::Append, ..Store::set(b"more") };
        leader.execute("b:1", Operation::Store(append));
        leader.replicate_to(&mut follower);
        follower.squeeze();
        let [(_, _, value)] = &follower.take_writes()[..] else { panic!("{bytes}: not dirty") };
        assert!(*value == [&value_of("b:1", bytes), &b"more"[..]].concat(), "{bytes}");

        leader.commit_writes();
        leader.replicate_to(&mut follower);
        follower.squeeze();
        assert_eq!(follower.shard.gauges().items, 0, "{bytes}");
        leader.squeeze();
        assert_eq!(leader.shard.gauges().items, 0, "{bytes}");
        follower.shard.check_invariants();
    }
}

#[test]
fn with_quorums_an_evicted_row_still_hides_older_records() {
    let mut bench = Bench::backed(Eviction::None);
    let lifetime = Duration::from_secs(60);
    let written = Instant::from_millis;
    bench.shard.enable_tombstones(TombstonePolicy { lifetime, bytes_max: 0, written });
    let value = Value::Whole(&[7; 3000]);
    let record = LiveRecord { deadline: Deadline::NEVER, flags: 0, marks: 0, token: None, value };
    let version = bench.now.as_millis();
    let hash = bench.shard.hash_key(&b"t:1"[..]);
    bench.shard.put_record(b"t:1", hash, version, Some(&record), bench.now).unwrap();
    bench.fill("kept", 3000);
    assert!(bench.shard.items.find_any(b"t:1", hash).is_none());
    let Shard { versions, items, .. } = &bench.shard;
    assert_eq!(versions.record_version(b"t:1", hash, items), Some(version));
}
