//! Tests that followed rows give way to other keys.

use super::*;
use ringlane_types::backing::{BackingMode, FollowedPrefix, LoadedRow};

impl Bench {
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
