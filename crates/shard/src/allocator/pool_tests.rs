//! Tests of several shards that share one pool of pages.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use crate::{Eviction, Overdraft, Shard, ShardConfig};
use ringlane_memory::pool::PagePool;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::hash::HashSecret;
use ringlane_types::key::{Databases, Key};
use ringlane_types::request::{Delete, Get, Operation, Request, Response, Store};
use ringlane_types::time::{Deadline, Instant};

const MIB: u64 = 1 << 20;
const ELEMENT: [u8; 1000] = [b'e'; 1000];

/// Shards that take turns, as the cores of one thread do.
struct Node {
    shards: Vec<Shard>,
    pool: Arc<PagePool>,
    is_woken: Arc<AtomicBool>,
    bytes: u64,
    now: Instant,
}

impl Node {
    fn new(cores: usize, bytes: u64, eviction: Eviction) -> Self {
        let memory_bytes = bytes / cores as u64;
        let config = ShardConfig { memory_bytes, item_bytes_max: (bytes / 2) as u32, eviction };
        let is_woken = Arc::<AtomicBool>::default();
        let flag = is_woken.clone();
        let pool = Arc::new(PagePool::new(cores, memory_bytes, move |_| flag.store(true, Relaxed)));
        let shard = |core: usize| {
            let mut shard = Shard::new(&config, HashSecret::of_seed(7), core as u32, cores as u32);
            shard.make_space_for(bytes);
            shard.join_pool(pool.clone(), core, &config);
            shard
        };
        let shards = (0..cores).map(shard).collect();
        Self { shards, pool, is_woken, bytes, now: Instant::from_millis(1_700_000_000_000) }
    }

    /// One turn of each shard. Returns whether any has more to do.
    fn turn(&mut self) -> bool {
        let turn = |shard: &mut Shard| {
            shard.maintain(self.now, 64) | shard.take_surplus().map(|it| it.fill(0xa5)).is_some()
        };
        let busy = self.shards.iter_mut().map(turn).filter(|has_more| *has_more).count();
        self.is_woken.swap(false, Relaxed) || busy > 0
    }

    /// Lets time pass without requests.
    fn idle(&mut self, seconds: u64) {
        for _ in 0..4 * seconds {
            self.now = self.now.after(Duration::from_millis(250));
            assert!((0..1_000_000).any(|_| !self.turn()), "the background work ends");
        }
        self.shards.iter().for_each(Shard::check_invariants);
        let borrowed: u32 = self.shards.iter().map(|it| it.items.slab().pages_max()).sum();
        assert_eq!(i64::from(borrowed) + self.pool.free(), self.pool.total());
    }

    /// Executes a request as a turn of its own. Returns whether it has succeeded.
    fn ask(&mut self, core: usize, key: &str, operation: Operation<'_>) -> bool {
        let (shard, key) = (&mut self.shards[core], key.as_bytes());
        let request = Request { key, hash: shard.hash_key(key), operation };
        let has_succeeded = match shard.execute(&request, self.now) {
            Response::Data(reply) => !reply.0.starts_with(b"-"),
            response => !matches!(response, Response::OutOfMemory | Response::Miss),
        };
        self.turn();
        assert!((0..1_000_000).any(|_| !self.pool.pauses_clients(self.now) || !self.turn()));
        has_succeeded
    }

    fn set(&mut self, core: usize, key: &str, bytes: usize) -> bool {
        self.ask(core, key, Operation::Store(Store::set(&vec![b'v'; bytes])))
    }

    fn has(&mut self, core: usize, key: &str) -> bool {
        self.ask(core, key, Operation::Get(Get::default()))
    }

    /// Stores strings of 1,200 bytes in all shards, for `percent` of the memory.
    fn fill(&mut self, percent: u64, deadline: Deadline) {
        for number in 0..(self.bytes * percent / 100 / 1200) as usize {
            let store = Store { deadline, ..Store::set(&[b'v'; 1200]) };
            self.ask(number % self.shards.len(), &number.to_string(), Operation::Store(store));
        }
    }

