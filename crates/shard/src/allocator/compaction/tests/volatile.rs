//! Tests of the eviction policies that evict only keys with a TTL.

use super::*;

fn policies() -> impl Iterator<Item = (&'static str, Eviction)> {
    Eviction::NAMES.into_iter().filter(|(_, eviction)| eviction.is_volatile())
}

#[test]
fn keys_without_a_ttl_survive_a_cache_whose_sizes_change() {
    for (name, eviction) in policies() {
        let mut bench = Bench::new(eviction, 8 * MIB, 1);
        let (mut names, mut kept) = (0.., 0);
        for bytes in [200, 2000, 100_000, 500, 30_001] {
            let count = 12 * MIB as usize / bytes;
            for number in names.by_ref().take(count) {
                assert!(bench.set_expiring(&format!("c{number}"), bytes, 3600), "{name} {bytes}");
                if number % (count / 60) == 0 {
                    let job = "j".repeat(bytes.min(3000));
                    assert!(bench.call(&format!("queue{kept}"), KeyCommand::RPush, &[&job]));
                    assert!(bench.set(&format!("string{kept}"), job.len()));
                    kept += 1;
                }
            }
            bench.settle();
            assert!(bench.shard.gauges().item_bytes > 5 * MIB, "{name} {bytes}");
        }
        let keys = bench.contents().into_keys().filter(|key| !key.starts_with('c'));
        assert_eq!(keys.count(), 2 * kept, "{name}");
        bench.shard.check_invariants();
    }
}

#[test]
fn a_write_is_refused_only_when_no_key_has_a_ttl() {
    for (name, eviction) in policies() {
        let mut bench = Bench::new(eviction, 4 * MIB, 1);
        (0..20_000).for_each(|it| assert!(bench.set_expiring(&format!("c{it}"), it % 200, 60)));
        assert!(bench.set_expiring("persisted", 50, 1));
        assert!(bench.call("persisted", KeyCommand::Persist, &[]));
        let count = bench.fill("", 900);
        assert_eq!(bench.shard.gauges().ttl_items, 0, "{name}");
        assert!(!bench.set("0", 200_001), "{name}");
        assert!(bench.has("persisted") && (0..count).all(|it| bench.has(&it.to_string())));
    }
}

#[test]
fn keys_in_use_outlive_the_others() {
    for eviction in [Eviction::VolatileLru, Eviction::VolatileLfu, Eviction::VolatileRandom] {
        let (mut bench, mut misses) = (Bench::new(eviction, 4 * MIB, 1), 0);
        (0..500).for_each(|it| assert!(bench.set_expiring(&format!("hot{it}"), 300, 3600)));
        for number in 0..40_000 {
            bench.now = bench.now.after(Duration::from_millis(1));
            assert!(bench.set_expiring(&format!("cold{number}"), 100 + number % 500, 3600));
            misses += u32::from(!bench.has(&format!("hot{}", number % 500)));
            bench.shard.maintain(bench.now, 4);
        }
        assert_eq!(misses > 0, eviction == Eviction::VolatileRandom, "{eviction:?}: {misses}");
    }
}

#[test]
fn lower_limits_evict_only_keys_with_a_ttl() {
    for (name, eviction) in policies() {
        let mut bench = Bench::new(eviction, 8 * MIB, 1);
        for number in 0..7000 {
            assert!(number % 10 != 0 || bench.set(&number.to_string(), 900));
            assert!(bench.set_expiring(&format!("c{number}"), 900, 3600));
        }
        assert!(bench.shard.set_memory_limit(2 * MIB));
        assert!(bench.set_expiring("another size", 5000, 3600), "{name}");
        assert!(bench.shard.gauges().items > 5000, "{name}: one write does little of the work");
        (0..4).for_each(|_| bench.settle());
        assert!(!bench.shard.is_lowering() && bench.shard.gauges().items > 1400, "{name}");
        bench.shard.set_items_max(Some(10));
        bench.settle();
        assert_eq!(bench.shard.gauges().items, 700, "{name}");
        assert!((0..7000).step_by(10).all(|number| bench.has(&number.to_string())));
        bench.shard.check_invariants();
    }
}
