//! Compares the shard's hit ratios with those of exact LRU and GreedyDual-Size-Frequency caches
//! that have the same memory, for values of 50 B to 50 KB.

use super::exact::{Exact, Order};
use super::table::assert_documented;
use super::trace::Zipf;
use ringlane_shard::{Eviction, Shard, ShardConfig};
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::request::{Get, Operation, Request, Response, Store};
use ringlane_types::time::Instant;
use std::rc::Rc;

const KEYS: usize = 100_000;
const REQUESTS: usize = 1_000_000;
/// Header and index entry of an item, for the exact caches.
const OVERHEAD_BYTES: u64 = 24;

/// Each decade of sizes is as frequent as the others, independent of popularity.
fn value_bytes(key: u64) -> usize {
    // The upper four bits are the key's database.
    let draw = (KeyHash::of(&key.to_le_bytes(), &HashSecret::of_seed(77)).to_bits() << 4) >> 11;
    (50.0 * 1000f64.powf(draw as f64 / (1u64 << 53) as f64)) as usize
}

/// Hits in per cent of the second half of a trace.
fn ratio(trace: &[u64], mut read: impl FnMut(u64) -> bool) -> f64 {
    let hits = (0..REQUESTS).filter(|&at| read(trace[at]) && at >= REQUESTS / 2).count();
    hits as f64 * 200.0 / REQUESTS as f64
}

fn measure(eviction: Eviction, memory_bytes: u64, trace: &[u64], sizes: &[usize]) -> f64 {
    let config = ShardConfig { memory_bytes, eviction, ..ShardConfig::tiny() };
    let secret = HashSecret::of_seed(5);
    let mut shard = Shard::new(&config, Rc::new(secret.clone()), 0, 1);
    let value = vec![7; 50_000];
    let mut micros = 1_700_000_000_000_000u64;
    let ratio = ratio(trace, |key| {
        micros += 50;
        let now = Instant::from_millis(micros / 1000);
        let name = key.to_le_bytes();
        let mut ask = |operation| {
            let request = Request { key: &name, hash: KeyHash::of(&name, &secret), operation };
            matches!(shard.execute(&request, now), Response::Hit(_))
        };
        let hit = ask(Operation::Get(Get::default()));
        if !hit {
            ask(Operation::Store(Store::set(&value[..sizes[key as usize]])));
        }
        shard.maintain(now, 4);
        hit
    });
    shard.check_invariants();
    ratio
}

#[test]
fn adaptive_counts_bytes() {
    let rows = [(64, 0.99, 1.0), (64, 0.8, 1.0), (16, 0.99, 2.5)];
    let sizes: Vec<usize> = (0..KEYS as u64).map(value_bytes).collect();
    for &(mebibytes, skew, tolerance) in &rows[..ringlane_seeded::cases(1, rows.len())] {
        let mut zipf = Zipf::new(KEYS, skew, 99);
        let trace: &[u64] = &Vec::from_iter((0..REQUESTS).map(|_| zipf.draw() as u64));
        let memory_bytes = mebibytes << 20;
        let policies = [Eviction::Adaptive, Eviction::Lru, Eviction::S3Fifo];
        let [adaptive, lru, s3fifo] =
            policies.map(|policy| measure(policy, memory_bytes, trace, &sizes));
        let [gdsf, exact_lru] = [Order::Gdsf, Order::Lru].map(|order| {
            let mut exact = Exact::new(order, memory_bytes);
            ratio(trace, |key| exact.read(key, 8 + sizes[key as usize] as u64 + OVERHEAD_BYTES))
        });
        assert!(adaptive > gdsf - tolerance, "{adaptive:.2} is far from {gdsf:.2}");
        let label = format!("{mebibytes} MiB, Zipf {skew}");
        assert_documented(&label, &[adaptive, lru, s3fifo, gdsf, exact_lru]);
    }
}
