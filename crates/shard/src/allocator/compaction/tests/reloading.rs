//! Tests that a full shard fits into the same memory limit after a restart.

use super::*;
use crate::Overdraft;
use ringlane_seeded::prelude::*;
use ringlane_types::MemoryPressure;

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(2, 32), max_shrink_iters: 0, ..ProptestConfig::default() })]

    #[test]
    fn a_full_shard_reloads_from_its_log_and_its_snapshots(seed in 0..u64::MAX / 2) {
        for has_addresses in [true, false] {
            let new = |seed| {
                let bench = Bench::new(Eviction::None, 8 * MIB, seed);
                if has_addresses { bench.with_addresses() } else { bench }
            };
            let (mut old, mut refused) = (new(seed), 0);
            old.shard.begin_journal(false);
            while refused < 5000 {
                refused += u32::from(!old.write_anything());
            }
            let (contents, mut bench) = (old.contents(), new(seed + 1));
            bench.shard.expect_replay();
            let left_out = bench.shard.replay_changes(old.shard.journal_records(), old.now);
            let gauges = [&old, &bench].map(|it| it.shard.gauges());
            prop_assert_eq!(left_out, 0, "with addresses: {}, {:?}", has_addresses, gauges);
            bench.shard.end_replay(old.now);
            // The second start has the same secret, so its keys arrive in the order of the index.
            for _ in 0..2 {
                prop_assert!(bench.contents() == contents);
                bench = new(seed + 2).load(&bench.save(|_| {}));
            }
            bench.settle();
            prop_assert!(bench.contents() == contents);
        }
    }
}

#[test]
fn a_shard_full_of_long_values_reloads() {
    for bytes in [43_000, 87_000, 100_000, 131_000] {
        let mut old = Bench::new(Eviction::None, 64 * MIB, 1);
        let count = old.fill("", bytes);
        let mut new = Bench::new(Eviction::None, 64 * MIB, 2).load(&old.save(|_| {}));
        assert!((0..count).all(|number| new.has(&number.to_string())));
    }
}

#[test]
fn an_overdraft_is_bounded_and_is_returned_after_deletions() {
    let mut bench = Bench::new(Eviction::None, 4 * MIB, 1).with_addresses();
    let count = bench.fill("a", 1000);
    assert_eq!(bench.shard.memory_pressure(), MemoryPressure::Normal);
    bench.shard.allow_overdraft(Overdraft::Restore);
    let borrowed = bench.fill("b", 1000);
    bench.shard.allow_overdraft(Overdraft::None);
    bench.settle();
    assert_eq!(bench.shard.gauges().pages_used, 64 + 16);
    assert!(bench.shard.memory_pressure() == MemoryPressure::Critical && !bench.set("c", 1000));
    Bench::new(Eviction::None, 4 * MIB, 2).with_addresses().load(&bench.save(|_| {}));

    (0..count).step_by(2).for_each(|number| bench.delete(&format!("a{number}")));
    (0..4).for_each(|_| bench.settle());
    while bench.shard.take_surplus().map(|memory| memory.fill(0)).is_some() {}
    assert!(bench.shard.touched_bytes() <= bench.shard.allowed_bytes());
    assert!((0..borrowed).all(|number| bench.has(&format!("b{number}"))));
    bench.shard.check_invariants();
}
