//! Unit tests of the shard's operations, one test per rule.
//!
//! Whole sequences of operations are compared with the model elsewhere.

use super::*;
use ringlane_types::call::{Arguments, Call, KeyCommand};
use ringlane_types::hash::HashSecret;
use ringlane_types::key::{Database, Databases, Key};
use ringlane_types::request::{
    Arithmetic, Delete, Get, Marks, Purpose, ReplyLimit, Store, StoreMode,
};
use ringlane_types::time::Deadline;
use std::rc::Rc;

const START: u64 = 1_700_000_000_000;

struct Bench {
    shard: Shard,
    secret: Rc<HashSecret>,
    now: Instant,
}

impl Bench {
    fn new() -> Self {
        Self::of(&ShardConfig::tiny(), HashSecret::of_seed(7))
    }

    fn of(config: &ShardConfig, secret: HashSecret) -> Self {
        let secret = Rc::new(secret);
        let shard = Shard::new(config, secret.clone(), 0, 1);
        Self { shard, secret, now: Instant::from_millis(START) }
    }

    fn run<'a>(&'a mut self, key: &str, operation: Operation<'_>) -> Response<'a> {
        let key = key.as_bytes();
        self.shard.check_invariants();
        let request = Request { key, hash: KeyHash::of(key, &self.secret), operation };
        self.shard.execute(&request, self.now)
    }

    fn set(&mut self, key: &str, value: &str) -> u64 {
        match self.run(key, Operation::Store(Store::set(value.as_bytes()))) {
            Response::Stored { cas, .. } => cas,
            other => panic!("{other:?}"),
        }
    }

    fn get(&mut self, key: &str) -> Option<String> {
        match self.run(key, Operation::Get(Get::default())) {
            Response::Hit(hit) => Some(String::from_utf8(hit.value.to_vec()).unwrap()),
            Response::Miss => None,
            other => panic!("{other:?}"),
        }
    }

    fn incr(&mut self, key: &str, delta: u64) -> Response<'_> {
        self.run(key, Operation::Arithmetic(Arithmetic::by(delta, false)))
    }
}

#[test]
fn a_stored_value_is_read_back() {
    let mut bench = Bench::new();
    bench.set("k", "value");
    assert_eq!(bench.get("k").as_deref(), Some("value"));
    bench.set("k", "other and longer value");
    assert_eq!(bench.get("k").as_deref(), Some("other and longer value"));
    assert_eq!(bench.get("l"), None);
}

#[test]
fn deadlines_hold_when_the_time_is_set_back() {
    let mut bench = Bench::new();
    let set = |bench: &mut Bench, key: &str, millis| {
        let deadline = Deadline::from_millis(millis);
        bench.run(key, Operation::Store(Store { deadline, ..Store::set(b"v") }));
    };
    // The last deadline no longer fits the code for milliseconds after the step.
    let kept = [("near", START + 5000), ("far", START + 2_147_480_000)];
    kept.iter().for_each(|(key, millis)| set(&mut bench, key, *millis));
    set(&mut bench, "expired", START + 10);
    bench.now = Instant::from_millis(START - 60_000);
    bench.shard.rewind(Instant::from_millis(START + 10), bench.now);
    assert_eq!(bench.get("expired"), None);
    set(&mut bench, "new", START - 59_000);
    for (key, millis) in [("new", START - 59_000), kept[0], kept[1]] {
        bench.now = Instant::from_millis(millis - 1);
        bench.shard.maintain(bench.now, 100);
        assert!(bench.get(key).is_some(), "{key}");
        bench.now = Instant::from_millis(millis);
        assert_eq!(bench.get(key), None, "{key}");
    }
}

#[test]
fn a_near_deadline_keeps_its_milliseconds_when_the_time_is_set_back_by_months() {
    let mut bench = Bench::new();
    let deadline = Deadline::from_millis(START + 5678);
    bench.run("k", Operation::Store(Store { deadline, ..Store::set(b"v") }));
    bench.shard.rewind(bench.now, Instant::from_millis(START - 90 * 86_400_000));
    bench.now = Instant::from_millis(START + 5677);
    bench.shard.maintain(bench.now, 100);
    assert!(bench.get("k").is_some());
    bench.now = Instant::from_millis(START + 5678);
    assert_eq!(bench.get("k"), None);
}

#[test]
fn every_value_length_survives() {
    let mut bench = Bench::new();
    for bytes in [0, 1, 100, 4095, 4096, 5000, 32_000, 32_768, 40_000, 65_000] {
        let value: String = (0..bytes).map(|i| (b'a' + (i % 23) as u8) as char).collect();
        bench.set("k", &value);
        assert_eq!(bench.get("k"), Some(value));
    }
}

