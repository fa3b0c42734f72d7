use std::collections::HashMap;
use std::rc::Rc;
use std::time::Duration;

use super::*;
use crate::{Eviction, ShardConfig};
use ringlane_types::call::{Arguments, KeyCommand};
use ringlane_types::hash::HashSecret;
use ringlane_types::key::Databases;
use ringlane_types::request::{Delete, Get, Operation, Store};

struct Bench {
    shard: Shard,
    now: Instant,
    random: u64,
}

impl Bench {
    fn new(eviction: Eviction, memory_bytes: u64) -> Self {
        let config = ShardConfig { memory_bytes, item_bytes_max: 1 << 20, eviction };
        let shard = Shard::new(&config, Rc::new(HashSecret::of_seed(7)), 0, 1);
        Self { shard, now: Instant::from_millis(1_700_000_000_000), random: 1 }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(99);
        (self.random >> 33) % bound
    }

    fn ask(&mut self, key: &str, function: KeyCommand, arguments: &[&str]) -> String {
        let mut list = Vec::new();
        arguments.iter().for_each(|argument| Arguments::push(&mut list, argument.as_bytes()));
        let call = Call::new(function, Arguments(&list));
        self.execute(key, Operation::Call(call))
    }

    /// Asks with the latest ticket.
    fn read_on(&mut self, key: &str) -> String {
        let number = self.shard.observers.last_ticket();
        let ticket = ringlane_types::data::NextPart { number, holder: None }.arguments();
        self.execute(key, Operation::Call(Call::new(KeyCommand::ContinueReply, Arguments(&ticket))))
    }

    fn execute(&mut self, key: &str, operation: Operation<'_>) -> String {
        let hash = self.shard.hash_key(key.as_bytes());
        let request = Request { key: key.as_bytes(), hash, operation };
        match self.shard.execute(&request, self.now) {
            Response::Data(data) => String::from_utf8_lossy(data.0).trim().to_owned(),
            Response::Hit(hit) => format!("{} bytes", hit.value_bytes),
            other => format!("{other:?}"),
        }
    }
}

#[test]
fn a_collection_is_no_string_and_gives_way_to_one() {
    let mut bench = Bench::new(Eviction::Lru, 8 << 20);
    assert_eq!(bench.ask("a", KeyCommand::RPush, &["1", "2"]), ":2");
    assert_eq!(bench.execute("a", Operation::Get(Get::default())), "WrongType");
    assert_eq!(bench.ask("a", KeyCommand::SAdd, &["1"]), "WrongType");
    assert_eq!(bench.ask("a", KeyCommand::Object, &["TYPE"]), "+list");
    assert!(bench.execute("a", Operation::Store(Store::set(b"text"))).starts_with("Stored"));
    assert_eq!(bench.execute("a", Operation::Get(Get::default())), "4 bytes");
    assert_eq!(bench.ask("a", KeyCommand::RPush, &["1"]), "WrongType");
    assert_eq!(bench.execute("a", Operation::Delete(Delete::default())), "Deleted");
    assert_eq!(bench.ask("a", KeyCommand::RPush, &["1"]), ":1");
    assert_eq!(bench.ask("a", KeyCommand::LPop, &[]), "$1\r\n1");
    assert_eq!(bench.execute("a", Operation::Get(Get::INSPECT)), "Miss");
    bench.shard.check_invariants();
}

#[test]
fn those_who_wait_hear_of_many_changes_once() {
    let mut bench = Bench::new(Eviction::Lru, 8 << 20);
    for _ in 0..2 {
        let hash = bench.shard.hash_key(b"a");
        bench.shard.await_elements(hash, true);
        (0..3).for_each(|_| _ = bench.ask("a", KeyCommand::XAdd, &["1", "*", "field", "value"]));
        assert_eq!(std::iter::from_fn(|| bench.shard.take_filled()).count(), 1);
    }
}

