use std::collections::BTreeMap;

use super::*;
use crate::testing::Heap;
use ringlane_seeded::prelude::*;
use ringlane_types::call::Arguments;

mod bloom;
mod compactness;
mod groups;
mod insertion_order;
mod json;
mod long_elements;
mod name_index;
mod polygons;

/// A collection with memory of its own.
struct Bench {
    collection: Collection,
    memory: Heap,
    seed: u64,
    random: u64,
    /// That of the first attempt; slices follow if it pauses.
    pace: Pace,
    /// Slices of the last command.
    slices: u32,
    is_bounded: bool,
    is_replicated: bool,
    thresholds: Thresholds,
}

impl Bench {
    fn new(value_type: ValueType) -> Self {
        Self {
            collection: Collection::new(value_type),
            memory: Heap::default(),
            seed: 3,
            random: 1,
            pace: Pace::IfShort,
            slices: 0,
            is_bounded: false,
            is_replicated: false,
            thresholds: Thresholds::default(),
        }
    }

    /// Runs a command and returns its reply, with the items separated by spaces.
    fn ask(&mut self, function: KeyCommand, arguments: &str) -> String {
        let mut list = Vec::new();
        for argument in arguments.split(' ').filter(|argument| !argument.is_empty()) {
            Arguments::push(&mut list, argument.as_bytes());
        }
        self.ask_encoded(function, &list)
    }

    fn ask_encoded(&mut self, function: KeyCommand, list: &[u8]) -> String {
        let (mut reply, call) = (Vec::new(), Call::new(function, Arguments(list)));
        self.random += 1;
        let mut context = CollectionContext {
            pace: self.pace,
            seed: self.seed,
            scan_tag: 0,
            random: self.random,
            element_bytes_max: 100_000,
            reply_bytes_max: 1 << 20,
            is_bounded: self.is_bounded,
            is_replicated: self.is_replicated,
            sends_parts: false,
            now: Instant::default(),
            thresholds: self.thresholds,
        };
        let mut progress = SliceProgress::default();
        self.slices = 0;
        loop {
            run(&call, &mut self.collection, &mut self.memory, &context, &mut reply, &mut progress);
            if !progress.is_paused() {
                break;
            }
            if std::mem::replace(&mut context.pace, Pace::Sliced) == Pace::IfShort {
                progress = SliceProgress::default();
            }
            self.slices += 1;
        }
        let text = String::from_utf8_lossy(&reply).replace("\r\n", " ");
        let words = text.split(' ').filter(|word| !word.starts_with('$') && !word.is_empty());
        words.collect::<Vec<_>>().join(" ")
    }

    fn replies(&mut self, cases: &[(KeyCommand, &str, &str)]) {
        for (function, arguments, reply) in cases {
            assert_eq!(self.ask(*function, arguments), *reply, "{function:?} {arguments}");
        }
    }
}

#[test]
fn lists_answer_as_in_redis() {
    use KeyCommand::*;
    Bench::new(ValueType::List).replies(&[
        (LPushX, "a", ":0"),
        (LPop, "", "_"),
        (RPush, "a b c", ":3"),
        (LPush, "x y", ":5"),
        (LRange, "0 -1", "*5 y x a b c"),
        (LRange, "-2 1", "*0"),
        (LIndex, "-1", "c"),
        (LIndex, "5", "_"),
        (LSet, "1 X", "+OK"),
        (LSet, "9 X", "-ERR index out of range"),
        (LInsert, "BEFORE a new", ":6"),
        (LInsert, "after none new", ":-1"),
        (LPos, "a", ":3"),
        (LPos, "a RANK -1 COUNT 0", "*1 :3"),
        (RPush, "a a", ":8"),
        (LPos, "a COUNT 2", "*2 :3 :6"),
        (LRem, "-9223372036854775808 a", &format!("-{}", crate::command_context::OUT_OF_RANGE)),
        (LRem, "-2 a", ":2"),
        (LRange, "0 -1", "*6 y X new a b c"),
        (LTrim, "1 -2", "+OK"),
        (RPop, "2", "*2 b a"),
        (LPop, "-1", "-ERR value is out of range, must be positive"),
        (LPop, "9", "*2 X new"),
        (LLen, "", ":0"),
        (LSet, "0 a", "-ERR no such key"),
    ]);
}

