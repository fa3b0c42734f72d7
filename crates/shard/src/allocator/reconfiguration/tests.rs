use std::collections::HashSet;
use std::rc::Rc;
use std::time::Duration;

use crate::{Eviction, LfuConfig, Shard, ShardConfig};
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::hash::{HashSecret, KeyHash};
use ringlane_types::request::{Get, Operation, Request, Response, Store};
use ringlane_types::time::{Deadline, Instant};

const MIB: u64 = 1 << 20;

struct Bench {
    shard: Shard,
    secret: Rc<HashSecret>,
    now: Instant,
}

impl Bench {
    fn new(eviction: Eviction, memory_bytes: u64) -> Self {
        let secret = Rc::new(HashSecret::of_seed(3));
        let config = ShardConfig { memory_bytes, item_bytes_max: 64 << 10, eviction };
        let mut shard = Shard::new(&config, secret.clone(), 0, 1);
        shard.make_space_for(32 * MIB);
        Self { shard, secret, now: Instant::from_millis(1_700_000_000_000) }
    }

    fn ask<T>(&mut self, number: u32, operation: Operation<'_>, look: fn(Response<'_>) -> T) -> T {
        self.now = self.now.after(Duration::from_millis(1));
        let key = &number.to_le_bytes();
        let request = Request { key, hash: KeyHash::of(key, &self.secret), operation };
        look(self.shard.execute(&request, self.now))
    }

    /// Stores the key, repeated to this length.
    fn set(&mut self, number: u32, bytes: usize) -> bool {
        let value = number.to_le_bytes().repeat(bytes / 4);
        let store = Operation::Store(Store::set(&value));
        self.ask(number, store, |reply| matches!(reply, Response::Stored { .. }))
    }

    fn has(&mut self, number: u32) -> bool {
        self.ask(number, Operation::Get(Get::default()), |reply| {
            let Response::Hit(hit) = reply else { return false };
            assert!(hit.value.to_vec().chunks(4).all(|part| part == hit.key), "a damaged value");
            true
        })
    }

    /// Simulates one turn of the shard's owner, which returns surplus memory to the kernel. Returns
    /// whether work remains.
    fn turn(&mut self) -> bool {
        let before = self.shard.gauges().items;
        let more = self.shard.maintain(self.now, 64);
        assert!(before - self.shard.gauges().items <= 128, "a turn is short");
        self.shard.take_surplus().map(|memory| memory.fill(0xa5)).is_some() || more
    }

    fn settle(&mut self) {
        for _ in 0..3 {
            while self.turn() {}
            self.now = self.now.after(Duration::from_secs(1));
        }
        self.shard.check_invariants();
        assert!(self.shard.allocator.reconfiguration.is_none(), "nothing is left to do");
    }
}

#[test]
fn memory_rises_above_what_it_began_with_as_far_as_there_is_room() {
    let mut bench = Bench::new(Eviction::None, 2 * MIB);
    let fitting = (0..).take_while(|&number| bench.set(number, 1000)).count() as u32;
    assert!(!bench.shard.set_memory_limit(33 * MIB));
    assert!(bench.shard.set_memory_limit(8 * MIB));
    let more = (fitting..).take_while(|&number| bench.set(number, 1000)).count() as u32;
    assert!((3 * fitting..4 * fitting).contains(&more), "{fitting} and {more}");
    assert!((0..fitting + more).all(|number| bench.has(number)));
}

#[test]
fn a_lower_limit_keeps_what_is_used_wherever_it_lies_and_frees_the_end_of_the_memory() {
    let mut bench = Bench::new(Eviction::Lru, 16 * MIB);
    (0..11_000).for_each(|number| assert!(bench.set(number, 1000)));
    (20_000..30_000).for_each(|number| assert!(bench.set(number, 100)));
    bench.now = bench.now.after(Duration::from_secs(600));
    assert!((20_000..30_000).all(|number| bench.has(number)));
    assert!(bench.shard.set_memory_limit(4 * MIB));
    bench.settle();
    assert!(bench.shard.touched_bytes() <= bench.shard.allowed_bytes());
    assert!((20_000..30_000).all(|number| bench.has(number)));
    assert!((0..11_000).filter(|&number| bench.has(number)).count() > 1500);
}