    /// Pushes to a list until it has `percent` of the memory, or is refused. Returns its percentage.
    fn push(&mut self, core: usize, percent: u64) -> u64 {
        let mut arguments = Vec::new();
        (0..16).for_each(|_| Arguments::push(&mut arguments, &ELEMENT));
        let call = Call::new(KeyCommand::RPush, Arguments(&arguments));
        let pushes = (0..self.bytes * percent / 100 / 16_000 + 1).take_while(|_| {
            self.now = self.now.after(Duration::from_millis(1));
            self.ask(core, "list", Operation::Call(call))
        });
        let pushed = 16 * pushes.count();
        let shard = &self.shards[core];
        let stock = shard.stock(b"list", shard.hash_key(b"list"), self.now);
        assert_eq!(stock.map(|(_, count)| count), Some(pushed), "no element is lost");
        pushed as u64 * 1000 * 100 / self.bytes
    }

    fn sum(&self, gauge: fn(&crate::Gauges) -> u64) -> u64 {
        self.shards.iter().map(|shard| gauge(&shard.gauges())).sum()
    }

    fn assert_within_limit(&mut self) {
        self.idle(1);
        assert!(self.sum(|it| it.slab_bytes + it.index_bytes) <= self.bytes);
        assert!(self.sum(|it| it.touched_bytes) <= self.bytes);
    }
}

#[test]
fn a_list_can_take_most_of_the_memory_and_leaves_it_to_another_shard() {
    let mut node = Node::new(4, 64 * MIB, Eviction::None);
    let percent = node.push(1, 100);
    assert!((85..100).contains(&percent), "{percent} %");
    node.assert_within_limit();
    assert!(node.ask(1, "list", Operation::Delete(Delete::default())));
    assert_eq!(node.push(2, 80), 80, "the pages of a deleted list count at once");
    node.assert_within_limit();
}

#[test]
fn a_growing_list_displaces_the_idle_keys_of_all_shards() {
    let far = Deadline::at(Instant::from_millis(1_700_009_000_000));
    for eviction in [Eviction::Adaptive, Eviction::Lru, Eviction::VolatileLru] {
        let mut node = Node::new(4, 32 * MIB, eviction);
        node.fill(110, far);
        node.idle(10);
        assert_eq!(node.push(1, 60), 60, "{eviction:?}");
        node.assert_within_limit();
        assert!(node.sum(|it| it.items) > 3000, "no more is evicted than the list needs");
    }
}

#[test]
fn values_of_any_size_displace_the_idle_keys_of_another_shard() {
    let deadline = Deadline::at(Instant::from_millis(1_700_009_000_000));
    for eviction in [Eviction::Adaptive, Eviction::VolatileLru] {
        for bytes in [700_000, 1_500_000, 3_000_000, 5_000_000] {
            let mut node = Node::new(2, 32 * MIB, eviction);
            for number in 0..9000 {
                let store = Store { deadline, ..Store::set(&[b'v'; 4000]) };
                node.ask(0, &number.to_string(), Operation::Store(store));
            }
            node.idle(10);
            let keys = Vec::from_iter((0..20_000_000 / bytes).map(|it| format!("long{it}")));
            for key in &keys {
                node.now = node.now.after(Duration::from_millis(20));
                assert!(node.set(1, key, bytes), "{eviction:?}: {bytes} bytes are refused");
                assert!((0..1_000_000).any(|_| !node.turn()));
            }
            let lost = keys.iter().filter(|key| !node.has(1, key)).count();
            assert_eq!(lost, 0, "{eviction:?}: values of {bytes} bytes");
            node.assert_within_limit();
        }
    }
}