#[test]
fn append_and_prepend_join_values_across_sizes() {
    let mut bench = Bench::new();
    bench.set("k", "m");
    let mut expected = String::from("m");
    for (round, bytes) in [1, 30, 500, 4000, 30_000, 20_000, 3].into_iter().enumerate() {
        let part = "x".repeat(bytes) + "y";
        let mode = if round % 2 == 0 { StoreMode::Append } else { StoreMode::Prepend };
        expected = if round % 2 == 0 { expected + &part } else { part.clone() + &expected };
        let store = Store { mode, ..Store::set(part.as_bytes()) };
        let length = expected.len() as u32;
        match bench.run("k", Operation::Store(store)) {
            Response::Stored { value_bytes, .. } => assert_eq!(value_bytes, length),
            other => panic!("{other:?}"),
        }
        assert_eq!(bench.get("k").as_ref(), Some(&expected));
    }
}

#[test]
fn what_copies_a_long_value_counts_as_work() {
    let memory_bytes = 16 << 20;
    let config = ShardConfig { memory_bytes, item_bytes_max: 1 << 20, eviction: Eviction::Lru };
    let mut bench = Bench::of(&config, HashSecret::of_seed(7));
    let work_of = |bench: &mut Bench, operation: Operation<'_>| {
        let before = bench.shard.work();
        bench.run("k", operation);
        bench.shard.work() - before
    };
    let prepend = || Operation::Store(Store { mode: StoreMode::Prepend, ..Store::set(b"x") });
    // A bit that stays as it is would be no change.
    let (off, on) = (Arguments(b"$1\r\n3\r\n$1\r\n0\r\n"), Arguments(b"$1\r\n3\r\n$1\r\n1\r\n"));
    let set_bit = |bit| Operation::Call(Call::new(KeyCommand::SetBit, bit));
    // The longest that is in one piece, so that all of it has to move.
    let value_bytes = bench.shard.items.slab().chunk_bytes_max() * 9 / 10;
    bench.set("k", &"v".repeat(value_bytes));
    let copied = work_of(&mut bench, prepend()) as usize;
    assert!(copied >= value_bytes / (4 << 10), "{copied} for {value_bytes} bytes");
    assert!(work_of(&mut bench, set_bit(off)) < 10);
    let item = match bench.run("k", Operation::Get(Get::default())) {
        Response::Hit(hit) => hit.item.expect("in this shard"),
        other => panic!("{other:?}"),
    };
    bench.shard.pin(item);
    let copied = work_of(&mut bench, set_bit(on)) as usize;
    assert!(copied >= value_bytes / 512, "{copied} for {value_bytes} bytes that are being sent");
    bench.shard.unpin(item);
}

#[test]
fn a_key_command_with_a_key_longer_than_a_chunk_stores_nothing() {
    use ringlane_types::call::{Arguments, Call, KeyCommand};
    let mut bench = Bench::new();
    let key = "k".repeat(bench.shard.items.slab().chunk_bytes_max());
    let call = Call::new(KeyCommand::SetRange, Arguments(b"$1\r\n0\r\n$1\r\nx\r\n"));
    bench.run(&key, Operation::Call(call));
    assert_eq!(bench.get(&key), None);
}

#[test]
fn a_number_is_as_long_as_its_digits() {
    let mut bench = Bench::new();
    bench.set("k", "10");
    match bench.run("k", Operation::Arithmetic(Arithmetic::by(1, true))) {
        Response::Number(number) => assert_eq!(number.value, 9),
        other => panic!("{other:?}"),
    }
    assert_eq!(bench.get("k").as_deref(), Some("9"));
    assert!(matches!(bench.incr("k", 991), Response::Number(n) if n.value == 1000));
    assert_eq!(bench.get("k").as_deref(), Some("1000"));
}

#[test]
fn a_gat_with_a_past_time_answers_once_more() {
    let mut bench = Bench::new();
    bench.set("k", "v");
    let get = Get { purpose: Purpose::Touch, touch: Some(Deadline::PAST), ..Get::default() };
    match bench.run("k", Operation::Get(get)) {
        Response::Hit(hit) => assert_eq!(hit.value.to_vec(), b"v"),
        other => panic!("{other:?}"),
    }
    assert_eq!(bench.get("k"), None);
}