#[test]
fn hashes_and_sets_answer_as_in_redis() {
    use KeyCommand::*;
    Bench::new(ValueType::Hash).replies(&[
        (HSet, "a 1 b 2", ":2"),
        (HSet, "a 1 b", "-ERR wrong number of arguments for 'hset' command"),
        (HSet, "a 3 c 4", ":1"),
        (HMSet, "a 5", "+OK"),
        (HSetNx, "a 7", ":0"),
        (HGetAll, "", "%3 a 5 b 2 c 4"),
        (HMGet, "a x c", "*3 5 _ 4"),
        (HIncrBy, "a -9", ":-4"),
        (HIncrByFloat, "new 0.1", "0.1"),
        (HIncrByFloat, "new 0.2", "0.3"),
        (HIncrBy, "new 1", "-ERR hash value is not an integer"),
        (HStrLen, "new", ":3"),
        (HKeys, "", "*4 a b c new"),
        (HVals, "", "*4 -4 2 4 0.3"),
        (HExists, "b", ":1"),
        (HDel, "b c x", ":2"),
        (HRandField, "5 WITHVALUES", "*2 *2 a -4 *2 new 0.3"),
        (HRandField, "4611686018427387904 WITHVALUES", "-ERR value is out of range"),
        (HRandField, "4611686018427387904", "*2 a new"),
        (HScan, "0 COUNT", "-ERR syntax error"),
        (HScan, "0 MATCH n*", "*2 0 *2 new 0.3"),
        (HScan, "0 NOVALUES", "*2 0 *2 a new"),
    ]);
    Bench::new(ValueType::Set).replies(&[
        (SRandMember, "", "_"),
        (SAdd, "a b a c", ":3"),
        (SIsMember, "a", ":1"),
        (SMIsMember, "a x", "*2 :1 :0"),
        (SMembers, "", "~3 a b c"),
        (SRem, "a x", ":1"),
        (SCard, "", ":2"),
        (SScan, "0", "*2 0 *2 b c"),
        (SPop, "7", "~2 b c"),
        (SPop, "", "_"),
    ]);
}

