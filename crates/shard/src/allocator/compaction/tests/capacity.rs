//! Tests of how much memory is usable without eviction.

use super::*;
use ringlane_types::key::Databases;

/// Picks the size of the next value.
type Sizes = fn(&mut Bench) -> usize;

/// The percentage of the limit in keys, values, item headers and 10 bytes of index per item.
fn usage(bench: &Bench) -> u64 {
    let gauges = bench.shard.gauges();
    100 * (gauges.item_bytes + 10 * gauges.items) / gauges.memory_bytes_max
}

/// Fills the shard with each size in turn, and deletes nine tenths of the keys in between. Returns
/// the usage at each first refusal.
fn usage_after(bench: &mut Bench, history: &[Sizes]) -> Vec<u64> {
    let (mut keys, mut names) = (Vec::new(), (0u32..).map(|number| number.to_string()));
    let phase = |sizes: &Sizes| {
        for key in names.by_ref() {
            let bytes = sizes(bench);
            if !bench.set(&key, bytes) {
                break;
            }
            keys.push(key);
        }
        let usage = usage(bench);
        for _ in 0..keys.len() * 9 / 10 {
            let key = keys.swap_remove(bench.below(keys.len()));
            bench.delete(&key);
        }
        assert!(keys.iter().all(|key| bench.has(key)));
        bench.shard.check_invariants();
        usage
    };
    history.iter().map(phase).collect()
}

/// Replaces random keys of a full shard. Returns the lowest usage at a refusal.
fn usage_under_churn(bench: &mut Bench, writes: u64, bits: usize) -> u64 {
    let (mut keys, mut lowest) = (Vec::<String>::new(), 100);
    for key in (0..writes).map(|number| number.to_string()) {
        let bytes = bench.any_size(bits);
        while !bench.set(&key, bytes) {
            lowest = lowest.min(usage(bench));
            let key = keys.swap_remove(bench.below(keys.len()));
            bench.delete(&key);
        }
        keys.push(key);
    }
    assert!(keys.iter().all(|key| bench.has(key)));
    bench.shard.check_invariants();
    lowest
}

const HISTORY: [Sizes; 8] = [
    |_| 100,
    |_| 5000,
    |bench| bench.any_size(12),
    |_| 90_000,
    |bench| bench.any_size(17),
    |_| 1000,
    |_| 300_001,
    |bench| bench.below(20_000),
];

#[test]
fn most_memory_is_usable_whatever_sizes_came_before() {
    let mut bench = Bench::new(Eviction::None, 64 * MIB, 1).with_addresses();
    let usage = usage_after(&mut bench, &HISTORY);
    assert!(usage.iter().all(|&percent| percent >= 85), "{usage:?}");
}

#[test]
fn most_memory_stays_usable_while_keys_of_all_sizes_are_replaced() {
    let mut bench = Bench::new(Eviction::None, 16 * MIB, 1).with_addresses();
    let usage = usage_under_churn(&mut bench, 60_000, 12);
    assert!((85..100).contains(&usage), "{usage}");
}

#[test]
#[ignore = "slow: checks the figures of docs/reference/memory.md"]
fn usable_memory() {
    let mut too_low = Vec::new();
    for (mebibytes, least) in [(2, [69, 47]), (8, [78, 77]), (16, [84, 88]), (64, [86, 90])] {
        let new = || Bench::new(Eviction::None, mebibytes * MIB, 1).with_addresses();
        let phases = usage_after(&mut new(), &HISTORY);
        let churn = [12, 16]
            .map(|bits| usage_under_churn(&mut new(), (24 * mebibytes * MIB) >> bits, bits));
        if phases.iter().min() < Some(&least[0]) || churn.iter().min() < Some(&least[1]) {
            too_low.push(format!("{mebibytes} MiB: {phases:?}, {churn:?}"));
        }
    }
    assert!(too_low.is_empty(), "below the manual's figures: {too_low:#?}");
}

#[test]
fn the_index_returns_the_pages_of_deleted_keys() {
    let mut bench = Bench::new(Eviction::None, 16 * MIB, 1).with_addresses();
    let usage = usage_after(&mut bench, &[|_| 1, |_| 980]);
    assert!(usage[1] >= 90, "{usage:?}");
}

#[test]
fn flushed_and_expired_keys_make_room_before_the_background_gets_to_them() {
    let mut bench = Bench::new(Eviction::None, 4 * MIB, 1);
    let fitting = bench.fill("a", 3000);
    bench.shard.flush(Databases::ALL);
    let small = (0..).take_while(|number| bench.set_expiring(&format!("b{number}"), 200, 1));
    assert!(small.count() > 10 * fitting);
    bench.now = bench.now.after(Duration::from_secs(5));
    assert!(bench.fill("c", 3000) > fitting * 9 / 10);
    bench.shard.check_invariants();
}

#[test]
fn the_background_compacts_in_bounded_slices() {
    let mut bench = Bench::new(Eviction::None, 4 * MIB, 1);
    let count = bench.fill("", 100);
    (0..count).filter(|it| it % 10 != 0).for_each(|it| bench.delete(&it.to_string()));
    bench.now = bench.now.after(Duration::from_secs(1));
    let mut work = bench.shard.work();
    while bench.shard.maintain(bench.now, 64) {
        assert!(bench.shard.work() - work <= 64);
        work = bench.shard.work();
    }
    let gauges = bench.shard.gauges();
    assert!(gauges.pages_free > gauges.pages_max / 4, "{gauges:?}");
    assert!((0..count).step_by(10).all(|it| bench.has(&it.to_string())));
}

#[test]
fn blocks_of_large_collections_move() {
    let mut bench = Bench::new(Eviction::None, 16 * MIB, 1).with_addresses();
    let job = "j".repeat(400);
    while (0..8).all(|list| bench.call(&list.to_string(), KeyCommand::RPush, &[&job])) {}
    (1..8).for_each(|list| bench.delete(&list.to_string()));
    let before = bench.contents();
    bench.fill("string", 980);
    assert!(usage(&bench) >= 90, "{}", usage(&bench));
    assert!(bench.contents()["0"] == before["0"]);
    bench.shard.check_invariants();
}

#[test]
fn one_queue_can_change_the_size_of_its_elements() {
    let mut bench = Bench::new(Eviction::None, 16 * MIB, 1).with_addresses();
    let [kept, removed] = ["k", "r"].map(|letter| letter.repeat(490));
    let jobs = [[&*kept; 4], [&*removed; 4], [&*removed; 4]].concat();
    while bench.call("queue", KeyCommand::RPush, &jobs) {}
    assert!(bench.call("queue", KeyCommand::LRem, &["0", &removed]));
    bench.settle();
    let long = "l".repeat(16_000);
    while bench.call("queue", KeyCommand::RPush, &[&long]) {}
    assert!(usage(&bench) >= 85, "{}", usage(&bench));
}