#[test]
fn a_value_over_the_reply_limit_is_neither_read_nor_touched() {
    let mut bench = Bench::new();
    for value in ["0123456789".to_string(), "long".repeat(10_000)] {
        bench.set("k", &value);
        let touch = Some(Deadline::at(bench.now.after(std::time::Duration::from_secs(9))));
        let limited = |bytes| Get {
            reply_limit: ReplyLimit::of(bytes),
            touch,
            lease: true,
            vivify: None,
            ..Get::default()
        };
        let counted = bench.shard.counters().clone();
        match bench.run("k", Operation::Get(limited(value.len() - 1))) {
            Response::ReplyTooLarge { value_bytes, request: [] } => {
                assert_eq!(value_bytes as usize, value.len());
            }
            other => panic!("{other:?}"),
        }
        assert_eq!(format!("{:?}", bench.shard.counters()), format!("{counted:?}"));
        match bench.run("k", Operation::Get(limited(value.len()))) {
            Response::Hit(hit) => {
                assert_eq!(hit.value.len(), value.len());
                assert!(
                    !hit.marks.has(Marks::FETCHED) && hit.deadline_before.is_never(),
                    "the first to read"
                );
            }
            other => panic!("{other:?}"),
        }
    }
    let least = Get { reply_limit: ReplyLimit(0), ..Get::default() };
    assert!(matches!(bench.run("missing", Operation::Get(least)), Response::Miss));
}

#[test]
fn items_stored_right_after_a_flush_survive_it() {
    let mut bench = Bench::new();
    bench.set("old", "v");
    bench.shard.flush(Databases::ALL);
    bench.set("new", "v");
    assert_eq!(bench.get("old"), None);
    assert_eq!(bench.get("new").as_deref(), Some("v"));
    assert_eq!(bench.shard.counters().get_flushed, 1);
}

#[test]
fn many_flushes_while_items_are_being_sent_do_not_run_out_of_epochs() {
    let mut bench = Bench::new();
    let mut pinned = Vec::new();
    for round in 0..40 {
        let key = format!("sent {round}");
        bench.set(&key, "v");
        let Response::Hit(hit) = bench.run(&key, Operation::Get(Get::default())) else {
            panic!("it is there")
        };
        let item = hit.item.unwrap();
        bench.shard.pin(item);
        pinned.push(item);
        bench.shard.flush(Databases::ALL);
    }
    for item in pinned {
        assert_eq!(bench.shard.items.pinned_value(item).to_vec(), b"v");
        bench.shard.unpin(item);
    }
    while bench.shard.maintain(bench.now, 1000) {}
    bench.shard.check_invariants();
    assert_eq!(bench.shard.gauges().chunk_bytes, 0);
}

#[test]
fn deleting_twice_finds_nothing_the_second_time() {
    let mut bench = Bench::new();
    bench.set("k", "v");
    let delete = Operation::Delete(Delete::default());
    assert!(matches!(bench.run("k", delete), Response::Deleted));
    assert!(matches!(bench.run("k", delete), Response::NotFound));
}

#[test]
fn with_eviction_a_set_always_succeeds() {
    let mut bench = Bench::new();
    for round in 0..3000u32 {
        let bytes = [10, 200, 3000, 30_000, 65_000][round as usize * 7 % 5];
        let key = format!("key-{round}");
        let value = "v".repeat(bytes);
        bench.set(&key, &value);
        if round % 64 == 0 {
            assert_eq!(bench.get(&key), Some(value));
            bench.shard.maintain(bench.now, 100);
        }
        bench.now = bench.now.after(std::time::Duration::from_millis(3));
    }
    assert!(bench.shard.counters().evictions > 0);
    bench.shard.check_invariants();
}

#[test]
fn a_long_value_that_nobody_reads_makes_room_for_short_ones() {
    // Under `s3fifo`, items that are never read displace nothing.
    let displaces = |eviction: Eviction| eviction.evicts_any_key() && eviction != Eviction::S3Fifo;
    for (name, eviction) in Eviction::NAMES.into_iter().filter(|it| displaces(it.1)) {
        let config = ShardConfig { memory_bytes: 16 << 20, item_bytes_max: 8 << 20, eviction };
        let mut bench = Bench::of(&config, HashSecret::of_seed(7));
        bench.set("long", &"v".repeat(6 << 20));
        let is_there = |bench: &Bench| {
            let hash = KeyHash::of(b"long", &bench.secret);
            bench.shard.items.find_any(b"long", hash).is_some()
        };
        let value = "v".repeat(600);
        let mut stored = 0;
        while is_there(&bench) {
            assert!(stored < 10 * config.memory_bytes, "{name}: it stays for good");
            let key = stored.to_string();
            let hash = KeyHash::of(key.as_bytes(), &bench.secret);
            let operation = Operation::Store(Store::set(value.as_bytes()));
            let request = Request { key: key.as_bytes(), hash, operation };
            bench.shard.execute(&request, bench.now);
            stored += 600;
            bench.now = bench.now.after(std::time::Duration::from_millis(1));
        }
        assert!(stored > 4 << 20, "{name}: there was room");
        bench.shard.check_invariants();
    }
}

/// Under this secret keys of seven bytes that begin with the same four have one hash.
fn colliding() -> HashSecret {
    HashSecret::drawn(|| 0)
}