#[test]
fn collections_of_all_sizes_live_beside_each_other_in_little_memory() {
    for eviction in [Eviction::Adaptive, Eviction::Lru, Eviction::None, Eviction::S3Fifo] {
        let mut bench = Bench::new(eviction, 6 << 20);
        let mut refused = 0;
        for round in 0..60_000u64 {
            let (which, member) = (bench.below(60), format!("member:{}", bench.below(20_000)));
            let key = format!("key:{}", which * which / 60);
            let reply = match bench.below(100) {
                0 => bench.execute(&key, Operation::Delete(Delete::default())),
                1 => {
                    bench.execute(&key, Operation::Store(Store::set(&vec![7; member.len() * 999])))
                }
                2 => {
                    let soon = Deadline::at(bench.now.after(Duration::from_millis(500)));
                    let get = Get { touch: Some(soon), ..Get::INSPECT };
                    bench.execute(&key, Operation::Get(get))
                }
                3..=9 => bench.ask(&key, KeyCommand::LPop, &["5"]),
                10..=19 => bench.ask(&key, KeyCommand::ZRem, &[&member]),
                20..=50 => bench.ask(&key, KeyCommand::ZAdd, &[&round.to_string(), &member]),
                51..=80 => {
                    bench.ask(&key, KeyCommand::HSet, &[&member, &"v".repeat(round as usize % 99)])
                }
                _ => bench.ask(&key, KeyCommand::RPush, &[&member]),
            };
            refused += u32::from(reply.contains("OOM") || reply == "OutOfMemory");
            bench.now = bench.now.after(Duration::from_millis(1));
            if round % 16 == 0 {
                bench.shard.maintain(bench.now, 64);
            }
            if round % 3000 == 0 {
                bench.shard.check_invariants();
            }
        }
        assert!(refused == 0 || eviction == Eviction::None, "{refused} refused by {eviction:?}");
        bench.shard.flush(Databases::ALL);
        while bench.shard.maintain(bench.now, 1000) {}
        bench.shard.check_invariants();
        assert_eq!(bench.shard.gauges().chunk_bytes, 0, "{eviction:?}");
    }
}

#[test]
fn a_large_collection_keeps_all_while_its_memory_moves() {
    let mut bench = Bench::new(Eviction::Lru, 16 << 20);
    let mut naive = HashMap::new();
    for round in 0..40_000u64 {
        let (field, value) = (format!("field:{}", bench.below(8000)), round.to_string());
        bench.ask("hash", KeyCommand::HSet, &[&field, &value]);
        naive.insert(field, value);
        // Others come and go in all sizes, and pages change hands.
        let other = format!("other:{}", bench.below(3000));
        let bytes = vec![1; bench.below(6000) as usize];
        bench.execute(&other, Operation::Store(Store::set(&bytes)));
        bench.ask("hash", KeyCommand::HLen, &[]);
        bench.shard.maintain(bench.now, 16);
        bench.now = bench.now.after(Duration::from_millis(5));
    }
    bench.shard.check_invariants();
    assert_eq!(bench.ask("hash", KeyCommand::HLen, &[]), format!(":{}", naive.len()));
    for (field, value) in naive {
        let reply = bench.ask("hash", KeyCommand::HGet, &[&field]);
        assert_eq!(reply, format!("${}\r\n{value}", value.len()));
    }
}

#[test]
fn a_full_shard_evicts_for_elements_of_any_length() {
    let mut bench = Bench::new(Eviction::Adaptive, 32 << 20);
    for number in 0..40_000 {
        bench.execute(&format!("string:{number}"), Operation::Store(Store::set(&[7; 1000])));
    }
    for bytes in (1000..bench.shard.items.slab().chunk_bytes_max() - 100).step_by(1000) {
        let reply = bench.ask(&format!("{bytes}"), KeyCommand::HSet, &["f", &"v".repeat(bytes)]);
        assert_eq!(reply, ":1", "{bytes} bytes");
    }
    bench.shard.check_invariants();
}

