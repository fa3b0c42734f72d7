//! Tests that slab compaction does not disturb values that are being sent, snapshots, scans or warm
//! restarts.

use super::*;
use crate::{PersistentMemory, ScanCursor};
use ringlane_seeded::prelude::*;
use ringlane_types::key::Database;

const MEMORY_BYTES: u64 = 4 * MIB;

fn persistent(regions: [Vec<u8>; 2], is_inherited: bool, seed: u64) -> Bench {
    let mut bench = Bench::new(Eviction::None, MEMORY_BYTES, seed);
    let memory = PersistentMemory::new(regions.map(Into::into)).unwrap();
    bench.shard.move_into(memory, is_inherited, bench.now, |_| {}).unwrap();
    while bench.shard.verify() {}
    bench.shard.check_invariants();
    bench
}

/// A shard whose pages are all in use and about half empty.
fn fragmented(seed: u64) -> Bench {
    let regions = PersistentMemory::sizes(MEMORY_BYTES, 0, None).map(|bytes| vec![0; bytes]);
    let mut bench = persistent(regions, false, seed);
    while bench.write_anything() {}
    bench.contents().keys().step_by(2).for_each(|key| bench.delete(key));
    bench.shard.reset_counters();
    bench
}

/// Asks for memory of another size, and does a slice of background work.
fn add_pressure(bench: &mut Bench) {
    let number = bench.below(1 << 30);
    bench.set(&format!("pressure{number}"), 30_000 + number % 2);
    bench.now = bench.now.after(Duration::from_millis(20));
    bench.shard.maintain(bench.now, 16);
}

fn without_pressure(bench: &Bench) -> BTreeMap<String, Vec<Vec<u8>>> {
    bench.contents().into_iter().filter(|(key, _)| !key.starts_with("pressure")).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: cases(4, 64), max_shrink_iters: 0, ..ProptestConfig::default() })]

    #[test]
    fn a_running_snapshot_has_every_item(seed in any::<u64>()) {
        let mut bench = fragmented(seed);
        let (before, records) = (bench.contents(), bench.save(add_pressure));
        prop_assert!(bench.shard.counters().slabs_moved > 5);
        let loaded = Bench::new(Eviction::None, 16 * MIB, 1).load(&records);
        prop_assert!(without_pressure(&loaded) == before);
    }

    #[test]
    fn a_running_scan_lists_every_key_once(seed in any::<u64>()) {
        let mut bench = fragmented(seed);
        let (before, mut cursor, mut keys) = (bench.contents(), ScanCursor::default(), Vec::new());
        while bench.shard.scan(Database::FIRST, &mut cursor, 16, bench.now, |hit| {
            keys.push(String::from_utf8_lossy(hit.key).into_owned());
        }) {
            add_pressure(&mut bench);
        }
        prop_assert!(bench.shard.counters().slabs_moved > 5);
        keys.sort();
        prop_assert!(keys.iter().filter(|key| !key.starts_with("pressure")).eq(before.keys()));
    }

    #[test]
    fn pinned_items_stay_in_place(seed in any::<u64>()) {
        let (mut bench, mut pinned) = (fragmented(seed), Vec::new());
        let before = bench.contents();
        let long = before.keys().filter(|key| key.starts_with("long")).take(4);
        for key in long.chain(before.keys().step_by(200)) {
            if let Response::Hit(hit) = bench.execute(key, Operation::Get(Get::default())) {
                let item = hit.item.unwrap();
                pinned.push((item, hit.value.to_vec()));
                bench.shard.pin(item);
            }
        }
        (0..100).for_each(|_| add_pressure(&mut bench));
        bench.settle();
        prop_assert!(bench.shard.counters().slabs_moved > 5);
        for (item, value) in pinned {
            prop_assert!(bench.shard.items.pinned_value(item).to_vec() == value);
            bench.shard.unpin(item);
        }
        bench.shard.check_invariants();
        prop_assert!(without_pressure(&bench) == before);
    }

    #[test]
    fn a_crash_between_two_slices_loses_nothing(seed in any::<u64>()) {
        let mut bench = fragmented(seed);
        let (before, mut interrupted) = (bench.contents(), 0);
        for _ in 0..16 {
            (0..5).for_each(|_| add_pressure(&mut bench));
            interrupted += u32::from(bench.shard.allocator.is_draining());
            let metadata = bench.shard.items.restart_metadata().bytes().to_vec();
            let regions = [bench.shard.memory()[0..bench.shard.memory().len()].to_vec(), metadata];
            bench.shard = persistent(regions, true, seed).shard;
        }
        prop_assert!(interrupted > 0 && without_pressure(&bench) == before);
    }
}