#[test]
fn keys_of_one_hash_take_each_others_places_in_a_chain_of_bounded_length() {
    let mut bench = Bench::of(&ShardConfig::tiny(), colliding());
    for i in 0..500 {
        bench.now = bench.now.after(std::time::Duration::from_millis(100));
        bench.set(&format!("key:{i:03}"), "v");
        assert_eq!(bench.get(&format!("key:{i:03}")).as_deref(), Some("v"));
        assert_eq!(
            bench.get("key:000").as_deref(),
            Some("v"),
            "what is read stays, after {i} others"
        );
    }
    assert_eq!((bench.shard.gauges().items, bench.shard.counters().chain_evictions), (80, 420));
    assert!((1..=420).all(|i| bench.get(&format!("key:{i:03}")).is_none()), "the oldest have gone");
    // Keys of other chains lose nothing, and nothing is evicted but from full chains.
    for i in 0..500 {
        bench.set(&format!("a longer key {i}"), "v");
    }
    assert!((0..500).all(|i| bench.get(&format!("a longer key {i}")).is_some()));
    assert_eq!(bench.shard.counters().evictions, bench.shard.counters().chain_evictions);
}

#[test]
fn where_nothing_may_be_evicted_a_full_chain_refuses() {
    let config = ShardConfig { eviction: crate::Eviction::None, ..ShardConfig::tiny() };
    let mut bench = Bench::of(&config, colliding());
    for i in 0..80 {
        bench.set(&format!("key:{i:03}"), "v");
    }
    let store = Operation::Store(Store::set(b"v"));
    assert!(matches!(bench.run("key:080", store), Response::OutOfMemory));
    bench.set("another key, longer", "v");
    assert!(matches!(
        bench.run("key:007", Operation::Delete(Delete::default())),
        Response::Deleted
    ));
    bench.set("key:080", "v");
    assert_eq!(bench.shard.gauges().items, 81);
    // Expired items give way.
    let Operation::Store(mut brief) = store else { unreachable!() };
    brief.deadline = Deadline::at(bench.now.after(std::time::Duration::from_secs(1)));
    assert!(matches!(
        bench.run("key:008", Operation::Delete(Delete::default())),
        Response::Deleted
    ));
    assert!(matches!(bench.run("key:081", Operation::Store(brief)), Response::Stored { .. }));
    bench.now = bench.now.after(std::time::Duration::from_secs(5));
    bench.set("key:082", "v");
    assert_eq!(bench.shard.counters().chain_evictions, 1);
}

#[test]
fn loads_that_other_nodes_hand_out_do_not_hide_a_later_one() {
    let mut bench = Bench::new();
    bench.shard.back_keys(vec!["row:=through".parse().unwrap()]);
    let lease = Operation::Call(Call::new(KeyCommand::Lease, Arguments::default()));
    (0..1100).for_each(|number| _ = bench.run(&format!("row:{number}"), lease));
    bench.now = Instant::from_millis(START + 1);
    _ = bench.run("row:own", lease);
    let mut search = || bench.shard.has_urgent_work(bench.now, |key, _| key == b"row:own");
    assert_eq!([search(), search()], [false, true]);
}

#[test]
fn a_scan_of_a_small_database_skips_the_keys_of_a_large_one() {
    let config =
        ShardConfig { memory_bytes: 32 << 20, item_bytes_max: 1 << 20, eviction: Eviction::Lru };
    let Bench { mut shard, now, .. } = Bench::of(&config, HashSecret::of_seed(7));
    let [small, large] = [0, 1].map(|number| Database::new(number).unwrap());
    let run = |shard: &mut Shard, database, number: u32, operation| {
        let key = &number.to_be_bytes();
        let hash = shard.hash_key(Key { database, bytes: key });
        shard.execute(&Request { key, hash, operation }, now);
    };
    let store = Operation::Store(Store::set(b"v"));
    // The small database has been large. The index has fewer buckets than there are groups, and then more.
    (0..70_000).for_each(|number| run(&mut shard, small, number, store));
    (3..70_000).for_each(|it| run(&mut shard, small, it, Operation::Delete(Delete::default())));
    while shard.maintain(now, 1000) {}
    for others in [5000, 100_000] {
        (0..others).for_each(|number| run(&mut shard, large, number, store));
        let (mut found, mut cursor, mut steps) = (Vec::new(), Some(0), 0);
        while let Some(at) = cursor {
            cursor = shard.scan_keys(small, at, 10, now, |key, _| found.push(key.bytes[3]));
            steps += 1;
        }
        found.sort_unstable();
        assert_eq!(found, [0, 1, 2]);
        assert!(steps <= 20, "{steps} steps beside {others} keys");
        shard.check_invariants();
    }
}