#[test]
fn sorted_sets_answer_as_in_redis() {
    use KeyCommand::*;
    Bench::new(ValueType::SortedSet).replies(&[
        (ZAdd, "1 a 2 b 3 c", ":3"),
        (ZAdd, "5 a 6 d", ":1"),
        (ZAdd, "CH 7 a 8 e", ":2"),
        (ZAdd, "NX XX 1 a", "-ERR XX and NX options at the same time are not compatible"),
        (ZAdd, "GT 1 a", ":0"),
        (ZAdd, "XX INCR 1.5 a", ",8.5"),
        (ZAdd, "NX INCR 1 a", "_"),
        (ZAdd, "x a", "-ERR value is not a valid float"),
        (ZRange, "0 -1", "*5 b c d e a"),
        (ZRange, "0 0 REV WITHSCORES", "*1 *2 a ,8.5"),
        (ZRange, "(2 +inf BYSCORE LIMIT 1 2", "*2 d e"),
        (ZRevRangeByScore, "6 2 LIMIT 0 2", "*2 d c"),
        (ZRangeByScore, "(6 (8", "*0"),
        (ZCount, "2 6", ":3"),
        (ZRank, "d", ":2"),
        (ZRevRank, "d WITHSCORE", "*2 :2 ,6"),
        (ZScore, "none", "_"),
        (ZMScore, "a none", "*2 ,8.5 _"),
        (ZIncrBy, "-inf b", ",-inf"),
        (ZPopMin, "", "*2 b ,-inf"),
        (ZPopMax, "2", "*2 *2 a ,8.5 *2 e ,8"),
        (ZRemRangeByScore, "-inf 3", ":1"),
        (ZRem, "d x", ":1"),
        (ZPopMin, "", "*0"),
        (ZAdd, "0 a 0 b 0 c 0 d", ":4"),
        (ZRangeByLex, "[b (d", "*2 b c"),
        (ZRevRangeByLex, "+ [c", "*2 d c"),
        (ZLexCount, "- +", ":4"),
        (ZRemRangeByLex, "- (c", ":2"),
        (ZRemRangeByRank, "0 0", ":1"),
        (ZScan, "0", "*2 0 *2 d 0"),
    ]);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases(64, 256)))]

    #[test]
    fn sorted_sets_of_any_size_agree_with_a_map(steps in prop::collection::vec(any::<(u8, u16, i8)>(), 1..1200)) {
        let mut bench = Bench::new(ValueType::SortedSet);
        let mut naive = BTreeMap::<String, i64>::new();
        for (kind, name, score) in steps {
            let (name, score) = (format!("member:{}", name % 500), i64::from(score % 20));
            match kind % 16 {
                0 => {
                    let is_there = naive.remove(&name).is_some();
                    prop_assert_eq!(bench.ask(KeyCommand::ZRem, &name), format!(":{}", i64::from(is_there)));
                }
                1 => {
                    let sum = naive.entry(name.clone()).or_default();
                    *sum += score;
                    let reply = bench.ask(KeyCommand::ZIncrBy, &format!("{score} {name}"));
                    prop_assert_eq!(reply, format!(",{sum}"));
                }
                2 if score == 7 => {
                    naive.retain(|_, other| *other != score);
                    bench.ask(KeyCommand::ZRemRangeByScore, "7 7");
                }
                _ => {
                    let is_new = naive.insert(name.clone(), score).is_none();
                    let reply = bench.ask(KeyCommand::ZAdd, &format!("{score} {name}"));
                    prop_assert_eq!(reply, format!(":{}", i64::from(is_new)));
                }
            }
        }
        let mut order: Vec<(i64, &String)> = naive.iter().map(|(name, score)| (*score, name)).collect();
        order.sort();
        let names: Vec<&str> = order.iter().map(|(_, name)| name.as_str()).collect();
        let list = [&[format!("*{}", names.len()).as_str()], &names[..]].concat().join(" ");
        prop_assert_eq!(bench.ask(KeyCommand::ZRange, "0 -1"), list);
        for (rank, (score, name)) in order.iter().enumerate() {
            prop_assert_eq!(bench.ask(KeyCommand::ZRank, &format!("{name} WITHSCORE")), format!("*2 :{rank} ,{score}"));
        }
        let set = &bench.collection;
        prop_assert!(set.count() <= 128 && !set.has_name_index() || set.scores.count() == set.count());
    }

    #[test]
    fn a_scan_shows_all_that_stay(added in 0usize..3000, seed in any::<u64>()) {
        let mut bench = Bench::new(ValueType::Set);
        for number in 0..2000 {
            bench.ask(KeyCommand::SAdd, &format!("stays:{number}"));
        }
        let (mut cursor, mut seen, mut step) = ("0".to_owned(), std::collections::HashSet::new(), 0);
        loop {
            let reply = bench.ask(KeyCommand::SScan, &format!("{cursor} COUNT 50"));
            let mut words = reply.split(' ').skip(1);
            cursor = words.next().expect("a cursor").to_owned();
            seen.extend(words.skip(1).filter(|word| word.starts_with("stays")).map(str::to_owned));
            if cursor == "0" {
                break;
            }
            for number in 0..added / 20 {
                let name = format!("{}:{number}", seed.wrapping_add(step));
                let function = if step % 3 == 2 { KeyCommand::SRem } else { KeyCommand::SAdd };
                bench.ask(function, &name);
            }
            step += 1;
        }
        prop_assert_eq!(seen.len(), 2000);
    }
}

