//! Tests multi-key commands on a real shard against a model of in-memory maps. A small memory limit
//! for each command forces the code paths of large collections.

mod bench;
mod stream_removal;

use std::collections::BTreeMap;

use bench::Bench;
use ringlane_seeded::prelude::*;
use ringlane_seeded::sample::select;
use ringlane_shard::Eviction;
use ringlane_types::call::KeyCommand::{self, *};
use ringlane_types::program::ProgramKind::{self, *};

type Scores = BTreeMap<String, i64>;

fn bench() -> Bench {
    Bench::new(32 << 20, Eviction::Lru)
}

fn fill(bench: &mut Bench, function: KeyCommand, key: &str, words: impl Iterator<Item = String>) {
    for some in words.collect::<Vec<_>>().chunks(100) {
        assert!(bench.call(function, key, &some.join(" "))[0].parse::<u32>().is_ok());
    }
}

fn numbers(range: std::ops::Range<u32>) -> impl Iterator<Item = String> {
    range.map(|number| number.to_string())
}

/// Members and scores as ZRANGE returns them.
fn ranked(scores: Scores) -> Vec<String> {
    let mut all: Vec<_> = scores.into_iter().map(|(name, score)| (score, name)).collect();
    all.sort();
    all.into_iter().flat_map(|(score, name)| [name, score.to_string()]).collect()
}