#[test]
fn any_command_may_find_no_memory_at_any_step() {
    use KeyCommand::*;
    for seed in 0..24 {
        let eviction = [Eviction::None, Eviction::Adaptive, Eviction::Lru][seed % 3];
        let mut bench = Bench::new(eviction, [2, 3, 5, 9][seed % 4] << 20);
        bench.random = seed as u64;
        for round in 0..5000 {
            let bits = 5 + bench.below(12);
            let (long, short) =
                ("v".repeat(bench.below(1 << bits) as usize), bench.below(300).to_string());
            let commands: [(KeyCommand, &[&str]); 16] = [
                (RPush, &[&*long; 9]),
                (LPush, &[&long]),
                (LSet, &[&short, &long]),
                (RPop, &["3"]),
                (LRange, &["-9", "-1"]),
                (HSet, &[&short, &long]),
                (HDel, &[&short]),
                (HRandField, &["-9"]),
                (HScan, &["0"]),
                (SAdd, &[&short, &long]),
                (SPop, &["2"]),
                (SPop, &[]),
                (ZAdd, &[&short, &long]),
                (ZIncrBy, &["7", &short]),
                (ZPopMax, &["2"]),
                (ZRevRange, &["0", "9"]),
            ];
            let (function, arguments) = commands[bench.below(16) as usize];
            let key = format!("{:?}{}", function.value_type(), bench.below(4));
            if bench.below(200) == 0 {
                bench.execute(&key, Operation::Store(Store::set(long.as_bytes())));
                bench.execute(&key, Operation::Delete(Delete::default()));
            }
            bench.ask(&key, function, arguments);
            if round % 250 == 0 {
                bench.shard.maintain(bench.now, 64);
                bench.shard.check_invariants();
            }
        }
        bench.shard.flush(Databases::ALL);
        while bench.shard.maintain(bench.now, 1000) {}
        assert_eq!(bench.shard.gauges().chunk_bytes, 0, "seed {seed}");
    }
}

#[test]
fn more_hashes_than_the_agenda_holds_are_swept_unless_they_are_locked() {
    let mut bench = Bench::new(Eviction::Lru, 8 << 20);
    for number in 0..500 {
        let (key, ttl) = (format!("hash {number}"), (1 + bench.below(900)).to_string());
        bench.ask(&key, KeyCommand::HSet, &["field", "value"]);
        bench.ask(&key, KeyCommand::HPExpire, &[&ttl, "FIELDS", "1", "field"]);
    }
    let locked = bench.shard.hash_key(b"hash 7");
    for (is_locked, left) in [(true, 1), (false, 0)] {
        for _ in 0..10 {
            bench.now = bench.now.after(Duration::from_millis(100));
            while bench.shard.sweep_fields(bench.now, |hash| is_locked && hash == locked, |_| false)
            {
            }
        }
        assert_eq!(bench.shard.gauges().items, left);
    }
    bench.shard.check_invariants();
}

#[test]
fn a_reading_keeps_a_removed_collection_until_its_client_has_stopped() {
    let mut bench = Bench::new(Eviction::Lru, 8 << 20);
    let (long, small) = ("v".repeat(300), "v".repeat(3000));
    bench.ask("list", KeyCommand::RPush, &[&*long; 4000]);
    bench.shard.lend_call(Continuation::in_parts());
    assert!(bench.ask("list", KeyCommand::LRange, &["0", "-1"]).starts_with('@'));
    assert_eq!(bench.execute("list", Operation::Delete(Delete::default())), "Deleted");
    for number in 0..6000 {
        bench.execute(&number.to_string(), Operation::Store(Store::set(small.as_bytes())));
        bench.shard.maintain(bench.now, 8);
    }
    bench.shard.check_invariants();
    assert!(bench.read_on("list").ends_with(&long));
    bench.shard.sweep_fields(bench.now.after(Duration::from_secs(60)), |_| false, |_| false);
    assert_eq!(bench.read_on("list"), "Miss");
    bench.shard.flush(Databases::ALL);
    while bench.shard.maintain(bench.now, 1000) {}
    assert_eq!(bench.shard.gauges().chunk_bytes, 0);
}