/// A set of 600 members, which hashes them with this seed.
fn set_with_seed(seed: u64) -> Bench {
    let mut bench = Bench { seed, ..Bench::new(ValueType::Set) };
    bench.ask(KeyCommand::SAdd, &String::from_iter((0..600).map(|it| format!("member:{it:030} "))));
    bench
}

#[test]
fn a_scan_begins_again_on_a_node_that_hashes_differently() {
    let mut bench = set_with_seed(0);
    let first_page = bench.ask(KeyCommand::SScan, "0");
    for seed in 1..200 {
        let page = set_with_seed(seed).ask(KeyCommand::SScan, "0");
        let cursor: u64 = page.split(' ').nth(1).unwrap().parse().unwrap();
        assert!((1..1 << 53).contains(&cursor));
        assert!(bench.ask(KeyCommand::SScan, &cursor.to_string()) == first_page, "seed {seed}");
    }
}

#[test]
fn a_scan_shows_members_with_one_position_once_even_if_a_block_ends_between_them() {
    // Of 200,000 members, some pairs share their upper 32 bits. Each has a block to itself here.
    let mut names = Vec::from_iter((0..200_000).map(|it| format!("{it:06}")));
    let position = |name: &String| crate::sequence::hash(name.as_bytes(), 3) >> 16;
    names.sort_by_cached_key(position);
    let pairs = names.windows(2).filter(|pair| position(&pair[0]) == position(&pair[1]));
    let mut names = Vec::from_iter(pairs.flatten().chain(names.iter().step_by(10_000)).cloned());
    assert!(names.len() > 20);
    let mut bench = Bench::new(ValueType::Hash);
    names
        .iter()
        .for_each(|it| _ = bench.ask(KeyCommand::HSet, &format!("{it} {}", "v".repeat(20_000))));
    let (mut cursor, mut seen) = ("0".to_owned(), Vec::new());
    while seen.is_empty() || cursor != "0" {
        let reply = bench.ask(KeyCommand::HScan, &format!("{cursor} COUNT 1 NOVALUES"));
        cursor = reply.split(' ').nth(1).unwrap().to_owned();
        seen.extend(reply.split(' ').skip(3).map(str::to_owned));
    }
    [&mut names, &mut seen].into_iter().for_each(|it| it.sort());
    assert_eq!(seen, names);
}

#[test]
fn without_memory_a_sorted_set_stays_whole() {
    for capacity in 0..20 {
        let mut bench = Bench::new(ValueType::SortedSet);
        bench.memory.left = capacity;
        let mut kept = 0;
        for number in 0..3000 {
            let reply = bench.ask(KeyCommand::ZAdd, &format!("{} member:{number}", number % 7));
            kept += usize::from(reply == ":1");
        }
        let set = &bench.collection;
        assert!(set.count() == kept && kept > 50, "{kept} with {capacity} blocks");
        assert!(kept <= 128 && !set.has_name_index() || set.scores.count() == kept);
    }
}

#[test]
fn packed_forms_are_short_and_sound() {
    use KeyCommand::*;
    for (function, arguments, bytes) in [
        (RPush, "abc def ghi", 9),
        (RPush, "abc de", 9),
        (SAdd, "3 -1 2", 6),
        (SAdd, "3 70000", 8),
        (HSet, "a 12 b 34", 6),
        (HLoad, "a 1 a 123456", 14),
        (ZAdd, "1 abc 300 def", 10),
        (ZAdd, "1 abc 2 de", 9),
    ] {
        let (value_type, mut bench) = (function.value_type(), Bench::new(function.value_type()));
        bench.ask(function, arguments);
        let packed = bench.collection.packed(false).expect("it is small").to_vec();
        assert_eq!(packed.len() - 2, bytes, "{function:?} {arguments}");
        assert!(Collection::is_sound(value_type, &packed), "{function:?} {arguments}");
        assert!(!Collection::is_sound(value_type, &packed[..packed.len() - 1]));
    }
}