#[test]
fn equally_used_shards_keep_equal_parts() {
    let mut node = Node::new(4, 32 * MIB, Eviction::Adaptive);
    for number in 0..100_000 {
        node.now = node.now.after(Duration::from_micros(1000));
        node.set(number % 4, &number.to_string(), 1200);
    }
    for shard in &node.shards {
        assert!((7 * MIB..9 * MIB).contains(&shard.gauges().slab_bytes), "{:?}", shard.gauges());
    }
}

#[test]
fn a_key_that_outgrows_the_memory_is_named() {
    let mut node = Node::new(2, 16 * MIB, Eviction::Lru);
    assert_eq!(node.push(0, 70), 70);
    node.idle(5);
    assert_eq!(node.shards[0].take_outgrown(), None);
    node.fill(50, Deadline::NEVER);
    let (key, bytes) = node.shards[0].take_outgrown().expect("the list was the coldest");
    assert!(key.bytes[..] == *b"list" && bytes as u64 > node.bytes / 2);
}

#[test]
fn a_lower_limit_binds_the_whole_node() {
    for (eviction, is_kept) in [(Eviction::Lru, false), (Eviction::None, true)] {
        let mut node = Node::new(4, 32 * MIB, eviction);
        node.fill(70, Deadline::NEVER);
        let items = node.sum(|it| it.items);
        node.bytes = 16 * MIB;
        node.shards.iter_mut().for_each(|shard| assert!(shard.set_memory_limit(4 * MIB)));
        node.idle(2);
        assert_eq!(
            (node.sum(|it| it.items) == items, node.set(0, "new", 100_000)),
            (is_kept, !is_kept)
        );
        if !is_kept {
            node.assert_within_limit();
        }
    }
}

#[test]
fn memory_goes_back_after_deletions_and_a_flush() {
    for eviction in [Eviction::Adaptive, Eviction::None] {
        let mut node = Node::new(2, 64 * MIB, eviction);
        node.fill(70, Deadline::NEVER);
        let (items, full) = (node.sum(|it| it.items), node.sum(|it| it.touched_bytes));
        for number in (0..items as usize).filter(|number| number % 20 > 1) {
            assert!(node.ask(
                number % 2,
                &number.to_string(),
                Operation::Delete(Delete::default())
            ));
        }
        node.idle(8);
        assert!((0..items as usize).step_by(20).all(|number| node.has(0, &number.to_string())));
        assert!(node.sum(|it| it.touched_bytes) < full / 6, "{eviction:?}");
        assert!(
            node.shards.iter().all(|it| (it.touched_bytes() as u64) < full / 6),
            "no hole stays"
        );
        node.shards.iter_mut().for_each(|shard| shard.flush(Databases::ALL));
        node.idle(8);
        assert!(node.sum(|it| it.touched_bytes) <= MIB / 2, "{eviction:?}");
    }
}

#[test]
fn long_values_displace_idle_short_ones() {
    for eviction in [Eviction::Adaptive, Eviction::Lru] {
        for bytes in [10_000, 100_000, 300_000] {
            let mut node = Node::new(2, 64 * MIB, eviction);
            node.fill(110, Deadline::NEVER);
            node.idle(2);
            let count = 24_000_000 / bytes;
            let hits = [(); 3].map(|()| {
                let is_hit = |number: &usize| {
                    let millis = |number: usize| (number * bytes / 100_000) as u64;
                    let passed = Duration::from_millis(millis(number + 1) - millis(*number));
                    node.now = node.now.after(passed);
                    let (core, key) = (number % 2, format!("page {number}"));
                    node.has(core, &key) || !node.set(core, &key, bytes)
                };
                (0..count).filter(is_hit).count()
            });
            assert!(
                100 * hits[1] >= 95 * count,
                "{eviction:?}, {bytes} bytes: {hits:?} of {count}"
            );
        }
    }
}

