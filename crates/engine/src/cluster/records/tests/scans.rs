//! Tests scans of a store that changes during the scan.

use super::*;

#[test]
fn a_scan_shows_once_all_that_stays_while_the_store_grows_and_moves() {
    const STAY: u64 = 2000;
    const GO: u64 = 8000;
    let mut bench = Bench::of(&ShardConfig { memory_bytes: 16 << 20, ..ShardConfig::tiny() });
    for n in 0..STAY {
        let record = if n % 5 == 0 { Record::deleted(v(1)) } else { live(1, b"value") };
        bench.put(&format!("stays {n}"), &record);
        for n in n * GO / STAY..(n + 1) * GO / STAY {
            bench.put(&format!("goes {n}"), &live(1, b"value"));
        }
    }
    let (mut seen, mut cursor, mut calls) = (std::collections::HashMap::new(), Some(0), 0);
    while let Some(from) = cursor {
        let (now, mut shown) = (bench.now, 0);
        cursor = ShardRecords::new(&mut bench.shard).scan(from, 10, now, &mut |found| {
            *seen.entry(found.key.to_vec()).or_insert(0) += 1;
            shown += 1;
        });
        assert!(shown <= 60, "{shown} at once");
        calls += 1;
        assert!(calls < 20_000, "it comes to an end");
        // Splits buckets, reads old items, and frees memory so that pages can be moved.
        for n in 0..40 {
            let key = format!("goes {}", calls * 40 + n);
            ShardRecords::new(&mut bench.shard).forget(key.as_bytes().into(), v(1));
        }
        if calls < 200 {
            for n in 0..10 {
                bench.put(&format!("comes {calls} {n}"), &live(1, b"x"));
            }
        }
        if (20..150).contains(&calls) {
            bench.shard.reassign_page(-1, 0);
        }
        let read = format!("stays {}", calls * 17 % STAY);
        let (key, operation) = (read.as_bytes(), Operation::Get(Get::default()));
        let request = Request { key, hash: bench.shard.hash_key(key), operation };
        ShardRecords::new(&mut bench.shard).execute_local(&request, v(2), now);
        bench.shard.maintain(now, 20);
    }
    let counters = bench.shard.counters();
    assert!(counters.slabs_moved > 1 && counters.evictions == 0, "{counters:?}");
    for n in 0..STAY {
        let times = seen.get(format!("stays {n}").as_bytes());
        assert_eq!(times, Some(&1), "{n}");
    }
    bench.shard.check_invariants();
}

#[test]
fn a_cursor_that_nobody_was_given_ends_with_the_index() {
    let mut bench = Bench::new();
    bench.put("k", &live(1, b"value"));
    let many_buckets = u64::MAX >> 33 << 31;
    for cursor in [many_buckets, many_buckets | 12345, u64::MAX, u64::MAX >> 1, 1 << 40] {
        let (mut at, now, mut calls) = (Some(cursor), bench.now, 0);
        while let Some(from) = at {
            at = ShardRecords::new(&mut bench.shard).scan(from, 128, now, &mut |_| {});
            calls += 1;
            assert!(calls < 1000, "a peer's cursor {cursor:#x} keeps the core");
        }
    }
}

#[test]
fn a_scan_of_an_index_that_grows_manifold_shows_all_that_stays() {
    let mut bench = Bench::of(&ShardConfig { memory_bytes: 16 << 20, ..ShardConfig::tiny() });
    let stays = |n| format!("stays {n}");
    (0..100).for_each(|n| bench.put(&stays(n), &live(1, b"value")));
    let (mut seen, mut cursor, mut calls) = (std::collections::HashSet::new(), Some(0), 0);
    while let Some(from) = cursor {
        let now = bench.now;
        cursor = ShardRecords::new(&mut bench.shard).scan(from, 10, now, &mut |found| {
            seen.insert(found.key.to_vec());
        });
        calls += 1;
        if calls < 8 {
            (0..3000).for_each(|n| bench.put(&format!("comes {calls} {n}"), &live(1, b"x")));
        }
    }
    assert!((0..100).all(|n| seen.contains(stays(n).as_bytes())));
}