#[test]
fn hashed_and_ranked_blocks_are_well_filled() {
    let mut bench = Bench::new(ValueType::SortedSet);
    for number in 1..=12_000_u64 {
        bench.ask(KeyCommand::ZAdd, &format!("{} member:{number:09}", number * number % 100_003));
        let filled = || bench.collection.bytes() as f64 / bench.memory.used() as f64;
        assert!(number % 3000 != 0 || filled() > 0.72, "{} at {number}", filled());
    }
}

#[test]
fn hashed_blocks_of_long_members_are_well_filled() {
    let mut bench = Bench::new(ValueType::Set);
    for number in 0..20_000 {
        bench.ask(KeyCommand::SAdd, &format!("{number:0100}"));
    }
    let filled = bench.collection.bytes() as f64 / bench.memory.used() as f64;
    assert!(filled > 0.88, "{filled}");
}

#[test]
fn a_copy_is_the_same() {
    for count in [0, 5, 5000] {
        let mut bench = Bench::new(ValueType::SortedSet);
        for number in 0..count {
            bench.ask(KeyCommand::ZAdd, &format!("{} member:{number}", number % 50));
        }
        let mut copy = Vec::new();
        assert_eq!(bench.collection.copy_to(0, usize::MAX, &bench.memory, &mut copy), None);
        let all = bench.ask(KeyCommand::ZRange, "0 -1 WITHSCORES");
        let mut memory = Heap::default();
        let collection = Collection::from_copy(&copy, &mut memory).expect("room");
        let mut other = Bench { collection, memory, ..Bench::new(ValueType::SortedSet) };
        assert_eq!(other.ask(KeyCommand::ZRange, "0 -1 WITHSCORES"), all);
        assert_eq!(
            other.ask(KeyCommand::ZScore, "member:3"),
            bench.ask(KeyCommand::ZScore, "member:3")
        );
        let mut little = Heap::default();
        little.left = 3;
        assert_eq!(Collection::from_copy(&copy, &mut little).is_some(), count < 50);
        assert!(count < 50 || little.used() == 0);
    }
}

#[test]
fn samples_are_elements_as_often_as_asked() {
    let mut bench = Bench::new(ValueType::Hash);
    for number in 0..3000 {
        bench.ask(KeyCommand::HSet, &format!("field:{number} {number}"));
    }
    for (count, different) in [("2000", 2000), ("5", 5), ("5000", 3000), ("-4000", 1500), ("-3", 1)]
    {
        let reply = bench.ask(KeyCommand::HRandField, &format!("{count} WITHVALUES"));
        let words: Vec<&str> = reply.split(' ').skip(1).collect();
        let names: std::collections::HashSet<_> = words.chunks(3).map(|pair| pair[1]).collect();
        assert!(names.len() >= different, "{count}: {}", names.len());
        assert!(words.chunks(3).all(|pair| pair[1] == format!("field:{}", pair[2])));
    }
}

#[test]
fn what_would_take_long_or_answer_much_is_refused_and_changes_nothing() {
    use KeyCommand::*;
    let (long, too_long, fields) = ("v".repeat(90_000), "v".repeat(100_001), "1 ".repeat(20));
    let short: String = (0..150_000).map(|number| format!("{number} -{number} ")).collect();
    let long: String = (0..20).map(|number| format!("{number} {number}{long} ")).collect();
    let partly_too_long = format!("-7 new 8 {too_long}");
    let cases: [(_, _, &[_]); 7] = [
        (RPush, &short, &[(LPos, "no"), (LRem, "0 1"), (LInsert, "AFTER no x"), (LRange, "0 -1")]),
        (RPush, &long, &[(LPop, "99"), (RPop, "99"), (RPush, &partly_too_long)]),
        (SAdd, &short, &[(SPop, "20000"), (SRandMember, "-20000"), (SMembers, "")]),
        (SAdd, &long, &[(SPop, "99"), (SRandMember, "-999"), (SAdd, &partly_too_long)]),
        (HSet, &long, &[(HMGet, &fields), (HGetAll, ""), (HSet, &partly_too_long)]),
        (ZAdd, &short, &[(ZRemRangeByRank, "0 20000"), (ZPopMin, "20000"), (ZRange, "0 -1")]),
        (ZAdd, &long, &[(ZPopMax, "99"), (ZAdd, &partly_too_long)]),
    ];
    for (fill, elements, commands) in cases {
        let mut bench = Bench { is_bounded: true, ..Bench::new(fill.value_type()) };
        let count = bench.ask(fill, elements);
        for (function, arguments) in commands {
            let reply = bench.ask(*function, arguments);
            assert!(reply.starts_with("-ERR"), "{function:?} {arguments:.20}: {reply:.20}");
            assert_eq!(bench.ask(LLen, ""), count, "{function:?}");
        }
        assert!(fill == RPush || bench.ask(SScan, "0 COUNT 999999").starts_with("*2"), "{fill:?}");
    }
}