#[test]
fn a_copy_of_a_collection_gets_no_default_ttl() {
    let mut bench = Bench::new(Eviction::Lru, 8 << 20);
    bench.ask("a", KeyCommand::RPush, &["1"]);
    bench.shard.set_default_ttl(Some(Duration::from_secs(1)));
    let (hash, now) = (bench.shard.hash_key(b"a"), bench.now);
    let request = Request { key: b"a", hash, operation: Operation::Get(Get::INSPECT) };
    let call = Call::new(KeyCommand::CopyOut, Arguments(b""));
    let Response::Data(EncodedResp(copy)) = bench.shard.copy_out(&request, &call, now) else {
        panic!("a copy")
    };
    let copy = copy.to_vec();
    bench.shard.copy_in(&request, &Call::new(KeyCommand::RPush, Arguments(&copy)), now);
    bench.now = now.after(Duration::from_secs(9));
    assert_eq!(bench.ask("a", KeyCommand::LLen, &[]), ":1");
}

#[test]
fn without_memory_a_push_adds_nothing_and_elements_can_be_removed() {
    let mut bench = Bench::new(Eviction::None, 4 << 20);
    bench.ask("short", KeyCommand::RPush, &["an element of some length"; 20]);
    let (element, mut length) = ("e".repeat(1000), 0);
    while bench.ask("long", KeyCommand::RPush, &[&element[..]; 333]).starts_with(':') {
        length += 333;
    }
    assert!(bench.ask("long", KeyCommand::LPush, &[&element[..]; 333]).starts_with("-OOM"));
    assert_eq!(bench.ask("long", KeyCommand::LLen, &[]), format!(":{length}"));
    while bench.ask("long", KeyCommand::RPush, &[&element]).starts_with(':') {}
    (0..20).for_each(|_| assert!(bench.ask("short", KeyCommand::LPop, &[]).ends_with("length")));
}

#[test]
fn a_hash_that_is_read_all_the_time_outlives_those_that_nobody_reads() {
    let words: Vec<String> =
        (0..5000).flat_map(|field| [field.to_string(), "v".repeat(100)]).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let losses = [Eviction::Adaptive, Eviction::Lru, Eviction::S3Fifo].map(|eviction| {
        let (mut bench, mut made) = (Bench::new(eviction, 16 << 20), 0);
        for cold in 0..400 {
            if (0..20).any(|_| bench.ask("hot", KeyCommand::HLen, &[]) == ":0") {
                bench.ask("hot", KeyCommand::HSet, &words);
                made += 1;
                continue;
            }
            bench.now = bench.now.after(Duration::from_millis(10));
            bench.ask(&format!("cold{cold}"), KeyCommand::HSet, &words[..2000]);
            bench.shard.maintain(bench.now, 256);
        }
        made - 1
    });
    assert_eq!(losses, [0; 3]);
}

#[test]
fn a_command_begins_anew_if_its_collection_goes_between_two_slices() {
    let mut bench = Bench::new(Eviction::Lru, 8 << 20);
    bench.ask("list", KeyCommand::RPush, &["old"]);
    let mut unfinished = Continuation::sliced();
    // In slices the second time too, and then at once.
    for _ in 0..2 {
        bench.shard.lend_call(unfinished);
        bench.ask("list", KeyCommand::RPush, &["new"; 5000]);
        unfinished = bench.shard.take_unfinished_call().expect("it is long");
        bench.execute("list", Operation::Delete(Delete::default()));
    }
    bench.shard.lend_call(unfinished);
    assert_eq!(bench.ask("list", KeyCommand::RPush, &["new"; 5000]), ":5000");
    assert!(bench.shard.take_unfinished_call().is_none());
}