#[test]
fn the_index_shrinks_under_stores_and_a_scan_meets_each_item_that_stays_once() {
    let mut bench = Bench::new(Eviction::Lru, 8 * MIB);
    (0..140_000).for_each(|number| assert!(bench.set(number, 8)));
    let index_bytes = bench.shard.gauges().index_bytes;
    let (mut met, mut cursor) = (HashSet::new(), Some(0));
    let mut scan = |bench: &Bench| {
        cursor = cursor.and_then(|cursor| {
            bench.shard.scan_records(cursor, 4, bench.now, |key, _| {
                assert!(met.insert(u32::from_le_bytes(key.bytes.try_into().expect("a number"))));
            })
        });
        cursor.is_some()
    };
    scan(&bench);
    assert!(bench.shard.set_memory_limit(MIB));
    for number in 200_000..203_000 {
        let before = bench.shard.gauges().items;
        // One of them needs a page for a new class.
        assert!(bench.set(number, if number == 200_100 { 5000 } else { 8 }));
        assert!(before < bench.shard.gauges().items + 4000, "a store empties two pages at most");
        bench.turn();
        assert!(scan(&bench));
    }
    bench.settle();
    while scan(&bench) {}
    assert!(bench.shard.touched_bytes() <= bench.shard.allowed_bytes());
    assert!(bench.shard.gauges().index_bytes <= index_bytes / 4);
    let stayed: Vec<_> = (0..140_000).filter(|&number| bench.has(number)).collect();
    assert!(stayed.len() > 8000 && stayed.iter().all(|number| met.contains(number)));
}

#[test]
fn without_eviction_a_lower_limit_loses_nothing() {
    let mut bench = Bench::new(Eviction::None, 4 * MIB);
    (0..3000).for_each(|number| assert!(bench.set(number, 1000)));
    assert!(bench.shard.set_memory_limit(MIB));
    assert!((0..1000).any(|_| !bench.turn()), "it does not try forever");
    assert!((0..3000).all(|number| bench.has(number)) && !bench.set(5000, 4000));
    bench.shard.set_eviction(Eviction::Lru, LfuConfig::default());
    bench.settle();
    assert!(bench.shard.touched_bytes() <= bench.shard.allowed_bytes());
}

#[test]
fn the_number_of_items_is_kept_and_reached() {
    for (name, eviction) in Eviction::NAMES {
        let mut bench = Bench::new(eviction, 4 * MIB);
        bench.shard.set_items_max(Some(3000));
        let stored = (0..4000).filter(|&number| bench.set(number, 8 << (number % 3))).count();
        assert_eq!(stored, if eviction.evicts_any_key() { 4000 } else { 3000 }, "{name}");
        let kept = (0..4000).find(|&number| bench.has(number)).expect("an item");
        assert!(bench.set(kept, 200), "{name}: a replacement is no further item");
        assert_eq!(bench.shard.gauges().items, 3000, "{name}");
        bench.shard.set_items_max(Some(10));
        bench.settle();
        let left = if eviction.evicts_any_key() { 10 } else { 3000 };
        assert_eq!(bench.shard.gauges().items, left, "{name}");
    }
}

#[test]
fn what_cannot_create_an_item_needs_no_room_for_one() {
    for (name, eviction) in Eviction::NAMES {
        let mut bench = Bench::new(eviction, MIB);
        bench.shard.set_items_max(Some(1));
        assert!(bench.set(0, 8));
        for function in
            [KeyCommand::Expire, KeyCommand::Persist, KeyCommand::GetDel, KeyCommand::DelIfEq]
        {
            let call = Operation::Call(Call::new(function, Arguments(b"$1\r\n1\r\n")));
            let is_refused = bench.ask(1, call, |reply| matches!(reply, Response::OutOfMemory));
            assert!(!is_refused && bench.has(0), "{name}: {function:?}");
        }
    }
}

#[test]
fn every_policy_takes_over_from_every_other() {
    for (from, first) in Eviction::NAMES {
        for (to, second) in Eviction::NAMES {
            let mut bench = Bench::new(first, MIB);
            (0..1000).for_each(|number| _ = bench.set(number, 1000));
            bench.shard.set_eviction(second, LfuConfig::default());
            bench.settle();
            // These items were stored without a TTL block.
            let touch = Some(Deadline::at(bench.now.after(Duration::from_secs(3600))));
            for number in 0..20 {
                bench.ask(number, Operation::Get(Get { touch, ..Get::default() }), |_| ());
            }
            let stored = (1000..5000).filter(|&it| bench.set(it, 1000) && bench.has(it)).count();
            let old = (20..1000).filter(|&number| bench.has(number)).count();
            if second.evicts_any_key() {
                assert!(stored == 4000 && old < 150, "{from} to {to}: {stored}, {old}");
            } else {
                assert!(stored < 200 && old > 600, "{from} to {to}: {stored}, {old}");
            }
            bench.shard.check_invariants();
        }
    }
}