fn combined(kind: ProgramKind, aggregate: &str, sources: &[(&Scores, i64)]) -> Scores {
    let mut result = Scores::new();
    for name in sources.iter().flat_map(|(scores, _)| scores.keys()) {
        let found = || sources.iter().filter_map(|(it, weight)| Some(it.get(name)? * weight));
        let is_in = match kind {
            ZInter => found().count() == sources.len(),
            ZDiff => found().count() == 1 && sources[0].0.contains_key(name),
            _ => true,
        };
        let score = match aggregate {
            "MIN" => found().min(),
            "MAX" => found().max(),
            _ => Some(found().sum()),
        };
        result.extend(score.filter(|_| is_in).map(|score| (name.clone(), score)));
    }
    result
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn sets_are_combined_as_maps_are(
        contents in prop::array::uniform3(prop::collection::btree_map("[a-z]{1,2}", 1..9i64, 0..400)),
        chosen in prop::collection::vec((0..3usize, 1..4i64), 1..4),
        (kind, stored) in select(&[(ZInter, ZInterStore), (ZUnion, ZUnionStore), (ZDiff, ZDiffStore)]),
        aggregate in select(&["SUM", "MIN", "MAX"]),
        target in 0..4,
        capacity_max in select(&[8usize << 10, 8 << 20]),
    ) {
        let (mut bench, mut contents) = (bench(), contents);
        contents[0].values_mut().for_each(|score| *score = 1);
        fill(&mut bench, SAdd, "k0", contents[0].keys().cloned());
        for (key, scores) in [("k1", &contents[1]), ("k2", &contents[2])] {
            fill(&mut bench, ZAdd, key, scores.iter().map(|(name, score)| format!("{score} {name}")));
        }
        let weight = |weight: i64| if kind == ZDiff { 1 } else { weight };
        let sources: Vec<_> = chosen.iter().map(|it| (&contents[it.0], weight(it.1))).collect();
        let mut words = chosen.len().to_string();
        words.extend(chosen.iter().map(|it| format!(" k{}", it.0)));
        if kind != ZDiff {
            words += &format!(" AGGREGATE {aggregate} WEIGHTS");
            words.extend(chosen.iter().map(|it| format!(" {}", it.1)));
        }
        let expected = ranked(combined(kind, aggregate, &sources));
        prop_assert_eq!(&bench.run(kind, &format!("{words} WITHSCORES")), &expected);

        bench.capacity.1 = capacity_max;
        let others = (0..3).filter(|at| *at != target && !contents[*at as usize].is_empty()).count();
        let count = bench.run(stored, &format!("k{target} {words}"));
        prop_assert_eq!(count, [(expected.len() / 2).to_string()]);
        prop_assert_eq!(&bench.call(ZRange, &format!("k{target}"), "0 -1 WITHSCORES"), &expected);
        prop_assert_eq!(bench.item_count() as usize, others + usize::from(!expected.is_empty()));
        bench.shard.check_invariants();
    }

    #[test]
    fn large_sets_are_stored_whatever_their_order(
        ranges in prop::collection::vec((0..1500u32, 0..2500u32), 1..6),
        (kind, stored) in select(&[(ZInter, SInterStore), (ZUnion, SUnionStore), (ZDiff, SDiffStore)]),
        width in select(&[1usize, 40, 700]),
        target in select(&["k0", "t"]),
        capacity_max in select(&[8usize << 10, 8 << 20]),
        has_other_seed: bool,
    ) {
        let mut bench = bench();
        let mut contents = Vec::new();
        for (at, (first, count)) in ranges.iter().enumerate() {
            let count = if width > 100 { count / 4 } else { *count };
            let names = (*first..first + count).map(|it| format!("{it:0width$}"));
            fill(&mut bench, SAdd, &format!("k{at}"), names.clone());
            contents.push(Scores::from_iter(names.map(|name| (name, 1))));
        }
        let sources = Vec::from_iter(contents.iter().map(|it| (it, 1)));
        let expected = Vec::from_iter(combined(kind, "SUM", &sources).into_keys());
        bench.capacity.1 = capacity_max;
        bench.member_seed += u64::from(has_other_seed);
        let keys = String::from_iter((0..ranges.len()).map(|at| format!(" k{at}")));
        prop_assert_eq!(bench.run(stored, &format!("{target}{keys}")), [expected.len().to_string()]);
        prop_assert_eq!(bench.call(SCard, target, ""), [expected.len().to_string()]);
        for some in expected.chunks(100) {
            prop_assert_eq!(bench.call(SMIsMember, target, &some.join(" ")), vec!["1"; some.len()]);
        }
        bench.shard.check_invariants();
    }

    #[test]
    fn lists_are_sorted_as_vectors_are(
        mut list in prop::collection::vec(0..200u32, 0..400),
        (by, is_descending, gets) in any::<(bool, bool, bool)>(),
        (offset, count) in (-1..100i64, -1..400i64),
        target in select(&["list", "other"]),
        capacity_max in select(&[8usize << 10, 8 << 20]),
    ) {
        let mut bench = bench();
        fill(&mut bench, RPush, "list", list.iter().map(u32::to_string));
        let weight = |number: u32| if by && number < 150 { number * 7 % 10 } else { 0 };
        for number in 0..150 {
            bench.call(HSet, &format!("h{number}"), &format!("w {} v v{number}", weight(number)));
        }
        list.sort_by_key(|number| (weight(*number), if by { number.to_string() } else { format!("{number:03}") }));
        if is_descending {
            list.reverse();
        }
        let part = list.iter().skip(offset.max(0) as usize).take(count as usize);
        let value = |number: &u32| if *number < 150 { format!("v{number}") } else { "nil".into() };
        let row = |number: &u32| [number.to_string(), value(number)].into_iter().take(1 + usize::from(gets));
        let expected: Vec<_> = part.flat_map(row).collect();
        let mut words = format!("list LIMIT {offset} {count}");
        let options = [(by, " BY h*->w"), (is_descending, " DESC"), (gets, " GET # GET h*->v")];
        words.extend(options.iter().filter(|it| it.0).map(|it| it.1));
        prop_assert_eq!(&bench.run(SortRo, &words), &expected);

        bench.capacity.1 = capacity_max;
        prop_assert_eq!(bench.run(Sort, &format!("{words} STORE {target}")), [expected.len().to_string()]);
        let stored: Vec<_> = expected.iter().map(|value| value.replace("nil", "")).collect();
        prop_assert_eq!(bench.call(LRange, target, "0 -1"), stored);
        prop_assert_eq!(bench.call(LLen, &format!("{{{target}}}\0staging"), ""), ["0"]);
    }

    #[test]
    fn no_arguments_upset_a_program(
        commands in prop::collection::vec((1..28u8, prop::collection::vec(select(&[
            "l", "s", "z", "z", "0", "1", "2", "-1", "9223372036854775807", "-9223372036854775808", "inf", "LEFT",
            "MIN", "COUNT", "LIMIT", "WEIGHTS", "AGGREGATE", "BY", "GET", "STORE", "*", "BYSCORE", "BYLEX", "REV", "km",
        ]), 0..9)), 200),
    ) {
        let mut bench = bench();
        for (code, words) in commands {
            for (function, key) in [(RPush, "l"), (SAdd, "s"), (ZAdd, "z")] {
                bench.call(function, key, "1 2");
            }
            bench.run(ProgramKind::from_code(code).expect("they have no gaps"), &words.join(" "));
        }
        bench.shard.check_invariants();
    }
}

#[test]
fn a_key_that_vanishes_meanwhile_counts_wholly_or_not_at_all() {
    for (kind, words, whole, without) in [
        (SInterStore, "t a b", "500", "0"),
        (SUnionStore, "t a b", "1500", "1000"),
        (SDiffStore, "a a b", "500", "1000"),
        (Sort, "b STORE t", "1000", "0"),
    ] {
        for request in (1..).step_by(3) {
            let mut bench = bench();
            fill(&mut bench, SAdd, "a", numbers(0..1000).map(|it| format!("{it}.5")));
            fill(&mut bench, SAdd, "b", numbers(500..1500).map(|it| format!("{it}.5")));
            (bench.capacity, bench.vanishing) = ((64 << 10, 64 << 10), Some((request, "b")));
            let count = bench.run(kind, words);
            assert!(count == [whole] || count == [without], "{kind:?} at {request}: {count:?}");
            if bench.vanishing.is_some() {
                assert!(request > 8 && count == [whole]);
                break;
            }
        }
    }
}