#[test]
fn the_only_key_in_use_stays_while_it_grows() {
    for eviction in [Eviction::Adaptive, Eviction::Lru] {
        let mut node = Node::new(2, 48 * MIB, eviction);
        for bytes in (200_000..1_000_000).step_by(2_000) {
            node.now = node.now.after(Duration::from_millis(1));
            node.set(bytes / 2_000 % 2, &format!("idle {bytes}"), bytes);
        }
        for bytes in (45..120_000).step_by(45) {
            node.now = node.now.after(Duration::from_millis(bytes as u64 % 8 / 7));
            assert!(
                node.set(0, "busy", bytes) && node.has(0, "busy"),
                "{eviction:?}, {bytes} bytes"
            );
        }
    }
}

#[test]
fn a_value_longer_than_a_share_is_stored_at_once_in_a_full_cache() {
    let far = Deadline::at(Instant::from_millis(1_700_009_000_000));
    for eviction in [Eviction::Adaptive, Eviction::VolatileLru] {
        let mut node = Node::new(8, 32 * MIB, eviction);
        node.fill(110, far);
        node.idle(1);
        assert!(node.set(3, "long", 12 << 20), "{eviction:?}");
        node.assert_within_limit();
        assert!(node.has(3, "long"), "{eviction:?}");
    }
}

#[test]
fn a_huge_list_in_use_outlives_keys_that_nobody_reads() {
    for eviction in [Eviction::Adaptive, Eviction::Lru] {
        let mut node = Node::new(4, 32 * MIB, eviction);
        node.push(0, 60);
        for number in 0..20_000 {
            node.now = node.now.after(Duration::from_millis(u64::from(number % 20 == 0)));
            node.set(number % 4, &number.to_string(), 100 + number * 37 % 3000);
            let length = Operation::Call(Call::new(KeyCommand::LLen, Arguments(b"")));
            assert!(number % 20 > 0 || node.ask(0, "list", length));
        }
        let shard = &node.shards[0];
        assert!(shard.stock(b"list", shard.hash_key(b"list"), node.now).is_some(), "{eviction:?}");
    }
}

#[test]
fn the_last_shard_to_load_gets_the_overdraft_of_all() {
    let mut node = Node::new(4, 32 * MIB, Eviction::None);
    node.push(0, 100);
    node.shards[1].allow_overdraft(Overdraft::Restore);
    let stored = (0..).take_while(|number| node.set(1, &number.to_string(), 10_000)).count();
    assert!((6 * MIB..10 * MIB).contains(&(stored as u64 * 10_000)), "{stored} values");
}

#[test]
fn strays_that_share_their_pages_all_move_to_another_shard_of_a_full_node() {
    let mut node = Node::new(2, 64 * MIB, Eviction::None);
    let keys = Vec::from_iter((0..18).map(|number| format!("list{number}")));
    let mut arguments = Vec::new();
    (0..4).for_each(|_| Arguments::push(&mut arguments, &ELEMENT));
    let push = Operation::Call(Call::new(KeyCommand::RPush, Arguments(&arguments)));
    while keys.iter().all(|key| node.ask(0, key, push)) {}
    node.shards[1].allow_overdraft(Overdraft::Restore);
    for key in &keys {
        let records = node.shards[0].take_stray(&Key::from(key.as_bytes()).into(), node.now);
        assert!(records.len() as u64 > 2 * MIB);
        assert_eq!(node.shards[1].replay_changes(&records, node.now), 0, "{key} is left out");
    }
}

#[test]
fn an_idle_node_evicts_nothing_for_the_free_pages_of_its_shards() {
    let mut node = Node::new(4, 32 * MIB, Eviction::Lru);
    node.fill(110, Deadline::NEVER);
    node.idle(5);
    let items = node.sum(|it| it.items);
    for _ in 0..5 {
        // The first shard becomes much warmer than the others.
        (0..30_000).step_by(4).for_each(|number| _ = node.has(0, &number.to_string()));
        node.idle(1);
    }
    assert_eq!(node.sum(|it| it.items), items);
}