#[test]
fn a_long_command_does_in_slices_what_it_does_at_once() {
    use KeyCommand::*;
    let words = |word: fn(u32) -> String| (0..6000).map(word).collect::<Vec<_>>().join(" ");
    let (names, even) = (words(|n| format!("{n}")), words(|n| format!("{}", 2 * n)));
    let (few, pairs) = (words(|n| format!("{}", n % 7)), words(|n| format!("{} {n}", n % 4999)));
    let changed = format!("CH GT {}", words(|n| format!("{n} {}", 2 * n)));
    #[rustfmt::skip]
    let scripts: [&[(KeyCommand, &str)]; 4] = [
        &[(RPush, &few), (LPush, &names), (LPos, "3 RANK -2 COUNT 0"), (LPos, "3 RANK 500 MAXLEN 11000"),
          (LInsert, "AFTER 7 new"), (LRem, "-500 2"), (LRem, "0 5"), (RPop, "3000"), (LPop, "2500"), (LRange, "0 -1")],
        &[(SAdd, &names), (SRandMember, "-500"), (SPop, "256"), (SMIsMember, &even), (SRem, &even), (SMembers, ""),
          (SPop, "9999")],
        &[(HSet, &pairs), (HMGet, &even), (HRandField, "700 WITHVALUES"), (HDel, &even), (HGetAll, "")],
        &[(ZAdd, &pairs), (ZAdd, &changed), (ZMScore, &even), (ZPopMax, "2500"), (ZRemRangeByRank, "100 -3500"),
          (ZRevRange, "0 -1 WITHSCORES"), (ZRem, &even), (ZPopMin, "9999")],
    ];
    for script in scripts {
        let [mut whole, mut sliced] = [(); 2].map(|()| Bench::new(script[0].0.value_type()));
        whole.pace = Pace::Whole;
        for &(function, arguments) in script {
            let reply = whole.ask(function, arguments);
            assert!(
                sliced.ask(function, arguments) == reply && !reply.starts_with('-'),
                "{function:?}"
            );
            assert!(whole.slices == 0 && sliced.slices > 1, "{function:?} {arguments:.20}");
            assert_eq!(whole.collection.count(), sliced.collection.count());
        }
    }
}

#[test]
fn members_keep_their_order_among_scores_that_mostly_grow() {
    use KeyCommand::*;
    let set = &mut Bench::new(ValueType::SortedSet);
    (0..600).for_each(|number| _ = set.ask(ZAdd, &format!("{number} m{number}")));
    set.replies(&[
        (ZAdd, "599 a", ":1"),
        (ZRank, "a", ":599"),
        (ZPopMax, "3", "*3 *2 m599 ,599 *2 a ,599 *2 m598 ,598"),
        (ZAdd, "597.5 b 597.25 c 700 m0 650 d", ":3"),
        (ZRange, "-5 -1", "*5 m597 c b d m0"),
        (ZCount, "701 +inf", ":0"),
        (ZCount, "-inf 701", ":601"),
    ]);
}