#[test]
fn a_push_in_slices_that_finds_no_memory_leaves_nothing() {
    let mut bench = Bench::new(Eviction::None, 1 << 20);
    let mut refused = 0;
    for number in 0..400 {
        let key = format!("list {number}");
        let elements = vec![&"element"[..number % 7]; 200 + 10 * number];
        let mut call = Some(Continuation::sliced());
        let mut reply = String::new();
        while let Some(unfinished) = call {
            bench.shard.lend_call(unfinished);
            reply = bench.ask(&key, KeyCommand::RPush, &elements);
            call = bench.shard.take_unfinished_call();
        }
        let is_refused = !reply.starts_with(':');
        refused += u32::from(is_refused);
        let length = if is_refused { ":0" } else { &reply };
        assert_eq!(bench.ask(&key, KeyCommand::LLen, &[]), length, "{key}: {reply}");
    }
    assert!(refused > 100, "{refused}");
}

#[test]
fn a_page_can_be_taken_from_a_collection_that_is_being_sent() {
    let mut bench = Bench::new(Eviction::Lru, 8 << 20);
    for _ in 0..20 {
        bench.ask("list", KeyCommand::RPush, &[&*"e".repeat(500); 100]);
    }
    bench.shard.lend_call(Continuation::in_parts());
    bench.ask("list", KeyCommand::LRange, &["0", "-1"]);
    assert!(bench.shard.observers.watches_blocks());
    assert!(
        bench.shard.changing(|shard| shard.allocator.take_page(bench.now, &mut keyspace!(shard)))
    );
    assert_eq!(bench.read_on("list"), "Miss");
    bench.shard.check_invariants();
}

#[test]
fn a_piece_of_a_copy_may_be_longer_than_an_answer() {
    let mut bench = Bench::new(Eviction::Lru, 128 << 20);
    bench.shard.items.set_item_bytes_max(128 << 10);
    let field = "f".repeat(120 << 10);
    assert_eq!(bench.ask("hash", KeyCommand::HSet, &[&field, "value"]), ":1");
    bench.ask("hash", KeyCommand::HExpire, &["100", "FIELDS", "1", &field]);
    assert_eq!(bench.ask("hash", KeyCommand::Dump, &["0"]).matches(&field).count(), 2);
}

#[test]
fn a_string_replaces_a_list_that_has_all_the_memory() {
    let (element, value) = ("e".repeat(1000), "v".repeat(3000));
    let fill = |bench: &mut Bench, count: usize| {
        let is_added = |number: &usize| {
            bench.ask("key", KeyCommand::RPush, &[&element]) == format!(":{}", number + 1)
        };
        (0..count).take_while(is_added).count()
    };
    let count = fill(&mut Bench::new(Eviction::Lru, 4 << 20), usize::MAX);
    let bench = &mut Bench::new(Eviction::Lru, 4 << 20);
    assert_eq!((fill(bench, count), bench.shard.items.slab().pages_free()), (count, 0));
    let store = Store { refusal_removes: false, ..Store::set(value.as_bytes()) };
    assert!(bench.execute("key", Operation::Store(store)).starts_with("Stored"));
    bench.shard.check_invariants();
}

#[test]
fn large_collections_are_evicted_in_the_order_of_the_policy() {
    let mut bench = Bench::new(Eviction::Lru, 8 << 20);
    let (element, count) = ("e".repeat(100), 1500);
    for key in 0..count {
        bench.ask(&key.to_string(), KeyCommand::RPush, &[element.as_str(); 100]);
        bench.now = bench.now.after(Duration::from_secs(1));
    }
    let inspect = Operation::Get(Get::INSPECT);
    let kept =
        Vec::from_iter((0..count).filter(|it| bench.execute(&it.to_string(), inspect) != "Miss"));
    // The sweep takes one of the oldest items of a class, not always the oldest.
    let overdue = kept.iter().filter(|key| **key < count - kept.len()).count();
    assert!(overdue * 10 < kept.len(), "{overdue} of {} should have gone first", kept.len());
}