#[test]
fn a_stored_union_writes_a_member_of_many_sources_once() {
    let mut bench = bench();
    let sources: Vec<String> = (0..300).map(|it| format!("s{it}")).collect();
    sources.iter().for_each(|source| _ = bench.call(SAdd, source, "member"));
    let sources = sources.join(" ");
    bench.capacity = (1 << 20, 1 << 20);
    assert_eq!(bench.run(ProgramKind::SUnion, &sources), ["member"]);
    let reads = bench.requests;
    assert_eq!(bench.run(SUnionStore, &format!("t {sources}")), ["1"]);
    assert!(bench.requests <= reads + 4, "{} requests, of which {reads} read", bench.requests);
}

#[test]
fn a_stored_union_fills_its_blocks() {
    let mut bench = bench();
    for (key, range) in [("a", 0..30_000), ("b", 20_000..40_000), ("c", 40_000..50_000)] {
        fill(&mut bench, SAdd, key, range.map(|it| format!("member{it:09}")));
    }
    let before = bench.shard.gauges().chunk_bytes;
    assert_eq!(bench.run(SUnionStore, "t a b c"), ["50000"]);
    let per_member = (bench.shard.gauges().chunk_bytes - before) as f64 / 50_000.0;
    assert!(per_member < 16.5, "{per_member} bytes for a member that is stored in 16");
}

#[test]
fn a_result_without_memory_leaves_nothing_and_a_move_loses_nothing() {
    let mut bench = Bench::new(4 << 20, Eviction::None);
    let long = |number: u32| format!("{number:0200}");
    bench.call(RPush, "list", &long(0));
    let mut count = 0;
    while bench.call(SAdd, "set", &long(count)) == ["1"] {
        count += 1;
    }
    for words in ["copy set", "set set"] {
        let reply = bench.run(SUnionStore, words).concat();
        assert!(reply.starts_with("OOM") || reply == "OutOfMemory", "{reply}");
        assert_eq!(bench.call(SCard, "set", ""), [count.to_string()]);
        assert_eq!(bench.item_count(), 2);
    }
    let mut lists = 0;
    while bench.call(RPush, &format!("l{lists:03}"), &long(0)) == ["1"] {
        lists += 1;
    }
    assert_eq!(bench.run(RPopLPush, "list next"), ["OutOfMemory"]);
    assert_eq!(bench.call(LLen, "list", ""), ["1"]);
}

#[test]
fn long_elements_are_read_in_smaller_batches_and_long_answers_are_refused() {
    let mut bench = bench();
    for number in 0..40 {
        bench.call(ZAdd, "z", &format!("{number} {number}{}", "x".repeat(50_000)));
    }
    assert_eq!(bench.run(ZRangeStore, "t z (0 +inf BYSCORE LIMIT 1 -1"), ["38"]);
    assert_eq!(bench.run(Sort, "z ALPHA STORE l"), ["40"]);
    assert!(bench.run(ZUnion, "1 z")[0].contains("--max-item-size"));
    assert!(bench.run(SortRo, "l ALPHA")[0].contains("--max-item-size"));
    bench.capacity.1 = 64 << 10;
    assert!(bench.run(ZUnion, "1 z")[0].contains("--connection-memory"));
}

#[test]
fn an_intersection_costs_as_much_as_its_smallest_set() {
    let mut bench = bench();
    fill(&mut bench, SAdd, "large", numbers(0..20_000));
    fill(&mut bench, SAdd, "small", numbers(19_998..20_002));
    assert_eq!(bench.run(SInter, "large small"), ["19998", "19999"]);
    assert_eq!(bench.requests, 4);
    assert_eq!(bench.run(SInterCard, "2 large large LIMIT 3"), ["3"]);
    assert_eq!(bench.requests, 4);
}

#[test]
fn xautoclaim_examines_ten_entries_for_each_of_its_count() {
    let mut bench = bench();
    (1..=2100).for_each(|id| _ = bench.call(KeyCommand::XAdd, "s", &format!("1 {id} field value")));
    bench.call(XGroupCreate, "s", "1 g 0");
    bench.run(ProgramKind::XReadGroup, "GROUP g first STREAMS s >");
    for count in [1, 13, 50, 64, 100, 200] {
        let reply = bench.run(ProgramKind::XAutoClaim, &format!("s g other 1000 - COUNT {count}"));
        assert_eq!(reply, [format!("{}-0", 10 * count + 1)]);
    }
}

#[test]
fn pfmerge_reports_the_first_invalid_key() {
    let mut bench = bench();
    bench.call(KeyCommand::Set, "text", "1");
    bench.call(KeyCommand::Set, "corrupt", "HYLL\x01-----------junk");
    assert!(bench.run(PfMerge, "text corrupt")[0].starts_with("WRONGTYPE"));
}
